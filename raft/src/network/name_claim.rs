//! Decides which of two related groups keeps their broker name.
//!
//! The later group replaces the earlier one, unless it is an attempt that was given up. Only the later group
//! decides that, and the earlier one waits for the decision, so that they do not both stop.

use crate::group_id::GroupId;

/// The state that a member reports to a member of a related group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NameClaim {
    pub(crate) group: GroupId,
    /// False until the member has looked for other groups at its start, and again once it stops for good.
    pub(crate) is_active: bool,
    pub(crate) has_leader: bool,
    pub(crate) is_sole_member: bool,
    /// The store time of the last message that a client sent, in ms since the epoch.
    pub(crate) last_message_ms: i64,
    /// The physical offset at which the log ends.
    pub(crate) log_end: u64,
}

impl NameClaim {
    /// Returns true if the member with the claim `earlier` has to stop.
    pub(crate) fn replaces(&self, earlier: &Self) -> bool {
        self.group.is_later_than(earlier.group)
            && (earlier.group.is_copy() || self.is_active && !self.is_outlived_by(earlier))
    }

    /// Returns true if this member has to stop although its group is the later one.
    pub(crate) fn yields_to(&self, earlier: &Self) -> bool {
        let serves = earlier.is_active && earlier.has_leader && !earlier.group.is_copy();
        let has_less = earlier.has_stored_since(self.group) && earlier.log_end > self.log_end;
        let is_given_up =
            if self.is_active { self.is_outlived_by(earlier) } else { self.is_unused() || has_less };
        self.group.is_later_than(earlier.group) && serves && is_given_up
    }

    /// Returns true if the group has stored no message since it was forced.
    pub(crate) fn is_unused(&self) -> bool {
        self.group.forced_ms().is_some_and(|forced_ms| self.last_message_ms <= forced_ms)
    }

    /// Returns true if clients have used only the other group, since either of them was forced.
    fn is_outlived_by(&self, earlier: &Self) -> bool {
        let is_used_attempt =
            earlier.has_stored_since(earlier.group) && earlier.last_message_ms > self.last_message_ms;
        self.is_sole_member && self.is_unused() && (earlier.has_stored_since(self.group) || is_used_attempt)
    }

    /// Returns true if this group has stored a message since `other` was forced.
    fn has_stored_since(&self, other: GroupId) -> bool {
        other.forced_ms().is_some_and(|forced_ms| self.last_message_ms > forced_ms)
    }
}

#[cfg(test)]
mod tests {
    use raftmq_world::Random;

    use super::*;

    const FOUNDED: GroupId = GroupId::from_bytes([7; 16]);

    fn forced_at(ms: i64) -> GroupId {
        FOUNDED.successor(ms, &Random::seeded(1))
    }

    fn all_claims(group: GroupId) -> impl Iterator<Item = NameClaim> {
        (0..64).map(move |bits: i64| NameClaim {
            group,
            is_active: bits & 1 != 0,
            has_leader: bits & 2 != 0,
            is_sole_member: bits & 4 != 0,
            log_end: (bits & 8) as u64,
            last_message_ms: 5 + 10 * (bits >> 4),
        })
    }

    #[test]
    fn two_groups_never_both_stop_and_never_both_serve() {
        let stops = |own: &NameClaim, other: &NameClaim| other.replaces(own) || own.yields_to(other);
        let earlier_groups = [FOUNDED, forced_at(10), forced_at(30).for_copy()];
        for earlier in earlier_groups.into_iter().flat_map(all_claims) {
            for later in all_claims(forced_at(20)) {
                let stopped = [stops(&earlier, &later), stops(&later, &earlier)];
                assert_ne!(stopped, [true, true], "{earlier:?} {later:?}");
                if [earlier, later].iter().all(|claim| claim.is_active && claim.has_leader) {
                    assert_ne!(stopped, [false, false], "{earlier:?} {later:?}");
                }
                assert!(stopped[0] || !earlier.group.is_copy());
                assert!(!stopped[1] || earlier.has_leader);
            }
        }
    }
}
