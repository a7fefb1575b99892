//! Accounts for every queue of the old brokers. Whatever cannot be counted is unknown, and never zero.
//!
//! A broker stores a message in its next place before it gives up the last one. So the count reads the ends
//! of the topics, then the backlogs, then the pending messages, and then checks that no topic has grown.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use raftmq_message::RecordView;
use raftmq_message::topic::{group_of_retry_topic, validate_topic};
use raftmq_remoting::body::{MessageQueue, TopicOffset};
use serde::Serialize;

use crate::brokers::{READ, WRITE};
use crate::findings::Findings;
use crate::ledger::Fingerprint;
use crate::migration::{Migration, listed};
use crate::pending::{LISTED_MESSAGES_MAX, ListedMessage, MessageList, Pending};
use crate::profile::is_parent;
use crate::queues::{Ends, PULL_MESSAGES, length, queue};
use crate::topic_kind::TopicKind;

/// The messages that the old brokers still have.
pub(crate) struct Account {
    pub(crate) findings: Findings,
    /// The counts of each old broker, by its name.
    pub(crate) counts: BTreeMap<String, Counts>,
    /// The delayed messages and dead letters that can be carried over, and are not yet.
    pub(crate) to_carry: MessageList,
    /// The next time at which an old broker delivers a message that was carried over.
    pub(crate) first_duplicate_ms: Option<i64>,
    /// The topics with messages that nobody waits for, and that exist on the old brokers only.
    pub(crate) left_behind: BTreeSet<String>,
    /// The groups that are not known to read any topic.
    idle_groups: BTreeSet<String>,
    /// The topics of applications without a reader, each with the sentence that says so.
    unread: Vec<(String, String)>,
}

/// The messages of one broker. A count is `None` if it is unknown.
#[derive(Default, Serialize)]
pub(crate) struct Counts {
    backlog: Option<u64>,
    retries: Option<u64>,
    delayed: Option<u64>,
    half_messages: Option<u64>,
    popped: Option<u64>,
}

/// Writes a count that may be unknown.
fn figure(count: Option<u64>) -> String {
    count.map_or_else(|| "unknown".to_owned(), |count| count.to_string())
}

impl Migration<'_> {
    pub(crate) async fn account(&mut self) -> anyhow::Result<Account> {
        self.survey().await?;
        let mut account = Account {
            findings: Findings::new(&self.options.waived),
            counts: BTreeMap::new(),
            to_carry: MessageList::new(),
            first_duplicate_ms: None,
            left_behind: BTreeSet::new(),
            idle_groups: BTreeSet::new(),
            unread: Vec::new(),
        };
        // A group that an earlier command has ignored counts again when it runs.
        for group in &self.record.ignored_groups - &self.options.ignored_groups {
            for broker in &self.record.from {
                if self.cluster.message_model(broker, &group).await?.is_some() {
                    self.record.ignored_groups.remove(&group);
                }
            }
        }
        self.check_switches(&mut account.findings);
        for broker in self.record.to.iter().filter(|_| !self.record.is_undone) {
            let new = self.cluster.profile(broker).await?;
            if new.number("brokerPermission").is_some_and(|bits| !bits as i32 & (READ | WRITE) != 0) {
                account.findings.wait(format!("{broker} refuses clients; set its brokerPermission to 6"));
            }
            new.full_disk().into_iter().for_each(|text| account.findings.wait(text));
        }
        for broker in self.record.from.iter().filter(|_| !self.record.is_undone) {
            account.idle_groups.extend(self.cluster.groups(broker).await?.into_keys());
        }
        for broker in self.record.from.clone() {
            Box::pin(self.count_broker(&broker, &mut account)).await?;
        }
        let idle = listed(account.idle_groups.difference(&self.record.ignored_groups));
        if !idle.is_empty() {
            account.findings.note(format!(
                "consumer groups without consumers or offsets, which may read any topic: {idle}"
            ));
        }
        for (topic, text) in &account.unread {
            if idle.is_empty() {
                account.findings.note(text);
            } else {
                account
                    .findings
                    .unknown(topic, format!("{text}; check that these messages are not for {idle}"));
            }
        }
        Ok(account)
    }

    fn check_switches(&self, findings: &mut Findings) {
        let mut topics = self.application_topics();
        if self.record.is_undone {
            topics.retain(|name| self.record.topics.contains_key(name));
        }
        let open: Vec<_> = topics.iter().filter(|name| !self.is_switched(name)).collect();
        findings.summarize(format!(
            "from {} to {}: {} of {} topics are switched",
            listed(&self.record.from),
            listed(&self.record.to),
            topics.len() - open.len(),
            topics.len()
        ));
        let command = if self.record.is_undone { "raftmq migrate undo" } else { "raftmq migrate start" };
        if !open.is_empty() {
            findings.wait(format!("topics are not switched: {}; run `{command}`", listed(open)));
        }
        let recent = self.record.topics.iter();
        let recent = recent.filter(|(_, topic)| topic.switched_ms.is_some_and(|ms| !self.is_settled(ms)));
        let recent = listed(recent.map(|(name, _)| name));
        if !recent.is_empty() {
            findings.wait(format!("topics were switched {}: {recent}", self.recently()));
        }
        for (name, groups) in self.held_readers() {
            findings.wait(format!(
                "orderly consumers of {} are held back in {name}; run `{command}` to release these \
                     consumers",
                listed(&groups)
            ));
        }
    }

    fn recently(&self) -> String {
        format!("in the last {} s", self.options.route_time.as_secs())
    }

    async fn count_broker(&mut self, broker: &str, account: &mut Account) -> anyhow::Result<()> {
        let groups: BTreeSet<_> = self.cluster.groups(broker).await?.into_keys().collect();
        let committed = self.cluster.committed_queues(broker).await;
        let before = self.topic_ends(broker, &committed, &mut account.findings).await?;
        let mut backlog = Some(0);
        let mut retries = Some(0);
        for (name, ends) in &before {
            let mut count = None;
            if let Some(ends) = ends {
                let counted = self.count_topic(broker, name, ends, &groups, account).await;
                count = account.findings.counted(name, counted)?.flatten();
            }
            account.left_behind.extend(count.is_none().then(|| name.clone()));
            let sum = if self.kind_of(name) == TopicKind::Retries { &mut retries } else { &mut backlog };
            *sum = sum.zip(count).map(|(sum, count)| sum + count);
        }
        let pending = self.pending(broker, &mut account.findings).await?;
        let pending = self.count_pending(broker, pending, &before, account);
        let findings = &mut account.findings;
        findings.summarize(format!(
            "{broker} has: backlog {}, retries {}, delayed {}, half messages {}, popped {}",
            figure(backlog),
            figure(retries),
            figure(pending.delayed),
            figure(pending.half_messages),
            figure(pending.popped)
        ));
        account.counts.insert(broker.to_owned(), Counts { backlog, retries, ..pending });

        let old = self.cluster.profile(broker).await?;
        for (name, text) in old.blind_spots() {
            findings.unknown(name, text);
        }
        const UNDISPATCHED: &str = "dispatchBehindBytes";
        if !old.is_raftmq() && !old.counter(UNDISPATCHED).is_ok_and(|bytes| bytes == 0) {
            let text = format!(
                "{broker} has messages that are not in a queue yet; if this does not change, read the \
                 log of that broker"
            );
            findings.unknown(UNDISPATCHED, text);
        }
        self.topics.insert(broker.to_owned(), self.cluster.topics(broker).await?);
        let total = |ends: &Option<Ends>| -> u64 {
            ends.iter().flatten().map(|(_, ends)| length(0..ends.max_offset)).sum()
        };
        for (name, ends) in self.topic_ends(broker, &committed, findings).await? {
            let can_grow = matches!(self.kind_of(&name), TopicKind::Traces | TopicKind::Unknown);
            if !can_grow && total(&ends) > before.get(&name).map_or(0, total) {
                findings
                    .wait_for_delayed(format!("{name} on {broker} has stored a message during this count"));
            }
        }
        Ok(())
    }

    /// Returns the ends of all topics with messages for clients, or `None` where they are unknown.
    async fn topic_ends(
        &self,
        broker: &str,
        committed: &BTreeMap<String, i32>,
        findings: &mut Findings,
    ) -> anyhow::Result<BTreeMap<String, Option<Ends>>> {
        let mut all = BTreeMap::new();
        for (name, config) in &self.topics[broker] {
            let kind = self.kind_of(name);
            let count = config.read_queue_nums.max(config.write_queue_nums);
            let count = committed.get(name).map_or(count, |committed| count.max(*committed));
            // A broker that the migration has turned away from goes on with its own topics.
            let topic = self.record.topics.get(name);
            let stays = topic.map_or(self.record.is_undone, |topic| topic.after.is_writable_on(broker));
            let ends = match kind {
                TopicKind::Pending | TopicKind::Bookkeeping => continue,
                _ if stays && !matches!(kind, TopicKind::Retries | TopicKind::DeadLetters) => continue,
                TopicKind::Application | TopicKind::Retries => {
                    self.cluster.all_ends(broker, name, count).await
                }
                _ => self.cluster.ends(broker, name, count).await,
            };
            let trimmed = async {
                let mut ends = ends?;
                let gets_deliveries = matches!(kind, TopicKind::Application | TopicKind::Retries);
                if gets_deliveries && config.perm & READ != 0 && !self.ledger.carried.is_empty() {
                    for (id, ends) in ends.range_mut(..config.read_queue_nums) {
                        self.trim_carried(&queue(broker, name, *id), ends).await?;
                    }
                }
                Ok(ends)
            };
            all.insert(name.clone(), findings.counted(name, trimmed.await)?);
        }
        Ok(all)
    }

    /// Moves a queue's end back over the deliveries of messages that were carried over. A broker on which
    /// timers become due all the time would otherwise never be empty.
    async fn trim_carried(&self, queue: &MessageQueue, ends: &mut TopicOffset) -> anyhow::Result<()> {
        ends.last_update_timestamp = 0;
        while ends.max_offset > ends.min_offset {
            let start = ends.min_offset.max(ends.max_offset - PULL_MESSAGES);
            let offsets = start..std::mem::replace(&mut ends.max_offset, start);
            let visit = |record: &RecordView<'_>| {
                if !self.ledger.carried.contains(&Fingerprint::of(&queue.broker_name, record)) {
                    ends.max_offset = record.queue_offset().saturating_add(1);
                    ends.last_update_timestamp = record.store_timestamp_ms();
                }
                Ok(())
            };
            self.cluster.scan(queue, offsets, visit).await?;
            if ends.max_offset > start {
                break;
            }
        }
        Ok(())
    }

    /// Returns the sum of a topic's backlogs, if it is known. `groups` are all groups of the broker.
    async fn count_topic(
        &self,
        broker: &str,
        name: &str,
        ends: &Ends,
        groups: &BTreeSet<String>,
        account: &mut Account,
    ) -> anyhow::Result<Option<u64>> {
        let kind = self.kind_of(name);
        if ends.is_empty() && kind != TopicKind::Application {
            return Ok(Some(0));
        }
        let is_busy = matches!(kind, TopicKind::Application | TopicKind::Retries)
            && ends.values().any(|ends| !self.is_settled(ends.last_update_timestamp));
        if is_busy {
            let text = format!("{name} on {broker} has stored a message {}", self.recently());
            account.findings.wait_for_delayed(text);
        }
        let mut readers = match kind {
            TopicKind::Traces | TopicKind::Unknown => BTreeSet::new(),
            TopicKind::Retries => self.retry_owners(broker, name, groups).await?,
            TopicKind::DeadLetters => {
                &self.cluster.subscribers(broker, name).await? - &self.record.ignored_groups
            }
            _ => self.cluster.subscribers(broker, name).await?,
        };
        let mut in_lite_topics = Some(0);
        let has_messages = ends.values().any(|ends| ends.min_offset < ends.max_offset);
        if has_messages && self.topic_on(broker, name).is_some_and(is_parent) {
            let bound = self.bound_groups(broker, name).await?;
            in_lite_topics =
                Box::pin(self.count_lite_topics(broker, name, &bound, &mut account.findings)).await?;
            readers.retain(|group| !bound.contains(group));
            account.idle_groups.retain(|group| !bound.contains(group));
            account.left_behind.insert(name.to_owned());
        } else if readers.is_empty() {
            self.count_unread(broker, name, ends, account).await?;
        }
        let readable = self.topic_on(broker, name).filter(|config| config.perm & READ != 0);
        let readable = readable.map_or(0, |config| config.read_queue_nums);
        let mut sum = 0;
        for group in readers {
            account.idle_groups.remove(&group);
            let findings = &mut account.findings;
            let mut backlogs = self.cluster.backlogs(broker, &group, name, ends).await?;
            backlogs.retain(|_, backlog| *backlog > 0);
            let Some(last) = backlogs.keys().next_back() else { continue };
            let backlog: u64 = backlogs.values().sum();
            let text = format!("{group} has a backlog of {backlog} in {name} on {broker}");
            if self.record.ignored_groups.contains(&group) {
                findings.note(text + ", which is ignored");
                account.left_behind.insert(name.to_owned());
                continue;
            } else if self.cluster.is_broadcasting(broker, &group).await? {
                let text = format!(
                    "{group} broadcasts, so {broker} has no offsets for it; check that its consumers have \
                     read everything"
                );
                findings.unknown(&group, text);
                continue;
            } else if *last >= readable {
                findings.wait(format!(
                    "{text}, and cannot read queue {last}; give the topic {} read queues and the \
                         permission 4 (read-only) on that broker, or add --ignore-group {group}",
                    last + 1
                ));
            } else if is_busy {
                findings.wait_for_delayed(text);
            } else {
                findings.wait(format!(
                    "{text}; if this consumer group is no longer used, add --ignore-group {group}"
                ));
            }
            sum += backlog;
        }
        Ok(in_lite_topics.map(|lite| lite + sum))
    }

    /// Returns the groups that get the messages of a retry topic: those with an offset there, or else those
    /// that its name can stand for. The retries of pops have the names of a group and a topic.
    async fn retry_owners(
        &self,
        broker: &str,
        name: &str,
        groups: &BTreeSet<String>,
    ) -> anyhow::Result<BTreeSet<String>> {
        let named = group_of_retry_topic(name).unwrap_or_default();
        let mut owners = self.cluster.subscribers(broker, name).await?;
        // A spare name shortens a long group.
        owners.retain(|group| named.starts_with(&format!("{group:.100}")));
        if owners.is_empty() {
            let splits = named.match_indices(['_', '+']).map(|(at, _)| at);
            let splits = splits.filter(|at| self.topic_on(broker, &named[at + 1..]).is_some());
            owners.extend(splits.chain([named.len()]).filter_map(|at| groups.get(&named[..at])).cloned());
        }
        Ok(owners)
    }

    /// Accounts for a topic without readers.
    async fn count_unread(
        &self,
        broker: &str,
        name: &str,
        ends: &Ends,
        account: &mut Account,
    ) -> anyhow::Result<()> {
        let stored: u64 = ends.values().map(|ends| length(ends.min_offset..ends.max_offset)).sum();
        let has = format!("{name} on {broker} has {stored}");
        let findings = &mut account.findings;
        let is_ignored = |group: &str| self.record.ignored_groups.contains(group);
        match self.kind_of(name) {
            _ if stored == 0 => return Ok(()),
            TopicKind::DeadLetters => {
                let is_listed = self.lists_messages() && validate_topic(name).is_ok();
                let left = if is_listed {
                    let left = self.list_dead_letters(broker, name, ends, account).await;
                    left.with_context(|| format!("cannot read its {stored} dead letters"))?
                } else {
                    stored
                };
                if left == 0 {
                    return Ok(());
                }
                let text =
                    format!("{name} on {broker} has {left} dead letters, which only `finish --carry` copies");
                account.findings.note(text);
            }
            TopicKind::DiscardedTransactions => findings.unknown(
                name,
                format!(
                    "{has} transactions that were given up; if your application has committed any of \
                     them, send their messages again"
                ),
            ),
            TopicKind::Retries if group_of_retry_topic(name).is_some_and(is_ignored) => {
                findings.note(format!("{has} retries, which are ignored"));
            }
            TopicKind::Retries | TopicKind::Unknown => {
                findings.unknown(
                    name,
                    format!("{has} messages that may be pending; check that nobody waits for them"),
                );
            }
            TopicKind::Application => {
                let text = format!(
                    "no consumer group has offsets in {name}, so its messages stay on {broker}: {stored}"
                );
                account.unread.push((name.to_owned(), text));
            }
            _ => findings.note(format!("{has} messages, which stay on that broker")),
        }
        account.left_behind.insert(name.to_owned());
        Ok(())
    }

    /// Lists the dead letters that are not carried over yet, and returns their number.
    async fn list_dead_letters(
        &self,
        broker: &str,
        name: &str,
        ends: &Ends,
        account: &mut Account,
    ) -> anyhow::Result<u64> {
        let is_readable = self.topic_on(broker, name).is_some_and(|config| config.perm & READ != 0);
        ensure!(is_readable, "the topic needs the permission 6 (read and write) on {broker}");
        let mut count = 0;
        for (id, ends) in ends {
            let queue = queue(broker, name, *id);
            let letters = account.to_carry.entry(queue.clone()).or_default();
            let list = |record: &RecordView<'_>| {
                ensure!(
                    letters.len() < LISTED_MESSAGES_MAX,
                    "a queue has more than {LISTED_MESSAGES_MAX} messages"
                );
                let offset = record.queue_offset();
                let fingerprint = Fingerprint::of(broker, record).numbered(offset.cast_unsigned());
                if !self.ledger.carried.contains(&fingerprint) {
                    letters.push(ListedMessage { offset, fingerprint, due_ms: None });
                    count += 1;
                }
                Ok(())
            };
            self.cluster.scan(&queue, ends.min_offset..ends.max_offset, list).await?;
        }
        Ok(count)
    }

    /// Accounts for the messages outside the topics, and returns their counts.
    fn count_pending(
        &self,
        broker: &str,
        pending: Pending,
        ends: &BTreeMap<String, Option<Ends>>,
        account: &mut Account,
    ) -> Counts {
        let findings = &mut account.findings;
        let mut delayed = pending.unlisted;
        let mut copied = 0;
        let mut last_due_ms = None;
        for (queue, messages) in pending.delayed {
            let (carried, others): (Vec<_>, Vec<_>) =
                messages.into_iter().partition(|message| self.ledger.carried.contains(&message.fingerprint));
            let due_times = carried.iter().filter_map(|message| message.due_ms);
            account.first_duplicate_ms = due_times.chain(account.first_duplicate_ms).min();
            last_due_ms = others.iter().filter_map(|message| message.due_ms).chain(last_due_ms).max();
            copied += carried.len();
            delayed += others.len() as u64;
            account.to_carry.insert(queue, others);
        }
        if let Some(due_ms) = account.first_duplicate_ms.filter(|_| copied > 0) {
            findings.note(format!(
                "{copied} delayed messages of {broker} are carried over; each arrives twice if \
                     {broker} still runs when the message is due. The next message is due in {} s",
                self.seconds_until(due_ms)
            ));
        }
        for (topic, count) in &pending.for_deleted_topics {
            let text = format!("{broker} has {count} delayed messages for the deleted topic {topic}");
            findings.unknown(topic, text + "; check that nobody needs them");
        }
        let not_due = format!("{broker} has delayed messages or retries that are not due");
        if self.record.is_undone && delayed > 0 {
            findings
                .unknown("delayed", not_due + "; check that these messages are for that broker's own topics");
        } else if pending.is_of_raftmq && !self.lists_messages() && delayed > 0 {
            findings.wait_for_delayed(
                not_due + "; `raftmq delay list` shows them, and `finish --carry` copies them",
            );
        } else if pending.is_of_raftmq && pending.unlisted > 0 {
            findings.wait(format!(
                "{broker} has {} delayed messages that cannot be carried over. They are unreadable or too \
                 large, or the broker runs RaftMQ 0.3.0 or earlier; `raftmq delay list` shows them",
                pending.unlisted
            ));
        } else if self.lists_messages() && pending.unlisted > 0 {
            findings.wait(format!(
                "{broker} has {} delayed messages that cannot be carried over, because they are \
                     unreadable or too large, or have a delay level above 18",
                pending.unlisted
            ));
        } else if delayed > 0 {
            let last =
                last_due_ms.map(|ms| format!(", and the last one is due in {} s", self.seconds_until(ms)));
            let last = last.unwrap_or_default();
            findings.wait_for_delayed(format!("{not_due}{last}; `finish --carry` copies them"));
        }
        if pending.last_sent_ms.is_some_and(|ms| !self.is_settled(ms)) {
            findings.wait(format!("{broker} was sent a delayed message {}", self.recently()));
        }
        if pending.half.is_some_and(|half| half > 0) {
            findings.wait(format!("{broker} has transactions that are not decided or not checked"));
        }
        let mut in_flight = BTreeMap::<_, u64>::new();
        for (pop, offset) in pending.pops.in_flight() {
            let ends = ends.get(&pop.topic).and_then(|ends| ends.as_ref()?.get(&pop.queue_id));
            // A message behind the end was carried over, or has made its topic grow.
            if ends.is_none_or(|ends| *offset < ends.max_offset) {
                let is_recent = ends.is_some_and(|ends| !self.is_settled(ends.last_update_timestamp));
                *in_flight.entry((&pop.group, &pop.topic)).or_default() += 1;
                findings.prevents_carrying |= !is_recent && !self.record.ignored_groups.contains(&pop.group);
            }
        }
        for ((group, topic), count) in &in_flight {
            let text = format!("{group} has not acknowledged {count} popped messages of {topic} on {broker}");
            if self.record.ignored_groups.contains(*group) {
                findings.note(text + ", which are ignored");
            } else {
                findings.wait_for_delayed(text);
            }
        }
        Counts {
            delayed: pending.knows_delayed.then_some(delayed),
            half_messages: pending.half,
            popped: pending.knows_pops.then(|| in_flight.values().sum()),
            ..Counts::default()
        }
    }
}
