//! Simulates whole clusters on a single thread, with simulated time, network and disks. The same seed always leads to the same
//! history.
//!
//! | module | content |
//! |---|---|
//! | `time` | simulated time, and the clocks of machines and processes |
//! | `network` | connections between hosts, with delays, partitions and resets |
//! | `disk` | machines with a disk that knows which data is durable, and that can fail |
//! | `bucket` | an object store that fails, hangs and completes requests late |
//! | `space` | the blocks and inodes that files take |
//! | `background` | tells whether code belongs to a background thread |
//! | `threads` | simulated background threads |
//! | `process` | a simulated process: a tokio runtime whose clock the simulation advances |
//! | `entropy` | replaces the operating system's random numbers by numbers from a seed |
//! | `cluster` | nodes with their supervisors, and programs that use them |
//! | `conditions` | sizes and retention times of a run |
//! | `corruption` | corrupts files of several members so that the group can still repair them |
//! | `fault` | the kinds of faults |
//! | `episode` | the parts of the runs with an archive and with neighbours |
//! | `group_view` | the nodes' views of the group, through their admin APIs |
//! | `membership` | runs in which the group's members change: replacement, forced recovery, copies, backups |
//! | `equal_logs` | checks that all members end up with the same log |
//! | `neighbours` | runs in which other programs and other broker groups take the space of the disks |
//! | `metadata` | runs in which an operator changes users and settings while broker groups fail |
//! | `scaling` | runs in which an operator grows and shrinks the cluster |
//! | `nemesis` | chooses random faults from the seed and injects them |
//! | `programs` | the programs that use the cluster in normal runs |
//! | `pop_programs` | the programs that pop and recall, in both kinds of runs |
//! | [`owed`] | a model of what each consumer group is owed, and random sequences that test it |
//! | `promise` | the guarantees that are checked |
//! | `report` | the options of a run, and its report |
//! | `retention` | checks that no message was deleted too early |
//! | `scenario` | a normal run: programs, faults, and the checks afterwards |
//! | `security`, `revocation` | the certificates and accounts of a secured run; a program that tries to send without the right |
//! | `users` | the programs that use the group while its members change |
//! | `lease_check` | the check that two leaders never answer at the same time |
//! | `watermark_check` | the check that no member erases a part of its log that counts as durable |
//! | `log_copy` | the members' logs as they are on their disks |
//! | `logging` | the log of the simulated processes |
//! | `time_limit` | notices a simulation that never ends |

mod background;
mod bucket;
mod cluster;
mod conditions;
mod corruption;
mod disk;
pub mod entropy;
mod episode;
mod equal_logs;
mod fault;
mod group_view;
mod lease_check;
mod log_copy;
mod logging;
mod membership;
mod metadata;
mod neighbours;
mod nemesis;
mod network;
pub mod owed;
mod pop_programs;
mod process;
mod programs;
mod promise;
mod report;
mod retention;
mod revocation;
mod scaling;
mod scenario;
mod security;
mod space;
mod threads;
mod time;
mod time_limit;
mod users;
mod watermark_check;

pub use cluster::{
    BROKER_NAMES, Cluster, ClusterOptions, DATA_DIRS, JOINING_NODE, LOG_DIRS, MEMBER_COUNT, SimulationClock,
    Trace,
};
pub use disk::{
    DiskCopy, DiskFaults, DiskOp, DiskSize, FileContent, HostDisk, Machine, ProcessEnd, SyncLatency,
};
pub use episode::Episode;
pub use fault::{Aim, FaultKind};
pub use group_view::exchange;
pub use logging::start_log;
pub use nemesis::Nemesis;
pub use network::{HostId, HostNetwork, LinkConditions, NetworkCounts, SimulatedNetwork, host_ip};
pub use process::{Process, running_host};
pub use promise::{Breach, Promise};
pub use report::{Report, ScenarioOptions};
pub use scenario::run;
pub use time::{EPOCH_MS, HostClock, MachineClock};
pub use time_limit::limit_time;
