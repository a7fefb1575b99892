//! Asks the name servers for the queues that other broker groups have of a topic.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use raftmq_remoting::body::{QueueData, TopicRouteData, perm};
use raftmq_remoting::codes::request;
use raftmq_remoting::header::RouteHeader;
use raftmq_remoting::{Command, Connection, fastjson};
use raftmq_world::Network;
use raftmq_world::hash::HashMap;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::group::config::BrokerConfig;
use crate::limits::ROUTE_QUERY_TIMEOUT;
use crate::name_servers::peer::require_success;

/// A name server's answer is cached for this long.
const ANSWER_EXPIRY: Duration = Duration::from_secs(10);
/// A topic that no name server knows is looked up again sooner, as it may just have been created.
const FAILURE_EXPIRY: Duration = Duration::from_secs(2);
/// Limits the number of topics with a cached answer.
const TOPICS_MAX: usize = 1024;

/// The queues of the other groups, or `None` if no name server has answered, and the time until which that is used.
type Answer = (Option<Arc<[QueueData]>>, Instant);

/// Caches, for each topic, the queues of the other groups and when that entry expires. The lock is held during a name
/// server query, so that concurrent callers find its result instead of repeating the query.
#[derive(Debug, Default)]
pub(crate) struct OtherGroups(Mutex<HashMap<String, Answer>>);

impl OtherGroups {
    /// Returns true if a broker group other than this one accepts messages for `topic`, or if no name server answers.
    pub(crate) async fn accept_topic(
        &self,
        config: &BrokerConfig,
        network: &dyn Network,
        topic: &str,
    ) -> bool {
        let accepts = |queues: &QueueData| queues.perm & perm::WRITE != 0 && queues.write_queue_nums > 0;
        self.queues(config, network, topic).await.is_none_or(|others| others.iter().any(accepts))
    }

    /// Returns the other groups' queues of a topic; `None` if no name server knows the topic.
    pub(crate) async fn queues(
        &self,
        config: &BrokerConfig,
        network: &dyn Network,
        topic: &str,
    ) -> Option<Arc<[QueueData]>> {
        let mut answers = self.0.lock().await;
        if let Some((others, until)) = answers.get(topic)
            && *until > Instant::now()
        {
            return others.clone();
        }
        let others = query_name_servers(config, network, topic).await;
        if answers.len() >= TOPICS_MAX {
            answers.clear();
        }
        answers.insert(
            topic.to_owned(),
            (others.clone(), Instant::now() + if others.is_some() { ANSWER_EXPIRY } else { FAILURE_EXPIRY }),
        );
        others
    }
}

/// Asks all name servers in parallel for the other groups' queues of `topic`, and returns the first successful answer.
async fn query_name_servers(
    config: &BrokerConfig,
    network: &dyn Network,
    topic: &str,
) -> Option<Arc<[QueueData]>> {
    if config.namesrv.is_empty() {
        return Some(Arc::default());
    }
    let queries = config
        .namesrv
        .iter()
        .map(|server| Box::pin(query_route(&config.broker_name, network, server, topic)));
    select_ok(queries).await.ok().map(|(others, _)| others)
}

/// Asks the name server at `server` for the queues of `topic` on the broker groups other than `own_name`.
async fn query_route(
    own_name: &str,
    network: &dyn Network,
    server: &str,
    topic: &str,
) -> Result<Arc<[QueueData]>, ()> {
    // This query uses its own connection. A name server may close a connection after answering a route query, and would then drop
    // all broker registrations made over that connection.
    let connection = Connection::connect(network, server, ROUTE_QUERY_TIMEOUT, 1).await.map_err(drop)?;
    let header = RouteHeader { topic: topic.to_owned(), accept_standard_json_only: true };
    let request = Command::request(request::GET_ROUTEINFO_BY_TOPIC, header.to_ext());
    let answer = connection.call(request, ROUTE_QUERY_TIMEOUT).await.map_err(drop)?;
    let answer = require_success(answer).map_err(drop)?;
    let route: TopicRouteData = fastjson::parse(&answer.body).map_err(drop)?;
    Ok(route.queue_datas.into_iter().filter(|queues| queues.broker_name != own_name).collect())
}
