//! Asks the name servers for the queues and addresses that other broker groups have for a topic.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use parking_lot::Mutex;
use raftmq_remoting::body::{QueueData, TopicRouteData, perm};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::RouteHeader;
use raftmq_remoting::{Command, Connection, fastjson};
use raftmq_world::Network;
use raftmq_world::hash::HashMap;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;

use crate::group::config::BrokerConfig;
use crate::limits::ROUTE_QUERY_TIMEOUT;

/// A name server's answer is cached for this long.
const ANSWER_EXPIRY: Duration = Duration::from_secs(10);
/// A topic that no name server knows is looked up again sooner, as it may just have been created.
const FAILURE_EXPIRY: Duration = Duration::from_secs(2);
/// Limits the number of topics with a cached answer.
const TOPICS_MAX: usize = 1024;
/// Each running query has a connection to every name server.
const QUERIES_MAX: usize = 32;

/// The route, or `None` if no name server has answered, and the time until which that is used.
type Answer = (Option<Arc<TopicRouteData>>, Instant);

/// Caches the route of each topic. Concurrent callers share one query, and the query for one topic holds up no other.
#[derive(Debug)]
pub(crate) struct OtherGroups {
    answers: Mutex<HashMap<String, Arc<OnceCell<Answer>>>>,
    queries: Semaphore,
}

impl Default for OtherGroups {
    fn default() -> Self {
        Self { answers: Mutex::default(), queries: Semaphore::new(QUERIES_MAX) }
    }
}

impl OtherGroups {
    /// Returns true if a broker group other than this one accepts messages for `topic`, or if no name server answers.
    pub(crate) async fn accept_topic(
        &self,
        config: &BrokerConfig,
        name_servers: &[String],
        network: &dyn Network,
        topic: &str,
    ) -> bool {
        let accepts = |queues: &QueueData| queues.perm & perm::WRITE != 0 && queues.write_queue_nums > 0;
        self.queues(config, name_servers, network, topic)
            .await
            .is_none_or(|others| others.iter().any(accepts))
    }

    /// Returns the other groups' queues of a topic; `None` if no name server knows the topic.
    pub(crate) async fn queues(
        &self,
        config: &BrokerConfig,
        name_servers: &[String],
        network: &dyn Network,
        topic: &str,
    ) -> Option<Vec<QueueData>> {
        let route = self.route(name_servers, network, topic).await?;
        Some(
            route
                .queue_datas
                .iter()
                .filter(|queues| queues.broker_name != config.broker_name)
                .cloned()
                .collect(),
        )
    }

    /// Returns the route of a topic, with this group too; `None` if no name server knows the topic.
    pub(crate) async fn route(
        &self,
        name_servers: &[String],
        network: &dyn Network,
        topic: &str,
    ) -> Option<Arc<TopicRouteData>> {
        let query = async || {
            let _turn = self.queries.acquire().await;
            let route = query_name_servers(name_servers, network, topic).await;
            let expiry = if route.is_some() { ANSWER_EXPIRY } else { FAILURE_EXPIRY };
            (route, Instant::now() + expiry)
        };
        self.entry(topic).get_or_init(query).await.0.clone()
    }

    fn entry(&self, topic: &str) -> Arc<OnceCell<Answer>> {
        let mut answers = self.answers.lock();
        if let Some(entry) = answers.get(topic)
            && entry.get().is_none_or(|(_, until)| *until > Instant::now())
        {
            return entry.clone();
        }
        if answers.len() >= TOPICS_MAX {
            answers.clear();
        }
        answers.entry(topic.to_owned()).insert_entry(Arc::default()).get().clone()
    }
}

/// Asks all name servers in parallel for the route of `topic`, and returns the first successful answer.
async fn query_name_servers(
    name_servers: &[String],
    network: &dyn Network,
    topic: &str,
) -> Option<Arc<TopicRouteData>> {
    if name_servers.is_empty() {
        return Some(Arc::default());
    }
    let query = |server| async move {
        let route = query_route(network, server, topic, ROUTE_QUERY_TIMEOUT).await;
        route.filter(|route| !route.queue_datas.is_empty()).ok_or(())
    };
    let queries = name_servers.iter().map(|server| Box::pin(query(server.as_str())));
    select_ok(queries).await.ok().map(|(route, _)| Arc::new(route))
}

/// Returns a name server's route of a topic, which is empty for an unknown one; `None` if it does not tell.
pub async fn query_route(
    network: &dyn Network,
    server: &str,
    topic: &str,
    patience: Duration,
) -> Option<TopicRouteData> {
    // This query uses its own connection. A name server may close a connection after answering a route query, and would then drop
    // all broker registrations made over that connection.
    let connection = Connection::connect(network, server, patience, 1).await.ok()?;
    let header = RouteHeader { topic: topic.to_owned(), accept_standard_json_only: true };
    let request = Command::request(request::GET_ROUTEINFO_BY_TOPIC, header.to_ext());
    let answer = connection.call(request, patience).await.ok()?;
    match answer.code {
        response::SUCCESS => fastjson::parse(&answer.body).ok(),
        response::TOPIC_NOT_EXIST => Some(TopicRouteData::default()),
        _ => None,
    }
}
