//! Sends log frames to other members that need them for a repair, even before this member has started.
//!
//! A *frame* is a log entry as stored on disk. A *hello* is the handshake message in which a member identifies itself.
//!
//! If several members start with corrupt logs, each may need frames from another. So frames are served before openraft has
//! started. Until then, all other requests end in a connection reset, as if the address were not open yet.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use raftmq_store::Store;
use raftmq_world::{Stream, Threads};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::SetOnce;

use crate::network::handshake::{Handshake, ReceivedHello};
use crate::network::wire::{self, Message, MessageKind};
use crate::tables::members::Members;

/// A reply contains at most this many bytes of the log, but at least one frame.
const FRAMES_BYTES_MAX: usize = 1 << 20;

/// Reads frames from this member's log on behalf of other members.
#[derive(Clone)]
pub(crate) struct FrameSource {
    pub(crate) store: Arc<Store>,
    pub(crate) threads: Arc<dyn Threads>,
}

impl FrameSource {
    /// Answers a request for frames.
    pub(crate) async fn reply_with_frames(self, message: Message) -> io::Result<BytesMut> {
        let (id, are_committed) = (message.id, message.kind == MessageKind::Frames);
        let physical_offset = wire::read_frames_request(message).map_err(io::Error::other)?;
        let (store, start) = (self.store.clone(), self.store.min_physical_offset());
        let read = move || match are_committed {
            true => store.committed_frames(physical_offset, FRAMES_BYTES_MAX),
            false => store.frames(physical_offset, FRAMES_BYTES_MAX),
        };
        let frames = self.threads.run(read).await;
        let mut out = BytesMut::new();
        wire::put_frames_reply(&mut out, id, start, &frames.unwrap_or_default());
        Ok(out)
    }
}

/// Serves log frames to the other members of a group while this member starts.
pub(crate) struct RepairServer {
    pub(crate) handshake: Handshake,
    pub(crate) source: FrameSource,
    pub(crate) members: Arc<Members>,
    /// Ids of the other configured nodes.
    pub(crate) configured_nodes: Vec<u64>,
    pub(crate) closed: SetOnce<()>,
}

impl RepairServer {
    /// Ends all connections.
    pub(crate) fn close(&self) {
        // A second call has no effect.
        let _ = self.closed.set(());
    }

    /// Authenticates the caller, whose hello is `theirs`, and checks that it may connect.
    ///
    /// # Errors
    /// See [`Handshake::accept_caller`].
    pub(crate) async fn admit_caller(
        &self,
        stream: &mut Stream,
        received: &mut BytesMut,
        theirs: ReceivedHello,
    ) -> io::Result<()> {
        let is_known = |node| self.configured_nodes.contains(&node) || self.members.get(node).is_some();
        let admit = |theirs: &crate::network::hello::Hello| match theirs.node() {
            node if is_known(node) => Ok(()),
            node => Err(format!("node {node} is not a member of this broker group")),
        };
        self.handshake.accept_caller(stream, received, theirs, admit).await.map(drop)
    }

    /// Serves a connection until it ends.
    pub(crate) async fn serve(&self, stream: Stream, received: BytesMut) -> io::Result<()> {
        tokio::select! {
            ended = Box::pin(self.answer_requests(stream, received)) => ended,
            _ = self.closed.wait() => Ok(()),
        }
    }

    async fn answer_requests(&self, mut stream: Stream, mut received: BytesMut) -> io::Result<()> {
        loop {
            match wire::take_message(&mut received).map_err(io::Error::other)? {
                Some(message)
                    if matches!(message.kind, MessageKind::Frames | MessageKind::UncommittedFrames) =>
                {
                    let reply = self.source.clone().reply_with_frames(message).await?;
                    stream.write_all(&reply).await?;
                }
                Some(_) => return Err(io::ErrorKind::ConnectionReset.into()),
                None if stream.read_buf(&mut received).await? == 0 => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                None => {}
            }
        }
    }
}
