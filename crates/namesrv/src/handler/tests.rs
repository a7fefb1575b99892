use super::super::table::TableLimits;
use super::*;
use crate::fuzzing::{InMemoryKvStore, output_of_ready};
use crate::kv::KvChangeFuture;
use raftmq_remoting::Ext;
use raftmq_remoting::body::{ClusterInfo, TopicConfig, TopicConfigSerializeWrapper, TopicRouteData};

fn handler() -> RequestHandler {
    handler_with(Arc::<InMemoryKvStore>::default())
}

fn handler_with(kv: Arc<dyn KvStore>) -> RequestHandler {
    RequestHandler::new(
        BrokerTable::new(TableLimits { groups: 9, members: 9, topics: 9 }),
        NamesrvSettings::new(30, 1),
        kv,
    )
}

/// Returns the handler's response to a request that arrives at time 0 over connection 1.
fn answer(handler: &RequestHandler, request: &Command) -> Command {
    output_of_ready(handler.answer(0, 1, request))
}

/// Changes settings and returns the response code.
fn change_settings(handler: &RequestHandler, settings: &'static str) -> i32 {
    answer(handler, &Command::request(request::UPDATE_NAMESRV_CONFIG, Ext::new()).with_body(settings)).code
}

/// Passes a request with this code and these ext fields to the handler, and returns the response.
fn ask(handler: &RequestHandler, code: i32, fields: &[(&str, &str)]) -> Command {
    answer(handler, &Command::request(code, fields.iter().copied().collect::<Ext>()))
}

/// Builds the header and body with which the member with broker id `id` registers the topics `T` and `U`.
fn registration(id: i64, addr: &str) -> (RegisterBrokerHeader, Vec<u8>) {
    let config = |name: &str, flag| TopicConfig {
        topic_name: name.into(),
        topic_sys_flag: flag,
        read_queue_nums: 4,
        write_queue_nums: 4,
        ..TopicConfig::default()
    };
    let topics = [("T".to_owned(), config("T", 0)), ("U".to_owned(), config("U", UNIT_SUB_FLAG))];
    let body = RegisterBrokerBody {
        topic_config_serialize_wrapper: TopicConfigSerializeWrapper {
            data_version: DataVersion { counter: 3, state_version: 1, timestamp: 2 },
            topic_config_table: topics.into(),
        },
        ..RegisterBrokerBody::default()
    };
    let body = fastjson::to_vec(&body).unwrap();
    let header = RegisterBrokerHeader {
        broker_name: "b".into(),
        broker_addr: addr.into(),
        cluster_name: "c".into(),
        ha_server_addr: Some("ha".into()),
        broker_id: id,
        compressed: false,
        body_crc32: (crc32fast::hash(&body) & 0x7FFF_FFFF).cast_signed(),
        heartbeat_timeout_ms: None,
        enable_acting_master: None,
        node_id: None,
    };
    (header, body)
}

/// Registers a member with the broker id `id` and returns the response.
fn register(handler: &RequestHandler, id: i64, addr: &str) -> Command {
    let (header, body) = registration(id, addr);
    answer(handler, &Command::request(request::REGISTER_BROKER, header.to_ext()).with_body(body))
}

#[test]
fn follower_registers_with_the_address_of_its_leader() {
    let handler = handler();
    for (id, node, code) in [(0, 1, request::REGISTER_BROKER), (2, 2, request::REGISTER_FOLLOWER)] {
        let (header, body) = registration(id, "l:1");
        let header = RegisterBrokerHeader { node_id: Some(node), ..header };
        assert_eq!(answer(&handler, &Command::request(code, header.to_ext()).with_body(body)).code, 0);
    }
    assert!(handler.table.read().leader("b").is_some());
}

/// Returns a handler at which the leader of broker `b` has registered the topics `T` and `U`.
fn registered_handler() -> RequestHandler {
    let handler = handler();
    assert_eq!(register(&handler, 0, "l:1").code, 0);
    handler
}

/// Returns the topic names in a response.
fn topics(answer: &Command) -> Vec<String> {
    fastjson::parse::<TopicList>(&answer.body).unwrap().topic_list
}

#[test]
fn route_has_quoted_keys_and_unknown_topic_gets_a_remark() {
    let handler = registered_handler();
    let answer = ask(&handler, request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "T")]);
    assert_eq!(answer.code, 0);
    let text = std::str::from_utf8(&answer.body).unwrap();
    assert!(text.contains(r#""brokerAddrs":{"0":"l:1"}"#), "{text}");
    let route: TopicRouteData = fastjson::parse(&answer.body).unwrap();
    assert_eq!((route.queue_datas[0].perm, route.queue_datas[0].write_queue_nums), (6, 4));
    let answer = ask(&handler, request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "X")]);
    assert_eq!(answer.code, response::TOPIC_NOT_EXIST);
    assert!(answer.remark.unwrap().starts_with("No topic route info in name server for the topic: X"));
    let answer = ask(&handler, request::GET_ROUTEINFO_BY_TOPIC, &[]);
    assert!(answer.code == 1 && answer.remark.unwrap().contains("topic is missing"));
}

#[test]
fn registered_follower_gets_the_leaders_address() {
    let handler = registered_handler();
    let answer = register(&handler, 2, "f:1");
    assert_eq!(answer.ext.get("masterAddr").as_deref(), Some("l:1"));
    assert_eq!(answer.ext.get("haServerAddr").as_deref(), Some("ha"));
    assert_eq!(register(&handler, 0, "l:1").ext.get("masterAddr"), None);
    let answer = ask(&handler, request::GET_BROKER_CLUSTER_INFO, &[]);
    let info: ClusterInfo = fastjson::parse(&answer.body).unwrap();
    assert_eq!(info.broker_addr_table["b"].broker_addrs.len(), 2);
    let fields = [("clusterName", "c"), ("brokerName", "b")];
    let text = ask(&handler, request::GET_BROKER_MEMBER_GROUP, &fields).body;
    assert!(std::str::from_utf8(&text).unwrap().starts_with(r#"{"brokerMemberGroup":{"brokerAddrs":{"0":"#));
}

/// Sends a registration of the leader with the JSON `body`, and returns the response.
fn register_changes(handler: &RequestHandler, body: &str) -> Command {
    let (header, _) = registration(0, "l:1");
    let header = RegisterBrokerHeader { body_crc32: 0, ..header };
    let body = body.to_owned();
    answer(handler, &Command::request(request::REGISTER_BROKER, header.to_ext()).with_body(body))
}

#[test]
fn incremental_registration_carries_only_changed_topics() {
    let handler = registered_handler();
    let known =
        |handler: &RequestHandler| topics(&ask(handler, request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, &[]));
    let body = r#"{"changedSince":{"counter":3,"stateVersion":1,"timestamp":2},"deletedTopics":["T"],
        "topicConfigSerializeWrapper":{"dataVersion":{"counter":5,"stateVersion":1,"timestamp":4},
        "topicConfigTable":{"V":{"topicName":"V"}}}}"#;
    assert_eq!(register_changes(&handler, body).code, 0);
    assert_eq!(known(&handler), ["U", "V"]);
    let again = register_changes(&handler, body);
    assert!(
        again.code == 1 && again.remark.unwrap().contains("register all its topics"),
        "these changes are registered already"
    );
    let java = r#"{"topicConfigSerializeWrapper":{"dataVersion":{"counter":6,"stateVersion":1,"timestamp":5},
        "topicConfigTable":{"W":{"topicName":"W"}}}}"#;
    assert_eq!(register_changes(&handler, java).code, 0);
    assert_eq!(known(&handler), ["U", "V", "W"]);
    assert_eq!(register_changes(&handler, &java.replacen('{', r#"{"allTopics":true,"#, 1)).code, 0);
    assert_eq!(known(&handler), ["W"]);
}

#[test]
fn incomplete_registrations_are_refused() {
    let handler = handler();
    let (header, body) = registration(0, "l:1");
    let mut broken = [header.clone(), header.clone(), header.clone()];
    broken[0].compressed = true;
    broken[1].body_crc32 ^= 1;
    broken[2].body_crc32 = 0;
    for (header, body) in broken.into_iter().zip([&body[..], &body[..], b"{\"x"]) {
        let request = Command::request(request::REGISTER_BROKER, header.to_ext()).with_body(body.to_vec());
        let answer = answer(&handler, &request);
        assert!(answer.code == 1 && answer.remark.is_some(), "{answer:?}");
    }
    assert_eq!(ask(&handler, request::GET_BROKER_CLUSTER_INFO, &[]).code, 0);
    assert!(handler.table.read().cluster_info().broker_addr_table.is_empty());
}

#[test]
fn topics_are_listed_by_cluster_and_flag_and_deleted() {
    let handler = registered_handler();
    assert_eq!(topics(&ask(&handler, request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, &[])), ["T", "U"]);
    assert_eq!(topics(&ask(&handler, request::GET_TOPICS_BY_CLUSTER, &[("cluster", "c")])), ["T", "U"]);
    assert!(topics(&ask(&handler, request::GET_TOPICS_BY_CLUSTER, &[("cluster", "x")])).is_empty());
    assert_eq!(topics(&ask(&handler, request::GET_HAS_UNIT_SUB_TOPIC_LIST, &[])), ["U"]);
    assert_eq!(topics(&ask(&handler, request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST, &[])), ["U"]);
    assert!(topics(&ask(&handler, request::GET_UNIT_TOPIC_LIST, &[])).is_empty());
    let system = ask(&handler, request::GET_SYSTEM_TOPIC_LIST_FROM_NS, &[]);
    assert_eq!(topics(&system), ["c", "b"]);
    assert_eq!(ask(&handler, request::DELETE_TOPIC_IN_NAMESRV, &[("topic", "T")]).code, 0);
    assert_eq!(topics(&ask(&handler, request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, &[])), ["U"]);
}

#[test]
fn kv_configuration_sets_queue_order_of_routes() {
    let handler = registered_handler();
    let entry = [("namespace", ORDER_TOPIC_CONFIG), ("key", "T"), ("value", "b:2")];
    assert_eq!(ask(&handler, request::GET_KV_CONFIG, &entry).code, response::QUERY_NOT_FOUND);
    assert_eq!(ask(&handler, request::GET_KVLIST_BY_NAMESPACE, &entry).code, response::QUERY_NOT_FOUND);
    assert_eq!(ask(&handler, request::PUT_KV_CONFIG, &entry).code, 0);
    assert_eq!(ask(&handler, request::GET_KV_CONFIG, &entry).ext.get("value").as_deref(), Some("b:2"));
    let listed = ask(&handler, request::GET_KVLIST_BY_NAMESPACE, &entry);
    assert_eq!(fastjson::parse::<KvTable>(&listed.body).unwrap().table["T"], "b:2");
    assert_eq!(fastjson::parse::<KvTable>(&register(&handler, 0, "l:1").body).unwrap().table["T"], "b:2");
    let order = |handler: &RequestHandler| {
        let route = ask(handler, request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "T")]);
        fastjson::parse::<TopicRouteData>(&route.body).unwrap().order_topic_conf
    };
    assert_eq!(order(&handler), None);
    assert_eq!(change_settings(&handler, "orderMessageEnable=true"), 0);
    assert_eq!(order(&handler).as_deref(), Some("b:2"));
    assert_eq!(change_settings(&handler, "returnOrderTopicConfigToBroker=false"), 0);
    assert!(fastjson::parse::<KvTable>(&register(&handler, 0, "l:1").body).unwrap().table.is_empty());
    assert_eq!(ask(&handler, request::DELETE_KV_CONFIG, &entry).code, 0);
    assert_eq!(ask(&handler, request::GET_KV_CONFIG, &entry).code, response::QUERY_NOT_FOUND);
}

#[test]
fn queue_order_and_its_setting_survive_a_restart() {
    let kv = Arc::<InMemoryKvStore>::default();
    let before = handler_with(kv.clone());
    let entry = [("namespace", ORDER_TOPIC_CONFIG), ("key", "T"), ("value", "b:2")];
    assert_eq!(ask(&before, request::PUT_KV_CONFIG, &entry).code, 0);
    assert_eq!(change_settings(&before, "orderMessageEnable=true"), 0);
    let after = handler_with(kv);
    assert_eq!(register(&after, 0, "l:1").code, 0);
    let route = ask(&after, request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "T")]);
    let route: TopicRouteData = fastjson::parse(&route.body).unwrap();
    assert_eq!(route.order_topic_conf.as_deref(), Some("b:2"));
}

/// A KV configuration that is never loaded.
struct UnloadedKv;

impl KvStore for UnloadedKv {
    fn config(&self) -> Option<Arc<KvConfig>> {
        None
    }

    fn change(&self, _: KvChange) -> KvChangeFuture<'_> {
        Box::pin(std::future::ready(Err("this broker is starting".to_owned())))
    }
}

#[test]
fn client_should_reconnect_until_the_kv_configuration_is_read() {
    let handler = handler_with(Arc::new(UnloadedKv));
    assert_eq!(register(&handler, 0, "l:1").code, 0);
    let entry = [("namespace", "N"), ("key", "k"), ("value", "v")];
    for code in [request::PUT_KV_CONFIG, request::GET_KV_CONFIG, request::GET_KVLIST_BY_NAMESPACE] {
        let answer = ask(&handler, code, &entry);
        assert!(answer.code == 1 && answer.remark.unwrap().contains("broker is starting"), "{code}");
    }
    let route = Command::request(request::GET_ROUTEINFO_BY_TOPIC, [("topic", "T")].into_iter().collect());
    assert!(
        answer(&handler, &route).code == 0
            && handler.is_waiting_for_kv(&route)
            && handler.should_reconnect(0, &route)
    );
    let handler = registered_handler();
    assert!(!handler.is_waiting_for_kv(&route) && !handler.should_reconnect(0, &route));
}

#[test]
fn version_query_compares_and_heartbeat_needs_registration() {
    let handler = registered_handler();
    let fields = [("brokerName", "b"), ("brokerAddr", "l:1")];
    let query = |counter| {
        let version = DataVersion { counter, state_version: 1, timestamp: 2 };
        let request = Command::request(request::QUERY_DATA_VERSION, fields.into_iter().collect())
            .with_body(fastjson::to_vec(&version).unwrap());
        answer(&handler, &request).ext.get("changed").map(|text| text.into_owned())
    };
    assert_eq!((query(3).as_deref(), query(4).as_deref()), (Some("false"), Some("true")));
    assert_eq!(ask(&handler, request::QUERY_DATA_VERSION, &fields).code, 1, "no body");
    assert_eq!(ask(&handler, request::BROKER_HEARTBEAT, &fields).code, 0);
    assert_eq!(ask(&handler, request::BROKER_HEARTBEAT, &[("brokerName", "b"), ("brokerAddr", "x")]).code, 1);
}

#[test]
fn write_permission_is_wiped_and_restored() {
    let handler = registered_handler();
    let perm = || {
        let answer = ask(&handler, request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "T")]);
        fastjson::parse::<TopicRouteData>(&answer.body).unwrap().queue_datas[0].perm
    };
    let answer = ask(&handler, request::WIPE_WRITE_PERM_OF_BROKER, &[("brokerName", "b")]);
    assert_eq!((answer.ext.get("wipeTopicCount").as_deref(), perm()), (Some("2"), 4));
    let answer = ask(&handler, request::ADD_WRITE_PERM_OF_BROKER, &[("brokerName", "b")]);
    assert_eq!((answer.ext.get("addTopicCount").as_deref(), perm()), (Some("2"), 6));
}

#[test]
fn registration_ends_by_request_timeout_or_closed_connection() {
    let route =
        |handler: &RequestHandler| ask(handler, request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "T")]).code;
    let handler = registered_handler();
    let fields = [("brokerName", "b"), ("brokerAddr", "l:1"), ("clusterName", "c"), ("brokerId", "0")];
    assert_eq!(ask(&handler, request::UNREGISTER_BROKER, &fields).code, 0);
    assert_eq!(route(&handler), response::TOPIC_NOT_EXIST);
    let handler = registered_handler();
    handler.remove_expired_members(31);
    assert_eq!(route(&handler), response::TOPIC_NOT_EXIST);
    let handler = registered_handler();
    handler.remove_connection(1);
    assert_eq!(route(&handler), response::TOPIC_NOT_EXIST);
}

#[test]
fn unknown_code_and_missing_fields_are_refused() {
    let handler = handler();
    let answer = ask(&handler, 9999, &[]);
    assert_eq!((answer.code, answer.remark.as_deref()), (3, Some(" request type 9999 not supported")));
    let answer = ask(&handler, request::CONTROLLER_GET_METADATA_INFO, &[]);
    assert!(answer.remark.unwrap().contains("there is no controller"));
    assert_ne!(change_settings(&handler, "listenPort=2"), 0);
    assert_eq!(change_settings(&handler, "enableAllTopicList=false"), 0);
    assert_eq!(ask(&handler, request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, &[]).code, response::SYSTEM_ERROR);
    let settings = ask(&handler, request::GET_NAMESRV_CONFIG, &[]).body;
    let settings = String::from_utf8_lossy(&settings).into_owned();
    assert!(
        settings.contains("listenPort=1\n") && settings.contains("enableAllTopicList=false\n"),
        "{settings}"
    );
    for code in [100, 101, 102, 103, 104, 105, 205, 216, 219, 224, 322, 327, 901, 904] {
        assert_eq!(ask(&handler, code, &[]).code, 1, "request {code} without fields");
    }
}
