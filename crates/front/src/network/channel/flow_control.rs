//! Flow control of a client's connection: reading pauses while too many requests are open (unanswered), and large answers wait
//! while too much output is buffered.

use crate::network::channel::Channel;
use crate::network::output_buffer::Sink;

impl<S: Sink> Channel<S> {
    /// Counts requests and their bytes as open, until [`Channel::end_requests`] is called.
    pub(crate) fn begin_requests(&self, requests: usize, bytes: usize) {
        self.open_requests.add(requests);
        self.open_bytes.lock().grow(bytes);
    }

    /// Counts requests and their bytes as finished, and wakes the reading task.
    pub(crate) fn end_requests(&self, requests: usize, bytes: usize) {
        self.open_requests.sub(requests);
        self.open_bytes.lock().shrink(bytes);
        self.resume.notify_one();
    }

    /// Returns true if the open requests or the buffered output have reached this connection's limits.
    pub(crate) fn is_over_limit(&self) -> bool {
        let open_bytes = self.open_bytes.lock().amount();
        !self.is_closed()
            && (self.open_requests.get() >= self.limits.requests
                || open_bytes >= self.limits.bytes
                || self.is_backlogged())
    }

    /// Waits until the open requests and the buffered output are below this connection's limits.
    pub(crate) async fn wait_to_read(&self) {
        while self.is_over_limit() {
            // A wake-up between the check and this call is not lost, because `notify_one` stores a permit.
            self.resume.notified().await;
        }
    }

    /// Waits until the output is not full, so that a large answer can be added.
    pub(crate) async fn wait_to_write(&self) {
        loop {
            // Created before the check, so that a notification after the check is not missed.
            let drained = self.drained.notified();
            if self.is_closed() || !self.is_backlogged() {
                return;
            }
            drained.await;
        }
    }

    /// Returns true if requests are unanswered or output is buffered.
    pub(crate) fn has_open_work(&self) -> bool {
        self.open_requests.get() > 0 || self.unsent_bytes() > 0
    }

    /// Returns true if the client has to read before it gets more messages.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.is_full(self.unsent_bytes())
    }
}
