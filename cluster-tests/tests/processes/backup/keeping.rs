//! The commands that delete messages, and what they leave.

use std::fs;

use super::Site;
use crate::folder::wait_until;

#[test]
fn commands_keep_what_the_retention_of_a_topic_promises() {
    let archive = tempfile::tempdir().unwrap();
    let mut site = Site::start_with(vec![format!("--archive={}", archive.path().display())]);

    // The dead letters go, and their retention stays for later ones.
    site.manage("topic create %DLQ%billing --queues 1 --attribute retention.ms=-1", "");
    site.manage("dlq delete billing --yes", "The messages of the topic %DLQ%billing are deleted");
    site.manage("topic show %DLQ%billing", "retention.ms=-1");
    site.manage("topic delete %DLQ%billing --yes", "The topic %DLQ%billing is deleted");

    // Two topics of one name are deleted before their segment is complete.
    for body in ["first-order", "second-order"] {
        site.manage("topic create Orders --queues 1", "");
        site.manage(&format!("send Orders {body}"), "");
        site.manage("topic delete Orders --yes", "");
    }
    site.manage("topic create Chats --attribute message.type=LITE --attribute retention.ms=-1", "");
    fs::write(site.folder.path("chats"), "hello\nagain\n").unwrap();
    site.manage("send Chats --file chats --lite-topic alice", "");
    site.fill("Filler");
    let salvage = format!("log archived {} --topic Orders", archive.path().display());
    wait_until("the upload", || site.folder.run(&salvage).0 == 0);
    let rescued = site.folder.expect(&salvage, 0, "");
    let bodies: Vec<_> = rescued.lines().filter_map(|line| line.split('\t').next()).collect();
    assert_eq!(bodies, ["first-order", "second-order"]);

    // The lite topic keeps its messages for as long as its parent, so only those of the filler expire.
    let shorten = format!("settings set retention_ms 1 {}", site.admin(1));
    site.folder.expect(&shorten, 0, "This lets up to 100 messages expire.");
}
