//! Limits of the broker, with their reasons.

use std::time::Duration;

/// Limits that depend on the size of the machine. All other limits are constants.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The largest number of pull requests that are held for long polling, over all connections. Above this limit a pull
    /// that finds no message is answered at once.
    pub held_pulls: usize,
    /// The largest number of pull requests that are held for long polling on one connection. A consumer has one for each of
    /// its queues.
    pub held_pulls_per_connection: usize,
    pub queues_per_topic: u32,
    /// The largest number of producer groups with connected members. The same limit applies separately to consumer groups.
    pub groups: usize,
    pub clients_per_group: usize,
    /// The largest number of memberships of clients in producer and consumer groups, over all connections.
    pub memberships: usize,
    /// The largest number of groups that the clients of one connection can join.
    pub memberships_per_connection: usize,
    /// The memory limit for the subscriptions of all consumer groups, in bytes. A simple subscription takes about 300 bytes, so
    /// the default is enough for about 200,000 of them, or fewer if some have large expressions.
    pub subscription_bytes: usize,
    /// The largest number of consumer offsets that wait to be proposed to the Raft log. Above this limit the broker answers
    /// commits with "busy".
    pub pending_offsets: usize,
    /// The largest number of queue locks over all consumer groups. They are kept in memory and written with every
    /// checkpoint. Above this limit clients can only renew locks.
    pub queue_locks: usize,
    /// The largest number of half messages without a commit or rollback. Every member keeps about 120 bytes in memory for each.
    /// Each producer group with such messages counts as four more, because tracking the group takes that much memory. Above this
    /// limit the broker answers transactional sends with "busy".
    pub pending_half_messages: usize,
}

impl Default for Limits {
    fn default() -> Self {
        const MIB: usize = 1024 * 1024;
        Self {
            held_pulls: 100_000,
            held_pulls_per_connection: 4096,
            queues_per_topic: QUEUES_PER_TOPIC_MAX,
            groups: 100_000,
            clients_per_group: 10_000,
            memberships: 500_000,
            memberships_per_connection: 4096,
            subscription_bytes: 64 * MIB,
            pending_offsets: 100_000,
            queue_locks: 200_000,
            pending_half_messages: 2_000_000,
        }
    }
}

/// Returns true if a holder may have `held` of a budget of which all together then use `used`.
///
/// Above `limit` lies a reserve of a quarter, in which a holder may have as much as it leaves free. So the
/// largest holder is refused first, and each holder leaves a part to the next.
pub fn is_within_share(limit: usize, used: usize, held: usize) -> bool {
    used <= limit || used + held <= limit.saturating_add(limit / 4)
}

/// No topic has more queues. Stored messages depend on this number, as it is also `RESEND_QUEUE_ID`.
pub(crate) const QUEUES_PER_TOPIC_MAX: u32 = 1024;

/// Returns a limit together with the reserve for small holders, and another quarter for operators.
pub const fn with_reserves(limit: usize) -> usize {
    limit.saturating_add(limit / 4 * 2)
}

/// Limits on the replicated tables. The tables are kept in memory and written with every checkpoint. Their entries do not
/// expire, so operators can change these limits at run time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableLimits {
    /// The largest number of topics, including system topics, retry topics and dead letter topics.
    pub topics: usize,
    /// The largest number of consumer groups.
    pub groups: usize,
    /// The largest number of consumer offsets: one for each queue of each group. Above this limit the broker answers a
    /// group's first commit for a queue with "busy".
    pub offsets: usize,
    /// The largest number of lite topics and light queues together.
    pub children: usize,
    pub lite_subscriptions: usize,
}

impl Default for TableLimits {
    /// The topic limit is higher than the group limit, because each group has a retry topic.
    fn default() -> Self {
        Self {
            topics: 50_000,
            groups: 40_000,
            offsets: 1_000_000,
            children: 2_000_000,
            lite_subscriptions: 1_000_000,
        }
    }
}

/// The topics may take up this many bytes of the broker's registration request to a name server. The leader sends all topics in
/// one network frame, which is limited to 16 MiB.
pub(crate) const REGISTRATION_BYTES_MAX: usize = 15 * 1024 * 1024;
/// The estimated size of one topic in the registration request, not counting its name.
pub(crate) const REGISTRATION_BYTES_PER_TOPIC: usize = 160;
/// The broker collects sends up to this many bytes of records and submits them as one log entry. A single larger request is
/// submitted alone.
pub(crate) const SUBMIT_BATCH_BYTES: usize = 1024 * 1024;
/// A batch send contains at most this many messages.
pub const BATCH_MESSAGES_MAX: usize = 64 * 1024;
/// The default and the highest value of `timerMaxDelaySec`: a leap year.
pub(crate) const TIMER_DELAY_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// The timer index holds messages with at most this delay, which is also the limit of earlier releases.
pub(crate) const INDEXED_DELAY_MAX: Duration = Duration::from_secs(3 * 24 * 3600);
/// A half message can put off its first check by at most this time.
pub(crate) const CHECK_IMMUNITY_MAX: Duration = Duration::from_secs(3 * 24 * 3600);
/// A pull returns at most this many messages, even if the client asks for more. Clients ask for 32 by default.
pub const PULL_MESSAGES_MAX: usize = 1024;
/// A pull returns at most this many bytes of messages, as in RocketMQ. A single larger message is returned alone.
pub const PULL_BYTES_MAX: usize = 256 * 1024;
/// A pull stops searching once its estimated CPU cost reaches this value, which happens if its filter matches few messages. The
/// cost is counted in steps of about 4 ns, so the limit is about 1 ms. That is enough to scan 65,000 ConsumeQueue units, or to
/// filter 2,000 records with a short expression or a few records with an expensive one.
pub(crate) const PULL_COST_MAX: usize = 256 * 1024;
/// A task that answers pulls yields to other connections after this much work, in the units of [`PULL_COST_MAX`].
pub const PULL_COST_PER_TASK_TURN: usize = 32 * 1024;
/// A query by key returns at most this many bytes of messages. A single larger message is returned alone.
pub const QUERY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A query by tag reads at most this many ConsumeQueue units, which takes about 10 ms.
pub(crate) const QUERY_QUEUE_UNITS_MAX: u64 = 4 * 1024 * 1024;
/// A query by key reads at most this many index entries, including those of other keys with the same hash.
pub(crate) const QUERY_INDEX_ENTRIES_MAX: usize = 64 * 1024;
/// A request waits at most this long until messages that were acknowledged before it are visible in their queues.
pub const MESSAGE_VISIBILITY_WAIT_MAX: Duration = Duration::from_secs(1);
/// The broker holds a pull request for at most this time. Clients time out after about 30 s.
pub(crate) const PULL_HOLD_MAX: Duration = Duration::from_secs(25);
/// A pull waits at most this long before a follower redirects it, or before it is told to wait at a barrier. The wait
/// keeps clients from retrying in a tight loop.
pub(crate) const PULL_PAUSE_MAX: Duration = Duration::from_millis(500);
/// A pop returns at most this many messages, as in RocketMQ.
pub const POP_MESSAGES_MAX: usize = 32;
/// A gRPC push consumer is told to ask for this many messages. It gets more than a pop does only from a deep backlog.
pub const PUSH_MESSAGES_MAX: usize = 256;
/// A pop waits at most this long for a message. Clients ask for 15 to 30 s.
pub const POP_WAIT_MAX: Duration = Duration::from_secs(60);
/// A popped message is invisible for at most this time, which is RocketMQ's limit for any timer.
pub const INVISIBLE_TIME_MAX: Duration = Duration::from_secs(3 * 24 * 3600);
/// At most this many pops of a group wait for the same queues of a topic.
pub(crate) const RECEIVES_PER_LINE_MAX: usize = 16 * 1024;
/// At most this many messages of all groups are in flight. They take up to 64 bytes each, and are written with every checkpoint.
pub(crate) const IN_FLIGHT_MESSAGES_MAX: usize = 4_000_000;
/// A queue yields no more messages to a group that has this many of them in flight, so one group hardly reaches the limit of all.
pub(crate) const IN_FLIGHT_PER_QUEUE_MAX: usize = 100_000;
/// These two keep a segment's snapshot small enough for another member to receive it.
pub(crate) const CHILD_NAME_BYTES_MAX: usize = 256 << 20;
pub(crate) const CHILD_OFFSETS_MAX: usize = 16_000_000;
/// The table of broadcasting consumers has at most this many entries, one for each consumer and topic.
pub(crate) const BROADCASTERS_MAX: usize = 200_000;
/// Limits the readers that are owed a topic in which they have no place yet.
pub(crate) const AWAITED_READERS_MAX: usize = 1_000_000;
/// Limits the rules of forgotten lanes that still apply, counted once for each topic.
pub(crate) const FENCES_MAX: usize = 20_000;
/// Limits the expressions of isolated lanes, including those that have been replaced or deleted but whose messages still exist.
pub(crate) const ISOLATIONS_MAX: usize = 10_000;
/// Most consumers have returned this long after a restore. Later, a client without a heartbeat has probably only reconnected, or is
/// rocketmq-mqtt, which commits for devices that never pull.
pub(crate) const RETURN_MS: i64 = 6 * 3_600_000;
/// A message enters at most this many light queues.
pub(crate) const LIGHT_QUEUES_PER_MESSAGE_MAX: usize = 1024;
/// One command names at most this many lite topics. With the longest names it fits the smallest segment.
pub(crate) const CHILDREN_PER_COMMAND_MAX: usize = 512;
/// One command acknowledges at most this many messages.
pub(crate) const RECEIPTS_PER_COMMAND_MAX: usize = 1024;
/// The command that ends a lease has at most this many bytes, with the names of a group and a retry topic.
pub(crate) const LEASE_END_BYTES_MAX: usize = 576;
/// A retry or dead letter may exceed the largest sent record by this much, for its topic and properties.
pub(crate) const COPY_GROWTH_BYTES_MAX: usize = 1408;
/// A sent record leaves this much of an entry free. So its copy fits with the end of a lease, or in a parcel.
pub(crate) const COPY_ROOM_BYTES: usize =
    COPY_GROWTH_BYTES_MAX + LEASE_END_BYTES_MAX + raftmq_store::FRAME_HEADER_BYTES;
/// At most this many recalled messages wait for their due time. Each takes about 20 bytes of memory.
pub(crate) const RECALLS_MAX: usize = 4_000_000;
/// At most this many cancelled messages wait for their delay level. An operator cancels each of them by its id.
pub(crate) const LEVEL_RECALLS_MAX: usize = 100_000;
/// The broker yields to other connections after it has answered this many held pulls.
pub(crate) const HELD_PULLS_PER_BATCH_MAX: usize = 64;
/// At most this many threads read messages from the disk for pulls.
pub(crate) const PULL_DISK_THREADS_MAX: usize = 4;
/// A request waits this long for the archive, which is below the shortest timeout of clients. Its loads go
/// on, so its next try gets further.
pub const ARCHIVE_WAIT_MAX: Duration = Duration::from_millis(2500);
/// A pull waits this long, as clients give it at least 10 s and pause after an error.
pub(crate) const ARCHIVE_PULL_WAIT_MAX: Duration = Duration::from_secs(8);
/// The broker checks for expired held pulls at this interval.
pub(crate) const HELD_PULL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A client id has at most this many characters.
pub const CLIENT_ID_LEN_MAX: usize = 255;
/// A subscription expression has at most this many bytes.
pub const EXPRESSION_BYTES_MAX: usize = 16 * 1024;
/// A compiled SQL92 expression has at most this many operations. A comparison takes five, and may have to read a property
/// of up to 32 KiB. So filtering one message takes at most about 20 ms.
pub(crate) const SQL_EXPRESSION_OPERATIONS_MAX: usize = 2048;
/// All SQL92 expressions of a consumer group together have at most this many operations. Subscriptions that would exceed the
/// limit are disabled, and their pulls fail.
pub(crate) const SQL_OPERATIONS_PER_GROUP_MAX: usize = 8 * SQL_EXPRESSION_OPERATIONS_MAX;
/// Each of the two generations (young and old) of the filter cache holds at most this many filters.
pub(crate) const CACHED_FILTERS_MAX: usize = 1024;
/// Each generation of the filter cache holds at most this many bytes of expression text.
pub(crate) const CACHED_FILTER_BYTES_MAX: usize = 256 * 1024;
/// A client without a heartbeat for this long is removed from its groups. Clients send a heartbeat every 30 s.
pub const CLIENT_EXPIRY: Duration = Duration::from_secs(120);
/// A queue lock expires after this time unless it is renewed. Clients renew their locks every 20 s.
pub(crate) const QUEUE_LOCK_LEASE: Duration = Duration::from_secs(60);
/// A replicated command that changes queue locks names at most this many queues, to stay below `CHANGE_BYTES_MAX`.
pub(crate) const QUEUES_PER_LOCK_COMMAND_MAX: usize = 1024;
/// Offset commits from consumers are batched for this long before they are proposed to the Raft log. Clients commit every 5 s.
pub(crate) const OFFSETS_BATCH_DELAY: Duration = Duration::from_millis(100);
/// A replicated command with consumer offsets has at most about this many bytes, which is half the size limit for a command.
pub(crate) const OFFSETS_COMMAND_BYTES: usize = raftmq_raft::CHANGE_BYTES_MAX / 2;
/// One log entry delivers at most this many delayed messages. This limits the reading and encoding that is wasted if the entry
/// cannot be appended.
pub(crate) const DELAYED_DELIVERY_MESSAGES_MAX: usize = 1024;
/// A log entry that delivers delayed messages also records how far delivery has progressed, in at most this many bytes. The
/// progress is two varints for a delay level and six for timer messages, of up to ten bytes each.
pub(crate) const DELAY_PROGRESS_BYTES_MAX: usize = 128;
/// The log entry that delivers a delayed message is at most this many bytes larger than the stored message. It adds the delivery
/// progress, the real topic's name (up to 255 bytes, plus one more length byte) and possibly an IPv6 store host (12 bytes more
/// than IPv4). A send is refused if it would not fit into a log entry with these extra bytes, because its delivery would fail.
pub(crate) const DELAYED_MESSAGE_GROWTH_BYTES_MAX: usize = DELAY_PROGRESS_BYTES_MAX + 256 + 12;
/// A response about consumer lag lists at most this many queues. Each takes about 200 bytes, and the response has to fit into a
/// network frame of 16 MiB.
pub const REPORTED_QUEUES_MAX: usize = 50_000;
/// At most this many commit and rollback requests can be waiting, either to be written to the log or for their half message to be
/// dispatched to its ConsumeQueue.
pub(crate) const PENDING_END_TRANSACTIONS_MAX: usize = 100_000;
/// One log entry commits, rolls back or checks at most this many transactions. The broker also reads at most this many of
/// their records before it yields to other tasks.
pub(crate) const TRANSACTIONS_PER_ENTRY: usize = 1024;
