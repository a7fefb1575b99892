//! `raftmq admin`, which prints the answers of one node, and `raftmq config set`.
//! Programs that were written against earlier releases use them, so their output stays as it is.

use anyhow::bail;
use clap::{Args, ValueEnum};
use raftmq_api::text::safe_json;
use raftmq_api::{ChangeSetting, Request, percent_encoded};
use raftmq_world::World;

use crate::cli::operations::operator::{CommonArgs, Operator};
use crate::cli::operations::terminal::{confirm, is_watched};
use crate::cli::target::TargetArgs;
use crate::config::settings::Setting;
use crate::config::{Assignment, ConfigError, Origin};
use crate::http_client::group::AdminClient;
use crate::http_client::request::send_request;
use crate::output::print_line;

/// The target and the query of the command.
#[derive(Args, Clone, Debug)]
pub(crate) struct AdminArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// One of the node's broker groups. Default: the first one
    #[arg(long, value_name = "NAME")]
    broker: Option<String>,
    /// The query. `ready` and `health` exit with status 1 if the answer is no
    #[arg(value_enum)]
    question: AdminQuery,
    /// The name for `group`, or the `queue_offset` of the transaction for `commit` and `rollback`
    #[arg(required_if_eq_any([("question", "group"), ("question", "commit"), ("question", "rollback")]))]
    name: Option<String>,
    /// With `ready`: count a leading node with full disks as ready
    #[arg(long)]
    full_disks_ok: bool,
    /// With `ready`: require a replica of every broker group of the cluster
    #[arg(long)]
    all_replicas: bool,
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
    /// Returns the URL path of the query. `name` identifies the group or transaction.
    fn path(self, name: &str) -> String {
        match self {
            Self::Group => format!("/groups/{}", percent_encoded(name)),
            Self::Commit | Self::Rollback => format!("/transactions/{}", percent_encoded(name)),
            Self::SystemTopics => "/topics?system=true".to_owned(),
            Self::Ready => "/health/ready".to_owned(),
            word => format!("/{word:?}").to_lowercase(),
        }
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
pub(crate) async fn run_admin(args: &AdminArgs, world: &World) -> anyhow::Result<()> {
    let target = args.target.resolve(world)?;
    // Another node must not answer a health check in place of the first.
    let addr = target.addresses[0].clone();
    let node = AdminClient { network: &*target.world.network, addr, broker: args.broker.clone() };
    let path = node.path_of_group(&args.question.path(args.name.as_deref().unwrap_or_default()));
    let options =
        [args.full_disks_ok.then_some("full_disks=ok"), args.all_replicas.then_some("replicas=all")];
    let query = options.into_iter().flatten().collect::<Vec<_>>().join("&");
    let path = if query.is_empty() { path } else { format!("{path}?{query}") };
    let (method, json) = args.question.method_and_body();
    if method != "GET" && is_watched() {
        confirm(&format!("This ends a transaction at {}, from {}.", node.addr, target.origin))?;
    }
    match send_request(node.network, method, &node.addr, &path, json).await {
        Ok((200, body)) => Ok(print_line(safe_json(body.trim_end()))?),
        Ok((status, body)) => bail!("{} answered {status}: {}", node.addr, body.trim()),
        // Health checks of containers expect the exit status 1, so errors lose their class.
        Err(error) => bail!("{error}"),
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    change: ChangeSetting,
    #[command(flatten)]
    target: TargetArgs,
    /// Do not ask at a terminal
    #[arg(long, short)]
    yes: bool,
}

pub(crate) async fn set_config(args: &SetArgs, world: &World) -> anyhow::Result<()> {
    let ChangeSetting { key, value, .. } = &args.change;
    let setting = Setting::find(key).map_err(|problem| ConfigError::from(format!("{key:?}: {problem}")))?;
    let given = Assignment { setting, value: value.clone().into(), origin: Origin::Flag };
    given.group_value().map_err(ConfigError::from)?;
    let common = CommonArgs { target: args.target.clone(), yes: args.yes, ..CommonArgs::default() };
    let operator = Operator::new(&common, world)?;
    let request = Request::from(ChangeSetting { key: setting.key.into(), ..args.change.clone() });
    operator.confirm_risk(&request).await?;
    for name in operator.change(&request).await? {
        print_line(format_args!("{name} has {} = {}", setting.key, given.toml_value()))?;
    }
    Ok(())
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
