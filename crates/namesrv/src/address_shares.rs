//! A budget that the addresses of a name server's callers share. Anybody may take from it up to a limit. In
//! the reserve above that, an address may hold as much as it leaves free, so the largest is refused first.

use std::net::IpAddr;

use parking_lot::Mutex;
use raftmq_world::hash::HashMap;

pub(super) struct AddressShares {
    limit: usize,
    reserve: usize,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
}

/// A part of the budget, until it is dropped.
pub(super) struct Claim<'a> {
    shares: &'a AddressShares,
    address: IpAddr,
    pub(super) amount: usize,
}

impl AddressShares {
    pub(super) fn new(limit: usize, reserve: usize) -> Self {
        Self { limit, reserve, usage: Mutex::default() }
    }

    pub(super) fn try_claim(
        &self,
        address: IpAddr,
        amount: usize,
        may_use_reserve: bool,
    ) -> Option<Claim<'_>> {
        let mut usage = self.usage.lock();
        let total = usage.total + amount;
        let held = usage.by_address.get(&address).unwrap_or(&0) + amount;
        let is_admitted = total <= self.limit || may_use_reserve && total + held <= self.limit + self.reserve;
        is_admitted.then(|| {
            usage.total = total;
            usage.by_address.insert(address, held);
            Claim { shares: self, address, amount }
        })
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut usage = self.shares.usage.lock();
        usage.total -= self.amount;
        match usage.by_address.get_mut(&self.address) {
            Some(held) if *held > self.amount => *held -= self.amount,
            _ => drop(usage.by_address.remove(&self.address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_that_has_filled_the_limit_leaves_the_reserve_to_others() {
        let shares = AddressShares::new(100, 20);
        let take_all = |host: u8, may_use_reserve| -> Vec<_> {
            std::iter::from_fn(|| shares.try_claim([127, 0, 0, host].into(), 1, may_use_reserve)).collect()
        };
        let claims = [take_all(1, true), take_all(2, false), take_all(3, true), take_all(4, true)];
        assert_eq!(claims.map(|claims| claims.len()), [100, 0, 10, 5]);
        assert!(shares.usage.lock().by_address.is_empty());
    }
}
