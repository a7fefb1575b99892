//! Takes a cluster from the journal to records. No record is made of what exists, so no difference between broker groups changes.

use futures_util::future::join_all;
use raftmq_api::{FinishUpgrade, Problem};
use raftmq_broker::state::Records;
use tokio::time::timeout;

use super::journal::FIRST_GROUP_PATIENCE;
use crate::brokers::Brokers;
use crate::call::Call;
use crate::cluster_groups::ClusterGroups;
use crate::layout::Membership;
use crate::member::Member;
use crate::records::{Reach, roster, unavailable};

/// Returns true if the cluster uses records. The leader of the first broker group decides that, as soon as all broker groups
/// can store them and have reached the end of the journal.
pub(crate) async fn end_journal(brokers: &Brokers, leader: &Member) -> Result<bool, Problem> {
    let cluster_groups = ClusterGroups::of(&brokers.node);
    let recorder = leader.recorder();
    let journal = &leader.state().journal;
    if leader.records(|set| roster::is_upgraded(set, &cluster_groups.first_group)) {
        return Ok(true);
    }
    // A restored layout knows broker groups that have no nodes yet, and these may have missed entries.
    let end = journal.followed();
    let has_absent = brokers.node.layout().is_some_and(|layout| {
        layout.live_groups().any(|(name, _)| !cluster_groups.contains(name) && !layout.is_inheriting(name))
    });
    if cluster_groups.first_group != leader.name()
        || !recorder.is_enabled()
        || has_absent
        || !leader.follows_users()
    {
        return Ok(false);
    }
    let directory = brokers.directory(false).await;
    let is_ready = async |name: &str| {
        let membership = brokers.call::<Membership>(&directory, name, &Call::Membership).await;
        membership.is_ok_and(|membership| membership.feature_level >= Records::FEATURE_LEVEL)
            && brokers
                .call::<Option<u64>>(&directory, name, &Call::Followed)
                .await
                .is_ok_and(|followed| followed >= Some(end))
    };
    let answers =
        join_all(cluster_groups.followers.iter().map(|name| timeout(FIRST_GROUP_PATIENCE, is_ready(name))))
            .await;
    if answers.iter().any(|answer| *answer != Ok(true))
        || journal.announced().is_some()
        || journal.followed() != end
    {
        return Ok(false);
    }
    let version = recorder.next_version();
    let entries = cluster_groups
        .all()
        .flat_map(|name| [roster::entry(name, version), roster::seeded(name, version, 0)]);
    let records = entries.chain([roster::upgrade(&cluster_groups.first_group, version)]).collect();
    recorder.note(records).await.map_err(unavailable)?;
    Ok(true)
}

/// Finishes the upgrade of a restored broker group, once it has reached the end of the journal.
pub(crate) async fn finish_upgrade(brokers: &Brokers, leader: &Member) -> Result<(), Problem> {
    let directory = brokers.directory(false).await;
    let end: Option<u64> =
        brokers.call(&directory, &ClusterGroups::of(&brokers.node).first_group, &Call::Followed).await?;
    if leader.can_follow_journal() && Some(leader.state().journal.followed()) < end {
        return Ok(());
    }
    leader.act(FinishUpgrade { broker: leader.name().to_owned() }.into(), Reach::Own).await.map(drop)
}
