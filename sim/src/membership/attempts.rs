//! Restores, forced recoveries and failovers that an operator gives up, and whose machines boot later.

use std::time::Duration;

use super::{
    CHANGE_TIMEOUT, COPY_HOST, CUT_LINK, LAG_BYTES_MAX, MembershipRun, StaleDirectory, both_directions,
};
use crate::cluster::LOG_DIRS;
use crate::disk::{DiskCopy, ProcessEnd};
use crate::log_copy::LogCopy;
use crate::network::{HostId, LinkConditions, host_ip};
use crate::promise::Promise;
use crate::users::PLAIN_PRODUCERS;

/// The files of a node.
pub(super) type Directory = (HostId, DiskCopy);

impl MembershipRun<'_> {
    /// Makes a member a voter or a learner.
    pub(super) fn change_vote(&mut self, node: HostId, votes: bool) {
        let role = if votes { "voter" } else { "learner" };
        let request = self.request_role(node, format!(r#"{{"seat": "{role}"}}"#));
        self.run_until(CHANGE_TIMEOUT, |run| {
            let has_role = run.node_view(node).is_some_and(|view| view.voters().contains(&node) == votes);
            has_role && run.cluster.has_program_ended(request)
        });
    }

    pub(super) fn wait_for_messages_since(&mut self, since: Duration) {
        self.run_until(CHANGE_TIMEOUT, |run| {
            (0..PLAIN_PRODUCERS).any(|producer| run.users.last_served_at(producer) > since)
        });
    }

    /// Returns true if a node's directory has stopped for good.
    pub(super) fn is_retired(&self, node: HostId) -> bool {
        self.cluster.machine(node).copy_files().files().any(|(path, _)| path.ends_with("retired"))
    }

    /// Returns the directories of the voters and learners, and their backups.
    pub(super) fn attempt_sources(&self) -> Vec<Directory> {
        let current = self.members.iter().map(|node| (*node, self.cluster.machine(*node).copy_files()));
        current.chain(self.backups.clone()).collect()
    }

    /// Forces up to two groups on a machine that reaches nobody. Some of them run there for a while.
    pub(super) fn make_attempts(&mut self, sources: &[Directory]) -> Vec<Directory> {
        let command =
            format!("raftmq recover --dir /data --force-new-quorum --raft {}:10912", host_ip(COPY_HOST));
        let mut attempts = Vec::new();
        for _ in 0..self.random.below(3) {
            let source = &sources[self.random.below(sources.len() as u64) as usize];
            self.prepare_copy_host(source, CUT_LINK);
            if let Err(error) = self.cluster.run_command_on(COPY_HOST, &command, CHANGE_TIMEOUT) {
                self.breaches.add(Promise::Service, format_args!("an attempt has failed: {error:#}"));
            }
            if self.happens_once_in(2) {
                self.cluster.start(COPY_HOST);
                self.run_until(self.random_duration(0, 5000), |_| false);
                self.switch_off_copy_host();
            }
            attempts.push((source.0, self.cluster.machine(COPY_HOST).copy_files()));
        }
        attempts
    }

    /// Checks that each attempt stops without leading, and that the serving group goes on.
    pub(super) fn boot_attempts(&mut self, attempts: Vec<Directory>) {
        for attempt in attempts {
            self.is_calm = true;
            self.heal_members();
            // An attempt that has run has delivered delayed messages. It is given up once the group has more.
            let end = LogCopy::read_intact_entries(&attempt.1, LOG_DIRS[0]).end() + LAG_BYTES_MAX;
            self.run_until(CHANGE_TIMEOUT, |run| run.is_healthy() && run.log_end(run.members[0]) > end);
            self.wait_for_messages_since(self.now());
            self.note(format_args!("an abandoned attempt with the directory of {} boots", attempt.0));
            self.prepare_copy_host(&attempt, LinkConditions::default());
            let exits = self.cluster.unexpected_exits(COPY_HOST);
            self.cluster.start(COPY_HOST);
            self.run_until(CHANGE_TIMEOUT, |run| {
                run.cluster.unexpected_exits(COPY_HOST) > exits
                    || run.cluster.serving_leaders().contains(&COPY_HOST)
            });
            if !self.is_retired(COPY_HOST) || self.members.iter().any(|node| self.is_retired(*node)) {
                self.breaches
                    .add(Promise::OneGroup, "an abandoned attempt has not left the name to the group");
            }
            self.switch_off_copy_host();
        }
    }

    /// Continues with the old group, to which the survivor has yielded. That needs a longer log.
    pub(super) fn return_to_old_group(&mut self, survivor: HostId, old: &[HostId], since: Duration) {
        self.note(format_args!("{survivor} yields to {old:?}"));
        if old.iter().all(|node| self.log_end(*node) <= self.log_end(survivor)) {
            self.breaches.add(Promise::OneGroup, "a group that was in use has yielded to one with less");
        }
        self.stale_directories.retain(|stale| stale.from != since);
        self.stale_directories.push(StaleDirectory { node: survivor, from: since, until: None });
        self.members = old.to_vec();
        self.request_role(survivor, r#"{"seat": "voter"}"#.to_owned());
    }

    fn prepare_copy_host(&mut self, (node, files): &Directory, links: LinkConditions) {
        self.cluster.machine(COPY_HOST).replace_files(files);
        self.cluster.impersonate(COPY_HOST, *node);
        let others: Vec<_> = (0..self.cluster.programs().end).filter(|host| *host != COPY_HOST).collect();
        for (from, to) in both_directions(COPY_HOST, &others) {
            self.cluster.fabric.set_link(from, to, links);
        }
    }

    fn switch_off_copy_host(&mut self) {
        self.cluster.kill(COPY_HOST, ProcessEnd::PowerLost, false);
        self.cluster.keep_down(COPY_HOST);
    }
}
