//! Requires that the sequences have used every way in which an operator changes a broker, or that a reason
//! is stated here. The rows come from the broker's tables, or from the pages that are generated from them.

use std::collections::BTreeSet;

use raftmq_api::OPERATIONS;
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};
use serde_json::json;

/// The rows that have no generator, each list with its reason.
const REASONS: &[(&str, &str)] = &[
    ("SetMember", "the simulator's runs with changes of membership pop meanwhile"),
    ("PutUser DeleteUser 50 51 53 3001 3002 3003 3006 3007 3008", "rights decide who asks, not what is owed"),
    (
        "AddBroker RetireBroker Rebalance DecommissionNode CancelLayoutChange ResizeTopic SpreadTopic",
        "the simulator's runs of the kind `scaling` draw them",
    ),
    ("lane.awaited", "only separately founded broker groups set it, which the process tests cover"),
    ("ForgetStopped", "the model has no broadcasting consumers"),
    ("CancelDelayed", "it proposes the recalls that producers make here"),
    ("ResendMessage", "it only sends a new message, as producers do here"),
    ("SkipMessage", "it writes a dead letter with the end of a lease or with a reset, which have generators"),
    ("RedeliverMessage", "it stores the copy that ResendDeadLetters stores here"),
    ("ImportUsers CopyUsers", "they only store users"),
    ("TakeOverArchive", "it only lets a restored group delete objects that have expired"),
    ("FinishUpgrade", "these members all run one release"),
    ("52 54 3004 3005 3009 3010 100004 100005", "they need a super user, but only read"),
    ("100006", "it carries the actions of the operations table between members"),
    ("513 5002 5003", "they only call the code of the requests 17, 215 and 207, which have generators"),
    ("100 102 order", "only name servers and producers read them"),
    ("disk_max_used disk_clean_forcibly no_forced_cleaning", "they need the simulator's full disks"),
    ("expiry_paused", "the model requires that messages expire"),
    ("busy_after_ms", "it needs concurrent sends to a slow disk"),
    ("store_replies trace", "they concern only system topics"),
    ("rocketmq_limits", "it only refuses calls and shortens pulls, which the front's tests cover"),
    ("queue.type cleanup.policy", "the broker accepts only the default"),
    ("reserve.time", "it gives the time of retention.ms in hours"),
    ("local_retention_bytes", "the sequences with an archive, which run apart, set it"),
    ("local_retention_hours", "it moves the same segments to the archive, by their age"),
    ("delete_unarchived", "it gives up messages while the archive is behind"),
    ("lite.sub.client.max.event.cnt", "it sizes a list that only RocketMQ has"),
    ("topicName groupName attributes", "they hold names, and the attributes that have rows of their own"),
    ("topicFilterType topicSysFlag groupSysFlag", "the broker only stores them for clients"),
    ("brokerId whichBrokerWhenConsumeSlowly", "they suggest a member, and the consumers here ask any"),
];

fn table_rows(page: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| ")).skip(1);
    rows.map(|row| row.split(" | ").map(|cell| cell.trim_matches('`')).collect())
}

/// The modules whose constants name attributes, each with its source.
const CONSTANTS: [(&str, &str); 2] = [
    ("lite_attributes", include_str!("../../../../../crates/broker/src/state/lite_attributes.rs")),
    ("delivery_attributes", include_str!("../../../../../crates/broker/src/state/delivery_attributes.rs")),
];

/// A name in this table is a text, a constant from one of [`CONSTANTS`], or a constant that spells it.
fn attributes() -> Vec<String> {
    let table = include_str!("../../../../../crates/broker/src/metadata/attributes.rs");
    let (table, _) = table.split_once("pub struct AttributeChanges").unwrap();
    // The formatter puts the arguments of a long row on lines of their own.
    let table = table.replace("(\n", "(");
    let rows = table.lines().map(str::trim_start).filter_map(|line| {
        line.strip_prefix("name: ").or_else(|| Some(line.strip_prefix("Attribute::")?.split_once('(')?.1))
    });
    let names =
        rows.filter_map(|row| row.trim_start().split(',').next()).filter(|name| !name.starts_with('&'));
    let spell = |name: &str| match name.split_once("::") {
        Some((module, constant)) => {
            let (_, constants) = CONSTANTS.iter().find(|(known, _)| *known == module).unwrap();
            let (_, definition) = constants.split_once(&format!("const {constant}:")).unwrap();
            definition.split('"').nth(1).unwrap().to_owned()
        }
        None => name.trim_matches('"').to_lowercase().replace('_', "."),
    };
    names.map(spell).collect()
}

fn tables() -> [Vec<String>; 5] {
    let actions = OPERATIONS.iter().filter(|spec| spec.method != "GET").map(|spec| spec.name.to_owned());
    let may_change =
        |right: &str| ["Create", "Update", "Delete", "super"].iter().any(|own| right.contains(own));
    let requests = table_rows(include_str!("../../../../../docs/reference/requests.md"))
        .filter(|row| may_change(row[0]));
    let code_of = |request: &str| request.split(['(', ')']).nth(1).unwrap().to_owned();
    let (_, settings) = include_str!("../../../../../docs/reference/configuration.md")
        .split_once("## Settings of a broker group")
        .unwrap();
    let configs = [json!(TopicConfig::default()), json!(SubscriptionGroupConfig::default())];
    [
        actions.collect(),
        requests.flat_map(|row| row[2].split(", ")).map(code_of).collect(),
        table_rows(settings).map(|row| row[0].split('`').next().unwrap().to_owned()).collect(),
        attributes(),
        configs.iter().flat_map(|config| config.as_object().unwrap().keys().cloned()).collect(),
    ]
}

fn excused_rows() -> impl Iterator<Item = &'static str> {
    REASONS.iter().flat_map(|(rows, _)| rows.split(' '))
}

/// Returns the rows that are not used and have no reason.
pub(super) fn unused_rows(used: &BTreeSet<String>) -> Vec<String> {
    let mut rows = tables().concat();
    rows.retain(|row| !used.contains(row) && excused_rows().all(|excused| excused != row));
    rows
}

/// Asserts that every reason belongs to a row that exists and is not used.
pub(super) fn assert_reasons_hold(used: &BTreeSet<String>) {
    let rows = BTreeSet::from_iter(tables().concat());
    let outdated: Vec<_> = excused_rows().filter(|row| used.contains(*row) || !rows.contains(*row)).collect();
    assert!(outdated.is_empty(), "{outdated:?} have a reason, but are used or are in no table");
}
