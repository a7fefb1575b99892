//! The unsent output of one holder on one HTTP/2 connection. A proxy carries the calls of many users on one
//! connection, and a user that does not read must not make the others wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::network::gauge::Gauge;
use crate::network::shares::{Account, Budget, Claim, ShareExceeded, guarded};

pub(crate) struct Outlet {
    pub(crate) account: Arc<Account>,
    unsent: Gauge,
    /// The part of `unsent` that is not in the log.
    memory: Gauge,
    /// True if output waited at the last call of `is_stalled`, and none was sent since.
    is_waiting: AtomicBool,
    drained: Notify,
    pause_bytes: usize,
}

/// Counts a chunk as unsent until it is dropped.
struct UnsentChunk {
    outlet: Arc<Outlet>,
    len: usize,
    memory: Claim,
}

impl Drop for UnsentChunk {
    fn drop(&mut self) {
        self.outlet.unsent.sub(self.len);
        self.outlet.memory.sub(self.memory.amount());
        self.memory.release();
        self.outlet.is_waiting.store(false, Ordering::Relaxed);
        if !self.outlet.is_congested() {
            self.outlet.drained.notify_waiters();
        }
    }
}

impl Outlet {
    pub(crate) fn new(account: Arc<Account>, pause_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            account,
            unsent: Gauge::default(),
            memory: Gauge::default(),
            is_waiting: AtomicBool::default(),
            drained: Notify::new(),
            pause_bytes,
        })
    }

    /// Counts `chunk` as unsent, and as `memory` bytes of the holder's share, until it is dropped.
    pub(crate) fn count(self: &Arc<Self>, chunk: Bytes, memory: usize) -> Bytes {
        let len = chunk.len();
        self.unsent.add(len);
        self.memory.add(memory);
        let memory = self.account.claim(Budget::Output, memory);
        guarded(chunk, UnsentChunk { outlet: self.clone(), len, memory })
    }

    /// Fails if much memory waits here already, and the holder has no share left.
    pub(crate) fn admit(&self) -> Result<(), ShareExceeded> {
        if self.memory.get() <= self.pause_bytes { Ok(()) } else { self.account.admit(Budget::Output, 0) }
    }

    /// Returns true if a large answer has to wait. A holder without a share gets one at a time.
    pub(crate) fn is_congested(&self) -> bool {
        let unsent = self.unsent.get();
        unsent > self.pause_bytes || unsent > 0 && self.account.admit(Budget::Output, 0).is_err()
    }

    pub(crate) async fn wait_to_write(&self) {
        loop {
            // Created before the check, so that a notification after the check is not missed.
            let drained = self.drained.notified();
            if !self.is_congested() {
                return;
            }
            drained.await;
        }
    }

    /// Returns true if output has waited since the previous call, and none was sent.
    pub(crate) fn is_stalled(&self) -> bool {
        let is_waiting = self.unsent.get() > 0;
        self.is_waiting.swap(is_waiting, Ordering::Relaxed) && is_waiting
    }
}
