//! The driver of the Rust client. compat/grpc/README.md describes its requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::{MessageBuilder, MessageView};
use rocketmq::model::transaction::{Transaction, TransactionResolution};
use rocketmq::{Producer, SimpleConsumer};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::Mutex;

const BATCH_SIZE: i32 = 16;

#[derive(Default, Deserialize)]
struct Access {
    endpoints: String,
    user: Option<String>,
    secret: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Request {
    id: u64,
    op: String,
    client: String,
    access: Access,
    topic: String,
    group: String,
    filter: String,
    sql: bool,
    body: String,
    tag: Option<String>,
    keys: Vec<String>,
    properties: HashMap<String, String>,
    message_group: Option<String>,
    deliver_at: Option<i64>,
    transaction: Option<String>,
    hold_seconds: u64,
    invisible_seconds: u64,
    receipt: u64,
}

/// A simple consumer with its subscription, which this client takes with each receive.
struct Subscriber {
    consumer: SimpleConsumer,
    topic: String,
    filter: FilterExpression,
}

#[derive(Default)]
struct Driver {
    producers: Mutex<HashMap<String, Arc<Producer>>>,
    subscribers: Mutex<HashMap<String, Arc<Subscriber>>>,
    received: Mutex<HashMap<u64, MessageView>>,
    receipts: AtomicU64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let driver = Arc::new(Driver::default());
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let request: Request = serde_json::from_str(&line)?;
        let (id, driver) = (request.id, driver.clone());
        // The request has a task of its own, so that a panic of the client becomes its error.
        let served = tokio::spawn(async move { driver.serve(request).await });
        tokio::spawn(async move {
            let result = served.await.unwrap_or_else(|panic| Err(panic.into()));
            let mut answer = result.unwrap_or_else(|error| json!({ "error": error.to_string() }));
            answer["id"] = id.into();
            println!("{answer}");
        });
    }
    std::process::exit(0)
}

impl Driver {
    async fn serve(&self, request: Request) -> Result<Value> {
        match request.op.as_str() {
            "producer" => self.start_producer(request).await?,
            "simple" => self.start_consumer(request).await?,
            "send" => return self.send(request).await,
            "receive" => return self.receive(request).await,
            "ack" => {
                let message =
                    self.received.lock().await.remove(&request.receipt).context("unknown receipt")?;
                self.subscriber(&request.client).await?.consumer.ack(&message).await?;
            }
            "close" => self.close(&request.client).await?,
            "push" => return Ok(json!({ "unsupported": "The client has no push consumer." })),
            "recall" => return Ok(json!({ "unsupported": "The client cannot recall messages." })),
            "changeInvisible" => {
                return Ok(json!({ "unsupported": "The client cannot change the invisible time." }));
            }
            unknown => bail!("unknown operation {unknown}"),
        }
        Ok(json!({}))
    }

    async fn start_producer(&self, request: Request) -> Result<()> {
        let mut option = ProducerOption::default();
        option.set_topics(vec![request.topic]);
        let name = request.client.clone();
        let checker = Box::new(move |_, message| check(&name, &message));
        let mut producer =
            Producer::new_transaction_producer(option, client_option(request.access), checker)?;
        producer.start().await?;
        self.producers.lock().await.insert(request.client, Arc::new(producer));
        Ok(())
    }

    async fn start_consumer(&self, request: Request) -> Result<()> {
        let mut option = SimpleConsumerOption::default();
        option.set_consumer_group(request.group);
        option.set_topics(vec![&request.topic]);
        let mut consumer = SimpleConsumer::new(option, client_option(request.access))?;
        consumer.start().await?;
        let filter_type = if request.sql { FilterType::Sql } else { FilterType::Tag };
        let filter = FilterExpression::new(filter_type, request.filter);
        let subscriber = Subscriber { consumer, topic: request.topic, filter };
        self.subscribers.lock().await.insert(request.client, Arc::new(subscriber));
        Ok(())
    }

    async fn subscriber(&self, name: &str) -> Result<Arc<Subscriber>> {
        self.subscribers.lock().await.get(name).cloned().context("unknown consumer")
    }

    async fn send(&self, request: Request) -> Result<Value> {
        let producer =
            self.producers.lock().await.get(&request.client).cloned().context("unknown producer")?;
        let mut message = MessageBuilder::builder()
            .set_topic(request.topic)
            .set_body(request.body.into_bytes())
            .set_keys(request.keys)
            .set_properties(request.properties);
        if let Some(tag) = request.tag {
            message = message.set_tag(tag);
        }
        if let Some(group) = request.message_group {
            message = message.set_message_group(group);
        }
        if let Some(time) = request.deliver_at {
            message = message.set_delivery_timestamp(time);
        }
        let Some(end) = request.transaction else {
            return Ok(json!({ "messageId": producer.send(message.build()?).await?.message_id() }));
        };
        let transaction = producer.send_transaction_message(message.enable_transaction().build()?).await?;
        let answer = json!({ "messageId": transaction.message_id() });
        tokio::time::sleep(Duration::from_secs(request.hold_seconds)).await;
        match end.as_str() {
            "commit" => transaction.commit().await?,
            "rollback" => transaction.rollback().await?,
            _ => {}
        }
        Ok(answer)
    }

    async fn receive(&self, request: Request) -> Result<Value> {
        let subscriber = self.subscriber(&request.client).await?;
        let Subscriber { consumer, topic, filter } = &*subscriber;
        let invisible = Duration::from_secs(request.invisible_seconds);
        let mut messages = Vec::new();
        for view in consumer.receive_with(topic, filter, BATCH_SIZE, invisible).await? {
            let receipt = self.receipts.fetch_add(1, Ordering::Relaxed);
            let mut message = describe(&view);
            message["receipt"] = receipt.into();
            messages.push(message);
            self.received.lock().await.insert(receipt, view);
        }
        Ok(json!({ "messages": messages }))
    }

    async fn close(&self, name: &str) -> Result<()> {
        let in_use = || anyhow!("a request still uses the client");
        let producer = self.producers.lock().await.remove(name);
        if let Some(producer) = producer {
            return Ok(Arc::into_inner(producer).ok_or_else(in_use)?.shutdown().await?);
        }
        let subscriber = self.subscribers.lock().await.remove(name).context("unknown client")?;
        Ok(Arc::into_inner(subscriber).ok_or_else(in_use)?.consumer.shutdown().await?)
    }
}

fn client_option(access: Access) -> ClientOption {
    let mut option = ClientOption::default();
    option.set_access_url(access.endpoints);
    if let Some((user, secret)) = access.user.zip(access.secret) {
        option.set_enable_tls(true);
        option.set_access_key(user);
        option.set_secret_key(secret);
    }
    option
}

fn check(client: &str, message: &MessageView) -> TransactionResolution {
    println!("{}", json!({ "client": client, "message": describe(message) }));
    match message.properties().get("resolution").map(String::as_str) {
        Some("commit") => TransactionResolution::COMMIT,
        Some("rollback") => TransactionResolution::ROLLBACK,
        _ => TransactionResolution::UNKNOWN,
    }
}

fn describe(message: &MessageView) -> Value {
    json!({
        "messageId": message.message_id(),
        "topic": message.topic(),
        "body": String::from_utf8_lossy(message.body()),
        "tag": message.tag(),
        "keys": message.keys(),
        "properties": message.properties(),
        "messageGroup": message.message_group(),
        "attempt": message.delivery_attempt(),
    })
}
