//! Handles the name server's requests. This module does no network I/O.

use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_message::java_properties;
use raftmq_message::kv::{KvChange, KvConfig, ORDER_TOPIC_CONFIG};
use raftmq_remoting::body::{
    BrokerData, DataVersion, KvTable, LEADER_BROKER_ID, RegisterBrokerBody, TopicList,
};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{
    BrokerHeartbeatHeader, ClusterHeader, DeleteKvConfigHeader, DeleteTopicRouteHeader, HeaderError,
    PutKvConfigHeader, RegisterBrokerHeader, RegisterBrokerResponse, RouteHeader, UnregisterBrokerHeader,
};
use raftmq_remoting::{Command, fastjson};
use serde::Serialize;

use super::kv::KvStore;
use super::settings::{NamesrvSettings, TIMEOUT_MS_ALLOWED};
use super::table::{BrokerTable, MemberRegistration, UnlistedTopics};

/// Bit of `topicSysFlag` that marks a unit topic in RocketMQ's unit mode.
const UNIT_FLAG: i32 = 1;
/// Bit of `topicSysFlag` that marks a topic with a subscriber in unit mode.
const UNIT_SUB_FLAG: i32 = 2;

/// KV namespace that persists settings changed at run time. A restart must not reset them: if `orderMessageEnable` were lost, for
/// example, routes would no longer tell clients the order of a topic's queues.
const NAMESRV_CONFIG: &str = "NAMESRV_CONFIG";

/// Answers requests by reading and updating the table of brokers, the KV configuration and the settings.
pub(crate) struct RequestHandler {
    table: RwLock<BrokerTable>,
    kv: Arc<dyn KvStore>,
    /// The settings at startup, without changes made at run time.
    settings: NamesrvSettings,
}

/// Response code and remark of a refused request.
struct Refusal {
    code: i32,
    remark: String,
}

type HandlerResult = Result<Command, Refusal>;

/// Returns a refusal with the response code `code`.
fn refuse<T>(code: i32, remark: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal { code, remark: remark.into() })
}

impl From<HeaderError> for Refusal {
    fn from(error: HeaderError) -> Self {
        Self { code: response::SYSTEM_ERROR, remark: error.to_string() }
    }
}

impl RequestHandler {
    pub(crate) fn new(table: BrokerTable, settings: NamesrvSettings, kv: Arc<dyn KvStore>) -> Self {
        Self { table: RwLock::new(table), kv, settings }
    }

    /// Removes the members that registered over the connection with this id.
    pub(crate) fn remove_connection(&self, connection: u64) {
        self.table.write().remove_connection(connection);
    }

    pub(crate) fn remove_expired_members(&self, now_ms: u64) {
        self.table.write().remove_expired_members(now_ms);
    }

    /// Returns the cluster and the leader's address of the registered groups in the order of their names. The list ends before
    /// the first group that has no leader.
    pub(crate) fn first_leaders(&self) -> Vec<(String, String)> {
        let groups = self.table.read().cluster_info().broker_addr_table.into_values();
        groups
            .map_while(|mut group| Some((group.cluster, group.broker_addrs.remove(&LEADER_BROKER_ID)?)))
            .collect()
    }

    /// Answers a request that arrived at `now_ms` on the connection with the id `connection`.
    pub(crate) async fn answer(&self, now_ms: u64, connection: u64, request: &Command) -> Command {
        let handled = match request.code {
            request::PUT_KV_CONFIG => self.put_kv(request).await,
            request::DELETE_KV_CONFIG => self.delete_kv(request).await,
            request::UPDATE_NAMESRV_CONFIG => self.change_settings(request).await,
            _ => self.handle(now_ms, connection, request),
        };
        match handled {
            Ok(answer) => answer,
            Err(Refusal { code, remark }) => {
                tracing::debug!(request = request.code, code, remark, "refused");
                Command::response_to(request, code).with_remark(remark)
            }
        }
    }

    /// Returns true if the client should switch to another name server after this response. Another one may know a newer leader
    /// for the topic, or may already have loaded the KV configuration.
    pub(crate) fn should_reconnect(&self, now_ms: u64, request: &Command) -> bool {
        let may_be_outdated = || {
            RouteHeader::decode(request)
                .is_ok_and(|header| self.table.read().may_be_outdated(now_ms, &header.topic))
        };
        request.code == request::GET_ROUTEINFO_BY_TOPIC && (!self.is_kv_loaded() || may_be_outdated())
    }

    /// Returns true if the response depends on a KV configuration that is not loaded yet.
    pub(crate) fn is_waiting_for_kv(&self, request: &Command) -> bool {
        const KV_READING_CODES: [i32; 3] =
            [request::GET_ROUTEINFO_BY_TOPIC, request::GET_KV_CONFIG, request::GET_KVLIST_BY_NAMESPACE];
        KV_READING_CODES.contains(&request.code) && !self.is_kv_loaded()
    }

    fn is_kv_loaded(&self) -> bool {
        self.kv.config().is_some()
    }

    /// Returns the KV configuration, or a refusal if it is not loaded yet.
    fn kv_config(&self) -> Result<Arc<KvConfig>, Refusal> {
        let remark =
            "this broker is starting and has not read the KV configuration yet: ask another name server";
        self.kv.config().ok_or_else(|| Refusal { code: response::SYSTEM_ERROR, remark: remark.to_owned() })
    }

    /// Returns the current settings: those from startup, with all changes made at run time applied.
    fn settings(&self) -> NamesrvSettings {
        let kv = self.kv.config().unwrap_or_default();
        kv.namespace(NAMESRV_CONFIG)
            .map_or_else(|| self.settings.clone(), |overrides| self.settings.with_overrides(overrides))
    }

    /// Answers the requests that never wait, which is all except those that write to the KV configuration.
    fn handle(&self, now_ms: u64, connection: u64, request: &Command) -> HandlerResult {
        match request.code {
            request::GET_ROUTEINFO_BY_TOPIC => self.route(request),
            request::REGISTER_BROKER | request::REGISTER_FOLLOWER => {
                self.register(now_ms, connection, request)
            }
            request::UNREGISTER_BROKER => self.unregister(request),
            request::BROKER_HEARTBEAT => self.heartbeat(now_ms, request),
            request::QUERY_DATA_VERSION => self.query_version(now_ms, request),
            request::GET_BROKER_CLUSTER_INFO => json(request, &self.table.read().cluster_info()),
            request::GET_BROKER_MEMBER_GROUP => self.members(request),
            request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER => match self.settings().tells_all_topics {
                true => self.topics(request, None, |_| true),
                false => refuse(response::SYSTEM_ERROR, "disable"),
            },
            request::GET_TOPICS_BY_CLUSTER => match self.settings().tells_topics_of_cluster {
                true => self.topics(request, Some(&ClusterHeader::decode(request)?.cluster), |_| true),
                false => refuse(response::SYSTEM_ERROR, "disable"),
            },
            request::GET_UNIT_TOPIC_LIST => self.topics(request, None, |flag| flag & UNIT_FLAG != 0),
            request::GET_HAS_UNIT_SUB_TOPIC_LIST => {
                self.topics(request, None, |flag| flag & UNIT_SUB_FLAG != 0)
            }
            request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST => {
                self.topics(request, None, |flag| flag & (UNIT_FLAG | UNIT_SUB_FLAG) == UNIT_SUB_FLAG)
            }
            request::GET_SYSTEM_TOPIC_LIST_FROM_NS => self.system_topics(request),
            request::DELETE_TOPIC_IN_NAMESRV => self.delete_topic(request),
            request::WIPE_WRITE_PERM_OF_BROKER => {
                self.change_write_permission(request, true, "wipeTopicCount")
            }
            request::ADD_WRITE_PERM_OF_BROKER => {
                self.change_write_permission(request, false, "addTopicCount")
            }
            request::GET_KV_CONFIG => self.get_kv(request),
            request::GET_KVLIST_BY_NAMESPACE => self.list_kv(request),
            request::GET_NAMESRV_CONFIG => Ok(success(request).with_body(self.settings().to_properties())),
            code => refuse(response::REQUEST_CODE_NOT_SUPPORTED, request::unsupported_remark(code)),
        }
    }

    /// Answers a request for a topic's route.
    fn route(&self, request: &Command) -> HandlerResult {
        let topic = RouteHeader::decode(request)?.topic;
        let Some(mut route) = self.table.read().route(&topic) else {
            let remark = format!("No topic route info in name server for the topic: {topic}");
            return refuse(response::TOPIC_NOT_EXIST, remark);
        };
        if self.settings().orders_routes {
            let kv = self.kv.config().unwrap_or_default();
            route.order_topic_conf = kv.get(ORDER_TOPIC_CONFIG, &topic).map(str::to_owned);
        }
        json(request, &route)
    }

    /// Handles a broker's registration, which arrived over the connection with the id `connection`.
    fn register(&self, now_ms: u64, connection: u64, request: &Command) -> HandlerResult {
        let header = RegisterBrokerHeader::decode(request)?;
        let body = decode_registration_body(&header, request)?;
        let timeout_ms = header.heartbeat_timeout_ms.and_then(|ms| u64::try_from(ms).ok());
        let timeout_ms = timeout_ms.filter(|ms| TIMEOUT_MS_ALLOWED.contains(ms));
        let NamesrvSettings { broker_timeout_ms, tells_brokers_orders, .. } = self.settings();
        let (broker, id) = (header.broker_name.clone(), header.broker_id);
        let is_change = body.changed_since.is_some();
        let wrapper = body.topic_config_serialize_wrapper;
        let registration = MemberRegistration {
            cluster: header.cluster_name,
            broker: header.broker_name,
            id,
            addr: header.broker_addr,
            node: header.node_id,
            ha_addr: header.ha_server_addr.unwrap_or_default(),
            version: wrapper.data_version,
            topics: wrapper.topic_config_table,
            unlisted_topics: match body.changed_since {
                Some(before) => UnlistedTopics::Since(before, body.deleted_topics),
                None if body.all_topics => UnlistedTopics::Gone,
                None => UnlistedTopics::Unknown,
            },
            can_act_as_master: header.enable_acting_master.unwrap_or(false),
            timeout_ms: timeout_ms.unwrap_or(broker_timeout_ms),
        };
        tracing::debug!(
            broker, id, addr = registration.addr, topics = registration.topics.len(), others = ?registration.unlisted_topics,
            "registration"
        );
        let mut table = self.table.write();
        if let Err(error) = table.register(now_ms, connection, registration) {
            return refuse(response::SYSTEM_ERROR, error.to_string());
        }
        let leader = table.leader(&broker).filter(|_| id != LEADER_BROKER_ID);
        drop(table);
        let (master_addr, ha_server_addr) = leader.map_or((None, None), |l| (Some(l.addr), Some(l.ha_addr)));
        let fields = RegisterBrokerResponse { ha_server_addr, master_addr };
        // The response to an incremental registration omits the ordered-topic configuration, because the broker does not read it.
        let tells_orders = tells_brokers_orders && !is_change;
        let kv = self.kv.config().filter(|_| tells_orders).unwrap_or_default();
        let table = kv.namespace(ORDER_TOPIC_CONFIG).cloned().unwrap_or_default();
        Ok(json(request, &KvTable { table })?.with_ext(fields.to_ext()))
    }

    fn unregister(&self, request: &Command) -> HandlerResult {
        let header = UnregisterBrokerHeader::decode(request)?;
        self.table.write().unregister(&header.broker_name, header.broker_id, &header.broker_addr);
        Ok(success(request))
    }

    /// Handles a broker's heartbeat: renews its registration, or records its report that it cannot reach a leader.
    fn heartbeat(&self, now_ms: u64, request: &Command) -> HandlerResult {
        let header = BrokerHeartbeatHeader::decode(request)?;
        let (broker, addr) = (header.broker_name, header.broker_addr);
        let own_id = header.broker_id.filter(|id| *id > LEADER_BROKER_ID && header.is_cut_off == Some(true));
        let mut table = self.table.write();
        let is_known = match own_id {
            Some(id) => table.mark_cut_off(now_ms, &broker, id, &addr),
            None => table.renew_registration(now_ms, &broker, &addr),
        };
        if is_known {
            return Ok(success(request));
        }
        refuse(response::SYSTEM_ERROR, format!("{addr} is not registered for {broker}"))
    }

    /// Tells a broker whether its data version differs from the registered one, and renews its registration if they are equal.
    fn query_version(&self, now_ms: u64, request: &Command) -> HandlerResult {
        let (broker, addr) = (field(request, "brokerName")?, field(request, "brokerAddr")?);
        let Ok(theirs) = fastjson::parse::<DataVersion>(&request.body) else {
            return refuse(response::SYSTEM_ERROR, "the body is not a data version");
        };
        let mut table = self.table.write();
        let ours = table.data_version(&broker, &addr);
        let changed = ours != Some(theirs);
        if !changed {
            table.renew_registration(now_ms, &broker, &addr);
        }
        drop(table);
        let answer = match ours {
            Some(version) => json(request, &version)?,
            None => success(request),
        };
        Ok(with_field(answer, "changed", if changed { "true" } else { "false" }))
    }

    /// Answers a request for the members that are registered under a broker name.
    fn members(&self, request: &Command) -> HandlerResult {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct MemberGroup {
            broker_member_group: BrokerData,
        }
        let (cluster, broker) = (field(request, "clusterName")?, field(request, "brokerName")?);
        let members = self.table.read().members(&broker);
        let broker_member_group = BrokerData { broker_name: broker, cluster, ..members.unwrap_or_default() };
        json(request, &MemberGroup { broker_member_group })
    }

    /// Responds with the topics whose system flag satisfies `matches_flags`, limited to `cluster` if one is given.
    fn topics(
        &self,
        request: &Command,
        cluster: Option<&str>,
        matches_flags: impl Fn(i32) -> bool,
    ) -> HandlerResult {
        let topics = self.table.read().topics(cluster, matches_flags);
        json(request, &TopicList { broker_addr: None, topic_list: topics.into_iter().collect() })
    }

    /// Returns the names of all clusters and brokers, which are system topics too, and the address of a
    /// broker that knows the other system topics.
    fn system_topics(&self, request: &Command) -> HandlerResult {
        let table = self.table.read();
        let info = table.cluster_info();
        let names = info.cluster_addr_table.into_keys().chain(info.broker_addr_table.into_keys());
        json(request, &TopicList { broker_addr: table.any_addr(), topic_list: names.collect() })
    }

    fn delete_topic(&self, request: &Command) -> HandlerResult {
        let header = DeleteTopicRouteHeader::decode(request)?;
        let cluster = header.cluster_name.as_deref().filter(|name| !name.is_empty());
        self.table.write().delete_topic(&header.topic, cluster);
        Ok(success(request))
    }

    /// Removes a broker's write permission if `wiped` is true, and restores it otherwise. `count` names the response field that
    /// carries the number of the broker's topics.
    fn change_write_permission(&self, request: &Command, wiped: bool, count: &str) -> HandlerResult {
        let topics = self.table.write().set_write_wiped(&field(request, "brokerName")?, wiped);
        Ok(with_field(success(request), count, &topics.to_string()))
    }

    async fn change_settings(&self, request: &Command) -> HandlerResult {
        let Ok(text) = std::str::from_utf8(&request.body) else {
            return refuse(response::SYSTEM_ERROR, "the settings are not UTF-8 text");
        };
        if let Err(reason) = self.settings().with_changes(text) {
            return refuse(response::SYSTEM_ERROR, reason);
        }
        for (name, value) in java_properties::read(text) {
            self.change_kv(NAMESRV_CONFIG.to_owned(), name, Some(value)).await?;
        }
        tracing::info!(settings = ?self.settings(), "settings changed");
        Ok(success(request))
    }

    /// Sets a key of the KV configuration, or removes the key if `value` is `None`.
    async fn change_kv(&self, namespace: String, key: String, value: Option<String>) -> Result<(), Refusal> {
        let changed = self.kv.change(KvChange { namespace, key, value }).await;
        changed.map_err(|remark| Refusal { code: response::SYSTEM_ERROR, remark })
    }

    async fn put_kv(&self, request: &Command) -> HandlerResult {
        let PutKvConfigHeader { namespace, key, value } = PutKvConfigHeader::decode(request)?;
        self.change_kv(namespace, key, Some(value)).await?;
        Ok(success(request))
    }

    fn get_kv(&self, request: &Command) -> HandlerResult {
        let (namespace, key) = (field(request, "namespace")?, field(request, "key")?);
        match self.kv_config()?.get(&namespace, &key) {
            Some(value) => Ok(with_field(success(request), "value", value)),
            None => {
                let remark = format!("No config item, Namespace: {namespace} Key: {key}");
                refuse(response::QUERY_NOT_FOUND, remark)
            }
        }
    }

    async fn delete_kv(&self, request: &Command) -> HandlerResult {
        let DeleteKvConfigHeader { namespace, key } = DeleteKvConfigHeader::decode(request)?;
        self.change_kv(namespace, key, None).await?;
        Ok(success(request))
    }

    fn list_kv(&self, request: &Command) -> HandlerResult {
        let namespace = field(request, "namespace")?;
        match self.kv_config()?.namespace(&namespace).cloned() {
            Some(table) => json(request, &KvTable { table }),
            None => refuse(response::QUERY_NOT_FOUND, format!("No config item, Namespace: {namespace}")),
        }
    }
}

/// Decodes the body of a registration, after verifying its CRC if the header has one.
fn decode_registration_body(
    header: &RegisterBrokerHeader,
    request: &Command,
) -> Result<RegisterBrokerBody, Refusal> {
    if header.compressed {
        return refuse(response::SYSTEM_ERROR, "compressed registrations are not supported");
    }
    let crc = crc32fast::hash(&request.body) & 0x7FFF_FFFF;
    if header.body_crc32 != 0 && header.body_crc32.cast_unsigned() != crc {
        let remark =
            format!("the body is corrupt: its CRC-32 is {crc}, but the header says {}", header.body_crc32);
        return refuse(response::SYSTEM_ERROR, remark);
    }
    if request.body.is_empty() {
        return Ok(Default::default());
    }
    fastjson::parse(&request.body)
        .or_else(|error| refuse(response::SYSTEM_ERROR, format!("unreadable registration: {error}")))
}

fn success(request: &Command) -> Command {
    Command::response_to(request, response::SUCCESS)
}

/// Returns a successful response to `request` with `body` encoded as JSON.
fn json(request: &Command, body: &impl Serialize) -> HandlerResult {
    match fastjson::to_vec(body) {
        Ok(body) => Ok(success(request).with_body(body)),
        Err(error) => refuse(response::SYSTEM_ERROR, error.to_string()),
    }
}

fn with_field(mut answer: Command, key: &str, value: &str) -> Command {
    answer.ext.set(key, value);
    answer
}

/// Returns a required field of a request.
fn field(request: &Command, name: &str) -> Result<String, Refusal> {
    match request.ext.get(name) {
        Some(value) => Ok(value.into_owned()),
        None => refuse(response::SYSTEM_ERROR, format!("request {} has no {name}", request.code)),
    }
}

#[cfg(test)]
mod tests;
