//! Chooses a consumer's settings if the entry lacks some of its topics. The broker groups with these topics decide whether they
//! deliver in order, and may be the only ones that have the consumer group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_grpc::name_of;
use raftmq_grpc::pb::settings::PubSub;
use raftmq_grpc::pb::{Settings, Subscription};
use tokio::sync::watch;
use tokio::time::timeout;

use super::call::Call;
use super::legs::Legs;
use crate::limits::POP_MESSAGES_MAX;

/// The answer waits this long for other broker groups, because a starting client gives up after a few seconds.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// The answers of further broker groups to the client's present settings, by their names.
pub(super) type Answers = BTreeMap<String, Settings>;

#[derive(Clone)]
pub(super) struct SettingsChoice {
    pub(super) legs: Arc<Legs>,
    pub(super) call: Call,
    pub(super) answers: watch::Receiver<Answers>,
}

fn subscription_of(settings: &Settings) -> Option<&Subscription> {
    match &settings.pub_sub {
        Some(PubSub::Subscription(subscription)) => Some(subscription),
        _ => None,
    }
}

impl SettingsChoice {
    /// Returns the settings for the client, given the entry's answer. A client has one setting for all its topics, so an
    /// orderly answer wins.
    pub(super) async fn choose(&self, mut own: Settings) -> Settings {
        let Some(subscription) = subscription_of(&own).cloned() else { return own };
        let context = &self.call.context;
        let topics = subscription.subscriptions.iter().map(|entry| name_of(&entry.topic));
        let (here, elsewhere): (Vec<_>, Vec<_>) = topics.partition(|topic| context.state.topics.has(topic));
        let Ok(Some(mut answers)) = timeout(ANSWER_TIME, self.ask_holders(&elsewhere)).await else {
            let may_be_orderly = context.recorder().is_orderly_elsewhere(name_of(&subscription.group))
                || elsewhere.iter().any(|topic| context.recorder().holder_of_ordered_topic(topic).is_some());
            if may_be_orderly {
                let receive_batch_size = Some(POP_MESSAGES_MAX as i32);
                let orderly = Subscription { fifo: Some(true), receive_batch_size, ..subscription };
                own.pub_sub = Some(PubSub::Subscription(orderly));
            }
            return own;
        };
        if !here.is_empty() {
            answers.insert(0, own.clone());
        }
        let is_parallel = |answer: &Settings| !subscription_of(answer).is_some_and(Subscription::fifo);
        match answers.into_iter().min_by_key(is_parallel) {
            Some(Settings { pub_sub, backoff_policy, .. }) => Settings { pub_sub, backoff_policy, ..own },
            None => own,
        }
    }

    /// Returns one answer for each of the topics that exists, or `None` if the stream has ended.
    async fn ask_holders(&self, topics: &[&str]) -> Option<Vec<Settings>> {
        let context = &self.call.context;
        let mut found = Vec::new();
        for topic in topics {
            let mut holders = self.legs.holders(context, topic).await;
            // The name servers forget a broker group that is down.
            holders.extend(context.recorder().holder_of_ordered_topic(topic));
            holders.retain(|name| *name != context.config.broker_name && self.legs.can_use(context, name));
            if holders.is_empty() {
                continue;
            }
            holders.iter().for_each(|broker| self.legs.join(&self.call, broker));
            let first = |answers: &Answers| holders.iter().find_map(|broker| answers.get(broker).cloned());
            let mut answers = self.answers.clone();
            found.extend(first(&*answers.wait_for(|answers| first(answers).is_some()).await.ok()?));
        }
        Some(found)
    }
}
