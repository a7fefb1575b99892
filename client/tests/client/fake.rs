//! A simulated name server, and responses of simulated brokers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use bytes::BytesMut;
use parking_lot::Mutex;
use raftmq_client::{Client, ClientConfig};
use raftmq_remoting::body::{BrokerData, ClusterInfo, QueueData, TopicRouteData};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::encode::write_send_response;
use raftmq_remoting::header::{SendHeader, SendResponse};
use raftmq_remoting::{Command, Serialization, fastjson};
pub(crate) use raftmq_testkit::{FakeServer, Reply};

/// A name server whose routes a test can change. It stores a leader address for each topic. All queues belong to `broker-a`.
#[derive(Clone)]
pub(crate) struct Routes {
    leaders: Arc<Mutex<HashMap<String, SocketAddr>>>,
    queues: Arc<AtomicUsize>,
    /// Address of the member with broker id 2.
    follower: Arc<Mutex<Option<SocketAddr>>>,
}

impl Default for Routes {
    fn default() -> Self {
        Self { leaders: Arc::default(), follower: Arc::default(), queues: Arc::new(AtomicUsize::new(2)) }
    }
}

impl Routes {
    pub(crate) fn set_leader(&self, topic: &str, leader: SocketAddr) {
        self.leaders.lock().insert(topic.to_owned(), leader);
    }

    /// Sets the number of queues of every topic. The default is two.
    pub(crate) fn set_queues(&self, queues: usize) {
        self.queues.store(queues, Ordering::Relaxed);
    }

    pub(crate) fn set_follower(&self, follower: SocketAddr) {
        *self.follower.lock() = Some(follower);
    }

    /// Starts a name server that answers with these routes, including later changes to them.
    pub(crate) async fn serve(&self) -> FakeServer {
        let routes = self.clone();
        FakeServer::start(move |request| routes.answer(&request)).await
    }

    /// Returns the cluster info, which lists no broker until `set_leader` has been called, and `broker-a` from then on.
    fn cluster_info(&self) -> ClusterInfo {
        let leaders = self.leaders.lock();
        let broker = |leader: &SocketAddr| {
            let broker_addrs = [(0, leader.to_string())].into();
            ("broker-a".to_owned(), BrokerData { broker_addrs, ..BrokerData::default() })
        };
        let broker_addr_table = leaders.values().take(1).map(broker).collect();
        ClusterInfo { broker_addr_table, ..ClusterInfo::default() }
    }

    /// Answers a route query or a cluster info request as a name server would.
    pub(crate) fn answer(&self, request: &Command) -> Reply {
        if request.code == request::GET_BROKER_CLUSTER_INFO {
            let body = fastjson::to_vec(&self.cluster_info()).unwrap();
            return Reply::Answer(Command::response_to(request, response::SUCCESS).with_body(body));
        }
        assert_eq!(request.code, request::GET_ROUTEINFO_BY_TOPIC);
        let topic = request.ext.get("topic").unwrap();
        let Some(leader) = self.leaders.lock().get(&*topic).copied() else {
            let unknown = Command::response_to(request, response::TOPIC_NOT_EXIST);
            return Reply::Answer(unknown.with_remark(format!("no route to {topic}")));
        };
        let queues = self.queues.load(Ordering::Relaxed) as i32;
        let route = TopicRouteData {
            broker_datas: vec![BrokerData {
                broker_addrs: [(0, Some(leader)), (2, *self.follower.lock())]
                    .into_iter()
                    .filter_map(|(id, addr)| Some((id, addr?.to_string())))
                    .collect(),
                broker_name: "broker-a".into(),
                ..BrokerData::default()
            }],
            queue_datas: vec![QueueData {
                broker_name: "broker-a".into(),
                perm: 6,
                read_queue_nums: queues,
                write_queue_nums: queues,
                topic_sys_flag: 0,
            }],
            ..TopicRouteData::default()
        };
        let body = fastjson::to_vec(&route).unwrap();
        Reply::Answer(Command::response_to(request, response::SUCCESS).with_body(body))
    }
}

/// Builds a successful response to a send request. It always reports queue offset 7.
pub(crate) fn store_response(request: &Command) -> Reply {
    let header = SendHeader::decode(request).unwrap();
    let fields = SendResponse {
        msg_id: "OFFSET-ID".into(),
        queue_id: header.queue_id,
        queue_offset: 7,
        transaction_id: None,
        region: None,
        trace_on: true,
        recall_handle: None,
    };
    let mut out = BytesMut::new();
    let json = Serialization::Json;
    write_send_response(&mut out, json, request.opaque, response::SUCCESS, None, &fields).unwrap();
    Reply::Raw(out.to_vec())
}

pub(crate) fn refusal_response(request: &Command, code: i32) -> Reply {
    Reply::Answer(Command::response_to(request, code).with_remark("refused by the test"))
}

/// Creates a client with short timeouts.
pub(crate) fn client(name_servers: &[&FakeServer]) -> Client {
    let list: Vec<_> = name_servers.iter().map(|server| server.addr.to_string()).collect();
    client_with_name_servers(&list.join(";"))
}

/// Creates a client with short timeouts from name server addresses separated by semicolons.
pub(crate) fn client_with_name_servers(name_servers: &str) -> Client {
    Client::new(ClientConfig {
        try_timeout: std::time::Duration::from_millis(150),
        request_timeout: std::time::Duration::from_millis(1500),
        ..ClientConfig::new(name_servers)
    })
}

/// Polls a future once and drops it, like a caller that is cancelled. Panics if the future completes on that poll.
pub(crate) async fn abandon<T>(future: impl Future<Output = T>) {
    let mut future = std::pin::pin!(future);
    let is_pending = std::future::poll_fn(|context| Poll::Ready(future.as_mut().poll(context).is_pending()));
    assert!(is_pending.await, "it has ended already");
}
