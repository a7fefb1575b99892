//! Notices a simulation that never ends. Simulated time cannot show that, because it stands still while code loops or blocks.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "watches a real thread")]

use std::io;
use std::path::Path;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Linux reports CPU time in ticks of this length.
const CPU_TICK: Duration = Duration::from_millis(10);

/// The activity of a thread, as Linux reports it.
struct ThreadActivity {
    cpu_time: Duration,
    is_asleep: bool,
}

impl ThreadActivity {
    /// Reads the file `stat` of a thread. Returns `None` once the thread has ended.
    fn read(stat_file: &Path) -> Option<Self> {
        /// The number of fields between the state and the two CPU times.
        const FIELDS_BEFORE_TIMES: usize = 10;
        let stat = std::fs::read_to_string(stat_file).ok()?;
        let (_, after_name) = stat.rsplit_once(") ")?;
        let mut fields = after_name.split(' ');
        let is_asleep = fields.next()? == "S";
        let ticks = fields.skip(FIELDS_BEFORE_TIMES).take(2).map(|ticks| ticks.parse::<u32>().ok());
        Some(Self { cpu_time: CPU_TICK * ticks.sum::<Option<u32>>()?, is_asleep })
    }
}

/// Calls `on_excess` on another thread once the calling thread has computed or slept for longer than `limit`. A simulation sleeps
/// only in a deadlock. The time in which it waits for a processor does not count, so a busy machine fails no run.
///
/// # Errors
/// `/proc` is not mounted.
pub fn limit_time(limit: Duration, on_excess: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let stat_file = std::fs::canonicalize("/proc/thread-self/stat")?;
    std::thread::spawn(move || {
        let mut slept = Duration::ZERO;
        while let Some(activity) = ThreadActivity::read(&stat_file) {
            if activity.cpu_time + slept >= limit {
                return on_excess();
            }
            std::thread::sleep(CHECK_INTERVAL);
            slept += if activity.is_asleep { CHECK_INTERVAL } else { Duration::ZERO };
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn loop_exceeds_the_limit() {
        let (exceed, exceeded) = mpsc::channel();
        let stat_file = Path::new("/proc/thread-self/stat");
        let limit = ThreadActivity::read(stat_file).unwrap().cpu_time + 3 * CPU_TICK;
        limit_time(limit, move || exceed.send(()).unwrap()).unwrap();
        while ThreadActivity::read(stat_file).unwrap().cpu_time < limit {}
        exceeded.recv().unwrap();
    }

    #[test]
    fn deadlock_exceeds_the_limit() {
        let (exceed, exceeded) = mpsc::channel();
        limit_time(CHECK_INTERVAL, move || exceed.send(()).unwrap()).unwrap();
        exceeded.recv().unwrap();
    }
}
