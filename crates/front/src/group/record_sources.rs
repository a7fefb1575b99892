//! Finds the records that a leader's answer names by their positions. A follower takes them from its own
//! log. If it is behind, or its bytes are corrupt or have expired, it asks the leader for a copy.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use raftmq_remoting::codes::response;
use raftmq_remoting::{Command, Ext};
use tokio::time::{Instant, sleep, timeout};

use crate::group::group_context::GroupContext;
use crate::limits::{OWN_RECORD_WAIT, RECORD_SEARCH_TIME_MAX};
use crate::network::mux::MuxSession;
use crate::network::pieces::{ForwardedPiece, Piece, READ_RECORD, RecordPosition};
use crate::network::shares::{Account, Budget, guarded};

pub(crate) struct RecordSources<'a> {
    pub(crate) context: &'a Arc<GroupContext>,
    pub(crate) leader: &'a MuxSession,
    /// The account of the client that gets the records.
    pub(crate) account: &'a Arc<Account>,
}

impl RecordSources<'_> {
    /// # Errors
    /// Neither member has provided one of the records in time. The answer is lost then.
    pub(crate) async fn complete(&self, forwarded: Vec<ForwardedPiece>) -> io::Result<Vec<Piece>> {
        let began = Instant::now();
        let mut pieces = Vec::with_capacity(forwarded.len());
        for ForwardedPiece { head, record } in forwarded {
            let record = match record {
                Some(position) => Some(timeout(RECORD_SEARCH_TIME_MAX, self.find(position, began)).await??),
                None => None,
            };
            pieces.push(Piece { head: head.into(), record });
        }
        Ok(pieces)
    }

    async fn find(&self, position: RecordPosition, began: Instant) -> io::Result<Bytes> {
        let claim = loop {
            if let Some(record) = self.account.run_job(read_own(self.context, position)).await {
                return Ok(record);
            }
            let waited = began.elapsed();
            if waited >= OWN_RECORD_WAIT
                && let Ok(claim) = self.account.try_claim(Budget::Output, position.size as usize)
            {
                break claim;
            }
            sleep((waited / 4).max(Duration::from_millis(1))).await;
        };
        let request = Command::request(READ_RECORD, Ext::new()).with_body(position.encode_to_vec());
        let answer = self.leader.call(request, RECORD_SEARCH_TIME_MAX).await.map_err(io::Error::other)?;
        if answer.body.len() != claim.amount() {
            return Err(io::Error::other("the leader cannot read a record any more"));
        }
        // The copy frees the buffer of the connection, which may be much larger.
        Ok(guarded(Bytes::copy_from_slice(&answer.body), claim))
    }
}

/// Returns a committed record of this member's log, verified and in the page cache.
async fn read_own(context: &Arc<GroupContext>, position: RecordPosition) -> Option<Bytes> {
    let RecordPosition { physical_offset, size } = position;
    let end = physical_offset.checked_add(size.into())?;
    if end > context.replica.store().dispatched_physical_offset() {
        return None;
    }
    let lookup = context.run_lookup(move |context| {
        let store = context.replica.store();
        if store.log().bytes_in_memory(physical_offset, size.into()) < size.into() {
            store.log().load_pages(physical_offset..end).ok()?;
        }
        store.record(physical_offset, size).ok()?
    });
    lookup.await.ok()?.map(Bytes::from)
}

/// Answers a follower's [`READ_RECORD`]; without a body if the record cannot be read.
pub(crate) async fn send_record(context: Arc<GroupContext>, follower: Arc<MuxSession>, request: Command) {
    let mut answer = Command::response_to(&request, response::SUCCESS);
    if let Ok(position) = RecordPosition::decode(request.body) {
        answer.body = read_own(&context, position).await.unwrap_or_default();
    }
    follower.wait_to_write().await;
    follower.send_oneway(&answer);
}
