//! The delays between attempts, in the form that each client reads.

use std::time::Duration;

use raftmq_broker::state::SubscriptionGroup;
use raftmq_grpc::pb::retry_policy::Strategy;
use raftmq_grpc::{ProtoDuration, duration_of, pb};

use super::call::NODE_LANGUAGE;

/// The pauses before a client repeats a send that was refused as too many.
pub(super) const SEND_BACKOFF: Backoff = Backoff { initial_ms: 10, max_ms: 1000, multiplier: 2 };
/// RocketMQ's values for a group with an exponential policy.
const EXPONENTIAL_RETRIES: Backoff = Backoff { initial_ms: 5000, max_ms: 7_200_000, multiplier: 2 };
/// RocketMQ's delays before the retries of a group without a policy of its own, in seconds.
const RETRY_DELAYS: [i64; 18] =
    [1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200];
/// The Python client reads only lists of delays, and only their whole seconds.
const PYTHON_LANGUAGE: &str = "PYTHON";
/// This release of the Node.js client takes the seconds of its policy for milliseconds.
const NODE_THAT_MISREADS_DELAYS: &str = "1.0.8";
/// Any exponential policy that grows has reached its longest delay after this many retries.
const EXPONENTIAL_STEPS_MAX: usize = 64;

fn duration_of_ms(ms: i64) -> ProtoDuration {
    duration_of(Duration::from_millis(ms.max(0).unsigned_abs()))
}

/// Delays that grow by a factor up to a limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    initial_ms: i64,
    max_ms: i64,
    multiplier: i64,
}

impl Backoff {
    /// Returns the exponential delays of a consumer group, if it has such a policy.
    fn of_group(group: &SubscriptionGroup) -> Option<Self> {
        let policy = &group.retry_policy;
        let stored = policy.exponential.map(|(initial_ms, max_ms, multiplier)| Self {
            initial_ms,
            max_ms,
            multiplier,
        });
        policy.is_exponential.then(|| stored.unwrap_or(EXPONENTIAL_RETRIES))
    }

    fn of_node_client(group: &SubscriptionGroup) -> Self {
        Self::of_group(group).unwrap_or_else(|| {
            let delays_ms = delays_ms_of(group);
            Self { initial_ms: delays_ms[0], max_ms: delays_ms[delays_ms.len() - 1], multiplier: 2 }
        })
    }

    pub(super) fn strategy(self) -> Strategy {
        let initial = Some(duration_of_ms(self.initial_ms));
        let max = Some(duration_of_ms(self.max_ms));
        Strategy::ExponentialBackoff(pb::ExponentialBackoff {
            initial,
            max,
            multiplier: self.multiplier as f32,
        })
    }

    /// Lists the delays up to the longest. Clients repeat the last one of a list.
    fn delays_ms(self) -> Vec<i64> {
        let Self { initial_ms, max_ms, multiplier } = self;
        let next = |ms: &i64| Some(ms.saturating_mul(multiplier).min(max_ms)).filter(|next| next > ms);
        std::iter::successors(Some(initial_ms.min(max_ms)), next).take(EXPONENTIAL_STEPS_MAX).collect()
    }
}

fn delays_ms_of(group: &SubscriptionGroup) -> Vec<i64> {
    let customized = || group.retry_policy.customized.clone().filter(|delays| !delays.is_empty());
    let listed = Backoff::of_group(group).map(Backoff::delays_ms).or_else(customized);
    listed.unwrap_or_else(|| RETRY_DELAYS.map(|seconds| seconds * 1000).into())
}

/// Returns the delay of a retry that Node.js's push consumer means. Any release may misread its policy like
/// [`NODE_THAT_MISREADS_DELAYS`], so only a delay that the policy has stays as it is.
pub(super) fn delay_meant_by_node_client(group: &SubscriptionGroup, asked: Duration) -> Duration {
    let policy = Backoff::of_node_client(group);
    let misread = Backoff { initial_ms: policy.initial_ms / 1000, max_ms: policy.max_ms / 1000, ..policy };
    let has = |backoff: Backoff| backoff.delays_ms().contains(&(asked.as_millis() as i64));
    if has(misread) && !has(policy) { asked * 1000 } else { asked }
}

/// Returns a group's policy in a form that the client of this language and version reads.
pub(super) fn retry_policy_of(group: &SubscriptionGroup, language: &str, version: &str) -> pb::RetryPolicy {
    let growth = Backoff::of_group(group);
    let delays_ms = delays_ms_of(group);
    let list_rounded_to = |unit_ms: i64| {
        let rounded = delays_ms.iter().map(|ms| ms.saturating_add(unit_ms - 1) / unit_ms * unit_ms);
        Strategy::CustomizedBackoff(pb::CustomizedBackoff { next: rounded.map(duration_of_ms).collect() })
    };
    let strategy = match (language, growth) {
        (PYTHON_LANGUAGE, _) => list_rounded_to(1000),
        // An orderly consumer waits by itself, so its delays cannot be corrected afterwards.
        (NODE_LANGUAGE, _) if group.consume_message_orderly && version == NODE_THAT_MISREADS_DELAYS => {
            let Backoff { initial_ms, max_ms, multiplier } = Backoff::of_node_client(group);
            Backoff {
                initial_ms: initial_ms.saturating_mul(1000),
                max_ms: max_ms.saturating_mul(1000),
                multiplier,
            }
            .strategy()
        }
        (_, Some(growth)) => growth.strategy(),
        // This client ignores a policy with a list of delays, and would then make only one attempt.
        (NODE_LANGUAGE, None) => Backoff::of_node_client(group).strategy(),
        (_, None) => list_rounded_to(1),
    };
    pb::RetryPolicy { max_attempts: group.retry_max_times.max(0).saturating_add(1), strategy: Some(strategy) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn python_client_gets_an_exponential_policy_as_a_list_of_whole_seconds() {
        let mut group = SubscriptionGroup::new("G");
        group.retry_policy.is_exponential = true;
        for (growth, seconds) in [
            ((8000, 60_000, 2), &[8, 16, 32, 60][..]),
            ((300, 2500, 3), &[1, 1, 3]),
            ((5000, 60_000, 1), &[5]),
            ((9000, 2000, 2), &[2]),
            ((1000, 5000, i64::MAX), &[1, 5]),
            ((i64::MIN, 5000, 2), &[0]),
        ] {
            group.retry_policy.exponential = Some(growth);
            let next = seconds.iter().map(|seconds| duration_of_ms(seconds * 1000)).collect();
            let list = Strategy::CustomizedBackoff(pb::CustomizedBackoff { next });
            assert_eq!(retry_policy_of(&group, "PYTHON", "").strategy, Some(list), "{growth:?}");
            let backoff = Backoff { initial_ms: growth.0, max_ms: growth.1, multiplier: growth.2 };
            assert_eq!(retry_policy_of(&group, "JAVA", "").strategy, Some(backoff.strategy()));
        }
    }

    #[test]
    fn orderly_node_client_gets_the_delays_in_the_unit_that_it_reads() {
        for (consume_message_orderly, version, factor) in
            [(true, "1.0.8", 1000), (true, "1.0.9", 1), (false, "1.0.8", 1)]
        {
            let group = SubscriptionGroup { consume_message_orderly, ..SubscriptionGroup::new("G") };
            let backoff = Backoff { initial_ms: 1000 * factor, max_ms: 7_200_000 * factor, multiplier: 2 };
            assert_eq!(retry_policy_of(&group, NODE_LANGUAGE, version).strategy, Some(backoff.strategy()));
        }
    }
}
