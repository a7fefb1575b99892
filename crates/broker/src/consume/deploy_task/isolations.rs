//! Removes the [isolations](crate::state::Isolation) of deleted lanes and of replaced expressions, once their messages have expired.

use super::parts::DeployTaskParts;
use crate::clients::Connection;
use crate::consume::owed::is_reached;
use crate::error::Error;
use crate::leader::Leadership;
use crate::metadata::remove_isolation;
use crate::replica::Replica;

#[derive(Default)]
pub(super) struct IsolationKeeper {
    /// The topic whose archived messages have kept the oldest isolation at the last look. It usually still does.
    obstacle: Option<String>,
}

impl IsolationKeeper {
    /// Removes the isolation that has ended first, unless any topic has messages from before that end.
    pub(super) async fn remove_oldest<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        leadership: &Leadership,
    ) -> Result<(), Error> {
        let all = parts.replica.state().isolations.all();
        let ended = all.iter().filter_map(|isolation| Some((isolation.end?.physical_offset, isolation)));
        let oldest = ended.min_by_key(|(end, _)| *end);
        let Some((end, isolation)) = oldest.filter(|(end, _)| *end <= parts.replica.store().expired_end())
        else {
            return Ok(());
        };
        let obstacle = self.obstacle.take();
        let find_obstacle = move |replica: &Replica| -> Result<Option<String>, Error> {
            let topics = std::iter::once_with(|| replica.state().topics.all()).flatten();
            for topic in obstacle.into_iter().chain(topics.map(|topic| topic.name.clone())) {
                if !is_reached(replica, None, &topic, end)? {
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
