//! [`OffsetSet`]: a set of queue offsets that needs about one bit for each if they are close together.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

const WORD_BITS: u64 = u64::BITS as u64;

/// The bits of each word that has any, by the number of the word.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetSet(BTreeMap<u64, u64>);

impl OffsetSet {
    pub(super) fn insert(&mut self, offset: u64) {
        *self.0.entry(offset / WORD_BITS).or_default() |= 1 << (offset % WORD_BITS);
    }

    pub(super) fn remove(&mut self, offset: u64) {
        self.change_word(offset / WORD_BITS, !(1 << (offset % WORD_BITS)));
    }

    pub(super) fn remove_range(&mut self, offsets: &Range<u64>) {
        let words: Vec<_> = self.words_in(offsets).collect();
        words.into_iter().for_each(|(word, bits)| self.change_word(word, !bits));
    }

    fn change_word(&mut self, word: u64, kept: u64) {
        match self.0.get(&word).map_or(0, |bits| bits & kept) {
            0 => self.0.remove(&word),
            bits => self.0.insert(word, bits),
        };
    }

    pub fn contains(&self, offset: u64) -> bool {
        self.0.get(&(offset / WORD_BITS)).is_some_and(|bits| bits >> (offset % WORD_BITS) & 1 == 1)
    }

    /// Returns the number of words, which decides the size in memory.
    pub(super) fn word_count(&self) -> usize {
        self.0.len()
    }

    /// Returns the words that overlap a range, without the bits outside of it.
    fn words_in(&self, offsets: &Range<u64>) -> impl Iterator<Item = (u64, u64)> + use<'_> {
        let Range { start, end } = *offsets;
        let bits_from = |offset: u64, word: u64| {
            let skipped = offset.saturating_sub(word.saturating_mul(WORD_BITS)).min(WORD_BITS);
            u64::MAX.checked_shl(skipped as u32).unwrap_or(0)
        };
        let words = self.0.range(start / WORD_BITS..=end.max(start) / WORD_BITS);
        words.map(move |(word, bits)| (*word, bits & bits_from(start, *word) & !bits_from(end, *word)))
    }

    pub(crate) fn count_in(&self, offsets: Range<u64>) -> u64 {
        self.words_in(&offsets).map(|(_, bits)| u64::from(bits.count_ones())).sum()
    }

    /// Returns the offsets within a range in ascending order.
    pub fn within(&self, offsets: Range<u64>) -> impl Iterator<Item = u64> + use<'_> {
        self.words_in(&offsets).flat_map(|(word, bits)| {
            (0..WORD_BITS).filter(move |bit| bits >> bit & 1 == 1).map(move |bit| word * WORD_BITS + bit)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_range_agrees_with_a_list() {
        let offsets = [0, 1, 62, 63, 64, 127, 128, 200];
        let mut set = OffsetSet::default();
        offsets.into_iter().for_each(|offset| set.insert(offset));
        for start in 0..210 {
            for end in (0..210).chain([u64::MAX]) {
                let (inside, outside): (Vec<_>, Vec<_>) =
                    offsets.into_iter().partition(|offset| (start..end).contains(offset));
                assert_eq!(Vec::from_iter(set.within(start..end)), inside);
                assert_eq!(set.count_in(start..end), inside.len() as u64);
                let mut rest = set.clone();
                rest.remove_range(&(start..end));
                assert_eq!(Vec::from_iter(rest.within(0..u64::MAX)), outside);
            }
        }
        offsets.into_iter().for_each(|offset| set.remove(offset));
        assert_eq!(set.word_count(), 0);
    }
}
