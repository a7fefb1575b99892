//! Tells an operator the consequences of a retention time.

use raftmq_api::time::format_duration;
use raftmq_api::{Expiry, PreviewSetting, Problem, ProblemKind};

use super::local::{LocalMember, problem_of};

impl LocalMember {
    pub(super) fn preview_setting(&self, change: &PreviewSetting) -> Result<Expiry, Problem> {
        let converted = self.node.settings.to_rocketmq(&change.key, &change.value);
        let (name, value) = converted.map_err(|problem| ProblemKind::Invalid.with(problem))?;
        let before = self.server.settings();
        let mut after = (*before).clone();
        after.set(name, &value).map_err(problem_of)?;
        let mut messages = 0;
        if after.retention.time < before.retention.time {
            let kept_from_ms = self.now_ms().saturating_sub_unsigned(after.retention.time.as_millis() as u64);
            for topic in
                self.state().topics.all().iter().filter(|own| !self.server.is_system_topic(&own.name))
            {
                for queue in 0..topic.queues() {
                    let first = self.broker().queues.offset_bounds(&topic.name, queue).0;
                    messages += self.offset_at(&topic.name, queue, kept_from_ms)?.saturating_sub(first);
                }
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
