//! `raftmq backup`: copies the committed log of running groups. A later run copies only what is new.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use raftmq_api::text::format_bytes;
use raftmq_api::{Broker, ListBrokers, Page, Problem, ProblemKind, Service, split_answer};
use raftmq_world::World;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::manifest::{COMPLETE_FILE, Manifest, Part, UNFINISHED_FILE};
use crate::causes::with_causes;
use crate::cli::log_reader::members::{Expired, MembersLog, confirmed_end, describe};
use crate::cli::log_reader::{Extent, Found, Frame, Frames};
use crate::cli::operations::terminal::note;
use crate::cli::target::TargetArgs;
use crate::config::values::size;
use crate::http::commit_log::CommitLogView;
use crate::http_client::group::AdminClient;
use crate::http_client::remote::RemoteService;
use crate::output::print_line;
use crate::storage::location::Location;

/// A part ends with the first frame that reaches this length, or with its segment.
const PART_BYTES: usize = 16 << 20;
/// The progress is recorded after this many bytes, so an interrupted backup repeats no more than that.
const PROGRESS_BYTES: u64 = 1 << 30;
/// A backup begins this many times if the oldest segment expires while it is copied.
const ATTEMPTS: usize = 3;
/// This many parts are written at the same time, while the next one is read.
const WRITES_AT_ONCE: usize = 3;
/// This many parts of an earlier backup are checked at the same time.
const CHECKS_AT_ONCE: usize = 32;
const TOO_SLOW_REMEDY: &str = "leave out --rate, or use a faster backup location";
const ARCHIVE_NOTICE: &str = "the backup has the local log and the list of archived objects, but not the archived objects \
    themselves, so a restored node needs the same --archive";
/// A backup waits this long for an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args, Clone, Debug)]
pub(crate) struct BackupArgs {
    /// The location of the backup: a directory, s3://BUCKET/PREFIX, or the https:// address of a bucket with a prefix. If the location
    /// has a backup of the same broker group, only the new data is copied
    #[arg(value_name = "PLACE")]
    place: String,
    #[command(flatten)]
    target: TargetArgs,
    /// Back up only this broker group. Default: all broker groups of the cluster
    #[arg(long, value_name = "NAME")]
    broker: Option<String>,
    /// Copy at most this many bytes per second. 0 means no limit
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = |text: &str| size(text).map_err(|expected| format!("expected {expected}")))]
    rate: u64,
}

pub(crate) async fn run(args: &BackupArgs, world: &World) -> anyhow::Result<()> {
    ensure!(
        args.rate == 0 || args.rate >= 64 << 10,
        "--rate {} is too slow: expected 0 or at least 64KiB",
        args.rate
    );
    refuse_verb(&args.place, world)?;
    let target = args.target.resolve(world)?;
    let node = target.node(args.broker.clone()).await?;
    let groups = node.groups_of_cluster().await?;
    let root = Location::open(&args.place, true)?;
    if args.broker.is_none() {
        let service = RemoteService::new(target.world.network.clone(), vec![node.addr.clone()]);
        let listed = listed_brokers(&service).await.unwrap_or_default();
        for Broker { name, .. } in
            listed.iter().filter(|broker| groups.iter().all(|(own, _)| *own != broker.name))
        {
            note(&format!(
                "warning: {name} is left out, because it is not in this node's layout. Back it up at one of its own nodes"
            ));
        }
    }
    // The failure of one group does not keep the others from being backed up.
    let mut failures = Vec::new();
    let mut kind = ProblemKind::Failed;
    for (name, mut client) in groups {
        let folder = root.of_broker(&name)?;
        folder.restrict();
        client.addr = leader_among(&client, &target.addresses).await.unwrap_or(client.addr.clone());
        if let Err(error) = back_up_before_expiry(&client, &folder, args.rate, world).await {
            kind = error.downcast_ref::<Problem>().map_or(kind, |problem| problem.kind);
            failures.push(format!("{name} is not backed up: {}", with_causes(&error)));
        }
    }
    ensure!(failures.is_empty(), kind.with(failures.join("\n")));
    Ok(())
}

/// Includes the broker groups that only share the name servers. Returns `None` if the node cannot list them.
async fn listed_brokers(service: &RemoteService) -> Option<Vec<Broker>> {
    let answer = service.execute(ListBrokers::default().into()).await.ok()?;
    Some(split_answer::<Page<Broker>>(&answer).ok()?.0.items)
}

/// Refuses a place that looks like a subcommand, unless a directory of that name has files already.
fn refuse_verb(place: &str, world: &World) -> Result<(), Problem> {
    const VERBS: [&str; 12] = [
        "list", "ls", "show", "describe", "status", "verify", "restore", "create", "delete", "remove", "rm",
        "help",
    ];
    if !VERBS.contains(&place)
        || world.disk.list(std::path::Path::new(place)).is_ok_and(|files| !files.is_empty())
    {
        return Ok(());
    }
    Err(ProblemKind::Invalid.with(format!(
        "`raftmq backup` has no subcommands, so {place} would become a new backup directory. If you want \
         that, write ./{place}; to examine a backup, run `raftmq log verify --backup PLACE`"
    )))
}

/// Returns another given address if the group's leader answers there, as its own may not hold on this host.
async fn leader_among(client: &AdminClient<'_>, addresses: &[String]) -> Option<String> {
    let group_id = describe(client, &client.addr).await.ok()?.group_id;
    let others = addresses.iter().filter(|addr| **addr != client.addr).map(async |addr| {
        let log = describe(client, addr).await.ok().filter(|log| log.group_id == group_id)?;
        is_current(client, addr, &log).await.then(|| addr.clone())
    });
    join_all(others).await.into_iter().flatten().next()
}

/// Makes a backup, and begins again if the log's oldest segment expires before it is copied.
async fn back_up_before_expiry(
    client: &AdminClient<'_>,
    location: &Location,
    rate: u64,
    world: &World,
) -> anyhow::Result<()> {
    for _ in 0..ATTEMPTS {
        match back_up(client, location, rate, world).await {
            Err(error) if error.is::<Expired>() => {}
            done => return done,
        }
    }
    bail!(
        "{Expired}: {TOO_SLOW_REMEDY}. If you use an archive, another remedy is to increase the time for \
         which messages stay on the local disk"
    )
}

/// The members of a group that answer.
struct ReachableMembers {
    /// The log from the latest start to the latest commit of any member. Everything before that start has expired.
    log: CommitLogView,
    /// The admin APIs. The leader's is the last, as it has the most work.
    addresses: Vec<String>,
    nodes: Vec<(u64, String)>,
    has_leader: bool,
}

async fn reachable_members(client: &AdminClient<'_>) -> anyhow::Result<ReachableMembers> {
    let cluster = client.fetch_cluster(&client.addr).await?;
    let mut log = describe(client, &client.addr).await?;
    let mut members = vec![(is_current(client, &client.addr, &log).await, client.addr.clone())];
    let others = cluster.members.iter().filter(|member| member.id != cluster.node_id).map(async |member| {
        let addr = cluster.address_from_here(member.id, &client.addr)?;
        Some((describe(client, &addr).await.ok()?, addr))
    });
    for (other, addr) in join_all(others).await.into_iter().flatten() {
        if other.group_id == log.group_id {
            log.has_archive |= other.has_archive;
            log.begins_at = log.begins_at.max(other.begins_at);
            log.committed_end = log.committed_end.max(other.committed_end);
            members.push((is_current(client, &addr, &other).await, addr));
        }
    }
    members.sort_by_key(|(is_leader, _)| *is_leader);
    let mut has_leader = members.iter().any(|(is_leader, _)| *is_leader);
    // The leader's HTTP port may be closed to this host, but a follower can ask the leader.
    if !has_leader && let Some(end) = confirmed_end(client).await {
        log.committed_end = log.committed_end.max(end);
        has_leader = true;
    }
    Ok(ReachableMembers {
        log,
        has_leader,
        addresses: members.into_iter().map(|(_, addr)| addr).collect(),
        nodes: cluster.members.iter().map(|member| (member.id, member.raft.clone())).collect(),
    })
}

/// Returns true if the member leads with a majority. Any other member may be cut off without knowing it.
async fn is_current(client: &AdminClient<'_>, addr: &str, log: &CommitLogView) -> bool {
    match log.is_current {
        Some(is_current) => is_current,
        None => {
            client.fetch_cluster(addr).await.is_ok_and(|own| own.ready && own.leader_id == Some(own.node_id))
        }
    }
}

async fn reachable_members_after_election(client: &AdminClient<'_>) -> anyhow::Result<ReachableMembers> {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        let reachable_members = reachable_members(client).await?;
        if reachable_members.has_leader || Instant::now() >= deadline {
            return Ok(reachable_members);
        }
        sleep(LEADER_POLL_INTERVAL).await;
    }
}

async fn back_up(
    client: &AdminClient<'_>,
    location: &Location,
    rate: u64,
    world: &World,
) -> anyhow::Result<()> {
    let began_ms = world.clock.now_ms();
    let ReachableMembers { log, addresses, nodes, has_leader } =
        reachable_members_after_election(client).await?;
    let name = &log.broker_name;
    let mut manifest =
        Manifest { nodes, began_ms, is_unconfirmed: !has_leader, ..usable_backup(location, &log).await? };
    let (from, to) = (manifest.end(), log.committed_end);
    ensure!(
        from <= to,
        "cannot update the backup, because the backup in {} is newer than the log of every member that \
         answers",
        location.name()
    );
    print_line(format_args!("{name}: {} to copy", format_bytes(to - from)))?;
    let mut source = MembersLog::new(client, addresses, Some(rate).filter(|rate| *rate > 0));
    if let Some(file) = manifest.snapshot_name() {
        location.write(&file, source.snapshot(manifest.start).await?.encode()).await?;
    }
    let extent = Extent::exact(log.segment_bytes, from..to);
    let (parts, cut_parts) = mpsc::channel(1);
    let cutter = PartCutter { frames: Frames::new(source, extent)?, extent, parts };
    let reading = cutter.cut(manifest.parts.last().map(|last| last.chain));
    let (read, written) = tokio::join!(reading, write_parts(cut_parts, location, &mut manifest));
    if let Err(error) = written.and(read) {
        // The error of the copy says more than that of this write.
        let _ = manifest.write(location, UNFINISHED_FILE).await;
        return Err(error);
    }
    finish(location, &manifest).await?;
    let size = format_bytes(manifest.end() - manifest.start);
    let last =
        manifest.parts.last().map(|last| format!(", up to entry {}", last.last_entry)).unwrap_or_default();
    ensure!(
        has_leader,
        "no leader has answered, so the backup may lack acknowledged messages. Check that {} reaches its \
         group and this host reaches the voters' admin APIs; through a mapped port, give the leader's \
         address. The rest is saved: {size}{last}",
        client.addr
    );
    print_line(format_args!("{name}: the backup in {} is complete: {size}{last}", location.name()))?;
    if log.has_archive {
        print_line(format_args!("{name}: {ARCHIVE_NOTICE}"))?;
    }
    let growth = describe(client, &client.addr).await.map(|now| now.committed_end.saturating_sub(to));
    if let Ok(growth) = growth
        && to - from >= PART_BYTES as u64
        && growth > to - from
    {
        tracing::warn!(
            "{name}: the log has grown by {} during the backup, which is faster than the backup could copy \
             it: {TOO_SLOW_REMEDY}",
            format_bytes(growth)
        );
    }
    Ok(())
}

/// Returns a manifest with the files of earlier runs that a backup of `log` can keep.
async fn usable_backup(location: &Location, log: &CommitLogView) -> anyhow::Result<Manifest> {
    let group_id = log
        .group_id
        .clone()
        .context("cannot make a backup, because this member is not in a broker group yet")?;
    let complete = Manifest::read(location, COMPLETE_FILE).await?;
    if let Some(other) = complete.as_ref().filter(|complete| complete.group_id != group_id) {
        bail!(
            "{} has a backup of the broker group {}, but this group has the id {group_id}: choose another \
             location. A restored or recovered group gets a new id",
            location.name(),
            other.group_id
        );
    }
    let unfinished = Manifest::read(location, UNFINISHED_FILE).await.ok().flatten();
    let earlier = [complete, unfinished].into_iter().flatten().filter(|earlier| earlier.group_id == group_id);
    let Manifest { start, parts, .. } = earlier.max_by_key(Manifest::end).unwrap_or_default();
    let (start, files) = (start.max(log.begins_at), location.files().await?);
    let parts = parts.into_iter().filter(|part| part.start >= start);
    let mut parts: Vec<_> =
        parts.take_while(|part| files.get(&part.file_name()) == Some(&part.len())).collect();
    if let Some(frozen) = first_frozen(location, &parts).await? {
        print_line(format_args!(
            "{}: {} is in a storage class without instant reads, so the backup is written again from that \
             file onward. Exclude the backup from the bucket's lifecycle rules",
            log.broker_name,
            location.name_of(&parts[frozen].file_name())
        ))?;
        parts.truncate(frozen);
    }
    Ok(Manifest {
        cluster: log.cluster.clone(),
        broker_name: log.broker_name.clone(),
        group_id,
        segment_bytes: log.segment_bytes,
        has_archive: log.has_archive,
        start,
        parts,
        ..Manifest::default()
    })
}

/// Returns the position of the first part that a restore could not read.
async fn first_frozen(location: &Location, parts: &[Part]) -> anyhow::Result<Option<usize>> {
    let names = Vec::from_iter(parts.iter().map(Part::file_name));
    let checks = Vec::from_iter(names.iter().map(|name| location.is_frozen(name)));
    let mut answers = stream::iter(checks).buffered(CHECKS_AT_ONCE).enumerate();
    while let Some((at, is_frozen)) = answers.next().await {
        if is_frozen? {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

/// Makes `manifest` the complete backup, and removes the files of expired segments.
async fn finish(location: &Location, manifest: &Manifest) -> anyhow::Result<()> {
    let files = location.files().await?;
    let mut needed = manifest.parts.iter().map(Part::file_name).chain(manifest.snapshot_name());
    if let Some(missing) = needed.find(|file| !files.contains_key(file)) {
        bail!(
            "cannot complete the backup, because {} was removed while the backup was running, perhaps by \
             another backup: run only one backup at a time",
            location.name_of(&missing)
        );
    }
    manifest.write(location, COMPLETE_FILE).await?;
    if files.keys().any(|file| manifest.has_outlived(file)) {
        let name = &manifest.broker_name;
        print_line(format_args!(
            "{name}: the segments that the broker group has deleted are deleted from the backup too"
        ))?;
    }
    for file in files.keys().filter(|file| manifest.has_outlived(file) || *file == UNFINISHED_FILE) {
        location.remove(file).await?;
    }
    Ok(())
}

/// Writes parts, and adds them to a manifest in their order.
async fn write_parts(
    mut parts: mpsc::Receiver<(Part, Vec<u8>)>,
    location: &Location,
    manifest: &mut Manifest,
) -> anyhow::Result<()> {
    let start = manifest.end();
    let write = |(part, bytes): (Part, Vec<u8>)| async move {
        location.write(&part.file_name(), bytes.into()).await.map(|()| part)
    };
    let mut written = stream::poll_fn(|context| parts.poll_recv(context)).map(write).buffered(WRITES_AT_ONCE);
    while let Some(part) = written.next().await.transpose()? {
        manifest.parts.push(part);
        let copied = part.end - start;
        if copied / PROGRESS_BYTES > (part.start - start) / PROGRESS_BYTES {
            manifest.write(location, UNFINISHED_FILE).await?;
            print_line(format_args!("{}: {} copied", manifest.broker_name, format_bytes(copied)))?;
        }
    }
    Ok(())
}

/// Gathers frames into parts.
struct PartCutter<'a> {
    frames: Frames<MembersLog<'a>>,
    extent: Extent,
    parts: mpsc::Sender<(Part, Vec<u8>)>,
}

impl PartCutter<'_> {
    /// Reads the frames behind the one with the checksum `chain`.
    async fn cut(mut self, mut chain: Option<u32>) -> anyhow::Result<()> {
        self.frames.seek(self.extent.start, chain);
        let (mut bytes, mut last) = (Vec::new(), None::<Frame>);
        while let Some(frame) = self.next_frame(chain).await? {
            let begins_segment = frame.header.physical_offset.is_multiple_of(self.extent.segment_bytes);
            if let Some(last) = last.as_ref().filter(|_| begins_segment || bytes.len() >= PART_BYTES) {
                self.end_part(std::mem::take(&mut bytes), last).await?;
            }
            bytes.extend_from_slice(&frame.bytes);
            (chain, last) = (Some(frame.checksum), Some(frame));
        }
        match last {
            Some(last) => self.end_part(bytes, &last).await,
            None => Ok(()),
        }
    }

    /// Returns the frame behind the one with the checksum `chain`, from any member that has it intact.
    async fn next_frame(&mut self, chain: Option<u32>) -> anyhow::Result<Option<Frame>> {
        let mut failures = 0;
        loop {
            let corruption = match self.frames.next().await? {
                Some(Found::Corruption(corruption)) => corruption,
                Some(Found::Frame(frame)) => return Ok(Some(frame)),
                None => return Ok(None),
            };
            failures += 1;
            let description = corruption.description;
            ensure!(
                failures < self.frames.source.member_count(),
                "no member has an intact copy of this part of the log: {description}"
            );
            tracing::warn!(
                "another member is asked for this part of the log, because one copy is corrupt: \
                 {description}"
            );
            self.frames.source.change_member();
            self.frames.seek(corruption.range.start, chain);
        }
    }

    async fn end_part(&mut self, bytes: Vec<u8>, last: &Frame) -> anyhow::Result<()> {
        let end = last.header.end();
        let (start, checksum) = (end - bytes.len() as u64, crc32c::crc32c(&bytes));
        let part = Part { start, end, checksum, last_entry: last.header.index, chain: last.checksum };
        self.parts.send((part, bytes)).await.ok().context("a part of the backup was not written")
    }
}
