//! `raftmq backup`, `raftmq restore` and `raftmq log`.

mod archive;
mod bucket;
mod keeping;
mod topic;
mod vendors;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use raftmq_client::{
    Client, ClientConfig, LocalTransactionState, Message, MessageExt, MessageQueue, PullConsumer,
    PullOptions, TransactionListener, TransactionProducer,
};
use raftmq_cluster_tests::commit_logs::CommitLogFiles;
use raftmq_cluster_tests::corruption::FlippedByte;
use raftmq_cluster_tests::harness::{
    BROKER_NAME, Group, GroupOptions, PortBlock, PortKind, ProcessGroupGuard,
};
use raftmq_cluster_tests::readback::{disable_expiry, read_back};
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};
use serde_json::Value;

use crate::folder::{Folder, address_flags, stop, wait_until};
use crate::{SERVING_ACKS_MIN, TIMEOUT};
use bucket::{ACCESS_KEY, Bucket, MINIO};

/// A group with small segments, and a folder from which an operator works with it.
struct Site {
    group: Group,
    folder: Folder,
}

impl Site {
    fn start() -> Self {
        Self::start_with(Vec::new())
    }

    fn start_with(flags: Vec<String>) -> Self {
        let options = GroupOptions { segment_size: "64KiB".to_owned(), flags, ..GroupOptions::default() };
        let mut group = Group::start(&options).unwrap();
        group.wait_feature_level(TIMEOUT).unwrap();
        group.wait_all_caught_up(TIMEOUT).unwrap();
        Self { group, folder: Folder::new() }
    }

    fn admin(&self, node: u64) -> String {
        format!("--addr {}", self.group.node(node).addr(PortKind::Admin))
    }

    /// Runs a command through the admin API of node 1.
    #[track_caller]
    fn manage(&self, command: &str, expected: &str) -> String {
        self.folder.expect(&format!("{command} {}", self.admin(1)), 0, expected)
    }

    /// Runs a command that uses the name servers.
    #[track_caller]
    fn client(&self, command: &str, expected: &str) -> String {
        self.folder.expect(&format!("{command} --namesrv {}", self.group.name_servers()), 0, expected)
    }

    /// Sends messages that fill three segments.
    fn fill(&mut self, topic: &str) {
        fs::write(self.folder.path("lines"), (0..100).map(|n| format!("{n:02000}\n")).collect::<String>())
            .unwrap();
        self.client(&format!("send {topic} --file lines"), "");
        self.group.wait_converged(TIMEOUT).unwrap();
    }

    /// Returns the files of the backup in the folder `copy`.
    fn files(&self) -> BTreeMap<PathBuf, fs::Metadata> {
        let files = fs::read_dir(self.folder.path("copy/broker-a")).unwrap().map(Result::unwrap);
        files.map(|file| (file.path(), file.metadata().unwrap())).collect()
    }

    /// Loses all nodes with their directories, and makes a new group from the backup in the folder `copy`.
    fn lose_and_restore(&mut self) {
        self.group.kill_all().unwrap();
        (1..=3).for_each(|node| self.group.remove_node_dir(node).unwrap());
        let restore = format!("restore copy --dir {}", self.group.node(1).dir().display());
        self.folder.expect(&restore, 0, "node 1 is the only member of the new broker group");
        self.folder.expect(&restore, 1, "is not empty");
        self.group.start_node(1).unwrap();
        self.group.wait_ready(TIMEOUT).unwrap();
        for node in [2, 3] {
            self.group.start_node(node).unwrap();
            self.group.run_member_command(1, &format!("add {node}")).unwrap();
        }
        self.group.wait_converged(TIMEOUT).unwrap();
    }
}

struct Undecided;

impl TransactionListener for Undecided {
    type Argument = ();

    async fn execute_local_transaction(&self, _: &Message, _: &str, (): ()) -> LocalTransactionState {
        LocalTransactionState::Unknow
    }

    async fn check_local_transaction(&self, _: MessageExt) -> LocalTransactionState {
        LocalTransactionState::Unknow
    }
}

fn with_client(group: &Group, work: impl AsyncFnOnce(Client)) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { work(Client::new(ClientConfig::new(&group.name_servers()))).await });
}

#[test]
fn backup_under_load_restores_messages_offsets_timers_and_transactions() {
    let mut site = Site::start();
    site.client("send Orders first", "");
    site.client("send Orders later --delay 2h", "");
    let queue = MessageQueue { topic: "Orders".to_owned(), broker_name: BROKER_NAME.to_owned(), queue_id: 0 };
    with_client(&site.group, async |client| {
        let consumer = PullConsumer::new(client.clone(), "billing").unwrap();
        consumer.pull(&queue, 0, PullOptions::default()).await.unwrap();
        consumer.update_offset(&queue, 1).await.unwrap();
        let producer = TransactionProducer::new(client, "shop", Undecided).unwrap();
        // A check would add a record to one of the logs that are compared.
        let message =
            Message::new("Orders", "undecided").with_property("CHECK_IMMUNITY_TIME_IN_SECONDS", "7200");
        producer.send_message_in_transaction(&message, ()).await.unwrap();
    });
    // The pause keeps the log small on a slow machine.
    let options = WorkloadOptions {
        pause: Duration::from_millis(50),
        ..crate::light_workload(site.group.name_servers(), 1)
    };
    let workload = Workload::start(options).unwrap();
    workload.wait_for_acks(2 * SERVING_ACKS_MIN, TIMEOUT).unwrap();
    site.manage("backup copy", "is complete");
    let (early, first_files) = (site.folder.expect("log messages --backup copy --json", 0, ""), site.files());
    assert!(early.lines().count() as u64 > 2 * SERVING_ACKS_MIN);
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    let (options, history) = (workload.options().clone(), workload.stop().unwrap());
    site.group.wait_converged(TIMEOUT).unwrap();

    // The second run keeps the files of the first.
    site.manage("backup copy --rate 0", "is complete");
    let files = site.files();
    for (path, first) in first_files.iter().filter(|(path, _)| !path.ends_with("backup.json")) {
        assert_eq!(files[path].modified().unwrap(), first.modified().unwrap());
    }
    let messages = site.manage("log messages --json", "undecided");
    assert!(messages.starts_with(&early) && messages.len() > early.len());
    site.folder.expect("restore copy --dir new", 1, "of the old group answers");

    site.lose_and_restore();
    assert!(site.manage("log messages --json", "") == messages);
    assert!(site.folder.expect(&format!("log messages --json {}", site.admin(3)), 0, "") == messages);
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean() && verdict.read >= 3 * SERVING_ACKS_MIN, "{verdict}");
    with_client(&site.group, async |client| {
        assert_eq!(
            PullConsumer::new(client, "billing").unwrap().query_offset(&queue).await.unwrap(),
            Some(1)
        );
    });
    site.manage("delay list", "Orders");
    assert!(!site.client("receive Orders", "first").contains("undecided"));
    site.manage("transaction commit broker-a/0 --yes", "");
    wait_until("the committed message", || site.client("receive Orders", "").contains("undecided"));
    site.folder.expect(&format!("backup copy {}", site.admin(1)), 1, "choose another location");
}

#[test]
fn backup_follows_retention_and_reports_a_flipped_byte_in_any_file() {
    let mut site = Site::start();
    site.fill("Old");
    site.manage("backup copy", "is complete");
    let old_parts = site.files();
    site.manage("settings set retention_ms 1000 --yes", "");
    let has_expired = |group: &Group| (group.status(1)?.min_physical_offset > 0).then_some(());
    site.group.wait_for(TIMEOUT, "a segment to be deleted", has_expired).unwrap();
    disable_expiry(&WorkloadOptions {
        topic: "Old".to_owned(),
        queues: 1,
        ..crate::light_workload(site.group.name_servers(), 1)
    })
    .unwrap();
    site.fill("New");
    site.client("send Old kept", "");
    site.manage("backup copy", "is complete");
    let files = site.files();
    assert!(!files.contains_key(old_parts.keys().next().unwrap()));
    assert!(files.keys().any(|path| path.extension().unwrap() == "snapshot"));

    for (path, file) in &files {
        let name = path.file_name().unwrap().to_str().unwrap();
        FlippedByte::flip_in_file(path, file.len() - 1).unwrap();
        site.folder.expect("log verify --backup copy", 1, name);
        site.folder.expect(&format!("restore copy --dir {name} --as-copy --raft 127.0.0.1:1"), 1, name);
        FlippedByte::flip_in_file(path, file.len() - 1).unwrap();
    }
    // No node starts in the directory of a restore that has failed.
    let last_part = files.keys().rfind(|path| path.extension().unwrap() == "log").unwrap();
    let (ports, dir) = (PortBlock::reserve().unwrap(), last_part.file_name().unwrap().display());
    site.folder.expect(&lone_node(&ports, &dir.to_string()), 1, "has not finished this directory");
    site.folder.expect(&format!("recover --force-new-quorum --dir {dir}"), 1, "has not finished");

    // The next run replaces a file that was deleted.
    fs::remove_file(last_part).unwrap();
    site.folder.expect("log verify --backup copy", 1, "the file is missing");
    site.manage("backup copy", "is complete");
    site.folder.expect("log verify --backup copy", 0, "everything is intact");
    // The settings of this topic are in the snapshot.
    site.manage("restore copy --topic Old --into Again", "is restored");
    let received = site.client("receive New --json", "");
    site.lose_and_restore();
    assert_eq!(sorted_lines(&site.client("receive New --json", "")), sorted_lines(&received));
    assert_eq!(received.lines().count(), 100);
}

/// Returns an address that leads to `target`, as a port that a container maps does.
fn mapped_port(target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let copy = |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut from, &mut to);
            to.shutdown(Shutdown::Write)
        })
    };
    std::thread::spawn(move || {
        for outside in listener.incoming().flatten() {
            let inside = TcpStream::connect(target).unwrap();
            copy(outside.try_clone().unwrap(), inside.try_clone().unwrap());
            copy(inside, outside);
        }
    });
    address
}

#[test]
fn backup_that_reaches_only_a_follower_is_confirmed_while_that_follower_has_a_leader() {
    let mut site = Site::start();
    site.fill("Orders");
    let leader = site.group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let follower = leader % 3 + 1;
    let backup =
        format!("backup copy --addr {}", mapped_port(site.group.node(follower).addr(PortKind::Admin)));
    site.folder.expect(&backup, 0, "is complete");
    assert!(!site.folder.expect("log verify --backup copy", 0, "").contains("no leader confirmed it"));
    (1..=3).filter(|node| *node != follower).for_each(|node| site.group.kill_node(node).unwrap());
    site.folder.expect(&backup, 1, "no leader has answered");
}

#[test]
fn backup_without_a_leader_fails_and_its_restored_group_deletes_nothing_until_told() {
    let mut site = Site::start();
    site.fill("Orders");
    let leader = site.group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    (1..=3).filter(|node| *node != leader).for_each(|node| site.group.kill_node(node).unwrap());
    wait_until("the lease to end", || site.group.status(leader).is_some_and(|status| !status.ready));
    site.folder.expect(&format!("backup copy {}", site.admin(leader)), 1, "no leader has answered");
    site.folder.expect("restore copy --dir old --as-copy --raft 127.0.0.1:1", 0, "older than its date");
    site.folder.expect("log verify --backup copy", 0, "no leader confirmed it");

    site.lose_and_restore();
    site.manage("settings set retention_ms 1 --yes", "");
    site.manage("settings set retention_bytes 65536 --yes", "");
    site.manage("cluster show", "Expiry is paused");
    let leader = site.group.wait_ready(TIMEOUT).unwrap().node_id;
    wait_until("a scan", || site.group.node(leader).log().contains("nothing expires until"));
    assert_eq!(site.client("receive Orders", "").lines().count(), 100);
    site.manage("settings set expiry_paused false --yes", "This lets up to 100 messages expire.");
    let has_expired = |group: &Group| (group.status(1)?.min_physical_offset > 0).then_some(());
    site.group.wait_for(TIMEOUT, "a segment to be deleted", has_expired).unwrap();
}

#[test]
fn second_restore_stops_beside_the_first_and_can_be_chosen_later() {
    let mut site = Site::start();
    site.manage("backup copy", "is complete");
    site.group.kill_all().unwrap();
    for node in [1, 2] {
        site.group.remove_node_dir(node).unwrap();
        let dir = site.group.node(node).dir().display();
        site.folder.expect(&format!("restore copy --id {node} --dir {dir}"), 0, "expiry_paused");
    }
    for (serving, stopping) in [(1, 2), (2, 1)] {
        site.group.start_node(serving).unwrap();
        site.group.wait_ready(TIMEOUT).unwrap();
        let exit = site.group.run_until_exit(stopping, &[], TIMEOUT).unwrap();
        assert!(exit.output.contains("Keep this directory"), "{exit:?}");
        assert_eq!(site.group.wait_ready(TIMEOUT).unwrap().node_id, serving);
        site.group.kill_node(serving).unwrap();
        site.group.run_recover_command(stopping, "--force-new-quorum").unwrap();
    }
}

#[test]
fn restore_that_has_only_delivered_a_timer_yields_to_one_that_clients_used() {
    let mut site = Site::start();
    site.client("send Orders later --delay 3s", "");
    site.manage("backup copy", "is complete");
    site.group.kill_all().unwrap();
    for node in [1, 2] {
        site.group.remove_node_dir(node).unwrap();
        let dir = site.group.node(node).dir().display();
        site.folder.expect(&format!("restore copy --id {node} --dir {dir}"), 0, "");
        site.group.start_node(node).unwrap();
        site.group.wait_ready(TIMEOUT).unwrap();
        if node == 1 {
            site.client("send Orders new", "");
            site.group.kill_node(1).unwrap();
        }
    }
    let deliveries = format!("log messages --topic Orders {}", site.admin(2));
    wait_until("the delivery", || site.folder.run(&deliveries).1.contains("later"));
    site.group.start_node(1).unwrap();
    assert!(site.group.wait_for_exit(2, TIMEOUT).unwrap().contains("does not replace"));
    assert_eq!(site.group.wait_ready(TIMEOUT).unwrap().node_id, 1);
}

fn sorted_lines(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines
}

/// Returns the command that serves a restored directory with addresses of its own.
fn lone_node(ports: &PortBlock, dir: &str) -> String {
    let flags = address_flags(ports);
    format!(
        "broker --id 1 --dir {dir} --peers 1={} --segment-size 64KiB --drain 0 {flags}",
        ports.addr(PortKind::Raft)
    )
}

#[test]
fn deleted_topic_is_read_from_a_bucket_while_its_group_runs() {
    let (mut site, bucket) = (Site::start(), Bucket::start(MINIO));
    site.fill("Orders");
    site.manage("topic delete Orders --yes", "");
    let backup = format!("backup s3://bucket/nightly {}", site.admin(1));
    site.folder.set_variable("AWS_ENDPOINT", &format!("http://{}", bucket.address));
    site.folder.set_variable("AWS_ACCESS_KEY_ID", "stranger");
    site.folder.set_variable("AWS_SECRET_ACCESS_KEY", "secret");
    site.folder.expect(&backup, 1, "AWS_ALLOW_HTTP");
    site.folder.set_variable("AWS_ALLOW_HTTP", "true");
    site.folder.expect(&backup, 1, "InvalidAccessKeyId: check the login");
    site.folder.set_variable("AWS_ACCESS_KEY_ID", ACCESS_KEY);
    site.folder.expect(&backup, 0, "s3://bucket/nightly/broker-a is complete");
    assert!(bucket.content().objects.contains_key("nightly/broker-a/backup.json"));

    let entries = site.folder.expect("log entries --backup s3://bucket/nightly --json", 0, "");
    let deletion: Value =
        serde_json::from_str(entries.lines().find(|line| line.contains("removals")).unwrap()).unwrap();
    let (ports, guard) = (PortBlock::reserve().unwrap(), ProcessGroupGuard::new().unwrap());
    let restore = format!(
        "restore s3://bucket/nightly --dir old --as-copy --raft {} --before-entry",
        ports.addr(PortKind::Raft)
    );
    site.folder.expect(&format!("{restore} 99999"), 1, "expected an entry from 1 to");
    site.folder.expect(&format!("{restore} {}", deletion["index"]), 0, "with 100 messages");
    let copy = site.folder.start(&lone_node(&ports, "old"), &guard);
    let receive = format!("receive Orders --namesrv {}", ports.addr(PortKind::NameServer));
    wait_until("the deleted messages", || site.folder.run(&receive).1.lines().count() == 100);
    stop(copy);
    site.client("send Orders again", "offset 0");
    site.group.check_alive().unwrap();
}

#[test]
fn corrupt_entry_is_explained_and_backed_up_from_another_member() {
    let mut site = Site::start();
    site.fill("Orders");
    // A stranger's web page can make its own name resolve to a node.
    let mut stream = TcpStream::connect(site.group.node(1).addr(PortKind::Admin)).unwrap();
    stream
        .write_all(b"GET /commitlog/0 HTTP/1.1\r\nHost: other.example.com\r\nConnection: close\r\n\r\n")
        .unwrap();
    assert!(std::io::read_to_string(stream).unwrap().starts_with("HTTP/1.1 403"));
    let dir = site.group.node(1).dir().to_owned();
    let log = |action: &str| format!("log {action} --dir {}", dir.display());
    site.folder.expect(
        &log("verify"),
        1,
        "in use by another process: stop the node that uses this directory",
    );
    site.folder.expect("log verify --dir .", 1, "not the data directory of a member");
    site.group.kill_node(1).unwrap();
    site.folder.expect(&log("verify"), 0, "100 messages");
    assert!(site.folder.expect(&log("entries --from 3 --limit 1"), 0, "").contains("entry 3 term"));

    let entries = site.folder.expect(&log("entries --json"), 0, "");
    let entry = entries.lines().find(|line| line.contains(r#""kind":"messages""#)).unwrap();
    let entry: Value = serde_json::from_str(entry).unwrap();
    let flip = |dir| {
        let files = CommitLogFiles::open(dir).unwrap();
        let (path, position) = files.position_of(entry["physical_offset"].as_u64().unwrap() + 100).unwrap();
        FlippedByte::flip_in_file(path, position).unwrap()
    };
    let flipped = flip(&dir);
    let report = site.folder.expect(&log("verify"), 1, &format!("entry {} cannot be read", entry["index"]));
    assert!(report.contains("commitlog/000") && report.contains("start this node"), "{report}");
    let messages = site.folder.expect(&log("messages --topic Orders"), 1, "corrupt in 1 place");
    assert_eq!(messages.matches("topic Orders").count() as u64, 100 - entry["messages"].as_u64().unwrap());
    assert!(!flipped.is_repaired());
    site.group.start_node(1).unwrap();
    wait_until("the repair", || flipped.is_repaired());

    // Followers are asked first.
    let leader = site.group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let followers: Vec<_> = site.group.nodes().filter(|node| node.id() != leader).collect();
    let _flipped: Vec<_> = followers.iter().map(|node| flip(node.dir())).collect();
    site.manage("backup copy", "is complete");
    site.folder.expect("log verify --backup copy", 0, "100 messages");
}

#[test]
fn recovery_erases_the_rest_of_a_corrupt_log_only_when_told() {
    let mut site = Site::start();
    site.fill("Orders");
    wait_until("the files of the queues", || site.group.node(1).dir().join("consumequeue").exists());
    site.group.kill_all().unwrap();
    let dir = site.group.node(1).dir();
    let entries = site.folder.expect(&format!("log entries --json --dir {}", dir.display()), 0, "");
    let entry = entries.lines().find(|line| line.contains(r#""kind":"messages""#)).unwrap();
    let at = serde_json::from_str::<Value>(entry).unwrap()["physical_offset"].as_u64().unwrap() + 100;
    let files = CommitLogFiles::open(dir).unwrap();
    let (path, position) = files.position_of(at).unwrap();
    FlippedByte::flip_in_file(path, position).unwrap();
    // Without its queues the directory reads the whole log.
    fs::remove_dir_all(dir.join("consumequeue")).unwrap();
    let read =
        || site.folder.run(&format!("log messages --dir {}", dir.display())).1.matches("Orders").count();
    let readable = read();
    let recover = format!("recover --force-new-quorum --dir {}", dir.display());
    site.folder.expect(&recover, 1, "cp -a");
    assert!(readable > 0 && read() == readable);
    site.folder.expect(&format!("{recover} --truncate-corrupt-log"), 0, "only member");
}
