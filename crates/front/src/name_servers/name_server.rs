//! Builds this broker's registrations and sends them to one name server.
//!
//! The leader registers all topics on each new connection, in each new term, and periodically. In between, it registers only the
//! topics that have changed. Followers register no topics, because name servers would ignore them.
//!
//! RocketMQ's name servers keep topics that a registration omits, unless `deleteTopicWithBrokerRegistration` is set. So each name
//! server is first asked for its settings. If it deletes omitted topics or does not answer, every registration lists all topics.
//!
//! While no leader is registered, a name server takes the topics from the *acting master*: the member with the lowest id among
//! those that set `enableActingMaster`. A follower lists no topics, so a name server that deletes omitted topics would delete
//! them all. Members therefore do not set that flag at such a name server.
//!
//! RaftMQ's name servers are told explicitly which topics were deleted. They refuse an incremental registration if they do not
//! have the version that it is based on.

use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::state::{TableChanges, Topic, perm};
use raftmq_raft::{Role, RoleState};
use raftmq_remoting::body::{DataVersion, RegisterBrokerBody};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{BrokerHeartbeatHeader, RegisterBrokerHeader, UnregisterBrokerHeader};
use raftmq_remoting::{CallError, Command, Connection, Ext, Serialization, deadline_in, fastjson};
use tokio::time::Instant;

use crate::bodies::topic_table;
use crate::group::group_context::GroupContext;
use crate::group::registration_status::broker_id;
use crate::limits::{FULL_REGISTRATION_INTERVAL, NAME_SERVER_TIMEOUT, REGISTRATION_INTERVAL};
use crate::name_servers::peer::{self, PeerError, call_over_connection};
use crate::network::client_connection::{CLIENT_ADDRESS_FIELD, CLIENT_CONNECTION_FIELD};
use crate::network::mux::MuxSession;

/// Pause between attempts to reach a name server directly, while another member forwards this member's registrations to
/// it.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);

/// The broker id with which the leader registers.
const LEADER_BROKER_ID: u64 = raftmq_remoting::body::LEADER_BROKER_ID.cast_unsigned();
/// Ext field with the name server's address, in registrations that another member has to forward.
const NAME_SERVER_FIELD: &str = "nameServer";
/// Timeout for a forwarded registration. It includes the time that the other member needs to connect to the name server.
const FORWARDED_REGISTRATION_TIMEOUT: Duration = Duration::from_millis(1500);

/// A name server at which this member registers.
pub(crate) struct NameServer<'a> {
    pub(crate) context: &'a GroupContext,
    /// The name server's address, as `host:port`.
    pub(crate) address: &'a str,
}

/// The broker id and the term with which this member registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BrokerIdentity {
    id: u64,
    term: u64,
}

/// The connection over which this member has registered. The name server drops the registration when the connection ends.
#[derive(Clone)]
enum RegistrationPath {
    Direct(Arc<Connection>),
    /// Over the connection to another member, which forwards the registration.
    Forwarded(Arc<MuxSession>),
}

impl RegistrationPath {
    fn is_closed(&self) -> bool {
        match self {
            Self::Direct(connection) => connection.is_closed(),
            Self::Forwarded(mux) => mux.is_closed(),
        }
    }
}

/// The last registration at a name server.
#[derive(Clone)]
pub(crate) struct RegistrationSession {
    path: RegistrationPath,
    identity: BrokerIdentity,
    /// Version of the topic table that the name server knows. A follower registers no topics, and just records its own
    /// current version.
    pub(crate) topics_version: u64,
    /// The `DataVersion` of the last registration.
    data_version: DataVersion,
    unlisted_topics: Option<CachedTopicPolicy>,
    /// Time of the last registration of any kind.
    registered_at: Instant,
    /// Time of the last registration with all topics.
    fully_registered_at: Instant,
}

/// Whether a name server keeps or deletes those of a broker's topics that a registration omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnlistedTopicPolicy {
    Keep,
    Delete,
    Unknown,
}

/// An [`UnlistedTopicPolicy`] that was read from a name server's settings, with its expiry time.
#[derive(Clone, Copy, Debug)]
struct CachedTopicPolicy {
    policy: UnlistedTopicPolicy,
    /// Time at which the name server's settings have to be read again, as they may have changed.
    valid_until: Instant,
}

impl RegistrationSession {
    /// Waits until the connection used for the registration has closed, at which point the registration counts as lost.
    pub(crate) async fn wait_until_closed(&self, context: &GroupContext) {
        match &self.path {
            RegistrationPath::Direct(connection) => connection.closed().await,
            RegistrationPath::Forwarded(mux) => {
                // The watch channel's sender lives as long as the group context, so the wait cannot fail.
                let _ = context.mux_sessions.subscribe().wait_for(|_| mux.is_closed()).await;
            }
        }
    }

    /// Returns true if the session is still connected and was registered with this broker id and term.
    fn is_valid_for(&self, identity: BrokerIdentity) -> bool {
        self.identity == identity && !self.path.is_closed()
    }

    /// Returns the time of the next regular registration. If the last one was forwarded, this is the time of the next
    /// attempt to reach the name server directly.
    pub(crate) fn next_registration_at(&self) -> Instant {
        self.registered_at
            + match self.path {
                RegistrationPath::Direct(_) => REGISTRATION_INTERVAL,
                RegistrationPath::Forwarded(_) => RECONNECT_INTERVAL,
            }
    }
}

impl NameServer<'_> {
    /// Returns the identity with which this member has to register. Returns `None` if it must not register now, for example as a
    /// new leader that does not serve requests yet.
    pub(crate) fn identity(&self) -> Option<BrokerIdentity> {
        let role = self.context.replica.role();
        if !self.knows_its_place(&role) {
            return None;
        }
        Some(BrokerIdentity { id: broker_id(&role, self.context.config.node_id)?, term: role.term })
    }

    /// Returns false while a registration could take another member's place at the name server. A copy of a member's
    /// directory names a leader while it waits to join. A new follower may have the leader's address without knowing so.
    pub(crate) fn knows_its_place(&self, role: &RoleState) -> bool {
        let group = self.context.replica.group();
        group.has_joined() && (role.role == Role::Leader || group.knows_client_addresses())
    }

    /// Returns this member's identity if it leads.
    pub(crate) fn leader_identity(&self) -> Option<BrokerIdentity> {
        self.identity().filter(|identity| identity.id == LEADER_BROKER_ID)
    }

    /// Registers everything that the name server does not know yet. `before` is the last registration; without it, everything is
    /// registered. A follower that cannot reach a leader (`is_cut_off`) skips its periodic registration; the caller sends a
    /// heartbeat instead.
    pub(crate) async fn register(
        &self,
        identity: BrokerIdentity,
        before: Option<RegistrationSession>,
        is_cut_off: bool,
    ) -> Result<RegistrationSession, PeerError> {
        let Some(mut session) = before.filter(|session| session.is_valid_for(identity)) else {
            return self.register_all(identity, None).await;
        };
        let now = Instant::now();
        if identity.id != LEADER_BROKER_ID && (is_cut_off || now < session.next_registration_at()) {
            session.topics_version = self.context.state.topics.version();
            session.registered_at = if is_cut_off { now } else { session.registered_at };
            return Ok(session);
        }
        if identity.id != LEADER_BROKER_ID || now >= session.fully_registered_at + FULL_REGISTRATION_INTERVAL
        {
            return self.register_all(identity, session.unlisted_topics).await;
        }
        if let RegistrationPath::Forwarded(mux) = &session.path {
            if session.topics_version != self.context.state.topics.version() {
                let forwarded = self.register_through(mux.clone(), identity).await?;
                return Ok(RegistrationSession { registered_at: session.registered_at, ..forwarded });
            }
            if now < session.next_registration_at() {
                return Ok(session);
            }
            // The last registration went through another member. Try to connect directly, because only a direct connection lets
            // this member notice when the name server stops.
            if let Ok(direct) = self.register_all(identity, None).await {
                return Ok(direct);
            }
            session.registered_at = Instant::now();
            return Ok(session);
        }
        let Some(changes) = self.context.state.topics.changed_since(session.topics_version) else {
            return self.register_all(identity, session.unlisted_topics).await;
        };
        if changes.version == session.topics_version && now < session.next_registration_at() {
            return Ok(session);
        }
        let unlisted_topics = self.query_unlisted_topics(&session.path, session.unlisted_topics).await;
        session.unlisted_topics = Some(unlisted_topics);
        if unlisted_topics.policy != UnlistedTopicPolicy::Keep {
            return self.register_all(identity, session.unlisted_topics).await;
        }
        match self.register_changes(&session, &changes).await {
            // The name server does not have the version of the topics that these changes are based on.
            Err(PeerError::Refused { .. }) => self.register_all(identity, session.unlisted_topics).await,
            outcome => outcome,
        }
    }

    /// Registers this member and, if it leads, all topics.
    async fn register_all(
        &self,
        identity: BrokerIdentity,
        unlisted_topics: Option<CachedTopicPolicy>,
    ) -> Result<RegistrationSession, PeerError> {
        let unlisted_topics = self
            .query_unlisted_topics(&RegistrationPath::Direct(self.connect().await?), unlisted_topics)
            .await;
        let deadline = deadline_in(NAME_SERVER_TIMEOUT);
        // If the settings query timed out, its connection was closed, and the pool now opens a new one.
        let connection = self.connect().await?;
        let (register, version, data_version) = self.full_registration(identity, unlisted_topics.policy)?;
        let is_optional = register.code == request::REGISTER_FOLLOWER;
        match call_over_connection(&connection, register, deadline).await {
            // RocketMQ's name servers do not know `REGISTER_FOLLOWER`. They list only the leader, which is enough because it has
            // the same address as this member.
            Err(PeerError::Refused { code: response::REQUEST_CODE_NOT_SUPPORTED, .. }) if is_optional => {}
            outcome => drop(outcome?),
        }
        let path = RegistrationPath::Direct(connection);
        let unlisted_topics = Some(unlisted_topics);
        let now = Instant::now();
        Ok(RegistrationSession {
            path,
            identity,
            topics_version: version,
            data_version,
            unlisted_topics,
            registered_at: now,
            fully_registered_at: now,
        })
    }

    async fn connect(&self) -> Result<Arc<Connection>, CallError> {
        self.context.process.peers.get_within(self.address, NAME_SERVER_TIMEOUT).await
    }

    /// Registers through the first other member that reaches the name server.
    pub(crate) async fn register_through_any_member(
        &self,
        identity: BrokerIdentity,
    ) -> Option<RegistrationSession> {
        for member in self.context.replica.group().other_nodes() {
            let Some(mux) = self.context.mux_sessions.get(member) else { continue };
            match self.register_through(mux, identity).await {
                Ok(session) => return Some(session),
                Err(error) => {
                    tracing::debug!(
                        name_server = self.address, member, %error,
                        "another member could not forward the registration"
                    );
                }
            }
        }
        None
    }

    /// Sends a full registration to the member at the other end of `mux`, which forwards it to the name server.
    async fn register_through(
        &self,
        mux: Arc<MuxSession>,
        identity: BrokerIdentity,
    ) -> Result<RegistrationSession, PeerError> {
        let (mut register, version, data_version) =
            self.full_registration(identity, UnlistedTopicPolicy::Unknown)?;
        // Members of earlier releases expect a client's connection id and address in every command from another member.
        // So both fields are set, although a registration belongs to no client.
        let address = self.context.config.store_host.to_string();
        register
            .ext
            .set(NAME_SERVER_FIELD, self.address)
            .set(CLIENT_CONNECTION_FIELD, "0")
            .set(CLIENT_ADDRESS_FIELD, &address);
        let lost = |reason: String| CallError::Lost { addr: self.address.to_owned(), reason };
        let answer = mux
            .call(register, FORWARDED_REGISTRATION_TIMEOUT)
            .await
            .map_err(|error| lost(error.to_string()))?;
        peer::require_success(answer)?;
        tracing::debug!(name_server = self.address, "another member has forwarded the registration");
        let now = Instant::now();
        Ok(RegistrationSession {
            path: RegistrationPath::Forwarded(mux),
            identity,
            topics_version: version,
            data_version,
            unlisted_topics: None,
            registered_at: now,
            fully_registered_at: now,
        })
    }

    /// Builds a non-incremental registration, which lists all topics if this member leads and none otherwise. Returns the
    /// request, the topic table's version, and the request's `DataVersion`.
    fn full_registration(
        &self,
        identity: BrokerIdentity,
        policy: UnlistedTopicPolicy,
    ) -> Result<(Command, u64, DataVersion), PeerError> {
        let topics = &self.context.state.topics;
        // Read the version before the topics, so that a change between the two reads triggers another registration.
        let version = topics.version();
        let data_version = self.data_version_for(identity, version);
        let is_leader = identity.id == LEADER_BROKER_ID;
        let listed = if is_leader { topics.all() } else { Vec::new() };
        let body =
            RegisterBrokerBody { all_topics: is_leader, ..self.registration_body(&listed, data_version) };
        Ok((self.registration_request(identity, policy, &body)?, version, data_version))
    }

    /// Sends an incremental registration with the changed and deleted topics. Without any changes, the registration only shows
    /// that this member is alive.
    async fn register_changes(
        &self,
        session: &RegistrationSession,
        changes: &TableChanges<Topic>,
    ) -> Result<RegistrationSession, PeerError> {
        let data_version = self.data_version_for(session.identity, changes.version);
        let body = RegisterBrokerBody {
            changed_since: Some(session.data_version),
            deleted_topics: changes.deleted.clone(),
            ..self.registration_body(&changes.put, data_version)
        };
        let register = self.registration_request(session.identity, UnlistedTopicPolicy::Keep, &body)?;
        self.call(&session.path, register).await?;
        Ok(RegistrationSession {
            topics_version: changes.version,
            data_version,
            registered_at: Instant::now(),
            ..session.clone()
        })
    }

    /// Asks the name server for its policy for unlisted topics, unless `cached` is still valid.
    async fn query_unlisted_topics(
        &self,
        path: &RegistrationPath,
        cached: Option<CachedTopicPolicy>,
    ) -> CachedTopicPolicy {
        if let Some(unlisted_topics) = cached.filter(|cached| Instant::now() < cached.valid_until) {
            return unlisted_topics;
        }
        let request = Command::request(request::GET_NAMESRV_CONFIG, Ext::new());
        let answer = self.call(path, request).await;
        let policy = answer.map_or(UnlistedTopicPolicy::Unknown, |answer| {
            parse_unlisted_topic_policy(&String::from_utf8_lossy(&answer.body))
        });
        CachedTopicPolicy { policy, valid_until: Instant::now() + FULL_REGISTRATION_INTERVAL }
    }

    /// Sends a request to the name server and returns its response. Fails if `path` leads through another member.
    async fn call(&self, path: &RegistrationPath, request: Command) -> Result<Command, PeerError> {
        match path {
            RegistrationPath::Direct(connection) => {
                call_over_connection(connection, request, deadline_in(NAME_SERVER_TIMEOUT)).await
            }
            RegistrationPath::Forwarded(_) => Err(PeerError::Body(
                "only a full registration can be forwarded through another member".into(),
            )),
        }
    }

    /// Returns the `DataVersion` under which this `version` of the topic table is registered.
    fn data_version_for(&self, identity: BrokerIdentity, version: u64) -> DataVersion {
        let BrokerIdentity { id, term } = identity;
        self.context.data_version_for(term, Some(id), version)
    }

    /// Returns the body of a registration with these topics and their permissions.
    fn registration_body(&self, topics: &[Arc<Topic>], data_version: DataVersion) -> RegisterBrokerBody {
        // The broker-wide permission can only clear a topic's read and write bits; the other bits are kept.
        let denied = (perm::READ | perm::WRITE) & !self.context.broker.settings().permission;
        let mut wrapper = topic_table(topics, data_version);
        for topic in wrapper.topic_config_table.values_mut() {
            topic.perm &= !denied.cast_signed();
            // Name servers do not use attributes, and a registration has to fit into a frame.
            topic.attributes.clear();
        }
        RegisterBrokerBody { topic_config_serialize_wrapper: wrapper, ..RegisterBrokerBody::default() }
    }

    fn registration_request(
        &self,
        identity: BrokerIdentity,
        policy: UnlistedTopicPolicy,
        body: &RegisterBrokerBody,
    ) -> Result<Command, PeerError> {
        let config = &self.context.config;
        let body = fastjson::to_vec(body).map_err(|error| PeerError::Body(error.to_string()))?;
        let header = RegisterBrokerHeader {
            broker_name: config.broker_name.clone(),
            broker_addr: config.advertise.clone(),
            cluster_name: config.cluster.clone(),
            ha_server_addr: Some(raft_address(self.context)),
            broker_id: identity.id as i64,
            compressed: false,
            body_crc32: raftmq_message::body_crc(&body).cast_signed(),
            heartbeat_timeout_ms: None,
            // Any member can act as master, because followers forward requests. Name servers use a follower's (empty) topic list
            // only if this field is set, so it is left unset for a name server that deletes omitted topics.
            enable_acting_master: (policy != UnlistedTopicPolicy::Delete).then_some(true),
            node_id: Some(config.node_id as i64),
        };
        // A follower that shares the leader's address must not use `REGISTER_BROKER`: name servers that identify members by
        // address would replace the leader's entry with the follower's.
        let shares_address =
            identity.id != LEADER_BROKER_ID && self.context.replica.group().shares_client_address();
        let code = if shares_address { request::REGISTER_FOLLOWER } else { request::REGISTER_BROKER };
        Ok(Command::request(code, header.to_ext()).with_body(body))
    }

    /// Tells the name server that this member is alive but cannot reach a leader. A refusal is not an error: a name server that
    /// does not know this member has nothing to change. RocketMQ's name servers only record that the member is alive, so their
    /// routes stay the same until another leader registers.
    pub(crate) async fn report_cut_off(&self) -> Result<(), PeerError> {
        let config = &self.context.config;
        let header = BrokerHeartbeatHeader {
            cluster_name: Some(config.cluster.clone()),
            broker_name: config.broker_name.clone(),
            broker_addr: config.advertise.clone(),
            broker_id: Some(config.node_id as i64),
            is_cut_off: Some(true),
        };
        let heartbeat = Command::request(request::BROKER_HEARTBEAT, header.to_ext());
        match peer::call_server(&self.context.process.peers, self.address, heartbeat, NAME_SERVER_TIMEOUT)
            .await
        {
            Ok(_) | Err(PeerError::Refused { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Unregisters this member. Sends nothing if other members share its address, because RocketMQ's name servers would drop them
    /// too. The name server then removes this member when its connection closes.
    pub(crate) async fn unregister(&self, identity: BrokerIdentity) -> Result<(), PeerError> {
        if self.context.replica.group().shares_client_address() {
            return Ok(());
        }
        self.unregister_id(identity.id).await
    }

    /// Unregisters this member under both broker ids that it may have had, whatever its role is now.
    pub(crate) async fn unregister_retired(&self) -> Result<(), PeerError> {
        self.unregister_id(LEADER_BROKER_ID).await?;
        self.unregister_id(self.context.config.node_id).await
    }

    async fn unregister_id(&self, broker_id: u64) -> Result<(), PeerError> {
        let config = &self.context.config;
        let header = UnregisterBrokerHeader {
            broker_name: config.broker_name.clone(),
            broker_addr: config.advertise.clone(),
            cluster_name: config.cluster.clone(),
            broker_id: broker_id as i64,
        };
        let leave = Command::request(request::UNREGISTER_BROKER, header.to_ext());
        peer::call_server(&self.context.process.peers, self.address, leave, NAME_SERVER_TIMEOUT)
            .await
            .map(drop)
    }
}

/// Relays the registration of a member that cannot reach a name server itself, and sends the answer back to that member.
pub(crate) fn forward_registration(
    context: &Arc<GroupContext>,
    mux: &Arc<MuxSession>,
    mut register: Command,
) {
    let address = register.ext.get(NAME_SERVER_FIELD).unwrap_or_default().into_owned();
    for field in [NAME_SERVER_FIELD, CLIENT_CONNECTION_FIELD, CLIENT_ADDRESS_FIELD] {
        register.ext.remove(field);
    }
    let context = context.clone();
    let mux = mux.clone();
    let opaque = register.opaque;
    let register = register.with_own_memory();
    tokio::spawn(async move {
        let request_head = register.without_content();
        let answer = if context.registration_status.addresses().contains(&address) {
            let answer = context.process.peers.call(&address, register, NAME_SERVER_TIMEOUT).await;
            answer.map_err(|error| error.to_string())
        } else {
            Err(format!(
                "{address:?} is not one of this member's name servers: start all members with the same \
                 --namesrv"
            ))
        };
        let mut answer = answer.unwrap_or_else(|remark| {
            Command::response_to(&request_head, response::SYSTEM_ERROR).with_remark(remark)
        });
        (answer.opaque, answer.serialization) = (opaque, Serialization::Json);
        mux.send_oneway(&answer);
    });
}

/// Returns the address at which other members reach this one, or an empty string if the group does not know it yet.
fn raft_address(context: &GroupContext) -> String {
    context.replica.group().member_info(context.config.node_id).map(|member| member.raft).unwrap_or_default()
}

/// Reads the policy for unlisted topics from a name server's settings, which are in Java properties format.
fn parse_unlisted_topic_policy(settings: &str) -> UnlistedTopicPolicy {
    /// Setting that makes a name server delete unlisted topics. It exists in RocketMQ 5.x and in RaftMQ.
    const DELETE_UNLISTED_SETTING: &str = "deleteTopicWithBrokerRegistration";
    /// A setting that only RocketMQ's name servers have. One that has it but lacks `DELETE_UNLISTED_SETTING` is older than 5.x
    /// and always keeps unlisted topics.
    const ROCKETMQ_ONLY_SETTING: &str = "kvConfigPath";
    let mut settings = settings.lines().filter_map(|line| line.split_once('='));
    let value =
        |name: &str| settings.clone().find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim());
    match value(DELETE_UNLISTED_SETTING) {
        Some("false") => UnlistedTopicPolicy::Keep,
        Some(_) => UnlistedTopicPolicy::Delete,
        None => {
            let is_of_rocketmq = settings.any(|(key, _)| key.trim() == ROCKETMQ_ONLY_SETTING);
            if is_of_rocketmq { UnlistedTopicPolicy::Keep } else { UnlistedTopicPolicy::Unknown }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_topic_policy_is_read_from_name_server_settings() {
        for (settings, policy) in [
            ("listenPort=9876\ndeleteTopicWithBrokerRegistration=false\n", UnlistedTopicPolicy::Keep),
            ("kvConfigPath=/x=y\r\ndeleteTopicWithBrokerRegistration=true\r\n", UnlistedTopicPolicy::Delete),
            ("rocketmqHome=/r\nkvConfigPath=/x\n", UnlistedTopicPolicy::Keep),
            ("brokerTimeoutMillis=30000\nlistenPort=9876\n", UnlistedTopicPolicy::Unknown),
            ("", UnlistedTopicPolicy::Unknown),
        ] {
            assert_eq!(parse_unlisted_topic_policy(settings), policy, "{settings:?}");
        }
    }
}
