//! Chooses the queue of a send by its priority.

use raftmq_message::batch::BatchIter;
use raftmq_message::properties::{self, names};

use super::encoder::SendRequest;
use crate::state::Topic;

/// Returns the queue for a send's priority; `None` if the producer's choice counts. The error is the reason
/// why the send is invalid.
pub(super) fn queue_by_priority(topic: &Topic, send: &SendRequest<'_>) -> Result<Option<i32>, &'static str> {
    if !topic.has_priorities() {
        return Ok(None);
    } else if !send.is_batch {
        return queue_of_message(topic, send.properties);
    }
    let mut shared = None;
    // The encoder reports a malformed batch.
    for message in BatchIter::new(send.body).map_while(Result::ok) {
        let own = queue_of_message(topic, &message.properties)?;
        // The answer to a batch can name only one queue.
        if *shared.get_or_insert(own) != own {
            return Err(
                "the messages of a batch have different priorities: send one batch for each priority",
            );
        }
    }
    Ok(shared.flatten())
}

fn queue_of_message(topic: &Topic, list: &str) -> Result<Option<i32>, &'static str> {
    // A FIFO message has to stay in the queue of its message group.
    let [Some(priority), None] = properties::get_each(list, [names::PRIORITY, names::SHARDING_KEY]) else {
        return Ok(None);
    };
    let priority = priority.parse().map_err(|_| "the priority has to be a whole number of 0 or more")?;
    Ok(Some(topic.queue_of_priority(priority).cast_signed()))
}
