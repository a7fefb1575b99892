//! The children that delayed and transactional messages will create. They count towards the limits from the
//! send on, as a delivery cannot be refused. A member knows only those of the sends that it has accepted.

use std::collections::VecDeque;

use raftmq_world::hash::{HashSet, hash_of};

/// A promise ends this long after its time, as its message may be recalled or rolled back. That covers the
/// longest of the default delay levels.
const GRACE_MS: i64 = 2 * 3600 * 1000;

#[derive(Default)]
pub(super) struct PromisedChildren {
    /// The promises in the order in which they are reviewed.
    line: VecDeque<Promise>,
    hashes: HashSet<u64>,
    name_bytes: usize,
}

struct Promise {
    parent: Box<str>,
    name: Box<str>,
    until_ms: i64,
}

impl PromisedChildren {
    /// Returns their number, and the bytes of their names.
    pub(super) fn totals(&self) -> (usize, usize) {
        (self.line.len(), self.name_bytes)
    }

    pub(super) fn has(&self, parent: &str, name: &str) -> bool {
        self.hashes.contains(&hash_of((parent, name)))
    }

    pub(super) fn add(&mut self, parent: &str, name: &str, due_ms: i64) {
        if self.hashes.insert(hash_of((parent, name))) {
            let until_ms = due_ms.saturating_add(GRACE_MS);
            self.name_bytes += name.len();
            self.line.push_back(Promise { parent: parent.into(), name: name.into(), until_ms });
        }
    }

    /// Looks at the next `count` promises, and forgets those for which `is_over` holds. That gets the parent,
    /// the name, and the time at which the promise ends.
    pub(super) fn review(&mut self, count: usize, is_over: impl Fn(&str, &str, i64) -> bool) {
        for _ in 0..count.min(self.line.len()) {
            let Some(promise) = self.line.pop_front() else { break };
            if is_over(&promise.parent, &promise.name, promise.until_ms) {
                self.hashes.remove(&hash_of((&*promise.parent, &*promise.name)));
                self.name_bytes -= promise.name.len();
            } else {
                self.line.push_back(promise);
            }
        }
    }
}
