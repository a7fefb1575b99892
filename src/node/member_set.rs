//! The members that a node has now. The layout of the cluster can add and remove them while the node runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::node::logins;
use crate::node::member::Member;

pub(crate) struct MemberSet(Mutex<Content>);

struct Content {
    first: Arc<Member>,
    placed: Arc<[Arc<Member>]>,
    /// The task that keeps each member's logins current, by broker name. Dropping a set ends its task.
    logins: BTreeMap<String, JoinSet<()>>,
}

impl MemberSet {
    /// `first` is the node's member of its first broker group, which may be [idle](Member::idle).
    pub(crate) fn new(first: Arc<Member>) -> Self {
        let content = Content { first: first.clone(), placed: Arc::default(), logins: BTreeMap::new() };
        let members = Self(Mutex::new(content));
        members.put(first);
        members
    }

    /// Returns the member of the node's first broker group, whose users may log in at the node. It is idle if the node
    /// has no replica of that broker group.
    pub(crate) fn first(&self) -> Arc<Member> {
        self.0.lock().first.clone()
    }

    /// Returns the members that are not idle. The same list is returned until it changes.
    pub(crate) fn placed(&self) -> Arc<[Arc<Member>]> {
        self.0.lock().placed.clone()
    }

    pub(crate) fn get(&self, broker_name: &str) -> Option<Arc<Member>> {
        self.placed().iter().find(|member| member.name() == broker_name).cloned()
    }

    /// Adds a member, or replaces the one of its broker group. Only the first broker group keeps an idle member.
    pub(crate) fn put(&self, member: Arc<Member>) {
        let mut content = self.0.lock();
        let name = member.name();
        let is_first = name == content.first.name();
        let mut placed: Vec<_> =
            content.placed.iter().filter(|other| other.name() != name).cloned().collect();
        if member.is_idle() {
            member.process().user_lookup().forget_local_group(name);
        } else {
            member.process().user_lookup().expect_local_group(name);
            placed.insert(if is_first { 0 } else { placed.len() }, member.clone());
        }
        content.placed = placed.into();
        content.logins.remove(name);
        if is_first || !member.is_idle() {
            content.logins.entry(name.to_owned()).or_default().spawn(logins::keep_current(member.clone()));
        }
        if is_first {
            content.first = member;
        }
    }

    /// Ends the tasks of this set, which hold its members.
    pub(crate) async fn end_tasks(&self) {
        let logins = std::mem::take(&mut self.0.lock().logins);
        for mut task in logins.into_values() {
            task.shutdown().await;
        }
    }
}
