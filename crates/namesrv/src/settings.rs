//! A name server's settings with RocketMQ's names. Some of them can be changed at run time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use raftmq_message::java_properties;

/// Settings that affect responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamesrvSettings {
    /// A broker is removed if it has not registered for this long, unless its registration specifies a different timeout.
    pub(crate) broker_timeout_ms: u64,
    /// True if a route includes the topic's ordered-topic configuration (`orderTopicConf`).
    pub(crate) orders_routes: bool,
    /// True if clients are allowed to list all topics.
    pub(crate) tells_all_topics: bool,
    /// True if clients are allowed to list the topics of one cluster.
    pub(crate) tells_topics_of_cluster: bool,
    /// True if the response to a broker's registration includes the ordered-topic configuration.
    pub(crate) tells_brokers_orders: bool,
    port: u16,
}

/// Allowed values for the timeout after which a silent broker is removed, in ms.
pub(crate) const TIMEOUT_MS_ALLOWED: RangeInclusive<u64> = 1_000..=600_000;

const TIMEOUT_SETTING: &str = "brokerTimeoutMillis";
/// This setting is always false, which tells brokers that a registration may omit unchanged topics.
const DELETION_SETTING: &str = "deleteTopicWithBrokerRegistration";

impl NamesrvSettings {
    /// Creates settings with the given timeout and port, and RocketMQ's defaults for everything else.
    pub(crate) fn new(broker_timeout_ms: u64, port: u16) -> Self {
        Self {
            broker_timeout_ms,
            orders_routes: false,
            tells_all_topics: true,
            tells_topics_of_cluster: true,
            tells_brokers_orders: true,
            port,
        }
    }

    /// Returns each boolean setting as its RocketMQ name and the field that holds its value.
    fn boolean_settings(&mut self) -> [(&'static str, &mut bool); 4] {
        [
            ("enableAllTopicList", &mut self.tells_all_topics),
            ("enableTopicList", &mut self.tells_topics_of_cluster),
            ("orderMessageEnable", &mut self.orders_routes),
            ("returnOrderTopicConfigToBroker", &mut self.tells_brokers_orders),
        ]
    }

    /// Formats the settings as Java properties, sorted by name.
    pub(crate) fn to_properties(&self) -> String {
        let mut all = vec![
            (TIMEOUT_SETTING, self.broker_timeout_ms.to_string()),
            (DELETION_SETTING, "false".to_owned()),
            ("listenPort", self.port.to_string()),
        ];
        all.extend(self.clone().boolean_settings().map(|(name, is_on)| (name, is_on.to_string())));
        all.sort_unstable();
        java_properties::write(all)
    }

    /// Returns a copy with the changes in `text`, which is in Java properties format. Fails if a name or value is invalid.
    pub(crate) fn with_changes(&self, text: &str) -> Result<Self, String> {
        let mut changed = self.clone();
        for (name, value) in java_properties::read(text) {
            changed.set(&name, &value)?;
        }
        Ok(changed)
    }

    /// Returns a copy with the persisted `overrides` applied. Names and values that this release does not know are ignored.
    pub(crate) fn with_overrides(&self, overrides: &BTreeMap<String, String>) -> Self {
        let mut changed = self.clone();
        for (name, value) in overrides {
            if let Err(reason) = changed.set(name, value) {
                tracing::debug!(reason, "a stored setting is ignored");
            }
        }
        changed
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        if name == TIMEOUT_SETTING {
            let ms = value.parse().ok().filter(|ms| TIMEOUT_MS_ALLOWED.contains(ms));
            self.broker_timeout_ms = ms.ok_or_else(|| {
                let (from, to) = (TIMEOUT_MS_ALLOWED.start(), TIMEOUT_MS_ALLOWED.end());
                format!("{name} must be a number of milliseconds from {from} to {to}, not {value:?}")
            })?;
            return Ok(());
        }
        if name == DELETION_SETTING && value == "false" {
            return Ok(());
        }
        let switch = self.boolean_settings().into_iter().find(|(switch, _)| *switch == name);
        let (_, is_on) =
            switch.ok_or_else(|| format!("{name} cannot be changed while the name server runs"))?;
        *is_on = value.parse().map_err(|_| format!("{name} must be true or false, not {value:?}"))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_changed_all_or_none() {
        let settings = NamesrvSettings::new(30_000, 9876);
        let changed =
            settings.with_changes("orderMessageEnable=true\r\n brokerTimeoutMillis = 5000\n#x\n").unwrap();
        assert!(changed.orders_routes && changed.broker_timeout_ms == 5000);
        let text = changed.to_properties();
        for line in ["orderMessageEnable=true", "listenPort=9876", "deleteTopicWithBrokerRegistration=false"]
        {
            assert!(text.lines().any(|found| found == line), "{text}");
        }
        let overrides = [("listenPort", "1"), ("enableTopicList", "false")];
        let overrides = settings
            .with_overrides(&overrides.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        assert_eq!(overrides, NamesrvSettings { tells_topics_of_cluster: false, ..settings.clone() });
        assert_eq!(settings.with_changes("deleteTopicWithBrokerRegistration=false").unwrap(), settings);
        for (wrong, why) in [
            ("deleteTopicWithBrokerRegistration=true", "cannot be changed"),
            ("listenPort=1", "cannot be changed"),
            ("orderMessageEnable=1", "true or false"),
            ("brokerTimeoutMillis=5", "from 1000 to 600000"),
            ("enableTopicList", "true or false"),
        ] {
            assert!(settings.with_changes(wrong).unwrap_err().contains(why), "{wrong}");
        }
    }
}
