//! A group's files in the bucket: `BROKER/owner`, and the objects in `BROKER/GROUP ID/`.
//!
//! The file `owner` only reveals a wrong URL. Safety does not rest on it, as no two groups share a key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use raftmq_world::Mutation;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::bucket::{Bucket, BucketError, timed_out, try_writes, within};
use crate::cache::Cache;
use crate::catalog::Catalog;
use crate::confirmations::Confirmations;
use crate::objects::{Object, ObjectId};

const SMALL_REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// The store has this time for the four requests that try whether it takes writes.
const PROBE_TIME_MAX: Duration = Duration::from_secs(10);
/// The store has this time to take a part, to complete an upload, or to list a folder.
const LARGE_REQUEST_TIME_MAX: Duration = Duration::from_secs(120);
const OWNER_BYTES_MAX: u64 = 64;
/// A restored or recovered group shares this many digits of its id with its predecessor.
const ORIGIN_DIGITS: usize = 8;

/// Takes the parts of an object that is being uploaded.
pub struct PartSender {
    parts: mpsc::Sender<Bytes>,
    bucket: Arc<dyn Bucket>,
}

impl PartSender {
    pub async fn send(&self, part: Bytes) -> Result<(), BucketError> {
        // An upload that takes no more parts has failed, and reports why.
        let sent = timeout(LARGE_REQUEST_TIME_MAX, self.parts.send(part)).await;
        sent.map(drop).map_err(|_| timed_out(&*self.bucket, LARGE_REQUEST_TIME_MAX))
    }
}

/// The reason why a listed object was not found.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The folder is this broker group's, and it lacks the object or has other bytes under its key.
    #[error(
        "the archive file {url} is missing, incomplete or changed, but its messages are still in the log. \
         Check that all members use the same archive, and what changed the file"
    )]
    Lost { id: ObjectId, url: String },
    #[error(transparent)]
    Store(#[from] BucketError),
}

impl VerifyError {
    /// Returns true if the store has given no answer, which says nothing about the object.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Store(BucketError::Unreachable(_)))
    }
}

pub struct Folder<'a> {
    pub(crate) bucket: &'a Arc<dyn Bucket>,
    pub(crate) catalog: &'a Catalog,
    pub(crate) cache: &'a Cache,
    pub(crate) confirmations: &'a Confirmations,
    pub name: String,
    /// The id of this member's group.
    pub group: String,
}

impl Folder<'_> {
    /// Checks that the store answers, and that this is the group's folder. With `may_claim`, a group without
    /// objects becomes the owner of a folder that has none.
    pub async fn check_owner(&self, may_claim: bool) -> Result<(), BucketError> {
        let has_objects = self.catalog.objects().all().next().is_some();
        self.check_or_claim(has_objects, may_claim).await
    }

    /// Becomes the owner of a folder that has none, although the group's objects may be elsewhere.
    pub async fn claim(&self) -> Result<(), BucketError> {
        self.check_or_claim(false, true).await
    }

    async fn check_or_claim(&self, needs_owner: bool, may_claim: bool) -> Result<(), BucketError> {
        let bucket = &**self.bucket;
        let key = format!("{}/owner", self.name);
        let place = format!("{}/{}", bucket.name(), self.name);
        let owner = within(bucket, SMALL_REQUEST_TIME_MAX, bucket.read(&key, 0..OWNER_BYTES_MAX)).await;
        self.cache.record_request(owner.as_ref().err());
        let has_answered = matches!(owner, Ok(_) | Err(BucketError::Missing(_)));
        let outcome = match owner {
            Ok(owner) if owner.get(..ORIGIN_DIGITS) == self.group.as_bytes().get(..ORIGIN_DIGITS) => Ok(()),
            Ok(owner) => Err(BucketError::Refused(format!(
                "{place} is the archive of another broker group, {}: choose another --archive. If that \
                 group is lost, restore its backup. Keep the folder: only it has that group's old messages",
                owner.trim_ascii().escape_ascii()
            ))),
            Err(BucketError::Missing(_)) if needs_owner => Err(BucketError::Refused(format!(
                "{place} is not this group's archive, because it lacks the file `owner`: all members must \
                 reach the same --archive. If the file or archive is lost, run `raftmq archive take-over`"
            ))),
            Err(BucketError::Missing(_)) if may_claim => {
                let content = stream::iter([Bytes::from(format!("{}\n", self.group))]).boxed();
                within(bucket, SMALL_REQUEST_TIME_MAX, bucket.write(&key, content)).await
            }
            Err(BucketError::Missing(_)) => Ok(()),
            Err(error) => Err(error),
        };
        if has_answered {
            self.cache.set_wrong_place(outcome.as_ref().err().map(BucketError::to_string));
        }
        outcome
    }

    /// Checks that the store takes writes from the member on `node`.
    pub async fn check_writes(&self, node: u64) -> Result<(), BucketError> {
        let name = format!("node-{node}");
        within(&**self.bucket, PROBE_TIME_MAX, Box::pin(try_writes(&**self.bucket, &self.name, &name))).await
    }

    /// Checks with one request that the store has a listed object in its full length. The request reads the
    /// object's directory and its footer, but no message. An object that has left the list meanwhile passes.
    pub async fn verify(&self, object: &Object, limit: Duration) -> Result<(), VerifyError> {
        let bucket = &**self.bucket;
        let key = self.catalog.objects().key(object.id);
        let is_intact =
            match within(bucket, limit, bucket.read(&key, object.directory.at..object.bytes())).await {
                Ok(tail) => object.directory.is_tail_of_object(&tail),
                Err(BucketError::Missing(_)) => false,
                Err(error) => return Err(error.into()),
            };
        if is_intact || !self.catalog.objects().has(object.id) {
            return Ok(());
        }
        self.check_owner(false).await?;
        Err(VerifyError::Lost { id: object.id, url: format!("{}/{key}", bucket.name()) })
    }

    /// Uploads the parts that `build` sends, and checks that the store returns the object's directory.
    pub async fn upload<E: From<BucketError>, F: Future<Output = Result<Object, E>>>(
        &self,
        id: ObjectId,
        build: impl FnOnce(PartSender) -> F,
    ) -> Result<Object, E> {
        let bucket = &**self.bucket;
        let key = self.catalog.objects().key(id);
        let (sender, mut parts) = mpsc::channel(1);
        let parts = stream::poll_fn(move |context| parts.poll_recv(context)).boxed();
        let mut built = None;
        let building = async {
            built = Some(build(PartSender { parts: sender, bucket: self.bucket.clone() }).await?);
            sleep(LARGE_REQUEST_TIME_MAX).await;
            Err::<(), E>(timed_out(bucket, LARGE_REQUEST_TIME_MAX).into())
        };
        tokio::select! {
            biased;
            written = bucket.write(&key, parts) => written?,
            failed = building => failed?,
        }
        let differs = || {
            BucketError::Refused(format!(
                "{}/{key} differs from what was written: check the archive's storage",
                bucket.name()
            ))
        };
        let object = built.ok_or_else(differs)?;
        let stored =
            within(bucket, LARGE_REQUEST_TIME_MAX, bucket.read(&key, object.directory.range())).await?;
        object.directory.unpack(&stored).map_err(|_| differs())?;
        Ok(object)
    }

    /// Deletes an object if it is garbage, and no predecessor may need it. Nothing else deletes a file.
    pub async fn delete(&self, id: ObjectId) -> Result<(), BucketError> {
        let list = self.catalog.objects();
        let is_careless = Mutation::DeleteRepeatedObject.is_on() || Mutation::DeleteUnconfirmedObject.is_on();
        if !list.may_delete(&self.group, list.writer_of(id)) || !self.catalog.is_garbage(id) && !is_careless {
            return Ok(());
        }
        let key = list.key(id);
        drop(list);
        within(&**self.bucket, LARGE_REQUEST_TIME_MAX, self.bucket.delete(&key)).await
    }

    /// Lists the garbage that failed uploads and interrupted deletions have left. The objects that a
    /// predecessor has written after this group's backup are none, as they may be the only copy.
    /// The listing also reports objects that are missing.
    pub async fn find_garbage(&self) -> Result<Vec<ObjectId>, BucketError> {
        self.check_owner(false).await?;
        let list = self.catalog.objects();
        let mut stored = BTreeSet::new();
        for (writer, _) in &list.writers {
            let folder = format!("{}/{writer}", self.name);
            let names = within(&**self.bucket, LARGE_REQUEST_TIME_MAX, self.bucket.list(&folder)).await?;
            stored.extend(
                names
                    .iter()
                    .filter_map(|name| ObjectId::parse(name))
                    .filter(|id| list.writer_of(*id) == writer),
            );
        }
        let missing: Vec<_> = list.all().filter(|object| !stored.contains(&object.id)).copied().collect();
        missing.iter().for_each(|object| self.confirmations.record_missing(object.id));
        self.cache.set_missing(missing);
        stored.retain(|id| list.may_delete(&self.group, list.writer_of(*id)) && self.catalog.is_garbage(*id));
        Ok(stored.into_iter().collect())
    }
}
