//! [`HeldOffset`]: decides when a consumer has left behind the offset that it had before a deletion or a restore.
//!
//! A connection is trusted from its first valid pull, and replicated marks carry what is known to the client's later connections.

use std::ops::RangeInclusive;

use tokio::time::Instant;

use crate::state::{Asker, OffsetHolder, Reading, RecentDeletions, SAVING_TIME};

/// The meaning of a mark for one client id, or for a whole consumer group, in one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fact {
    Begun,
    SentBack,
    /// It commits no old message.
    Clean,
    /// It may have an old offset among the `2^bits` ones from `index * 2^bits` on. A mark is only a hash, so a range of
    /// offsets is stored as several such blocks.
    Doubted {
        bits: u32,
        index: u64,
    },
}

/// Returns the fewest blocks that cover exactly these offsets.
fn blocks_of(offsets: &RangeInclusive<u64>) -> Vec<Fact> {
    let end = offsets.end().saturating_add(1);
    let mut next = *offsets.start();
    let mut blocks = Vec::new();
    while next < end {
        let bits = next.trailing_zeros().min((end - next).ilog2());
        blocks.push(Fact::Doubted { bits, index: next >> bits });
        next += 1 << bits;
    }
    blocks
}

fn blocks_around(offset: u64) -> impl Iterator<Item = Fact> {
    (0..u64::BITS).map(move |bits| Fact::Doubted { bits, index: offset >> bits })
}

/// The offset that the consumer on one connection holds in one queue.
pub(super) struct HeldOffset<'a> {
    pub(super) recent: &'a RecentDeletions,
    /// The name under which the table of deletions keeps the marks.
    pub(super) deletion: &'a str,
    pub(super) asker: Asker<'a>,
    pub(super) group: &'a str,
    /// The consumer's name in its marks, or `None` before its heartbeat.
    pub(super) name: Option<String>,
}

impl HeldOffset<'_> {
    fn reading(&self) -> Reading {
        self.recent.queries.reading(self.asker, self.group)
    }

    /// Returns true if the consumer's next connection is trusted too.
    pub(super) fn is_marked(&self) -> bool {
        self.name.as_deref().is_some_and(|name| !self.recent.awaits(self.holder(name)))
    }

    pub(super) fn is_trusted(&self, offset: u64) -> bool {
        self.reading().is_valid || self.is_marked() && !self.may_be_old(offset)
    }

    pub(super) fn was_told(&self, offset: u64) -> bool {
        self.recent.queries.was_told(self.asker, offset)
    }

    pub(super) fn was_sent_back(&self) -> bool {
        self.knows(Fact::SentBack)
    }

    pub(super) fn may_be_old(&self, offset: u64) -> bool {
        self.was_sent_back() && blocks_around(offset).any(|block| self.knows(block))
    }

    /// Notes a commit, and returns true if it may be that of an old message. Commits only grow until the last of these is processed.
    pub(super) fn rejects_commit(&self, offset: u64) -> bool {
        let reading = self.reading();
        let is_old = !reading.is_clean
            && offset >= reading.last_commit
            && self.whole_group().may_be_old(offset)
            && !self.knows(Fact::Clean);
        let is_clean = reading.is_valid && !is_old;
        if is_clean {
            self.note(Fact::Clean);
        }
        self.record(Reading { is_clean, last_commit: offset, ..reading });
        is_old && !self.was_told(offset)
    }

    /// Notes a pull from a valid offset.
    pub(super) fn accept(&self, offset: u64) {
        let mut reading = self.reading();
        // A consumer asks for its offset only when it takes a queue anew.
        reading.is_clean |= !reading.is_valid && !reading.is_doubted && self.was_told(offset);
        reading.is_valid = true;
        let is_saved = reading.saved_offset.is_none_or(|saved| {
            offset >= saved && reading.passed_at.get_or_insert_with(Instant::now).elapsed() >= SAVING_TIME
        });
        self.record(reading);
        if is_saved {
            self.note(Fact::Begun);
        }
    }

    /// Notes that the consumer group has begun the queue, if this consumer is one of its members.
    pub(super) fn note_member(&self) {
        if self.name.is_some() {
            self.whole_group().note(Fact::Begun);
        }
    }

    pub(super) fn has_member_begun(&self) -> bool {
        self.whole_group().knows(Fact::Begun)
    }

    /// Notes that a consumer is sent back, and may still commit these old offsets over any connection. They are doubted in its whole
    /// consumer group, because its client id is unknown before its heartbeat.
    pub(super) fn doubt_commits(&self, offsets: RangeInclusive<u64>) {
        self.whole_group().note_doubt(&offsets);
        self.doubt_on_connection(None);
    }

    /// Notes that a broadcasting consumer is sent back, and may bring these old offsets again after a restart. Only its first
    /// wrong offset can be an old one.
    pub(super) fn doubt_file(&self, offsets: RangeInclusive<u64>) {
        if !self.was_sent_back() {
            self.note_doubt(&offsets);
        }
        self.doubt_on_connection(Some(*offsets.end()));
    }

    pub(super) fn is_doubted_on_connection(&self) -> bool {
        self.reading().is_doubted
    }

    pub(super) fn doubt_on_connection(&self, saved_offset: Option<u64>) {
        self.record(Reading {
            is_doubted: true,
            saved_offset,
            last_commit: self.reading().last_commit,
            ..Reading::default()
        });
    }

    fn note_doubt(&self, offsets: &RangeInclusive<u64>) {
        blocks_of(offsets).into_iter().chain([Fact::SentBack]).for_each(|fact| self.note(fact));
    }

    fn whole_group(&self) -> Self {
        Self { name: Some(format!("\0{} {}", self.asker.generation, self.asker.topic)), ..*self }
    }

    fn record(&self, reading: Reading) {
        self.recent.queries.record_reading(self.asker, self.group, reading);
    }

    fn knows(&self, fact: Fact) -> bool {
        self.name_of(fact).is_some_and(|name| self.recent.has_mark(self.holder(&name)))
    }

    fn note(&self, fact: Fact) {
        if let Some(name) = self.name_of(fact) {
            self.recent.mark(self.holder(&name));
        }
    }

    fn name_of(&self, fact: Fact) -> Option<String> {
        let name = self.name.as_ref()?;
        Some(match fact {
            Fact::Begun => name.clone(),
            Fact::SentBack => format!("{name}\0"),
            Fact::Clean => format!("{name}\0clean"),
            Fact::Doubted { bits, index } => format!("{name}\0{bits} {index}"),
        })
    }

    fn holder<'b>(&'b self, name: &'b str) -> OffsetHolder<'b> {
        OffsetHolder {
            group: self.group,
            client_id: name,
            topic: self.deletion,
            queue_id: self.asker.queue_id,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_cover_exactly_their_offsets() {
        for range in [0..=0, 0..=120, 7..=7, 5..=64, 33..=i64::MAX as u64] {
            let blocks = blocks_of(&range);
            for offset in (0..200).chain([*range.end(), range.end() + 1]) {
                assert_eq!(
                    blocks_around(offset).any(|block| blocks.contains(&block)),
                    range.contains(&offset),
                    "{range:?} {offset}"
                );
            }
        }
    }
}
