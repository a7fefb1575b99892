//! Tells an operator the consequences of a retention time.

use std::time::Duration;

use raftmq_api::time::format_duration;
use raftmq_api::{Expiry, PreviewSetting, Problem, ProblemKind, REMOVED_ATTRIBUTE};
use raftmq_broker::dynamic_config::RetentionSettings;
use raftmq_broker::state::{RESERVE_TIME, RETENTION_MS, Topic};
use raftmq_broker::whole_queue::WholeQueue;

use super::local::{LocalMember, problem_of};

/// A topic's messages expire beyond this age, or this far from the end of the log.
#[derive(Debug, PartialEq, Eq)]
struct TopicLimits {
    time: Duration,
    bytes: u64,
}

impl TopicLimits {
    const NONE: Self = Self { time: Duration::MAX, bytes: u64::MAX };

    fn new(topic: &Topic, settings: &RetentionSettings, has_archive: bool) -> Self {
        match topic.retention() {
            Some(time) if has_archive => Self { time, ..Self::NONE },
            own => Self {
                time: settings.time.min(own.unwrap_or(Duration::MAX)),
                bytes: settings.bytes.unwrap_or(u64::MAX),
            },
        }
    }

    /// Returns `None` for a time that never ends.
    fn time_ms(&self) -> Option<i64> {
        self.time.as_millis().try_into().ok()
    }
}

fn changed_topic(before: &Topic, change: &PreviewSetting) -> Result<Topic, Problem> {
    let mut topic = before.clone();
    let second = change.reserve_time.as_deref().map(|value| (RESERVE_TIME, value));
    for (name, value) in second.into_iter().chain([(change.key.as_str(), change.value.as_str())]) {
        if ![RETENTION_MS, RESERVE_TIME].contains(&name) {
            return Err(ProblemKind::Invalid.with("a topic has only retention.ms and reserve.time"));
        } else if value == REMOVED_ATTRIBUTE {
            topic.attributes.remove(name);
        } else if value == "-1" || value.parse::<u64>().is_ok() {
            topic.attributes.insert(name.to_owned(), value.to_owned());
        } else {
            return Err(ProblemKind::Invalid.with(format!("{name} has to be a whole number, -1 or none")));
        }
    }
    Ok(topic)
}

impl LocalMember {
    fn limits_of(&self, topic: &Topic, settings: &RetentionSettings) -> TopicLimits {
        TopicLimits::new(topic, settings, self.broker().replica.archive().is_expected())
    }

    pub(super) fn preview_setting(&self, change: &PreviewSetting) -> Result<Expiry, Problem> {
        let before = self.server.settings();
        if let Some(name) = &change.topic {
            let topic = self.existing_topic(name)?;
            let old = self.limits_of(&topic, &before.retention);
            let new = self.limits_of(&changed_topic(&topic, change)?, &before.retention);
            return Ok(Expiry { messages: self.expiring_count(&topic, &old, &new)? });
        }
        let converted = self.node.settings.to_rocketmq(&change.key, &change.value);
        let (name, value) = converted.map_err(|problem| ProblemKind::Invalid.with(problem))?;
        let mut after = (*before).clone();
        after.set(name, &value).map_err(problem_of)?;
        let resumes = before.retention.is_paused && !after.retention.is_paused;
        let mut messages = 0;
        for topic in self.state().topics.all().iter() {
            let old = if resumes { TopicLimits::NONE } else { self.limits_of(topic, &before.retention) };
            messages += self.expiring_count(topic, &old, &self.limits_of(topic, &after.retention))?;
        }
        Ok(Expiry { messages })
    }

    /// Counts the messages of applications beyond those new limits that are lower than the old ones.
    fn expiring_count(&self, topic: &Topic, old: &TopicLimits, new: &TopicLimits) -> Result<u64, Problem> {
        if self.server.is_system_topic(&topic.name) {
            return Ok(0);
        }
        let replica = &self.broker().replica;
        let mut messages = 0;
        for id in 0..topic.queues() {
            let queue = WholeQueue::new(replica, &topic.name, id);
            let mut kept = 0;
            if let Some(ms) = new.time_ms().filter(|_| new.time < old.time) {
                kept = self.offset_at(&topic.name, id, self.now_ms().saturating_sub(ms))?;
            }
            if new.bytes < old.bytes {
                let start = replica.store().max_physical_offset().saturating_sub(new.bytes);
                kept = kept.max(queue.offset_from(start).map_err(|error| ProblemKind::Failed.with(error))?);
            }
            messages += kept.saturating_sub(queue.unexpired().start);
        }
        Ok(messages)
    }

    /// Returns the retention time in force, or -1 for no limit.
    pub(super) fn retention_ms(&self, topic: &Topic) -> i64 {
        self.limits_of(topic, &self.server.settings().retention).time_ms().unwrap_or(-1)
    }

    /// Counts the messages that only the archive has.
    pub(super) fn archived_count(&self, topic: &Topic) -> u64 {
        let replica = &self.broker().replica;
        let of_queue = |id| {
            let first_local = replica.store().queue(&topic.name, id).map_or(0, |queue| queue.min_offset());
            first_local.saturating_sub(WholeQueue::new(replica, &topic.name, id).unexpired().start)
        };
        (0..topic.queues()).map(of_queue).sum()
    }

    /// Counts the topics that ask for a longer retention than they get.
    pub(super) fn capped_topics(&self) -> usize {
        let topics = self.state().topics.all();
        topics.iter().filter(|topic| topic.retention().is_some() && self.cap_note(topic).is_some()).count()
    }

    /// Returns a warning for each way in which a topic's retention differs from what its attributes suggest.
    pub(super) fn retention_notes(&self, name: &str) -> Vec<String> {
        let Some(topic) = self.state().topics.get(name) else { return Vec::new() };
        let mut notes = Vec::from_iter(self.cap_note(&topic));
        let settings = self.server.settings();
        if topic.is_parent() && self.limits_of(&topic, &settings.retention).time > settings.retention.time {
            notes.push("Its lite topics keep their messages only for the broker's time.".to_owned());
        }
        if topic.attributes.contains_key(RETENTION_MS) && topic.attributes.contains_key(RESERVE_TIME) {
            notes.push(format!("Its {RETENTION_MS} overrides its {RESERVE_TIME}: remove one of them."));
        }
        notes
    }

    /// Returns a warning if a topic asks for a longer retention than it gets.
    fn cap_note(&self, topic: &Topic) -> Option<String> {
        let limits = self.limits_of(topic, &self.server.settings().retention);
        let kept = format_duration(limits.time_ms()?.unsigned_abs());
        let attribute = if topic.attributes.contains_key(RETENTION_MS) { RETENTION_MS } else { RESERVE_TIME };
        let note = format!(
            "Its {attribute} has no effect beyond the broker's {kept}: raise retention_hours, or start the \
             nodes with --archive."
        );
        (topic.retention()? > limits.time).then_some(note)
    }
}

#[cfg(test)]
mod tests {
    use raftmq_api::{ChangeTopic, Request};

    use super::*;

    fn changed(topic: &Topic, attributes: &str) -> Result<Topic, Problem> {
        let attributes = attributes.split(' ').map(str::to_owned).collect();
        let change = Request::from(ChangeTopic { attributes, ..Default::default() });
        changed_topic(topic, &change.expiry_preview().unwrap())
    }

    #[test]
    fn preview_finds_the_limits_after_each_change_of_attributes() {
        let hours = |count: u64| Duration::from_secs(count * 3600);
        let settings = RetentionSettings { time: hours(72), bytes: Some(9), ..Default::default() };
        let topic = changed(&Topic::new("T", 1, 6), "retention.ms=-1 reserve.time=100").unwrap();
        for (attributes, time, bytes) in [
            ("reserve.time=1", Duration::MAX, u64::MAX),
            ("retention.ms=3600000", hours(1), u64::MAX),
            ("retention.ms=", hours(100), u64::MAX),
            ("retention.ms= reserve.time=2", hours(2), u64::MAX),
            ("retention.ms= reserve.time=-1", hours(72), 9),
            ("reserve.time= retention.ms=", hours(72), 9),
        ] {
            let after = changed(&topic, attributes).unwrap();
            assert_eq!(
                TopicLimits::new(&after, &settings, true),
                TopicLimits { time, bytes },
                "{attributes}"
            );
            let on_disks = TopicLimits { time: time.min(hours(72)), bytes: 9 };
            assert_eq!(TopicLimits::new(&after, &settings, false), on_disks, "{attributes}");
        }
        assert_eq!(TopicLimits::NONE.time_ms(), None);
        assert!(changed(&topic, "reserve.time=1h").is_err());
    }
}
