//! The replicated settings of a broker.

use raftmq_api::*;

use super::local::{LocalMember, problem_of};

impl LocalMember {
    pub(super) fn settings(&self) -> Page<Setting> {
        let describe = |(name, value): (&str, String)| {
            let setting =
                self.node.settings.of_broker(name, &value, self.state().config_overrides.has(name))?;
            Some(Setting { brokers: vec![self.name().to_owned()], ..setting })
        };
        Page::whole(self.server.settings().values().filter_map(describe).collect())
    }

    pub(super) async fn change_setting(&self, change: &ChangeSetting) -> Result<(), Problem> {
        let converted = self.node.settings.to_rocketmq(&change.key, &change.value);
        let (name, value) = converted.map_err(|problem| ProblemKind::Invalid.with(problem))?;
        self.server.change_settings(&[(name, &value)]).await.map_err(problem_of)
    }
}
