//! Queue of one client's requests that wait for a leader.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::remoting::requests;
use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_world::hash::HashSet;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::group::group_context::GroupContext;
use crate::limits::{LEADER_WAIT_MAX, ROUTE_QUERY_TIMEOUT, SEND_LEADER_WAIT_MAX};
use crate::network::channel::Channel;
use crate::remoting::forwarding::request::{OpenRequestGuard, ReplyTarget, Request};
use crate::remoting::hand_backs::Keeper;
use crate::reply::Refusal;

pub(super) struct ForwardQueue {
    pub(super) context: Arc<GroupContext>,
    pub(super) channel: Arc<Channel>,
    /// Connection id under which a leader serves the client's requests.
    pub(super) connection: u64,
    waiting: Mutex<WaitingRequests>,
    request_added: Notify,
    /// Number of requests that no leader has received yet.
    unforwarded: AtomicUsize,
    /// Each request but a pull holds a clone of this until it is answered.
    unanswered: Arc<()>,
    is_client_gone: AtomicBool,
    /// True once the queue has had a request that is kept beyond its client's timeout.
    has_kept: AtomicBool,
}

#[derive(Default)]
struct WaitingRequests {
    requests: VecDeque<Request>,
    last_number: u64,
}

impl ForwardQueue {
    pub(super) fn new(context: Arc<GroupContext>, channel: Arc<Channel>, connection: u64) -> Self {
        Self {
            context,
            channel,
            connection,
            waiting: Mutex::default(),
            request_added: Notify::new(),
            unforwarded: AtomicUsize::new(0),
            unanswered: Arc::default(),
            is_client_gone: AtomicBool::new(false),
            has_kept: AtomicBool::new(false),
        }
    }

    /// Counts a request of size `bytes` as in flight until the returned guard is dropped.
    pub(super) fn open_request(&self, bytes: usize) -> OpenRequestGuard {
        OpenRequestGuard::new(&self.context.process, &self.channel, bytes)
    }

    /// Appends new requests and gives them sequence numbers. Each comes with the byte range of its frame in `frames`.
    pub(super) fn add(&self, frames: &Bytes, requests: Vec<(Range<usize>, Request)>) {
        self.unforwarded.fetch_add(requests.len(), Ordering::Relaxed);
        let mut waiting = self.waiting.lock();
        for (range, request) in requests {
            self.has_kept.fetch_or(request.kept.is_some(), Ordering::Relaxed);
            waiting.last_number += 1;
            let number = waiting.last_number;
            let unanswered = (!request.is_pull).then(|| self.unanswered.clone());
            let request = Request { number, frame: frames.slice(range), _unanswered: unanswered, ..request };
            waiting.requests.push_back(request);
        }
        drop(waiting);
        self.request_added.notify_one();
    }

    /// Puts a request back into the queue, at its original place in the client's order.
    pub(super) fn requeue(&self, request: Request) {
        self.unforwarded.fetch_add(1, Ordering::Relaxed);
        let requests = &mut self.waiting.lock().requests;
        let at = requests.partition_point(|other| other.number < request.number);
        requests.insert(at, request);
        self.request_added.notify_one();
    }

    /// Returns when the first queued request may be tried next: `Some(None)` means at once, and `None` that the queue is empty.
    pub(super) fn first_not_before(&self) -> Option<Option<Instant>> {
        self.waiting.lock().requests.front().map(|request| request.not_before)
    }

    /// Waits until a request is added, or the client disconnects.
    pub(super) async fn wait_for_change(&self) {
        self.request_added.notified().await;
    }

    /// Takes the requests that a leader is to get, and refuses those that would be executed out of order.
    pub(super) fn take_all(&self) -> VecDeque<Request> {
        let requests = std::mem::take(&mut self.waiting.lock().requests);
        if !requests.iter().any(|request| request.is_overtaken) {
            return requests;
        }
        let (overtaken, in_order): (VecDeque<_>, _) =
            requests.into_iter().partition(|request| request.is_overtaken);
        let refusal = Refusal::unavailable(
            "the former leader refused this request, and later requests have already been forwarded",
        );
        overtaken.iter().for_each(|request| self.refuse(&request.reply_to, &refusal));
        self.count_forwarded(overtaken.len());
        self.channel.flush();
        in_order
    }

    /// Subtracts `requests` from the count of unforwarded requests, after they were passed to a leader or refused.
    pub(super) fn count_forwarded(&self, requests: usize) {
        self.unforwarded.fetch_sub(requests, Ordering::Relaxed);
    }

    /// Returns true if any request has yet to be passed to a leader, or may come back from one.
    pub(super) fn has_unsettled(&self) -> bool {
        self.unforwarded.load(Ordering::Relaxed) > 0 || Arc::strong_count(&self.unanswered) > 1
    }

    /// Returns true if a request may be unfinished that has to succeed even though its client has gone.
    pub(super) fn has_unsettled_kept(&self) -> bool {
        self.has_kept.load(Ordering::Relaxed) && self.has_unsettled()
    }

    /// Records that the client has disconnected.
    pub(super) fn set_client_gone(&self) {
        self.is_client_gone.store(true, Ordering::Relaxed);
        self.request_added.notify_one();
    }

    pub(super) fn is_client_gone(&self) -> bool {
        self.is_client_gone.load(Ordering::Relaxed)
    }

    /// Appends a refusal to the client's output, if the client may get it.
    pub(super) fn refuse(&self, reply_to: &ReplyTarget, refusal: &Refusal) {
        if self.record_refusal(reply_to, refusal) {
            self.channel.append(|out| refusal.write(out, reply_to.serialization, reply_to.opaque));
        }
    }

    /// Counts a refusal, and returns true if the client may get it. It gets none for a one-way request, none that it would take
    /// for a success, and no temporary error in reply to a consumer offset query, which it would misread as "no offset".
    fn record_refusal(&self, reply_to: &ReplyTarget, refusal: &Refusal) -> bool {
        self.context.stats.count_refusals(requests::is_send(reply_to.code), refusal, 1);
        if let Some(keeper) = reply_to.keeper {
            keeper.log_failure(&self.context, &self.channel, refusal);
            if keeper == Keeper::Broker {
                // The consumer then goes back to its stored offsets. The caller may have locked the channel's output.
                let channel = self.channel.clone();
                raftmq_world::spawn(async move { channel.close() });
            }
            return false;
        }
        !reply_to.is_oneway && !refusal.is_withheld(reply_to.code)
    }

    /// Queues a held request again after the leader has refused it, or gives it up if another attempt is useless.
    pub(super) fn retry_or_give_up(&self, request: Request, refusal: Refusal) {
        if request.reply_to.keeper.is_some_and(|keeper| keeper.retries_after(&refusal)) {
            self.requeue(request.retry_after(refusal));
        } else {
            self.record_refusal(&request.reply_to, &refusal);
        }
    }

    /// Extends, once, the deadline of each expired send whose topic no other broker group accepts. Waiting is better than
    /// refusing here: the client has nowhere else to send, and it does not retry a refused send that is asynchronous or goes to a
    /// queue that the application chose.
    pub(super) async fn extend_send_deadlines(&self, now: Instant) {
        let due = self.due_sends(now);
        if due.is_empty() {
            return;
        }
        let context = &self.context;
        let mut extended = HashSet::default();
        let queries = async {
            for (number, topic) in &due {
                let network = &*context.process.world.network;
                let name_servers = context.registration_status.addresses();
                if !context.other_groups.accept_topic(&context.config, &name_servers, network, topic).await {
                    extended.insert(*number);
                }
            }
        };
        // If the route queries time out, the unchecked sends keep their deadlines, as another group might accept them.
        let _ = timeout(ROUTE_QUERY_TIMEOUT, queries).await;
        for request in &mut self.waiting.lock().requests {
            if extended.contains(&request.number) {
                request.deadline += SEND_LEADER_WAIT_MAX.saturating_sub(LEADER_WAIT_MAX);
                request.is_deadline_extended = true;
            }
        }
    }

    /// Returns the sequence number and topic of each send whose deadline has passed and has not been extended yet.
    fn due_sends(&self, now: Instant) -> Vec<(u64, String)> {
        let requests = &self.waiting.lock().requests;
        let is_due =
            |request: &&Request| request.is_send && !request.is_deadline_extended && request.deadline <= now;
        requests.iter().filter(is_due).filter_map(|due| Some((due.number, due.topic()?))).collect()
    }

    /// Refuses the requests whose deadlines have passed at `now`, and returns the earliest remaining deadline. `no_leader` is set
    /// if no leader can be reached, and supplies the error text.
    pub(super) fn refuse_expired(&self, now: Instant, no_leader: Option<&Refusal>) -> Option<Instant> {
        // If this member is stopping and cannot reach a leader, it refuses all requests at once, regardless of their deadlines.
        let is_last = no_leader.is_some() && self.context.replica.is_stopping();
        let late = self.take_matching(|request| is_last || request.deadline <= now);
        if !late.is_empty() {
            self.count_forwarded(late.len());
            let remark = no_leader
                .map_or("the leader was not ready in time".into(), |no_leader| no_leader.remark.clone());
            let refusal = Refusal::unavailable(remark);
            for request in &late {
                self.refuse(&request.reply_to, request.last_refusal.as_deref().unwrap_or(&refusal));
            }
            self.channel.flush();
        }
        self.waiting.lock().requests.iter().map(|request| request.deadline).min()
    }

    /// Removes and returns the waiting requests for which `is_taken` returns true.
    fn take_matching(&self, is_taken: impl Fn(&Request) -> bool) -> VecDeque<Request> {
        let requests = &mut self.waiting.lock().requests;
        if !requests.iter().any(&is_taken) {
            return VecDeque::new();
        }
        let (taken, kept) = std::mem::take(requests).into_iter().partition(is_taken);
        *requests = kept;
        taken
    }
}
