//! The pages of topics.

use maud::{Markup, html};
use raftmq_api::table::Table;
use raftmq_api::*;

use super::list::live_list;
use crate::forms::{checkbox, input, select, select_name, switch};
use crate::layout::View;
use crate::visit::{Visit, url_of};
use crate::widgets::{facts, tabs};

const PERMISSIONS: [(&str, &str); 4] =
    [("both", "read and write"), ("read", "read only"), ("write", "write only"), ("none", "no access")];

pub(super) async fn topics(visit: &mut Visit, list: ListTopics) -> Result<View, Problem> {
    let content = html! {
        (visit.filter("Filter", html! {
            (input("Name contains", "search").value(&list.search))
            (checkbox("With retry, dead-letter and system topics", "all", list.all))
        }))
        div.actions {
            (visit.form("Create a topic", CreateTopic::default(), &[], html! {
                (input("Name", "topic").required())
                (input("Queues on each broker", "queues").number().value(&Some(DEFAULT_QUEUES)))
                (input("Broker", "broker").hint("Empty for all"))
                (checkbox("Ordered", "ordered", false))
                (input("Attributes", "attributes").lines().hint("One NAME=VALUE on each line, such as retention.ms=3600000"))
            }))
        }
        (live_list(visit, "such topics", list).await?)
        @if visit.may(ListLiteTopics::default()) {
            p.controls { a href=(url_of(ListLiteTopics::default())) { "Light queues" } }
        }
    };
    Ok(View::new("Topics", "Topics", content))
}

pub(super) async fn lite_topics(visit: &mut Visit, list: ListLiteTopics) -> Result<View, Problem> {
    let (title, rows) = match &list.topic {
        Some(parent) => (format!("Lite topics of {parent}"), "such lite topics"),
        None => ("Light queues".to_owned(), "such light queues"),
    };
    let content = html! {
        (visit.filter("Filter", html! {
            (input("Topic", "topic").value(&list.topic).hint("Empty for light queues"))
            (input("Name", "name").value(&list.name).hint("Empty for all"))
            (input("Consumer group", "group").value(&list.group))
        }))
        (live_list(visit, rows, list).await?)
    };
    Ok(View::new("Topics", title, content))
}

pub(super) fn topic_tabs(visit: &Visit, topic: &str, current: &str) -> Markup {
    let topic = || topic.to_owned();
    let pages: [(&str, Request); 4] = [
        ("Details", GetTopic { topic: topic() }.into()),
        ("Messages", ListMessages { topic: topic(), ..Default::default() }.into()),
        ("Search", SearchMessages { topic: Some(topic()), ..Default::default() }.into()),
        ("Delayed", ListDelayed { topic: Some(topic()), ..Default::default() }.into()),
    ];
    let allowed = pages.into_iter().filter(|(_, query)| visit.may(query.clone()));
    tabs("Topic", current, &allowed.map(|(name, query)| (name.to_owned(), url_of(query))).collect::<Vec<_>>())
}

pub(super) fn send_form(visit: &Visit, topic: &str) -> Markup {
    let inputs = html! {
        (input("Body", "body").lines().required())
        (input("Tag", "tag"))
        (input("Keys", "keys").hint("Separated by spaces"))
        (input("Delay", "delay").hint("Such as 30s or 2h"))
        (input("Priority", "priority").number().hint("Only in a topic with priorities"))
        (input("Lite topic", "lite_topic").hint("Only in a topic of the type LITE"))
        (input("Properties", "properties").lines().hint("One NAME=VALUE on each line"))
    };
    visit.form(
        "Send a message",
        SendMessage { topic: topic.to_owned(), ..Default::default() },
        &["topic"],
        inputs,
    )
}

pub(super) async fn topic(visit: &mut Visit, get: GetTopic) -> Result<View, Problem> {
    let (name, topic) = (get.topic.clone(), visit.call(get).await?);
    let browse = |at: usize| {
        let Queue { broker, queue, .. } = &topic.queue_offsets[at];
        let list = ListMessages {
            topic: name.clone(),
            broker: Some(broker.clone()),
            queue: Some(*queue),
            ..Default::default()
        };
        html! { a href=(url_of(list)) { "Browse" span.unseen { " queue " (queue) " of " (text::one_line(broker)) } } }
    };
    let is_parent = topic
        .configs
        .iter()
        .any(|config| config.attributes.get("message.type").is_some_and(|kind| kind == "LITE"));
    let children = ListLiteTopics { topic: Some(name.clone()), ..Default::default() };
    let may_read = visit.may(ListMessages { topic: name.clone(), ..Default::default() });
    let content = html! {
        (topic_tabs(visit, &name, "Details"))
        div #facts data-live { (facts(&topic.summary)) }
        @if is_parent && may_read { p.controls { a href=(url_of(children)) { "Lite topics" } } }
        div.actions {
            @if !topic.configs.iter().all(|config| config.is_light_queue) {
                (send_form(visit, &name))
                (visit.form("Change the topic", ChangeTopic { topic: name.clone(), ..Default::default() }, &["topic"], html! {
                    (input("Read queues", "read_queues").number().hint("Empty for unchanged"))
                    (input("Write queues", "write_queues").number().hint("Empty for unchanged"))
                    (select("Permission", "permission", [("", "unchanged")].into_iter().chain(PERMISSIONS), None))
                    (switch("Ordered", "ordered", topic.configs.iter().any(|config| config.ordered)))
                    (select_name("Broker", "broker", "all", &topic.summary.brokers, None))
                    (input("Attributes", "attributes").lines().hint("One NAME=VALUE on each line; NAME= removes one"))
                }))
                (visit.form("Resize the topic", ResizeTopic { topic: name.clone(), ..Default::default() }, &["topic"], html! {
                    (input("Queues", "queues").number().required())
                }))
                (visit.button("Spread the topic", "", SpreadTopic { topic: name.clone(), ..Default::default() }))
            }
            (visit.button("Delete the topic", "", DeleteTopic { topic: name.clone(), ..Default::default() }))
        }
        div #tables data-live {
            h2 { "Consumer groups" } (visit.table("consumer groups", &Table::of(&topic.groups)))
            h2 { "Settings" } (visit.table("settings", &Table::of(&topic.configs)))
            h2 { "Queues" }
            (visit.table_with("queues", &Table::of(&topic.queue_offsets),
                may_read.then_some("Messages"), browse))
        }
    };
    Ok(View::new("Topics", format!("Topic {name}"), content))
}
