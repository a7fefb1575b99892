//! Builds the message that an operator wants to send. Its permissions are checked on that same message.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftmq_api::text::quoted;
use raftmq_api::time::parse_duration;
use raftmq_api::{Problem, ProblemKind, SendMessage};
use raftmq_client::Message;

pub(crate) fn message_of(send: &SendMessage) -> Result<Message, Problem> {
    let body = match send.is_base64 {
        true => STANDARD
            .decode(&send.body)
            .map_err(|error| ProblemKind::Invalid.with(format!("the body is not in Base64: {error}")))?,
        false => send.body.clone().into_bytes(),
    };
    let mut message = Message::new(&send.topic, body);
    for property in &send.properties {
        let invalid = || {
            ProblemKind::Invalid
                .with(format!("the property {} is not of the form NAME=VALUE", quoted(property)))
        };
        let (name, value) = property.split_once('=').ok_or_else(invalid)?;
        message = message.with_property(name, value);
    }
    if let Some(priority) = send.priority {
        message = message.with_priority(priority);
    }
    if let Some(name) = &send.lite_topic {
        message = message.with_lite_topic(name);
    }
    if let Some(delay) = &send.delay {
        message = message.with_delay_time_ms(parse_duration(delay)?);
    }
    Ok(message.with_tags(send.tag.as_deref().unwrap_or_default()).with_keys(&send.keys.join(" ")))
}
