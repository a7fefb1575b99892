//! The list of the views of one log.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index.
//!
//! The store knows only the ConsumeQueues and the children by their types: their offsets go on where the log
//! begins or ends, most reads are for a queue, and new messages are reported by queue.

use std::sync::Arc;

use crate::log::topic_changes::{self, TopicChanges};
use crate::views::child_queues::{ChildFunctions, ChildQueues};
use crate::views::consume_queues::ConsumeQueues;
use crate::views::view::View;

/// The views of one log. The caller creates them, and they are empty until the store is opened.
#[derive(Clone, Debug)]
pub struct ViewSet {
    pub(crate) queues: Arc<ConsumeQueues>,
    /// Stays empty unless it is one of `views`.
    pub(crate) children: Arc<ChildQueues>,
    /// All views. The first one is `queues`.
    pub(crate) views: Vec<Arc<dyn View>>,
    /// Reports the topics that a command creates or drops.
    pub(crate) topic_changes: TopicChanges,
}

impl ViewSet {
    /// Creates a set with only the ConsumeQueues, for a log whose commands change no topics.
    pub fn new(queues: ConsumeQueues) -> Self {
        let queues = Arc::new(queues);
        let none = ChildFunctions { names: |_, _| {}, removals: |_| Vec::new() };
        let children = Arc::new(ChildQueues::new(queues.clone(), none));
        Self { views: vec![queues.clone()], queues, children, topic_changes: topic_changes::no_changes }
    }

    /// Sets the function that reads topic changes from a command. All members need the same one, because the queue offsets in the
    /// log depend on it.
    #[must_use]
    pub fn with_topic_changes(self, topic_changes: TopicChanges) -> Self {
        Self { topic_changes, ..self }
    }

    /// Adds the view of children, which is read through [`Store::children`](crate::Store::children).
    pub fn add_children(&mut self, functions: ChildFunctions) {
        self.children = self.add(ChildQueues::new(self.queues.clone(), functions));
    }

    pub fn queues(&self) -> &Arc<ConsumeQueues> {
        &self.queues
    }

    /// Adds a view, and returns a handle through which the caller can read it.
    pub fn add<V: View + 'static>(&mut self, view: V) -> Arc<V> {
        let view = Arc::new(view);
        self.views.push(view.clone());
        view
    }
}
