//! `raftmq config`: checks, shows and explains settings, and imports RocketMQ's files.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use raftmq_access::decode_text;
use raftmq_store::Identity;
use raftmq_tls::fault_warning;
use raftmq_world::World;
use serde::Deserialize;
use serde_json::json;

use crate::cli::operations::operator::print_json;
use crate::cli::released::{SetArgs, set_config};
use crate::cli::user::{GroupSelection, import_users};
use crate::config::file::read_text;
use crate::config::import::Import;
use crate::config::settings::{SETTINGS, Scope, Setting};
use crate::config::{
    Assignment, BrokerArgs, Config, ConfigError, Origin, SettingFlags, Sources, document, unknown_variables,
};
use crate::http_client::group::AdminClient;
use crate::node::member_config::{MemberConfig, read_secret};
use crate::output::print_line;
use crate::security::{Security, read_initial_users, world_of_node};
use crate::storage::archive_bucket;

/// The actions of `raftmq config`.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ConfigAction {
    /// Check a node's settings. If the node is running, also compare its settings with the values that its broker groups use
    ///
    /// The exit status is 0 if there is no problem, 1 if a broker group uses values that differ from the node's settings,
    /// and 2 if the settings are invalid.
    Check {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        flags: SettingFlags,
    },
    /// Print all settings of a node in the format of a configuration file, and show where each value comes from
    Show(SettingFlags),
    /// Describe one setting, or list all settings
    Explain {
        /// The key or the flag of a setting, or RocketMQ's name for it
        #[arg(allow_hyphen_values = true)]
        key: Option<String>,
    },
    /// Change a setting of running broker groups, as `settings set` does
    #[command(hide = true)]
    Set(SetArgs),
    /// Convert a broker.conf and a namesrv.conf to a raftmq.toml, or import the accounts of a plain_acl.yml into running broker groups
    ///
    /// The command reports what it has done with each line of the files.
    Import(ImportArgs),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ImportArgs {
    /// The RocketMQ files of one host (broker.conf, namesrv.conf and tls.properties), or one plain_acl.yml
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The file of settings to create
    #[arg(long, value_name = "FILE", default_value = "raftmq.toml")]
    out: PathBuf,
    /// Only print the report, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    groups: GroupSelection,
}

pub(crate) async fn run(action: &ConfigAction, world: &World) -> anyhow::Result<()> {
    let resolve = |flags: &SettingFlags| Sources::read(flags.clone(), true)?.resolve();
    match action {
        ConfigAction::Check { json: true, flags } => check_as_json(resolve(flags), world).await,
        ConfigAction::Check { flags, .. } => check(&resolve(flags)?, world).await,
        ConfigAction::Show(flags) => Ok(print_line(show(&resolve(flags)?))?),
        ConfigAction::Explain { key: None } => Ok(print_line(document::overview())?),
        ConfigAction::Explain { key: Some(key) } => {
            let of_rocketmq = SETTINGS.iter().find(|setting| !key.is_empty() && setting.rocketmq == key);
            Ok(print_line(document::explain(of_rocketmq.map_or_else(|| find(key), Ok)?))?)
        }
        ConfigAction::Set(args) => set_config(args, world).await,
        ConfigAction::Import(args) => import(args, world).await,
    }
}

fn find(key: &str) -> Result<&'static Setting, ConfigError> {
    Ok(Setting::find(key).map_err(|problem| format!("{key:?}: {problem}"))?)
}

/// Returns the settings as a file that gives the same settings. Defaults are in comments.
pub(crate) fn show(config: &Config) -> String {
    let line = |given: &Assignment| {
        let assignment = format!("{} = {}", given.setting.key, given.toml_value());
        match &given.origin {
            Origin::Default => format!("# {assignment}"),
            Origin::File { path, line } => format!("{assignment:<50} # {}:{line}", path.display()),
            Origin::Environment => format!("{assignment:<50} # {}", given.setting.variable()),
            Origin::Flag => format!("{assignment:<50} # --{}", given.setting.flag()),
        }
    };
    config.effective.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Makes the checks of a start that need no running node: the groups' addresses, secrets, certificates and the data directory.
pub(crate) fn check_start(args: &BrokerArgs, world: &World) -> Result<(), ConfigError> {
    let problem = |error: anyhow::Error| ConfigError::from(format!("{error:#}"));
    read_secret(args, &*world.disk).map_err(problem)?;
    Security::load(&args.security, world).map_err(problem)?;
    read_initial_users(&args.security, &*world.disk).map_err(problem)?;
    args.archive.as_ref().map(archive_bucket::open).transpose().map_err(problem)?;
    // A node that joins gets its peers, name servers and fixed settings from the group.
    if !args.join_addresses().is_empty() {
        return Ok(());
    }
    MemberConfig::of_all_groups(args).map_err(problem)?;
    let Ok(stored) = Identity::read(&*world.disk, &args.dir) else { return Ok(()) };
    let pairs = [
        ("id", args.id.to_string(), stored.node_id.to_string()),
        ("cluster", args.cluster.clone(), stored.cluster),
        ("broker_name", args.broker_name.clone(), stored.broker_name),
        ("segment_size", args.segment_size.to_string(), stored.segment_bytes.to_string()),
    ];
    let differences =
        pairs.into_iter().filter(|(_, given, stored)| given != stored).map(|(key, given, stored)| {
            let dir = args.dir.display();
            match key {
                "id" => format!(
                    "id is {given}, but {dir} is the data directory of node {stored}. If `peers` lists this \
                     host as node {stored}, use that node's settings and keep the directory. If it is node \
                     {given}, keep this id, stop both nodes and move each directory to its node's host"
                ),
                _ => format!(
                    "{key} is {given}, but {dir} was created with {stored}: set it to that value, because \
                     this setting cannot change"
                ),
            }
        });
    let differences: Vec<_> = differences.collect();
    if differences.is_empty() { Ok(()) } else { Err(ConfigError(differences)) }
}

/// Describes the faults of the node's certificate that do not prevent a start.
pub(crate) fn certificate_warnings(args: &BrokerArgs, world: &World) -> Vec<String> {
    let security = Security::load(&args.security, world);
    let faults = security.map(|security| security.certificate_faults(&args.certified_addresses()));
    faults.iter().flatten().map(|fault| fault_warning(fault)).collect()
}

async fn check(config: &Config, world: &World) -> anyhow::Result<()> {
    check_start(&config.args, world)?;
    let of_file = config.file.as_ref().map(|file| format!(" in {}", file.display()));
    print_line(format_args!("the settings{} are valid", of_file.unwrap_or_default()))?;
    for (old, new) in &config.overridden {
        print_line(format_args!("{old} does not apply, because {new} takes precedence"))?;
    }
    unknown_variables().iter().try_for_each(print_line)?;
    certificate_warnings(&config.args, world).iter().try_for_each(print_line)?;
    match group_differences(config, world).await {
        Ok(differences) if differences.is_empty() => {
            Ok(print_line("the running node's broker groups have the same values")?)
        }
        Ok(differences) => {
            differences.iter().try_for_each(print_line)?;
            bail!("the settings given here differ from the settings that the running broker group uses")
        }
        Err(error) => Ok(print_line(format_args!(
            "the settings are not compared with a running broker group: {error:#}"
        ))?),
    }
}

/// Prints the result of [`check`]. `differences` is null if no running group was compared.
async fn check_as_json(config: Result<Config, ConfigError>, world: &World) -> anyhow::Result<()> {
    let config = config.and_then(|config| check_start(&config.args, world).map(|()| config));
    let differences = match &config {
        Ok(config) => group_differences(config, world).await.ok(),
        Err(_) => None,
    };
    let errors = config.as_ref().err().map_or(&[][..], |error| &error.0);
    let overridden = config.iter().flat_map(|config| &config.overridden);
    let overridden =
        overridden.map(|(old, new)| format!("{old} does not apply, because {new} takes precedence"));
    let of_certificate = config.iter().flat_map(|config| certificate_warnings(&config.args, world));
    let warnings: Vec<_> = overridden.chain(unknown_variables()).chain(of_certificate).collect();
    print_json(&json!({ "errors": errors, "warnings": warnings, "differences": differences }))?;
    config?;
    ensure!(
        differences.is_none_or(|all| all.is_empty()),
        "the settings given here differ from the settings that the running broker group uses"
    );
    Ok(())
}

/// Asks the node for the settings of its groups, and describes each one that differs from a value that the operator has given.
///
/// # Errors
/// The node does not answer.
pub(crate) async fn group_differences(config: &Config, world: &World) -> anyhow::Result<Vec<String>> {
    #[derive(Deserialize)]
    struct Item {
        name: String,
        value: String,
    }
    let given = config
        .effective
        .iter()
        .filter(|given| given.setting.scope == Scope::Group && given.origin != Origin::Default);
    let given: Vec<_> = given.filter_map(|given| given.group_value().ok()).collect();
    let world = world_of_node(&config.args.security, world);
    let node = AdminClient {
        network: &*world.network,
        addr: config.args.local_admin_address().to_string(),
        broker: None,
    };
    let mut differences = Vec::new();
    for (name, group) in node.groups().await? {
        let current: Vec<_> =
            group.list::<Item>("/settings").await?.into_iter().map(|item| (item.name, item.value)).collect();
        differences.extend(given.iter().filter_map(|value| value.difference(&name, &current)));
    }
    Ok(differences)
}

/// Returns true for a file of accounts, which has a YAML name or one of the two keys of such a file.
fn is_acl_file(path: &Path, text: &str) -> bool {
    let is_key =
        |line: &str| line.starts_with("accounts:") || line.starts_with("globalWhiteRemoteAddresses:");
    has_yaml_name(path) || text.lines().any(is_key)
}

fn has_yaml_name(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "yml" || end == "yaml")
}

/// Reads a file to import. A file of accounts may be larger than one of settings.
fn read_import(path: &Path, world: &World) -> anyhow::Result<String> {
    if !has_yaml_name(path) {
        return Ok(read_text(path, "")?);
    }
    let content = world.disk.read(path).with_context(|| format!("read {}", path.display()))?;
    Ok(decode_text(&content.with_context(|| format!("there is no file {}", path.display()))?))
}

async fn import(args: &ImportArgs, world: &World) -> anyhow::Result<()> {
    // Each file is read only once, as it may be a pipe.
    let files = args.files.iter().map(|path| Ok((path.clone(), read_import(path, world)?)));
    let files = files.collect::<anyhow::Result<Vec<_>>>()?;
    if let Some((acl, text)) = files.iter().find(|(path, text)| is_acl_file(path, text)) {
        ensure!(
            files.len() == 1,
            "cannot import users together with other files: import {} by itself, once the broker group is \
             running",
            acl.display()
        );
        return import_users((acl, text), args.dry_run, &args.groups, world).await;
    }
    let import = Import::of_files(&files)?;
    import.report().try_for_each(print_line)?;
    if args.dry_run {
        return Ok(print_line(import.summary())?);
    }
    let out = args.out.display();
    create_file(&args.out, &import.to_toml())
        .with_context(|| format!("create {out}; --out names another file"))?;
    print_line(format_args!("{out} is written: {}", import.summary()))?;
    let flags = SettingFlags::of_file(args.out.clone());
    let config = Sources::read(flags, false).and_then(Sources::resolve);
    if let Err(problem) = config.and_then(|config| check_start(&config.args, world)) {
        print_line(format_args!("a node cannot start with this file yet: {problem}"))?;
    }
    Ok(())
}

/// Writes a file that must not exist yet.
#[expect(clippy::disallowed_types, reason = "writes an ordinary file for an operator")]
fn create_file(path: &Path, text: &str) -> std::io::Result<()> {
    std::io::Write::write_all(&mut std::fs::File::create_new(path)?, text.as_bytes())
}
