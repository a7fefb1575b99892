//! `raftmq member`: lists and changes the members of a group. It asks any member for the leader, and then talks to the leader.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use raftmq_broker::state::FEATURE_LEVEL;
use raftmq_raft::FeatureLevel;
use raftmq_world::{Network, print_line};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::client::{percent_encoded, send_request};

/// The longest time that a group may have no leader before the command fails.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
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
    #[command(subcommand)]
    action: MemberAction,
}

#[derive(Subcommand, Clone, Debug)]
enum MemberAction {
    /// Show the members and how far they are behind the leader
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

/// The fields of a `/cluster` response that commands use.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct ClusterResponse {
    pub(crate) cluster: String,
    pub(crate) broker_name: String,
    pub(crate) segment_bytes: u64,
    pub(crate) name_servers: Vec<String>,
    pub(crate) members: Vec<MemberEntry>,
    pub(crate) node_id: u64,
    pub(crate) role: String,
    pub(crate) leader_id: Option<u64>,
    pub(crate) term: u64,
    pub(crate) commit_index: Option<u64>,
    pub(crate) feature_level: FeatureLevel,
    pub(crate) ready: bool,
    pub(crate) stopped: Option<String>,
    /// The reason why the group has no leader or the member is not ready.
    pub(crate) waits: Option<String>,
    /// The corrupt parts of the log that wait for repair.
    #[serde(default)]
    pub(crate) damaged: Vec<String>,
    pub(crate) disk: Option<DiskEntry>,
}

/// The state of the member's disk in a `/cluster` response.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct DiskEntry {
    /// The reason why nothing can be stored.
    pub(crate) full: Option<String>,
}

/// A member of the group in a `/cluster` response.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct MemberEntry {
    pub(crate) id: u64,
    pub(crate) raft: String,
    admin: Option<String>,
    role: String,
    voter: bool,
    pub(crate) online: Option<bool>,
    pub(crate) clock_ahead_ms: Option<i64>,
    highest_feature_level: Option<FeatureLevel>,
    lag: Option<u64>,
}

impl MemberEntry {
    /// Returns the address at which the member's admin API can be reached. If it listens on all addresses of its host, that is
    /// the host at which the other members reach it.
    fn admin_address(&self) -> Option<String> {
        let admin = self.admin.as_ref()?;
        match (admin.parse::<SocketAddr>(), self.raft.rsplit_once(':')) {
            (Ok(listen), Some((host, _))) if listen.ip().is_unspecified() => {
                Some(format!("{host}:{}", listen.port()))
            }
            _ => Some(admin.clone()),
        }
    }
}

impl ClusterResponse {
    /// Names the members that do not read the feature level of this program's release.
    pub(crate) fn nodes_of_earlier_releases(&self) -> Vec<String> {
        let behind = self.members.iter().filter(|member| member.highest_feature_level < Some(FEATURE_LEVEL));
        behind.map(|member| format!("node {}", member.id)).collect()
    }

    fn member(&self, node: u64) -> Option<&MemberEntry> {
        self.members.iter().find(|member| member.id == node)
    }

    fn is_voter(&self, node: u64) -> bool {
        self.member(node).is_some_and(|member| member.voter)
    }
}

/// Accesses a group through the admin API of one of its members.
pub(crate) struct AdminClient<'a> {
    pub(crate) network: &'a dyn Network,
    pub(crate) addr: String,
    /// The group's broker name; `None` selects the node's first group.
    pub(crate) broker: Option<String>,
}

impl AdminClient<'_> {
    /// Sends a request for the selected broker group to the admin API at `addr`. Returns the HTTP status code and the body.
    async fn send_request(
        &self,
        method: &str,
        addr: &str,
        path: &str,
        json: &str,
    ) -> anyhow::Result<(u16, String)> {
        send_request(self.network, method, addr, &self.path_of_group(path), json).await
    }

    /// Returns the form of `path` that is about the selected group.
    pub(crate) fn path_of_group(&self, path: &str) -> String {
        self.broker.as_deref().map(|name| format!("/brokers/{}", percent_encoded(name))).unwrap_or_default()
            + path
    }

    async fn fetch<T: DeserializeOwned>(&self, addr: &str, path: &str) -> anyhow::Result<T> {
        match self.send_request("GET", addr, path, "").await? {
            (200, body) => {
                serde_json::from_str(&body).with_context(|| format!("parse the answer of {addr} to {path}"))
            }
            (status, body) => bail!("{addr} answered {status}: {}", body.trim()),
        }
    }

    pub(crate) async fn fetch_cluster(&self, addr: &str) -> anyhow::Result<ClusterResponse> {
        self.fetch(addr, "/cluster").await
    }

    /// Returns the items of a list that has a single page.
    pub(crate) async fn list<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Vec<T>> {
        #[derive(Deserialize)]
        struct List<T> {
            items: Vec<T>,
        }
        Ok(self.fetch::<List<T>>(&self.addr, path).await?.items)
    }

    /// Returns the broker name of the selected group, or of each of the node's groups if none is selected, with a client for it.
    pub(crate) async fn groups(&self) -> anyhow::Result<Vec<(String, Self)>> {
        #[derive(Deserialize)]
        struct BrokerEntry {
            broker_name: String,
        }
        let names = match &self.broker {
            Some(name) => vec![name.clone()],
            None => self
                .list::<BrokerEntry>("/brokers")
                .await?
                .into_iter()
                .map(|entry| entry.broker_name)
                .collect(),
        };
        let client = |name: String| {
            (name.clone(), Self { network: self.network, addr: self.addr.clone(), broker: Some(name) })
        };
        Ok(names.into_iter().map(client).collect())
    }

    /// Returns the group's state according to its leader, and the address of the leader's admin API. Waits for a leader if there
    /// is none.
    pub(crate) async fn leader(&self) -> anyhow::Result<(ClusterResponse, String)> {
        let began = Instant::now();
        loop {
            let reported = self.fetch_cluster(&self.addr).await?;
            let leader = reported.leader_id.and_then(|leader| reported.member(leader)?.admin_address());
            let at_leader = match &leader {
                Some(admin) => self.fetch_cluster(admin).await.ok(),
                None => None,
            };
            // The reported leader may have lost its leadership meanwhile.
            if let (Some(cluster), Some(admin)) = (at_leader, leader)
                && cluster.leader_id == reported.leader_id
            {
                return Ok((cluster, admin));
            }
            if began.elapsed() > ELECTION_TIMEOUT {
                let reason = reported.waits.map(|why| format!(": {why}")).unwrap_or_default();
                bail!("{} has known no leader for {} s{reason}", self.addr, ELECTION_TIMEOUT.as_secs());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Posts `json` to `path` on the leader. A 503 answer, as during a change of leader, is retried until `ELECTION_TIMEOUT`.
    pub(crate) async fn send_to_leader(&self, path: &str, json: &serde_json::Value) -> anyhow::Result<()> {
        let (began, json) = (Instant::now(), json.to_string());
        loop {
            let (_, leader) = self.leader().await?;
            match self.send_request("POST", &leader, path, &json).await? {
                (200, _) => return Ok(()),
                (503, _) if began.elapsed() < ELECTION_TIMEOUT => sleep(POLL_INTERVAL).await,
                (status, body) => bail!("{leader} answered {status}: {}", body.trim()),
            }
        }
    }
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
pub(crate) async fn run(args: &MemberArgs, network: &dyn Network) -> anyhow::Result<()> {
    let client = AdminClient { network, addr: args.addr.clone(), broker: args.broker.clone() };
    let set_role_body = |role: &str| json!({ "seat": role, "force": args.force });
    let (path, json) = match args.action {
        MemberAction::List => return print_members(&client.leader().await?.0),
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
        return Ok(());
    }
    let mut last_status = String::new();
    loop {
        let (cluster, _) = client.leader().await?;
        let Some(status) = args.action.pending_status(&cluster) else {
            return print_members(&cluster);
        };
        if status != last_status {
            print_line(&status)?;
            last_status = status;
        }
        sleep(POLL_INTERVAL).await;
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

fn print_members(cluster: &ClusterResponse) -> anyhow::Result<()> {
    let (node, role, votes, behind, raft) = ("node", "role", "votes", "behind", "members' address");
    let width = cluster.members.iter().map(|member| member.raft.len()).fold(22, usize::max);
    print_line(format_args!("{node:<5} {role:<10}{votes:<8}{behind:<8} {raft:<width$}  admin"))?;
    for member @ MemberEntry { id, raft, role, voter, online, lag, .. } in &cluster.members {
        let role = if *online == Some(false) { "away" } else { role };
        let behind = lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string());
        let (votes, admin) =
            (if *voter { "yes" } else { "no" }, member.admin_address().unwrap_or("-".to_owned()));
        print_line(format_args!("{id:<5} {role:<10}{votes:<8}{behind:<8} {raft:<width$}  {admin}"))?;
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
