//! A real group of three members in one process, with a broker for each.

use raftmq_raft::DesiredRole;
use raftmq_testkit::has_formed;

use super::*;

pub(super) struct TestCluster {
    pub(super) members: Vec<(BrokerServer, Group)>,
    dir: tempfile::TempDir,
}

impl TestCluster {
    pub(super) async fn start() -> Self {
        Self::start_with_name_servers(&[]).await
    }

    /// Starts a cluster whose brokers register at these name servers.
    pub(super) async fn start_with_name_servers(namesrv: &[String]) -> Self {
        Self::start_in_worlds(namesrv, |_| World::system()).await
    }

    /// Starts a cluster in which each member gets its clock, disk and network from `world(node_id)`.
    pub(super) async fn start_in_worlds(namesrv: &[String], world: impl Fn(u64) -> World) -> Self {
        Self::start_with_shared_address(None, namesrv, world).await
    }

    /// Starts a cluster. If `address` is set, all members advertise it to clients.
    pub(super) async fn start_with_shared_address(
        address: Option<&str>,
        namesrv: &[String],
        world: impl Fn(u64) -> World,
    ) -> Self {
        let advertise =
            |config: &mut GroupConfig| address.into_iter().for_each(|at| config.client = at.into());
        Self::start_configured(Limits::default(), world, advertise, |config| {
            config.namesrv = namesrv.to_vec()
        })
        .await
    }

    /// Starts a cluster, and waits until all members vote and have the log.
    pub(super) async fn start_configured(
        limits: Limits,
        world: impl Fn(u64) -> World,
        configure_group: impl Fn(&mut GroupConfig),
        configure_broker: impl Fn(&mut BrokerConfig),
    ) -> Self {
        let cluster = Self::start_without_waiting(limits, world, configure_group, configure_broker).await;
        wait_until(|| has_formed(cluster.members.iter().map(|(_, group)| group))).await;
        cluster
    }

    pub(super) async fn start_without_waiting(
        limits: Limits,
        world: impl Fn(u64) -> World,
        configure_group: impl Fn(&mut GroupConfig),
        configure_broker: impl Fn(&mut BrokerConfig),
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let founders: Vec<_> = (1..=3).map(|id| Member { id, raft: free_address().to_string() }).collect();
        let mut members = Vec::new();
        for id in 1..=3 {
            let world = world(id);
            let mut config = group_config(id, &founders, dir.path());
            let listen = config.client.parse().unwrap();
            // On a busy machine, a leader with a shorter lease refuses requests now and then.
            config.election_timeout_ms = (500, 700);
            configure_group(&mut config);
            let (group, state, views) = start_member_of(config, world.clone()).await;
            let mut config = BrokerConfig { listen, ..broker_config(&group) };
            configure_broker(&mut config);
            let process = Arc::new(ProcessContext::new(limits.clone(), world));
            let broker =
                super::start(config, group.clone(), state, views, process, &Default::default()).unwrap();
            members.push((broker, group));
        }
        Self { members, dir }
    }

    /// Starts node 4, which joins the group as a learner, and waits until it is connected to all members.
    pub(super) async fn add_learner(&mut self) {
        let leader = &self.members[self.leader().await].1;
        wait_until(|| leader.status().feature_level > 1).await;
        leader.set_desired_roles(&[(4, DesiredRole::Learner)], false).await.unwrap();
        let mut nodes = leader.config().members.clone();
        nodes.push(Member { id: 4, raft: free_address().to_string() });
        let config = GroupConfig { bootstrap: false, ..group_config(4, &nodes, self.dir.path()) };
        let (group, state, views) = start_member_of(config, World::system()).await;
        let broker = super::start(
            broker_config(&group),
            group.clone(),
            state,
            views,
            process(Limits::default()),
            &Default::default(),
        )
        .unwrap();
        wait_until(|| {
            group.status().ready && (1..=3).all(|node| broker.context.mux_sessions.get(node).is_some())
        })
        .await;
        self.members.push((broker, group));
    }

    /// Starts a cluster with a message in topic T, and with a consumer group that reads from a follower. Returns the cluster, the
    /// indexes of the leader and of that follower, and a connection to the leader.
    pub(super) async fn start_with_reader(group: &str) -> (Self, usize, usize, Client) {
        let cluster = Self::start().await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let mut client = cluster.client(leader).await;
        client.call_ok(send("T", "zero")).await;
        client.call_ok(put_group_with_reader(group, follower as i64 + 1)).await;
        (cluster, leader, follower, client)
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        wait_until(|| condition(self)).await;
    }

    /// Waits until one member leads, all members know each other, and all know the system topics. Returns the leader's index in
    /// `members`.
    pub(super) async fn leader(&self) -> usize {
        let complete = |(broker, group): &(BrokerServer, Group)| {
            let knows_all = (1..=3).all(|id| group.member_info(id).is_some());
            broker.state().topics.has("C1_REPLY_TOPIC") && knows_all && group.feature_level() == FEATURE_LEVEL
        };
        let leader = |cluster: &Self| {
            cluster.members.iter().position(|(broker, _)| broker.context.leader_term().is_ok())
        };
        loop {
            self.wait_until(|cluster| leader(cluster).is_some() && cluster.members.iter().all(complete))
                .await;
            if let Some(at) = leader(self) {
                return at;
            }
        }
    }

    /// Opens a new connection to the broker at index `at` of `members`.
    pub(super) async fn client(&self, at: usize) -> Client {
        Client::connect(self.members[at].0.address).await
    }

    /// Transfers leadership to another member, and returns a connection to that member.
    pub(super) async fn transfer_leadership(&self) -> Client {
        let old = self.leader().await;
        self.members[old].1.transfer_leadership(None).await;
        self.wait_until(|cluster| cluster.members[old].0.context.leader_term().is_err()).await;
        let new = self.leader().await;
        // Until the new leader's task for pops has begun, a pop gets an empty answer, which a real client would repeat.
        while self.members[new].0.context.broker.pop_service().waiting_count("G", "T", None).await.is_err()
            && self.leader().await == new
        {
            tokio::task::yield_now().await;
        }
        self.client(new).await
    }

    pub(super) async fn move_leadership_to(&self, at: usize) {
        loop {
            let leader = self.leader().await;
            if leader == at {
                return;
            }
            self.members[leader].1.transfer_leadership(Some(at as u64 + 1)).await;
            self.wait_until(|cluster| cluster.members[leader].0.context.leader_term().is_err()).await;
        }
    }

    /// Stops all members but the first, and waits until the first one neither leads nor is connected to the others.
    pub(super) async fn stop_majority(&mut self) {
        // A leader that stops would hand over to the first member, which could begin to serve after the wait below has ended.
        self.move_leadership_to(0).await;
        for (broker, group) in self.members.split_off(1) {
            broker.shutdown().await;
            group.shutdown().await;
        }
        let context = &self.members[0].0.context;
        wait_until(|| {
            context.leader_term().is_err() && (2..=3).all(|member| context.mux_sessions.get(member).is_none())
        })
        .await;
    }

    pub(super) async fn stop(self) {
        for (broker, group) in self.members {
            broker.shutdown().await;
            group.shutdown().await;
        }
    }
}
