//! The addresses at which remoting clients reach `raftmq dev`. Their protocol does not say which address a
//! client has used, so the name server decides by where the client comes from:
//!
//! | client | address in its routes |
//! |---|---|
//! | inside | the advertised one |
//! | a neighbour in the container's subnet | the container's |
//! | any other, so one behind a mapped port | the one that was set last, or else the advertised one |

#![expect(clippy::disallowed_methods, reason = "examines the machine before a developer's node starts")]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::{env, fs};

use parking_lot::Mutex;
use raftmq_namesrv::AddressTranslation;
use raftmq_world::Network;

/// Returns the kernel's routing table if this process runs in a container with a network of its own. With the
/// host's network, some interface has a device.
pub(crate) fn container_routes() -> Option<String> {
    let is_container = ["/.dockerenv", "/run/.containerenv"].iter().any(|file| Path::new(file).exists())
        || ["container", "KUBERNETES_SERVICE_HOST"].iter().any(|name| env::var_os(name).is_some());
    let mut interfaces = fs::read_dir("/sys/class/net").ok()?.flatten();
    let has_device = interfaces.any(|interface| interface.path().join("device").exists());
    fs::read_to_string("/proc/net/route").ok().filter(|_| is_container && !has_device)
}

#[derive(Debug)]
pub(crate) struct DevAddresses {
    pub(crate) advertised: String,
    pub(crate) client_port: u16,
    /// False if the developer has chosen the advertised address, which then holds for neighbours too.
    pub(crate) serves_neighbours: bool,
    pub(crate) mapped: Mutex<Option<String>>,
    pub(crate) network: Arc<dyn Network>,
}

impl DevAddresses {
    fn for_neighbour(&self, client: IpAddr) -> Option<String> {
        // The table is read each time, as a running container can be connected to further networks.
        container_routes().filter(|routes| self.serves_neighbours && is_neighbour(routes, client))?;
        let own = self.network.local_ip(&SocketAddr::new(client, self.client_port).to_string())?;
        // Without root, a mapped port is forwarded from the container's own address.
        (own != client).then(|| SocketAddr::new(own, self.client_port).to_string())
    }
}

impl AddressTranslation for DevAddresses {
    fn for_client(&self, client: IpAddr) -> Option<(String, String)> {
        if client == Ipv4Addr::LOCALHOST || client == Ipv6Addr::LOCALHOST {
            return None;
        }
        Some((self.advertised.clone(), self.for_neighbour(client).or_else(|| self.mapped.lock().clone())?))
    }
}

/// Returns true if a client is in a directly connected subnet, and is no gateway.
fn is_neighbour(routes: &str, client: IpAddr) -> bool {
    let IpAddr::V4(client) = client else { return false };
    let client = u32::from_ne_bytes(client.octets());
    let mut routes = routes.lines().filter_map(|line| {
        let column = |at| u32::from_str_radix(line.split_whitespace().nth(at)?, 16).ok();
        Some((column(1)?, column(2)?, column(7)?))
    });
    routes.clone().all(|(_, gateway, _)| gateway != client)
        && routes.any(|(subnet, gateway, mask)| gateway == 0 && mask != 0 && client & mask == subnet)
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn only_other_containers_of_the_subnet_are_neighbours() {
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask\n\
                      eth0 00000000 010011AC 0003 0 0 0 00000000\n\
                      eth0 000011AC 00000000 0001 0 0 0 0000FFFF\n";
        let clients = ["172.17.0.3", "172.17.0.1", "192.168.65.1", "fd00::3"];
        assert_eq!(
            clients.map(|own| is_neighbour(routes, own.parse().unwrap())),
            [true, false, false, false]
        );
    }
}
