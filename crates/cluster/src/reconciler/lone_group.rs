//! A broker group that knows no other looks for a cluster at its name servers before it serves, because that cluster may have lanes.

use std::collections::BTreeSet;
use std::time::Duration;

use raftmq_api::Problem;

use super::exchange::Peers;
use crate::brokers::Brokers;
use crate::member::Member;
use crate::records::{roster, unavailable};

/// Broker groups that start together have registered at their name servers after this time.
const REGISTRATION_TIME: Duration = Duration::from_secs(3);

pub(super) struct LoneGroup<'a> {
    pub(super) brokers: &'a Brokers,
    pub(super) member: &'a Member,
}

impl LoneGroup<'_> {
    /// Returns true if the name servers list a broker with which this broker group could exchange records.
    pub(super) async fn finds_others(&self) -> bool {
        let peers = Peers::listed_in(self.brokers, self.brokers.latest_directory().await);
        let has_others = peers.listed().any(|name| name != self.member.name());
        has_others && self.stores_records().await
    }

    /// Returns true if this node has just started with a new name server, at which another cluster may be about to register.
    pub(super) async fn expects_others(&self) -> bool {
        let new = self.new_name_servers();
        self.brokers.started.elapsed() < REGISTRATION_TIME
            && !new.is_empty()
            && !self.member.foreign_name_servers().await.is_disjoint(&new)
            && self.stores_records().await
    }

    /// Notes the name servers once the wait for others is over, so that later starts do not repeat it.
    pub(super) async fn note_name_servers(&self) -> Result<(), Problem> {
        if self.new_name_servers().is_empty() || self.expects_others().await {
            return Ok(());
        }
        let recorder = self.member.recorder();
        let version = recorder.next_version().max(self.restored_ms());
        let record = roster::alone_at(recorder.broker, version, &self.brokers.node.name_servers());
        recorder.note(vec![record]).await.map_err(unavailable)
    }

    /// Returns the name servers at which this broker group has not been alone yet, or not since its restore.
    fn new_name_servers(&self) -> BTreeSet<String> {
        let since = self.restored_ms();
        let known = self.member.records(|set| roster::name_servers_since(set, self.member.name(), since));
        self.brokers.node.name_servers().into_iter().filter(|address| !known.contains(address)).collect()
    }

    fn restored_ms(&self) -> u64 {
        self.member.restored_ms().map_or(0, i64::cast_unsigned)
    }

    async fn stores_records(&self) -> bool {
        self.member.replica().group().wait_for_first_feature_level().await;
        self.member.recorder().is_enabled()
    }
}
