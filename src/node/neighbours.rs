//! Tells each member whether another broker group of this node fills its disk.

use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::retain::retention::Neighbours;
use raftmq_world::Clock;
use tokio::time::sleep;

use crate::node::member_set::MemberSet;

/// A member measures its disk about this often.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Compares the logs of the node's members, until the future is dropped.
pub(crate) async fn compare_logs(members: Arc<MemberSet>, clock: Arc<dyn Clock>) {
    let mut neighbours = Neighbours::default();
    loop {
        compare_once(&members, &mut neighbours);
        sleep(clock.until_next_tick(ROUND_INTERVAL)).await;
    }
}

fn compare_once(members: &MemberSet, neighbours: &mut Neighbours) {
    let placed = members.placed();
    let running: Vec<_> = placed.iter().map(|member| (member.name(), member.running().ok())).collect();
    let samples = running.iter().map(|(name, member)| {
        (*name, member.as_ref().and_then(|member| member.server.retention().disk_sample()))
    });
    neighbours.add_round(&samples.collect());
    for (name, member) in &running {
        if let Some(member) = member {
            member.group.set_disk_filled_by_neighbour(neighbours.is_filled_by_neighbour(name));
        }
    }
}
