//! [`DrainBoard`]: how far the drains of consumers have come, here and on the other broker groups. A client asks any one of them
//! for the members of its consumer group, so they have to agree.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// One drain on one broker group.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct DrainProgress {
    pub(crate) group: String,
    pub(crate) client_id: String,
    /// True while the consumer has unfinished messages.
    pub(crate) is_busy: bool,
    /// True while the process to which the drain applies is known to be connected.
    pub is_connected: bool,
    /// True for a short while after that process has gone.
    pub(crate) has_ended: bool,
}

#[derive(Debug, Default)]
pub struct DrainBoard {
    own: Mutex<Vec<DrainProgress>>,
    others: Mutex<Vec<DrainProgress>>,
}

impl DrainBoard {
    pub(crate) fn own(&self) -> Vec<DrainProgress> {
        self.own.lock().clone()
    }

    pub(crate) fn set_own(&self, drains: Vec<DrainProgress>) {
        *self.own.lock() = drains;
    }

    pub fn set_others(&self, drains: Vec<DrainProgress>) {
        *self.others.lock() = drains;
    }

    /// Returns true if the drain of a consumer meets a condition on another broker group.
    pub fn is_elsewhere(&self, group: &str, client_id: &str, condition: fn(&DrainProgress) -> bool) -> bool {
        self.others
            .lock()
            .iter()
            .any(|drain| drain.group == group && drain.client_id == client_id && condition(drain))
    }
}
