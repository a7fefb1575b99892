//! The host of this process: its load, the state of its clock, and its lookup of names.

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

/// Makes a static binary look up names only in files and in the DNS. It would otherwise load the modules that
/// the host's `nsswitch.conf` names, which belong to another glibc and can crash it.
#[allow(unsafe_code, reason = "this function of glibc has no safe wrapper")]
pub fn restrict_name_lookups() {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        use std::ffi::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files")] {
            // SAFETY: both arguments are static C strings. The call fails only for an unknown database.
            unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        }
    }
}
