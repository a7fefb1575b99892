//! Runs the role that the subcommand selects, such as broker or name server: starts and stops its parts in order, and handles
//! signals.

use std::io::Write;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures_util::future::OptionFuture;
use raftmq_api::Problem;
use raftmq_api::text::many_lines;
use raftmq_bench::{BenchArgs, ServerFlag};
use raftmq_namesrv::{KvFile, Namesrv};
use raftmq_raft::{Restart, StopReason};
use raftmq_tls::{NodeAddresses, PeerKind};
use raftmq_world::World;
use tokio::runtime::{Builder, Runtime};

use crate::causes::with_causes;
use crate::cli::arguments::{Cli, NamesrvArgs, RoleArgs};
use crate::cli::backup;
use crate::cli::client;
use crate::cli::config;
use crate::cli::context;
use crate::cli::doctor;
use crate::cli::init;
use crate::cli::log;
use crate::cli::member;
use crate::cli::migrate;
use crate::cli::nouns;
use crate::cli::operations::operator::exit_status;
use crate::cli::receive;
use crate::cli::recover;
use crate::cli::released;
use crate::cli::send;
use crate::cli::target::TargetArgs;
use crate::cli::trial;
use crate::cli::user;
use crate::config::{BrokerArgs, ConfigError, SettingFlags, Sources};
use crate::logging::{self, LogFormat};
use crate::output::print_line;
use crate::process::{Node, requires_restart};
use crate::security::private_data::{restrict_data, restrict_new_files};
use crate::security::{self, Security, audit_files, cert_command};
use crate::supervisor::occupied::{announce_stop, wait_for_addresses};
use crate::supervisor::signals::{STOP_TIMEOUT, Signals, stop_time};
use crate::supervisor::supervise::{self, INVALID_SETTINGS_STATUS};
use crate::supervisor::watchdog::{NETWORK_THREAD, SupervisorNotifier};

/// On exit, the process waits at most this long for blocking tasks that are still running.
const RUNTIME_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the role that the command line names until it is done or a signal ends it, and reports its failure.
pub fn run(cli: &Cli) -> ExitCode {
    let result = run_role(&cli.role);
    logging::finish();
    let Err(error) = result else { return ExitCode::SUCCESS };
    if logging::is_json() {
        tracing::error!("the process ends: {}", with_causes(&error));
    } else {
        // The write fails if nobody reads standard error any more. That must not cause a panic.
        let _ = writeln!(std::io::stderr(), "raftmq: {}", many_lines(with_causes(&error)));
    }
    let kind = error.downcast_ref::<Problem>().map(|problem| problem.kind);
    let kind = kind.or_else(|| error.downcast_ref().map(client::kind_of));
    // The status of a node tells its supervisor whether to start it again.
    let is_node = matches!(cli.role, RoleArgs::Broker(_) | RoleArgs::Supervise(_) | RoleArgs::Dev(_));
    if let Some(kind) = kind.filter(|_| !is_node) {
        return ExitCode::from(exit_status(kind));
    }
    if error.is::<ConfigError>() { ExitCode::from(INVALID_SETTINGS_STATUS) } else { ExitCode::FAILURE }
}

fn run_role(role: &RoleArgs) -> anyhow::Result<()> {
    raftmq_world::inherit_sockets().context("take over the sockets that LISTEN_FDS counts")?;
    let resolve = |flags: SettingFlags| Sources::read(flags, true)?.resolve();
    let world = World::system();
    if !matches!(role, RoleArgs::Broker(_) | RoleArgs::Dev(_) | RoleArgs::Supervise(_)) {
        start_command_log(role)?;
    }
    if matches!(
        role,
        RoleArgs::Supervise(_) | RoleArgs::Recover(_) | RoleArgs::Backup(_) | RoleArgs::Restore(_)
    ) {
        restrict_new_files();
    }
    match role {
        RoleArgs::Broker(flags) => run_broker_process(&resolve(flags.clone())?.args, None),
        RoleArgs::Dev(args) => {
            let (config, welcome) = args.prepare(&world)?;
            run_broker_process(&config.args, Some(welcome))
        }
        RoleArgs::Supervise(args) => {
            let broker = resolve(args.flags())?.args;
            logging::start(&broker.log_filter, broker.log_format, Some(broker.id))?;
            audit_files::start(&broker.security, &broker.dir)?;
            raise_file_limit();
            run_command(supervise::run(args, &broker))
        }
        RoleArgs::Cluster(args) => run_command(trial::run_cluster_command(args, &world)),
        RoleArgs::Init(args) => init::run(args, world.clock.now_ms()),
        RoleArgs::Config(action) => run_command(config::run(action, &world)),
        RoleArgs::Context(args) => context::run(args, &world),
        RoleArgs::Doctor(args) => run_command(doctor::run(args, &world)),
        RoleArgs::Namesrv(args) => run_namesrv(args),
        RoleArgs::Admin(args) => run_command(released::run_admin(args, &world)),
        RoleArgs::Member(args) => run_command(member::run(args, &world)),
        RoleArgs::User(args) => run_command(user::run(args, &world)),
        RoleArgs::Noun(noun) => run_command(nouns::run((**noun).clone(), world.clone())),
        RoleArgs::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::with_examples(), "raftmq", &mut script);
            Ok(print_line(String::from_utf8_lossy(&script))?)
        }
        RoleArgs::ManualPages { dir } => clap_mangen::generate_to(Cli::with_examples(), dir)
            .with_context(|| format!("write the manual pages into {}", dir.display())),
        RoleArgs::Version => Ok(print_line(Cli::with_examples().render_version().trim_end())?),
        RoleArgs::Status(args) => run_command(args.run(&[], &world)),
        RoleArgs::Cert(args) => cert_command::run(args, &world),
        RoleArgs::Recover(args) => create_runtime(Some(1))?.block_on(recover::recover(
            args,
            &world,
            &security::command_world(&world)?,
        )),
        RoleArgs::Migrate(action) => run_command(migrate::run(action, &world)),
        RoleArgs::Backup(args) => run_command(backup::copy::run(args, &world)),
        RoleArgs::Restore(args) => run_command(backup::restore::run(args, &world)),
        RoleArgs::Log(args) => run_command(log::run(args, &world)),
        RoleArgs::Send(args) => run_command(send::run(args, world.clone())),
        RoleArgs::Receive(args) => run_command(receive::run(args, world.clone())),
        RoleArgs::Bench(args) => run_bench((**args).clone(), &world),
        RoleArgs::NullServer(args) => raftmq_bench::run_null_server(args.listen, &world),
    }
}

/// Starts the log of a role that has no settings, so that only environment variables change it.
fn start_command_log(role: &RoleArgs) -> anyhow::Result<()> {
    let default_filter = match role {
        RoleArgs::Send(_)
        | RoleArgs::Receive(_)
        | RoleArgs::Noun(_)
        | RoleArgs::Status(_)
        | RoleArgs::Migrate(_)
        | RoleArgs::Backup(_)
        | RoleArgs::Recover(_)
        | RoleArgs::Log(_) => "warn",
        // The store would warn that the new directory lacks the files of a member.
        RoleArgs::Restore(_) => "error",
        _ => logging::DEFAULT_FILTER,
    };
    let variable = |name, default: &str| {
        std::env::var(name).ok().filter(|value| !value.is_empty()).unwrap_or(default.to_owned())
    };
    let filter = variable("RAFTMQ_LOG", default_filter);
    let format = variable("RAFTMQ_LOG_FORMAT", "text");
    logging::check_filter(&filter)
        .map_err(|expected| ConfigError::from(format!("RAFTMQ_LOG={filter:?}: expected {expected}")))?;
    let invalid_format =
        |expected| ConfigError::from(format!("RAFTMQ_LOG_FORMAT={format:?}: expected {expected}"));
    logging::start(&filter, LogFormat::parse(&format).map_err(invalid_format)?, None)
}

/// Runs a name server or `raftmq recover` with the clock, network and disk of `world`, for the simulator. A name server runs
/// until the future is dropped.
///
/// # Errors
/// The role fails as in [`run`], or the command line names another role.
pub async fn run_in(cli: &Cli, world: World) -> anyhow::Result<()> {
    match &cli.role {
        RoleArgs::Namesrv(args) => {
            let _running = start_namesrv(args, &world)?;
            std::future::pending().await
        }
        RoleArgs::Recover(args) => recover::recover(args, &world, &world).await,
        _ => bail!(
            "this function starts only name servers and `recover`, and the command line asks for \
             something else"
        ),
    }
}

/// Runs a broker until a signal or a failure ends it. With `welcome` it tells a developer how to use it.
fn run_broker_process(args: &BrokerArgs, welcome: Option<trial::Welcome>) -> anyhow::Result<()> {
    logging::start(&args.log_filter, args.log_format, Some(args.id))?;
    restrict_data(&args.dir);
    audit_files::start(&args.security, &args.dir)?;
    raise_file_limit();
    let runtime = create_runtime(args.threads)?;
    let result = runtime.block_on(Box::pin(run_broker(args, welcome)));
    runtime.shutdown_timeout(RUNTIME_STOP_TIMEOUT);
    result
}

/// Runs a name server until a signal ends it.
fn run_namesrv(args: &NamesrvArgs) -> anyhow::Result<()> {
    restrict_data(&args.dir());
    audit_files::start(&args.security, &args.dir())?;
    raise_file_limit();
    let runtime = create_runtime(Some(1))?;
    runtime.block_on(async {
        let mut signals = Signals::new()?;
        let (world, addresses) = (World::system(), [args.listen]);
        let supervisor = SupervisorNotifier::from_env(&world)?;
        tokio::select! {
            free = wait_for_addresses(&addresses, STOP_TIMEOUT, &world) => free?,
            name = signals.next() => bail!("{name} while starting"),
        }
        let mut namesrv = start_namesrv(args, &world)?;
        supervisor.notify_ready();
        let name = signals.next().await;
        tracing::info!(signal = name, "stopping");
        supervisor.notify_stopping(STOP_TIMEOUT);
        namesrv.shutdown().await;
        Ok(())
    })
}

fn start_namesrv(args: &NamesrvArgs, world: &World) -> anyhow::Result<Namesrv> {
    let kv = KvFile::open(args.dir().join("kvConfig.json"), world)
        .context("open the KV configuration (--dir selects another directory)")?;
    let security = Security::load(&args.security, world)?;
    security.keep_current(world, NodeAddresses::default());
    if let Some(exposure) = args.security.exposure([args.listen]) {
        tracing::warn!(event = "unsecured", "{exposure}");
    }
    raftmq_namesrv::start(
        &security.namesrv_config(args.listen),
        Arc::new(kv),
        &security.secured(world, PeerKind::Clients),
    )
}

/// Runs a command on one thread. On exit, the process does not wait for pending DNS lookups.
fn run_command(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = create_runtime(Some(1))?;
    let done = runtime.block_on(Box::pin(command) as Pin<Box<dyn Future<Output = _>>>);
    runtime.shutdown_background();
    done
}

/// Puts load on a broker and prints the measurements.
fn run_bench(mut args: BenchArgs, world: &World) -> anyhow::Result<()> {
    raise_file_limit();
    let world = match args.server_flag() {
        Some(ServerFlag::NameServers(flag @ None)) => {
            let found = create_runtime(Some(1))?.block_on(TargetArgs::default().for_client(None, world))?;
            *flag = Some(found.0);
            found.1
        }
        Some(ServerFlag::Grpc(flag @ None)) => {
            let target = TargetArgs::default().resolve(world)?;
            *flag = target.addresses.into_iter().next();
            target.world
        }
        _ => security::command_world(world)?,
    };
    raftmq_bench::run(&args, &world)
}

async fn run_broker(args: &BrokerArgs, mut welcome: Option<trial::Welcome>) -> anyhow::Result<()> {
    let mut signals = Signals::new()?;
    let supervisor = SupervisorNotifier::from_env(&World::system())?;
    loop {
        let mut node = tokio::select! {
            started = Box::pin(Node::start(args, World::system())) => match started {
                Err(error) if requires_restart(&error) => {
                    tracing::warn!("restarting the node: {error:#}");
                    continue;
                }
                started => started?,
            },
            name = signals.next() => bail!("{name} while starting"),
        };
        supervisor.notify_ready();
        let welcomed =
            OptionFuture::from(welcome.take().map(|own| Box::pin(own.print(args, World::system()))));
        let mut stop_reason = tokio::select! {
            Some(Err(error)) = welcomed => {
                Box::pin(node.stop()).await;
                return Err(error);
            }
            Err(error) = Box::pin(node.check_archive(World::system())) => {
                Box::pin(node.drain(Duration::ZERO)).await;
                Box::pin(node.stop()).await;
                return Err(error.into());
            }
            ended = node.wait_for_end() => Some(ended),
            name = signals.next() => {
                tracing::info!(signal = name, "stopping");
                announce_stop();
                supervisor.notify_stopping(stop_time(args.drain));
                None
            }
        };
        let mut is_asked_to_stop = stop_reason.is_none();
        // After a failure the node does not wait for clients to leave. `drain` then only hands over any leadership it still has.
        let drain_timeout = Duration::from_secs(if stop_reason.is_none() { args.drain } else { 0 });
        tokio::select! {
            () = node.drain(drain_timeout) => {}
            reason = node.wait_for_end(), if stop_reason.is_none() => stop_reason = Some(reason),
            name = signals.next() => {
                tracing::info!(signal = name, "stopping at once");
                is_asked_to_stop = true;
            }
        }
        let stopping = tokio::time::timeout(STOP_TIMEOUT, Box::pin(node.stop()));
        let stopped = tokio::select! {
            stopped = stopping => stopped,
            name = signals.next() => bail!("{name} while stopping"),
        };
        match (stop_reason, stopped) {
            (_, Err(_)) => bail!("the node did not stop within {} s", STOP_TIMEOUT.as_secs()),
            (None, Ok(())) => return Ok(()),
            (Some(StopReason { restart: Restart::AtOnce, .. }), Ok(())) if is_asked_to_stop => return Ok(()),
            (Some(StopReason { reason, restart: Restart::AtOnce }), Ok(())) => {
                tracing::warn!("restarting the node: {reason}")
            }
            (Some(StopReason { reason, .. }), Ok(())) => return Err(anyhow!("stopped: {reason}")),
        }
    }
}

/// Creates the tokio runtime. `threads` defaults to one per processor, except on up to two processors, where a single thread is
/// fastest because no work moves between threads.
fn create_runtime(threads: Option<u16>) -> anyhow::Result<Runtime> {
    #[expect(clippy::disallowed_methods, reason = "the runtime is created before the world")]
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = threads.map_or(if cores <= 2 { 1 } else { cores }, usize::from);
    let mut builder = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    if threads > 1 {
        builder.worker_threads(threads);
    }
    builder.thread_name(NETWORK_THREAD).enable_all().build().context("start the runtime")
}

/// Raises the limit on open files as far as allowed. Segments, queue files and connections each need a descriptor, and the usual
/// limit of 1024 is soon reached.
fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(event = "host-setup", %error, "cannot raise the limit on open files");
    }
}
