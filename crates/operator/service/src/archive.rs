//! Says what needs attention in a broker's archive, and what to do about it.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_api::Severity::{Critical, Info, Warning};
use raftmq_api::text::format_bytes;
use raftmq_api::time::format_duration;
use raftmq_api::tr;
use raftmq_api::{Archive, Broker, Finding, FindingName, Problem, ProblemKind};
use raftmq_cluster::call::MemberReport;

/// Uploads are behind if a segment of this age still waits.
const LAG_MS_MIN: u64 = 600_000;
const NAMED_DAMAGES_MAX: usize = 3;

pub(crate) fn findings(broker: &Broker, reports: &[Arc<MemberReport>]) -> Vec<Finding> {
    let archives = || reports.iter().filter_map(|report| report.archive.as_ref());
    let leader = reports.iter().find(|report| broker.leader == Some(report.node));
    let mut found = Vec::new();
    if let Some(count @ 1..) = leader.map(|leader| leader.archive_settings.capped_topics) {
        let text = tr!("finding-archive-missing-topics", count);
        let remedy = tr!("finding-archive-missing-topics-remedy");
        found.push(Finding::new(FindingName::ArchiveMissing, Warning, text, remedy));
    }
    if archives().next().is_none() {
        let text = tr!("finding-archive-missing-local-retention");
        let remedy = tr!("finding-archive-missing-local-retention-remedy");
        let has_limits = leader.is_some_and(|leader| leader.archive_settings.has_local_limits);
        found.extend(has_limits.then(|| Finding::new(FindingName::ArchiveMissing, Warning, text, remedy)));
        return found;
    }
    found.extend(leader.and_then(|leader| of_unusable_archive(leader).or_else(|| of_member(leader))));
    let followers = reports.iter().filter(|report| broker.leader != Some(report.node));
    found.extend(followers.filter_map(|report| of_member(report)));
    found.extend(leader.and_then(|leader| of_unconfirmed_segments(broker, leader, reports)));
    let damages: BTreeSet<_> = archives().flat_map(|archive| &archive.cache.damages).collect();
    for damage in damages.iter().take(NAMED_DAMAGES_MAX) {
        let remedy = tr!("finding-archive-damaged-remedy");
        found.push(Finding::new(
            FindingName::ArchiveDamaged,
            Critical,
            tr!("finding-archive-damaged", damage),
            remedy,
        ));
    }
    if damages.len() > NAMED_DAMAGES_MAX {
        let text = tr!("finding-archive-damaged-more");
        found.push(Finding::new(
            FindingName::ArchiveDamaged,
            Critical,
            text,
            tr!("finding-archive-damaged-more-remedy"),
        ));
    }
    found.extend(leader.into_iter().flat_map(|leader| of_leader(leader)));
    found
}

/// Refuses a take-over by a leader that may have the wrong URL, as it would begin a second archive there.
/// The leader's archive comes first.
pub(crate) fn check_take_over(archives: &[Archive]) -> Result<(), Problem> {
    let Some(leader) = archives.first().filter(|leader| leader.is_failing()) else { return Ok(()) };
    let Some(other) = archives.iter().find(|archive| !archive.is_failing()) else { return Ok(()) };
    Err(ProblemKind::Refused.with(tr!(
        "finding-archive-failing-take-over",
        node = leader.node,
        broker = leader.broker,
        other_node = other.node
    )))
}

fn of_member(report: &MemberReport) -> Option<Finding> {
    let node = report.node;
    let Some(archive) = report.archive.as_ref().filter(|archive| archive.location.is_some()) else {
        let text = tr!("finding-archive-failing-unset", node);
        return Some(Finding::new(
            FindingName::ArchiveFailing,
            Warning,
            text,
            tr!("finding-archive-failing-unset-remedy"),
        ));
    };
    let text = tr!("finding-archive-failing", node, problems = archive.problems.first()?);
    let remedy = tr!("finding-archive-failing-remedy");
    Some(Finding::new(FindingName::ArchiveFailing, Warning, text, remedy))
}

/// Extends the finding of [`of_member`], which names the cause, by the effect on the whole broker group.
fn of_unusable_archive(leader: &MemberReport) -> Option<Finding> {
    let archive = leader.archive.as_ref().filter(|archive| archive.usable == Some(false))?;
    // This is how an operator stops using an archive.
    if archive.location.is_none() && leader.archive_settings.deletes_unarchived {
        return None;
    }
    let text = tr!("finding-archive-failing-leader");
    let remedy = tr!("finding-archive-failing-leader-remedy");
    let (text, remedy) = match of_member(leader) {
        Some(cause) => (cause.text, format!("{} {text} {remedy}", cause.remedy)),
        None => (text, remedy),
    };
    Some(Finding::new(FindingName::ArchiveFailing, Critical, text, remedy))
}

/// Every segment waits a moment for a second member, so the wait counts only if no voter can end it.
fn of_unconfirmed_segments(
    broker: &Broker,
    leader: &MemberReport,
    reports: &[Arc<MemberReport>],
) -> Option<Finding> {
    let bytes = leader.archive.as_ref()?.unconfirmed_bytes.filter(|bytes| *bytes > 0)?;
    let can_confirm = |report: &Arc<MemberReport>| {
        let is_working = |archive: &Archive| archive.usable == Some(true) && !archive.is_failing();
        report.node != leader.node
            && broker.members.iter().any(|member| member.node == report.node && member.votes)
            && report.archive.as_ref().is_some_and(is_working)
    };
    if reports.iter().any(can_confirm) {
        return None;
    }
    let text = tr!("finding-archive-unconfirmed", size = format_bytes(bytes));
    let remedy = tr!("finding-archive-unconfirmed-remedy");
    Some(Finding::new(FindingName::ArchiveUnconfirmed, Warning, text, remedy))
}

fn of_leader(leader: &MemberReport) -> Vec<Finding> {
    let mut found = Vec::new();
    let Some(archive) = &leader.archive else { return found };
    // On a quiet broker, the last message of a segment can be old at the moment when that is completed.
    let has_backlog = archive.lag_bytes > leader.archive_settings.segment_bytes;
    if let Some(lag_ms) = archive.lag_ms.filter(|ms| has_backlog && *ms >= LAG_MS_MIN) {
        let bytes = format_bytes(archive.lag_bytes);
        let text = tr!("finding-archive-behind", time = format_duration(lag_ms), bytes);
        let remedy = tr!("finding-archive-behind-remedy");
        found.push(Finding::new(FindingName::ArchiveBehind, Warning, text, remedy));
    }
    if leader.archive_settings.deletes_unarchived {
        found.push(Finding::new(
            FindingName::UnarchivedDeletion,
            Warning,
            tr!("finding-unarchived-deletion"),
            tr!("finding-unarchived-deletion-remedy"),
        ));
    }
    if !archive.predecessors.is_empty() && !leader.archive_settings.is_copy {
        found.push(Finding::new(
            FindingName::ArchiveInherited,
            Info,
            tr!("finding-archive-inherited"),
            tr!("finding-archive-inherited-remedy"),
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use raftmq_api::Member;

    use super::*;
    use raftmq_cluster::call::ArchiveSettings;

    /// Returns the findings about the leader 1 and the follower 2, after `change` was applied to both.
    fn texts(change: impl Fn(&mut MemberReport)) -> Vec<String> {
        findings_after(change).into_iter().map(|found| found.text).collect()
    }

    fn findings_after(change: impl Fn(&mut MemberReport)) -> Vec<Finding> {
        let reports = [1, 2].map(|node| {
            let archive =
                Some(Archive { location: Some("s3://b".into()), usable: Some(true), ..Default::default() });
            let archive_settings = ArchiveSettings { segment_bytes: 100, ..Default::default() };
            let mut report = MemberReport { node, archive, archive_settings, ..Default::default() };
            change(&mut report);
            Arc::new(report)
        });
        let members = [1, 2].map(|node| Member { node, votes: true, ..Default::default() }).to_vec();
        findings(&Broker { leader: Some(1), members, ..Default::default() }, &reports)
    }

    fn archive(report: &mut MemberReport) -> &mut Archive {
        report.archive.as_mut().unwrap()
    }

    #[test]
    fn only_an_old_backlog_counts_as_lag() {
        let with_lag = |bytes: u64, ms: u64| {
            texts(|report| {
                archive(report).lag_bytes = bytes;
                archive(report).lag_ms = Some(ms);
            })
        };
        assert!(with_lag(100, LAG_MS_MIN).is_empty() && with_lag(900, 5000).is_empty());
        assert_eq!(with_lag(200, LAG_MS_MIN), ["The archive is 10m behind, with 200 B to upload."]);
    }

    #[test]
    fn failing_leader_takes_over_only_if_no_member_finds_the_archive() {
        let working = Archive { location: Some("/a".into()), ..Default::default() };
        let failing = Archive { problems: vec!["no owner".into()], ..working.clone() };
        assert!(check_take_over(&[failing.clone(), failing.clone(), working.clone()]).is_err());
        assert!(check_take_over(&[working, failing.clone()]).is_ok());
        assert!(check_take_over(&[failing.clone(), failing, Archive::default()]).is_ok());
    }

    #[test]
    fn archive_that_a_member_cannot_use_is_critical_only_on_the_leader() {
        for (node, severities) in [(1, vec![Critical]), (2, vec![Warning])] {
            let found = findings_after(|report| {
                if report.node == node {
                    archive(report).usable = Some(false);
                    archive(report).problems.push("away".into());
                }
            });
            assert_eq!(found.iter().map(|finding| finding.severity).collect::<Vec<_>>(), severities);
        }
    }

    #[test]
    fn wait_for_a_second_member_is_named_if_no_voter_can_end_it() {
        assert!(texts(|report| archive(report).unconfirmed_bytes = Some(100)).is_empty());
        let found = texts(|report| match report.node {
            1 => archive(report).unconfirmed_bytes = Some(100),
            _ => archive(report).problems.push("no owner".into()),
        });
        assert!(
            found.len() == 2 && found[1].contains("100 B of the log to the archive, but no other voter"),
            "{found:?}"
        );
    }

    #[test]
    fn each_fault_is_named() {
        assert!(texts(|report| report.archive = None).is_empty());
        assert!(texts(|report| report.archive_settings.has_local_limits = true).is_empty());
        let of_copy = texts(|report| {
            archive(report).predecessors.push("g".into());
            report.archive_settings.is_copy = true;
        });
        assert!(of_copy.is_empty());
        let only_limits = texts(|report| {
            report.archive = None;
            report.archive_settings.has_local_limits = true;
        });
        let only_leader = texts(|report| report.archive = report.archive.take().filter(|_| report.node == 1));
        for (found, count, last) in [
            (texts(|report| report.archive_settings.capped_topics = 2), 1, "2 of its topics"),
            (only_limits, 1, "have no effect"),
            (only_leader, 1, "Node 2 runs without"),
            (texts(|report| archive(report).location = None), 2, "Node 2 runs without"),
            (texts(|report| archive(report).problems.push("away".into())), 2, "use the archive: away"),
            (texts(|report| archive(report).cache.damages.push("key".into())), 1, "damaged: key"),
            (texts(|report| archive(report).predecessors.push("g".into())), 1, "restored or recovered"),
            (texts(|report| report.archive_settings.deletes_unarchived = true), 1, "may be deleted"),
        ] {
            assert!(found.len() == count && found[count - 1].contains(last), "{found:?}");
        }
    }
}
