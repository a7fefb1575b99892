//! The pages of consumer groups, with their messages in flight, retries and dead letters.

use std::collections::BTreeSet;

use maud::{Markup, html};
use raftmq_api::table::Table;
use raftmq_api::text::{format_number, one_line};
use raftmq_api::*;
use raftmq_message::topic::RETRY_PREFIX;

use super::list::{List, live_list};
use crate::forms::{action_url, checkbox, input, select, select_name, switch};
use crate::layout::View;
use crate::plot::{Series, plot};
use crate::visit::{Visit, url_of};
use crate::widgets::{facts, findings, tabs};

const SECTION: &str = "Consumer groups";
/// A group's page lists this many queues, by default those with the largest lag.
const SHOWN_QUEUES_MAX: usize = 100;

pub(super) async fn groups(visit: &mut Visit, list: ListGroups) -> Result<View, Problem> {
    let content = html! {
        (visit.filter("Filter", html! {
            (input("Name contains", "search").value(&list.search))
            (checkbox("Only consumer groups that lag", "lagging", list.lagging))
        }))
        div.actions {
            (visit.form("Create a consumer group", CreateGroup::default(), &[], html! {
                (input("Name", "group").required())
                (input("Max retries", "max_retries").number().hint("Empty for 16"))
                (input("Attributes", "attributes").lines()
                    .hint("One NAME=VALUE on each line, such as lite.bind.topic=Chats"))
            }))
        }
        (live_list(visit, "such consumer groups", list).await?)
    };
    Ok(View::new(SECTION, SECTION, content))
}

fn group_tabs(visit: &Visit, group: &GroupSummary, current: &str) -> Markup {
    let name = || group.name.clone();
    let dead_letters = ListDeadLetters { group: name(), ..Default::default() };
    let mut pages = vec![
        ("Details".to_owned(), url_of(GetGroup { group: name() })),
        ("In flight".to_owned(), url_of(ListInFlight { group: name(), ..Default::default() })),
        ("Retries".to_owned(), url_of(ListRetries { group: name(), ..Default::default() })),
    ];
    if visit.may(dead_letters.clone()) {
        let resent = group.resent_dead_letters.filter(|resent| *resent > 0);
        let resent = resent.map(|resent| format!(", {} resent", format_number(resent))).unwrap_or_default();
        let name = format!("Dead letters ({}{resent})", format_number(group.dead_letters));
        pages.push((name, url_of(dead_letters)));
    }
    tabs("Consumer group", current, &pages)
}

pub(super) async fn group(visit: &mut Visit, get: GetGroup) -> Result<View, Problem> {
    let (name, group) = (get.group.clone(), visit.call(get).await?);
    let lag = Series {
        name: "Lag",
        points: group.history.iter().map(|sample| (sample.time_ms, sample.lag as f64)).collect(),
    };
    let order = visit.sort.as_ref().and_then(|sort| Table::of(&group.queues).order(sort).ok());
    let order = order.unwrap_or_else(|| (0..group.queues.len()).collect());
    let queues: Vec<_> = order.iter().take(SHOWN_QUEUES_MAX).map(|at| group.queues[*at].clone()).collect();
    let has_locks = queues.iter().any(|queue| queue.locked_by.is_some());
    let queue_table = Table::of(&queues).without(if has_locks { &[] } else { &["Locked by"] });
    let next_message = |at: usize| {
        if queues[at].lite_topic.is_some() {
            return html! {};
        }
        let QueueProgress { topic, broker, queue, max_offset, lag, first_deferred, .. } = queues[at].clone();
        let next = GetMessage { topic, broker, queue, offset: first_deferred.unwrap_or(max_offset - lag) };
        html! { @if lag > 0 && visit.may(next.clone()) { a.short href=(url_of(next.clone())) { "Offset " (next.offset) } } }
    };
    let content = html! {
        (group_tabs(visit, &group.summary, "Details"))
        div #state data-live { (findings(&group.findings)) (facts(&group)) (plot("Lag in messages", &[lag])) }
        div.actions { (actions(visit, &group)) }
        div #tables data-live {
            h2 { "Consumers" }
            (visit.table("connected consumers", &Table::of(&group.clients).without(&["Client group"])))
            @if !group.subscriptions.is_empty() {
                h2 { "Subscriptions" } (visit.table("subscriptions", &Table::of(&group.subscriptions)))
            }
            @if !group.drains.is_empty() {
                h2 { "Drained consumers" } (visit.table("drained consumers", &Table::of(&group.drains)))
            }
            @if !group.lanes.is_empty() || group.summary.lane.is_some() {
                h2 { "Lanes" } (visit.table("lanes", &group.lane_table()))
            }
            h2 { "Queues" } (visit.table_with("queues", &queue_table, Some("Next message"), next_message))
            @if queues.len() < group.queues.len() {
                p.hint { "These are the first " (SHOWN_QUEUES_MAX) " queues." }
            }
        }
    };
    Ok(View::new(SECTION, format!("Consumer group {name}"), content))
}

fn actions(visit: &Visit, group: &Group) -> Markup {
    let name = || group.summary.name.clone();
    let topics: BTreeSet<_> = group.queues.iter().map(|queue| queue.topic.as_str()).collect();
    let (retries, topics): (Vec<_>, Vec<_>) =
        topics.into_iter().partition(|topic| topic.starts_with(RETRY_PREFIX));
    let reset = ResetOffsets {
        group: name(),
        topic: topics.first().copied().unwrap_or_default().to_owned(),
        ..Default::default()
    };
    html! {
        (visit.form("Reset offsets", reset, &["group"], html! {
            @if topics.is_empty() {
                (input("Topic", "topic").required())
            } @else {
                (select("Topic", "topic", topics.iter().chain(&retries).map(|topic| (topic, topic)), None))
            }
            (input("To", "to").required().hint("first, last, 2026-03-01 14:30, an age such as 15m, or an offset"))
            (select_name("Broker", "broker", "all", &group.summary.brokers, None))
            @if group.attributes.contains_key("lite.bind.topic") {
                (input("Lite topic", "lite_topic").hint("Empty for all"))
            } @else {
                (input("Queue", "queue").number().hint("Empty for all"))
            }
        }))
        (visit.form("Change the consumer group",
            ChangeGroup { group: name(), ..Default::default() }, &["group"], html! {
            (switch("Enabled", "enabled", group.summary.is_enabled))
            (switch("May broadcast", "may_broadcast", group.may_broadcast))
            (input("Max retries", "max_retries").number().hint("Empty for unchanged"))
            (switch("Orderly (gRPC)", "orderly", group.orderly))
            (input("Priority factor", "priority_factor").number().hint("Empty for unchanged"))
            (input("Attributes", "attributes").lines().hint("One NAME=VALUE on each line; NAME= removes one"))
        }))
        (delivery_actions(visit, group, &topics))
        (visit.form("Choose pull or pop", SetRequestMode { group: name(), ..Default::default() }, &["group"], html! {
            (input("Topic", "topic").required())
            (select("Mode", "mode", [("pop", "pop"), ("pull", "pull")], None))
        }))
        (visit.form("Copy offsets from another consumer group",
            CopyOffsets { source: name(), group: name(), topic: None }, &["group"], html! {
            (input("Other consumer group", "source").required())
            (input("Topic", "topic").hint("Empty for all"))
        }))
        (visit.button("Delete the consumer group", "", DeleteGroup { group: name(), broker: None }))
    }
}

/// Returns the actions that slow the consumers down, that concern lanes, or that give up what a deployment has left.
fn delivery_actions(visit: &Visit, group: &Group, topics: &[&str]) -> Markup {
    let name = || group.summary.name.clone();
    let change = || ChangeGroup { group: name(), ..Default::default() };
    let is_drained = |client: &&Client| group.drains.iter().any(|drain| drain.consumer == client.id);
    // A form cannot send back an id that has control characters.
    let clients = group.clients.iter().filter(|client| one_line(&client.id) == client.id);
    let (drained, others): (Vec<_>, Vec<_>) = clients.partition(is_drained);
    let choice = |field, clients: &[&Client]| {
        select("Consumer", field, clients.iter().map(|client| (&client.id, &client.id)), None)
    };
    let dropped: Vec<_> = topics
        .iter()
        .filter(|topic| group.subscriptions.iter().all(|known| known.topic != **topic))
        .collect();
    let rule_hint = "A percentage such as 5%, or an SQL92 expression";
    html! {
        (visit.form("Limit or pause", change(), &["group"], html! {
            (input("Rate limit/s", "rate_limit").number().hint("Empty for unchanged, 0 for no limit"))
            (switch("Paused", "paused", group.summary.is_paused))
        }))
        @if !others.is_empty() { (visit.form("Drain a consumer", change(), &["group"], choice("drain", &others))) }
        @if !drained.is_empty() { (visit.form("Stop draining a consumer", change(), &["group"], choice("undrain", &drained))) }
        @match &group.summary.lane {
            None => (visit.form("Create a lane", CreateGroup { lane_of: Some(name()), ..Default::default() }, &["lane_of"], html! {
                (input("Name", "group").required())
                (input("Rule", "lane_rule").required().hint(rule_hint))
                (input("Ends when idle for", "lane_idle_time").hint("A time such as 10m; empty for never"))
            })),
            Some(lane) if lane.has_ended => {}
            Some(_) => {
                (visit.form("Change the rule", change(), &["group"], html! {
                    (input("Rule", "lane_rule").required().hint(rule_hint))
                }))
                (visit.button("End the lane", "", ChangeGroup { end_lane: true, ..change() }))
            }
        }
        @if group.summary.deferred > 0 {
            (visit.button("Discard the deferred messages", "", DiscardDeferred { group: name(), topic: None }))
        }
        @if group.summary.is_broadcasting || group.clients.is_empty() && group.queues.is_empty() {
            (visit.button("Forget stopped broadcasting consumers", "", ForgetStopped { group: name() }))
        }
        @if let Some(first) = dropped.first() {
            (visit.form("Delete the offsets of a topic", DeleteOffsets { group: name(), topic: (**first).to_owned() }, &["group"],
                select("Topic", "topic", dropped.iter().map(|topic| (topic, topic)), None)))
        }
    }
}

pub(super) async fn in_flight(visit: &mut Visit, query: ListInFlight) -> Result<View, Problem> {
    let group = visit.call(GetGroup { group: query.group.clone() }).await?.summary;
    let list = List::<InFlightMessage>::fetch(visit, query).await?;
    let controls = |at: usize| {
        let (position, InFlightMessage { topic, broker, queue, offset, .. }) =
            (list.page.items[at].position(), list.page.items[at].clone());
        let lease =
            EndLease { group: group.name.clone(), topic, broker, queue, offset, end: LeaseEnd::Release };
        html! {
            (visit.button("Release", &position, lease.clone()))
            (visit.button("Acknowledge", &position, EndLease { end: LeaseEnd::Acknowledge, ..lease }))
        }
    };
    let content = html! {
        (group_tabs(visit, &group, "In flight"))
        p.hint { "The consumers have popped these messages and not acknowledged them. The oldest comes first." }
        div #list data-live {
            (visit.table_with("messages in flight", &list.table,
                visit.may(EndLease::default()).then_some("Actions"), controls))
            (list.pager())
        }
    };
    Ok(View::new(SECTION, format!("Messages in flight of {}", group.name), content))
}

pub(super) async fn retries(visit: &mut Visit, list: ListRetries) -> Result<View, Problem> {
    let group = visit.call(GetGroup { group: list.group.clone() }).await?.summary;
    let content = html! {
        (group_tabs(visit, &group, "Retries"))
        p.hint { "The consumers have failed to process these messages. Each is delivered again when it is due." }
        (live_list(visit, "waiting retries", list).await?)
    };
    Ok(View::new(SECTION, format!("Retries of {}", group.name), content))
}

pub(super) async fn dead_letters(visit: &mut Visit, query: ListDeadLetters) -> Result<View, Problem> {
    let group = visit.call(GetGroup { group: query.group.clone() }).await?.summary;
    let list = List::<Message>::fetch(visit, query.clone()).await?;
    let resend = |positions: Vec<String>| ResendDeadLetters {
        group: group.name.clone(),
        all: positions.is_empty(),
        positions,
        after: None,
    };
    let may_resend =
        visit.may(resend(Vec::new())) && (!list.page.items.is_empty() || list.page.after.is_some());
    let controls = |at: usize| {
        let position = list.page.items[at].position();
        html! {
            input type="checkbox" form="selected" name="positions" value=(position) aria-label={ "Select " (one_line(&position)) };
            (visit.button("Resend", &position, resend(vec![position.clone()])))
        }
    };
    let content = html! {
        (group_tabs(visit, &group, "Dead letters"))
        p.hint { "The consumers have given up on these messages. A dead letter stays in this list when it is resent, until it expires." }
        (visit.filter("Filter", html! { (input("Key or body contains", "containing").value(&query.containing)) }))
        @if may_resend {
            div.controls {
                form.inline #selected method="post" action=(action_url(&resend(Vec::new()).into())) {
                    input type="hidden" name="group" value=(group.name);
                    input type="hidden" name="back" value=(visit.url);
                    button { "Resend the selected" }
                }
                @if query.containing.is_none() { (visit.button("Resend all", "", resend(Vec::new()))) }
            }
        }
        @let heading = may_resend.then_some("Actions");
        (list.results(visit.table_with("dead letters", &list.table, heading, controls)))
    };
    Ok(View::new(SECTION, format!("Dead letters of {}", group.name), content))
}
