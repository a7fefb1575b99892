//! Combines the parts of a result that the brokers have returned.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use raftmq_api::*;

use crate::cursor::{Cursor, Direction, offset_key};

/// A result of which each broker has a part.
pub(crate) trait Merge {
    /// Adds another broker's part.
    fn absorb(&mut self, other: Self);
}

/// An item of a list.
pub(crate) trait Listed {
    /// Returns the text by which the list is sorted, which is also the item's value for the parameter `after`.
    fn key(&self) -> String;
}

/// An item of a list that shows the content of a message only to some callers.
pub(crate) trait Pending: Listed {
    fn content(&mut self) -> &mut Option<Content>;
}

impl Pending for DelayedMessage {
    fn content(&mut self) -> &mut Option<Content> {
        &mut self.content
    }
}

impl Pending for InFlightMessage {
    fn content(&mut self) -> &mut Option<Content> {
        &mut self.content
    }
}

impl Pending for Transaction {
    fn content(&mut self) -> &mut Option<Content> {
        &mut self.content
    }
}

/// Sorts items by key, and combines those with equal keys.
pub(crate) fn combined<T, K: Ord>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
    absorb: impl Fn(&mut T, T),
) -> Vec<T> {
    let mut by_key = BTreeMap::new();
    for item in items {
        match by_key.entry(key(&item)) {
            Entry::Vacant(entry) => drop(entry.insert(item)),
            Entry::Occupied(entry) => absorb(entry.into_mut(), item),
        }
    }
    by_key.into_values().collect()
}

/// Merges pages of the same list. The result ends where the shortest page does, as that page's next items are unknown.
pub(crate) fn merge_pages<T>(
    pages: Vec<Page<T>>,
    size: usize,
    key: impl Fn(&T) -> String,
    absorb: impl Fn(&mut T, T),
) -> Page<T> {
    let end = pages.iter().filter_map(|page| page.after.clone()).min();
    let items = combined(pages.into_iter().flat_map(|page| page.items), &key, absorb);
    let known = items.into_iter().take_while(|item| end.as_ref().is_none_or(|end| key(item) <= *end));
    let page = Page::first_of(known, size, &key);
    Page { after: page.after.or(end), ..page }
}

pub(crate) fn message_key(message: &Message, direction: Direction) -> String {
    Cursor { time_ms: message.stored_ms, broker: &message.broker, physical_offset: message.physical_offset }
        .key(direction)
}

impl Listed for TopicSummary {
    fn key(&self) -> String {
        self.name.clone()
    }
}

impl Listed for GroupSummary {
    fn key(&self) -> String {
        self.name.clone()
    }
}

impl Listed for User {
    fn key(&self) -> String {
        self.name.clone()
    }
}

impl Listed for Client {
    fn key(&self) -> String {
        format!("{}/{}/{}", percent_encoded(&self.id), percent_encoded(&self.group), self.role as u8)
    }
}

impl Listed for DelayedMessage {
    fn key(&self) -> String {
        Cursor { time_ms: self.due_ms, broker: &self.broker, physical_offset: self.physical_offset }
            .key(Direction::OldestFirst)
    }
}

impl Listed for InFlightMessage {
    fn key(&self) -> String {
        Cursor { time_ms: self.stored_ms, broker: &self.broker, physical_offset: self.physical_offset }
            .key(Direction::OldestFirst)
    }
}

impl Listed for LiteTopic {
    fn key(&self) -> String {
        offset_key(&self.broker, self.number.into())
    }
}

impl Listed for Transaction {
    fn key(&self) -> String {
        offset_key(&self.broker, self.offset)
    }
}

impl Merge for TopicSummary {
    fn absorb(&mut self, other: Self) {
        self.brokers.extend(other.brokers);
        self.queues += other.queues;
        self.messages += other.messages;
        self.stored_per_second += other.stored_per_second;
        self.bytes = self.bytes.zip(other.bytes).map(|(bytes, other)| bytes + other);
        self.message_type = self.message_type.take().or(other.message_type);
        // As an unsigned number, the -1 for no limit is the longest time.
        self.retention_ms =
            self.retention_ms.into_iter().chain(other.retention_ms).min_by_key(|ms| ms.cast_unsigned());
        let groups = self.consumer_groups.take().zip(other.consumer_groups);
        self.consumer_groups =
            groups.map(|(own, other)| combined(own.into_iter().chain(other), String::clone, |_, _| {}));
    }
}

impl Merge for Topic {
    fn absorb(&mut self, other: Self) {
        self.summary.absorb(other.summary);
        self.configs.extend(other.configs);
        self.queue_offsets.extend(other.queue_offsets);
        let samples = self.history.drain(..).chain(other.history);
        self.history = combined(
            samples,
            |sample| sample.time_ms,
            |all, one| all.stored_per_second += one.stored_per_second,
        );
        let groups = self.groups.drain(..).chain(other.groups);
        self.groups = combined(groups, |consumer| consumer.group.clone(), |all, one| all.lag += one.lag);
    }
}

impl Merge for GroupSummary {
    fn absorb(&mut self, other: Self) {
        self.brokers.extend(other.brokers);
        // A consumer connects to every broker.
        self.consumers = self.consumers.max(other.consumers);
        self.lag += other.lag;
        self.lane_lag += other.lane_lag;
        if other.lag_ms > self.lag_ms {
            self.lag_ms = other.lag_ms;
            self.is_oldest_in_lane = other.is_oldest_in_lane;
        }
        self.dead_letters += other.dead_letters;
        self.resent_dead_letters =
            self.resent_dead_letters.zip(other.resent_dead_letters).map(|(count, other)| count + other);
        self.last_dead_letter_ms = self.last_dead_letter_ms.max(other.last_dead_letter_ms);
        self.is_enabled &= other.is_enabled;
        self.is_broadcasting |= other.is_broadcasting;
        self.has_conflicts |= other.has_conflicts;
        self.conflicts_since_ms = self.conflicts_since_ms.into_iter().chain(other.conflicts_since_ms).min();
        // A discard would reach all broker groups.
        self.is_deferred_matched = match (self.deferred, other.deferred) {
            (0, _) => other.is_deferred_matched,
            (_, 0) => self.is_deferred_matched,
            _ => self.is_deferred_matched || other.is_deferred_matched,
        };
        self.deferred += other.deferred;
        self.is_paused |= other.is_paused;
        self.rate_limit = self.rate_limit.or(other.rate_limit);
        self.lane = self.lane.take().into_iter().chain(other.lane).max_by_key(|lane| lane.has_ended);
        let shrunk = self.shrunk_topics.drain(..).chain(other.shrunk_topics);
        self.shrunk_topics = combined(shrunk, String::clone, |_, _| {});
        let topics = self.unordered_topics.drain(..).chain(other.unordered_topics);
        self.unordered_topics = combined(topics, String::clone, |_, _| {});
    }
}

impl Merge for Group {
    fn absorb(&mut self, other: Self) {
        self.summary.absorb(other.summary);
        self.stored_per_second += other.stored_per_second;
        self.consumed_per_second =
            self.consumed_per_second.zip(other.consumed_per_second).map(|(rate, other)| rate + other);
        self.clients = combined(self.clients.drain(..).chain(other.clients), Client::key, Client::absorb);
        let subscriptions = self.subscriptions.drain(..).chain(other.subscriptions);
        self.subscriptions = combined(
            subscriptions,
            |subscription| (subscription.topic.clone(), subscription.expression.clone()),
            |all, one| {
                all.consumers =
                    combined(all.consumers.drain(..).chain(one.consumers), String::clone, |_, _| {})
            },
        );
        let lanes = self.lanes.drain(..).chain(other.lanes);
        self.lanes = combined(
            lanes,
            |lane| lane.name.clone(),
            |all, one| {
                all.has_ended |= one.has_ended;
                all.is_handing_back |= one.is_handing_back;
            },
        );
        let drains = self.drains.drain(..).chain(other.drains);
        self.drains = combined(drains, |drain| drain.consumer.clone(), |all, one| all.is_done &= one.is_done);
        self.awaited_filters =
            combined(self.awaited_filters.drain(..).chain(other.awaited_filters), String::clone, |_, _| {});
        self.is_deferring_suspended |= other.is_deferring_suspended;
        self.is_order_blocked_by_lanes |= other.is_order_blocked_by_lanes;
        let topics = self.topics_with_too_many_filters.drain(..).chain(other.topics_with_too_many_filters);
        self.topics_with_too_many_filters = combined(topics, String::clone, |_, _| {});
        if self.conflicts.is_empty() {
            self.conflicts = other.conflicts;
        }
        let topics = self.unreadable_topics.drain(..).chain(other.unreadable_topics);
        self.unreadable_topics = combined(topics, String::clone, |_, _| {});
        self.held_topics =
            combined(self.held_topics.drain(..).chain(other.held_topics), String::clone, |_, _| {});
        self.leaderless_brokers.extend(other.leaderless_brokers);
        self.shared_client_id = self.shared_client_id.take().or(other.shared_client_id);
        self.in_flight += other.in_flight;
        self.popped_topics =
            combined(self.popped_topics.drain(..).chain(other.popped_topics), String::clone, |_, _| {});
        self.queues.extend(other.queues);
        self.queues.sort_by_key(|queue| std::cmp::Reverse(queue.lag));
        self.history = sum_of_histories(std::mem::take(&mut self.history), other.history);
    }
}

/// Adds two histories of lag. One that has no sample at a time contributes its previous one, and 0 before its first.
fn sum_of_histories(one: Vec<LagSample>, other: Vec<LagSample>) -> Vec<LagSample> {
    let lag_at = |history: &[LagSample], time_ms| {
        history[..history.partition_point(|sample| sample.time_ms <= time_ms)]
            .last()
            .map_or(0, |sample| sample.lag)
    };
    let times =
        combined(one.iter().chain(&other).map(|sample| sample.time_ms), |time_ms| *time_ms, |_, _| {});
    times
        .into_iter()
        .map(|time_ms| LagSample { time_ms, lag: lag_at(&one, time_ms) + lag_at(&other, time_ms) })
        .collect()
}

impl Merge for Reset {
    fn absorb(&mut self, other: Self) {
        self.repeated += other.repeated;
        self.skipped += other.skipped;
        self.skipped_retries = self.skipped_retries.zip(other.skipped_retries).map(|(own, more)| own + more);
        self.queues.extend(other.queues);
    }
}

impl Merge for Client {
    fn absorb(&mut self, other: Self) {
        self.brokers.extend(other.brokers);
    }
}

impl Merge for User {
    fn absorb(&mut self, other: Self) {
        self.brokers.extend(other.brokers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_page_ends_where_the_shortest_page_does() {
        let page = |items: &str, after: Option<&str>| Page {
            items: items.chars().collect(),
            after: after.map(str::to_owned),
        };
        let merged = |pages, size| {
            let page = merge_pages(pages, size, char::to_string, |_, _| {});
            (page.items.into_iter().collect::<String>(), page.after.unwrap_or_default())
        };
        assert_eq!(merged(vec![page("ac", None), page("bc", None)], 3), ("abc".into(), "".into()));
        assert_eq!(merged(vec![page("ac", None), page("bd", None)], 3), ("abc".into(), "c".into()));
        assert_eq!(merged(vec![page("az", None), page("", Some("m"))], 3), ("a".into(), "m".into()));
    }

    #[test]
    fn histories_with_different_samples_add_up() {
        let history = |samples: &[(i64, u64)]| {
            samples.iter().map(|&(time_ms, lag)| LagSample { time_ms, lag }).collect()
        };
        let sum = sum_of_histories(history(&[(1, 10), (3, 30)]), history(&[(2, 1), (3, 2), (4, 3)]));
        assert_eq!(sum.iter().map(|sample| sample.lag).collect::<Vec<_>>(), [10, 11, 32, 33]);
    }
}
