//! Moves the topics of running brokers to another broker, while clients go on. Either side may be RocketMQ or RaftMQ.
//!
//! No message is copied. Producers are sent to the new broker, and consumers read both until the old one is empty. Undoing a
//! migration is the same procedure in the other direction.
//!
//! | module | content |
//! |---|---|
//! | `plan` | chooses the brokers, and says what will be done |
//! | `prepare` | creates groups, read-only topics and offsets on the new broker |
//! | `users` | copies users and their permissions |
//! | `order` | keeps orderly consumers from the new queues until they have read the old ones |
//! | `switch` | sends a topic's producers to the new queues |
//! | `status` | counts what the old brokers still have |
//! | `record` | the file that remembers a migration |
//! | `cluster`, `brokers` | requests to name servers and brokers |
//!
//! *Invariant*: every step can be repeated, so a command that was interrupted is simply run again.

mod brokers;
mod cluster;
mod migration;
mod order;
mod plan;
mod prepare;
mod record;
mod status;
mod switch;
mod users;

use anyhow::{bail, ensure};

use crate::brokers::{READ, WRITE};
use crate::migration::listed;
pub use crate::migration::{Migration, Options};

impl Migration<'_> {
    /// Prints what [`start`](Self::start) would do. Changes nothing.
    ///
    /// # Errors
    /// The brokers are not clear, or one does not answer. All other methods fail in these cases too.
    pub async fn plan(&mut self) -> anyhow::Result<()> {
        if self.record.is_undone && !self.record.is_finished {
            bail!(
                "this migration is undone: complete that with `raftmq migrate undo` and `finish` before you start another"
            );
        }
        self.choose_brokers().await?;
        self.survey().await?;
        self.add_topics().await?;
        self.print_plan().await
    }

    /// Moves the topics that [`plan`](Self::plan) has found, and returns when no consumer is held back any more.
    pub async fn start(&mut self) -> anyhow::Result<()> {
        self.save()?;
        self.copy_users().await?;
        self.move_topics().await
    }

    /// Prints what the old brokers still have, and what [`finish`](Self::finish) waits for.
    pub async fn status(&mut self) -> anyhow::Result<()> {
        self.ensure_is_running()?;
        let count = self.print_obstacles().await?;
        self.say(if count == 0 {
            "nothing is left: `raftmq migrate finish` ends the migration"
        } else {
            "the migration is not done yet"
        })
    }

    /// Returns what [`undo`](Self::undo) will do.
    pub fn describe_undo(&self) -> anyhow::Result<String> {
        self.ensure_is_running()?;
        let (old, new) = if self.record.is_undone {
            (&self.record.to, &self.record.from)
        } else {
            (&self.record.from, &self.record.to)
        };
        Ok(format!(
            "Producers return to {}, and consumers read what {} has stored.",
            listed(old),
            listed(new)
        ))
    }

    /// Sends producers back to the old brokers.
    pub async fn undo(&mut self) -> anyhow::Result<()> {
        self.ensure_is_running()?;
        if !self.record.is_undone {
            if self.options.ignores_order {
                self.reopen_old_topics().await?;
            }
            self.survey().await?;
            self.release_for_undo().await?;
            self.record.turn_around();
            self.save()?;
        }
        self.survey().await?;
        self.move_topics().await
    }

    /// Checks that the old brokers have nothing left, unless `is_forced`, and returns what [`finish`](Self::finish) will do.
    pub async fn describe_finish(&mut self, is_forced: bool) -> anyhow::Result<String> {
        self.ensure_is_running()?;
        let count = self.print_obstacles().await?;
        ensure!(count == 0 || is_forced, "the migration is not done yet; --force gives up what is listed");
        Ok(match self.record.is_undone {
            true => "The record of the migration is closed.".to_owned(),
            false => format!(
                "{} will refuse sends, and the migration cannot be undone afterwards.",
                listed(&self.record.from)
            ),
        })
    }

    /// Ends the migration.
    pub async fn finish(&mut self) -> anyhow::Result<()> {
        self.release_all().await?;
        self.restore_name_servers().await?;
        // A broker that the migration has turned away from may have other work.
        if !self.record.is_undone {
            for broker in &self.record.from {
                if self.cluster.settings(broker).await?.contains_key("brokerPermission") {
                    self.cluster.set_broker_permission(broker, READ).await?;
                }
            }
        }
        self.record.is_finished = true;
        self.save()?;
        let from = listed(&self.record.from);
        self.say(match self.record.is_undone {
            true => format!("the migration is undone; its topics on {from} are read-only and can be deleted"),
            false => format!("the migration is finished; {from} can be stopped"),
        })
    }

    async fn move_topics(&mut self) -> anyhow::Result<()> {
        let topics = self.topics_to_switch();
        if !topics.is_empty() {
            // This comes first, as RocketMQ 4.9 otherwise registers `brokerPermission` in place of each topic's permission.
            for broker in &self.record.to {
                if self.refuses_sends(broker).await? {
                    self.cluster.set_broker_permission(broker, READ | WRITE).await?;
                }
            }
            self.prepare(&topics).await?;
            self.switch(&topics).await?;
        }
        self.restore_name_servers().await?;
        self.release_when_drained().await?;
        self.say(format!(
            "producers send to {}; `raftmq migrate status` shows what {} still has",
            listed(&self.record.to),
            listed(&self.record.from)
        ))
    }
}
