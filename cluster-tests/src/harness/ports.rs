//! Reserves a block of consecutive ports for each node, so that tests running in parallel never share a port.
//!
//! The blocks lie below the ephemeral port range. Otherwise a client that tries to reach a stopped node could be given that
//! node's port as its source port, and the node could not start again.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Result, bail};
use tokio::net::TcpSocket;

/// The first port of the first block.
const FIRST_PORT: u16 = 20_000;
/// The number of blocks. The last one ends below port 32768, where the ephemeral port range begins.
const BLOCK_COUNT: u16 = 1500;
/// The ports in a block: one that reserves the block, and one for each [`PortKind`].
const BLOCK_PORTS: u16 = 5;

/// The service that listens on a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum PortKind {
    /// The port for producers and consumers.
    Client = 1,
    /// The port for the other members.
    Raft = 2,
    Admin = 3,
    NameServer = 4,
}

impl PortKind {
    pub const ALL: [Self; 4] = [Self::Client, Self::Raft, Self::Admin, Self::NameServer];
}

/// The ports of one node, which stay reserved until this value is dropped.
#[derive(Debug)]
pub struct PortBlock {
    base: u16,
    /// Reserves the block: only one process can listen on the block's first port.
    _listener: TcpListener,
}

impl PortBlock {
    /// Reserves a block whose ports are all free.
    pub fn reserve() -> Result<Self> {
        static NEXT_BLOCK: AtomicU16 = AtomicU16::new(0);
        // Each test process begins its search at a different block, so that parallel processes rarely try the same ports.
        let start = std::process::id() as u16;
        for _ in 0..BLOCK_COUNT {
            let block =
                start.wrapping_mul(37).wrapping_add(NEXT_BLOCK.fetch_add(1, Ordering::Relaxed)) % BLOCK_COUNT;
            let base = FIRST_PORT + block * BLOCK_PORTS;
            let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, base)) else { continue };
            if PortKind::ALL.into_iter().all(|kind| probe(base + kind as u16).is_ok()) {
                return Ok(Self { base, _listener: listener });
            }
        }
        bail!("no {BLOCK_PORTS} free ports in a row from {FIRST_PORT} on")
    }

    /// Returns the node's address for this kind of connection.
    pub fn addr(&self, kind: PortKind) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.base + kind as u16).into()
    }
}

/// Binds a port to see if it is free, but does not listen on it. A process that another thread starts has a copy of the socket until
/// its `exec`, and a listening copy would keep the port in use.
fn probe(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_finds_a_listener_but_does_not_hinder_one() {
        let block = PortBlock::reserve().unwrap();
        let address = block.addr(PortKind::Client);
        let _copy_in_child = probe(address.port()).unwrap();
        let _listener = TcpListener::bind(address).unwrap();
        assert!(probe(address.port()).is_err());
    }

    #[test]
    fn blocks_do_not_overlap_and_can_be_listened_on() {
        let (one, other) = (PortBlock::reserve().unwrap(), PortBlock::reserve().unwrap());
        let mut addrs: Vec<_> =
            PortKind::ALL.into_iter().flat_map(|kind| [one.addr(kind), other.addr(kind)]).collect();
        let listeners: Vec<_> = addrs.iter().map(|addr| TcpListener::bind(addr).unwrap()).collect();
        addrs.sort();
        addrs.dedup();
        assert_eq!((addrs.len(), listeners.len()), (8, 8));
    }
}
