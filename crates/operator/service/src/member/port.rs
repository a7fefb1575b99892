//! Lets `raftmq-cluster` use the members of this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use raftmq_access::AclKey;
use raftmq_api::{Problem, ProblemKind, Request, tr};
use raftmq_broker::OtherReaders;
use raftmq_broker::consume::deploy::Pace;
use raftmq_broker::consume::owed::Retries;
use raftmq_broker::metadata::{DrainBoard, LaneCheck, OfferedLane, UnusedLanes};
use raftmq_broker::replica::Replica;
use raftmq_broker::retain::deletion::MissedDeletion;
use raftmq_broker::state::{Barrier, RoutePhase, Stage, Subject, perm};
use raftmq_cluster::call::{Answer, Call, MemberReport};
use raftmq_cluster::layout::Layout;
use raftmq_cluster::records::Reach;
use raftmq_cluster::{Member, MemberPort, Outcome};
use raftmq_front::RefusalReason;
use raftmq_remoting::Command;
use serde_json::Value;
use tokio::time::Instant;

use super::local::{LocalMember, Members, problem_of};
use super::users::problem_of_change;

impl raftmq_cluster::Members for Members {
    fn names(&self) -> Vec<String> {
        self.node.members().iter().map(|member| member.broker_name().to_owned()).collect()
    }

    fn running(&self, broker: &str) -> Option<Member> {
        Some(Member(Arc::new(Self::running(self, broker)?)))
    }
}

impl MemberPort for LocalMember {
    fn name(&self) -> &str {
        Self::name(self)
    }

    fn advertised_address(&self) -> &str {
        &self.server.config().advertise
    }

    fn replica(&self) -> &Arc<Replica> {
        self.broker().replica()
    }

    fn report(&self) -> MemberReport {
        Self::report(self)
    }

    fn pace(&self) -> &Pace {
        self.broker().pace()
    }

    fn unused_lanes(&self) -> &UnusedLanes {
        &self.broker().consumer_groups().unused_lanes
    }

    fn retries(&self) -> &Arc<Retries> {
        self.broker().retries()
    }

    fn drains(&self) -> &DrainBoard {
        &self.broker().consumer_groups().drains
    }

    fn key(&self) -> Option<&AclKey> {
        self.server.config().access.as_ref().map(|access| &access.key)
    }

    fn setting(&self, name: &str) -> Option<String> {
        self.server.settings().values().find(|(own, _)| *own == name).map(|(_, value)| value)
    }

    fn retention_ms(&self, topic: &str) -> Option<u64> {
        let topic = self.state().topics.get(topic)?;
        Some(Self::retention_ms(self, &topic).try_into().unwrap_or(u64::MAX))
    }

    fn layout(&self) -> Result<Option<Layout>, Problem> {
        Self::layout(self)
    }

    fn is_serving(&self) -> bool {
        self.server.is_serving()
    }

    fn follows_users(&self) -> bool {
        self.server.follows_users()
    }

    fn has_confirmed_users(&self) -> bool {
        self.node
            .members()
            .iter()
            .any(|own| own.broker_name() == self.name() && own.known_missed_changes().is_some())
    }

    fn is_drained(&self) -> bool {
        self.server.settings().permission & perm::WRITE == 0
            && self
                .state()
                .topics
                .all()
                .iter()
                .all(|topic| topic.sent_queues() == 0 || !self.is_application_topic(&topic.name))
    }

    fn foreign_name_servers(&self) -> BoxFuture<'_, BTreeSet<String>> {
        Box::pin(self.server.foreign_name_servers())
    }

    fn set_unmerged(&self, brokers: Vec<String>) {
        *self.lasting.unmerged.lock() = brokers;
    }

    fn set_behind(&self, brokers: Vec<String>) {
        *self.lasting.behind.lock() = brokers;
    }

    fn execute(&self, call: Call) -> BoxFuture<'static, Answer> {
        Box::pin(Self::execute(self.clone(), call))
    }

    fn ask(&self, node: u64, query: Command) -> Outcome<'_, Answer> {
        Box::pin(Self::ask(self, node, query))
    }

    fn ask_leader(&self, action: Command, deadline: Instant) -> Outcome<'_, Answer> {
        const LEADER: &str = "the leader's node";
        Box::pin(async move {
            let body = self.server.act(&action, deadline).await.map_err(|refusal| match refusal.reason {
                _ if refusal.needs_leader => ProblemKind::Unavailable.with(tr!("answer-no-leader")),
                RefusalReason::OutcomeUnknown => ProblemKind::OutcomeUnknown.with(refusal.remark),
                _ => Answer::refusal(LEADER, refusal.code, &refusal.remark),
            })?;
            Answer::read(LEADER, &body)
        })
    }

    fn act(&self, request: Request, reach: Reach) -> Outcome<'_, Value> {
        Box::pin(Self::act(self, request, reach))
    }

    fn change_setting(&self, name: String, value: String) -> Outcome<'_, ()> {
        Box::pin(async move { self.server.change_settings(&[(&name, &value)]).await.map_err(problem_of) })
    }

    fn reconcile_users(&self, subjects: BTreeSet<Subject>) -> Outcome<'_, ()> {
        Box::pin(async move { self.server.reconcile_users(&subjects).await.map_err(problem_of_change) })
    }

    fn is_in_use(&self, subject: Subject, since_ms: i64) -> Outcome<'_, bool> {
        Box::pin(self.on_thread(move |member| Ok(member.is_used_since(&subject, since_ms))))
    }

    fn vacate_lane<'a>(&'a self, name: &'a str, missed: MissedDeletion) -> Outcome<'a, ()> {
        Box::pin(async move { self.broker().vacate_lane(name, missed).await.map_err(problem_of) })
    }

    fn take_lane(&self, lane: OfferedLane, check: LaneCheck) -> Outcome<'_, bool> {
        let groups = self.broker().consumer_groups();
        Box::pin(async move { groups.take_lane(lane, check).await.map_err(problem_of) })
    }

    fn forget_refused_lane<'a>(&'a self, name: &'a str, deleted_ms: i64) -> Outcome<'a, ()> {
        Box::pin(async move { self.broker().forget_refused_lane(name, deleted_ms).await.map_err(problem_of) })
    }

    fn store_lane_checkpoints(&self) -> Outcome<'_, ()> {
        Box::pin(async move { self.broker().store_lane_checkpoints().await.map_err(problem_of) })
    }

    fn remove_lane_checkpoints(&self) -> Outcome<'_, ()> {
        Box::pin(async move { self.broker().remove_lane_checkpoints().await.map_err(problem_of) })
    }

    fn advance_barriers(&self, id: u64, stage: Stage) -> Outcome<'_, ()> {
        Box::pin(Self::advance_barriers(self, id, stage))
    }

    fn release_readers<'a>(
        &'a self,
        barrier: &'a Barrier,
        readers: Vec<(String, RoutePhase)>,
    ) -> Outcome<'a, ()> {
        Box::pin(Self::release_readers(self, barrier, readers))
    }

    fn await_readers(&self, others: Vec<OtherReaders>) -> Outcome<'_, ()> {
        Box::pin(async move { self.broker().await_readers(others).await.map_err(problem_of) })
    }

    fn await_former_readers(&self) -> Outcome<'_, ()> {
        Box::pin(async move { self.broker().await_former_readers().await.map_err(problem_of) })
    }

    fn end_handover(&self) -> Outcome<'_, ()> {
        Box::pin(Self::end_handover(self))
    }

    fn settle_journal(&self) -> Outcome<'_, ()> {
        Box::pin(Self::settle_journal(self))
    }
}
