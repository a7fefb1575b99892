//! The [legs](super::leg) of one client connection, which are opened when they are needed and replaced when they fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_message::topic::validate_topic;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::call::{Call, CallResult};
use super::execution::Received;
use super::failure::Failure;
use super::leg::Leg;
use super::methods::{Traffic, spec_of};
use crate::group::group_context::GroupContext;
use crate::group::neighbours::LocalGroups;
use crate::group::process_context::ProcessContext;
use crate::network::grpc_connection::{ConnectionState, GrpcConnection};

/// No leg is opened for this long after an attempt has failed.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Slot {
    leg: Option<Arc<Leg>>,
    failed_at: Option<Instant>,
}

/// Says whether a call waits for a broker group that cannot be reached, as during the restart of its only member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    UntilDeadline,
    /// The call can do without this broker group.
    None,
}

pub(super) struct Legs {
    process: Arc<ProcessContext>,
    pub(super) local_groups: LocalGroups,
    pub(super) client: Arc<GrpcConnection>,
    by_broker: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Slot>>>>,
    /// The further broker groups that get the settings and heartbeats of the connection's clients.
    pub(super) joined: watch::Sender<BTreeSet<String>>,
}

impl Legs {
    pub(super) fn new(
        process: Arc<ProcessContext>,
        local_groups: LocalGroups,
        client: Arc<GrpcConnection>,
    ) -> Self {
        Self { process, local_groups, client, by_broker: Mutex::default(), joined: watch::Sender::default() }
    }

    pub(super) fn join(&self, call: &Call, broker: &str) {
        if broker != call.context.config.broker_name {
            self.joined.send_if_modified(|all| !all.contains(broker) && all.insert(broker.to_owned()));
        }
    }

    pub(super) fn can_use(&self, entry: &GroupContext, broker: &str) -> bool {
        self.local_groups.get(broker).is_some() || entry.reaches(broker) && !entry.is_retired(broker)
    }

    /// Returns the broker groups with a topic, those of this node first.
    pub(super) async fn holders(&self, entry: &GroupContext, topic: &str) -> Vec<String> {
        let local = self.local_groups.running().into_iter().filter(|own| own.state.topics.has(topic));
        let mut names: Vec<_> = local.map(|own| own.config.broker_name.clone()).collect();
        if entry.has_neighbours() && validate_topic(topic).is_ok() {
            for listed in &entry.route_of(topic).await.queue_datas {
                if !names.contains(&listed.broker_name) && self.can_use(entry, &listed.broker_name) {
                    names.push(listed.broker_name.clone());
                }
            }
        }
        names
    }

    pub(super) async fn to(&self, broker: &str) -> Option<Arc<Leg>> {
        let slot = self.by_broker.lock().entry(broker.to_owned()).or_default().clone();
        let mut slot = slot.lock().await;
        slot.leg.take_if(|leg| leg.state.has_reached(ConnectionState::Ending));
        let may_connect = slot.failed_at.is_none_or(|at| at.elapsed() >= RECONNECT_PAUSE);
        if slot.leg.is_none() && may_connect && !self.client.has_reached(ConnectionState::Closed) {
            let client = self.client.clone();
            slot.leg = match self.local_groups.get(broker).filter(|own| own.is_serving()) {
                Some(own) => Some(Leg::to_local(own, client).into()),
                None => Box::pin(Leg::to_remote(&self.process, broker, client)).await.map(Arc::new),
            };
            slot.failed_at = slot.leg.is_none().then(Instant::now);
        }
        slot.leg.clone()
    }

    /// Repeats the call if its leg fails, as a follower does if its leader fails.
    pub(super) async fn execute(
        &self,
        broker: &str,
        call: &Call,
        received: &Received,
        mut patience: Patience,
    ) -> CallResult {
        loop {
            match self.to(broker).await {
                Some(leg) if spec_of(received.method).traffic == Traffic::Polls => {
                    let result = tokio::select! {
                        biased;
                        result = leg.execute(call, received) => result,
                        () = self.client.wait_for(ConnectionState::Ending) => None,
                    };
                    return result.unwrap_or_else(|| Err(Failure::interrupted()));
                }
                Some(leg) => {
                    if let Some(result) = leg.execute(call, received).await {
                        return result;
                    }
                    // Only this broker group can tell whether the call has had its effect.
                    patience = Patience::UntilDeadline;
                }
                None if patience == Patience::None => break,
                None => {}
            }
            sleep_until(call.leader_deadline().min(Instant::now() + RECONNECT_PAUSE)).await;
            if Instant::now() >= call.leader_deadline() {
                break;
            }
        }
        Err(Failure::unreachable(broker))
    }
}
