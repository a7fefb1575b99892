//! `raftmq user` and `raftmq config import`: manage the users of a cluster.

use std::io::{BufRead, Read};
use std::path::Path;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use raftmq_access::{check_secret, check_user_name, read_acl_file};
use raftmq_api::{
    DeleteUser, GetUser, ListAudit, ListUsers, ProblemKind, PutUser, Request, UserRole, percent_encoded,
};
use raftmq_world::{Credentials, World};
use serde_json::{Value, json};

use crate::admin::group_client::AdminClient;
use crate::admin::users::{UserList, UserView};
use crate::commands::operator::{CommonArgs, Operator, print_json};
use crate::commands::terminal::note;
use crate::output::print_line;
use crate::secret_file::new_password;
use crate::target::TargetArgs;

/// The groups whose users a command manages.
#[derive(Args, Clone, Debug)]
pub(crate) struct GroupSelection {
    #[command(flatten)]
    target: TargetArgs,
    /// Do not ask at a terminal
    #[arg(long, short, global = true)]
    yes: bool,
    /// Only this broker group, which has to be on the node. Default: all of the cluster
    #[arg(long, global = true, value_name = "NAME")]
    broker: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct UserArgs {
    #[command(flatten)]
    groups: GroupSelection,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: UserAction,
}

#[derive(Subcommand, Clone, Debug)]
enum UserAction {
    /// Show the users with their rules and limits
    List,
    Show(GetUser),
    Audit(ListAudit),
    /// Create a user, and print its token, NAME:SECRET
    #[command(alias = "create")]
    Add(UserValues),
    /// Change a user. Its open connections end if they lose a right that they use
    #[command(alias = "change")]
    Set {
        #[command(flatten)]
        values: UserValues,
        /// Replace the secret by a random one, and print the token
        #[arg(long, conflicts_with = "secret_from_stdin")]
        new_secret: bool,
        /// Let the user log in, or not
        #[arg(long, value_name = "true|false")]
        enabled: Option<bool>,
        /// Remove the permissions and the denials for a resource
        #[arg(long, value_name = "RESOURCE")]
        revoke: Vec<String>,
    },
    /// Delete a user, and close its connections
    #[command(alias = "delete")]
    Remove {
        name: String,
    },
}

#[derive(Args, Clone, Debug)]
struct UserValues {
    name: String,
    /// The user's role in the admin API
    #[arg(long, value_enum)]
    role: Option<UserRole>,
    /// Allow actions on a resource, such as Topic:orders=Pub,Sub. This replaces its earlier permissions
    #[arg(long, value_name = "RULE")]
    allow: Vec<String>,
    /// Deny actions on a resource. This replaces its earlier permissions, and adds to its denials
    #[arg(long, value_name = "RULE")]
    deny: Vec<String>,
    /// Limit the sends and pulls on each node; 0 for any
    #[arg(long, value_name = "NUMBER")]
    requests_per_second: Option<u64>,
    /// Limit the bytes that the user sends to and gets from each node; 0 for any
    #[arg(long, value_name = "NUMBER")]
    bytes_per_second: Option<u64>,
    /// Read the secret from the first line of standard input
    #[arg(long)]
    secret_from_stdin: bool,
}

impl GroupSelection {
    fn operator(&self, json: bool, world: &World) -> anyhow::Result<Operator> {
        Operator::new(&CommonArgs { target: self.target.clone(), json, csv: false, yes: self.yes }, world)
    }

    async fn clients<'a>(&self, operator: &'a Operator) -> anyhow::Result<Vec<(String, AdminClient<'a>)>> {
        operator.node(self.broker.clone()).await?.groups().await
    }

    /// Changes a user in the whole cluster. Returns false if the node's groups have to be changed one by one.
    async fn change_all(&self, operator: &Operator, request: Request) -> anyhow::Result<bool> {
        if self.broker.is_some() {
            return Ok(false);
        }
        let Some(done) = operator.change_patiently(&request).await? else { return Ok(false) };
        let consequences = done.message.strip_prefix(&request.outcome(&done.brokers.join(", ")));
        consequences.filter(|text| !text.is_empty()).inspect(|text| note(&format!("warning:{text}")));
        Ok(true)
    }

    /// Sends a change to the leader of each group. The node's first group comes last, as its users decide about the login.
    async fn change(
        &self,
        operator: &Operator,
        method: &str,
        path: &str,
        body: &Value,
    ) -> anyhow::Result<()> {
        for (name, group) in self.clients(operator).await?.into_iter().rev() {
            let answer = group
                .request_leader(method, path, body)
                .await
                .with_context(|| format!("change the users of {name}"))?;
            let answer: Value = serde_json::from_str(&answer).context("read the answer to the change")?;
            for warning in answer["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                note(&format!("warning: {name}: {warning}"));
            }
        }
        Ok(())
    }
}

fn path_of(name: &str) -> anyhow::Result<String> {
    check_user_name(name).map_err(|why| ProblemKind::Invalid.with(why))?;
    Ok(format!("/users/{}", percent_encoded(name)))
}

pub(crate) async fn run(args: &UserArgs, world: &World) -> anyhow::Result<()> {
    let operator = args.groups.operator(args.json, world)?;
    let report = |name: &str, token: Option<String>, outcome: &str| match args.json {
        true => print_json(&json!({ "name": name, "token": token })),
        false => Ok(print_line(token.unwrap_or(format!("the user {name} is {outcome}")))?),
    };
    let (values, needs_secret, request) = match &args.action {
        UserAction::List if args.json => return operator.run(ListUsers::default()).await,
        UserAction::Show(get) => return operator.run(get.clone()).await,
        UserAction::Audit(list) => return operator.run(list.clone()).await,
        UserAction::List => return list(&args.groups, &operator).await,
        UserAction::Remove { name } => {
            let path = path_of(name)?;
            let request = Request::from(DeleteUser { name: name.clone() });
            operator.confirm_at_terminal(&request.effect().unwrap_or_default()).await?;
            if !args.groups.change_all(&operator, request).await? {
                args.groups.change(&operator, "DELETE", &path, &json!({})).await?;
            }
            return report(name, None, "deleted");
        }
        UserAction::Add(values) => (values, true, PutUser { create: true, ..PutUser::default() }),
        UserAction::Set { values, new_secret, enabled, revoke } => {
            (values, *new_secret, PutUser { enabled: *enabled, revoke: revoke.clone(), ..PutUser::default() })
        }
    };
    let UserValues { name, role, allow, deny, requests_per_second, bytes_per_second, secret_from_stdin } =
        values.clone();
    let generated = (needs_secret && !secret_from_stdin).then(new_password).transpose()?;
    let secret = if secret_from_stdin { Some(read_secret()?) } else { generated.clone() };
    let request = PutUser { secret, role, allow, deny, requests_per_second, bytes_per_second, ..request };
    let path = path_of(&name)?;
    if !args.groups.change_all(&operator, PutUser { name: name.clone(), ..request.clone() }.into()).await? {
        args.groups.change(&operator, "POST", &path, &json!(request)).await?;
    }
    report(&name, generated.map(|secret| Credentials::new(&name, secret).to_token()), "stored")
}

fn read_secret() -> anyhow::Result<String> {
    let mut line = String::new();
    std::io::stdin().lock().take(4096).read_line(&mut line).context("read the secret from standard input")?;
    let secret = line.trim_end_matches(['\r', '\n']);
    check_secret(secret).map_err(|why| ProblemKind::Invalid.with(why))?;
    Ok(secret.to_owned())
}

async fn list(groups: &GroupSelection, operator: &Operator) -> anyhow::Result<()> {
    for (name, group) in groups.clients(operator).await? {
        let UserList { items, trusted_addresses } = group.fetch(&group.addr, "/users").await?;
        print_line(format_args!("{name} has {} users", items.len()))?;
        if !trusted_addresses.is_empty() {
            print_line(format_args!("requests from {} are not checked", trusted_addresses.join(", ")))?;
        }
        items.iter().flat_map(describe).try_for_each(print_line)?;
    }
    Ok(())
}

fn describe(user: &UserView) -> Vec<String> {
    let limit = |rate, unit| (rate > 0).then(|| format!("at most {rate} {unit} per second"));
    let facts = [
        Some(user.name.clone()),
        user.is_super.then(|| "super user".to_owned()),
        (!user.is_enabled).then(|| "disabled".to_owned()),
        (!user.trusted_addresses.is_empty())
            .then(|| format!("needs no signature from {}", user.trusted_addresses.join(" and "))),
        limit(user.limits.requests_per_second, "requests"),
        limit(user.limits.bytes_per_second, "bytes"),
    ];
    let rules = user.rules.iter().map(|rule| {
        let sources = if rule.sources.is_empty() {
            String::new()
        } else {
            format!(" from {}", rule.sources.join(", "))
        };
        let (decision, tier) =
            (if rule.allows { "allow" } else { "deny " }, if rule.is_default { " by default" } else { "" });
        format!("  {decision} {}={}{sources}{tier}", rule.resource, rule.actions.join(","))
    });
    [facts.into_iter().flatten().collect::<Vec<_>>().join(", ")].into_iter().chain(rules).collect()
}

/// Reports on each line of the file, and stores its accounts if no line has an error.
pub(crate) async fn import_users(
    (path, text): (&Path, &str),
    is_dry_run: bool,
    groups: &GroupSelection,
    world: &World,
) -> anyhow::Result<()> {
    let file = path.display();
    let (acl, reports) = read_acl_file(text);
    reports.iter().try_for_each(|report| print_line(format_args!("{file}:{report}")))?;
    let errors = reports.iter().filter(|report| report.is_error).count();
    let acl = acl.with_context(|| format!("nothing is imported, as {file} has errors in {errors} places"))?;
    ensure!(acl != Default::default(), "{file} has no accounts and no addresses");
    if is_dry_run {
        note("An import replaces all rules of the users that exist already, also their denials.");
        return Ok(print_line(format_args!("{} users would be imported", acl.accounts.len()))?);
    }
    groups.change(&groups.operator(false, world)?, "POST", "/users", &json!({ "plain_acl": text })).await?;
    Ok(print_line(format_args!("{} users are imported", acl.accounts.len()))?)
}
