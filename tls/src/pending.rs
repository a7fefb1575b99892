//! Limits the unfinished handshakes. A new one replaces the oldest of the address that has the most, so that a flood of stalled
//! handshakes neither locks other clients out nor ends their handshakes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Each unfinished handshake can hold 80 KiB.
const PENDING_HANDSHAKES_MAX: usize = 2048;

#[derive(Debug, Default)]
pub(crate) struct PendingHandshakes(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    started: u64,
    count: usize,
    /// The handshakes of each address by their numbers. Dropping a sender ends its handshake.
    senders: BTreeMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>,
}

impl Table {
    fn remove(&mut self, address: IpAddr, number: u64) {
        let Some(own) = self.senders.get_mut(&address) else { return };
        self.count -= usize::from(own.remove(&number).is_some());
        if own.is_empty() {
            self.senders.remove(&address);
        }
    }
}

/// Removes a handshake from the pending ones when it ends in any way.
pub(crate) struct PendingGuard<'a>(&'a PendingHandshakes, IpAddr, u64);

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(self.1, self.2);
    }
}

impl PendingHandshakes {
    /// Counts a handshake as pending. The receiver completes if a newer one replaces it.
    pub(crate) fn add(&self, address: IpAddr) -> (PendingGuard<'_>, oneshot::Receiver<()>) {
        let ((sender, replaced), mut table) = (oneshot::channel(), self.0.lock());
        if table.count >= PENDING_HANDSHAKES_MAX {
            let oldest = table
                .senders
                .iter()
                .filter_map(|(address, own)| Some((own.len(), Reverse(*own.keys().next()?), *address)));
            if let Some((_, Reverse(number), address)) = oldest.max() {
                table.remove(address, number);
            }
        }
        table.started += 1;
        table.count += 1;
        let number = table.started;
        table.senders.entry(address).or_default().insert(number, sender);
        (PendingGuard(self, address, number), replaced)
    }
}

#[cfg(test)]
mod tests {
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
        assert_eq!((table.count, table.senders.len()), (0, 0));
    }
}
