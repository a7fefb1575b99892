//! Tells an operator the consequences of a retention time.

use std::time::Duration;

use raftmq_api::time::format_duration;
use raftmq_api::tr;
use raftmq_api::{Expiry, PreviewSetting, Problem, ProblemKind, REMOVED_ATTRIBUTE};
use raftmq_broker::queue::reader::QueueReader;
use raftmq_broker::state::{RESERVE_TIME, RETENTION_MS, Topic};

use super::local::{LocalMember, problem_of};

fn changed_topic(before: &Topic, change: &PreviewSetting) -> Result<Topic, Problem> {
    let mut topic = before.clone();
    let second = change.reserve_time.as_deref().map(|value| (RESERVE_TIME, value));
    for (name, value) in second.into_iter().chain([(change.key.as_str(), change.value.as_str())]) {
        if ![RETENTION_MS, RESERVE_TIME].contains(&name) {
            return Err(ProblemKind::Invalid.with(
                "cannot preview the effect of this setting on a single topic: the only retention settings \
                 of a topic are `retention.ms` and `reserve.time`",
            ));
        } else if value == REMOVED_ATTRIBUTE {
            topic.attributes.remove(name);
        } else if value == "-1" || value.parse::<u64>().is_ok() {
            topic.attributes.insert(name.to_owned(), value.to_owned());
        } else {
            return Err(ProblemKind::Invalid.with(format!("{name} has to be a whole number, `-1` or `none`")));
        }
    }
    Ok(topic)
}

impl LocalMember {
    /// Returns the time for which a topic's messages are kept.
    fn time_of(&self, topic: &Topic) -> Duration {
        self.server.settings().retention.time_of(topic, self.broker().replica().archive().is_expected())
    }

    pub(super) fn preview_setting(&self, change: &PreviewSetting) -> Result<Expiry, Problem> {
        let mut settings = (*self.server.settings()).clone();
        let mut topic = None;
        if let Some(name) = &change.topic {
            topic = Some(changed_topic(&*self.existing_topic(name)?, change)?);
        } else {
            let converted = self.node.settings.to_rocketmq(&change.key, &change.value);
            let (name, value) = converted.map_err(|problem| ProblemKind::Invalid.with(problem))?;
            settings.set(name, &value).map_err(problem_of)?;
        }
        let preview = self.broker().preview_expiry(settings.retention, topic).map_err(problem_of)?;
        Ok(Expiry {
            messages: preview.messages,
            at_once: Some(preview.at_once),
            in_children_only: Some(preview.in_children_only),
            ended_rescues: Some(preview.ended_rescues),
        })
    }

    /// Returns the retention time in force, or -1 for no limit.
    pub(super) fn retention_ms(&self, topic: &Topic) -> i64 {
        self.time_of(topic).as_millis().try_into().unwrap_or(-1)
    }

    /// Counts the messages that only the archive has.
    pub(super) fn archived_count(&self, topic: &Topic) -> u64 {
        let replica = self.broker().replica();
        let of_queue = |id| {
            let first_local = replica.store().queue(&topic.name, id).map_or(0, |queue| queue.min_offset());
            first_local.saturating_sub(QueueReader::new(replica, &topic.name, id).unexpired().start)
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
        if topic.is_parent() && self.time_of(&topic) > settings.retention.time {
            notes.push(tr!("answer-retention-lite-topics"));
        }
        if topic.attributes.contains_key(RETENTION_MS) && topic.attributes.contains_key(RESERVE_TIME) {
            notes.push(tr!(
                "answer-retention-attributes-conflict",
                retention_ms = RETENTION_MS,
                reserve_time = RESERVE_TIME
            ));
        }
        notes
    }

    /// Returns a warning if a topic asks for a longer retention than it gets.
    fn cap_note(&self, topic: &Topic) -> Option<String> {
        let time = self.time_of(topic);
        let kept = format_duration(time.as_millis().try_into().ok()?);
        let attribute = if topic.attributes.contains_key(RETENTION_MS) { RETENTION_MS } else { RESERVE_TIME };
        let note = tr!("answer-retention-capped", attribute, kept);
        (topic.retention()? > time).then_some(note)
    }
}

#[cfg(test)]
mod tests {
    use raftmq_api::{ChangeTopic, Request};
    use raftmq_broker::metadata::dynamic_config::RetentionSettings;

    use super::*;

    fn changed(topic: &Topic, attributes: &str) -> Result<Topic, Problem> {
        let attributes = attributes.split(' ').map(str::to_owned).collect();
        let change = Request::from(ChangeTopic { attributes, ..Default::default() });
        changed_topic(topic, &change.expiry_preview().unwrap())
    }

    #[test]
    fn preview_finds_the_limits_after_each_change_of_attributes() {
        let hours = |count: u64| Duration::from_secs(count * 3600);
        let settings = RetentionSettings { time: hours(72), ..Default::default() };
        let topic = changed(&Topic::new("T", 1, 6), "retention.ms=-1 reserve.time=100").unwrap();
        for (attributes, time, has_own_time) in [
            ("reserve.time=1", Duration::MAX, true),
            ("retention.ms=3600000", hours(1), true),
            ("retention.ms=", hours(100), true),
            ("retention.ms= reserve.time=2", hours(2), true),
            ("retention.ms= reserve.time=-1", hours(72), false),
            ("reserve.time= retention.ms=", hours(72), false),
        ] {
            let after = changed(&topic, attributes).unwrap();
            assert_eq!(after.retention().is_some(), has_own_time, "{attributes}");
            assert_eq!(settings.time_of(&after, true), time, "{attributes}");
            assert_eq!(settings.time_of(&after, false), time.min(hours(72)), "{attributes}");
        }
        assert!(changed(&topic, "reserve.time=1h").is_err());
    }
}
