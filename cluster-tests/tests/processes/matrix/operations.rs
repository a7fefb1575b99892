//! This module runs each operation on a cell, and checks its result.
//!
//! [`act`] runs while the messages are in their place. The node then restarts, and the
//! pending messages are released. [`go_on`] starts whatever has to come after that, and [`verify`] checks the result.

use std::fs;

use anyhow::{Context, Result, ensure};
use raftmq_api::*;
use raftmq_remoting::codes::response;

use super::axes::{Kind, Message, Operation, Place};
use super::cell::{Cell, MESSAGES, Pending, body_of, eventually, lag_of, require_equal, sorted};
use super::deployments;
use super::site::{OWNER, SECRET, Site};

/// The folder of the backup that is made before all operations.
pub(super) const BACKUP: &str = "copy";
const ALL: u64 = MESSAGES as u64;
const OUTSIDER: &str = "outsider";

/// Creates the topic and the consumer group, before the messages are sent.
pub(super) fn create(cell: &Cell, site: &Site) -> Result<()> {
    cell.create_topic(site)?;
    if cell.operation == Operation::Lane {
        deployments::create_family(cell, site)
    } else {
        cell.create_group(site, cell.group())
    }
}

pub(super) fn act(cell: &Cell, site: &Site) -> Result<()> {
    match cell.operation {
        Operation::Search => search(cell, site),
        Operation::Lag => require_lag(cell, site, queued(cell)),
        Operation::Reset => reset(cell, site),
        Operation::CopyOffsets => copy_offsets(cell, site),
        Operation::Resize => resize(cell, site),
        Operation::Expire => set_retention(cell, site, "1"),
        Operation::Delete => delete(cell, site),
        Operation::BackUp => find_in_backup(cell, site),
        Operation::Rescue => rescue(cell, site),
        Operation::Deny => deny(cell, site),
        Operation::Throttle => deployments::pause(cell, site),
        Operation::ChangeFilter if cell.pending().is_none() => deployments::run_two_versions(cell, site),
        Operation::Lane if cell.pending() != Some(Pending::Waiting) => deployments::end_lane(cell, site),
        // Pending messages meet the two versions or the end of their lane after the restart.
        Operation::ChangeFilter | Operation::Lane => Ok(()),
        Operation::Consume | Operation::Resend | Operation::Restore => Ok(()),
    }
}

/// Waits for the expiry that [`act`] has started. The messages of some cells expire in every place, so the broker has then
/// also looked at those that have to stay.
pub(super) fn wait_for_expiry(cell: &Cell, site: &Site) -> Result<()> {
    if cell.operation != Operation::Expire || outlives_retention(cell) {
        return Ok(());
    }
    eventually(|| match cell.list(site, &cell.queue_name()) {
        // A lite topic is deleted with its last message.
        Err(error) if error.to_string().contains("there is no lite topic") => Ok(()),
        listed => require_equal("listed messages", listed?, Vec::new()),
    })
}

/// Keeps the messages that were pending from expiring as soon as they are released.
pub(super) fn end_expiry(cell: &Cell, site: &Site) -> Result<()> {
    if cell.operation == Operation::Expire { set_retention(cell, site, "") } else { Ok(()) }
}

/// Nothing expires while it is pending, except the messages that a consumer has in flight in order.
fn outlives_retention(cell: &Cell) -> bool {
    match cell.pending() {
        Some(Pending::Waiting) => true,
        Some(Pending::InFlight) => !cell.queue.is_child(),
        None => false,
    }
}

pub(super) fn go_on(cell: &Cell, site: &Site) -> Result<()> {
    match cell.operation {
        Operation::Resend => resend(cell, site),
        Operation::ChangeFilter if cell.pending().is_some() => deployments::run_two_versions(cell, site),
        Operation::Lane if cell.pending() == Some(Pending::Waiting) => deployments::end_lane(cell, site),
        _ => Ok(()),
    }
}

pub(super) fn verify(cell: &Cell, site: &Site) -> Result<()> {
    let group = cell.group();
    let waited = if cell.pending() == Some(Pending::Waiting) { cell.bodies() } else { Vec::new() };
    match cell.operation {
        Operation::Consume => require_order(cell, site),
        Operation::Search | Operation::Reset | Operation::Resize | Operation::BackUp | Operation::Restore => {
            cell.require_delivery(site)
        }
        Operation::Lag => {
            eventually(|| require_lag(cell, site, ALL)).and_then(|()| cell.require_delivery(site))
        }
        Operation::CopyOffsets => cell.require_delivery_to(site, &cell.other_group(), waited),
        Operation::Resend => require_resent(cell, site),
        Operation::Expire if outlives_retention(cell) => cell.require_delivery(site),
        Operation::Expire => cell.require_delivery_to(site, &group, Vec::new()),
        // A message that waits outlives its topic, and enters the next one with that name.
        Operation::Delete => {
            cell.require_delivery_to(site, &group, [waited, vec![fresh_body(cell)]].concat())
        }
        Operation::Rescue => require_rescued(cell, site),
        Operation::Deny => require_denial(cell, site).and_then(|()| cell.require_delivery(site)),
        Operation::Throttle => deployments::require_throttled(cell, site),
        // The broker copies these messages only for a running consumer, so `deployments::verify` checks them later.
        Operation::ChangeFilter | Operation::Lane => Ok(()),
    }
}

/// Returns the number of messages that are in the queue before the pending ones are released.
fn queued(cell: &Cell) -> u64 {
    if cell.pending() == Some(Pending::Waiting) { 0 } else { ALL }
}

fn require_order(cell: &Cell, site: &Site) -> Result<()> {
    let mut bodies = cell.consume(site, &cell.group(), &cell.subscribed_name(), MESSAGES)?;
    let mut expected = cell.bodies();
    if cell.pending() == Some(Pending::InFlight) && !cell.queue.is_child() {
        // Each released message becomes a retry at its own time.
        bodies.sort_unstable();
    } else if cell.message == Message::WithPriority && !cell.queue.is_child() {
        expected.reverse();
    }
    require_equal("received messages", bodies, expected)
}

fn search(cell: &Cell, site: &Site) -> Result<()> {
    let is_waiting = cell.pending() == Some(Pending::Waiting);
    // A message that waits is not in its queue yet, so only a search in all topics finds it.
    let topic = (!is_waiting).then(|| cell.queue_name());
    let by_key = SearchMessages { key: Some(cell.topic.clone()), topic: topic.clone(), ..Default::default() };
    let found = site.api(by_key)?.items;
    require_equal("messages with the key", sorted(found.iter().map(body_of).collect()), cell.bodies())?;
    let first = cell.bodies().remove(0);
    let with_id = site.api(SearchMessages { id: Some(first.clone()), topic, ..Default::default() })?.items;
    require_equal("messages with the id", with_id.iter().map(body_of).collect(), vec![first.clone()])?;
    let details = site.api(with_id[0].query())?;
    require_equal("the message at its position", body_of(&details.message), first)?;
    if is_waiting {
        return Ok(());
    }
    require_equal("listed messages", cell.list(site, &cell.queue_name())?, cell.bodies())?;
    let consumption = details.consumption.iter().find(|consumption| consumption.group == cell.group());
    let expected =
        if cell.pending().is_some() { ConsumptionState::InFlight } else { ConsumptionState::Waiting };
    require_equal(
        "the state of the message",
        consumption.map(|consumption| consumption.state),
        Some(expected),
    )
}

fn require_lag(cell: &Cell, site: &Site, expected: u64) -> Result<()> {
    require_equal("the lag of the consumer group", lag_of(site, &cell.group())?, expected)?;
    let topic = site.api(GetTopic { topic: cell.subscribed_name() })?;
    let reader = topic.groups.iter().find(|consumer| consumer.group == cell.group());
    require_equal("the lag in the topic", reader.map(|consumer| consumer.lag), Some(expected))
}

fn reset_to(cell: &Cell, site: &Site, position: &str) -> Result<Reset> {
    let reset = ResetOffsets {
        group: cell.group(),
        topic: cell.subscribed_name(),
        to: position.to_owned(),
        ..Default::default()
    };
    site.api(reset)
}

fn reset(cell: &Cell, site: &Site) -> Result<()> {
    require_equal("skipped messages", reset_to(cell, site, "last")?.skipped, queued(cell))?;
    require_equal("the lag after the reset", lag_of(site, &cell.group())?, 0)?;
    require_equal("repeated messages", reset_to(cell, site, "first")?.repeated, queued(cell))
}

/// A consumer group without offsets would get all messages, so it has to get none with those of one at the end.
fn copy_offsets(cell: &Cell, site: &Site) -> Result<()> {
    reset_to(cell, site, "last")?;
    cell.create_group(site, cell.other_group())?;
    site.api(CopyOffsets {
        source: cell.group(),
        group: cell.other_group(),
        topic: Some(cell.subscribed_name()),
    })?;
    require_equal("the lag after the copy", lag_of(site, &cell.other_group())?, 0)
}

fn resize(cell: &Cell, site: &Site) -> Result<()> {
    // The queues of retries follow those of their topic.
    let topic = if cell.queue == Kind::Retries { cell.topic.clone() } else { cell.storing_topic() };
    site.api(ChangeTopic { topic, read_queues: Some(8), write_queues: Some(8), ..Default::default() })
        .map(drop)
}

fn set_retention(cell: &Cell, site: &Site, value: &str) -> Result<()> {
    let attributes = vec![format!("retention.ms={value}")];
    site.api(ChangeTopic { topic: cell.storing_topic(), attributes, ..Default::default() }).map(drop)
}

fn fresh_body(cell: &Cell) -> String {
    format!("{}-fresh", cell.topic)
}

/// Deletes the queue, and sends a message into a new one with the same name.
fn delete(cell: &Cell, site: &Site) -> Result<()> {
    let name = cell.subscribed_name();
    site.api(DeleteTopic { topic: name.clone(), ..Default::default() })?;
    require_equal("the lag after the deletion", lag_of(site, &cell.group())?, 0)?;
    match cell.queue {
        Kind::Ordinary | Kind::Retries | Kind::LiteTopic => cell.create_topic(site)?,
        Kind::LightQueue => {}
        Kind::DeadLetters => {
            cell.send_plain(site, &fresh_body(cell))?;
            let group = cell.failing_group();
            return cell.give_up(site, &group, &cell.collect(site, &group, &cell.topic, 1)?);
        }
    }
    cell.send_plain(site, &fresh_body(cell))
}

fn find_in_backup(cell: &Cell, site: &Site) -> Result<()> {
    let printed = match cell.place {
        Place::Log => {
            site.run(&format!("log messages --backup {BACKUP} --topic {}", cell.storing_topic()))?
        }
        // The messages in flight of a child are not carried, as the archive has them.
        Place::Carried if cell.pending() == Some(Pending::Waiting) || !cell.queue.is_child() => {
            site.run(&format!("log messages --backup {BACKUP} --topic rmq_sys_carried"))?
        }
        Place::Carried | Place::Archive => {
            site.run(&format!("log archived archive --topic {}", cell.storing_topic()))?
        }
    };
    let missing = cell.bodies().into_iter().find(|body| !printed.contains(body));
    require_equal("a message that the backup lacks", missing, None)
}

/// Returns the topic whose deletion takes the messages away.
fn rescued_topic(cell: &Cell) -> String {
    if cell.queue == Kind::DeadLetters { cell.subscribed_name() } else { cell.topic.clone() }
}

/// Deletes the topic, and gets its messages back from the backup or from the archive. Dead letters return as the
/// messages of a new topic.
fn rescue(cell: &Cell, site: &Site) -> Result<()> {
    let topic = rescued_topic(cell);
    let into = if cell.queue == Kind::DeadLetters { cell.other_group() } else { topic.clone() };
    site.api(DeleteTopic { topic: topic.clone(), ..Default::default() })?;
    if cell.place == Place::Log {
        return site.run_as_operator(&format!("restore {BACKUP} --topic {topic} --into {into}")).map(drop);
    }
    Cell { topic: into.clone(), ..cell.clone() }.create_topic(site)?;
    if cell.pending() == Some(Pending::Waiting) {
        return Ok(());
    }
    fs::write(
        site.folder.path("rescued"),
        site.run(&format!("log archived archive --topic {topic} --json"))?,
    )?;
    site.run_as_client(&format!("send {into} --file rescued --format json")).map(drop)
}

fn require_rescued(cell: &Cell, site: &Site) -> Result<()> {
    let group = cell.group();
    let is_waiting = cell.pending() == Some(Pending::Waiting);
    let topic = match cell.queue {
        Kind::Ordinary | Kind::Retries | Kind::LiteTopic => return cell.require_delivery(site),
        Kind::LightQueue if is_waiting => return cell.require_delivery(site),
        // The light queue has had these messages, so they return only to their topic.
        Kind::LightQueue => {
            cell.require_delivery_to(site, &group, Vec::new())?;
            cell.topic.clone()
        }
        Kind::DeadLetters => cell.other_group(),
    };
    require_equal("rescued messages", sorted(cell.consume(site, &group, &topic, MESSAGES)?), cell.bodies())
}

/// Gives the outsider every right except that to the cell's messages.
fn deny(cell: &Cell, site: &Site) -> Result<()> {
    let denied = match cell.queue {
        Kind::Ordinary | Kind::Retries | Kind::LiteTopic | Kind::LightQueue => {
            format!("Topic:{}=Sub", cell.topic)
        }
        Kind::DeadLetters => format!("Topic:{}=Sub", cell.subscribed_name()),
    };
    let user = PutUser {
        name: format!("{OUTSIDER}-{}", cell.topic),
        create: true,
        secret: Some(SECRET.to_owned()),
        allow: vec!["Topic:*=All".to_owned(), "Group:*=All".to_owned()],
        deny: vec![denied],
        ..Default::default()
    };
    site.api(user).map(drop)
}

fn require_denial(cell: &Cell, site: &Site) -> Result<()> {
    let user = format!("{OUTSIDER}-{}", cell.topic);
    let names = [cell.subscribed_name(), cell.queue_name()];
    for name in names {
        // A light queue is refused only once it has a message to give.
        let answer = eventually(|| {
            let answer = cell.pop(site, &user, &cell.group(), &name, 1000)?;
            ensure!(answer.code != response::POLLING_TIMEOUT, "the outsider is not refused in {name}");
            Ok(answer)
        })?;
        require_equal("the answer to the outsider", answer.code, response::NO_PERMISSION)?;
    }
    Ok(())
}

/// Returns the consumer group whose dead letters are resent, and the name under which it reads.
fn resending_consumer(cell: &Cell) -> (String, String) {
    if cell.queue == Kind::DeadLetters {
        (cell.failing_group(), cell.topic.clone())
    } else {
        (cell.group(), cell.subscribed_name())
    }
}

fn resend_all(site: &Site, group: &str) -> Result<Resent> {
    site.api(ResendDeadLetters { group: group.to_owned(), all: true, ..Default::default() })
}

fn resend(cell: &Cell, site: &Site) -> Result<()> {
    let (group, name) = resending_consumer(cell);
    if cell.queue != Kind::DeadLetters {
        // A child delivers one batch at a time, so all messages have to be there first.
        eventually(|| require_equal("listed messages", cell.list(site, &name)?, cell.bodies()))?;
        cell.give_up(site, &group, &cell.collect(site, &group, &name, MESSAGES)?)?;
    }
    let report = resend_all(site, &group)?;
    require_equal("resent dead letters", (report.resent, report.first_failure), (ALL, None))?;
    // The leader moves a resent dead letter to the queue from which it has seen its consumer group read.
    if !cell.queue.is_child() {
        cell.pop(site, OWNER, &group, &name, 100)?;
    }
    Ok(())
}

fn require_resent(cell: &Cell, site: &Site) -> Result<()> {
    let (group, name) = resending_consumer(cell);
    require_equal("resent messages", sorted(cell.consume(site, &group, &name, MESSAGES)?), cell.bodies())?;
    require_equal("dead letters that are not resent twice", resend_all(site, &group)?.skipped, ALL)?;
    let summary = site.api(GetGroup { group: group.clone() })?.summary;
    require_equal(
        "the lag and the resent dead letters",
        (summary.lag, summary.resent_dead_letters),
        (0, Some(ALL)),
    )?;

    let search = SearchMessages {
        id: Some(cell.bodies().remove(0)),
        topic: Some(cell.topic.clone()),
        ..Default::default()
    };
    let original = site.api(search)?.items.pop().context("the original is not found")?;
    let details = site.api(original.query())?;
    let events = details.timeline.iter().filter(|event| event.group.as_ref() == Some(&group));
    let kinds: Vec<_> = events.map(|event| (event.kind, event.skipped.map(|skip| skip.cause))).collect();
    // This test acknowledges its messages through the operators' API.
    let acknowledged = (EventKind::Unknown, Some(raftmq_api::SkipReason::AcknowledgedByOperator));
    ensure!(
        kinds.contains(&(EventKind::Resent, None)) && kinds.last() == Some(&acknowledged),
        "the timeline is {kinds:?}"
    );

    // No other consumer group gets the copies.
    cell.create_group(site, cell.other_group())?;
    require_equal(
        "messages of another group",
        sorted(cell.consume(site, &cell.other_group(), &name, MESSAGES)?),
        cell.bodies(),
    )
}
