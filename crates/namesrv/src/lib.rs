//! The name server, which tells clients which brokers serve each topic.
//!
//! | module | content |
//! |---|---|
//! | `table` | registered brokers and their topics |
//! | `kv` | storage of the KV configuration |
//! | `settings` | settings that can be changed at run time |
//! | `handler` | request codes and their responses |
//! | `permissions` | the permission of each request code |
//! | `translation` | addresses of a broker that depend on the client |
//! | `user_copy` | a copy of a group's users, for a name server that runs alone |
//! | `server` | connections |
//! | `address_shares` | each address's part of the connections and of their memory |
//!
//! Brokers register again periodically, so only data from operators is persisted: the KV configuration and changed settings. The
//! same code runs embedded in a broker's process or standalone.

#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests reach for the system")
)]

mod address_shares;
#[doc(hidden)]
pub mod fuzzing;
mod handler;
mod kv;
mod numeric_routes;
mod permissions;
mod server;
mod settings;
mod table;
mod translation;
mod user_copy;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use raftmq_world::{Acceptor, ConnectionLimit, LimitPolicy, World};
use tokio::task::JoinHandle;

pub use kv::{KvChangeFuture, KvFile, KvStore};
pub use permissions::{ClusterUsers, NamesrvAccess};
pub use translation::AddressTranslation;

use handler::RequestHandler;
use settings::NamesrvSettings;
use table::{BrokerTable, TableLimits};

/// Limits the number of broker names, and of members and topics per broker name. The topic limit exceeds the number of topics
/// that fit in one registration, which is a single frame of at most 16 MiB.
const TABLE_LIMITS: TableLimits = TableLimits { groups: 1024, members: 64, topics: 131_072 };

/// Configuration of a name server.
#[derive(Clone, Debug)]
pub struct NamesrvConfig {
    /// Address to listen on.
    pub listen: SocketAddr,
    /// A broker that has not registered for this long is removed, even if its connection is open. Brokers
    /// register every 30 s.
    pub broker_timeout: Duration,
    /// The largest number of client connections. Some more are accepted, for the brokers.
    pub clients_max: usize,
    /// The largest number of connections from one IP address. 0 means no limit.
    pub connections_per_address_max: usize,
    /// `None` if requests are not checked.
    pub access: Option<NamesrvAccess>,
    pub translation: Option<Arc<dyn AddressTranslation>>,
    /// Queries for routes wait until this long after the start. A route that lacks a running broker would move sharding keys.
    pub route_delay: Duration,
}

impl NamesrvConfig {
    /// Creates a configuration with the default timeout and limits, and without access control.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            broker_timeout: Duration::from_secs(90),
            clients_max: server::CLIENTS_MAX,
            connections_per_address_max: 0,
            access: None,
            translation: None,
            route_delay: Duration::ZERO,
        }
    }
}

/// A running name server, which stops when this value is dropped.
#[derive(Debug)]
pub struct Namesrv {
    addr: SocketAddr,
    task: JoinHandle<()>,
}

/// Starts a name server that stores its KV configuration in `kv`.
///
/// # Errors
/// The address cannot be listened on.
pub fn start(config: &NamesrvConfig, kv: Arc<dyn KvStore>, world: &World) -> anyhow::Result<Namesrv> {
    let listener = world
        .network
        .listen(config.listen)
        .with_context(|| format!("cannot listen on {} as a name server", config.listen))?;
    let addr = listener.local_addr().context("cannot get the name server's address")?;
    let connection_limit = ConnectionLimit::new(
        "a name server's",
        config.clients_max + server::BROKER_CONNECTIONS_MAX,
        LimitPolicy::Refuse,
    )
    .with_address_limit(config.connections_per_address_max);
    let acceptor = Acceptor::new(listener, connection_limit);
    let timeout_ms = u64::try_from(config.broker_timeout.as_millis()).unwrap_or(u64::MAX);
    let handler = RequestHandler::new(
        BrokerTable::new(TABLE_LIMITS),
        NamesrvSettings::new(timeout_ms, addr.port()),
        kv,
    );
    let task = tokio::spawn(server::run(
        acceptor,
        config.clients_max,
        handler,
        config.access.clone(),
        config.translation.clone(),
        config.route_delay,
        world.clone(),
    ));
    tracing::info!(%addr, "name server started");
    Ok(Namesrv { addr, task })
}

impl Namesrv {
    /// Returns the address on which the name server listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Closes all connections and stops listening.
    pub async fn shutdown(&mut self) {
        self.task.abort();
        // The task never ends by itself, so the result only says that it was aborted.
        let _ = (&mut self.task).await;
    }
}

impl Drop for Namesrv {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftmq_remoting::body::{RegisterBrokerBody, TopicConfig};
    use raftmq_remoting::codes::{request, response};
    use raftmq_remoting::header::{RegisterBrokerHeader, RouteHeader};
    use raftmq_remoting::{Command, Connection, Ext, fastjson};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const CALL_TIMEOUT: Duration = Duration::from_secs(5);

    fn start_at(listen: SocketAddr) -> anyhow::Result<Namesrv> {
        start(&NamesrvConfig::new(listen), Arc::<fuzzing::InMemoryKvStore>::default(), &World::system())
    }

    /// Starts a name server on a free port, and connects to it.
    async fn namesrv() -> (Namesrv, Connection) {
        let namesrv = start_at("127.0.0.1:0".parse().unwrap()).unwrap();
        let connection = connect(&namesrv).await;
        (namesrv, connection)
    }

    async fn connect(namesrv: &Namesrv) -> Connection {
        Connection::connect(&*World::system().network, &namesrv.local_addr().to_string(), CALL_TIMEOUT, 8)
            .await
            .unwrap()
    }

    /// Returns the registration request of a leader that has this number of topics.
    fn registration(topics: usize) -> Command {
        let header = RegisterBrokerHeader {
            broker_name: "b".into(),
            broker_addr: "127.0.0.1:1".into(),
            cluster_name: "c".into(),
            ha_server_addr: None,
            broker_id: 0,
            compressed: false,
            body_crc32: 0,
            heartbeat_timeout_ms: None,
            enable_acting_master: None,
            node_id: None,
        };
        let mut body = RegisterBrokerBody::default();
        let table = &mut body.topic_config_serialize_wrapper.topic_config_table;
        table.extend((0..topics).map(|n| (format!("T{n}"), TopicConfig::default())));
        let body = fastjson::to_vec(&body).unwrap();
        Command::request(request::REGISTER_BROKER, header.to_ext()).with_body(body)
    }

    /// Requests a topic's route, and returns the response code.
    async fn route(connection: &Connection, topic: &str) -> i32 {
        let header = RouteHeader { topic: topic.into(), accept_standard_json_only: true };
        let request = Command::request(request::GET_ROUTEINFO_BY_TOPIC, header.to_ext());
        connection.call(request, CALL_TIMEOUT).await.unwrap().code
    }

    #[tokio::test]
    async fn registration_ends_with_its_connection() {
        let (mut namesrv, client) = namesrv().await;
        assert_eq!(route(&client, "T0").await, response::TOPIC_NOT_EXIST);
        let broker = connect(&namesrv).await;
        // With this many topics the registration is about 6 MB, so the server needs many reads to receive it.
        let answer = broker.call(registration(32_768), CALL_TIMEOUT).await.unwrap();
        assert_eq!(answer.code, 0, "{:?}", answer.remark);
        assert_eq!(route(&client, "T0").await, 0);
        drop(broker);
        let gone = async {
            while route(&client, "T0").await == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(CALL_TIMEOUT, gone).await.unwrap();
        namesrv.shutdown().await;
        assert!(client.call(registration(1), CALL_TIMEOUT).await.is_err());
        assert!(tokio::net::TcpStream::connect(namesrv.local_addr()).await.is_err());
    }

    #[tokio::test]
    async fn value_in_file_survives_a_restart() {
        let (dir, world) = (tempfile::tempdir().unwrap(), World::system());
        let fields: Ext = [("namespace", "N"), ("key", "k"), ("value", "v")].into_iter().collect();
        for code in [request::PUT_KV_CONFIG, request::GET_KV_CONFIG] {
            let kv = KvFile::open(dir.path().join("kvConfig.json"), &world).unwrap();
            let config = NamesrvConfig::new("127.0.0.1:0".parse().unwrap());
            let mut namesrv = start(&config, Arc::new(kv), &world).unwrap();
            let request = Command::request(code, fields.clone());
            let answer = connect(&namesrv).await.call(request, CALL_TIMEOUT).await.unwrap();
            assert_eq!(answer.code, 0, "{:?}", answer.remark);
            namesrv.shutdown().await;
        }
    }

    #[tokio::test]
    async fn client_is_disconnected_when_no_member_reaches_a_leader() {
        let (namesrv, broker) = namesrv().await;
        assert_eq!(broker.call(registration(1), CALL_TIMEOUT).await.unwrap().code, 0);
        let client = connect(&namesrv).await;
        assert_eq!(route(&client, "T0").await, 0);
        let fields =
            [("brokerName", "b"), ("brokerAddr", "127.0.0.1:1"), ("brokerId", "1"), ("isCutOff", "true")];
        let heartbeat = Command::request(request::BROKER_HEARTBEAT, fields.into_iter().collect());
        assert_eq!(broker.call(heartbeat, CALL_TIMEOUT).await.unwrap().code, 0);
        assert!(!client.is_closed());
        assert_eq!(route(&client, "T0").await, 0, "it is answered first");
        tokio::time::timeout(CALL_TIMEOUT, client.closed()).await.unwrap();
        assert!(!broker.is_closed());
    }

    #[tokio::test]
    async fn oneway_request_is_handled_without_response() {
        let (_namesrv, connection) = namesrv().await;
        connection.call_oneway(registration(1), CALL_TIMEOUT).await.unwrap();
        assert_eq!(route(&connection, "T0").await, 0);
    }

    #[tokio::test]
    async fn invalid_frame_closes_its_connection() {
        let (namesrv, connection) = namesrv().await;
        let header_beyond_frame = [0, 0, 0, 8, 0, 0, 0, 9, 0, 0, 0, 0];
        for bytes in
            [&[0xFF; 16][..], b"GET / HTTP/1.1\r\n\r\n", &header_beyond_frame, b"\0\0\0\x08\0\0\0\x04junk"]
        {
            let mut stream = tokio::net::TcpStream::connect(namesrv.local_addr()).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            let mut answer = Vec::new();
            let read = tokio::time::timeout(CALL_TIMEOUT, stream.read_to_end(&mut answer)).await.unwrap();
            assert!(read.is_err() || answer.is_empty());
        }
        assert_eq!(route(&connection, "T0").await, response::TOPIC_NOT_EXIST);
    }

    #[tokio::test]
    async fn grpc_client_gets_an_error_with_the_alternative() {
        let (namesrv, _connection) = namesrv().await;
        let mut stream = tokio::net::TcpStream::connect(namesrv.local_addr()).await.unwrap();
        // A gRPC call on HTTP/2 stream 1. The server ignores the content of its HEADERS frame.
        let call = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x01\x04\0\0\0\x01";
        stream.write_all(call).await.unwrap();
        let mut answer = Vec::new();
        let refused = async {
            while !String::from_utf8_lossy(&answer).contains("does not support gRPC") {
                assert!(stream.read_buf(&mut answer).await.unwrap() > 0, "{answer:?}");
            }
        };
        tokio::time::timeout(CALL_TIMEOUT, refused).await.unwrap();
    }

    #[tokio::test]
    async fn error_names_the_address_in_use() {
        let (namesrv, _connection) = namesrv().await;
        let error = start_at(namesrv.local_addr()).unwrap_err();
        assert!(error.to_string().contains(&namesrv.local_addr().to_string()));
    }
}
