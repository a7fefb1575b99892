//! Facts that the operating system reports about this process and its machine.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "asks the operating system")]

use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The memory size that is assumed if `/proc/meminfo` cannot be read.
const MEMORY_BYTES_ASSUMED: u64 = 4 << 30;

/// Linux's default limits on descriptors and memory maps of a process, which are assumed if the real ones are unknown.
const DESCRIPTORS_ASSUMED: u64 = 1024;
const MEMORY_MAPS_ASSUMED: u64 = 65_530;

/// The upper bound of [`open_files_max`]. It limits memory use, because each mapped file needs a page for its page table.
const OPEN_FILES_MAX: u64 = 4096;

/// Returns the limit on open files for the store's ConsumeQueues and indexes: a quarter of the process's limit on descriptors or
/// on memory maps, whichever is lower, and at most [`OPEN_FILES_MAX`]. The rest is for connections and the log itself.
pub(crate) fn open_files_max() -> usize {
    let descriptors = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let maps = std::fs::read_to_string("/proc/sys/vm/max_map_count").unwrap_or_default();
    let maps = maps.trim().parse::<u64>().unwrap_or(MEMORY_MAPS_ASSUMED);
    (descriptors.unwrap_or(DESCRIPTORS_ASSUMED).min(maps) / 4).min(OPEN_FILES_MAX) as usize
}

pub(crate) fn process_id() -> u32 {
    std::process::id()
}

/// Changes the process name that `ps` and `top` show. Linux keeps its first 15 bytes.
///
/// # Errors
/// `/proc` is not available.
pub fn set_process_name(name: &str) -> io::Result<()> {
    fs::write("/proc/self/comm", name)
}

/// Returns the path by which this program was started. Symbolic links are not resolved, so that a restart from this path runs the
/// new release if an upgrade has changed a link.
///
/// # Errors
/// The system does not report the path of the running program.
pub fn program() -> io::Result<PathBuf> {
    let (running, name) = (env::current_exe()?, env::args_os().next().unwrap_or_default());
    Ok(program_path(&name, &env::var_os("PATH").unwrap_or_default(), &running))
}

/// Resolves `name` as a shell would. Returns that path if it leads to the running program, or if the running program's file has
/// been deleted; otherwise returns `current_exe`.
fn program_path(name: &OsStr, search_path: &OsStr, current_exe: &Path) -> PathBuf {
    let candidate = if name.as_encoded_bytes().contains(&b'/') {
        std::path::absolute(name).ok()
    } else {
        env::split_paths(search_path).map(|dir| dir.join(name)).find(|path| path.is_file())
    };
    let file = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
    let is_current_program =
        |called: &PathBuf| file(current_exe).is_none_or(|running| file(called) == Some(running));
    candidate.filter(is_current_program).unwrap_or_else(|| current_exe.to_owned())
}

/// Checks that a file begins like an ELF binary or a `#!` script. Any other file, such as an empty one, would be run as a shell
/// script, and might even exit successfully.
///
/// # Errors
/// The file cannot be read, or is not a program.
pub fn check_program(path: &Path) -> io::Result<()> {
    let mut magic = Vec::new();
    File::open(path)?.take(4).read_to_end(&mut magic)?;
    if magic == *b"\x7fELF" || magic.starts_with(b"#!") {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "the file is not a program; it may be truncated"))
}

/// Returns the machine's total physical memory, from `/proc/meminfo`.
pub(crate) fn memory_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|total| total.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    kib.map_or(MEMORY_BYTES_ASSUMED, |kib| kib * 1024)
}

/// Returns the number of processors that this process can use.
pub(crate) fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns true if the main thread, or a thread named `thread_name`, is in uninterruptible sleep (state `D` in proc(5)). That
/// usually means that it waits for a disk, and no signal can end the wait.
pub fn waits_for_disk(thread_name: &str) -> bool {
    let first = process_id().to_string();
    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    threads.into_iter().any(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        let (name, state) = name_and_state(&stat);
        state == Some('D') && (name == thread_name || thread.file_name() == *first)
    })
}

/// Parses `/proc/.../stat`, such as `1234 (a name) S ...`. The name itself may contain parentheses.
fn name_and_state(stat: &str) -> (&str, Option<char>) {
    let (start, rest) = stat.rsplit_once(") ").unwrap_or_default();
    (start.split_once('(').unwrap_or_default().1, rest.chars().next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_is_found_by_the_link_that_it_was_started_by() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for release in ["1", "2"] {
            fs::create_dir(at(release)).unwrap();
            fs::write(at(release).join("raftmq"), release).unwrap();
        }
        let (link, running) = (at("current"), at("1").join("raftmq"));
        std::os::unix::fs::symlink("1", &link).unwrap();
        let by_link = link.join("raftmq");
        let started = |name: &OsStr| program_path(name, link.as_os_str(), &running);
        assert_eq!(started(by_link.as_os_str()), by_link);
        assert_eq!(started(OsStr::new("raftmq")), by_link);
        assert_eq!(started(OsStr::new("another name")), running);
        assert_eq!(started(at("2").join("raftmq").as_os_str()), running, "the link leads to another program");
        // The running release has been removed.
        fs::remove_file(&running).unwrap();
        assert_eq!(started(by_link.as_os_str()), by_link);
    }

    #[test]
    fn file_that_is_not_a_program_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let check = |content: &[u8]| {
            let path = dir.path().join("program");
            fs::write(&path, content).unwrap();
            check_program(&path).map_err(|error| error.kind())
        };
        assert_eq!(check(b"\x7fELF\x02"), Ok(()));
        assert_eq!(check(b"#!/bin/sh\n"), Ok(()));
        for content in [&b""[..], b"\x7f", b"exit 0"] {
            assert_eq!(check(content), Err(io::ErrorKind::InvalidData));
        }
        assert!(check_program(&dir.path().join("missing")).is_err());
    }

    #[test]
    fn thread_state_is_parsed() {
        assert_eq!(name_and_state("12 (network) D 1 12 0 0 -1 4194624"), ("network", Some('D')));
        assert_eq!(name_and_state("12 (a (b) c) S 1"), ("a (b) c", Some('S')));
        assert_eq!(name_and_state(""), ("", None));
        let own = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        assert_eq!(name_and_state(&own).1, Some('R'));
    }
}
