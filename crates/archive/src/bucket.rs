//! The interface of object storage. The binary provides it for S3 and for directories, and the simulator
//! provides one with faults.

use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};

/// Each part of a file has this size, but for the last. Some services require equal parts.
pub const PART_BYTES: usize = 8 << 20;

const PROBE_CONTENT: &[u8] = b"RaftMQ has tried its rights with this file, which may be deleted.\n";

pub type BucketFuture<'a, T> = BoxFuture<'a, Result<T, BucketError>>;
/// The content of a file.
pub type Parts = BoxStream<'static, Bytes>;

/// The texts name the file, the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The file does not exist, or ends before the range that was asked for.
    #[error("{0}")]
    Missing(String),
    /// The request cannot succeed until an operator acts.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unreachable(String),
}

/// Files with keys such as `a/b/c`. Any request may hang. One that fails or is dropped may still take effect,
/// at any later time.
pub trait Bucket: Debug + Send + Sync {
    /// Returns the URL for operators.
    fn name(&self) -> &str;

    /// Returns fewer bytes if the file ends within the range.
    fn read<'a>(&'a self, key: &'a str, range: Range<u64>) -> BucketFuture<'a, Bytes>;

    /// Creates or replaces a file, atomically and durably.
    fn write<'a>(&'a self, key: &'a str, parts: Parts) -> BucketFuture<'a, ()>;

    /// Succeeds also if the file does not exist.
    fn delete<'a>(&'a self, key: &'a str) -> BucketFuture<'a, ()>;

    /// Returns the names of the files in a folder, without that of the folder.
    fn list<'a>(&'a self, folder: &'a str) -> BucketFuture<'a, Vec<String>>;
}

/// Writes, reads and deletes a small file of a broker group. `name` tells it from the files of other callers.
pub async fn try_writes(bucket: &dyn Bucket, broker_name: &str, name: &str) -> Result<(), BucketError> {
    // No folder is created, as it might be below an empty mount point, or belong to the wrong user.
    let separator = if bucket.list(broker_name).await?.is_empty() { '.' } else { '/' };
    let key = format!("{broker_name}{separator}probe-{name}");
    bucket.write(&key, stream::iter([Bytes::from_static(PROBE_CONTENT)]).boxed()).await?;
    let read = bucket.read(&key, 1..PROBE_CONTENT.len() as u64).await;
    bucket.delete(&key).await?;
    (read? == PROBE_CONTENT[1..]).then_some(()).ok_or_else(|| {
        BucketError::Refused(format!(
            "{} returns different bytes from those that were written: check the archive's storage",
            bucket.name()
        ))
    })
}

pub(crate) fn timed_out(bucket: &dyn Bucket, limit: Duration) -> BucketError {
    let name = bucket.name();
    BucketError::Unreachable(format!(
        "{name} has not answered for {limit:?}: check the archive's storage and the network"
    ))
}

pub(crate) async fn within<T>(
    bucket: &dyn Bucket,
    limit: Duration,
    request: BucketFuture<'_, T>,
) -> Result<T, BucketError> {
    tokio::time::timeout(limit, request).await.map_err(|_| timed_out(bucket, limit))?
}
