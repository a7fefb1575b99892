//! The records about broker groups themselves: since when each belongs to the cluster, and whether it is still in service.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_broker::state::{Record, RecordSet, Scope, SubjectKind};

/// Each writer uses a field of its own, so that the earliest entry stays.
const ENTRY_PREFIX: &str = "entered/";
const MERGED_PREFIX: &str = "merged/";
const LANES_PREFIX: &str = "lanes/";
const NAME_SERVERS: &str = "name servers";
const SERVICE: &str = "service";
const SIGHTED: &str = "sighted";
const SEEDED: &str = "seeded";

fn about(broker: &str, version: u64, field: &str, value: &[u8]) -> Record {
    let subject = SubjectKind::Broker.named(broker);
    Record { version, subject, field: field.to_owned(), scope: Scope::NONE, value: value.to_vec() }
}

/// Returns the record from whose version on a broker group gets the changes of the cluster.
pub(crate) fn entry(broker: &str, version: u64) -> Record {
    about(broker, version, &format!("{ENTRY_PREFIX}{version}"), &[])
}

/// The entry that a broker group writes for itself. Its `lineage` stays the same through restores.
pub(crate) fn own_entry(broker: &str, version: u64, lineage: &[u8]) -> Record {
    Record { value: lineage.to_vec(), ..entry(broker, version) }
}

pub(crate) fn entries<'a>(set: &'a RecordSet, broker: &str) -> impl Iterator<Item = &'a Record> + use<'a> {
    let records = set.of_subject(&SubjectKind::Broker.named(broker)).map(|(_, record)| &**record);
    records.filter(|record| record.field.starts_with(ENTRY_PREFIX))
}

pub(crate) fn entered_at(set: &RecordSet, broker: &str) -> Option<u64> {
    entries(set, broker).map(|record| record.version).min()
}

/// Returns all broker groups that the cluster has had. One that was given up may still return.
pub fn names(set: &RecordSet) -> BTreeSet<String> {
    set.of_kind(SubjectKind::Broker).map(|record| record.subject.name.clone()).collect()
}

/// Returns the record that ends all records of an earlier broker group with this name.
pub(crate) fn new_generation(broker: &str, version: u64) -> Record {
    about(broker, version, "", &[])
}

/// Returns the version before which the records with this name were meant for an earlier broker group. The layout says so for
/// one that it adds. One that an operator has founded anew has another lineage.
pub(crate) fn generation_start(set: &RecordSet, broker: &str) -> u64 {
    if let Some(record) = set.of_field(&SubjectKind::Broker.named(broker), "").next() {
        return record.version;
    }
    let mut starts = BTreeMap::new();
    for record in entries(set, broker).filter(|record| !record.value.is_empty()) {
        let start = starts.entry(&record.value).or_insert(record.version);
        *start = record.version.min(*start);
    }
    starts.values().copied().max().filter(|_| starts.len() > 1).unwrap_or(0)
}

/// Returns the record which says that a broker group has the definitions that the first broker group had before its entry.
pub(crate) fn seeded(broker: &str, version: u64, generation: u64) -> Record {
    about(broker, version, SEEDED, &generation.to_be_bytes())
}

pub(crate) fn is_seeding(record: &Record) -> bool {
    record.subject.kind == SubjectKind::Broker && record.field == SEEDED
}

pub(crate) fn seeded_generation(set: &RecordSet, broker: &str) -> Option<u64> {
    let record = set
        .of_field(&SubjectKind::Broker.named(broker), SEEDED)
        .find(|record| record.version >= generation_start(set, broker))?;
    Some(u64::from_be_bytes(*record.value.first_chunk()?))
}

/// Returns the record which says that a restored broker group has got all records of `peer`.
pub(crate) fn merged(broker: &str, version: u64, peer: &str) -> Record {
    about(broker, version, &format!("{MERGED_PREFIX}{peer}"), &[])
}

pub(crate) fn has_merged_since(set: &RecordSet, broker: &str, peer: &str, since: u64) -> bool {
    newest_since(set, broker, &format!("{MERGED_PREFIX}{peer}"), since).is_some()
}

fn newest_since<'a>(set: &'a RecordSet, broker: &str, field: &'a str, since: u64) -> Option<&'a Record> {
    set.of_field(&SubjectKind::Broker.named(broker), field).filter(|record| record.version >= since).max()
}

/// Returns the record which says that a broker group has offered its lanes to `peer`, which was founded separately.
pub(crate) fn lanes_offered(broker: &str, version: u64, peer: &str, refused: &BTreeSet<String>) -> Record {
    let names = Vec::from_iter(refused.iter().map(String::as_str)).join(" ");
    about(broker, version, &format!("{LANES_PREFIX}{peer}"), names.as_bytes())
}

/// Returns the lanes of a broker group that `peer` has refused, or `None` if it has not been offered them yet. A restore of
/// `peer` may have undone an offer, so one counts only if it is newer than the merge that follows each restore.
pub(crate) fn refused_lanes(set: &RecordSet, broker: &str, peer: &str) -> Option<BTreeSet<String>> {
    let field = format!("{LANES_PREFIX}{peer}");
    let merge = newest_since(set, peer, &format!("{MERGED_PREFIX}{broker}"), 0).map(|merge| merge.version);
    newest_since(set, broker, &field, generation_start(set, peer).max(merge.unwrap_or(0))).map(words_of)
}

/// Returns the lanes that a broker group has refused, for each offer that it has had.
pub(crate) fn offers_to<'a>(
    set: &'a RecordSet,
    peer: &'a str,
) -> impl Iterator<Item = BTreeSet<String>> + 'a {
    names(set).into_iter().filter_map(move |broker| refused_lanes(set, &broker, peer))
}

/// Returns true if a lane was refused at the last offer of some broker group that is still in service.
pub fn has_giver(set: &RecordSet, lane: &str) -> bool {
    let mut offers = set.of_kind(SubjectKind::Broker).filter(|record| record.field.starts_with(LANES_PREFIX));
    offers
        .any(|offer| words_of(offer).contains(lane) && is_in_service(set, &offer.subject.name) != Some(false))
}

/// Returns the broker groups that have refused a lane of `broker`.
pub(crate) fn refusers_of(set: &RecordSet, broker: &str, lane: &str) -> Vec<String> {
    let has_refused =
        |peer: &String| refused_lanes(set, broker, peer).is_some_and(|lanes| lanes.contains(lane));
    names(set).into_iter().filter(has_refused).collect()
}

/// Returns the record which says that a broker group has found no other at these name servers.
pub(crate) fn alone_at(broker: &str, version: u64, name_servers: &[String]) -> Record {
    about(broker, version, NAME_SERVERS, name_servers.join(" ").as_bytes())
}

pub(crate) fn name_servers_since(set: &RecordSet, broker: &str, since: u64) -> BTreeSet<String> {
    newest_since(set, broker, NAME_SERVERS, since).map(words_of).unwrap_or_default()
}

fn words_of(record: &Record) -> BTreeSet<String> {
    String::from_utf8_lossy(&record.value).split_whitespace().map(str::to_owned).collect()
}

pub(crate) fn service(broker: &str, version: u64, is_in_service: bool) -> Record {
    about(broker, version, SERVICE, &[is_in_service.into()])
}

/// Returns the broker groups that have reported since a version, each with false if it was drained or given up.
pub(crate) fn services(set: &RecordSet, since: u64) -> BTreeMap<String, bool> {
    let records =
        set.of_kind(SubjectKind::Broker).filter(|record| record.field == SERVICE && record.version >= since);
    records.map(|record| (record.subject.name.clone(), record.value == [1])).collect()
}

/// Returns false for a broker group that was drained or given up, and `None` for RocketMQ or an unfinished upgrade.
pub fn is_in_service(set: &RecordSet, broker: &str) -> Option<bool> {
    set.of_field(&SubjectKind::Broker.named(broker), SERVICE).next().map(|record| record.value == [1])
}

/// Returns the record about a listed broker that has given no records. It may be RocketMQ or an earlier release.
pub(crate) fn sighting(broker: &str, version: u64) -> Record {
    about(broker, version, SIGHTED, &[])
}

/// Returns the brokers that were sighted before a version, and have not reported since.
pub fn without_records(set: &RecordSet, before: u64) -> BTreeSet<String> {
    let sighted =
        set.of_kind(SubjectKind::Broker).filter(|record| record.field == SIGHTED && record.version < before);
    let silent = sighted.filter(|record| set.of_field(&record.subject, SERVICE).next().is_none());
    silent.map(|record| record.subject.name.clone()).collect()
}

pub fn has_others(set: &RecordSet, own: &str) -> bool {
    set.of_kind(SubjectKind::Broker).any(|record| record.subject.name != own && record.field != SIGHTED)
}

pub(crate) fn upgrade(first_group: &str, version: u64) -> Record {
    Record { subject: SubjectKind::Upgrade.named(first_group), ..about(first_group, version, "", &[]) }
}

/// Returns true if the broker groups with this first broker group use records instead of the journal.
pub fn is_upgraded(set: &RecordSet, first_group: &str) -> bool {
    set.of_subject(&SubjectKind::Upgrade.named(first_group)).next().is_some()
}

/// Returns true if all later changes of a broker group's cluster have records.
pub fn is_seeded(set: &RecordSet, broker: &str) -> bool {
    seeded_generation(set, broker).is_some()
}
