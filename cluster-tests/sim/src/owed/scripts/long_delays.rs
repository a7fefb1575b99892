//! Timers wait for many times the retention of three days, beside steady traffic and failovers. Each has to
//! arrive once and on time, and they must not keep the traffic on the disks.
//!
//! A day's traffic comes within seconds. The clocks leap from there to each due time, and to the next day.

use anyhow::{Context, Result, ensure};

use super::script::{DAY_S, Script};
use crate::cluster::MEMBER_COUNT;
use crate::fault::FaultKind;
use crate::owed::producer::FILLER_TOPIC;
use crate::owed::step::SendKind;
use crate::promise::Promise;
use crate::space::Space;

pub(super) const SEGMENT_BYTES: u64 = 256 << 10;
pub(super) const CAPACITY: Space = Space { bytes: 128 << 20, inodes: 1 << 20 };
const BODY_BYTES: usize = 31 << 10;
const MESSAGES_PER_DAY: usize = 128;
const RETENTION_DAYS: usize = 3;
/// All files of a member take less than this share of the bodies that are retained or pending.
const DISK_USE_PERCENT_MAX: u64 = 130;
/// Members get this long to free the space of the day that has expired at once.
const EXPIRY_S: u32 = 30;
/// The activity begins this long before the next timer is due, so that an early one is noticed.
const WATCHED_S: i64 = 15;

pub(super) async fn run(script: &mut Script, days: u32) -> Result<()> {
    script.actors.session.body_bytes = BODY_BYTES;
    let mut peak_percent = 0;
    for day in 0..=days {
        match script.random.below(12) {
            0..3 => script.fail_over().await?,
            3 => script.lose_files(FaultKind::LostViews).await?,
            4 if script.actors.session.absent.is_none() => script.lose_files(FaultKind::EmptiedDisk).await?,
            _ => {}
        }
        script.wait(EXPIRY_S).await?;
        let left = days - day;
        let any = 1 + script.random.below(left.max(1).into()) as u32;
        let mut delays = if day == 0 { vec![1, days.div_ceil(2), days] } else { vec![any] };
        delays.retain(|delay| *delay <= left);
        send_traffic(script, &delays).await?;
        peak_percent = peak_percent.max(check_disk_use(script, day).await?);
        // A member that is down for more than the retention time needs a snapshot.
        if script.one_in(if script.actors.session.absent.is_some() { 3 } else { 12 }) {
            script.toggle_outage().await?;
        }
        pass_day(script).await?;
    }
    let timers = script.arrivals.arrived.len();
    ensure!(script.arrivals.awaited.is_empty(), Promise::Delayed.broken("a timer has expired unread"));
    script
        .trace(format!("{timers} timers have arrived, and the disk use was up to {peak_percent} %"))
        .await?;
    script.require_idle_log().await
}

/// Sends the messages of a day. Among them are timers with these delays in days.
async fn send_traffic(script: &mut Script, delays: &[u32]) -> Result<()> {
    let mut messages: Vec<_> = (0..MESSAGES_PER_DAY).map(|index| delays.get(index)).collect();
    script.random.shuffle(&mut messages);
    for delay in messages {
        if let Some(days) = delay {
            let sent = script.send(SendKind::Timer { seconds: days * DAY_S }).await;
            sent.with_context(|| format!("a timer of {days} days is refused"))?;
        } else {
            ensure!(script.send_filler((FILLER_TOPIC, 0), BODY_BYTES).await, "a send is refused");
        }
    }
    Ok(())
}

/// Returns the use of the fullest disk, in percent of the bodies that are retained or pending.
async fn check_disk_use(script: &Script, day: u32) -> Result<u64> {
    let absent = script.actors.session.absent;
    let measuring = script.controller.control(move |cluster| {
        let running = (0..MEMBER_COUNT).filter(|member| absent != Some(*member));
        running.map(|member| cluster.machine(member).used_space().bytes).fold(0, u64::max)
    });
    let used = measuring.await?;
    let retained = (RETENTION_DAYS * MESSAGES_PER_DAY * BODY_BYTES) as u64;
    let live = (script.arrivals.awaited.len() * BODY_BYTES) as u64;
    let percent = 100 * used / (retained + live);
    let what = format!("day {day}: {used} bytes are used for {retained} retained and {live} live ones");
    ensure!(percent < DISK_USE_PERCENT_MAX, Promise::DiskUse.broken(what));
    script.trace(what).await?;
    Ok(percent)
}

async fn pass_day(script: &mut Script) -> Result<()> {
    let end_ms = script.now_ms() + i64::from(DAY_S) * 1000;
    let mut due_times: Vec<_> = script.arrivals.awaited.values().copied().filter(|ms| *ms < end_ms).collect();
    due_times.sort_unstable();
    for due_ms in due_times {
        if let Ok(seconds) = u32::try_from((due_ms - script.now_ms()) / 1000 - WATCHED_S) {
            script.leap(seconds).await?;
        }
        if script.one_in(4) {
            script.fail_over().await?;
        }
        script.await_arrivals(due_ms).await?;
    }
    script.leap(u32::try_from((end_ms - script.now_ms()) / 1000).unwrap_or(0)).await
}
