//! `raftmq restore`: makes the data directory of a new group's first member from a backup.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::future::join_all;
use raftmq_api::text::{counted, format_bytes, one_line};
use raftmq_api::time::{format_duration, format_time};
use raftmq_raft::{ForcedRecovery, GroupId};
use raftmq_store::{CorruptionPolicy, EntryId, Identity, SegmentSnapshot, Store};
use raftmq_world::World;

use super::manifest::Manifest;
use super::restore_topic::{self, TopicArgs};
use super::source::BackupLog;
use crate::cli::log_reader::{Found, Frames};
use crate::cli::recover::{
    EXPIRY_NOTICE, UNFINISHED, accepts_connections, archive_advice, first_change, open_store, raft_address,
};
use crate::output::print_line;

/// A broker group that still runs corrects the restored users. After a restore of the whole cluster, nothing can.
const REVOCATION_NOTICE: &str = "the users and secrets that you have revoked since the backup work again, unless a broker \
     group of the same cluster has kept its data and is running. Otherwise, revoke them again";

#[derive(Args, Clone, Debug)]
pub(crate) struct RestoreArgs {
    /// The location of the backup, as you gave it to `raftmq backup`: a directory, s3://BUCKET/PREFIX, or the https:// address of a
    /// bucket with a prefix
    #[arg(value_name = "PLACE")]
    place: String,
    /// The data directory to create. For any broker group other than the node's first, use groups/NAME inside the node's
    /// data directory, where NAME is the broker group's name
    #[arg(long, required_unless_present = "topic")]
    dir: Option<PathBuf>,
    /// The id of the node that will use the directory
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    id: u16,
    /// The address at which other members will reach the restored node. Default: the node's address in the old broker group
    #[arg(long, value_name = "HOST:PORT", value_parser = raft_address)]
    raft: Option<String>,
    /// The name of the broker group to restore, if the backup contains several
    #[arg(long, value_name = "NAME")]
    broker: Option<String>,
    /// Leave out this log entry and all later entries, for example to undo the deletion of a topic. `raftmq log entries` lists the
    /// entries
    #[arg(long, value_name = "INDEX", value_parser = clap::value_parser!(u64).range(1..))]
    before_entry: Option<u64>,
    /// Make a separate copy that runs beside the old broker group and never replaces it. The copy needs its own addresses and its own
    /// name server
    #[arg(long, requires = "raft")]
    as_copy: bool,
    #[command(flatten)]
    topic: TopicArgs,
}

pub(crate) async fn run(args: &RestoreArgs, world: &World) -> anyhow::Result<()> {
    let backup = BackupLog::open(&args.place, args.broker.as_deref()).await?;
    if backup.manifest.is_unconfirmed {
        print_line(
            "no leader answered when this backup was last updated, so the backup's data may be older than \
             its date suggests",
        )?;
    }
    let Some(path) = &args.dir else {
        let world = world.clone();
        return Box::pin(restore_topic::run(&args.topic, &backup, args.before_entry, world)).await;
    };
    let node = u64::from(args.id);
    let dir = path.display();
    let (manifest, extent, snapshot) = (backup.manifest.clone(), backup.extent(), backup.snapshot().await?);
    let frames = Frames::new(backup, extent)?;
    let old_group: GroupId = manifest.group_id.parse().context("read the broker group's id in the backup")?;
    let old_address = manifest.nodes.iter().find(|(id, _)| *id == node).map(|(_, address)| address.clone());
    let address = args.raft.clone().or(old_address).with_context(|| {
        format!(
            "the node's address is unknown, because the old broker group had no node {node}: set --raft \
             HOST:PORT"
        )
    })?;
    check_last_entry(args.before_entry, &manifest, snapshot.as_ref())?;
    check_directory(args, path, &manifest, world)?;
    if !args.as_copy {
        check_old_group_is_gone(&manifest, world).await?;
    }
    let Manifest { cluster, broker_name, segment_bytes, began_ms, has_archive, .. } = manifest;
    let identity = Identity { cluster, broker_name, node_id: node, segment_bytes };
    let store = create_store(path, &identity, snapshot.as_ref(), world)?;
    let restored = append_log(&store, frames, args.before_entry).await.and_then(|messages| {
        let recovery = ForcedRecovery::open_restored(store.clone(), node, old_group, world)?
            .with_first_change(first_change(&store)?);
        let group = if args.as_copy {
            recovery.force_new_group_for_copy(&address, world)
        } else {
            recovery.force_new_group(&address, world)
        };
        Ok((messages, recovery.last_entry().index, group?))
    });
    let closed = store.close();
    let (messages, last, group) =
        restored.with_context(|| format!("{dir} is incomplete, so no node starts in it"))?;
    closed.context("close the directory")?;
    let age = format_duration(world.clock.now_ms().saturating_sub(began_ms).max(0).unsigned_abs());
    let (cluster, name, address) =
        (one_line(&identity.cluster), one_line(&identity.broker_name), one_line(&address));
    print_line(format_args!("{name} is restored up to entry {last}, with {}", counted(messages, "message")))?;
    print_line(format_args!("the backup is from {}, {age} ago", format_time(began_ms)))?;
    print_line(EXPIRY_NOTICE)?;
    print_line(REVOCATION_NOTICE)?;
    if has_archive {
        print_line(format_args!("older messages are in the archive: {}", archive_advice(args.as_copy)))?;
        if args.before_entry.is_some() && snapshot.is_some() {
            print_line(
                "the restored broker group does not know the segments that were archived after the chosen \
                 entry, even if their messages are older",
            )?;
        }
    }
    let archive = if has_archive { " --archive <URL>" } else { "" };
    print_line(format_args!(
        "node {node} is the only member of the new broker group {group}. Start it with:"
    ))?;
    Ok(print_line(format_args!(
        "  --id {node} --dir {dir} --raft {address} --peers {node}={address} --cluster {cluster} \
         --broker-name {name} --segment-size {segment_bytes}{archive}"
    ))?)
}

fn check_last_entry(
    before_entry: Option<u64>,
    manifest: &Manifest,
    snapshot: Option<&SegmentSnapshot>,
) -> anyhow::Result<()> {
    let first = snapshot.map_or(0, |snapshot| snapshot.last_entry().index) + 1;
    let last = manifest.parts.last().map_or(first, |last| last.last_entry);
    match before_entry {
        Some(index) if !(first..=last).contains(&index) => {
            bail!("cannot use --before-entry {index}: expected an entry from {first} to {last}")
        }
        _ => Ok(()),
    }
}

fn check_directory(
    args: &RestoreArgs,
    path: &Path,
    manifest: &Manifest,
    world: &World,
) -> anyhow::Result<()> {
    let dir = path.display();
    let files = world.disk.list(path).with_context(|| format!("list {dir}"))?;
    let is_empty = files.iter().all(|path| path.ends_with("lost+found") || path.ends_with("groups"));
    ensure!(is_empty, "cannot restore the backup, because {dir} is not empty: name a new directory");
    let needed = manifest.end() - manifest.start;
    let absolute = std::path::absolute(path)?;
    let free =
        absolute.ancestors().find_map(|dir| world.disk.usage(dir).ok()).map_or(u64::MAX, |usage| usage.free);
    ensure!(
        needed < free || args.before_entry.is_some(),
        "cannot restore the backup, because the log takes {}, and the disk of {dir} has {} free",
        format_bytes(needed),
        format_bytes(free)
    );
    Ok(())
}

/// Fails if a node of the old group answers. The restored group would stop it for good, although it has more than the backup.
async fn check_old_group_is_gone(manifest: &Manifest, world: &World) -> anyhow::Result<()> {
    let answers =
        join_all(manifest.nodes.iter().map(|(_, address)| accepts_connections(address, world))).await;
    match manifest.nodes.iter().zip(answers).find(|(_, answers)| *answers) {
        Some(((node, address), _)) => bail!(
            "cannot restore the backup, because node {node} of the old group answers at {address}, or a \
             previously restored node does. Stop it permanently, or add --as-copy to read the backup. If it \
             still has its data, `raftmq recover` loses fewer messages"
        ),
        None => Ok(()),
    }
}

/// Creates a store whose log is empty and begins at the snapshot. No node starts in it.
fn create_store(
    path: &Path,
    identity: &Identity,
    snapshot: Option<&SegmentSnapshot>,
    world: &World,
) -> anyhow::Result<Arc<Store>> {
    let store = open_store(path, identity, CorruptionPolicy::Refuse, world)?;
    ForcedRecovery::bar_until_forced(store.clone(), identity.node_id, UNFINISHED, world)?;
    if snapshot.is_none() {
        return Ok(store);
    }
    store.schedule_restore(snapshot)?;
    store.close()?;
    open_store(path, identity, CorruptionPolicy::Refuse, world)
}

/// Appends the entries of a backup as a follower would, and returns the number of their messages.
async fn append_log(
    store: &Store,
    mut frames: Frames<BackupLog>,
    before_entry: Option<u64>,
) -> anyhow::Result<u64> {
    let mut messages = 0;
    loop {
        let next = store.log().last().map_or(0, |last| last.index + 1);
        if Some(next) == before_entry {
            return Ok(messages);
        }
        match frames.next().await? {
            Some(Found::Frame(frame)) if frame.is_entry() => {
                store.append_frame(
                    EntryId { term: frame.header.term, index: frame.header.index },
                    &frame.bytes,
                )?;
                messages += u64::from(frame.header.records);
            }
            // The store writes its own fillers.
            Some(Found::Frame(_)) => {}
            Some(Found::Corruption(corruption)) if next == 0 => bail!("{}", corruption.description),
            Some(Found::Corruption(corruption)) => {
                bail!(
                    "{}; to restore everything that comes before that file, add --before-entry {next}",
                    corruption.description
                )
            }
            None => return Ok(messages),
        }
    }
}
