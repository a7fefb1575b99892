//! Waits for background operations of the store.

use raftmq_store::{Callback, StoreError};
use tokio::sync::oneshot;

/// Calls `request` with a callback to pass to the store, and waits for the result that the store gives to that callback.
pub(crate) async fn wait_for_store(request: impl FnOnce(Callback)) -> Result<(), StoreError> {
    let (sender, receiver) = oneshot::channel();
    request(Box::new(move |result| {
        // Sending fails only if the caller has stopped waiting, which is harmless.
        let _ = sender.send(result);
    }));
    receiver.await.unwrap_or_else(|_| Err(StoreError::Stopped("a request to the store got no answer".into())))
}
