//! `raftmq admin`: queries a member's admin API.

use anyhow::bail;
use clap::{Args, ValueEnum};
use raftmq_api::percent_encoded;
use raftmq_api::text::safe_json;
use raftmq_world::World;

use crate::admin::client::send_request;
use crate::output::print_line;
use crate::target::TargetArgs;

/// The target and the query of the command.
#[derive(Args, Clone, Debug)]
pub(crate) struct AdminArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The broker name of one of the node's groups. Default: the first one
    #[arg(long, value_name = "NAME")]
    broker: Option<String>,
    /// The query. `ready` and `health` exit with status 1 if the answer is no
    #[arg(value_enum)]
    question: AdminQuery,
    /// The name for `group`, or the `queue_offset` of the transaction for `commit` and `rollback`
    #[arg(required_if_eq_any([("question", "group"), ("question", "commit"), ("question", "rollback")]))]
    name: Option<String>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum AdminQuery {
    Brokers,
    Cluster,
    Members,
    Topics,
    SystemTopics,
    Groups,
    Group,
    Delay,
    Transactions,
    /// Commits a transaction. Only the leader can do that
    Commit,
    /// Rolls a transaction back. Only the leader can do that
    Rollback,
    Retention,
    Stats,
    Settings,
    Metrics,
    Logs,
    Audit,
    Ready,
    Health,
}

impl AdminQuery {
    /// Returns the URL path of the query. `name` identifies the group or transaction, if the query is about a single one.
    fn path(self, name: &str) -> String {
        let path = match self {
            Self::Group => return format!("/groups/{}", percent_encoded(name)),
            Self::Commit | Self::Rollback => return format!("/transactions/{}", percent_encoded(name)),
            Self::Brokers => "/brokers",
            Self::Cluster => "/cluster",
            Self::Members => "/members",
            Self::Topics => "/topics",
            Self::SystemTopics => "/topics?system=true",
            Self::Groups => "/groups",
            Self::Delay => "/delay",
            Self::Transactions => "/transactions",
            Self::Retention => "/retention",
            Self::Stats => "/stats",
            Self::Settings => "/settings",
            Self::Metrics => "/metrics",
            Self::Logs => "/logs",
            Self::Audit => "/audit",
            Self::Ready => "/health/ready",
            Self::Health => "/health",
        };
        path.to_owned()
    }

    /// Returns the HTTP method and the JSON body of the request.
    fn method_and_body(self) -> (&'static str, &'static str) {
        match self {
            Self::Commit => ("POST", r#"{"end": "commit"}"#),
            Self::Rollback => ("POST", r#"{"end": "rollback"}"#),
            _ => ("GET", ""),
        }
    }
}

/// Sends the query and prints the answer. Every status except 200 is an error.
pub(crate) async fn run(args: &AdminArgs, world: &World) -> anyhow::Result<()> {
    let target = args.target.resolve(world)?;
    // Health checks of containers take no other exit status than 1 as a failure, so errors lose their class.
    let node = target.node(args.broker.clone()).await.map_err(|problem| anyhow::anyhow!(problem.detail))?;
    let path = node.path_of_group(&args.question.path(args.name.as_deref().unwrap_or_default()));
    let (method, json) = args.question.method_and_body();
    match send_request(node.network, method, &node.addr, &path, json).await {
        Ok((200, body)) => Ok(print_line(safe_json(body.trim_end()))?),
        Ok((status, body)) => bail!("{} answered {status}: {}", node.addr, body.trim()),
        Err(error) => bail!("{error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_percent_encoded_in_paths() {
        assert_eq!(AdminQuery::Group.path("ns%a/b \u{fc}"), "/groups/ns%25a%2Fb%20%C3%BC");
        assert_eq!(AdminQuery::Groups.path(""), "/groups");
    }
}
