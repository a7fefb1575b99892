//! Finds the broker and reads the offsets of its queues.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use raftmq_client::{Client, ClientConfig, Connection, Routed};
use raftmq_message::topic::validate_topic;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{OffsetResponse, QueueHeader};
use raftmq_world::{Credentials, Network, Stream, World};

use crate::wire::ConnectionBuffers;

/// Time limit for connecting and for each request.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments that select the broker and the topic.
#[derive(Args, Clone, Debug)]
pub(super) struct TargetArgs {
    /// Name servers as host:port;host:port. Default: the name servers of the cluster that `raftmq context show` prints
    #[arg(long)]
    pub(super) namesrv: Option<String>,
    /// Connect to the broker at this address, without asking a name server
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) addr: Option<String>,
    /// The topic. If the topic does not exist, the broker creates it, unless auto_create_topics is off
    #[arg(long, default_value = "Bench")]
    topic: String,
    /// The number of queues to use, beginning with queue 0. Default: all queues of the topic
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    queues: Option<u32>,
}

/// The broker and topic that a benchmark runs against.
#[derive(Debug)]
pub(super) struct Target {
    network: Arc<dyn Network>,
    pub(super) addr: String,
    pub(super) topic: String,
    pub(super) queues: u32,
}

/// The range of offsets in one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QueueRange {
    pub(super) queue_id: u32,
    pub(super) min: u64,
    /// Offset after the last message.
    pub(super) max: u64,
}

impl Target {
    /// Takes the broker's address from `args` if it is given, and otherwise looks up the topic's leader at a name server.
    pub(super) async fn find(args: &TargetArgs, world: &World) -> anyhow::Result<Self> {
        /// Number of queues that clients request for a new topic.
        const DEFAULT_QUEUES: u32 = 4;
        let topic = args.topic.clone();
        validate_topic(&topic)?;
        let network = world.network.clone();
        if let Some(addr) = &args.addr {
            let queues = args.queues.unwrap_or(DEFAULT_QUEUES);
            return Ok(Self { network, addr: addr.clone(), topic, queues });
        }
        let client = Client::new(ClientConfig {
            world: world.clone(),
            ..ClientConfig::new(args.namesrv.as_deref().unwrap_or_default())
        });
        let routed: Routed = client.routes().get_for_sending(&topic).await?;
        let (broker, _) =
            routed.route.nth_writable(0).context("the topic's route has no leader to send to")?;
        let queues = routed.route.writable().filter(|(name, _)| *name == broker).count();
        let addr = routed.route.leader(broker).context("the topic's route has no leader")?.to_owned();
        // The cast cannot truncate: a route has at most 2^16 queues per broker name.
        Ok(Self { network, addr, topic, queues: args.queues.unwrap_or(queues as u32) })
    }

    pub(super) async fn connect(&self) -> Result<Stream, String> {
        self.network.connect(&self.addr).await.map_err(|e| format!("cannot connect to {}: {e}", self.addr))
    }

    pub(super) fn credentials(&self) -> Option<&Credentials> {
        self.network.credentials()
    }

    /// Returns the buffers for a connection, which sign its requests if needed.
    pub(super) fn buffers(&self, input_bytes: usize) -> ConnectionBuffers {
        let mut buffers = ConnectionBuffers::new(input_bytes);
        buffers.sign_with(self.credentials());
        buffers
    }

    /// Reads the current offsets of each queue.
    pub(super) async fn queue_ranges(&self) -> anyhow::Result<Vec<QueueRange>> {
        let connection = Connection::connect(&*self.network, &self.addr, CALL_TIMEOUT, 1).await?;
        let mut ranges = Vec::new();
        for queue_id in 0..self.queues {
            let min = self.offset(&connection, request::GET_MIN_OFFSET, queue_id).await?;
            let max = self.offset(&connection, request::GET_MAX_OFFSET, queue_id).await?;
            ranges.push(QueueRange { queue_id, min: min.min(max), max });
        }
        Ok(ranges)
    }

    /// Asks the broker for a queue's minimum or maximum offset, depending on the request code `code`.
    async fn offset(&self, connection: &Connection, code: i32, queue_id: u32) -> anyhow::Result<u64> {
        // The cast cannot overflow: there are at most 2^16 queues.
        let header = QueueHeader { topic: self.topic.clone(), queue_id: queue_id as i32, committed: None };
        let answer = connection.call(Command::request(code, header.to_ext()), CALL_TIMEOUT).await?;
        if answer.code != response::SUCCESS {
            let remark = answer.remark.as_deref().unwrap_or("no remark");
            bail!(
                "{} has returned the response code {} for the request with code {code}: {remark}",
                self.addr,
                answer.code
            );
        }
        let fields = OffsetResponse::decode(&answer)?;
        u64::try_from(fields.offset)
            .with_context(|| format!("{} returned the invalid offset {}", self.addr, fields.offset))
    }
}
