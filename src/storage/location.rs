//! The place of a backup: a directory, or a prefix in a bucket of S3-compatible storage. Each broker group has a folder in it.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "backups are outside the simulator")]

use std::collections::BTreeMap;
use std::iter::once;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use raftmq_api::text::quoted;
use raftmq_cluster::layout::is_plain_name;
use tokio::time::{Instant, sleep};

use super::bucket_settings::{BodyHash, open_bucket};
use super::errors;
use super::files::Files;
use super::open_directory::OpenDirectory;
use super::place::Place;
use crate::security::private_data::restrict;

/// The library repeats a failed request this often. Its pauses are random, and often add up to only a few seconds.
const RETRIES_MAX: usize = 10;
/// A request is repeated for at least this long while the store is busy. A wrong address still fails quickly.
const BUSY_TIME_MAX: Duration = Duration::from_secs(30);
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// Repeats a request until the store is no longer busy, or [`BUSY_TIME_MAX`] has passed since its first refusal.
async fn patiently<T, F>(request: impl Fn() -> F) -> object_store::Result<T>
where
    F: Future<Output = object_store::Result<T>>,
{
    let mut busy_since = None;
    loop {
        match request().await {
            Err(error) if errors::is_busy(&error) => {
                if busy_since.get_or_insert_with(Instant::now).elapsed() >= BUSY_TIME_MAX {
                    return Err(error);
                }
            }
            result => return result,
        }
        sleep(BUSY_PAUSE).await;
    }
}

/// A folder of files that are written and read whole.
#[derive(Clone)]
pub(crate) struct Location {
    files: Arc<Files>,
    /// The directory that was opened, which takes all writes. A bucket has none.
    root: Option<Arc<OpenDirectory>>,
    prefix: Path,
    /// The folder's name for users.
    name: String,
}

impl Location {
    /// Opens a directory or a bucket. With `may_create`, a missing directory is created, for its owner alone.
    pub(crate) fn open(name: &str, may_create: bool) -> anyhow::Result<Self> {
        let shown = quoted(&Place::without_login(name));
        let place = Place::parse(name)
            .map_err(|expected| anyhow!("{shown} is not a valid location for a backup: name {expected}"))?;
        let (files, root, prefix) = match place {
            Place::Bucket { bucket, prefix } => {
                (open_bucket(&bucket, RETRIES_MAX, BodyHash::Always)?, None, prefix)
            }
            Place::Directory(_) => {
                ensure!(
                    !Place::lacks_scheme(name) || std::path::Path::new(name).is_dir(),
                    "{shown} looks like the address of a bucket: put https:// in front of it, or ./ if you mean a directory"
                );
                if may_create {
                    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(name);
                    created.with_context(|| format!("create the directory {name}"))?;
                }
                ensure!(std::path::Path::new(name).is_dir(), "there is no directory {}", quoted(name));
                let opening = || format!("open the directory {name}");
                let root = OpenDirectory::open(name.as_ref()).with_context(opening)?;
                let files = LocalFileSystem::new_with_prefix(name).with_context(opening)?;
                (Files::of_directory(files.with_fsync(true)), Some(Arc::new(root)), Path::default())
            }
        };
        Ok(Self { files, root, prefix, name: name.trim_end_matches('/').to_owned() })
    }

    /// Returns the folder of a broker group.
    pub(crate) fn of_broker(&self, broker_name: &str) -> anyhow::Result<Self> {
        ensure!(is_plain_name(broker_name), "{} is not a valid broker name", quoted(broker_name));
        Ok(self.folder(broker_name))
    }

    pub(crate) fn folder(&self, name: &str) -> Self {
        Self { prefix: self.path_of(name), name: self.name_of(name), ..self.clone() }
    }

    /// Closes this folder to the other users of the host, if it is a directory.
    pub(crate) fn restrict(&self) {
        if !Place::is_url(&self.name) {
            restrict(self.name.as_ref());
        }
    }

    /// Returns the names of the folders in this one.
    pub(crate) async fn folders(&self) -> anyhow::Result<Vec<String>> {
        let listed = patiently(|| self.files.store().list_with_delimiter(Some(&self.prefix))).await;
        let folders = listed.map_err(|error| self.error("list", &self.name, error))?.common_prefixes;
        Ok(folders.iter().filter_map(|path| Some(path.filename()?.to_owned())).collect())
    }

    /// Returns the length of each file in this folder, by name.
    pub(crate) async fn files(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let listed = patiently(|| self.files.store().list_with_delimiter(Some(&self.prefix))).await;
        let files = listed.map_err(|error| self.error("list", &self.name, error))?.objects;
        Ok(files.iter().filter_map(|file| Some((file.location.filename()?.to_owned(), file.size))).collect())
    }

    /// Returns the content of a file, or `None` if it does not exist.
    pub(crate) async fn read(&self, file: &str) -> anyhow::Result<Option<Bytes>> {
        let path = &self.path_of(file);
        match patiently(|| async move { self.files.store().get(path).await?.bytes().await }).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            read => read.map(Some).map_err(|error| self.error("read", &self.name_of(file), error)),
        }
    }

    /// Returns true if a file cannot be read before it is restored from a cold storage class. A listing does not show that.
    pub(crate) async fn is_frozen(&self, file: &str) -> anyhow::Result<bool> {
        if self.root.is_some() {
            return Ok(false);
        }
        let path = self.path_of(file);
        match patiently(|| self.files.read_range(&path, 0..1)).await {
            Err(error) if errors::is_frozen(&error) => Ok(true),
            read => read.map(|_| false).map_err(|error| self.error("read", &self.name_of(file), error)),
        }
    }

    /// Creates or replaces a file, atomically and durably.
    pub(crate) async fn write(&self, file: &str, content: Bytes) -> anyhow::Result<()> {
        let path = self.path_of(file);
        if let Some(root) = self.root.clone() {
            let writing = tokio::task::spawn_blocking(move || root.write(path.as_ref(), once(Ok(content))));
            return writing.await?.with_context(|| format!("write {}", self.name_of(file)));
        }
        let written = patiently(|| self.files.put(&path, content.clone())).await;
        written.map_err(|error| self.error("write", &self.name_of(file), error))
    }

    /// Removes a file, if it exists.
    pub(crate) async fn remove(&self, file: &str) -> anyhow::Result<()> {
        let path = self.path_of(file);
        match patiently(|| self.files.store().delete(&path)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            removed => removed.map_err(|error| self.error("remove", &self.name_of(file), error)),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn name_of(&self, file: &str) -> String {
        format!("{}/{file}", self.name)
    }

    fn error(&self, verb: &str, name: &str, error: object_store::Error) -> anyhow::Error {
        let cause =
            if Place::is_url(&self.name) { anyhow!(errors::of_bucket(&error).1) } else { error.into() };
        cause.context(format!("{verb} {name}"))
    }

    fn path_of(&self, file: &str) -> Path {
        self.prefix.parts().chain([file.into()]).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn request_is_repeated_only_while_the_store_is_busy() {
        for (status, expected_tries) in [(503, 2), (403, 1)] {
            let tries = Cell::new(0);
            let result = patiently(|| {
                let text = format!("Server returned non-2xx status code: {status} -: <Code>Any</Code>");
                let refusal = object_store::Error::Generic { store: "S3", source: text.into() };
                std::future::ready(if tries.replace(tries.get() + 1) == 0 { Err(refusal) } else { Ok(()) })
            })
            .await;
            assert_eq!((tries.get(), result.is_ok()), (expected_tries, status == 503));
        }
    }

    #[tokio::test]
    async fn backup_writes_nothing_once_its_directory_is_unmounted() {
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().join("backups");
        let folder = Location::open(place.to_str().unwrap(), true).unwrap().folder("broker-a");
        folder.write("first", "one".into()).await.unwrap();
        assert_eq!(folder.read("first").await.unwrap().unwrap(), "one");
        fs::rename(&place, dir.path().join("away")).unwrap();
        let error = folder.write("second", "two".into()).await.unwrap_err();
        assert!(format!("{error:#}").contains("unmounted"), "{error:#}");
        assert!(!place.exists());
    }
}
