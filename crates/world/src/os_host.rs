//! Facts about the host that matter to operators: the load of this process, and the state of the clock.

use std::path::Path;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::disk::Disk;

/// The resources that this process has used.
#[derive(Clone, Copy, Debug)]
pub struct ProcessUsage {
    pub cpu_time: Duration,
    /// The memory without mapped files; `None` if the system does not report it.
    pub memory_bytes: Option<u64>,
}

impl ProcessUsage {
    pub fn measure(disk: &dyn Disk) -> Self {
        let time = clock_gettime(ClockId::ProcessCPUTime);
        let status = disk.read(Path::new("/proc/self/status")).ok().flatten().unwrap_or_default();
        let status = String::from_utf8_lossy(&status);
        let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
        Self {
            cpu_time: Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32),
            memory_bytes: kib.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib << 10),
        }
    }
}

/// Returns true if a service such as NTP keeps the kernel's clock synchronized, or `None` if the kernel does not tell.
#[expect(unsafe_code, reason = "adjtimex has no safe wrapper")]
pub fn is_clock_synchronized() -> Option<bool> {
    // SAFETY: `timex` consists of integers, for which zeros are valid. With `modes` at 0 the call changes nothing, and only writes
    // to this struct.
    let state = unsafe { libc::adjtimex(&mut std::mem::zeroed()) };
    (state >= 0).then_some(state != libc::TIME_ERROR)
}
