//! Describes settings for the HTTP API, the web UI and `raftmq settings`, and converts the values that they change.

use raftmq_api::text::quoted;
use raftmq_cluster::{IgnoredSetting, SettingCatalog};

use super::assignment::{Assignment, Origin};
use super::broker_args::GroupValue;
use super::settings::{SETTINGS, Scope, Setting, Target};

/// Describes every setting with the value that a node has read at its start.
pub(super) fn describe_all(effective: &[Assignment]) -> Vec<raftmq_api::Setting> {
    let describe = |setting: &Setting| {
        let given = effective.iter().find(|given| given.setting.key == setting.key);
        raftmq_api::Setting {
            key: setting.key.to_owned(),
            value: given.map(|given| given.value.to_string_lossy().into_owned()).unwrap_or_default(),
            default: setting.default.to_owned(),
            origin: match given.map(|given| &given.origin) {
                None | Some(Origin::Default) => "default".to_owned(),
                Some(Origin::File { path, line }) => format!("{}:{line}", path.display()),
                Some(Origin::Environment) => "environment".to_owned(),
                Some(Origin::Flag) => "flag".to_owned(),
            },
            brokers: Vec::new(),
            unit: setting.unit.to_owned(),
            meaning: setting.meaning.replace('`', ""),
            rocketmq_name: Some(setting.rocketmq.to_owned()).filter(|name| !name.is_empty()),
        }
    };
    SETTINGS.iter().map(describe).collect()
}

pub(crate) struct Catalog {
    /// The result of [`describe_all`], which is in the order of [`SETTINGS`].
    pub(crate) described: Vec<raftmq_api::Setting>,
    pub(crate) group_values: Vec<GroupValue>,
}

impl Catalog {
    fn rows(&self) -> impl Iterator<Item = (&'static Setting, &raftmq_api::Setting)> {
        SETTINGS.iter().zip(&self.described)
    }
}

impl SettingCatalog for Catalog {
    fn of_node(&self) -> Vec<raftmq_api::Setting> {
        self.rows().filter(|(setting, _)| setting.scope != Scope::Group).map(|(_, own)| own.clone()).collect()
    }

    fn of_broker(&self, name: &str, value: &str, is_stored: bool) -> Option<raftmq_api::Setting> {
        // Two keys can stand for one setting, in different units. The first that fits the value is shown.
        let in_own_notation = |(setting, own): (&Setting, &raftmq_api::Setting)| {
            let Target::Group(row) = setting.target else { return None };
            let texts =
                [setting.default, &own.value, value.trim_end_matches("ms"), &row.format.to_own(value)];
            let text = texts.into_iter().find(|text| row.to_rocketmq(text).as_deref() == Ok(value))?;
            Some((own.clone(), text.to_owned()))
        };
        let rows = || self.rows().filter(|(row, _)| row.scope == Scope::Group && row.rocketmq == name);
        // mqadmin can set a time that no key can express, such as 30m for a key in hours.
        let as_stored = || rows().next().map(|(_, own)| (own.clone(), value.to_owned()));
        let (own, value) = rows().find_map(in_own_notation).or_else(as_stored)?;
        let origin = if is_stored { "broker".to_owned() } else { own.origin };
        Some(raftmq_api::Setting { value, origin, ..own })
    }

    fn ignored(&self, name: &str, value: &str) -> Option<IgnoredSetting> {
        let given = self
            .group_values
            .iter()
            .rfind(|given| given.name == name)
            .filter(|given| given.value != value)?;
        let own = self.of_broker(name, &given.value, false)?;
        let actual = self.of_broker(name, value, true)?;
        // Two keys can stand for one setting, in different units.
        let actual =
            if actual.key == own.key { actual.value } else { format!("{}={}", actual.key, actual.value) };
        Some(IgnoredSetting { key: own.key, given: own.value, actual, command: given.command.clone() })
    }

    fn to_rocketmq(&self, key: &str, value: &str) -> Result<(&'static str, String), String> {
        let setting = Setting::find(key).map_err(|problem| format!("{}: {problem}", quoted(key)))?;
        let given = Assignment { setting, value: value.into(), origin: Origin::Flag };
        let with_key = |problem: String| problem.replacen(&format!("--{}", setting.flag()), setting.key, 1);
        given.group_value().map(|converted| (converted.name, converted.value)).map_err(with_key)
    }
}

#[cfg(test)]
mod tests {
    use raftmq_broker::metadata::dynamic_config::DynamicConfig;

    use super::*;

    #[test]
    fn values_of_a_broker_are_shown_as_operators_write_them() {
        let catalog = Catalog { described: describe_all(&[]), group_values: Vec::new() };
        for (name, value) in DynamicConfig::default().values() {
            let shown = catalog.of_broker(name, &value, false).unwrap_or_else(|| panic!("{name} = {value}"));
            assert_eq!((&shown.value, &*shown.origin), (&shown.default, "default"), "{name}");
        }
        for (key, value) in [
            ("retention_hours", "24"),
            ("retention_ms", "1500"),
            ("permission", "read"),
            ("no_forced_cleaning", "true"),
        ] {
            let (name, stored) = catalog.to_rocketmq(key, value).unwrap();
            let shown = catalog.of_broker(name, &stored, true).unwrap();
            assert_eq!((&*shown.key, &*shown.value, &*shown.origin), (key, value, "broker"));
        }
        assert_eq!(catalog.of_broker("unusedGroupReservedTime", "1500ms", true).unwrap().value, "1500ms");
        assert!(
            catalog
                .to_rocketmq("retention_hours", "soon")
                .unwrap_err()
                .starts_with("retention_hours \"soon\": expected")
        );
    }
}
