//! Nearly all messages are in an archive, while its store and the members fail. A run has each episode once,
//! in any order, and reads all messages after each. It ends with a forced recovery.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use raftmq_api::{ChangeTopic, DeleteTopic, TakeOverArchive, TransferLeadership};

use super::ledger::{BODY_BYTES, BROKER_RETENTION_MS, Ledger, QUEUES, UNLIMITED};
use super::script::{HOUR_S, PATIENCE_S, Script};
use crate::bucket::{Fate, SimulatedBucket};
use crate::cluster::{Cluster, MEMBER_COUNT, StartMode};
use crate::disk::{DiskCopy, ProcessEnd};
use crate::episode::Episode;
use crate::fault::FaultKind;
use crate::nemesis::Nemesis;
use crate::network::{HostId, LinkConditions};
use crate::owed::producer::{FILLER_TOPIC, SEGMENT_BYTES, fill_segment};
use crate::owed::session::BROKER;
use crate::promise::Promise;

/// The cache holds a small part of the archive.
pub(super) const CACHE_BYTES: usize = 256 << 10;
const LOCAL_BYTES: u64 = SEGMENT_BYTES * 3 / 2;
const RETENTION_SEGMENTS: u64 = 8;
const SHORTER_MS: i64 = 20_000;
const LONGER_MS: i64 = 3 * BROKER_RETENTION_MS;
const RECREATED_TOPIC: &str = "alerts";
const CHANGING_TOPIC: &str = "visits";
const TOPICS: [(&str, Option<i64>); 5] = [
    (RECREATED_TOPIC, None),
    ("clicks", None),
    ("invoices", Some(LONGER_MS)),
    ("payments", Some(UNLIMITED)),
    (CHANGING_TOPIC, Some(SHORTER_MS)),
];
/// The leader looks for expired messages, or for unneeded objects, within this time.
const SCAN_S: u32 = 12;
/// This time exceeds all limited retention times, and the interval of the search for garbage.
const SWEEP_S: u32 = 7 * HOUR_S;
/// A leader that cannot use the archive is replaced within this time.
const SUCCESSION_S: u32 = 60;
/// Objects have at least this size, and the files with which members try their writes are smaller.
const OBJECT_BYTES_MIN: usize = 100;
const NEMESIS_TIME: Duration = Duration::from_secs(12);
const NEMESIS_KINDS: &[FaultKind] = {
    use FaultKind::*;
    &[Kill, PowerLoss, PowerLossBehind, Stop, Hang, Cut, CutOneWay, Isolation, Delay, Reset, SlowDisk]
};

/// The reason why only the leader cannot use the archive.
#[derive(Clone, Copy, Debug)]
enum LeaderFault {
    Hangs,
    NoWrites,
    NoArchive,
    /// Only writes of whole objects fail.
    NoUploads,
}

struct Run<'a> {
    script: &'a mut Script,
    bucket: SimulatedBucket,
    ledger: Ledger,
}

pub(super) async fn run(script: &mut Script, selected: &[Episode]) -> Result<()> {
    use Episode::*;
    let mut episodes = vec![
        RandomFaults,
        StoreOutage,
        UnfitLeader,
        FullDisks,
        LateUpload,
        UnconfirmedUpload,
        InterruptedUpload,
        SizeLimit,
        LostFiles,
        Hours,
    ];
    script.random.shuffle(&mut episodes);
    episodes.retain(|episode| selected.contains(episode));
    let bucket = script.controller.control(|cluster| cluster.bucket.clone()).await?;
    let mut run = Run { script, bucket, ledger: Ledger::default() };
    Box::pin(run.prepare()).await?;
    for episode in episodes {
        run.script.trace(format!("episode {episode:?}")).await?;
        let retention_ms = run.script.pick(&[None, Some(SHORTER_MS), Some(LONGER_MS), Some(UNLIMITED)]);
        Box::pin(run.set_retention(CHANGING_TOPIC, retention_ms)).await?;
        Box::pin(run.play(episode)).await?;
        Box::pin(run.heal_and_check()).await?;
    }
    for episode in [Expiry, Takeover].into_iter().filter(|episode| selected.contains(episode)) {
        run.script.trace(format!("episode {episode:?}")).await?;
        Box::pin(run.play(episode)).await?;
    }
    let pulls = run.ledger.archived_pulls;
    // The ledger counts a pull only if an earlier episode has seen its message leave the log.
    let has_read = pulls > 0 && run.bucket.has_served_readers();
    ensure!(has_read || selected != Episode::ALL, "no pull has read from the archive");
    run.script.report.operations += run.ledger.sends as u64 + pulls;
    run.script.trace(format!("{pulls} pulls have read from the archive")).await
}

fn others(member: HostId) -> [HostId; 2] {
    [(member + 1) % MEMBER_COUNT, (member + 2) % MEMBER_COUNT]
}

fn set_links_to(cluster: &Cluster, member: HostId, is_cut: bool) {
    for other in others(member) {
        cluster.fabric.set_link(other, member, LinkConditions { is_cut, ..LinkConditions::default() });
    }
}

impl Run<'_> {
    async fn prepare(&mut self) -> Result<()> {
        self.script.set("retention_ms", &BROKER_RETENTION_MS.to_string()).await?;
        self.script.set("local_retention_bytes", &LOCAL_BYTES.to_string()).await?;
        for (topic, retention_ms) in TOPICS {
            self.create_topic(topic).await?;
            self.set_retention(topic, retention_ms).await?;
        }
        self.heal_and_check().await
    }

    async fn pause(&self, seconds: u32) -> Result<()> {
        self.script.controller.pause(u64::from(seconds) * 1000).await
    }

    async fn create_topic(&mut self, topic: &'static str) -> Result<()> {
        ensure!(self.script.create_topic(topic, QUEUES).await, "the topic {topic} is refused");
        self.ledger.add_topic(topic);
        Ok(())
    }

    async fn delete_topic(&mut self, topic: &str) -> Result<()> {
        Box::pin(self.script.insist(DeleteTopic { topic: topic.to_owned(), ..Default::default() })).await
    }

    async fn set_retention(&mut self, topic: &str, ms: Option<i64>) -> Result<()> {
        if self.ledger.retention_ms(topic) != ms {
            let attributes =
                vec![format!("retention.ms={}", ms.map(|ms| ms.to_string()).unwrap_or_default())];
            let change = ChangeTopic { topic: topic.to_owned(), attributes, ..Default::default() };
            Box::pin(self.script.insist(change)).await?;
            self.judge().await?;
            self.ledger.set_retention_ms(topic, ms);
        }
        Ok(())
    }

    async fn set_retention_bytes(&mut self, bytes: Option<u64>) -> Result<()> {
        Box::pin(self.script.set("retention_bytes", &bytes.unwrap_or(0).to_string())).await?;
        self.judge().await?;
        self.ledger.retention_bytes = bytes;
        Ok(())
    }

    /// Sends until this many segments are filled, and returns the number of sends that have failed.
    async fn send_segments(&mut self, segments: u64) -> Result<u32> {
        let mut failures = 0;
        for _ in 0..(segments * SEGMENT_BYTES).div_ceil(BODY_BYTES as u64) {
            let choice = self.script.random.number();
            while !self.ledger.send(&mut self.script.actors.session, choice).await? {
                failures += 1;
                ensure!(failures < 2 * PATIENCE_S, "sends keep failing");
                self.pause(1).await?;
            }
        }
        Ok(failures)
    }

    async fn judge(&mut self) -> Result<()> {
        let log = Box::pin(self.script.log_extent()).await?;
        self.ledger.judge(self.script.now_ms(), &log)
    }

    async fn read_all(&mut self) -> Result<()> {
        let mut tries = 0;
        while let Some(obstacle) = self.ledger.read(&mut self.script.actors.session, false).await? {
            tries += 1;
            ensure!(tries * SCAN_S < PATIENCE_S, Promise::Stored.broken(obstacle));
            self.pause(SCAN_S).await?;
        }
        self.judge().await
    }

    /// Sends until the messages so far have to leave the log, and waits until that is within its bound.
    async fn move_to_archive(&mut self) -> Result<()> {
        self.script.actors.disconnect_all();
        self.script.find_leader().await?;
        self.send_segments(2).await?;
        let end_ms = self.script.now_ms() + i64::from(3 * PATIENCE_S) * 1000;
        loop {
            let log = Box::pin(self.script.log_extent()).await?;
            if log.ends_at - log.begins_at <= LOCAL_BYTES + SEGMENT_BYTES {
                return Ok(());
            }
            ensure!(self.script.now_ms() < end_ms, Promise::DiskUse.broken(format!("the log stays {log:?}")));
        }
    }

    async fn heal_and_check(&mut self) -> Result<()> {
        self.bucket.heal();
        self.move_to_archive().await?;
        if let Some(key) = self.bucket.repair() {
            bail!(
                Promise::Retained.broken(format!("a listed object was deleted, and {key} had to replace it"))
            );
        }
        self.read_all().await
    }

    /// Waits until [`Ledger::find_kept`] finds nothing.
    async fn await_expiry(&mut self, end: u64, is_limited: fn(Option<i64>) -> bool) -> Result<()> {
        let mut tries = 0;
        loop {
            self.pause(SCAN_S).await?;
            self.read_all().await?;
            let Some(kept) = self.ledger.find_kept(end, is_limited) else { return Ok(()) };
            tries += 1;
            ensure!(tries * SCAN_S < PATIENCE_S, Promise::Deleted.broken(kept));
        }
    }

    /// Waits until the bucket has as many objects as the leader lists, and returns that number.
    async fn await_no_garbage(&mut self) -> Result<usize> {
        let mut tries = 0;
        loop {
            self.pause(SCAN_S).await?;
            self.script.find_leader().await?;
            let metrics = self.script.actors.session.http("GET /metrics", "").await?.unwrap_or_default();
            let series = metrics.lines().find(|line| line.starts_with("raftmq_archive_objects"));
            let value =
                series.and_then(|line| line.rsplit(' ').next()).context("no metric counts objects")?;
            let listed = value.parse::<f64>()? as usize;
            let keys = self.bucket.object_keys();
            if keys.len() == listed {
                return Ok(listed);
            }
            tries += 1;
            let what = format!("{listed} objects are listed, and the bucket has {}: {keys:?}", keys.len());
            ensure!(tries * SCAN_S < PATIENCE_S, Promise::NoGarbage.broken(what));
        }
    }

    async fn play(&mut self, episode: Episode) -> Result<()> {
        match episode {
            Episode::RandomFaults => self.inject_random_faults().await,
            Episode::StoreOutage => self.serve_without_store().await,
            Episode::UnfitLeader => self.replace_unfit_leader().await,
            Episode::FullDisks => self.fill_disks().await,
            Episode::LateUpload => self.overtake_upload().await,
            Episode::UnconfirmedUpload => self.deafen_uploader().await,
            Episode::InterruptedUpload => self.interrupt_uploader().await,
            Episode::SizeLimit => self.limit_size().await,
            Episode::LostFiles => {
                let kind = self.script.pick(&[FaultKind::EmptiedDisk, FaultKind::LostViews]);
                Box::pin(self.script.lose_files(kind)).await
            }
            Episode::Hours => self.script.leap(2 * HOUR_S).await,
            Episode::Expiry => self.outlast_retention().await,
            Episode::Takeover => self.recover_by_force().await,
            Episode::CrowdedDisks | Episode::OutdatedReport | Episode::LeftBehind => {
                bail!("{episode:?} belongs to the runs with neighbours")
            }
        }
    }

    async fn inject_random_faults(&mut self) -> Result<()> {
        use Fate::*;
        let mut fates = vec![Succeeds; self.script.pick(&[8, 30])];
        fates.extend([SucceedsLate, FailsWithoutEffect, FailsAfterEffect, FailsBeforeEffect]);
        self.bucket.set_faults(0..MEMBER_COUNT, &fates);
        let Script { actors, controller, random, report, .. } = &mut *self.script;
        let seed = random.number();
        let faults = controller.control(move |cluster| {
            let mut nemesis = Nemesis::new(seed, NEMESIS_KINDS, &[]);
            nemesis.inject_faults(cluster, NEMESIS_TIME);
            nemesis.heal_all(cluster);
            nemesis.done
        });
        let ledger = &mut self.ledger;
        let end = tokio::time::Instant::now() + NEMESIS_TIME;
        let traffic = async move {
            while tokio::time::Instant::now() < end {
                ledger.send(&mut actors.session, random.number()).await?;
                if random.below(8) == 0 {
                    ledger.probe(&mut actors.session, random.number()).await?;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            anyhow::Ok(())
        };
        let (done, ()) = futures_util::future::try_join(faults, traffic).await?;
        for (kind, count) in done {
            *report.faults.entry(kind).or_default() += count;
        }
        // Expiry and deletions meet the faults of the store too.
        self.pause(2 * SCAN_S).await
    }

    async fn serve_without_store(&mut self) -> Result<()> {
        let leader = self.script.find_leader().await?;
        let hosts = if self.script.one_in(2) { leader..leader + 1 } else { 0..MEMBER_COUNT };
        self.bucket.set_faults(hosts, &[self.script.pick(&[Fate::Hangs, Fate::FailsWithoutEffect])]);
        let breach = |what: &str| Promise::Availability.broken(format!("while the store is away, {what}"));
        for _ in 0..2 {
            let failures = self.send_segments(2).await?;
            ensure!(failures == 0, breach("sends fail"));
            // Old messages may be out of reach, but must not be skipped.
            self.ledger.read(&mut self.script.actors.session, false).await?;
            self.pause(SCAN_S).await?;
            if let Some(obstacle) = self.ledger.read(&mut self.script.actors.session, true).await? {
                bail!(breach(&obstacle));
            }
        }
        self.judge().await
    }

    /// Returns the latest term and its leader.
    async fn leadership(&self) -> Result<(u64, HostId)> {
        self.script.controller.control(|cluster| cluster.leader()).await?.context("no member has led")
    }

    async fn replace_unfit_leader(&mut self) -> Result<()> {
        use LeaderFault::*;
        // The last fault makes its member unfit for an hour.
        for fault in [Hangs, NoWrites, NoArchive, NoUploads] {
            let leader = self.script.find_leader().await?;
            let only_leader = leader..leader + 1;
            match fault {
                Hangs => self.bucket.set_faults(only_leader, &[Fate::Hangs]),
                NoWrites => self.bucket.refuse_writes(only_leader, 0),
                NoArchive => self.restart_as_leader_without_archive(leader).await?,
                NoUploads => self.bucket.refuse_writes(only_leader, OBJECT_BYTES_MIN),
            }
            let end_ms = self.script.now_ms() + i64::from(SUCCESSION_S) * 1000;
            self.send_segments(1).await?;
            while self.leadership().await?.1 == leader {
                let what =
                    format!("member {leader} still leads, although its archive has the fault {fault:?}");
                ensure!(self.script.now_ms() < end_ms, Promise::Availability.broken(what));
                self.pause(1).await?;
            }
            self.move_to_archive().await?;
            self.bucket.heal();
            if matches!(fault, NoArchive) {
                self.kill(leader).await?;
            }
        }

        // If the fault is the store's, each member may try once, and then the leader stays.
        self.bucket.refuse_writes(0..MEMBER_COUNT, self.script.pick(&[0, OBJECT_BYTES_MIN]));
        self.send_segments(1).await?;
        self.pause(2 * SUCCESSION_S).await?;
        let settled = self.leadership().await?;
        self.pause(SUCCESSION_S).await?;
        let what = "the leadership keeps moving, although no member can write to the archive";
        ensure!(self.leadership().await? == settled, Promise::Availability.broken(what.to_owned()));
        Ok(())
    }

    async fn restart_as_leader_without_archive(&mut self, member: HostId) -> Result<()> {
        self.script.actors.disconnect_all();
        let restarting = self.script.controller.control(move |cluster| {
            let cache_bytes = cluster.archive_cache_bytes.take();
            cluster.kill(member, ProcessEnd::Killed, true);
            cluster.run_for(Duration::from_secs(SCAN_S.into()));
            cluster.archive_cache_bytes = cache_bytes;
        });
        restarting.await?;
        self.script.find_leader().await?;
        Box::pin(
            self.script.insist(TransferLeadership { broker: BROKER.to_owned(), node: member as u64 + 1 }),
        )
        .await
    }

    async fn fill_disks(&mut self) -> Result<()> {
        /// These fillers exceed the largest disk.
        const FILLERS_MAX: u32 = 1000;
        self.bucket.set_faults(0..MEMBER_COUNT, &[Fate::FailsWithoutEffect]);
        self.script.count_fault(FaultKind::FullDisk);
        self.send_segments(1).await?;
        let mut fillers = 0;
        while self.script.send_filler((FILLER_TOPIC, 0), SEGMENT_BYTES as usize / 4).await {
            fillers += 1;
            ensure!(fillers < FILLERS_MAX, Promise::Retained.broken("the disks drop unarchived messages"));
        }
        self.pause(2 * SCAN_S).await
    }

    /// Returns the leader, whose upload hangs until the bucket is healed.
    async fn hold_upload(&mut self) -> Result<HostId> {
        self.bucket.hold_next_upload();
        self.send_segments(1).await?;
        for _ in 0..PATIENCE_S {
            if let Some(leader) = self.bucket.held_uploader() {
                return Ok(leader);
            }
            self.pause(1).await?;
        }
        bail!("a complete segment is not uploaded")
    }

    async fn kill(&mut self, member: HostId) -> Result<()> {
        self.script.count_fault(FaultKind::Kill);
        self.script.controller.control(move |cluster| cluster.kill(member, ProcessEnd::Killed, true)).await
    }

    async fn overtake_upload(&mut self) -> Result<()> {
        let leader = self.hold_upload().await?;
        self.delete_topic(RECREATED_TOPIC).await?;
        self.create_topic(RECREATED_TOPIC).await?;
        self.kill(leader).await?;
        self.move_to_archive().await
    }

    async fn deafen_uploader(&mut self) -> Result<()> {
        let leader = self.hold_upload().await?;
        self.script.count_fault(FaultKind::CutOneWay);
        let cutting = self.script.controller.control(move |cluster| {
            cluster.bucket.heal();
            set_links_to(cluster, leader, true);
            // With short ticks, the segment's other objects are uploaded while the lease lasts.
            cluster.run_for(Duration::from_millis(300));
        });
        cutting.await?;
        self.pause(2 * SCAN_S).await?;
        self.script.controller.control(move |cluster| set_links_to(cluster, leader, false)).await
    }

    async fn interrupt_uploader(&mut self) -> Result<()> {
        let leader = self.hold_upload().await?;
        let after = Duration::from_millis(self.script.random.below(60));
        let kind = self.script.pick(&[FaultKind::Hang, FaultKind::Kill, FaultKind::PowerLoss]);
        self.script.count_fault(kind);
        let interrupting = self.script.controller.control(move |cluster| {
            cluster.bucket.heal();
            cluster.run_for(after);
            match kind {
                FaultKind::Hang => cluster.hang(leader, Duration::from_secs(8)),
                FaultKind::Kill => cluster.kill(leader, ProcessEnd::Killed, true),
                _ => (0..MEMBER_COUNT).for_each(|member| cluster.kill(member, ProcessEnd::PowerLost, true)),
            }
        });
        interrupting.await?;
        self.pause(SCAN_S).await
    }

    async fn limit_size(&mut self) -> Result<()> {
        let bytes = RETENTION_SEGMENTS * SEGMENT_BYTES;
        self.set_retention_bytes(Some(bytes)).await?;
        self.send_segments(RETENTION_SEGMENTS / 2).await?;
        self.move_to_archive().await?;
        let end = Box::pin(self.script.log_extent()).await?.ends_at;
        self.kill(self.script.actors.session.api_node).await?;
        self.script.actors.disconnect_all();
        self.script.find_leader().await?;
        self.await_expiry(end.saturating_sub(bytes + SEGMENT_BYTES), |own| own.is_none()).await?;
        self.set_retention_bytes(None).await
    }

    async fn outlast_retention(&mut self) -> Result<()> {
        fill_segment(&mut self.script.actors.session).await?;
        self.script.leap(SWEEP_S).await?;
        self.await_expiry(u64::MAX, |own| own != Some(UNLIMITED)).await?;
        self.await_no_garbage().await.map(drop)
    }

    /// The leader continues as a new group, and new members replace the others.
    async fn recover_by_force(&mut self) -> Result<()> {
        let survivor = self.hold_upload().await?;
        self.script.count_fault(FaultKind::ForcedRecovery);
        let recovering = self.script.controller.control(move |cluster| {
            (0..MEMBER_COUNT).for_each(|member| cluster.kill(member, ProcessEnd::Killed, false));
            cluster.bucket.heal();
            let command = "raftmq recover --dir /data --force-new-quorum";
            cluster.run_command_on(survivor, command, Duration::from_secs(PATIENCE_S.into()))?;
            cluster.start(survivor);
            anyhow::Ok(cluster.bucket.object_keys())
        });
        let inherited = recovering.await??;
        for member in others(survivor) {
            self.pause(SCAN_S).await?;
            let joining = self.script.controller.control(move |cluster| {
                cluster.machine(member).replace_files(&DiskCopy::default());
                cluster.set_start_mode(member, StartMode::Join(survivor));
                cluster.start(member);
            });
            joining.await?;
        }
        self.pause(SCAN_S).await?;
        Box::pin(self.script.set("expiry_paused", "false")).await?;
        self.heal_and_check().await?;
        for (topic, _) in TOPICS {
            self.delete_topic(topic).await?;
        }
        self.pause(SCAN_S).await?;
        self.script.leap(SWEEP_S).await?;
        self.pause(2 * SCAN_S).await?;
        let lost = &inherited - &self.bucket.object_keys();
        ensure!(lost.is_empty(), Promise::Retained.broken(format!("the predecessor has lost {lost:?}")));
        Box::pin(self.script.insist(TakeOverArchive::default())).await?;
        let left = self.await_no_garbage().await?;
        ensure!(left == 0, Promise::NoGarbage.broken(format!("{left} objects outlive all their messages")));
        Ok(())
    }
}
