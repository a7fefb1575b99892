//! [`DeniedTopics`]: the topics whose messages a reader must not get.
//!
//! Light queues, retries and dead letters mix the messages of any topics, so the check of a request cannot tell which topics it
//! reads. The scan asks instead, and stops before the first message of a denied topic.

use std::fmt;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::properties::names;

/// The box keeps the pointer thin, because every held pull has one.
struct IsDenied(Box<dyn Fn(&str) -> bool + Send + Sync>);

/// The default denies nothing.
#[derive(Clone, Default)]
pub struct DeniedTopics(Option<Arc<IsDenied>>);

impl DeniedTopics {
    /// A read may wait for a long time, so `is_denied` has to use the rules as they are when it is called.
    pub fn new(is_denied: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(IsDenied(Box::new(is_denied)))))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the denied topic that [guards](names::GUARDED_TOPIC) a retry or a dead letter.
    pub fn guarding<'a>(&self, record: &'a [u8]) -> Option<&'a str> {
        let IsDenied(is_denied) = self.0.as_deref()?;
        RecordView::parse(record).ok()?.property(names::GUARDED_TOPIC).filter(|topic| is_denied(topic))
    }

    pub(crate) fn none() -> &'static Self {
        static NONE: DeniedTopics = DeniedTopics(None);
        &NONE
    }
}

impl fmt::Debug for DeniedTopics {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("DeniedTopics").finish_non_exhaustive()
    }
}

/// The checks of one scan. It asks only when the topic changes from one message to the next.
pub(crate) struct TopicCheck<'a> {
    denied: &'a DeniedTopics,
    last_allowed: String,
}

impl<'a> TopicCheck<'a> {
    pub(crate) fn new(denied: &'a DeniedTopics) -> Self {
        Self { denied, last_allowed: String::new() }
    }

    pub(super) fn is_denied(&mut self, topic: &str) -> bool {
        let Some(IsDenied(is_denied)) = self.denied.0.as_deref().filter(|_| topic != self.last_allowed)
        else {
            return false;
        };
        if is_denied(topic) {
            return true;
        }
        topic.clone_into(&mut self.last_allowed);
        false
    }
}
