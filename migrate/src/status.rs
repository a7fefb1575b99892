//! Counts what the old brokers still have: topics that take sends, backlogs, retries, delayed messages and open transactions.

use raftmq_message::migration::OPEN_TRANSACTIONS_KEY;
use raftmq_message::topic::{DLQ_PREFIX, RETRY_PREFIX, TRANS_HALF_TOPIC};

use crate::brokers::{Table, queues_of};
use crate::migration::{Migration, listed};

/// The group under which RocketMQ records how far it has checked half messages.
const TRANSACTION_CHECKER: &str = "CID_RMQ_SYS_TRANS";

/// Messages that are not in a topic yet.
#[derive(Clone, Copy, Default)]
struct Pending {
    /// Those with a delay level, which include retries.
    by_level: u64,
    by_time: u64,
    half: u64,
}

/// The messages that one old broker still has.
#[derive(Default)]
struct Remains {
    backlog: u64,
    retries: u64,
    /// The reasons why the migration cannot end.
    obstacles: Vec<String>,
    /// Messages that stay behind, and that nobody waits for.
    notes: Vec<String>,
}

impl Migration<'_> {
    /// Prints the counts of each old broker and everything that holds the migration up. Returns the number of such obstacles.
    pub(crate) async fn print_obstacles(&mut self) -> anyhow::Result<usize> {
        self.survey().await?;
        let mut topics = self.application_topics();
        if self.record.is_undone {
            topics.retain(|name| self.record.topics.contains_key(name));
        }
        let open: Vec<_> = topics.iter().filter(|name| !self.is_switched(name)).collect();
        let (from, to, switched) =
            (listed(&self.record.from), listed(&self.record.to), topics.len() - open.len());
        self.say(format!("from {from} to {to}: {switched} of {} topics are switched", topics.len()))?;
        let command = if self.record.is_undone { "raftmq migrate undo" } else { "raftmq migrate start" };
        let mut obstacles = Vec::new();
        if !open.is_empty() {
            obstacles.push(format!("topics are not switched: {}; run `{command}`", listed(open)));
        }
        for (name, groups) in self.held_readers() {
            obstacles.push(format!(
                "orderly consumers of {} are held back in {name}; `{command}` releases them",
                listed(&groups)
            ));
        }
        for broker in &self.record.from {
            // A message moves between these states, so those outside the topics are counted before and after the topics.
            let (earlier, mut remains) = (self.pending(broker).await?, Remains::default());
            for name in self.topics[broker].keys() {
                let stays =
                    self.record.topics.get(name).is_some_and(|topic| topic.after.is_writable_on(broker));
                if (topics.contains(name) && !stays)
                    || name.starts_with(RETRY_PREFIX)
                    || name.starts_with(DLQ_PREFIX)
                {
                    self.count_topic(broker, name, &mut remains).await?;
                }
            }
            let later = self.pending(broker).await?;
            let delayed = (earlier.by_level + earlier.by_time).max(later.by_level + later.by_time);
            let (half, Remains { backlog, retries, .. }) = (earlier.half.max(later.half), &remains);
            self.say(format!(
                "{broker} has: backlog {backlog}, retries {retries}, delayed {delayed}, half messages {half}"
            ))?;
            remains.notes.iter().try_for_each(|note| self.say(format!("  note: {note}")))?;
            obstacles.append(&mut remains.obstacles);
            obstacles.extend(
                (delayed > 0).then(|| format!("{broker} has delayed messages or retries that are not due")),
            );
            obstacles.extend(
                (half > 0).then(|| format!("{broker} has transactions that are not decided or not checked")),
            );
        }
        obstacles.iter().try_for_each(|obstacle| self.say(format!("waiting: {obstacle}")))?;
        Ok(obstacles.len())
    }

    async fn count_topic(&self, broker: &str, name: &str, remains: &mut Remains) -> anyhow::Result<()> {
        let ends = self.cluster.queue_ends(broker, name).await?;
        let stored: i64 = ends.values().map(|ends| ends.max_offset.saturating_sub(ends.min_offset)).sum();
        let switched_ms = self.record.topics.get(name).and_then(|topic| topic.switched_ms);
        let last_ms = ends.values().map(|ends| ends.last_update_timestamp).max().filter(|_| stored > 0);
        if !name.starts_with(DLQ_PREFIX) && last_ms.max(switched_ms).is_some_and(|ms| !self.is_settled(ms)) {
            let seconds = self.options.route_time.as_secs();
            remains.obstacles.push(format!(
                "{name} on {broker} was switched or has stored a message in the last {seconds} s"
            ));
        }
        if stored == 0 {
            return Ok(());
        }
        let readers = self.cluster.readers(broker, name).await?;
        if readers.is_empty() {
            remains.notes.push(format!("no group has offsets in {name}, whose {stored} messages stay here"));
        }
        for group in readers {
            let backlog = self.cluster.backlog_within(broker, &group, name, &ends).await?;
            let text = format!("{group} has a backlog of {backlog} in {name} on {broker}");
            match backlog {
                0 => {}
                _ if self.record.ignored_groups.contains(&group) => {
                    remains.notes.push(text + ", which is ignored")
                }
                _ => {
                    *(if name.starts_with(RETRY_PREFIX) {
                        &mut remains.retries
                    } else {
                        &mut remains.backlog
                    }) += backlog;
                    remains
                        .obstacles
                        .push(format!("{text}; if it is out of use, add --ignore-group {group}"));
                }
            }
        }
        Ok(())
    }

    async fn pending(&self, broker: &str) -> anyhow::Result<Pending> {
        let info = self.cluster.runtime_info(broker).await?;
        let number = |key: &str| info.get(key).and_then(|text| text.parse::<u64>().ok());
        let half = match number(OPEN_TRANSACTIONS_KEY) {
            Some(open) => open,
            None => self.unchecked_half_messages(broker).await?,
        };
        let by_time = ["timerCongestNum", "timerOffsetBehind"].into_iter().filter_map(number).sum();
        Ok(Pending { by_level: waiting_in_levels(&info), by_time, half })
    }

    /// Returns the half messages that RocketMQ's check has not passed. It passes one only when its transaction is decided.
    async fn unchecked_half_messages(&self, broker: &str) -> anyhow::Result<u64> {
        let ends = self.cluster.queue_ends(broker, TRANS_HALF_TOPIC).await?;
        let mut unchecked = 0;
        for queue in queues_of(TRANS_HALF_TOPIC, broker, ends.len() as i32) {
            let Some(ends) = ends.get(&queue.queue_id).filter(|ends| ends.max_offset > ends.min_offset)
            else {
                continue;
            };
            let checked = self.cluster.offset(TRANSACTION_CHECKER, &queue).await?.max(ends.min_offset);
            unchecked += u64::try_from(ends.max_offset - checked).unwrap_or(0);
        }
        Ok(unchecked)
    }
}

/// Adds up the values `scheduleMessageOffset_LEVEL`, each of which is the next offset to deliver and the end of the level.
fn waiting_in_levels(info: &Table) -> u64 {
    let waiting = |(key, value): (&String, &String)| {
        let (next, end) = value.split_once(',').filter(|_| key.starts_with("scheduleMessageOffset_"))?;
        end.parse::<u64>().ok()?.checked_sub(next.parse().ok()?)
    };
    info.iter().filter_map(waiting).sum()
}
