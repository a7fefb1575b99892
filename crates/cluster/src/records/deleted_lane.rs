//! [`DeletedLane`]: the record of a lane's last state.
//!
//! A deletion replaces all records of its consumer group, and a later deletion of that name replaces it in turn. This record has a
//! subject of its own, so a broker group that has missed any number of them learns what became of the very lane that it has.

use raftmq_api::Request;
use raftmq_broker::state::delivery_attributes::LANE_ISOLATED;
use raftmq_broker::state::{Record, Scope, State, SubjectKind};
use serde::{Deserialize, Serialize};
use serde_json::json;

const FIELD: &str = "deleted lane";

#[derive(Serialize, Deserialize)]
pub(crate) struct DeletedLane {
    pub(crate) name: String,
    pub(crate) rule: String,
    /// `None` if nobody has isolated the lane or lifted its isolation.
    pub(crate) is_isolated: Option<bool>,
}

impl DeletedLane {
    /// Returns `None` unless the request deletes a lane that this broker group has.
    pub(crate) fn of_request(request: &Request, state: &State) -> Option<Self> {
        let Request::DeleteGroup(deletion) = request else { return None };
        let group = state.groups.get(&deletion.group)?;
        let is_isolated = group.attributes.get(LANE_ISOLATED).map(|value| value == "true");
        Some(Self { name: group.name.clone(), rule: group.lane()?.rule.to_owned(), is_isolated })
    }

    pub(crate) fn of_record(record: &Record) -> Option<Self> {
        (record.field == FIELD).then(|| serde_json::from_slice(&record.value).ok())?
    }

    /// No consumer group has a space in its name.
    pub(crate) fn record(&self, version: u64, scope: &Scope) -> Record {
        Record {
            version,
            subject: SubjectKind::Group.named(format!("{} {version}", self.name)),
            field: FIELD.to_owned(),
            scope: scope.clone(),
            value: json!(self).to_string().into_bytes(),
        }
    }
}
