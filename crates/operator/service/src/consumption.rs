//! The consumers and the pace of a consumer group. Only the member that serves its pulls knows them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all, select_ok};
use raftmq_api::{GetGroup, Group, LagSample, Problem};
use raftmq_cluster::call::Call;
use raftmq_cluster::fan_out::FanOut;
use tokio::time::timeout;

use crate::awaited;
use crate::merge::{Merge, combined};

/// An answer waits this long for the serving member, and otherwise calls its figures unknown.
const PATIENCE: Duration = Duration::from_millis(150);
/// The time to catch up comes from samples of these ages. Clients commit their offsets every 5 s.
const TREND_AGES_MS: std::ops::Range<i64> = 5000..75_000;
/// So consumers that keep pace can seem this far behind.
const USUAL_LAG_MS: u64 = 10_000;

pub(crate) async fn group(fan_out: &FanOut<'_>, get: &GetGroup, now_ms: i64) -> Result<Group, Problem> {
    let call = Call::of(get.clone());
    let awaiting = awaited::parts::<Group>(fan_out, get.clone().into());
    let (parts, awaiting) = join(fan_out.execute::<Group>(None, call.clone()), awaiting).await;
    let mut parts = parts?;
    // The first part gives the settings, so the stand-ins come last.
    for (broker, part) in awaiting {
        if parts.iter().all(|(other, _)| *other != broker) {
            parts.push((broker, Group { consumed_per_second: Some(0.0), ..part }));
        }
    }
    let lacking = parts.iter_mut().filter(|(_, part)| part.consumed_per_second.is_none());
    let asked: Vec<_> = lacking.map(|(broker, part)| add_pulls(fan_out, &call, broker, part)).collect();
    join_all(asked).await;
    let parts = parts.into_iter().map(|(_, part)| part);
    let group = combined(parts, |_| (), Group::absorb).pop().unwrap_or_default();
    let keeps_pace = group.summary.lag_ms <= USUAL_LAG_MS && group.consumed_per_second > Some(0.0);
    let catch_up_ms = catch_up_ms(&group.history, group.summary.lag, now_ms).or(keeps_pace.then_some(0));
    Ok(Group { catch_up_ms, ..group })
}

async fn add_pulls(fan_out: &FanOut<'_>, call: &Call, broker: &str, part: &mut Group) {
    let mut queries = Vec::new();
    for member in fan_out.brokers.other_members(&fan_out.directory, broker) {
        let answer = fan_out.brokers.query_member(&member, call);
        queries.push(Box::pin(async move {
            let result = answer.await.and_then(|answer| answer.result).ok();
            let group = result.and_then(|group| serde_json::from_value::<Group>(group).ok());
            group
                .filter(|group| group.consumed_per_second.is_some() && group.summary.brokers == [broker])
                .ok_or(())
        }));
    }
    if queries.is_empty() {
        return;
    }
    let Ok(Ok((served, _))) = timeout(PATIENCE, select_ok(queries)).await else { return };
    part.consumed_per_second = served.consumed_per_second;
    part.summary.unordered_topics.clone_from(&served.summary.unordered_topics);
    let queues: BTreeMap<_, _> =
        served.queues.iter().map(|queue| ((&*queue.topic, queue.queue), queue)).collect();
    for queue in &mut part.queues {
        if let Some(served) = queues.get(&(&*queue.topic, queue.queue)) {
            queue.consumer.clone_from(&served.consumer);
            queue.pulled_ms = served.pulled_ms;
        }
    }
}

/// Extends the fall of the lag since its recent peak. The two rates would not do, as a filter lowers the lag
/// without a delivery.
fn catch_up_ms(history: &[LagSample], lag: u64, now_ms: i64) -> Option<u64> {
    if lag == 0 {
        return Some(0);
    }
    let recent = history.iter().filter(|sample| TREND_AGES_MS.contains(&(now_ms - sample.time_ms)));
    let peak = recent.max_by_key(|sample| sample.lag)?;
    lag.saturating_mul(now_ms.abs_diff(peak.time_ms)).checked_div(peak.lag.saturating_sub(lag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_falling_lag_has_a_time_to_catch_up() {
        let samples = [(0, 9000), (60_000, 0), (75_000, 1000), (90_000, 1000), (105_000, 850)];
        let history = samples.map(|(time_ms, lag)| LagSample { time_ms, lag });
        let times = [0, 800, 1000, 1200].map(|lag| catch_up_ms(&history, lag, 110_000));
        assert_eq!(times, [Some(0), Some(80_000), None, None]);
    }
}
