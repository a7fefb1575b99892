//! `raftmq member`: lists and changes the members of a group. It asks any member for the leader, and then talks to the leader.

use std::time::Duration;

use clap::Subcommand;
use raftmq_api::text::name_of;
use raftmq_api::{Broker, GetBroker, Member, MemberState, split_answer};
use raftmq_world::{Network, World};
use serde_json::json;
use tokio::time::sleep;

use crate::admin::group_client::{AdminClient, ClusterResponse, MemberEntry};
use crate::commands::operator::{CommonArgs, Operator, print_json};
use crate::commands::terminal::note;
use crate::output::print_line;

/// The interval at which the progress of a change is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A learner with at most this many missing entries counts as caught up, because under load some entries are always in transit.
const LEARNER_LAG_MAX: u64 = 100;

/// The arguments of `raftmq member`.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct MemberArgs {
    /// A member's admin API
    #[arg(long, global = true, value_name = "HOST:PORT", default_value = "127.0.0.1:8081")]
    addr: String,
    /// The broker name of one of the node's groups. Default: the first one
    #[arg(long, global = true, value_name = "NAME")]
    broker: Option<String>,
    /// Make the change even if the remaining members could not store messages, and return before it is complete
    #[arg(long, global = true)]
    force: bool,
    /// Print the members as JSON, as the HTTP API answers
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: MemberAction,
}

#[derive(Subcommand, Clone, Debug)]
enum MemberAction {
    /// Show the members and how far they are behind the leader
    #[command(alias = "show")]
    List,
    /// Add a node. It copies the log and then becomes a voter. Start it with `raftmq broker --join`
    Add {
        node: u64,
        /// Let the node copy the log without ever voting
        #[arg(long)]
        learner: bool,
    },
    /// Make a learner a voter
    Promote { node: u64 },
    /// Make a voter a learner
    Demote { node: u64 },
    /// Remove a node from the group. It can be stopped afterwards
    Remove { node: u64 },
    /// Replace one node by another one. The old node leaves once the new one votes
    Replace { node: u64, by: u64 },
    /// Transfer leadership to another node
    Transfer { node: u64 },
}

/// Sets the desired role of a node through any member's admin API: `voter`, `learner` or `nothing`. The group then changes its
/// membership by itself.
///
/// # Errors
/// The member does not answer or knows no leader, or the leader refuses the role.
pub async fn set_role(
    network: &dyn Network,
    addr: &str,
    broker_name: &str,
    (node, role): (u64, &str),
) -> anyhow::Result<()> {
    let client = AdminClient { network, addr: addr.to_owned(), broker: Some(broker_name.to_owned()) };
    client.send_to_leader(&format!("/members/{node}"), &json!({ "seat": role })).await
}

/// Executes `raftmq member`, and prints the progress of a change until it is complete.
pub(crate) async fn run(args: &MemberArgs, world: &World) -> anyhow::Result<()> {
    let client =
        AdminClient { network: &*world.network, addr: args.addr.clone(), broker: args.broker.clone() };
    let set_role_body = |role: &str| json!({ "seat": role, "force": args.force });
    let (path, json) = match args.action {
        MemberAction::List => return list(args, &client, world).await,
        MemberAction::Add { node, learner: true } | MemberAction::Demote { node } => {
            (format!("/members/{node}"), set_role_body("learner"))
        }
        MemberAction::Add { node, .. } | MemberAction::Promote { node } => {
            (format!("/members/{node}"), set_role_body("voter"))
        }
        MemberAction::Remove { node } => (format!("/members/{node}"), set_role_body("nothing")),
        MemberAction::Replace { node, by } => {
            (format!("/members/{by}"), json!({ "seat": "voter", "replaces": node }))
        }
        MemberAction::Transfer { node } => ("/leader".to_owned(), json!({ "node": node })),
    };
    client.send_to_leader(&path, &json).await?;
    if args.force {
        return if args.json { list(args, &client, world).await } else { Ok(()) };
    }
    let mut last_status = String::new();
    loop {
        let (cluster, _) = client.leader().await?;
        let Some(status) = args.action.pending_status(&cluster) else {
            return if args.json {
                list(args, &client, world).await
            } else {
                print_members(&cluster.members)
            };
        };
        if status != last_status {
            if args.json {
                note(&status)
            } else {
                print_line(&status)?
            }
            last_status = status;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Prints the members, also while there is no leader.
async fn list(args: &MemberArgs, client: &AdminClient<'_>, world: &World) -> anyhow::Result<()> {
    let broker = client.fetch_cluster(&args.addr).await?.broker_name;
    let operator =
        Operator::new(&CommonArgs { addr: vec![args.addr.clone()], ..CommonArgs::default() }, world);
    let entry = |member: Member| MemberEntry {
        id: member.node,
        raft: member.raft_address,
        admin: member.http_address,
        role: name_of(&member.state),
        voter: member.votes,
        online: Some(member.state != MemberState::Absent),
        lag: member.lag,
        ..MemberEntry::default()
    };
    match operator.fetch(GetBroker { broker }).await {
        answer if args.json => print_json(&answer?),
        Ok(answer) => print_members(
            &split_answer::<Broker>(&answer)?.0.members.into_iter().map(entry).collect::<Vec<_>>(),
        ),
        // A node of an earlier release has only the paths of single members.
        Err(_) => print_members(&client.leader().await?.0.members),
    }
}

impl MemberAction {
    /// Describes the remaining work of a membership change, or returns `None` if the change is complete.
    fn pending_status(&self, cluster: &ClusterResponse) -> Option<String> {
        let learner_status = |node: u64| match cluster.member(node) {
            None => format!("node {node} has not joined yet: start it with `raftmq broker --join`"),
            Some(MemberEntry { lag: Some(lag), .. }) if *lag > 0 => {
                format!("node {node} copies the log and is {lag} entries behind")
            }
            Some(_) => format!("node {node} copies the log"),
        };
        let removal_status =
            |node| cluster.member(node).is_some().then(|| format!("node {node} is about to leave"));
        match *self {
            Self::List => None,
            Self::Add { node, learner: true } => {
                let lag = cluster.member(node).and_then(|member| member.lag);
                (lag.is_none_or(|lag| lag > LEARNER_LAG_MAX)).then(|| learner_status(node))
            }
            Self::Add { node, .. } | Self::Promote { node } => {
                (!cluster.is_voter(node)).then(|| learner_status(node))
            }
            Self::Demote { node } => cluster.is_voter(node).then(|| format!("node {node} still votes")),
            Self::Remove { node } => removal_status(node),
            Self::Replace { by, .. } if !cluster.is_voter(by) => Some(learner_status(by)),
            Self::Replace { node, .. } => removal_status(node),
            Self::Transfer { node } => {
                (cluster.leader_id != Some(node)).then(|| format!("node {node} does not lead yet"))
            }
        }
    }
}

fn print_members(members: &[MemberEntry]) -> anyhow::Result<()> {
    let (node, role, votes, behind, raft) = ("node", "role", "votes", "behind", "members' address");
    let width = members.iter().map(|member| member.raft.len()).fold(22, usize::max);
    print_line(format_args!("{node:<5} {role:<9} {votes:<8}{behind:<8} {raft:<width$}  admin"))?;
    for member @ MemberEntry { id, raft, role, voter, online, lag, .. } in members {
        let role = if *online == Some(false) { "away" } else { role };
        let behind = lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string());
        let (votes, admin) =
            (if *voter { "yes" } else { "no" }, member.admin_address().unwrap_or("-".to_owned()));
        print_line(format_args!("{id:<5} {role:<9} {votes:<8}{behind:<8} {raft:<width$}  {admin}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_admin_address_gets_the_member_s_host() {
        let member = |admin: &str| MemberEntry {
            raft: "mq1:10912".into(),
            admin: Some(admin.into()),
            ..MemberEntry::default()
        };
        let reached = ["0.0.0.0:8081", "[::]:8082", "10.0.0.1:8081"]
            .map(|admin| member(admin).admin_address().unwrap());
        assert_eq!(reached, ["mq1:8081", "mq1:8082", "10.0.0.1:8081"]);
    }

    #[test]
    fn pending_status_is_reported_until_change_is_done() {
        let cluster = |members: &[(u64, bool, u64)]| ClusterResponse {
            leader_id: Some(1),
            members: members
                .iter()
                .map(|(id, voter, lag)| MemberEntry {
                    id: *id,
                    voter: *voter,
                    lag: Some(*lag),
                    ..MemberEntry::default()
                })
                .collect(),
            ..ClusterResponse::default()
        };
        let (one, learning, done) =
            (cluster(&[(1, true, 0)]), cluster(&[(1, true, 0), (4, false, 7)]), cluster(&[(4, true, 0)]));
        let status = |action: MemberAction, cluster: &ClusterResponse| {
            action.pending_status(cluster).unwrap_or_default()
        };
        let add = |learner| MemberAction::Add { node: 4, learner };
        assert!(
            status(add(false), &one).contains("--join")
                && status(add(false), &learning).contains("7 entries")
        );
        assert!(status(add(true), &learning).is_empty() && status(add(false), &done).is_empty());
        let copying = cluster(&[(1, true, 0), (4, false, 5000)]);
        assert!(
            status(add(true), &copying).contains("5000 entries"),
            "a learner without the log is not done"
        );
        let replace = MemberAction::Replace { node: 1, by: 4 };
        assert!(
            status(replace.clone(), &learning).contains("node 4")
                && status(replace.clone(), &done).is_empty()
        );
        assert!(
            status(replace, &cluster(&[(1, true, 0), (4, true, 0)])).contains("node 1 is about to leave")
        );
        assert!(status(MemberAction::Remove { node: 4 }, &one).is_empty());
    }
}
