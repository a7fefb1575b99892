//! The topics and consumer groups that `raftmq dev` creates at its start.

use raftmq_api::text::quoted;
use raftmq_api::{CreateGroup, CreateTopic, Request};
use raftmq_broker::state::MessageType;

use crate::config::{ConfigError, DEV_VARIABLES};

/// Returns the operations that the variables ask for, each with the text that it comes from.
pub(super) fn operations() -> Result<Vec<(String, Request)>, ConfigError> {
    let [of_topics, of_groups] = DEV_VARIABLES;
    let topics = parse_list(of_topics, topic, "NAME[:QUEUES][:normal|fifo|delay|transaction|priority|lite]")?;
    Ok([topics, parse_list(of_groups, group, "NAME[:fifo]")?].concat())
}

fn parse_list(
    variable: &str,
    parse: fn(&str) -> Option<Request>,
    form: &str,
) -> Result<Vec<(String, Request)>, ConfigError> {
    let list = std::env::var_os(variable).unwrap_or_default().to_string_lossy().into_owned();
    let items = list.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty());
    let operations = items.map(|item| {
        let origin = format!("{} in {variable}", quoted(item));
        let operation = parse(item).ok_or_else(|| format!("{origin}: expected {form}"))?;
        Ok((origin, operation))
    });
    operations.collect()
}

fn topic(text: &str) -> Option<Request> {
    let mut parts = text.split(':');
    let mut topic = CreateTopic { topic: parts.next()?.to_owned(), ..CreateTopic::default() };
    for part in parts {
        match MessageType::ALL.into_iter().find(|kind| kind.name().eq_ignore_ascii_case(part)) {
            Some(kind) if topic.attributes.is_empty() => {
                topic.attributes.push(format!("message.type={}", kind.name()))
            }
            None if topic.queues.is_none() => {
                topic.queues = Some(part.parse().ok().filter(|count| *count > 0)?)
            }
            _ => return None,
        }
    }
    Some(topic.into())
}

fn group(text: &str) -> Option<Request> {
    let (name, orderly) = match text.split_once(':') {
        Some((name, kind)) if kind.eq_ignore_ascii_case("fifo") => (name, Some(true)),
        Some(_) => return None,
        None => (text, None),
    };
    Some(CreateGroup { group: name.to_owned(), orderly, ..CreateGroup::default() }.into())
}
