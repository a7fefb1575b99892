//! Keeps track of the members that have found the objects of the segments that are still in the log.
//!
//! Nothing here is stored or replicated. After a restart, a member looks for the objects again and waits for
//! new reports, because it may have come back with another path or mount.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::catalog::Catalog;
use crate::objects::{Object, ObjectId};
use crate::report::{ArchiveReport, FoundObjects};

/// Each `start` in this type's methods is the physical offset at which the log begins.
pub struct Confirmations {
    catalog: Arc<Catalog>,
    /// The objects that this member has found.
    found: Mutex<BTreeSet<ObjectId>>,
    /// The last report of each other member, by its node.
    reports: Mutex<BTreeMap<u64, ArchiveReport>>,
}

impl Confirmations {
    pub(crate) fn new(catalog: Arc<Catalog>) -> Self {
        Self { catalog, found: Mutex::default(), reports: Mutex::default() }
    }

    /// Returns the listed objects of the segments from `start` on, in the order of the log.
    pub fn listed(&self, start: u64) -> Vec<Object> {
        let list = self.catalog.objects();
        let by_class = list.classes.keys().flat_map(|class| list.within(*class, start..u64::MAX));
        let mut objects: Vec<_> = by_class.copied().collect();
        objects.sort_by_key(|object| object.id);
        objects
    }

    /// Returns the listed objects that this member has yet to find, and forgets those that need no
    /// confirmation any more.
    pub fn pending(&self, start: u64) -> Vec<Object> {
        let mut objects = self.listed(start);
        let mut found = self.found.lock();
        found.retain(|id| objects.binary_search_by_key(id, |object| object.id).is_ok());
        objects.retain(|object| !found.contains(&object.id));
        objects
    }

    pub fn record_found(&self, id: ObjectId) {
        self.found.lock().insert(id);
    }

    pub(crate) fn record_missing(&self, id: ObjectId) {
        self.found.lock().remove(&id);
    }

    /// Makes this member look for all objects again, as the loss of one casts doubt on the others.
    pub fn forget_found(&self) {
        self.found.lock().clear();
    }

    pub fn record_report(&self, node: u64, report: ArchiveReport) {
        self.reports.lock().insert(node, report);
    }

    pub fn report_of(&self, node: u64) -> Option<ArchiveReport> {
        self.reports.lock().get(&node).copied()
    }

    /// Returns this member's part of its report.
    pub fn found_objects(&self, start: u64) -> FoundObjects {
        // The end is read before the list, so the list has all objects below it.
        let archived_end = self.catalog.end();
        let objects = self.listed(start);
        let found = self.found.lock();
        let pending = objects.iter().find(|object| !found.contains(&object.id));
        FoundObjects {
            end: pending.map_or(archived_end, |object| object.id.start.min(archived_end)),
            last_attempt: objects.iter().map(|object| object.id.attempt).max().unwrap_or(0),
        }
    }

    /// Returns the physical offset below which both this member and one of the nodes in `verifiers` have
    /// found each object. Without verifiers, this member's own search is enough.
    pub fn confirmed_end(&self, start: u64, verifiers: &[u64]) -> u64 {
        let here = self.found_objects(start);
        let reports: Vec<_> = verifiers.iter().filter_map(|node| self.report_of(*node)).collect();
        let is_confirmed = |id: ObjectId| {
            here.contains(id)
                && (verifiers.is_empty() || reports.iter().any(|report| report.found.contains(id)))
        };
        let unconfirmed = self.listed(start).into_iter().find(|object| !is_confirmed(object.id));
        unconfirmed.map_or(here.end, |object| object.id.start.min(here.end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::CatalogCommand;
    use crate::format::Extent;
    use crate::report::Access;

    const SEGMENT: u64 = 100;

    /// Opens an attempt, and returns its object for the segment at `start`.
    fn begin(catalog: &Catalog, start: u64) -> Object {
        let attempt = catalog.next_attempt();
        let begin =
            CatalogCommand::Begin { attempt, start: catalog.end(), folder: "b".into(), group: "g".into() };
        assert!(catalog.apply(begin));
        let id = ObjectId { start, attempt, ..ObjectId::default() };
        Object { id, first_ms: 0, last_ms: 0, directory: Extent::default() }
    }

    fn find_all(member: &Confirmations) -> ArchiveReport {
        member.pending(0).iter().for_each(|object| member.record_found(object.id));
        ArchiveReport { access: Access::Reads, found: member.found_objects(0) }
    }

    #[test]
    fn each_object_and_each_new_copy_has_to_be_found_by_two_members() {
        let catalog = Arc::new(Catalog::default());
        let leader = Confirmations::new(catalog.clone());
        let follower = Confirmations::new(catalog.clone());
        for start in [0, SEGMENT] {
            let object = begin(&catalog, start);
            let attempt = object.id.attempt;
            assert!(catalog.apply(CatalogCommand::Add {
                attempt,
                end: start + SEGMENT,
                objects: vec![object]
            }));
        }
        leader.record_report(2, find_all(&follower));
        assert_eq!(leader.confirmed_end(0, &[2, 3]), 0, "the leader has not looked yet");
        find_all(&leader);
        assert_eq!(leader.confirmed_end(0, &[2, 3]), 2 * SEGMENT);
        assert_eq!(leader.confirmed_end(0, &[3]), 0, "the node that has reported is no voter any more");
        assert_eq!(leader.confirmed_end(0, &[]), 2 * SEGMENT, "a lone member needs no second one");

        let lost = leader.listed(SEGMENT)[0].id;
        let copy = begin(&catalog, SEGMENT);
        assert!(catalog.apply(CatalogCommand::Replace {
            attempt: copy.id.attempt,
            lost,
            copy: Some(copy),
            rescue: None
        }));
        assert!(catalog.is_garbage(lost));
        find_all(&leader);
        assert_eq!(leader.confirmed_end(0, &[2, 3]), SEGMENT, "the report is older than the copy");
        leader.record_report(2, find_all(&follower));
        assert_eq!(leader.confirmed_end(0, &[2, 3]), 2 * SEGMENT);
    }
}
