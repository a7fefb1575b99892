//! The forms and buttons that change a consumer group.

use std::collections::BTreeSet;

use maud::{Html, html};
use raftmq_api::text::one_line;
use raftmq_api::*;
use raftmq_message::topic::is_retry_queue;

use crate::forms::{checkbox, input, select, select_broker, select_name, switch};
use crate::pickers::{self, Choice};
use crate::visit::Visit;

/// Returns the topics that a consumer group reads, without those of its retries.
fn topics_of(group: &Group) -> Vec<&str> {
    let topics: BTreeSet<_> = group.queues.iter().map(|queue| queue.topic.as_str()).collect();
    topics.into_iter().filter(|topic| !is_retry_queue(topic)).collect()
}

/// Returns the actions that somebody on call needs, which every page of the consumer group has.
pub(super) fn urgent(visit: &Visit, group: &Group) -> Html {
    let name = || group.summary.name.clone();
    let topics = topics_of(group);
    let retries: BTreeSet<_> =
        group.queues.iter().map(|queue| queue.topic.as_str()).filter(|topic| is_retry_queue(topic)).collect();
    let reset = ResetOffsets {
        group: name(),
        topic: topics.first().copied().unwrap_or_default().to_owned(),
        ..Default::default()
    };
    html! {
        (visit.form(tr!("ui-reset-offsets"), reset, &["group"], html! {
            @if topics.is_empty() {
                (input(tr!("ui-topic"), "topic").topics().required())
            } @else {
                (select_name(tr!("ui-topic"), "topic", topics.iter().chain(&retries)))
            }
            (pickers::position(tr!("ui-to"), "to", &[Choice::Age, Choice::Time, Choice::Oldest, Choice::Newest, Choice::Offset], None))
            (select_broker(&group.summary.brokers, None))
            @if group.attributes.contains_key("lite.bind.topic") {
                (input(tr!("ui-lite-topic"), "lite_topic").hint(tr!("ui-hint-default-all")))
            } @else {
                (input(tr!("ui-queue"), "queue").number().hint(tr!("ui-hint-default-all")))
            }
            (checkbox(tr!("ui-rewind-only"), "rewind_only", false))
        }))
        (visit.form(tr!("ui-limit-or-pause"), ChangeGroup { group: name(), ..Default::default() }, &["group"], html! {
            (input(tr!("ui-rate-limit-s"), "rate_limit").number().hint(tr!("ui-hint-change-limit")))
            (switch(tr!("ui-paused"), "paused", group.summary.is_paused))
        }))
    }
}

/// Renders the button that drains a consumer, or that stops draining it.
pub(super) fn drain_button(visit: &Visit, group: &Group, client: &Client) -> Html {
    let change = ChangeGroup { group: group.summary.name.clone(), ..Default::default() };
    let ids = vec![client.id.clone()];
    match group.drains.iter().any(|drain| drain.consumer == client.id) {
        // A form cannot send back an id that has control characters.
        _ if one_line(&client.id) != client.id => html! {},
        true => visit.button(tr!("ui-stop-draining"), &client.id, ChangeGroup { undrain: ids, ..change }),
        false => visit.button(tr!("ui-drain"), &client.id, ChangeGroup { drain: ids, ..change }),
    }
}

/// Returns the actions of the tab with the settings.
pub(super) fn of_settings(visit: &Visit, group: &Group) -> Html {
    let name = || group.summary.name.clone();
    let topics = topics_of(group);
    html! {
        (visit.form(tr!("ui-change-consumer-group"),
            ChangeGroup { group: name(), ..Default::default() }, &["group"], html! {
            (switch(tr!("ui-enabled"), "enabled", group.summary.is_enabled))
            (switch(tr!("ui-may-broadcast"), "may_broadcast", group.may_broadcast))
            (input(tr!("ui-max-retries"), "max_retries").number().hint(tr!("ui-hint-default-unchanged")))
            (switch(tr!("ui-orderly-grpc"), "orderly", group.orderly))
            (input(tr!("ui-priority-factor"), "priority_factor").number().hint(tr!("ui-hint-default-unchanged")))
            (input(tr!("ui-attributes"), "attributes").lines().hint(tr!("ui-hint-change-attributes")))
        }))
        (delivery_actions(visit, group, &topics))
        (visit.form(tr!("ui-set-mode"), SetRequestMode { group: name(), ..Default::default() }, &["group"], html! {
            (input(tr!("ui-topic"), "topic").topics().required())
            (select(tr!("ui-mode"), "mode", ["pop", "pull"].map(|mode| (mode, mode.to_owned())), None))
        }))
        (visit.form(tr!("ui-copy-offsets"),
            CopyOffsets { source: name(), group: name(), topic: None }, &["group"], html! {
            (input(tr!("ui-other-consumer-group"), "source").groups().required())
            (input(tr!("ui-topic"), "topic").topics().hint(tr!("ui-hint-default-all")))
        }))
        (visit.button(tr!("ui-delete-consumer-group"), "", DeleteGroup { group: name(), broker: None }))
    }
}

/// Returns the actions that concern lanes, or that give up what a deployment has left.
fn delivery_actions(visit: &Visit, group: &Group, topics: &[&str]) -> Html {
    let name = || group.summary.name.clone();
    let change = || ChangeGroup { group: name(), ..Default::default() };
    let dropped: Vec<_> = topics
        .iter()
        .filter(|topic| group.subscriptions.iter().all(|known| known.topic != **topic))
        .collect();
    let rule_hint = tr!("ui-hint-lane-rule");
    html! {
        @match &group.summary.lane {
            None => (visit.form(tr!("ui-create-lane"), CreateGroup { lane_of: Some(name()), ..Default::default() }, &["lane_of"], html! {
                (input(tr!("ui-name"), "group").required())
                (input(tr!("ui-rule"), "lane_rule").required().hint(rule_hint))
                (pickers::duration(tr!("ui-lane-idle-time"), "lane_idle_time", tr!("ui-never")))
                (input(tr!("ui-attributes"), "attributes").lines().hint(tr!("ui-hint-lane-attributes")))
            })),
            Some(lane) if lane.has_ended => {}
            Some(_) => {
                (visit.form(tr!("ui-change-rule"), change(), &["group"], html! {
                    (input(tr!("ui-rule"), "lane_rule").required().hint(rule_hint))
                }))
                (visit.button(tr!("ui-end-lane"), "", ChangeGroup { end_lane: true, ..change() }))
            }
        }
        @if group.summary.deferred > 0 {
            (visit.button(tr!("ui-discard-deferred-messages"), "", DiscardDeferred { group: name(), topic: None }))
        }
        @if group.summary.is_broadcasting || group.clients.is_empty() && group.queues.is_empty() {
            (visit.button(tr!("ui-forget-stopped"), "", ForgetStopped { group: name() }))
        }
        @if let Some(first) = dropped.first() {
            (visit.form(tr!("ui-delete-offsets"), DeleteOffsets { group: name(), topic: (**first).to_owned() }, &["group"],
                select_name(tr!("ui-topic"), "topic", &dropped)))
        }
    }
}
