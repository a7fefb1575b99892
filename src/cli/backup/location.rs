//! The place of a backup: a directory, or a prefix in a bucket of S3-compatible storage. Each broker group has a folder in it.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "backups are outside the simulator")]

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt, RetryConfig};
use raftmq_api::text::quoted;

use super::bucket_settings::{check_bucket_settings, uses_only_plain_text};
use crate::config::values::is_plain_name;
use crate::node::private_data::restrict;

/// The time limit for one request to a bucket. It lets a part of the log pass at 1 Mbit/s.
const REQUEST_TIMEOUT: &str = "200s";
/// A failed request to a bucket is repeated for this long.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// A folder of files that are written and read whole.
#[derive(Clone)]
pub(super) struct Location {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    /// The folder's name for users.
    name: String,
}

impl Location {
    /// Opens a directory or `s3://BUCKET/PREFIX`. With `may_create`, a missing directory is created, for its owner alone.
    pub(super) fn open(name: &str, may_create: bool) -> anyhow::Result<Self> {
        let (store, prefix): (Arc<dyn ObjectStore>, _) = match name.split_once("://") {
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                (open_bucket(bucket)?, Path::parse(prefix).with_context(|| format!("the path in {name}"))?)
            }
            Some(_) => {
                bail!("{} is no place for a backup: name a directory or s3://BUCKET/PREFIX", quoted(name))
            }
            None => {
                if may_create {
                    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(name);
                    created.with_context(|| format!("create the directory {name}"))?;
                }
                ensure!(std::path::Path::new(name).is_dir(), "there is no directory {}", quoted(name));
                let files = LocalFileSystem::new_with_prefix(name)
                    .with_context(|| format!("open the directory {name}"))?;
                (Arc::new(files.with_fsync(true)), Path::default())
            }
        };
        Ok(Self { store, prefix, name: name.trim_end_matches('/').to_owned() })
    }

    /// Returns the folder of a broker group.
    pub(super) fn of_broker(&self, broker_name: &str) -> anyhow::Result<Self> {
        ensure!(is_plain_name(broker_name), "{} is no broker name", quoted(broker_name));
        Ok(Self {
            store: self.store.clone(),
            prefix: self.path_of(broker_name),
            name: self.name_of(broker_name),
        })
    }

    /// Closes this folder to the other users of the host, if it is a directory.
    pub(super) fn restrict(&self) {
        if !self.name.starts_with("s3://") {
            restrict(self.name.as_ref());
        }
    }

    /// Returns the names of the folders in this one.
    pub(super) async fn folders(&self) -> anyhow::Result<Vec<String>> {
        let listed = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let folders = listed.with_context(|| format!("list {}", self.name))?.common_prefixes;
        Ok(folders.iter().filter_map(|path| Some(path.filename()?.to_owned())).collect())
    }

    /// Returns the length of each file in this folder, by name.
    pub(super) async fn files(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let listed = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let files = listed.with_context(|| format!("list {}", self.name))?.objects;
        Ok(files.iter().filter_map(|file| Some((file.location.filename()?.to_owned(), file.size))).collect())
    }

    /// Returns the content of a file, or `None` if it does not exist.
    pub(super) async fn read(&self, file: &str) -> anyhow::Result<Option<Bytes>> {
        match async { self.store.get(&self.path_of(file)).await?.bytes().await }.await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            read => read.map(Some).with_context(|| format!("read {}", self.name_of(file))),
        }
    }

    /// Creates or replaces a file, atomically and durably.
    pub(super) async fn write(&self, file: &str, content: Bytes) -> anyhow::Result<()> {
        let written = self.store.put(&self.path_of(file), content.into()).await;
        written.map(drop).with_context(|| format!("write {}", self.name_of(file)))
    }

    /// Removes a file, if it exists.
    pub(super) async fn remove(&self, file: &str) -> anyhow::Result<()> {
        match self.store.delete(&self.path_of(file)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            removed => removed.with_context(|| format!("remove {}", self.name_of(file))),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn name_of(&self, file: &str) -> String {
        format!("{}/{file}", self.name)
    }

    fn path_of(&self, file: &str) -> Path {
        self.prefix.parts().chain([file.into()]).collect()
    }
}

/// Connects to a bucket with the settings in the variables `AWS_...`.
fn open_bucket(bucket: &str) -> anyhow::Result<Arc<dyn ObjectStore>> {
    ensure!(is_plain_name(bucket), "{} is no name of a bucket: expected s3://BUCKET/PREFIX", quoted(bucket));
    let builder = AmazonS3Builder::from_env();
    let variable = |name: &str| builder.get_config_value(&name.to_ascii_lowercase().parse().ok()?);
    check_bucket_settings(variable)?;
    raftmq_tls::install_default_provider();
    let builder = if uses_only_plain_text(variable) {
        // The client would refuse to start on a system without certificates of authorities.
        builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates), "true")
    } else {
        builder
    };
    let builder = builder
        .with_bucket_name(bucket)
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT)
        // Some services lack the request that deletes several files.
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig { retry_timeout: RETRY_TIME, ..RetryConfig::default() });
    Ok(Arc::new(builder.build().context("use the variables AWS_... and the package ca-certificates")?))
}
