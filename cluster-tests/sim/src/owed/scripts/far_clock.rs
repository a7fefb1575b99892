//! One member's clock is off by seconds or by years, while members fail, stay down and idle. No timer, lease
//! or retention may end early, and once the clock is right, none may be stuck.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};

use super::script::{DAY_S, HOUR_S, PATIENCE_S, Script};
use crate::cluster::MEMBER_COUNT;
use crate::disk::ProcessEnd;
use crate::fault::FaultKind;
use crate::network::HostId;
use crate::owed::arrivals::CLOCK_PRECISION_MS;
use crate::owed::reports::read_log_extent;
use crate::owed::step::{Protocol, SendKind, Step, Verdict};
use crate::promise::Promise;

const STEPS: usize = 24;
const RETENTION_S: u32 = 6 * HOUR_S;
/// A clock is off by one of these amounts or up to twice as much. Certificates are valid for a little longer.
const ERRORS_S: [u32; 8] = [3, 25, 45, 600, 4 * HOUR_S, 2 * DAY_S, 200 * DAY_S, 2400 * DAY_S];
const DELAYS_S: [u32; 6] = [10, 30, 90, 900, 5 * HOUR_S, DAY_S];
const IDLE_TIMES_S: [u32; 4] = [60, 720, 720, 2 * HOUR_S];
/// A small message is stored within this distance of the log's end, or else begins the next segment.
const MESSAGE_REACH_BYTES: u64 = 4096;

struct Run<'a> {
    script: &'a mut Script,
    /// The only member whose clock is ever wrong.
    member: HostId,
    /// The end of the lease of each message in flight.
    leases: BTreeMap<usize, i64>,
    /// Ends of the log with their times. A message was stored behind each right after that time.
    log_ends: Vec<(u64, i64)>,
}

pub(super) async fn run(script: &mut Script) -> Result<()> {
    script.set("retention_hours", &(RETENTION_S / HOUR_S).to_string()).await?;
    script.attempt(Step::Switch { group: 0, protocol: Protocol::GrpcSimple }).await;
    let member = script.random.below(MEMBER_COUNT as u64) as HostId;
    let mut run = Run { script, member, leases: BTreeMap::new(), log_ends: Vec::new() };
    for seconds in DELAYS_S {
        run.add_deadlines(seconds).await?;
    }
    for _ in 0..STEPS {
        run.take_step().await?;
        run.watch(run.script.pick(&[1, 3, 12])).await?;
    }
    run.require_recovery().await
}

impl Run<'_> {
    async fn take_step(&mut self) -> Result<()> {
        match self.script.random.below(12) {
            0..2 => self.set_wrong_clock().await,
            2 => self.set_clock(0).await,
            3..5 => self.script.toggle_outage().await,
            5..7 => self.script.fail_over().await,
            7 => self.script.leap(self.script.pick(&IDLE_TIMES_S)).await,
            8 => {
                // No member measures the time that passes while all are down.
                let end = ProcessEnd::Killed;
                let controller = &self.script.controller;
                controller
                    .control(move |own| (0..MEMBER_COUNT).for_each(|node| own.kill(node, end, true)))
                    .await?;
                self.set_wrong_clock().await?;
                self.script.leap(self.script.pick(&IDLE_TIMES_S)).await
            }
            _ => self.add_deadlines(self.script.pick(&DELAYS_S)).await,
        }
    }

    async fn set_wrong_clock(&mut self) -> Result<()> {
        let least_ms = u64::from(self.script.pick(&ERRORS_S)) * 1000;
        let error_ms = (least_ms + self.script.random.below(least_ms)).cast_signed();
        self.script.count_fault(FaultKind::FarClock);
        self.set_clock(self.script.pick(&[error_ms, error_ms, -error_ms])).await
    }

    async fn set_clock(&self, ahead_ms: i64) -> Result<()> {
        let member = self.member;
        self.script.trace(format!("the clock of member {member} is {ahead_ms} ms ahead")).await?;
        let setting = self.script.controller.control(move |cluster| {
            cluster.machine(member).clock.correct(cluster.now());
            cluster.machine(member).clock.move_wall_clock(ahead_ms);
        });
        setting.await
    }

    /// Adds a timer and a lease of this length, a message with a delay level, and a segment.
    async fn add_deadlines(&mut self, seconds: u32) -> Result<()> {
        let script = &mut *self.script;
        let log_end = (read_log_extent(&script.actors.session).await?.ends_at, script.now_ms());
        let timer = script.send(SendKind::Timer { seconds }).await;
        let level = script.send(SendKind::DelayLevel).await;
        let plain = script.send(SendKind::Plain).await;
        script.trace(format!("timer {timer:?} and lease {plain:?} of {seconds} s, level {level:?}")).await?;
        self.log_ends.extend(plain.map(|_| log_end));
        script.attempt(Step::FillSegment).await;
        let end_ms = script.now_ms() + i64::from(seconds) * 1000;
        let leased = self.consume(seconds, Verdict::Hang).await?;
        self.leases.extend(leased.into_iter().map(|message| (message, end_ms)));
        Ok(())
    }

    async fn consume(&mut self, invisible_s: u32, verdict: Verdict) -> Result<Vec<usize>> {
        let received = self.script.consume(0, invisible_s, verdict).await;
        for message in &received {
            let early_ms = self.leases.remove(message).map_or(0, |end_ms| end_ms - self.script.now_ms());
            let what = format!("the lease of message {message} ends {early_ms} ms early");
            ensure!(early_ms <= CLOCK_PRECISION_MS, Promise::Popped.broken(what));
        }
        Ok(received)
    }

    /// Lets time pass, and fails if anything ends early.
    async fn watch(&mut self, seconds: u32) -> Result<()> {
        for _ in 0..seconds {
            self.script.wait(1).await?;
            while !self.consume(20, Verdict::Ack).await?.is_empty() {}
        }
        let expired_below = read_log_extent(&self.script.actors.session).await?.expired_below;
        if let Some((_, stored_ms)) =
            self.log_ends.iter().rfind(|(end, _)| end + MESSAGE_REACH_BYTES < expired_below)
        {
            let early_ms = stored_ms + i64::from(RETENTION_S) * 1000 - self.script.now_ms();
            let what = format!("the log below {expired_below} expires {early_ms} ms early");
            ensure!(early_ms <= CLOCK_PRECISION_MS, Promise::Retained.broken(what));
        }
        Ok(())
    }

    async fn require_recovery(&mut self) -> Result<()> {
        self.script.end_outage().await?;
        self.set_clock(0).await?;
        self.watch(15).await?;
        let mut message = 0;
        for seconds in [HOUR_S, 2] {
            message = self.script.send(SendKind::Timer { seconds }).await.context("a timer is refused")?;
        }
        self.watch(10).await?;
        let is_stuck = self.script.arrivals.awaited.contains_key(&message);
        ensure!(!is_stuck, Promise::Delayed.broken("a new timer is stuck although all clocks are right"));
        self.script.leap(2 * DAY_S).await?;
        self.script.await_arrivals(self.script.now_ms()).await?;
        let (last_end, _) = *self.log_ends.last().context("no send was acknowledged")?;
        for _ in 0..PATIENCE_S {
            self.watch(1).await?;
            if self.leases.is_empty() && self.script.log_extent().await?.expired_below >= last_end {
                return self.script.require_idle_log().await;
            }
        }
        let log = self.script.log_extent().await?;
        let what = format!("the leases {:?} or the log below {last_end} do not end: {log:?}", self.leases);
        bail!(Promise::FreesItself.broken(what))
    }
}
