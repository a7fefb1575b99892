//! [`DeletedLane`]: the record of a lane's last state.
//!
//! A deletion replaces all records of its consumer group, and a later deletion of that name replaces it in turn. This record has a
//! subject of its own, so a broker group that has missed any number of them learns what became of the very lane that it has.

use raftmq_api::{DeleteGroup, Request};
use raftmq_broker::state::delivery_attributes::{LANE_ENDED, LANE_ISOLATED};
use raftmq_broker::state::{Record, RecordSet, Scope, State, Subject, SubjectKind};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::definitions::{ATTRIBUTE_PREFIX, CREATION, END_LANE, ISOLATED_RULE, value_of};
use super::roster;

const FIELD: &str = "deleted lane";

#[derive(Serialize, Deserialize)]
pub(crate) struct DeletedLane {
    pub(crate) name: String,
    pub(crate) rule: String,
    /// `None` if nobody has isolated the lane or lifted its isolation.
    pub(crate) is_isolated: Option<bool>,
}

impl DeletedLane {
    /// Returns `None` unless the request deletes a lane, as far as this broker group can tell.
    pub(crate) fn of_request(request: &Request, state: &State) -> Option<Self> {
        let Request::DeleteGroup(DeleteGroup { group: name, .. }) = request else { return None };
        let group = state.groups.get(name);
        if let Some((group, lane)) = group.as_ref().and_then(|group| Some((group, group.lane()?))) {
            let is_isolated = group.attributes.get(LANE_ISOLATED).map(|value| value == "true");
            return Some(Self { name: name.clone(), rule: lane.rule.to_owned(), is_isolated });
        }
        state.records.read(|stored| {
            let is_lane = match roster::has_giver(&stored.set, name) {
                true => has_ended(name, &stored.set),
                false => state.has_only_isolation_of(name),
            };
            // An operator may have deleted the lane on this broker group alone.
            let of_records =
                Self::of_isolation_record(name, &stored.set).filter(|_| is_lane || group.is_none());
            of_records.or_else(|| {
                is_lane.then(|| Self { name: name.clone(), rule: String::new(), is_isolated: None })
            })
        })
    }

    /// Returns true if the request is a deletion, and its name is that of a running lane which a separately founded broker group has.
    pub(crate) fn is_running_elsewhere(request: &Request, state: &State) -> bool {
        let Request::DeleteGroup(DeleteGroup { group: name, .. }) = request else { return false };
        !state.groups.is_lane(name)
            && state
                .records
                .read(|stored| roster::has_giver(&stored.set, name) && !has_ended(name, &stored.set))
    }

    fn of_isolation_record(name: &str, set: &RecordSet) -> Option<Self> {
        let subject = SubjectKind::Group.named(name);
        let newest = |field: &str| set.of_field(&subject, field).max().map(value_of);
        let is_isolated = newest(&format!("{ATTRIBUTE_PREFIX}{LANE_ISOLATED}"))? == "true";
        let rule = newest(ISOLATED_RULE)?.as_str()?.to_owned();
        Some(Self { name: name.to_owned(), rule, is_isolated: Some(is_isolated) })
    }

    pub(crate) fn of_record(record: &Record) -> Option<Self> {
        (record.field == FIELD).then(|| serde_json::from_slice(&record.value).ok())?
    }

    /// Returns true if the deletion of a consumer group is that of a lane.
    pub(crate) fn precedes(deletion: &Record, set: &RecordSet) -> bool {
        let subject = subject_of(&deletion.subject.name, deletion.version.saturating_sub(1));
        set.of_field(&subject, FIELD).next().is_some()
    }

    pub(crate) fn record(&self, version: u64, scope: &Scope) -> Record {
        Record {
            version,
            subject: subject_of(&self.name, version),
            field: FIELD.to_owned(),
            scope: scope.clone(),
            value: json!(self).to_string().into_bytes(),
        }
    }
}

/// Returns true if the end of the latest lane with a name is on record.
fn has_ended(lane: &str, set: &RecordSet) -> bool {
    let subject = SubjectKind::Group.named(lane);
    let newest = |field: &str| set.of_field(&subject, field).map(|record| record.version).max();
    newest(END_LANE).max(newest(&format!("{ATTRIBUTE_PREFIX}{LANE_ENDED}"))) > newest(CREATION)
}

/// No consumer group has a space in its name.
fn subject_of(lane: &str, version: u64) -> Subject {
    SubjectKind::Group.named(format!("{lane} {version}"))
}
