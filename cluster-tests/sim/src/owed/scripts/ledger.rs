//! Sends to topics with different retention times, and compares each pull with what was acknowledged.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use raftmq_message::RecordIter;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{PullResponse, SendResponse};

use crate::owed::arrivals::CLOCK_PRECISION_MS;
use crate::owed::consumer::pull_request;
use crate::owed::lifetimes::HOUR_MS;
use crate::owed::producer::{SEGMENT_BYTES, send_request};
use crate::owed::reports::LogExtent;
use crate::owed::session::{Session, TOOL, number_in};
use crate::owed::step::Filter;
use crate::promise::Promise;

pub(super) const QUEUES: u32 = 2;
pub(super) const BROKER_RETENTION_MS: i64 = HOUR_MS;
pub(super) const UNLIMITED: i64 = -1;
pub(super) const BODY_BYTES: usize = 3 << 10;

#[derive(Debug)]
struct Sent {
    number: usize,
    sent_ms: i64,
    /// The physical offset of its segment.
    segment: u64,
    /// True if the settings have let it expire at any time.
    may_expire: bool,
}

#[derive(Default)]
struct Queue {
    topic: &'static str,
    id: u32,
    retention_ms: Option<i64>,
    /// Messages with lower numbers were sent before the topic was created.
    first_number: usize,
    acknowledged: BTreeMap<i64, Sent>,
    /// An answer has skipped the offset before this one.
    first_offset: i64,
    /// The first offset at the last [`Ledger::judge`]. All members know of that expiry.
    expired_below: i64,
    /// The end of the queue at that time.
    recent_from: i64,
}

impl Queue {
    fn end(&self) -> i64 {
        self.acknowledged.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    fn describe(&self, offset: i64, what: &str) -> String {
        format!("offset {offset} of {}/{} {what}", self.topic, self.id)
    }

    fn note_move(&mut self, from: i64, to: i64) -> Result<()> {
        ensure!(from <= to, Promise::Stored.broken(self.describe(from, &format!("leads back to {to}"))));
        if from < to {
            self.first_offset = self.first_offset.max(to);
        }
        Ok(())
    }

    /// Checks the answer to a pull at `offset`, and returns the offset of the next pull.
    fn check_answer(&mut self, mut offset: i64, answer: &Command) -> Result<i64> {
        use response::{PULL_NOT_FOUND, PULL_OFFSET_MOVED, PULL_RETRY_IMMEDIATELY, SUCCESS};
        if !matches!(answer.code, SUCCESS | PULL_NOT_FOUND | PULL_RETRY_IMMEDIATELY | PULL_OFFSET_MOVED) {
            return Ok(offset);
        }
        for record in RecordIter::new(&answer.body) {
            let record = record?;
            self.note_move(offset, record.queue_offset())?;
            offset = record.queue_offset();
            let number = number_in(record.body())?;
            let has = |what: &str| self.describe(offset, &format!("has the {what} message {number}"));
            let is_right = self.acknowledged.get(&offset).is_none_or(|sent| sent.number == number);
            ensure!(number >= self.first_number, Promise::Deleted.broken(has("deleted")));
            ensure!(offset >= self.expired_below, Promise::Deleted.broken(has("expired")));
            ensure!(is_right && record.body().len() == BODY_BYTES, Promise::Stored.broken(has("wrong")));
            offset += 1;
        }
        let next = PullResponse::decode(answer)?.next_begin_offset;
        self.note_move(offset, next)?;
        Ok(next)
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    queues: Vec<Queue>,
    pub(super) retention_bytes: Option<u64>,
    pub(super) sends: usize,
    /// The start of the log at the last [`Self::judge`].
    log_start: u64,
    /// The number of pulls that have returned a message from before that start.
    pub(super) archived_pulls: u64,
}

/// Gives up a connection that has brought no answer.
async fn call(session: &mut Session, request: Command) -> Option<Command> {
    let answer = Box::pin(session.call(TOOL, request)).await;
    answer.inspect_err(|_| session.disconnect(TOOL)).ok()
}

impl Ledger {
    /// Adds a topic, which replaces one with the same name.
    pub(super) fn add_topic(&mut self, topic: &'static str) {
        let first_number = self.sends;
        self.queues.retain(|queue| queue.topic != topic);
        self.queues.extend((0..QUEUES).map(|id| Queue { topic, id, first_number, ..Queue::default() }));
    }

    pub(super) fn retention_ms(&self, topic: &str) -> Option<i64> {
        self.queues.iter().find(|queue| queue.topic == topic)?.retention_ms
    }

    pub(super) fn set_retention_ms(&mut self, topic: &str, ms: Option<i64>) {
        self.queues.iter_mut().filter(|queue| queue.topic == topic).for_each(|queue| queue.retention_ms = ms);
    }

    /// Sends a message to the queue that the random number `choice` selects. Returns true if it is stored.
    pub(super) async fn send(&mut self, session: &mut Session, choice: u64) -> Result<bool> {
        let number = self.sends;
        self.sends += 1;
        let index = choice as usize % self.queues.len();
        let queue = &mut self.queues[index];
        let sent_ms = session.now_ms();
        let mut body = number.to_string().into_bytes();
        body.resize(BODY_BYTES, b' ');
        let send = send_request(session, request::SEND_MESSAGE_V2, (queue.topic, queue.id), 0, "");
        let answer = call(session, send.with_body(body)).await;
        let Some(answer) = answer.filter(|answer| answer.code == response::SUCCESS) else { return Ok(false) };
        let receipt = SendResponse::decode(&answer)?;
        let offset = receipt.queue_offset;
        ensure!(offset >= queue.end(), Promise::Stored.broken(queue.describe(offset, "is given out again")));
        let segment = u64::from_str_radix(&receipt.msg_id[16..], 16)? / SEGMENT_BYTES * SEGMENT_BYTES;
        queue.acknowledged.insert(offset, Sent { number, sent_ms, segment, may_expire: false });
        Ok(true)
    }

    /// Returns the offset of the next pull, and the answer for people.
    async fn pull(&mut self, session: &mut Session, index: usize, offset: i64) -> Result<(i64, String)> {
        let queue = &mut self.queues[index];
        let pull = pull_request(&session.names.group(0), (queue.topic, queue.id), offset, 32, Filter::All);
        let Some(answer) = call(session, pull).await else { return Ok((offset, "no answer".to_owned())) };
        let is_archived = queue.acknowledged.get(&offset).is_some_and(|sent| sent.segment < self.log_start);
        self.archived_pulls += u64::from(is_archived && answer.code == response::SUCCESS);
        Ok((queue.check_answer(offset, &answer)?, format!("{} {:?}", answer.code, answer.remark)))
    }

    /// Pulls once at the place that the random number `choice` selects. The pull may fail.
    pub(super) async fn probe(&mut self, session: &mut Session, choice: u64) -> Result<()> {
        let index = choice as usize % self.queues.len();
        let offset = (choice >> 32) as i64 % self.queues[index].recent_from.max(1);
        self.pull(session, index, offset).await.map(drop)
    }

    /// Reads all messages, or those since the last [`Self::judge`]. Returns the obstacle, if there is one.
    pub(super) async fn read(&mut self, session: &mut Session, only_recent: bool) -> Result<Option<String>> {
        let start = |queue: &Queue| if only_recent { queue.recent_from } else { 0 };
        let starts: Vec<_> = self.queues.iter().map(start).collect();
        for (index, mut offset) in starts.into_iter().enumerate() {
            while offset < self.queues[index].end() {
                let (next, answer) = self.pull(session, index, offset).await?;
                if next == offset {
                    return Ok(Some(self.queues[index].describe(offset, &format!("gives {answer}"))));
                }
                offset = next;
            }
        }
        Ok(None)
    }

    /// Fails if an answer has skipped a message that had to stay. It has to precede each change of a limit.
    pub(super) fn judge(&mut self, now_ms: i64, log: &LogExtent) -> Result<()> {
        self.log_start = log.begins_at;
        for queue in &mut self.queues {
            let time_ms = queue.retention_ms.unwrap_or(BROKER_RETENTION_MS);
            let bytes = self.retention_bytes.filter(|_| queue.retention_ms.is_none());
            for sent in queue.acknowledged.values_mut() {
                sent.may_expire |=
                    time_ms != UNLIMITED && sent.sent_ms + time_ms <= now_ms + CLOCK_PRECISION_MS;
                sent.may_expire |= bytes.is_some_and(|bytes| sent.segment + bytes < log.ends_at);
            }
            for (offset, sent) in queue.acknowledged.range(..queue.first_offset) {
                let what = || format!("is skipped at {now_ms}: {sent:?}, {log:?}");
                ensure!(sent.may_expire, Promise::Retained.broken(queue.describe(*offset, &what())));
            }
            queue.expired_below = queue.first_offset;
            queue.recent_from = queue.end();
        }
        Ok(())
    }

    /// Describes a message before the physical offset `end` that has not expired, in a topic whose own time
    /// `is_limited` accepts.
    pub(super) fn find_kept(&self, end: u64, is_limited: fn(Option<i64>) -> bool) -> Option<String> {
        self.queues.iter().filter(|queue| is_limited(queue.retention_ms)).find_map(|queue| {
            let (offset, sent) = queue.acknowledged.range(queue.first_offset..).next()?;
            (sent.segment < end).then(|| queue.describe(*offset, "does not expire"))
        })
    }
}
