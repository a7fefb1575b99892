//! The operating system behind replaceable interfaces: clock, network, disk, randomness, and threads for work that blocks.
//!
//! | module | content |
//! |---|---|
//! | `clock` | wall-clock time and monotonic time |
//! | `disk`, `os_disk` | the traits for files, and their implementation for the operating system |
//! | `disk_layer` | disks and files that change some operations of another one, for tests |
//! | `network`, `os_network` | connections and listeners; TCP |
//! | `sockets` | sockets for layers such as TLS to build on |
//! | `credentials` | the name and secret with which a program signs its requests |
//! | `inherited` | sockets that the process was started with |
//! | `preserved_connections`, `tcp_info` | client connections that outlive the process; the bytes that each has transferred |
//! | `occupant` | the process that holds an address or a file lock |
//! | `os_machine` | facts about this process and its machine, such as memory, processors and the limit on open files |
//! | `os_host` | facts for operators: the load of this process, the state of the clock |
//! | `acceptor` | accepts connections up to a limit |
//! | `output` | standard output |
//! | `log_scope` | the broker group for which a task or thread works |
//! | `histogram` | histograms of durations and sizes |
//! | `random` | random numbers, from the operating system or from a seed |
//! | `mutation` | deliberate faults that the simulator must detect |
//! | `hash` | hash maps whose iteration order depends on a seed |
//! | `recent` | a map that keeps its most recent entries |
//! | `work`, `os_threads` | background work in steps, and the threads that run it |
//!
//! `main` creates one [`World`] and passes it down. [`World::system`] uses the operating system; the simulator creates one per
//! simulated node. *Invariant*: code outside this crate reaches the operating system only through a `World`; lints in
//! `clippy.toml` enforce that. Sleeps and timeouts use the clock of the tokio runtime, which the simulator controls as well.

mod acceptor;
mod clock;
mod credentials;
mod disk;
mod disk_layer;
mod former_names;
pub mod hash;
mod histogram;
mod inherited;
mod log_scope;
mod mutation;
mod network;
mod occupant;
mod os_disk;
mod os_host;
mod os_machine;
mod os_network;
mod os_threads;
mod output;
mod preserved_connections;
mod random;
mod recent;
mod sockets;
mod tcp_info;
mod work;

use std::sync::Arc;

pub use acceptor::{Accepted, Acceptor, ConnectionLimit, ConnectionPermit, LimitPolicy};
pub use clock::{Clock, SystemClock};
pub use credentials::Credentials;
pub use disk::{Disk, DiskFile, DiskUsage, InodeUsage, PAGE_BYTES, WriteWatch, data_end};
pub use disk_layer::{DiskLayer, FileLayer};
#[expect(deprecated, reason = "released programs use these names")]
pub use former_names::{AfterCrash, Carried, Kept};
pub use histogram::{Histogram, HistogramCounts};
pub use inherited::{ClosedPort, inherit_sockets, is_inherited, unused_listeners};
pub use log_scope::{LogScope, in_current_scope, spawn};
pub use mutation::Mutation;
pub use network::{
    Listen, Listener, ListenerLayer, Network, PROXY_HEADER_STARTS, ReadHalf, Stream, WriteHalf,
};
pub use occupant::Occupant;
pub use os_disk::{OsDisk, memory_file};
pub use os_host::{ProcessUsage, is_clock_synchronized, restrict_name_lookups};
pub use os_machine::{check_program, program, set_process_name, waits_for_disk};
pub use os_network::OsNetwork;
pub use os_threads::OsThreads;
pub use output::print_line;
pub use preserved_connections::{
    CrashPolicy, FdStore, PreservedConnection, close_unclaimed, preserve_connections,
};
pub use random::Random;
pub use recent::RecentMap;
pub use sockets::{KeepAlive, Socket};
pub use tcp_info::TcpByteCounts;
pub use work::{Job, Next, Step, Threads, Worker};

/// The clock, disk, network, randomness and threads that a process uses. Clones share them.
#[derive(Clone, Debug)]
pub struct World {
    pub clock: Arc<dyn Clock>,
    pub disk: Arc<dyn Disk>,
    pub network: Arc<dyn Network>,
    pub random: Random,
    /// Runs background work, and jobs that may block.
    pub threads: Arc<dyn Threads>,
    /// The operating system's id of this process. The simulator assigns its own ids.
    pub process_id: u32,
    /// The machine's total physical memory.
    pub memory_bytes: u64,
    /// The number of processors that this process can use.
    pub processors: usize,
    /// The maximum number of ConsumeQueue, index and timer files that are open and mapped at a time.
    pub open_files_max: usize,
}

impl World {
    /// Returns a `World` that uses the operating system's clocks, disk, network, random numbers and threads.
    pub fn system() -> Self {
        Self {
            clock: Arc::new(SystemClock::default()),
            disk: Arc::new(OsDisk),
            network: Arc::new(OsNetwork),
            random: Random::from_os_entropy(),
            threads: Arc::new(OsThreads::default()),
            process_id: os_machine::process_id(),
            memory_bytes: os_machine::memory_bytes(),
            processors: os_machine::processors(),
            open_files_max: os_machine::open_files_max(),
        }
    }
}
