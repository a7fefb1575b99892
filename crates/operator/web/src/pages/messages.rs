//! The pages that list, find and show messages.

use maud::{Markup, html};
use raftmq_api::table::Table;
use raftmq_api::text::{format_bytes, hex_dump, indented_json, many_lines, one_line};
use raftmq_api::*;
use raftmq_message::topic::DLQ_PREFIX;

use super::list::list;
use super::topics::{send_form, topic_tabs};
use crate::forms::{TIME_HINT, input, select_name};
use crate::layout::View;
use crate::tables::fixed_table;
use crate::visit::{Visit, url_of};
use crate::widgets::{facts, tabs};

/// A page shows this many bytes of a body.
const SHOWN_BYTES_MAX: usize = 64 << 10;
const SHOWN_TIMELINES_MAX: usize = 3;

pub(super) async fn browse(visit: &mut Visit, query: ListMessages) -> Result<View, Problem> {
    let name = query.topic.clone();
    let brokers = visit.call(GetTopic { topic: name.clone() }).await?.summary.brokers;
    let content = html! {
        (topic_tabs(visit, &name, "Messages"))
        (visit.filter("Show", html! {
            (select_name("Broker", "broker", "all", &brokers, query.broker.as_deref()))
            (input("Queue", "queue").number().value(&query.queue).hint("Empty for all"))
            (input("From", "from").value(&query.from).hint("first, an offset, a time or an age; empty for the newest"))
            (input("Until", "until").value(&query.until).hint(TIME_HINT))
            (input("Tag", "tag").value(&query.tag).hint("Such as new || paid"))
            (input("Key or body contains", "containing").value(&query.containing))
            (input("SQL92 filter", "sql").value(&query.sql).hint("Such as amount > 10"))
        }))
        div.actions { (send_form(visit, &name)) }
        (list(visit, "such messages", query).await?)
    };
    Ok(View::new("Topics", format!("Messages of {name}"), content))
}

pub(super) async fn search(visit: &mut Visit, query: SearchMessages) -> Result<View, Problem> {
    let content = html! {
        @if let Some(topic) = &query.topic { (topic_tabs(visit, topic, "Search")) }
        (visit.filter("Search", html! {
            (input("Key", "key").value(&query.key))
            (input("Message id", "id").value(&query.id).hint("Instead of a key"))
            (input("Topic", "topic").value(&query.topic).hint("Empty for all"))
            (input("Since", "since").value(&query.since).hint(TIME_HINT))
            (input("Until", "until").value(&query.until).hint(TIME_HINT))
        }))
        @match query.clone() {
            SearchMessages { key: None, id: None, topic: None, .. } => p.empty { "Enter a key, a message id, or a topic with a time." },
            SearchMessages { key: None, id: None, topic: Some(topic), since, until, sort, .. } => {
                @let query = ListMessages { topic, from: since, until, sort, ..Default::default() };
                (list(visit, "such messages", query).await?)
            },
            _ => {
                (Box::pin(timelines(visit, query.clone())).await)
                (list(visit, "such messages", query).await?)
            },
        }
    };
    Ok(View::new("Messages", "Search for messages", content))
}

/// Shows the timelines of the newest messages that a search finds. The list below them reports any error.
async fn timelines(visit: &mut Visit, query: SearchMessages) -> Markup {
    let found =
        visit.call(SearchMessages { sort: None, ..query }).await.map(|page| page.items).unwrap_or_default();
    html! {
        @for message in distinct_messages(&found).into_iter().take(SHOWN_TIMELINES_MAX) {
            @if let Ok(details) = visit.call(message.query()).await {
                h2 { "Timeline " bdi.long { (one_line(&message.topic)) " " (one_line(message.position())) } }
                (fixed_table("events", &Table::of(&details.timeline)))
            }
        }
        @if !found.is_empty() { h2 { "Messages and their copies" } }
    }
}

pub(super) async fn message(visit: &mut Visit, get: GetMessage) -> Result<View, Problem> {
    let (url, details) = (url_of(get.clone()), visit.call(get).await?);
    let message = &details.message;
    let from_here = ListMessages {
        topic: message.topic.clone(),
        broker: Some(message.broker.clone()),
        queue: Some(message.queue),
        from: Some(message.offset.to_string()),
        ..Default::default()
    };
    let resend = |group: &str| ResendDeadLetters {
        group: group.to_owned(),
        positions: vec![message.position()],
        ..Default::default()
    };
    let content = html! {
        (facts(&details))
        div.controls {
            @if let Some(group) = message.topic.strip_prefix(DLQ_PREFIX) { (visit.button("Resend this dead letter", "", resend(group))) }
            a href=(url_of(from_here)) { "Browse its queue from here" }
            a href={ (url) "?format=body" } { "Download the body" }
        }
        h2 { "Timeline" }
        (visit.table("events", &Table::of(&details.timeline)))
        h2 { "Body" }
        (body(&message.body, visit.body_view.as_deref(), &url))
        h2 { "Consumer groups" }
        (visit.table("consumer groups of this topic", &Table::of(&details.consumption)))
        @if !details.consumption.is_empty() {
            p.hint {
                "The state comes from the consumer group's offset. "
                "Consumer, time and result are known only if the consumer sends traces."
            }
        }
        h2 { "Properties" }
        (visit.table("properties", &message.property_table()))
    };
    Ok(View::new("Messages", format!("Message {}", message.position()), content))
}

fn body(body: &Body, requested: Option<&str>, url: &str) -> Markup {
    let bytes = body.bytes();
    let shown = &bytes[..bytes.len().min(SHOWN_BYTES_MAX)];
    let json = indented_json(shown);
    let (view, text) = match (requested, json) {
        (Some("hex"), _) => ("Hex", hex_dump(shown)),
        (None, _) if body.is_base64 => ("Hex", hex_dump(shown)),
        (None | Some("json"), Some(json)) => ("JSON", many_lines(json)),
        (Some("json"), None) => {
            ("JSON", "This body is not JSON, or is too large to be shown as JSON.".to_owned())
        }
        _ => ("Text", many_lines(shown)),
    };
    let views =
        ["Text", "JSON", "Hex"].map(|name| (name.to_owned(), format!("{url}?view={}", name.to_lowercase())));
    html! {
        (tabs("Form of the body", view, &views))
        pre class=[(view == "Hex").then_some("hex")] tabindex="0" role="group" aria-label="Body" dir="ltr" { (text) }
        @if (shown.len() as u64) < body.body_bytes { p.hint { "These are the first " (format_bytes(shown.len() as u64)) "." } }
    }
}
