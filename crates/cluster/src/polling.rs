//! Asks peers for their state without letting a silent one delay the answer. A request goes on in the background when its caller
//! stops waiting, so the answer of a distant peer serves the next caller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A peer that nobody has asked for this long is forgotten.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(600);

pub enum Polled<T> {
    Answered(Arc<T>),
    Failed,
    /// The peer has neither answered nor failed yet.
    Late,
}

impl<T> Polled<T> {
    pub fn answer(self) -> Option<Arc<T>> {
        if let Self::Answered(answer) = self { Some(answer) } else { None }
    }
}

/// The time at which a request has ended, and its answer unless it has failed.
type Outcome<T> = Option<(Instant, Option<Arc<T>>)>;

struct Peer<T> {
    asked_at: Instant,
    outcome: watch::Sender<Outcome<T>>,
}

pub struct Poller<T> {
    peers: Mutex<BTreeMap<String, Peer<T>>>,
    /// While a request has no answer, an earlier one is used up to this age.
    age_max: Duration,
}

impl<T: Send + Sync + 'static> Poller<T> {
    pub fn new(age_max: Duration) -> Self {
        Self { peers: Mutex::default(), age_max }
    }

    /// Runs `request` unless one for this peer is under way, and waits until `patience` after the start of that request.
    pub async fn poll(
        &self,
        peer: &str,
        patience: Duration,
        request: impl Future<Output = Option<T>> + Send + 'static,
    ) -> Polled<T> {
        let (asked_at, mut outcome) = self.start(peer, request);
        let has_ended = |outcome: &Outcome<T>| outcome.as_ref().is_some_and(|(at, _)| *at >= asked_at);
        let _ = timeout_at(asked_at + patience, outcome.wait_for(has_ended)).await;
        match outcome.borrow().clone().filter(|(at, _)| at.elapsed() <= self.age_max) {
            Some((_, Some(answer))) => Polled::Answered(answer),
            Some((_, None)) => Polled::Failed,
            None => Polled::Late,
        }
    }

    fn start(
        &self,
        peer: &str,
        request: impl Future<Output = Option<T>> + Send + 'static,
    ) -> (Instant, watch::Receiver<Outcome<T>>) {
        let mut peers = self.peers.lock();
        let now = Instant::now();
        peers.retain(|_, peer| now < peer.asked_at + UNUSED_TIMEOUT);
        let peer = peers
            .entry(peer.to_owned())
            .or_insert_with(|| Peer { asked_at: now, outcome: watch::Sender::new(None) });
        // The task of a request holds the only other sender.
        if peer.outcome.sender_count() == 1 {
            peer.asked_at = now;
            let outcome = peer.outcome.clone();
            raftmq_world::spawn(async move {
                let answer = request.await.map(Arc::new);
                outcome.send_replace(Some((Instant::now(), answer)));
            });
        }
        (peer.asked_at, peer.outcome.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_peer_delays_one_caller_and_serves_the_next() {
        let (ms, poller, began) =
            (Duration::from_millis, Poller::new(Duration::from_secs(3)), Instant::now());
        let after = |delay, answer| async move {
            sleep(ms(delay)).await;
            answer
        };
        assert!(matches!(poller.poll("a", ms(100), after(500, Some(1))).await, Polled::Late));
        assert!(matches!(poller.poll("a", ms(100), after(0, Some(2))).await, Polled::Late));
        assert_eq!(began.elapsed(), ms(100));
        sleep(ms(500)).await;
        assert_eq!(poller.poll("a", ms(100), after(500, None)).await.answer(), Some(Arc::new(1)));
        sleep(ms(500)).await;
        assert!(matches!(poller.poll("a", ms(100), after(500, Some(3))).await, Polled::Failed));
        sleep(ms(5000)).await;
        assert!(
            matches!(poller.poll("a", ms(100), after(500, Some(4))).await, Polled::Late),
            "3 is outdated"
        );
    }
}
