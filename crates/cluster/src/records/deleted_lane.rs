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

const FIELD: &str = "deleted lane";

#[derive(Serialize, Deserialize)]
pub(crate) struct DeletedLane {
    pub(crate) name: String,
    pub(crate) rule: String,
    /// `None` if nobody has isolated the lane or lifted its isolation.
    pub(crate) is_isolated: Option<bool>,
}

impl DeletedLane {
    /// Returns `None` unless the request deletes a lane that this broker group has, or whose end is on record.
    pub(crate) fn of_request(request: &Request, state: &State) -> Option<Self> {
        let Request::DeleteGroup(DeleteGroup { group: name, .. }) = request else { return None };
        let Some(group) = state.groups.get(name) else { return Self::of_records(name, state) };
        let is_isolated = group.attributes.get(LANE_ISOLATED).map(|value| value == "true");
        Some(Self { name: name.clone(), rule: group.lane()?.rule.to_owned(), is_isolated })
    }

    /// An operator may have deleted the lane on this broker group alone.
    fn of_records(name: &str, state: &State) -> Option<Self> {
        let subject = SubjectKind::Group.named(name);
        let newest =
            |field: &str| state.records.read(|stored| stored.set.of_field(&subject, field).max().cloned());
        let attribute = |name: &str| newest(&format!("{ATTRIBUTE_PREFIX}{name}"));
        let end = newest(END_LANE).max(attribute(LANE_ENDED))?;
        if newest(CREATION).is_some_and(|creation| creation > end) {
            return None;
        }
        let rule = newest(ISOLATED_RULE).and_then(|record| Some(value_of(&record).as_str()?.to_owned()));
        let is_isolated =
            attribute(LANE_ISOLATED).filter(|_| rule.is_some()).map(|record| value_of(&record) == "true");
        Some(Self { name: name.to_owned(), rule: rule.unwrap_or_default(), is_isolated })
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

/// No consumer group has a space in its name.
fn subject_of(lane: &str, version: u64) -> Subject {
    SubjectKind::Group.named(format!("{lane} {version}"))
}
