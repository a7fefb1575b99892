//! Tells an operator the consequences of a retention time.

use std::time::Duration;

use raftmq_api::time::format_duration;
use raftmq_api::{Expiry, PreviewSetting, Problem, ProblemKind, TOPIC_RETENTION};

use super::local::{LocalMember, problem_of};

impl LocalMember {
    pub(super) fn preview_setting(&self, change: &PreviewSetting) -> Result<Expiry, Problem> {
        let before = self.server.settings();
        let mut after = (*before).clone();
        if let Some(topic) = &change.topic {
            self.existing_topic(topic)?;
            let ms = change.value.parse().ok().filter(|_| change.key == TOPIC_RETENTION);
            let invalid = || ProblemKind::Invalid.with("a topic has only retention.ms, in milliseconds");
            after.retention.time = Duration::from_millis(ms.ok_or_else(invalid)?);
        } else {
            let converted = self.node.settings.to_rocketmq(&change.key, &change.value);
            let (name, value) = converted.map_err(|problem| ProblemKind::Invalid.with(problem))?;
            after.set(name, &value).map_err(problem_of)?;
        }
        let before = &before.retention;
        let after = &after.retention;
        let resumes = before.is_paused && !after.is_paused;
        let store = self.broker().replica.store();
        let bytes = after.bytes.filter(|bytes| resumes || *bytes < before.bytes.unwrap_or(u64::MAX));
        let kept_from = bytes.map(|bytes| store.max_physical_offset().saturating_sub(bytes));
        let mut messages = 0;
        for topic in self.state().topics.all().iter() {
            let is_other = change.topic.as_ref().is_some_and(|only| *only != topic.name);
            if is_other || self.server.is_system_topic(&topic.name) {
                continue;
            }
            let own_time = topic.retention().unwrap_or(Duration::MAX);
            let time = after.time.min(own_time);
            let kept_from_ms = self.now_ms().saturating_sub_unsigned(time.as_millis() as u64);
            for id in 0..topic.queues() {
                let mut kept = 0;
                if resumes || time < before.time.min(own_time) {
                    kept = self.offset_at(&topic.name, id, kept_from_ms)?;
                }
                if let Some((queue, start)) = store.queue(&topic.name, id).zip(kept_from) {
                    kept =
                        kept.max(queue.offset_from(start).map_err(|error| ProblemKind::Failed.with(error))?);
                }
                messages += kept.saturating_sub(self.broker().queues.offset_bounds(&topic.name, id).0);
            }
        }
        Ok(Expiry { messages })
    }

    /// Returns a warning if a topic asks for a longer retention than its broker has.
    pub(super) fn retention_note(&self, topic: &str) -> Option<String> {
        let limit = self.server.settings().retention.time;
        let kept = format_duration(limit.as_millis() as u64);
        let note =
            format!("Its retention.ms has no effect beyond the broker's {kept}: raise retention_hours.");
        (self.state().topics.get(topic)?.retention()? > limit).then_some(note)
    }
}
