//! Finds a *witness* for a member that has just started: a member that has been in touch with the home's journal since its
//! own start. The files of a node do not tell which users were revoked while that node was down, but a witness does.

use futures_util::future::join_all;
use tokio::time::timeout;

use super::journal::{HOME_PATIENCE, ask_all_members};
use crate::brokers::Brokers;
use crate::call::Call;
use crate::missed_users::{MissedUsers, Testimony};

/// Asks the leader of the home, and otherwise all possible witnesses, which changes of users a member of this node has missed.
pub(crate) async fn hear_witnesses(brokers: &Brokers, broker: &str) -> Testimony {
    // Without a layout, all broker groups run on the same nodes, so one that has a leader finds a majority of the home.
    let layout = brokers.members.node.layout().filter(|layout| layout.live_groups().count() > 1);
    let Some(layout) = layout else { return Testimony::Unneeded };
    let home = layout.home.as_str();
    let after = brokers.members.running(broker).map_or(u64::MAX, |member| member.journal().followed());
    let directory = brokers.directory(false).await;
    let of_leader = Call::Testimony { after, needs_leader: true };
    let ask_leader = async |name: &str| {
        timeout(HOME_PATIENCE, brokers.call::<MissedUsers>(&directory, name, &of_leader)).await.ok()?.ok()
    };
    let mut missed = MissedUsers { home: home.to_owned(), ..MissedUsers::default() };
    if let Some(known) = ask_leader(home).await {
        // A member of the home gets its users from that leader.
        return Testimony::Given(if broker == home { missed } else { known });
    }
    let of_any_member = Call::Testimony { after, needs_leader: false };
    let others =
        layout.live_groups().map(|(name, _)| name.as_str()).filter(|name| ![home, broker].contains(name));
    let (of_home, of_own, of_others) = tokio::join!(
        biased;
        ask_all_members(brokers, &directory, home, &of_any_member),
        ask_all_members(brokers, &directory, broker, &of_any_member),
        join_all(others.map(ask_leader))
    );
    let answers: Vec<_> = of_home.into_iter().chain(of_own).chain(of_others.into_iter().flatten()).collect();
    if answers.is_empty() {
        return Testimony::Missing;
    }
    answers.into_iter().for_each(|known| missed.absorb(known));
    Testimony::Given(missed)
}
