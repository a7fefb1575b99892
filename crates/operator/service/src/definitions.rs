//! Finds the settings, consumer groups and topics that differ between broker groups. Such a difference is an *override*,
//! which an operator has made for one broker group, or which dates from an earlier release.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_api::tr;
use raftmq_api::{Finding, FindingName, Severity};
use serde::{Deserialize, Serialize};

/// A finding names at most this many things.
const NAMED_MAX: usize = 10;

/// This holds the definitions that operators have made on one broker group. Each value is a
/// text that is only compared.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Definitions {
    /// The values of all settings, by key.
    pub(crate) settings: BTreeMap<String, String>,
    /// The keys that were changed while the broker group ran.
    pub(crate) changed_settings: BTreeSet<String>,
    /// The values that were set for the whole cluster, by key.
    #[serde(default)]
    pub(crate) cluster_settings: BTreeMap<String, String>,
    /// The consumer groups that do not have the default settings.
    pub(crate) groups: BTreeMap<String, String>,
    /// The order flag and the attributes of each topic of an application.
    pub(crate) topics: BTreeMap<String, String>,
}

/// Compares each broker group with the first one. An operator may want a difference, so these findings are only notes.
pub(crate) fn findings(of_brokers: &[(String, Definitions)]) -> Vec<Finding> {
    let Some(((first, reference), others)) = of_brokers.split_first() else { return Vec::new() };
    let of_cluster: BTreeMap<_, _> =
        of_brokers.iter().flat_map(|(_, one)| one.cluster_settings.clone()).collect();
    let mut findings: Vec<_> = of_brokers
        .iter()
        .filter_map(|(name, one)| overridden_settings(name, one, &of_cluster, of_brokers))
        .collect();
    for (name, other) in others {
        let changed = reference.changed_settings.union(&other.changed_settings);
        let settings = changed.filter(|key| {
            !of_cluster.contains_key(*key)
                && differs_where_both_have(&reference.settings, &other.settings, key)
        });
        let groups: BTreeSet<_> = reference.groups.keys().chain(other.groups.keys()).collect();
        let groups =
            groups.into_iter().filter(|group| reference.groups.get(*group) != other.groups.get(*group));
        let topics = reference
            .topics
            .keys()
            .filter(|topic| differs_where_both_have(&reference.topics, &other.topics, topic));
        let settings = listed(settings).map(|keys| {
            Finding::new(
                FindingName::BrokerOverride,
                Severity::Info,
                tr!("finding-broker-override-settings", name, first, keys),
                tr!("finding-broker-override-settings-remedy"),
            )
        });
        let groups = listed(groups).map(|groups| {
            Finding::new(
                FindingName::BrokerOverride,
                Severity::Info,
                tr!("finding-broker-override-groups", name, first, groups),
                tr!("finding-broker-override-groups-remedy"),
            )
        });
        let topics = listed(topics).map(|topics| {
            Finding::new(
                FindingName::BrokerOverride,
                Severity::Info,
                tr!("finding-broker-override-topics", name, first, topics),
                tr!("finding-broker-override-topics-remedy"),
            )
        });
        let all = [settings, groups, topics].into_iter().flatten();
        findings.extend(all.map(|finding| Finding { broker: Some(name.clone()), ..finding }));
    }
    findings
}

/// A value that all broker groups share is no override, whichever tool has set it.
fn overridden_settings(
    name: &str,
    own: &Definitions,
    of_cluster: &BTreeMap<String, String>,
    all: &[(String, Definitions)],
) -> Option<Finding> {
    let is_override = |key: &&String| {
        differs_where_both_have(of_cluster, &own.settings, key)
            && all.iter().any(|(_, other)| differs_where_both_have(&other.settings, &own.settings, key))
    };
    let text =
        tr!("finding-broker-override-cluster", name, names = listed(of_cluster.keys().filter(is_override))?);
    let remedy = tr!("finding-broker-override-settings-remedy");
    Some(Finding {
        broker: Some(name.to_owned()),
        ..Finding::new(FindingName::BrokerOverride, Severity::Info, text, remedy)
    })
}

fn differs_where_both_have(
    one: &BTreeMap<String, String>,
    other: &BTreeMap<String, String>,
    key: &str,
) -> bool {
    one.get(key).zip(other.get(key)).is_some_and(|(one, other)| one != other)
}

/// Returns `None` if there are no names.
fn listed<'a>(mut names: impl Iterator<Item = &'a String>) -> Option<String> {
    let mut named: Vec<_> = names.by_ref().take(NAMED_MAX).map(String::as_str).collect();
    named.extend(names.next().map(|_| "…"));
    (!named.is_empty()).then(|| named.join(", "))
}
