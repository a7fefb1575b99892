//! The file `peers` names the other members, so that a start knows who can repair the log before it reads
//! the log. The configuration may name no other member, and the checkpoint may be older than they are.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use raftmq_store::Store;
use raftmq_world::{Disk, Threads};
use serde::{Deserialize, Serialize};

use crate::group_id::GroupId;
use crate::record_file;
use crate::state::member_identity::{MemberIdentity, node_of};
use crate::state::state_machine::RaftCore;

const PEERS_FILE: &str = "peers";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peers {
    pub(crate) group: Option<GroupId>,
    /// The addresses of the other members, by node.
    pub(crate) addresses: BTreeMap<u64, String>,
}

impl Peers {
    /// Reads the file in `dir`. A missing or corrupt file names nobody.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Self {
        let file = disk.read(&dir.join(PEERS_FILE)).ok().flatten();
        file.and_then(|bytes| record_file::decode_record_file(&bytes)).unwrap_or_default()
    }

    /// Rewrites the file, whose content is `self`, whenever the members change. Runs until openraft stops.
    pub(crate) async fn save_changes(
        mut self,
        raft: RaftCore,
        identity: Arc<MemberIdentity>,
        store: Arc<Store>,
        threads: Arc<dyn Threads>,
    ) {
        let mut server = raft.server_metrics();
        loop {
            let members = server.borrow_and_update().membership_config.clone();
            let mut addresses: BTreeMap<_, _> =
                members.membership().nodes().map(|(id, node)| (node_of(*id), node.addr.clone())).collect();
            addresses.remove(&node_of(identity.id()));
            let peers = Self { group: identity.group().filter(|_| !addresses.is_empty()), addresses };
            if peers != self {
                let store = store.clone();
                let write = move || record_file::write_record(&store, PEERS_FILE, &peers).map(|()| peers);
                match threads.run(write).await {
                    Some(Ok(written)) => self = written,
                    // The checkpoints name the members too, only later.
                    Some(Err(error)) => tracing::debug!(%error, "the file {PEERS_FILE} could not be written"),
                    None => return,
                }
            }
            if server.changed().await.is_err() {
                return;
            }
        }
    }
}
