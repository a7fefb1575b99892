//! Finds the folder of a member's broker group in the archive.

use raftmq_archive::Folder;

use crate::error::{Error, NotServing};
use crate::replica::Replica;

pub(super) fn folder_of(replica: &Replica) -> Result<Folder<'_>, Error> {
    let group = replica.group();
    let id = group.status().group_id.ok_or(NotServing::NoLeader)?;
    Ok(replica.archive().folder(&group.config().broker_name, id)?)
}
