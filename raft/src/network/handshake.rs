//! Authenticated start of a connection between members: both sides send their hello (a message that identifies the sender), then
//! both prove that they know the members' secret.
//!
//! | caller | acceptor |
//! |---|---|
//! | hello | |
//! | | hello, proof; or a refusal |
//! | proof | |
//!
//! A member accepts no other message from a peer without a valid proof. A hello begins with the protocol version, so that a later
//! version can use a different authentication scheme.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use raftmq_world::{Random, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::network::foreign_hellos::ForeignHellos;
use crate::network::hello::{Hello, PeerRegistry};
use crate::network::wire::{self, HelloMessage, Message, MessageKind};
use crate::secret::{Nonce, Secret, Side, Transcript};

/// A nonce begins with these bytes if its sender reads claims. Earlier releases refuse any further field.
const READS_CLAIMS_MARK: [u8; 4] = *b"clm1";

/// Performs this member's side of the handshake.
#[derive(Clone)]
pub(crate) struct Handshake {
    pub(crate) peer_registry: Arc<PeerRegistry>,
    pub(crate) secret: Option<Secret>,
    pub(crate) random: Random,
    /// Hellos from other groups, whose senders have proved knowledge of the secret.
    pub(crate) foreign_hellos: Arc<ForeignHellos>,
}

/// A hello with its raw bytes, which are an input to the proof of the secret.
pub(crate) struct ReceivedHello {
    message: HelloMessage,
    content: Bytes,
}

impl ReceivedHello {
    /// Returns the name of the sender's group.
    pub(crate) fn group_name(&self) -> &str {
        &self.message.hello.broker_name
    }
}

/// Reads the caller's hello from an accepted connection.
///
/// # Errors
/// The caller sent another message, or the connection failed.
pub(crate) async fn receive_hello(stream: &mut Stream, received: &mut BytesMut) -> io::Result<ReceivedHello> {
    decode_hello(receive_message(stream, received).await?)
}

impl Handshake {
    /// Performs the handshake of a connection that this member has opened. Returns the peer's hello; the peer may be a member of
    /// another group with the same name.
    ///
    /// # Errors
    /// The peer refuses, its settings do not match, it has another secret, or the connection failed.
    pub(crate) async fn initiate(&self, stream: &mut Stream, received: &mut BytesMut) -> io::Result<Hello> {
        let own = self.send_hello(stream, self.peer_registry.own_hello()).await?;
        let theirs = receive_hello(stream, received).await?;
        self.check_settings(&theirs.message.hello)?;
        let transcript = Transcript { caller: &own.content, acceptor: &theirs.content };
        let node = theirs.message.hello.node();
        self.check_proof(receive_message(stream, received).await?, Side::Acceptor, transcript, node)?;
        self.send_proof(stream, Side::Caller, transcript).await?;
        self.foreign_hellos.store_hello(own.message.hello.group, &theirs.message.hello);
        Ok(theirs.message.hello)
    }

    /// Performs the handshake of a connection that this member has accepted, after the caller's hello `theirs`. Once the caller
    /// has proved knowledge of the secret, `admit` decides whether it may use the connection.
    ///
    /// # Errors
    /// The caller is refused, or the connection failed. An error of kind [`io::ErrorKind::Other`] is a refusal, whose text should
    /// be sent to the peer.
    pub(crate) async fn accept_caller<T>(
        &self,
        stream: &mut Stream,
        received: &mut BytesMut,
        theirs: ReceivedHello,
        admit: impl FnOnce(&Hello) -> Result<T, String>,
    ) -> io::Result<(Hello, T)> {
        self.check_settings(&theirs.message.hello)?;
        let own = self.send_hello(stream, self.answer_to(&theirs.message)).await?;
        let transcript = Transcript { caller: &theirs.content, acceptor: &own.content };
        self.send_proof(stream, Side::Acceptor, transcript).await?;
        let node = theirs.message.hello.node();
        self.check_proof(receive_message(stream, received).await?, Side::Caller, transcript, node)?;
        self.foreign_hellos.store_hello(self.peer_registry.own_hello().group, &theirs.message.hello);
        let admitted = admit(&theirs.message.hello).map_err(io::Error::other)?;
        Ok((theirs.message.hello, admitted))
    }

    /// Exchanges hellos without authenticating either side, and returns the peer's. Use it only where a forged hello would do no
    /// harm.
    ///
    /// # Errors
    /// The peer refuses or sends another message, or the connection failed.
    pub(crate) async fn request_hello_without_proof(&self, stream: &mut Stream) -> io::Result<Hello> {
        self.send_hello(stream, self.peer_registry.own_hello()).await?;
        Ok(receive_hello(stream, &mut BytesMut::new()).await?.message.hello)
    }

    /// Checks that the settings of two nodes allow them to be in one group. Their group ids are compared only after both have
    /// proved knowledge of the secret, as members of two groups with one name have to find out which group keeps the name.
    fn check_settings(&self, theirs: &Hello) -> io::Result<()> {
        let own = self.peer_registry.own_hello();
        let group = theirs.group.filter(|group| own.group.is_some_and(|own| own.is_related(*group)));
        let theirs = Hello { group, ..theirs.clone() };
        own.incompatibility(&theirs).map_or(Ok(()), |reason| Err(io::Error::other(reason)))
    }

    /// Returns the hello for a caller. It tells a member of a related group whether that one has to stop.
    fn answer_to(&self, caller: &HelloMessage) -> Hello {
        let hello = self.peer_registry.own_hello();
        let groups = hello.group.zip(caller.hello.group);
        match groups.filter(|(own, theirs)| own != theirs && own.is_related(*theirs)) {
            Some(_) if caller.nonce.starts_with(&READS_CLAIMS_MARK) => {
                Hello { claim: self.peer_registry.own_claim(), ..hello }
            }
            Some((own, theirs)) if own.is_later_than(theirs) => {
                // The caller would end the handshake at a feature level that it cannot read.
                let feature_level = hello.feature_level.min(caller.hello.max_feature_level);
                Hello { group: Some(theirs.successor_for_earlier_releases()), feature_level, ..hello }
            }
            _ => hello,
        }
    }

    /// Sends this member's hello with a new nonce. Returns it with its raw bytes.
    async fn send_hello(&self, stream: &mut Stream, hello: Hello) -> io::Result<ReceivedHello> {
        let mut nonce = Nonce::default();
        for half in nonce.chunks_mut(8) {
            half.copy_from_slice(&self.random.number().to_le_bytes());
        }
        nonce[..READS_CLAIMS_MARK.len()].copy_from_slice(&READS_CLAIMS_MARK);
        let message = HelloMessage { hello, nonce };
        let mut out = BytesMut::new();
        wire::put_hello(&mut out, &message);
        stream.write_all(&out).await?;
        Ok(ReceivedHello { message, content: out.freeze().slice(wire::MESSAGE_HEAD_BYTES..) })
    }

    /// Sends proof that this member knows the shared secret, or a message without a proof if it has no secret.
    async fn send_proof(
        &self,
        stream: &mut Stream,
        side: Side,
        transcript: Transcript<'_>,
    ) -> io::Result<()> {
        let proof = self.secret.as_ref().map(|secret| secret.prove(side, transcript));
        let mut out = BytesMut::new();
        wire::put_proof(&mut out, proof.as_ref());
        stream.write_all(&out).await
    }

    /// Checks that the peer with the node id `node` has proved that it knows this member's secret, or that neither has a secret.
    fn check_proof(
        &self,
        message: Message,
        side: Side,
        transcript: Transcript<'_>,
        node: u64,
    ) -> io::Result<()> {
        let proof = wire::read_proof(expect_kind(message, MessageKind::Proof)?).map_err(io::Error::other)?;
        let own = self.peer_registry.node_id();
        let reason = match (&self.secret, proof) {
            (None, None) => return Ok(()),
            (Some(secret), Some(proof)) if secret.verify(side, transcript, &proof) => return Ok(()),
            (Some(_), Some(_)) => format!("node {node} and node {own} have different secrets"),
            (Some(_), None) => {
                format!("node {own} is configured with a members' secret and node {node} without one")
            }
            (None, Some(_)) => {
                format!("node {node} is configured with a members' secret and node {own} without one")
            }
        };
        Err(io::Error::other(format!("{reason}: give all nodes the same secret_file")))
    }
}

fn decode_hello(message: Message) -> io::Result<ReceivedHello> {
    let message = expect_kind(message, MessageKind::Hello)?;
    let content = message.content().clone();
    Ok(ReceivedHello { message: wire::read_hello(message).map_err(io::Error::other)?, content })
}

/// Returns the message if it has the expected kind. A refusal becomes an error with its reason.
fn expect_kind(message: Message, kind: MessageKind) -> io::Result<Message> {
    match message.kind {
        expected if expected == kind => Ok(message),
        MessageKind::Refusal => Err(io::Error::new(io::ErrorKind::PermissionDenied, message.refusal())),
        other => Err(io::Error::other(format!("received a {other:?} message instead of {kind:?}"))),
    }
}

/// Reads the next message. A message longer than the longest hello is an error.
async fn receive_message(stream: &mut Stream, received: &mut BytesMut) -> io::Result<Message> {
    loop {
        let message = wire::take_message_within(received, wire::HELLO_BYTES_MAX).map_err(io::Error::other)?;
        if let Some(message) = message {
            return Ok(message);
        }
        if stream.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
