//! The ids of groups.

use std::fmt;
use std::str::FromStr;

use raftmq_world::Random;
use serde::{Deserialize, Serialize};

/// The id of a group, chosen at random when the group is bootstrapped.
///
/// A restore or a forced recovery ([`crate::ForcedRecovery`]) makes a *forced* group. Its id has these parts:
///
/// | bits | content |
/// |--:|---|
/// | 32 | the first bits of the old id; ids that share them are *related* |
/// | 20 | [`FORCED_MARK`] |
/// | 1 | set for a copy |
/// | 43 | the time at which the group was forced, in ms since the epoch |
/// | 32 | a random number |
///
/// Earlier releases only raise the last byte. It wraps around, so such ids are ordered by their difference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupId([u8; 16]);

const ORIGIN_MASK: u128 = 0xffff_ffff << 96;
const MARK_MASK: u128 = 0xf_ffff << 76;
/// These bits distinguish the id of a forced group from a random one.
const FORCED_MARK: u128 = 0xf_0ced << 76;
const COPY_BIT: u128 = 1 << 75;
const TIME_SHIFT: u32 = 32;
const TIME_MS_MAX: i64 = (1 << 43) - 1;

impl GroupId {
    pub(crate) fn generate(random: &Random) -> Self {
        let id = Self((u128::from(random.number()) << 64 | u128::from(random.number())).to_be_bytes());
        if id.forced_ms().is_some() { Self::generate(random) } else { id }
    }

    /// Draws the id of a group that continues this one. It is later than this one, whatever the clock says.
    pub(crate) fn successor(self, now_ms: i64, random: &Random) -> Self {
        let forced_ms = now_ms.max(self.forced_ms().map_or(0, |ms| ms + 1)).min(TIME_MS_MAX);
        let attempt = (forced_ms as u128) << TIME_SHIFT | u128::from(random.number() as u32);
        Self((self.bits() & ORIGIN_MASK | FORCED_MARK | attempt).to_be_bytes())
    }

    /// Marks a forced group as a copy. A copy orders before all other groups, so it never replaces one.
    pub(crate) fn for_copy(self) -> Self {
        Self((self.bits() | COPY_BIT).to_be_bytes())
    }

    /// Returns an id that earlier releases take for a successor of this one. Release 0.1.0 takes none for
    /// that of an id which ends in ff: such a member is refused, but does not stop.
    pub(crate) fn successor_for_earlier_releases(mut self) -> Self {
        self.0[15] = self.0[15].wrapping_add(1);
        self
    }

    fn bits(self) -> u128 {
        u128::from_be_bytes(self.0)
    }

    /// Returns the time at which this group was forced, if its id has one.
    pub fn forced_ms(self) -> Option<i64> {
        (self.bits() & MARK_MASK == FORCED_MARK).then(|| (self.bits() >> TIME_SHIFT) as i64 & TIME_MS_MAX)
    }

    pub fn is_copy(self) -> bool {
        self.forced_ms().is_some() && self.bits() & COPY_BIT != 0
    }

    /// Returns true if the two groups descend from the same group.
    pub fn is_related(self, other: Self) -> bool {
        self.bits() & ORIGIN_MASK == other.bits() & ORIGIN_MASK
    }

    /// Returns true if the groups are related, and this one was made after the other.
    pub fn is_later_than(self, other: Self) -> bool {
        if self.0[..15] == other.0[..15] {
            let ahead = self.0[15].wrapping_sub(other.0[15]).cast_signed();
            return ahead > 0 || ahead == i8::MIN && self > other;
        }
        let rank = |id: Self| (!id.is_copy(), id.forced_ms(), id);
        self.is_related(other) && rank(self) > rank(other)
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
        let random = Random::seeded(1);
        for group in (0..=u8::MAX).map(group_with_last_byte) {
            let copy = group.successor(9000, &random).for_copy();
            for next in [group.successor_for_earlier_releases(), group.successor(5000, &random)] {
                assert!(next.is_later_than(group) && !group.is_later_than(next), "{group} {next}");
                for now_ms in [-1, 0, 5000, i64::MAX] {
                    assert!(next.successor(now_ms, &random).is_later_than(next));
                }
                assert!(next.successor_for_earlier_releases().is_later_than(next));
                assert!(next.is_later_than(copy) && !copy.is_later_than(next));
            }
            assert!(!group.is_later_than(group) && group.is_later_than(copy));
        }
        let other = GroupId([8; 16]);
        assert!(!other.is_related(group_with_last_byte(7)) && !other.is_later_than(group_with_last_byte(7)));
    }

    #[test]
    fn attempts_get_distinct_ids_in_the_order_of_their_times() {
        let random = Random::seeded(1);
        let ids: Vec<_> = (0..500).map(|n| group_with_last_byte(0xfe).successor(n / 100, &random)).collect();
        for (at, one) in ids.iter().enumerate() {
            for other in &ids[at + 1..] {
                assert!(one.is_later_than(*other) != other.is_later_than(*one));
                assert!(one.forced_ms() == other.forced_ms() || other.is_later_than(*one));
            }
        }
    }
}
