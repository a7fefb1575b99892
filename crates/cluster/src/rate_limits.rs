//! Divides the rate limits of consumer groups among the broker groups, so that each limit holds for the whole cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_broker::consume::deploy::Demand;
use tokio::time::{sleep, timeout};

use crate::brokers::Brokers;
use crate::call::Call;
use crate::member::Member;

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// A broker group that does not answer within this time counts as one that delivers nothing.
const PATIENCE: Duration = Duration::from_millis(500);

/// Runs until the future is dropped.
pub(crate) async fn share_rate_limits(brokers: &Brokers) {
    let node = &brokers.node;
    loop {
        let count =
            node.layout().map_or(brokers.members.names().len(), |layout| layout.live_groups().count());
        let mut limiting = brokers.all_running();
        limiting.iter().for_each(|member| member.pace().set_broker_groups(count));
        limiting.retain(|member| !member.pace().demands().is_empty());
        join_all(limiting.iter().map(|member| take_share(brokers, member))).await;
        sleep(node.world.clock.until_next_tick(if limiting.is_empty() {
            IDLE_INTERVAL
        } else {
            ROUND_INTERVAL
        }))
        .await;
    }
}

async fn take_share(brokers: &Brokers, member: &Member) {
    let directory = brokers.directory(false).await;
    let others = directory.addresses.keys().filter(|name| *name != member.name());
    let ask = |name: &String| {
        let name = name.clone();
        let directory = &directory;
        async move {
            let answer =
                timeout(PATIENCE, brokers.call::<BTreeMap<String, Demand>>(directory, &name, &Call::Demands))
                    .await;
            answer.ok().and_then(Result::ok).unwrap_or_default()
        }
    };
    let demands = join_all(others.map(ask)).await;
    member.pace().share_with(&demands);
}
