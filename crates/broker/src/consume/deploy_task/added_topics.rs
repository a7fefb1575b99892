//! Gives a consumer group its offsets in the topics to which only some of its consumers subscribe.
//!
//! Clients give queues of such a topic to the other consumers too, which never read them. A consumer that starts at the end and
//! takes these queues over later would skip what has arrived during the deployment. Any other consumer chooses its own start.

use super::parts::DeployTaskParts;
use crate::clients::{Audience, Connection};
use crate::error::Error;
use crate::leader::Leadership;
use crate::queue::queues::QueueLookup;
use crate::queue::starts::{Newcomer, Start};

/// The deploy task notices a new topic within this time.
const NOTICE_MS_MAX: i64 = 2000;

pub(super) async fn begin_added_topics<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &Leadership,
    group: &str,
    audience: &Audience,
) -> Result<(), Error> {
    let since_ms = parts.replica.group().clock().now_ms() - NOTICE_MS_MAX;
    let memory_bytes = parts.memory_bytes;
    for topic in parts.topics_of(group) {
        let is_added = audience.variants.iter().any(|variant| variant.get(&topic.name).is_none());
        if is_added && parts.clients.starts_at_queue_end(group, &topic.name) {
            let reader = group.to_owned();
            let name = topic.name.clone();
            let start = move |queues: &QueueLookup, queue_id: u32| {
                let newcomer =
                    Newcomer { group: &reader, topic: &name, subscribed_ms: Some(since_ms), memory_bytes };
                queues.start_of(newcomer, queue_id).ok().flatten().map_or(0, Start::offset)
            };
            parts.begin_queues(leadership, group, &topic, start).await?;
        }
    }
    Ok(())
}
