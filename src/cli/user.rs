//! `raftmq user` and `raftmq config import`: manage the users of a cluster.

use std::io::{BufRead, Read};
use std::path::Path;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use raftmq_access::{check_secret, check_user_name, read_acl_file};
use raftmq_api::*;
use raftmq_message::matched_texts::EARLIER_RELEASE;
use raftmq_world::{Credentials, World};
use serde_json::json;

use crate::cli::operations::operator::{CommonArgs, Operator, print_json};
use crate::cli::operations::terminal::{is_watched, note};
use crate::cli::target::TargetArgs;
use crate::http_client::remote_error::RemoteError;
use crate::output::print_line;
use crate::security::secret_file::new_password;

/// The groups whose users a command manages.
#[derive(Args, Clone, Debug)]
pub(crate) struct GroupSelection {
    #[command(flatten)]
    target: TargetArgs,
    /// Do not ask for confirmation
    #[arg(long, short, global = true)]
    yes: bool,
    /// Only this broker group. Default: all broker groups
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
    /// Change a user. If the user loses a permission, the broker closes the user's connections that rely on that permission
    #[command(alias = "change")]
    Set {
        #[command(flatten)]
        values: UserValues,
        /// Replace the secret by a random one, and print the token
        #[arg(long, conflicts_with = "secret_from_stdin")]
        new_secret: bool,
        /// The user can log in only while this is true
        #[arg(long, value_name = "true|false")]
        enabled: Option<bool>,
        /// Remove the permissions and the denials for a resource
        #[arg(long, value_name = "RESOURCE")]
        revoke: Vec<String>,
        /// Make the change even if it demotes or disables the last enabled super user
        #[arg(long)]
        force: bool,
    },
    #[command(alias = "delete")]
    Remove(DeleteUser),
    /// Copy the users of one broker group to all other broker groups. Users that do not exist in the source broker group are
    /// deleted from the other broker groups
    Copy {
        /// The broker group whose users are copied
        #[arg(long, value_name = "NAME")]
        from: String,
    },
}

#[derive(Args, Clone, Debug)]
struct UserValues {
    name: String,
    /// The user's role in the HTTP API and the web UI
    #[arg(long, value_enum)]
    role: Option<UserRole>,
    /// Allow actions on a resource, such as Topic:orders=Pub,Sub. This replaces the user's earlier permissions for that resource
    #[arg(long, value_name = "RULE")]
    allow: Vec<String>,
    /// Deny actions on a resource. This also removes all of the user's existing permissions for that resource, unless you
    /// allow those actions again. Earlier denials stay in effect
    #[arg(long, value_name = "RULE")]
    deny: Vec<String>,
    /// The maximum number of send and pull requests per second that the user can make on each node. 0 means no limit
    #[arg(long, value_name = "NUMBER")]
    requests_per_second: Option<u64>,
    /// Limit the bytes per second that the user sends to and gets from each node, counted together. 0 means no limit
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
}

pub(crate) async fn run(args: &UserArgs, world: &World) -> anyhow::Result<()> {
    let operator = args.groups.operator(args.json, world)?;
    let broker = args.groups.broker.clone();
    let report = |name: &str, token: Option<String>, outcome: &str| match args.json {
        true => print_json(&json!({ "name": name, "token": token })),
        false => Ok(print_line(token.unwrap_or(format!("the user {name} is {outcome}")))?),
    };
    let (values, needs_secret, request) = match &args.action {
        UserAction::List if args.json => {
            return operator.run(ListUsers { broker, ..ListUsers::default() }).await;
        }
        UserAction::Show(get) => return operator.run(GetUser { broker, ..get.clone() }).await,
        UserAction::Audit(list) => return operator.run(list.clone()).await,
        UserAction::List => return list(broker, &operator).await,
        UserAction::Remove(old) => {
            if operator.is_logged_in_as(&old.name) {
                note(
                    "warning: this is your own login. If no other user has the role `own`, you will need \
                     the ACL key to manage users",
                );
            }
            let request = Request::from(DeleteUser { broker, ..old.clone() });
            operator.confirm_at_terminal(&request.effect().unwrap_or_default()).await?;
            operator.change(&request).await?;
            return report(&old.name, None, "deleted");
        }
        UserAction::Copy { from } => {
            let request = Request::from(CopyUsers { from: from.clone(), broker });
            operator.confirm_at_terminal(&request.effect().unwrap_or_default()).await?;
            return operator.run(request).await;
        }
        UserAction::Add(values) => (values, true, PutUser { create: true, ..PutUser::default() }),
        UserAction::Set { values, new_secret, enabled, revoke, force } => {
            let change =
                PutUser { enabled: *enabled, revoke: revoke.clone(), force: *force, ..PutUser::default() };
            (values, *new_secret, change)
        }
    };
    let UserValues { name, role, allow, deny, requests_per_second, bytes_per_second, secret_from_stdin } =
        values.clone();
    let generated = (needs_secret && !secret_from_stdin).then(new_password).transpose()?;
    let secret = if secret_from_stdin { Some(read_secret()?) } else { generated.clone() };
    let request = PutUser { secret, role, allow, deny, requests_per_second, bytes_per_second, ..request };
    check_user_name(&name).map_err(|why| ProblemKind::Invalid.with(why))?;
    let get = GetUser { name: name.clone(), broker: broker.clone() };
    // The brokers that lack the user would store another secret than those that have it.
    if request.create
        && generated.is_some()
        && let Ok(answer) = operator.fetch(get).await
    {
        let brokers = split_answer::<User>(&answer)?.0.brokers.join(", ");
        let text = format!(
            "the user {name} exists already on {brokers}: change that user with `raftmq user set`, or choose \
             another name"
        );
        return Err(ProblemKind::Exists.with(text).into());
    }
    let locks_out = !request.create && (request.secret.is_some() || request.enabled == Some(false));
    let request = Request::from(PutUser { name: name.clone(), broker, ..request });
    if locks_out && is_watched() {
        operator.confirm_at_terminal(&request.effect().unwrap_or_default()).await?;
    }
    let token = generated.map(|secret| Credentials::new(&name, secret).to_token());
    let Err(error) = operator.change(&request).await else { return report(&name, token, "stored") };
    // Some brokers may have the new secret, which nobody else knows.
    if token.is_some()
        && matches!(error.downcast_ref(), Some(Problem { kind: ProblemKind::OutcomeUnknown, .. }))
    {
        report(&name, token, "stored")?;
    }
    Err(error)
}

fn read_secret() -> anyhow::Result<String> {
    let mut line = String::new();
    std::io::stdin().lock().take(4096).read_line(&mut line).context("read the secret from standard input")?;
    let secret = line.trim_end_matches(['\r', '\n']);
    check_secret(secret).map_err(|why| ProblemKind::Invalid.with(why))?;
    Ok(secret.to_owned())
}

async fn list(only: Option<String>, operator: &Operator) -> anyhow::Result<()> {
    let all = split_answer::<Page<Broker>>(&operator.fetch(ListBrokers {}).await?)?.0.items;
    let names = only.map_or_else(|| all.into_iter().map(|broker| broker.name).collect(), |name| vec![name]);
    for name in &names {
        let answer = match operator.send(GetBrokerUsers { broker: name.clone() }).await {
            Err(RemoteError::EarlierRelease { problem, .. }) => {
                note(&format!(
                    "warning: {name} runs RocketMQ or {EARLIER_RELEASE}, so details may be missing"
                ));
                let mut users =
                    split_answer::<Page<User>>(&operator.fetch(ListUsers::default()).await?)?.0.items;
                users.retain(|user| user.brokers.contains(name));
                // A broker that refuses operations has users that are unknown.
                if users.is_empty() && problem.kind == ProblemKind::Refused {
                    continue;
                }
                BrokerUsers { users, trusted_addresses: Vec::new() }
            }
            Err(RemoteError::NoConnection(problem) | RemoteError::Other(problem))
                if problem.kind == ProblemKind::Unavailable && names.len() > 1 =>
            {
                note(&format!("warning: {problem}"));
                continue;
            }
            answer => split_answer(&answer.map_err(Problem::from)?)?.0,
        };
        let BrokerUsers { users, trusted_addresses } = answer;
        print_line(format_args!("{name} has {} users", users.len()))?;
        if !trusted_addresses.is_empty() {
            print_line(format_args!("requests from {} are not checked", trusted_addresses.join(", ")))?;
        }
        users.iter().flat_map(describe).try_for_each(print_line)?;
    }
    Ok(())
}

fn describe(user: &User) -> Vec<String> {
    let limit = |rate, unit| (rate > 0).then(|| format!("at most {rate} {unit} per second"));
    let facts = [
        Some(user.name.clone()),
        (user.role == UserRole::Own).then(|| "super user".to_owned()),
        (!user.is_enabled).then(|| "disabled".to_owned()),
        (!user.trusted_addresses.is_empty())
            .then(|| format!("needs no signature from {}", user.trusted_addresses.join(" and "))),
        limit(user.requests_per_second, "requests"),
        limit(user.bytes_per_second, "bytes"),
    ];
    let rules = user.rules.iter().filter_map(|rule| rule.split_once(' '));
    let rules = rules.map(|(decision, rest)| format!("  {decision:<5} {rest}"));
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
    let acl =
        acl.with_context(|| format!("nothing is imported, because {file} has errors in {errors} places"))?;
    ensure!(
        acl != Default::default(),
        "nothing is imported, because {file} has no accounts and no addresses"
    );
    if is_dry_run {
        note(
            "If a user exists already, the import replaces all rules of that user, including the rules \
             that deny access.",
        );
        return Ok(print_line(format_args!("{} users would be imported", acl.accounts.len()))?);
    }
    let import = ImportUsers { plain_acl: text.to_owned(), broker: groups.broker.clone() };
    groups.operator(false, world)?.change(&import.into()).await?;
    match acl.accounts.len() {
        1 => Ok(print_line("1 user is imported")?),
        count => Ok(print_line(format_args!("{count} users are imported"))?),
    }
}
