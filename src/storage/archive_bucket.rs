//! The [`Bucket`] of an archive, in S3-compatible storage or in a directory.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::{fmt, io};

use anyhow::Context;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt};
use raftmq_broker::archive::{Bucket, BucketError, BucketFuture, Parts};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::bucket_settings::{BodyHash, open_bucket};
use super::directory;
use super::errors::{self, Diagnosis};
use super::files::Files;
use super::place::Place;
use super::worker::Worker;

const PARTS_AT_ONCE: usize = 3;
/// Callers limit the time of a request and repeat what fails, so retries only bridge a closed connection or a few errors.
const RETRIES_MAX: usize = 3;

/// Checks the login, but makes no request.
pub(crate) fn open(place: &Place) -> anyhow::Result<Arc<dyn Bucket>> {
    Ok(Arc::new(ArchiveBucket::new(place).with_context(|| format!("the archive {place} cannot be used"))?))
}

struct ArchiveBucket {
    name: String,
    files: Arc<Files>,
    prefix: ObjectPath,
    /// `None` for S3.
    root: Option<PathBuf>,
    worker: Worker,
}

impl ArchiveBucket {
    fn new(place: &Place) -> anyhow::Result<Self> {
        let (files, prefix, root) = match place {
            Place::Bucket { bucket, prefix } => {
                (open_bucket(bucket, RETRIES_MAX, BodyHash::WithoutTls)?, prefix.clone(), None)
            }
            Place::Directory(root) => {
                let files = Files::of_directory(LocalFileSystem::new());
                (files, ObjectPath::from_absolute_path(root)?, Some(root.clone()))
            }
        };
        Ok(Self { name: place.to_string(), worker: Worker::start(root.is_none())?, files, prefix, root })
    }

    fn request<'a>(&'a self, verb: &'a str, key: &'a str) -> Result<Request<'a>, BucketError> {
        let path = ObjectPath::parse(format!("{}/{key}", self.prefix)).map_err(|_| {
            BucketError::Refused(format!(
                "{key:?} is not a valid file name: an archive needs a plain broker name"
            ))
        })?;
        Ok(Request { bucket: self, verb, key, path })
    }
}

/// The store's own text would show its login.
impl fmt::Debug for ArchiveBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Bucket for ArchiveBucket {
    fn name(&self) -> &str {
        &self.name
    }

    fn read<'a>(&'a self, key: &'a str, range: Range<u64>) -> BucketFuture<'a, Bytes> {
        Box::pin(async move { self.request("read", key)?.read(range).await })
    }

    fn write<'a>(&'a self, key: &'a str, parts: Parts) -> BucketFuture<'a, ()> {
        Box::pin(async move { self.request("write", key)?.write(parts).await })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(async move { self.request("delete", key)?.delete().await })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(async move { self.request("list", folder)?.list().await })
    }
}

/// The work on one file or folder. The caller's task takes each step, so a write that is dropped never
/// completes with the parts that it has got so far.
struct Request<'a> {
    bucket: &'a ArchiveBucket,
    verb: &'a str,
    key: &'a str,
    path: ObjectPath,
}

impl Request<'_> {
    fn target(&self) -> (Arc<dyn ObjectStore>, ObjectPath) {
        (self.bucket.files.store().clone(), self.path.clone())
    }

    fn error(&self, (variant, text): Diagnosis) -> BucketError {
        variant(format!("cannot {} {}/{}: {text}", self.verb, self.bucket.name, self.key))
    }

    fn run<T: Send + 'static>(
        &self,
        job: BoxFuture<'static, object_store::Result<T>>,
    ) -> BucketFuture<'_, T> {
        let diagnose = if self.bucket.root.is_some() { errors::of_directory } else { errors::of_bucket };
        Box::pin(self.bucket.worker.run(job).map(move |outcome| match outcome {
            Some(done) => done.map_err(|error| self.error(diagnose(&error))),
            None => Err(self.error((BucketError::Unreachable, "the request has ended early".to_owned()))),
        }))
    }

    /// Makes a blocking call with the root and the key. Returns `None` if the archive is no directory.
    #[expect(clippy::disallowed_methods, reason = "the worker has blocking threads of its own")]
    async fn in_directory<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>, BucketError> {
        let Some(root) = self.bucket.root.clone() else { return Ok(None) };
        let key = self.key.to_owned();
        let job = async move {
            let done = tokio::task::spawn_blocking(move || call(&root, &key)).await;
            Ok(done.unwrap_or_else(|error| Err(error.into())))
        };
        let done: io::Result<T> = self.run(job.boxed()).await?;
        done.map(Some).map_err(|error| self.error(errors::of_file_system(&error)))
    }

    async fn read(self, range: Range<u64>) -> Result<Bytes, BucketError> {
        let files = self.bucket.files.clone();
        let path = self.path.clone();
        let read = self.run(async move { files.read_range(&path, range).await }.boxed()).await;
        let read = read.and_then(|bytes| bytes.ok_or_else(|| self.error(errors::too_short())));
        if matches!(read, Err(BucketError::Missing(_))) {
            self.in_directory(directory::check_mounted).await?;
        }
        read
    }

    async fn write(self, mut parts: Parts) -> Result<(), BucketError> {
        if self.bucket.root.is_some() {
            return self.write_to_directory(parts).await;
        }
        let Some(first) = parts.next().await else { return self.put(Bytes::new()).await };
        let Some(second) = parts.next().await else { return self.put(first).await };
        let (store, path) = self.target();
        let worker = self.bucket.worker.handle.clone();
        let begin =
            async move { store.put_multipart(&path).await.map(|open| Upload { open: Some(open), worker }) };
        let mut upload = self.run(begin.boxed()).await?;
        let mut in_flight = FuturesUnordered::new();
        in_flight.push(self.run(upload.open().put_part(first.into())));
        in_flight.push(self.run(upload.open().put_part(second.into())));
        let mut has_more = true;
        loop {
            let takes_part = has_more && in_flight.len() < PARTS_AT_ONCE;
            tokio::select! {
                biased;
                Some(sent) = in_flight.next() => sent?,
                part = parts.next(), if takes_part => match part {
                    Some(part) => in_flight.push(self.run(upload.open().put_part(part.into()))),
                    None => has_more = false,
                },
                else => break,
            }
        }
        self.run(upload.complete().boxed()).await
    }

    /// Passes the parts to one blocking call. `None` marks their end, so a closed channel aborts the write.
    async fn write_to_directory(self, mut parts: Parts) -> Result<(), BucketError> {
        let (sender, mut receiver) = mpsc::channel::<Option<Bytes>>(1);
        let received = std::iter::from_fn(move || {
            receiver.blocking_recv().ok_or_else(|| io::Error::other("the upload was given up")).transpose()
        });
        let sending = async {
            while let Some(part) = parts.next().await {
                sender.send(Some(part)).await?;
            }
            sender.send(None).await
        };
        let mut writing = pin!(self.in_directory(move |root, key| directory::write(root, key, received)));
        let written = tokio::select! {
            biased;
            written = &mut writing => written,
            // A write that takes no more parts has failed, and reports why.
            _ = sending => writing.await,
        };
        written.map(drop)
    }

    async fn put(&self, content: Bytes) -> Result<(), BucketError> {
        let files = self.bucket.files.clone();
        let path = self.path.clone();
        self.run(async move { files.put(&path, content).await }.boxed()).await
    }

    async fn delete(self) -> Result<(), BucketError> {
        if self.in_directory(directory::delete).await?.is_some() {
            return Ok(());
        }
        let (store, path) = self.target();
        match self.run(async move { store.delete(&path).await }.boxed()).await {
            Err(BucketError::Missing(_)) => Ok(()),
            deleted => deleted,
        }
    }

    async fn list(self) -> Result<Vec<String>, BucketError> {
        if let Some(names) = self.in_directory(directory::list).await? {
            return Ok(names);
        }
        let (store, path) = self.target();
        let job = async move {
            let files = store.list_with_delimiter(Some(&path)).await?.objects;
            let names = files.iter().filter_map(|file| Some(file.location.filename()?.to_owned()));
            Ok::<Vec<_>, object_store::Error>(names.collect())
        };
        self.run(job.boxed()).await
    }
}

/// An upload in parts, which is aborted unless it completes.
struct Upload {
    open: Option<Box<dyn MultipartUpload>>,
    worker: Handle,
}

impl Upload {
    fn open(&mut self) -> &mut Box<dyn MultipartUpload> {
        self.open.as_mut().expect("an upload is open until it is consumed")
    }

    async fn complete(mut self) -> object_store::Result<()> {
        self.open().complete().await?;
        drop(self.open.take());
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(mut open) = self.open.take() {
            // If this fails too, the bucket's lifecycle rule removes the parts.
            self.worker.spawn(async move { open.abort().await });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use futures_util::stream;

    use super::*;

    fn parts(text: &'static str) -> Parts {
        stream::iter(text.split(' ').map(Bytes::from).collect::<Vec<_>>()).boxed()
    }

    #[tokio::test]
    async fn directory_tells_missing_files_from_a_missing_mount_and_keeps_no_partial_file() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("an archive");
        let bucket = open(&Place::Directory(root.clone())).unwrap();
        assert!(matches!(bucket.write("b/owner", parts("x")).await, Err(BucketError::Refused(_))));
        fs::create_dir(&root).unwrap();
        assert!(matches!(bucket.read("b/owner", 0..9).await, Err(BucketError::Missing(_))));
        assert!(matches!(bucket.read("b/g/1", 0..9).await, Err(BucketError::Refused(_))));
        bucket.write("b/owner", parts("x")).await.unwrap();
        bucket.write("b/g/1", parts("ab cd ef gh i")).await.unwrap();
        assert_eq!(bucket.read("b/g/1", 1..99).await.unwrap(), "bcdefghi");
        assert!(matches!(bucket.read("b/g/1", 9..10).await, Err(BucketError::Missing(_))));
        assert_eq!(bucket.list("b").await.unwrap(), ["owner"]);

        let listed = async |names: &[&str]| while bucket.list("b/g").await.unwrap() != names {};
        let dropped_write = async {
            tokio::select! {
                _ = bucket.write("b/g/2", parts("a b").chain(stream::pending()).boxed()) => unreachable!(),
                () = listed(&["1", "2"]) => {}
            }
            listed(&["1"]).await;
        };
        tokio::time::timeout(Duration::from_secs(60), dropped_write).await.unwrap();
        fs::write(root.join("b/g/3#1"), "killed").unwrap();
        for key in ["b/g/1", "b/g/2", "b/g/3"] {
            bucket.delete(key).await.unwrap();
        }
        assert_eq!(fs::read_dir(root.join("b/g")).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn upload_to_a_directory_that_goes_away_fails_and_does_not_create_it_again() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("archive");
        fs::create_dir_all(root.join("b")).unwrap();
        let bucket = open(&Place::Directory(root.clone())).unwrap();
        let mounted = root.clone();
        let unmount = stream::once(async move {
            fs::rename(&mounted, mounted.with_file_name("away")).unwrap();
            Bytes::from("first")
        });
        let written = bucket.write("b/g/1", unmount.chain(parts("second third")).boxed()).await;
        assert!(matches!(written, Err(BucketError::Refused(_))), "{written:?}");
        assert!(!root.exists());
    }
}
