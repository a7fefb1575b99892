//! Settings, topics and consumer groups as records. Fields and values are the parameters of the operators' API, in JSON.

use std::sync::Arc;

use raftmq_api::{DeleteGroup, DeleteTopic, Request};
use raftmq_broker::state::delivery_attributes::{LANE_ISOLATED, LANE_RULE};
use raftmq_broker::state::{Record, Scope, State, Subject, SubjectKind};
use serde_json::{Value, json};

use crate::node::SettingCatalog;

/// The subject has to exist. The value has its first settings.
pub(crate) const CREATION: &str = "creation";
/// The same for a subject that its writer had already. It does not replace the first settings.
pub(crate) const FURTHER_CREATION: &str = "further creation";
/// The rule that a lane had when it was isolated. Unlike the record of the rule itself, it is not replaced by a later rule.
pub(super) const ISOLATED_RULE: &str = "isolated rule";
pub(super) const END_LANE: &str = "end_lane";
/// The deletion of an ordinary consumer group has its time under this key. Any other deletion has only the time as its value.
const ORDINARY_DELETION: &str = "ordinary";
const MODE_PREFIX: &str = "mode/";
pub(crate) const DRAIN_PREFIX: &str = "drain/";
pub(crate) const ATTRIBUTE_PREFIX: &str = "attribute/";

/// New values for some fields of one subject.
#[derive(Debug, PartialEq)]
pub(crate) struct Values {
    pub(crate) subject: Subject,
    pub(crate) fields: Vec<(String, Value)>,
}

impl Values {
    /// Returns `None` unless the request changes a setting, a topic or a consumer group. A deletion has `now_ms` as its value.
    pub(crate) fn of(request: &Request, now_ms: i64) -> Option<Self> {
        let mut parameters = request.parameters();
        parameters.remove("broker");
        let subject = match (parameters.get("group"), parameters.get("topic")) {
            (Some(group), _) => SubjectKind::Group.named(group.as_str()?),
            (None, topic) => SubjectKind::Topic.named(topic?.as_str()?),
        };
        let fields = match request {
            Request::CreateTopic(_) | Request::CreateGroup(_) => {
                vec![(CREATION.to_owned(), parameters.into())]
            }
            Request::DeleteTopic(DeleteTopic { keep_settings: false, .. }) | Request::DeleteGroup(_) => {
                vec![(String::new(), now_ms.into())]
            }
            Request::SetRequestMode(set) => vec![(format!("{MODE_PREFIX}{}", set.topic), parameters.into())],
            Request::ChangeTopic(_) | Request::ChangeGroup(_) => {
                parameters.into_iter().flat_map(fields_of).collect()
            }
            _ => return None,
        };
        Some(Self { subject, fields })
    }

    pub(crate) fn of_any(request: &Request, now_ms: i64, settings: &dyn SettingCatalog) -> Option<Self> {
        let Request::ChangeSetting(change) = request else { return Self::of(request, now_ms) };
        settings
            .to_rocketmq(&change.key, &change.value)
            .ok()
            .map(|(name, value)| Self::of_setting(name, &value))
    }

    /// Adds a lane's rule to its isolation. A broker group that has missed a change of the rule would otherwise isolate an earlier one,
    /// which may select messages of production.
    pub(crate) fn with_isolated_rule(mut self, state: &State) -> Self {
        let group = state.groups.get(&self.subject.name).filter(|_| self.subject.kind == SubjectKind::Group);
        let Some(lane) = group.as_ref().and_then(|group| group.lane()) else { return self };
        let value_of =
            |name: &str| self.fields.iter().find(|(field, _)| field == name).map(|(_, value)| value);
        if value_of(&format!("{ATTRIBUTE_PREFIX}{LANE_ISOLATED}")).is_some_and(|value| value == "true") {
            let new_rule =
                value_of("lane_rule").or_else(|| value_of(&format!("{ATTRIBUTE_PREFIX}{LANE_RULE}")));
            let rule = new_rule.cloned().unwrap_or_else(|| lane.rule.into());
            self.fields.push((ISOLATED_RULE.to_owned(), rule));
        }
        self
    }

    /// Marks the deletion of an ordinary consumer group, because another broker group may have a running lane with its name.
    pub(crate) fn with_ordinary_deletion(mut self, state: &State) -> Self {
        let Subject { kind, name } = &self.subject;
        if let [(field, value)] = &mut self.fields[..]
            && field.is_empty()
            && *kind == SubjectKind::Group
            && state.groups.get(name).is_some_and(|group| group.lane().is_none() && !group.is_awaited_lane())
        {
            *value = json!({ ORDINARY_DELETION: value });
        }
        self
    }

    /// The name and the value are in RocketMQ's notation.
    pub(crate) fn of_setting(name: &str, value: &str) -> Self {
        Self { subject: SubjectKind::Setting.named(name), fields: vec![(String::new(), value.into())] }
    }

    pub(crate) fn records(self, version: u64, scope: &Scope) -> Vec<Record> {
        let Self { subject, fields } = self;
        let record = |(field, value): (String, Value)| Record {
            version,
            subject: subject.clone(),
            field,
            scope: scope.clone(),
            value: value.to_string().into_bytes(),
        };
        fields.into_iter().map(record).collect()
    }
}

fn fields_of((parameter, value): (String, Value)) -> Vec<(String, Value)> {
    let items = value.as_array().into_iter().flatten().filter_map(Value::as_str);
    match parameter.as_str() {
        "topic" | "group" => Vec::new(),
        "attributes" => items
            .filter_map(|text| text.split_once('='))
            .map(|(name, value)| (format!("{ATTRIBUTE_PREFIX}{}", name.trim()), value.trim().into()))
            .collect(),
        "drain" | "undrain" => {
            items.map(|id| (format!("{DRAIN_PREFIX}{id}"), (parameter == "drain").into())).collect()
        }
        _ => vec![(parameter, value)],
    }
}

pub(crate) fn value_of(record: &Record) -> Value {
    serde_json::from_slice(&record.value).unwrap_or_default()
}

pub(crate) fn deleted_ms(deletion: &Record) -> i64 {
    let value = value_of(deletion);
    value.get(ORDINARY_DELETION).unwrap_or(&value).as_i64().unwrap_or(0)
}

pub(crate) fn is_of_ordinary_group(deletion: &Record) -> bool {
    value_of(deletion).get(ORDINARY_DELETION).is_some()
}

/// Returns the request that gives a topic or a consumer group the values of these records, which come from one change.
/// `has_attribute` tells which attributes there are to remove.
pub(crate) fn request_for(records: &[Arc<Record>], has_attribute: impl Fn(&str) -> bool) -> Option<Request> {
    let first = records.first()?;
    let name = first.subject.name.clone();
    let is_topic = first.subject.kind == SubjectKind::Topic;
    let noun = if is_topic { "Topic" } else { "Group" };
    let request = |operation: &str, parameters: Value| {
        serde_json::from_value(json!({ "operation": operation, "parameters": parameters })).ok()
    };
    match first.field.as_str() {
        "" if is_topic => return Some(DeleteTopic { topic: name, ..DeleteTopic::default() }.into()),
        "" => return Some(DeleteGroup { group: name, broker: None }.into()),
        CREATION | FURTHER_CREATION => return request(&format!("Create{noun}"), value_of(first)),
        field if field.starts_with(MODE_PREFIX) => return request("SetRequestMode", value_of(first)),
        _ => {}
    }
    let mut parameters = json!({ noun.to_lowercase(): name });
    for record in records {
        let value = value_of(record);
        let (list, item) = if let Some(attribute) = record.field.strip_prefix(ATTRIBUTE_PREFIX) {
            if value == "" && !has_attribute(attribute) {
                continue;
            }
            ("attributes", format!("{attribute}={}", value.as_str()?))
        } else if let Some(id) = record.field.strip_prefix(DRAIN_PREFIX) {
            (if value.as_bool()? { "drain" } else { "undrain" }, id.to_owned())
        } else {
            parameters[if record.field == ISOLATED_RULE { "lane_rule" } else { &record.field }] = value;
            continue;
        };
        parameters.as_object_mut()?.entry(list).or_insert(json!([])).as_array_mut()?.push(item.into());
    }
    request(&format!("Change{noun}"), parameters)
}

#[cfg(test)]
mod tests {
    use raftmq_api::{ChangeGroup, ChangeTopic, CreateTopic, RequestMode, SetRequestMode};
    use raftmq_broker::state::delivery_attributes::LANE_BASE;
    use raftmq_broker::state::{GroupCommand, SubscriptionGroup};
    use raftmq_raft::Table;

    use super::*;
    use crate::records::deleted_lane::DeletedLane;

    #[test]
    fn records_give_back_the_values_of_their_request() {
        let attributes = vec!["retention.ms=5".to_owned(), "message.type=".to_owned()];
        let requests: [Request; 5] = [
            ChangeTopic { topic: "T".into(), ordered: Some(false), attributes, ..Default::default() }.into(),
            CreateTopic { topic: "T".into(), queues: Some(3), ..Default::default() }.into(),
            ChangeGroup {
                group: "G".into(),
                drain: vec!["a".into()],
                undrain: vec!["b".into()],
                end_lane: true,
                ..Default::default()
            }
            .into(),
            SetRequestMode { group: "G".into(), topic: "T".into(), mode: RequestMode::Pop }.into(),
            DeleteGroup { group: "G".into(), broker: None }.into(),
        ];
        let round_trip = |request, has_attributes| {
            let records = Values::of(request, 1).unwrap().records(1, &Scope::NONE);
            request_for(&Vec::from_iter(records.into_iter().map(Arc::new)), |_| has_attributes).unwrap()
        };
        requests.iter().for_each(|request| assert_eq!(json!(round_trip(request, true)), json!(request)));
        assert_eq!(round_trip(&requests[0], false).parameters()["attributes"], json!(["retention.ms=5"]));
    }

    #[test]
    fn isolation_and_deletion_of_a_lane_carry_its_rule() {
        let state = State::default();
        let mut lane = SubscriptionGroup::new("L");
        let attributes = [(LANE_BASE, "G"), (LANE_RULE, "env = 'test'"), (LANE_ISOLATED, "true")];
        lane.attributes.extend(attributes.map(|(name, value)| (name.to_owned(), value.to_owned())));
        state.groups.apply(GroupCommand::Put(lane)).unwrap();
        let records = |request: Request| -> Vec<_> {
            let values = Values::of(&request, 7).unwrap().with_isolated_rule(&state);
            values.records(1, &Scope::NONE).into_iter().map(Arc::new).collect()
        };
        let attributes = vec![format!("{LANE_ISOLATED}=true")];
        let isolation = records(ChangeGroup { group: "L".into(), attributes, ..Default::default() }.into());
        assert_eq!(request_for(&isolation, |_| false).unwrap().parameters()["lane_rule"], "env = 'test'");
        let deletion = DeleteGroup { group: "L".into(), broker: None }.into();
        let last = DeletedLane::of_request(&deletion, &state).unwrap().record(1, &Scope::NONE);
        let lane = DeletedLane::of_record(&last).unwrap();
        assert_eq!((&*lane.name, &*lane.rule, lane.is_isolated), ("L", "env = 'test'", Some(true)));
    }
}
