//! The names and owners of retry queues.
//!
//! Consumers that pull read all retries of their group from `%RETRY%GROUP`. Those that pop get them from one
//! queue for each *pair* of a group and a topic, which clients call `%RETRY%GROUP_TOPIC`. That name may also
//! be that of another pair or group, so it proves nothing. A pair owns a queue if its group has an offset
//! there, and it gets a *spare name* if the usual one is not its alone.

use raftmq_access::{Action, Actions, Need};
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{
    CONSUMER_GROUP_LEN_MAX, group_of_retry_topic, pop_retry_origins, pop_retry_topic,
};

use crate::state::{State, short_id};

/// A spare name has a `%` and eight hexadecimal digits after the group.
const SPARE_MARK_LEN: usize = 9;

/// A group and a topic that it pops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pair<'a> {
    pub group: &'a str,
    pub topic: &'a str,
}

pub fn is_retry_queue(name: &str) -> bool {
    group_of_retry_topic(name).is_some()
}

/// Returns true if a group's retries of either kind can be in the topic `name`.
pub fn is_retry_queue_of(group: &str, name: &str) -> bool {
    group_of_retry_topic(name) == Some(group) || Pair::of_queue(group, name).is_some()
}

/// Returns the topic whose pop retries a group has in `name`, and otherwise `name` itself.
pub fn popped_topic<'a>(group: &'a str, name: &'a str) -> &'a str {
    Pair::of_queue(group, name).map_or(name, |pair| pair.topic)
}

/// Returns the group that a message in a retry queue is meant for.
pub fn addressee<'a>(record: &RecordView<'a>) -> Option<&'a str> {
    let of_name = group_of_retry_topic(record.topic())?;
    Some(Pair::of_retry(record).map_or(of_name, |pair| pair.group))
}

/// Returns the text that stands for a group in spare names. It is no longer than a group's name may be.
fn spare_stem(group: &str) -> String {
    format!("{group:.0$}%{1:08x}", CONSUMER_GROUP_LEN_MAX - SPARE_MARK_LEN, short_id(group))
}

fn may_be_spare_stem(stem: &str) -> bool {
    stem.bytes().nth_back(SPARE_MARK_LEN - 1) == Some(b'%')
}

impl<'a> Pair<'a> {
    /// Returns the pair of `group` whose queue can have this name.
    pub fn of_queue(group: &'a str, name: &'a str) -> Option<Self> {
        let is_own = |stem: &str| stem == group || may_be_spare_stem(stem) && stem == spare_stem(group);
        pop_retry_origins(name).find(|(stem, _)| is_own(stem)).map(|(_, topic)| Self { group, topic })
    }

    /// Returns the pair for which the broker has stored a pop retry; `None` for any other message.
    pub fn of_retry(record: &RecordView<'a>) -> Option<Self> {
        Self::of_queue(record.property(names::ORIGIN_GROUP)?, record.topic())
    }

    /// Returns the name that clients derive.
    pub fn usual_name(self) -> String {
        pop_retry_topic(self.group, self.topic)
    }

    fn spare_name(self) -> String {
        pop_retry_topic(&spare_stem(self.group), self.topic)
    }

    /// Returns the queues that the pair owns. Pops read the first, and the leader empties a second into it.
    pub fn queues(self, state: &State) -> impl Iterator<Item = String> {
        let names = [self.spare_name(), self.usual_name()];
        names.into_iter().filter(move |name| state.offsets.get(self.group, name, 0).is_some())
    }

    /// Returns the queue for the pair's next retry, which may not exist yet.
    pub(crate) fn unshared_queue(self, state: &State) -> String {
        let usual = self.usual_name();
        let is_free = self.queues(state).next().map_or(!state.topics.has(&usual), |own| own == usual);
        if is_free && !is_shared(state, self.group, &usual) { usual } else { self.spare_name() }
    }

    /// Returns the rights for actions on the pair's retries.
    pub fn needs(self, actions: Actions) -> [Need<'a>; 2] {
        [Need::group(self.group, actions.sub_for_pub()), Need::topic(self.topic, actions)]
    }
}

/// Returns the groups whose pairs own a queue.
pub fn popping_owners(state: &State, name: &str) -> Vec<String> {
    let mut groups = Vec::new();
    for (stem, _) in pop_retry_origins(name) {
        if may_be_spare_stem(stem) {
            groups = state.offsets.groups_with_offsets(name);
            groups.retain(|group| Pair::of_queue(group, name).is_some());
            groups.sort_unstable();
            break;
        } else if state.offsets.get(stem, name, 0).is_some() {
            groups.push(stem.to_owned());
        }
    }
    groups
}

/// Returns the group that pulls its retries from a topic, if it exists or has left its offset there.
pub(crate) fn pulling_owner<'a>(state: &State, name: &'a str) -> Option<&'a str> {
    let exists = |group: &&str| state.groups.has(group) || state.offsets.get(group, name, 0).is_some();
    group_of_retry_topic(name).filter(exists)
}

/// Returns true if a retry queue has another owner than `group`.
pub(crate) fn is_shared(state: &State, group: &str, name: &str) -> bool {
    pulling_owner(state, name).is_some_and(|owner| owner != group)
        || popping_owners(state, name).iter().any(|owner| owner != group)
}

/// Calls `require` with each right that actions on a topic need. `reader` is the group as which the caller
/// consumes. An owner of a retry queue then gets only its own messages, so it needs only its own rights.
///
/// # Errors
/// Returns the first error of `require`.
pub fn require_topic<E>(
    state: &State,
    (name, reader): (&str, Option<&str>),
    actions: Actions,
    mut require: impl FnMut(Need<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut owners = popping_owners(state, name);
    let is_pulled = pulling_owner(state, name).is_some();
    // A request that producers may make shows no message.
    let is_for_puller = reader == group_of_retry_topic(name) || is_pulled && actions.contains(Action::Pub);
    if owners.is_empty() || is_for_puller {
        return require(Need::topic(name, actions));
    }
    if owners.iter().any(|owner| reader == Some(owner)) {
        owners.retain(|owner| reader == Some(owner));
    } else if is_pulled || actions == Actions::of(&[Action::Pub]) {
        require(Need::topic(name, actions))?;
    }
    let pairs = owners.iter().filter_map(|group| Pair::of_queue(group, name));
    pairs.flat_map(|pair| pair.needs(actions)).try_for_each(require)
}

#[cfg(test)]
mod tests {
    use raftmq_message::topic::{TOPIC_NAME_LEN_MAX, validate_topic};
    use raftmq_raft::Table;

    use super::*;
    use crate::state::{GroupCommand, PopCommand, SubscriptionGroup, Topic, TopicCommand};

    fn open(state: &State, group: &str, topic: &str) -> String {
        let name = Pair { group, topic }.unshared_queue(state);
        state.topics.apply(TopicCommand::Put(Topic::new(&name, 1, 6))).unwrap();
        let start = PopCommand::Start { group: group.into(), topic: name.clone(), offsets: vec![(0, 0)] };
        state.pops.apply(start).unwrap();
        name
    }

    fn needs(state: &State, name: &str, reader: Option<&str>) -> String {
        let mut needs = Vec::new();
        let collect = |need: Need<'_>| {
            needs.push(need.to_string().replace("Sub on ", ""));
            Ok::<_, ()>(())
        };
        require_topic(state, (name, reader), Actions::of(&[Action::Sub]), collect).unwrap();
        needs.join(" ")
    }

    #[test]
    fn pairs_and_groups_with_one_name_get_their_own_queues_and_rights() {
        let state = State::default();
        let usual = open(&state, "a", "b_c");
        let spare = open(&state, "a_b", "c");
        assert_eq!([&usual, &open(&state, "a", "b_c")], ["%RETRY%a_b_c"; 2]);
        assert_eq!(needs(&state, &usual, Some("a_b")), "Group:a Topic:b_c");
        assert_eq!(needs(&state, &spare, None), "Group:a_b Topic:c");

        state.groups.apply(GroupCommand::Put(SubscriptionGroup::new("a_b_c"))).unwrap();
        assert!(![&usual, &spare].contains(&&open(&state, "a", "b_c")));
        assert_eq!(needs(&state, &usual, None), "Group:a_b_c Group:a Topic:b_c");
        assert_eq!(needs(&state, &usual, Some("a")), "Group:a Topic:b_c");
        assert_eq!(needs(&state, &usual, Some("a_b_c")), "Group:a_b_c");
    }

    #[test]
    fn longest_names_have_a_valid_spare_name() {
        let pair =
            Pair { group: &"_".repeat(CONSUMER_GROUP_LEN_MAX), topic: &"_".repeat(TOPIC_NAME_LEN_MAX) };
        assert_eq!(validate_topic(&pair.spare_name()), Ok(()));
        assert_eq!(Pair::of_queue(pair.group, &pair.spare_name()), Some(pair));
    }
}
