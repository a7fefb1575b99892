//! The members that run in this process, and the conversion of their errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_api::language::{Language, term};
use raftmq_api::text::quoted;
use raftmq_api::tr;
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::archive::on_thread_with_loads;
use raftmq_broker::clients::Connection;
use raftmq_broker::error::MetadataError;
use raftmq_broker::leader::Leadership;
use raftmq_broker::queue::ResolvedTopic;
use raftmq_broker::queue::reader::record_at;
use raftmq_broker::state::{Journal, State, SubscriptionGroup, Topic};
use raftmq_broker::{Broker, Error, LimitReached};
use raftmq_front::{BrokerServer, Refusal, RefusalReason};
use raftmq_message::RecordView;
use raftmq_message::id::OffsetMessageId;
use raftmq_raft::{GroupStatus, LowLevelCause, MissingFeatureLevel};
use raftmq_store::LogSlice;
use tokio::sync::{Mutex as AsyncMutex, Notify, Semaphore};

use crate::history::History;
use crate::node::NodeParts;

/// At most this many queries of a process read from the disk at a time.
const CONCURRENT_QUERIES_MAX: usize = 4;
/// A query waits this long for the archive, which is less than another node waits for its answer.
const ARCHIVE_WAIT: Duration = Duration::from_secs(1);
/// One that has no answer without the archive waits this much longer.
const NEEDED_ARCHIVE_WAIT: Duration = Duration::from_secs(3);

/// The parts that outlast the restart of a member.
#[derive(Default)]
pub(super) struct LastingParts {
    history: Arc<Mutex<History>>,
    pub(super) resend_lock: AsyncMutex<()>,
    /// The changes of the journal are made one at a time.
    pub(super) journal_turn: AsyncMutex<()>,
    /// Wakes the changes that wait for an earlier change of the journal.
    pub(super) journal_followed: Notify,
    /// The broker groups that have missed changes, as this node last saw them while it led the first broker group.
    pub(super) behind: Mutex<Vec<String>>,
    /// The broker groups that have not answered since a restore, as this member last saw them while it led.
    pub(super) unmerged: Mutex<Vec<String>>,
}

pub(crate) struct Members {
    pub(crate) node: Arc<NodeParts>,
    /// By broker name.
    lasting: Mutex<BTreeMap<String, Arc<LastingParts>>>,
    queries: Arc<Semaphore>,
}

impl Members {
    pub(crate) fn new(node: NodeParts) -> Self {
        let lasting = Mutex::default();
        Self { node: Arc::new(node), lasting, queries: Arc::new(Semaphore::new(CONCURRENT_QUERIES_MAX)) }
    }

    /// Drops the parts of the broker groups that have left this node, unless a call still uses them.
    pub(crate) fn forget_departed(&self) {
        let members = self.node.members();
        self.lasting.lock().retain(|name, parts| {
            Arc::strong_count(parts) > 1 || members.iter().any(|member| member.broker_name() == name.as_str())
        });
    }

    /// Returns this node's member of a broker, if it has one that runs.
    pub(crate) fn running(&self, broker: &str) -> Option<LocalMember> {
        let members = self.node.members();
        let server = members.iter().find(|member| member.broker_name() == broker)?.server().ok()?;
        let lasting = self.lasting.lock().entry(broker.to_owned()).or_default().clone();
        Some(LocalMember {
            node: self.node.clone(),
            server,
            history: lasting.history.clone(),
            lasting,
            queries: self.queries.clone(),
        })
    }
}

/// A running member in this process.
#[derive(Clone)]
pub(crate) struct LocalMember {
    pub(super) node: Arc<NodeParts>,
    pub(crate) server: BrokerServer,
    pub(super) history: Arc<Mutex<History>>,
    pub(super) lasting: Arc<LastingParts>,
    queries: Arc<Semaphore>,
}

/// Decides which consumer groups a query is about: [`LocalMember::existing_group`] or [`LocalMember::awaited_group`].
pub(super) type GroupLookup = fn(&LocalMember, &str) -> Result<Arc<SubscriptionGroup>, Problem>;

impl LocalMember {
    pub(crate) fn name(&self) -> &str {
        &self.server.config().broker_name
    }

    pub(super) fn broker(&self) -> &Broker<impl Connection + use<>> {
        self.server.broker()
    }

    pub(super) fn state(&self) -> &State {
        self.server.state()
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.state().journal
    }

    pub(crate) fn status(&self) -> GroupStatus {
        self.broker().replica().group().status()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.broker().replica().is_serving_leader()
    }

    pub(super) fn leadership(&self) -> Result<Leadership, Problem> {
        Leadership::current(self.broker().replica()).map_err(|error| problem_of(error.into()))
    }

    /// Returns the time on the clock that stamps messages.
    pub(super) fn now_ms(&self) -> i64 {
        self.broker().replica().group().clock().now_ms()
    }

    /// Runs `query` on a thread that may block, and again after each load that it needs from the archive.
    pub(super) async fn on_thread<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Self) -> Result<T, Problem> + Clone + Send + 'static,
    ) -> Result<T, Problem> {
        let member = self.clone();
        let language = Language::current();
        let query = move || language.apply(|| query(&member));
        let threads = &self.node.world.threads;
        let run = |patience, query| on_thread_with_loads(threads, Some(&self.queries), patience, query);
        let first = query.clone();
        let mut outcome = run(ARCHIVE_WAIT, first).await;
        let is_unavailable = match &outcome {
            Ok(Some(Err(problem))) => problem.kind == ProblemKind::Unavailable,
            other => other.is_err(),
        };
        if is_unavailable && self.broker().replica().archive().is_expected() {
            outcome = run(NEEDED_ARCHIVE_WAIT, query).await;
        }
        let outcome = outcome.map_err(|error| ProblemKind::Unavailable.with(error))?;
        outcome.unwrap_or_else(|| {
            Err(ProblemKind::Failed
                .with("the query has failed because of an internal error: see the node's diagnostic log"))
        })
    }

    pub(super) fn existing_topic(&self, name: &str) -> Result<Arc<Topic>, Problem> {
        self.state().topics.get(name).ok_or_else(|| not_found("topic", name))
    }

    /// Returns the settings of a topic, or those that a light queue with this name counts as having.
    pub(super) fn existing_topic_or_light_queue(&self, name: &str) -> Result<ResolvedTopic, Problem> {
        let replica = self.broker().replica();
        if replica.has_light_queue(name) {
            return replica.topic_or_light_queue(name).map_err(problem_of);
        }
        self.existing_topic(name).map(ResolvedTopic::from)
    }

    /// The group of a device exists while it has offsets.
    pub(super) fn existing_group(&self, name: &str) -> Result<Arc<SubscriptionGroup>, Problem> {
        if self.broker().replica().is_device_group(name) && !self.state().offsets.of_group(name).is_empty() {
            return Ok(Arc::new(SubscriptionGroup::new(name)));
        }
        self.state().groups.get(name).ok_or_else(|| not_found("consumer group", name))
    }

    /// Returns a stand-in for a consumer group that is owed messages here, although it has read only on other broker groups.
    /// It may have been deleted there.
    pub(super) fn awaited_group(&self, name: &str) -> Result<Arc<SubscriptionGroup>, Problem> {
        let readers = self.state().awaited_readers.of_group(name);
        let is_awaited = readers.iter().any(|reader| reader.key().broadcaster.is_none())
            && !self.state().groups.has(name)
            && !self.broker().replica().is_device_group(name);
        is_awaited
            .then(|| Arc::new(SubscriptionGroup::new(name)))
            .ok_or_else(|| not_found("consumer group", name))
    }

    /// An offset message id names the member that stored the message, so no other broker mistakes it for one of its own.
    pub(super) fn record_with_offset_id(&self, id: &str) -> Option<LogSlice> {
        let OffsetMessageId { store_host, physical_offset } = OffsetMessageId::parse(id).ok()?;
        let slice = record_at(self.broker().replica(), physical_offset)?;
        let record = RecordView::parse(&slice).ok()?;
        (record.store_host() == store_host).then_some(slice)
    }
}

pub(super) fn not_found(kind: &str, name: &str) -> Problem {
    ProblemKind::NotFound.with(tr!("answer-resource-missing", kind = term(kind), name = quoted(name)))
}

/// Returns a test whether one of some texts contains `search`, in any case. Without a search, all texts pass.
pub(super) fn matcher(search: Option<&str>) -> impl Fn(&[&str]) -> bool + use<> {
    let search = search.map(str::to_lowercase);
    move |texts| {
        search.as_ref().is_none_or(|search| texts.iter().any(|text| text.to_lowercase().contains(search)))
    }
}

pub(super) fn problem_of(error: Error) -> Problem {
    match error {
        Error::Store(_) => ProblemKind::Failed.with(error),
        Error::MissingFeatureLevel(MissingFeatureLevel { cause: LowLevelCause::NotReported, .. }) => {
            ProblemKind::Unavailable.with(error)
        }
        Error::MissingFeatureLevel(_) | Error::ChangeRejected(_) => ProblemKind::Refused.with(error),
        Error::LimitReached(LimitReached::Log(_)) => ProblemKind::Unavailable.with(error),
        other => problem_by_reason(other),
    }
}

/// Classifies an error only by the reason under which the metrics count it. A change that the broker rejects is
/// then invalid, which is what scripts expect of changes to topics, of deletions and of request modes.
pub(super) fn problem_by_reason(error: Error) -> Problem {
    let detail = match error {
        // Clients get RocketMQ's text.
        Error::Metadata(MetadataError::NoQueues { .. }) => tr!("answer-no-queues"),
        _ => error.to_string(),
    };
    let kind = match Refusal::from(error).reason {
        RefusalReason::Unavailable | RefusalReason::Corrupt => ProblemKind::Unavailable,
        RefusalReason::OutcomeUnknown => ProblemKind::OutcomeUnknown,
        RefusalReason::DiskFull | RefusalReason::Busy | RefusalReason::NoPermission => ProblemKind::Refused,
        RefusalReason::NoTopic => ProblemKind::NotFound,
        RefusalReason::Invalid | RefusalReason::Unsupported | RefusalReason::Other => ProblemKind::Invalid,
    };
    kind.with(detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_feature_level_is_worth_a_retry_only_in_a_new_broker_group() {
        let kind = |cause| problem_of(MissingFeatureLevel { needed: 2, level: 1, cause }.into()).kind;
        assert_eq!(kind(LowLevelCause::NotReported), ProblemKind::Unavailable);
        assert_eq!(kind(LowLevelCause::UpgradeNotFinished), ProblemKind::Refused);
    }

    #[test]
    fn reached_limit_is_reported_without_the_mark_for_clients() {
        let limit = LimitReached::Topics(3);
        assert_eq!(problem_of(limit.clone().into()), ProblemKind::Refused.with(limit));
    }
}
