//! A group whose archive is a directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use raftmq_cluster_tests::harness::{BROKER_NAME, Group, PortBlock, PortKind, ProcessGroupGuard};

use super::{Site, lone_node, sorted_lines};
use crate::TIMEOUT;
use crate::folder::wait_until;

/// `Site::fill` completes the segments below this physical offset.
const FILLED_END: u64 = 3 << 16;

/// Returns the objects of the topics that have a retention of their own.
fn objects(archive: &Path) -> BTreeSet<PathBuf> {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let is_wanted = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        !name.contains("-0-") && !name.contains('#')
    };
    entries(archive.join(BROKER_NAME)).flat_map(entries).filter(is_wanted).collect()
}

#[test]
fn archived_messages_outlive_their_leader_and_their_group() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("archive");
    let flag = format!("--archive={}", archive.display());
    fs::create_dir(&archive).unwrap();
    // The short time of the group makes it look for expired segments often.
    let flags = [flag.as_str(), "--local-retention-bytes=64KiB", "--retention-ms=2000"];
    let mut site = Site::start_with(flags.map(String::from).to_vec());
    site.manage("topic create Orders --attribute retention.ms=-1", "");
    site.fill("Orders");
    let is_short =
        |group: &Group, node| group.status(node).is_some_and(|own| own.min_physical_offset >= FILLED_END);
    wait_until("short logs", || (1..=3).all(|node| is_short(&site.group, node)));
    let received = site.client("receive Orders --json", "");
    assert_eq!(received.lines().count(), 100);
    let check_messages = |site: &Site| {
        assert!(sorted_lines(&site.client("receive Orders --json", "")) == sorted_lines(&received));
    };

    // The objects are readable without the group, and a repeated upload counts once.
    wait_until("the upload of all complete segments", || {
        site.group.status(1).is_some_and(|own| own.max_physical_offset - own.min_physical_offset <= 1 << 16)
    });
    let salvage = format!("log archived {} --topic Orders --json", archive.display());
    let first = objects(&archive).pop_first().unwrap();
    let repeated = format!("{}999", first.display());
    fs::copy(&first, &repeated).unwrap();
    let salvaged = site.folder.expect(&salvage, 0, "");
    fs::remove_file(repeated).unwrap();
    let mut unseen: BTreeSet<_> = received.lines().collect();
    assert!(salvaged.lines().all(|line| unseen.remove(line)) && unseen.len() < 50);
    site.folder.expect(&format!("{salvage} --until 2020-01-01T00:00:00Z"), 1, "no such messages");
    let second = objects(&archive).into_iter().nth(1).unwrap();
    fs::rename(&second, dir.path().join("lost")).unwrap();
    site.folder.expect(&salvage, 1, "the archive lacks");
    fs::rename(dir.path().join("lost"), second).unwrap();

    site.manage("group create readers", "");
    site.manage("offset reset readers Orders --queue 0 --to 1 --preview", "broker-a/0");

    // A new group ends if its archive is wrong.
    let ports = PortBlock::reserve().unwrap();
    let stranger = format!("{} --found {flag}", lone_node(&ports, "stranger"));
    let guard = ProcessGroupGuard::new().unwrap();
    let mut process = site.folder.start(&stranger, &guard);
    wait_until("the refusal", || process.try_wait().unwrap().is_some());
    assert_eq!(process.wait().unwrap().code(), Some(2));
    assert!(site.folder.read("output").contains("is the archive of another broker group"));
    let admin = site.group.node(1).addr(PortKind::Admin);
    site.folder.expect(&format!("doctor --admin {admin} {flag}-typo"), 1, "create or mount it");

    // The leader is lost with its disk. Its successor copies only the log, and needs no archive for that.
    let leader = site.group.wait_ready(TIMEOUT).unwrap();
    site.group.kill_node(leader.node_id).unwrap();
    site.group.wait_new_leader(&leader, TIMEOUT).unwrap();
    site.group.remove_node_dir(leader.node_id).unwrap();
    fs::rename(&archive, dir.path().join("away")).unwrap();
    site.group.start_node(leader.node_id).unwrap();
    wait_until("the new member's log", || is_short(&site.group, leader.node_id));
    wait_until("its warning", || site.group.node(leader.node_id).log().contains("create or mount it"));
    fs::rename(dir.path().join("away"), &archive).unwrap();
    site.group.wait_converged(TIMEOUT).unwrap();
    wait_until("reads", || site.folder.run(&receive(&site)).1.lines().count() == 100);
    check_messages(&site);

    site.manage("backup copy", "needs the same --archive");
    site.folder.expect("restore copy --dir drill --as-copy --raft 127.0.0.1:1", 0, "the same --archive");
    let predecessor = objects(&archive).first().unwrap().parent().unwrap().to_owned();
    site.lose_and_restore();
    check_messages(&site);

    // The restart empties the caches. The restored group may have uploaded an object of its own by now.
    let mut inherited = objects(&archive);
    inherited.retain(|object| object.starts_with(&predecessor));
    let damaged = inherited.first().unwrap();
    fs::write(damaged, vec![0; fs::read(damaged).unwrap().len()]).unwrap();
    site.group.kill_all().unwrap();
    site.group.start_all().unwrap();
    site.group.wait_all_caught_up(TIMEOUT).unwrap();
    site.client("send Other routed", "");
    let mut reader = site.folder.start(&receive(&site), &guard);
    let report = format!("{} is corrupt", damaged.display());
    wait_until("the object's name", || site.group.nodes().any(|node| node.log().contains(&report)));
    reader.kill().unwrap();
    reader.wait().unwrap();

    // The group deletes its own objects of a deleted topic, and its predecessor's only after a take-over.
    site.fill("Orders");
    wait_until("an object of the new group", || objects(&archive).len() > inherited.len() + 1);
    site.manage("settings set expiry_paused false --yes", "");
    site.manage("topic delete Orders --yes", "");
    wait_until("deletions", || objects(&archive).is_subset(&inherited));
    assert_eq!(objects(&archive), inherited);
    site.folder.expect(&salvage, 1, "Use --group-id");
    let group_id = damaged.parent().unwrap().file_name().unwrap().to_str().unwrap();
    let rest = site.folder.expect(&format!("{salvage} --group-id {group_id}"), 1, "it has no footer");
    assert!(rest.contains(salvaged.lines().last().unwrap()));
    site.manage("archive take-over --yes", "");
    wait_until("the last deletions", || objects(&archive).is_empty());
    fs::write(site.folder.path("salvaged"), salvaged).unwrap();
    site.client("send Other --file salvaged --format json", "");
}

fn receive(site: &Site) -> String {
    format!("receive Orders --json --namesrv {}", site.group.name_servers())
}
