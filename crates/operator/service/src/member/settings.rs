//! The replicated settings of a broker.

use raftmq_api::*;
use raftmq_broker::state::{Scope, SubjectKind, SubscriptionGroup};
use raftmq_cluster::IgnoredSetting;
use raftmq_cluster::level9::{Content, RecordedChange, SETTING_SUBJECT};
use serde_json::json;

use super::local::{LocalMember, problem_of};
use crate::definitions::Definitions;

impl LocalMember {
    /// Returns each setting of the broker group, with true if an operator has changed it at run time.
    fn described_settings(&self) -> Vec<(Setting, bool)> {
        let describe = |(name, value): (&str, String)| {
            let is_changed = self.state().config_overrides.has(name);
            Some((self.node.settings.of_broker(name, &value, is_changed)?, is_changed))
        };
        self.server.settings().values().filter_map(describe).collect()
    }

    pub(super) fn settings(&self) -> Page<Setting> {
        let of_broker = |(setting, _)| Setting { brokers: vec![self.name().to_owned()], ..setting };
        Page::whole(self.described_settings().into_iter().map(of_broker).collect())
    }

    /// Returns the values that this node was started with and that the broker group does not use.
    pub(super) fn ignored_settings(&self) -> Vec<IgnoredSetting> {
        // A new broker group takes the settings file's values before it creates its first topic.
        if self.state().topics.count() == 0 {
            return Vec::new();
        }
        let settings = self.server.settings();
        settings.values().filter_map(|(name, value)| self.node.settings.ignored(name, &value)).collect()
    }

    /// Returns the values that were set for the whole cluster. A later one replaces an earlier one with its key.
    fn cluster_settings(&self) -> impl Iterator<Item = Setting> {
        let records: std::collections::BTreeSet<_> =
            self.server.recorder().read(|set| set.of_kind(SubjectKind::Setting).cloned().collect());
        let recorded = records
            .into_iter()
            .filter(|record| matches!(record.scope, Scope::Among(_)) && record.scope.includes(self.name()))
            .filter_map(|record| {
                let value: String = serde_json::from_slice(&record.value).ok()?;
                self.node.settings.of_broker(&record.subject.name, &value, true)
            });
        self.settings_in_journal().chain(recorded)
    }

    fn settings_in_journal(&self) -> impl Iterator<Item = Setting> {
        self.journal().with_prefix(SETTING_SUBJECT).into_iter().filter_map(|entry| {
            let Content::Operation(request) = RecordedChange::of(&entry).ok()?.content else { return None };
            let Request::ChangeSetting(change) = *request else { return None };
            let (name, value) = self.node.settings.to_rocketmq(&change.key, &change.value).ok()?;
            self.node.settings.of_broker(name, &value, true)
        })
    }

    pub(super) fn definitions(&self) -> Definitions {
        let mut definitions = Definitions::default();
        for (setting, is_changed) in self.described_settings() {
            definitions.changed_settings.extend(is_changed.then(|| setting.key.clone()));
            definitions.settings.insert(setting.key, setting.value);
        }
        definitions.cluster_settings =
            self.cluster_settings().map(|setting| (setting.key, setting.value)).collect();
        let describe = |group: &SubscriptionGroup| {
            let SubscriptionGroup {
                consume_enable,
                consume_message_orderly,
                retry_max_times,
                attributes,
                ..
            } = group;
            json!([consume_enable, consume_message_orderly, retry_max_times, attributes, group.retry_policy])
                .to_string()
        };
        let default = describe(&SubscriptionGroup::new(""));
        let groups = self.state().groups.all();
        let groups = groups.iter().map(|group| (group.name.clone(), describe(group)));
        definitions.groups = groups.filter(|(_, settings)| *settings != default).collect();
        for topic in self.state().topics.all() {
            if self.is_application_topic(&topic.name) {
                definitions
                    .topics
                    .insert(topic.name.clone(), json!([topic.order, topic.attributes]).to_string());
            }
        }
        definitions
    }

    pub(super) async fn change_setting(&self, change: &ChangeSetting) -> Result<(), Problem> {
        let converted = self.node.settings.to_rocketmq(&change.key, &change.value);
        let (name, value) = converted.map_err(|problem| ProblemKind::Invalid.with(problem))?;
        self.server.change_settings(&[(name, &value)]).await.map_err(problem_of)
    }
}
