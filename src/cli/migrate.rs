//! `raftmq migrate` and `raftmq cluster drain`. The crate `raftmq-migrate` does the work.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use raftmq_api::ProblemKind;
use raftmq_api::text::one_line;
use raftmq_client::parse_name_servers;
use raftmq_migrate::{Migration, NoAnswer, Options};
use raftmq_world::World;

use crate::cli::operations::operator::print_json;
use crate::cli::operations::terminal::{confirm, note};
use crate::cli::target::TargetArgs;
use crate::output::print_line;

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum MigrateAction {
    /// Print what `start` would do, and change nothing
    Plan(PlanArgs),
    /// Copy topics, consumer groups and users, and direct producers to the new broker group. Run the command again to continue the
    /// migration
    Start(PlanArgs),
    /// Show which messages remain on the old brokers, and what the migration is waiting for
    Status {
        #[command(flatten)]
        common: CommonArgs,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Direct producers back to the old brokers
    Undo {
        #[command(flatten)]
        common: CommonArgs,
        /// Switch the clients back to the old brokers immediately, even if the new broker group is down. Consumers that read
        /// in order may get newer messages before older ones
        #[arg(long)]
        ignore_order: bool,
    },
    /// End the migration, and make the old brokers refuse sends. While the old brokers have unconsumed messages, the
    /// command ends the migration only if you add --force
    Finish {
        #[command(flatten)]
        common: CommonArgs,
        /// End the migration even if the old brokers still have unconsumed messages
        #[arg(long)]
        force: bool,
        /// Before the migration ends, copy delayed messages and dead letters to the new broker group. If the copy is
        /// interrupted, run the command again. A delayed message arrives twice if the old broker that stored it is still
        /// running at the delivery time
        #[arg(long)]
        carry: bool,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct CommonArgs {
    /// All name servers with which the old and the new brokers register, as host:port;host:port
    #[arg(long, visible_alias = "namesrv", value_name = "NAMESRV")]
    from: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
    /// The file that stores the state of the migration
    #[arg(long, value_name = "FILE", default_value = "migration.json")]
    record: PathBuf,
    /// Do not wait for this consumer group. Use this flag for a consumer group that is no longer in use
    #[arg(long, value_name = "GROUP", value_delimiter = ',')]
    ignore_group: Vec<String>,
    /// Accept a problem that the command has reported, and continue. NAME is the name of the problem in the report. The flag
    /// is not remembered, so give it again with every later `raftmq migrate` command
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    waive: Vec<String>,
    /// The number of seconds that clients need to learn a new route. Official clients fetch routes every 30 s, and rebalance every 20 s
    #[arg(long, value_name = "SECONDS", default_value_t = 55, value_parser = clap::value_parser!(u64).range(..=86_400))]
    route_seconds: u64,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// The flags that `raftmq cluster drain` shares with `raftmq migrate start`.
#[derive(Args, Clone, Debug)]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The name of the broker that the topics move to. You can leave this flag out if only one RaftMQ broker group can be
    /// the destination
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// Move only these topics for now
    #[arg(long, value_name = "TOPIC", value_delimiter = ',')]
    topic: Vec<String>,
    /// Do not make orderly consumers wait. They may then get newer messages before older ones
    #[arg(long)]
    ignore_order: bool,
    /// Do not copy users and their permissions
    #[arg(long)]
    skip_users: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct PlanArgs {
    /// The names of the brokers that the topics move away from. Default: all brokers except the destination
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) brokers: Vec<String>,
    #[command(flatten)]
    pub(crate) how: MoveArgs,
}

impl CommonArgs {
    fn options(&self) -> Options {
        Options {
            name_servers: Vec::new(),
            record: self.record.clone(),
            old_brokers: [].into(),
            new_broker: None,
            topics: [].into(),
            ignored_groups: self.ignore_group.iter().cloned().collect(),
            route_time: Duration::from_secs(self.route_seconds),
            ignores_order: false,
            skips_users: false,
            waived: self.waive.iter().cloned().collect(),
            carries: false,
        }
    }

    fn confirm(&self, effect: &str) -> anyhow::Result<()> {
        if self.yes { Ok(print_line(one_line(effect))?) } else { confirm(effect) }
    }
}

impl MoveArgs {
    /// Returns `None` if the flags name the name servers themselves.
    pub(crate) fn target(&self) -> Option<&TargetArgs> {
        self.common.from.is_none().then_some(&self.common.target)
    }

    /// Returns these flags, with the addresses if they name no cluster.
    pub(crate) fn or_addresses(&self, addresses: &[String]) -> Self {
        let common = CommonArgs { target: self.common.target.or_addresses(addresses), ..self.common.clone() };
        Self { common, ..self.clone() }
    }
}

impl PlanArgs {
    fn options(&self) -> Options {
        Options {
            old_brokers: self.brokers.iter().cloned().collect(),
            new_broker: self.how.to.clone(),
            topics: self.how.topic.iter().cloned().collect(),
            ignores_order: self.how.ignore_order,
            skips_users: self.how.skip_users,
            ..self.how.common.options()
        }
    }
}

pub(crate) async fn run(action: &MigrateAction, world: &World) -> anyhow::Result<()> {
    let options = match action {
        MigrateAction::Plan(args) | MigrateAction::Start(args) => args.options(),
        MigrateAction::Undo { common, ignore_order } => {
            Options { ignores_order: *ignore_order, ..common.options() }
        }
        MigrateAction::Status { common, .. } => common.options(),
        MigrateAction::Finish { common, carry, .. } => Options { carries: *carry, ..common.options() },
    };
    let common = match action {
        MigrateAction::Plan(args) | MigrateAction::Start(args) => &args.how.common,
        MigrateAction::Status { common, .. }
        | MigrateAction::Undo { common, .. }
        | MigrateAction::Finish { common, .. } => common,
    };
    let (name_servers, world) = common.target.for_client(common.from.as_deref(), world).await?;
    let options = Options { name_servers: parse_name_servers(&name_servers), ..options };
    if !common.yes && !matches!(action, MigrateAction::Plan(_) | MigrateAction::Status { .. }) {
        note(&format!("This changes the cluster of the name servers {name_servers}."));
    }
    let print = |line: &str| print_line(one_line(line));
    let mut migration = match Migration::open(options, &world, &print).await {
        Err(error) if error.is::<NoAnswer>() => return Err(ProblemKind::Unavailable.with(error).into()),
        opened => opened?,
    };
    match action {
        MigrateAction::Plan(_) => migration.plan().await,
        MigrateAction::Start(args) => {
            migration.plan().await?;
            args.how.common.confirm("These steps can be undone with `raftmq migrate undo`.")?;
            Box::pin(migration.start()).await
        }
        MigrateAction::Status { json: true, .. } => print_json(&migration.status_as_json().await?),
        MigrateAction::Status { .. } => migration.status().await,
        MigrateAction::Undo { common, .. } => {
            common.confirm(&migration.describe_undo()?)?;
            Box::pin(migration.undo()).await
        }
        MigrateAction::Finish { common, force, .. } => {
            Box::pin(migration.finish(*force, |effect| common.confirm(effect))).await
        }
    }
}
