//! Storage for a name server's KV configuration. [`KvStore`] is a trait because name servers embedded in brokers use a table
//! replicated by Raft, while a standalone name server uses a file.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::{Context, ensure};
use parking_lot::RwLock;
use raftmq_message::kv::{KvChange, KvConfig, KvLimits, Namespaces};
use raftmq_world::World;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

/// Completes once a change is durable. An error means that nothing was changed or that the outcome is unknown.
pub type KvChangeFuture<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// A durable KV configuration.
pub trait KvStore: Send + Sync {
    /// Returns the current configuration, or `None` while it is not loaded yet.
    fn config(&self) -> Option<Arc<KvConfig>>;

    /// Changes a value. After success, [`config`](Self::config) returns the new configuration.
    fn change(&self, change: KvChange) -> KvChangeFuture<'_>;
}

/// Layout of the KV configuration's file: that of RocketMQ's `kvConfig.json`, with a checksum.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct FileContent {
    config_table: Namespaces,
    /// CRC-32 of the table as compact JSON. Files written by RocketMQ have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checksum: Option<u32>,
}

impl FileContent {
    fn new(config_table: Namespaces) -> anyhow::Result<Self> {
        let checksum = Some(crc32fast::hash(&serde_json::to_vec(&config_table)?));
        Ok(Self { config_table, checksum })
    }
}

/// Decodes the content of the KV file and verifies its checksum, if it has one.
fn parse(text: &[u8]) -> anyhow::Result<KvConfig> {
    let found: FileContent = serde_json::from_slice(text)?;
    let content = FileContent::new(found.config_table)?;
    ensure!(found.checksum.is_none_or(|found| Some(found) == content.checksum), "its checksum is wrong");
    Ok(content.config_table.into())
}

/// A KV configuration in a file.
pub struct KvFile {
    path: PathBuf,
    world: World,
    config: RwLock<Arc<KvConfig>>,
    /// Locked during a change, so that changes are written in order.
    changing: Mutex<()>,
}

impl KvFile {
    /// Loads the file if it exists; otherwise the first change creates it. A corrupt file is renamed, and the
    /// configuration starts empty.
    ///
    /// # Errors
    /// The disk returned an error.
    pub fn open(path: PathBuf, world: &World) -> anyhow::Result<Self> {
        let text = world.disk.read(&path).with_context(|| format!("read {}", path.display()))?;
        let config = text.map_or_else(|| Ok(KvConfig::default()), |text| parse(&text));
        let config = match config {
            Ok(config) => config,
            Err(error) => {
                let aside = path.with_extension("corrupt");
                world.disk.rename(&path, &aside).with_context(|| format!("rename {}", path.display()))?;
                let (path, aside) = (path.display(), aside.display());
                tracing::error!(
                    event = "corrupt-data",
                    "{path} is corrupt and was renamed to {aside}; set its values again: {error:#}"
                );
                KvConfig::default()
            }
        };
        Ok(Self {
            path,
            world: world.clone(),
            config: RwLock::new(Arc::new(config)),
            changing: Mutex::default(),
        })
    }

    async fn write(&self, config: &KvConfig) -> anyhow::Result<()> {
        let text = serde_json::to_vec(&FileContent::new(config.namespaces().clone())?)?;
        let (disk, path) = (self.world.disk.clone(), self.path.clone());
        let written = self.world.threads.run(move || disk.replace(&path, &text)).await;
        written.context("the thread that writes the KV configuration has failed")??;
        Ok(())
    }
}

impl KvStore for KvFile {
    fn config(&self) -> Option<Arc<KvConfig>> {
        Some(self.config.read().clone())
    }

    fn change(&self, change: KvChange) -> KvChangeFuture<'_> {
        Box::pin(async move {
            let _changing = self.changing.lock().await;
            let mut config = KvConfig::clone(&self.config.read());
            config.apply(&change, KvLimits::default())?;
            let written = self.write(&config).await;
            written.map_err(|error| format!("{} cannot be written: {error:#}", self.path.display()))?;
            *self.config.write() = Arc::new(config);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a change that sets the test key to `value`.
    fn put(value: &str) -> KvChange {
        KvChange { namespace: "n".into(), key: "k".into(), value: Some(value.into()) }
    }

    /// Returns the value of the test key.
    fn value(file: &KvFile) -> Option<String> {
        file.config().and_then(|config| config.get("n", "k").map(str::to_owned))
    }

    #[tokio::test]
    async fn file_holds_the_last_change_or_is_set_aside() {
        let (dir, world) = (tempfile::tempdir().unwrap(), World::system());
        let path = dir.path().join("made/kvConfig.json");
        let open = || KvFile::open(path.clone(), &world).unwrap();
        let file = open();
        assert_eq!(value(&file), None);
        assert!(!path.exists(), "there is nothing to keep");
        file.change(put("1")).await.unwrap();
        file.change(put("2")).await.unwrap();
        let long = "x".repeat(KvLimits::default().entry_bytes as usize);
        assert!(file.change(put(&long)).await.unwrap_err().contains("limit"));
        assert_eq!((value(&file).as_deref(), value(&open()).as_deref()), (Some("2"), Some("2")));

        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace("\"2\"", "\"3\"")).unwrap();
        assert_eq!(value(&open()), None);
        assert!(!path.exists() && path.with_extension("corrupt").exists());
        std::fs::write(&path, r#"{"configTable":{"n":{"k":"of RocketMQ"}}}"#).unwrap();
        assert_eq!(value(&open()).as_deref(), Some("of RocketMQ"));
    }

    #[tokio::test]
    async fn value_that_cannot_be_written_is_refused_and_not_shown() {
        let (dir, world) = (tempfile::tempdir().unwrap(), World::system());
        let file = KvFile::open(dir.path().join("absent/kvConfig.json"), &world).unwrap();
        std::fs::write(dir.path().join("absent"), "no directory").unwrap();
        assert!(file.change(put("1")).await.unwrap_err().contains("cannot be written"));
        assert_eq!(value(&file), None);
    }
}
