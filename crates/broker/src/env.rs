//! [`BrokerEnv`]: the parts of the process environment that a broker uses.

use std::sync::Arc;

use raftmq_world::{Clock, Threads};

/// Clock, threads and process id for a broker. Tests replace them.
#[derive(Clone)]
pub struct BrokerEnv {
    /// The clock that provides the store timestamps of messages.
    pub clock: Arc<dyn Clock>,
    /// Threads for work that blocks on the disk.
    pub threads: Arc<dyn Threads>,
    /// The operating system's process id. It is part of the unique keys that the broker generates for messages.
    pub process_id: u32,
    /// A random number. It is part of the unique keys that the broker generates, and is the starting point of the round robin for
    /// sends that specify no queue.
    pub salt: u32,
    /// The size of the machine's memory, which decides where a new consumer group starts.
    pub memory_bytes: u64,
}
