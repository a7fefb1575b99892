//! The gRPC programs of a pop workload: a producer, and a push consumer. Like the official clients, they repeat a call that fails.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_client::ClientConfig;
use raftmq_grpc::pb::receive_message_response::Content;
use raftmq_grpc::pb::{self, Code, Resource};
use raftmq_grpc::records::queue_of_message_group;
use raftmq_grpc::{Connection, Method, ProtoMessage, duration_of, timestamp_ms};
use raftmq_world::{Network, Random};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::history::{AckOutcome, Delivery, PopGroup};
use super::workload::{
    POISON_ONE_IN, POPPED_TOPIC, PopWorkload, QUEUES, TRY_TIMEOUT, first_offset, number_in,
};
use crate::leader_calls::RETRY_PAUSE;

const SEND_ATTEMPTS: usize = 3;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Calls any member, and changes to another one when a call gets no answer.
struct MemberCalls {
    network: Arc<dyn Network>,
    members: Vec<String>,
    random: Random,
    client_id: String,
    connection: Mutex<Option<Connection>>,
}

impl MemberCalls {
    fn new(network: Arc<dyn Network>, members: Vec<String>, random: Random) -> Self {
        Self {
            network,
            members,
            client_id: format!("client-{}", random.number()),
            random,
            connection: Mutex::default(),
        }
    }

    async fn call<R: ProtoMessage + Default>(
        &self,
        method: Method,
        request: &impl ProtoMessage,
    ) -> Option<Vec<R>> {
        let calling = async {
            let present = self.connection.lock().clone();
            let mut connection = match present {
                Some(connection) => connection,
                None => {
                    let member = &self.members[self.random.below(self.members.len() as u64) as usize];
                    let connection =
                        Connection::connect(&*self.network, member, &self.client_id).await.ok()?;
                    self.connection.lock().get_or_insert(connection).clone()
                }
            };
            connection.metadata.timeout_ms = Some(TRY_TIMEOUT.as_millis() as u32);
            connection.call_for_all(method, request).await.ok()
        };
        let responses = timeout(TRY_TIMEOUT, calling).await.ok().flatten();
        if responses.is_none() {
            *self.connection.lock() = None;
            sleep(RETRY_PAUSE).await;
        }
        responses
    }

    /// Repeats a call about a received message until the answer is final. Returns false if its handle is not valid any more.
    async fn settle(&self, method: Method, request: &impl ProtoMessage) -> bool {
        loop {
            let response =
                self.call::<pb::StatusResponse>(method, request).await.and_then(|mut all| all.pop()?.status);
            match response.map(|status| status.code()) {
                Some(Code::Ok) => return true,
                Some(Code::InvalidReceiptHandle) => return false,
                _ => sleep(RETRY_PAUSE).await,
            }
        }
    }
}

fn topic() -> Option<Resource> {
    Some(Resource::named(POPPED_TOPIC))
}

fn group() -> Option<Resource> {
    Some(Resource::named(PopGroup::Pushed.name()))
}

impl PopWorkload {
    /// Sends through the members at these addresses until [`stop`](Self::stop) is called. A message that is stored twice would be
    /// acknowledged twice, which the checker reports.
    pub async fn produce_with_grpc(self, config: ClientConfig, members: Vec<String>) {
        let calls = MemberCalls::new(config.world.network.clone(), members, self.random.clone());
        let leader = self.calls(config);
        let process = self.random.number();
        while self.goes_on_after(300).await {
            let number = self.next_number();
            let id = format!("01{process:016X}{:08X}{number:08X}", self.clock.monotonic().as_secs());
            let queue = queue_of_message_group(&number.to_string(), QUEUES.unsigned_abs()).cast_signed();
            let known_end = self.history.lock().confirmed_end(queue);
            let request = Self::send_request(number, &id);
            let mut attempts = 0;
            while attempts < SEND_ATTEMPTS {
                attempts += 1;
                let responses = calls.call::<pb::SendMessageResponse>(Method::SendMessage, &request).await;
                if let Some(entry) = responses.and_then(|mut all| all.pop()?.entries.pop()) {
                    self.history.lock().stored.insert((queue, entry.offset), number);
                    break;
                }
            }
            if attempts > 1 && first_offset(&leader, queue).await > known_end {
                self.history.lock().outlived.insert(number);
            }
        }
    }

    fn send_request(number: u64, id: &str) -> pb::SendMessageRequest {
        let system = pb::SystemProperties {
            message_id: id.to_owned(),
            message_group: Some(number.to_string()),
            ..Default::default()
        };
        let message = pb::Message {
            topic: topic(),
            system_properties: Some(system),
            body: number.to_string().into(),
            ..Default::default()
        };
        pb::SendMessageRequest { messages: vec![message] }
    }

    /// Runs a push consumer. Its leases do not end by time, so a message whose answer is lost stays in flight unless the broker
    /// notices that. This never returns.
    pub async fn consume_with_grpc(self, network: Arc<dyn Network>, members: Vec<String>) {
        let calls = Arc::new(MemberCalls::new(network, members, self.random.clone()));
        let heartbeat =
            pb::HeartbeatRequest { group: group(), client_type: pb::ClientType::PushConsumer.into() };
        let staying_alive = async {
            loop {
                calls.call::<()>(Method::Heartbeat, &heartbeat).await;
                sleep(HEARTBEAT_INTERVAL).await;
            }
        };
        let receiving = async {
            let mut working = JoinSet::new();
            loop {
                for held in self.receive(&calls).await {
                    let (own, calls) = (self.clone(), calls.clone());
                    working.spawn(async move { own.work_on_received(&calls, held).await });
                }
                while working.try_join_next().is_some() {}
            }
        };
        tokio::join!(staying_alive, receiving);
    }

    /// Returns the index of each delivery in the history, and its handle.
    async fn receive(&self, calls: &MemberCalls) -> Vec<(usize, String)> {
        let request = pb::ReceiveMessageRequest {
            group: group(),
            message_queue: Some(pb::MessageQueue { topic: topic(), id: -1, ..Default::default() }),
            batch_size: 1 + self.random.below(6) as i32,
            auto_renew: true,
            ..Default::default()
        };
        let (asked_at, mut held) = (self.clock.monotonic(), Vec::new());
        for response in calls
            .call::<pb::ReceiveMessageResponse>(Method::ReceiveMessage, &request)
            .await
            .unwrap_or_default()
        {
            let Some(Content::Message(pb::Message { system_properties: Some(system), body, .. })) =
                response.content
            else {
                continue;
            };
            let mut history = self.history.lock();
            held.push((history.deliveries.len(), system.receipt_handle().to_owned()));
            history.deliveries.push(Delivery {
                group: PopGroup::Pushed,
                number: number_in(&body).unwrap_or_default(),
                born_ms: system.born_timestamp.map_or(0, timestamp_ms),
                reconsume_times: system.delivery_attempt() - 1,
                asked_at,
                received_at: self.clock.monotonic(),
                batch_start: system.queue_offset(),
                ack: None,
            });
        }
        if held.is_empty() {
            sleep(RETRY_PAUSE).await;
        }
        held
    }

    /// Acknowledges a message, asks for a retry, or gives it up.
    async fn work_on_received(&self, calls: &MemberCalls, (index, receipt_handle): (usize, String)) {
        let (choice, is_poison) = (
            self.random.below(30),
            self.history.lock().deliveries[index].number.is_multiple_of(POISON_ONE_IN),
        );
        if choice == 0 {
            let request =
                pb::ForwardMessageToDeadLetterQueueRequest { group: group(), topic: topic(), receipt_handle };
            calls.settle(Method::ForwardMessageToDeadLetterQueue, &request).await;
        } else if choice == 1 || is_poison {
            let invisible_duration = Some(duration_of(RETRY_PAUSE));
            let request = pb::ChangeInvisibleDurationRequest {
                group: group(),
                topic: topic(),
                receipt_handle,
                invisible_duration,
                suspend: None,
            };
            calls.settle(Method::ChangeInvisibleDuration, &request).await;
        } else {
            let sent_at = self.clock.monotonic();
            self.history.lock().deliveries[index].ack = Some((sent_at, AckOutcome::Unknown));
            let entries = vec![pb::AckMessageEntry { receipt_handle, ..Default::default() }];
            let is_confirmed = calls
                .settle(
                    Method::AckMessage,
                    &pb::AckMessageRequest { group: group(), topic: topic(), entries },
                )
                .await;
            let outcome = if is_confirmed { AckOutcome::Confirmed } else { AckOutcome::Refused };
            self.history.lock().deliveries[index].ack = Some((sent_at, outcome(self.clock.monotonic())));
        }
    }
}
