//! Fetches the records of other broker groups. Any member may answer, because its table has only committed records.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::state::{Record, RecordSet, SubjectKind};
use raftmq_raft::GroupId;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use crate::brokers::{Brokers, Directory};
use crate::call::{Call, Cursor, RecordQuery, SignedPage};
use crate::cluster_groups::ClusterGroups;
use crate::member::Member;
use crate::records::encoding::{decode, encode};
use crate::records::roster;

const PATIENCE: Duration = Duration::from_secs(1);
const PAGE_BYTES_MAX: usize = 256 * 1024;

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Page {
    broker: String,
    pub(crate) records: Vec<Record>,
    pub(crate) next: Cursor,
    pub(crate) has_more: bool,
    pub(crate) is_of_leader: bool,
    #[serde(rename = "is_of_witness")]
    pub(crate) confirms_users: bool,
    /// The broker group has applied all its records up to this version.
    pub(crate) applied_version: u64,
}

pub(crate) fn concerns_logins(record: &Record) -> bool {
    !matches!(record.subject.kind, SubjectKind::Setting | SubjectKind::Topic | SubjectKind::Group)
}

/// Answers [`Call::Records`].
pub fn page_of(member: &Member, query: &RecordQuery) -> Result<SignedPage, Problem> {
    let is_of_leader = member.is_leader();
    let group_id = member.status().group_id.filter(|_| is_of_leader || !query.needs_leader);
    let group_id = group_id.ok_or_else(|| ProblemKind::Unavailable.with("there is no leader"))?;
    // A restored broker group numbers its records anew.
    let after = if query.after.group_id == group_id { query.after.number } else { 0 };
    let confirms_users = member.has_confirmed_users();
    let page = member.state().records.read(|stored| {
        let set = &stored.set;
        let mut next =
            Cursor { group_id, number: if query.digest == set.digest() { set.last_number() } else { after } };
        let mut records = Vec::new();
        let mut bytes = 0;
        for (number, record) in set.after(next.number) {
            if bytes >= PAGE_BYTES_MAX {
                break;
            }
            next.number = number;
            if !query.is_for_logins || concerns_logins(record) {
                bytes += record.to_bytes().len();
                records.push(Record::clone(record));
            }
        }
        let pending =
            stored.pending.iter().filter_map(|number| Some(set.get(*number)?.version.saturating_sub(1)));
        Page {
            broker: member.name().to_owned(),
            records,
            has_more: next.number < set.last_number(),
            next,
            is_of_leader,
            confirms_users,
            applied_version: pending.min().unwrap_or(set.highest_version()),
        }
    });
    let content = STANDARD.encode(encode(&page));
    Ok(SignedPage { signature: member.key().map(|key| key.sign_answer(&content)), content })
}

/// The other broker groups, as this node finds them now.
pub(crate) struct Peers<'a> {
    pub(crate) brokers: &'a Brokers,
    pub(crate) directory: Directory,
    pub(crate) cluster_groups: ClusterGroups,
    /// The time at which this node's data was restored as a copy. A copy and its original exchange nothing.
    copied_ms: Option<u64>,
}

impl<'a> Peers<'a> {
    pub(crate) async fn find(brokers: &'a Brokers) -> Self {
        Self::listed_in(brokers, brokers.directory(false).await)
    }

    /// Asks no name server, so it can tell which broker groups there should be, but not reach them.
    pub(crate) fn unlisted(brokers: &'a Brokers) -> Self {
        Self::listed_in(brokers, Directory::default())
    }

    pub(crate) fn listed_in(brokers: &'a Brokers, directory: Directory) -> Self {
        let copies = brokers.all_running().into_iter().filter(Member::is_copy);
        let copied_ms = copies.filter_map(|member| member.restored_ms()).map(i64::cast_unsigned).min();
        Self { brokers, directory, cluster_groups: ClusterGroups::of(&brokers.node), copied_ms }
    }

    /// Returns the broker groups that can be asked, including this node's own.
    pub(crate) fn listed(&self) -> impl Iterator<Item = &str> {
        let names = self.directory.addresses.keys().map(String::as_str);
        names.filter(|name| self.copied_ms.is_none() || self.cluster_groups.contains(name))
    }

    /// Returns true for a broker group that was founded separately from this node's cluster.
    pub(crate) fn is_separate(&self, broker: &str) -> bool {
        !self.cluster_groups.contains(broker)
            && self.brokers.running(broker).is_none()
            && self.brokers.node.layout().is_none_or(|layout| !layout.groups.contains_key(broker))
    }

    /// Returns the broker groups for which a change of the whole cluster is meant.
    pub(crate) fn known(&self, set: &RecordSet) -> BTreeSet<String> {
        let mut names = roster::names(set);
        names.extend(self.listed().chain(self.cluster_groups.all()).map(str::to_owned));
        names.extend(
            self.brokers
                .node
                .layout()
                .iter()
                .flat_map(|layout| layout.live_groups())
                .map(|(name, _)| name.clone()),
        );
        names
    }

    /// Returns the broker groups that should be running, whether or not a name server lists them.
    pub(crate) fn expected(&self, set: &RecordSet) -> BTreeSet<String> {
        let services = roster::services(set, self.copied_ms.unwrap_or(0)).into_iter();
        services
            .filter(|(name, is_in_service)| *is_in_service && !self.brokers.node.is_retired(name))
            .map(|(name, _)| name)
            .collect()
    }

    /// Returns the expected broker groups whose records `broker` has not merged since the time of its restore.
    pub(crate) fn unmerged(&self, set: &RecordSet, broker: &str, restored_ms: u64) -> BTreeSet<String> {
        let mut names = self.expected(set);
        // The backup may be older than the first report of an added broker group.
        let is_new = |name: &String| {
            roster::seeded_generation(set, name).is_some()
                && roster::is_in_service(set, name).is_none()
                && !self.brokers.node.is_retired(name)
        };
        names.extend(roster::names(set).into_iter().filter(|name| self.copied_ms.is_none() && is_new(name)));
        names.retain(|name| name != broker && !roster::has_merged_since(set, broker, name, restored_ms));
        names
    }

    /// Returns the page of a broker group's leader, or else those of all its members that answer.
    pub(crate) async fn fetch(&self, broker: &str, query: RecordQuery) -> Vec<Page> {
        let call = Call::Records(RecordQuery { needs_leader: true, ..query.clone() });
        match timeout(PATIENCE, self.brokers.execute(&self.directory, broker, &call)).await {
            Ok(Ok(answer)) => Vec::from_iter(self.open(broker, answer)),
            // The broker is RocketMQ or an earlier release, or it has another key.
            Ok(Err(problem)) if problem.kind == ProblemKind::Refused => Vec::new(),
            _ => self.fetch_from_members(broker, query).await,
        }
    }

    pub(crate) async fn fetch_from_members(&self, broker: &str, query: RecordQuery) -> Vec<Page> {
        let call = Call::Records(query);
        let others = self.brokers.other_members(&self.directory, broker);
        let mut answers: Vec<_> =
            others.iter().map(|member| self.brokers.query_member(member, &call)).collect();
        if let Some(own) = self.brokers.running(broker) {
            answers.push(Box::pin(async move { Ok(own.execute(call).await) }));
        }
        let answers = join_all(answers.into_iter().map(|answer| timeout(PATIENCE, answer))).await;
        answers
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|answer| self.open(broker, answer.result.ok()?))
            .collect()
    }

    /// Anybody can change a broker that has no access control, so a secured node believes only pages that have its key.
    fn open(&self, broker: &str, answer: Value) -> Option<Page> {
        let SignedPage { content, signature } = serde_json::from_value(answer).ok()?;
        if let Some(access) = &self.brokers.node.access
            && !access.key.are_equal(&access.key.sign_answer(&content), &signature?)
        {
            return None;
        }
        let page: Page = decode(&STANDARD.decode(content).ok()?)?;
        let is_copy = page.next.group_id.parse().is_ok_and(GroupId::is_copy);
        (page.broker == broker && (!is_copy || self.cluster_groups.contains(broker))).then_some(page)
    }
}
