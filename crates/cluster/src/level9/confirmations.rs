//! Finds an up-to-date member for one that was away. The files of a node do not tell which users were revoked while that
//! node was down, and only the leader of the first broker group knows all revocations. So a broker group that returns needs
//! that leader.
//!
//! A member whose broker group has kept serving needs no more than the word of another member, because the member then accepts no
//! login that its broker group has ever refused. The name server and the HTTP port of a node take the word of any broker group
//! that serves.

use futures_util::future::join_all;
use tokio::time::timeout;

use super::journal::FIRST_GROUP_PATIENCE;
use super::missed_users::{MissedUsers, MissedUsersAnswer};
use crate::brokers::Brokers;
use crate::call::Call;

/// Asks the leader of the first broker group, and otherwise the other up-to-date members, which changes of users a member of
/// this node has missed.
pub async fn ask_for_missed_users(brokers: &Brokers, broker: &str) -> MissedUsersAnswer {
    // Without a layout, all broker groups run on the same nodes, so one that has a leader finds a majority of the first
    // broker group.
    let layout = brokers.node.layout().filter(|layout| layout.live_groups().count() > 1);
    let Some(layout) = layout else { return MissedUsersAnswer::Unneeded };
    let first_group = layout.first_group.as_str();
    let after = brokers.running(broker).map_or(u64::MAX, |member| member.state().journal.followed());
    let directory = brokers.directory(false).await;
    let of_leader = Call::MissedUsers { after, needs_leader: true };
    let ask_leader = async |name: &str| {
        timeout(FIRST_GROUP_PATIENCE, brokers.call::<MissedUsers>(&directory, name, &of_leader))
            .await
            .ok()?
            .ok()
    };
    let mut missed = MissedUsers { first_group: first_group.to_owned(), ..MissedUsers::default() };
    if let Some(known) = ask_leader(first_group).await {
        // A member of the first broker group gets its users from that leader.
        return MissedUsersAnswer::Given(if broker == first_group { missed } else { known });
    }
    let answers: Vec<_> = if broker == first_group {
        let others = layout.live_groups().map(|(name, _)| name.as_str()).filter(|name| *name != first_group);
        join_all(others.map(ask_leader)).await.into_iter().flatten().collect()
    } else {
        ask_own_group(brokers, broker, after).await
    };
    if answers.is_empty() {
        return MissedUsersAnswer::Missing;
    }
    answers.into_iter().for_each(|known| missed.absorb(known));
    MissedUsersAnswer::Given(missed)
}

/// Returns the answers of the other members of a broker group. They name only the changes that the broker group lacks, so they
/// count only once this node's member has the log of its broker group.
async fn ask_own_group(brokers: &Brokers, broker: &str, after: u64) -> Vec<MissedUsers> {
    let Some(own) = brokers.running(broker).filter(|own| own.follows_users()) else {
        return Vec::new();
    };
    let status = own.status();
    let query = Call::MissedUsers { after, needs_leader: false };
    let others = status.members.iter().filter(|member| member.id != status.node_id);
    let answers =
        join_all(others.map(|member| timeout(FIRST_GROUP_PATIENCE, own.ask(member.id, query.to_command()))))
            .await;
    answers
        .into_iter()
        .flatten()
        .flatten()
        .flat_map(|answer| answer.result)
        .flat_map(serde_json::from_value)
        .collect()
}
