//! Derives the settings of openraft, the store and the handshake from a member's configuration.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy, StepDownPolicy};
use raftmq_store::Identity;
use raftmq_world::Mutation;

use crate::api::{GroupConfig, Member, StartError};
use crate::leadership::lease::LeaseConfig;
use crate::network::hello::LocalMemberInfo;
use crate::network::wire::HELLO_TEXT_MAX;
use crate::state::member_identity::NODE_MAX;
use crate::tables::table::FeatureLevel;

/// Election timeouts above this limit are refused, because a typo could otherwise prevent all elections.
const ELECTION_TIMEOUT_MS_MAX: u64 = 60_000;
/// openraft logs one of its own heartbeats as failed after this time. It still accepts a later reply.
const CORE_HEARTBEAT_MS: u64 = 1000;
/// openraft waits at most this long for the reply to a vote request or a leadership transfer request.
const VOTE_MS_MAX: u64 = 10_000;

/// Returns the identity (cluster, broker name, node id and segment size) that the store checks its data directory against.
pub(crate) fn identity(config: &GroupConfig) -> Identity {
    Identity {
        cluster: config.cluster.clone(),
        broker_name: config.broker_name.clone(),
        node_id: config.node_id,
        segment_bytes: config.segment_bytes,
    }
}

/// Lists the nodes in the order of their ids, as `1=127.0.0.1:10912,2=...`.
pub(crate) fn members_text(members: &[Member]) -> String {
    let mut members: Vec<_> = members.iter().map(|member| (member.id, &member.raft)).collect();
    members.sort_unstable();
    members.iter().map(|(id, raft)| format!("{id}={raft}")).collect::<Vec<_>>().join(",")
}

/// The fixed part of this member's hello, the message with which it identifies itself on a new connection.
pub(crate) fn local_member_info(
    config: &GroupConfig,
    own: &Member,
    max_feature_level: FeatureLevel,
) -> LocalMemberInfo {
    LocalMemberInfo {
        cluster: config.cluster.clone(),
        broker_name: config.broker_name.clone(),
        segment_bytes: config.segment_bytes,
        raft: own.raft.clone(),
        client: config.client.clone(),
        admin: config.admin.to_string(),
        max_feature_level,
    }
}

/// Derives the lease settings from the range of the election timeout. Its upper bound is the length of a lease, so nobody is
/// elected while a majority has heard from the leader within that time. Its width is the maximum random delay before a campaign.
pub(crate) fn lease_config(config: &GroupConfig) -> LeaseConfig {
    let (min, max) = config.election_timeout_ms;
    let ms = Duration::from_millis;
    LeaseConfig { lease: ms(max), election_jitter: ms(max.saturating_sub(min)) }
}

/// Finds this node among the configured members, and checks their ids.
pub(crate) fn own_member(config: &GroupConfig) -> Result<&Member, StartError> {
    let refused = |reason: String| Err(StartError::Config(reason));
    for member in &config.members {
        if !(1..=NODE_MAX).contains(&member.id) {
            return refused(format!(
                "node {} has an invalid id: nodes are numbered from 1 to {NODE_MAX}",
                member.id
            ));
        }
        if config.members.iter().filter(|other| other.id == member.id).count() > 1 {
            return refused(format!("node {} is configured twice", member.id));
        }
    }
    let text = members_text(&config.members);
    if text.len() > HELLO_TEXT_MAX {
        return refused(format!(
            "the list of members has {} bytes, but the limit is {HELLO_TEXT_MAX}: {text}",
            text.len()
        ));
    }
    let own = config.members.iter().find(|member| member.id == config.node_id);
    own.ok_or_else(|| StartError::Config(format!("node {} is not among the members", config.node_id)))
}

/// Returns openraft's settings.
pub(crate) fn raft_config(config: &GroupConfig) -> Result<Config, StartError> {
    let (election_min, election_max) = config.election_timeout_ms;
    let is_range = election_min < election_max && election_max <= ELECTION_TIMEOUT_MS_MAX;
    if config.heartbeat_ms == 0 || !is_range || election_min < 2 * config.heartbeat_ms {
        return Err(StartError::Config(format!(
            "the election timeout of {election_min} to {election_max} ms is not valid: it must be an \
             increasing range, at least two heartbeats ({} ms each) and at most {ELECTION_TIMEOUT_MS_MAX} \
             ms",
            config.heartbeat_ms
        )));
    }
    Config {
        cluster_name: format!("{}/{}", config.cluster, config.broker_name),
        // openraft's timer for heartbeats is off. The module `lease_renewal` triggers its heartbeats, and the module `heartbeats`
        // detects unreachable members.
        enable_tick: false,
        heartbeat_interval: CORE_HEARTBEAT_MS,
        // Elections are started by the modules `election` and `lease`, not by openraft. It still uses the two timeouts below: the
        // minimum is how long it waits for a vote, which can be long on a slow disk, and the maximum is the length of its own
        // leases.
        enable_elect: false,
        election_timeout_min: VOTE_MS_MAX,
        election_timeout_max: 2 * VOTE_MS_MAX,
        // A restarted leader does not resume its leadership. It has to win an election like any other member.
        enable_leader_restore: Some(false),
        // openraft's own step-down would let another member be elected while the removed leader still relies on its leases. The
        // module `leadership_transfer` handles the step-down instead.
        removed_leader_step_down: if Mutation::LeadAfterRemoval.is_on() {
            StepDownPolicy::After(150)
        } else {
            StepDownPolicy::Never
        },
        // Send entries to followers in parallel with the leader's own disk write.
        broadcast_submitted_on_append: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        // However far a follower lags behind, it gets entries instead of a snapshot as long as the log has them.
        replication_lag_threshold: u64::MAX,
        // Tolerate a follower whose log has become shorter, and resend the entries. This covers the losses that the check at
        // connection time (`network/hello.rs`) does not detect.
        allow_log_reversion: Some(true),
        max_payload_entries: 256,
        backoff: Some("50ms".into()),
        ..Config::default()
    }
    .validate()
    .map_err(|e| StartError::Config(e.to_string()))
}
