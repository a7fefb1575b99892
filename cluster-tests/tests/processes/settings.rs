//! The precedence between a node's flags and the values that its group keeps.

use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard};

use crate::folder::{Folder, address_flags, stop, wait_until};

#[test]
fn start_reports_a_flag_that_the_group_overrides() {
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let own = address_flags(&ports);
    let start = |flags: &str| folder.start(&format!("dev {own} {flags}"), &guard);
    let node = start("--retention-hours 5 --max-topics 99");
    wait_until("the node", || folder.read("output").contains("raftmq receive"));
    folder.expect(&format!("config set max_topics 77 --addr {}", ports.addr(PortKind::Admin)), 0, "77");
    stop(node);

    let node = start("--retention-hours 6 --max-topics 99");
    let warning = "--max-topics 99 does not apply, because the broker group broker-a has maxTopicCount=77";
    wait_until("the warning", || folder.read("output").contains(warning));
    assert!(!folder.read("output").contains("--retention-hours 6 does not apply"));
    stop(node);
}
