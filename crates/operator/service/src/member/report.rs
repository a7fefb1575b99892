//! The state of one member, now and as samples for its history.

use raftmq_api::*;
use raftmq_broker::counters::traffic::TrafficKind;
use raftmq_cluster::call::{FillingTable, MemberReport};
use raftmq_raft::{DesiredRole, GroupStatus, MemberStatus, Role};

use super::local::LocalMember;
use crate::history::{SAMPLE_INTERVAL, sample_time};

/// The lags are left out of one sample for each this many groups and offsets, which limits their share of a processor.
const ENTRIES_PER_SAMPLE: usize = 50_000;
const REPORTED_LOSSES_MAX: usize = 10;
const REPORTED_LANES_MAX: usize = 10;

impl LocalMember {
    pub(crate) fn report(&self) -> MemberReport {
        let status = self.status();
        let stats = self.server.stats();
        let (rejected, rejections) = self.server.refused_sends();
        let retention = self.server.retention();
        let view = Broker {
            name: self.name().to_owned(),
            leader: status.leader_id,
            term: status.term,
            topics: self.state().topics.count() as u64,
            application_topics: Some(
                self.state().topics.count_where(|topic| self.is_listed_by_default(&topic.name)) as u64,
            ),
            groups: self.state().groups.count() as u64,
            connections: stats.connections as u64,
            throughput: Throughput {
                time_ms: self.now_ms(),
                stored: stats.put_tps[0],
                delivered: stats.get_tps[0],
                rejected: rejected[0],
            },
            rejections: Vec::new(),
            members: status.members.iter().map(member_of).collect(),
            pending_changes: pending_changes(&status),
        };
        let rejections = rejections.into_iter().filter(|(_, sends)| *sends > 0);
        let losses = retention.unconsumed_losses().into_iter().take(REPORTED_LOSSES_MAX);
        let member = self.node.members().into_iter().find(|member| member.broker_name() == self.name());
        let obstacle = member.and_then(|member| member.obstacle());
        let disk_full = self.broker().replica().store().check_disk_space().err();
        let ignored_settings = if status.ready { self.ignored_settings() } else { Vec::new() };
        let usages = self.leadership().map(|_| self.broker().table_usages()).unwrap_or_default();
        let filling =
            usages.into_iter().filter(|usage| usage.has_reached_warning_level()).filter_map(|usage| {
                Some(FillingTable {
                    what: usage.what.into(),
                    count: usage.count,
                    limit: usage.limit?,
                    remedy: usage.remedy.into(),
                })
            });
        let mut refused_lanes =
            self.leadership().map(|_| self.state().isolations_without_lane()).unwrap_or_default();
        refused_lanes.truncate(REPORTED_LANES_MAX);
        MemberReport {
            refused_lanes,
            filling_tables: filling.collect(),
            node: status.node_id,
            unmerged: self.leadership().map(|_| self.lasting.unmerged.lock().clone()).unwrap_or_default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            view,
            waits: status.stopped.or(status.pending_reason).or(obstacle.map(str::to_owned)),
            is_away: self.broker().replica().away_since().is_some(),
            corrupt_parts: status.corrupt_frames.len() as u64,
            disk: status.disk.map(|disk| Disk {
                total_bytes: disk.total_bytes,
                free_bytes: disk.free_bytes,
                log_bytes: disk.log_bytes,
                view_bytes: Some(self.broker().replica().store().view_bytes()),
                is_full: disk_full.is_some(),
                lacks_inodes: disk_full.is_some_and(|full| full.lacks_inodes()),
            }),
            busy: stats.busy,
            rejections: rejections
                .map(|(reason, sends)| Rejection { reason: reason.to_owned(), sends })
                .collect(),
            retention_hold: retention.hold().map(|hold| hold.by.to_string()),
            losses: losses.map(|loss| (loss.group, loss.messages)).collect(),
            stalls: self.broker().replica().tasks().stalls(),
            certificate_faults: (self.node.certificate_faults)(),
            ignored_settings,
            archive: self.archive_report(),
            archive_settings: self.archive_settings(),
            history: self.history.lock().throughput(),
        }
    }

    /// Adds a sample to the history. The time of a tick may be reached a little early, so it is rounded to the nearest one.
    pub(crate) async fn sample(&self) {
        let interval_ms = SAMPLE_INTERVAL.as_millis() as i64;
        let time_ms = sample_time(self.node.world.clock.now_ms() + interval_ms / 2);
        let stored = self.broker().traffic().totals().0[0].messages_per_second();
        let delivered = self.server.stats().get_tps[1];
        let rejected = self.server.refused_sends().0[1];
        self.history.lock().add_throughput(Throughput { time_ms, stored, delivered, rejected });
        let traffic = self.broker().traffic();
        let topics = self.state().topics.all();
        let rates = topics
            .iter()
            .map(|topic| (traffic.messages_per_second(&topic.name, TrafficKind::Put), &*topic.name));
        let rates = rates.filter(|(rate, _)| *rate > 0.0).map(|(rate, name)| (rate, name.into())).collect();
        self.history.lock().add_rates(time_ms, rates);
        let offsets = &self.state().offsets;
        let children = offsets.children.count().max(self.broker().replica().store().children().totals().0);
        let ticks_per_sample =
            1 + (self.state().groups.count() + offsets.count() + children) / ENTRIES_PER_SAMPLE;
        if (time_ms / interval_ms).rem_euclid(ticks_per_sample as i64) != 0 {
            return;
        }
        // The query may run several times, so it changes nothing.
        let sampled = self.on_thread(|member| {
            let groups = member.all_group_summaries()?;
            let troubled = member.most_troubled(&groups);
            Ok((groups, troubled))
        });
        // A missing sample is only a gap in a plot.
        let Ok((groups, troubled)) = sampled.await else { return };
        let mut history = self.history.lock();
        history.troubled_groups = troubled.into_iter().map(|group| group.name).collect();
        history.add_lags(time_ms, groups);
    }
}

fn member_of(member: &MemberStatus) -> Member {
    Member {
        node: member.id,
        state: match (member.online, member.role) {
            (Some(false), _) | (_, Role::Stopped) => MemberState::Absent,
            (_, Role::Leader) => MemberState::Leader,
            (_, Role::Learner) => MemberState::Learner,
            (_, Role::Follower | Role::Candidate) => MemberState::Follower,
        },
        votes: member.voter,
        lag: member.lag,
        clock_ahead_ms: member.clock_ahead_ms.filter(|_| member.online != Some(false)),
        client_address: member.client.clone(),
        raft_address: member.raft.clone(),
        http_address: member.admin.clone(),
        ..Member::default()
    }
}

/// Describes the desired roles that nodes do not have yet.
fn pending_changes(status: &GroupStatus) -> Vec<String> {
    let pending = |(node, desired): (&u64, &DesiredRole)| {
        let votes = status.members.iter().find(|member| member.id == *node).map(|member| member.voter);
        Some(match (desired, votes) {
            (DesiredRole::Voter | DesiredRole::Learner, None) => {
                tr!("answer-member-pending-join", node)
            }
            (DesiredRole::Voter, Some(false)) => tr!("answer-member-pending-copy", node),
            (DesiredRole::Learner, Some(true)) => tr!("answer-member-pending-demotion", node),
            (DesiredRole::Removed, Some(_)) => tr!("answer-member-pending-removal", node),
            (DesiredRole::UntilReplaced(new), Some(_)) => {
                tr!("answer-member-pending-replacement", node, new)
            }
            _ => return None,
        })
    };
    status.desired_roles.iter().filter_map(pending).collect()
}
