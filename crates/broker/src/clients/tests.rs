use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::error::{FilterError, LimitReached};
use crate::limits::{CLIENT_EXPIRY, Limits};
use crate::queue::filter::Filter;

/// The id of the only connection with another address.
const FROM_OTHER_HOST: u64 = 1_000_000;

struct TestConnection {
    id: u64,
    closed: AtomicBool,
}

impl TestConnection {
    fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }
}

impl Connection for TestConnection {
    fn id(&self) -> u64 {
        self.id
    }
    fn address(&self) -> SocketAddr {
        ([127, 0, 0, if self.id == FROM_OTHER_HOST { 2 } else { 1 }], 1).into()
    }
    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }
}

fn client(id: &str, connection: u64) -> Client<TestConnection> {
    let connection = Arc::new(TestConnection { id: connection, closed: AtomicBool::new(false) });
    Client { id: id.into(), connection, language: "JAVA", version: 493 }
}

/// Builds a consumer's heartbeat data. Each subscription is given as (topic, version, expression).
fn consumer_data(group: &str, subscriptions: &[(&str, i64, &str)]) -> ConsumerData {
    let subscription = |(topic, version, tag): &(&str, i64, &str)| Subscription {
        topic: (*topic).to_owned(),
        version: *version,
        expression: (*tag).to_owned(),
        ..Subscription::default()
    };
    ConsumerData {
        group: group.to_owned(),
        subscriptions: subscriptions.iter().map(subscription).collect(),
        ..ConsumerData::default()
    }
}

fn broadcasting(mut data: ConsumerData) -> ConsumerData {
    data.consume_settings.model = MessageModel::Broadcasting;
    data
}

/// Returns a registry that allows two producer groups and two consumer groups, with two clients each.
fn registry() -> ClientRegistry<TestConnection> {
    ClientRegistry::new(&Limits { groups: 2, clients_per_group: 2, ..Limits::default() })
}

/// Returns the version and the filter with which the member of the consumer group "g" on a connection reads a topic.
fn filter_of(
    clients: &ClientRegistry<TestConnection>,
    connection: u64,
    topic: &str,
) -> Option<(i64, Result<Filter, FilterError>)> {
    let own = clients.audience("g", Some(connection))?.own?;
    own.get(topic).map(|(version, known)| (version, known.filter.clone()))
}

#[test]
fn each_member_keeps_its_own_subscriptions() {
    let clients = ClientRegistry::new(&Limits::default());
    let beat = |id: &str, connection, subs: &[(&str, i64, &str)]| {
        clients.register_consumer(&consumer_data("g", subs), false, &client(id, connection), 0).unwrap();
    };
    beat("new", 2, &[("t", 9, "A||B"), ("u", 9, "*")]);
    beat("old", 1, &[("t", 1, "A")]);
    assert_eq!(filter_of(&clients, 1, "t"), Some((1, Filter::parse("A", None))));
    assert_eq!(filter_of(&clients, 2, "t"), Some((9, Filter::parse("A||B", None))));
    assert_eq!(clients.subscribed_topics("g"), ["t", "u"]);
    assert_eq!(clients.subscriber("g", "t", 1).unwrap().get("t").unwrap().0, 1);
    assert_eq!(Vec::from_iter(clients.disagreeing_groups()), ["g"]);
    // The old consumer changes its subscriptions over a further connection.
    beat("old", remote_connection_id(1, 1), &[("t", 10, "B||A"), ("u", 10, "*")]);
    assert!(clients.disagreeing_groups().is_empty());
}

#[test]
fn membership_changes_alone_notify_members() {
    let clients = registry();
    let data = consumer_data("g", &[("t", 1, "*")]);
    let beat = |client: &Client<TestConnection>, at| {
        clients.register_consumer(&data, false, client, at).unwrap().must_notify_members
    };
    let connections =
        || clients.consumer_connections("g").iter().map(|connection| connection.id()).collect::<Vec<_>>();
    let (a, b) = (client("a", 1), client("b", 2));
    assert!(beat(&a, 0));
    assert!(!beat(&a, 1));
    assert!(beat(&b, 1));
    assert_eq!(clients.consumer_ids("g"), ["a", "b"]);
    assert!(beat(&client("c", 2), 2), "the client id has changed");
    assert_eq!(clients.consumer_ids("g"), ["a", "c"]);
    assert!(!clients.unregister(3, None, Some("g")), "connection 3 is not a member");
    assert_eq!(clients.connection_closed(1), ["g"]);
    assert!(beat(&client("a", 3), 2));
    assert_eq!(connections(), [2, 3]);
    assert!(clients.unregister(2, None, Some("g")));
    assert_eq!(connections(), [3]);
    assert!(clients.connection_closed(3).is_empty(), "no member is left to notify");
    assert!(clients.consumer_ids("g").is_empty());
    assert!(clients.tables.lock().by_connection.is_empty());
}

#[test]
fn broadcast_group_members_are_not_notified() {
    let clients = registry();
    let data = broadcasting(consumer_data("g", &[("t", 1, "*")]));
    for (id, connection) in [("a", 1), ("b", 2)] {
        let effect = clients.register_consumer(&data, false, &client(id, connection), 0).unwrap();
        assert!(!effect.must_notify_members);
    }
    assert!(clients.audience("g", None).unwrap().is_broadcasting());
    assert!(!clients.unregister(1, None, Some("g")));
}

#[test]
fn broadcasting_lite_pull_consumer_is_notified_when_it_joins() {
    let clients = registry();
    let mut data = broadcasting(consumer_data("g", &[("t", 1, "*")]));
    data.consume_settings.kind = ConsumeType::Actively;
    for expected in [true, false] {
        assert_eq!(
            clients.register_consumer(&data, false, &client("a", 1), 0).unwrap().must_notify_members,
            expected
        );
    }
}

#[test]
fn reused_client_id_makes_a_separate_member() {
    let clients = ClientRegistry::<TestConnection>::new(&Limits::default());
    let (old, new) = (client("a", 1), client("a", 2));
    let found = || clients.consumer_client("g", "a").map(|client| client.connection.id());
    let beat = |client, subs: &[(&str, i64, &str)]| {
        clients.register_producer("p", client, 0).unwrap();
        clients.register_consumer(&consumer_data("g", subs), false, client, 0).unwrap().must_notify_members
    };
    assert!(beat(&old, &[("t", 1, "A")]));
    assert!(beat(&new, &[("t", 2, "B")]));
    assert!(!beat(&old, &[("t", 1, "A")]), "a repeated heartbeat adds no member");
    assert_eq!(clients.consumer_ids("g"), ["a", "a"]);
    assert_eq!(clients.consumer_group("g").unwrap().clients.len(), 2);
    assert_eq!((clients.producer_group("p").unwrap().len(), clients.producer_count()), (2, 2));
    assert_eq!(clients.subscription_conflicts("g"), [["a"], ["a"]]);
    assert_eq!((found(), clients.consumer_clients("g").len()), (Some(2), 1));
    assert!(clients.has_newer_connection("g", "a", 1) && !clients.has_newer_connection("g", "a", 2));
    new.connection.close();
    assert_eq!(found(), Some(1), "a closed connection is skipped");

    assert!(clients.unregister(1, Some("p"), Some("g")));
    assert!(clients.connection_closed(1).is_empty(), "the connection has no memberships left");
    assert_eq!(clients.consumer_ids("g"), ["a"]);
    assert_eq!(clients.producer_group("p").unwrap().len(), 1);
    assert!(clients.subscription_conflicts("g").is_empty());
    clients.connection_closed(2);
    assert_eq!(
        (clients.producer_and_consumer_group_counts(), clients.tables.lock().memberships.total),
        ((0, 0), 0)
    );
}

#[test]
fn silent_client_expires_without_another_of_the_same_id() {
    let clients = registry();
    let expiry = CLIENT_EXPIRY.as_millis() as u64;
    for (connection, at) in [(1, 1000), (2, 2000)] {
        clients.register_consumer(&consumer_data("g", &[]), false, &client("a", connection), at).unwrap();
    }
    assert_eq!(clients.remove_silent_clients(1001 + expiry), ["g"]);
    let left = clients.consumer_connections("g");
    assert_eq!(left.iter().map(|connection| connection.id()).collect::<Vec<_>>(), [2]);
}

#[test]
fn silent_clients_expire() {
    let clients = registry();
    let (a, b) = (client("a", 1), client("b", 2));
    let expiry = CLIENT_EXPIRY.as_millis() as u64;
    clients.register_consumer(&consumer_data("g", &[]), false, &a, 1000).unwrap();
    clients.register_consumer(&consumer_data("g", &[]), false, &b, 2000).unwrap();
    clients.register_producer("p", &a, 1000).unwrap();
    assert!(clients.remove_silent_clients(1000 + expiry).is_empty());
    assert_eq!(clients.remove_silent_clients(1001 + expiry), ["g"]);
    assert_eq!(
        (clients.consumer_ids("g"), clients.producer_and_consumer_group_counts()),
        (vec!["b".to_owned()], (0, 1))
    );
}

#[test]
fn newer_subscriptions_replace_older_ones_and_missing_ones_are_removed() {
    let clients = registry();
    let a = client("a", 1);
    let heartbeat = |subs: &[(&str, i64, &str)]| {
        clients.register_consumer(&consumer_data("g", subs), false, &a, 0).unwrap()
    };
    let beat = |subs: &[(&str, i64, &str)]| heartbeat(subs).must_notify_members;
    assert!(clients.audience("g", None).is_none());
    beat(&[("t", 5, "A"), ("u", 1, "*")]);
    let known = |topic: &str| filter_of(&clients, 1, topic);
    let tag = |tag: &str| Filter::parse(tag, None);
    assert_eq!((known("t"), known("u")), (Some((5, tag("A"))), Some((1, Ok(Filter::All)))));
    assert!(!beat(&[("t", 4, "B"), ("u", 1, "*")]));
    assert_eq!(known("t"), Some((5, tag("A"))));
    assert!(beat(&[("t", 6, "B")]));
    assert_eq!((known("t"), known("u")), (Some((6, tag("B"))), None));
    clients.register_consumer(&consumer_data("g", &[]), true, &a, 0).unwrap();
    assert_eq!(known("t"), Some((6, tag("B"))), "a heartbeat without subscriptions changes none");
    for (version, tag, is_filter_changed) in [(6, "A", false), (7, "B", false), (8, "B||C", true)] {
        assert_eq!(heartbeat(&[("t", version, tag)]).is_filter_changed, is_filter_changed, "{version} {tag}");
    }
    assert!(heartbeat(&[("t", 9, " || ")]).is_filter_changed);
    assert!(known("t").unwrap().1.is_err(), "pulls get the error in the expression");
}

#[test]
fn kind_of_consumer_and_spelling_of_tags_are_no_conflict() {
    let clients = ClientRegistry::new(&Limits::default());
    let push = consumer_data("g", &[("t", 1, "*"), ("u", 1, "A||B")]);
    let mut simple = consumer_data("g", &[("t", 2, ""), ("u", 2, "B || A || B")]);
    simple.consume_settings.kind = ConsumeType::Actively;
    simple.subscriptions[1].expression_type.clear();
    clients.register_consumer(&push, false, &client("a", 1), 0).unwrap();
    clients.register_consumer(&simple, false, &client("b", 2), 0).unwrap();
    assert!(clients.subscription_conflicts("g").is_empty());
}

#[test]
fn different_subscriptions_are_reported_as_conflicts() {
    let clients = ClientRegistry::new(&Limits::default());
    let named = |id: &str| client(id, id.as_bytes()[0].into());
    let beat = |id: &str, subs: &[(&str, i64, &str)]| {
        clients.register_consumer(&consumer_data("g", subs), false, &named(id), 0).unwrap();
    };
    beat("a", &[("t", 1, "*"), ("u", 1, "A")]);
    beat("b", &[("u", 2, "A"), ("t", 2, "*")]);
    assert!(clients.subscription_conflicts("g").is_empty(), "neither the order nor the version matters");
    beat("c", &[("t", 3, "*"), ("u", 3, "B")]);
    beat("d", &[("t", 4, "*")]);
    assert_eq!(clients.subscription_conflicts("g"), [vec!["a", "b"], vec!["c"], vec!["d"]]);
    clients.register_consumer(&consumer_data("g", &[]), true, &named("c"), 1).unwrap();
    assert_eq!(
        clients.subscription_conflicts("g").len(),
        3,
        "a heartbeat without subscriptions changes none"
    );
    clients.unregister(named("d").connection.id(), None, Some("g"));
    beat("c", &[("t", 5, "*"), ("u", 5, "A")]);
    assert!(clients.subscription_conflicts("g").is_empty());
    let broadcasting = broadcasting(consumer_data("g", &[("t", 6, "*"), ("u", 6, "A")]));
    clients.register_consumer(&broadcasting, false, &named("b"), 2).unwrap();
    assert_eq!(clients.subscription_conflicts("g"), [vec!["a", "c"], vec!["b"]]);
    clients.connection_closed(named("b").connection.id());
    assert!(clients.subscription_conflicts("g").is_empty());
}

#[test]
fn groups_and_their_clients_are_bounded() {
    let clients = registry();
    for connection in [1, 2] {
        clients.register_producer("p", &client("a", connection), 0).unwrap();
    }
    assert!(clients.register_producer("p", &client("a", 3), 0).is_err());
    // A connection counts as one member, even if it uses several client ids.
    for n in 0..10 {
        clients.register_producer("p", &client(&format!("client-{n}"), 2), 0).unwrap();
    }
    clients.register_producer("q", &client("a", 1), 0).unwrap();
    assert!(clients.register_producer("r", &client("a", 1), 0).is_err());
    for group in ["g", "h"] {
        clients.register_consumer(&consumer_data(group, &[]), false, &client("a", 1), 0).unwrap();
    }
    assert!(clients.register_consumer(&consumer_data("i", &[]), false, &client("a", 1), 0).is_err());
}

#[test]
fn memberships_are_bounded_in_all_and_for_each_connection() {
    let limits = Limits { memberships: 3, memberships_per_connection: 2, ..Limits::default() };
    let clients = ClientRegistry::new(&limits);
    let (a, b) = (client("a", 1), client("b", 2));
    clients.register_producer("p", &a, 0).unwrap();
    clients.register_consumer(&consumer_data("g", &[]), false, &a, 0).unwrap();
    assert!(clients.register_producer("q", &a, 0).unwrap_err().to_string().contains("connection"));
    clients.register_producer("p", &b, 0).unwrap();
    assert!(clients.register_consumer(&consumer_data("g", &[]), false, &b, 0).is_err());
    clients.register_producer("p", &a, 1).unwrap();
    assert!(clients.register_producer("p", &client("a", 3), 1).is_err());
    clients.unregister(1, None, Some("g"));
    clients.register_consumer(&consumer_data("g", &[]), false, &b, 0).unwrap();
    for connection in 1..=2 {
        clients.connection_closed(connection);
    }
    assert_eq!(clients.producer_and_consumer_group_counts(), (0, 0));
    assert_eq!(clients.tables.lock().memberships.total, 0);
}

#[test]
fn subscription_memory_is_bounded_and_freed_with_its_group() {
    let max = 100_000;
    let clients = ClientRegistry::new(&Limits { subscription_bytes: max, ..Limits::default() });
    let a = client("a", 1);
    let costly = |group: &str, version: i64, terms: usize| {
        let mut data = consumer_data(group, &[("t", version, &vec!["a = 'x'"; terms].join(" OR "))]);
        data.subscriptions[0].expression_type = "SQL92".into();
        data
    };
    let beat = |data: &ConsumerData| clients.register_consumer(data, false, &a, 0);
    let accepted = (0..).take_while(|n| beat(&costly(&format!("g{n}"), 1, 50)).is_ok()).count();
    assert!((5..50).contains(&accepted), "{accepted}");
    assert_eq!(beat(&costly("another", 1, 50)), Err(LimitReached::SubscriptionBytes(max).into()));
    assert!(beat(&costly("g0", 2, 100)).is_err());
    assert!(beat(&costly("g0", 3, 50)).is_ok(), "a replacement of the same size is allowed");
    assert!(beat(&costly("g0", 4, 10)).is_ok());
    assert!(clients.tables.lock().subscription_bytes.total <= max);
    assert!(!clients.tables.lock().consumers.contains_key("another"));
    clients.connection_closed(1);
    assert_eq!(clients.tables.lock().subscription_bytes.total, 0);
}

#[test]
fn operation_limit_of_a_group_disables_further_expressions() {
    let clients = ClientRegistry::new(&Limits::default());
    let expression = vec!["a = 'x'"; 100].join(" OR ");
    let topics: Vec<_> = (0..40).map(|n| format!("t{n}")).collect();
    let all: Vec<_> = topics.iter().map(|topic| (topic.as_str(), 1, expression.as_str())).collect();
    let mut data = consumer_data("g", &all);
    for subscription in &mut data.subscriptions {
        subscription.expression_type = "SQL92".into();
    }
    clients.register_consumer(&data, false, &client("a", 1), 0).unwrap();
    let is_usable = |topic: &str| filter_of(&clients, 1, topic).unwrap().1.is_ok();
    assert!(is_usable("t0") && is_usable("t1") && !is_usable("t9"));
}

#[test]
fn heartbeat_of_closed_connection_adds_no_member() {
    let clients = registry();
    let a = client("a", 1);
    a.connection.close();
    clients.register_consumer(&consumer_data("g", &[]), false, &a, 0).unwrap();
    assert_eq!(clients.producer_and_consumer_group_counts(), (0, 0));
}

#[test]
fn address_that_has_filled_the_registry_leaves_the_reserve_to_another() {
    for limits in [
        Limits { groups: 16, ..Limits::default() },
        Limits { memberships: 16, ..Limits::default() },
        Limits { subscription_bytes: 8000, ..Limits::default() },
    ] {
        let clients = ClientRegistry::new(&limits);
        let join = |connection: u64| {
            let data = consumer_data(&connection.to_string(), &[("t", 1, "*")]);
            clients.register_consumer(&data, false, &client("a", connection), 0).is_ok()
        };
        assert!((16..100).contains(&(0..100).filter(|connection| join(*connection)).count()));
        assert!(join(FROM_OTHER_HOST));
    }
}

#[test]
fn list_follows_registrations_and_begins_at_any_client() {
    let clients = ClientRegistry::new(&Limits::default());
    let list = |start| -> Vec<_> {
        let describe = |listed: ListedClient<TestConnection>| {
            let role = if listed.consume_type.is_some() { "consumes" } else { "produces" };
            format!("{} {role} in {} over {}", listed.client.id, listed.group, listed.client.connection.id)
        };
        clients.list_from(start).map(describe).collect()
    };
    for (id, connection, group) in
        [("a", 1, "g"), ("a", 2, "g"), ("a", 2, "h"), ("a@1", 3, "g"), ("old", 4, "g")]
    {
        clients.register_consumer(&consumer_data(group, &[]), false, &client(id, connection), 0).unwrap();
    }
    clients.register_producer("g", &client("a", 1), 0).unwrap();
    clients.register_consumer(&consumer_data("g", &[]), false, &client("a1", 4), 0).unwrap();
    // The encoded ids are "a%401/", "a/" and "a1/".
    let all = [
        "a@1 consumes in g over 3",
        "a produces in g over 1",
        "a consumes in g over 2",
        "a consumes in h over 2",
        "a1 consumes in g over 4",
    ];
    assert_eq!(list(None), all);
    assert_eq!(list(Some(("a", "h"))), all[3..]);
    assert_eq!(list(Some(("a0", "g"))), all[4..]);

    clients.connection_closed(2);
    assert_eq!(list(Some(("a", "g"))), [all[1], "a consumes in g over 1", all[4]]);
    clients.remove_silent_clients(2 * CLIENT_EXPIRY.as_millis() as u64);
    assert!(clients.tables.lock().listing.is_empty());
}
