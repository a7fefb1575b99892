//! Tries the archive of a node that has started.
//!
//! The check runs beside the members, so it delays none. It cannot come before them either: a new or outdated
//! member learns only from its leader whether the group uses an archive.

use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::archive::{Bucket, BucketError};
use raftmq_world::World;
use tokio::time::sleep;

use crate::node::member::Member;
use crate::storage::probe::Probe;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A refusal has to last this long, in which a ready follower also applies the entries that it has lacked.
const CONFIRMATION_PAUSE: Duration = Duration::from_secs(1);

/// Logs what is wrong with the archive. Returns the reason if it refuses a node whose groups use none yet.
pub(crate) async fn refusal(members: &[Arc<Member>], world: &World) -> Option<String> {
    let bucket = &members.first()?.config().archive.as_ref()?.bucket;
    if let Err(error) = probe(members, bucket, world).await {
        tracing::warn!(event = "archive-failing", "{error}");
    }
    wait_until_known_unused(members).await?;
    probe(members, bucket, world).await.err()?;
    sleep(CONFIRMATION_PAUSE).await;
    let Err(BucketError::Refused(reason)) = probe(members, bucket, world).await else { return None };
    wait_until_known_unused(members).await.map(|()| reason)
}

/// Waits until all members are up to date. Returns `None` as soon as one of them uses an archive.
async fn wait_until_known_unused(members: &[Arc<Member>]) -> Option<()> {
    loop {
        let mut ready = 0;
        for running in members.iter().filter_map(|member| member.running().ok()) {
            ready += usize::from(running.group.status().ready);
            if running.server.state().archived.catalog.is_in_use() {
                return None;
            }
        }
        if ready == members.len() {
            return Some(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn probe(members: &[Arc<Member>], bucket: &Arc<dyn Bucket>, world: &World) -> Result<(), BucketError> {
    for member in members {
        let mut probe = Probe { broker_name: member.name().to_owned(), ..Probe::default() };
        if let Ok(running) = member.running() {
            probe.group_id = running.group.status().group_id;
            probe.catalog = running.server.state().archived.catalog.clone();
        }
        probe.run(bucket, world).await?;
    }
    Ok(())
}
