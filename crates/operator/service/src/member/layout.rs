//! One member's part in changes of the cluster's layout.

use std::sync::Arc;

use raftmq_access::Edit;
use raftmq_api::{ListDelayed, ListTopics, ListTransactions, PAGE_ITEMS_MAX, Problem, ProblemKind};
use raftmq_broker::metadata::{Definition, GroupDeletion, perm};
use raftmq_broker::state::{LayoutCommand, LayoutText};
use raftmq_message::kv::KvChange;

use super::local::{LocalMember, problem_of};
use super::users::problem_of_change;
use crate::call::{HomeValue, LayoutAnswer, Remains};
use crate::layout::{Layout, Membership, Subject};

impl LocalMember {
    /// Returns the layout in this member's own table.
    pub(crate) fn layout(&self) -> Result<Option<Layout>, Problem> {
        let Some(stored) = self.state().layout.get() else { return Ok(None) };
        let layout: Layout = serde_json::from_str(&stored.text).map_err(|error| {
            ProblemKind::Failed.with(format!("this release cannot read the layout: {error}"))
        })?;
        let Some(home_id) = self.status().group_id else { return Ok(None) };
        Ok(Some(Layout { revision: stored.revision, ..layout }.for_home(&home_id)))
    }

    pub(super) fn layout_answer(
        &self,
        needs_leader: bool,
        known_kv: Option<u64>,
    ) -> Result<LayoutAnswer, Problem> {
        if needs_leader {
            self.leadership()?;
        }
        let kv = &self.state().kv;
        let version = kv.version();
        let is_new = known_kv.is_some_and(|known| known != version);
        Ok(LayoutAnswer {
            layout: self.layout()?,
            kv: is_new.then(|| (version, kv.config().namespaces().clone())),
        })
    }

    pub(super) fn membership(&self) -> Result<Membership, Problem> {
        self.leadership()?;
        Ok(Membership::of_leader(self.status()))
    }

    /// Returns false if another change has come first.
    pub(super) async fn store_layout(&self, expected: u64, layout: &Layout) -> Result<bool, Problem> {
        self.broker().replica().group().wait_for_first_feature_level().await;
        let text = LayoutText { revision: layout.revision, text: serde_json::json!(layout).to_string() };
        self.broker().store_layout(&LayoutCommand { expected, layout: text }).await.map_err(problem_of)
    }

    pub(crate) fn inheritance(&self) -> Vec<Definition> {
        Definition::all_of(self.state())
    }

    pub(super) async fn inherit(&self, definitions: Vec<Definition>) -> Result<(), Problem> {
        for definition in definitions {
            self.broker().consumer_groups().inherit(definition).await.map_err(problem_of)?;
        }
        Ok(())
    }

    /// Returns this broker group's value, or `None` if a later change has left nothing to copy.
    pub(crate) fn present_value(&self, subject: &Subject) -> Option<HomeValue> {
        let state = self.state();
        Some(match subject {
            Subject::User(_) | Subject::ImportedUsers | Subject::AllUsers => {
                HomeValue::Users { home: self.name().to_owned(), subject: subject.clone() }
            }
            Subject::Setting(name) => {
                HomeValue::Setting(Arc::unwrap_or_clone(state.config_overrides.get(name)?))
            }
            Subject::Group(name) => HomeValue::Group(Box::new(Arc::unwrap_or_clone(state.groups.get(name)?))),
            Subject::DeletedGroup(name) if state.groups.has(name) => return None,
            Subject::DeletedGroup(name) => HomeValue::NoGroup(name.clone()),
        })
    }

    /// Makes a value equal to that of the home. Returns true if it was equal already.
    pub(super) async fn catch_up(&self, value: HomeValue) -> Result<bool, Problem> {
        self.leadership()?;
        let state = self.state();
        let changed = match value {
            HomeValue::Users { home, subject } => {
                let copied = self.server.copy_some_users(&home, |edit| is_about(edit, &subject)).await;
                return copied.map(|edits| edits == 0).map_err(problem_of_change);
            }
            HomeValue::Setting(setting)
                if state.config_overrides.get(&setting.name).as_deref() == Some(&setting) =>
            {
                return Ok(true);
            }
            HomeValue::Group(group) if state.groups.get(&group.name).as_deref() == Some(&group) => {
                return Ok(true);
            }
            HomeValue::NoGroup(name) if !state.groups.has(&name) => return Ok(true),
            HomeValue::Setting(setting) => {
                self.server.change_settings(&[(&setting.name, &setting.value)]).await
            }
            HomeValue::Group(group) => self.broker().consumer_groups().put_group(*group).await,
            HomeValue::NoGroup(name) => {
                self.server.delete_group(GroupDeletion { name: &name, with_offsets: true }).await
            }
        };
        changed.map(|()| false).map_err(problem_of)
    }

    pub(super) async fn change_kv(&self, change: KvChange) -> Result<(), Problem> {
        self.server.change_kv(change).await.map_err(|reason| ProblemKind::Failed.with(reason))
    }

    /// Counts what would be lost with this broker group. May block on disk reads.
    pub(super) fn remains(&self) -> Result<Remains, Problem> {
        self.leadership()?;
        let groups = self.all_group_summaries()?;
        let limit = Some(PAGE_ITEMS_MAX);
        let mut topics = ListTopics { limit, ..Default::default() };
        let mut messages = 0;
        loop {
            let page = self.list_topics(&topics)?;
            messages += page.items.iter().map(|topic| topic.messages).sum::<u64>();
            topics.after = page.after;
            if topics.after.is_none() {
                break;
            }
        }
        let delayed = self.list_delayed(&ListDelayed { limit, ..Default::default() })?;
        let transactions = self.list_transactions(&ListTransactions { limit, ..Default::default() })?;
        Ok(Remains {
            takes_sends: self.server.settings().permission & perm::WRITE != 0,
            lagging_group: groups.iter().find(|group| group.lag > 0).map(|group| group.name.clone()),
            has_transactions: !transactions.items.is_empty() || transactions.after.is_some(),
            has_delayed: !delayed.items.is_empty() || delayed.after.is_some(),
            dead_letters: groups.iter().map(|group| group.dead_letters).sum(),
            messages,
        })
    }
}

/// Returns true if an edit belongs to a missed change of users.
fn is_about(edit: &Edit, subject: &Subject) -> bool {
    match (subject, edit) {
        (Subject::User(name), Edit::PutUser(user)) => user.name == *name,
        (Subject::User(name), Edit::DeleteUser(deleted)) => deleted == name,
        (Subject::ImportedUsers, Edit::PutUser(_) | Edit::SetTrustedAddresses(_))
        | (Subject::AllUsers, _) => true,
        _ => false,
    }
}
