//! The audit log: who has changed or was denied what, when, and from where.

use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_world::Clock;
use serde::Serialize;

use crate::denial::Denial;
use crate::rate_limit::Bucket;

/// This many changes, and as many denials, are kept in memory.
const RECENT_ENTRIES_MAX: usize = 1000;
/// Further denials are only counted, as anyone can cause them.
const DENIALS_PER_SECOND_MAX: u64 = 100;
/// The texts of an entry are cut to this many characters.
const TEXT_CHARS_MAX: usize = 512;

/// Stores an entry. It must not block.
pub type AuditSink = Box<dyn Fn(&AuditEntry) + Send + Sync>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Done,
    /// The change was allowed, but has failed or has an unknown outcome.
    Failed,
    Denied,
}

#[derive(Clone, Debug, Serialize)]
pub struct AuditEntry {
    pub time_ms: i64,
    /// The user, or the name that an unauthenticated caller has claimed.
    pub user: String,
    pub address: SocketAddr,
    /// The name of the request and its object.
    pub request: String,
    pub outcome: Outcome,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The number of denials before this one that have no entry.
    #[serde(skip_serializing_if = "is_zero")]
    pub skipped: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

pub struct AuditLog {
    clock: Arc<dyn Clock>,
    sink: Option<AuditSink>,
    state: Mutex<AuditState>,
}

#[derive(Default)]
struct AuditState {
    changes: VecDeque<AuditEntry>,
    denials: VecDeque<AuditEntry>,
    denial_rate: Bucket,
    skipped: u64,
}

impl AuditLog {
    pub(crate) fn new(clock: Arc<dyn Clock>, sink: Option<AuditSink>) -> Self {
        Self { clock, sink, state: Mutex::default() }
    }

    /// Records an allowed change. `failure` says why it was not done.
    pub fn record_change(&self, user: &str, address: SocketAddr, request: &str, failure: Option<&str>) {
        let outcome = if failure.is_some() { Outcome::Failed } else { Outcome::Done };
        let entry = self.entry(user, address, request, outcome, failure.unwrap_or_default());
        self.store(&mut self.state.lock().changes, entry);
    }

    pub fn record_denial(&self, user: &str, address: SocketAddr, request: &str, denial: &Denial) {
        let mut state = self.state.lock();
        if !state.denial_rate.has_room(DENIALS_PER_SECOND_MAX, self.clock.monotonic()) {
            state.skipped += 1;
            return;
        }
        state.denial_rate.take(1);
        let reason = match denial {
            Denial::Unauthenticated { cause } => (*cause).to_owned(),
            Denial::Forbidden { need, .. } => format!("lacks the permission {need}"),
        };
        let skipped = std::mem::take(&mut state.skipped);
        self.store(
            &mut state.denials,
            AuditEntry { skipped, ..self.entry(user, address, request, Outcome::Denied, &reason) },
        );
    }

    /// Returns the latest entries, oldest first.
    pub fn recent(&self) -> Vec<AuditEntry> {
        let state = self.state.lock();
        let mut entries: Vec<_> = state.changes.iter().chain(&state.denials).cloned().collect();
        entries.sort_by_key(|entry| entry.time_ms);
        entries
    }

    fn entry(
        &self,
        user: &str,
        address: SocketAddr,
        request: &str,
        outcome: Outcome,
        reason: &str,
    ) -> AuditEntry {
        let [user, request, reason] = [user, request, reason].map(printable);
        AuditEntry { time_ms: self.clock.now_ms(), user, address, request, outcome, reason, skipped: 0 }
    }

    fn store(&self, recent: &mut VecDeque<AuditEntry>, entry: AuditEntry) {
        if let Some(sink) = &self.sink {
            sink(&entry);
        }
        if recent.len() >= RECENT_ENTRIES_MAX {
            recent.pop_front();
        }
        recent.push_back(entry);
    }
}

/// Shortens a caller's text, and escapes the characters that a terminal would interpret.
fn printable(text: &str) -> String {
    let mut printable = String::new();
    for c in text.chars().take(TEXT_CHARS_MAX) {
        if c.is_ascii_graphic() { printable.push(c) } else { printable.extend(c.escape_debug()) }
    }
    printable
}

impl fmt::Debug for AuditLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuditLog").finish_non_exhaustive()
    }
}
