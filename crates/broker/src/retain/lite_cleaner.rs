//! The leader's task that removes lite topics which are idle or have no messages left, and the subscriptions
//! of clients that are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftmq_raft::{Change, Purpose};
use raftmq_store::{NO_PARENT, StoreError};
use tokio::time::Instant;

use crate::consume::lite::LiteService;
use crate::consume::owed::{ChildBacklog, is_owed};
use crate::consume::pop::MembersOf;
use crate::counters::tasks::{Task, TaskStep};
use crate::error::Error;
use crate::leader::{CopyLock, Entry, LeaderTask, Leadership};
use crate::limits::CHILDREN_PER_COMMAND_MAX;
use crate::queue::child_reader::ChildReader;
use crate::replica::Replica;
use crate::retain::claims::{BacklogClaim, Claim, Rules, Stored, decide};
use crate::retain::retention::{Retention, UnconsumedLoss};
use crate::state::{LiteSubscriptionCommand, LiteSubscriptions, Removal, Removals, SubscriptionGroup};

const SCAN_INTERVAL: Duration = Duration::from_secs(30);
/// A client that is absent for this long loses its subscriptions, as in RocketMQ.
const ABSENCE_MAX: Duration = Duration::from_secs(180);
/// Resets and copies of messages wait while this many children are looked at.
const CHILDREN_PER_STEP_MAX: usize = 32 * 1024;

/// Decides which children of a parent expire.
#[derive(Clone)]
struct ExpiryRule {
    parent: Arc<str>,
    groups: Vec<Arc<SubscriptionGroup>>,
    rules: Rules,
    /// A child stays for this time after its last message.
    idle_time: Duration,
}

#[derive(Default)]
struct Expired {
    ends: Vec<(u32, u64)>,
    /// By group, the number of unconsumed messages and the name of one child with some.
    /// Children that no bound group has begun or subscribes to are under an empty name.
    losses: BTreeMap<String, (u64, String)>,
    /// The queue id at which the scan goes on.
    next: Option<u32>,
}

impl Expired {
    fn add_loss(&mut self, group: &str, messages: u64, child: &str) {
        self.losses.entry(group.to_owned()).or_insert_with(|| (0, child.to_owned())).0 += messages;
    }
}

impl ExpiryRule {
    fn scan(&self, replica: &Replica, from: u32) -> Result<Expired, StoreError> {
        let children = replica.store().children();
        let mut expired = Expired::default();
        for (count, child) in children.of_parent(&self.parent, from).enumerate() {
            if count == CHILDREN_PER_STEP_MAX || expired.ends.len() == CHILDREN_PER_COMMAND_MAX {
                expired.next = Some(child.queue_id);
                break;
            }
            let last_ms = match ChildReader::new(replica, child.clone()).last_store_ms() {
                // The child stays while the archive cannot tell whether it has messages.
                Err(StoreError::Archive(_)) => continue,
                other => other?,
            };
            let stored = Stored::LiteTopic { last_ms };
            if !decide(&stored, &self.rules, &[Claim::OwnTime(self.idle_time)]).goes() {
                continue;
            }
            let mut lags = Vec::new();
            let bound = self.groups.iter().filter_map(|group| group.lite());
            let owed: Vec<_> = bound.filter(|lite| is_owed(replica, *lite, &child)).collect();
            if owed.is_empty() && !self.groups.is_empty() {
                // This includes the messages that retention has deleted, as no group has counted them.
                expired.add_loss("", child.offsets().end, &child.name);
            }
            for group in owed {
                let lag = ChildBacklog::new(replica, group, child.clone())?.lag();
                lags.extend((lag > 0).then_some((group.name, lag)));
            }
            let backlogs = lags.iter().map(|(group, _)| {
                let topic = self.parent.to_string();
                Claim::Backlog(BacklogClaim { group: (*group).to_owned(), topic, from: 0 })
            });
            let claims: Vec<_> = backlogs.chain([Claim::OwnTime(self.idle_time)]).collect();
            if decide(&stored, &self.rules, &claims).goes() {
                expired.ends.push((child.queue_id, child.offsets().end));
                for (group, lag) in lags {
                    expired.add_loss(group, lag, &child.name);
                }
            }
        }
        Ok(expired)
    }
}

/// The leader's task that removes lite topics and subscriptions.
pub(crate) struct LiteCleaner<'a> {
    pub(crate) service: &'a LiteService,
    pub(crate) retention: &'a Retention,
    pub(crate) members_of: MembersOf<'a>,
}

impl LeaderTask for LiteCleaner<'_> {
    async fn lead(&self, mut leadership: Leadership) {
        let Self { service, retention, members_of } = *self;
        // An absence counts only from the beginning of this term.
        service.absent_since.lock().clear();
        loop {
            leadership.next_tick(SCAN_INTERVAL).await;
            let step = service.replica.tasks().begin(Task::LiteTopics);
            let mut outcome = service.remove_absent_subscribers(&leadership, members_of, &step).await;
            for (parent, _) in service.replica.store().children().parents() {
                if *parent != *NO_PARENT {
                    outcome = outcome
                        .and(Box::pin(service.expire(&mut leadership, parent, retention, &step)).await);
                }
            }
            outcome.unwrap_or_else(|error| step.fail(error));
        }
    }
}

impl LiteService {
    async fn remove_absent_subscribers(
        &self,
        leadership: &Leadership,
        members_of: MembersOf<'_>,
        step: &TaskStep<'_>,
    ) -> Result<(), Error> {
        let subscribers = self.replica.state().lite_subscriptions.subscribers();
        let absent = {
            let mut absent_since = self.absent_since.lock();
            let earlier = std::mem::take(&mut *absent_since);
            for of_group in subscribers.chunk_by(|one, other| one.group == other.group) {
                let members = BTreeSet::from_iter(members_of(&of_group[0].group));
                for subscriber in
                    of_group.iter().filter(|subscriber| !members.contains(&subscriber.client_id))
                {
                    absent_since.insert(
                        subscriber.clone(),
                        earlier.get(subscriber).copied().unwrap_or_else(Instant::now),
                    );
                }
            }
            absent_since.keys().cloned().collect::<Vec<_>>()
        };
        for subscriber in absent {
            if self.absent_since.lock().get(&subscriber).is_some_and(|since| since.elapsed() >= ABSENCE_MAX) {
                let remove = LiteSubscriptionCommand::RemoveAll((*subscriber).clone());
                leadership
                    .write(Entry::command::<LiteSubscriptions>(Purpose::Consumption, &remove)?)
                    .in_time()
                    .await?;
                step.advance();
            }
        }
        Ok(())
    }

    /// Returns `None` while the broker group's time is unknown.
    fn rule_for(&self, parent: &Arc<str>) -> Option<ExpiryRule> {
        let state = self.replica.state();
        let rules = Rules::now(&self.replica, self.dynamic_config.current().retention.clone())?;
        let idle_time = state.topics.get(parent).and_then(|topic| topic.child_expiration());
        let mut groups = state.groups.all();
        groups.retain(|group| group.lite().is_some_and(|lite| *lite.parent == **parent));
        Some(ExpiryRule {
            parent: parent.clone(),
            groups,
            rules,
            idle_time: idle_time.unwrap_or(Duration::MAX),
        })
    }

    async fn expire(
        &self,
        leadership: &mut Leadership,
        parent: Arc<str>,
        retention: &Retention,
        step: &TaskStep<'_>,
    ) -> Result<(), Error> {
        let mut next = Some(0);
        while let Some(from) = next {
            if let Some(rule) = self.rule_for(&parent) {
                self.load_archived(move |replica| rule.scan(replica, from)).await;
            }
            let mut lock = leadership.lock_copies().await;
            let Some(rule) = self.rule_for(&parent) else { break };
            let expired = self.read(move |replica| rule.scan(replica, from)).await?;
            // This comes first, as the removal may be committed although this member gets no outcome.
            for (group, (messages, example)) in &expired.losses {
                tracing::warn!(group, topic = &*parent, messages, example, "unconsumed lite topics expire");
            }
            if !expired.ends.is_empty() {
                let removal = Removal::LiteTopics { parent: parent.to_string(), ends: expired.ends };
                remove_children(&mut lock, Change::new::<Removals>(&removal)?).await?;
            }
            let loss = |(group, (messages, _))| UnconsumedLoss { group, topic: parent.to_string(), messages };
            retention.add_losses(expired.losses.into_iter().map(loss).collect());
            next = expired.next;
            step.advance();
        }
        Ok(())
    }
}

/// *Invariant 15* of ARCHITECTURE.md: no round of pops runs until the tables and the view both lack these children.
pub(crate) async fn remove_children(copy_lock: &mut CopyLock<'_>, removal: Change) -> Result<(), Error> {
    let lock = copy_lock.lock_leases().await;
    let outcome = lock.write(Entry::Change(Purpose::Consumption, removal)).await;
    lock.wait_until_dispatched().await;
    outcome.stored().map(drop)
}

#[cfg(test)]
mod tests {
    use raftmq_message::properties::{from_pairs, names};
    use raftmq_message::record::sys_flag;

    use super::*;
    use crate::metadata::dynamic_config::RetentionSettings;
    use crate::state::lite_attributes::{BIND_TOPIC, WILDCARD};
    use crate::tests::{record_with_flags, start_single_member};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn child_that_no_group_has_begun_is_a_loss_without_a_group() {
        let dir = tempfile::tempdir().unwrap();
        let replica = start_single_member(dir.path()).await;
        let record = record_with_flags(sys_flag::IN_LITE_TOPIC, &from_pairs([(names::LITE_TOPIC, "a")]));
        replica.store_messages(record.repeat(2).as_slice().into(), 2).await.unwrap();
        while !replica.wait_until_visible().await {}
        let mut group = SubscriptionGroup::new("g");
        for (attribute, loser) in [(BIND_TOPIC, ""), (WILDCARD, "g")] {
            group.attributes.insert(attribute.into(), "t".into());
            let rule = ExpiryRule {
                parent: "t".into(),
                groups: vec![Arc::new(group.clone())],
                rules: Rules::now(&replica, RetentionSettings::default()).unwrap(),
                idle_time: Duration::ZERO,
            };
            let losses = rule.scan(&replica, 0).unwrap().losses;
            assert_eq!(losses, BTreeMap::from([(loser.to_owned(), (2, "a".to_owned()))]));
        }
        replica.group().shutdown().await;
    }
}
