//! Checks that a member lowers its durable watermark before it erases the end of its log.
//!
//! Otherwise a power loss can leave a log that looks corrupt. That needs a power loss within milliseconds of a truncation, so the
//! simulator does not wait for one: it looks at the disk whenever a member writes zeros.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::cluster::{Cluster, DATA_DIRS, LOG_DIRS, MEMBER_COUNT};
use crate::corruption::{WATERMARKS_FILE, flushed_offset};
use crate::disk::Machine;
use crate::promise::{Breaches, Promise};

/// Has the description of the first violation, if there is one.
#[derive(Clone, Default)]
pub(crate) struct WatermarkCheck(Arc<Mutex<Option<String>>>);

impl WatermarkCheck {
    /// Watches the members from now on. Their disks must lose no durable data, as they would erase corrupt entries.
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let check = Self::default();
        for member in 0..MEMBER_COUNT {
            let check = check.clone();
            cluster.machine(member).on_zeros(move |machine, path, position| {
                if let Some(what) = find_violation(machine, path, position) {
                    check.0.lock().get_or_insert(format!("member {member} {what}"));
                }
            });
        }
        check
    }

    pub(crate) fn finish(self, breaches: &mut Breaches) {
        self.0.lock().iter().for_each(|what| breaches.add(Promise::Watermarks, what));
    }
}

/// Describes the error if the zeros at this position of a file erase a part of a log that counts as durable.
fn find_violation(machine: &Machine, path: &Path, position: u64) -> Option<String> {
    let (dir, _) = DATA_DIRS.iter().zip(LOG_DIRS).find(|(_, log_dir)| path.starts_with(log_dir))?;
    let erased = path.file_name()?.to_str()?.parse::<usize>().ok()? + position as usize;
    let flushed = flushed_offset(&machine.durable_copy_of(&Path::new(dir).join(WATERMARKS_FILE)), dir);
    (erased < flushed).then(|| {
        format!("erases the log in {dir} at {erased}, although it counts as durable up to {flushed}")
    })
}
