//! The ages from which messages may expire: the lowest that the settings of a sequence have allowed so far.

use super::debt::EARLY_MS;
use super::step::TOPICS;

pub(super) const HOUR_MS: i64 = 3_600_000;
const DEFAULT_RETENTION_MS: i64 = 72 * HOUR_MS;

#[derive(Clone, Debug)]
pub(super) struct Lifetimes {
    retention_ms: i64,
    unconsumed_ms: i64,
    shortest_ms: i64,
    shortest_owed_ms: i64,
    shortest_of_topic_ms: [i64; TOPICS],
}

impl Default for Lifetimes {
    fn default() -> Self {
        Self {
            retention_ms: DEFAULT_RETENTION_MS,
            unconsumed_ms: 0,
            shortest_ms: DEFAULT_RETENTION_MS,
            shortest_owed_ms: DEFAULT_RETENTION_MS,
            shortest_of_topic_ms: [i64::MAX; TOPICS],
        }
    }
}

impl Lifetimes {
    pub(super) fn configure(&mut self, topic: Option<usize>, key: &str, value: &str) {
        match (key, topic, value.parse::<i64>()) {
            ("retention_ms", _, Ok(ms)) => self.retention_ms = ms,
            ("retention_hours", _, Ok(hours)) => self.retention_ms = hours * HOUR_MS,
            ("retain_unconsumed_hours", _, Ok(hours)) => self.unconsumed_ms = hours * HOUR_MS,
            ("retention_bytes", _, Ok(1..)) => self.shortest_owed_ms = 0,
            ("retention.ms", Some(topic), Ok(ms)) => {
                self.shortest_of_topic_ms[topic] = self.shortest_of_topic_ms[topic].min(ms);
            }
            _ => {}
        }
        self.shortest_owed_ms = self.shortest_owed_ms.min(self.retention_ms + self.unconsumed_ms);
        self.shortest_ms = self.shortest_ms.min(self.retention_ms).min(self.shortest_owed_ms);
    }

    pub(super) fn may_leave_log(&self, age_ms: i64) -> bool {
        age_ms + EARLY_MS >= self.shortest_ms
    }

    pub(super) fn may_expire(&self, topic: usize, age_ms: i64) -> bool {
        self.may_leave_log(age_ms) || self.may_expire_while_owed(topic, age_ms)
    }

    pub(super) fn may_expire_while_owed(&self, topic: usize, age_ms: i64) -> bool {
        age_ms + EARLY_MS >= self.shortest_owed_ms.min(self.shortest_of_topic_ms[topic])
    }
}
