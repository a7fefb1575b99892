//! Opens an *uplink*: a connection to a member on another node, on behalf of one connection of a gRPC client. It begins with a
//! [`Greeting`], so that the member sees the client's own address. An earlier release takes that for broken HTTP/2, and refuses it.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::select_ok;
use raftmq_grpc::{Metadata, ProtoMessage};
use raftmq_world::{Credentials, KeepAlive, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::group::group_context::GroupContext;
use crate::group::process_context::ProcessContext;

/// It begins like the preface of HTTP/2, so that remoting connections need no further test.
pub(crate) const GREETING_START: &[u8] = b"PRI RAFTMQ-UPLINK";
const GREETING_BYTES_MAX: usize = 1024;
/// The member answers with this byte if it serves.
const ACCEPTED: u8 = b'+';
/// The next member is tried too if the one before has not accepted in this time.
const NEXT_MEMBER_DELAY: Duration = Duration::from_millis(100);
const CONNECT_TIME_MAX: Duration = Duration::from_millis(1500);
const KEEP_ALIVE: KeepAlive =
    KeepAlive { after: Duration::from_secs(3), interval: Duration::from_secs(1), probes: 2 };

#[derive(prost::Message)]
pub(crate) struct Greeting {
    #[prost(string, tag = "1")]
    client_address: String,
    #[prost(bool, tag = "2")]
    pub(crate) is_encrypted: bool,
    /// The broker group that all calls are for. Without one, the member serves the connection like a client's.
    #[prost(string, optional, tag = "3")]
    pub(crate) broker: Option<String>,
    /// Proves that a node has named the client's address, on which rights can depend.
    #[prost(string, tag = "4")]
    signature: String,
}

/// The secret differs from that of the nodes' requests, so that no signature of an address is also a login.
fn signer(process: &ProcessContext) -> Option<Credentials> {
    let own = process.world.network.credentials()?;
    Some(Credentials::new(&own.access_key, format!("uplink {}", own.secret_key)))
}

impl Greeting {
    pub(crate) fn new(
        process: &ProcessContext,
        client: SocketAddr,
        is_encrypted: bool,
        broker: Option<&str>,
    ) -> Self {
        let mut signed = Metadata { date_time: client.to_string(), ..Metadata::default() };
        signer(process).iter().for_each(|signer| signed.sign(signer));
        Self {
            client_address: signed.date_time,
            is_encrypted,
            broker: broker.map(str::to_owned),
            signature: signed.authorization,
        }
    }

    /// Returns the stream to the first member that accepts, with its address. Leaders are tried first.
    pub(crate) async fn connect(&self, process: &ProcessContext) -> Option<(Stream, String)> {
        let brokers = process.brokers()?;
        let mut listed = Vec::from_iter(brokers.directory(false).await.addresses);
        listed.retain(|(name, _)| self.broker.as_ref().is_none_or(|broker| broker == name));
        listed.sort_by_key(|(name, _)| *name != brokers.node.record.first_group);
        let mut attempts = Vec::new();
        for (address, turn) in listed.into_iter().flat_map(|(_, addresses)| addresses).zip(0..) {
            attempts.push(Box::pin(async move {
                sleep(NEXT_MEMBER_DELAY * turn).await;
                self.greet(process, &address).await.map(|stream| (stream, address))
            }));
        }
        attempts.first()?;
        Some(timeout(CONNECT_TIME_MAX, select_ok(attempts)).await.ok()?.ok()?.0)
    }

    pub(super) async fn greet(&self, process: &ProcessContext, address: &str) -> io::Result<Stream> {
        let mut stream = process.world.network.connect(address).await?;
        stream.keep_alive(KEEP_ALIVE)?;
        let len = (self.encoded_len() as u16).to_be_bytes();
        stream.write_all(&[GREETING_START, &len, &self.encode_to_vec()].concat()).await?;
        stream.flush().await?;
        if stream.read_u8().await? == ACCEPTED { Ok(stream) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    /// Reads the greeting of another node, and returns it with the client's address if this member can serve that client.
    pub(crate) async fn accept(
        context: &GroupContext,
        stream: &mut Stream,
    ) -> io::Result<(Self, SocketAddr)> {
        stream.read_exact(&mut [0; GREETING_START.len()]).await?;
        let mut buffer = vec![0; GREETING_BYTES_MAX];
        let bytes = buffer.get_mut(..stream.read_u16().await?.into()).ok_or(io::ErrorKind::InvalidData)?;
        stream.read_exact(bytes).await?;
        let greeting = Self::decode(&*bytes)?;
        let client = greeting.client_address.parse().map_err(io::Error::other)?;
        if context.enforced_access().is_some() && !greeting.is_of_node(&context.process) {
            return Err(io::Error::other("the uplink is not signed with this cluster's key"));
        }
        if !context.is_serving() || greeting.broker.iter().any(|broker| *broker != context.config.broker_name)
        {
            return Err(io::Error::other("this member cannot serve the uplink"));
        }
        stream.write_u8(ACCEPTED).await?;
        stream.flush().await?;
        Ok((greeting, client))
    }

    fn is_of_node(&self, process: &ProcessContext) -> bool {
        let signed = Metadata {
            date_time: self.client_address.clone(),
            authorization: self.signature.clone(),
            ..Metadata::default()
        };
        signer(process).is_some_and(|signer| signed.is_signed_with(&signer.secret_key))
    }
}
