//! [`UserConfirmation`]: a member's knowledge of the changes of users that it has missed while it was down.

use parking_lot::Mutex;
use raftmq_cluster::level9::MissedUsers;

#[derive(Default)]
enum Knowledge {
    /// The member has not looked for an up-to-date member yet, or needs none.
    #[default]
    None,
    /// The member has looked in vain, so it accepts no login.
    Awaited,
    /// The member has been in touch with the cluster's journal, directly or through an up-to-date member, and still lacks
    /// these changes.
    Confirmed(MissedUsers),
}

#[derive(Default)]
pub(crate) struct UserConfirmation(Mutex<Knowledge>);

impl UserConfirmation {
    /// Returns `None` unless the member can confirm the users of others.
    pub(crate) fn changes(&self) -> Option<MissedUsers> {
        if let Knowledge::Confirmed(missed) = &*self.0.lock() { Some(missed.clone()) } else { None }
    }

    pub(super) fn is_awaited(&self) -> bool {
        matches!(*self.0.lock(), Knowledge::Awaited)
    }

    pub(super) fn set(&self, missed: MissedUsers) {
        *self.0.lock() = Knowledge::Confirmed(missed);
    }

    /// Notes that no up-to-date member was found. Returns true if that is new.
    pub(super) fn begin_waiting(&self) -> bool {
        let mut knowledge = self.0.lock();
        let is_new = matches!(*knowledge, Knowledge::None);
        if is_new {
            *knowledge = Knowledge::Awaited;
        }
        is_new
    }

    pub(super) fn end_waiting(&self) {
        let mut knowledge = self.0.lock();
        if matches!(*knowledge, Knowledge::Awaited) {
            *knowledge = Knowledge::None;
        }
    }

    /// Notes that the member may have missed further changes, so that it needs a confirmation of its users again.
    pub(super) fn end(&self) {
        let mut knowledge = self.0.lock();
        if matches!(*knowledge, Knowledge::Confirmed(_)) {
            *knowledge = Knowledge::None;
        }
    }
}
