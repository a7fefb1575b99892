//! Takes each call of a connection to the broker group that it is for, so that one address is enough for a client. The member that
//! has accepted the connection is its *entry*.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use raftmq_broker::state::SentQueues;
use raftmq_grpc::pb::{self, Code, Permission};
use raftmq_grpc::{ProtoMessage, ReceiptHandle, Request};
use raftmq_message::topic::validate_topic;
use raftmq_remoting::header::RecallHandle;
use tokio::time::{Instant, sleep, timeout};

use super::authorization::Caller;
use super::call::{Answer, Call, CallResult};
use super::execution::{Received, execute};
use super::failure::Failure;
use super::legs::{Legs, Patience};
use super::lite_relay;
use super::queue_choice::{id_of, order_key};
use crate::network::pieces::Piece;

/// A call that the entry can answer waits this long for other broker groups.
const OPTIONAL_CALL_TIME: Duration = Duration::from_secs(1);
/// Sends without an order avoid a broker group for this long after it has failed one.
const AVOIDANCE_TIME: Duration = Duration::from_secs(10);
/// A send pauses this long while two leaders refer it to each other.
const DISAGREEMENT_PAUSE: Duration = Duration::from_millis(100);
/// Clients make all attempts of a send within this time.
const REPEAT_TIME: Duration = Duration::from_secs(10);
/// A connection remembers the routes of this many topics. The sends of further ones stay at the entry if they can.
const ROUTES_MAX: usize = 1024;

pub(super) struct Gateway {
    pub(super) legs: Arc<Legs>,
    /// The writable queues whose sends the last route of each topic leads to this connection, unless these are only the entry's.
    /// A send does not name its broker group, so the gateway has to divide the sends among them.
    routes: Mutex<BTreeMap<String, Arc<SentQueues>>>,
    failed_at: Mutex<BTreeMap<String, Instant>>,
    /// Until then, a send may repeat one that was made on an earlier connection.
    repeats_until: Instant,
}

impl Gateway {
    pub(super) fn new(legs: Legs) -> Self {
        Self {
            legs: legs.into(),
            routes: Mutex::default(),
            failed_at: Mutex::default(),
            repeats_until: Instant::now() + REPEAT_TIME,
        }
    }

    /// Returns true for the frequent calls that need no further thought. The entry's leader may still redirect a send.
    pub(super) fn is_for_entry(&self, call: &Call, request: &Request) -> bool {
        let Call { context, .. } = call;
        match request {
            Request::SendMessage(_) => {
                let topic = request.topic();
                !self.routes.lock().contains_key(topic)
                    && context.state.topics.has(topic)
                    && !context.state.spreads.has(topic)
                    && (call.began > self.repeats_until || !context.has_neighbours())
            }
            Request::SyncLiteSubscription(_) => lite_relay::is_from_broker(call),
            _ => broker_of_queue(request) == Some(&context.config.broker_name),
        }
    }

    pub(super) async fn dispatch(&self, call: &mut Call, caller: &Caller, received: &Received) -> CallResult {
        let context = call.context.clone();
        let mut trip = Trip { gateway: self, call, caller, received };
        let broker = match &received.request {
            Request::SendMessage(send) => {
                return match trip.find_attempt_of_earlier_connection(&send.messages).await {
                    Some(answer) => Ok(answer),
                    None => trip.send(&send.messages, None).await,
                };
            }
            Request::EndTransaction(end) => return trip.end_transaction(&end.transaction_id).await,
            Request::Heartbeat(_) | Request::NotifyClientTermination(_) => return trip.tell_all().await,
            Request::QueryAssignment(_) => return trip.query().await,
            Request::QueryRoute(query) => {
                return trip.query().await.inspect(|answer| trip.note_route(query, answer));
            }
            Request::RecallMessage(recall) => {
                RecallHandle::decode(&recall.recall_handle).map(|handle| handle.broker_name)
            }
            request => match broker_of_queue(request).filter(|name| !name.is_empty()) {
                Some(name) => Some(name.to_owned()),
                None => trip.other_holders().await.into_iter().next(),
            },
        };
        let broker = broker
            .as_ref()
            .filter(|broker| self.legs.can_use(&context, broker))
            .unwrap_or(&context.config.broker_name);
        if matches!(received.request, Request::ReceiveMessage(_) | Request::SyncLiteSubscription(_)) {
            self.legs.join(trip.call, broker);
        }
        trip.execute_at(broker, Patience::UntilDeadline).await
    }

    /// Goes on with a send that the entry has redirected.
    pub(super) async fn follow_redirection(
        &self,
        call: &mut Call,
        caller: &Caller,
        received: &Received,
        failure: &Failure,
    ) -> CallResult {
        let Request::SendMessage(send) = &received.request else { return Err(failure.clone()) };
        call.metadata.add_visit(&call.context.config.broker_name);
        Trip { gateway: self, call, caller, received }.send(&send.messages, failure.redirection()).await
    }
}

/// The way of one call.
struct Trip<'a> {
    gateway: &'a Gateway,
    call: &'a mut Call,
    caller: &'a Caller,
    received: &'a Received,
}

impl Trip<'_> {
    fn entry(&self) -> &str {
        &self.call.context.config.broker_name
    }

    async fn execute_at(&self, broker: &str, patience: Patience) -> CallResult {
        let legs = &self.gateway.legs;
        if broker == self.entry() {
            Box::pin(execute(&mut self.call.clone(), self.caller, &legs.client, self.received)).await
        } else {
            Box::pin(legs.execute(broker, self.call, self.received, patience)).await
        }
    }

    async fn holders(&self) -> Vec<String> {
        self.gateway.legs.holders(&self.call.context, self.received.request.topic()).await
    }

    /// Like [`Self::holders`], but returns none if the entry has the topic.
    async fn other_holders(&self) -> Vec<String> {
        if self.call.context.state.topics.has(self.received.request.topic()) {
            Vec::new()
        } else {
            self.holders().await
        }
    }

    /// Only a broker group with the topic knows its type, but the entry's answer is better than none.
    async fn query(&self) -> CallResult {
        if let Some(broker) = self.other_holders().await.first()
            && let Ok(result) = timeout(OPTIONAL_CALL_TIME, self.execute_at(broker, Patience::None)).await
            && !result.as_ref().is_err_and(may_work_elsewhere)
        {
            return result;
        }
        self.execute_at(self.entry(), Patience::None).await
    }

    fn note_route(&self, query: &pb::QueryRouteRequest, answer: &[Piece]) {
        let route = answer.first().and_then(|only| pb::QueryRouteResponse::decode(only.head.clone()).ok());
        let mut writable = Vec::new();
        for queue in route.into_iter().flat_map(|route| route.message_queues) {
            let is_writable = matches!(queue.permission(), Permission::Write | Permission::ReadWrite);
            if let Some(broker) = queue.broker.filter(|broker| broker.endpoints == query.endpoints) {
                self.gateway.legs.join(self.call, &broker.name);
                writable.push((broker.name, u32::from(is_writable)));
            }
        }
        let queues = SentQueues::from_iter(writable);
        let topic = self.received.request.topic();
        let mut routes = self.gateway.routes.lock();
        routes.remove(topic);
        if routes.len() < ROUTES_MAX && queues.brokers().any(|broker| broker != self.entry()) {
            routes.insert(topic.to_owned(), queues.into());
        }
    }

    async fn tell_all(&self) -> CallResult {
        let answer = self.execute_at(self.entry(), Patience::None).await;
        let joined = self.gateway.legs.joined.borrow().clone();
        join_all(
            joined.iter().map(|broker| timeout(OPTIONAL_CALL_TIME, self.execute_at(broker, Patience::None))),
        )
        .await;
        answer
    }

    /// The id of a transaction names no broker group, so each one with the topic is asked, the most likely one first.
    async fn end_transaction(&self, id: &str) -> CallResult {
        let is_unknown =
            |failure: &Failure| matches!(failure.code, Code::InvalidTransactionId | Code::TopicNotFound);
        let mut others = self.candidates(id).await;
        let first = others.pop_front().unwrap_or_default();
        let mut failure = match self.execute_at(&first, Patience::None).await {
            Err(failure) if is_unknown(&failure) || may_work_elsewhere(&failure) => failure,
            result => return result,
        };
        let spread = self.call.context.state.spread_of(self.received.request.topic());
        let mut others: BTreeSet<_> = self.holders().await.into_iter().chain(others).collect();
        others.extend(spread.iter().flat_map(|spread| spread.queues.brokers()).map(str::to_owned));
        others.remove(&first);
        let mut results: FuturesUnordered<_> =
            others.iter().map(|broker| self.execute_at(broker, Patience::UntilDeadline)).collect();
        while let Some(result) = results.next().await {
            match result {
                Ok(answer) => return Ok(answer),
                Err(other) if !is_unknown(&other) || failure.code == Code::TopicNotFound => failure = other,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    fn route(&self) -> Option<Arc<SentQueues>> {
        self.gateway.routes.lock().get(self.received.request.topic()).cloned()
    }

    /// Returns the broker groups to which a message without an order is offered, at least one. Its repeats get the same list.
    async fn candidates(&self, id: &str) -> VecDeque<String> {
        let mut names = match self.route() {
            Some(route) => {
                let chosen =
                    route.by_hash(id).and_then(|own| route.brokers().position(|broker| broker == own));
                let mut names = Vec::from_iter(route.brokers().map(str::to_owned));
                names.rotate_left(chosen.unwrap_or(0));
                names
            }
            None => self.other_holders().await,
        };
        names.extend(names.is_empty().then(|| self.entry().to_owned()));
        names.sort_by_key(|broker| self.is_avoided(broker));
        names.into()
    }

    fn is_avoided(&self, broker: &str) -> bool {
        self.gateway.failed_at.lock().get(broker).is_some_and(|at| at.elapsed() < AVOIDANCE_TIME)
    }

    /// A client keeps its route when it connects again, so a new connection cannot tell whether the last one has divided the sends.
    async fn find_attempt_of_earlier_connection(&self, messages: &[pb::Message]) -> Option<Answer> {
        let context = &self.call.context;
        let topic = self.received.request.topic();
        let is_in_doubt = self.call.began <= self.gateway.repeats_until
            && self.route().is_none()
            && messages.iter().find_map(order_key).is_none();
        validate_topic(topic).ok().filter(|()| is_in_doubt && context.has_neighbours())?;
        let listed = context.listed_queues(topic).await;
        let next = self.candidates(id_of(messages)).await.pop_front()?;
        let broker = listed
            .by_hash(id_of(messages))
            .filter(|broker| *broker != next && context.reaches(broker) && !self.is_avoided(broker))?;
        let mut lookup = self.call.clone();
        lookup.metadata.is_lookup = true;
        let result = timeout(
            OPTIONAL_CALL_TIME,
            Trip { call: &mut lookup, ..*self }.execute_at(broker, Patience::None),
        )
        .await;
        if result.is_err() {
            self.gateway.failed_at.lock().insert(broker.to_owned(), Instant::now());
        }
        result.ok()?.ok()
    }

    /// Guesses the broker group of a message with an order. The leaders decide.
    fn likely_owner(&self, messages: &[pb::Message]) -> Option<String> {
        let key = messages.iter().find_map(order_key)?;
        let members = self.gateway.legs.local_groups.running();
        let owner = match members.iter().find_map(|own| own.state.spread_of(self.received.request.topic())) {
            Some(spread) => spread.former.owner(key).or(spread.queues.owner(key))?.to_owned(),
            None => self.route()?.owner(key)?.to_owned(),
        };
        Some(owner)
    }

    /// Offers a send to one broker group after the other, and follows their redirections.
    async fn send(&mut self, messages: &[pb::Message], first: Option<&str>) -> CallResult {
        let mut brokers = self.candidates(id_of(messages)).await;
        if let Some(first) = first.map(str::to_owned).or_else(|| self.likely_owner(messages)) {
            brokers.retain(|broker| *broker != first);
            brokers.push_front(first);
        }
        let mut failed = BTreeSet::new();
        let mut last = Failure::moving();
        while let Some(broker) = brokers.pop_front() {
            let is_last_resort = brokers.is_empty() || failed.contains(&broker);
            let patience = if is_last_resort { Patience::UntilDeadline } else { Patience::None };
            let failure = match self.execute_at(&broker, patience).await {
                Ok(answer) => {
                    if messages
                        .iter()
                        .flat_map(|message| &message.system_properties)
                        .any(|system| system.message_type() == pb::MessageType::Transaction)
                    {
                        self.gateway.legs.join(self.call, &broker);
                    }
                    return Ok(answer);
                }
                Err(failure) => failure,
            };
            let is_repeat = self.call.metadata.has_visited(&broker);
            self.call.metadata.add_visit(&broker);
            if let Some(other) = failure.redirection() {
                if is_repeat && self.call.metadata.has_visited(other) {
                    sleep(DISAGREEMENT_PAUSE).await;
                }
                // If the other broker group fails, this one may know better by then.
                brokers = [other.to_owned(), broker].into();
            } else if !may_work_elsewhere(&failure)
                || !failed.insert(broker.clone()) && failure.code != Code::TopicNotFound
            {
                return Err(failure);
            } else {
                self.gateway.failed_at.lock().insert(broker, Instant::now());
                last = failure;
            }
            if Instant::now() >= self.call.leader_deadline() {
                break;
            }
        }
        Err(last)
    }
}

fn may_work_elsewhere(failure: &Failure) -> bool {
    matches!(failure.code, Code::InternalServerError | Code::TopicNotFound)
}

/// Returns the broker group of the queue, or of the received message, that a request is about.
fn broker_of_queue(request: &Request) -> Option<&str> {
    let handle = match request {
        Request::AckMessage(request) => &request.entries.first()?.receipt_handle,
        Request::ChangeInvisibleDuration(request) => &request.receipt_handle,
        Request::ForwardMessageToDeadLetterQueue(request) => &request.receipt_handle,
        _ => return Some(&request.queue()?.broker.as_ref()?.name),
    };
    Some(ReceiptHandle::parse(handle)?.broker_name)
}
