//! Backups and archives on the documented behaviour of each vendor of object storage, with only a URL and a login.

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::process::Child;
use std::time::Duration;

use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard};

use super::bucket::{
    ACCESS_KEY, Bucket, COS, GCS, MINIO, OSS, Profile, R2, S3, S3_WITH_OBJECT_LOCK, STRICTEST,
};
use super::lone_node;
use crate::folder::{Folder, stop, wait_until};

/// One node with an archive in a bucket.
struct Setup {
    bucket: Bucket,
    folder: Folder,
    ports: PortBlock,
    node: Child,
    _guard: ProcessGroupGuard,
}

impl Setup {
    fn start(profile: Profile, segment_size: &str) -> Self {
        let bucket = Bucket::start(profile);
        let mut folder = Folder::new();
        folder.set_variable("AWS_ACCESS_KEY_ID", ACCESS_KEY);
        folder.set_variable("AWS_SECRET_ACCESS_KEY", "secret");
        folder.set_variable("AWS_ALLOW_HTTP", "true");
        // Every request goes to the mock, whichever host it names.
        folder.set_variable("AWS_PROXY_URL", &format!("http://{}", bucket.address));
        let ports = PortBlock::reserve().unwrap();
        let guard = ProcessGroupGuard::new().unwrap();
        let command = lone_node(&ports, "data").replace("64KiB", segment_size);
        let flags = format!("--found --local-retention-bytes 64KiB --archive {}/archive", profile.url);
        let node = folder.start(&format!("{command} {flags}"), &guard);
        let setup = Self { bucket, folder, ports, node, _guard: guard };
        let create = setup.managing("topic create Orders --queues 1");
        wait_until("the topic", || setup.folder.run(&create).0 == 0);
        setup
    }

    fn managing(&self, command: &str) -> String {
        format!("{command} --addr {}", self.ports.addr(PortKind::Admin))
    }

    fn client(&self, command: &str) -> String {
        self.folder.expect(&format!("{command} --namesrv {}", self.ports.addr(PortKind::NameServer)), 0, "")
    }

    /// Sends lines that do not compress, each with 16 bytes for each word.
    fn send(&self, lines: u64, words: u64) {
        let word = |seed: (u64, u64)| {
            format!("{:016x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(seed))
        };
        let line = |number| (0..words).map(move |at| word((number, at))).chain(["\n".to_owned()]);
        fs::write(self.folder.path("lines"), (0..lines).flat_map(line).collect::<String>()).unwrap();
        self.client("send Orders --file lines");
    }
}

fn check_archive_and_backup(profile: Profile) {
    let setup = Setup::start(profile, "64KiB");
    // The newest segment is not archived, and has room for fewer than 33 messages.
    setup.send(133, 125);
    let archived = format!("log archived {}/archive --topic Orders --json", profile.url);
    wait_until("the archived messages", || setup.folder.run(&archived).1.lines().count() >= 100);
    assert_eq!(setup.client("receive Orders --json").lines().count(), 133);

    let backup = setup.managing(&format!("backup {}/backup", profile.url));
    let verify = format!("log verify --backup {}/backup", profile.url);
    setup.folder.expect(&backup, 0, "is complete");
    setup.folder.expect(&verify, 0, "");
    stop(setup.node);
}

#[test]
fn amazon_s3_keeps_archives_and_backups() {
    check_archive_and_backup(S3);
}

#[test]
fn bucket_with_object_lock_keeps_archives_and_backups() {
    check_archive_and_backup(S3_WITH_OBJECT_LOCK);
}

#[test]
fn alibaba_oss_keeps_archives_and_backups() {
    check_archive_and_backup(OSS);
}

#[test]
fn tencent_cos_keeps_archives_and_backups() {
    check_archive_and_backup(COS);
}

#[test]
fn cloudflare_r2_keeps_archives_and_backups() {
    check_archive_and_backup(R2);
}

#[test]
fn google_cloud_storage_keeps_archives_and_backups() {
    check_archive_and_backup(GCS);
}

#[test]
fn part_that_fails_slowly_is_sent_again_within_its_upload() {
    let setup = Setup::start(STRICTEST, "12MiB");
    setup.bucket.content().slow_failure = Some(Duration::from_millis(3500));
    setup.send(3500, 250);
    wait_until("the upload", || setup.bucket.content().completed_uploads == 1);
    assert_eq!(setup.bucket.content().slow_failure, None);
    assert_eq!(setup.bucket.content().uploads.len(), 1);
    stop(setup.node);
}

#[test]
fn backup_replaces_parts_that_have_moved_to_a_cold_storage_class() {
    let setup = Setup::start(MINIO, "1MiB");
    setup.send(100, 125);
    let backup = setup.managing(&format!("backup {}/backup", MINIO.url));
    let verify = format!("log verify --backup {}/backup", MINIO.url);
    setup.folder.expect(&backup, 0, "is complete");
    let mut content = setup.bucket.content();
    let is_part = |key: &&String| key.starts_with("backup/") && !key.ends_with(".json");
    content.frozen = content.objects.keys().filter(is_part).cloned().collect();
    drop(content);
    setup.folder.expect(&verify, 1, "instant reads");
    setup.folder.expect(&backup, 0, "is written again");
    setup.folder.expect(&verify, 0, "");
    stop(setup.node);
}
