//! Tests a group with full disks. Each member gets a small disk of its own, which the test fills with an unrelated file. The
//! group must keep serving while a majority has disk space, refuse messages otherwise, and serve again once space is freed.
//!
//! `full_disk --on tmpfs` and `full_disk --on ext4` mount a file system for each member, which needs root. For tmpfs, it is
//! enough to run under `unshare --user --map-root-user --mount`. The program fails if the group does not behave as described
//! above or loses an acknowledged message.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "works on real processes in real time"
)]

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use raftmq_cluster_tests::commit_logs;
use raftmq_cluster_tests::harness::{DiskFiller, FileSystem, Group, GroupOptions, Leases, SmallDisk};
use raftmq_cluster_tests::readback::read_back;
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The size of each member's disk.
const DISK_MIB: u64 = 512;
/// The disk space in MiB that stays free on a filled disk. It is less than the reserve that a member needs to accept messages.
const FREE_DISK_MIB: u64 = 12;
/// The group counts as serving once it has acknowledged this many more messages.
const SERVING_ACKS_MIN: u64 = 300;

/// A group whose members have full disks
#[derive(Debug, Parser)]
#[command(name = "full_disk")]
struct Args {
    /// File system of the small disks
    #[arg(long, value_enum)]
    on: FileSystem,
}

/// The members whose disks are filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MembersWithFullDisk {
    Follower,
    Leader,
    All,
}

fn main() -> ExitCode {
    raftmq_cluster_tests::exit_code("full_disk", run(Args::parse().on))
}

/// Starts a group on small disks with the file system `on`, and fills a follower's disk, the leader's, and then all, under load.
fn run(on: FileSystem) -> Result<()> {
    // Forced cleaning deletes unexpired messages on a full disk. It would not help here, as an unrelated file takes up the space.
    let flags = vec!["--no-forced-cleaning".to_owned()];
    let disk = Some(SmallDisk { file_system: on, mib: DISK_MIB });
    let options = GroupOptions {
        segment_size: "16MiB".to_owned(),
        flags,
        disk,
        leases: Leases::Default,
        ..GroupOptions::default()
    };
    let mut group = Group::start(&options)?;
    let ids: Vec<_> = group.nodes().map(|node| node.id()).collect();
    group.wait_all_caught_up(TIMEOUT)?;
    let options = WorkloadOptions {
        pause: Duration::from_millis(20),
        message_timeout: 2 * TIMEOUT,
        ..WorkloadOptions::new(group.name_servers(), 1)
    };
    let workload = Workload::start(options.clone())?;
    for affected in [MembersWithFullDisk::Follower, MembersWithFullDisk::Leader, MembersWithFullDisk::All] {
        let leader = group.wait_all_caught_up(TIMEOUT)?;
        let is_affected = |id: &u64| match affected {
            MembersWithFullDisk::Follower => *id == leader.node_id % ids.len() as u64 + 1,
            MembersWithFullDisk::Leader => *id == leader.node_id,
            MembersWithFullDisk::All => true,
        };
        let fill = |id: &u64| DiskFiller::fill(group.node(*id).dir(), FREE_DISK_MIB << 20);
        let disk_fillers = ids.iter().filter(|id| is_affected(id)).map(fill).collect::<Result<Vec<_>>>()?;
        match affected {
            MembersWithFullDisk::All => {
                // Messages that are already in flight may still be stored.
                std::thread::sleep(Duration::from_secs(1));
                ensure!(
                    workload.wait_for_acks(SERVING_ACKS_MIN, Duration::from_secs(3)).is_err(),
                    "a group with full disks still stores messages"
                );
                group.check_alive()?;
            }
            MembersWithFullDisk::Leader => {
                let next = group.wait_new_leader(&leader, TIMEOUT)?;
                ensure!(next.node_id != leader.node_id, "the leader with a full disk was elected again");
                workload.wait_for_acks(10 * SERVING_ACKS_MIN, TIMEOUT)?;
            }
            MembersWithFullDisk::Follower => workload.wait_for_acks(10 * SERVING_ACKS_MIN, TIMEOUT)?,
        }
        disk_fillers.into_iter().try_for_each(DiskFiller::delete_file)?;
        workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT)?;
        group.wait_all_caught_up(TIMEOUT)?;
        println!("{on:?}, full {affected:?}: passed");
    }
    let history = workload.stop()?;
    ensure!(
        history.unacknowledged_count() == 0,
        "{} messages were never acknowledged",
        history.unacknowledged_count()
    );
    let commit_index = group.wait_converged(TIMEOUT)?;
    let verdict = read_back(&options, &history)?;
    println!("{verdict}");
    ensure!(verdict.is_clean(), "{} violations", verdict.violation_count);
    group.kill_all()?;
    let dirs: Vec<_> = group.nodes().map(|node| node.dir().to_owned()).collect();
    commit_logs::compare(&dirs, commit_index).context("compare the members' logs")?;
    Ok(())
}
