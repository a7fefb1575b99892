//! Notices when a broker group is away, and lets its clients in again once it knows the lanes and the readers that the cluster
//! has got meanwhile. An ordinary failover is too short to count.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep, timeout};

use crate::brokers::Brokers;
use crate::call::{Call, MemberReport};
use crate::member::Member;
use crate::other_consumers::OtherConsumers;
use crate::reconciler::Reconcilers;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const AWAY_INTERVAL: Duration = Duration::from_millis(100);
/// A broker group is away once it has had no leader for this long.
const LEADERLESS_TIME_MAX: Duration = Duration::from_secs(4);
/// After this time, a returning broker group serves clients even if it is still applying changes.
const RETURN_TIME_MAX: Duration = Duration::from_secs(30);
/// A follower waits this long for its leader's report, because the other broker groups of its node wait meanwhile.
const REPORT_PATIENCE: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Watched {
    leaderless_since: Option<Instant>,
    term: Option<Term>,
}

/// A term in which this node leads the broker group.
struct Term {
    number: u64,
    began: Instant,
    next_round: Instant,
    consumers: OtherConsumers,
}

/// Also takes the rounds of [`OtherConsumers`]. Runs until the future is dropped.
pub(crate) async fn watch_returns(brokers: &Brokers, reconcilers: &Reconcilers) {
    let mut all = BTreeMap::<String, Watched>::new();
    loop {
        let names = brokers.members.names();
        all = names.into_iter().map(|name| (name.clone(), all.remove(&name).unwrap_or_default())).collect();
        let steps = all
            .iter_mut()
            .filter_map(|(name, watched)| Some(watched.step(brokers, reconcilers, brokers.running(name)?)));
        join_all(Vec::from_iter(steps)).await;
        let is_away = |name: &String| {
            brokers.running(name).is_none_or(|member| member.replica().away_since().is_some())
        };
        let interval = if all.keys().any(is_away) { AWAY_INTERVAL } else { ROUND_INTERVAL };
        let asleep = Instant::now();
        sleep(brokers.node.world.clock.until_next_tick(interval)).await;
        // The process was frozen.
        if asleep.elapsed() >= LEADERLESS_TIME_MAX {
            all.clear();
            brokers.all_running().iter().for_each(|member| member.replica().set_away(true));
        }
    }
}

impl Watched {
    async fn step(&mut self, brokers: &Brokers, reconcilers: &Reconcilers, member: Member) {
        let replica = member.replica();
        let own_term = replica.leader_term().ok();
        self.term.take_if(|term| Some(term.number) != own_term);
        let Some(number) = own_term else { return self.follow(&member).await };
        self.leaderless_since = None;
        let now = Instant::now();
        let new = || Term { number, began: now, next_round: now, consumers: OtherConsumers::new(&member) };
        let term = self.term.get_or_insert_with(new);
        let is_returning = replica.is_returning();
        let round = async {
            if is_returning || now >= term.next_round {
                term.next_round = now + ROUND_INTERVAL / 2;
                Box::pin(term.consumers.take_round(brokers, &member)).await;
            }
        };
        let has_caught_up = async {
            !is_returning
                || now >= term.began + RETURN_TIME_MAX
                || Box::pin(reconcilers.of(brokers, &member).catch_up(term.began)).await
        };
        if join(has_caught_up, round).await.0 {
            replica.set_away(false);
        }
    }

    /// A follower stays away for as long as its leader does, so that it finishes the return if it is elected.
    async fn follow(&mut self, member: &Member) {
        let replica = member.replica();
        if let Some(leader) = replica.other_leader().filter(|_| member.is_serving()) {
            self.leaderless_since = None;
            if replica.away_since().is_some()
                && report_of(member, leader).await.is_some_and(|report| !report.is_away)
            {
                replica.set_away(false);
            }
        } else if self.leaderless_since.get_or_insert_with(Instant::now).elapsed() >= LEADERLESS_TIME_MAX {
            replica.set_away(true);
        }
    }
}

async fn report_of(member: &Member, node: u64) -> Option<MemberReport> {
    let answer = timeout(REPORT_PATIENCE, member.ask(node, Call::Report.to_command())).await.ok()?.ok()?;
    serde_json::from_value(answer.result.ok()?).ok()
}
