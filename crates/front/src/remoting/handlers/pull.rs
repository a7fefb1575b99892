//! Handles pulls (requests 11 and 361). A pull is answered at once, or *held* until messages arrive (long polling).

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::BytesMut;
use raftmq_broker::Error;
use raftmq_broker::consume::old_offsets::{FIRST_JAVA_THAT_REMEMBERS, PullClient};
use raftmq_broker::consume::pull::{
    PullAction, PullFilter, PullOutcome, PullRequest, PullResponder, PullResult,
};
use raftmq_broker::queue::denied_topics::DeniedTopics;
use raftmq_broker::state::SubscriptionGroup;
use raftmq_remoting::codes::response;
use raftmq_remoting::command::language;
use raftmq_remoting::encode::write_pull_response_header;
use raftmq_remoting::header::{PullHeader, PullResponse, pull_flag};
use raftmq_remoting::{Command, Serialization};

use crate::group::denied_topics::denied_topics;
use crate::group::group_context::GroupContext;
use crate::group::late_starts::{LongPoll, Starter};
use crate::group::waiting_reads::pull_within_share;
use crate::limits::{PULL_COST_PER_TASK_TURN, PULL_OUTPUT_BYTES_PER_TURN};
use crate::network::channel::Channel;
use crate::network::shares::{Budget, Claim};
use crate::remoting::handlers::child_records::ReadFrom;
use crate::remoting::handlers::rewinds::{DoubtedPosition, former_position};
use crate::remoting::handlers::starts::restart_of_first_pull;
use crate::remoting::handlers::store_hosts::{name_store_host, replace_former_hosts};
use crate::remoting::handlers::strangers::introduce;
use crate::reply::{Refusal, RefusalReason};

/// Logs a refused pull if its group's subscription is unknown or outdated.
pub(crate) fn log_subscription_refusal(
    context: &GroupContext,
    channel: &Channel,
    command: &Command,
    refusal: &Refusal,
) {
    if let Ok(PullHeader { consumer_group, topic, sub_version, .. }) = PullHeader::decode(command) {
        log_refusal(context, channel, &consumer_group, &topic, sub_version, refusal);
    }
}

/// Like [`log_subscription_refusal`], for a pull that is already decoded. `version` is the subscription version in the pull.
fn log_refusal(
    context: &GroupContext,
    channel: &Channel,
    group: &str,
    topic: &str,
    version: i64,
    refusal: &Refusal,
) {
    let Refusal { code, remark, .. } = refusal;
    if ![response::SUBSCRIPTION_NOT_EXIST, response::SUBSCRIPTION_NOT_LATEST].contains(code) {
        return;
    }
    if let Some(before) = context.refusal_log.record(group, *code, context.process.uptime_ms()) {
        let known = context.broker.clients().subscription_version(group, topic);
        let client = channel.peer;
        tracing::warn!(
            group, topic, %client, version, ?known, code, %remark, before,
            "a pull is refused, because its subscription is unknown or outdated"
        );
    }
}

/// Answers a pull, or holds it for long polling. `before_waiting` is called before this function waits or yields, so that the
/// caller can flush the work of earlier requests.
pub(crate) async fn serve_pull(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    command: &Command,
    mut before_waiting: impl FnMut(),
) -> Result<(), Refusal> {
    let mut header = PullHeader::decode(command)?;
    let PullHeader { consumer_group, topic, queue_id, .. } = &header;
    let starter = Starter { connection: channel.id, topic, queue_id: *queue_id };
    if let Some(first) =
        context.late_starts.first_pull(starter, consumer_group, header.queue_offset.cast_unsigned())
    {
        before_waiting();
        let restart = Box::pin(restart_of_first_pull(context, starter, &header, first, channel.peer)).await;
        introduce(context, channel, command, &header);
        if let Some(offset) = restart? {
            let remark = "the consumer is owed earlier messages";
            channel.append(|out| {
                write_retry_reply(out, command.opaque, command.serialization, offset.cast_signed(), remark)
            });
            return Ok(());
        }
    }
    let long_poll = (header.sys_flag & (pull_flag::SUSPEND | pull_flag::COMMIT_OFFSET) == pull_flag::SUSPEND)
        .then(|| LongPoll::new(starter, consumer_group));
    if let Some(position) = DoubtedPosition::of(context, channel, command, consumer_group, topic, *queue_id)
        && context.leader_term().is_ok()
        && let Some(offset) = position.check_pull(context, &mut header)
    {
        let remark = "the consumer may have dropped failed messages, so it goes back to the stored offset";
        channel.append(|out| write_retry_reply(out, command.opaque, command.serialization, offset, remark));
        return Ok(());
    }
    let is_old_cpp = command.is_from_old_cpp();
    let mut repeats_below = 0;
    if is_old_cpp {
        repeats_below = former_position(channel, &header).unwrap_or(0);
        // After it has gone back, the client still commits its former position for a moment.
        header.commit_offset = header.commit_offset.min(header.queue_offset);
    }
    let group = match context.broker.pull_service().group(&header.consumer_group) {
        Some(group) => group,
        None => {
            context.leader_term()?;
            before_waiting();
            match context.create_group_for(&header.consumer_group, Some(&header.topic)).await {
                // Reading needs no disk space, so the group gets the default settings until it can be stored.
                Err(refusal) if refusal.reason == RefusalReason::DiskFull => {
                    Arc::new(SubscriptionGroup::new(&*header.consumer_group))
                }
                created => created?,
            }
        }
    };
    let uses_store_host =
        is_old_cpp || command.language == language::GO && context.broker.locks().has_locks(&group.name);
    let reply_to = ReplyTarget {
        opaque: command.opaque,
        serialization: command.serialization,
        is_old_cpp,
        uses_store_host,
        long_poll,
    };
    let waiter = || -> Box<dyn PullResponder> {
        Box::new(PullWaiter {
            context: Arc::downgrade(context),
            channel: channel.clone(),
            reply_to,
            offset: header.queue_offset,
            version: header.sub_version,
            _claim: channel.account().claim(Budget::HeldPulls, 1),
        })
    };
    let began_ms = context.process.uptime_ms();
    let denied = denied_topics(context, channel, command, &header.topic);
    let pull = pull_request_from_header(channel, command, &header, group, denied, repeats_below);
    let (outcome, work) =
        pull_within_share(context, channel.account(), pull, &mut before_waiting, waiter).await?;
    if let PullOutcome::Answered(result) = outcome {
        context.stats.record_get_time(context.process.uptime_ms().saturating_sub(began_ms));
        reply_to.answer(context, channel, result);
    }
    if work > PULL_COST_PER_TASK_TURN || channel.unsent_bytes() > PULL_OUTPUT_BYTES_PER_TURN {
        before_waiting();
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn pull_request_from_header<'a>(
    channel: &Channel,
    command: &Command,
    header: &'a PullHeader<'_>,
    group: Arc<SubscriptionGroup>,
    denied: DeniedTopics,
    repeats_below: u64,
) -> PullRequest<'a> {
    let is = |flag| header.sys_flag & flag != 0;
    let hold_ms = if is(pull_flag::SUSPEND) { header.suspend_timeout_ms } else { 0 };
    PullRequest {
        connection: channel.id,
        group,
        topic: &header.topic,
        queue_id: header.queue_id,
        offset: header.queue_offset,
        repeats_below,
        client: if is(pull_flag::LITE_PULL) {
            PullClient::LitePull
        } else if command.language == language::JAVA && command.version < FIRST_JAVA_THAT_REMEMBERS {
            PullClient::OldJava
        } else if command.is_from_old_cpp() {
            PullClient::OldCpp
        } else {
            PullClient::Ordinary
        },
        max_messages: header.max_msg_nums,
        max_bytes: header.max_msg_bytes,
        filter: if is(pull_flag::SUBSCRIPTION) {
            PullFilter::Expression {
                expression: header.subscription.as_deref().unwrap_or_default(),
                expression_type: header.expression_type.as_deref(),
            }
        } else {
            PullFilter::Subscription { version: header.sub_version }
        },
        denied,
        commit_offset: is(pull_flag::COMMIT_OFFSET).then_some(header.commit_offset),
        hold: Duration::from_millis(u64::try_from(hold_ms).unwrap_or(0)),
    }
}

/// Everything needed to answer a held pull later.
struct PullWaiter {
    /// A weak reference, because the group context owns all held pulls.
    context: Weak<GroupContext>,
    channel: Arc<Channel>,
    reply_to: ReplyTarget,
    offset: i64,
    version: i64,
    _claim: Claim,
}

impl PullResponder for PullWaiter {
    fn connection(&self) -> u64 {
        self.channel.id
    }

    fn is_client_gone(&self) -> bool {
        self.channel.is_closed()
    }

    fn answer(&self, result: PullResult) {
        if let Some(context) = self.context.upgrade() {
            self.reply_to.answer(&context, &self.channel, result);
        }
    }

    fn refuse(&self, group: &str, topic: &str, error: Error) {
        let Some(context) = self.context.upgrade() else { return };
        let refusal = Refusal::from(error);
        log_refusal(&context, &self.channel, group, topic, self.version, &refusal);
        let ReplyTarget { opaque, serialization, .. } = self.reply_to;
        self.channel.append(|out| {
            if refusal.needs_leader {
                // The client repeats the pull at once, and this member then forwards it to the new leader.
                write_retry_reply(out, opaque, serialization, self.offset, &refusal.remark);
            } else {
                refusal.write(out, serialization, opaque);
            }
        });
    }

    fn flush(&self) {
        self.channel.flush();
    }
}

/// Appends an answer that makes the client repeat its pull at once, from the same offset.
pub(crate) fn write_retry_reply(
    out: &mut BytesMut,
    opaque: i32,
    serialization: Serialization,
    offset: i64,
    remark: &str,
) {
    let fields = PullResponse { next_begin_offset: offset, ..PullResponse::default() };
    let code = response::PULL_RETRY_IMMEDIATELY;
    if let Err(error) = write_pull_response_header(out, serialization, opaque, code, Some(remark), &fields, 0)
    {
        tracing::warn!(%error, "the answer to a pull cannot be encoded");
    }
}

/// The parts of a request that are needed to answer it.
#[derive(Clone, Copy)]
struct ReplyTarget {
    opaque: i32,
    serialization: Serialization,
    /// Such a client is never sent to a follower, because the leader believes its commits only after its pulls.
    is_old_cpp: bool,
    /// True if the client hands a failed message back to its store host, which may be down.
    uses_store_host: bool,
    /// `None` if the pull commits, and so is not that of a broadcasting consumer.
    long_poll: Option<LongPoll>,
}

impl ReplyTarget {
    /// Appends the answer to the channel's output without sending it.
    fn answer(self, context: &GroupContext, channel: &Channel, mut result: PullResult) {
        let mut code = match result.action {
            PullAction::Found => response::SUCCESS,
            PullAction::NotFound => response::PULL_NOT_FOUND,
            PullAction::RetryImmediately => response::PULL_RETRY_IMMEDIATELY,
            PullAction::OffsetMoved => response::PULL_OFFSET_MOVED,
            PullAction::RetryLater => response::FLOW_CONTROL,
        };
        let is_over_hold_limit = result.action == PullAction::RetryLater;
        let mut remark = if is_over_hold_limit {
            "[BUSY]too many pulls are waiting for messages"
        } else {
            result.status.rocketmq_name()
        };
        if !result.records.is_empty() && channel.is_backlogged() {
            // The client gets this answer only after it has read its backlog, so it may pull again at once.
            code = response::PULL_RETRY_IMMEDIATELY;
            remark = "[BUSY]too many bytes are waiting to be sent";
            result.next_offset = result.requested_offset;
            result.records.clear();
        }
        if let Some(poll) = self.long_poll.filter(|_| result.action != PullAction::OffsetMoved) {
            context.late_starts.note_answer(poll, result.next_offset.cast_unsigned());
        }
        if self.uses_store_host {
            name_store_host(
                &mut result.records,
                channel.forwarding_host().unwrap_or(context.config.store_host),
                |_| false,
            );
        } else {
            replace_former_hosts(context, &mut result.records);
        }
        let len = result.records.iter().map(|slice| slice.len()).sum();
        if result.records.is_empty() {
            context.stats.count_missed_get();
        } else {
            context.stats.count_get(result.messages, len as u64);
        }
        self.write(channel, code, remark, &result, len);
    }

    /// Appends the answer's header and records. `len` is the total size of the records.
    fn write(self, channel: &Channel, code: i32, remark: &str, result: &PullResult, len: usize) {
        let Self { opaque, serialization, is_old_cpp, .. } = self;
        let fields = PullResponse {
            suggest_which_broker_id: if is_old_cpp { 0 } else { result.suggested_reader as i64 },
            next_begin_offset: result.next_offset,
            min_offset: result.min_offset,
            max_offset: result.max_offset,
            topic_sys_flag: Some(result.topic_sys_flag as i32),
            group_sys_flag: Some(result.group_sys_flag),
            ..PullResponse::default()
        };
        let rewritten = result.light_queue.as_ref().map(|(queue, offsets)| {
            ReadFrom::LightQueue(&queue.name)
                .rewrite(&result.records, offsets.iter().map(|offset| (*offset, 0)))
        });
        let len = rewritten.as_ref().map_or(len, Vec::len);
        let header = |out: &mut BytesMut| {
            write_pull_response_header(out, serialization, opaque, code, Some(remark), &fields, len)
        };
        let appended = match rewritten {
            Some(records) => channel.append_rewritten(header, &records),
            None => channel.append_records(opaque, header, &result.records, len),
        };
        if let Err(error) = appended {
            let refusal = Refusal::error(format!("the answer with the messages cannot be encoded: {error}"));
            channel.append(|out| refusal.write(out, serialization, opaque));
        }
    }
}
