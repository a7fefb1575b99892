//! `raftmq cluster apply`: runs the changes that lead to a cluster in which every node has a replica of every broker group.
//! The Helm chart needs such a cluster, because all its pods are behind one address.

use std::time::Duration;

use clap::Args;
use raftmq_api::*;
use tokio::time::{Instant, sleep};

use super::layout;
use crate::cli::operations::operator::{CommonArgs, Operator};
use crate::cli::operations::terminal::note;
use crate::output::print_line;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// New nodes get this long to start and to join.
const JOINING_TIME_MAX: Duration = Duration::from_secs(600);

#[derive(Args, Clone, Debug)]
pub(crate) struct TargetLayout {
    /// Keep the nodes with ids from 1 to this number, and decommission all other nodes
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=9))]
    nodes: u32,
    /// Add this broker group with this client port, unless it exists already
    #[arg(long = "broker", value_name = "NAME=PORT", value_parser = parse_broker)]
    brokers: Vec<(String, u16)>,
    /// Retire this broker group if it exists
    #[arg(long, value_name = "NAME")]
    retire: Vec<String>,
}

fn parse_broker(text: &str) -> Result<(String, u16), &'static str> {
    let parts = text.split_once('=').and_then(|(name, port)| Some((name.to_owned(), port.parse().ok()?)));
    parts.ok_or("write the name and the port, as in broker-b=10921")
}

impl TargetLayout {
    /// Makes one change after the other. Each one follows from the present layout, so the command can be repeated.
    pub(super) async fn apply(&self, operator: &Operator, args: &CommonArgs) -> anyhow::Result<()> {
        if let Some((name, _)) = self.brokers.iter().find(|(name, _)| self.retire.contains(name)) {
            return Err(ProblemKind::Invalid
                .with(format!(
                    "you cannot add and retire {name} in the same command: choose one of the two actions"
                ))
                .into());
        }
        let mut last = None;
        while let Some(request) = self.next_change(&self.settled_layout(operator).await?) {
            let effect = request.effect();
            if effect == last {
                let problem = "cannot continue, because the previous change of the layout has not taken effect: see \
                     `raftmq cluster layout`";
                return Err(ProblemKind::Refused.with(problem).into());
            }
            last = effect;
            Box::pin(layout::change(operator, args, request, false)).await?;
        }
        Ok(print_line("The cluster has these nodes and broker groups.")?)
    }

    /// Waits until no change is running, and all nodes that stay are up.
    async fn settled_layout(&self, operator: &Operator) -> anyhow::Result<ClusterLayout> {
        let deadline = Instant::now() + JOINING_TIME_MAX;
        let mut awaited = None;
        loop {
            let layout = layout::after_running_change(operator).await?;
            let is_up = |id: &u64| layout.nodes.iter().any(|node| node.node == *id && node.is_up);
            let Some(missing) = (1..=u64::from(self.nodes)).find(|id| !is_up(id)) else { return Ok(layout) };
            if Instant::now() >= deadline {
                return Err(ProblemKind::Unavailable
                    .with(format!("node {missing} is not up: start the node, and read its log"))
                    .into());
            } else if awaited.replace(missing) != Some(missing) {
                note(&format!("Waiting for node {missing}."));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn next_change(&self, layout: &ClusterLayout) -> Option<Request> {
        let has = |name: &String| layout.brokers.iter().any(|broker| broker.broker == *name);
        let replicas = Some(self.nodes);
        let lacks_voters = |broker: &BrokerPlacement| {
            broker.voters.as_ref().is_none_or(|voters| voters.len() < self.nodes as usize)
        };
        if let Some(broker) = self.retire.iter().find(|name| has(name)) {
            Some(RetireBroker { broker: broker.clone(), ..RetireBroker::default() }.into())
        } else if let Some(node) =
            layout.nodes.iter().map(|node| node.node).max().filter(|node| *node > self.nodes.into())
        {
            Some(DecommissionNode { node, fewer_replicas: true, preview: false }.into())
        } else if layout.brokers.iter().any(lacks_voters) {
            Some(Rebalance { replicas, preview: false }.into())
        } else {
            let (broker, port) = self.brokers.iter().find(|(name, _)| !has(name))?.clone();
            Some(AddBroker { broker, replicas, port: Some(port), preview: false }.into())
        }
    }
}
