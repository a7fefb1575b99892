//! `raftmq context`: names clusters, and selects the one that commands talk to.

use clap::{Args, Subcommand};
use raftmq_api::ProblemKind;
use raftmq_api::text::quoted;
use raftmq_world::World;
use serde_json::{Value, json};

use crate::cli::contexts::{Context, Contexts};
use crate::cli::operations::operator::print_json;
use crate::cli::operations::terminal::note;
use crate::cli::target::{TargetArgs, parse_addresses, variable};
use crate::output::print_line;
use crate::security::ClientLogin;

#[derive(Args, Clone, Debug)]
pub(crate) struct ContextArgs {
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: ContextAction,
}

#[derive(Subcommand, Clone, Debug)]
enum ContextAction {
    /// List the contexts (saved clusters). A star marks the selected context
    List,
    /// Show which nodes a command would connect to, and why
    Show(TargetArgs),
    /// Save a cluster's addresses and login under a name. The login is taken from the environment variables whose names
    /// begin with RAFTMQ_CLIENT
    #[command(alias = "create")]
    Add {
        name: String,
        /// The HTTP addresses of nodes
        #[arg(long = "addr", value_name = "HOST:PORT,...")]
        addresses: String,
        /// The name servers for `send`, `receive` and `migrate`. By default, these commands get the addresses of the name
        /// servers from a node
        #[arg(long, value_name = "LIST")]
        namesrv: Option<String>,
    },
    /// Use this context for all commands, unless a flag or a variable names another cluster
    #[command(alias = "use")]
    Select { name: String },
    /// Stop using the selected context
    Unselect,
    /// Delete a context. This does not change its cluster
    #[command(alias = "delete")]
    Remove { name: String },
}

pub(crate) fn run(args: &ContextArgs, world: &World) -> anyhow::Result<()> {
    let is_change = !matches!(args.action, ContextAction::List | ContextAction::Show(_));
    let _lock = is_change.then(Contexts::lock).transpose()?;
    let mut all = Contexts::read()?;
    match &args.action {
        ContextAction::List => return list(&all, args.json),
        ContextAction::Show(flags) => return show(flags, args.json, world),
        ContextAction::Add { name, .. } if all.contexts.contains_key(name) => {
            let problem = format!("the context {} exists already: remove it first", quoted(name));
            return Err(ProblemKind::Exists.with(problem).into());
        }
        ContextAction::Add { name, addresses, namesrv } => {
            if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c)) {
                return Err(ProblemKind::Invalid
                    .with("the context's name is invalid: a name consists of letters, digits, -, _ and .")
                    .into());
            }
            let login = ClientLogin::of_environment();
            if let Some(user) = login.apply(world)?.network.credentials() {
                note(&format!("The context gets the login of {}, from the environment.", user.access_key));
            }
            let context = Context { addr: parse_addresses(addresses)?, namesrv: namesrv.clone(), login };
            all.contexts.insert(name.clone(), context);
        }
        ContextAction::Select { name } => all.selected = Some(all.get(name).map(|_| name.clone())?),
        ContextAction::Unselect => all.selected = None,
        ContextAction::Remove { name } => {
            all.get(name)?;
            all.contexts.remove(name);
            all.selected.take_if(|selected| selected == name);
        }
    }
    all.write()?;
    // A variable may take precedence over the selection.
    if let Ok(target) = TargetArgs::default().resolve(world) {
        note(&format!("Commands talk to {}, from {}.", target.addresses.join(","), target.origin));
    }
    if let ContextAction::Add { name, .. } = &args.action {
        note(&format!("To use the new context, run `raftmq context select {name}`."));
    }
    list(&all, args.json)
}

fn list(all: &Contexts, is_json: bool) -> anyhow::Result<()> {
    let is_selected = |name: &String| all.selected.as_ref() == Some(name);
    if is_json {
        let item = |(name, own): (&String, &Context)| {
            let Context { addr, namesrv, .. } = own;
            json!({ "name": name, "is_selected": is_selected(name), "addr": addr, "namesrv": namesrv })
        };
        return print_json(&json!({ "items": all.contexts.iter().map(item).collect::<Value>() }));
    }
    if all.contexts.is_empty() {
        note("There are no contexts: `raftmq context add` saves one.");
    }
    let width = all.contexts.keys().map(String::len).max().unwrap_or(0);
    for (name, context) in &all.contexts {
        let mark = if is_selected(name) { '*' } else { ' ' };
        print_line(format_args!("{mark} {name:<width$}  {}", context.addr.join(",")))?;
    }
    Ok(())
}

fn show(flags: &TargetArgs, is_json: bool, world: &World) -> anyhow::Result<()> {
    let target = flags.resolve(world)?;
    if let Some(list) = variable("NAMESRV").filter(|_| !flags.is_named()) {
        note(&format!("Clients such as `send` use the name servers {list}, from RAFTMQ_CLIENT_NAMESRV."));
    }
    let user = target.world.network.credentials().map(|login| login.access_key.clone());
    if is_json {
        return print_json(&json!({ "addr": target.addresses, "origin": target.origin, "user": user }));
    }
    let login = user.map_or("without a login".to_owned(), |user| format!("as {user}"));
    Ok(print_line(format_args!("{}, from {}, {login}", target.addresses.join(","), target.origin))?)
}
