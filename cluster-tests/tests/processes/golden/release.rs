//! The directories of three nodes, their archive and a backup, as the binary of a release has written them. `tests/golden/`
//! has one file of this kind for each feature level that was released since 0.3.0, which has level 8.
//!
//! `contents` says what the files hold. All their delays and leases are over, and their retention time is more than a century,
//! so the date does not matter. `cluster` has a further file, with the data that 0.4.0 has added.

mod cluster;
mod contents;
mod endpoint;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use flate2::read::GzDecoder;
use raftmq_cluster_tests::harness::{
    Group, GroupOptions, Leases, NODE_IDS, PortBlock, PortKind, ProcessGroupGuard, pack,
};
use raftmq_cluster_tests::released::released_binary;

use crate::TIMEOUT;
use crate::folder::{Folder, address_flags, stop, wait_until};
use crate::upgrade::transfer_leadership;
use contents::Stage;
use endpoint::Endpoint;

const ACL_KEY: &str = "the key of the golden files";
/// This node has stopped cleanly, so its tables are in a checkpoint.
const STOPPED_NODE: u64 = 3;
/// This node was killed, so it has the last changes of its tables only in its log.
const KILLED_NODE: u64 = 1;

fn golden_path(feature_level: u64) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/level-{feature_level}.tar.gz"))
}

/// Returns a folder with the directories of a golden file, such as `n1` and `backup`.
fn unpack(path: &Path) -> Folder {
    let folder = Folder::new();
    let file = File::open(path).unwrap();
    tar::Archive::new(GzDecoder::new(file)).unpack(folder.path("")).unwrap();
    folder
}

/// Returns the options of nodes that use the directory `archive` in `folder`.
fn group_options(folder: &Folder) -> GroupOptions {
    fs::write(folder.path("acl.key"), ACL_KEY).unwrap();
    let mut options = super::group_options();
    options.flags.extend([
        format!("--archive={}", folder.path("archive").display()),
        format!("--acl-key-file={}", folder.path("acl.key").display()),
        // The half messages have no producer, and must not be discarded for that.
        "--transaction-check-interval-ms=3600000".to_owned(),
    ]);
    // A busy machine must cause no election, as the tests do not repeat their requests.
    options.leases = Leases::VeryLong;
    options
}

fn check_directories(feature_level: u64) {
    let folder = unpack(&golden_path(feature_level));
    let options = GroupOptions { archive: Some(golden_path(feature_level)), ..group_options(&folder) };
    let mut group = Group::start(&options).unwrap();
    for (stage, node) in [(Stage::BeforeFinish, KILLED_NODE), (Stage::AfterFinish, STOPPED_NODE)] {
        // The tables and views of the leader answer the requests.
        transfer_leadership(&mut group, node);
        let endpoint = Endpoint::new(&folder, |kind| group.node(node).addr(kind));
        check_stage(&endpoint, stage, feature_level);
    }
}

fn check_backup(feature_level: u64) {
    let folder = unpack(&golden_path(feature_level));
    let ports = PortBlock::reserve().unwrap();
    let raft = ports.addr(PortKind::Raft);
    // Any other restore would connect to the ports of the old nodes, which another test may be using now.
    let restore = format!("restore backup --dir restored --as-copy --raft {raft}");
    folder.expect(&restore, 0, "older messages are in the archive");
    let options = group_options(&folder);
    let broker = format!(
        "broker --id 1 --dir restored --peers 1={raft} --drain 0 --segment-size {} {} {}",
        options.segment_size,
        address_flags(&ports),
        options.flags.join(" ")
    );
    let guard = ProcessGroupGuard::new().unwrap();
    let process = folder.start(&broker, &guard);
    let ready = format!("admin --addr {} ready", ports.addr(PortKind::Admin));
    wait_until("the restored node", || folder.run(&ready).0 == 0);
    let endpoint = Endpoint::new(&folder, |kind| ports.addr(kind));
    for stage in Stage::ALL {
        check_stage(&endpoint, stage, feature_level);
    }
    stop(process);
}

/// Finishes the upgrade if the stage is after that, and checks all contents.
fn check_stage(endpoint: &Endpoint<'_>, stage: Stage, released_level: u64) {
    match stage {
        Stage::BeforeFinish => assert_eq!(endpoint.feature_level(), released_level),
        Stage::AfterFinish => {
            let highest_level = endpoint.highest_feature_level();
            endpoint.manage("cluster finish-upgrade");
            wait_until("the level of this build", || endpoint.feature_level() == highest_level);
        }
    }
    contents::check(endpoint, stage);
}

fn check_placement(feature_level: u64) {
    let folder = unpack(&golden_path(feature_level));
    for log in ["--dir n1", "--dir n2", "--dir n3", "--backup backup"] {
        contents::check_placement(&folder, log);
    }
}

#[test]
fn files_of_0_3_0_have_archived_and_carried_messages() {
    check_placement(8);
}

#[test]
fn directories_of_0_3_0_have_everything_before_and_after_finishing() {
    check_directories(8);
}

#[test]
fn backup_of_0_3_0_has_everything_before_and_after_finishing() {
    check_backup(8);
}

#[test]
fn files_of_0_4_0_have_archived_and_carried_messages() {
    check_placement(9);
}

#[test]
fn directories_of_0_4_0_have_everything_before_and_after_finishing() {
    check_directories(9);
}

#[test]
fn backup_of_0_4_0_has_everything_before_and_after_finishing() {
    check_backup(9);
}

#[test]
#[ignore = "writes the file of a release's feature level if it is missing; needs RAFTMQ_RELEASED_BIN"]
fn write_the_files() {
    let released = released_binary().unwrap();
    let folder = Folder::new();
    fs::create_dir(folder.path("archive")).unwrap();
    let options = GroupOptions { binary: Some(released.clone()), ..group_options(&folder) };
    let mut group = Group::start(&options).unwrap();
    group.wait_feature_level(TIMEOUT).unwrap();
    let path = golden_path(group.wait_all_caught_up(TIMEOUT).unwrap().feature_level);
    if path.exists() {
        return;
    }
    transfer_leadership(&mut group, KILLED_NODE);
    let endpoint = Endpoint::new(&folder, |kind| group.node(KILLED_NODE).addr(kind));
    contents::write(&endpoint, |log_start| {
        let has_expired =
            |node| group.status(node).is_some_and(|status| status.min_physical_offset >= log_start);
        wait_until("the old segments to leave the disks", || NODE_IDS.into_iter().all(has_expired));
    });
    // A leader keeps committed offsets in memory for a moment, and writes them into the log before a transfer.
    transfer_leadership(&mut group, 2);
    group.wait_converged(TIMEOUT).unwrap();
    let admin = group.node(KILLED_NODE).addr(PortKind::Admin).to_string();
    let mut backup = Command::new(released);
    backup.arg("backup").arg(folder.path("backup")).args(["--addr", &admin]);
    assert!(backup.status().unwrap().success());
    group.stop_node(STOPPED_NODE, TIMEOUT).unwrap();
    group.kill_all().unwrap();

    let stores = [folder.path("archive"), folder.path("backup")];
    let dirs = group.nodes().map(|node| node.dir());
    pack(dirs.chain(stores.iter().map(PathBuf::as_path)), &path).unwrap();
}
