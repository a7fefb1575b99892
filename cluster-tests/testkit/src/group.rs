//! Configurations of group members and stores for tests, and the check that a group has formed.

use std::path::Path;
use std::sync::Arc;

use raftmq_raft::{Endpoint, FlushMode, Group, GroupConfig, Member, Secret};
use raftmq_store::{
    ConsumeQueues, CorruptionPolicy, DEFAULT_UNITS_PER_FILE, Extractor, Identity, OpenFiles, ScrubThrottle,
    StoreOptions, TagsCodeFunction, ViewSet,
};
use raftmq_world::{OsDisk, World};

use crate::address::free_address;

/// Returns the configuration of a member that has its own directory below `dir`. It has short election timeouts, syncs messages
/// before it acknowledges them, and builds ConsumeQueues but no indexes. `members` are the group's initial members.
pub fn group_config(node_id: u64, members: &[Member], dir: &Path) -> GroupConfig {
    let dir = dir.join(node_id.to_string());
    GroupConfig {
        cluster: "C1".into(),
        broker_name: "broker-a".into(),
        node_id,
        views: consume_queues_only(&dir),
        dir,
        members: members.to_vec(),
        bootstrap: true,
        secret: Some(Secret::new(b"the secret of tests").unwrap()),
        name_lookup: None,
        is_preferred: false,
        can_lead: true,
        client: free_address().to_string(),
        admin: free_address(),
        flush: FlushMode::Sync,
        disk_reserve_bytes: Some(0),
        segment_bytes: 1 << 20,
        heartbeat_ms: 50,
        election_timeout_ms: (150, 300),
        finishes_upgrades: false,
    }
}

/// Creates the endpoint at which a member communicates with the others, at the address from the member's configuration.
///
/// # Panics
/// Panics if the member's address is invalid.
pub fn endpoint(config: &GroupConfig, world: World) -> Endpoint {
    let own = config.members.iter().find(|member| member.id == config.node_id);
    Endpoint::new(own.map_or_else(free_address, |own| own.raft.parse().unwrap()), world)
}

/// Returns true if one of `members` leads, all vote and have applied its log, and the leader knows that.
/// A group serves sooner, as it needs only a majority for that.
pub fn has_formed<'a>(members: impl IntoIterator<Item = &'a Group>) -> bool {
    let members: Vec<_> = members.into_iter().collect();
    let Some(leader) = members.iter().find(|member| member.role().ready) else { return false };
    let of_leader = leader.status();
    members.iter().all(|member| {
        let status = member.status();
        let id = status.node_id;
        let votes = of_leader.members.iter().any(|listed| listed.id == id && listed.voter);
        let has_log = status.term == of_leader.term && status.applied_index >= of_leader.commit_index;
        let is_in_sync = id == of_leader.node_id || leader.is_in_sync(id);
        status.ready && votes && has_log && is_in_sync && leader.member_info(id).is_some()
    })
}

/// Returns the options of a store with small segments.
pub fn store_options(dir: &Path, flush: raftmq_store::FlushMode) -> StoreOptions {
    let identity =
        Identity { cluster: "c".into(), broker_name: "b".into(), node_id: 1, segment_bytes: 64 * 1024 };
    StoreOptions {
        dir: dir.to_owned(),
        identity,
        flush,
        reserve_bytes: Some(0),
        corruption: CorruptionPolicy::Repair,
        scrub: ScrubThrottle::default(),
    }
}

/// Returns a [`ViewSet`] that makes a store build only ConsumeQueues from its log, with a tags code of 0 in every unit.
pub fn consume_queues_only(dir: &Path) -> ViewSet {
    let tags_code: Extractor<TagsCodeFunction> = Extractor { properties: &[], extract: |_| 0 };
    let files = OpenFiles::new(Arc::new(OsDisk), 64);
    ViewSet::new(ConsumeQueues::new(files, dir, DEFAULT_UNITS_PER_FILE, tags_code))
}
