//! The thread that hashes, encrypts and sends an archive's requests. It has blocking threads of its own, for
//! files and name lookups, so a mount that hangs takes none of the broker's.

use std::sync::Arc;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Semaphore, oneshot};
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;

const BLOCKING_THREADS_MAX: usize = 16;
const JOBS_MAX: usize = 128;

#[derive(Debug)]
pub(super) struct Worker {
    /// Only `drop` takes it.
    runtime: Option<Runtime>,
    pub(super) handle: Handle,
    places: Arc<Semaphore>,
    /// A call to a file system cannot be cancelled. Its job keeps its place, so that calls do not pile up.
    can_cancel: bool,
}

impl Worker {
    pub(super) fn start(can_cancel: bool) -> std::io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("archive")
            .enable_all()
            .build()?;
        let places = Arc::new(Semaphore::new(JOBS_MAX));
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime), places, can_cancel })
    }

    /// Returns `None` if the job has panicked.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        job: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let place = self.places.clone().acquire_owned().await.ok()?;
        let (mut sender, outcome) = oneshot::channel();
        let can_cancel = self.can_cancel;
        // The library would log each retry throughout an outage.
        let job = job.with_subscriber(Dispatch::none());
        self.handle.spawn(async move {
            let _place = place;
            let done = tokio::select! {
                done = job => done,
                () = sender.closed(), if can_cancel => return,
            };
            // The caller may have left.
            let _ = sender.send(done);
        });
        outcome.await.ok()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
