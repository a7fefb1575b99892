//! Moves the topics of running brokers to another broker, while clients go on. Either side may be RocketMQ or RaftMQ.
//!
//! Producers are sent to the new broker, and consumers read both until the old one is empty. Undoing a
//! migration is the same procedure in the other direction.
//!
//! | module | content |
//! |---|---|
//! | `plan` | chooses the brokers, checks their registrations, and says what will be done |
//! | `fit` | finds the names, limits and features that the new broker would refuse |
//! | `retention` | finds the topics whose messages it would keep for a shorter time |
//! | `prepare` | creates groups, read-only topics and offsets on the new broker |
//! | `users` | copies users and their permissions |
//! | `order` | keeps orderly consumers from the new queues until they have read the old ones |
//! | `switch` | sends a topic's producers to the new queues |
//! | `status`, `topic_kind`, `lite_topics` | account for every queue of the old brokers |
//! | `pending`, `popped` | find their half messages, delayed messages and messages in flight |
//! | `findings` | the obstacles to a step, and their waivers |
//! | `carry`, `ledger` | copy delayed messages and dead letters, and remember which |
//! | `record` | the file that remembers a migration |
//! | `cluster`, `brokers`, `queues`, `profile` | requests to name servers and brokers |
//!
//! *Invariant*: every step can be repeated, so a command that was interrupted is simply run again.

mod brokers;
mod carry;
mod cluster;
mod findings;
mod fit;
mod ledger;
mod lite_topics;
mod migration;
mod order;
mod pending;
mod plan;
mod popped;
mod prepare;
mod profile;
mod queues;
mod record;
mod retention;
mod status;
mod switch;
mod topic_kind;
mod users;

use std::time::Duration;

use anyhow::{bail, ensure};
use tokio::time::Instant;

use crate::brokers::{READ, WRITE};
pub use crate::cluster::NoAnswer;
use crate::findings::Findings;
use crate::migration::listed;
pub use crate::migration::{Migration, Options};
use crate::status::Account;

const NOT_DONE: &str =
    "the migration is not done yet; --force finishes it anyway, and gives up everything that is listed";
/// The old brokers are counted again if the operator takes longer than this to confirm.
const ACCOUNT_AGE_MAX: Duration = Duration::from_secs(1);

impl Migration<'_> {
    /// Prints what [`start`](Self::start) would do, and fails if there is a problem. Changes nothing.
    ///
    /// # Errors
    /// The brokers are not clear, or one does not answer. All other methods fail in these cases too.
    pub async fn plan(&mut self) -> anyhow::Result<()> {
        if self.record.is_undone && !self.record.is_finished {
            bail!(
                "cannot start a migration, because the previous migration is only partly undone: first \
                 run `raftmq migrate undo`, and then `raftmq migrate finish`"
            );
        }
        self.choose_brokers().await?;
        self.survey().await?;
        self.add_topics().await?;
        let mut findings = Findings::new(&self.options.waived);
        self.print_plan(&mut findings).await?;
        self.check_fit(&mut findings).await?;
        self.check_registrations(&mut findings).await?;
        self.print(&findings)?;
        ensure!(findings.is_clear(), "nothing was changed, because of the problems above");
        Ok(())
    }

    /// Moves the topics that [`plan`](Self::plan) has found, and returns when no consumer is held back any more.
    pub async fn start(&mut self) -> anyhow::Result<()> {
        for broker in &self.record.from | &self.record.to {
            let id = self.group_id(&broker).await?;
            self.record.group_ids.extend(id.map(|id| (broker, id)));
        }
        self.save()?;
        self.copy_users().await?;
        self.move_topics().await
    }

    /// Prints what the old brokers still have, and what [`finish`](Self::finish) waits for.
    pub async fn status(&mut self) -> anyhow::Result<()> {
        self.ensure_is_running()?;
        let findings = self.account().await?.findings;
        self.print(&findings)?;
        self.say(if findings.is_clear() {
            "nothing is left: `raftmq migrate finish` ends the migration"
        } else {
            "the migration is not done yet"
        })
    }

    /// Returns the facts of [`status`](Self::status) for programs.
    pub async fn status_as_json(&mut self) -> anyhow::Result<serde_json::Value> {
        self.ensure_is_running()?;
        let account = self.account().await?;
        Ok(serde_json::json!({
            "is_done": account.findings.is_clear(),
            "from": account.counts,
            "to": self.record.to,
            "obstacles": account.findings.obstacles,
            "notes": account.findings.notes,
        }))
    }

    /// Returns what [`undo`](Self::undo) will do.
    pub fn describe_undo(&self) -> anyhow::Result<String> {
        self.ensure_is_running()?;
        let (old, new) = if self.record.is_undone {
            (&self.record.to, &self.record.from)
        } else {
            (&self.record.from, &self.record.to)
        };
        let copies = if self.ledger.carried.is_empty() {
            ""
        } else {
            " Messages that were carried over arrive twice."
        };
        Ok(format!(
            "Producers return to {}, and consumers read what {} has stored.{copies}",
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

    /// Ends the migration if the old brokers have nothing left, or if it `is_forced`. `confirm` is told the
    /// effect before anything changes.
    pub async fn finish(
        &mut self,
        is_forced: bool,
        confirm: impl FnOnce(&str) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.ensure_is_running()?;
        let carries = self.options.carries;
        ensure!(
            !(carries && self.record.is_undone),
            "cannot carry messages over, because the migration is undone: leave out --carry"
        );
        let mut account = match self.check_finish(is_forced).await {
            // Orderly consumers have to be released even if an old broker is lost.
            Err(error) if is_forced && !carries && error.is::<NoAnswer>() => {
                confirm(&format!("{error}. The migration ends without a count of what is left."))?;
                return self.close(is_forced).await;
            }
            account => account?,
        };
        let counted_at = Instant::now();
        confirm(&self.describe_finish(&account))?;
        if counted_at.elapsed() > ACCOUNT_AGE_MAX {
            account = self.check_finish(is_forced).await?;
        }
        if carries {
            account = Box::pin(self.carry_all(account, is_forced)).await?;
        }
        if !account.findings.is_clear() && !is_forced {
            self.print(&account.findings)?;
            bail!(NOT_DONE);
        }
        if !account.left_behind.is_empty() {
            self.say(format!("not copied, and lost with the old data: {}", listed(&account.left_behind)))?;
        }
        self.close(is_forced).await?;
        let Some(due_ms) = account.first_duplicate_ms else { return Ok(()) };
        self.say(format!(
            "stop {} for good within {} s: each carried message arrives twice if it becomes due \
                 while its old broker still runs",
            listed(&self.record.from),
            self.seconds_until(due_ms)
        ))
    }

    /// Prints what the old brokers have, and fails unless `finish` may begin.
    async fn check_finish(&mut self, is_forced: bool) -> anyhow::Result<Account> {
        let account = self.account().await?;
        self.print(&account.findings)?;
        if self.options.carries {
            self.check_delays(&account.to_carry).await?;
            ensure!(is_forced || !account.findings.prevents_carrying, NOT_DONE);
        } else {
            ensure!(is_forced || account.findings.is_clear(), NOT_DONE);
        }
        Ok(account)
    }

    fn describe_finish(&self, account: &Account) -> String {
        if self.record.is_undone {
            return "The record of the migration is closed.".to_owned();
        }
        let from = listed(&self.record.from);
        let end =
            format!("{from} will be read-only in all routes, and the migration cannot be undone afterwards.");
        if !self.options.carries {
            return end;
        }
        let messages = account.to_carry.values().flatten();
        let dead = messages.clone().filter(|message| message.due_ms.is_none()).count();
        format!(
            "{} delayed messages and {dead} dead letters will be copied to {}. Those that become due before \
             {from} is stopped arrive twice. {end}",
            messages.count() - dead,
            listed(&self.record.to)
        )
    }

    async fn close(&mut self, is_forced: bool) -> anyhow::Result<()> {
        self.release_all().await?;
        self.restore_name_servers().await?;
        // A broker that the migration has turned away from may have other work.
        if !self.record.is_undone {
            for broker in &self.record.from {
                let settings = match self.cluster.settings(broker).await {
                    Err(error) if is_forced && error.is::<NoAnswer>() => continue,
                    settings => settings?,
                };
                if settings.contains_key("brokerPermission") {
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
