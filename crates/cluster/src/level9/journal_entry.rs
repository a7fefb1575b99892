//! The entries of the cluster's journal. An entry holds an operator's request, so that a broker group can make the change
//! later. An entry about users only names them, because the journal must hold no secret.

use std::collections::BTreeSet;

use raftmq_api::{Problem, ProblemKind, Request};
use raftmq_broker::state::JournalEntry;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::node::SettingCatalog;

/// The subjects of all entries about settings begin with this text, and end with RocketMQ's name of the setting.
pub const SETTING_SUBJECT: &str = "setting/";

/// The text of an entry.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RecordedChange {
    /// The broker groups that the cluster had at the time of the change.
    pub brokers: Vec<String>,
    pub content: Content,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Content {
    /// These users have to become equal to those of the first broker group.
    Users(ChangedUsers),
    Operation(Box<Request>),
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum ChangedUsers {
    /// One user, who may have been deleted.
    One(String),
    /// The users that the first broker group has.
    Imported,
    /// The users that the first broker group has, and no others.
    All,
}

impl RecordedChange {
    pub fn of(entry: &JournalEntry) -> Result<Self, Problem> {
        serde_json::from_str(&entry.text).map_err(|error| {
            ProblemKind::Failed.with(format!(
                "this release of RaftMQ cannot read the journal (the list of changes for the whole \
                 cluster): {error}"
            ))
        })
    }
}

/// Returns the entry for a request, with the revision 0. Returns `None` if the journal does not record such a request.
pub fn entry_for(
    request: &Request,
    brokers: Vec<String>,
    settings: &dyn SettingCatalog,
) -> Option<JournalEntry> {
    let entry = |subject: String, fields: Option<BTreeSet<String>>, content: Content| JournalEntry {
        revision: 0,
        subject,
        fields,
        is_kept: matches!(content, Content::Users(_)),
        text: json!(RecordedChange { brokers: brokers.clone(), content }).to_string(),
    };
    let users = |subject: String, users| entry(subject, None, Content::Users(users));
    let operation =
        |subject: String, fields| entry(subject, fields, Content::Operation(Box::new(request.clone())));
    let only = |field: String| Some([field].into());
    Some(match request {
        Request::PutUser(user) => users(format!("user/{}", user.name), ChangedUsers::One(user.name.clone())),
        Request::DeleteUser(user) => {
            users(format!("user/{}", user.name), ChangedUsers::One(user.name.clone()))
        }
        Request::ImportUsers(_) => users("imported users".to_owned(), ChangedUsers::Imported),
        Request::CopyUsers(_) => users("all users".to_owned(), ChangedUsers::All),
        Request::ChangeSetting(change) => {
            let (name, _) = settings.to_rocketmq(&change.key, &change.value).ok()?;
            operation(format!("{SETTING_SUBJECT}{name}"), None)
        }
        Request::CreateTopic(new) => operation(format!("topic/{}", new.topic), only("creation".to_owned())),
        Request::ChangeTopic(change) => {
            operation(format!("topic/{}", change.topic), Some(named_fields(request)))
        }
        Request::DeleteTopic(old) if !old.keep_settings => operation(format!("topic/{}", old.topic), None),
        Request::CreateGroup(new) => operation(format!("group/{}", new.group), only("creation".to_owned())),
        Request::ChangeGroup(change) => {
            operation(format!("group/{}", change.group), Some(named_fields(request)))
        }
        Request::SetRequestMode(set) => {
            operation(format!("group/{}", set.group), only(format!("mode of {}", set.topic)))
        }
        Request::DeleteGroup(old) => operation(format!("group/{}", old.group), None),
        _ => return None,
    })
}

/// Returns the names of the parameters and of the attributes that a request sets.
fn named_fields(request: &Request) -> BTreeSet<String> {
    let mut fields = BTreeSet::new();
    for (name, value) in request.parameters() {
        match value.as_array() {
            Some(attributes) => {
                let names = attributes.iter().filter_map(|text| text.as_str()?.split('=').next());
                fields.extend(names.map(|attribute| format!("{name}/{attribute}")));
            }
            None if value.is_null() => {}
            None => drop(fields.insert(name)),
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use raftmq_api::ChangeTopic;

    use super::*;

    #[test]
    fn change_names_only_the_values_that_it_sets() {
        let attributes = vec!["retention.ms=5".to_owned(), "message.type=".to_owned()];
        let change =
            ChangeTopic { topic: "T".into(), ordered: Some(false), attributes, ..ChangeTopic::default() };
        let fields = Vec::from_iter(named_fields(&change.into()));
        assert_eq!(fields, ["attributes/message.type", "attributes/retention.ms", "ordered", "topic"]);
    }
}
