//! Sends timers that outlive their segments, in a run of the cluster simulator in which messages expire
//! within seconds. So all its faults meet a leader that carries messages forward.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::actors::Actors;
use super::arrivals::{ARRIVAL_TOPIC, Arrivals};
use super::session::Session;
use super::step::{Names, SendKind, Step, Via};
use crate::cluster::{Cluster, MEMBER_COUNT};
use crate::promise::{Breaches, Promise};

const SEND_PAUSE: Duration = Duration::from_millis(300);
/// The timers are due at about this time after the start, when the faults end.
const DUE_AFTER_S: i64 = 20;
/// They have to arrive within this many pauses after the producers have stopped.
const ARRIVAL_PAUSES_MAX: u32 = 200;
const END_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct OutlivingTimers(oneshot::Receiver<Result<()>>);

impl OutlivingTimers {
    /// Sends until `stop` is set. `may_be_early` is for runs in which several clocks are wrong.
    pub(crate) fn start(cluster: &mut Cluster, stop: Arc<AtomicBool>, may_be_early: bool) -> Self {
        let (finish, finished) = oneshot::channel();
        cluster.start_program(|world| async move {
            let actors = Actors::new(Session::new(world, Names::Apart, MEMBER_COUNT));
            drop(finish.send(Box::pin(send_and_read(actors, &stop, may_be_early)).await));
        });
        Self(finished)
    }

    pub(crate) fn check(mut self, cluster: &mut Cluster, breaches: &mut Breaches) {
        cluster.run_until(END_TIMEOUT, |_| !self.0.is_empty());
        match self.0.try_recv() {
            Ok(Ok(())) => {}
            Ok(Err(error)) => breaches.add(Promise::Delayed, format_args!("long timers: {error:#}")),
            Err(_) => breaches.add(Promise::Service, "long timers could not be read"),
        }
    }
}

async fn send_and_read(mut actors: Actors, stop: &AtomicBool, may_be_early: bool) -> Result<()> {
    let mut arrivals = Arrivals::default();
    arrivals.may_be_early = may_be_early;
    let due_s = actors.session.now_ms() / 1000 + DUE_AFTER_S;
    while actors.open_all(1).await.is_err() {
        actors.disconnect_all();
        sleep(SEND_PAUSE).await;
    }
    while !stop.load(Ordering::Relaxed) {
        let kind = SendKind::Timer { seconds: (due_s - actors.session.now_ms() / 1000).max(2) as u32 };
        let send = Step::Send { topic: ARRIVAL_TOPIC, queue: 0, count: 1, kind, via: Via::Remoting };
        if Box::pin(actors.execute(send)).await.is_err() {
            actors.disconnect_all();
        }
        actors.session.events.drain(..).for_each(|(time_ms, event)| arrivals.note(time_ms, &event));
        arrivals.read(&mut actors.session).await?;
        sleep(SEND_PAUSE).await;
    }
    for _ in 0..ARRIVAL_PAUSES_MAX {
        arrivals.read(&mut actors.session).await?;
        if arrivals.require_due(i64::MAX).is_ok() {
            break;
        }
        sleep(SEND_PAUSE).await;
    }
    arrivals.require_due(i64::MAX)
}
