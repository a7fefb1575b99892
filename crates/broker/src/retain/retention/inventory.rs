//! [`Inventory`]: the inputs of one scan, from which the other modules find what is stored and who claims it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::topic::{dlq_topic, group_of_retry_topic, retry_topic};

use super::full_disks::FullDisk;
use crate::consume::owed::{self, Backlog};
use crate::produce::transactions::OpenTransactions;
use crate::queue::retry_queues::GroupTopic;
use crate::replica::Replica;
use crate::retain::claims::{Claim, Rules};
use crate::state::Topic;

/// The backlogs in one topic, by consumer group.
pub(super) type Backlogs = BTreeMap<String, Vec<Backlog>>;

/// A look at the stored messages under some rules. It changes nothing, and may block on the disk.
#[derive(Clone)]
pub(super) struct Inventory {
    pub(super) replica: Arc<Replica>,
    pub(super) rules: Rules,
    pub(super) transactions: OpenTransactions,
    /// The size of all pending messages.
    pub(super) pending_bytes: u64,
    /// True if a disk is so full that the oldest segment leaves it, if that is archived.
    pub(super) needs_space: bool,
    /// A disk so full that the oldest segment expires, whatever its age.
    pub(super) forced_by: Option<FullDisk>,
    /// In a preview, this topic stands for the one of its name.
    pub(super) proposed_topic: Option<Topic>,
}

impl Inventory {
    /// Returns the retention time that a topic has of its own.
    pub(super) fn own_time(&self, topic: &str) -> Option<Duration> {
        match self.proposed_topic.as_ref().filter(|proposed| proposed.name == topic) {
            Some(proposed) => proposed.retention(),
            None => self.replica.state().topics.get(topic)?.retention(),
        }
    }

    /// Returns the claims on a topic's messages that follow from settings alone.
    pub(super) fn standing_claims(&self, topic: &str) -> Vec<Claim> {
        let group = group_of_retry_topic(topic).filter(|_| self.rules.has_archive);
        let marks = group.and_then(|group| self.own_time(&dlq_topic(group))).map(Claim::ResendMarks);
        [Claim::of_topic(self.own_time(topic))].into_iter().chain(marks).collect()
    }

    /// Returns the longest own time of the topics whose retries a consumer group gets from the queue `name`.
    /// Only an archive lets retries stay for that time.
    pub(super) fn retry_time(&self, group: &str, name: &str) -> Option<Duration> {
        match GroupTopic::of_queue(group, name) {
            _ if !self.rules.has_archive => None,
            Some(pair) => self.own_time(pair.topic),
            None if name == retry_topic(group) => {
                owed::topics_of(&self.replica, group).iter().filter_map(|topic| self.own_time(topic)).max()
            }
            None => None,
        }
    }

    /// Returns the [claimed](owed::for_each_claim) backlogs in each of these topics.
    pub(super) fn backlogs_in<'a>(
        &self,
        topics: impl Iterator<Item = &'a str>,
    ) -> BTreeMap<&'a str, Backlogs> {
        let mut found: BTreeMap<_, _> = topics.map(|topic| (topic, Backlogs::new())).collect();
        if !found.is_empty() {
            owed::for_each_claim(&self.replica, |group, topic, backlogs| {
                if let Some(of_topic) = found.get_mut(topic) {
                    of_topic.insert(group.to_owned(), backlogs);
                }
            });
        }
        found
    }
}
