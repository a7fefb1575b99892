//! The command line. The flags of a broker are defined with its other settings, in `config/settings.rs`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use raftmq_bench::BenchArgs;

use crate::cli::backup::copy::BackupArgs;
use crate::cli::backup::restore::RestoreArgs;
use crate::cli::config::ConfigAction;
use crate::cli::context::ContextArgs;
use crate::cli::doctor::DoctorArgs;
use crate::cli::init::InitArgs;
use crate::cli::log::LogArgs;
use crate::cli::member::MemberArgs;
use crate::cli::migrate::MigrateAction;
use crate::cli::nouns::{Noun, OverviewArgs};
use crate::cli::operations::examples::with_examples;
use crate::cli::receive::ReceiveArgs;
use crate::cli::recover::RecoverArgs;
use crate::cli::released::AdminArgs;
use crate::cli::send::SendArgs;
use crate::cli::trial::{ClusterArgs, DevArgs};
use crate::cli::user::UserArgs;
use crate::cli::wording;
use crate::config::{BrokerArgs, SettingFlags, Sources};
use crate::security::SecurityArgs;
use crate::security::cert_command::CertArgs;
use crate::supervisor::supervise::SuperviseArgs;

/// The top-level help lists the commands by these tasks.
const COMMANDS_BY_TASK: [(&str, &str); 10] = [
    ("Try it out", "dev, cluster, send, receive, bench"),
    ("Choose a cluster", "context"),
    ("Topics and messages", "topic, message, delay, transaction"),
    ("Consumers", "group, offset, dlq, client"),
    ("Operate a cluster", "status, cluster, member, settings, user"),
    ("Set up a host", "init, config, cert, completion"),
    ("Run a node", "broker, supervise, namesrv"),
    ("Examine a node", "doctor, log"),
    ("Protect data", "archive, backup, restore, recover"),
    ("Move from RocketMQ", "migrate"),
];

/// A message broker for Apache RocketMQ clients whose commit log is a Raft log
#[derive(Parser, Debug)]
#[command(name = "raftmq", version, propagate_version = true)]
#[cfg_attr(test, command(term_width = 100))]
pub struct Cli {
    #[command(subcommand)]
    pub(crate) role: RoleArgs,
}

impl Cli {
    /// Parses the arguments of this process. Invalid ones and requests for help end it.
    pub fn from_process() -> Self {
        Self::from_words(&std::env::args_os().collect::<Vec<_>>()).unwrap_or_else(|error| error.exit())
    }

    pub(super) fn from_words(words: &[OsString]) -> Result<Self, clap::Error> {
        let shows_all = words.iter().any(|word| word == wording::HELP_ALL);
        let command = wording::with_synonyms(wording::with_short_helps(Self::with_examples(), shows_all));
        Self::from_arg_matches(
            &command.try_get_matches_from(words).map_err(|error| wording::with_tip(error, words))?,
        )
    }

    /// Returns the definition of the command line, with examples in its help.
    pub(crate) fn with_examples() -> clap::Command {
        let tasks = COMMANDS_BY_TASK.map(|(task, commands)| format!("  {task:<22}{commands}\n")).concat();
        with_examples(Self::command(), "")
            .mut_subcommand("cluster", wording::with_cluster_sections)
            .help_template(format!(
                "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{tasks}\n\
             `raftmq COMMAND --help` explains a command, with examples.\n\n{{options}}"
            ))
    }

    /// Returns the settings of a broker from its flags alone, without the environment or a file.
    ///
    /// # Errors
    /// The command line starts no broker, or its settings are invalid.
    pub fn into_broker(self) -> anyhow::Result<BrokerArgs> {
        let RoleArgs::Broker(flags) = self.role else {
            anyhow::bail!(
                "expected the arguments of `raftmq broker`, but the command line has another command"
            )
        };
        Ok(Sources::of_flags(flags).resolve()?.args)
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum RoleArgs {
    /// Run one node on this machine for development, without any settings
    Dev(DevArgs),
    /// Show or change any cluster, or run a trial cluster of three nodes on this machine
    Cluster(ClusterArgs),
    /// Show the state of the cluster and what needs attention; short for `cluster overview`
    Status(OverviewArgs),
    /// Print the version
    #[command(hide = true)]
    Version,
    /// Write a manual page for each command into a directory
    #[command(hide = true)]
    ManualPages { dir: PathBuf },
    /// Write the settings, the shared secret and the systemd units for a broker group on real hosts
    Init(InitArgs),
    /// Run a node, and also a name server if --namesrv-listen is set
    Broker(SettingFlags),
    /// Run a node, and restart it when it crashes or hangs. Clients that connect during a restart wait instead of being refused
    Supervise(SuperviseArgs),
    /// Run only a name server
    Namesrv(Box<NamesrvArgs>),
    /// Check, show and explain settings, or import RocketMQ's settings and users
    #[command(subcommand)]
    Config(ConfigAction),
    /// Save clusters under names, and select the cluster that commands connect to
    Context(ContextArgs),
    /// Check this host and its node, or create a file for a bug report
    Doctor(DoctorArgs),
    #[command(flatten)]
    Noun(Box<Noun>),
    /// Query a member's admin API
    #[command(hide = true)]
    Admin(AdminArgs),
    /// List a broker group's members, add or remove nodes, or transfer leadership
    Member(MemberArgs),
    /// List, add, change or remove users and their permissions
    User(Box<UserArgs>),
    /// Create or renew a certificate, and the certificate authority that signs it
    Cert(CertArgs),
    /// Recover a broker group that has permanently lost its majority, by creating a new broker group from the data of one
    /// stopped member
    Recover(RecoverArgs),
    /// Move the topics of a running RocketMQ cluster to a RaftMQ broker group, or back, while the clients keep running
    #[command(subcommand)]
    Migrate(Box<MigrateAction>),
    /// Copy running broker groups to a directory or to S3-compatible storage, or update such a copy
    Backup(BackupArgs),
    /// Create the first member of a new broker group from a backup, or restore a single topic from a backup
    Restore(RestoreArgs),
    /// Verify or print the log of a stopped member, a running member or a backup
    Log(LogArgs),
    /// Send a message and print where it is stored; short for `message send`
    Send(SendArgs),
    /// Print a topic's messages, one per line; short for `message receive`
    Receive(ReceiveArgs),
    /// Measure a broker's throughput and latency under full load
    Bench(Box<BenchArgs>),
    /// Print the script that lets a shell complete commands and flags
    Completion { shell: clap_complete::Shell },
    /// Acknowledge sends without storing them, to measure the cost of the protocol alone
    #[command(hide = true)]
    NullServer(NullServerArgs),
}

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct NamesrvArgs {
    /// The address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:9876")]
    pub(crate) listen: SocketAddr,
    /// The directory for the settings that operators change with mqadmin's updateKvConfig, updateOrderConf and
    /// updateNamesrvConfig. Default: a directory in ~/.raftmq that is named after the address
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) security: SecurityArgs,
}

impl NamesrvArgs {
    /// Returns the directory for the name server's files. The default path includes the listen address, so that name servers on the
    /// same machine do not share files.
    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(|| {
            let home = PathBuf::from(std::env::var_os("HOME").unwrap_or_default());
            home.join(".raftmq").join(format!("namesrv-{}", self.listen))
        })
    }
}

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct NullServerArgs {
    /// The address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:10911")]
    pub(crate) listen: SocketAddr,
}

impl SuperviseArgs {
    /// Parses the broker's flags. Invalid ones end the process with an error.
    pub(crate) fn flags(&self) -> SettingFlags {
        let line = ["raftmq".into(), "broker".into()].into_iter().chain(self.broker.iter().cloned());
        match Cli::parse_from(line).role {
            RoleArgs::Broker(flags) => flags,
            _ => unreachable!("the line names the command `broker`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_raft::{FlushMode, Member};

    use super::*;
    use crate::cli::operations::examples::TASKS;
    use crate::cli::operations::operator::EXIT_STATUSES;

    const DOCUMENTED: [&str; 15] = [
        "context",
        "cluster",
        "member",
        "topic",
        "message",
        "group",
        "offset",
        "dlq",
        "delay",
        "transaction",
        "client",
        "settings",
        "archive",
        "user",
        "migrate",
    ];

    #[test]
    fn command_line_definition_is_consistent() {
        Cli::with_examples().debug_assert();
    }

    #[test]
    fn help_fits_a_screen_and_names_every_command() {
        let help = Cli::with_examples().render_long_help().to_string();
        assert!(help.lines().count() <= 24 && help.lines().all(|line| line.len() <= 80), "{help}");
        let listed: Vec<_> = COMMANDS_BY_TASK.iter().flat_map(|(_, names)| names.split(", ")).collect();
        for command in Cli::command().get_subcommands() {
            assert_eq!(listed.contains(&command.get_name()), !command.is_hide_set(), "{command}");
        }
    }

    #[test]
    fn examples_are_valid_commands() {
        for (_, line, _) in TASKS {
            let parts = line.split('\'').enumerate();
            let words =
                parts.flat_map(
                    |(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() },
                );
            Cli::try_parse_from(["raftmq"].into_iter().chain(words))
                .unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn document_of_commands_is_current() {
        let mut page =
            "\n## Exit status\n\n| status | meaning |\n|---|---|\n| 0 | done |\n| 1 | any other failure |\n"
                .to_owned();
        page.extend(EXIT_STATUSES.map(|(status, _, meaning)| format!("| {status} | {meaning} |\n")));
        page += "\n## Tasks\n\nTo see all flags of a command, add `--help`, as in `raftmq topic create --help`. `mqadmin` also needs `-n` with a name server, and often `-c` with the cluster. The `mqadmin` commands for a controller work only with RocketMQ.\n\n";
        page += "| task | `raftmq` | `mqadmin` |\n|---|---|---|\n";
        for (task, line, mqadmin) in TASKS {
            page += &format!(
                "| {task} | `{line}` | {} |\n",
                if mqadmin.is_empty() { "–".to_owned() } else { format!("`{mqadmin}`") }
            );
        }
        let mut further = Vec::new();
        let mut root = Cli::with_examples();
        root.build();
        for noun in DOCUMENTED {
            let verbs = root.find_subcommand(noun).unwrap().get_subcommands();
            for verb in verbs.filter(|verb| !verb.is_hide_set() && verb.get_name() != "help") {
                let path = format!("{noun} {}", verb.get_name());
                if verb.get_after_help().is_none() {
                    assert_eq!(noun, "cluster", "{path} has no example");
                    further.push(format!("`{}`", verb.get_name()));
                }
            }
        }
        page +=
            &format!("\n`raftmq cluster --help` describes these further commands: {}.\n", further.join(", "));
        crate::generated_pages::check_page("docs/reference/cli.md", &page);
    }

    #[test]
    fn broker_arguments_are_parsed() {
        let line = "raftmq broker --id 2 --dir d --peers 1=127.0.0.1:1,2=127.0.0.1:2 --segment-size 64MiB \
                    --election-ms 100-150 --flush async --namesrv-listen 127.0.0.1:9877";
        let args = Cli::try_parse_from(line.split_whitespace()).unwrap().into_broker().unwrap();
        assert_eq!((args.id, args.segment_size, args.election_ms), (2, 64 << 20, (100, 150)));
        assert_eq!(args.peers[1], Member { id: 2, raft: "127.0.0.1:2".into() });
        assert_eq!((args.heartbeat_ms, args.threads, args.flush), (50, None, FlushMode::Async));
    }
}
