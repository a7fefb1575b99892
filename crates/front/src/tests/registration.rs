//! Tests of incremental registrations at name servers, which list only the topics that have changed.

use std::collections::BTreeSet;

use raftmq_remoting::body::DataVersion;
use tokio::sync::watch;

use super::test_cluster::TestCluster;
use super::*;

/// Settings of a name server that keeps the topics that a registration omits.
const KEEPS_UNLISTED_TOPICS: &str = "deleteTopicWithBrokerRegistration=false\n";
/// Settings of a name server that deletes the topics that a registration omits.
const DELETES_UNLISTED_TOPICS: &str = "deleteTopicWithBrokerRegistration=true\n";

/// How the fake name server reacts to the next incremental registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextReply {
    Accept,
    Refuse,
    Close,
}

/// The registrations that a name server has received.
#[derive(Default)]
struct ReceivedRegistrations {
    /// Broker ids, bodies and body lengths of all registrations.
    registrations: Vec<(i64, RegisterBrokerBody, usize)>,
    /// The leader's registered topics and their version.
    topics: BTreeSet<String>,
    version: DataVersion,
    /// Broker ids of the members that offer to act as master while there is no leader.
    acting_masters: BTreeSet<i64>,
}

impl ReceivedRegistrations {
    /// Applies a registration as RaftMQ's name server does.
    fn apply(&mut self, id: i64, bytes: &[u8]) {
        let body: RegisterBrokerBody = fastjson::parse(bytes).unwrap();
        let wrapper = &body.topic_config_serialize_wrapper;
        if id == 0 {
            match body.changed_since {
                Some(before) => {
                    assert_eq!(before, self.version, "the changes apply to the last registration")
                }
                None => self.topics.clear(),
            }
            assert_eq!(body.all_topics, body.changed_since.is_none());
            self.topics.extend(wrapper.topic_config_table.keys().cloned());
            self.topics.retain(|topic| !body.deleted_topics.contains(topic));
            self.version = wrapper.data_version;
        }
        self.registrations.push((id, body, bytes.len()));
    }

    /// Skips the first `from` registrations received, and returns those of the rest that came from the leader.
    fn leader_registrations(&self, from: usize) -> Vec<&RegisterBrokerBody> {
        let registrations = self.registrations[from..].iter();
        registrations.filter(|(id, ..)| *id == 0).map(|(_, body, _)| body).collect()
    }
}

/// Returns the number of topics in these registrations.
fn count_topics(registrations: &[&RegisterBrokerBody]) -> usize {
    registrations.iter().map(|body| body.topic_config_serialize_wrapper.topic_config_table.len()).sum()
}

/// A name server whose answers the test controls.
struct NameServer {
    server: FakeServer,
    received: Arc<Mutex<ReceivedRegistrations>>,
    next: Arc<Mutex<NextReply>>,
    /// While this is true, the answers to registrations are held back.
    hold: watch::Sender<bool>,
}

impl NameServer {
    /// Starts a name server that answers `GET_NAMESRV_CONFIG` with `settings`.
    async fn start(settings: &'static str) -> Self {
        let (seen, next) =
            (Arc::<Mutex<ReceivedRegistrations>>::default(), Arc::new(Mutex::new(NextReply::Accept)));
        let (hold, held) = watch::channel(false);
        let (sees, decides) = (seen.clone(), next.clone());
        let server = FakeServer::start_raw(move |request| {
            let answer = Command::response_to(&request, 0);
            if request.code == request::GET_NAMESRV_CONFIG {
                return Reply::Answer(answer.with_body(settings));
            }
            if request.code != request::REGISTER_BROKER {
                return Reply::Answer(answer);
            }
            let header = RegisterBrokerHeader::decode(&request).unwrap();
            let id = header.broker_id;
            if header.enable_acting_master.is_some() {
                sees.lock().acting_masters.insert(id);
            }
            let changes = request.body.windows(12).any(|bytes| bytes == b"changedSince");
            let next = if changes {
                std::mem::replace(&mut *decides.lock(), NextReply::Accept)
            } else {
                NextReply::Accept
            };
            match next {
                NextReply::Accept => sees.lock().apply(id, &request.body),
                NextReply::Refuse => return Reply::Answer(Command::response_to(&request, 1)),
                NextReply::Close => return Reply::Close,
            }
            let mut held = held.clone();
            Reply::Later(Box::pin(async move {
                // The sender of `hold` lives as long as the server, so the wait cannot fail.
                let _ = held.wait_for(|hold| !*hold).await;
                answer
            }))
        });
        Self { server: server.await, received: seen, next, hold }
    }

    fn address(&self) -> String {
        self.server.addr.to_string()
    }

    fn registration_count(&self) -> usize {
        self.received.lock().registrations.len()
    }

    fn has_topic(&self, topic: &str) -> bool {
        self.received.lock().topics.contains(topic)
    }
}

/// Starts a name server with these settings and a broker, and waits until the broker has registered all system topics there.
async fn start(settings: &'static str) -> (Fixture, NameServer, Client) {
    let name_server = NameServer::start(settings).await;
    let f = Fixture::start_configured(|config| config.namesrv.push(name_server.address())).await;
    f.wait_until(|f| f.state.topics.all().iter().all(|topic| name_server.has_topic(&topic.name))).await;
    let client = f.client().await;
    (f, name_server, client)
}

fn create_topic_request(topic: &str) -> Command {
    let queues = [("readQueueNums", "4"), ("writeQueueNums", "4"), ("perm", "6"), ("order", "false")];
    let more = [("topic", topic), ("defaultTopic", "TBW102"), ("topicFilterType", "SINGLE_TAG")];
    Command::request(request::UPDATE_AND_CREATE_TOPIC, queues.into_iter().chain(more).collect())
}

fn delete_topic_request(topic: &str) -> Command {
    Command::request(request::DELETE_TOPIC_IN_BROKER, [("topic", topic)].into_iter().collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_change_registers_only_changed_topics() {
    const TOPICS: usize = 60;
    let (f, name_server, mut client) = start(KEEPS_UNLISTED_TOPICS).await;
    let before = name_server.registration_count();
    for n in 0..TOPICS {
        client.call_ok(create_topic_request(&format!("T{n}"))).await;
        assert!(name_server.has_topic(&format!("T{n}")), "the route is registered before the answer");
    }
    client.call_ok(delete_topic_request("T7")).await;
    assert!(!name_server.has_topic("T7") && name_server.has_topic("T8"));
    {
        let seen = name_server.received.lock();
        let registrations = seen.leader_registrations(before);
        assert!(registrations.iter().all(|body| !body.all_topics), "all topics were registered only once");
        assert_eq!(count_topics(&registrations), TOPICS);
        let longest = seen.registrations[before..].iter().map(|(.., bytes)| *bytes).max();
        assert!(longest < Some(1024), "{longest:?} bytes in one of them");
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_server_that_refuses_changes_gets_full_registration() {
    let (f, name_server, mut client) = start(KEEPS_UNLISTED_TOPICS).await;
    client.call_ok(create_topic_request("T0")).await;
    for (n, next) in [(1, NextReply::Refuse), (2, NextReply::Close)] {
        let before = name_server.registration_count();
        *name_server.next.lock() = next;
        client.call_ok(create_topic_request(&format!("T{n}"))).await;
        f.wait_until(|_| name_server.has_topic(&format!("T{n}"))).await;
        let registration = name_server.received.lock().leader_registrations(before)[0].clone();
        assert!(registration.all_topics, "{next:?}");
        assert_eq!(count_topics(&[&registration]), f.state.topics.all().len());
        // Later registrations contain only changes again.
        let before = name_server.registration_count();
        client.call_ok(create_topic_request(&format!("U{n}"))).await;
        f.wait_until(|_| name_server.has_topic(&format!("U{n}"))).await;
        assert_eq!(count_topics(&name_server.received.lock().leader_registrations(before)), 1);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_server_that_deletes_unlisted_topics_gets_full_registrations() {
    for settings in [DELETES_UNLISTED_TOPICS, ""] {
        let (f, name_server, mut client) = start(settings).await;
        for n in 0..3 {
            client.call_ok(create_topic_request(&format!("T{n}"))).await;
            assert!(name_server.has_topic(&format!("T{n}")));
        }
        client.call_ok(delete_topic_request("T1")).await;
        assert!(!name_server.has_topic("T1"));
        assert!(name_server.received.lock().leader_registrations(0).iter().all(|body| body.all_topics));
        f.stop().await;
    }
}

/// A follower registers no topics. If it became the acting master, a name server that deletes unlisted topics would adopt its
/// empty list and delete all topics.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acting_master_is_disabled_if_name_server_deletes_unlisted_topics() {
    for (settings, stands_in) in [(DELETES_UNLISTED_TOPICS, false), (KEEPS_UNLISTED_TOPICS, true), ("", true)]
    {
        let (f, name_server, _client) = start(settings).await;
        assert_eq!(!name_server.received.lock().acting_masters.is_empty(), stands_in, "{settings:?}");
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_during_registration_are_registered_together() {
    const TOPICS: usize = 30;
    let (f, name_server, mut client) = start(KEEPS_UNLISTED_TOPICS).await;
    client.call_ok(create_topic_request("T")).await;
    let before = name_server.registration_count();
    name_server.hold.send_replace(true);
    // Create-topic requests on one connection run one at a time, so each request gets its own connection.
    let mut clients = Vec::new();
    for n in 0..TOPICS {
        let mut client = f.client().await;
        client.write([create_topic_request(&format!("T{n}"))]).await;
        clients.push(client);
    }
    f.wait_until(|f| (0..TOPICS).all(|n| f.state.topics.has(&format!("T{n}")))).await;
    name_server.hold.send_replace(false);
    for mut client in clients {
        assert_eq!(client.read_answer().await.code, 0);
    }
    f.wait_until(|_| (0..TOPICS).all(|n| name_server.has_topic(&format!("T{n}")))).await;
    let registrations = name_server.registration_count() - before;
    assert!(registrations < TOPICS / 2, "{registrations} for {TOPICS} topics");
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_leader_registers_topics_and_new_one_all() {
    const TOPICS: usize = 20;
    let name_server = NameServer::start(KEEPS_UNLISTED_TOPICS).await;
    let cluster = TestCluster::start_with_name_servers(&[name_server.address()]).await;
    let mut client = cluster.client(cluster.leader().await).await;
    for n in 0..TOPICS {
        client.call_ok(create_topic_request(&format!("T{n}"))).await;
    }
    let before = name_server.registration_count();
    cluster.transfer_leadership().await.call_ok(create_topic_request("T")).await;
    {
        let seen = name_server.received.lock();
        assert!((0..TOPICS).all(|n| seen.topics.contains(&format!("T{n}"))) && seen.topics.contains("T"));
        let is_new = seen.leader_registrations(before).iter().any(|body| body.all_topics);
        assert!(is_new, "the new leader does not continue the old leader's registrations");
        let followers: Vec<_> = seen.registrations.iter().filter(|(id, ..)| *id != 0).collect();
        assert!(followers.len() < TOPICS, "{} registrations of followers", followers.len());
        let bodies: Vec<_> = followers.iter().map(|(_, body, _)| body).collect();
        assert_eq!(count_topics(&bodies), 0);
    }
    cluster.stop().await;
}
