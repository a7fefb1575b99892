//! Checks the values of an action before a person is asked to confirm it. The action itself checks them again.

use raftmq_api::{ChangeGroup, ChangeTopic, CreateGroup, Problem, ProblemKind, Request};
use raftmq_broker::metadata::check_lane_rule;
use raftmq_broker::state::Topic;

use super::local::{Members, problem_by_reason, problem_of};
use super::topics::{first_settings, topic_change};
use crate::attributes::{group_change, group_creation};

impl Members {
    /// A change passes unchecked if no member on this node has its topic or consumer group.
    pub(crate) fn validate(&self, request: &Request) -> Result<(), Problem> {
        let mut members =
            self.node.members().into_iter().filter_map(|member| self.running(member.broker_name()));
        let check_topic = |change: ChangeTopic, before: Option<&Topic>| {
            topic_change(change)?.apply(before).map(drop).map_err(problem_by_reason)
        };
        if let Request::CreateGroup(CreateGroup { group, lane_rule: Some(rule), .. })
        | Request::ChangeGroup(ChangeGroup { group, lane_rule: Some(rule), .. }) = request
        {
            check_lane_rule(group, rule.trim()).map_err(problem_of)?;
        }
        match request {
            Request::CreateTopic(new) => check_topic(first_settings(new.clone()), None),
            Request::ChangeTopic(change) => {
                let before = members.find_map(|member| member.state().topics.get(&change.topic));
                before.map_or(Ok(()), |before| check_topic(change.clone(), Some(&before)))
            }
            Request::CreateGroup(new) => {
                group_creation(new)?.apply(None, u32::MAX).map(drop).map_err(problem_of)
            }
            Request::ChangeGroup(change) => {
                let before = members.find_map(|member| member.state().groups.get(&change.group));
                let change = group_change(change)?;
                before.map_or(Ok(()), |before| {
                    change.apply(Some(&before), u32::MAX).map(drop).map_err(problem_of)
                })
            }
            Request::ChangeSetting(change) => {
                let converted = self.node.settings.to_rocketmq(&change.key, &change.value);
                let (name, value) = converted.map_err(|problem| ProblemKind::Invalid.with(problem))?;
                let settings = members.next().map(|member| (*member.server.settings()).clone());
                settings
                    .map_or(Ok(()), |mut settings| settings.set(name, &value).map(drop).map_err(problem_of))
            }
            _ => Ok(()),
        }
    }
}
