//! Runs a sequence against a simulated broker, and compares that with the model after each step.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use raftmq_api::{StepDown, TransferLeadership};
use raftmq_remoting::codes::request;
use serde::{Deserialize, Serialize};

use super::actors::{Actors, READ_WRITE};
use super::consumer::Consumer;
use super::controller::{Controller, LEADER_TIMEOUT_S, one_group};
use super::deployments::DeploymentActors;
use super::generators::RESTRICTING_SETTINGS;
use super::lifetimes::HOUR_MS;
use super::lite::LiteActors;
use super::model::Model;
use super::operator::{self, put_topic};
use super::producer::{FILLER_TOPIC, SEGMENT_BYTES, fill_segment};
use super::reports::{read_group, read_log_extent, read_metrics, read_topic};
use super::session::{BROKER, Session};
use super::step::*;
use super::violation::{Rule, Violation};
use crate::cluster::{Cluster, MEMBER_COUNT};
use crate::disk::{DiskCopy, ProcessEnd};
use crate::network::HostId;

const HEARTBEAT_INTERVAL_S: u32 = 20;
/// The reports are not read at one instant, so a difference counts only if it outlasts these pauses.
const COMPARISON_PAUSES_MS: [u64; 3] = [100, 700, 1700];
/// The pauses of healthy consumers at the end. Their sum exceeds all of the broker's timeouts.
const DRAIN_PAUSES_S: [u32; 8] = [6, 10, 20, 20, 20, 40, 40, 40];
const EXPIRY_TIMEOUT_S: u32 = 60;
/// The leader looks for expired lite topics within this time.
const LITE_SCAN_S: u32 = 35;
/// All members know the leader after this time, so that no call for lite topics may fail.
const LITE_RECOVERY_S: u32 = 2;
const ARCHIVE_CACHE_BYTES: usize = 4 << 20;
/// [`Outcome::used`] has this entry if the broker has read from its archive.
pub const ARCHIVE_READS: &str = "reads from the archive";

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub violation: Option<Violation>,
    /// The number of steps that were begun.
    pub steps: usize,
    /// The operations, request codes, settings and attributes that the broker has accepted.
    pub used: BTreeSet<String>,
}

struct Run {
    actors: Actors,
    model: Model,
    lite: Box<LiteActors>,
    ignored: Vec<Rule>,
    members: usize,
    controller: Controller,
    steps: usize,
    last_heartbeat_ms: i64,
    /// Each node's counter of expired messages, by group.
    expired: [[u64; GROUPS]; MEMBER_COUNT],
    /// The groups whose last report had a lag, a lease or a retry.
    busy_groups: Vec<usize>,
}

/// Runs a sequence up to its first violation of a rule that is not `ignored`.
pub fn run(sequence: Sequence, ignored: Vec<Rule>) -> Outcome {
    let changes_leader = sequence.steps.iter().any(|step| matches!(step, Step::ChangeLeader { .. }));
    let members = if changes_leader { MEMBER_COUNT } else { 1 };
    let mut cluster = Cluster::new(sequence.seed, one_group(members, SEGMENT_BYTES));
    cluster.archive_cache_bytes = sequence.steps.contains(&Step::Archive).then_some(ARCHIVE_CACHE_BYTES);
    let mut outcome = Controller::run(&mut cluster, |world, controller| async move {
        let mut run = Run {
            actors: Actors::new(Session::new(world, sequence.names, members)),
            model: Model::default(),
            lite: Box::default(),
            ignored,
            members,
            controller,
            steps: 0,
            last_heartbeat_ms: 0,
            expired: Default::default(),
            busy_groups: Vec::new(),
        };
        let failure = Box::pin(run.execute_all(sequence.steps)).await.err();
        let unserved = |error: anyhow::Error| Rule::Service.broken(format!("{error:#}"));
        let failure = failure.map(|error| error.downcast::<Violation>().unwrap_or_else(unserved));
        let violation = run.model.violations.into_iter().next().or(failure);
        Outcome { violation, steps: run.steps, used: run.actors.session.used }
    });
    outcome.violation =
        cluster.member_failures().first().map(|own| Rule::Service.broken(own)).or(outcome.violation);
    outcome.used.extend(cluster.bucket.has_served_readers().then(|| ARCHIVE_READS.to_owned()));
    cluster.end();
    outcome
}

fn is_restricting(step: &Step) -> bool {
    match step {
        Step::Set { key, .. } => RESTRICTING_SETTINGS.iter().any(|(own, _)| own == key),
        Step::PutGroup { enabled, .. } => !enabled,
        Step::SetGroupField { name, .. } => name == "consumeEnable",
        Step::PutTopic { .. } => true,
        _ => false,
    }
}

impl Run {
    fn now_ms(&self) -> i64 {
        self.actors.session.now_ms()
    }

    async fn wait(&mut self, seconds: u32) -> Result<()> {
        for _ in 0..seconds {
            if self.now_ms() >= self.last_heartbeat_ms + i64::from(HEARTBEAT_INTERVAL_S) * 1000 {
                self.last_heartbeat_ms = self.now_ms();
                self.actors.send_heartbeats().await?;
            }
            self.controller.pause(1000).await?;
        }
        Ok(())
    }

    async fn execute_all(&mut self, steps: Vec<Step>) -> Result<()> {
        self.find_leader().await?;
        self.await_feature_level().await?;
        self.actors.open_all(2).await?;
        put_topic(&mut self.actors.session, FILLER_TOPIC.to_owned(), (1, 1), READ_WRITE, Via::Remoting)
            .await?;
        self.compare().await?;
        if steps.iter().any(|step| matches!(step, Step::Lite(_) | Step::ExpireLogBefore(_))) {
            return Box::pin(self.execute_with_lite_topics(steps)).await;
        }
        if steps.iter().any(|step| matches!(step, Step::Deploy(_))) {
            return Box::pin(self.execute_with_deployments(steps)).await;
        }
        for step in steps {
            self.steps += 1;
            self.await_near_deliveries().await?;
            self.model.is_restricted |= is_restricting(&step);
            Box::pin(self.execute(step)).await?;
            self.compare().await?;
        }
        Box::pin(self.drain()).await
    }

    async fn execute_with_lite_topics(&mut self, steps: Vec<Step>) -> Result<()> {
        self.lite.open(&mut self.actors.session).await?;
        for step in steps {
            self.steps += 1;
            let mut pause_s = 0;
            if !matches!(step, Step::Lite(_)) {
                Box::pin(self.lite.prepare_for(&mut self.actors.session, &step)).await?;
                pause_s = if step.may_expire_messages() { LITE_SCAN_S } else { LITE_RECOVERY_S };
            }
            Box::pin(self.execute(step)).await?;
            self.wait(pause_s).await?;
            self.require_no_violation()?;
            Box::pin(self.lite.compare(&mut self.actors.session)).await?;
        }
        Box::pin(self.lite.drain(&mut self.actors.session)).await
    }

    async fn execute_with_deployments(&mut self, steps: Vec<Step>) -> Result<()> {
        let mut family = Box::new(DeploymentActors::new(self.controller.clone()));
        Box::pin(family.open(&mut self.actors.session)).await?;
        for step in steps {
            self.steps += 1;
            match step {
                Step::Deploy(step) => Box::pin(family.execute(&mut self.actors.session, step)).await?,
                Step::Wait { seconds } => family.wait(&mut self.actors.session, seconds).await?,
                Step::Restart { .. } | Step::ChangeLeader { .. } => {
                    Box::pin(family.prepare_outage(&mut self.actors.session, &step)).await?;
                    Box::pin(self.execute(step.clone())).await?;
                    family.note_outage(&mut self.actors.session, &step);
                }
                step => Box::pin(self.execute(step)).await?,
            }
            family.apply_events(&mut self.actors.session)?;
        }
        Box::pin(family.drain(&mut self.actors.session)).await
    }

    /// Waits until the new group accepts a setting, which needs its feature level.
    async fn await_feature_level(&mut self) -> Result<()> {
        for _ in 0..LEADER_TIMEOUT_S {
            if self.actors.session.http("PUT /api/v1/settings/trace", r#"{"value": "true"}"#).await?.is_some()
            {
                return Ok(());
            }
            self.wait(1).await?;
        }
        bail!("the group accepts no setting")
    }

    async fn await_near_deliveries(&mut self) -> Result<()> {
        while self.model.is_delivery_near(self.now_ms()) {
            self.wait(3).await?;
            self.compare().await?;
        }
        Ok(())
    }

    async fn execute(&mut self, step: Step) -> Result<()> {
        tracing::info!("{step:?}");
        match step {
            Step::Wait { seconds } => self.wait(seconds).await,
            Step::Sleep { hours } => self.sleep(hours).await,
            Step::Lite(step) => Box::pin(self.lite.execute(&mut self.actors.session, step)).await,
            Step::ExpireLog => {
                let end = read_log_extent(&self.actors.session).await?.ends_at;
                self.expire_log(end).await
            }
            Step::ExpireLogBefore(step) => {
                let end = read_log_extent(&self.actors.session).await?.ends_at;
                for _ in 0..2 {
                    fill_segment(&mut self.actors.session).await?;
                }
                self.wait(5).await?;
                Box::pin(self.lite.execute(&mut self.actors.session, step)).await?;
                self.expire_log(end).await
            }
            Step::Archive => {
                let end = read_log_extent(&self.actors.session).await?.ends_at;
                self.set("local_retention_bytes", &SEGMENT_BYTES.to_string()).await?;
                Box::pin(self.push_out_log(end)).await.map(drop)
            }
            Step::Restart { loses_power } => {
                let end = if loses_power { ProcessEnd::PowerLost } else { ProcessEnd::Killed };
                self.kill(0..self.members, end).await?;
                self.model.note_outage(self.now_ms());
                Ok(())
            }
            Step::ChangeLeader { how } => self.change_leader(how).await,
            step => Box::pin(self.actors.execute(step)).await,
        }
    }

    /// Waits until all members run and one of them leads, and sends further HTTP requests to that one.
    async fn find_leader(&mut self) -> Result<()> {
        self.actors.session.api_node = self.controller.find_leader(self.members, None).await?;
        Ok(())
    }

    async fn kill(&mut self, nodes: std::ops::Range<HostId>, end: ProcessEnd) -> Result<()> {
        self.expired[nodes.clone()].fill([0; GROUPS]);
        self.lite.expired[nodes.clone()].fill(Default::default());
        self.controller.control(move |cluster| nodes.for_each(|node| cluster.kill(node, end, true))).await?;
        self.actors.disconnect_all();
        self.find_leader().await?;
        self.actors.send_heartbeats().await
    }

    async fn sleep(&mut self, hours: u32) -> Result<()> {
        self.actors.for_each_consumer(Consumer::crash);
        self.actors.disconnect_all();
        self.controller.leap(self.members, Duration::from_hours(hours.into())).await?;
        self.model.last_outage_ms = self.now_ms();
        if self.members > 1 {
            self.model.note_outage(self.now_ms());
        }
        self.find_leader().await
    }

    async fn set(&mut self, key: &str, value: &str) -> Result<()> {
        operator::set(&mut self.actors.session, key.to_owned(), value.to_owned(), Via::Api).await
    }

    async fn expire_log(&mut self, end: u64) -> Result<()> {
        self.set("retain_unconsumed_hours", "0").await?;
        self.set("retention_ms", "4000").await?;
        if Box::pin(self.push_out_log(end)).await? {
            self.set("retention_hours", "72").await?;
        }
        Ok(())
    }

    /// Fills segments, and returns true once the log below `end` has left the disk.
    async fn push_out_log(&mut self, end: u64) -> Result<bool> {
        for _ in 0..EXPIRY_TIMEOUT_S / 2 {
            let log = read_log_extent(&self.actors.session).await?;
            if log.begins_at >= end {
                return Ok(true);
            }
            self.await_near_deliveries().await?;
            if log.ends_at < end + 2 * SEGMENT_BYTES {
                self.actors.execute(Step::FillSegment).await?;
                // A setting may refuse the messages.
                if read_log_extent(&self.actors.session).await?.ends_at < log.ends_at + SEGMENT_BYTES {
                    return Ok(false);
                }
            }
            self.actors.execute(Step::Clean { code: request::DELETE_EXPIRED_COMMITLOG }).await?;
            self.wait(2).await?;
            self.compare().await?;
        }
        let log = read_log_extent(&self.actors.session).await?;
        self.model.violations.push(Rule::Held.broken(format!("the log below {end} stays: {log:?}")));
        Ok(false)
    }

    async fn change_leader(&mut self, how: LeaderChange) -> Result<()> {
        let leader = self.actors.session.api_node;
        let next = (leader + 1) % self.members;
        self.actors.for_each_consumer(|consumer, session| consumer.note_interruption(session));
        match how {
            LeaderChange::Kill => self.kill(leader..leader + 1, ProcessEnd::Killed).await?,
            LeaderChange::StepDown => {
                self.actors.session.act(StepDown { node: leader as u64 + 1, broker: None }).await?;
            }
            LeaderChange::Transfer => self.transfer_to(next).await?,
            LeaderChange::ToRebuiltMember => {
                self.actors.for_each_consumer(Consumer::crash);
                self.actors.disconnect_all();
                self.expired[next] = [0; GROUPS];
                self.lite.expired[next].fill(0);
                self.controller
                    .control(move |cluster| {
                        cluster.kill(next, ProcessEnd::Killed, true);
                        cluster.machine(next).replace_files(&DiskCopy::default());
                    })
                    .await?;
                self.wait(10).await?;
                self.transfer_to(next).await?;
            }
        }
        self.find_leader().await?;
        self.model.note_outage(self.now_ms());
        Ok(())
    }

    async fn transfer_to(&mut self, node: HostId) -> Result<()> {
        for _ in 0..LEADER_TIMEOUT_S {
            let transfer = TransferLeadership { broker: BROKER.to_owned(), node: node as u64 + 1 };
            if self.actors.session.act(transfer).await? {
                return Ok(());
            }
            self.wait(1).await?;
        }
        bail!("member {node} does not take the leadership")
    }

    /// Gives the model the new events, and compares it with the broker. Fails after a violation.
    async fn compare(&mut self) -> Result<()> {
        for (time_ms, event) in std::mem::take(&mut self.actors.session.events) {
            self.model.apply(time_ms, event);
        }
        self.require_no_violation()?;
        let mut compared = Box::pin(self.compare_copy()).await?;
        for pause_ms in COMPARISON_PAUSES_MS {
            if compared.violations.iter().any(|own| !self.ignored.contains(&own.rule)) {
                self.controller.pause(pause_ms).await?;
                compared = Box::pin(self.compare_copy()).await?;
            }
        }
        self.model = compared;
        self.require_no_violation()
    }

    fn require_no_violation(&mut self) -> Result<()> {
        self.model.violations.retain(|violation| !self.ignored.contains(&violation.rule));
        self.model.violations.is_empty().then_some(()).context("a rule is broken")
    }

    /// Returns the model as it is after a comparison with fresh reports.
    async fn compare_copy(&mut self) -> Result<Model> {
        let session = &mut self.actors.session;
        let metrics = read_metrics(session).await?;
        for (group, before) in self.expired[session.api_node].iter_mut().enumerate() {
            let count = metrics[group].expired.saturating_sub(*before);
            self.model.note_reported_expiry(session.now_ms(), group, count);
            *before = metrics[group].expired;
        }
        let mut model = self.model.clone();
        for topic in 0..TOPICS {
            let report = read_topic(session, &model, topic).await?;
            model.compare_topic(session.now_ms(), topic, &report);
        }
        self.busy_groups.clear();
        for (group, metrics) in metrics.iter().enumerate() {
            let report = read_group(session, group).await?;
            model.compare_group(session.now_ms(), group, report.as_ref(), metrics);
            let listed = report.map_or(0, |report| report.in_flight.len() + report.retries.len());
            self.busy_groups.extend((metrics.lag > 0 || listed > 0).then_some(group));
        }
        Ok(model)
    }

    /// Lifts all restrictions, and lets healthy consumers of each group's last protocol get what is owed.
    async fn drain(&mut self) -> Result<()> {
        let lifted = RESTRICTING_SETTINGS.iter().map(|(key, values)| (*key, values[0]));
        let lifted: Vec<_> = lifted.filter(|(key, _)| self.actors.session.used.contains(*key)).collect();
        // The steps alone have to cover the tables.
        let used = self.actors.session.used.clone();
        for (key, value) in lifted.into_iter().chain([("retention_hours", "10000")]) {
            self.set(key, value).await?;
        }
        self.actors.open_all(QUEUES_MAX).await?;
        self.actors.session.used = used;
        self.wait(2).await?;
        self.model.is_restricted = false;
        self.compare().await?;
        if !self.consume_all().await? && self.model.horizon_ms > self.now_ms() {
            self.sleep(((self.model.horizon_ms - self.now_ms()) / HOUR_MS + 1) as u32).await?;
            self.compare().await?;
            self.consume_all().await?;
        }
        for (group, number) in self.owed() {
            self.model.report(Rule::Lost, group, number, "never arrives");
        }
        let leftover =
            |group| Rule::Leftover.broken(format!("group {group} keeps a lag, a lease or a retry"));
        self.model.violations.extend(self.busy_groups.iter().map(leftover));
        self.require_no_violation()
    }

    fn owed(&self) -> Vec<(usize, usize)> {
        let all =
            (0..GROUPS).flat_map(|group| self.model.messages.keys().map(move |number| (group, *number)));
        all.filter(|(group, number)| {
            let message = &self.model.messages[number];
            message.debts[*group].is_owed() || (message.due_ms > Some(self.now_ms()) && !message.is_orphan)
        })
        .collect()
    }

    /// Returns true if nothing is left, also after a pause in which a stray message would have come.
    async fn consume_all(&mut self) -> Result<bool> {
        for (round, pause_s) in DRAIN_PAUSES_S.into_iter().enumerate() {
            for _ in 0..=3 * self.model.messages.len() {
                self.await_near_deliveries().await?;
                if !self.actors.consume_healthily().await? {
                    break;
                }
            }
            self.compare().await?;
            if round > 0 && self.owed().is_empty() && self.busy_groups.is_empty() {
                return Ok(true);
            }
            self.wait(pause_s).await?;
            if self.model.messages.values().any(|message| message.due_ms.is_some()) {
                self.compare().await?;
            }
        }
        Ok(false)
    }
}
