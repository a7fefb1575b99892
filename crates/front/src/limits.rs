//! Limits, intervals and timeouts of the broker. A client that exceeds a limit is slowed down, gets an error that names
//! the limit, or is disconnected.

use std::time::Duration;

use raftmq_world::KeepAlive;

pub(crate) use raftmq_broker::limits::*;

/// Limits that depend on the machine. All others are constants of this module. Those for all connections
/// together have a reserve above them, which `network/shares.rs` keeps for small holders.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Largest number of client connections. An idle one needs about 2 KiB.
    pub connections: usize,
    /// Largest number of client connections from one IP address; 0 for any.
    pub connections_per_address: usize,
    /// Largest request or answer, including its length prefix. The default is the limit of RocketMQ's own clients and
    /// servers.
    pub frame_bytes: usize,
    /// Maximum number of unanswered requests per connection. At this limit, reading from the connection pauses until some are
    /// answered.
    pub requests_per_connection: usize,
    /// Maximum total size of one connection's unanswered sends. At this limit, reading from the connection pauses until some are
    /// answered. The default is twice the largest message.
    pub bytes_per_connection: usize,
    /// Maximum total size of the unanswered sends of all connections. Further sends are refused as "busy".
    pub bytes_in_flight: usize,
    /// Bytes of buffered output for one client. Above this limit, its requests are not read.
    pub output_bytes_pause: usize,
    /// Bytes of buffered output for one client. Above this limit, the client is assumed to have stopped reading and is
    /// disconnected. The limit is far above `output_bytes_pause`, because the answers to all requests in flight and one pull
    /// answer of maximum size can still be added after that pause begins.
    pub output_bytes_close: usize,
    /// Bytes of buffered output for all clients. Slices of the log do not count.
    pub output_bytes: usize,
    /// Maximum total size of the partly received requests of all connections. A connection is closed if its request would exceed
    /// this limit.
    pub input_bytes: usize,
    /// A connection is closed if a request takes longer than this to arrive, so that slow senders cannot hold on to memory.
    pub request_arrival: Duration,
    /// Limits that apply to each Raft group, such as the number of queues per topic.
    pub group: raftmq_broker::Limits,
}

impl Default for Limits {
    fn default() -> Self {
        const KIB: usize = 1024;
        const MIB: usize = 1024 * KIB;
        Self {
            connections: 20_000,
            connections_per_address: 0,
            frame_bytes: raftmq_remoting::frame::FRAME_LEN_MAX,
            requests_per_connection: 8192,
            bytes_per_connection: 8 * MIB,
            bytes_in_flight: 64 * MIB,
            output_bytes_pause: MIB,
            output_bytes_close: 16 * MIB,
            output_bytes: 64 * MIB,
            input_bytes: 128 * MIB,
            request_arrival: Duration::from_secs(60),
            group: raftmq_broker::Limits::default(),
        }
    }
}

/// Limits the bytes of one read from a socket. This is enough for hundreds of small requests.
pub(crate) const READ_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of one peek at a socket. On a connection that the supervisor process keeps open across broker restarts, the
/// broker peeks at the input and consumes it only after handling it, so that a crash loses no input.
pub(crate) const PEEK_BYTES_MAX: usize = 32 * 1024;
/// A partly received request shorter than this is copied to its own small buffer, so that the read buffer can be reused.
pub(crate) const PARTIAL_REQUEST_COPY_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of free I/O buffers in each thread's pool.
pub(crate) const BUFFERS_PER_THREAD_MAX: usize = 8;
/// A buffer larger than this is freed after use instead of being returned to the thread's pool.
pub(crate) const REUSED_BUFFER_BYTES_MAX: usize = 1024 * 1024;
/// Batches of sends from this size on use buffers of the pool. The allocator of the static binary would map new pages for each.
pub(crate) const POOLED_BATCH_BYTES_MIN: usize = 64 * 1024;
/// Limits the message ids in the answer to a batch. Each needs 57 bytes, and a header must stay below 256 KiB.
pub(crate) const BATCH_REPLY_IDS_MAX: usize = 4096;

/// Work on this many bytes waits for its turn, and a gRPC response does not copy a body of this size.
pub(crate) const BULK_BYTES_MIN: usize = 64 * 1024;
/// One turn writes at most this many bytes, which takes about 0.2 ms with TLS.
pub(crate) const TURN_BYTES_MAX: usize = 256 * 1024;
/// A connection may have this many bytes of a request or an answer, even if its holder has no share left.
pub(crate) const UNSHARED_BYTES_MAX: usize = 4096;
/// One holder has at most this many jobs that run on background threads or wait for one.
pub(crate) const JOBS_PER_HOLDER_MAX: usize = 16;
/// Requests that hold up their connections wait this long for the archive, together and in each window. So
/// the delays of the sends behind them do not add up.
pub(crate) const ORDERED_ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(1);
pub(crate) const ORDERED_ARCHIVE_WAIT_WINDOW: Duration = Duration::from_secs(3);
/// A follower waits this long for a record to reach its own log, before it asks the leader for a copy.
pub(crate) const OWN_RECORD_WAIT: Duration = Duration::from_millis(20);
/// A follower gives up an answer if it has not got one of its records after this time, as clients do.
pub(crate) const RECORD_SEARCH_TIME_MAX: Duration = Duration::from_secs(30);
/// An answer that waits for a share of memory asks again at this interval.
pub(crate) const SHARE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// After a pull, a connection's task yields to other tasks if it has more than this many bytes of buffered output.
pub(crate) const PULL_OUTPUT_BYTES_PER_TURN: usize = PULL_BYTES_MAX;

/// Maximum size of a heartbeat's body.
pub(crate) const HEARTBEAT_BYTES_MAX: usize = 1024 * 1024;
/// Limits the producer and consumer groups in one heartbeat.
pub(crate) const HEARTBEAT_GROUPS_MAX: usize = 1024;
/// Shortest pause between two rounds of rebalance notifications. The pause grows with the number of consumers notified, so that
/// notifying (about 5 us per consumer) takes at most a tenth of the time.
pub(crate) const REBALANCE_NOTIFICATION_INTERVAL: Duration = Duration::from_millis(20);
/// Added to [`REBALANCE_NOTIFICATION_INTERVAL`] for each consumer that was notified.
pub(crate) const REBALANCE_NOTIFICATION_INTERVAL_PER_MEMBER: Duration = Duration::from_micros(50);
/// The notifying task yields to other tasks after this many rebalance notifications.
pub(crate) const REBALANCE_NOTIFICATIONS_PER_TURN: u32 = 64;
/// A connection without a read or a write for this long is closed, as in RocketMQ.
pub(crate) const CONNECTION_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between scans for idle connections and for clients whose heartbeats have stopped.
pub(crate) const EXPIRY_SCAN_INTERVAL: Duration = Duration::from_secs(10);

/// Limits the unanswered requests from the broker to one client. Most of them deliver replies in request-reply messaging.
pub(crate) const CALLS_PER_CONNECTION_MAX: usize = 4096;
/// In request-reply messaging, a reply counts towards `bytes_in_flight` with its body size plus this many bytes.
pub(crate) const REPLY_OVERHEAD_BYTES: usize = 1024;
/// Timeout for a consumer to return its running info, or to consume a message at an operator's request. Operators' tools wait a
/// little longer.
pub(crate) const CLIENT_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a consumer to report its subscriptions while its pulls wait. To build its answer, the consumer may first have to
/// query the offset of each of its queues.
pub(crate) const SUBSCRIPTION_REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// Shortest pause between two requests for the subscriptions of the same client in the same consumer group.
pub(crate) const SUBSCRIPTION_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Limits the clients that are asked for their subscriptions at a time, counted once for each consumer group. Those that
/// were asked within [`SUBSCRIPTION_REFRESH_INTERVAL`] are included.
pub(crate) const SUBSCRIPTION_REFRESHES_MAX: usize = 1024;
/// Limits the pulls that wait for their clients' subscriptions. Each needs about 500 bytes.
pub(crate) const SUBSCRIPTION_REFRESH_PULLS_MAX: usize = 16 * 1024;
/// Shortest pause between two log lines about refusals with the same consumer group and response code.
pub(crate) const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Limits the pairs of a consumer group and a response code whose refusals are counted.
pub(crate) const REFUSAL_LOG_ENTRIES_MAX: usize = 1024;
/// Timeout for a consumer to report its offsets when an operator asks for them.
pub(crate) const CONSUMER_STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits the concurrent requests that ask every member of a consumer group for its offsets. Each request keeps a copy of the
/// member list in memory.
pub(crate) const CONSUMER_STATUS_REQUESTS_MAX: usize = 8;
/// Limits how many members of a consumer group are asked for their offsets at the same time.
pub(crate) const CONSUMER_STATUS_CALLS_MAX: usize = 64;
/// Limits the total size of the offsets reported by a consumer group's members, because they are combined into one frame.
pub(crate) const CONSUMER_STATUS_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Limits the producers in an answer that lists all of them, because it has to fit into a frame.
pub(crate) const REPORTED_PRODUCERS_MAX: usize = 50_000;
/// Limits the ConsumeQueue entries in one answer. Each adds about 100 bytes and takes about 1 us to process.
pub(crate) const REPORTED_QUEUE_ENTRIES_MAX: usize = 4096;
/// Limits the messages in the answer to a query by key. It is RocketMQ's default.
pub(crate) const KEY_QUERY_MESSAGES_MAX: usize = 64;
/// Limits the messages in the answer to a query by unique key. It is RocketMQ's default.
pub(crate) const UNIQUE_KEY_QUERY_MESSAGES_MAX: usize = 32;
/// While the oldest unanswered send is younger than this, the broker does not count as overloaded. In the common case, this
/// avoids looking up the actual threshold, the `busy_after` setting.
pub(crate) const OVERLOAD_LATENCY_MIN: Duration = Duration::from_millis(50);
/// After a send is refused because of overload, the statistics show the reason for this long.
pub(crate) const OVERLOAD_REPORT_TIME: Duration = Duration::from_secs(10);
/// Limits how many expensive answers, such as statistics of all queues, are built on background threads at a time. Each uses one
/// processor and about 20 MiB.
pub(crate) const CONCURRENT_REPORTS_MAX: usize = 2;
/// Limits concurrent lookups of messages and offsets. They run on background threads because they may read from the disk.
pub(crate) const CONCURRENT_LOOKUPS_MAX: usize = 4;

/// Limits the body of a request that changes topics or consumer groups. Their settings stay in memory, and those of one
/// topic or group have to fit into a log entry.
pub(crate) const SETTINGS_BYTES_MAX: usize = 128 * 1024;
/// Limits the body of a query from another node.
pub(crate) const ADMIN_QUERY_BYTES_MAX: usize = 1 << 20;
/// Limits the body of an action from another node. The largest ones hand over a message of 8 MiB, in Base64.
pub(crate) const ADMIN_ACTION_BYTES_MAX: usize = 12 << 20;
/// Longest time that a request waits for a leader. It is shorter than the clients' 3 s timeout, so that they still have time to
/// try another broker group.
pub(crate) const LEADER_WAIT_MAX: Duration = Duration::from_secs(2);
/// Longest time that a send waits for a leader if no other broker group accepts its topic. Official clients wait that long by
/// default.
pub(crate) const SEND_LEADER_WAIT_MAX: Duration = Duration::from_secs(3);
/// Timeout for asking the name servers whether another broker group accepts a topic.
pub(crate) const ROUTE_QUERY_TIMEOUT: Duration = Duration::from_millis(200);
/// Longest time that a consumer offset query waits for a leader. Waiting longer is useless, because official clients time out
/// after 5 s (Java, C++) or 3 s (Go).
pub(crate) const OFFSET_QUERY_LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
/// A member waits this long for the leader's answer to an operator's action.
pub(crate) const OWN_REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
/// Pause before retrying a request that was forwarded to a member that is not, or not yet, the leader.
pub(crate) const FORWARD_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Pause before the second attempt at a held send-back that the leader has refused, for example because its disk is full. It
/// doubles with each attempt, up to [`HELD_RETRY_DELAY_MAX`].
pub(crate) const HELD_RETRY_DELAY_MIN: Duration = Duration::from_millis(125);
pub(crate) const HELD_RETRY_DELAY_MAX: Duration = Duration::from_secs(8);
/// Limits the send-backs that a process keeps for clients that go on without them. Each needs a few KiB, as these clients open a
/// new connection after each timeout.
pub(crate) const KEPT_SEND_BACKS_MAX: usize = 4096;
/// A kept send-back is given up after this time.
pub(crate) const KEPT_SEND_BACK_TIME_MAX: Duration = Duration::from_secs(24 * 3600);
/// A channel forgets the queues of its old C++ consumers at this number, which only makes them repeat some messages.
pub(crate) const RESUMED_QUEUES_MAX: usize = 16_384;
/// After a leader change, the former leader gets this long to answer the requests that were already forwarded to it. After a
/// planned leadership transfer, it needs only milliseconds.
pub(crate) const OLD_LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// A client's later requests wait for a former leader's answers until its oldest request has been there for this long. The default
/// election timeout is as long, so a hung leader adds little to the pause of a busy client.
pub(crate) const ORDER_WAIT_MAX: Duration = Duration::from_millis(300);

/// A member gives up its connection to another one after 4 s of silence, which is just after Linux's fourth retransmission.
/// The fifth comes 3 s later. It would stall new requests after a partition, and deliver old ones that were already refused.
pub(crate) const MUX_KEEP_ALIVE: KeepAlive =
    KeepAlive { after: Duration::from_secs(2), interval: Duration::from_secs(1), probes: 2 };
/// Pause before the next attempt to connect to another member.
pub(crate) const MUX_RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Interval between checks for members that have joined or left the Raft group.
pub(crate) const MEMBER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// When the connection to another member ends, that member's clients stay registered here for this long, which gives it time to
/// restart.
pub(crate) const REMOTE_CLIENTS_KEPT_TIME: Duration = Duration::from_secs(3);
/// They stay for this long if members share an address. The clients then go on at another member, but most
/// register there only with their next heartbeat, which they send every 30 s.
pub(crate) const MOVED_CLIENTS_KEPT_TIME: Duration = Duration::from_secs(35);
/// A member with a shared address drains for this long, so that a balancer can leave it out.
pub(crate) const SHARED_ADDRESS_DRAIN_TIME: Duration = Duration::from_secs(5);
/// Limits the buffered output to another member. Above this limit, the connection is closed.
pub(crate) const MUX_OUTPUT_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Limits the unanswered requests to another member. Forwarded gRPC calls reach their own limit first.
pub(crate) const CALLS_PER_MUX_MAX: usize = with_reserves(GRPC_CALLS_MAX) + 16 * CALLS_PER_CONNECTION_MAX;

/// Interval between two regular registrations at a name server, as in RocketMQ.
pub(crate) const REGISTRATION_INTERVAL: Duration = Duration::from_secs(30);
/// Interval at which the leader registers all topics again, as in RocketMQ. This corrects a name server that has missed a change.
pub(crate) const FULL_REGISTRATION_INTERVAL: Duration = Duration::from_secs(30);
/// Pause after a failed registration.
pub(crate) const REGISTRATION_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Timeout for connecting to a name server and getting its answer.
pub(crate) const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a change of the KV configuration made through this process's embedded name server. It is longer than
/// [`LEADER_WAIT_MAX`], and shorter than the timeout of `mqadmin`.
pub(crate) const KV_CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
/// Limits the unanswered requests to another server. Further requests wait until some are answered.
pub(crate) const PEER_REQUESTS_MAX: usize = 64;

/// A client that has sent nothing for this long is assumed to no longer use this member, as clients refresh their routes every 30
/// s.
pub(crate) const ROUTE_EXPIRY: Duration = Duration::from_secs(32);
/// A member that is being taken out of service counts as drained once [`ROUTE_EXPIRY`] has passed and no client has sent it
/// anything for this long.
pub(crate) const DRAINED_IDLE_TIME: Duration = Duration::from_secs(1);

/// Interval at which the leader checks whether it should transfer leadership, for example to the preferred leader.
pub(crate) const PREFERRED_LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Limits how long a broker waits for requests in flight before it stops or transfers leadership.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest time between two attempts of one send. By default, official clients allow 3 s for all attempts together; Go clients
/// and old Java clients allow 3 s for each of three attempts.
pub(crate) const SEND_RETRY_WINDOW: Duration = Duration::from_secs(12);
/// Duplicate detection records which producer group sends over each connection, and refreshes the record at this interval.
pub(crate) const PRODUCER_GROUP_RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// Duplicate detection forgets a producer group whose record was not refreshed for this long. This exceeds [`SEND_RETRY_WINDOW`].
pub(crate) const PRODUCER_GROUP_EXPIRY: Duration = Duration::from_secs(15);
/// Limits the entries that duplicate detection keeps about senders: one per address, and one per pair of address and producer
/// group. Each needs 16 bytes. At this limit, all entries are cleared.
pub(crate) const PRODUCER_GROUPS_MAX: usize = 200_000;
/// A send that is repeated sooner than this cannot be a retry after a timeout, as official clients wait 3 s for an answer.
pub(crate) const CLIENT_RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
/// If a send takes longer than this to reach the broker or to be answered, the client may time out before it gets the answer.
pub(crate) const LATE_REPLY_THRESHOLD: Duration = Duration::from_secs(1);
/// Limits how many answers to retried sends duplicate detection remembers, each with the connection that it was sent over.
pub(crate) const DUPLICATE_REPLIES_MAX: usize = 100_000;
/// One request acknowledges at most this many popped messages.
pub(crate) const BATCH_ACK_MESSAGES_MAX: usize = 16 * 1024;

/// Limits the open gRPC calls of one connection. A consumer in order has one for each queue.
pub(crate) const GRPC_CALLS_PER_CONNECTION_MAX: u32 = 16 * 1024;
/// Limits the open gRPC calls of all connections. It is above the limit for waiting receives, which gives a clearer error.
pub(crate) const GRPC_CALLS_MAX: usize = 128 * 1024;
/// Limits the open gRPC calls of a connection on which nobody has logged in.
pub(crate) const GRPC_STRANGER_CALLS_MAX: usize = 64;
/// A gRPC call waits at most this long behind failed logins with its user's name.
pub(crate) const GRPC_LOGIN_WAIT_MAX: Duration = Duration::from_secs(2);
/// If this many names have just failed to log in on one connection, all logins on it wait.
pub(crate) const GRPC_PAUSED_NAMES_MAX: usize = 64;
pub(crate) const GRPC_HEADER_BYTES_MAX: u32 = 8 * 1024;
/// Limits a gRPC request that is not a send.
pub(crate) const GRPC_REQUEST_BYTES_MAX: usize = 1024 * 1024;
/// A forwarded call is at most this much larger than its request. Both have to fit into a frame.
pub(crate) const GRPC_ENVELOPE_BYTES: usize = 32 * 1024;
/// A forwarded call is given up after this time, which is longer than any wait for messages.
pub(crate) const GRPC_FORWARD_TIME_MAX: Duration = Duration::from_secs(POP_WAIT_MAX.as_secs() + 10);
/// Push consumers are told to wait this long for a message, as by RocketMQ's proxy.
pub(crate) const GRPC_POLL_TIME: Duration = Duration::from_secs(20);
/// A wait for messages ends this long before its client's timeout.
pub(crate) const GRPC_ANSWER_TIME: Duration = Duration::from_millis(1500);
/// A wait for a leader ends this long before its client's timeout.
pub(crate) const GRPC_REFUSAL_TIME: Duration = Duration::from_millis(100);
/// A consumer's calls renew its registration at most this often.
pub(crate) const GRPC_REGISTRATION_INTERVAL: Duration = Duration::from_secs(5);
/// A push consumer's last receive is remembered for this many assignments.
pub(crate) const GRPC_ASSIGNMENTS_MAX: usize = 16 * 1024;
