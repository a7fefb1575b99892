//! The steps of a change that move topics and messages instead of replicas.

use raftmq_api::language::Translated;
use raftmq_api::tr;
use raftmq_api::tr_all;
use raftmq_broker::state::Reshaped;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Job {
    Reshape(Reshape, Phase),
    /// Removes the queues of a topic that take no sends, once the consumer groups have read them.
    Trim {
        topic: String,
        brokers: BTreeSet<String>,
    },
    /// Empties a broker group that is being retired. The reshape names that broker group and its heir.
    HandOver(Reshape),
}

/// A change of the queues to which producers send.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Reshape {
    /// The id of the barriers that keep the order.
    pub(crate) id: u64,
    pub(crate) aim: Aim,
    /// The broker groups that take part.
    pub(crate) brokers: BTreeSet<String>,
    pub(crate) keeps_order: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Aim {
    Resize {
        topic: String,
        queues: u32,
    },
    Spread {
        topic: String,
        to: BTreeSet<String>,
    },
    /// Spreads the topics for which only one broker group takes sends.
    Bequeath {
        from: String,
        heir: String,
    },
    /// Makes all topics of a broker group read-only.
    Leave(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Phase {
    /// Creates the new queues, for consumers only.
    AddQueues,
    /// Waits until consumers know the new queues, and stores the barriers.
    Prepare {
        wait_seconds: u64,
    },
    Switch,
    /// Waits until producers know the new routes, and closes the barriers.
    Close {
        wait_seconds: u64,
    },
}

impl Reshape {
    /// Returns the jobs of this change. `route_seconds` is the time within which all clients renew their routes.
    pub(crate) fn jobs(self, adds_queues: bool, route_seconds: u64) -> Vec<Job> {
        // After a Java consumer has got a route, it divides the queues again within half of that time.
        let consumer_seconds = if adds_queues { route_seconds + route_seconds / 2 } else { 0 };
        let phases = [
            Phase::Prepare { wait_seconds: consumer_seconds },
            Phase::Switch,
            Phase::Close { wait_seconds: route_seconds },
        ];
        let phases = adds_queues.then_some(Phase::AddQueues).into_iter().chain(phases);
        phases.map(|phase| Job::Reshape(self.clone(), phase)).collect()
    }

    pub(crate) fn topics(&self) -> Topics<'_> {
        match &self.aim {
            Aim::Resize { topic, .. } | Aim::Spread { topic, .. } => Topics::One(topic),
            Aim::Bequeath { from: broker, .. } | Aim::Leave(broker) => Topics::AllOf(broker),
        }
    }

    /// Returns the number of queues that take the sends of a topic on a broker group after this change. `before` is that
    /// number now.
    pub(crate) fn queues_after(&self, broker: &str, before: u32, elsewhere: &Elsewhere<'_>) -> u32 {
        match &self.aim {
            Aim::Resize { queues, .. } if before > 0 => *queues,
            Aim::Spread { to, .. } if before == 0 && to.contains(broker) => elsewhere.queues_max,
            Aim::Bequeath { from, heir } if before == 0 && broker == heir && elsewhere.brokers == [from] => {
                elsewhere.queues_max
            }
            Aim::Leave(leaving) if broker == leaving && !elsewhere.brokers.is_empty() => 0,
            _ => before,
        }
    }
}

/// The other broker groups that take the sends of a topic.
pub(crate) struct Elsewhere<'a> {
    pub(crate) brokers: Vec<&'a String>,
    pub(crate) queues_max: u32,
}

/// The topics that a change concerns.
pub(crate) enum Topics<'a> {
    One(&'a str),
    /// The topics that applications have on a broker group.
    AllOf(&'a str),
}

/// The result of one attempt at a job.
#[derive(Clone, Debug)]
pub(crate) enum JobReport {
    Done,
    Waits(Translated),
    Failed(String),
}

impl Job {
    /// Returns the id of the barriers or of the handover that this job looks after.
    pub(super) fn id(&self) -> Option<u64> {
        match self {
            Self::Reshape(reshape, _) | Self::HandOver(reshape) => Some(reshape.id),
            Self::Trim { .. } => None,
        }
    }

    pub(super) fn aim(&self) -> Option<&Aim> {
        match self {
            Self::Reshape(reshape, _) | Self::HandOver(reshape) => Some(&reshape.aim),
            Self::Trim { .. } => None,
        }
    }

    pub(super) fn switches(&self, name: &str) -> bool {
        let Self::Reshape(reshape, _) = self else { return false };
        !matches!(reshape.topics(), Topics::One(topic) if topic != name)
    }

    /// Returns the topics of a broker group whose producers this job sends to new queues.
    pub(super) fn switched_on(&self, broker: &str) -> Option<Reshaped> {
        let Self::Reshape(reshape, Phase::Switch) = self else { return None };
        match &reshape.aim {
            Aim::Resize { topic, .. } | Aim::Spread { topic, .. } => Some(Reshaped::Topic(topic.clone())),
            Aim::Bequeath { heir, .. } => (heir == broker).then_some(Reshaped::ClosedTopics),
            Aim::Leave(_) => None,
        }
    }

    /// Returns the time for which the job waits before it runs, and the clients for which it waits.
    pub(super) fn wait(&self) -> Option<(u64, Translated)> {
        match self {
            Self::Reshape(_, Phase::Prepare { wait_seconds }) => {
                Some((*wait_seconds, tr_all!("layout-wait-consumer-routes")))
            }
            Self::Reshape(_, Phase::Close { wait_seconds }) => {
                Some((*wait_seconds, tr_all!("layout-wait-producer-routes")))
            }
            _ => None,
        }
    }

    /// Returns true if a cancelled change still takes this step after the one before it, because that keeps the order.
    pub(super) fn completes_earlier_step(&self) -> bool {
        matches!(self, Self::Reshape(_, Phase::Switch | Phase::Close { .. }))
    }

    pub(super) fn describe(&self) -> String {
        let (reshape, phase) = match self {
            Self::Reshape(reshape, phase) => (reshape, phase),
            Self::Trim { topic, .. } => {
                return tr!("layout-step-remove-queues", topic);
            }
            Self::HandOver(_) => {
                return tr!("layout-step-empty-broker");
            }
        };
        match (phase, &reshape.aim) {
            (Phase::AddQueues, Aim::Resize { topic, .. } | Aim::Spread { topic, .. }) => {
                tr!("layout-step-create-queues", topic)
            }
            (Phase::AddQueues, _) => tr!("layout-step-create-topics"),
            (Phase::Prepare { .. }, Aim::Bequeath { .. }) => {
                tr!("layout-step-mark-end-topics")
            }
            (Phase::Switch, Aim::Bequeath { heir, .. }) => {
                tr!("layout-step-open-heir", heir)
            }
            (Phase::Close { .. }, Aim::Bequeath { .. }) => {
                tr!("layout-step-mark-start-topics")
            }
            (Phase::Prepare { .. }, _) => tr!("layout-step-mark-end"),
            (Phase::Switch, Aim::Leave(broker)) => tr!("layout-step-close-broker", broker),
            (Phase::Switch, _) => tr!("layout-step-open-queues"),
            (Phase::Close { .. }, _) => tr!("layout-step-mark-start"),
        }
    }
}
