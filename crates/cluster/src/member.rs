//! [`Member`]: a running member in this process. Its server is above this crate, and is reached through [`MemberPort`].

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use raftmq_access::AclKey;
use raftmq_api::{Problem, Request};
use raftmq_broker::OtherReaders;
use raftmq_broker::consume::deploy::Pace;
use raftmq_broker::consume::owed::Retries;
use raftmq_broker::metadata::{DrainBoard, LaneCheck, OfferedLane, UnusedLanes};
use raftmq_broker::replica::Replica;
use raftmq_broker::retain::deletion::MissedDeletion;
use raftmq_broker::state::{Barrier, Journal, RecordSet, RoutePhase, Stage, State, Subject};
use raftmq_raft::{DesiredRole, GroupId, GroupStatus};
use raftmq_remoting::Command;
use serde_json::Value;
use tokio::time::Instant;

use crate::call::{Answer, Call, MemberReport};
use crate::layout::Layout;
use crate::records::{Reach, Recorder, roster};

pub type Outcome<'a, T> = BoxFuture<'a, Result<T, Problem>>;

pub trait Members: Send + Sync {
    /// Returns the broker groups of which this node has a member, running or not.
    fn names(&self) -> Vec<String>;

    fn running(&self, broker: &str) -> Option<Member>;
}

pub trait MemberPort: Send + Sync {
    fn name(&self) -> &str;
    fn advertised_address(&self) -> &str;
    fn replica(&self) -> &Arc<Replica>;
    fn report(&self) -> MemberReport;
    fn pace(&self) -> &Pace;
    fn unused_lanes(&self) -> &UnusedLanes;
    fn drains(&self) -> &DrainBoard;
    fn retries(&self) -> &Arc<Retries>;
    fn key(&self) -> Option<&AclKey>;
    /// The name and the value are in RocketMQ's notation.
    fn setting(&self, name: &str) -> Option<String>;
    fn retention_ms(&self, topic: &str) -> Option<u64>;
    /// Returns the layout in this member's own table.
    fn layout(&self) -> Result<Option<Layout>, Problem>;
    /// Returns true if this member has reached a leader within the last seconds, and has its first users.
    fn is_serving(&self) -> bool;
    fn follows_users(&self) -> bool;
    /// Returns true if this member has been in touch with the first broker group since it was last away.
    fn has_confirmed_users(&self) -> bool;
    /// Returns true if the broker group and all its topics are read-only, as a finished `cluster drain` leaves them.
    fn is_drained(&self) -> bool;
    /// Notes the broker groups that have missed changes, for [`Call::Behind`].
    fn set_behind(&self, brokers: Vec<String>);
    /// Sets [`MemberReport::unmerged`].
    fn set_unmerged(&self, brokers: Vec<String>);

    /// Returns the name servers of this member that no node of its cluster runs.
    fn foreign_name_servers(&self) -> BoxFuture<'_, BTreeSet<String>>;

    fn execute(&self, call: Call) -> BoxFuture<'static, Answer>;
    /// Executes a query on the member of this broker group that runs on another node.
    fn ask(&self, node: u64, query: Command) -> Outcome<'_, Answer>;
    fn ask_leader(&self, action: Command, deadline: Instant) -> Outcome<'_, Answer>;

    /// Makes a change on this broker group. A change of users also stores its records, with this reach.
    fn act(&self, request: Request, reach: Reach) -> Outcome<'_, Value>;
    /// The name and the value are in RocketMQ's notation.
    fn change_setting(&self, name: String, value: String) -> Outcome<'_, ()>;
    /// Makes these users equal to their records.
    fn reconcile_users(&self, subjects: BTreeSet<Subject>) -> Outcome<'_, ()>;
    /// Returns true if a topic has messages from after this time, or if a consumer group has consumers.
    fn is_in_use(&self, subject: Subject, since_ms: i64) -> Outcome<'_, bool>;
    /// Deletes an ended lane at once, and gives its messages to its base group.
    fn vacate_lane<'a>(&'a self, name: &'a str, missed: MissedDeletion) -> Outcome<'a, ()>;
    /// Returns false if this broker group refuses the lane, as it does unless that has passed the `check`.
    fn take_lane(&self, lane: OfferedLane, check: LaneCheck) -> Outcome<'_, bool>;
    /// Ends the isolation of a deleted lane that this broker group has refused.
    fn forget_refused_lane<'a>(&'a self, name: &'a str, deleted_ms: i64) -> Outcome<'a, ()>;
    /// Stores the present offsets of the lanes, from which [`Self::vacate_lane`] hands their messages back. Earlier ones stay.
    fn store_lane_checkpoints(&self) -> Outcome<'_, ()>;
    fn remove_lane_checkpoints(&self) -> Outcome<'_, ()>;

    fn advance_barriers(&self, id: u64, stage: Stage) -> Outcome<'_, ()>;
    fn release_readers<'a>(
        &'a self,
        barrier: &'a Barrier,
        readers: Vec<(String, RoutePhase)>,
    ) -> Outcome<'a, ()>;
    fn await_readers(&self, others: Vec<OtherReaders>) -> Outcome<'_, ()>;
    fn await_former_readers(&self) -> Outcome<'_, ()>;
    fn end_handover(&self) -> Outcome<'_, ()>;
    /// Completes the change that an earlier leader has announced in the journal.
    fn settle_journal(&self) -> Outcome<'_, ()>;
}

#[derive(Clone)]
pub struct Member(pub Arc<dyn MemberPort>);

impl Deref for Member {
    type Target = dyn MemberPort;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl Member {
    pub(crate) fn state(&self) -> &State {
        self.replica().state()
    }

    pub(crate) fn status(&self) -> GroupStatus {
        self.replica().group().status()
    }

    pub(crate) fn group_id(&self) -> Option<GroupId> {
        self.replica().group().group_id()
    }

    /// Returns the time at which the broker group was last restored or recovered.
    pub(crate) fn restored_ms(&self) -> Option<i64> {
        self.group_id()?.forced_ms()
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.group_id().is_some_and(GroupId::is_copy)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.replica().is_serving_leader()
    }

    pub(crate) fn recorder(&self) -> Recorder<'_> {
        Recorder { replica: self.replica(), broker: self.name() }
    }

    pub(crate) fn records<T>(&self, read: impl FnOnce(&RecordSet) -> T) -> T {
        self.recorder().read(read)
    }

    /// Returns true if this broker group exchanges records with another.
    pub(crate) fn knows_others(&self) -> bool {
        self.records(|set| roster::has_others(set, self.name()))
    }

    pub(crate) fn can_follow_journal(&self) -> bool {
        self.replica().group().feature_level() >= Journal::FEATURE_LEVEL
    }

    /// Returns true if the member has not joined its broker group, or was removed or replaced. A member that was down
    /// during its removal finds nothing of it in its log, but it counts as not joined once another member has told it.
    pub(crate) fn is_outside_group(&self, status: &GroupStatus) -> bool {
        !self.replica().group().has_joined()
            || status.desired_roles.get(&status.node_id) == Some(&DesiredRole::Removed)
            || status.members.iter().all(|member| member.id != status.node_id)
    }

    /// Returns the member's client address if that no longer leads to its broker group. An address that the member shares
    /// with other members, such as that of a load balancer, still does.
    pub(crate) fn former_address(&self) -> Option<String> {
        let is_former =
            self.is_outside_group(&self.status()) && !self.replica().group().shares_client_address();
        is_former.then(|| self.advertised_address().to_owned())
    }
}
