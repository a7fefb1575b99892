//! Lets each user run one costly operation at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

#[derive(Default)]
pub(crate) struct Turns(Mutex<BTreeMap<String, Arc<AsyncMutex<()>>>>);

impl Turns {
    /// Waits until the user's earlier turns are dropped.
    pub(crate) fn take(&self, user: &str) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        let mut users = self.0.lock();
        users.retain(|_, turn| Arc::strong_count(turn) > 1);
        users.entry(user.to_owned()).or_default().clone().lock_owned()
    }
}
