//! The parts of this process that operations use.

use std::ops::Deref;
use std::sync::Arc;

use raftmq_cluster::Node;
use raftmq_cluster::level9::MissedUsers;
use raftmq_front::BrokerServer;

pub struct NodeParts {
    pub node: Arc<Node>,
    /// Returns the members that the node has now.
    pub members: Box<dyn Fn() -> Vec<Arc<dyn NodeMember>> + Send + Sync>,
}

impl Deref for NodeParts {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl NodeParts {
    pub(crate) fn members(&self) -> Vec<Arc<dyn NodeMember>> {
        (self.members)()
    }
}

/// This node's member of one broker, which may stop and start again.
pub trait NodeMember: Send + Sync {
    fn broker_name(&self) -> &str;

    /// # Errors
    /// The member does not run, for this reason.
    fn server(&self) -> Result<BrokerServer, String>;

    /// Returns a reason outside Raft why the member is not ready.
    fn obstacle(&self) -> Option<&'static str>;

    /// Returns the changes of users that the member is known to lack; `None` if it has found no up-to-date member since its start.
    fn known_missed_changes(&self) -> Option<MissedUsers>;
}
