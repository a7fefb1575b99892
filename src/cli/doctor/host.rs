//! Checks of the kernel, the limits of a process, the clock and the data directory's disk.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use raftmq_world::{World, is_clock_synchronized};
use rustix::process::{Resource, getrlimit};

use super::finding::Finding;
use crate::config::BrokerArgs;

/// A node accepts 20,000 connections of clients, and uses some thousand descriptors for files.
const OPEN_FILES_ADVISED: u64 = 32_768;
/// Linux's default limit on memory maps, which is enough.
const MEMORY_MAPS_ADVISED: u64 = 65_530;
/// A disk counts as slow if its typical sync takes longer, because each send waits for one.
const SYNC_TIME_ADVISED: Duration = Duration::from_millis(10);
/// The disk test ends after this many syncs, or after `SYNC_TEST_TIME`.
const SYNC_TEST_COUNT: u64 = 100;
const SYNC_TEST_TIME: Duration = Duration::from_secs(2);
const BLOCK_BYTES: u64 = 4096;

fn read_trimmed(path: &str) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

pub(super) fn kernel() -> Finding {
    judge_kernel(&read_trimmed("/proc/sys/kernel/osrelease").unwrap_or_default())
}

fn judge_kernel(release: &str) -> Finding {
    let mut numbers = release.split(['.', '-']).map(str::parse::<u32>);
    let drawback = match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= (5, 17) => {
            return Finding::ok("kernel", format_args!("Linux {release}"));
        }
        (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= (4, 19) => {
            "checkpoints of many queues are slow"
        }
        (Some(Ok(_)), Some(Ok(_))) => {
            "client connections close if the broker crashes, and checkpoints of many queues are slow"
        }
        _ => return Finding::warning("kernel", "the version is unknown: mount /proc"),
    };
    Finding::warning("kernel", format_args!("with Linux {release}, {drawback}: use 5.17 or later"))
}

pub(super) fn open_files() -> Finding {
    // A node raises its soft limit to the hard one.
    match getrlimit(Resource::Nofile).maximum {
        Some(limit) if limit < OPEN_FILES_ADVISED => Finding::warning(
            "open files",
            format_args!(
                "at most {limit} files can be open, and each client needs one open file: raise the limit \
                 to {OPEN_FILES_ADVISED}, as the systemd unit does"
            ),
        ),
        Some(limit) => Finding::ok("open files", format_args!("at most {limit}")),
        None => Finding::ok("open files", "no limit"),
    }
}

pub(super) fn memory_maps() -> Finding {
    match read_trimmed("/proc/sys/vm/max_map_count").and_then(|text| text.parse::<u64>().ok()) {
        Some(limit) if limit >= MEMORY_MAPS_ADVISED => {
            Finding::ok("memory maps", format_args!("at most {limit}"))
        }
        Some(limit) => Finding::warning(
            "memory maps",
            format_args!(
                "at most {limit} memory maps are allowed, and each segment needs one memory map: set \
                 vm.max_map_count to {MEMORY_MAPS_ADVISED}"
            ),
        ),
        None => Finding::warning("memory maps", "the limit is unknown: mount /proc"),
    }
}

pub(super) fn clock() -> Finding {
    match is_clock_synchronized() {
        Some(true) => Finding::ok("clock", "synchronized"),
        Some(false) => Finding::warning(
            "clock",
            "not synchronized, so delays and retention may be off: run chrony or systemd-timesyncd",
        ),
        None => Finding::warning(
            "clock",
            "the kernel does not report whether the clock is synchronized: check the clock on the host",
        ),
    }
}

/// Checks the disk of the data directory, or of its nearest parent if the directory does not exist yet.
pub(super) fn disk(args: &BrokerArgs, world: &World) -> Vec<Finding> {
    let Some(dir) = std::path::absolute(&args.dir)
        .ok()
        .and_then(|dir| dir.ancestors().find_map(|dir| dir.canonicalize().ok()))
    else {
        return vec![Finding::failure(
            "disk",
            format_args!("{} cannot be found: correct the setting dir", args.dir.display()),
        )];
    };
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let scratch = dir.join(format!("raftmq-doctor-{}", world.process_id));
    let syncs = measure_syncs(&scratch, world);
    // If the directory could not be created, the finding on syncs says why.
    let _ = world.disk.remove_all(&scratch);
    vec![judge_file_system(&dir, &mounts), free_space(&dir, args, world), judge_syncs(&dir, syncs)]
}

/// `mounts` is the content of `/proc/self/mounts`.
fn judge_file_system(dir: &Path, mounts: &str) -> Finding {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((fields.next()?.replace("\\040", " "), fields.next()?))
    });
    // Of several mounts at one place, the last is on top, and `max_by_key` returns the last.
    let mount = mounts.filter(|(place, _)| dir.starts_with(place)).max_by_key(|(place, _)| place.len());
    let (kind, dir) = (mount.map_or("unknown", |(_, kind)| kind), dir.display());
    let drawback = match kind {
        "ext4" | "xfs" => return Finding::ok("file system", format_args!("{dir} is on {kind}")),
        "tmpfs" | "ramfs" => "which loses all messages when the machine restarts",
        "overlay" => "which is deleted with its container",
        _ if kind.starts_with("nfs") || kind.starts_with("fuse") || kind == "cifs" => {
            "which may lose synced data, and may not support file locks"
        }
        _ => "where checkpoints of many queues are slow",
    };
    Finding::warning(
        "file system",
        format_args!("{dir} is on {kind}, {drawback}: use ext4 or XFS on a local disk"),
    )
}

fn free_space(dir: &Path, args: &BrokerArgs, world: &World) -> Finding {
    let usage = match world.disk.usage(dir) {
        Ok(usage) => usage,
        Err(error) => return Finding::failure("disk space", format_args!("{}: {error}", dir.display())),
    };
    let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
    let text = format!("{:.1} of {:.1} GiB are free", gib(usage.free), gib(usage.all));
    let reserve = args.disk_reserve.unwrap_or_else(|| raftmq_store::default_disk_reserve(usage.all));
    if usage.free <= reserve {
        Finding::failure(
            "disk space",
            format_args!("{text}, which is less than disk_reserve, so messages are refused: free some space"),
        )
    } else if usage.free < reserve.saturating_add(2 * args.segment_size) {
        Finding::warning(
            "disk space",
            format_args!("{text}, which is less than two segments plus disk_reserve: free some space"),
        )
    } else {
        Finding::ok("disk space", text)
    }
}

/// Locks, maps, writes and syncs a file in `scratch` as a member does, and returns the sorted durations of the syncs.
fn measure_syncs(scratch: &Path, world: &World) -> io::Result<Vec<Duration>> {
    let _lock = world.disk.lock(&scratch.join("lock"))?;
    let file = world.disk.create(&scratch.join("segment"), SYNC_TEST_COUNT * BLOCK_BYTES)?;
    file.allocate(0, file.len())?;
    file.write_zeros(0, file.len())?;
    file.sync()?;
    let mut times: Vec<Duration> = Vec::new();
    for block in 0..SYNC_TEST_COUNT {
        let began = world.clock.monotonic();
        file.write_at(block * BLOCK_BYTES, &[1; BLOCK_BYTES as usize])?;
        file.sync()?;
        times.push(world.clock.monotonic() - began);
        if times.iter().sum::<Duration>() >= SYNC_TEST_TIME {
            break;
        }
    }
    if file.bytes()[0] != 1 {
        return Err(io::Error::other(
            "data that was written to a file is not visible in the file's memory map",
        ));
    }
    times.sort_unstable();
    Ok(times)
}

fn judge_syncs(dir: &Path, times: io::Result<Vec<Duration>>) -> Finding {
    let times = match times {
        Ok(times) => times,
        Err(error) => {
            let remedy = "run this command as the node's user, or choose another dir";
            return Finding::failure(
                "disk sync",
                format_args!("cannot write in {}: {error}: {remedy}", dir.display()),
            );
        }
    };
    let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
    let text = format!("{median:.1?} at the median, and {longest:.1?} at most in {} syncs", times.len());
    if median > SYNC_TIME_ADVISED {
        return Finding::warning(
            "disk sync",
            format_args!("{text}, and each send waits for a sync: use a faster disk"),
        );
    }
    Finding::ok("disk sync", text)
}

#[cfg(test)]
mod tests {
    use super::super::finding::Verdict;
    use super::*;

    #[test]
    fn old_kernels_get_a_warning() {
        let verdicts = ["6.1.0-18-amd64", "5.17", "5.4.0", "3.10.0-1160.el7", ""]
            .map(|release| judge_kernel(release).verdict);
        assert_eq!(
            verdicts,
            [Verdict::Ok, Verdict::Ok, Verdict::Warning, Verdict::Warning, Verdict::Warning]
        );
    }

    #[test]
    fn innermost_mount_counts() {
        let mounts = "/dev/a / ext4 rw 0 0\nnone /my\\040data tmpfs rw 0 0\nhost:/x /var nfs4 rw 0 0\n/dev/b /var/lib xfs rw 0 0\n";
        for (dir, expected) in [
            ("/variable", "on ext4"),
            ("/my data/1", "loses all"),
            ("/var/x", "on nfs4"),
            ("/var/lib/r", "on xfs"),
        ] {
            let finding = judge_file_system(Path::new(dir), mounts).to_string();
            assert!(finding.contains(expected), "{finding}");
        }
    }

    #[test]
    fn slow_and_failing_disks_are_reported() {
        let judge = |times| judge_syncs(Path::new("/d"), times).verdict;
        let ms = |all: [u64; 3]| Ok(all.map(Duration::from_millis).to_vec());
        assert_eq!([judge(ms([1, 2, 900])), judge(ms([1, 20, 30]))], [Verdict::Ok, Verdict::Warning]);
        assert_eq!(judge(Err(io::ErrorKind::PermissionDenied.into())), Verdict::Failure);
    }
}
