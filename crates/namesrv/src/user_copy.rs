//! A copy of a broker group's users, for a name server that runs without a group of its own.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use raftmq_access::Directory;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, ConnectionPool};
use raftmq_world::Network;

use crate::handler::RequestHandler;
use crate::permissions::ClusterUsers;

/// The copy is compared with the group's users at this interval, which bounds the delay of a revocation.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct UserCopy(RwLock<Option<ClusterUsers>>);

impl UserCopy {
    pub(crate) fn get(&self) -> Option<ClusterUsers> {
        self.0.read().clone()
    }

    /// Keeps the copy equal to the users of the registered group whose name sorts first. It stays as it is while that group has no
    /// leader. A new group that has no users yet does not count. Never returns.
    pub(crate) async fn keep_current(&self, handler: &RequestHandler, network: Arc<dyn Network>) {
        let pool = ConnectionPool::new(network, REQUEST_TIMEOUT, 1);
        loop {
            for (cluster, leader) in handler.first_leaders() {
                match self.refresh(&pool, &cluster, &leader).await {
                    Ok(false) => continue,
                    Ok(true) => {}
                    Err(reason) => {
                        tracing::warn!(
                            event = "no-users",
                            leader,
                            "the name server cannot fetch the users: {reason}"
                        );
                    }
                }
                break;
            }
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Returns false if the group has never had users, and then leaves the copy as it is.
    async fn refresh(&self, pool: &ConnectionPool, cluster: &str, leader: &str) -> Result<bool, String> {
        let known = self.get().map(|(_, directory)| directory.revision()).unwrap_or_default();
        let request =
            Command::request(request::GET_USER_DIRECTORY, [("known", known.as_str())].into_iter().collect());
        let answer = pool.call(leader, request, REQUEST_TIMEOUT).await.map_err(|error| error.to_string())?;
        if answer.code != response::SUCCESS {
            return Err(answer.remark.unwrap_or_default());
        }
        if !answer.body.is_empty() {
            let directory =
                Directory::from_bytes(&answer.body).ok_or("the answer comes from another release")?;
            if directory.version() == 0 {
                return Ok(false);
            }
            *self.0.write() = Some((cluster.into(), Arc::new(directory)));
        }
        Ok(true)
    }
}
