//! The rules for deleting a lane or its base group.

use raftmq_message::topic::dlq_topic;

use crate::clients::{Connection, SubscriptionLookup};
use crate::consume::deploy_task::{DeployTaskParts, Straggler, member_behind};
use crate::consume::owed::{Backlog, Retries, topics_of};
use crate::error::Error;
use crate::state::delivery_attributes::LANE_ISOLATED;
use crate::state::{LaneSet, State};

/// Checks that the deletion of a consumer group leaves no message of a lane without an owner.
pub(crate) async fn check_deletion<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    name: &str,
) -> Result<(), Error> {
    let retries = parts.retries;
    let state: &State = retries.replica.state();
    let lane_set = state.lanes.lane_set_of(name);
    let group = state.groups.get(name);
    let gets_no_messages =
        group.as_ref().is_some_and(|group| group.is_ended_lane() || group.is_awaited_lane());
    if gets_no_messages && parts.clients.audience(name, None).is_some() {
        return Err(Error::ChangeRejected(format!(
            "the lane {name} still has consumers, which would create the deleted lane again as an \
             ordinary consumer group: stop the consumers first"
        )));
    }
    let Some(lane) = group.as_ref().and_then(|group| group.lane()) else {
        return match lane_set.as_ref().and_then(|lane_set| lane_set.running_lanes().next()) {
            Some(lane) => Err(Error::ChangeRejected(format!(
                "cannot delete the consumer group, because {name} has the lane {lane}: end that lane first"
            ))),
            None => Ok(()),
        };
    };
    let base = lane.base;
    if !lane.has_ended {
        let effect = match state.is_wholly_isolated(name) {
            true => "which gives up its unconsumed messages".to_owned(),
            false if lane.is_isolated => {
                format!("so that {base} gets the messages of the lane's earlier rules")
            }
            false => format!(
                "so that {base} gets the lane's messages. If it must not get them, set the lane's attribute \
                 {LANE_ISOLATED}=true before that"
            ),
        };
        return Err(Error::ChangeRejected(format!(
            "cannot delete the consumer group, because {name} is a lane of {base}: end it first, {effect}"
        )));
    }
    let lane_name = name.to_owned();
    let has_retries = move |retries: &Retries| {
        let replica = &*retries.replica;
        let queues = topics_of(replica, &lane_name)
            .into_iter()
            .flat_map(|topic| retries.queues_of(&lane_name, &topic));
        let mut lags =
            queues.map(|queue| Backlog::replicated(replica, &lane_name, &queue.topic, queue.queue_id).lag());
        let dead_letters = retries.queues_of(&lane_name, &dlq_topic(&lane_name));
        let has_dead_letters = dead_letters.iter().any(|queue| !retries.unread(queue).is_empty());
        Ok(has_dead_letters || lags.any(|lag| lag > 0) || retries.count_waiting(&lane_name, None)? > 0)
    };
    if state.groups.has(base) && !state.is_wholly_isolated(name) && retries.read(has_retries).await? {
        if parts.clients.is_broadcasting(base) {
            return Err(Error::ChangeRejected(format!(
                "cannot delete the lane {name}, because {base} has only broadcasting consumers, which cannot take \
                 over its messages: start a consumer of {base} that does not broadcast"
            )));
        }
        return Err(Error::ChangeRejected(format!(
            "the lane {name} is still handing its messages and retries back to {base}, so it cannot be \
             deleted yet. To see the progress, or which of them wait for a subscriber, run `raftmq group show {name}`"
        )));
    }
    if let Some(lane_set) = lane_set.filter(|_| state.groups.has(base)) {
        let behind = member_behind(parts, &lane_set, lane_set.end_of(name).unwrap_or(0)).await?;
        let remedy = match behind.filter(|behind| lane_set.end_of(behind.member).is_none()) {
            Some(behind) => remedy(parts, &lane_set, behind),
            None => "try again when they have caught up".to_owned(),
        };
        return Err(Error::ChangeRejected(format!(
            "cannot delete the lane {name} yet, because {base} or another of its lanes has not consumed the \
             messages from before this lane's end: {remedy}"
        )));
    }
    Ok(())
}

fn remedy<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    lane_set: &LaneSet,
    Straggler { member, topic }: Straggler<'_>,
) -> String {
    let broadcasts = parts.clients.is_broadcasting(member);
    let (cause, catch_up) = match broadcasts {
        true => (", and its consumers broadcast", "start a consumer that does not"),
        false if member == lane_set.base => ("", "try again when it has caught up"),
        false => ("", "let that lane catch up"),
    };
    let alternative = if member == lane_set.base {
        String::new()
    } else if lane_set.sharers().any(|sharer| sharer == member) {
        format!(", or end {} too", if broadcasts { "that lane" } else { "it" })
    } else {
        // Ending this lane would hand the messages of a test to production.
        let stop = if broadcasts { "stop them and " } else { "" };
        format!(", or {stop}give up its messages with `raftmq offset reset {member} {topic} --to last`")
    };
    format!("{member} is behind{cause}, so {catch_up}{alternative}")
}
