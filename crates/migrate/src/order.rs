//! Keeps orderly consumers from a topic's new queues until they have read its old ones.
//!
//! An orderly consumer reads only queues that it has locked. So the migration takes the locks of the new queues for every group,
//! and releases them when that group has no backlog on the old brokers. On RaftMQ, a lock of a parent also
//! holds back the consumers of its lite topics. Other consumers take no locks and notice nothing. RaftMQ
//! keeps these locks until they are released. RocketMQ keeps them for a minute, so they are renewed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raftmq_message::migration::LOCK_HOLDER;
use raftmq_remoting::body::MessageQueue;
use tokio::time::{Instant, sleep};

use crate::brokers::queues_of;
use crate::migration::{Migration, listed};

/// The holder of locks that are taken only to find out whether a consumer has them. They expire as usual.
const PROBE: &str = "raftmq-migration-probe";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A wait says what it waits for at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Topics, each with some consumer groups.
type Readers = BTreeMap<String, BTreeSet<String>>;

impl Migration<'_> {
    /// Takes the locks of the new queues for `readers`. Returns true if queues had to be hidden from consumers for that.
    pub(crate) async fn hold_back(&mut self, readers: &Readers) -> anyhow::Result<bool> {
        for (name, groups) in readers {
            let queue_count =
                |broker: String| Some((broker.clone(), self.topic_on(&broker, name)?.read_queue_nums));
            let queues = self.new_brokers_of(name).into_iter().filter_map(queue_count).collect();
            if let Some(topic) = self.record.topics.get_mut(name) {
                topic.held_groups.extend(groups.difference(&self.record.ignored_groups).cloned());
                topic.held_queues = queues;
            }
        }
        self.save()?;
        let mut contested = Readers::new();
        // A broker that takes the topic's sends already cannot wait.
        let can_wait = |name: &&String| {
            !self.new_brokers_of(name).iter().any(|broker| self.is_writable_on(broker, name))
        };
        for name in readers.keys().filter(can_wait).collect::<Vec<_>>() {
            for group in self.record.topics[name].held_groups.clone() {
                let (backlog, is_free) =
                    (self.new_backlog(name, &group).await?, self.lock_held(name, &group).await?);
                if backlog > 0 || !is_free {
                    // The group has older messages in these queues, or is reading them.
                    self.release(name, &group).await?;
                }
                if !is_free {
                    contested.entry(name.clone()).or_default().insert(group);
                }
            }
        }
        self.renewed_at = Some(Instant::now());
        let hides_queues = !contested.is_empty();
        self.take_from_consumers(contested).await?;
        self.save()?;
        Ok(hides_queues)
    }

    /// Takes locks that running consumers have: hides each topic's queues once these groups have read them, until they let go.
    async fn take_from_consumers(&mut self, mut contested: Readers) -> anyhow::Result<()> {
        let mut reported_at = None;
        while !contested.is_empty() {
            self.report(
                &mut reported_at,
                "waiting for orderly consumers to unlock the queues on the brokers that the \
                     consumers are moving to",
                &contested,
            )?;
            for (name, groups) in contested.clone() {
                let mut backlog = 0;
                for group in &groups {
                    backlog += self.new_backlog(&name, group).await?;
                }
                // A delayed message may arrive in a hidden queue.
                for broker in self.new_brokers_of(&name) {
                    let readable = self.record.topics[&name].before.permissions[&broker];
                    self.set_permission(&broker, &name, if backlog > 0 { readable } else { 0 }).await?;
                }
                if self.try_to_hold(&name, &groups, backlog == 0).await? {
                    contested.remove(&name);
                }
            }
            self.pause(POLL_INTERVAL).await?;
        }
        Ok(())
    }

    /// Locks the held queues for `groups` and returns true if that has succeeded. Leaves them to the consumers unless `may_hold`.
    async fn try_to_hold(
        &mut self,
        name: &str,
        groups: &BTreeSet<String>,
        may_hold: bool,
    ) -> anyhow::Result<bool> {
        let mut is_held = may_hold;
        for group in groups {
            if !may_hold {
                self.release(name, group).await?;
                continue;
            }
            if self.record.topics.get_mut(name).is_some_and(|topic| topic.held_groups.insert(group.clone())) {
                self.save()?;
            }
            is_held &= self.lock_held(name, group).await?;
        }
        Ok(is_held)
    }

    /// Releases each group's locks on switched topics once no producer can send to the old queues, and it has read them.
    pub(crate) async fn release_when_drained(&mut self) -> anyhow::Result<()> {
        let mut reported_at = None;
        loop {
            let mut waiting = self.held_readers();
            waiting.retain(|name, _| self.record.topics[name].switched_ms.is_some());
            if waiting.is_empty() {
                return Ok(());
            }
            self.report(
                &mut reported_at,
                "waiting for producers to move, and for consumer groups to read the old queues",
                &waiting,
            )?;
            let mut has_released = false;
            for (name, groups) in &waiting {
                // The time is read first: a backlog that is empty afterwards stays empty.
                let is_settled = self.record.topics[name].switched_ms.is_some_and(|ms| self.is_settled(ms));
                for group in groups {
                    let is_ignored = self.options.ignores_order || self.record.ignored_groups.contains(group);
                    if is_ignored || (is_settled && self.old_backlog(name, group).await? == 0) {
                        self.release(name, group).await?;
                        has_released = true;
                    }
                }
                self.renew_if_due().await?;
            }
            if has_released { self.save()? } else { self.pause(POLL_INTERVAL).await? }
        }
    }

    /// Releases all locks before the migration turns around. Orderly consumers that run read the old queues first, as those
    /// messages precede the ones in the new queues.
    pub(crate) async fn release_for_undo(&mut self) -> anyhow::Result<()> {
        for (name, groups) in self.held_readers() {
            for group in &groups {
                if self.record.topics[&name].switched_ms.is_none()
                    || !self.has_orderly_consumers(&name, group).await?
                {
                    self.release(&name, group).await?;
                }
            }
        }
        self.release_when_drained().await?;
        self.save()
    }

    pub(crate) async fn release_all(&mut self) -> anyhow::Result<()> {
        for (name, groups) in self.held_readers() {
            for group in &groups {
                self.release(&name, group).await?;
            }
        }
        Ok(())
    }

    /// Waits, and keeps the held locks meanwhile.
    pub(crate) async fn pause(&mut self, duration: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            self.renew_if_due().await?;
            sleep(POLL_INTERVAL.min(end.saturating_duration_since(Instant::now()))).await;
        }
        Ok(())
    }

    pub(crate) async fn renew_if_due(&mut self) -> anyhow::Result<()> {
        if self.renewed_at.is_some_and(|at| at.elapsed() < RENEWAL_INTERVAL) {
            return Ok(());
        }
        self.renewed_at = Some(Instant::now());
        for (name, groups) in self.held_readers() {
            // A broker that had the topic's sends before the migration was never locked.
            let topic = &self.record.topics[&name];
            if !topic.held_queues.keys().any(|broker| topic.before.is_writable_on(broker)) {
                for group in &groups {
                    self.lock_held(&name, group).await?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn held_readers(&self) -> Readers {
        let held = self.record.topics.iter().filter(|(_, topic)| !topic.held_groups.is_empty());
        held.map(|(name, topic)| (name.clone(), topic.held_groups.clone())).collect()
    }

    /// Locks the held queues of a topic for a group. Returns false if a consumer has one of them.
    async fn lock_held(&self, name: &str, group: &str) -> anyhow::Result<bool> {
        let mut has_all = true;
        for queues in self.record.topics[name].held(name) {
            has_all &= self.cluster.lock(LOCK_HOLDER, group, &queues).await?;
        }
        Ok(has_all)
    }

    async fn release(&mut self, name: &str, group: &str) -> anyhow::Result<()> {
        let Some(topic) = self.record.topics.get_mut(name) else { return Ok(()) };
        for queues in topic.held(name) {
            self.cluster.unlock(LOCK_HOLDER, group, &queues).await?;
        }
        topic.held_groups.remove(group);
        Ok(())
    }

    /// Returns true if a consumer of the group has locked one of the topic's old queues.
    async fn has_orderly_consumers(&self, name: &str, group: &str) -> anyhow::Result<bool> {
        for (broker, config) in self.old_copies(name) {
            let queues: Vec<MessageQueue> = queues_of(name, broker, config.read_queue_nums);
            let is_free = self.cluster.lock(PROBE, group, &queues).await?;
            self.cluster.unlock(PROBE, group, &queues).await?;
            if !is_free {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn old_backlog(&self, name: &str, group: &str) -> anyhow::Result<u64> {
        let mut backlog = 0;
        // An old broker that keeps taking the topic's sends is never empty.
        for (broker, _) in self
            .old_copies(name)
            .into_iter()
            .filter(|(broker, _)| !self.record.topics[name].after.is_writable_on(broker))
        {
            backlog += self.readable_backlog(broker, group, name).await?;
        }
        Ok(backlog)
    }

    async fn new_backlog(&self, name: &str, group: &str) -> anyhow::Result<u64> {
        let mut backlog = 0;
        for broker in self.new_brokers_of(name) {
            backlog += self.readable_backlog(&broker, group, name).await?;
        }
        Ok(backlog)
    }

    /// Returns a group's backlog in the queues that routes offer to consumers.
    async fn readable_backlog(&self, broker: &str, group: &str, name: &str) -> anyhow::Result<u64> {
        if self.has_lite_backlog(broker, group, name).await? {
            return self.lite_backlog(broker, group, name).await;
        }
        let count = self.topic_on(broker, name).map_or(0, |config| config.read_queue_nums);
        let mut ends = self.cluster.ends(broker, name, count).await?;
        ends.retain(|id, _| *id < count);
        Ok(self.cluster.backlogs(broker, group, name, &ends).await?.values().sum())
    }

    fn report(
        &self,
        reported_at: &mut Option<Instant>,
        activity: &str,
        readers: &Readers,
    ) -> anyhow::Result<()> {
        if reported_at.is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
            return Ok(());
        }
        *reported_at = Some(Instant::now());
        let pairs: Vec<_> = readers
            .iter()
            .flat_map(|(name, groups)| groups.iter().map(move |group| format!("{group} in {name}")))
            .collect();
        self.say(format!(
            "{activity}: {}; --ignore-group names a consumer group that is out of use",
            listed(&pairs)
        ))
    }
}
