//! A broker process: a member of each of its groups, the admin API, and a name server if requested.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use raftmq_front::{Limits, ProcessContext};
use raftmq_namesrv::Namesrv;
use raftmq_raft::{Endpoint, Restart, RoleState, StopReason};
use raftmq_store::OpenFiles;
use raftmq_tls::PeerKind;
use raftmq_world::{World, in_current_scope};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

use crate::config::{BrokerArgs, ConfigError};
use crate::http::{self, AdminServer};
use crate::node::archive_check;
use crate::node::join;
use crate::node::kv::GroupKv;
use crate::node::member::{Member, MemberEnd, NodeResources, StartFailure, restart_after};
use crate::node::member_config::{MemberConfig, SharedConfig, node_record, read_secret};
use crate::node::member_set::MemberSet;
use crate::node::neighbours;
use crate::node::placement::Placement;
use crate::node::placement_file::PlacementFile;
use crate::released;
use crate::security::{Security, read_initial_users};
use crate::storage::archive_bucket;
use crate::supervisor::occupied;

/// During startup, once one of this node's members has started, the node waits at most this long for the rest of them.
const OTHER_MEMBERS_TIMEOUT: Duration = Duration::from_secs(10);

/// A running broker process.
pub struct Node {
    namesrv: Option<Namesrv>,
    members: Arc<MemberSet>,
    admin: AdminServer,
    /// Records lag and throughput, compares the logs, and follows the cluster's layout. Dropping the set ends the tasks.
    tasks: JoinSet<()>,
    /// Ends the task that starts and stops members.
    placement: AbortHandle,
    member_ends: Mutex<mpsc::UnboundedReceiver<MemberEnd>>,
}

impl Node {
    /// Starts the node. It checks its addresses before it opens the logs, so that a port in use is detected early.
    ///
    /// If a node serves several groups, a member that cannot start is tried again while the others serve. So is any member
    /// whose disk is too full for a start.
    ///
    /// # Errors
    /// The settings contradict each other, an address is in use, or no member can start.
    pub async fn start(args: &BrokerArgs, world: World) -> anyhow::Result<Self> {
        occupied::wait_for_node(args, &world).await?;
        let security = Security::load(&args.security, &world)?;
        let initial_users = read_initial_users(&args.security, &*world.disk)?;
        security.keep_current(&world, args.certified_addresses());
        let (members_world, world) =
            (security.secured(&world, PeerKind::Members), security.secured(&world, PeerKind::Clients));
        let bucket = args.archive.as_ref().map(archive_bucket::open).transpose();
        let bucket = bucket.map_err(|error| ConfigError::from(format!("{error:#}")))?;
        let mut args = join::joined_settings(args, &world).await?;
        args.archive_bucket = args.archive_bucket.take().or(bucket);
        let args = &args;
        MemberConfig::of_all_groups(args)?;
        let secret = read_secret(args, &*world.disk)?;
        let kv = Arc::new(GroupKv::default());
        let mut namesrv = args
            .namesrv_listen
            .map(|listen| start_namesrv(listen, args, &security, &kv, &world))
            .transpose()?;
        let shared = SharedConfig {
            access: security.access.clone(),
            initial_users,
            name_server: namesrv.as_ref().map(Namesrv::local_addr),
        };
        let world = security.for_client_ports(&world);
        let bound = http::bind(args.admin, world.clone())?;
        let (connections, connections_per_address) =
            (args.security.max_connections, args.security.max_connections_per_address);
        let limits = Limits { connections, connections_per_address, ..Limits::default() };
        let (sender, member_ends) = mpsc::unbounded_channel();
        let file = PlacementFile::read(&*world.disk, &args.dir);
        let layout = watch::Sender::new(file.shared_layout());
        let clock = world.clock.clone();
        let resources = Arc::new(NodeResources {
            args: args.clone(),
            endpoint: Endpoint::new(args.raft, members_world),
            files: OpenFiles::for_world(&world),
            process: Arc::new(ProcessContext::new(limits, world)),
            local_groups: Default::default(),
            secret,
            member_ends: sender,
            layout: layout.subscribe(),
            admin: Default::default(),
        });
        let admin_addr = bound.local_addr();
        let record = node_record(args, admin_addr, shared.name_server);
        let mut placement = Placement::new(resources.clone(), shared, record.clone(), file);
        let members = Arc::new(placement.first_members().await?);
        kv.set_members(&members);
        let mut started = start_members(&members.placed()).await;
        // A node of a layout has work even if none of its members starts: a change may have to move them.
        started.extend(layout.borrow().is_some().then_some(Ok(())));
        if let Some(error) = start_error(started, resources.restarts_members()) {
            stop_members(&members).await;
            if let Some(namesrv) = &mut namesrv {
                namesrv.shutdown().await;
            }
            return Err(error);
        }
        let operations = http::web_host::new_admin(&members, &resources, security, record, layout);
        resources.process.set_admin_handler(operations.handler());
        resources.process.set_brokers(&operations.cluster.brokers);
        kv.set_admin(&operations);
        resources.admin.get_or_init(|| Arc::downgrade(&operations));
        let mut tasks = JoinSet::new();
        tasks.spawn(in_current_scope(operations.clone().record_history()));
        let shared = operations.clone();
        tasks.spawn(in_current_scope(async move { shared.cluster.run().await }));
        tasks.spawn(in_current_scope(neighbours::compare_logs(members.clone(), clock)));
        let placement = tasks.spawn(in_current_scope(placement.run(members.clone())));
        let admin = bound.serve(&members, &resources, operations, released::routes);
        // In a container, `raftmq dev` can only be reached through the ports that its user has mapped.
        let is_contained = args.dev.as_ref().is_some_and(|dev| dev.serves_neighbours);
        if let Some(exposure) = args.exposure().filter(|_| !is_contained) {
            tracing::warn!(event = "unsecured", "{exposure}");
        }
        tracing::info!(
            node_id = args.id,
            clients = %args.listen,
            members = %args.raft,
            admin = %admin_addr,
            groups = members.placed().len(),
            version = env!("CARGO_PKG_VERSION"),
            "the node has started"
        );
        Ok(Self { namesrv, members, admin, tasks, placement, member_ends: Mutex::new(member_ends) })
    }

    /// Returns the name of each group, with a receiver for this node's role in it.
    pub fn watch_roles(&self) -> Vec<(String, watch::Receiver<RoleState>)> {
        self.members.placed().iter().map(|member| (member.name().to_owned(), member.watch_role())).collect()
    }

    /// Returns the current term if this node is able to serve clients as the group's leader right now, otherwise `None`. Unlike
    /// [`watch_roles`](Self::watch_roles), this checks that the leader's lease is still valid.
    pub fn serving_term(&self, broker_name: &str) -> Option<u64> {
        let member = self.members.get(broker_name)?;
        let role = member.running().ok()?.group.role();
        role.ready.then_some(role.term)
    }

    /// Waits until the node has to end because its only member has ended, and returns the reason. With several groups, members
    /// restart separately and this never returns.
    pub async fn wait_for_end(&self) -> StopReason {
        loop {
            let member_end = self.next_member_end().await;
            if member_end.ends_node() {
                return member_end.stop_reason;
            }
        }
    }

    /// Tries the archive, and returns an error if the node must not go on with it.
    pub(crate) async fn check_archive(&self, world: World) -> Result<(), ConfigError> {
        archive_check::refusal(&self.members.placed(), &world)
            .await
            .map_or(Ok(()), |reason| Err(reason.into()))
    }

    /// Waits for the next member that ends by itself or fails to start.
    pub async fn next_member_end(&self) -> MemberEnd {
        match self.member_ends.lock().await.recv().await {
            Some(member_end) => member_end,
            // The members hold senders, so the channel stays open as long as this node exists.
            None => pending().await,
        }
    }

    /// Transfers leadership away from this node if possible, and then serves the clients that still connect to it, for `timeout`
    /// at most. Call [`stop`](Self::stop) afterwards.
    pub async fn drain(&self, timeout: Duration) {
        self.placement.abort();
        let members = self.members.placed();
        join_all(members.iter().map(|member| member.transfer_leadership())).await;
        join_all(members.iter().map(|member| member.drain(timeout))).await;
        // Transfer again: during the drain, this node may have been re-elected because no other member could lead.
        join_all(members.iter().map(|member| member.transfer_leadership())).await;
    }

    /// Stops all parts of the node. The name server stops last, so that clients can still ask it for other brokers. All addresses
    /// are free on return, so the node can be started again at once.
    pub async fn stop(&mut self) {
        self.tasks.shutdown().await;
        stop_members(&self.members).await;
        self.admin.shutdown().await;
        if let Some(namesrv) = &mut self.namesrv {
            namesrv.shutdown().await;
        }
    }
}

async fn stop_members(members: &MemberSet) {
    members.end_tasks().await;
    join_all(members.placed().iter().map(|member| member.stop())).await;
}

/// Starts the name server of a node, which has the KV configuration and the users of the node's first group.
fn start_namesrv(
    listen: SocketAddr,
    args: &BrokerArgs,
    security: &Security,
    kv: &Arc<GroupKv>,
    world: &World,
) -> anyhow::Result<Namesrv> {
    let mut config = security.namesrv_config(listen);
    if !args.more_groups.is_empty() || PlacementFile::read(&*world.disk, &args.dir).has_several_groups() {
        // Each broker group repeats its registration twice a second, so they come one by one.
        config.route_delay = Duration::from_millis(750);
    }
    config.translation = args.dev.clone().map(|addresses| addresses as _);
    if let Some(access) = &mut config.access {
        let kv = kv.clone();
        access.users = Some(Arc::new(move || kv.users()));
    }
    raftmq_namesrv::start(&config, kv.clone(), world)
}

/// Starts the members and returns the results. After the first success it waits for the others only for a limited time: a member
/// with a corrupt log may be unable to start until it can repair the log from other nodes.
async fn start_members(members: &[Arc<Member>]) -> Vec<Result<(), StartFailure>> {
    let mut pending_starts: FuturesUnordered<_> = members.iter().map(Member::start_and_run).collect();
    let (mut started, mut deadline) = (Vec::new(), None);
    loop {
        let overdue = async {
            match deadline {
                Some(until) => sleep_until(until).await,
                None => pending().await,
            }
        };
        tokio::select! {
            // The inner result is an error if the member's task panicked.
            first_start = pending_starts.next() => match first_start {
                Some(first_start) => started.extend(first_start.ok()),
                None => return started,
            },
            () = overdue => return started,
        }
        if started.iter().any(Result::is_ok) {
            deadline.get_or_insert(Instant::now() + OTHER_MEMBERS_TIMEOUT);
        }
    }
}

/// Decides from the members' start results whether the node's start fails, and returns the error if so. It fails if an error
/// affects the whole node, or if no member is running, about to restart at once, or waiting for disk space.
fn start_error(started: Vec<Result<(), StartFailure>>, restarts_itself: bool) -> Option<anyhow::Error> {
    let is_served = started.iter().any(|started| match started {
        Ok(()) => true,
        Err(failure) => match restart_after(&failure.error) {
            Restart::AtOnce => restarts_itself,
            Restart::WhenSpaceIsFree => true,
            Restart::Never => false,
        },
    });
    let failures = started.into_iter().filter_map(Result::err);
    let mut failures: Vec<_> = failures.filter(|refused| refused.affects_node || !is_served).collect();
    failures.sort_by_key(|refused| !refused.affects_node);
    failures.into_iter().next().map(|refused| refused.error)
}

/// Returns true if a node that failed to start should be started again at once, because one of its directories is being reset.
pub fn requires_restart(error: &anyhow::Error) -> bool {
    restart_after(error) == Restart::AtOnce
}

#[cfg(test)]
mod http_tests;

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use clap::Parser;
    use raftmq_raft::StartError;
    use raftmq_store::StoreError;

    use super::*;
    use crate::cli::arguments::Cli;

    /// Parses the flags in `line`, together with a fixed `--dir`, `--peers` and `--id`.
    fn args(line: &str) -> BrokerArgs {
        let line = format!("raftmq broker --dir nowhere --peers 1=127.0.0.1:10912 --id 1 {line}");
        Cli::try_parse_from(line.split_whitespace()).unwrap().into_broker().unwrap()
    }

    #[test]
    fn secret_is_required_beyond_loopback() {
        let reached = |line: &str| read_secret(&args(line), &*World::system().disk);
        assert_eq!(reached("").unwrap(), None);
        assert_eq!(reached("--raft 0.0.0.0:1 --no-secret").unwrap(), None);
        for (line, why) in [
            ("--raft 0.0.0.0:1", "from other hosts without authentication"),
            ("--secret-file /no/such", "no file"),
        ] {
            let error = reached(line).unwrap_err().to_string();
            assert!(error.contains(why), "{line}: {error}");
        }
    }

    #[tokio::test]
    async fn stopped_node_frees_its_addresses() {
        let (dir, world) = (tempfile::tempdir().unwrap(), World::system());
        let free = || {
            let listener = world.network.listen(([127, 0, 0, 1], 0).into()).unwrap();
            listener.local_addr().unwrap()
        };
        let [clients, members, admin] = [free(), free(), free()];
        let line = format!(
            "raftmq broker --found --dir {} --id 1 --peers 1={members} --raft {members} --listen {clients} --admin {admin} \
             --namesrv 127.0.0.1:1 --segment-size 1MiB",
            dir.path().display()
        );
        let args = Cli::try_parse_from(line.split_whitespace()).unwrap().into_broker().unwrap();
        let mut node = Box::pin(Node::start(&args, world.clone())).await.unwrap();
        node.stop().await;
        // There is no `await` between `stop` and `listen`, so this passes only if `stop` itself has closed the sockets.
        for address in [clients, members, admin] {
            world.network.listen(address).unwrap();
        }
    }

    #[test]
    fn node_starts_although_its_only_member_lacks_disk_space() {
        use std::io::ErrorKind::{PermissionDenied, QuotaExceeded, StorageFull};
        let starts = [StorageFull, QuotaExceeded, PermissionDenied].map(|kind| {
            let error = StartError::Store(StoreError::io("write", "member".as_ref())(kind.into()));
            let error = anyhow::Error::from(error).context("start the member");
            start_error(vec![Err(StartFailure { error, affects_node: false })], false).is_none()
        });
        assert_eq!(starts, [true, true, false]);
    }

    #[test]
    fn node_starts_if_any_member_starts() {
        let of_member = |words: &str| StartFailure { error: anyhow!("{words}"), affects_node: false };
        let restart_required = || StartFailure {
            error: anyhow::Error::from(StartError::RestartRequired("reset".into()))
                .context("start the member"),
            affects_node: false,
        };
        let words = |started| start_error(started, true).map(|error| format!("{error:#}"));
        assert_eq!(words(vec![Ok(()), Ok(())]), None);
        assert_eq!(words(vec![Ok(()), Err(of_member("corrupt")), Err(restart_required())]), None);
        assert_eq!(words(vec![Err(of_member("a")), Err(of_member("b"))]), Some("a".into()));
        assert_eq!(words(vec![Err(of_member("a")), Err(restart_required())]), None);
        assert!(
            start_error(vec![Err(restart_required())], false)
                .is_some_and(|error| super::requires_restart(&error))
        );
        let taken = StartFailure { error: anyhow!("address taken"), affects_node: true };
        assert_eq!(words(vec![Ok(()), Err(of_member("a")), Err(taken)]), Some("address taken".into()));
    }
}
