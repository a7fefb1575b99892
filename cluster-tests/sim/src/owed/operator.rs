//! The actions of an operator, through `/api/v1` or RocketMQ's admin requests.

use anyhow::{Context, Result, ensure};
use raftmq_api::*;
use raftmq_remoting::codes::request;
use raftmq_remoting::header::CreateTopicHeader;
use raftmq_remoting::{Command, body};
use serde_json::{Value, json};

use super::event::{Event, Position};
use super::session::{BROKER, Session, TOOL, command, number_in};
use super::step::{GROUPS, QUEUES_MAX, TOPICS, Target, Via};

pub(super) async fn committed_offset(
    session: &mut Session,
    group: &str,
    topic: &str,
    queue: u32,
) -> Result<Option<i64>> {
    let request = command(
        request::QUERY_CONSUMER_OFFSET,
        &[("consumerGroup", &group), ("topic", &topic), ("queueId", &queue), ("setZeroIfNotFound", &false)],
    );
    let Some(answer) = session.ask(TOOL, request).await? else { return Ok(None) };
    Ok(answer.ext.get_i64("offset")?)
}

/// Returns a group's `SubscriptionGroupConfig`, which has only a name if the group does not exist.
pub(super) async fn group_config(session: &mut Session, group: usize) -> Result<Value> {
    let name = session.names.group(group);
    match session.ask(TOOL, command(request::GET_SUBSCRIPTIONGROUP_CONFIG, &[("group", &name)])).await? {
        Some(answer) => Ok(serde_json::from_slice(&answer.body)?),
        None => Ok(json!({"groupName": name})),
    }
}

pub(super) async fn in_flight(session: &mut Session, group: usize) -> Result<Vec<InFlightMessage>> {
    let list =
        ListInFlight { group: session.names.group(group), limit: Some(PAGE_ITEMS_MAX), ..Default::default() };
    Ok(session.api(list).await?.map(|page| page.items).unwrap_or_default())
}

pub(super) async fn dead_letters(session: &mut Session, group: usize) -> Result<Vec<Message>> {
    let group = session.names.group(group);
    let list = ListDeadLetters { group, limit: Some(PAGE_ITEMS_MAX), ..Default::default() };
    Ok(session.api(list).await?.map(|page| page.items).unwrap_or_default())
}

pub(super) async fn set_mode(
    session: &mut Session,
    group: usize,
    topic: usize,
    pops: bool,
    via: Via,
) -> Result<()> {
    if !pops {
        session.record(Event::TurnedToPull { group });
    }
    let group = session.names.group(group);
    let topic = session.names.topic(topic);
    if via == Via::Api {
        let mode = if pops { RequestMode::Pop } else { RequestMode::Pull };
        return session.act(SetRequestMode { group, topic, mode }).await.map(drop);
    }
    let body = json!({"consumerGroup": group, "topic": topic, "mode": if pops { "POP" } else { "PULL" }});
    session
        .tell(TOOL, command(request::SET_MESSAGE_REQUEST_MODE, &[]).with_body(body.to_string()))
        .await
        .map(drop)
}

pub(super) async fn put_topic(
    session: &mut Session,
    topic: String,
    (read_queues, write_queues): (u32, u32),
    perm: i32,
    via: Via,
) -> Result<bool> {
    let config = body::TopicConfig {
        topic_name: topic.clone(),
        read_queue_nums: read_queues.cast_signed(),
        write_queue_nums: write_queues.cast_signed(),
        perm,
        ..Default::default()
    };
    let request = match via {
        Via::Api => {
            let permission = Some(match perm {
                body::perm::READ => TopicPermission::Read,
                body::perm::WRITE => TopicPermission::Write,
                _ => TopicPermission::Both,
            });
            let read_queues = Some(read_queues);
            let write_queues = Some(write_queues);
            session
                .act(CreateTopic { topic: topic.clone(), queues: read_queues, ..Default::default() })
                .await?;
            let change = ChangeTopic { topic, read_queues, write_queues, permission, ..Default::default() };
            return session.act(change).await;
        }
        Via::Variant => command(request::UPDATE_AND_CREATE_TOPIC_LIST, &[])
            .with_body(json!({"topicConfigList": [config]}).to_string()),
        _ => Command::request(request::UPDATE_AND_CREATE_TOPIC, CreateTopicHeader::from(&config).to_ext()),
    };
    session.used.extend(["readQueueNums", "writeQueueNums", "perm"].map(str::to_owned));
    session.tell(TOOL, request).await
}

pub(super) async fn set_topic_attribute(
    session: &mut Session,
    topic: usize,
    key: String,
    value: String,
) -> Result<()> {
    let attributes = vec![format!("{key}={value}")];
    if session
        .act(ChangeTopic { topic: session.names.topic(topic), attributes, ..Default::default() })
        .await?
    {
        session.used.insert(key.clone());
        session.record(Event::Configured { topic: Some(topic), key, value });
    }
    Ok(())
}

pub(super) async fn delete_topic(session: &mut Session, topic: usize, via: Via) -> Result<()> {
    let name = session.names.topic(topic);
    let is_deleted = match via {
        Via::Api => session.act(DeleteTopic { topic: name, ..Default::default() }).await?,
        _ => session.tell(TOOL, command(request::DELETE_TOPIC_IN_BROKER, &[("topic", &name)])).await?,
    };
    if is_deleted {
        session.record(Event::TopicDeleted { topic });
    }
    Ok(())
}

/// Changes a group, which is created if it is missing.
pub(super) async fn put_group(session: &mut Session, group: usize, change: ChangeGroup) -> Result<bool> {
    let group = session.names.group(group);
    let broker = Some(BROKER.to_owned());
    session.act(CreateGroup { group: group.clone(), broker, ..Default::default() }).await?;
    session.act(ChangeGroup { group, ..change }).await
}

pub(super) async fn set_group_field(
    session: &mut Session,
    group: usize,
    (name, value): (String, Value),
    via: Via,
) -> Result<()> {
    let mut config = group_config(session, group).await?;
    // A request has changes of attributes, whose names have a dot, and not their present values.
    config["attributes"] = json!({});
    if name.contains('.') {
        config["attributes"][format!("+{name}")] = value;
    } else {
        config[&name] = value;
    }
    let request = match via {
        Via::Variant => command(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST, &[])
            .with_body(json!({"groupConfigList": [config]}).to_string()),
        _ => command(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &[]).with_body(config.to_string()),
    };
    if session.tell(TOOL, request).await? {
        session.used.insert(name);
    }
    Ok(())
}

pub(super) async fn delete_group(session: &mut Session, group: usize, via: Via) -> Result<()> {
    let name = session.names.group(group);
    let keeps_offsets = via == Via::Variant;
    let request =
        command(request::DELETE_SUBSCRIPTIONGROUP, &[("groupName", &name), ("cleanOffset", &!keeps_offsets)]);
    let is_deleted = match via {
        Via::Api => session.act(DeleteGroup { group: name, broker: None }).await?,
        _ => session.tell(TOOL, request).await?,
    };
    if is_deleted {
        session.record(Event::GroupDeleted { group, keeps_offsets });
    }
    Ok(())
}

pub(super) async fn reset(
    session: &mut Session,
    group: usize,
    topic: usize,
    target: Target,
    via: Via,
) -> Result<()> {
    let (to, text) = match target {
        Target::First => (Position::Time(0), Some("first".to_owned())),
        Target::Last => (Position::End, Some("last".to_owned())),
        Target::Offset { queue, offset } => (Position::Offset { queue, offset }, Some(offset.to_string())),
        Target::SecondsAgo(seconds) => (Position::Time(session.now_ms() - i64::from(seconds) * 1000), None),
    };
    let place = if let Position::Offset { queue, offset } = to { Some((queue, offset)) } else { None };
    let may_skip = via != Via::Variant;
    let is_reset = if let Some(text) = text.filter(|_| via == Via::Api) {
        let reset = ResetOffsets {
            group: session.names.group(group),
            topic: session.names.topic(topic),
            to: text,
            broker: Some(BROKER.to_owned()),
            queue: place.map(|(queue, _)| queue),
            lite_topic: None,
            rewind_only: false,
            preview: false,
        };
        session.act(reset).await?
    } else {
        let request = command(
            request::INVOKE_BROKER_TO_RESET_OFFSET,
            &[
                ("group", &session.names.group(group)),
                ("topic", &session.names.topic(topic)),
                ("timestamp", &if let Position::Time(time_ms) = to { time_ms } else { -1 }),
                ("isForce", &may_skip),
                ("queueId", &place.map_or(-1, |(queue, _)| queue.cast_signed())),
                ("offset", &place.map_or(-1, |(_, offset)| offset.cast_signed())),
            ],
        );
        session.tell(TOOL, request).await?
    };
    if is_reset {
        session.record(Event::Moved { group, topic, to, may_skip });
    }
    Ok(())
}

pub(super) async fn copy_offsets(session: &mut Session, group: usize, via: Via) -> Result<()> {
    let source = session.names.group((group + 1) % GROUPS);
    let name = session.names.group(group);
    let request = command(
        request::CLONE_GROUP_OFFSET,
        &[("srcGroup", &source), ("destGroup", &name), ("offline", &true)],
    );
    let is_copied = match via {
        Via::Api => {
            session.act(CopyOffsets { source: source.clone(), group: name.clone(), topic: None }).await?
        }
        _ => session.tell(TOOL, request).await?,
    };
    if !is_copied {
        return Ok(());
    }
    for topic in 0..TOPICS {
        let topic_name = session.names.topic(topic);
        for queue in 0..QUEUES_MAX {
            // The source's offset may have moved on since the copy, as its leases end.
            let latest = committed_offset(session, &source, &topic_name, queue).await?;
            let copy = committed_offset(session, &name, &topic_name, queue).await?;
            let Some(latest) = latest else {
                if let Some(offset) = copy.map(i64::unsigned_abs)
                    && is_start_of(session, &source, &topic_name, queue, offset).await?
                {
                    let to = Position::Offset { queue, offset };
                    session.record(Event::Moved { group, topic, to, may_skip: false });
                }
                continue;
            };
            let offset = copy.filter(|copy| *copy <= latest).context("an offset was not copied")?;
            let to = Position::Offset { queue, offset: offset.unsigned_abs() };
            session.record(Event::Moved { group, topic, to, may_skip: true });
        }
    }
    session.record(Event::RetriesCopied { source: (group + 1) % GROUPS, group });
    Ok(())
}

/// Returns true if a group without an offset is shown as a reader of a queue that begins at `offset`. A copy may pass that start on.
async fn is_start_of(
    session: &mut Session,
    group: &str,
    topic: &str,
    queue: u32,
    offset: u64,
) -> Result<bool> {
    let Some(shown) = session.api(GetGroup { group: group.to_owned() }).await? else { return Ok(false) };
    let Some(stored) = session.api(GetTopic { topic: topic.to_owned() }).await? else { return Ok(false) };
    Ok(shown.queues.iter().any(|own| own.topic == topic && own.queue == queue)
        && stored.queue_offsets.iter().any(|own| own.queue == queue && own.min_offset == offset))
}

pub(super) async fn end_lease(session: &mut Session, group: usize, is_acknowledged: bool) -> Result<()> {
    let Some(oldest) = in_flight(session, group).await?.into_iter().next() else { return Ok(()) };
    let InFlightMessage { topic, broker, queue, offset, id, .. } = oldest;
    let message = session.number_of(&id)?;
    let end = if is_acknowledged { LeaseEnd::Acknowledge } else { LeaseEnd::Release };
    if session.act(EndLease { group: session.names.group(group), topic, broker, queue, offset, end }).await? {
        session.record(Event::LeaseEnded { group, message, is_acknowledged });
    }
    Ok(())
}

pub(super) async fn resend(session: &mut Session, group: usize, all: bool) -> Result<()> {
    let before = dead_letters(session, group).await?;
    let positions = before.first().filter(|_| !all).map(Message::position).into_iter().collect();
    let resend = ResendDeadLetters {
        group: session.names.group(group),
        positions,
        all,
        containing: None,
        after: None,
    };
    let Some(report) = session.api(resend).await? else { return Ok(()) };
    let mut marked = dead_letters(session, group).await?;
    marked.retain(|letter| {
        letter.resent_ms
            != before.iter().find(|own| own.offset == letter.offset).and_then(|own| own.resent_ms)
    });
    ensure!(
        marked.len() as u64 == report.resent,
        "{} dead letters are marked after {report:?}",
        marked.len()
    );
    for letter in marked {
        session.record(Event::Resent { group, message: number_in(&letter.body.bytes())? });
    }
    Ok(())
}

pub(super) async fn set(session: &mut Session, key: String, value: String, via: Via) -> Result<()> {
    // RocketMQ has other values for the first of these settings, and one name for the other two.
    let is_set = if via == Via::Remoting
        && !["permission", "retention_ms", "retention_hours"].contains(&key.as_str())
    {
        let listed = session.api(ListSettings { search: Some(key.clone()), ..Default::default() }).await?;
        let setting = listed.into_iter().flat_map(|page| page.items).find(|setting| setting.key == key);
        let name = setting.and_then(|setting| setting.rocketmq_name).context("a setting is not listed")?;
        session
            .tell(TOOL, command(request::UPDATE_BROKER_CONFIG, &[]).with_body(format!("{name}={value}")))
            .await?
    } else {
        session.act(ChangeSetting { key: key.clone(), value: value.clone(), broker: None }).await?
    };
    ensure!(is_set, "{key}={value} is refused");
    session.used.insert(key.clone());
    session.record(Event::Configured { topic: None, key, value });
    Ok(())
}
