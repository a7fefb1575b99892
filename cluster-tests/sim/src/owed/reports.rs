//! Reads what the broker reports about topics and groups: in the API, the metrics and RocketMQ's requests.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use raftmq_api::{GetGroup, GetTopic, Group, ListMessages, ListRetries, PAGE_ITEMS_MAX};
use raftmq_remoting::body::ConsumeStats;
use raftmq_remoting::codes::request;
use raftmq_remoting::fastjson;
use serde::Deserialize;

use super::model::{Model, Place};
use super::operator::{dead_letters, in_flight};
use super::session::{BROKER, Session, TOOL, command, number_in};
use super::step::{GROUPS, TOPICS};

#[derive(Default)]
pub(super) struct TopicReport {
    pub(super) read_queues: u32,
    pub(super) min_offsets: BTreeMap<u32, u64>,
    /// The messages behind those whose places the model knows.
    pub(super) new_messages: Vec<(usize, Place)>,
}

pub(super) struct DeadLetter {
    pub(super) message: usize,
    pub(super) physical_offset: u64,
    pub(super) stored_ms: i64,
}

pub(super) struct GroupReport {
    pub(super) shown: Group,
    /// The topics that the lag covers, except in the metrics.
    pub(super) subscribed: [bool; TOPICS],
    pub(super) committed: BTreeMap<(usize, u32), u64>,
    pub(super) in_flight: Vec<usize>,
    /// The end of each of these leases.
    pub(super) visible_ms: Vec<i64>,
    pub(super) retries: Vec<usize>,
    pub(super) dead_letters: Vec<DeadLetter>,
    pub(super) lag_by_request: u64,
}

/// The sums of a group's series.
pub(super) struct GroupMetrics {
    pub(super) lag: u64,
    pub(super) in_flight: u64,
    pub(super) expired: u64,
}

/// The physical offsets that a member's log covers.
#[derive(Debug, Deserialize)]
pub(super) struct LogExtent {
    pub(super) begins_at: u64,
    pub(super) expired_below: u64,
    pub(super) ends_at: u64,
    #[expect(dead_code, reason = "it explains a failure")]
    held: Option<serde_json::Value>,
}

pub(super) async fn read_log_extent(session: &Session) -> Result<LogExtent> {
    Ok(serde_json::from_str(&session.http("GET /retention", "").await?.context("the log is not shown")?)?)
}

pub(super) async fn read_topic(session: &mut Session, model: &Model, topic: usize) -> Result<TopicReport> {
    let name = session.names.topic(topic);
    let mut report = TopicReport::default();
    let Some(shown) = session.api(GetTopic { topic: name.clone() }).await? else { return Ok(report) };
    report.read_queues = shown.configs.first().context("a topic has no settings")?.read_queues;
    for queue in shown.queue_offsets {
        report.min_offsets.insert(queue.queue, queue.min_offset);
        let places = model.messages.values().filter(|own| own.topic == topic).filter_map(|own| own.place);
        let known = places.filter(|place| place.queue == queue.queue).map(|place| place.offset + 1);
        let first = known.fold(queue.min_offset, u64::max);
        if first >= queue.max_offset {
            continue;
        }
        let list = ListMessages {
            topic: name.clone(),
            broker: Some(BROKER.to_owned()),
            queue: Some(queue.queue),
            from: Some(first.to_string()),
            limit: Some(PAGE_ITEMS_MAX),
            ..Default::default()
        };
        for message in session.api(list).await?.context("messages are not listed")?.items {
            let place = Place { queue: message.queue, offset: message.offset, stored_ms: message.stored_ms };
            report.new_messages.push((number_in(&message.body.bytes())?, place));
        }
    }
    Ok(report)
}

/// Returns `None` if the group does not exist.
pub(super) async fn read_group(session: &mut Session, group: usize) -> Result<Option<GroupReport>> {
    let name = session.names.group(group);
    let topics: [_; TOPICS] = std::array::from_fn(|topic| session.names.topic(topic));
    let Some(shown) = session.api(GetGroup { group: name.clone() }).await? else { return Ok(None) };
    // A list is read only if it is counted, which saves time. The model notices a wrong 0.
    let leased = if shown.in_flight > 0 { in_flight(session, group).await? } else { Vec::new() };
    let retries = session
        .api(ListRetries { group: name.clone(), limit: Some(PAGE_ITEMS_MAX), ..Default::default() })
        .await?;
    let retries = retries.map(|page| page.items).unwrap_or_default();
    let letters =
        if shown.summary.dead_letters > 0 { dead_letters(session, group).await? } else { Vec::new() };
    let letters = letters.into_iter().map(|letter| {
        let message = number_in(&letter.body.bytes())?;
        Ok(DeadLetter { message, physical_offset: letter.physical_offset, stored_ms: letter.stored_ms })
    });
    let dead_letters = letters.collect::<Result<_>>()?;
    let stats = session.ask(TOOL, command(request::GET_CONSUME_STATS, &[("consumerGroup", &name)])).await?;
    let stats: ConsumeStats = fastjson::parse(&stats.context("the group's progress is refused")?.body)?;
    let lags = stats.offset_table.values().map(|queue| queue.broker_offset.abs_diff(queue.consumer_offset));
    let committed = shown.queues.iter().filter_map(|queue| {
        Some(((topics.iter().position(|topic| *topic == queue.topic)?, queue.queue), queue.committed?))
    });
    let subscriptions = &shown.subscriptions;
    Ok(Some(GroupReport {
        committed: committed.collect(),
        subscribed: topics
            .map(|topic| subscriptions.is_empty() || subscriptions.iter().any(|own| own.topic == topic)),
        in_flight: leased.iter().map(|own| session.number_of(&own.id)).collect::<Result<_>>()?,
        visible_ms: leased.iter().map(|own| own.visible_ms).collect(),
        retries: retries.iter().map(|own| session.number_of(&own.id)).collect::<Result<_>>()?,
        dead_letters,
        lag_by_request: lags.sum(),
        shown,
    }))
}

pub(super) async fn read_metrics(session: &Session) -> Result<[GroupMetrics; GROUPS]> {
    let groups = std::array::from_fn(|group| session.names.group(group));
    read_metrics_of(session, groups).await
}

pub(super) async fn read_metrics_of<const N: usize>(
    session: &Session,
    groups: [String; N],
) -> Result<[GroupMetrics; N]> {
    let text = session.http("GET /metrics", "").await?.context("the metrics are refused")?;
    Ok(groups.map(|group| {
        let label = format!("consumer_group=\"{group}\"");
        let sum = |family: &str| {
            let series = text.lines().filter(|line| line.starts_with(family) && line.contains(&label));
            series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>() as u64
        };
        GroupMetrics {
            lag: sum("rocketmq_consumer_lag_messages{"),
            in_flight: sum("rocketmq_consumer_inflight_messages{"),
            expired: sum("raftmq_expired_unconsumed_messages_total{"),
        }
    }))
}
