//! Reads the requests of calls, within their holders' shares of memory.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::{BodyExt, BodyStream, Limited, StreamBody};
use hyper::body::{Body, Incoming};
use parking_lot::Mutex;
use raftmq_grpc::framing::{self, Messages, RpcStatus};
use tokio::time::timeout;

use crate::group::process_context::ProcessContext;
use crate::limits::TURN_BYTES_MAX;
use crate::network::shares::{Account, Budget, Claim};

/// gRPC puts this many bytes before each message.
pub(super) const PREFIX_BYTES: usize = 5;

/// Counts the bytes of a call's request as buffered input until it is dropped.
pub(super) struct InputMeter {
    process: Arc<ProcessContext>,
    claim: Mutex<Claim>,
}

impl InputMeter {
    pub(super) fn new(process: &Arc<ProcessContext>, account: &Arc<Account>) -> Arc<Self> {
        Arc::new(Self { process: process.clone(), claim: Mutex::new(account.claim(Budget::Input, 0)) })
    }

    /// Stops counting the bytes that have arrived so far.
    pub(super) fn release(&self) {
        self.claim.lock().release();
    }

    /// A holder's calls get half of the limit, so that they cannot have its remoting connections closed.
    fn count(&self, bytes: usize) -> Result<(), RpcStatus> {
        let mut claim = self.claim.lock();
        let held = claim.account().held(Budget::Input) + bytes;
        let limit = self.process.limits.input_bytes / 2;
        if held > limit {
            let reason =
                format!("{held} bytes of requests are waiting for an answer, and the limit is {limit}");
            return Err(RpcStatus::resource_exhausted(reason));
        }
        let admitted = claim.account().admit(Budget::Input, bytes);
        admitted.map_err(|exceeded| RpcStatus::resource_exhausted(exceeded.to_string()))?;
        claim.grow(bytes);
        Ok(())
    }

    fn metered(self: &Arc<Self>, body: Incoming) -> impl Body<Data = Bytes, Error = RpcStatus> + use<> {
        let meter = self.clone();
        StreamBody::new(BodyStream::new(body).map(move |frame| {
            let frame = frame.map_err(|error| RpcStatus::cancelled(error.to_string()))?;
            meter.count(frame.data_ref().map_or(0, Bytes::len))?;
            Ok(frame)
        }))
    }

    /// Reads the messages of a stream.
    pub(super) fn read_stream(self: &Arc<Self>, body: Incoming, bytes_max: usize) -> Messages {
        framing::read_messages(self.metered(body), bytes_max)
    }

    /// Reads the only message of a request.
    pub(super) async fn read_message(
        self: &Arc<Self>,
        body: Incoming,
        bytes_max: usize,
    ) -> Result<Bytes, RpcStatus> {
        let collecting = Limited::new(self.metered(body), bytes_max + PREFIX_BYTES).collect();
        let collected = timeout(self.process.limits.request_arrival, collecting).await;
        let collected = collected
            .map_err(|_| RpcStatus::deadline_exceeded("the request has not arrived completely in time"))?;
        let too_large =
            |_| RpcStatus::resource_exhausted(format!("the request has more than {bytes_max} bytes"));
        let collected = collected
            .map_err(|error| error.downcast::<RpcStatus>().map_or_else(too_large, |status| *status))?;
        if self.claim.lock().amount() >= TURN_BYTES_MAX {
            let account = self.claim.lock().account().clone();
            account.wait_for_input_turn().await;
        }
        framing::only_message(collected.aggregate(), bytes_max)
    }
}
