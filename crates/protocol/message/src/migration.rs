//! The names through which `raftmq migrate` and a RaftMQ broker understand each other.

/// The client id under which a migration locks queues. These locks do not expire, so orderly consumers wait even while the
/// command does not run.
pub const LOCK_HOLDER: &str = "raftmq-migration";

/// The key in a broker's runtime info with the number of transactions that are not decided.
pub const OPEN_TRANSACTIONS_KEY: &str = "raftOpenTransactions";
/// The key of a broker's runtime information that has the reason while its disks take no messages.
pub const DISK_FULL_KEY: &str = "raftDiskFull";
/// The key of a broker's runtime information that has its number of light queues.
pub const LIGHT_QUEUES_KEY: &str = "raftLightQueues";
/// The key of a broker's runtime information that has the number of objects in its archive, if it has one.
pub const ARCHIVE_OBJECTS_KEY: &str = "raftArchiveObjects";

/// The field with which a peek lists the delayed messages that still wait. The request has a range of offsets in this
/// field, and the answer has the offset at which to go on.
pub const WAITING_FIELD: &str = "waiting";
