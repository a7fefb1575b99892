//! The property list of a message: `key 0x01 value 0x02` for each property, in UTF-8. The last 0x02 is optional.
//!
//! Functions that read a list borrow from it, functions that change it return a new one. Like RocketMQ's decoders, readers
//! skip entries that lack the 0x01, the key or the value. Setting or removing another key leaves such malformed entries in
//! the list.

/// Byte between the key and the value of a property.
pub const KEY_END: u8 = 1;
/// Byte after the value of a property.
pub const PAIR_END: u8 = 2;

const KEY_END_CHAR: char = '\u{1}';
const PAIR_END_CHAR: char = '\u{2}';

/// Property names that brokers or clients interpret.
pub mod names {
    /// Keys under which the message can be found, separated by spaces.
    pub const KEYS: &str = "KEYS";
    pub const TAGS: &str = "TAGS";
    /// `true` if the producer waits until the message is on disk.
    pub const WAIT: &str = "WAIT";
    /// Delay level from 1 to 18, each of which stands for a fixed delay.
    pub const DELAY: &str = "DELAY";
    pub const RETRY_TOPIC: &str = "RETRY_TOPIC";
    pub const REAL_TOPIC: &str = "REAL_TOPIC";
    pub const REAL_QID: &str = "REAL_QID";
    pub const TRAN_MSG: &str = "TRAN_MSG";
    pub const PGROUP: &str = "PGROUP";
    pub const MIN_OFFSET: &str = "MIN_OFFSET";
    pub const MAX_OFFSET: &str = "MAX_OFFSET";
    pub const ORIGIN_MESSAGE_ID: &str = "ORIGIN_MESSAGE_ID";
    pub const RECONSUME_TIME: &str = "RECONSUME_TIME";
    pub const MAX_RECONSUME_TIMES: &str = "MAX_RECONSUME_TIMES";
    pub const MSG_REGION: &str = "MSG_REGION";
    pub const TRACE_ON: &str = "TRACE_ON";
    /// Unique key of the message, which the producer assigns; see [`crate::id::UniqueKeys`].
    pub const UNIQ_KEY: &str = "UNIQ_KEY";
    pub const CLUSTER: &str = "CLUSTER";
    pub const MSG_TYPE: &str = "MSG_TYPE";
    pub const CORRELATION_ID: &str = "CORRELATION_ID";
    pub const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";
    pub const TTL: &str = "TTL";
    pub const PUSH_REPLY_TIME: &str = "PUSH_REPLY_TIME";
    pub const TRANSACTION_CHECK_TIMES: &str = "TRANSACTION_CHECK_TIMES";
    pub const CHECK_IMMUNITY_TIME_IN_SECONDS: &str = "CHECK_IMMUNITY_TIME_IN_SECONDS";
    pub const TRAN_PREPARED_QUEUE_OFFSET: &str = "TRAN_PREPARED_QUEUE_OFFSET";
    pub const DLQ_ORIGIN_TOPIC: &str = "DLQ_ORIGIN_TOPIC";
    pub const DLQ_ORIGIN_MESSAGE_ID: &str = "DLQ_ORIGIN_MESSAGE_ID";
    /// The dead-letter topic in which a consumer group has read the message that it retries.
    pub const READ_FROM: &str = "__READ_FROM";
    /// The topic of a dead letter. A client that stores a retry of it by itself copies this property.
    pub const DEAD_IN: &str = "__DEAD_IN";
    /// The physical offset of the dead letter that an operator has resent as this message. RocketMQ has no such property.
    pub const RESENT_FROM: &str = "RESENT_FROM";
    /// Delay in seconds, counted from the message's arrival at the broker.
    pub const TIMER_DELAY_SEC: &str = "TIMER_DELAY_SEC";
    /// Delay in milliseconds, counted from the message's arrival at the broker.
    pub const TIMER_DELAY_MS: &str = "TIMER_DELAY_MS";
    /// Time of delivery in milliseconds since 1970.
    pub const TIMER_DELIVER_MS: &str = "TIMER_DELIVER_MS";
    pub const SHARDING_KEY: &str = "__SHARDINGKEY";
    /// The receipt of a popped message, which a client adds.
    pub const POP_CK: &str = "POP_CK";
    /// The time of a message's first pop, in milliseconds since 1970.
    pub const FIRST_POP_TIME: &str = "1ST_POP_TIME";
    /// The group for which a popped message was copied to a retry topic.
    pub const ORIGIN_GROUP: &str = "ORIGIN_GROUP";
    /// Counts the last deliveries of a pop retry that no listener may have seen.
    pub const INTERRUPTED_DELIVERIES: &str = "INTERRUPTED_DELIVERIES";
    /// The topic of a retry or a dead letter that its consumer group has never read there. A rule that denies the topic also denies
    /// this copy.
    pub const GUARDED_TOPIC: &str = "__GUARDED_TOPIC";
    /// The light queues of a message, and its offsets in them. Both are separated by commas.
    pub const MULTI_DISPATCH: &str = "INNER_MULTI_DISPATCH";
    pub const MULTI_QUEUE_OFFSET: &str = "INNER_MULTI_QUEUE_OFFSET";
    pub const LITE_TOPIC: &str = "__LITE_TOPIC";
    pub const PRIORITY: &str = "_SYS_MSG_PRIORITY_";
    /// Time at which a delayed message is due, in milliseconds since 1970. The broker sets it.
    pub const TIMER_OUT_MS: &str = "TIMER_OUT_MS";
    /// Time at which the broker received a delayed message, in milliseconds since 1970. The broker sets it.
    pub const TIMER_ENQUEUE_MS: &str = "TIMER_ENQUEUE_MS";
    /// Unique key of an earlier delayed message that this message cancels.
    pub const TIMER_DEL_UNIQKEY: &str = "TIMER_DEL_UNIQKEY";

    /// Returns true for a property that clients and brokers set themselves.
    pub fn is_reserved(name: &str) -> bool {
        const PREFIXES: [&str; 5] = ["TIMER_", "DLQ_ORIGIN_", "TRAN_", "REAL_", "__"];
        const NAMES: &[&str] = &[
            KEYS,
            TAGS,
            WAIT,
            DELAY,
            RETRY_TOPIC,
            PGROUP,
            MIN_OFFSET,
            MAX_OFFSET,
            ORIGIN_MESSAGE_ID,
            RECONSUME_TIME,
            MAX_RECONSUME_TIMES,
            MSG_REGION,
            TRACE_ON,
            UNIQ_KEY,
            CLUSTER,
            MSG_TYPE,
            CORRELATION_ID,
            REPLY_TO_CLIENT,
            TTL,
            PUSH_REPLY_TIME,
            TRANSACTION_CHECK_TIMES,
            CHECK_IMMUNITY_TIME_IN_SECONDS,
            RESENT_FROM,
        ];
        NAMES.contains(&name) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    }
}

/// Iterates over the `(key, value)` pairs of a list in order, skipping malformed entries.
pub fn iter(properties: &str) -> impl Iterator<Item = (&str, &str)> {
    // Names are short, so a plain loop finds their end sooner than `split_once`.
    let pairs = split_entries(properties).filter_map(|entry| {
        let at = entry.bytes().position(|byte| byte == KEY_END)?;
        Some((&entry[..at], &entry[at + 1..]))
    });
    pairs.filter(|(key, value)| !key.is_empty() && !value.is_empty())
}

/// Returns where the first entry ends: the position of the first 0x02, or the list's length if there is none.
#[inline]
pub fn find_pair_end(list: &[u8]) -> usize {
    find_separator(list, PAIR_END)
}

/// Returns the position of the first `separator`, or the list's length if there is none. It compares eight bytes at once, as
/// most entries are too short for `memchr` to be faster.
#[inline]
fn find_separator(list: &[u8], separator: u8) -> usize {
    /// The lowest bit of each of the eight bytes.
    const LOW_BITS: u64 = 0x0101_0101_0101_0101;
    let (words, rest) = list.as_chunks::<8>();
    for (at, word) in words.iter().enumerate() {
        // A byte of `differs` is zero if the byte of the list is the separator. The lowest bit that is set in `found`
        // belongs to the first such byte.
        let differs = u64::from_le_bytes(*word) ^ (LOW_BITS * u64::from(separator));
        let found = differs.wrapping_sub(LOW_BITS) & !differs & (LOW_BITS << 7);
        if found != 0 {
            return at * 8 + found.trailing_zeros() as usize / 8;
        }
    }
    let in_rest = rest.iter().position(|b| *b == separator).unwrap_or(rest.len());
    words.len() * 8 + in_rest
}

/// Returns the value of a property. If a name occurs several times, the last entry wins, as in a map that is filled in order.
pub fn get<'a>(properties: &'a str, name: &str) -> Option<&'a str> {
    let [value] = get_each(properties, [name]);
    value
}

/// Returns the value of each name as [`get`] does, in one pass over the list. For many names, [`get_all`] is faster.
#[inline]
pub fn get_each<'a, const N: usize>(properties: &'a str, names: [&str; N]) -> [Option<&'a str>; N] {
    let mut values = [None; N];
    for entry in split_entries(properties) {
        for (name, value) in names.iter().zip(&mut values) {
            if has_name(entry, name) && !name.is_empty() && entry.len() > name.len() + 1 {
                *value = Some(&entry[name.len() + 1..]);
            }
        }
    }
    values
}

/// Returns true if an entry's key is `name`. The position of the separator rules out most entries without a comparison.
#[inline]
fn has_name(entry: &str, name: &str) -> bool {
    entry.as_bytes().get(name.len()) == Some(&KEY_END) && entry.starts_with(name)
}

/// Iterates over the raw text of each entry, without its terminator. Malformed and empty entries are included, but there is no
/// empty entry after a final 0x02.
#[inline]
fn split_entries(properties: &str) -> impl Iterator<Item = &str> {
    let mut rest = properties;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (entry, after) = rest.split_at(find_pair_end(rest.as_bytes()));
        rest = after.get(1..).unwrap_or_default();
        Some(entry)
    })
}

/// Finds the values of several properties in one pass. `names` has to be sorted, and `values` gets the value of each name at the
/// same index, as [`get`] returns it. Returns the number of entries scanned, including malformed ones and the empty one after a
/// final 0x02.
pub fn get_all<'a>(properties: &'a str, names: &[impl AsRef<str>], values: &mut [Option<&'a str>]) -> usize {
    /// The shortest entry has a key of one byte, 0x01, and a value of one byte.
    const ENTRY_LEN_MIN: usize = 3;
    let mut count = usize::from(properties.as_bytes().last().is_none_or(|last| *last == PAIR_END));
    for piece in split_entries(properties) {
        count += 1;
        if piece.len() < ENTRY_LEN_MIN {
            continue;
        }
        let key_end = find_separator(piece.as_bytes(), KEY_END);
        if key_end == 0 || key_end + 1 >= piece.len() {
            continue;
        }
        let key = &piece.as_bytes()[..key_end];
        if let Ok(at) = names.binary_search_by(|name| name.as_ref().as_bytes().cmp(key)) {
            values[at] = Some(&piece[key_end + 1..]);
        }
    }
    count
}

/// Appends an entry. An older entry of the same name stays in the list.
pub fn append(properties: &mut String, name: &str, value: &str) {
    if !properties.is_empty() && !properties.ends_with(PAIR_END_CHAR) {
        properties.push(PAIR_END_CHAR);
    }
    properties.push_str(name);
    properties.push(KEY_END_CHAR);
    properties.push_str(value);
    properties.push(PAIR_END_CHAR);
}

/// Returns the list with `name` set to `value` and without older entries of that name.
pub fn set(properties: &str, name: &str, value: &str) -> String {
    let mut changed = remove(properties, name);
    append(&mut changed, name, value);
    changed
}

/// Returns the list without the entries of `name`.
pub fn remove(properties: &str, name: &str) -> String {
    remove_all(properties, &[name])
}

/// Returns the list without the entries of these names.
pub fn remove_all(properties: &str, names: &[&str]) -> String {
    let mut kept = String::with_capacity(properties.len() + 1);
    for piece in split_entries(properties) {
        let is_named = names.iter().any(|name| has_name(piece, name));
        if !is_named && !piece.is_empty() {
            kept.push_str(piece);
            kept.push(PAIR_END_CHAR);
        }
    }
    kept
}

/// Returns a list with these pairs of names and values.
pub fn from_pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut list = String::new();
    for (name, value) in pairs {
        append(&mut list, name, value);
    }
    list
}

/// Splits the value of `KEYS` into the individual keys.
pub fn split_keys(keys: &str) -> impl Iterator<Item = &str> {
    keys.split(' ').filter(|key| !key.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIST: &str = "KEYS\u{1}k1 k2\u{2}UNIQ_KEY\u{1}FD00\u{2}TAGS\u{1}TagA";

    #[test]
    fn properties_are_read_with_and_without_the_last_terminator() {
        for list in [LIST.to_owned(), format!("{LIST}\u{2}")] {
            assert_eq!(get(&list, names::TAGS), Some("TagA"));
            assert_eq!(get(&list, names::KEYS), Some("k1 k2"));
            assert_eq!(get(&list, "KEY"), None);
            assert_eq!(get(&list, ""), None);
            assert_eq!(iter(&list).count(), 3);
        }
        assert_eq!(split_keys(" k1  k2 ").collect::<Vec<_>>(), ["k1", "k2"]);
    }

    #[test]
    fn name_inside_a_value_or_another_name_is_not_found() {
        let list = "A\u{1}TAGS\u{2}XTAGS\u{1}x\u{2}TAGSX\u{1}y\u{2}";
        assert_eq!(get(list, "TAGS"), None);
        assert_eq!(get("TAGSTAGS\u{1}v\u{2}", "TAGS"), None);
    }

    #[test]
    fn malformed_and_empty_entries_are_skipped() {
        let list = "noseparator\u{2}\u{1}v\u{2}k\u{1}\u{2}ok\u{1}1\u{2}";
        assert_eq!(iter(list).collect::<Vec<_>>(), [("ok", "1")]);
        assert_eq!(get(list, "k"), None);
    }

    #[test]
    fn editing_keeps_other_entries_verbatim() {
        let changed = set(LIST, names::KEYS, "z");
        assert_eq!(changed, "UNIQ_KEY\u{1}FD00\u{2}TAGS\u{1}TagA\u{2}KEYS\u{1}z\u{2}");
        assert_eq!(remove(&changed, names::UNIQ_KEY), "TAGS\u{1}TagA\u{2}KEYS\u{1}z\u{2}");
        assert_eq!(remove_all(&changed, &[names::UNIQ_KEY, "absent", names::KEYS]), "TAGS\u{1}TagA\u{2}");
    }

    proptest! {
        #[test]
        fn get_agrees_with_iter(list in "[ab\u{1}\u{2}]{0,40}", name in "[ab]{1,2}") {
            let walked = iter(&list).filter(|(key, _)| *key == name).last().map(|(_, value)| value);
            prop_assert_eq!(get(&list, &name), walked);
        }

        #[test]
        fn pair_end_finds_the_first_terminator(list in "[a\u{0}-\u{3}\u{80}-\u{83}]{0,40}") {
            let list = list.as_bytes();
            prop_assert_eq!(find_pair_end(list), list.iter().position(|b| *b == PAIR_END).unwrap_or(list.len()));
        }

        #[test]
        fn get_all_agrees_with_get(list in "[abc\u{1}\u{2}]{0,40}") {
            let names = ["a", "ab", "b", "c"];
            let mut values = [None; 4];
            let pieces = get_all(&list, &names, &mut values);
            prop_assert_eq!(values, names.map(|name| get(&list, name)));
            prop_assert_eq!(pieces, list.split(PAIR_END_CHAR).count());
        }

        #[test]
        fn set_property_is_read_back(list in "[ab\u{1}\u{2}]{0,40}", name in "[ab]{1,2}", value in "[a-z]{1,5}") {
            let changed = set(&list, &name, &value);
            prop_assert_eq!(get(&changed, &name), Some(value.as_str()));
            let removed = remove(&changed, &name);
            prop_assert_eq!(get(&removed, &name), None);
        }
    }
}
