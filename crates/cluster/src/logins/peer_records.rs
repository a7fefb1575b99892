//! [`PeerUserRecords`]: the records about users that a node has heard of, although its member may not have them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use raftmq_access::{AclKey, Directory};
use raftmq_broker::state::{Record, RecordSet};

use crate::brokers::Brokers;
use crate::call::{Cursor, RecordQuery};
use crate::cluster_groups::ClusterGroups;
use crate::reconciler::exchange::{Page, Peers, concerns_logins};
use crate::records::{View, roster};

/// Returns true if a member that was away needs a confirmation of its users.
pub fn needs_confirmation(brokers: &Brokers) -> bool {
    ClusterGroups::of(&brokers.node).can_outlive_first_group()
}

pub fn is_first_group(brokers: &Brokers, broker: &str) -> bool {
    ClusterGroups::of(&brokers.node).first_group == broker
}

/// Says who has answered one round of questions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Hearing {
    /// The leader of the first broker group can confirm the users of all. So can a member that has got such a confirmation
    /// since it was last away, for its own broker group and, if it leads another one, for the first broker group.
    pub is_confirmed: bool,
    pub has_all_leaders: bool,
    pub has_any_member: bool,
    /// True if a broker group on which the member relies was restored, and a silent one may know of later revocations.
    pub is_restore_unconfirmed: bool,
}

#[derive(Default)]
pub struct PeerUserRecords {
    set: RecordSet,
    cursors: BTreeMap<String, Cursor>,
    /// True if the cluster may have lost some of these records in a restore.
    may_be_lost: bool,
}

impl PeerUserRecords {
    pub fn remembering(records: Vec<Record>) -> Self {
        let mut peer_records = Self { may_be_lost: !records.is_empty(), ..Self::default() };
        for record in records {
            peer_records.set.merge(record.into());
        }
        peer_records
    }

    pub fn records(&self) -> &RecordSet {
        &self.set
    }

    /// Returns all records if they contradict one of these lists of users for `broker`, and otherwise none.
    pub fn contradicting(&self, broker: &str, lists: &[Arc<Directory>], key: &AclKey) -> Vec<Record> {
        let view = View::new(&self.set, broker);
        let is_needed = lists.iter().any(|users| view.confirmed(users, key) != **users);
        self.set.after(0).take_while(|_| is_needed).map(|(_, record)| Record::clone(record)).collect()
    }

    /// Returns true if the cluster is known to use records instead of the journal.
    pub fn is_upgraded(&self, brokers: &Brokers) -> bool {
        let first_group = ClusterGroups::of(&brokers.node).first_group;
        let is_upgraded = |set: &RecordSet| roster::is_upgraded(set, &first_group);
        is_upgraded(&self.set) || brokers.all_running().iter().any(|own| own.records(is_upgraded))
    }

    /// Asks all broker groups for their records, on behalf of this node's member of `broker`.
    pub async fn hear(&mut self, brokers: &Brokers, broker: &str) -> Hearing {
        let peers = Peers::listed_in(brokers, brokers.latest_directory().await);
        let mut hearing = self.hear_all(&peers, broker).await;
        if self.may_be_lost && hearing.has_all_leaders {
            let mut fresh = Self::default();
            if fresh.hear_all(&peers, broker).await.has_all_leaders {
                *self = fresh;
            }
        }
        if !hearing.is_confirmed && broker != peers.cluster_groups.first_group && needs_confirmation(brokers)
        {
            let pages = peers.fetch_from_members(broker, self.query(broker, 0)).await;
            hearing.is_confirmed = pages.iter().any(|page| page.confirms_users && !page.has_more);
            pages.into_iter().for_each(|page| self.absorb(broker, page));
        }
        hearing
    }

    async fn hear_all(&mut self, peers: &Peers<'_>, broker: &str) -> Hearing {
        // A broker group that has the same records as the member's own table need not send any.
        let own = peers.brokers.running(broker).filter(|_| self.cursors.is_empty());
        let digest = own.map_or(0, |own| own.records(|set| self.copy(set)));
        let mut asked: Vec<_> = peers.listed().collect();
        let mut leaders = BTreeMap::new();
        let mut has_any_member = false;
        while !asked.is_empty() {
            let answers =
                join_all(asked.iter().map(|name| peers.fetch(name, self.query(name, digest)))).await;
            for (name, pages) in std::mem::take(&mut asked).into_iter().zip(answers) {
                let Some(page) = pages.into_iter().max_by_key(|page| (page.next.number, page.is_of_leader))
                else {
                    continue;
                };
                has_any_member = true;
                if page.has_more {
                    asked.push(name);
                } else if page.is_of_leader {
                    leaders.insert(name, page.confirms_users);
                }
                self.absorb(name, page);
            }
        }
        let first_group = peers.cluster_groups.first_group.as_str();
        let confirms_first_group = |(name, has_confirmed_users): (&&str, &bool)| {
            *has_confirmed_users && peers.cluster_groups.contains(name)
        };
        // A backup knows no broker group that was added after it, so the first member has to wait for their registrations.
        let is_restored =
            peers.brokers.all_running().iter().any(|own| own.restored_ms().is_some() && !own.is_copy());
        let knows_all = !is_restored || leaders.values().any(|has_confirmed_users| *has_confirmed_users);
        let is_unconfirmed = |name: &str| {
            self.restored_ms(peers, name).is_some_and(|since| {
                // Until some leader answers, the records may come from a log that is only partly applied.
                leaders.is_empty()
                    || peers
                        .unmerged(&self.set, name, since)
                        .iter()
                        .any(|peer| !leaders.contains_key(peer.as_str()))
            })
        };
        Hearing {
            has_any_member,
            is_restore_unconfirmed: is_unconfirmed(first_group)
                || is_unconfirmed(broker) && !leaders.contains_key(first_group)
                || leaders.keys().any(|name| !peers.cluster_groups.contains(name) && is_unconfirmed(name)),
            is_confirmed: leaders.contains_key(first_group)
                || broker == first_group && leaders.iter().any(confirms_first_group),
            has_all_leaders: knows_all
                && peers.expected(&self.set).iter().all(|name| leaders.contains_key(name.as_str())),
        }
    }

    fn restored_ms(&self, peers: &Peers<'_>, broker: &str) -> Option<u64> {
        let heard = self.cursors.get(broker).and_then(|cursor| cursor.group_id.parse().ok());
        let group_id = heard.or_else(|| peers.brokers.running(broker)?.group_id())?;
        group_id.forced_ms().map(i64::cast_unsigned)
    }

    fn copy(&mut self, table: &RecordSet) -> u64 {
        for (_, record) in table.after(0).filter(|(_, record)| concerns_logins(record)) {
            self.set.merge(record.clone());
        }
        table.digest()
    }

    fn query(&self, broker: &str, digest: u64) -> RecordQuery {
        let after = self.cursors.get(broker).cloned().unwrap_or_default();
        RecordQuery { after, digest, is_for_logins: true, needs_leader: false }
    }

    fn absorb(&mut self, broker: &str, page: Page) {
        for record in page.records {
            self.set.merge(record.into());
        }
        self.may_be_lost |= self.cursors.get(broker).is_some_and(|old| old.group_id != page.next.group_id);
        self.cursors.insert(broker.to_owned(), page.next);
    }
}
