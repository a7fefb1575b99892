//! The owners of retry queues, and the rights that follow from that.
//!
//! Consumers that pull read all retries of their group from `%RETRY%GROUP`. Those that pop get them from one
//! queue for each *pair* of a group and a topic, which clients call `%RETRY%GROUP_TOPIC`. That name may also
//! be that of another pair or group, so it proves nothing. A pair owns a queue if its group has an offset
//! there, and it gets a *spare name* if the usual one is not its alone.
//!
//! The retries of a topic with priorities have one queue id for each priority. Queue 0 decides who owns all.

use raftmq_access::{Action, Actions, Need};
use raftmq_message::topic::group_of_retry_topic;

use crate::queue::retry_names::may_be_spare_stem;
use crate::queue::retry_names::possible_pairs;
pub use crate::queue::retry_names::{
    GroupTopic, RESEND_QUEUE_ID, addressee, is_resent_into_child, is_retry_queue, is_retry_queue_of,
    popped_topic,
};
use crate::state::State;

impl<'a> GroupTopic<'a> {
    /// Returns the queues that the pair owns. Pops read the first, and the leader empties a second into it.
    pub fn queues(self, state: &State) -> impl Iterator<Item = String> {
        let names = [self.spare_name(), self.usual_name()];
        names.into_iter().filter(move |name| state.offsets.get(self.group, name, 0).is_some())
    }

    /// Returns the queue for the pair's next retry, which may not exist yet.
    pub(crate) fn unshared_queue(self, state: &State) -> String {
        let usual = self.usual_name();
        let is_free = self.queues(state).next().map_or(!state.topics.has(&usual), |first| first == usual);
        if is_free && !is_shared(state, self.group, &usual) { usual } else { self.spare_name() }
    }

    /// Returns the rights for actions on the pair's retries.
    pub fn needs(self, actions: Actions) -> [Need<'a>; 2] {
        [Need::group(self.group, actions.sub_for_pub()), Need::topic(self.topic, actions)]
    }
}

/// Returns the number of queue ids that a group's pair uses under this name. Only priorities make it more
/// than 1.
pub fn retry_queue_count(state: &State, group: &str, name: &str) -> u32 {
    (0..u32::MAX).take_while(|queue_id| state.offsets.get(group, name, *queue_id).is_some()).count() as u32
}

/// Returns the number of queues that a topic needs for the priorities of pop retries, if it has such.
pub(crate) fn queues_for_priorities(state: &State, name: &str) -> Option<u32> {
    let owners = popping_owners(state, name);
    owners.iter().map(|group| retry_queue_count(state, group, name)).max().filter(|count| *count > 1)
}

/// Returns the groups whose pairs own a queue.
pub(crate) fn popping_owners(state: &State, name: &str) -> Vec<String> {
    let mut groups = Vec::new();
    for GroupTopic { group: stem, .. } in possible_pairs(name) {
        if may_be_spare_stem(stem) {
            groups = state.offsets.groups_with_offsets(name);
            groups.retain(|group| GroupTopic::of_queue(group, name).is_some());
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

/// Returns true if a retry queue belongs to pairs alone, so that it must get no message for a group's pulls.
pub(crate) fn is_for_pops_only(state: &State, name: &str) -> bool {
    pulling_owner(state, name).is_none() && !popping_owners(state, name).is_empty()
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
    name: &str,
    reader: Option<&str>,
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
    let pairs = owners.iter().filter_map(|group| GroupTopic::of_queue(group, name));
    pairs.flat_map(|pair| pair.needs(actions)).try_for_each(require)
}

#[cfg(test)]
mod tests {
    use raftmq_message::topic::{CONSUMER_GROUP_LEN_MAX, TOPIC_NAME_LEN_MAX, validate_topic};
    use raftmq_raft::Table;

    use super::*;
    use crate::state::{GroupCommand, PopCommand, SubscriptionGroup, Topic, TopicCommand};

    fn open(state: &State, group: &str, topic: &str) -> String {
        let name = GroupTopic { group, topic }.unshared_queue(state);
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
        require_topic(state, name, reader, Actions::of(&[Action::Sub]), collect).unwrap();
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
            GroupTopic { group: &"_".repeat(CONSUMER_GROUP_LEN_MAX), topic: &"_".repeat(TOPIC_NAME_LEN_MAX) };
        assert_eq!(validate_topic(&pair.spare_name()), Ok(()));
        assert_eq!(GroupTopic::of_queue(pair.group, &pair.spare_name()), Some(pair));
    }
}
