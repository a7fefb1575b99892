//! `raftmq member`: lists and changes the members of a group.

use clap::Subcommand;
use raftmq_api::text::name_of;
use raftmq_api::{
    Broker, GetBroker, Member, MemberRole, MemberState, Problem, ProblemKind, Request, SetMember,
    TransferLeadership, split_answer,
};
use raftmq_world::World;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cli::operations::operator::{CommonArgs, Operator, print_json};
use crate::cli::operations::terminal::{is_watched, note};
use crate::cli::target::TargetArgs;
use crate::http_client::group::{AdminClient, ClusterResponse, ELECTION_TIMEOUT, MemberEntry, POLL_INTERVAL};
use crate::http_client::remote_error::RemoteError;
use crate::output::print_line;

/// A learner with at most this many missing entries counts as caught up, because under load some entries are always in transit.
const LEARNER_LAG_MAX: u64 = 100;

/// The arguments of `raftmq member`.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct MemberArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Do not ask for confirmation
    #[arg(long, short, global = true)]
    yes: bool,
    /// The name of the broker group. Default: the first broker group of the node
    #[arg(long, global = true, value_name = "NAME")]
    broker: Option<String>,
    /// Do not wait until the change is complete. With `remove` and `demote`, this flag also skips the check that a majority
    /// of the voters remains available
    #[arg(long, global = true)]
    force: bool,
    /// Print the members in the JSON format of the HTTP API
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
    /// Add a node to the broker group. The node copies the log and then becomes a voter. Start the node with `raftmq broker --join`
    Add {
        node: u64,
        /// Add the node as a learner, which copies the log but does not vote
        #[arg(long)]
        learner: bool,
    },
    /// Turn a learner into a voter
    Promote { node: u64 },
    /// Turn a voter into a learner
    Demote { node: u64 },
    /// Remove a node from the broker group.
    Remove { node: u64 },
    /// Replace a node with a new node. The old node leaves as soon as the new node is a voter
    Replace { node: u64, by: u64 },
    /// Transfer leadership to another node
    Transfer { node: u64 },
}

/// Executes `raftmq member`, and prints the progress of a change until it is complete.
pub(crate) async fn run(args: &MemberArgs, world: &World) -> anyhow::Result<()> {
    let common = CommonArgs { target: args.target.clone(), yes: args.yes, ..CommonArgs::default() };
    let operator = Operator::new(&common, world)?;
    let client = operator.node(args.broker.clone()).await?;
    let own = operator.node(None).await?.fetch_cluster(&client.addr).await?;
    let group = Group { operator: &operator, client, broker: args.broker.clone().unwrap_or(own.broker_name) };
    if args.broker.is_none() && !matches!(args.action, MemberAction::List | MemberAction::Transfer { .. }) {
        for (other, _) in group.client.groups().await.unwrap_or_default().iter().skip(1) {
            note(&format!(
                "warning: the members of {other} stay as they are. To change that broker group too, repeat \
                 this command with --broker"
            ));
        }
    }
    let Some(request) = args.action.request(group.broker.clone(), args.force) else {
        return group.print(args.json).await;
    };
    let leaving = match args.action {
        MemberAction::Remove { node } | MemberAction::Replace { node, .. } => Some(node),
        _ => None,
    };
    if let MemberAction::Remove { node }
    | MemberAction::Demote { node }
    | MemberAction::Promote { node }
    | MemberAction::Transfer { node } = args.action
    {
        group.check_known(node).await?;
    }
    if leaving.is_some() || matches!(args.action, MemberAction::Demote { .. }) {
        operator.confirm_at_terminal(&request.effect().unwrap_or_default()).await?;
    }
    operator.change(&request).await?;
    if args.force {
        return if args.json { group.print(true).await } else { Ok(()) };
    }
    let done = async {
        group.wait_for(&args.action, args.json).await?;
        group.print(args.json).await
    };
    match done.await {
        Err(_) if leaving == Some(own.node_id) => {
            note(&format!(
                "node {} is leaving and no longer answers: ask another node for the members",
                own.node_id
            ));
            if args.json { print_json(&json!({ "name": group.broker })) } else { Ok(()) }
        }
        done => done,
    }
}

/// The group whose members a command lists or changes.
struct Group<'a> {
    operator: &'a Operator,
    client: AdminClient<'a>,
    broker: String,
}

impl Group<'_> {
    /// Returns `None` if the node is of a release that has only the paths of single members.
    async fn fetch(&self) -> anyhow::Result<Option<Broker>> {
        match self.operator.send(GetBroker { broker: self.broker.clone() }).await {
            Err(RemoteError::EarlierRelease { .. }) => Ok(None),
            answer => Ok(Some(split_answer(&answer.map_err(Problem::from)?)?.0)),
        }
    }

    /// Returns the members, also while there is no leader.
    async fn state(&self) -> anyhow::Result<ClusterResponse> {
        let Some(broker) = self.fetch().await? else { return Ok(self.client.leader().await?.0) };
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
        let members = broker.members.into_iter().map(entry).collect();
        Ok(ClusterResponse { leader_id: broker.leader, members, ..ClusterResponse::default() })
    }

    /// Fails unless a node is a member or is about to become one.
    async fn check_known(&self, node: u64) -> anyhow::Result<()> {
        let Some(broker) = self.fetch().await?.filter(|broker| broker.leader.is_some()) else {
            return Ok(());
        };
        let is_expected = broker.pending_changes.iter().any(|own| own.starts_with(&format!("Node {node} ")));
        if is_expected || broker.members.iter().any(|member| member.node == node) {
            return Ok(());
        }
        let problem =
            format!("{} has no member with the node id {node}: see `raftmq member list`", self.broker);
        Err(ProblemKind::NotFound.with(problem).into())
    }

    async fn wait_for(&self, action: &MemberAction, is_json: bool) -> anyhow::Result<()> {
        let mut last_status = String::new();
        let mut led_at = Instant::now();
        loop {
            let state = self.state().await?;
            match action.pending_status(&state) {
                _ if state.leader_id.is_none() && led_at.elapsed() > ELECTION_TIMEOUT => {
                    let problem = format!("the change is accepted, but {} has no leader now", self.broker);
                    return Err(ProblemKind::OutcomeUnknown.with(problem).into());
                }
                _ if state.leader_id.is_none() => {}
                None => return Ok(()),
                Some(status) => {
                    led_at = Instant::now();
                    if status != last_status {
                        if is_json {
                            note(&status)
                        } else {
                            print_line(&status)?
                        }
                        last_status = status;
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn print(&self, is_json: bool) -> anyhow::Result<()> {
        if is_json {
            return print_json(&self.operator.fetch(GetBroker { broker: self.broker.clone() }).await?);
        }
        let members = self.state().await?.members;
        // Scripts read the table line by line, so only a person gets a heading.
        if is_watched() {
            note(&format!("The members of {}:", self.broker));
        }
        print_members(&members)
    }
}

impl MemberAction {
    fn request(&self, broker: String, force: bool) -> Option<Request> {
        let set = |node: u64, role: MemberRole| SetMember {
            broker: broker.clone(),
            node,
            role,
            replaces: None,
            force,
        };
        Some(match *self {
            Self::List => return None,
            Self::Add { node, learner: true } | Self::Demote { node } => {
                set(node, MemberRole::Learner).into()
            }
            Self::Add { node, .. } | Self::Promote { node } => set(node, MemberRole::Voter).into(),
            Self::Remove { node } => set(node, MemberRole::Removed).into(),
            Self::Replace { node, by } => {
                SetMember { replaces: Some(node), force: false, ..set(by, MemberRole::Voter) }.into()
            }
            Self::Transfer { node } => TransferLeadership { broker, node }.into(),
        })
    }

    /// Describes the remaining work of a membership change, or returns `None` if the change is complete.
    fn pending_status(&self, cluster: &ClusterResponse) -> Option<String> {
        let learner_status = |node: u64| match cluster.member(node) {
            None => format!(
                "node {node} has not joined yet, so this command waits. If the node is not running, start it with `raftmq broker --join`"
            ),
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
    let role_width = members.iter().map(|member| member.role.len()).fold(9, usize::max);
    let width = members.iter().map(|member| member.raft.len()).fold(22, usize::max);
    print_line(format_args!("{node:<5} {role:<role_width$} {votes:<8}{behind:<8} {raft:<width$}  admin"))?;
    for member @ MemberEntry { id, raft, role, voter, online, lag, .. } in members {
        let role = if *online == Some(false) { "down" } else { role };
        let behind =
            lag.filter(|_| *online != Some(false)).map_or_else(|| "-".to_owned(), |lag| lag.to_string());
        let (votes, admin) =
            (if *voter { "yes" } else { "no" }, member.admin_address().unwrap_or("-".to_owned()));
        print_line(format_args!(
            "{id:<5} {role:<role_width$} {votes:<8}{behind:<8} {raft:<width$}  {admin}"
        ))?;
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
