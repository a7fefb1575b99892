//! Tests of a full disk and of a slow one: sends are refused with the reason, and other requests still work.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use raftmq_testkit::FakeUsageDisk;
use raftmq_world::{Disk, DiskFile, DiskLayer, FileLayer, OsDisk};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_refuses_sends_until_space_is_free() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FakeUsageDisk::default());
    let members = [Member { id: 1, raft: free_address().to_string() }];
    let (group, state, views) = start_member_in(disk.world(), 1, &members, dir.path()).await;
    let config = broker_config(&group);
    let broker =
        start(config, group.clone(), state.clone(), views, process(Limits::default()), &Default::default())
            .unwrap();
    wait_until(|| broker.context.leader_term().is_ok() && state.topics.has("C1_REPLY_TOPIC")).await;
    let mut client = Client::connect(broker.address).await;
    client.call_ok(send("T", "before")).await;
    client.call_ok(pull("T", 0, 5000, "*")).await;

    disk.set_free_bytes(0);
    wait_until(|| group.check_disk_space().is_err()).await;
    let new_topic = send("another", "x");
    let group_settings = put_group(&SubscriptionGroupConfig { group_name: "H".into(), ..Default::default() });
    for request in [send("T", "refused"), new_topic, group_settings] {
        let code = request.code;
        let answer = client.call(request).await;
        assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE, "{code}");
        let remark = answer.remark.unwrap();
        assert!(
            remark.contains("the broker's disk is full") && remark.contains("0 bytes are free"),
            "{remark}"
        );
    }
    let answer = client.call_ok(pull("T", 0, 5000, "*")).await;
    assert_eq!(message_bodies(&answer.body), [b"before"]);
    let mut of_new_group = pull("T", 0, 5000, "*");
    of_new_group.ext.set("consumerGroup", "new");
    assert_eq!(message_bodies(&client.call_ok(of_new_group).await.body), [b"before"]);
    assert!(broker.context.leader_term().is_ok());
    assert!(broker.stats().busy.unwrap().contains("0 bytes are free"));
    let status = group.status();
    assert!(status.disk_full_reason().unwrap().contains("0 bytes are free"));
    assert_eq!(status.disk.map(|disk| disk.free_bytes), Some(0));

    disk.set_free_bytes(1 << 40);
    wait_until(|| group.check_disk_space().is_ok()).await;
    assert_eq!((broker.stats().busy, group.status().disk_full_reason()), (None, None));
    client.call_ok(send("T", "after")).await;
    let answer = client.call_ok(pull("T", 1, 5000, "*")).await;
    assert_eq!(message_bodies(&answer.body), [b"after"]);
    broker.shutdown().await;
    group.shutdown().await;
}

/// A disk on which every file sync blocks for as long as the `AtomicBool` is true.
#[derive(Clone, Debug, Default)]
pub(super) struct BlockedSyncDisk(pub(super) Arc<AtomicBool>);

/// A file opened through a `BlockedSyncDisk`: the real file, and that disk.
#[derive(Debug)]
struct BlockedSyncFile(Arc<dyn DiskFile>, BlockedSyncDisk);

impl BlockedSyncDisk {
    /// Starts a group of one member that syncs every entry to this disk. It is busy once a send has waited for 100 ms.
    pub(super) async fn start_broker(&self, dir: &Path) -> (BrokerServer, Group) {
        let world = World { disk: Arc::new(self.clone()), ..World::system() };
        let members = [Member { id: 1, raft: free_address().to_string() }];
        let (config, state) = (group_config(1, &members, dir), State::default());
        let views = Views::new(&OpenFiles::for_world(&world), &config.dir, DedupWindow::default());
        let config = GroupConfig { views: views.derived.clone(), ..config };
        let endpoint = endpoint(&config, world);
        let group = Group::start(config, state.tables(), &endpoint).await.unwrap();
        let mut config = broker_config(&group);
        config.dynamic_config.busy_after = Duration::from_millis(100);
        let broker = start(
            config,
            group.clone(),
            state.clone(),
            views,
            process(Limits::default()),
            &Default::default(),
        )
        .unwrap();
        wait_until(|| broker.context.leader_term().is_ok() && state.topics.has("C1_REPLY_TOPIC")).await;
        (broker, group)
    }
}

impl DiskLayer for BlockedSyncDisk {
    fn below(&self) -> &dyn Disk {
        &OsDisk
    }
    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(BlockedSyncFile(OsDisk.create(path, len)?, self.clone())))
    }
}

impl FileLayer for BlockedSyncFile {
    fn below(&self) -> &dyn DiskFile {
        &*self.0
    }
    fn sync(&self) -> io::Result<()> {
        while self.1.0.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.0.sync()
    }
}

/// Returns a send without a unique key, so that duplicate detection ignores it.
fn send_without_key(body: &'static str) -> Command {
    let header = SendHeader { properties: "".into(), ..send_header("T") };
    Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_are_refused_while_earlier_ones_wait_for_disk() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), BlockedSyncDisk::default());
    let (broker, group) = disk.start_broker(dir.path()).await;
    let (mut first, mut second) =
        (Client::connect(broker.address).await, Client::connect(broker.address).await);
    first.call_ok(send_without_key("before")).await;
    assert_eq!(broker.stats().busy, None);

    disk.0.store(true, Ordering::Relaxed);
    first.write([send_without_key("waits")]).await;
    wait_until(|| broker.context.open_sends.oldest_age().is_some_and(|age| age > Duration::from_millis(100)))
        .await;
    let refused = second.call(send_without_key("refused")).await;
    assert_eq!(refused.code, response::SERVICE_NOT_AVAILABLE);
    let remark = refused.remark.unwrap();
    assert!(
        remark.starts_with("[BUSY]a message waits for ") && remark.contains("the limit is 100 ms: "),
        "{remark}"
    );
    assert_eq!(broker.stats().busy, Some(remark));

    disk.0.store(false, Ordering::Relaxed);
    assert_eq!(first.read_answer().await.code, response::SUCCESS);
    second.call_ok(send_without_key("after")).await;
    // A send is answered before it is dispatched, so this pull waits for the last message.
    second.call_ok(pull("T", 2, 5000, "*")).await;
    let answer = second.call_ok(pull("T", 1, 5000, "*")).await;
    assert_eq!(message_bodies(&answer.body), [b"waits".to_vec(), b"after".to_vec()]);
    broker.shutdown().await;
    group.shutdown().await;
}
