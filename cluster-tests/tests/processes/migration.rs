//! `raftmq migrate` and `raftmq cluster drain` between two groups. `scripts/compat/migration` has RocketMQ's brokers and official clients.

mod from_rocketmq;
mod rocketmq;

use raftmq_client::{
    Client, ClientConfig, Message, MessageQueue, Producer, PullConsumer, PullOptions, TopicConfig,
};
use raftmq_cluster_tests::harness::{Group, GroupOptions, PortBlock, PortKind, ProcessGroupGuard};
use raftmq_remoting::body::{LockBatchRequest, LockBatchResponse, TopicRouteData};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::CreateTopicHeader;
use raftmq_remoting::{Command, fastjson};
use tokio::runtime::Runtime;

use crate::TIMEOUT;
use crate::folder::{Folder, stop, wait_until};

const OLD: &str = "broker-a";
const NEW: &str = "broker-b";

/// Two groups on the same nodes. The first has the topic `Orders` with one message, which the group `billing` has not read.
struct Site {
    group: Group,
    folder: Folder,
    runtime: Runtime,
}

fn queue(broker: &str) -> MessageQueue {
    MessageQueue { topic: "Orders".to_owned(), broker_name: broker.to_owned(), queue_id: 0 }
}

impl Site {
    fn start() -> Self {
        let mut group =
            Group::start(&GroupOptions { more_groups: vec![NEW.to_owned()], ..GroupOptions::default() })
                .unwrap();
        group.move_leaders_to_preferred_nodes(&[OLD, NEW], TIMEOUT).unwrap();
        group.wait_feature_level(TIMEOUT).unwrap();
        let site = Self { group, folder: Folder::new(), runtime: Runtime::new().unwrap() };
        wait_until("both groups", || site.folder.run(&site.command("migrate plan --to broker-b")).0 == 0);
        // A new group allows long delays once it has reached its feature level, and the plan compares that.
        for broker in [OLD, NEW] {
            wait_until("the longest delay", || {
                let settings =
                    site.call(broker, Command::request(request::GET_BROKER_CONFIG, Default::default()));
                String::from_utf8_lossy(&settings.body).contains("timerMaxDelaySec=31622400")
            });
        }
        let header = CreateTopicHeader::from(&TopicConfig {
            topic_name: "Orders".to_owned(),
            read_queue_nums: 3,
            write_queue_nums: 3,
            perm: 6,
            ..TopicConfig::default()
        });
        assert_eq!(
            site.call(OLD, Command::request(request::UPDATE_AND_CREATE_TOPIC, header.to_ext())).code,
            response::SUCCESS
        );
        wait_until("the route", || site.permissions() == [6]);
        site.send(OLD);
        site.commit(OLD, 0);
        site
    }

    fn command(&self, arguments: &str) -> String {
        format!("{arguments} --route-seconds 0 --namesrv {}", self.group.name_servers())
    }

    #[track_caller]
    fn expect(&self, arguments: &str, status: i32, expected: &str) -> String {
        self.folder.expect(&self.command(arguments), status, expected)
    }

    /// Runs a command through the admin API, and returns its output.
    #[track_caller]
    fn manage(&self, command: &str) -> String {
        self.folder.expect(&format!("{command} --addr {}", self.group.node(1).addr(PortKind::Admin)), 0, "")
    }

    /// Runs `work` with a new client, which has no old routes.
    fn with_client<T>(&self, work: impl AsyncFnOnce(Client) -> T) -> T {
        self.runtime
            .block_on(async { work(Client::new(ClientConfig::new(&self.group.name_servers()))).await })
    }

    fn call_address(&self, addr: &str, request: Command) -> Command {
        self.with_client(async |client| {
            client.connection(addr).await.unwrap().call(request, TIMEOUT).await.unwrap()
        })
    }

    fn call(&self, broker: &str, request: Command) -> Command {
        let info = self.with_client(async |client| client.cluster_info().await.unwrap());
        self.call_address(info.broker_addr_table[broker].broker_addrs.values().next().unwrap(), request)
    }

    fn call_name_server(&self, code: i32, fields: &[(&str, &str)]) -> Command {
        self.call_address(
            &self.group.node(1).addr(PortKind::NameServer).to_string(),
            Command::request(code, fields.iter().copied().collect()),
        )
    }

    /// Returns the topic's permission on each broker that has it.
    fn permissions(&self) -> Vec<i32> {
        let answer = self.call_name_server(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "Orders")]);
        let mut queues = fastjson::parse::<TopicRouteData>(&answer.body).unwrap_or_default().queue_datas;
        queues.sort_by(|one, other| one.broker_name.cmp(&other.broker_name));
        queues.iter().map(|queues| queues.perm).collect()
    }

    fn order_setting(&self) -> Option<String> {
        let answer = self.call_name_server(
            request::GET_KV_CONFIG,
            &[("namespace", "ORDER_TOPIC_CONFIG"), ("key", "Orders")],
        );
        answer.ext.get("value").map(String::from)
    }

    fn send(&self, broker: &str) {
        let message = Message::new("Orders", "x");
        self.with_client(async |client| {
            Producer::new(client, "shop").unwrap().send_to(&message, &queue(broker)).await.unwrap()
        });
    }

    fn commit(&self, broker: &str, offset: i64) {
        self.with_client(async |client| {
            let consumer = PullConsumer::new(client, "billing").unwrap();
            consumer.pull(&queue(broker), 0, PullOptions::default()).await.unwrap();
            consumer.update_offset(&queue(broker), offset).await.unwrap();
        });
    }

    /// Locks or unlocks the first queue as an orderly consumer does, and returns true if that consumer has it now.
    fn lock(&self, code: i32, broker: &str) -> bool {
        let body = LockBatchRequest {
            client_id: "consumer".into(),
            consumer_group: "billing".into(),
            mq_set: vec![queue(broker)],
            only_this_broker: false,
        };
        let answer = self.call(
            broker,
            Command::request(code, Default::default()).with_body(fastjson::to_vec(&body).unwrap()),
        );
        fastjson::parse::<LockBatchResponse>(&answer.body)
            .is_ok_and(|granted| !granted.lock_ok_mq_set.is_empty())
    }
}

#[test]
fn drained_group_holds_orderly_consumers_back_until_it_is_empty() {
    let (site, guard) = (Site::start(), ProcessGroupGuard::new().unwrap());
    site.expect("migrate plan", 1, "choose the destination with --to");
    site.expect("migrate plan --to nobody", 1, "there is no broker nobody");
    site.expect("migrate status", 1, "has no running migration");
    site.expect(
        "cluster drain broker-a",
        2,
        "topic Orders: create it read-only with 3 queues; read by billing",
    );
    assert_eq!(site.permissions(), [6]);

    let mut drain = site.folder.start(&site.command("cluster drain broker-a --yes"), &guard);
    wait_until("the switch", || {
        site.folder.read("output").contains("read the old queues: billing in Orders")
    });
    drain.kill().unwrap();
    drain.wait().unwrap();
    assert_eq!((site.permissions(), site.order_setting()), (vec![4, 6], None));
    let offsets = site.folder.expect(
        &format!("admin groups --broker {NEW} --addr {}", site.group.node(1).addr(PortKind::Admin)),
        0,
        "billing",
    );
    assert!(offsets.contains("Orders"), "{offsets}");
    // A producer with an old route is not refused.
    site.send(OLD);
    site.commit(OLD, 1);
    assert!(!site.lock(request::LOCK_BATCH_MQ, NEW));
    let entries =
        format!("log entries --json --broker {NEW} --addr {}", site.group.node(1).addr(PortKind::Admin));
    wait_until("a lock that does not expire", || {
        site.folder.run(&entries).1.contains(&format!("lease_ms: {}", i64::MAX))
    });
    site.expect("migrate status", 0, "billing has a backlog of 1 in Orders on broker-a");
    let mut record: serde_json::Value = site.folder.read("migration.json").parse().unwrap();
    *record.pointer_mut("/group_ids/broker-b").unwrap() = "00ff".into();
    std::fs::write(site.folder.path("other.json"), record.to_string()).unwrap();
    site.expect(
        "migrate undo --yes --record other.json",
        1,
        "for another broker group with the name broker-b",
    );
    let status: serde_json::Value = site.expect("migrate status --json", 0, "").parse().unwrap();
    assert!(
        status["is_done"] == false && status["from"]["broker-a"]["backlog"].as_u64() > Some(0),
        "{status}"
    );
    site.expect("migrate finish --yes", 1, "held back in Orders");
    site.expect("cluster drain broker-b --yes", 1, "has a running migration from broker-a to broker-b");

    site.commit(OLD, 2);
    site.expect("migrate start --yes", 0, "producers send to broker-b");
    assert!(site.lock(request::LOCK_BATCH_MQ, NEW));
    let delayed = Message::new("Orders", "later").with_delay_time_ms(3_600_000);
    site.with_client(async |client| {
        Producer::new(client, "shop").unwrap().send_to(&delayed, &queue(OLD)).await.unwrap()
    });
    wait_until("the count", || {
        site.expect("migrate status", 0, "").contains("backlog 0, retries 0, delayed 1, half messages 0")
    });
    site.expect("migrate finish --yes", 1, "not done yet");
    for permission in [4, 6] {
        let change = Command::request(request::UPDATE_BROKER_CONFIG, Default::default());
        site.call(NEW, change.with_body(format!("brokerPermission={permission}")));
        let is_refused = || site.expect("migrate status", 0, "").contains("broker-b refuses clients");
        wait_until("the permission", || is_refused() == (permission == 4));
    }
    site.expect("migrate finish --yes --force", 0, "broker-a can be stopped");
    site.expect("migrate undo --yes", 1, "has no running migration");
    site.expect("migrate plan --brokers broker-b", 0, "let broker-a take sends again");
}

#[test]
fn undo_restores_the_routes_and_keeps_the_order() {
    let (site, guard) = (Site::start(), ProcessGroupGuard::new().unwrap());
    let order = [("namespace", "ORDER_TOPIC_CONFIG"), ("key", "Orders"), ("value", "broker-a:2")];
    assert_eq!(site.call_name_server(request::PUT_KV_CONFIG, &order).code, response::SUCCESS);
    site.commit(OLD, 1);
    site.expect("migrate start --to broker-b --yes", 0, "topic Orders is switched to broker-b");
    assert_eq!(site.order_setting().as_deref(), Some("broker-b:3"));
    site.send(NEW);
    assert!(site.lock(request::LOCK_BATCH_MQ, OLD));

    // The consumer has the old queue, which is hidden until it lets go.
    let mut undo = site.folder.start(&site.command("migrate undo --yes"), &guard);
    wait_until("the hidden queues", || site.permissions() == [0, 6]);
    site.lock(request::UNLOCK_BATCH_MQ, OLD);
    wait_until("the switch", || {
        site.folder.read("output").contains("read the old queues: billing in Orders")
    });
    assert_eq!((site.permissions(), site.order_setting().as_deref()), (vec![6, 4], Some("broker-a:2")));
    assert!(!site.lock(request::LOCK_BATCH_MQ, OLD));
    site.commit(NEW, 1);
    assert!(undo.wait().unwrap().success());
    assert!(site.lock(request::LOCK_BATCH_MQ, OLD));
    site.expect("migrate start --yes", 1, "the previous migration is only partly undone");
    let delayed = Message::new("Orders", "later").with_delay_time_ms(3_600_000);
    site.with_client(async |client| {
        Producer::new(client, "shop").unwrap().send_to(&delayed, &queue(NEW)).await.unwrap()
    });
    wait_until("the count", || site.expect("migrate status", 0, "").contains("--waive delayed"));
    site.expect("migrate finish --yes --waive delayed", 0, "the migration is undone");
    let settings = site.call_name_server(request::GET_NAMESRV_CONFIG, &[]);
    assert!(String::from_utf8_lossy(&settings.body).contains("orderMessageEnable=false"));
}

#[test]
fn plan_names_a_parent_its_bound_group_and_light_queues() {
    let site = Site::start();
    for command in [
        "topic change Orders --yes --attribute message.type=LITE",
        "group create agents --broker broker-b",
        "group create agents --broker broker-a --attribute lite.bind.topic=Orders",
    ] {
        site.manage(command);
    }
    let message =
        Message::new("Orders", "x").with_lite_topic("a").with_property("INNER_MULTI_DISPATCH", "%LMQ%door");
    site.with_client(async |client| {
        Producer::new(client, "shop").unwrap().send_to(&message, &queue(OLD)).await.unwrap()
    });
    for finding in [
        "the lite topics of Orders begin again on broker-b",
        "agents is bound to Orders on broker-a, but not on broker-b",
        "the light queues of broker-a begin again on broker-b",
    ] {
        wait_until(finding, || {
            site.folder.run(&site.command("migrate plan --to broker-b")).1.contains(finding)
        });
    }
}

#[test]
fn plan_refuses_a_name_server_that_does_not_know_the_new_broker() {
    let site = Site::start();
    let ports = PortBlock::reserve().unwrap();
    let address = ports.addr(PortKind::NameServer);
    let guard = ProcessGroupGuard::new().unwrap();
    let stranger = site.folder.start(&format!("namesrv --listen {address}"), &guard);
    let name_servers = format!("{};{address}", site.group.name_servers());
    let drain = format!("cluster drain {OLD} --to {NEW} --route-seconds 0 --yes --namesrv {name_servers}");
    let problem = format!("the leader of {NEW} does not register at the name server {address}");
    wait_until("the refusal", || site.folder.run(&drain).1.contains(&problem));
    assert_eq!(site.permissions(), [6]);
    stop(stranger);
}

#[test]
fn drain_holds_lite_consumers_back_until_they_have_read_the_old_broker() {
    let site = Site::start();
    site.manage("topic create Chats --queues 2 --broker broker-a --attribute message.type=LITE");
    site.manage("group create agents --attribute lite.bind.topic=Chats --attribute lite.sub.wildcard=true");
    site.manage("message send Chats first --lite-topic ann");
    let drain =
        site.command("cluster drain broker-a --to broker-b --waive lite-topics --ignore-group billing --yes");
    let guard = ProcessGroupGuard::new().unwrap();
    let mut draining = site.folder.start(&drain, &guard);
    wait_until("the switch", || site.folder.read("output").contains("topic Chats is switched"));
    site.manage("message send Chats second --lite-topic ann");

    let receive = |broker: &str, wait_ms: &str| {
        let fields = [
            ("clientId", "client"),
            ("consumerGroup", "agents"),
            ("topic", "Chats"),
            ("maxMsgNum", "8"),
            ("invisibleTime", "3600000"),
            ("pollTime", wait_ms),
        ];
        let answer =
            site.call(broker, Command::request(request::POP_LITE_MESSAGE, fields.into_iter().collect()));
        String::from_utf8_lossy(&answer.body).into_owned()
    };
    wait_until("both messages", || site.manage("message list Chats --lite-topic ann").contains("second"));
    assert_eq!(receive(NEW, "500"), "");
    assert!(receive(OLD, "20000").contains("first"));
    assert_eq!(receive(NEW, "500"), "", "the first message is still in flight");
    site.manage("offset reset agents Chats --broker broker-a --to last --yes");
    assert!(draining.wait().unwrap().success(), "{}", site.folder.read("output"));
    assert!(receive(NEW, "20000").contains("second"));
}

#[test]
fn finish_carries_the_delayed_messages_that_still_wait() {
    let site = Site::start();
    site.commit(OLD, 1);
    site.manage("topic create Reminders --queues 1 --broker broker-a");
    let send = |delay: (&str, &str), key: &str| {
        let message =
            Message::new("Reminders", "x").with_property(delay.0, delay.1).with_property("KEYS", key);
        let queue = MessageQueue { topic: "Reminders".to_owned(), ..queue(OLD) };
        wait_until("the send", || {
            site.with_client(async |client| {
                Producer::new(client, "shop").unwrap().send_to(&message, &queue).await.is_ok()
            })
        });
    };
    send(("TIMER_DELAY_SEC", "86400"), "cancelled");
    wait_until("the timer", || site.manage("delay list").contains("Reminders"));
    site.manage("delay cancel Reminders --yes");
    send(("TIMER_DELAY_MS", "100"), "delivered");
    send(("TIMER_DELAY_SEC", "25920000"), "far");
    send(("DELAY", "18"), "level");
    wait_until("the delivery", || site.manage("message list Reminders").contains("delivered"));
    let waiting = || {
        let page: serde_json::Value = serde_json::from_str(&site.manage("delay list --json")).unwrap();
        let due_on = |broker: &str| {
            let items = page["items"].as_array().unwrap().iter().filter(|item| item["broker"] == broker);
            items.map(|item| item["due_ms"].as_i64().unwrap()).collect::<Vec<_>>()
        };
        (due_on(OLD), due_on(NEW))
    };

    site.expect("cluster drain broker-a --to broker-b --yes", 0, "");
    site.expect("migrate finish --yes", 1, "`finish --carry` copies them");
    let mut output = String::new();
    wait_until("the end of the migration", || {
        output += &site.folder.run(&site.command("migrate finish --carry --waive Reminders --yes")).1;
        output.contains("the migration is finished")
    });
    assert!(output.contains("2 messages are carried over"), "{output}");
    wait_until("the copies", || waiting().1.len() == 2);
    let (originals, copies) = waiting();
    assert_eq!(originals, copies);
}
