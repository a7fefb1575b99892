//! The findings about full disks, which name what takes the space.

use std::cmp::Reverse;

use raftmq_api::Severity::{Critical, Warning};
use raftmq_api::text::format_bytes;
use raftmq_api::tr;
use raftmq_api::{Broker, Disk, Finding, FindingName, Member};
use raftmq_broker::retain::retention::PAUSED_HOLD;

const DISK_WARNING_PERCENT: u64 = 85;
/// By default, messages are deleted early once a log takes this share of the space that other files leave to it.
const EARLY_DELETION_PERCENT: u64 = 85;
/// A finding names this many of the broker groups on a disk, the largest first, and adds up the others.
const NAMED_GROUPS_MAX: usize = 3;

/// The files on one disk, in bytes.
struct DiskContent<'a> {
    /// The name and the size of each broker group, the largest first.
    groups: Vec<(&'a str, u64)>,
    other_bytes: u64,
    free_bytes: u64,
}

impl<'a> DiskContent<'a> {
    /// Finds the broker groups on the disk `disk` of a node. Disks of one node count as the same if their sizes are equal.
    fn of(node: u64, disk: &Disk, brokers: &[&'a Broker]) -> Self {
        let part_of = |broker: &&'a Broker| {
            let part = broker.members.iter().find(|member| member.node == node)?.disk.as_ref()?;
            (part.total_bytes == disk.total_bytes).then_some((broker.name.as_str(), part))
        };
        let parts: Vec<_> = brokers.iter().filter_map(part_of).collect();
        // The members measure at different moments. One measurement serves for all, so that their findings are equal.
        let free_bytes = parts.first().map_or(disk.free_bytes, |(_, part)| part.free_bytes);
        let size_of = |part: &Disk| part.log_bytes + part.view_bytes.unwrap_or(0);
        let mut groups: Vec<_> = parts.into_iter().map(|(name, part)| (name, size_of(part))).collect();
        groups.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let group_bytes: u64 = groups.iter().map(|(_, bytes)| bytes).sum();
        Self { groups, free_bytes, other_bytes: disk.total_bytes.saturating_sub(free_bytes + group_bytes) }
    }

    fn is_mostly_other_files(&self) -> bool {
        self.other_bytes > self.groups.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Returns true if so much space is free that no broker group deletes messages early with the default settings.
    fn is_below_early_deletion(&self) -> bool {
        self.groups.iter().all(|(_, bytes)| bytes * 100 < (bytes + self.free_bytes) * EARLY_DELETION_PERCENT)
    }

    fn describe(&self) -> String {
        let groups = self.groups.iter().take(NAMED_GROUPS_MAX);
        let groups: String = groups
            .map(|(name, bytes)| tr!("finding-disk-full-usage-broker", name, size = format_bytes(*bytes)))
            .collect();
        let unnamed: u64 = self.groups.iter().skip(NAMED_GROUPS_MAX).map(|(_, bytes)| bytes).sum();
        let unnamed = match unnamed {
            0 => String::new(),
            bytes => tr!("finding-disk-full-usage-rest", size = format_bytes(bytes)),
        };
        tr!("finding-disk-full-usage", groups, unnamed, size = format_bytes(self.other_bytes))
    }
}

/// Returns the finding about a member's disk, if that is full or nearly full. `hold` is the reason why the member keeps
/// expired messages, and `brokers` are all broker groups of the cluster.
pub(crate) fn finding(member: &Member, hold: Option<&str>, brokers: &[&Broker]) -> Option<Finding> {
    let node = member.node;
    let disk =
        member.disk.as_ref().filter(|disk| disk.is_full || disk.used_percent() >= DISK_WARNING_PERCENT)?;
    if disk.lacks_inodes {
        let text = tr!("finding-disk-full-inodes", node);
        let remedy = tr!("finding-disk-full-inodes-remedy");
        return Some(Finding::new(FindingName::DiskFull, Critical, text, remedy));
    }
    let content = DiskContent::of(node, disk, brokers);
    let remedy = match &member.archive {
        _ if content.is_mostly_other_files() => {
            tr!("finding-disk-full-foreign-files-remedy")
        }
        _ if hold == Some(PAUSED_HOLD) => {
            tr!("finding-disk-full-expiry-paused-remedy")
        }
        Some(archive) if archive.lag_bytes > 0 => {
            tr!("finding-disk-full-archive-behind-remedy")
        }
        Some(_) => tr!("finding-disk-full-archived-remedy"),
        None if disk.is_full && content.is_below_early_deletion() => {
            tr!("finding-disk-full-small-remedy")
        }
        None => tr!("finding-disk-full-remedy"),
    };
    let content = content.describe();
    Some(if disk.is_full {
        Finding::new(FindingName::DiskFull, Critical, tr!("finding-disk-full", node, content), remedy)
    } else {
        let text = tr!("finding-disk-filling", node, used_percent = disk.used_percent(), content);
        Finding::new(FindingName::DiskFilling, Warning, text, remedy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn broker(name: &str, log_mib: u64, free_mib: u64) -> Broker {
        let disk = Disk {
            total_bytes: 200 * MIB,
            free_bytes: free_mib * MIB,
            log_bytes: log_mib * MIB,
            view_bytes: Some(MIB),
            is_full: true,
            lacks_inodes: false,
        };
        let members = vec![Member { node: 3, disk: Some(disk), ..Member::default() }];
        Broker { name: name.to_owned(), members, ..Broker::default() }
    }

    #[test]
    fn full_disk_is_critical_and_names_what_takes_the_space() {
        let brokers = [&broker("a", 19, 0), &broker("b", 29, 1)];
        let [of_a, of_b] = brokers.map(|broker| finding(&broker.members[0], None, &brokers).unwrap());
        let [a, b, others] = [20, 30, 150].map(|mib| format_bytes(mib * MIB));
        let expected =
            format!("The disk of node 3 is full: b uses {b}, a uses {a}, other files use {others}.");
        assert_eq!([&of_a.text, &of_b.text], [&expected; 2]);
        assert_eq!(of_a.severity, Critical);
        assert!(of_a.remedy.starts_with("Delete or move the other files"), "{}", of_a.remedy);
        assert!(of_a.remedy.contains("does not delete messages early"), "{}", of_a.remedy);
    }

    #[test]
    fn finding_accounts_for_all_broker_groups() {
        let brokers = ["a", "b", "c", "d", "e"].map(|name| broker(name, 38, 3));
        let found = finding(&brokers[0].members[0], None, &brokers.each_ref()).unwrap();
        let [further, others] = [78, 2].map(|mib| format_bytes(mib * MIB));
        let expected = format!("other broker groups use {further}, other files use {others}.");
        assert!(found.text.ends_with(&expected), "{}", found.text);
    }

    #[test]
    fn finding_names_inodes_that_have_run_out() {
        let mut broker = broker("a", 12, 187);
        broker.members[0].disk.as_mut().unwrap().lacks_inodes = true;
        let found = finding(&broker.members[0], None, &[&broker]).unwrap();
        assert_eq!(found.text, "The disk of node 3 is full: it has too few free inodes.");
    }

    #[test]
    fn disk_that_is_full_before_early_deletion_is_too_small_for_its_segments() {
        let brokers = [&broker("a", 84, 30), &broker("b", 84, 30)];
        let found = finding(&brokers[0].members[0], None, &brokers).unwrap();
        assert!(
            found.remedy.contains("too small for the settings `segment_size` and `disk_reserve`"),
            "{}",
            found.remedy
        );
    }

    #[test]
    fn disk_that_the_log_fills_needs_a_shorter_retention() {
        let broker = broker("a", 190, 5);
        let found = finding(&broker.members[0], None, &[&broker]).unwrap();
        assert!(found.remedy.ends_with("shorten retention_hours."), "{}", found.remedy);
    }
}
