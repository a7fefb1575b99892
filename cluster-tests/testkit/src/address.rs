//! Free addresses on the loopback interface, which no other test gets, not even in another process.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Mutex;

use tokio::net::TcpSocket;

/// Ports are picked from here on, below the kernel's ephemeral range. An ephemeral port could be taken by an outgoing connection
/// before the test's server binds it.
const FIRST_PORT: u16 = 12_000;
/// The last range ends at port 20,000, where the ports of the tests with real processes begin.
const RANGE_COUNT: u16 = 133;
const RANGE_PORTS: u16 = 60;
/// A process with this many ranges uses them again, the oldest first, because the tests that had them have long ended.
const OWN_RANGES_MAX: usize = 100;
/// An address takes this many ports, because a broker uses its port minus 2 as its VIP port.
const ADDRESS_PORTS: u16 = 3;

/// The ports of this process.
struct Reservations {
    /// A range belongs to the process that has bound the UDP port with the number of its first port.
    ranges: Vec<(u16, UdpSocket)>,
    unused_ports: Vec<u16>,
}

impl Reservations {
    fn add_range(&mut self) {
        // Each process begins its search elsewhere, so that it rarely gets the ports of a process that has just ended.
        let begin = (std::process::id() % u32::from(RANGE_COUNT)) as u16;
        let reserve = |range: u16| {
            let first = FIRST_PORT + (begin + range) % RANGE_COUNT * RANGE_PORTS;
            UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok().map(|socket| (first, socket))
        };
        let (first, socket) = match self.ranges.len() < OWN_RANGES_MAX {
            true => (0..RANGE_COUNT).find_map(reserve).expect("tests have reserved all ports"),
            false => self.ranges.remove(0),
        };
        self.ranges.push((first, socket));
        self.unused_ports
            .extend((first + ADDRESS_PORTS - 1..first + RANGE_PORTS).step_by(ADDRESS_PORTS.into()));
    }
}

/// Returns an address on which nothing listens. Its port minus 2 is free as well.
///
/// # Panics
/// Panics if no port is free.
pub fn free_address() -> SocketAddr {
    static RESERVATIONS: Mutex<Reservations> =
        Mutex::new(Reservations { ranges: Vec::new(), unused_ports: Vec::new() });
    let mut reservations = RESERVATIONS.lock().unwrap();
    loop {
        match reservations.unused_ports.pop() {
            Some(port) if is_free(port) && is_free(port - 2) => return (Ipv4Addr::LOCALHOST, port).into(),
            Some(_) => {}
            None => reservations.add_range(),
        }
    }
}

/// Binds a port but does not listen on it. A process that another thread starts has a copy of the socket until its `exec`, and a
/// listening copy would keep the port in use.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}
