//! Looks in the store for the objects of the segments that are still in the log.
//!
//! Every member looks once for each object, and tells the others in its report. The leader looks once more
//! directly before a segment leaves the disks, as that may be days later.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use raftmq_archive::{Folder, Object, ObjectId, VerifyError};

use super::folder::folder_of;
use crate::error::Error;
use crate::replica::Replica;

const READS_AT_ONCE: usize = 8;
/// A round looks for at most this many objects, so a member that lacks them all makes few requests.
const OBJECTS_PER_ROUND_MAX: usize = 32;
const READ_TIME_MAX: Duration = Duration::from_secs(60);
/// The last look delays the expiry of segments, so it waits only this long for a store that hangs.
const LAST_READ_TIME_MAX: Duration = Duration::from_secs(5);

/// The result of looking for some objects.
#[derive(Default)]
pub(super) struct Round {
    pub(super) found: usize,
    /// The objects that the group's folder lacks, or has only in part.
    pub(super) lost: Vec<ObjectId>,
    /// The first reason why an object was not found.
    pub(super) failure: Option<Error>,
}

/// Looks for the oldest objects that this member has not found yet.
pub(super) async fn find_pending(replica: &Replica) -> Round {
    let confirmations = replica.archive().confirmations();
    let mut pending = confirmations.pending(replica.store().expired_end());
    pending.truncate(OBJECTS_PER_ROUND_MAX);
    let mut round = Round::default();
    if pending.is_empty() {
        return round;
    }
    let Ok(folder) = folder_of(replica) else { return round };
    let reads = stream::iter(pending).map(|object| verify(&folder, object, READ_TIME_MAX));
    let mut outcomes = reads.buffered(READS_AT_ONCE);
    while let Some(outcome) = outcomes.next().await {
        let error = match outcome {
            Ok(id) => {
                confirmations.record_found(id);
                round.found += 1;
                continue;
            }
            Err(error) => error,
        };
        round.failure.get_or_insert(Error::Store(error.to_string()));
        let VerifyError::Lost { id, .. } = error else { break };
        round.lost.push(id);
    }
    round
}

/// Looks once more for the confirmed objects of the segments below `end`, which are about to leave the
/// disks. If the store does not answer, the earlier confirmation stands, as the disks need their space most
/// during an outage.
///
/// # Errors
/// An object has gone since its confirmation, or the store refuses this member. The confirmed end has fallen.
pub(crate) async fn recheck_below(replica: &Replica, end: u64) -> Result<(), Error> {
    let end = end.min(replica.confirmed_archive_end());
    let mut objects = replica.archive().confirmations().listed(replica.store().expired_end());
    objects.retain(|object| object.id.start < end);
    recheck(replica, objects).await
}

/// Looks once more for the objects of the first segment that only this member has found. If the others lack
/// them because they were lost since, the leader has to know, as only the leader can upload them again.
pub(super) async fn recheck_unconfirmed(replica: &Replica) -> Result<(), Error> {
    let start = replica.confirmed_archive_end();
    let mut objects = replica.archive().confirmations().listed(start);
    objects.retain(|object| object.id.start == start);
    recheck(replica, objects).await
}

async fn recheck(replica: &Replica, objects: Vec<Object>) -> Result<(), Error> {
    if objects.is_empty() {
        return Ok(());
    }
    let folder = folder_of(replica)?;
    let reads = stream::iter(objects).map(|object| verify(&folder, object, LAST_READ_TIME_MAX));
    let mut outcomes = reads.buffered(READS_AT_ONCE);
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(_) => {}
            Err(error) if error.is_outage() => break,
            Err(error) => {
                replica.archive().confirmations().forget_found();
                return Err(Error::Store(error.to_string()));
            }
        }
    }
    Ok(())
}

async fn verify(folder: &Folder<'_>, object: Object, limit: Duration) -> Result<ObjectId, VerifyError> {
    folder.verify(&object, limit).await.map(|()| object.id)
}
