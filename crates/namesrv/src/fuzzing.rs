//! Entry points for fuzzers: no request may cause a panic.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::RwLock;
use raftmq_message::kv::{KvChange, KvConfig, KvLimits};
use raftmq_remoting::Command;

use crate::TABLE_LIMITS;
use crate::handler::RequestHandler;
use crate::kv::{KvChangeFuture, KvStore};
use crate::settings::NamesrvSettings;
use crate::table::BrokerTable;

/// An in-memory KV configuration. Changes complete immediately.
#[derive(Default)]
pub(crate) struct InMemoryKvStore(RwLock<Arc<KvConfig>>);

impl KvStore for InMemoryKvStore {
    fn config(&self) -> Option<Arc<KvConfig>> {
        Some(self.0.read().clone())
    }

    fn change(&self, change: KvChange) -> KvChangeFuture<'_> {
        let changed = Arc::make_mut(&mut self.0.write()).apply(&change, KvLimits::default());
        Box::pin(std::future::ready(changed))
    }
}

/// Polls `future` once and returns its output. Panics if it is pending, which a handler that uses [`InMemoryKvStore`] never is.
pub(crate) fn output_of_ready<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("it waits for something"),
    }
}

/// Runs the requests in order against a fresh name server.
pub fn answer_requests(requests: impl IntoIterator<Item = Command>) {
    const BROKER_TIMEOUT_MS: u64 = 30_000;
    let handler = RequestHandler::new(
        BrokerTable::new(TABLE_LIMITS),
        NamesrvSettings::new(BROKER_TIMEOUT_MS, 0),
        Arc::<InMemoryKvStore>::default(),
    );
    for (number, request) in (0..).zip(requests) {
        output_of_ready(handler.answer(number * 1_000, number % 3, &request));
        handler.remove_expired_members(number * 2_000);
    }
    handler.remove_connection(1);
}
