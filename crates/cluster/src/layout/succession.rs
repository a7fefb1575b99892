//! Tells the broker groups apart that have had one name. A restore can set generations back, so only a Raft group's id proves
//! that its data was retired.

use raftmq_raft::GroupId;

use super::record::GroupRecord;

/// The broker group to which a node's data belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataOwner {
    Current,
    Retired,
    /// Another broker group has taken the name, although the layout knows of no retirement.
    Displaced,
}

impl GroupRecord {
    /// Returns the record of a broker group that takes the name of this retired one.
    pub(super) fn successor(&self) -> Self {
        let mut predecessors = self.predecessors.clone();
        predecessors.extend(Some(self.id.clone()).filter(|id| !id.is_empty()));
        Self { generation: self.generation + 1, predecessors, ..Self::default() }
    }

    /// `generation` is the one for which the node has last run its member. `id` is `None` if that member has joined no group.
    pub fn owner_of(&self, generation: u64, id: Option<GroupId>) -> DataOwner {
        let is_over = generation < self.generation || generation == self.generation && self.is_retired;
        // The record of a cancelled founding may have no id.
        let Some(own) = id.filter(|_| !self.id.is_empty() || generation != self.generation) else {
            return if is_over { DataOwner::Retired } else { DataOwner::Current };
        };
        let retired = self.predecessors.iter().chain(self.is_retired.then_some(&self.id));
        if retired.filter_map(|id| id.parse().ok()).any(|id: GroupId| id == own || id.is_later_than(own)) {
            DataOwner::Retired
        } else if !is_over || self.id.parse().is_ok_and(|id| own.is_related(id)) {
            DataOwner::Current
        } else {
            DataOwner::Displaced
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DataOwner::{Current, Displaced, Retired};
    use super::*;

    const ORIGINAL: &str = "aaaaaaaa000000000000000000000001";
    const RESTORED: &str = "aaaaaaaaf0ced0000000000500000001";
    const OTHER: &str = "bbbbbbbb000000000000000000000001";

    #[test]
    fn only_the_retirement_of_its_own_raft_group_ends_data() {
        let live = GroupRecord { generation: 7, id: ORIGINAL.into(), ..GroupRecord::default() };
        let mut retired = live.clone();
        retired.retire();
        let reused = GroupRecord { id: OTHER.into(), ..retired.successor() };
        let cancelled = GroupRecord { id: String::new(), ..retired.clone() };
        for (record, generation, id, owner) in [
            (&live, 0, ORIGINAL, Current),
            (&live, 3, OTHER, Displaced),
            (&live, 9, OTHER, Current),
            (&live, 3, "", Retired),
            (&retired, 7, ORIGINAL, Retired),
            (&retired, 9, ORIGINAL, Retired),
            (&retired, 7, RESTORED, Current),
            (&retired, 3, OTHER, Displaced),
            (&reused, 7, ORIGINAL, Retired),
            (&reused, 7, RESTORED, Displaced),
            (&cancelled, 7, OTHER, Retired),
            (&cancelled, 3, OTHER, Displaced),
        ] {
            assert_eq!(record.owner_of(generation, id.parse().ok()), owner, "{generation} {id} {record:?}");
        }
    }
}
