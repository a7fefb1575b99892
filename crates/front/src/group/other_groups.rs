//! Asks the name servers for the queues and addresses that other broker groups have for a topic.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use raftmq_remoting::body::{QueueData, TopicRouteData, perm};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::RouteHeader;
use raftmq_remoting::{Command, Connection, fastjson};
use raftmq_world::Network;
use raftmq_world::hash::HashMap;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::group::config::BrokerConfig;
use crate::limits::ROUTE_QUERY_TIMEOUT;

/// A name server's answer is cached for this long.
const ANSWER_EXPIRY: Duration = Duration::from_secs(10);
/// A topic that no name server knows is looked up again sooner, as it may just have been created.
const FAILURE_EXPIRY: Duration = Duration::from_secs(2);
/// Limits the number of topics with a cached answer.
const TOPICS_MAX: usize = 1024;

/// The route, or `None` if no name server has answered, and the time until which that is used.
type Answer = (Option<Arc<TopicRouteData>>, Instant);

/// Caches, for each topic, its route and when that entry expires. The lock is held during a name
/// server query, so that concurrent callers find its result instead of repeating the query.
#[derive(Debug, Default)]
pub(crate) struct OtherGroups(Mutex<HashMap<String, Answer>>);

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
        let mut answers = self.0.lock().await;
        if let Some((route, until)) = answers.get(topic)
            && *until > Instant::now()
        {
            return route.clone();
        }
        let route = query_name_servers(name_servers, network, topic).await;
        if answers.len() >= TOPICS_MAX {
            answers.clear();
        }
        answers.insert(
            topic.to_owned(),
            (route.clone(), Instant::now() + if route.is_some() { ANSWER_EXPIRY } else { FAILURE_EXPIRY }),
        );
        route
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
