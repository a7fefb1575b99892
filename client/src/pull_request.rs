//! A single pull from a queue: from the broker group's leader, or from another member of that group that the leader has
//! suggested. If there are no messages, the broker may hold the pull until some arrive (long polling).

use std::borrow::Cow;
use std::time::Duration;

use raftmq_remoting::Command;
use raftmq_remoting::body::{LEADER_BROKER_ID, MessageQueue, SubscriptionData};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{PullHeader, PullResponse, pull_flag};

use crate::client::Client;
use crate::consumer::PullStatus;
use crate::error::ClientError;
use crate::message::MessageExt;
use crate::subscription::TAG_EXPRESSION_TYPE;

/// A pull's timeout is its long-polling time plus this margin.
const ANSWER_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// While a pull is held, the client checks at this interval if the topic has another leader, as a broker that hangs keeps its
/// connections open. All pulls of a topic share one name server query for this check.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy)]
pub(crate) struct PullRequest<'a> {
    pub(crate) group: &'a str,
    pub(crate) queue: &'a MessageQueue,
    pub(crate) offset: i64,
    pub(crate) max_messages: usize,
    /// A consumer offset to commit along with the pull. It is left out if the pull goes to a follower.
    pub(crate) commit_offset: Option<i64>,
    pub(crate) subscription: &'a SubscriptionData,
    /// True if the pull should contain the subscription.
    pub(crate) post_subscription: bool,
    /// Time for which the broker may hold the pull.
    pub(crate) suspend: Duration,
    /// Broker id of the member to pull from. If the route does not have it, the leader is used.
    pub(crate) from: i64,
}

/// The response to a pull.
#[derive(Debug)]
pub(crate) struct PullAnswer {
    pub(crate) status: PullStatus,
    pub(crate) next_offset: i64,
    /// The queue's first offset and the offset after its last message, as this member knows them.
    bounds: (i64, i64),
    /// Broker id of the member that sent the response.
    served_by: i64,
    /// Broker id that the member suggests for the next pull.
    suggested: i64,
    pub(crate) messages: Vec<MessageExt>,
}

/// The effect of a pull on the consumer's position, which is the queue offset that it pulls next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PullProgress {
    /// The consumer continues at [`PullAnswer::next_offset`].
    Advanced,
    /// The consumer continues at [`PullAnswer::next_offset`] and discards the messages that it has pulled before. Either an
    /// operator has set the group's offset, or the queue does not have the old offset any more.
    Reset,
    /// The member that answered cannot serve the offset, so the consumer repeats the pull at another member.
    TryOtherMember,
    /// The position does not change.
    Stalled,
}

impl PullAnswer {
    /// Decides how the consumer continues after this response, given that it pulled from `offset`.
    pub(crate) fn progress(&self, offset: i64) -> PullProgress {
        let next = self.next_offset;
        match self.status {
            PullStatus::OffsetIllegal if self.served_by != LEADER_BROKER_ID => PullProgress::TryOtherMember,
            PullStatus::OffsetIllegal if next == offset => PullProgress::Stalled,
            PullStatus::OffsetIllegal if next < offset || self.contains_offset(offset) => PullProgress::Reset,
            PullStatus::Found | PullStatus::NoMatchedMsg if next <= offset => {
                if self.next_broker_id() == self.served_by {
                    PullProgress::Stalled
                } else {
                    PullProgress::TryOtherMember
                }
            }
            _ => PullProgress::Advanced,
        }
    }

    /// Returns the broker id for the next pull. If a follower lacks the offset, the next pull goes to the leader, which decides
    /// whether the offset is valid.
    pub(crate) fn next_broker_id(&self) -> i64 {
        if self.status == PullStatus::OffsetIllegal { LEADER_BROKER_ID } else { self.suggested }
    }

    /// Returns true if the queue has this offset or ends at it.
    fn contains_offset(&self, offset: i64) -> bool {
        (self.bounds.0..=self.bounds.1).contains(&offset)
    }
}

/// The error of a pull, with the sequence number of the route lookup that the pull relied on; see [`crate::RouteTable::refresh`].
#[derive(Debug)]
pub(crate) struct PullFailure {
    pub(crate) error: ClientError,
    pub(crate) lookup: u64,
}

impl Client {
    pub(crate) async fn pull_once(&self, pull: PullRequest<'_>) -> Result<PullAnswer, PullFailure> {
        let queue = pull.queue;
        let routed = self.routes().get(&queue.topic).await;
        let routed = routed.map_err(|error| PullFailure { error, lookup: 0 })?;
        let failed = |error| PullFailure { error, lookup: routed.lookup };
        let members = routed.route.brokers.get(&queue.broker_name);
        let chosen = members.and_then(|members| {
            members.get_key_value(&pull.from).or(members.get_key_value(&LEADER_BROKER_ID))
        });
        let Some((&id, addr)) = chosen else {
            let what = format!("leader for broker {}", queue.broker_name);
            return Err(failed(ClientError::Unroutable { topic: queue.topic.clone(), what }));
        };
        let request =
            Command::request(request::PULL_MESSAGE, pull.pull_header(id == LEADER_BROKER_ID).to_ext());
        let called = self.call_address(addr, request, pull.suspend.saturating_add(ANSWER_GRACE_PERIOD));
        let moved = async {
            if id != LEADER_BROKER_ID {
                return std::future::pending().await;
            }
            self.wait_for_leader_change(
                &queue.topic,
                &queue.broker_name,
                addr,
                routed.lookup,
                false,
                LEADER_CHECK_INTERVAL,
            )
            .await
        };
        let answer = tokio::select! {
            answer = called => answer.map_err(failed)?,
            moved = moved => return Err(failed(moved)),
        };
        decode_pull_response(addr, id, &queue.broker_name, answer).map_err(failed)
    }
}

impl PullRequest<'_> {
    /// Builds the request header. The consumer offset to commit is included only if the pull goes to the leader.
    fn pull_header(&self, to_leader: bool) -> PullHeader<'_> {
        let commit_offset = self.commit_offset.filter(|_| to_leader);
        let flag = |set: bool, flag: i32| if set { flag } else { 0 };
        let subscription =
            self.post_subscription.then_some(Cow::Borrowed(self.subscription.sub_string.as_str()));
        let expression_type = &self.subscription.expression_type;
        PullHeader {
            consumer_group: Cow::Borrowed(self.group),
            topic: Cow::Borrowed(&self.queue.topic),
            queue_id: self.queue.queue_id,
            queue_offset: self.offset,
            max_msg_nums: i32::try_from(self.max_messages).unwrap_or(i32::MAX),
            sys_flag: flag(commit_offset.is_some(), pull_flag::COMMIT_OFFSET)
                | flag(!self.suspend.is_zero(), pull_flag::SUSPEND)
                | flag(self.post_subscription, pull_flag::SUBSCRIPTION),
            commit_offset: commit_offset.unwrap_or(0),
            suspend_timeout_ms: i64::try_from(self.suspend.as_millis()).unwrap_or(i64::MAX),
            subscription,
            sub_version: self.subscription.sub_version,
            expression_type: Some(Cow::Borrowed(if expression_type.is_empty() {
                TAG_EXPRESSION_TYPE
            } else {
                expression_type
            })),
            max_msg_bytes: None,
        }
    }
}

/// `addr` and `id` are the address and broker id of the member that sent `answer`.
pub(crate) fn decode_pull_response(
    addr: &str,
    id: i64,
    broker_name: &str,
    answer: Command,
) -> Result<PullAnswer, ClientError> {
    let status = PullStatus::from_code(answer.code);
    let Some(status) = status else { return Err(ClientError::from_refusal(addr, answer)) };
    let fields =
        PullResponse::decode(&answer).map_err(|error| ClientError::from_header_error(addr, &error))?;
    let malformed = |reason| ClientError::Malformed { addr: addr.to_owned(), reason };
    if fields.next_begin_offset < 0 {
        return Err(malformed(format!("invalid next offset {}", fields.next_begin_offset)));
    }
    let messages = match status {
        PullStatus::Found => MessageExt::decode_records(&answer.body, broker_name)
            .map_err(|error| malformed(error.to_string()))?,
        _ => Vec::new(),
    };
    Ok(PullAnswer {
        status,
        next_offset: fields.next_begin_offset,
        bounds: (fields.min_offset, fields.max_offset),
        served_by: id,
        suggested: fields.suggest_which_broker_id,
        messages,
    })
}

/// Computes the exponential backoff after pulls that fail or make no progress.
#[derive(Debug, Default)]
pub(crate) struct PullBackoff {
    pause: Duration,
    /// True if the last pull without progress was retried immediately at another member.
    switched_member: bool,
}

/// First pause after an error that a change of leader can fix, or after a pull that did not change the position. Each further
/// pause is twice as long.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);
/// Longest pause after an error that a change of leader can fix, or after a pull that did not change the position.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(250);
/// Pause after code 215 (flow control), as in the Java client.
const FLOW_CONTROL_PAUSE: Duration = Duration::from_millis(20);

impl PullBackoff {
    /// Resets the backoff. It is called when a pull has made progress.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns the pause after a pull that did not change the position. `other_member` is true if the next pull goes to another
    /// member. The first such switch since the last progress has no pause; later ones do, so that two members that suggest each
    /// other cause no busy loop.
    pub(crate) fn pause_after_no_progress(&mut self, other_member: bool) -> Duration {
        if other_member && !std::mem::replace(&mut self.switched_member, true) {
            Duration::ZERO
        } else {
            self.next_pause()
        }
    }

    fn next_pause(&mut self) -> Duration {
        self.pause = (self.pause * 2).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        self.pause
    }

    /// Returns the pause after an error. `refused` is the pause for errors that are unlikely to go away by themselves.
    pub(crate) fn pause_after_error(&mut self, error: &ClientError, refused: Duration) -> Duration {
        match error {
            ClientError::Refused { code: response::FLOW_CONTROL, .. } => FLOW_CONTROL_PAUSE,
            ClientError::NoRoute { .. } => refused,
            error if error.is_retryable() && !error.is_persistent() || is_unknown_subscription(error) => {
                self.next_pause()
            }
            _ => refused,
        }
    }
}

/// Returns true if the broker does not know the group's subscription yet. A heartbeat resolves that.
pub(crate) fn is_unknown_subscription(error: &ClientError) -> bool {
    const UNKNOWN_SUBSCRIPTION_CODES: [i32; 2] =
        [response::SUBSCRIPTION_NOT_EXIST, response::SUBSCRIPTION_NOT_LATEST];
    matches!(error, ClientError::Refused { code, .. } if UNKNOWN_SUBSCRIPTION_CODES.contains(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_depends_on_the_failure() {
        let second = Duration::from_secs(1);
        let refused = |code| ClientError::Refused { addr: "a:1".into(), code, remark: "no".into() };
        let mut backoff = PullBackoff::default();
        let mut after = |code| backoff.pause_after_error(&refused(code), second).as_millis();
        assert_eq!([after(14), after(14), after(14)], [10, 20, 40]);
        assert_eq!([after(215), after(16), after(26), after(23), after(1)], [20, 1000, 1000, 1000, 1000]);
        assert_eq!([after(24), after(2), after(25), after(14), after(14)], [80, 160, 250, 250, 250]);
        backoff.reset();
        assert_eq!(backoff.pause_after_error(&refused(14), second).as_millis(), 10);
    }

    #[test]
    fn alternating_members_are_pulled_with_pauses() {
        let mut backoff = PullBackoff::default();
        let mut after = |elsewhere| backoff.pause_after_no_progress(elsewhere).as_millis();
        assert_eq!([after(true), after(true), after(false), after(true)], [0, 10, 20, 40]);
        backoff.reset();
        assert_eq!(backoff.pause_after_no_progress(true).as_millis(), 0);
    }

    #[test]
    fn pull_progress_depends_on_status_and_member() {
        use PullStatus::{Found, NoMatchedMsg, NoNewMsg, OffsetIllegal};
        let pulled = |status, served_by, suggested, next_offset| PullAnswer {
            status,
            next_offset,
            bounds: (10, 20),
            served_by,
            suggested,
            messages: Vec::new(),
        };
        for (status, served_by, suggested, offset, next, progress) in [
            (Found, 0, 0, 12, 14, PullProgress::Advanced),
            (NoNewMsg, 0, 0, 20, 20, PullProgress::Advanced),
            (NoMatchedMsg, 0, 0, 12, 12, PullProgress::Stalled),
            (NoMatchedMsg, 2, 2, 12, 12, PullProgress::Stalled),
            (NoMatchedMsg, 0, 2, 12, 12, PullProgress::TryOtherMember),
            (NoMatchedMsg, 2, 0, 12, 12, PullProgress::TryOtherMember),
            // The message at the offset has expired. Messages that were pulled before stay valid.
            (OffsetIllegal, 0, 0, 5, 10, PullProgress::Advanced),
            // The offset is beyond the end of the queue.
            (OffsetIllegal, 0, 0, 25, 20, PullProgress::Reset),
            // An operator has reset the group's offset.
            (OffsetIllegal, 0, 0, 15, 11, PullProgress::Reset),
            (OffsetIllegal, 0, 0, 15, 18, PullProgress::Reset),
            (OffsetIllegal, 0, 0, 15, 15, PullProgress::Stalled),
            // A follower might lag, so its claim that the offset is illegal is not trusted: the leader is asked instead.
            (OffsetIllegal, 2, 2, 25, 20, PullProgress::TryOtherMember),
            (OffsetIllegal, 2, 2, 5, 10, PullProgress::TryOtherMember),
        ] {
            let pulled = pulled(status, served_by, suggested, next);
            assert_eq!(pulled.progress(offset), progress, "{pulled:?} from {offset}");
        }
        assert_eq!(pulled(OffsetIllegal, 2, 2, 20).next_broker_id(), LEADER_BROKER_ID);
        assert_eq!(pulled(NoNewMsg, 0, 2, 20).next_broker_id(), 2);
    }
}
