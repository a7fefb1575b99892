//! Limits the unfinished handshakes and their work. A new one replaces the oldest of the address that has the most, so that a flood of
//! stalled handshakes neither locks other clients out nor ends their handshakes. Most handshakes of a flood end before they have cost a
//! key exchange, so that it does not slow open connections.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// Each unfinished handshake can hold 80 KiB.
const PENDING_HANDSHAKES_MAX: usize = 2048;
/// The server answers this many handshakes of one address at a time, and further ones wait.
const ANSWERED_PER_ADDRESS: usize = 128;
/// A waiting handshake looks for a free place this often. It is not woken, as the oldest ones would then take every place that a flood frees.
const WAIT_TIME: Duration = Duration::from_millis(50);
/// One new handshake in this time needs no place, so that stalled handshakes do not lock out the other clients of their address.
const EXCEPTION_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(crate) struct PendingHandshakes(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    started: u64,
    count: usize,
    addresses: BTreeMap<IpAddr, AddressHandshakes>,
}

#[derive(Debug, Default)]
struct AddressHandshakes {
    /// The handshakes by their numbers. Dropping a sender ends its handshake.
    senders: BTreeMap<u64, oneshot::Sender<()>>,
    answered: BTreeSet<u64>,
    last_exception: Option<Instant>,
}

impl Table {
    fn remove(&mut self, address: IpAddr, number: u64) {
        let Some(own) = self.addresses.get_mut(&address) else { return };
        self.count -= usize::from(own.senders.remove(&number).is_some());
        own.answered.remove(&number);
        if own.senders.is_empty() {
            self.addresses.remove(&address);
        }
    }
}

/// Removes a handshake from the pending ones when it ends in any way.
pub(crate) struct PendingGuard<'a> {
    pending: &'a PendingHandshakes,
    address: IpAddr,
    number: u64,
}

impl PendingGuard<'_> {
    /// Waits until the server may answer this handshake.
    pub(crate) async fn admitted(&self) {
        let mut is_new = true;
        while !self.try_admit(is_new) {
            is_new = false;
            sleep(WAIT_TIME).await;
        }
    }

    fn try_admit(&self, is_new: bool) -> bool {
        let mut table = self.pending.0.lock();
        let Some(own) = table.addresses.get_mut(&self.address) else { return false };
        if own.answered.len() >= ANSWERED_PER_ADDRESS {
            if !is_new || own.last_exception.is_some_and(|last| last.elapsed() < EXCEPTION_INTERVAL) {
                return false;
            }
            own.last_exception = Some(Instant::now());
        }
        own.answered.insert(self.number);
        true
    }
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.pending.0.lock().remove(self.address, self.number);
    }
}

impl PendingHandshakes {
    /// Counts a handshake as pending. The receiver completes if a newer one replaces it.
    pub(crate) fn add(&self, address: IpAddr) -> (PendingGuard<'_>, oneshot::Receiver<()>) {
        let ((sender, replaced), mut table) = (oneshot::channel(), self.0.lock());
        if table.count >= PENDING_HANDSHAKES_MAX {
            let oldest = table.addresses.iter().filter_map(|(address, own)| {
                Some((own.senders.len(), Reverse(*own.senders.keys().next()?), *address))
            });
            if let Some((_, Reverse(number), address)) = oldest.max() {
                table.remove(address, number);
            }
        }
        table.started += 1;
        table.count += 1;
        let number = table.started;
        table.addresses.entry(address).or_default().senders.insert(number, sender);
        (PendingGuard { pending: self, address, number }, replaced)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn flood_replaces_only_its_own_oldest_handshakes() {
        let pending = PendingHandshakes::default();
        let add = |host| pending.add([127, 0, 0, host].into());
        let mut all: Vec<_> =
            [add(1)].into_iter().chain((0..3 * PENDING_HANDSHAKES_MAX).map(|_| add(2))).collect();
        let is_open: Vec<_> =
            all.iter_mut().map(|(_, replaced)| replaced.try_recv() == Err(TryRecvError::Empty)).collect();
        assert!(is_open[0] && is_open[1..].is_sorted());
        assert_eq!(is_open.iter().filter(|is_open| **is_open).count(), PENDING_HANDSHAKES_MAX);
        drop(all);
        let table = pending.0.lock();
        assert_eq!((table.count, table.addresses.len()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn flood_is_mostly_not_answered_and_locks_nobody_out() {
        let pending = PendingHandshakes::default();
        let add = |host| pending.add([127, 0, 0, host].into()).0;
        let is_admitted = |guard: &PendingGuard<'_>| guard.admitted().now_or_never().is_some();
        let (flood, answers): (Vec<_>, Vec<_>) = (0..10_000)
            .map(|_| {
                let guard = add(2);
                let is_answered = is_admitted(&guard);
                (guard, is_answered)
            })
            .unzip();
        assert!(answers.iter().filter(|is_answered| **is_answered).count() < 700);
        assert!(is_admitted(&add(1)));
        sleep(EXCEPTION_INTERVAL).await;
        let (first, second) = (add(2), add(2));
        assert!(is_admitted(&first) && !is_admitted(&second));
        let started = Instant::now();
        tokio::join!(second.admitted(), async { drop(flood) });
        assert_eq!(started.elapsed(), WAIT_TIME);
    }
}
