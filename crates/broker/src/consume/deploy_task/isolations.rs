//! Removes the [isolations](crate::state::Isolation) of deleted lanes and of replaced expressions, once their messages have expired.

use raftmq_message::topic::is_system_topic;
use raftmq_store::{Boundary, StoreError};

use super::parts::DeployTaskParts;
use crate::clients::Connection;
use crate::error::Error;
use crate::leader::Leadership;
use crate::metadata::{put_isolation, remove_isolation};
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::state::Named;

#[derive(Default)]
pub(super) struct IsolationKeeper {
    /// The topic whose messages have kept the oldest isolation at the last look. It usually still does.
    obstacle: Option<String>,
}

impl IsolationKeeper {
    /// Finds out until when the messages of an ended isolation can become visible, or else removes the oldest one if no topic has
    /// messages from before that time.
    pub(super) async fn advance<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        leadership: &mut Leadership,
    ) -> Result<(), Error> {
        let state = parts.replica.state();
        let all = state.isolations.all();
        let ended = all.iter().filter_map(|isolation| Some((isolation.end?, isolation)));
        let Some((end, isolation)) = ended.min_by_key(|(end, _)| end.visible_ms) else { return Ok(()) };
        let Some(visible_ms) = end.visible_ms else {
            let timers = parts.timers.clone();
            let last_due_ms = parts.replica.read(move |_: &Replica| timers.last_due_ms()).await??;
            // Meanwhile, an operator may have lifted the isolation, or a deletion may have moved its end.
            let lock = leadership.lock_copies().await;
            if state.isolations.get(isolation.name()).is_some_and(|present| present.end == Some(end)) {
                let end = end.with_last_due(last_due_ms.unwrap_or(i64::MIN));
                put_isolation(state, &lock, isolation.until(end)).await?;
            }
            return Ok(());
        };
        if parts.replica.group().clock().now_ms() < visible_ms {
            return Ok(());
        }
        let obstacle = self.obstacle.take();
        let find_obstacle = move |replica: &Replica| -> Result<Option<String>, StoreError> {
            let topics = std::iter::once_with(|| replica.state().topics.all()).flatten();
            let topics = topics.filter(|topic| !is_system_topic(&topic.name));
            for topic in obstacle.into_iter().chain(topics.map(|topic| topic.name.clone())) {
                if has_messages_before(replica, &topic, visible_ms)? {
                    return Ok(Some(topic));
                }
            }
            Ok(None)
        };
        self.obstacle = parts.replica.read(find_obstacle).await??;
        if self.obstacle.is_none() {
            remove_isolation(leadership, isolation).await?;
        }
        Ok(())
    }
}

/// May block on the disk.
fn has_messages_before(replica: &Replica, topic: &str, time_ms: i64) -> Result<bool, StoreError> {
    for queue_id in 0..replica.state().topics.get(topic).map_or(0, |topic| topic.queues()) {
        let queue = QueueReader::new(replica, topic, queue_id);
        if queue.unexpired().start < queue.offset_at_time(time_ms, Boundary::Lower)? {
            return Ok(true);
        }
    }
    Ok(false)
}
