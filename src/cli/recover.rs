//! `raftmq recover`: lets one surviving member carry on as a new group after the majority of its group is permanently lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use raftmq_api::time::{format_duration, format_time};
use raftmq_broker::state::{
    ConfigOverride, ConfigOverrideCommand, ConfigOverrides, DedupWindow, OffsetCommand, Offsets, Views,
};
use raftmq_raft::{Change, FlushMode, ForcedRecovery};
use raftmq_store::{CorruptionPolicy, Identity, OpenFiles, ScrubThrottle, Store, StoreError, StoreOptions};
use raftmq_world::World;

use crate::config::values::host_and_port;
use crate::output::print_line;

/// The time limit for connecting to another member, and for querying it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason with which a node refuses to start in a directory until its restore is complete.
pub(crate) const UNFINISHED: &str =
    "`raftmq restore` has not finished this directory: restore the backup again into a new directory";
pub(crate) const EXPIRY_NOTICE: &str = "nothing will be deleted, even on a full disk. Check the group's and \
    topics' retention, then run `raftmq settings set expiry_paused false`. Never start earlier releases, \
    which ignore the pause";

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct RecoverArgs {
    /// The data directory of a stopped member. For a node's additional broker groups, use groups/NAME inside the node's data directory
    #[arg(long)]
    dir: PathBuf,
    /// Create a new broker group whose only member is this member. Log entries that only other members have are lost, and
    /// you can no longer
    /// use the data directories of the other members
    #[arg(long)]
    force_new_quorum: bool,
    /// Prepare a directory that you have copied from a data directory, so that the copy can run alone, isolated from its
    /// broker group. After a recovery, use this flag to read messages that exist only in an old member's directory. Never
    /// use this flag on the original directory
    #[arg(long, conflicts_with = "force_new_quorum", requires = "raft")]
    as_copy: bool,
    /// Continue although the log is corrupt. This erases the first corrupt entry and all later entries
    #[arg(long, requires = "force_new_quorum")]
    truncate_corrupt_log: bool,
    /// The address at which other members will reach this member, if the address has changed
    #[arg(long, value_name = "HOST:PORT", value_parser = raft_address)]
    raft: Option<String>,
}

pub(crate) fn raft_address(text: &str) -> Result<String, String> {
    host_and_port(text).map_err(|expected| format!("expected {expected}"))
}

/// Returns true if a member runs at this address. This needs no TLS, so it works without a certificate that the member accepts.
pub(crate) async fn accepts_connections(address: &str, world: &World) -> bool {
    matches!(tokio::time::timeout(ANSWER_TIMEOUT, world.network.connect(address)).await, Ok(Ok(_)))
}

/// Tells how a new group uses the archive of its predecessor.
pub(crate) fn archive_advice(is_copy: bool) -> &'static str {
    if is_copy {
        "start the copy with the same --archive, and never run `raftmq archive take-over` on the copy"
    } else {
        "start every node with the same --archive. The old broker group's objects stay until you run `raftmq archive take-over`"
    }
}

/// Returns the first change of a new group, whose messages may be older than its retention, and whose consumers may
/// have read beyond its log.
pub(crate) fn first_change(store: &Store) -> anyhow::Result<Change> {
    let setting = ConfigOverride { name: "expiryPaused".to_owned(), value: "true".to_owned() };
    let pause = Change::new::<ConfigOverrides>(&ConfigOverrideCommand::Put(setting))?;
    Ok(pause.with_command::<Offsets>(&OffsetCommand::restored_at(store.max_physical_offset()))?)
}

/// Prints the state of a data directory and, if requested, makes its member the only member of a new group.
pub(crate) async fn recover(args: &RecoverArgs, world: &World, with_tls: &World) -> anyhow::Result<()> {
    let identity = Identity::read(&*world.disk, &args.dir)?;
    // A corrupt log must not be truncated yet. That happens below, once the checks have passed.
    let mut store = open_store(&args.dir, &identity, CorruptionPolicy::Repair, world)?;
    let corrupt = store.finish_start().err();
    let checked = check_recovery(args, &store, &identity, corrupt.as_ref(), world, with_tls).await;
    if checked.is_ok() && corrupt.is_some() {
        store.close().context("close the directory")?;
        drop(store);
        store = open_store(&args.dir, &identity, CorruptionPolicy::Truncate, world)?;
    }
    let result = checked.and_then(|address| force_new_group(args, &store, identity.node_id, &address, world));
    store.close().context("close the directory")?;
    result
}

/// Opens or creates the store in a data directory, for a command that changes its log.
pub(crate) fn open_store(
    dir: &Path,
    identity: &Identity,
    corruption: CorruptionPolicy,
    world: &World,
) -> anyhow::Result<Arc<Store>> {
    let options = StoreOptions {
        dir: dir.to_owned(),
        identity: identity.clone(),
        flush: FlushMode::Sync,
        reserve_bytes: Some(0),
        corruption,
        scrub: ScrubThrottle::default(),
    };
    // The command opens all files that a broker derives from the log, such as ConsumeQueues and indexes, and rebuilds those that
    // are missing.
    let views = Views::new(&OpenFiles::for_world(world), dir, DedupWindow::default());
    match Store::open(options, views.derived, world) {
        Err(error @ StoreError::InUse { .. }) => {
            anyhow::bail!("{error}: stop the node that uses this directory")
        }
        opened => opened.context("open the directory"),
    }
}

/// Prints the state of the directory and which other voters are reachable. Returns this member's Raft address if the recovery is
/// allowed to proceed, and otherwise an error that tells the operator what to do.
async fn check_recovery(
    args: &RecoverArgs,
    store: &Arc<Store>,
    identity: &Identity,
    corrupt: Option<&StoreError>,
    world: &World,
    with_tls: &World,
) -> anyhow::Result<String> {
    let Identity { node_id: node, broker_name: broker, .. } = identity;
    let recovery = ForcedRecovery::open(store.clone(), *node, world)?;
    ensure!(!recovery.is_barred_with(UNFINISHED), UNFINISHED);
    let last = recovery.last_entry();
    print_line(format!("node {node} of {broker}, group {}", recovery.group()))?;
    print_line(format!("its log ends with entry {} of term {}", last.index, last.term))?;
    if let newest_ms @ 1.. = store.log().newest_timestamp_ms() {
        let age = format_duration((world.clock.now_ms() - newest_ms).max(0).unsigned_abs());
        print_line(format!("its last message was stored at {}, {age} ago", format_time(newest_ms)))?;
    }
    if let Some(possible_loss) = recovery.possible_loss() {
        print_line(format!(
            "the log is corrupt after that entry, and once reached entry {}: another member may have more \
             entries",
            possible_loss.index
        ))?;
    }
    if let Some(corrupt) = corrupt {
        print_line(format!(
            "{corrupt}. Any other member can repair the log. If this node continues alone, it loses the \
             corrupt entry and all later entries"
        ))?;
    }
    let address = || {
        let address = args.raft.clone().or_else(|| recovery.address());
        address.context("the address of this node is unknown: set --raft HOST:PORT")
    };
    if args.as_copy {
        return address();
    }
    let (others, own) = (recovery.other_voters(), usize::from(recovery.is_voter()));
    let (mut reachable, voters) = (own, others.len() + own);
    let mut are_all_asked = true;
    for (other, address) in &others {
        let answers = accepts_connections(address, world).await;
        reachable += usize::from(answers);
        print_line(format!(
            "node {other} at {address} {}",
            if answers { "answers" } else { "does not answer" }
        ))?;
        let successor =
            tokio::time::timeout(ANSWER_TIMEOUT, recovery.find_recovered_group(address, identity, with_tls))
                .await;
        if answers && !matches!(successor, Ok(Ok(_))) {
            are_all_asked = false;
            print_line(format!(
                "warning: cannot ask node {other} whether it was already recovered. If so, continuing \
                 creates a second broker group {broker}. With TLS, give a node's certificate in \
                 RAFTMQ_CLIENT_CA_FILE, RAFTMQ_CLIENT_CERT_FILE and RAFTMQ_CLIENT_KEY_FILE"
            ))?;
        }
        if let Ok(Ok(Some(group))) = successor {
            bail!(
                "cannot recover this node, because node {other} at {address} has already been recovered as \
                 the group {group}, so {broker} would exist twice. To use that group's data, move this \
                 directory aside and join it. To use this node's data, first stop that group permanently. \
                 To read a copy of this directory, use --as-copy"
            );
        }
    }
    let has_majority = reachable > voters / 2 && !(others.is_empty() && args.force_new_quorum);
    ensure!(
        !recovery.is_retired() || args.force_new_quorum && !has_majority,
        "a node cannot start from this directory any more. To use the directory again, permanently stop \
         the broker group that now has the same broker name, and then use --force-new-quorum"
    );
    ensure!(
        !has_majority || are_all_asked,
        "{reachable} of {voters} voters are reachable, so this node must not be recovered. If none of them has \
         been recovered, start this node, and no message is lost"
    );
    ensure!(
        !has_majority,
        "{reachable} of {voters} voters are reachable, which is a majority, so no recovery is needed: \
         start this node, and no message is lost"
    );
    if !args.force_new_quorum {
        bail!(
            "{reachable} of {voters} voters are reachable, which is not a majority. If the others are \
             permanently lost, use --force-new-quorum on one survivor: the one whose last log entry has the \
             highest term, then the highest number. You lose the messages that only the lost voters had"
        );
    }
    ensure!(
        corrupt.is_none() || args.truncate_corrupt_log,
        "the recovery would erase the intact entries that follow the corrupt entry. Copy the directory with \
         `cp -a`, so that `raftmq log messages` can still read them. Then add --truncate-corrupt-log"
    );
    address()
}

fn force_new_group(
    args: &RecoverArgs,
    store: &Arc<Store>,
    node: u64,
    address: &str,
    world: &World,
) -> anyhow::Result<()> {
    let recovery = ForcedRecovery::open(store.clone(), node, world)?.with_first_change(first_change(store)?);
    let last = recovery.last_entry();
    print_line(format!("if the broker group has an archive, {}", archive_advice(args.as_copy)))?;
    if args.as_copy {
        let group = recovery.force_new_group_for_copy(address, world)?;
        print_line(format!(
            "this copy is now the separate broker group {group}, with node {node} at {address} as its only member"
        ))?;
        print_line(format!(
            "start it with --raft {address}, --peers {node}={address} and its own name server. The copy stops if it comes into \
             contact with its old broker group"
        ))?;
        return Ok(print_line(EXPIRY_NOTICE)?);
    }
    let group = recovery.force_new_group(address, world)?;
    print_line(format!("every message that other members acknowledged after entry {} is lost", last.index))?;
    print_line(format!(
        "node {node} is now the only member of the new broker group {group}: start it as usual"
    ))?;
    print_line(
        "add the other nodes again with empty data directories and `raftmq member add`. Move their old \
         directories aside and keep them, because these directories may have messages that this node does \
         not have",
    )?;
    Ok(print_line(EXPIRY_NOTICE)?)
}
