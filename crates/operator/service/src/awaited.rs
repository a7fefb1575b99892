//! Includes the broker groups that await a consumer group but do not have it yet, because its consumers have read only elsewhere.
//!
//! Such a broker group cannot tell whether the consumer group has been deleted meanwhile. So its part counts only if another
//! broker group has the consumer group.

use std::collections::BTreeSet;

use futures_util::future::{join, join_all};
use raftmq_api::{
    GetGroup, Group, GroupSummary, ListGroups, Page, Problem, ProblemKind, Request, Reset, ResetOffsets,
};
use raftmq_broker::metadata::Definition;
use raftmq_broker::state::SubscriptionGroup;
use raftmq_cluster::call::Call;
use raftmq_cluster::fan_out::FanOut;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Returns the answers of the broker groups that await the consumer groups of a query. The operation itself reports those that
/// cannot be reached, and an earlier release awaits none.
pub(crate) async fn parts<T: DeserializeOwned>(fan_out: &FanOut<'_>, query: Request) -> Vec<(String, T)> {
    let FanOut { brokers, directory, .. } = fan_out;
    let call = Call::OfAwaitedGroups(Box::new(query));
    let names = Vec::from_iter(directory.addresses.keys().filter(|_| directory.addresses.len() > 1));
    let answers = join_all(names.iter().map(|name| brokers.call::<T>(directory, name, &call))).await;
    names.into_iter().zip(answers).filter_map(|(name, part)| Some((name.clone(), part.ok()?))).collect()
}

/// Returns a consumer group as one of the broker groups has it.
async fn existing(fan_out: &FanOut<'_>, group: &str) -> Result<Option<Group>, Problem> {
    match fan_out.execute::<Group>(None, Call::of(GetGroup { group: group.to_owned() })).await {
        Err(Problem { kind: ProblemKind::NotFound, .. }) => Ok(None),
        found => Ok(found?.into_iter().map(|(_, part)| part).min_by_key(|part| !part.orderly)),
    }
}

/// Returns the selected broker groups that await an existing consumer group, with that consumer group.
async fn awaiting(
    fan_out: &FanOut<'_>,
    only: Option<&str>,
    group: &str,
) -> Result<Option<(Vec<String>, Group)>, Problem> {
    let found = parts::<Value>(fan_out, GetGroup { group: group.to_owned() }.into()).await;
    let mut names = Vec::from_iter(found.into_iter().map(|(name, _)| name));
    names.retain(|name| only.is_none_or(|only| only == name));
    if names.is_empty() {
        return Ok(None);
    }
    Ok(existing(fan_out, group).await?.map(|group| (names, group)))
}

/// Gives a consumer group to the selected broker groups that await it, so that an action reaches them too.
pub(crate) async fn add_group(fan_out: &FanOut<'_>, only: Option<&str>, name: &str) -> Result<(), Problem> {
    let Some((brokers, group)) = awaiting(fan_out, only, name).await? else { return Ok(()) };
    let definition = Definition::Group(SubscriptionGroup {
        consume_enable: group.summary.is_enabled,
        consume_broadcast_enable: group.may_broadcast,
        consume_message_orderly: group.orderly,
        retry_max_times: group.max_retries,
        attributes: group.attributes,
        ..SubscriptionGroup::new(name)
    });
    for broker in brokers {
        fan_out.execute::<Value>(Some(&broker), Call::Inherit(vec![definition.clone()])).await?;
    }
    Ok(())
}

/// Returns the parts of a reset. Its preview creates nothing.
pub(crate) async fn reset(
    fan_out: &FanOut<'_>,
    reset: &ResetOffsets,
) -> Result<Vec<(String, Reset)>, Problem> {
    let FanOut { brokers, directory, .. } = fan_out;
    let only = reset.broker.as_deref();
    let plain = Call::of(reset.clone());
    if !reset.preview {
        add_group(fan_out, only, &reset.group).await?;
    } else if let Some((awaiting, _)) = awaiting(fan_out, only, &reset.group).await? {
        let of_awaited = Call::OfAwaitedGroups(Box::new(reset.clone().into()));
        let call_for = |name: &str| if awaiting.iter().any(|own| own == name) { &of_awaited } else { &plain };
        let names = directory.select(only)?;
        let results =
            join_all(names.iter().map(|name| brokers.execute(directory, name, call_for(name)))).await;
        return fan_out.combine(&plain, names.into_iter().zip(results).collect());
    }
    fan_out.execute(only, plain).await
}

/// Returns the pages of consumer groups that all broker groups have or await.
pub(crate) async fn pages(
    fan_out: &FanOut<'_>,
    list: &ListGroups,
) -> Result<Vec<Page<GroupSummary>>, Problem> {
    let (own, awaited) = join(
        fan_out.execute::<Page<GroupSummary>>(None, Call::of(list.clone())),
        parts::<Page<GroupSummary>>(fan_out, list.clone().into()),
    )
    .await;
    let mut pages = Vec::from_iter(own?.into_iter().map(|(_, page)| page));
    let mut known =
        BTreeSet::from_iter(pages.iter().flat_map(|page| &page.items).map(|row| row.name.clone()));
    for (_, mut page) in awaited {
        for row in &page.items {
            // The broker groups that have a consumer group leave it out of this list if it has no lag there.
            if list.lagging && !known.contains(&row.name) && existing(fan_out, &row.name).await?.is_some() {
                known.insert(row.name.clone());
            }
        }
        page.items.retain(|row| known.contains(&row.name));
        pages.push(page);
    }
    Ok(pages)
}
