//! Compares how long the old and the new broker keep the messages of a topic.

use raftmq_message::duration::parse_ms;
use raftmq_remoting::body::TopicConfig;

use crate::findings::Findings;
use crate::profile::Profile;

const HOUR_MS: u64 = 3_600_000;

/// A topic with its broker.
type Side<'a> = (&'a Profile, &'a TopicConfig);

fn hours_in_ms(text: &str) -> Option<u64> {
    Some(text.parse::<u64>().ok()?.saturating_mul(HOUR_MS))
}

/// Returns the time that a topic asks for with the attributes that its broker takes.
fn own_ms((broker, topic): Side<'_>) -> Option<u64> {
    let value = |name: &str| topic.attributes.get(name).filter(|value| broker.takes_attribute(name, value));
    match value("retention.ms").map(String::as_str) {
        Some("-1") => Some(u64::MAX),
        Some(ms) => ms.parse().ok(),
        None => hours_in_ms(value("reserve.time")?),
    }
}

/// Returns the time in force, if it is known. In RocketMQ, only a tiered store heeds a topic's own.
fn kept_ms(side: Side<'_>) -> Option<u64> {
    let (broker, _) = side;
    let setting = broker.settings.get("fileReservedTime")?;
    let of_broker = hours_in_ms(setting).or_else(|| parse_ms(setting))?;
    Some(match own_ms(side) {
        Some(own) if broker.has_archive() => own,
        Some(own) if broker.is_raftmq() => own.min(of_broker),
        Some(own) if broker.is_on("messageStorePlugIn") => own.max(of_broker),
        _ => of_broker,
    })
}

fn describe(ms: u64) -> String {
    match ms {
        u64::MAX => "an unlimited time".to_owned(),
        _ if ms.is_multiple_of(HOUR_MS) => format!("{} h", ms / HOUR_MS),
        _ => format!("{ms} ms"),
    }
}

/// Reports a topic with a time of its own that gets less than it has, or has asked for.
pub(crate) fn compare_retention(old: Side<'_>, new: Side<'_>, findings: &mut Findings) {
    let Some((before, after)) = own_ms(old).max(kept_ms(old)).zip(kept_ms(new)) else { return };
    if after >= before || own_ms(old).or(own_ms(new)).is_none() {
        return;
    }
    let (broker, topic) = new;
    let remedy = match own_ms(new) {
        _ if !broker.is_raftmq() => "raise fileReservedTime on that broker",
        Some(own) if own >= before => "start its nodes with --archive",
        _ => "change the topic's retention.ms or reserve.time",
    };
    let text = format!(
        "{} keeps the messages of {} for {} instead of {}; {remedy}",
        broker.name,
        topic.topic_name,
        describe(after),
        describe(before)
    );
    if old.0.has_archive() {
        findings.differ("retention", text);
    } else {
        findings.note(text);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn table(text: &str) -> BTreeMap<String, String> {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn broker(settings: &str, counters: &str) -> Profile {
        let settings = table(&format!("fileReservedTime=72 {settings}"));
        Profile { name: "b".to_owned(), settings, counters: table(counters) }
    }

    #[test]
    fn shorter_retention_and_archived_messages_are_reported() {
        let rocketmq = broker("", "");
        let earlier = broker("", "raftRole=leader");
        let plain = broker("deleteUnarchivedEnable=false", "raftRole=leader");
        let archiving = broker("deleteUnarchivedEnable=false", "raftRole=leader raftArchiveObjects=2");
        for (old, new, attributes, expected) in [
            (&rocketmq, &plain, "reserve.time=-1", ""),
            (&rocketmq, &archiving, "reserve.time=100", ""),
            (&rocketmq, &plain, "reserve.time=100", "72 h instead of 100 h; start its nodes with --archive"),
            (&rocketmq, &plain, "reserve.time=1", "1 h instead of 72 h"),
            (&plain, &plain, "retention.ms=1", ""),
            (&archiving, &archiving, "retention.ms=-1", ""),
            (&archiving, &plain, "retention.ms=-1", "--waive retention"),
            (&archiving, &rocketmq, "retention.ms=-1", "unlimited time; raise fileReservedTime"),
        ] {
            let topic = TopicConfig { attributes: table(attributes), ..TopicConfig::default() };
            let mut findings = Findings::new(&BTreeSet::new());
            compare_retention((old, &topic), (new, &topic), &mut findings);
            let text = [findings.notes, findings.obstacles].concat().concat();
            assert!(text.contains(expected) && text.is_empty() == expected.is_empty(), "{text}");
        }
        for (name, value) in [("retention.ms", "-1"), ("reserve.time", "100")] {
            assert!(plain.takes_attribute(name, value) && !earlier.takes_attribute(name, value));
        }
        assert!(!plain.takes_attribute("reserve.time", "0"));
        assert!(plain.blind_spots().is_empty());
        assert_eq!(archiving.blind_spots()[0].0, "archive");
    }
}
