//! Waits until an earlier process has released a node's addresses and directory.
//!
//! A killed process holds them until the kernel has cleaned it up, and a stopping broker holds them while it drains its clients.
//! Waiting in both cases lets an operator start a node right after killing or stopping it.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use raftmq_front::vip_address;
use raftmq_world::{Occupant, World, set_process_name};
use tokio::time::{Instant, sleep};

use crate::config::BrokerArgs;
use crate::supervisor::signals::stop_time;

/// The prefix of the process names of all `raftmq` commands, unless somebody has renamed the binary.
const PROCESS_NAME: &str = "raftmq";
/// The name that a process gives itself when it begins to stop. It tells a successor to wait, and is visible in `ps`.
const STOPPING_PROCESS_NAME: &str = "raftmq-stopping";
/// The longest wait for a `raftmq` process that has not announced a stop. It may have been signalled only a moment ago.
const RUNNING_PROCESS_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait for a process that is ending and whose name the system no longer reports.
const ENDING_PROCESS_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A resource that only one process can use.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ExclusiveResource {
    Address(SocketAddr),
    Directory(PathBuf),
}

impl fmt::Display for ExclusiveResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => write!(f, "the address {address}"),
            Self::Directory(dir) => write!(f, "the directory {}", dir.display()),
        }
    }
}

impl ExclusiveResource {
    fn occupant(&self, world: &World) -> Option<Occupant> {
        match self {
            Self::Address(address) => world.network.occupant(*address),
            Self::Directory(dir) => world.disk.lock_occupant(&dir.join("lock")),
        }
    }
}

/// Renames this process to `STOPPING_PROCESS_NAME`, so that a process started to replace it waits for it to exit.
pub(crate) fn announce_stop() {
    if let Err(error) = set_process_name(STOPPING_PROCESS_NAME) {
        tracing::debug!(%error, "cannot rename this process, so the next process cannot tell that this process is stopping");
    }
}

/// Returns the listen addresses that a node needs, except the Raft address: admin API, name server, and each broker group's client
/// port.
pub(crate) fn client_addresses(args: &BrokerArgs) -> Vec<SocketAddr> {
    let of_node = [Some(args.admin), args.namesrv_listen].into_iter().flatten();
    of_node.chain(args.groups().into_iter().map(|group| group.listen)).collect()
}

/// Returns the addresses of a node's VIP ports. The node runs without those that are taken.
pub(crate) fn vip_addresses(args: &BrokerArgs) -> Vec<SocketAddr> {
    let groups = args.groups().into_iter().filter(|_| args.vip);
    groups.filter_map(|group| vip_address(group.listen).ok()).collect()
}

/// Waits until the addresses and the directory of a node are free.
///
/// # Errors
/// Another process still uses one of them after the time limit.
pub(crate) async fn wait_for_node(args: &BrokerArgs, world: &World) -> anyhow::Result<()> {
    let addresses = client_addresses(args).into_iter().chain([args.raft]).map(ExclusiveResource::Address);
    let resources: Vec<_> = addresses.chain([ExclusiveResource::Directory(args.dir.clone())]).collect();
    wait_until_free(&resources, stop_time(args.drain), world).await
}

/// Waits until the addresses are free. `stop_time` is the longest wait for a process that has announced that it is stopping.
///
/// # Errors
/// Another process still uses an address after the time limit.
pub(crate) async fn wait_for_addresses(
    addresses: &[SocketAddr],
    stop_time: Duration,
    world: &World,
) -> anyhow::Result<()> {
    let resources: Vec<_> = addresses.iter().copied().map(ExclusiveResource::Address).collect();
    wait_until_free(&resources, stop_time, world).await
}

/// Waits until no other process uses any of `resources`. `stop_time` is the longest wait for a process that has announced that it
/// is stopping.
async fn wait_until_free(
    resources: &[ExclusiveResource],
    stop_time: Duration,
    world: &World,
) -> anyhow::Result<()> {
    let mut first_found = None;
    let mut last_logged = None;
    let find_occupied = || resources.iter().find_map(|wanted| Some((wanted, wanted.occupant(world)?)));
    loop {
        // On a busy machine, a search through all processes takes seconds. So the limit counts from the end of the first
        // search, and only a search that has begun after the limit shows that the occupant has stayed too long.
        let search_began = Instant::now();
        let Some((resource, occupant)) = find_occupied() else { return Ok(()) };
        let first_found = *first_found.get_or_insert_with(Instant::now);
        let timeout = occupant_timeout(&occupant, stop_time, world.process_id);
        if search_began.saturating_duration_since(first_found) >= timeout {
            let waited = if timeout.is_zero() { String::new() } else { format!(" after {timeout:?}") };
            bail!(
                "{resource} is in use by {occupant}{waited}: stop that process, or change the flags of this \
                 node"
            );
        }
        let current = Some((resource, occupant));
        if last_logged != current {
            if let Some((resource, occupant)) = &current {
                tracing::warn!(
                    "{resource} is in use by {occupant}: waiting {timeout:?} at most until that process \
                     ends"
                );
            }
            last_logged = current;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the longest time to wait until a process releases an address or a directory.
fn occupant_timeout(occupant: &Occupant, stop_time: Duration, own_id: u32) -> Duration {
    match occupant {
        Occupant::Unknown => ENDING_PROCESS_TIMEOUT,
        Occupant::Known { name, .. } if name == STOPPING_PROCESS_NAME => stop_time,
        Occupant::Known { name, process_id } if name.starts_with(PROCESS_NAME) || *process_id == own_id => {
            RUNNING_PROCESS_TIMEOUT
        }
        // Other programs are not expected to end.
        Occupant::Known { .. } => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known_process(process_id: u32, name: &str) -> Occupant {
        Occupant::Known { process_id, name: name.to_owned() }
    }

    #[test]
    fn timeout_depends_on_occupying_process() {
        let stop_time = Duration::from_secs(65);
        for (occupant, expected) in [
            (known_process(7, "nginx"), Duration::ZERO),
            (known_process(7, "raftmq"), RUNNING_PROCESS_TIMEOUT),
            (known_process(7, "raftmq-3c2e78b"), RUNNING_PROCESS_TIMEOUT),
            (known_process(1, "another name"), RUNNING_PROCESS_TIMEOUT),
            (known_process(7, STOPPING_PROCESS_NAME), stop_time),
            (Occupant::Unknown, ENDING_PROCESS_TIMEOUT),
        ] {
            assert_eq!(occupant_timeout(&occupant, stop_time, 1), expected, "{occupant}");
        }
        assert!(STOPPING_PROCESS_NAME.len() < 16, "Linux would truncate a longer name");
    }

    #[tokio::test]
    async fn occupied_address_and_directory_are_waited_for() {
        let (world, dir) = (World::system(), tempfile::tempdir().unwrap());
        let listener = world.network.listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let lock = world.disk.lock(&dir.path().join("lock")).unwrap().unwrap();
        let resources =
            [ExclusiveResource::Address(address), ExclusiveResource::Directory(dir.path().to_owned())];
        let waiting = wait_until_free(&resources, Duration::ZERO, &world);
        let ending = async {
            for held in [Box::new(listener) as Box<dyn Send>, Box::new(lock)] {
                sleep(POLL_INTERVAL * 2).await;
                drop(held);
            }
        };
        tokio::join!(waiting, ending).0.unwrap();
    }

    #[tokio::test]
    async fn error_names_resource_and_its_occupant() {
        let world = World { process_id: 0, ..World::system() };
        let listener = world.network.listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let error = wait_until_free(&[ExclusiveResource::Address(address)], Duration::ZERO, &world)
            .await
            .unwrap_err()
            .to_string();
        for words in [address.to_string(), format!("process {}", std::process::id())] {
            assert!(error.contains(&words), "{error}");
        }
    }
}
