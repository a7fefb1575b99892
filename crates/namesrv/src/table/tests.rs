use super::*;

const LIMITS: TableLimits = TableLimits { groups: 2, members: 3, topics: 2 };

/// Builds a registration for broker name `b` whose only topic is `T`.
fn member(id: i64, addr: &str, term: i64) -> MemberRegistration {
    let topic = TopicConfig { topic_name: "T".into(), ..TopicConfig::default() };
    MemberRegistration {
        cluster: "c".into(),
        broker: "b".into(),
        id,
        addr: addr.into(),
        node: None,
        ha_addr: format!("ha-{addr}"),
        version: DataVersion { state_version: term, ..DataVersion::default() },
        topics: [("T".to_owned(), topic)].into(),
        unlisted_topics: UnlistedTopics::Gone,
        can_act_as_master: false,
        timeout_ms: 30,
    }
}

/// Returns the broker id and address of each member of the first group in the route of topic `T`.
fn member_addresses(table: &BrokerTable) -> Vec<(i64, String)> {
    table
        .route("T")
        .map_or(Vec::new(), |route| route.broker_datas[0].broker_addrs.clone().into_iter().collect())
}

fn owned_pairs(expected: &[(i64, &str)]) -> Vec<(i64, String)> {
    expected.iter().map(|(id, addr)| (*id, (*addr).to_owned())).collect()
}

#[test]
fn overlong_replication_address_is_refused() {
    let mut table = BrokerTable::new(LIMITS);
    let with_length = |length| MemberRegistration { ha_addr: "a".repeat(length), ..member(0, "one", 5) };
    assert!(matches!(table.register(0, 1, with_length(NAME_BYTES_MAX + 1)), Err(TableError::Name { .. })));
    table.register(0, 1, with_length(0)).unwrap();
}

/// Returns a table with a leader on connection 1, and two followers on connections 2 and 3.
fn three_members() -> BrokerTable {
    let mut table = BrokerTable::new(LIMITS);
    for (connection, id, addr) in [(1, 0, "one"), (2, 2, "two"), (3, 3, "three")] {
        table.register(0, connection, member(id, addr, 5)).unwrap();
    }
    table
}

#[test]
fn new_leader_replaces_the_old_one_at_once() {
    let mut table = three_members();
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "one"), (2, "two"), (3, "three")]));
    table.register(1, 2, member(0, "two", 6)).unwrap();
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "two"), (3, "three")]));
    table.register(1, 1, member(1, "one", 6)).unwrap();
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "two"), (1, "one"), (3, "three")]));
    assert_eq!(table.leader("b"), Some(LeaderAddresses { addr: "two".into(), ha_addr: "ha-two".into() }));
}

#[test]
fn leader_of_an_older_term_is_refused() {
    let mut table = three_members();
    table.register(1, 2, member(0, "two", 6)).unwrap();
    let before = member_addresses(&table);
    let error = table.register(2, 1, member(0, "one", 5)).unwrap_err();
    assert!(matches!(error, TableError::StaleTerm { found: 5, known: 6, .. }), "{error}");
    assert_eq!(member_addresses(&table), before);
    // The old leader "one" is still refused after the newer leader "two" has become a follower. It is accepted again once "two"
    // is removed while leading, because that resets the group's term.
    table.register(3, 2, member(2, "two", 7)).unwrap();
    assert!(table.register(3, 1, member(0, "one", 5)).is_err());
    table.register(4, 2, member(0, "two", 8)).unwrap();
    table.remove_connection(2);
    table.register(5, 1, member(0, "one", 5)).unwrap();
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "one"), (3, "three")]));
}

#[test]
fn cut_off_member_acts_as_master_only_without_alternative() {
    let eligible =
        |id, addr| MemberRegistration { can_act_as_master: true, timeout_ms: 90_000, ..member(id, addr, 5) };
    let mut table = BrokerTable::new(LIMITS);
    for (connection, id, addr) in [(1, 0, "one"), (2, 2, "two"), (3, 3, "three")] {
        table.register(0, connection, eligible(id, addr)).unwrap();
    }
    assert!(!table.may_be_outdated(0, "T"));
    assert!(
        table.mark_cut_off(1, "b", 1, "one")
            && !table.mark_cut_off(1, "b", 1, "x")
            && !table.mark_cut_off(1, "x", 1, "one")
    );
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "two"), (1, "one"), (3, "three")]));
    assert!(table.may_be_outdated(1, "T") && table.may_be_outdated(1, "X"), "it may have been made since");
    // Once the other members are removed, the cut-off member is listed as master, so that consumers can still read from it.
    table.remove_connection(2);
    table.remove_connection(3);
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "one")]));
    assert!(table.may_be_outdated(1, "T"));
    // Once a leader has registered, clients are no longer sent to other name servers.
    table
        .register(
            2,
            2,
            MemberRegistration {
                version: DataVersion { state_version: 6, ..DataVersion::default() },
                ..eligible(0, "two")
            },
        )
        .unwrap();
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "two"), (1, "one")]));
    assert!(!table.may_be_outdated(2, "T"));
    assert!(table.may_be_outdated(3 + LEADER_SILENCE_MS, "T"), "and it is silent");
    table.register(3 + LEADER_SILENCE_MS, 1, eligible(1, "one")).unwrap();
    assert!(!table.may_be_outdated(3 + LEADER_SILENCE_MS, "T"));
}

#[test]
fn follower_registration_does_not_change_the_leader_term() {
    let mut table = BrokerTable::new(LIMITS);
    table.register(0, 1, member(2, "two", 9)).unwrap();
    table.register(0, 2, member(0, "one", 5)).unwrap();
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "one"), (2, "two")]));
}

#[test]
fn late_registration_does_not_replace_a_newer_one() {
    let at = |id, term, timestamp| {
        let version = DataVersion { state_version: term, timestamp, ..DataVersion::default() };
        MemberRegistration { version, ..member(id, "two", term) }
    };
    let mut table = three_members();
    // The member is elected and registers as leader on a new connection (9). Its earlier registrations as a follower then arrive
    // late on the old connection (2).
    table.register(1, 9, at(0, 6, 100)).unwrap();
    for late in [at(2, 5, 50), at(2, 6, 99)] {
        let error = table.register(2, 2, late).unwrap_err();
        assert!(matches!(error, TableError::Stale { .. }), "{error}");
        assert_eq!(member_addresses(&table), owned_pairs(&[(0, "two"), (3, "three")]));
    }
    table.remove_connection(2);
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "two"), (3, "three")]));
    table.register(3, 9, at(0, 6, 100)).unwrap();
    table.register(4, 9, at(2, 7, 0)).unwrap();
    assert_eq!(member_addresses(&table), owned_pairs(&[(2, "two"), (3, "three")]));
}

#[test]
fn only_a_leader_registers_topics() {
    let mut table = BrokerTable::new(LIMITS);
    table.register(0, 1, member(2, "two", 5)).unwrap();
    assert_eq!(table.route("T"), None);
    table.register(0, 2, member(0, "one", 5)).unwrap();
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "one"), (2, "two")]));
    let mut other = member(0, "one", 5);
    other.topics = [("U".to_owned(), TopicConfig::default())].into();
    table.register(1, 2, other).unwrap();
    assert_eq!(table.route("T"), None, "it was deleted");
    assert_eq!(table.topics(None, |_| true), ["U".to_owned()].into());
    assert_eq!(table.topics(Some("other"), |_| true).len(), 0);
}

/// Builds the leader's incremental registration in `term`, based on its earlier registration in term `since`.
fn changes(since: i64, term: i64, put: &[&str], deleted: &[&str]) -> MemberRegistration {
    let version = DataVersion { state_version: since, ..DataVersion::default() };
    let deleted = deleted.iter().map(|&topic| topic.to_owned()).collect();
    MemberRegistration {
        topics: topics(put),
        unlisted_topics: UnlistedTopics::Since(version, deleted),
        ..member(0, "one", term)
    }
}

/// Returns a topic table with the default configuration for each name.
fn topics(names: &[&str]) -> BTreeMap<String, TopicConfig> {
    names.iter().map(|&name| (name.to_owned(), TopicConfig::default())).collect()
}

fn registered_topics(table: &BrokerTable) -> Vec<String> {
    table.topics(None, |_| true).into_iter().collect()
}

#[test]
fn changes_are_merged_into_registered_topics() {
    let mut table = three_members();
    table.register(1, 1, changes(5, 6, &["U"], &[])).unwrap();
    assert_eq!(registered_topics(&table), ["T", "U"]);
    assert_eq!(table.route("T").unwrap().broker_datas[0].broker_addrs.len(), 3);
    table.register(20, 1, changes(6, 7, &[], &["T", "never"])).unwrap();
    assert_eq!(
        (registered_topics(&table), table.data_version("b", "one").unwrap().state_version),
        (vec!["U".to_owned()], 7)
    );
    table.remove_expired_members(31);
    assert_eq!(table.leader("b").map(|leader| leader.addr).as_deref(), Some("one"), "it lives");
    let full = table.register(21, 1, changes(7, 8, &["V", "W"], &[])).unwrap_err();
    assert!(matches!(full, TableError::Full { .. }));
    table.register(21, 1, changes(7, 8, &["U", "V"], &[])).unwrap();
    assert_eq!(registered_topics(&table), ["U", "V"]);
}

#[test]
fn changes_to_an_unknown_version_are_refused() {
    let refused = |table: &mut BrokerTable, registration| {
        let before = registered_topics(table);
        let error = table.register(1, 1, registration).unwrap_err();
        assert!(matches!(error, TableError::UnknownBaseVersion { .. }), "{error}");
        assert_eq!(registered_topics(table), before);
    };
    refused(&mut BrokerTable::new(LIMITS), changes(5, 6, &["U"], &[]));
    let mut table = three_members();
    refused(&mut table, changes(4, 6, &["U"], &[]));
    refused(&mut table, MemberRegistration { addr: "four".into(), ..changes(5, 6, &["U"], &[]) });
    table.register(1, 1, member(1, "one", 5)).unwrap();
    refused(&mut table, changes(5, 6, &["U"], &[]));
    table.register(1, 1, member(0, "one", 6)).unwrap();
    table.remove_connection(1);
    refused(&mut table, changes(6, 6, &["U"], &[]));
}

#[test]
fn registration_without_all_topics_keeps_the_unlisted() {
    let mut table = three_members();
    let unknown = |names| MemberRegistration {
        topics: topics(names),
        unlisted_topics: UnlistedTopics::Unknown,
        ..member(0, "one", 5)
    };
    table.register(1, 1, unknown(&["U"])).unwrap();
    assert_eq!(registered_topics(&table), ["T", "U"]);
    assert!(matches!(table.register(1, 1, unknown(&["V"])).unwrap_err(), TableError::Full { .. }));
    table
        .register(1, 1, MemberRegistration { unlisted_topics: UnlistedTopics::Gone, ..unknown(&["V"]) })
        .unwrap();
    assert_eq!(registered_topics(&table), ["V"]);
}

#[test]
fn silence_and_closed_connections_end_registrations() {
    let mut table = three_members();
    table.register(20, 2, member(2, "two", 5)).unwrap();
    assert!(table.renew_registration(25, "b", "three"));
    assert!(!table.renew_registration(25, "b", "nobody"));
    table.remove_expired_members(30);
    assert_eq!(member_addresses(&table).len(), 3, "the limit is not over yet");
    table.remove_expired_members(31);
    assert_eq!(member_addresses(&table), owned_pairs(&[(2, "two"), (3, "three")]));
    table.register(40, 9, member(3, "three", 5)).unwrap();
    table.remove_connection(3);
    assert_eq!(member_addresses(&table).len(), 2, "it has registered on another connection since");
    table.remove_connection(9);
    table.remove_connection(2);
    assert_eq!((table.route("T"), table.cluster_info()), (None, ClusterInfo::default()));
}

#[test]
fn only_the_member_itself_unregisters() {
    let mut table = three_members();
    table.unregister("b", 0, "two");
    table.unregister("b", 2, "one");
    table.unregister("x", 0, "one");
    assert_eq!(member_addresses(&table).len(), 3);
    table.unregister("b", 0, "one");
    assert_eq!(member_addresses(&table), owned_pairs(&[(2, "two"), (3, "three")]));
}

#[test]
fn eligible_member_acts_as_master_without_a_leader() {
    let mut table = three_members();
    table.register(0, 2, MemberRegistration { can_act_as_master: true, ..member(2, "two", 5) }).unwrap();
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "one"), (2, "two"), (3, "three")]));
    table.remove_connection(1);
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "two"), (3, "three")]));
    assert_eq!(table.leader("b"), None, "it is not the leader for that");
    table.register(1, 3, member(0, "three", 6)).unwrap();
    assert_eq!(member_addresses(&table), owned_pairs(&[(0, "three"), (2, "two")]));
}

#[test]
fn members_with_one_address_are_distinguished_by_node_id() {
    let at = |id, node, term| MemberRegistration {
        node: Some(node),
        can_act_as_master: true,
        timeout_ms: 90_000,
        ..member(id, "one", term)
    };
    let mut table = BrokerTable::new(LIMITS);
    for (connection, id, node) in [(1, 0, 1), (2, 2, 2), (3, 3, 3)] {
        table.register(0, connection, at(id, node, 5)).unwrap();
    }
    let of_all = owned_pairs(&[(0, "one")]);
    assert_eq!(member_addresses(&table), of_all, "clients get the address once");
    assert!(table.mark_cut_off(1, "b", 3, "one") && table.leader("b").is_some());
    table.remove_connection(1);
    assert_eq!((member_addresses(&table), table.leader("b")), (of_all, None), "the others stand in");
    table.register(2, 2, at(0, 2, 6)).unwrap();
    table.register(2, 1, at(1, 1, 6)).unwrap();
    table.remove_connection(1);
    assert!(table.leader("b").is_some());
    table.remove_connection(3);
    table.remove_connection(2);
    assert_eq!(table.members("b"), None);
}

#[test]
fn wiped_write_permission_stays_removed_until_restored() {
    let mut table = three_members();
    let perm = |table: &BrokerTable| table.route("T").unwrap().queue_datas[0].perm;
    assert_eq!((table.set_write_wiped("b", true), perm(&table)), (1, perm::READ));
    table.register(1, 1, member(0, "one", 5)).unwrap();
    assert_eq!(perm(&table), perm::READ, "a registration does not undo it");
    assert_eq!((table.set_write_wiped("b", false), perm(&table)), (1, perm::READ | perm::WRITE));
    assert_eq!(table.set_write_wiped("unknown", true), 0);
}

#[test]
fn topic_is_deleted_only_in_the_given_cluster() {
    let mut table = three_members();
    table.delete_topic("T", Some("other"));
    assert!(table.route("T").is_some());
    table.delete_topic("T", Some("c"));
    assert_eq!(table.route("T"), None);
}

#[test]
fn table_refuses_entries_over_its_limits() {
    let mut table = three_members();
    let full = |error: TableError| matches!(error, TableError::Full { .. });
    assert!(full(table.register(0, 4, member(4, "four", 5)).unwrap_err()));
    let group = |name: &str| MemberRegistration { broker: name.into(), ..member(0, "x", 1) };
    table.register(0, 5, group("b2")).unwrap();
    assert!(full(table.register(0, 5, group("b3")).unwrap_err()));
    let mut many = member(0, "one", 5);
    many.topics = (0..3).map(|n| (format!("t{n}"), TopicConfig::default())).collect();
    assert!(full(table.register(0, 1, many).unwrap_err()));
}

#[test]
fn invalid_registration_is_refused_with_its_own_error() {
    let mut table = three_members();
    let mut refuse = |registration| table.register(0, 1, registration).unwrap_err();
    let negative = refuse(member(-1, "one", 5));
    assert_eq!(negative, TableError::NegativeId(-1));
    let cluster = refuse(MemberRegistration { cluster: "x".into(), ..member(0, "one", 5) });
    assert!(matches!(cluster, TableError::Cluster { .. }));
    assert!(matches!(refuse(member(0, "", 5)), TableError::Name { len: 0, .. }));
    assert!(matches!(refuse(member(0, &"x".repeat(256), 5)), TableError::Name { len: 256, .. }));
    assert_eq!(member_addresses(&table).len(), 3);
}

#[test]
fn topic_with_impossible_queues_leaves_the_others_registered() {
    for count in [-1, i32::MAX] {
        let mut table = three_members();
        let mut broker = member(0, "one", 5);
        broker.topics.insert("U".into(), TopicConfig { write_queue_nums: count, ..TopicConfig::default() });
        table.register(0, 1, broker).unwrap();
        assert!(table.route("T").is_some() && table.route("U").is_none());
    }
}

#[test]
fn versions_and_members_are_returned() {
    let table = three_members();
    assert_eq!(table.data_version("b", "two").unwrap().state_version, 5);
    assert_eq!(table.data_version("b", "nobody"), None);
    assert_eq!(table.members("b").unwrap().broker_addrs.len(), 3);
    assert_eq!(table.members("other"), None);
    assert_eq!(table.any_addr().as_deref(), Some("one"));
    let info = table.cluster_info();
    assert_eq!(info.cluster_addr_table["c"], ["b".to_owned()].into());
    assert_eq!(info.broker_addr_table["b"].broker_addrs[&0], "one");
}
