//! The table of registered brokers, with their addresses and topics. It uses no sockets and no clock: the caller passes in
//! connection ids and the current time.
//!
//! A broker name stands for a group of members, each registered under its own id; 0 is the leader. Rules:
//! - A member has one id in a group: registering it under another removes the old one. So after a leader change, each member only
//!   has to register once, under its new id.
//! - Members are distinguished by their addresses. If several share an address, as behind a load balancer,
//!   their node ids distinguish them. Clients get each address once.
//! - Only the leader's topics count. A registration lists all topics, or only the changes since an
//!   earlier registration, which must be the last one that this name server has received. RocketMQ's brokers send
//!   a third kind, which adds or updates topics and never deletes any.
//! - A registration of a leader with an older term than the group's is refused: that leader does not know yet
//!   that it was replaced.
//! - A registration that is older than the member's last one is refused as well. It can arrive late on
//!   another connection.
//! - A member is removed when it has not registered within its timeout, or as soon as the connection on which it registered
//!   closes. Removing the leader resets the group's term. An empty group is removed with its topics.
//! - While a group has no leader, the member with the lowest id acts as master if it has set `enableActingMaster`: it
//!   forwards requests that only a leader can handle. Otherwise clients would remove the broker from their
//!   routes.
//! - A member is *cut off* when it reports that it cannot reach a leader. It then no longer counts as the
//!   leader, and acts as master only if no other member can. The others may have elected a leader that cannot
//!   reach this name server, so clients are sent to another name server until a leader registers here.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_remoting::body::{
    BrokerData, ClusterInfo, DataVersion, LEADER_BROKER_ID, QueueData, TopicConfig, TopicRouteData, perm,
};

/// Limits the number of queues of a topic on a broker. RocketMQ's own benchmark topic has 1024.
const QUEUES_MAX: i32 = 65_536;
/// Limits the length of a name or an address in bytes.
const NAME_BYTES_MAX: usize = 255;

/// A leader that has not registered for this long may have been replaced, as leaders register every 30 s.
const LEADER_SILENCE_MS: u64 = 45_000;

/// Limits on the size of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableLimits {
    /// Number of broker names.
    pub(crate) groups: usize,
    /// Members per broker name.
    pub(crate) members: usize,
    /// Topics per broker name.
    pub(crate) topics: usize,
}

/// Reason why a registration is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TableError {
    #[error("{what} has {len} bytes, but must have 1 to {NAME_BYTES_MAX}")]
    Name { what: &'static str, len: usize },
    #[error("broker id {0} is negative")]
    NegativeId(i64),
    #[error(
        "the registration is refused, because the broker {broker} belongs to cluster {expected}, not to \
         {found}"
    )]
    Cluster { broker: String, expected: String, found: String },
    #[error(
        "the registration is refused as outdated: {addr} says it leads {broker} in Raft term {found}, but \
         that broker group already had a leader in term {known}"
    )]
    StaleTerm { addr: String, broker: String, found: i64, known: i64 },
    #[error(
        "the registration is refused as outdated, because {addr} has already sent a newer registration \
         for {broker}"
    )]
    Stale { addr: String, broker: String },
    #[error(
        "{addr} sent only the changed topics of {broker}, but this name server does not have the earlier \
         list of topics: the broker has to register all its topics again"
    )]
    UnknownBaseVersion { addr: String, broker: String },
    #[error("{what} of the topic {topic:?} is {found}, but must be from 0 to {QUEUES_MAX}")]
    Queues { topic: String, what: &'static str, found: i32 },
    #[error("the number of {what} has reached its limit of {limit}")]
    Full { what: &'static str, limit: usize },
}

/// A broker's registration.
#[derive(Clone, Debug)]
pub(crate) struct MemberRegistration {
    pub(crate) cluster: String,
    pub(crate) broker: String,
    pub(crate) id: i64,
    pub(crate) addr: String,
    /// Node id of the member; `None` for RocketMQ's brokers.
    pub(crate) node: Option<i64>,
    pub(crate) ha_addr: String,
    pub(crate) version: DataVersion,
    pub(crate) topics: BTreeMap<String, TopicConfig>,
    pub(crate) unlisted_topics: UnlistedTopics,
    /// True if the member may act as master while there is no leader.
    pub(crate) can_act_as_master: bool,
    /// The member is removed if it has not registered for this long.
    pub(crate) timeout_ms: u64,
}

/// How to treat the topics that a registration does not list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UnlistedTopics {
    /// Unlisted topics do not exist any more.
    Gone,
    /// Unlisted topics stay as they are. RocketMQ's brokers register single new topics in this way.
    Unknown,
    /// Unlisted topics are unchanged since the registration with this version. The `Vec` names the topics deleted since then.
    Since(DataVersion, Vec<String>),
}

/// Addresses of a group's leader, which are returned to followers when they register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaderAddresses {
    pub(crate) addr: String,
    pub(crate) ha_addr: String,
}

/// The table of registered brokers. Times are in ms of any monotonic clock.
#[derive(Debug)]
pub(crate) struct BrokerTable {
    limits: TableLimits,
    /// Groups by broker name.
    groups: BTreeMap<String, BrokerGroup>,
}

#[derive(Debug)]
struct BrokerGroup {
    cluster: String,
    /// Members by id; never empty.
    members: BTreeMap<i64, RegisteredMember>,
    topics: BTreeMap<String, TopicQueues>,
    /// Term of the last leader; 0 if none is known. The term stays when the leader registers as a follower.
    leader_term: i64,
    /// True if the write permission of all topics is removed.
    write_wiped: bool,
}

#[derive(Debug)]
struct RegisteredMember {
    addr: String,
    node: Option<i64>,
    ha_addr: String,
    version: DataVersion,
    can_act_as_master: bool,
    /// True if the member has reported that it cannot reach a leader.
    is_cut_off: bool,
    connection: u64,
    seen_ms: u64,
    timeout_ms: u64,
}

/// A topic's permissions, numbers of read and write queues, and system flag on one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TopicQueues {
    perm: i32,
    read: i32,
    write: i32,
    sys_flag: i32,
}

impl BrokerTable {
    pub(crate) fn new(limits: TableLimits) -> Self {
        Self { limits, groups: BTreeMap::new() }
    }

    /// Applies a registration that arrived on the connection with the id `connection`. A refused registration changes nothing.
    pub(crate) fn register(
        &mut self,
        now_ms: u64,
        connection: u64,
        registration: MemberRegistration,
    ) -> Result<(), TableError> {
        let topics = self.check(&registration)?;
        let MemberRegistration {
            cluster,
            broker,
            id,
            addr,
            node,
            ha_addr,
            version,
            unlisted_topics,
            can_act_as_master,
            timeout_ms,
            ..
        } = registration;
        let group = self.groups.entry(broker).or_insert_with(|| BrokerGroup {
            cluster,
            members: BTreeMap::new(),
            topics: BTreeMap::new(),
            leader_term: 0,
            write_wiped: false,
        });
        group.members.retain(|other, member| *other == id || !member.is_same_member(&addr, node));
        let (seen_ms, is_cut_off) = (now_ms, false);
        let member = RegisteredMember {
            addr,
            node,
            ha_addr,
            version,
            can_act_as_master,
            is_cut_off,
            connection,
            seen_ms,
            timeout_ms,
        };
        group.members.insert(id, member);
        if id == LEADER_BROKER_ID {
            group.leader_term = version.state_version;
            group.update_topics(topics, unlisted_topics);
        }
        Ok(())
    }

    /// Validates a registration and returns the topics to store from it; none unless it comes from the leader.
    fn check(&self, registration: &MemberRegistration) -> Result<BTreeMap<String, TopicQueues>, TableError> {
        let MemberRegistration { cluster, broker, id, addr, version, topics, unlisted_topics, .. } =
            registration;
        for (what, text) in [("cluster name", cluster), ("broker name", broker), ("broker address", addr)] {
            check_name(what, text)?;
        }
        if !registration.ha_addr.is_empty() {
            check_name("replication address", &registration.ha_addr)?;
        }
        if *id < 0 {
            return Err(TableError::NegativeId(*id));
        }
        match self.groups.get(broker) {
            Some(group) => self.check_group(group, registration)?,
            None if self.groups.len() >= self.limits.groups => {
                return Err(TableError::Full { what: "broker names", limit: self.limits.groups });
            }
            None => {}
        }
        // The remaining checks concern the leader's term and topics. A follower's topics are ignored.
        if *id != LEADER_BROKER_ID {
            return Ok(BTreeMap::new());
        }
        let group = self.groups.get(broker);
        if let Some(group) = group
            && version.state_version < group.leader_term
        {
            let (addr, broker) = (addr.clone(), broker.clone());
            let (found, known) = (version.state_version, group.leader_term);
            return Err(TableError::StaleTerm { addr, broker, found, known });
        }
        if let UnlistedTopics::Since(before, _) = unlisted_topics
            && group.and_then(BrokerGroup::leader).is_none_or(|m| (&m.addr, &m.version) != (addr, before))
        {
            let (addr, broker) = (addr.clone(), broker.clone());
            return Err(TableError::UnknownBaseVersion { addr, broker });
        }
        let stay = group.filter(|_| *unlisted_topics != UnlistedTopics::Gone);
        let staying = stay.map_or(0, |group| group.topics.len());
        let new = topics.keys().filter(|topic| stay.is_none_or(|group| !group.topics.contains_key(*topic)));
        if staying + new.count() > self.limits.topics {
            return Err(TableError::Full { what: "topics of a broker", limit: self.limits.topics });
        }
        Ok(topics.iter().filter_map(|(topic, config)| read_topic(broker, topic, config)).collect())
    }

    /// Checks a registration for an existing group: the cluster must match, the registration must not be older than the member's
    /// previous one, and the group must have room if the member is new.
    fn check_group(&self, group: &BrokerGroup, registration: &MemberRegistration) -> Result<(), TableError> {
        if group.cluster != registration.cluster {
            return Err(TableError::Cluster {
                broker: registration.broker.clone(),
                expected: group.cluster.clone(),
                found: registration.cluster.clone(),
            });
        }
        let age = |version: &DataVersion| (version.state_version, version.timestamp);
        let is_registered =
            |member: &&RegisteredMember| member.is_same_member(&registration.addr, registration.node);
        let stored = group.members.values().find(is_registered);
        if stored.is_some_and(|stored| age(&stored.version) > age(&registration.version)) {
            let (addr, broker) = (registration.addr.clone(), registration.broker.clone());
            return Err(TableError::Stale { addr, broker });
        }
        let known = stored.is_some() || group.members.contains_key(&registration.id);
        if !known && group.members.len() >= self.limits.members {
            return Err(TableError::Full { what: "members of a broker name", limit: self.limits.members });
        }
        Ok(())
    }

    /// Removes a member at its own request, if it is still registered with this id and address.
    pub(crate) fn unregister(&mut self, broker: &str, id: i64, addr: &str) {
        self.remove_members(|name, member_id, member| {
            name == broker && member_id == id && member.addr == addr
        });
    }

    /// Removes the members that registered on `connection`. Called when that connection has closed.
    pub(crate) fn remove_connection(&mut self, connection: u64) {
        self.remove_members(|_, _, member| member.connection == connection);
    }

    /// Removes the members that have not registered within their time limit.
    pub(crate) fn remove_expired_members(&mut self, now_ms: u64) {
        self.remove_members(|_, _, member| member.seen_ms.saturating_add(member.timeout_ms) < now_ms);
    }

    /// Removes the members for which `is_removed(broker name, broker id, member)` is true, and any group left empty.
    fn remove_members(&mut self, is_removed: impl Fn(&str, i64, &RegisteredMember) -> bool) {
        self.groups.retain(|name, group| {
            group.members.retain(|id, member| {
                let forgotten = is_removed(name, *id, member);
                if forgotten {
                    if *id == LEADER_BROKER_ID {
                        // Forget the term. Otherwise a new group with the same name, which starts at term 1, could not
                        // register its leader.
                        group.leader_term = 0;
                    }
                    tracing::info!(broker = name, id, addr = member.addr, "broker gone");
                }
                !forgotten
            });
            !group.members.is_empty()
        });
    }

    /// Restarts a member's expiry timer. Returns false if the member is not registered.
    pub(crate) fn renew_registration(&mut self, now_ms: u64, broker: &str, addr: &str) -> bool {
        let members = self.groups.get_mut(broker).into_iter().flat_map(|group| group.members.values_mut());
        members.filter(|member| member.addr == addr).map(|member| member.seen_ms = now_ms).count() > 0
    }

    /// Marks a member as cut off until it registers again, and restarts its expiry timer. Returns false if the member is
    /// not registered.
    ///
    /// The member stays listed, because consumers may still read from it, but under its follower id `id`, even if it was
    /// registered as the leader.
    pub(crate) fn mark_cut_off(&mut self, now_ms: u64, broker: &str, id: i64, addr: &str) -> bool {
        let Some(group) = self.groups.get_mut(broker) else { return false };
        let known =
            group.members.iter().find(|(_, member)| member.is_same_member(addr, Some(id))).map(|(id, _)| *id);
        let Some(member) = known.and_then(|known| group.members.remove(&known)) else { return false };
        if !member.is_cut_off {
            tracing::warn!(
                event = "no-leader",
                broker,
                addr,
                "a member cannot reach the leader of its broker group: clients are sent to other name \
                 servers until a leader registers here"
            );
        }
        group.members.insert(id, RegisteredMember { is_cut_off: true, seen_ms: now_ms, ..member });
        true
    }

    /// Returns true if another name server may know a newer leader of a group that has this topic. If the topic is unknown here,
    /// every group is checked.
    pub(crate) fn may_be_outdated(&self, now_ms: u64, topic: &str) -> bool {
        let has_it = |group: &BrokerGroup| group.topics.contains_key(topic);
        let is_known = self.groups.values().any(has_it);
        self.groups.values().any(|group| (!is_known || has_it(group)) && group.may_be_outdated(now_ms))
    }

    /// Returns the data version of a member's last registration.
    pub(crate) fn data_version(&self, broker: &str, addr: &str) -> Option<DataVersion> {
        let member = self.groups.get(broker)?.members.values().find(|member| member.addr == addr)?;
        Some(member.version)
    }

    /// Returns the addresses of a group's leader.
    pub(crate) fn leader(&self, broker: &str) -> Option<LeaderAddresses> {
        let member = self.groups.get(broker)?.leader()?;
        Some(LeaderAddresses { addr: member.addr.clone(), ha_addr: member.ha_addr.clone() })
    }

    /// Returns the route of a topic, or `None` if no broker has it. The caller fills in the ordered-topic configuration.
    pub(crate) fn route(&self, topic: &str) -> Option<TopicRouteData> {
        let mut route = TopicRouteData::default();
        for (name, group) in &self.groups {
            if let Some(queues) = group.topics.get(topic) {
                route.queue_datas.push(queues.queue_data(name, group.write_wiped));
                route.broker_datas.push(group.broker_data(name));
            }
        }
        (!route.queue_datas.is_empty()).then_some(route)
    }

    /// Returns all brokers and clusters.
    pub(crate) fn cluster_info(&self) -> ClusterInfo {
        let mut info = ClusterInfo::default();
        for (name, group) in &self.groups {
            info.broker_addr_table.insert(name.clone(), group.broker_data(name));
            info.cluster_addr_table.entry(group.cluster.clone()).or_default().insert(name.clone());
        }
        info
    }

    /// Returns the members of a broker name.
    pub(crate) fn members(&self, broker: &str) -> Option<BrokerData> {
        Some(self.groups.get(broker)?.broker_data(broker))
    }

    /// Returns the topics whose system flags satisfy `matches_flags`, in one cluster or, if `cluster` is `None`, in all.
    pub(crate) fn topics(
        &self,
        cluster: Option<&str>,
        matches_flags: impl Fn(i32) -> bool,
    ) -> BTreeSet<String> {
        let groups =
            self.groups.values().filter(|group| cluster.is_none_or(|cluster| group.cluster == cluster));
        let topics = groups.flat_map(|group| &group.topics);
        topics.filter(|(_, queues)| matches_flags(queues.sys_flag)).map(|(topic, _)| topic.clone()).collect()
    }

    /// Returns the address of any member.
    pub(crate) fn any_addr(&self) -> Option<String> {
        let members = self.groups.values().flat_map(|group| group.members.values());
        members.map(|member| member.addr.clone()).next()
    }

    /// Removes a topic from one cluster or, if `cluster` is `None`, from all. The topic reappears if a leader registers it again.
    pub(crate) fn delete_topic(&mut self, topic: &str, cluster: Option<&str>) {
        for group in self.groups.values_mut() {
            if cluster.is_none_or(|cluster| group.cluster == cluster) {
                group.topics.remove(topic);
            }
        }
    }

    /// Removes the write permission of a broker's topics if `wiped` is true, and restores it otherwise. Returns the number of the
    /// broker's topics.
    pub(crate) fn set_write_wiped(&mut self, broker: &str, wiped: bool) -> usize {
        self.groups.get_mut(broker).map_or(0, |group| {
            group.write_wiped = wiped;
            group.topics.len()
        })
    }
}

impl BrokerGroup {
    fn leader(&self) -> Option<&RegisteredMember> {
        self.members.get(&LEADER_BROKER_ID)
    }

    /// Returns true if a member has reported that it cannot reach a leader, and no leader has been heard from recently.
    fn may_be_outdated(&self, now_ms: u64) -> bool {
        let is_silent = |leader: &RegisteredMember| leader.seen_ms.saturating_add(LEADER_SILENCE_MS) < now_ms;
        self.members.values().any(|member| member.is_cut_off) && self.leader().is_none_or(is_silent)
    }

    /// Returns the id of the member that acts as master while there is no leader.
    fn acting_master(&self) -> Option<i64> {
        let (lowest, member) = self.members.first_key_value()?;
        if *lowest == LEADER_BROKER_ID || !member.can_act_as_master {
            return None;
        }
        let mut members = self.members.iter();
        let reaches_leader = members.find(|(_, member)| member.can_act_as_master && !member.is_cut_off);
        Some(reaches_leader.map_or(*lowest, |(id, _)| *id))
    }

    /// Applies the topics of a leader's registration.
    fn update_topics(&mut self, named: BTreeMap<String, TopicQueues>, unlisted_topics: UnlistedTopics) {
        match unlisted_topics {
            UnlistedTopics::Gone => self.topics = named,
            UnlistedTopics::Unknown => self.topics.extend(named),
            UnlistedTopics::Since(_, deleted) => {
                self.topics.extend(named);
                for topic in &deleted {
                    self.topics.remove(topic);
                }
            }
        }
    }

    /// Returns the group's addresses as clients see them: each address once, and an acting master under the leader's broker id.
    fn broker_data(&self, name: &str) -> BrokerData {
        let mut addrs: BTreeMap<_, _> =
            self.members.iter().map(|(id, member)| (*id, member.addr.clone())).collect();
        if let Some(addr) = self.acting_master().and_then(|id| addrs.remove(&id)) {
            addrs.insert(LEADER_BROKER_ID, addr);
        }
        let mut named = BTreeSet::new();
        addrs.retain(|_, addr| named.insert(addr.clone()));
        BrokerData {
            broker_addrs: addrs,
            broker_name: name.to_owned(),
            cluster: self.cluster.clone(),
            enable_acting_master: false,
        }
    }
}

impl RegisteredMember {
    /// Returns true if this is the member with the given address and node id. A missing node id matches any.
    fn is_same_member(&self, addr: &str, node: Option<i64>) -> bool {
        self.addr == addr && (self.node == node || self.node.is_none() || node.is_none())
    }
}

impl TopicQueues {
    fn from_config(topic: &str, config: &TopicConfig) -> Result<Self, TableError> {
        check_name("topic name", topic)?;
        let counts = [("read queues", config.read_queue_nums), ("write queues", config.write_queue_nums)];
        for (what, found) in counts {
            if !(0..=QUEUES_MAX).contains(&found) {
                return Err(TableError::Queues { topic: topic.to_owned(), what, found });
            }
        }
        Ok(Self {
            perm: config.perm,
            read: config.read_queue_nums,
            write: config.write_queue_nums,
            sys_flag: config.topic_sys_flag,
        })
    }

    /// Returns the queues as listed in a route, without the write permission if `write_wiped` is true.
    fn queue_data(&self, broker: &str, write_wiped: bool) -> QueueData {
        QueueData {
            broker_name: broker.to_owned(),
            perm: if write_wiped { self.perm & !perm::WRITE } else { self.perm },
            read_queue_nums: self.read,
            topic_sys_flag: self.sys_flag,
            write_queue_nums: self.write,
        }
    }
}

/// Converts one topic of a registration. An invalid topic is skipped, so that the broker's other topics still get routes.
fn read_topic(broker: &str, topic: &str, config: &TopicConfig) -> Option<(String, TopicQueues)> {
    let queues = TopicQueues::from_config(topic, config);
    let queues = queues.inspect_err(|error| tracing::warn!(broker, %error, "a topic is not registered"));
    Some((topic.to_owned(), queues.ok()?))
}

/// Checks that `text` has 1 to [`NAME_BYTES_MAX`] bytes. `what` names the kind of name in the error.
fn check_name(what: &'static str, text: &str) -> Result<(), TableError> {
    if text.is_empty() || text.len() > NAME_BYTES_MAX {
        return Err(TableError::Name { what, len: text.len() });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
