//! The parts of this process that the cluster uses.

use std::net::SocketAddr;
use std::sync::Arc;

use raftmq_access::AccessControl;
use raftmq_api::Setting;
use raftmq_world::World;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::layout::{Layout, NodeRecord};

pub struct Node {
    /// Its network signs requests as a node.
    pub world: World,
    pub cluster: String,
    pub node_id: u64,
    pub name_servers: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// This node's entry for the layout of the cluster.
    pub record: NodeRecord,
    /// True if the node gets all its broker groups from the layout.
    pub joins_cluster: bool,
    /// The newest layout that this node knows. The node starts and stops its members accordingly.
    pub layout: watch::Sender<Option<Arc<Layout>>>,
    pub settings: Box<dyn SettingCatalog>,
    /// `None` unless access control is enforced.
    pub access: Option<Arc<AccessControl>>,
    /// Describes what the node leaves open to strangers.
    pub exposure: Option<String>,
    /// Returns what is wrong with the node's certificate now, as predicates of sentences.
    pub certificate_faults: Box<dyn Fn() -> Vec<String> + Send + Sync>,
}

impl Node {
    pub fn name_servers(&self) -> Vec<String> {
        (self.name_servers)()
    }

    pub fn layout(&self) -> Option<Arc<Layout>> {
        self.layout.borrow().clone()
    }

    pub fn is_retired(&self, broker: &str) -> bool {
        self.layout().is_some_and(|layout| layout.groups.get(broker).is_some_and(|group| group.is_retired))
    }

    /// Replaces this node's copy of the layout, unless that is newer. A layout that follows the settings orders nothing.
    pub fn publish_layout(&self, layout: Layout) {
        self.layout.send_if_modified(|known| {
            let is_newer = !layout.follows_settings
                && known.as_ref().is_none_or(|known| known.revision < layout.revision);
            if is_newer {
                *known = Some(Arc::new(layout));
            }
            is_newer
        });
    }
}

/// Returns the address of a node's port. A wildcard is replaced by the host at which members reach the node.
pub fn reachable_address(listen: &str, raft: &str) -> String {
    match (listen.parse::<SocketAddr>(), raft.rsplit_once(':')) {
        (Ok(listen), Some((host, _))) if listen.ip().is_unspecified() => format!("{host}:{}", listen.port()),
        _ => listen.to_owned(),
    }
}

/// A value from a node's settings file, flags or environment that its broker group does not use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct IgnoredSetting {
    pub key: String,
    pub given: String,
    /// The broker group's value.
    pub actual: String,
    /// The command that applies the given value.
    pub command: String,
}

/// Knows the keys, defaults and meanings of settings.
pub trait SettingCatalog: Send + Sync {
    /// Returns the settings that this node has read at its start.
    fn of_node(&self) -> Vec<Setting>;

    /// Describes a broker's setting, given in RocketMQ's notation. `is_stored` is true if the value is in the broker's log.
    fn of_broker(&self, name: &str, value: &str, is_stored: bool) -> Option<Setting>;

    /// Compares a broker's setting, given in RocketMQ's notation, with the value that this node has read at its start.
    fn ignored(&self, name: &str, value: &str) -> Option<IgnoredSetting>;

    /// Converts a key and a value to RocketMQ's notation.
    ///
    /// # Errors
    /// The key or the value is invalid, or the setting cannot change while a broker runs.
    fn to_rocketmq(&self, key: &str, value: &str) -> Result<(&'static str, String), String>;
}
