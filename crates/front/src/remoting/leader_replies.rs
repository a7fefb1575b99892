//! Reads a leader's answers to one client, as fast as that client reads them and within its share of memory.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use prost::Message;
use raftmq_remoting::frame::{self, RawFrame};
use raftmq_world::ReadHalf;
use tokio::io::AsyncReadExt;

use crate::group::group_context::GroupContext;
use crate::group::record_sources::RecordSources;
use crate::limits::{PULL_BYTES_MAX, READ_BYTES_MAX, SHARE_POLL_INTERVAL};
use crate::network::buffers;
use crate::network::channel::Channel;
use crate::network::mux::MuxSession;
use crate::network::pieces::{ForwardedPieces, Piece};
use crate::network::shares::{Budget, Claim};

/// A client that has read all its output gets a frame of this size, even if its holder has no share left.
const UNCLAIMED_FRAME_BYTES_MAX: usize = 2 * PULL_BYTES_MAX;

pub(super) struct LeaderReplies {
    context: Arc<GroupContext>,
    channel: Arc<Channel>,
    leader: Arc<MuxSession>,
    pub(super) input: BytesMut,
}

impl LeaderReplies {
    pub(super) fn new(context: Arc<GroupContext>, channel: Arc<Channel>, leader: Arc<MuxSession>) -> Self {
        Self { context, channel, leader, input: BytesMut::new() }
    }

    /// Reads until `input` has a whole frame. Returns false at the end of the stream.
    pub(super) async fn read_frame(&mut self, reader: &mut ReadHalf) -> io::Result<bool> {
        if self.input.is_empty() || self.channel.is_backlogged() {
            self.shrink_input();
        }
        self.channel.wait_to_write().await;
        let mut claim = None;
        loop {
            let missing = frame::missing_bytes(&self.input).unwrap_or(1);
            if missing == 0 {
                return Ok(true);
            }
            if claim.is_none() && self.input.len() + missing > UNCLAIMED_FRAME_BYTES_MAX {
                claim = Some(self.wait_for_share(self.input.len() + missing).await?);
            }
            reader.readable().await?;
            if self.input.is_empty() {
                self.input = buffers::take_buffer();
            }
            self.input.reserve(READ_BYTES_MAX);
            if reader.read_buf(&mut self.input).await? == 0 {
                return Ok(false);
            }
        }
    }

    /// Frees the read buffer before a wait.
    fn shrink_input(&mut self) {
        let rest = BytesMut::from(&self.input[..]);
        let buffer = std::mem::replace(&mut self.input, rest);
        if buffer.capacity() > self.input.len() {
            buffers::recycle(buffer);
        }
    }

    async fn wait_for_share(&self, bytes: usize) -> io::Result<Claim> {
        while !self.channel.is_closed() {
            if let Ok(claim) = self.channel.account().try_claim(Budget::Output, bytes) {
                return Ok(claim);
            }
            tokio::time::sleep(SHARE_POLL_INTERVAL).await;
        }
        Err(io::ErrorKind::BrokenPipe.into())
    }

    /// Returns the client's frame for an answer that names records by their positions.
    pub(super) async fn complete(&mut self, answer: RawFrame) -> io::Result<Vec<Piece>> {
        let ForwardedPieces { pieces } = Message::decode(&answer.body[..]).map_err(io::Error::other)?;
        drop(answer);
        self.shrink_input();
        self.channel.wait_to_write().await;
        let account = self.channel.account();
        RecordSources { context: &self.context, leader: &self.leader, account }.complete(pieces).await
    }
}
