//! Free addresses on the loopback interface.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// Ports are picked from here on, below the kernel's ephemeral range. An ephemeral port could be taken by an outgoing connection
/// before the test's server binds it.
const FIRST_PORT: u32 = 12_000;
const PORT_COUNT: u32 = 20_000;

/// Returns an address on which nothing listens. Later calls in this process return other ports, until the port range wraps
/// around. Its port minus 2 is free as well, because a broker uses that as its VIP port.
///
/// # Panics
/// Panics if no port is free.
pub fn free_address() -> SocketAddr {
    static NEXT_PORT: AtomicU32 = AtomicU32::new(0);
    // Test programs that run at the same time begin their search at ports that are far apart.
    let begin = std::process::id().wrapping_mul(7_919);
    for _ in 0..PORT_COUNT / 3 {
        let next = begin.wrapping_add(NEXT_PORT.fetch_add(3, Ordering::Relaxed)) % (PORT_COUNT - 2);
        let port = u16::try_from(FIRST_PORT + 2 + next).expect("below 65,536");
        let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
        if is_free(port) && is_free(port - 2) {
            return SocketAddr::from(([127, 0, 0, 1], port));
        }
    }
    panic!("no port from {FIRST_PORT} on is free");
}
