//! Changes the subscriptions of a client. Only differences are proposed, as clients repeat their whole list.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::child::is_lite_name;
use raftmq_raft::Purpose;
use raftmq_world::hash::hash_of;
use tokio::time::Instant;

use super::service::{ChildPosition, LiteService};
use crate::consume::pop::MembersOf;
use crate::error::{ChildError, Error, NotServing};
use crate::leader::{Entry, Leadership};
use crate::limits::{CHILDREN_PER_COMMAND_MAX, CLIENT_ID_LEN_MAX};
use crate::state::{LiteGroup, LiteSubscriptionCommand, LiteSubscriptions, Subscriber, SubscriptionGroup};

/// Newer clients send a subscription to every broker group, and each of these relays it to the others. The copies arrive within
/// this time, and only the first one may move the consumer group.
const COPIES_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionChange {
    /// In an exclusive group, this takes the names from other clients. The group moves to the position first.
    Add(Option<ChildPosition>),
    Remove,
    /// In an exclusive group, this leaves out the names that another member has.
    Replace,
}

/// A subscription that a client has lost to another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    pub client_id: String,
    pub name: String,
}

impl LiteService {
    /// Returns the subscriptions that clients have lost or were denied, of which they have to be told.
    pub(crate) async fn subscribe(
        self: &Arc<Self>,
        subscriber: &Subscriber,
        change: SubscriptionChange,
        names: &[String],
        members_of: MembersOf<'_>,
    ) -> Result<Vec<Eviction>, Error> {
        let leadership = Leadership::current(&self.replica)?;
        let group = self.group_of(subscriber)?;
        let move_key = match change {
            SubscriptionChange::Add(Some(position)) => Some(hash_of((subscriber, names, position))),
            _ => None,
        };
        let is_exclusive = group.lite().is_some_and(|lite| lite.is_exclusive);
        let turn = match if is_exclusive { Some(hash_of(&group.name)) } else { move_key } {
            Some(key) => Some(self.turns[key as usize % self.turns.len()].clone().lock_owned().await),
            None => None,
        };
        let difference = self.plan(subscriber, &group, change, names, members_of)?;
        if difference.added.is_empty() && move_key.is_some_and(|key| self.has_just_moved(key)) {
            return Ok(Vec::new());
        }
        self.absent_since.lock().remove(subscriber);
        let service = self.clone();
        let subscriber = subscriber.clone();
        // The next request and the receives have to see the change even if the caller has stopped waiting.
        let changing = raftmq_world::spawn(async move {
            let _turn = turn;
            let evictions =
                Box::pin(service.apply(&leadership, &subscriber, &group, change, difference)).await?;
            if let Some(key) = move_key {
                service.recent_moves.lock().insert(key, Instant::now());
            }
            Ok(evictions)
        });
        changing.await.unwrap_or(Err(NotServing::Stopping.into()))
    }

    fn has_just_moved(&self, key: u64) -> bool {
        self.recent_moves.lock().get(&key).is_some_and(|at| at.elapsed() < COPIES_TIME_MAX)
    }

    /// Returns the error with which [`Self::subscribe`] would refuse a request now.
    pub(crate) fn check_subscription(
        &self,
        subscriber: &Subscriber,
        change: SubscriptionChange,
        names: &[String],
        members_of: MembersOf<'_>,
    ) -> Result<(), Error> {
        let group = self.group_of(subscriber)?;
        self.plan(subscriber, &group, change, names, members_of).map(drop)
    }

    fn group_of(&self, Subscriber { group, .. }: &Subscriber) -> Result<Arc<SubscriptionGroup>, Error> {
        self.replica.state().groups.get(group).ok_or_else(|| Error::NoGroup(group.clone()))
    }

    /// Checks a request, and changes nothing.
    fn plan(
        &self,
        subscriber: &Subscriber,
        group: &SubscriptionGroup,
        change: SubscriptionChange,
        names: &[String],
        members_of: MembersOf<'_>,
    ) -> Result<Difference, Error> {
        let lite = group.lite_for(&*self.replica.state().topics.existing_topic(&subscriber.parent)?)?;
        if !(1..=CLIENT_ID_LEN_MAX).contains(&subscriber.client_id.len()) {
            return Err(Error::ClientId(subscriber.client_id.len()));
        } else if !names.iter().all(|name| is_lite_name(name)) {
            return Err(ChildError::IllegalName.into());
        } else if lite.is_wildcard && matches!(change, SubscriptionChange::Add(_)) {
            return Err(ChildError::Wildcard(group.name.clone()).into());
        }
        let names = names.iter().filter(|_| !lite.is_wildcard).map(String::as_str).collect();
        let difference = self.difference(subscriber, lite, change, &names, members_of);
        self.check_limits(subscriber, lite, difference.added.len(), difference.removed.len())?;
        Ok(difference)
    }

    async fn apply(
        self: &Arc<Self>,
        leadership: &Leadership,
        subscriber: &Subscriber,
        group: &Arc<SubscriptionGroup>,
        change: SubscriptionChange,
        difference: Difference,
    ) -> Result<Vec<Eviction>, Error> {
        let Difference { kept, added, removed, mut evictions } = difference;
        let lite = group.lite().ok_or_else(|| ChildError::Unbound(group.name.clone()))?;
        self.unsubscribe(leadership, subscriber, &removed).await?;
        // Offsets move while no client has a name, so that the new one alone gets messages from the new
        // place.
        let wanted = [kept, added.clone()].concat();
        let evicted = self.evict_rivals(leadership, subscriber, lite, &wanted).await?;
        if let SubscriptionChange::Add(Some(position)) = change {
            self.seek(group, Some(wanted), position, true).await?;
        } else if lite.resets_on_eviction {
            let taken = evicted.iter().map(|evicted| evicted.name.clone()).collect();
            self.seek(group, Some(taken), ChildPosition::FIRST, true).await?;
        }
        evictions.extend(evicted);
        for names in added.chunks(CHILDREN_PER_COMMAND_MAX) {
            self.add(leadership, subscriber, lite, names).await?;
            self.pops.wake_children(lite, self.ids_of(lite, names));
        }
        if change == SubscriptionChange::Remove && lite.resets_on_unsubscribe {
            self.seek(group, Some(removed), ChildPosition::FIRST, true).await?;
        }
        Ok(evictions)
    }

    fn ids_of(&self, lite: LiteGroup<'_>, names: &[String]) -> impl Iterator<Item = u32> {
        names
            .iter()
            .filter_map(move |name| Some(self.replica.store().children().find(lite.parent, name)?.queue_id))
    }

    async fn unsubscribe(
        &self,
        leadership: &Leadership,
        subscriber: &Subscriber,
        names: &[String],
    ) -> Result<(), Error> {
        for names in names.chunks(CHILDREN_PER_COMMAND_MAX) {
            let remove =
                LiteSubscriptionCommand::Remove { subscriber: subscriber.clone(), names: names.to_vec() };
            leadership
                .write(Entry::command::<LiteSubscriptions>(Purpose::Consumption, &remove)?)
                .in_time()
                .await?;
        }
        Ok(())
    }

    async fn evict_rivals(
        &self,
        leadership: &Leadership,
        subscriber: &Subscriber,
        lite: LiteGroup<'_>,
        names: &[String],
    ) -> Result<Vec<Eviction>, Error> {
        let mut by_rival: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for name in names {
            for rival in self.rivals(subscriber, lite, name) {
                by_rival.entry(rival).or_default().push(name.clone());
            }
        }
        let mut evictions = Vec::new();
        for (client_id, names) in by_rival {
            let rival = Subscriber { client_id, ..subscriber.clone() };
            self.unsubscribe(leadership, &rival, &names).await?;
            let queue_ids = self.ids_of(lite, &names).collect();
            self.pops.limit_leases(&rival, queue_ids).await?;
            evictions
                .extend(names.into_iter().map(|name| Eviction { client_id: rival.client_id.clone(), name }));
        }
        Ok(evictions)
    }

    fn difference(
        &self,
        subscriber: &Subscriber,
        lite: LiteGroup<'_>,
        change: SubscriptionChange,
        names: &BTreeSet<&str>,
        members_of: MembersOf<'_>,
    ) -> Difference {
        let known = self.replica.state().lite_subscriptions.names_of(subscriber);
        let named = names.iter().map(|name| name.to_string());
        let (kept, mut added): (Vec<_>, _) = named.partition(|name| known.contains(name.as_str()));
        match change {
            SubscriptionChange::Add(_) => Difference { kept, added, ..Difference::default() },
            SubscriptionChange::Remove => Difference { removed: kept, ..Difference::default() },
            SubscriptionChange::Replace => {
                let members = LazyCell::new(|| BTreeSet::from_iter(members_of(lite.name)));
                let is_held = |name: &mut String| {
                    self.rivals(subscriber, lite, name).iter().any(|id| members.contains(id))
                };
                let denied = |name| Eviction { client_id: subscriber.client_id.clone(), name };
                let evictions = added.extract_if(.., is_held).map(denied).collect();
                let removed = known.iter().filter(|name| !names.contains(&***name));
                Difference { kept, added, removed: removed.map(|name| name.to_string()).collect(), evictions }
            }
        }
    }

    /// Returns the ids of the other clients that have a name, if the group is exclusive.
    fn rivals(&self, subscriber: &Subscriber, lite: LiteGroup<'_>, name: &str) -> Vec<String> {
        let table = &self.replica.state().lite_subscriptions;
        let all = lite.is_exclusive.then(|| table.subscribers_of(lite.parent, name)).into_iter().flatten();
        let others = all.filter(|other| other.group == lite.name && other.client_id != subscriber.client_id);
        others.map(|other| other.client_id.clone()).collect()
    }

    fn check_limits(
        &self,
        subscriber: &Subscriber,
        lite: LiteGroup<'_>,
        added: usize,
        removed: usize,
    ) -> Result<(), ChildError> {
        let table = &self.replica.state().lite_subscriptions;
        let max = self.dynamic_config.current().tables.lite_subscriptions;
        let exceeds =
            |count: usize, limit: usize| added > 0 && (count + added).saturating_sub(removed) > limit;
        if exceeds(table.names_of(subscriber).len(), lite.quota) {
            Err(ChildError::ClientQuota(lite.quota))
        } else if exceeds(table.count(), max) {
            Err(ChildError::TooManySubscriptions(max))
        } else {
            Ok(())
        }
    }

    async fn add(
        &self,
        leadership: &Leadership,
        subscriber: &Subscriber,
        lite: LiteGroup<'_>,
        names: &[String],
    ) -> Result<(), Error> {
        let max = self.dynamic_config.current().tables.lite_subscriptions;
        let add = LiteSubscriptionCommand::Add {
            subscriber: subscriber.clone(),
            names: names.to_vec(),
            quota: lite.quota,
            max,
        };
        // There is no timeout, as the turn has to last while the command may still be committed.
        let outcomes = leadership
            .write(Entry::command::<LiteSubscriptions>(Purpose::Consumption, &add)?)
            .await
            .stored()?;
        if outcomes.first::<LiteSubscriptions>() == Some(true) {
            return Ok(());
        }
        // Concurrent requests can pass the first check together.
        self.check_limits(subscriber, lite, names.len(), 0)?;
        Err(ChildError::TooManySubscriptions(max).into())
    }
}

#[derive(Default)]
struct Difference {
    /// The names in the request that the client has already, and keeps.
    kept: Vec<String>,
    added: Vec<String>,
    removed: Vec<String>,
    evictions: Vec<Eviction>,
}
