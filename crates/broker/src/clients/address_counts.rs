//! [`AddressCounts`]: the use of a limited resource by each address.

use std::net::IpAddr;

use raftmq_world::hash::HashMap;

/// An amount in total, and by the address of the clients that hold it.
#[derive(Default)]
pub(super) struct AddressCounts {
    pub(super) total: usize,
    by_address: HashMap<IpAddr, usize>,
}

impl AddressCounts {
    pub(super) fn of(&self, address: IpAddr) -> usize {
        self.by_address.get(&address).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, address: IpAddr, amount: usize) {
        self.total += amount;
        *self.by_address.entry(address).or_default() += amount;
    }

    pub(super) fn sub(&mut self, address: IpAddr, amount: usize) {
        self.total -= amount;
        match self.by_address.get_mut(&address) {
            Some(held) if *held > amount => *held -= amount,
            _ => drop(self.by_address.remove(&address)),
        }
    }
}
