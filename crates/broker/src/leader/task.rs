//! Runs a task in each term in which this member leads.

use std::sync::Arc;

use raftmq_raft::{Role, RoleState};

use super::leadership::Leadership;
use crate::replica::Replica;

/// Work that only a leader does.
pub(crate) trait LeaderTask: Sync {
    /// Does the work of one term. It begins when the tables and views have everything from earlier terms. It is dropped when
    /// the leadership has ended and every write of the term has its outcome, so it does not have to watch for that.
    fn lead(&self, leadership: Leadership) -> impl Future<Output = ()> + Send;
}

/// Runs `task` once in each term in which this member leads. Returns only when the member has stopped.
pub(crate) async fn run_while_leading(replica: &Arc<Replica>, task: &impl LeaderTask) {
    let mut role = replica.watch_role();
    let mut last_term = 0;
    loop {
        let is_new_leader =
            |role: &RoleState| role.role == Role::Leader && role.ready && role.term > last_term;
        let Ok(term) = role.wait_for(is_new_leader).await.map(|role| role.term) else { return };
        last_term = term;
        let Some(leadership) = Leadership::in_term(replica, term) else { continue };
        let settled = async {
            leadership.ended().await;
            leadership.term.open_writes.closed().await;
        };
        // The task comes first, so that it can answer the requests that waited for its last write.
        tokio::select! {
            biased;
            () = Box::pin(task.lead(leadership.clone())) => {}
            () = settled => {}
        }
    }
}
