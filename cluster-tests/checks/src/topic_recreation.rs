//! Deletes and recreates a topic repeatedly, and checks that every *generation* (the topic from one creation to its
//! deletion) starts empty.
//!
//! In each generation the test creates the topic, sends, reads, commits an offset, and deletes the topic while further messages
//! are sent. A message that was acknowledged before the deletion must never appear in a later generation, whose offsets start at
//! 0 again. Messages with an unknown outcome are not checked, because they may be stored at any later time.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_client::Client;
use raftmq_message::RecordIter;
use raftmq_remoting::Command;
use raftmq_remoting::body::TopicFilterType;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{CreateTopicHeader, PullHeader, SendResponse};
use raftmq_world::Clock;
use tokio::time::sleep;

use crate::leader_calls::{LeaderCalls, RETRY_PAUSE};
use crate::sequential_producer::send_header;

/// The number of messages that are sent to the topic after each creation, before its deletion starts.
const MESSAGES_PER_GENERATION: u64 = 5;
/// The number of tasks that send messages while the topic is being deleted.
const CONCURRENT_SENDERS: u64 = 2;
/// A request to create or delete the topic is retried for this long before the test fails.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The consumer group that commits offsets.
const CONSUMER_GROUP: &str = "reborn";

/// The result of repeatedly deleting and recreating a topic.
#[derive(Clone, Debug, Default)]
pub struct RecreationReport {
    /// The number of times that the topic was recreated.
    pub generations: u64,
    /// Descriptions of all detected errors.
    pub violations: Vec<String>,
}

/// A test that repeatedly deletes and recreates one topic.
#[derive(Debug)]
pub struct TopicRecreation {
    calls: LeaderCalls,
    clock: Arc<dyn Clock>,
    topic: String,
    state: Mutex<RecreationState>,
}

#[derive(Debug, Default)]
struct RecreationState {
    /// The outcomes of all sends, in one list for each time that the topic was created.
    sent: Vec<Vec<SendOutcome>>,
    /// The number of sends with an unknown outcome.
    unknown_sends: u64,
    /// True once an offset commit went unconfirmed. It might still take effect in a later generation.
    may_have_committed: bool,
    /// True once a delete request had to be retried. The failed attempt might still delete a later generation.
    may_delete_later: bool,
    /// True once a create request had to be retried. The failed attempt might still recreate the topic after a deletion.
    may_create_later: bool,
    report: RecreationReport,
}

/// The outcome of sending a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendOutcome {
    /// The message may be stored at any later time.
    Unknown,
    NotStored,
    /// The message's queue offset, and the monotonic time at which its acknowledgement arrived.
    Stored(u64, Duration),
}

impl TopicRecreation {
    /// Prepares a test that recreates `topic`. `routed_topic` is another, permanent topic, whose route is used to find the
    /// leader.
    pub fn new(
        client: Client,
        clock: Arc<dyn Clock>,
        topic: &str,
        routed_topic: &str,
        try_timeout: Duration,
    ) -> Self {
        let calls = LeaderCalls::new(client, routed_topic, try_timeout);
        Self { calls, clock, topic: topic.to_owned(), state: Mutex::default() }
    }

    /// Runs the test until `stop` is set, and then creates and deletes the topic one last time.
    pub async fn run(self, stop: &AtomicBool) -> RecreationReport {
        loop {
            let is_last = stop.load(Ordering::Relaxed);
            if let Err(what) = self.run_generation().await {
                self.state.lock().report.violations.push(what);
                break;
            }
            if is_last {
                break;
            }
        }
        self.state.into_inner().report
    }

    /// Runs one life cycle of the topic: creates it, sends and checks messages, and deletes it while sends continue.
    async fn run_generation(&self) -> Result<(), String> {
        self.create_topic().await?;
        self.check_committed_offset().await;
        self.check_topic_content().await;
        for _ in 0..MESSAGES_PER_GENERATION {
            self.send_message().await;
        }
        self.check_topic_content().await;
        self.commit_queue_offset().await;
        let generation = self.state.lock().sent.len();
        let deleted = AtomicBool::new(false);
        let send_until_deleted = async || {
            while !deleted.load(Ordering::Relaxed) {
                self.send_message().await;
                tokio::task::yield_now().await;
            }
        };
        let delete = async {
            let outcome = self.delete_topic().await;
            deleted.store(true, Ordering::Relaxed);
            outcome
        };
        let first_concurrent = self.state.lock().sent[generation - 1].len();
        let (outcome, (), ()) = tokio::join!(delete, send_until_deleted(), send_until_deleted());
        let mut state = self.state.lock();
        if state.may_create_later {
            // A create request that seemed to fail may have taken effect right after the deletion, so the next generation
            // may contain the messages that were sent during the deletion.
            state.sent[generation - 1][first_concurrent..].fill(SendOutcome::Unknown);
        }
        state.report.generations += 1;
        outcome
    }

    async fn create_topic(&self) -> Result<(), String> {
        let header = CreateTopicHeader {
            topic: self.topic.clone(),
            default_topic: Some("TBW102".to_owned()),
            read_queue_nums: 1,
            write_queue_nums: 1,
            perm: 6,
            topic_filter_type: TopicFilterType::SingleTag,
            topic_sys_flag: Some(0),
            order: false,
            attributes: None,
        };
        let request = Command::request(request::UPDATE_AND_CREATE_TOPIC, header.to_ext());
        if self.retry_until_done(request).await? {
            self.state.lock().may_create_later = true;
        }
        self.state.lock().sent.push(Vec::new());
        Ok(())
    }

    async fn delete_topic(&self) -> Result<(), String> {
        let ext = [("topic", self.topic.as_str())].into_iter().collect();
        if self.retry_until_done(Command::request(request::DELETE_TOPIC_IN_BROKER, ext)).await? {
            self.state.lock().may_delete_later = true;
        }
        Ok(())
    }

    /// Repeats a request until it succeeds. Returns true if it needed more than one attempt, in which case the broker might still
    /// execute an earlier attempt.
    async fn retry_until_done(&self, request: Command) -> Result<bool, String> {
        let (deadline, mut tries) = (self.clock.monotonic() + REQUEST_TIMEOUT, 0);
        loop {
            let failure = match self.calls.call(request.clone()).await {
                Ok(answer) if answer.code == response::SUCCESS => return Ok(tries > 0),
                Ok(answer) => format!("{}: {:?}", answer.code, answer.remark),
                Err(error) => error.to_string(),
            };
            tries += 1;
            if self.clock.monotonic() >= deadline {
                return Err(format!(
                    "request {} for {} does not succeed: {failure}",
                    request.code, self.topic
                ));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends the next message without retries.
    async fn send_message(&self) -> SendOutcome {
        let (generation, number, sent_before) = {
            let mut state = self.state.lock();
            let generation = state.sent.len() - 1;
            // The outcome counts as unknown until the reply arrives.
            state.sent[generation].push(SendOutcome::Unknown);
            let number = state.sent[generation].len() - 1;
            (generation, number, number as u64)
        };
        let header = send_header("reborn", &self.topic, 0);
        let body = Bytes::from(format!("{generation}-{number}"));
        let request = Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(body);
        let sent = match self.calls.call(request).await {
            Err(error) if error.may_have_been_executed() => SendOutcome::Unknown,
            Err(_) => SendOutcome::NotStored,
            Ok(answer) => match answer.code {
                response::SUCCESS => {
                    let offset = SendResponse::decode(&answer).ok();
                    let offset = offset.and_then(|fields| u64::try_from(fields.queue_offset).ok());
                    offset.map_or(SendOutcome::Unknown, |offset| {
                        SendOutcome::Stored(offset, self.clock.monotonic())
                    })
                }
                response::SYSTEM_BUSY | response::TOPIC_NOT_EXIST => SendOutcome::NotStored,
                _ => SendOutcome::Unknown,
            },
        };
        let mut state = self.state.lock();
        state.sent[generation][number] = sent;
        state.unknown_sends += u64::from(sent == SendOutcome::Unknown);
        // Offsets restart at 0 in each generation. So this message can only be preceded by the generation's earlier messages, by
        // sends with an unknown outcome, and by one message from each concurrent sender.
        let offset_max = sent_before + state.unknown_sends + CONCURRENT_SENDERS;
        if let SendOutcome::Stored(offset, _) = sent
            && offset > offset_max
            && state.report.generations > 0
        {
            let what = format!(
                "{}: message {number} of generation {generation} is at offset {offset} after at most {offset_max} others",
                self.topic
            );
            state.report.violations.push(what);
        }
        sent
    }

    /// Reads the whole topic once, and checks that it contains all messages since its last creation and no others.
    async fn check_topic_content(&self) {
        let began = self.clock.monotonic();
        // Ask for the queue's end first: the broker answers only once all messages acknowledged so far are visible in the
        // queue. A pull alone would not wait for them.
        let queue = [("topic", self.topic.as_str()), ("queueId", "0")].into_iter().collect();
        let end = self.calls.call(Command::request(request::GET_MAX_OFFSET, queue)).await;
        if !end.is_ok_and(|answer| answer.code == response::SUCCESS) {
            return;
        }
        let mut found = Vec::new();
        loop {
            let header = PullHeader {
                consumer_group: Cow::Borrowed(CONSUMER_GROUP),
                topic: Cow::Borrowed(&self.topic),
                queue_id: 0,
                queue_offset: found.len() as i64,
                max_msg_nums: 32,
                // This flag says that the request contains its own subscription.
                sys_flag: 4,
                commit_offset: 0,
                suspend_timeout_ms: 0,
                subscription: Some(Cow::Borrowed("*")),
                sub_version: 0,
                expression_type: Some(Cow::Borrowed("TAG")),
                max_msg_bytes: None,
            };
            let Ok(answer) = self.calls.call(Command::request(request::PULL_MESSAGE, header.to_ext())).await
            else {
                return;
            };
            match answer.code {
                response::SUCCESS => {}
                response::PULL_NOT_FOUND | response::PULL_OFFSET_MOVED => break,
                _ => return,
            }
            let before = found.len();
            for record in RecordIter::new(&answer.body) {
                let Ok(record) = record else { return };
                found.push((record.queue_offset(), String::from_utf8_lossy(record.body()).into_owned()));
            }
            if found.len() == before {
                return;
            }
        }
        self.check_messages(began, &found);
    }

    /// Compares the queue offsets and bodies in `found` with the recorded sends. `began` is the time at which the read started.
    fn check_messages(&self, began: Duration, found: &[(i64, String)]) {
        let mut state = self.state.lock();
        let RecreationState { sent, may_delete_later: unknown_deletion, report: seen, .. } = &mut *state;
        let generation = sent.len() - 1;
        let mut report_violation =
            |what: String| seen.violations.push(format!("{}, generation {generation}: {what}", self.topic));
        for (at, (offset, body)) in found.iter().enumerate() {
            let generation_and_number =
                body.split_once('-').and_then(|(of, n)| Some((of.parse().ok()?, n.parse().ok()?)));
            let expected = generation_and_number
                .and_then(|(of, number): (usize, usize)| Some((of, *sent.get(of)?.get(number)?)));
            let is_expected = match expected {
                Some((_, SendOutcome::Unknown)) => true,
                Some((of, SendOutcome::Stored(stored, _))) => of == generation && stored == at as u64,
                _ => false,
            };
            if !is_expected || *offset != at as i64 {
                report_violation(format!(
                    "{body} is at offset {at} and reports offset {offset}; expected there: {expected:?}"
                ));
            }
        }
        for (number, sent) in sent[generation].iter().enumerate() {
            let SendOutcome::Stored(offset, since) = sent else { continue };
            let expected = format!("{generation}-{number}");
            let is_stored = found.get(*offset as usize).is_some_and(|(_, body)| *body == expected);
            // If the read began before the acknowledgement, the message may be missing.
            if !is_stored && *since <= began && !*unknown_deletion {
                report_violation(format!(
                    "{expected} is not at offset {offset}; the queue has {} messages",
                    found.len()
                ));
            }
        }
    }

    /// Builds a request that queries or updates the consumer offset, depending on the request code. An update needs `offset`.
    fn offset_request(&self, code: i32, offset: Option<&str>) -> Command {
        let fields = [("consumerGroup", CONSUMER_GROUP), ("topic", self.topic.as_str()), ("queueId", "0")];
        let offset = offset.map(|offset| ("commitOffset", offset));
        Command::request(code, fields.into_iter().chain(offset).collect())
    }

    async fn commit_queue_offset(&self) {
        let answer = self.calls.call(self.offset_request(request::UPDATE_CONSUMER_OFFSET, Some("3"))).await;
        let done = answer.is_ok_and(|answer| answer.code == response::SUCCESS);
        self.state.lock().may_have_committed |= !done;
    }

    /// Checks that the deletion of the topic has removed the committed offset.
    async fn check_committed_offset(&self) {
        let Ok(answer) = self.calls.call(self.offset_request(request::QUERY_CONSUMER_OFFSET, None)).await
        else {
            return;
        };
        let offset = answer.ext.get_i64("offset").ok().flatten().unwrap_or(0);
        let mut state = self.state.lock();
        if answer.code == response::SUCCESS && offset != 0 && !state.may_have_committed {
            let what = format!(
                "{}: offset {offset} is committed, although the group has committed none since the topic was created",
                self.topic
            );
            state.report.violations.push(what);
        }
    }
}
