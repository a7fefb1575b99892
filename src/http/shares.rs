//! Shares the HTTP port among its callers. A connection costs little, so many may be open, and the address
//! with the most loses one when a further one arrives. A request may hold megabytes, so it needs a turn.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

pub(super) const CONNECTIONS_MAX: usize = 1024;
/// Any caller may take these turns.
const COMMON_TURNS: usize = 48;
/// Of these further turns, an address gets one for requests with a body and one for those without.
const RESERVED_TURNS: usize = 16;

/// The permits of one request.
type Turn = Vec<OwnedSemaphorePermit>;

pub(super) struct Shares {
    holders: Mutex<BTreeMap<IpAddr, Holder>>,
    common_turns: Arc<Semaphore>,
    reserved_turns: Arc<Semaphore>,
}

/// An address with open connections.
struct Holder {
    /// The oldest comes first.
    connections: Vec<Arc<Usage>>,
    /// The rights to a reserved turn, for a request without and with a body.
    claims: [Arc<Semaphore>; 2],
}

/// The state of one connection.
struct Usage {
    /// A later connection has a higher number.
    number: u64,
    turn: Mutex<Option<Turn>>,
    is_displaced: watch::Sender<bool>,
}

/// Counts a connection for its address until it is dropped.
pub(super) struct Share {
    shares: Arc<Shares>,
    address: IpAddr,
    claims: [Arc<Semaphore>; 2],
    usage: Arc<Usage>,
}

impl Shares {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            holders: Mutex::default(),
            common_turns: Arc::new(Semaphore::new(COMMON_TURNS)),
            reserved_turns: Arc::new(Semaphore::new(RESERVED_TURNS)),
        })
    }

    /// Counts a new connection. At the limit, it displaces the largest holder's oldest one that has no turn.
    pub(super) fn admit(self: &Arc<Self>, address: IpAddr, number: u64) -> Share {
        let mut holders = self.holders.lock();
        if holders.values().map(|holder| holder.connections.len()).sum::<usize>() >= CONNECTIONS_MAX {
            let candidates = holders.values_mut().filter_map(|Holder { connections, .. }| {
                let at = connections.iter().position(|usage| usage.turn.lock().is_none())?;
                Some((connections, at))
            });
            let largest = candidates.max_by_key(|(all, at)| (all.len(), Reverse(all[*at].number)));
            if let Some((connections, at)) = largest {
                connections.remove(at).is_displaced.send_replace(true);
            }
        }
        let holder = holders.entry(address).or_insert_with(|| Holder {
            connections: Vec::new(),
            claims: [(); 2].map(|()| Arc::new(Semaphore::new(1))),
        });
        let usage =
            Arc::new(Usage { number, turn: Mutex::default(), is_displaced: watch::Sender::new(false) });
        holder.connections.push(usage.clone());
        Share { shares: self.clone(), address, claims: holder.claims.clone(), usage }
    }
}

impl Share {
    /// Returns once the connection has to make room for another.
    pub(super) fn wait_for_displacement(&self) -> impl Future<Output = ()> + use<> {
        let mut is_displaced = self.usage.is_displaced.subscribe();
        // The wait fails only if the connection is gone.
        async move { drop(is_displaced.wait_for(|is_displaced| *is_displaced).await) }
    }

    /// Waits for a turn, and keeps it until [`end_turn`](Self::end_turn). Returns false if the connection is
    /// displaced first.
    pub(super) async fn take_turn(&self, has_body: bool) -> bool {
        if self.usage.turn.lock().is_some() {
            return true;
        }
        let reserved = async {
            let claim = self.claims[usize::from(has_body)].clone().acquire_owned().await.ok()?;
            Some(vec![claim, self.shares.reserved_turns.clone().acquire_owned().await.ok()?])
        };
        let turn = tokio::select! {
            biased;
            () = self.wait_for_displacement() => return false,
            Ok(common) = self.shares.common_turns.clone().acquire_owned() => vec![common],
            Some(reserved) = reserved => reserved,
        };
        *self.usage.turn.lock() = Some(turn);
        true
    }

    pub(super) fn end_turn(&self) {
        *self.usage.turn.lock() = None;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut holders = self.shares.holders.lock();
        let Some(holder) = holders.get_mut(&self.address) else { return };
        holder.connections.retain(|usage| usage.number != self.usage.number);
        if holder.connections.is_empty() {
            holders.remove(&self.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Opens a connection from one address, and then `count` from another.
    fn open(shares: &Arc<Shares>, count: usize) -> Vec<Share> {
        (0..=count as u64)
            .map(|number| shares.admit([10, 0, 0, u8::from(number > 0)].into(), number))
            .collect()
    }

    fn gets_turn(share: &Share, has_body: bool) -> bool {
        share.take_turn(has_body).now_or_never() == Some(true)
    }

    #[test]
    fn largest_holder_loses_its_oldest_connection_without_a_turn() {
        let shares = Shares::new();
        let mut all = open(&shares, CONNECTIONS_MAX - 1);
        assert!(gets_turn(&all[1], false));
        all.push(shares.admit([10, 0, 0, 2].into(), u64::MAX));
        let displaced = all.iter().filter(|share| share.wait_for_displacement().now_or_never().is_some());
        assert_eq!(displaced.map(|share| share.usage.number).collect::<Vec<_>>(), [2]);
        assert!(!gets_turn(&all[2], false));
        drop(all);
        assert!(shares.holders.lock().is_empty());
    }

    #[test]
    fn uploads_of_one_address_leave_turns_for_its_queries_and_for_others() {
        let all = open(&Shares::new(), 100);
        assert_eq!(all[1..].iter().filter(|share| gets_turn(share, true)).count(), COMMON_TURNS + 1);
        assert!(gets_turn(&all[0], true) && gets_turn(&all[100], false));
        assert!(!gets_turn(&all[99], false));
        all[1].end_turn();
        assert!(gets_turn(&all[99], false));
    }
}
