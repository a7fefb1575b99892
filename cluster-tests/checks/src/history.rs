//! The messages that producers sent in a run, and the acknowledgements they received.
//!
//! Each producer sends to one queue and has one message in flight: it sends message n + 1 only after message n was acknowledged
//! or given up. So the queue must have the acknowledged messages of a producer in the same order.
//!
//! A *run* is one execution of a test workload. A *try* is a single send request to a broker; its outcome is *unknown* if
//! the producer cannot tell whether the message was stored, as after a timeout.

use std::collections::BTreeMap;

/// All messages that the producers of one run have sent.
#[derive(Debug, Clone)]
pub struct SendHistory {
    /// The number of the run, which every message body contains.
    pub run: u64,
    /// Start of the run, in µs since the Unix epoch.
    pub began_us: u64,
    /// Length of every message body.
    pub body_bytes: usize,
    /// The producers' messages, indexed by producer number.
    pub producers: Vec<ProducerHistory>,
    /// True if the producers wait as long for a reply as official clients do. Then retries of a send are detected as duplicates,
    /// and a send stores its message at most once. Otherwise each try with an unknown outcome may have stored it.
    pub has_client_timeouts: bool,
    /// The offset of the first unexpired message, by queue id. Queues in which nothing has expired need no entry.
    pub first_offsets: BTreeMap<u32, u64>,
}

/// The messages of one producer.
#[derive(Debug, Clone)]
pub struct ProducerHistory {
    /// The queue to which the producer sends.
    pub queue: u32,
    /// The messages in the order of their sequence numbers, from 0.
    pub messages: Vec<SentMessage>,
}

/// A message with the outcome of all tries to send it.
#[derive(Debug, Clone, Copy)]
pub struct SentMessage {
    /// Time of the first try, in µs since the start of the run.
    pub sent_us: u64,
    /// Tries with an unknown outcome. Each of them may have stored the message once.
    pub unknown_tries: u32,
    /// Sends that ended with an unknown outcome. A send consists of several tries with the same unique key.
    pub unknown_sends: u32,
    /// The reply to the successful try, if there was one.
    pub ack: Option<Ack>,
}

/// The acknowledgement of a stored message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    pub queue_offset: u64,
    pub physical_offset: u64,
    /// The time at which the acknowledgement arrived, in µs since the start of the run.
    pub at_us: u64,
}

impl SendHistory {
    /// Returns the offset of a queue's first unexpired message.
    pub fn first_offset(&self, queue: u32) -> u64 {
        self.first_offsets.get(&queue).copied().unwrap_or(0)
    }

    /// Returns the number of copies that may be stored in addition to the acknowledged one.
    pub fn extra_copies_max(&self, sent: &SentMessage) -> u32 {
        match self.has_client_timeouts {
            true => sent.unknown_sends,
            false => sent.unknown_tries,
        }
    }

    /// Returns the messages of all producers.
    pub fn messages(&self) -> impl Iterator<Item = &SentMessage> {
        self.producers.iter().flat_map(|producer| &producer.messages)
    }

    /// Returns the number of acknowledged messages.
    pub fn acknowledged_count(&self) -> u64 {
        self.messages().filter(|sent| sent.ack.is_some()).count() as u64
    }

    /// Returns the number of messages that were given up without an acknowledgement.
    pub fn unacknowledged_count(&self) -> u64 {
        self.messages().filter(|sent| sent.ack.is_none()).count() as u64
    }

    /// Returns the number of tries with an unknown outcome.
    pub fn unknown_try_count(&self) -> u64 {
        self.messages().map(|sent| u64::from(sent.unknown_tries)).sum()
    }
}
