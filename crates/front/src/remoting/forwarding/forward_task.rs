//! Task that forwards the queued requests of one client to the current leader, or serves them if this member leads.

use std::sync::Arc;

use raftmq_world::hash::HashMap;
use tokio::time::{Instant, sleep, sleep_until};

use crate::group::leader::{CurrentLeader, wait_for_leader};
use crate::limits::{FORWARD_RETRY_DELAY, LEADER_WAIT_MAX};
use crate::network::mux::MuxSession;
use crate::remoting::forwarding::leader_stream::LeaderStream;
use crate::remoting::forwarding::queue::ForwardQueue;
use crate::remoting::handlers::send_batch::SendBatch;
use crate::remoting::request_dispatcher::{ForwardAlone, RequestDispatcher};

/// One client's streams to the current leader and to former leaders, by node id.
type LeaderStreams = HashMap<u64, LeaderStream>;

/// Forwards queued requests until the client has disconnected and needs no more answers.
pub(super) async fn forward_requests(queue: Arc<ForwardQueue>, forward_alone: ForwardAlone) {
    let dispatcher = RequestDispatcher::new(queue.context.clone(), queue.channel.clone(), forward_alone);
    let mut dispatcher = dispatcher.without_capacity_wait();
    let mut streams = LeaderStreams::default();
    let mut ends_at = None;
    while wait_for_request(&queue, &streams, &mut ends_at).await {
        // The whole iteration uses one `now`, so a send cannot be refused as expired without having been considered for an
        // extension of its deadline.
        let now = Instant::now();
        queue.extend_send_deadlines(now).await;
        let leader = CurrentLeader::find(&queue.context);
        let Some(until) = queue.refuse_expired(now, leader.unknown_reason()) else { continue };
        match leader {
            _ if !former_leaders_give_way(&queue, &leader, &streams, now) => sleep(FORWARD_RETRY_DELAY).await,
            CurrentLeader::Local => serve_locally(&queue, &mut dispatcher).await,
            CurrentLeader::Remote(member, mux) => send_to_leader(&queue, &mut streams, member, &mux).await,
            // The wait has a minimum, as each iteration scans the whole queue.
            CurrentLeader::Unknown(_) => {
                wait_for_leader(&queue.context, until.max(Instant::now() + FORWARD_RETRY_DELAY)).await
            }
        }
    }
}

/// Waits until the first queued request is due for an attempt, and returns true. Returns false when the task should end: the
/// client has disconnected, the queue is empty, and either only pulls are unanswered or `ends_at` has passed. This function sets
/// `ends_at` when it first finds the queue empty after the disconnect. A kept request has no such limit.
async fn wait_for_request(
    queue: &ForwardQueue,
    streams: &LeaderStreams,
    ends_at: &mut Option<Instant>,
) -> bool {
    loop {
        if let Some(not_before) = queue.first_not_before() {
            if let Some(not_before) = not_before {
                sleep_until(not_before).await;
            }
            return true;
        }
        if !queue.is_client_gone() {
            queue.wait_for_change().await;
            continue;
        }
        let ends_at = *ends_at.get_or_insert_with(|| Instant::now() + LEADER_WAIT_MAX);
        let is_over = Instant::now() >= ends_at || streams.values().all(LeaderStream::has_only_pulls);
        if is_over && !queue.has_unsettled_kept() {
            return false;
        }
        sleep(FORWARD_RETRY_DELAY).await;
    }
}

/// Returns false while requests to this leader must wait for earlier ones that a former leader may refuse.
fn former_leaders_give_way(
    queue: &ForwardQueue,
    leader: &CurrentLeader,
    streams: &LeaderStreams,
    now: Instant,
) -> bool {
    let current = match leader {
        CurrentLeader::Local => None,
        CurrentLeader::Remote(member, _) => Some(member),
        CurrentLeader::Unknown(_) => return true,
    };
    let mut former = streams.iter().filter(|(member, _)| Some(*member) != current);
    former.all(|(_, stream)| stream.give_way(queue, now))
}

/// Executes the queued requests on this member, which has become the leader.
async fn serve_locally(queue: &ForwardQueue, dispatcher: &mut RequestDispatcher) {
    let mut requests = queue.take_all();
    let count = requests.len();
    let mut sends = SendBatch::with_capacity(requests.iter().map(|request| request.frame.len()).sum());
    let mut submitted = Vec::new();
    while let Some(mut request) = requests.pop_front() {
        // The earlier requests may have taken so long that the client has given this one up.
        if request.reply_to.keeper.is_some() && request.deadline <= Instant::now() {
            queue.requeue(request);
            continue;
        }
        // From here on the dispatcher counts the request as in flight, so the guard must stop counting it.
        request.guard = None;
        let Some(command) = request.command() else { continue };
        let command = if request.reply_to.is_oneway { command.oneway() } else { command };
        let Err(refusal) = dispatcher.handle(&command, &mut sends).await else {
            submitted.extend(sends.take_held_refusal().map(|refusal| (request, refusal)));
            continue;
        };
        request.guard = Some(queue.open_request(request.frame.len()));
        if refusal.needs_leader {
            queue.requeue(request.retry_later());
            // This member may serve again in a moment, and the later requests must not be the first then.
            requests.drain(..).for_each(|later| queue.requeue(later));
        } else {
            queue.retry_or_give_up(request, refusal);
        }
    }
    dispatcher.finish(&mut sends);
    for (mut request, refusal) in submitted {
        if let Ok(refusal) = refusal.await {
            request.guard = Some(queue.open_request(request.frame.len()));
            queue.retry_or_give_up(request, refusal);
        }
    }
    queue.count_forwarded(count);
}

/// Sends the queued requests to `member`, the current leader, and opens a stream to it if necessary.
async fn send_to_leader(
    queue: &Arc<ForwardQueue>,
    streams: &mut LeaderStreams,
    member: u64,
    mux: &Arc<MuxSession>,
) {
    streams.retain(|_, stream| !stream.must_reopen());
    if streams.get(&member).is_some_and(LeaderStream::rejects_requests) {
        // `member` has refused a request because it was not the leader, and will refuse all later ones on this stream. Wait until
        // all of them are back in the queue, so that they are retried in their original order.
        return sleep(FORWARD_RETRY_DELAY).await;
    }
    let stream = streams.entry(member).or_insert_with(|| LeaderStream::open(queue, member, mux));
    stream.send(queue).await;
}
