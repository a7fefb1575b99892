//! Tells the log for which broker group a task or a thread works, as a node's groups share its threads.
//!
//! Tasks that are started with [`spawn`] or wrapped by [`in_current_scope`] inherit the scope of their creator, and so do the
//! steps and jobs of [`OsThreads`](crate::OsThreads).

use std::sync::Arc;

use tokio::task::JoinHandle;
use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    static SCOPE: LogScope;
}

/// The broker group to which log lines belong. The default stands for the node as a whole.
#[derive(Clone, Debug, Default)]
pub struct LogScope(Option<Arc<str>>);

impl LogScope {
    pub fn of_group(broker_name: &str) -> Self {
        Self(Some(broker_name.into()))
    }

    /// Returns the scope of the code that is running.
    pub fn current() -> Self {
        SCOPE.try_with(Self::clone).unwrap_or_default()
    }

    pub fn broker_name(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// Returns a future that runs `future` in this scope.
    pub fn wrap<F: Future>(self, future: F) -> TaskLocalFuture<Self, F> {
        SCOPE.scope(self, future)
    }

    /// Runs `work` in this scope.
    pub(crate) fn run<T>(self, work: impl FnOnce() -> T) -> T {
        SCOPE.sync_scope(self, work)
    }
}

/// Returns a future that keeps the caller's log scope when it runs as a task of its own.
pub fn in_current_scope<F: Future>(future: F) -> TaskLocalFuture<LogScope, F> {
    LogScope::current().wrap(future)
}

/// Starts a tokio task in the caller's log scope.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(future: F) -> JoinHandle<F::Output> {
    tokio::spawn(in_current_scope(future))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::World;

    fn current_name() -> Option<String> {
        LogScope::current().broker_name().map(str::to_owned)
    }

    #[tokio::test]
    async fn tasks_and_jobs_inherit_the_scope() {
        let threads = World::system().threads;
        let names = LogScope::of_group("broker-b").wrap(async {
            [spawn(async { current_name() }).await.unwrap(), threads.run(current_name).await.unwrap()]
        });
        assert_eq!(names.await, [Some("broker-b".to_owned()), Some("broker-b".to_owned())]);
        assert_eq!(current_name(), None);
    }
}
