//! Finds the objects in which no message is claimed.
//!
//! The catalog knows which topics *may* have messages in an object. Only the object's directory tells which
//! ones do, so the leader reads each directory once. It remembers one topic that claims the object,
//! and reads the directory again only when that topic has let the object go.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftmq_archive::{Claimant, Claimants, Class, Object, ObjectId, ReadError, TopicInObject};

use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::retain::claims::{Claim, Rules, Stored, decide};

/// One round reads at most this many directories, and so releases at most this many objects. Their ids fit
/// into a change in the smallest segment.
const DIRECTORIES_PER_ROUND_MAX: usize = 256;
/// A damaged directory is read again after this many rounds, as an operator may have restored its object.
const ROUNDS_BETWEEN_RETRIES: u64 = 360;

enum KeepReason {
    Topic(Arc<str>),
    /// The directory is damaged, so the object stays while any topic may have messages in it.
    Unknown,
}

#[derive(Default)]
pub(super) struct ObjectReview {
    keep_reasons: BTreeMap<ObjectId, KeepReason>,
    rounds: u64,
}

fn claim_of(claimant: Claimant) -> Claim {
    match claimant {
        Claimant::Topic => Claim::Unexpired,
        Claimant::Deleted { deleted_ms } => Claim::Rescue { deleted_ms },
    }
}

/// The second check before a release. It looks at offsets, where the claims look at segments: no queue may
/// begin before the end of its messages in the object. An index of children stays with the objects that it points to.
fn is_still_readable(replica: &Replica, id: ObjectId, stored: &TopicInObject) -> bool {
    // The object may have the messages of an earlier topic with this name.
    let topic = replica.archive().topic(&stored.name, u64::MAX);
    if id.class == Class::CHILDREN {
        return topic.is_some_and(|topic| topic.object_at(id.start).is_some());
    }
    topic.is_some_and(|topic| topic.joined() <= id.attempt && !id.class.is_for_rescues())
        && stored.ends.iter().any(|(queue_id, end)| {
            QueueReader::new(replica, &stored.name, *queue_id).unexpired().start < *end
        })
}

impl ObjectReview {
    /// Returns objects that may be released. It stops early if the store does not answer.
    pub(super) async fn find_unclaimed(&mut self, replica: &Replica, rules: &Rules) -> Vec<ObjectId> {
        let claimants = replica.archive().catalog().claimants();
        let mut unclaimed = Vec::new();
        for object in self.doubtful_objects(&claimants, rules) {
            let topics = match replica.archive().topics_in(&object).await {
                Ok(topics) => topics,
                Err(ReadError::Damaged(_)) => {
                    self.keep_reasons.insert(object.id, KeepReason::Unknown);
                    continue;
                }
                Err(_) => break,
            };
            let holds = |topic: &&TopicInObject| {
                holds(&claimants, rules, &topic.name, object.id)
                    || is_still_readable(replica, object.id, topic)
            };
            let time_of = |topic: &&TopicInObject| {
                let own_time = replica.state().topics.get(&topic.name).and_then(|topic| topic.retention());
                own_time.unwrap_or(rules.settings.time)
            };
            match topics.iter().filter(holds).max_by_key(time_of) {
                Some(topic) => {
                    drop(self.keep_reasons.insert(object.id, KeepReason::Topic(topic.name.as_str().into())))
                }
                None => unclaimed.push(object.id),
            }
        }
        unclaimed
    }

    /// Returns the next objects that have no reason to be kept, and first those that have just lost theirs.
    fn doubtful_objects(&mut self, claimants: &Claimants, rules: &Rules) -> Vec<Object> {
        let list = claimants.objects();
        self.rounds += 1;
        let retries = self.rounds.is_multiple_of(ROUNDS_BETWEEN_RETRIES);
        self.keep_reasons.retain(|id, keep_reason| {
            list.has(*id) && !(retries && matches!(keep_reason, KeepReason::Unknown))
        });
        let mut doubtful = Vec::new();
        let mut unread = Vec::new();
        for object in list.all().filter(|object| !claimants.is_spared(object.id)) {
            match self.keep_reasons.get(&object.id) {
                Some(KeepReason::Topic(topic)) if !holds(claimants, rules, topic, object.id) => {
                    doubtful.push(*object)
                }
                None if unread.len() < DIRECTORIES_PER_ROUND_MAX => unread.push(*object),
                _ => {}
            }
        }
        doubtful.into_iter().chain(unread).take(DIRECTORIES_PER_ROUND_MAX).collect()
    }
}

/// Returns true if a topic's messages in an object keep that object.
fn holds(claimants: &Claimants, rules: &Rules, topic: &str, id: ObjectId) -> bool {
    let claims: Vec<_> = claimants.of(topic, id).map(claim_of).collect();
    !decide(&Stored::Object, rules, &claims).goes()
}
