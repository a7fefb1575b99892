//! [`Cluster`]: this node's part in the cluster. It runs the tasks of this crate, and takes the calls of other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::Problem;
use raftmq_message::kv::{KvChange, KvConfig};
use serde_json::json;
use tokio::time::sleep;

use crate::brokers::Brokers;
use crate::call::{Answer, Call};
use crate::level9::repeat_missed_changes;
use crate::member::{Member, Members};
use crate::node::Node;
use crate::rate_limits::share_rate_limits;
use crate::reconciler::exchange::Peers;
use crate::reconciler::{Reconcilers, end_idle_lanes};
use crate::records::roster;
use crate::returns::watch_returns;
use crate::scaling::{FirstGroup, Follower, control, lift_barriers};
use crate::strays::send_strays;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);

pub struct Cluster {
    pub brokers: Arc<Brokers>,
    follower: Follower,
    reconcilers: Reconcilers,
}

impl Cluster {
    pub fn new(node: Arc<Node>, members: Arc<dyn Members>) -> Self {
        Self {
            brokers: Arc::new(Brokers::new(node, members)),
            follower: Follower::default(),
            reconcilers: Reconcilers::default(),
        }
    }

    /// Runs until the future is dropped.
    pub async fn run(&self) {
        let brokers = &self.brokers;
        tokio::join!(
            biased;
            Box::pin(self.follower.run(brokers)),
            Box::pin(control(brokers, &self.reconcilers)),
            Box::pin(self.reconcile()),
            Box::pin(watch_returns(brokers, &self.reconcilers)),
            Box::pin(repeat_missed_changes(brokers)),
            Box::pin(lift_barriers(brokers)),
            Box::pin(share_rate_limits(brokers)),
            Box::pin(send_strays(brokers)),
        );
    }

    async fn reconcile(&self) {
        loop {
            let mut leaders = self.brokers.all_running();
            leaders.retain(Member::is_leader);
            join_all(leaders.iter().map(|leader| self.take_round(leader))).await;
            sleep(self.brokers.node.world.clock.until_next_tick(ROUND_INTERVAL)).await;
        }
    }

    async fn take_round(&self, leader: &Member) {
        let round = Box::pin(self.reconcilers.of(&self.brokers, leader).take_round()).await;
        if let Err(problem) = round.and(Box::pin(end_idle_lanes(&self.brokers, leader)).await) {
            tracing::debug!(%problem, broker = leader.name(), "the metadata cannot be reconciled now; this is tried again");
        }
    }

    /// Executes a call on a member of this node. Every action comes this way, so that a change of metadata gets its records.
    pub async fn answer(&self, member: &Member, mut call: Call) -> Answer {
        // Only a node that knows of the change keeps tools from opening the new queues.
        if matches!(call, Call::AddQueues(_))
            && self.brokers.node.layout().is_some_and(|layout| layout.running_change().is_none())
        {
            Box::pin(FirstGroup::newest_layout(&self.brokers)).await;
        }
        let reconciler = || self.reconcilers.of(&self.brokers, member);
        let screened = match call.definitions_mut() {
            Some(definitions) => Box::pin(reconciler().screen_lanes(definitions)).await,
            None => Ok(()),
        };
        let result = match call {
            _ if let Err(problem) = screened => Err(problem),
            Call::Record { request, listed, except } => {
                Box::pin(reconciler().record(*request, listed, except)).await.map(|recorded| json!(recorded))
            }
            Call::Reconcile { writer, records } => {
                Box::pin(reconciler().reconcile(&writer, records)).await.map(|result| json!(result))
            }
            Call::OfferLanes(offer) => {
                Box::pin(reconciler().receive_lanes(offer)).await.map(|refused| json!(refused))
            }
            Call::Operation(request) if request.effect().is_some() => {
                Box::pin(reconciler().act_alone(*request)).await
            }
            other => return member.execute(other).await,
        };
        Answer { result, applied_index: member.replica().group().applied_index() }
    }

    /// Returns the broker groups that are listed, or that should be running.
    pub async fn broker_names(&self) -> BTreeSet<String> {
        let peers = Peers::listed_in(&self.brokers, self.brokers.directory(true).await);
        let expected =
            self.brokers.all_running().into_iter().flat_map(|own| own.records(|set| peers.expected(set)));
        expected.chain(peers.directory.addresses.keys().cloned()).collect()
    }

    /// Returns the broker groups that nobody should miss, because they were retired, drained or given up.
    pub fn ended_brokers(&self) -> Vec<String> {
        let own = self.brokers.all_running().into_iter();
        let mut services: BTreeMap<_, _> =
            own.flat_map(|own| own.records(|set| roster::services(set, 0))).collect();
        let layout = self.brokers.node.layout();
        let retired = layout.iter().flat_map(|layout| &layout.groups).filter(|(_, group)| group.is_retired);
        services.extend(retired.map(|(name, _)| (name.clone(), false)));
        services.into_iter().filter(|(_, is_in_service)| !is_in_service).map(|(name, _)| name).collect()
    }

    /// Returns the reason if this node has not joined the cluster yet, or has left it.
    pub fn obstacle(&self) -> Option<String> {
        self.follower.obstacle(&self.brokers)
    }

    /// Returns the KV configuration for the name server of a node that has no member of its first broker group.
    pub fn followed_kv(&self) -> Arc<KvConfig> {
        self.follower.kv()
    }

    /// Changes the configuration that [`Self::followed_kv`] returns.
    ///
    /// # Errors
    /// The change exceeds a limit, or no leader answers.
    pub async fn change_followed_kv(&self, change: KvChange) -> Result<(), Problem> {
        self.follower.change_kv(&self.brokers, change).await
    }
}
