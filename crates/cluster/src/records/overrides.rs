//! Records the changes that an operator or a tool has made on one broker group. An older change for the whole cluster that arrives
//! later then leaves them alone, and the broker group gets them back after a restore.

use std::sync::Arc;

use raftmq_api::{
    ChangeGroup, ChangeTopic, CreateGroup, CreateTopic, Request, RequestMode, SetRequestMode, TopicPermission,
};
use raftmq_broker::metadata::{
    AttributeChanges, GroupChange, PermissionChange, RequestModeChange, TopicChange,
};
use raftmq_broker::state::{Record, Scope, Subject, SubjectKind, perm};
use serde_json::Value;

use super::definitions::{FURTHER_CREATION, Values, request_for};
use super::recorder::Recorder;
use super::roster;
use super::view::View;

fn attribute_texts(changes: &AttributeChanges) -> Vec<String> {
    let text = |(signed, value): (&String, &String)| match signed.strip_prefix('+') {
        Some(name) => Some(format!("{name}={value}")),
        None => Some(format!("{}=", signed.strip_prefix('-')?)),
    };
    changes.signed().iter().filter_map(text).collect()
}

fn request_of(change: &TopicChange) -> Request {
    let permission = change.permission.map(|permission| {
        let bits = match permission {
            PermissionChange::All(bits) => bits.cast_unsigned(),
            PermissionChange::ReadWrite(bits) => bits,
        };
        match bits & perm::READ_WRITE {
            0 => TopicPermission::None,
            perm::READ => TopicPermission::Read,
            perm::WRITE => TopicPermission::Write,
            _ => TopicPermission::Both,
        }
    });
    let request = ChangeTopic {
        topic: change.name.clone(),
        read_queues: change.read_queues.map(i32::cast_unsigned),
        write_queues: change.write_queues.map(i32::cast_unsigned),
        permission,
        ordered: change.is_ordered,
        attributes: attribute_texts(&change.attributes),
        broker: None,
    };
    request.into()
}

impl Recorder<'_> {
    pub(crate) async fn note_override(&self, values: Option<Values>) {
        self.note_overrides(Vec::from_iter(values)).await;
    }

    /// The changes themselves are made, so a failure here is not the caller's. A lone broker group needs no overrides.
    async fn note_overrides(&self, changes: Vec<Values>) {
        if !self.read(|set| roster::has_others(set, self.broker)) {
            return;
        }
        let scope = Scope::Only(self.broker.to_owned());
        let versioned = changes.into_iter().zip(self.next_version()..);
        let records = versioned.flat_map(|(values, version)| values.records(version, &scope)).collect();
        if let Err(error) = Box::pin(self.note(records)).await {
            tracing::info!(%error, "a change of this broker group is made, but not recorded as an override");
        }
    }

    pub async fn note_topic(&self, change: &TopicChange) {
        let creation = CreateTopic { topic: change.name.clone(), ..CreateTopic::default() };
        self.note_put(creation.into(), request_of(change)).await;
    }

    /// Returns another broker group in service on which an operator has placed a topic for ordered messages.
    pub fn holder_of_ordered_topic(&self, topic: &str) -> Option<String> {
        self.holder_of_ordered(&SubjectKind::Topic.named(topic))
    }

    /// Returns true if an operator has made a consumer group orderly on another broker group in service.
    pub fn is_orderly_elsewhere(&self, group: &str) -> bool {
        self.holder_of_ordered(&SubjectKind::Group.named(group)).is_some()
    }

    fn holder_of_ordered(&self, subject: &Subject) -> Option<String> {
        let is_ordered = |record: &Arc<Record>| {
            let has_type = |attributes: &[String]| {
                attributes.iter().any(|text| text.eq_ignore_ascii_case("message.type=FIFO"))
            };
            match request_for(std::slice::from_ref(record), |_| false) {
                Some(Request::CreateTopic(new)) => new.ordered || has_type(&new.attributes),
                Some(Request::ChangeTopic(change)) => {
                    change.ordered == Some(true) || has_type(&change.attributes)
                }
                Some(Request::CreateGroup(new)) => new.orderly == Some(true),
                Some(Request::ChangeGroup(change)) => change.orderly == Some(true),
                _ => false,
            }
        };
        self.read(|set| {
            roster::names(set).into_iter().find(|name| {
                let records = View::new(set, name).of(subject);
                name != self.broker
                    && roster::is_in_service(set, name) == Some(true)
                    && records.iter().rev().take_while(|record| !record.is_whole()).any(is_ordered)
            })
        })
    }

    /// Notes the queues that a change of the layout has given a topic. Without them, a restore would move its keys back.
    pub async fn note_queues(&self, changes: &[TopicChange]) {
        self.note_overrides(changes.iter().filter_map(|change| Values::of(&request_of(change), 0)).collect())
            .await;
    }

    pub async fn note_group(&self, change: &GroupChange) {
        let request = ChangeGroup {
            group: change.name.clone(),
            enabled: change.consume_enable,
            may_broadcast: change.consume_broadcast_enable,
            max_retries: change.retry_max_times.and_then(|times| times.try_into().ok()),
            orderly: change.consume_message_orderly,
            attributes: attribute_texts(&change.attributes),
            ..ChangeGroup::default()
        };
        let creation = CreateGroup { group: change.name.clone(), ..CreateGroup::default() };
        self.note_put(creation.into(), request.into()).await;
    }

    /// mqadmin's requests create their subject if it is missing.
    async fn note_put(&self, creation: Request, change: Request) {
        let mut creation = Values::of(&creation, 0);
        creation
            .iter_mut()
            .flat_map(|values| &mut values.fields)
            .for_each(|(field, _)| *field = FURTHER_CREATION.to_owned());
        self.note_overrides(creation.into_iter().chain(Values::of(&change, 0)).collect()).await;
    }

    pub async fn note_request_mode(&self, change: RequestModeChange<'_>) {
        let mode = if change.is_pop { RequestMode::Pop } else { RequestMode::Pull };
        let request = SetRequestMode { group: change.group.to_owned(), topic: change.topic.to_owned(), mode };
        self.note_override(Values::of(&request.into(), 0)).await;
    }

    pub async fn note_deletion(&self, subject: Subject) {
        self.note_override(Some(Values { subject, fields: vec![(String::new(), self.now_ms().into())] }))
            .await;
    }

    /// The names and the values are in RocketMQ's notation.
    pub async fn note_settings(&self, changes: &[(&str, &str)]) {
        self.note_overrides(changes.iter().map(|(name, value)| Values::of_setting(name, value)).collect())
            .await;
    }

    /// Notes that a change of the layout decides about the queues of a topic, so that no older record changes them.
    pub async fn note_reshaping(&self, topic: &str) {
        let fields =
            ["read_queues", "write_queues", "permission"].map(|field| (field.to_owned(), Value::Null)).into();
        self.note_override(Some(Values { subject: SubjectKind::Topic.named(topic), fields })).await;
    }
}
