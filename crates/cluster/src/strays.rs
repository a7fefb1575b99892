//! Sends the retries of consumers that pop from a broker group that lacks their topic to one that has it.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::consume::owed::StrayPair;
use serde_json::Value;
use tokio::time::sleep;

use crate::brokers::Brokers;
use crate::call::Call;
use crate::member::Member;
use crate::reconciler::exchange::Peers;
use crate::records::unavailable;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the future is dropped.
pub(crate) async fn send_strays(brokers: &Brokers) {
    loop {
        let mut leaders = brokers.all_running();
        leaders.retain(Member::is_leader);
        let have_sent = join_all(leaders.iter().map(|leader| take_round(brokers, leader))).await;
        if !have_sent.contains(&true) {
            sleep(brokers.node.world.clock.until_next_tick(ROUND_INTERVAL)).await;
        }
    }
}

/// Sends one batch of each pair. Returns true if any was sent.
async fn take_round(brokers: &Brokers, leader: &Member) -> bool {
    let mut has_sent = false;
    for (pair, takers) in leader.retries().stray_pairs() {
        match Box::pin(send_batch(brokers, leader, &pair, &takers)).await {
            Ok(is_passed) => has_sent |= is_passed,
            Err(problem) => {
                tracing::debug!(%problem, broker = leader.name(), ?pair, "retries go to another broker group later");
            }
        }
    }
    has_sent
}

/// Returns true if a batch has left this broker group.
async fn send_batch(
    brokers: &Brokers,
    leader: &Member,
    pair: &StrayPair,
    takers: &[String],
) -> Result<bool, Problem> {
    let peers = Peers::find(brokers).await;
    let Some(batch) = leader.retries().next_strays(pair).await.map_err(unavailable)? else {
        return Ok(false);
    };
    let records = batch.records.iter().map(|record| STANDARD.encode(record)).collect();
    let call = Call::TakeStrays { group: pair.group.clone(), topic: pair.topic.clone(), records };
    let mut refusal = ProblemKind::Unavailable.with("no broker group that pops their topic is listed");
    for taker in peers.listed().filter(|name| takers.iter().any(|taker| taker == name)) {
        match brokers.call::<Value>(&peers.directory, taker, &call).await {
            Ok(_) => return leader.retries().pass_strays(batch).await.map_err(unavailable),
            Err(problem) => refusal = problem,
        }
    }
    Err(refusal)
}
