//! Changes an item through the API, through the older HTTP paths or with mqadmin's requests, and reads it back.

use std::time::Duration;

use raftmq_client::{ClientConfig, World};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Connection, Ext};
use serde_json::{Value, json};

use super::model::{Change, Item, Outcome};
use crate::group_view::exchange;
use crate::network::{HostId, host_ip};
use crate::security::SECRET_PREFIX;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const NAME: &str = "Subject";

/// A broker group, which has one node to itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Site {
    pub(super) broker: &'static str,
    pub(super) node: HostId,
    pub(super) port: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entrance {
    Cluster,
    OneBroker,
    OlderPath,
    Mqadmin,
}

fn secret(number: u64) -> String {
    format!("{SECRET_PREFIX}{number}")
}

impl Site {
    pub(super) async fn http(self, world: &World, request: &str, body: &Value) -> Option<(u16, String)> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        exchange(world, self.node, request, &body, ANSWER_TIMEOUT).await
    }

    async fn call(self, world: &World, request: Command) -> Option<Command> {
        let address = format!("{}:{}", host_ip(self.node), self.port);
        Connection::connect(&*world.network, &address, ANSWER_TIMEOUT, 1)
            .await
            .ok()?
            .call(request, ANSWER_TIMEOUT)
            .await
            .ok()
    }

    pub(super) async fn change(
        self,
        world: World,
        entrance: Entrance,
        item: Item,
        change: Change,
    ) -> Outcome {
        if entrance == Entrance::Mqadmin {
            return match self.call(&world, mqadmin_request(item, change)).await.map(|answer| answer.code) {
                Some(response::SUCCESS) => Outcome::Done,
                Some(response::USER_NOT_EXIST | response::NO_PERMISSION) => Outcome::NotDone,
                _ => Outcome::Unknown,
            };
        }
        let (method, path, mut body) = http_request(item, change);
        let is_older = entrance == Entrance::OlderPath && matches!(item, Item::Guest(_));
        let method = if is_older && method == "PUT" { "POST" } else { method };
        let broker = self.broker;
        let path = match entrance {
            Entrance::Cluster => format!("/api/v1{path}"),
            _ if is_older => format!("/brokers/{broker}{path}"),
            _ if body.is_null() => format!("/api/v1{path}?broker={broker}"),
            _ => {
                body["broker"] = broker.into();
                format!("/api/v1{path}")
            }
        };
        match self.http(&world, &format!("{method} {path}"), &body).await {
            Some((status, text)) if status == 200 || text.contains("retries the change") => Outcome::Done,
            Some((400..500 | 503, _)) => Outcome::NotDone,
            _ => Outcome::Unknown,
        }
    }

    /// Returns the value of an item. For a user, these are all of the `secrets` with which it can log in.
    pub(super) async fn read(self, world: World, item: Item, secrets: Vec<u64>) -> Vec<u64> {
        let ask = async |world: &World, code: i32| {
            self.call(world, Command::request(code, Ext::new()))
                .await
                .filter(|answer| answer.code == response::SUCCESS)
        };
        let in_table = async |code: i32, table: &str, field: &str| {
            serde_json::from_slice::<Value>(&ask(&world, code).await?.body).ok()?[table][NAME][field].as_u64()
        };
        let value = match item {
            Item::Guest(guest) => {
                let mut accepted = Vec::new();
                for number in secrets {
                    let config = ClientConfig { world: world.clone(), ..ClientConfig::new("") };
                    let signing = config.with_credentials(&format!("guest-{guest}"), &secret(number)).world;
                    accepted.extend(ask(&signing, request::GET_BROKER_CONFIG).await.map(|_| number));
                }
                return accepted;
            }
            Item::RetentionHours => ask(&world, request::GET_BROKER_CONFIG).await.and_then(|answer| {
                str::from_utf8(&answer.body)
                    .ok()?
                    .lines()
                    .find_map(|line| line.strip_prefix("fileReservedTime="))?
                    .parse()
                    .ok()
            }),
            Item::MaxRetries => {
                in_table(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, "subscriptionGroupTable", "retryMaxTimes")
                    .await
            }
            Item::ReadQueues => {
                in_table(request::GET_ALL_TOPIC_CONFIG, "topicConfigTable", "readQueueNums").await
            }
        };
        Vec::from_iter(value)
    }
}

fn value_of(change: Change) -> u64 {
    match change {
        Change::Create(value) | Change::Set(value) => value,
        Change::Remove => 0,
    }
}

fn http_request(item: Item, change: Change) -> (&'static str, String, Value) {
    let value = value_of(change);
    match (item, change) {
        (Item::Guest(guest), Change::Remove) => ("DELETE", format!("/users/guest-{guest}"), Value::Null),
        (Item::Guest(guest), _) => {
            let body =
                json!({ "create": change == Change::Create(value), "secret": secret(value), "role": "own" });
            ("PUT", format!("/users/guest-{guest}"), body)
        }
        (Item::RetentionHours, _) => {
            ("PUT", "/settings/retention_hours".to_owned(), json!({ "value": value.to_string() }))
        }
        (Item::MaxRetries, _) => ("PATCH", format!("/groups/{NAME}"), json!({ "max_retries": value })),
        (Item::ReadQueues, _) => ("PATCH", format!("/topics/{NAME}"), json!({ "read_queues": value })),
    }
}

fn mqadmin_request(item: Item, change: Change) -> Command {
    let value = value_of(change);
    match item {
        Item::Guest(guest) => {
            let code = match change {
                Change::Create(_) => request::AUTH_CREATE_USER,
                Change::Set(_) => request::AUTH_UPDATE_USER,
                Change::Remove => request::AUTH_DELETE_USER,
            };
            let fields = [("username", format!("guest-{guest}").as_str())].into_iter().collect();
            Command::request(code, fields)
                .with_body(json!({ "password": secret(value), "userType": "Super" }).to_string())
        }
        Item::RetentionHours => Command::request(request::UPDATE_BROKER_CONFIG, Ext::new())
            .with_body(format!("fileReservedTime={value}")),
        Item::MaxRetries => Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, Ext::new())
            .with_body(json!({ "groupName": NAME, "retryMaxTimes": value }).to_string()),
        Item::ReadQueues => {
            let queues = value.to_string();
            let fields = [
                ("topic", NAME),
                ("defaultTopic", "TBW102"),
                ("readQueueNums", &queues),
                ("writeQueueNums", "1"),
                ("perm", "6"),
                ("topicFilterType", "SINGLE_TAG"),
                ("order", "false"),
            ];
            Command::request(request::UPDATE_AND_CREATE_TOPIC, fields.into_iter().collect())
        }
    }
}
