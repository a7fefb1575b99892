//! The ids of groups.

use std::fmt;
use std::str::FromStr;

use raftmq_world::Random;
use serde::{Deserialize, Serialize};

/// The id of a group, chosen at random when the group is bootstrapped.
///
/// A forced recovery ([`crate::ForcedRecovery`]), in which one member continues as a new group after the majority was lost,
/// increases the last byte and keeps the others. Ids that differ only in that byte are *related*, and the group with the later id
/// supersedes the others. The byte wraps around, so ids are ordered by their difference, like sequence numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupId([u8; 16]);

/// Up to this many voters of one group can each run a forced recovery and still get distinct group ids.
const SIBLING_GROUPS_MAX: u8 = 8;
/// A group recovered from a copied data directory has this subtracted from the id that a normal forced recovery would give it.
/// The value exceeds the distance between any other related ids.
const COPIED_GROUP_DISTANCE: u8 = 64;

impl GroupId {
    pub(crate) fn generate(random: &Random) -> Self {
        Self((u128::from(random.number()) << 64 | u128::from(random.number())).to_be_bytes())
    }

    /// Returns the group id for a forced recovery. `sibling` is the position of the recovering member among the group's
    /// voters, so that recoveries by different voters get different ids.
    pub(crate) fn successor(self, sibling: usize) -> Self {
        self.with_last_byte_raised_by(SIBLING_GROUPS_MAX + (sibling % usize::from(SIBLING_GROUPS_MAX)) as u8)
    }

    /// Returns the id for a group that is recovered from a copy of a data directory. The id orders before the original group's,
    /// so the copy never supersedes the original, and it stops if it connects to one of the original's members.
    pub(crate) fn id_for_copy(self, sibling: usize) -> Self {
        self.successor(sibling).with_last_byte_raised_by(0_u8.wrapping_sub(COPIED_GROUP_DISTANCE))
    }

    fn with_last_byte_raised_by(self, step: u8) -> Self {
        let mut bytes = self.0;
        bytes[15] = bytes[15].wrapping_add(step);
        Self(bytes)
    }

    /// Returns true if the two groups descend from the same group.
    pub(crate) fn is_related(self, other: Self) -> bool {
        self.0[..15] == other.0[..15]
    }

    /// Returns true if this group replaces a related one: it continues the other's history, or both continue the
    /// history of one group and this one has precedence.
    pub(crate) fn is_later_than(self, other: Self) -> bool {
        let ahead = self.0[15].wrapping_sub(other.0[15]).cast_signed();
        self.is_related(other) && ahead > 0
    }

    pub(crate) const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    pub(crate) fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for GroupId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(|number| Self(number.to_be_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group_with_last_byte(last: u8) -> GroupId {
        let mut bytes = [7; 16];
        bytes[15] = last;
        GroupId(bytes)
    }

    #[test]
    fn successor_group_is_always_later_than_its_group() {
        for group in (0..=u8::MAX).map(group_with_last_byte) {
            // The first case is the id that a forced recovery produced in earlier releases: the last byte plus 1.
            for next in
                [group_with_last_byte(group.0[15].wrapping_add(1)), group.successor(0), group.successor(2)]
            {
                assert!(next.is_later_than(group) && !group.is_later_than(next), "{group} {next}");
                assert!(next.successor(6).is_later_than(group));
            }
            assert!(!group.is_later_than(group));
            assert!(
                group.is_later_than(group.id_for_copy(6))
                    && group.successor(0).is_later_than(group.id_for_copy(6))
            );
        }
        let other = GroupId([8; 16]);
        assert!(!other.is_related(group_with_last_byte(7)) && !other.is_later_than(group_with_last_byte(7)));
    }

    #[test]
    fn one_of_several_successor_groups_replaces_all_others() {
        let ids: Vec<_> = (0..5).map(|sibling| group_with_last_byte(0xfe).successor(sibling)).collect();
        for (at, one) in ids.iter().enumerate() {
            for other in &ids[at + 1..] {
                assert!(one != other && one.is_later_than(*other) != other.is_later_than(*one));
            }
        }
    }
}
