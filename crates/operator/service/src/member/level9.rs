//! One member's part in the cluster's journal. The first broker group makes each change first and records it. The other
//! broker groups follow in the same order.

use std::sync::Arc;
use std::time::Duration;

use raftmq_access::Edit;
use raftmq_api::{Problem, ProblemKind, Request};
use raftmq_broker::metadata::OWN_SETTINGS;
use raftmq_broker::state::{Journal, JournalCommand, JournalEntry, SubjectKind};
use raftmq_cluster::call::{FirstGroupOutcome, JournalStep, Order};
use raftmq_cluster::level9::MissedUsers;
use raftmq_cluster::level9::{ChangedUsers, Content, RecordedChange, entry_for};
use raftmq_cluster::records::{Reach, roster};
use raftmq_front::UserChangeError;
use raftmq_raft::GroupId;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::local::{LocalMember, problem_of};
use super::users::problem_of_change;

/// Changes that are requested at the same time can overtake each other on their way from the first broker group. A change
/// waits for an earlier one as long as the broker group makes some change within this time.
const OVERTAKEN_PATIENCE: Duration = Duration::from_secs(1);

/// Returns true if another attempt may have another result.
fn is_temporary(result: &Result<Value, Problem>) -> bool {
    result
        .as_ref()
        .is_err_and(|problem| matches!(problem.kind, ProblemKind::Unavailable | ProblemKind::OutcomeUnknown))
}

impl LocalMember {
    pub(crate) fn can_follow_journal(&self) -> bool {
        self.broker().replica().group().feature_level() >= Journal::FEATURE_LEVEL
    }

    /// Returns `None` if an unfinished upgrade keeps this broker group from recording its revision.
    pub(super) fn followed_revision(&self) -> Result<Option<u64>, Problem> {
        self.leadership()?;
        Ok(self.can_follow_journal().then(|| self.journal().followed()))
    }

    /// A node that has not heard of the end of the journal must not take it for complete.
    fn check_journal_in_use(&self) -> Result<(), Problem> {
        match self.server.recorder().read(|set| roster::is_upgraded(set, self.name())) {
            true => Err(ProblemKind::Unavailable
                .with("the cluster has finished its upgrade: try again at an upgraded node")),
            false => Ok(()),
        }
    }

    pub(super) fn user_changes_after(
        &self,
        revision: u64,
        needs_leader: bool,
    ) -> Result<MissedUsers, Problem> {
        if needs_leader {
            self.leadership()?;
        }
        self.check_journal_in_use()?;
        let mut missed = MissedUsers { first_group: self.name().to_owned(), ..MissedUsers::default() };
        // A member that does not lead may never have learned that the announced change was confirmed.
        let announced = self
            .journal()
            .announced()
            .filter(|entry| !needs_leader && entry.is_kept && entry.revision > revision);
        for entry in self.journal().kept_after(revision).into_iter().chain(announced.map(Arc::new)) {
            missed.revision = missed.revision.max(entry.revision);
            match RecordedChange::of(&entry)?.content {
                Content::Users(ChangedUsers::One(name)) => drop(missed.names.insert(name)),
                _ => missed.are_all_affected = true,
            }
        }
        Ok(missed)
    }

    /// Returns the changes of users after a revision that this member knows of, if it is up to date.
    pub(super) fn report_missed_users(
        &self,
        revision: u64,
        needs_leader: bool,
    ) -> Result<MissedUsers, Problem> {
        if needs_leader {
            self.leadership()?;
        }
        if self.state().layout.get().is_some() {
            return self.user_changes_after(revision, true);
        }
        let member = self.node.members().into_iter().find(|member| member.broker_name() == self.name());
        let heard = member.and_then(|member| member.known_missed_changes());
        let heard = heard.ok_or_else(|| {
            ProblemKind::Unavailable.with(
                "this node cannot confirm which users exist. Since this node started, no other node has \
                 told it that its own list of users is up to date",
            )
        })?;
        Ok(if heard.concerns(revision) { heard } else { MissedUsers::default() })
    }

    async fn change_journal(&self, command: JournalCommand) -> Result<(), Problem> {
        self.broker().change_journal(&command).await.map_err(problem_of)
    }

    /// Makes a change on the first broker group, and enters it in the journal unless it is invalid.
    pub(super) async fn change_at_first_group(
        &self,
        request: Request,
        brokers: Vec<String>,
    ) -> Result<FirstGroupOutcome, Problem> {
        let _turn = self.lasting.journal_turn.lock().await;
        self.check_journal_in_use()?;
        self.complete_announced_change().await?;
        let entry = entry_for(&request, brokers, &*self.node.settings);
        let entry = entry.ok_or_else(|| {
            ProblemKind::Invalid.with(
                "this kind of operation cannot be recorded in the journal (the list of changes for the \
                 whole cluster)",
            )
        })?;
        let followers = self.layout()?.map(|layout| layout.followers());
        let previous = self.journal().followed();
        let revision = self.now_ms().max(0).cast_unsigned().max(previous + 1);
        self.change_journal(JournalCommand::Announce(JournalEntry { revision, ..entry })).await?;
        let result = Box::pin(self.act(request, Reach::Own)).await;
        let is_entered = match &result {
            Ok(_) => true,
            Err(problem) if problem.kind == ProblemKind::OutcomeUnknown => return Err(problem.clone()),
            // Other broker groups may have the topic or the consumer group.
            Err(problem) => problem.kind == ProblemKind::NotFound,
        };
        let end =
            if is_entered { JournalCommand::Confirm(revision) } else { JournalCommand::Withdraw(revision) };
        // The next leader completes a change that is still announced.
        self.change_journal(end).await.map_err(|problem| ProblemKind::OutcomeUnknown.with(problem))?;
        match result {
            Err(problem) if problem.kind == ProblemKind::Unavailable => Err(problem),
            result => {
                let step = is_entered.then_some(JournalStep { previous, revision });
                Ok(FirstGroupOutcome { result, step, followers })
            }
        }
    }

    /// Completes the change that an earlier leader of the first broker group has announced, if there is one.
    pub(crate) async fn settle_journal(&self) -> Result<(), Problem> {
        let _turn = self.lasting.journal_turn.lock().await;
        self.complete_announced_change().await
    }

    async fn complete_announced_change(&self) -> Result<(), Problem> {
        self.leadership()?;
        let Some(entry) = self.journal().announced() else { return Ok(()) };
        let result = Box::pin(self.make_late_change(self.name(), &entry)).await;
        match &result {
            _ if is_temporary(&result) => result.map(drop),
            Err(problem) if !matches!(problem.kind, ProblemKind::NotFound | ProblemKind::Exists) => {
                self.change_journal(JournalCommand::Withdraw(entry.revision)).await
            }
            _ => self.change_journal(JournalCommand::Confirm(entry.revision)).await,
        }
    }

    async fn wait_for_revision(&self, revision: u64) {
        loop {
            let progress = self.lasting.journal_followed.notified();
            let is_behind = matches!(self.followed_revision(), Ok(Some(followed)) if followed < revision);
            if !is_behind || timeout(OVERTAKEN_PATIENCE, progress).await.is_err() {
                return;
            }
        }
    }

    /// Makes the next change of the first broker group's journal. A change that this broker group refuses for good counts as
    /// made, so that it holds up no later one.
    pub(super) async fn follow(&self, step: JournalStep, order: Order) -> Result<Value, Problem> {
        if matches!(order, Order::Now(_)) {
            self.wait_for_revision(step.previous).await;
        }
        let _turn = self.lasting.journal_turn.lock().await;
        if let Order::Inherited { users_of: Some(first_group) } = &order {
            self.inherit_users(first_group).await?;
        }
        match self.followed_revision()? {
            Some(followed) if followed >= step.revision => return Ok(Value::Null),
            Some(followed) if followed < step.previous => {
                return Err(ProblemKind::Unavailable.with(
                    "the broker group cannot apply this change yet, because it is still making earlier \
                     changes",
                ));
            }
            _ => {}
        }
        let result = match order {
            Order::Now(request) => Box::pin(self.act(*request, Reach::Own)).await,
            Order::Late { first_group, entry } => Box::pin(self.make_late_change(&first_group, &entry)).await,
            Order::Inherited { .. } => Ok(Value::Null),
        };
        if !is_temporary(&result)
            && self.can_follow_journal()
            && let Err(problem) = self.change_journal(JournalCommand::Follow(step.revision)).await
        {
            tracing::debug!(%problem, "a change for the whole cluster could not be recorded as done, so the first broker group \
                 will repeat it");
        }
        self.lasting.journal_followed.notify_waiters();
        result
    }

    async fn inherit_users(&self, first_group: &str) -> Result<(), Problem> {
        match self.server.inherit_users(first_group).await {
            Ok(()) | Err(UserChangeError::NoKey) => Ok(()),
            Err(error) => Err(problem_of_change(error)),
        }
    }

    async fn make_late_change(&self, first_group: &str, entry: &JournalEntry) -> Result<Value, Problem> {
        let RecordedChange { brokers, content } = RecordedChange::of(entry)?;
        match content {
            Content::Users(_) if first_group == self.name() => Ok(Value::Null),
            Content::Users(users) => {
                let copied = self.server.copy_some_users(first_group, |edit| is_about(edit, &users)).await;
                copied.map(|edits| json!(edits)).map_err(problem_of_change)
            }
            Content::Operation(request) => {
                let was_addressed = brokers.iter().any(|broker| broker == self.name());
                let changed_ms = entry.revision.cast_signed();
                let checked = request.clone();
                let still_applies =
                    move |member: &Self| Ok(member.still_applies(&checked, was_addressed, changed_ms));
                if self.on_thread(still_applies).await? {
                    self.act(*request, Reach::Own).await
                } else {
                    Ok(Value::Null)
                }
            }
        }
    }

    /// Returns false for a change that this broker group must not make later. A broker group that was added afterwards gets
    /// no topics, and a late deletion must not destroy what the operator has never seen or has restored on purpose.
    fn still_applies(&self, request: &Request, was_addressed: bool, changed_ms: i64) -> bool {
        let id = self.status().group_id.and_then(|id| id.parse::<GroupId>().ok());
        let is_original =
            was_addressed && id.and_then(GroupId::forced_ms).is_none_or(|forced_ms| forced_ms < changed_ms);
        match request {
            Request::CreateTopic(_) | Request::ChangeTopic(_) => was_addressed,
            Request::DeleteTopic(old) => {
                is_original && !self.is_used_since(&SubjectKind::Topic.named(&old.topic), changed_ms)
            }
            Request::DeleteGroup(old) => {
                is_original && !self.is_used_since(&SubjectKind::Group.named(&old.group), changed_ms)
            }
            Request::ChangeSetting(change) => {
                let converted = self.node.settings.to_rocketmq(&change.key, &change.value);
                is_original || converted.is_ok_and(|(name, _)| !OWN_SETTINGS.contains(&name))
            }
            _ => true,
        }
    }
}

/// Returns true if an edit belongs to a change of users.
fn is_about(edit: &Edit, users: &ChangedUsers) -> bool {
    match (users, edit) {
        (ChangedUsers::One(name), Edit::PutUser(user)) => user.name == *name,
        (ChangedUsers::One(name), Edit::DeleteUser(deleted)) => deleted == name,
        (ChangedUsers::Imported, Edit::PutUser(_) | Edit::SetTrustedAddresses(_))
        | (ChangedUsers::All, _) => true,
        _ => false,
    }
}
