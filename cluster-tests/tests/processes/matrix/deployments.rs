//! The operations that change filters, end lanes and slow consumers down.
//!
//! The broker copies deferred messages and those of an ended lane once a second, and only for a running consumer. So
//! [`start_consumer`] runs for all cells before [`verify`] waits for the first one.

use anyhow::{Result, ensure};
use raftmq_api::{ChangeGroup, CreateGroup, GetGroup, GroupSummary, LeaseEnd};
use raftmq_remoting::codes::request;

use super::axes::{Kind, Message, Operation, Place};
use super::cell::{
    Cell, LONG_LEASE_MS, MESSAGES, SHORT_LEASE_MS, TAG, end_leases, eventually, lag_of, received_in,
    require_equal,
};
use super::site::{OWNER, Site};

const ALL: u64 = MESSAGES as u64;
/// This filter matches no message of a cell.
const OLD_FILTER: &str = "paid";
/// This is the highest limit at which an answer has only one message from each queue.
const RATE_LIMIT: u32 = 39;

fn summary_of(site: &Site, group: String) -> Result<GroupSummary> {
    Ok(site.api(GetGroup { group })?.summary)
}

/// Fails if a consumer group gets a message or an error.
fn require_nothing(cell: &Cell, site: &Site, group: &str) -> Result<()> {
    let answer = cell.pop(site, OWNER, group, &cell.subscribed_name(), LONG_LEASE_MS)?;
    require_equal(&format!("messages for {group}"), received_in(&answer)?.len(), 0)
}

pub(super) fn pause(cell: &Cell, site: &Site) -> Result<()> {
    site.api(ChangeGroup { group: cell.group(), paused: Some(true), ..Default::default() })?;
    require_nothing(cell, site, &cell.group())
}

/// Checks that the pause has outlasted the restart, and that a limit shortens the answers but loses nothing.
pub(super) fn require_throttled(cell: &Cell, site: &Site) -> Result<()> {
    let group = cell.group();
    eventually(|| require_equal("the lag during the pause", lag_of(site, &group)?, ALL))?;
    require_nothing(cell, site, &group)?;
    let rate_limit = Some(RATE_LIMIT);
    site.api(ChangeGroup { group: group.clone(), paused: Some(false), rate_limit, ..Default::default() })?;
    let first = eventually(|| {
        let first = received_in(&cell.pop(site, OWNER, &group, &cell.subscribed_name(), LONG_LEASE_MS)?)?;
        ensure!(!first.is_empty(), "the consumer group gets nothing after its pause");
        Ok(first)
    })?;
    let queues = if cell.message == Message::WithPriority && !cell.queue.is_child() { MESSAGES } else { 1 };
    ensure!(first.len() <= queues, "one answer has {} messages despite the limit", first.len());
    if cell.queue.is_child() && cell.place == Place::Carried {
        // The messages that the answer has left out are in flight as well, so acknowledging all leases would drop them.
        end_leases(site, &group, LeaseEnd::Release)?;
        site.api(ChangeGroup { group, rate_limit: Some(0), ..Default::default() })?;
        return cell.require_delivery(site);
    }
    end_leases(site, &group, LeaseEnd::Acknowledge)?;
    let mut rest = cell.bodies();
    rest.retain(|body| first.iter().all(|message| message.body != *body));
    cell.require_delivery_to(site, &group, rest)
}

/// Returns the number of messages that the old version defers. The reader of a child waits before them instead.
fn deferred_count(cell: &Cell) -> u64 {
    if cell.queue.is_child() { 0 } else { ALL }
}

/// Lets the old version meet the messages while the new version runs. Both stop afterwards.
pub(super) fn run_two_versions(cell: &Cell, site: &Site) -> Result<()> {
    let group = cell.group();
    let name = cell.subscribed_name();
    let _old = site.join(&group, "old", &name, OLD_FILTER)?;
    let _new = site.join(&group, "new", &name, &format!("{OLD_FILTER} || {TAG}"))?;
    let pop = format!(
        "consumerGroup={group} topic={name} invisibleTime={LONG_LEASE_MS} pollTime=0 queueId=-1 maxMsgNums=32 \
         initMode=0 expType=TAG exp={OLD_FILTER}"
    );
    let mut received = 0;
    eventually(|| {
        let before = summary_of(site, group.clone())?;
        // A pop of lite topics has no filter, so only the subscriptions of these consumers differ.
        if cell.queue != Kind::LiteTopic {
            received += received_in(&site.call_as(OWNER, request::POP_MESSAGE, &pop)?)?.len();
        }
        let after = summary_of(site, group.clone())?;
        require_equal("the lag before the pop", before.lag, ALL)?;
        require_equal(
            "the lag and its deferred part",
            (after.lag, after.deferred),
            (ALL, deferred_count(cell)),
        )
    })?;
    require_equal("messages for the old version", received, 0)
}

/// Returns the base group. The cell's own consumer group is the one that gets the messages at first.
fn base_of(cell: &Cell) -> String {
    if cell.queue.is_child() { cell.group() } else { cell.other_group() }
}

fn lane_of(cell: &Cell) -> String {
    if cell.queue.is_child() { cell.other_group() } else { cell.group() }
}

/// Creates the base group, and a lane for all messages. A consumer group of lite topics cannot have lanes.
pub(super) fn create_family(cell: &Cell, site: &Site) -> Result<()> {
    cell.create_group(site, base_of(cell))?;
    let lane = CreateGroup {
        group: lane_of(cell),
        lane_of: Some(base_of(cell)),
        lane_rule: Some("100%".to_owned()),
        ..Default::default()
    };
    match site.api(lane) {
        Err(error) if cell.queue == Kind::LiteTopic && error.to_string().contains("order") => Ok(()),
        outcome => {
            outcome.and_then(|_| require_equal("a lane of lite topics", cell.queue == Kind::LiteTopic, false))
        }
    }
}

/// Checks that only the owner of the messages gets them, and ends the lane. Light queues stay with the base group.
pub(super) fn end_lane(cell: &Cell, site: &Site) -> Result<()> {
    if cell.queue == Kind::LiteTopic {
        return Ok(());
    }
    cell.wait_for_messages(site, &cell.queue_name())?;
    require_nothing(cell, site, &cell.other_group())?;
    site.api(ChangeGroup { group: lane_of(cell), end_lane: true, ..Default::default() })?;
    require_nothing(cell, site, &lane_of(cell))
}

/// Shows the broker a consumer of all messages. The messages that this consumer gets soon return as retries.
pub(super) fn start_consumer(cell: &Cell, site: &Site) -> Result<()> {
    let group = match cell.operation {
        _ if cell.queue.is_child() => return Ok(()),
        Operation::ChangeFilter => {
            require_equal("deferred messages", summary_of(site, cell.group())?.deferred, ALL)?;
            cell.group()
        }
        Operation::Lane => base_of(cell),
        _ => return Ok(()),
    };
    received_in(&cell.pop(site, OWNER, &group, &cell.subscribed_name(), SHORT_LEASE_MS)?).map(drop)
}

pub(super) fn verify(cell: &Cell, site: &Site) -> Result<()> {
    match cell.operation {
        Operation::ChangeFilter => cell.require_delivery(site),
        Operation::Lane if cell.queue == Kind::LiteTopic => cell.require_delivery(site),
        Operation::Lane => {
            require_nothing(cell, site, &lane_of(cell))?;
            cell.require_delivery_to(site, &base_of(cell), cell.bodies())?;
            eventually(|| require_equal("the lag of the ended lane", lag_of(site, &lane_of(cell))?, 0))
        }
        _ => Ok(()),
    }
}
