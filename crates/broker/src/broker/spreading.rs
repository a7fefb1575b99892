//! Changes the [`Spread`]s of topics.

use std::sync::Arc;

use futures_util::future::try_join_all;
use raftmq_raft::Purpose;

use super::Broker;
use crate::clients::Connection;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::state::{NamedCommand, Spread, Spreads, Stage, perm};

impl<C: Connection> Broker<C> {
    /// Returns true if producers should send to other broker groups, whatever the permissions of the topics are.
    pub fn is_closed_to_producers(&self) -> bool {
        self.settings().permission & perm::WRITE == 0 || self.replica.state().handover.change().is_some()
    }

    /// Replaces the stored spread of a topic, unless it is no longer `old` or the topic is gone.
    ///
    /// # Errors
    /// This member is not the leader.
    pub async fn replace_spread(
        &self,
        topic: &str,
        old: Option<Arc<Spread>>,
        new: Option<Spread>,
    ) -> Result<(), Error> {
        let _turn = self.spread_turn.read().await;
        let state = self.replica.state();
        if old.as_deref() == new.as_ref() || state.spreads.get(topic) != old || !state.topics.has(topic) {
            return Ok(());
        }
        self.change_spreads(new.map_or(NamedCommand::Delete { name: topic.to_owned() }, NamedCommand::Put))
            .await
    }

    /// Stores the old and the new queues of a change whose barriers are prepared.
    ///
    /// # Errors
    /// This member is not the leader, or an upgrade is not finished.
    pub async fn prepare_spreads(&self, spreads: Vec<Spread>) -> Result<(), Error> {
        let _turn = self.spread_turn.write().await;
        let store = |spread: Spread| {
            let former = self.replica.state().spread_of(&spread.topic).map(|old| old.former.clone());
            self.change_spreads(NamedCommand::Put(Spread { former: former.unwrap_or_default(), ..spread }))
        };
        try_join_all(spreads.into_iter().map(store)).await.map(drop)
    }

    /// Drops the next queues of a change that ends before its switch.
    pub(super) async fn cancel_unswitched_spreads(&self, id: u64) -> Result<(), Error> {
        let state = self.replica.state();
        for spread in state.spreads.all() {
            let is_of_change = spread.next.as_ref().is_some_and(|next| next.barrier == id);
            if is_of_change && spread.stage(&state.barriers) == Some(Stage::Prepared) {
                self.change_spreads(NamedCommand::Put(Spread { next: None, ..Spread::clone(&spread) }))
                    .await?;
            }
        }
        Ok(())
    }

    async fn change_spreads(&self, command: NamedCommand<Spread>) -> Result<(), Error> {
        let entry = Entry::command::<Spreads>(Purpose::Consumption, &command)?;
        Leadership::current(&self.replica)?.write(entry).in_time().await.map(drop)
    }
}
