//! Tests of a group with three members in one process.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests reach for the system")]
// Clippy allows `unwrap` in tests, but not in their shared helper functions.
#![allow(clippy::unwrap_used)]

mod clocks;
mod copies;
mod full_disk;
mod lost_entries;
mod members;
mod readiness;
mod rejoining;
mod repair;
mod replacement;
mod run;
mod shared_endpoint;
mod small_files;
mod space_freeing;
mod transfer;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use raftmq_message::builder::RecordParts;
use raftmq_raft::{
    BatchCompletion, Change, Endpoint, FeatureLevel, Group, GroupConfig, Member, MessageBatch,
    MessagePosition, ProposeError, Role, StartError, Table, Tables,
};
use raftmq_store::StoreError;
use raftmq_testkit::{FakeUsageDisk, endpoint, free_address, group_config, has_formed};
use raftmq_world::{Clock, SystemClock, World};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns nodes 1 to 3, each with a free address.
fn members() -> Vec<Member> {
    (1..=3).map(|id| Member { id, raft: free_address().to_string() }).collect()
}

/// A replicated table that adds up numbers. `ID_` is the table's number.
#[derive(Default)]
struct SumTable<const ID_: u8>(AtomicU64);

#[derive(Clone, Debug, Serialize, Deserialize)]
enum SumCommand {
    Add(u64),
    /// A command that needs feature level 2.
    Double,
}

/// A table whose changes are proposed without messages.
type PlainTable = SumTable<1>;
/// A table whose changes must share a log entry with messages.
type MessageTable = SumTable<2>;

impl<const ID_: u8> SumTable<ID_> {
    /// Returns the current sum.
    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Encodes a command for this table as a change that can be proposed.
    fn change(command: &SumCommand) -> Change {
        Change::new::<Self>(command).unwrap()
    }
}

impl<const ID_: u8> Table for SumTable<ID_> {
    const ID: u8 = ID_;
    const NAME: &'static str = "sum";
    const IMAGE_VERSION: u8 = 1;
    type Command = SumCommand;
    type Outcome = u64;
    type Image = u64;

    fn is_with_messages(_: &Self::Command) -> bool {
        ID_ == 2
    }

    fn level(command: &SumCommand) -> FeatureLevel {
        if matches!(command, SumCommand::Double) { 2 } else { 1 }
    }

    fn apply(&self, command: SumCommand) -> Result<u64, StoreError> {
        let sum = match command {
            SumCommand::Add(n) => self.get() + n,
            SumCommand::Double => self.get() * 2,
        };
        self.0.store(sum, Ordering::Relaxed);
        Ok(sum)
    }

    fn capture_image(&self) -> impl FnOnce() -> u64 + Send + Sync + 'static {
        let sum = self.get();
        move || sum
    }

    fn restore(&self, image: u64) -> Result<(), StoreError> {
        self.0.store(image, Ordering::Relaxed);
        Ok(())
    }
}

/// A running member with its tables.
#[derive(Clone)]
struct RunningMember {
    group: Group,
    plain: Arc<PlainTable>,
    message_table: Arc<MessageTable>,
}

impl std::ops::Deref for RunningMember {
    type Target = Group;

    fn deref(&self) -> &Group {
        &self.group
    }
}

fn node_dir(dir: &Path, id: u64) -> std::path::PathBuf {
    dir.join(id.to_string())
}

/// Deletes the data directory of node `id` under `dir`.
fn remove_dir(dir: &Path, id: u64) {
    std::fs::remove_dir_all(node_dir(dir, id)).unwrap();
}

/// Copies a directory. Files that disappear during the copy are skipped, because a running node can remove or rename them.
fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to);
        } else if let Err(error) = std::fs::copy(entry.path(), to) {
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{error}");
        }
    }
}

fn other_members<'a>(groups: &'a [RunningMember], than: &RunningMember) -> Vec<&'a RunningMember> {
    let own = than.status().node_id;
    groups.iter().filter(|group| group.status().node_id != own).collect()
}

/// Copies the data directory of a running member for `restore_dir`. The copy looks as if the member had been killed.
fn save_dir(dir: &Path, node: u64) {
    copy_dir(&node_dir(dir, node), &dir.join(format!("image-{node}")));
}

/// Like `save_dir`, as if all members had been killed at one moment. The leader also appends entries by
/// itself, and a later copy must not have committed one that the earlier copies lack.
async fn save_dirs(dir: &Path, groups: &[RunningMember]) {
    let log_ends = || groups.iter().map(|group| group.store().log().last()).collect::<Vec<_>>();
    wait_until("copies between two entries", || {
        let before = log_ends();
        for group in groups {
            let node = group.status().node_id;
            let _ = std::fs::remove_dir_all(dir.join(format!("image-{node}")));
            save_dir(dir, node);
        }
        log_ends() == before
    })
    .await;
}

/// Replaces the directory of a stopped member with the copy that `save_dir` made.
fn restore_dir(dir: &Path, node: u64) {
    remove_dir(dir, node);
    copy_dir(&dir.join(format!("image-{node}")), &node_dir(dir, node));
}

/// Starts a member on an endpoint of its own. `max_feature_level` is the newest format of table changes that it can read.
async fn try_start(
    config: GroupConfig,
    max_feature_level: FeatureLevel,
    world: World,
) -> Result<RunningMember, StartError> {
    try_start_at(&endpoint(&config, world), config, max_feature_level).await
}

/// Like `try_start`, but the member listens on the given endpoint.
async fn try_start_at(
    endpoint: &Endpoint,
    config: GroupConfig,
    max_feature_level: FeatureLevel,
) -> Result<RunningMember, StartError> {
    // The members' log appears with the output of a test that fails.
    let _ = tracing_subscriber::fmt().with_test_writer().with_env_filter("raftmq=info").try_init();
    let (plain, message_table) = (Arc::<PlainTable>::default(), Arc::<MessageTable>::default());
    let tables = Tables::new(max_feature_level).with(plain.clone()).with(message_table.clone());
    Ok(RunningMember { group: Group::start(config, tables, endpoint).await?, plain, message_table })
}

/// Starts the member of node `id` with the default configuration and a data directory below `dir`.
async fn start(id: u64, members: &[Member], dir: &Path) -> RunningMember {
    try_start(group_config(id, members, dir), 1, World::system()).await.unwrap()
}

/// Starts all members, in the order of their ids, and waits until the group has formed.
async fn start_all(members: &[Member], dir: &Path) -> Vec<RunningMember> {
    let mut groups = Vec::new();
    for member in members {
        groups.push(start(member.id, members, dir).await);
    }
    wait_until_formed(&groups).await;
    groups
}

/// Waits until all members vote and have the log, and returns the leader. Two of them can elect it sooner.
async fn wait_until_formed(groups: &[RunningMember]) -> RunningMember {
    wait_until("the forming of the group", || has_formed(groups.iter().map(|member| &member.group))).await;
    wait_for_leader(groups).await
}

async fn stop_all(groups: &[RunningMember]) {
    for group in groups {
        group.shutdown().await;
    }
}

async fn wait_for_leader(groups: &[RunningMember]) -> RunningMember {
    let mut roles: Vec<_> = groups.iter().map(|group| group.watch_role()).collect();
    timeout(TIMEOUT, async {
        loop {
            if let Some(at) = roles.iter().position(|r| r.borrow().ready) {
                return groups[at].clone();
            }
            let changes = roles.iter_mut().map(|r| Box::pin(r.changed()));
            let _ = futures_util::future::select_all(changes).await;
        }
    })
    .await
    .expect("a leader is elected")
}

/// Sends the outcome of a batch to the test through a channel.
struct ChannelCompletion(oneshot::Sender<Result<Vec<MessagePosition>, ProposeError>>);

impl BatchCompletion for ChannelCompletion {
    fn complete(self: Box<Self>, outcome: Result<&[MessagePosition], &ProposeError>) {
        let _ = self.0.send(outcome.map(<[_]>::to_vec).map_err(Clone::clone));
    }
}

/// A batch, and the channel on which its outcome arrives.
type PendingBatch = (MessageBatch, oneshot::Receiver<Result<Vec<MessagePosition>, ProposeError>>);

/// Builds a batch with one message for each body, and the channel for its outcome.
fn batch(queue_id: i32, bodies: &[String]) -> PendingBatch {
    let mut records = BytesMut::new();
    for body in bodies {
        let parts = RecordParts {
            topic: "topic",
            queue_id,
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: 1,
            born_host: "127.0.0.1:1".parse().unwrap(),
            store_host: "127.0.0.1:2".parse().unwrap(),
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: body.as_bytes(),
            properties: &["TAGS\u{1}a\u{2}KEYS\u{1}k\u{2}"],
        };
        parts.encode_into(&mut records).unwrap();
    }
    let (sender, outcome) = oneshot::channel();
    (
        MessageBatch {
            records,
            count: bodies.len() as u32,
            change: None,
            term: None,
            completion: Box::new(ChannelCompletion(sender)),
        },
        outcome,
    )
}

/// Submits a batch and returns true if the member refuses it with `NotLeader`.
async fn is_refused(member: &Group, (batch, outcome): PendingBatch) -> bool {
    member.submit(batch);
    matches!(outcome.await.unwrap(), Err(ProposeError::NotLeader { .. }))
}

async fn send_messages(leader: &Group, queue_id: i32, bodies: &[String]) -> Vec<MessagePosition> {
    let (batch, outcome) = batch(queue_id, bodies);
    leader.submit(batch);
    timeout(TIMEOUT, outcome).await.unwrap().unwrap().unwrap()
}

async fn wait_until(what: &str, mut check: impl FnMut() -> bool) {
    let waited = timeout(TIMEOUT, async {
        while !check() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    waited.await.unwrap_or_else(|_| panic!("{what} did not happen in time"));
}

/// Returns `count` distinct message bodies of varying length.
fn bodies(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}-{n}-{}", "x".repeat(n % 1000))).collect()
}

/// Returns the bodies of all messages in a queue, read through the ConsumeQueue.
fn read_all(group: &RunningMember, queue_id: u32) -> Vec<String> {
    let Some(queue) = group.store().queue("topic", queue_id) else { return Vec::new() };
    let units = queue.read(queue.min_offset(), usize::MAX);
    units
        .iter()
        .map(|unit| {
            let bytes = group.store().record(unit.physical_offset, unit.size).unwrap().unwrap();
            let record = raftmq_message::RecordView::parse(&bytes).unwrap();
            String::from_utf8(record.body().to_vec()).unwrap()
        })
        .collect()
}
