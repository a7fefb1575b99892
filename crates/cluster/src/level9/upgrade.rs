//! Takes a cluster from the journal to records. No record is made of what exists, so no difference between broker groups changes.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use raftmq_api::{FinishUpgrade, Problem};
use raftmq_broker::state::{Records, SubjectKind};
use tokio::time::timeout;

use super::journal::HOME_PATIENCE;
use crate::brokers::Brokers;
use crate::call::Call;
use crate::circle::Circle;
use crate::layout::Membership;
use crate::logins::Hearsay;
use crate::member::Member;
use crate::records::{Reach, View, roster, unavailable};

/// Returns true if the cluster uses records. The leader of the home decides that, as soon as all broker groups can store them and
/// have reached the end of the journal.
pub(crate) async fn end_journal(brokers: &Brokers, leader: &Member) -> Result<bool, Problem> {
    let circle = Circle::of(&brokers.node);
    let recorder = leader.recorder();
    let journal = &leader.state().journal;
    if leader.records(|set| roster::is_upgraded(set, &circle.home)) {
        return Ok(true);
    }
    // A restored layout knows broker groups that have no nodes yet, and these may have missed entries.
    let end = journal.followed();
    let has_absent = brokers.node.layout().is_some_and(|layout| {
        layout.live_groups().any(|(name, _)| !circle.contains(name) && !layout.is_inheriting(name))
    });
    if circle.home != leader.name() || !recorder.is_enabled() || has_absent || !leader.follows_users() {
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
    let answers = join_all(circle.followers.iter().map(|name| timeout(HOME_PATIENCE, is_ready(name)))).await;
    if answers.iter().any(|answer| *answer != Ok(true))
        || journal.announced().is_some()
        || journal.followed() != end
    {
        return Ok(false);
    }
    let version = recorder.next_version();
    let entries =
        circle.all().flat_map(|name| [roster::entry(name, version), roster::seeded(name, version, 0)]);
    let records = entries.chain([roster::upgrade(&circle.home, version)]).collect();
    recorder.note(records).await.map_err(unavailable)?;
    Ok(true)
}

/// A backup of 0.4.0 cannot store records. If its cluster has left that release for good, the restored broker group follows, once it
/// has reached the end of the journal.
pub(crate) async fn finish_upgrade_if_restored(brokers: &Brokers, leader: &Member) -> Result<(), Problem> {
    let circle = Circle::of(&brokers.node);
    let is_restored = leader.restored_ms().is_some() && !leader.is_copy() && leader.follows_users();
    let source = [&circle.home].into_iter().chain(&circle.followers).find(|name| *name != leader.name());
    let Some(source) = source.filter(|_| is_restored) else { return Ok(()) };
    let mut heard = Hearsay::default();
    heard.hear(brokers, leader.name()).await;
    if !roster::is_upgraded(heard.records(), &circle.home) {
        return Ok(());
    }
    let end: Option<u64> =
        brokers.call(&brokers.directory(false).await, &circle.home, &Call::Followed).await?;
    if leader.can_follow_journal() && Some(leader.state().journal.followed()) < end {
        return Ok(());
    }
    // The check of restored users has disabled those that have changed, and a record of another value would not enable them.
    let users = leader.state().users.directory();
    let was_changed_on_both = |name: &&String| {
        let records = |broker: &str| View::new(heard.records(), broker).of(&SubjectKind::User.named(*name));
        !records(source).is_empty() && records(source) == records(leader.name())
    };
    let disabled = users.users().filter(|user| !user.is_enabled).map(|user| &user.name);
    let changed: BTreeSet<_> = disabled.filter(was_changed_on_both).cloned().collect();
    if !changed.is_empty() {
        leader.copy_users(source, changed).await?;
    }
    leader.act(FinishUpgrade { broker: leader.name().to_owned() }.into(), Reach::Own).await.map(drop)
}
