//! The table of the KV configuration, which is shared by the name servers embedded in this Raft group's members.

use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_message::kv::{KvConfig, KvLimits, Namespaces};
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// A command that changes the KV configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvCommand {
    /// Sets a value. The command carries the size limits, so that all members accept or refuse it alike even if they run
    /// releases with different limits.
    Put {
        namespace: String,
        key: String,
        value: String,
        /// The largest number of keys, see [`KvLimits`].
        keys_max: u32,
        bytes_max: u32,
        entry_bytes_max: u32,
    },
    /// Removes a key.
    Delete { namespace: String, key: String },
}

/// The KV configuration and its version, which counts the changes applied so far.
#[derive(Debug, Default)]
pub struct KvConfigTable {
    config: RwLock<Arc<KvConfig>>,
    version: watch::Sender<u64>,
}

impl KvConfigTable {
    /// The feature level (version of the log's format) that all members must support before this table can be used.
    pub const FEATURE_LEVEL: FeatureLevel = 4;

    pub fn config(&self) -> Arc<KvConfig> {
        self.config.read().clone()
    }

    /// Returns the number of changes of the KV configuration so far.
    pub fn version(&self) -> u64 {
        *self.version.borrow()
    }

    /// Waits until this member has applied this many changes of the KV configuration.
    pub async fn wait_for_version(&self, version: u64) {
        // The wait cannot fail, because this table owns the channel's sender.
        let _ = self.version.subscribe().wait_for(|now| *now >= version).await;
    }
}

impl Table for KvConfigTable {
    const ID: u8 = 10;
    const NAME: &'static str = "KV configuration";
    const IMAGE_VERSION: u8 = 1;
    type Command = KvCommand;
    /// The version after this change, or an error text that names the size limit that the change would exceed.
    type Outcome = Result<u64, String>;
    /// The keys and values by namespace, and the number of changes so far.
    type Image = (Namespaces, u64);

    fn level(_: &KvCommand) -> FeatureLevel {
        Self::FEATURE_LEVEL
    }

    fn apply(&self, command: KvCommand) -> Result<Self::Outcome, StoreError> {
        let mut config = self.config.write();
        // Copies the configuration only while a checkpoint or a response still uses the old one.
        let changed = Arc::make_mut(&mut config);
        match command {
            KvCommand::Put { namespace, key, value, keys_max, bytes_max, entry_bytes_max } => {
                let limits = KvLimits { keys: keys_max, bytes: bytes_max, entry_bytes: entry_bytes_max };
                if let Err(reason) = changed.put(&namespace, &key, &value, limits) {
                    return Ok(Err(reason));
                }
            }
            KvCommand::Delete { namespace, key } => changed.delete(&namespace, &key),
        }
        drop(config);
        self.version.send_modify(|version| *version += 1);
        Ok(Ok(self.version()))
    }

    fn has_image(&self) -> bool {
        self.version() > 0
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        let config = self.config();
        let version = self.version();
        move || (config.namespaces().clone(), version)
    }

    fn restore(&self, (namespaces, version): Self::Image) -> Result<(), StoreError> {
        *self.config.write() = Arc::new(namespaces.into());
        self.version.send_replace(version);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> KvCommand {
        let (namespace, key, value) = ("n".to_owned(), key.to_owned(), value.to_owned());
        KvCommand::Put { namespace, key, value, keys_max: 2, bytes_max: 100, entry_bytes_max: 50 }
    }

    #[tokio::test]
    async fn table_counts_changes_and_refuses_those_over_their_limits() {
        let table = KvConfigTable::default();
        assert!(!table.has_image(), "earlier releases do not know it");
        assert_eq!(table.apply(put("a", "1")).unwrap(), Ok(1));
        assert_eq!(table.apply(put("b", "2")).unwrap(), Ok(2));
        for over in [put("c", "3"), put("a", &"x".repeat(50))] {
            assert!(table.apply(over).unwrap().unwrap_err().contains("limit"));
        }
        let before = table.config();
        let delete = KvCommand::Delete { namespace: "n".into(), key: "a".into() };
        assert_eq!(table.apply(delete).unwrap(), Ok(3));
        table.wait_for_version(3).await;
        assert_eq!((before.get("n", "a"), table.config().get("n", "a")), (Some("1"), None));
        let restored = KvConfigTable::default();
        restored.restore(table.capture_image()()).unwrap();
        assert_eq!((restored.config(), restored.version()), (table.config(), 3));
    }
}
