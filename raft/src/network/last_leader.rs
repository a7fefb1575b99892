//! Remembers the leader that a member has followed last, so that it can tell operators why it was elected itself.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::api::{Election, ElectionCause};
use crate::state::member_identity::node_of;
use crate::types::Vote;

#[derive(Clone, Copy, Default)]
enum Known {
    #[default]
    Nobody,
    /// `handed_over` is the time at which that leader began a transfer.
    Other {
        vote: Vote,
        handed_over: Option<Instant>,
    },
    Own,
}

#[derive(Default)]
pub(crate) struct LastLeader(Mutex<Known>);

/// A transfer that is older than this has failed, and explains no election.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(3);

impl LastLeader {
    pub(crate) fn follow(&self, vote: Vote) {
        let mut known = self.0.lock();
        if !matches!(*known, Known::Other { vote: last, .. } if last == vote) {
            *known = Known::Other { vote, handed_over: None };
        }
    }

    pub(crate) fn note_transfer(&self, vote: Vote) {
        *self.0.lock() = Known::Other { vote, handed_over: Some(Instant::now()) };
    }

    pub(crate) fn succeed(&self, silence: Duration) -> Election {
        match std::mem::replace(&mut *self.0.lock(), Known::Own) {
            Known::Nobody => Election { cause: ElectionCause::Start, former: None, duration: None },
            Known::Own => Election { cause: ElectionCause::Unknown, former: None, duration: None },
            Known::Other { vote, handed_over } => {
                let transfer = handed_over.map(|at| at.elapsed()).filter(|time| *time < TRANSFER_TIME_MAX);
                Election {
                    cause: if transfer.is_some() { ElectionCause::Transfer } else { ElectionCause::Silence },
                    former: Some(node_of(vote.leader_id.voted_for)),
                    duration: Some(transfer.unwrap_or(silence)),
                }
            }
        }
    }
}
