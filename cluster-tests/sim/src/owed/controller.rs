//! Lets one client program control the simulation in which it runs, so that idle time costs little.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use raftmq_world::World;
use tokio::sync::{mpsc, oneshot};

use crate::cluster::{Cluster, ClusterOptions};
use crate::network::{HostId, host_ip};

pub(super) const LEADER_TIMEOUT_S: u32 = 90;

type ClusterAction = Box<dyn FnOnce(&mut Cluster) + Send>;

#[derive(Clone)]
pub(super) struct Controller(mpsc::UnboundedSender<ClusterAction>);

/// Returns the options of a cluster with one group.
pub(super) fn one_group(members: usize, segment_bytes: u64) -> ClusterOptions {
    let name_servers: Vec<_> = (0..members).map(|member| format!("{}:9876", host_ip(member))).collect();
    ClusterOptions {
        segment_bytes,
        // Rare heartbeats make idle time cheap.
        flags: ["--heartbeat-ms=400", "--election-ms=1600-2000"].map(str::to_owned).to_vec(),
        founders: members,
        spares: 0,
        groups: 1,
        name_servers: name_servers.join(";"),
        is_secure: false,
    }
}

impl Controller {
    /// Simulates the cluster until the program `main` returns.
    pub(super) fn run<F>(cluster: &mut Cluster, main: impl FnOnce(World, Self) -> F) -> F::Output
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (sender, mut actions) = mpsc::unbounded_channel();
        let (finish, mut finished) = oneshot::channel();
        let program = cluster.start_program(|world| {
            let work = Box::pin(main(world, Self(sender)));
            async move { drop(finish.send(work.await)) }
        });
        while !cluster.has_program_ended(program) {
            match actions.try_recv() {
                Ok(action) => action(cluster),
                Err(_) => cluster.run_in_strides(Duration::from_millis(2), 1),
            }
        }
        finished.try_recv().expect("the program has not panicked")
    }

    pub(super) async fn control<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut Cluster) -> T + Send + 'static,
    ) -> Result<T> {
        let (reply, result) = oneshot::channel();
        let is_sent = self.0.send(Box::new(move |cluster| drop(reply.send(action(cluster))))).is_ok();
        ensure!(is_sent, "the simulation has ended");
        Ok(result.await?)
    }

    pub(super) async fn pause(&self, ms: u64) -> Result<()> {
        const STRIDE_MS: u64 = 50;
        self.control(move |cluster| cluster.run_in_strides(Duration::from_millis(STRIDE_MS), ms / STRIDE_MS))
            .await
    }

    /// Lets all clocks leap ahead together, the monotonic ones too. The program has to disconnect first.
    pub(super) async fn leap(&self, members: usize, time: Duration) -> Result<()> {
        self.pause(200).await?;
        self.control(move |cluster| {
            (0..members).for_each(|member| cluster.hang(member, time));
            cluster.run_in_strides(time, 1);
        })
        .await?;
        self.pause(5000).await
    }

    /// Waits until all members but `absent` run and one of them leads, and returns that one.
    pub(super) async fn find_leader(&self, members: usize, absent: Option<HostId>) -> Result<HostId> {
        for _ in 0..2 * LEADER_TIMEOUT_S {
            self.pause(500).await?;
            let look = move |cluster: &mut Cluster| {
                let all_run = (0..members).all(|member| absent == Some(member) || cluster.is_steady(member));
                all_run.then(|| cluster.serving_leaders())
            };
            if let Some(&[leader]) = self.control(look).await?.as_deref() {
                self.pause(500).await?;
                return Ok(leader);
            }
        }
        bail!("no member leads after {LEADER_TIMEOUT_S} s, or one does not start")
    }
}
