//! The table of the lite topics to which each consumer subscribes. It is replicated because clients repeat
//! their subscriptions only every 30 s, and a new leader has to deliver at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::child_offsets::CHILDREN_FEATURE_LEVEL;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Subscriber {
    pub group: String,
    pub parent: String,
    pub client_id: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LiteSubscriptionCommand {
    /// Has no effect if the subscriber would have more than `quota` names, or all together more than `max`.
    Add {
        subscriber: Subscriber,
        names: Vec<String>,
        quota: usize,
        max: usize,
    },
    Remove {
        subscriber: Subscriber,
        names: Vec<String>,
    },
    RemoveAll(Subscriber),
}

/// The names of one subscriber's lite topics.
pub type LiteNames = Arc<BTreeSet<Arc<str>>>;

#[derive(Debug, Default)]
pub struct LiteSubscriptions(RwLock<Content>);

/// No value of either map is empty.
#[derive(Debug, Default)]
struct Content {
    by_subscriber: BTreeMap<Arc<Subscriber>, LiteNames>,
    by_name: BTreeMap<Arc<str>, Vec<Arc<Subscriber>>>,
    count: usize,
}

impl LiteSubscriptions {
    pub fn count(&self) -> usize {
        self.0.read().count
    }

    pub fn names_of(&self, subscriber: &Subscriber) -> LiteNames {
        self.0.read().by_subscriber.get(subscriber).cloned().unwrap_or_default()
    }

    /// Returns the subscribers of a lite topic, of all groups.
    pub fn subscribers_of(&self, parent: &str, name: &str) -> Vec<Arc<Subscriber>> {
        self.0.read().subscribers_of(parent, name)
    }

    /// Returns a group's subscribers with their names, sorted by client id.
    pub fn of_group(&self, group: &str, parent: &str) -> Vec<(Arc<Subscriber>, LiteNames)> {
        let first = Subscriber { group: group.into(), parent: parent.into(), client_id: String::new() };
        let content = self.0.read();
        let later = content.by_subscriber.range::<Subscriber, _>(first..);
        let own =
            later.take_while(|(subscriber, _)| subscriber.group == group && subscriber.parent == parent);
        own.map(|(subscriber, names)| (subscriber.clone(), names.clone())).collect()
    }

    /// Returns all subscribers, sorted by group.
    pub fn subscribers(&self) -> Vec<Arc<Subscriber>> {
        self.0.read().by_subscriber.keys().cloned().collect()
    }
}

impl Content {
    fn subscribers_of(&self, parent: &str, name: &str) -> Vec<Arc<Subscriber>> {
        self.by_name
            .get(name)
            .into_iter()
            .flatten()
            .filter(|subscriber| subscriber.parent == parent)
            .cloned()
            .collect()
    }

    fn add(&mut self, subscriber: Subscriber, names: Vec<String>) {
        let known = self.by_subscriber.get_key_value(&subscriber).map(|(known, _)| known.clone());
        let subscriber = known.unwrap_or_else(|| subscriber.into());
        for name in names.into_iter().map(Arc::<str>::from) {
            if Arc::make_mut(self.by_subscriber.entry(subscriber.clone()).or_default()).insert(name.clone()) {
                self.by_name.entry(name).or_default().push(subscriber.clone());
                self.count += 1;
            }
        }
    }

    fn remove(&mut self, subscriber: &Subscriber, name: &str) {
        let Some(names) = self.by_subscriber.get_mut(subscriber) else { return };
        self.count -= usize::from(Arc::make_mut(names).remove(name));
        if names.is_empty() {
            self.by_subscriber.remove(subscriber);
        }
        let Some(subscribers) = self.by_name.get_mut(name) else { return };
        subscribers.retain(|other| **other != *subscriber);
        if subscribers.is_empty() {
            self.by_name.remove(name);
        }
    }
}

impl Table for LiteSubscriptions {
    const ID: u8 = 19;
    const NAME: &'static str = "lite subscriptions";
    const IMAGE_VERSION: u8 = 1;
    type Command = LiteSubscriptionCommand;
    /// False if a limit has kept the command from having an effect.
    type Outcome = bool;
    type Image = Vec<(Subscriber, Vec<String>)>;

    fn level(_: &LiteSubscriptionCommand) -> FeatureLevel {
        CHILDREN_FEATURE_LEVEL
    }

    fn apply(&self, command: LiteSubscriptionCommand) -> Result<Self::Outcome, StoreError> {
        let mut content = self.0.write();
        match command {
            LiteSubscriptionCommand::Add { subscriber, names, quota, max } => {
                let known = content.by_subscriber.get(&subscriber);
                let new = names
                    .iter()
                    .filter(|name| known.is_none_or(|known| !known.contains(name.as_str())))
                    .count();
                if new > 0
                    && (known.map_or(0, |known| known.len()) + new > quota || content.count + new > max)
                {
                    return Ok(false);
                }
                content.add(subscriber, names);
            }
            LiteSubscriptionCommand::Remove { subscriber, names } => {
                names.iter().for_each(|name| content.remove(&subscriber, name));
            }
            LiteSubscriptionCommand::RemoveAll(subscriber) => {
                let names = content.by_subscriber.get(&subscriber).cloned().unwrap_or_default();
                names.iter().for_each(|name| content.remove(&subscriber, name));
            }
        }
        Ok(true)
    }

    fn has_image(&self) -> bool {
        self.count() > 0
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        let all = self.0.read().by_subscriber.clone();
        let texts = |names: LiteNames| names.iter().map(|name| name.to_string()).collect();
        move || all.into_iter().map(|(subscriber, names)| ((*subscriber).clone(), texts(names))).collect()
    }

    fn restore(&self, image: Self::Image) -> Result<(), StoreError> {
        let mut content = Content::default();
        image.into_iter().for_each(|(subscriber, names)| content.add(subscriber, names));
        *self.0.write() = content;
        Ok(())
    }
}
