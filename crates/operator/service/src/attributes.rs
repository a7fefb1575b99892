//! Reads the attributes that an operation sets on a topic or group.

use raftmq_api::text::quoted;
use raftmq_api::time::parse_duration_or_zero;
use raftmq_api::tr;
use raftmq_api::{ChangeGroup, CreateGroup, Problem, ProblemKind};
use raftmq_broker::metadata::{AttributeChanges, GroupChange};
use raftmq_broker::state::delivery_attributes::{
    LANE_BASE, LANE_ENDED, LANE_IDLE_MS, LANE_RULE, PAUSED, RATE_LIMIT,
};

/// Returns the change that creates a consumer group.
pub(crate) fn group_creation(new: &CreateGroup) -> Result<GroupChange, Problem> {
    let change = group_change(&ChangeGroup {
        group: new.group.clone(),
        max_retries: new.max_retries,
        orderly: new.orderly,
        priority_factor: new.priority_factor,
        attributes: new.attributes.iter().filter(|text| base_in(text).is_none()).cloned().collect(),
        lane_rule: new.lane_rule.clone(),
        lane_idle_time: new.lane_idle_time.clone(),
        ..ChangeGroup::default()
    })?;
    Ok(GroupChange { lane_of: base_of(new), ..change })
}

/// Returns the change of a consumer group. The broker stores several of the request's values as attributes.
pub(crate) fn group_change(request: &ChangeGroup) -> Result<GroupChange, Problem> {
    let mut attributes = attribute_changes(&request.attributes)?;
    let mut cleared = Vec::new();
    let idle_ms = request.lane_idle_time.as_deref().map(parse_duration_or_zero).transpose()?;
    if idle_ms.is_some_and(|ms| (1..1000).contains(&ms)) {
        return Err(ProblemKind::Invalid.with(tr!("answer-lane-idle-time-invalid")));
    }
    for (name, number) in [(RATE_LIMIT, request.rate_limit.map(u64::from)), (LANE_IDLE_MS, idle_ms)] {
        match number {
            Some(0) => cleared.push(name),
            Some(number) => attributes.set(name, &number.to_string()),
            None => {}
        }
    }
    match request.paused {
        Some(true) => attributes.set(PAUSED, "true"),
        Some(false) => cleared.push(PAUSED),
        None => {}
    }
    request.lane_rule.iter().for_each(|rule| attributes.set(LANE_RULE, rule.trim()));
    if request.end_lane {
        attributes.set(LANE_ENDED, "true");
    }
    Ok(GroupChange {
        consume_enable: request.enabled,
        consume_broadcast_enable: request.may_broadcast,
        consume_message_orderly: request.orderly,
        retry_max_times: request.max_retries.map(|times| times.try_into().unwrap_or(i32::MAX)),
        attributes,
        cleared,
        priority_factor: request.priority_factor,
        drain: request.drain.clone(),
        undrain: request.undrain.clone(),
        ..GroupChange::new(&request.group)
    })
}

/// Reads `NAME=VALUE`, which sets an attribute, and `NAME=`, which removes it.
pub(crate) fn attribute_changes(texts: &[String]) -> Result<AttributeChanges, Problem> {
    let mut changes = AttributeChanges::default();
    for text in texts {
        let malformed = || {
            ProblemKind::Invalid.with(format!("the attribute {} is not of the form NAME=VALUE", quoted(text)))
        };
        let (name, value) = text.split_once('=').ok_or_else(malformed)?;
        match value.trim() {
            "" => changes.remove(name.trim()),
            value => changes.set(name.trim(), value),
        }
    }
    Ok(changes)
}

/// Returns the base group if a request creates a lane.
pub(crate) fn base_of(new: &CreateGroup) -> Option<String> {
    new.lane_of.clone().or_else(|| new.attributes.iter().find_map(|text| base_in(text)).map(str::to_owned))
}

fn base_in(attribute: &str) -> Option<&str> {
    let (name, value) = attribute.split_once('=')?;
    (name.trim() == LANE_BASE).then(|| value.trim())
}
