//! Members with small disks of their own: the effect of a full disk on old messages, and the group's behaviour afterwards.
//!
//! The disks are mounted in a mount namespace. On a machine that does not allow one, these tests are skipped with a message.

use std::time::Duration;

use raftmq_client::{Admin, Client, ClientConfig, Message, MessageQueue, Producer, TopicConfig};
use raftmq_cluster_tests::attack;
use raftmq_cluster_tests::harness::{
    BROKER_NAME, DiskFiller, FileSystem, Group, GroupOptions, NODE_IDS, PortKind, SmallDisk,
};
use raftmq_cluster_tests::mount_namespace;
use raftmq_cluster_tests::readback::{disable_expiry, read_back};
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};
use raftmq_remoting::codes::request;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::TIMEOUT;

/// Long enough for the leader to learn a member's free disk space: about twenty heartbeats, each of which carries a report.
const DISK_REPORTS_TIME: Duration = Duration::from_secs(1);
/// The number of acknowledged messages needed to fill several segments.
const SEVERAL_SEGMENTS_ACKS: u64 = 600;
/// A disk size at which the log takes less than 9 %, so that it still fits when a test fills the disk to 91 %.
const LARGE_DISK_MIB: u64 = 512;
/// The size of a disk that producers fill within seconds.
const SMALL_DISK_MIB: u64 = 32;

/// Runs the named test again in a child process with its own mount namespace, where it can mount small disks. Returns true in the
/// child, which goes on with the test, and false in the parent.
fn enter_mount_namespace(test: &str) -> bool {
    mount_namespace::enter(&format!("full_disks::{test}")).unwrap()
}

/// Starts a group whose members have small disks. Messages expire after days, unless `flags` say otherwise.
fn start_group(disk_mib: u64, flags: &[&str]) -> Group {
    let options = GroupOptions {
        segment_size: "1MiB".to_owned(),
        flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        disk: Some(SmallDisk { file_system: FileSystem::Tmpfs, mib: disk_mib }),
        ..GroupOptions::default()
    };
    let mut group = Group::start(&options).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    // Message expiry works only once the group has switched to the newest log format (feature level) that its members support.
    group.wait_feature_level(TIMEOUT).unwrap();
    group
}

fn workload_options(group: &Group) -> WorkloadOptions {
    WorkloadOptions { body_bytes: 8000, ..crate::light_workload(group.name_servers(), 1) }
}

/// Lets a test wait until the leader has scanned for messages to delete. It sends a message that expires at once, and takes the
/// deletion of that message as proof of a scan.
struct RetentionScanDetector {
    runtime: Runtime,
    client: Client,
    producer: Producer,
    queue: MessageQueue,
}

impl RetentionScanDetector {
    /// Creates a topic whose messages expire at once, so that the leader scans for expired messages several times a second. The
    /// first scan is triggered explicitly, as the leader would otherwise first finish the long pause between scans that it has
    /// already begun.
    fn new(group: &Group) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.unwrap();
        let topic = TopicConfig {
            topic_name: "ExpiresAtOnce".to_owned(),
            attributes: [("retention.ms".to_owned(), "1".to_owned())].into(),
            read_queue_nums: 1,
            write_queue_nums: 1,
            ..TopicConfig::default()
        };
        let (client, producer) = runtime.block_on(async {
            let client = Client::new(ClientConfig::new(&group.name_servers()));
            client.create_topic(&topic).await.unwrap();
            (client.clone(), Producer::new(client, "full-disks").unwrap())
        });
        let leader = group.leader().unwrap().node_id;
        let scan_request = attack::encode_request(request::DELETE_EXPIRED_COMMITLOG, &json!({}), b"");
        attack::call(group.node(leader).addr(PortKind::Client), &scan_request).unwrap();
        let queue =
            MessageQueue { topic: topic.topic_name, broker_name: BROKER_NAME.to_owned(), queue_id: 0 };
        Self { runtime, client, producer, queue }
    }

    /// Waits for two scans, as the first scan may have begun before this call.
    fn wait_for_scans(&self) {
        for _ in 0..2 {
            self.runtime.block_on(async {
                let message = Message::new(&self.queue.topic, "x");
                let stored = self.producer.send_to(&message, &self.queue).await.unwrap().queue_offset;
                while self.client.min_offset(&self.queue).await.unwrap() <= stored {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            });
        }
    }

    fn set_config(&self, name: &str, value: &str) {
        let admin = Admin::new(self.client.clone());
        self.runtime.block_on(admin.update_broker_config(&[(name, value)])).unwrap();
    }
}

#[test]
fn last_disk_report_of_dead_follower_deletes_no_messages() {
    if !enter_mount_namespace("last_disk_report_of_dead_follower_deletes_no_messages") {
        return;
    }
    let mut group = start_group(LARGE_DISK_MIB, &["--no-forced-cleaning"]);
    let scan_detector = RetentionScanDetector::new(&group);
    let options = workload_options(&group);
    let workload = Workload::start(options.clone()).unwrap();
    workload.wait_for_acks(SEVERAL_SEGMENTS_ACKS, TIMEOUT).unwrap();
    let history = workload.stop().unwrap();
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let follower = NODE_IDS.into_iter().find(|id| *id != leader).unwrap();

    let disk_filler = DiskFiller::fill_to_percent(group.node(follower).dir(), 89).unwrap();
    std::thread::sleep(DISK_REPORTS_TIME);
    group.kill_node(follower).unwrap();
    disk_filler.delete_file().unwrap();
    // Enable forced cleaning. No disk is full any more, so the dead follower's stale report must not trigger a deletion.
    scan_detector.set_config("cleanFileForciblyEnable", "true");
    scan_detector.wait_for_scans();
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean(), "{verdict}");
}

#[test]
fn full_disk_of_joining_node_deletes_no_messages() {
    if !enter_mount_namespace("full_disk_of_joining_node_deletes_no_messages") {
        return;
    }
    let mut group = start_group(LARGE_DISK_MIB, &[]);
    let scan_detector = RetentionScanDetector::new(&group);
    let options = workload_options(&group);
    let workload = Workload::start(options.clone()).unwrap();
    workload.wait_for_acks(SEVERAL_SEGMENTS_ACKS, TIMEOUT).unwrap();
    let history = workload.stop().unwrap();

    group.add_node(4, 1).unwrap();
    DiskFiller::fill_to_percent(group.node(4).dir(), 91).unwrap();
    group.start_node(4).unwrap();
    group.wait_voters(&[1, 2, 3, 4], TIMEOUT).unwrap();
    std::thread::sleep(DISK_REPORTS_TIME);
    scan_detector.wait_for_scans();
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean(), "{verdict}");
}

#[test]
fn group_serves_again_when_messages_expire_on_disks_filled_by_others() {
    if !enter_mount_namespace("group_serves_again_when_messages_expire_on_disks_filled_by_others") {
        return;
    }
    // Put the daily deletion hour (`--delete-when`) half a day away, so that only a nearly full disk triggers the deletion of
    // expired messages.
    let hour = (current_utc_hour() + 12) % 24;
    let mut group =
        start_group(SMALL_DISK_MIB, &["--retention-ms", "1000", "--delete-when", &hour.to_string()]);
    let workload = Workload::start(workload_options(&group)).unwrap();
    // The log has to stay well below 75 % of the disks. Otherwise it expires first, and the other files take its space.
    workload.wait_for_acks(2 * SEVERAL_SEGMENTS_ACKS, TIMEOUT).unwrap();
    let _disk_fillers = NODE_IDS.map(|id| DiskFiller::fill(group.node(id).dir(), 1 << 20).unwrap());
    // 600 more messages of 8,000 bytes need about 5 MB, more than the free 1 MiB plus the space that the log has preallocated.
    check_group_keeps_serving(&mut group, workload, SEVERAL_SEGMENTS_ACKS);
}

#[test]
fn group_serves_again_when_messages_expire_on_disks_filled_by_producers() {
    if !enter_mount_namespace("group_serves_again_when_messages_expire_on_disks_filled_by_producers") {
        return;
    }
    // Producers fill the disks before the first message expires.
    let mut group = start_group(SMALL_DISK_MIB, &["--retention-ms", "3000", "--no-forced-cleaning"]);
    let options = WorkloadOptions { body_bytes: 64_000, ..workload_options(&group) };
    let workload = Workload::start(options).unwrap();
    // 1,000 messages of 64,000 bytes need 64 MB, about twice the size of a disk.
    check_group_keeps_serving(&mut group, workload, 1000);
}

#[test]
fn node_that_starts_on_a_spent_disk_reports_it_and_goes_on_by_itself() {
    if !enter_mount_namespace("node_that_starts_on_a_spent_disk_reports_it_and_goes_on_by_itself") {
        return;
    }
    let mut group = start_group(SMALL_DISK_MIB, &[]);
    group.kill_node(1).unwrap();
    // The other program has also taken the space of the file that a member keeps for its start.
    std::fs::write(group.node(1).dir().join("reserve"), "").unwrap();
    let disk_filler = DiskFiller::fill(group.node(1).dir(), 0).unwrap();
    group.start_node(1).unwrap();
    let (code, body) = group.wait_for(TIMEOUT, "an answer of node 1", |group| group.health(1)).unwrap();
    assert!(code == 200 && body.contains("The disk is full"), "{code} {body}");
    disk_filler.delete_file().unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group.check_alive().unwrap();
}

/// Waits for `more_than_fits` further acknowledgements, a number that the group can only reach by deleting expired messages. Then
/// checks that the remaining messages are intact.
fn check_group_keeps_serving(group: &mut Group, workload: Workload, more_than_fits: u64) {
    workload.wait_for_acks(more_than_fits, TIMEOUT).unwrap();
    group.check_alive().unwrap();
    let options = workload.options().clone();
    let mut history = workload.stop().unwrap();
    history.first_offsets = disable_expiry(&options).unwrap();
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean(), "{verdict}");
}

/// Returns the hour of the day in UTC.
fn current_utc_hour() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    now.as_secs() / 3600 % 24
}
