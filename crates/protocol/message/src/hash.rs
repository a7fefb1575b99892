//! Java's `String.hashCode`, and the tags codes and index key hashes that RocketMQ derives from it.

/// Continues Java's string hash `hash` with the UTF-16 units of `text`.
fn extend_java_hash(mut hash: i32, text: &str) -> i32 {
    if text.is_ascii() {
        return extend_java_hash_ascii(hash, text.as_bytes());
    }
    for unit in text.encode_utf16() {
        hash = hash.wrapping_mul(31).wrapping_add(i32::from(unit));
    }
    hash
}

/// Continues the hash with ASCII text. It processes four bytes per step, which is faster because it shortens the chain of
/// dependent multiplications.
fn extend_java_hash_ascii(mut hash: i32, text: &[u8]) -> i32 {
    let (fours, rest) = text.as_chunks::<4>();
    for four in fours {
        let [a, b, c, d] = four.map(i32::from);
        let added = a * (31 * 31 * 31) + b * (31 * 31) + c * 31 + d;
        hash = hash.wrapping_mul(31 * 31 * 31 * 31).wrapping_add(added);
    }
    rest.iter().fold(hash, |hash, byte| hash.wrapping_mul(31).wrapping_add(i32::from(*byte)))
}

/// Returns Java's `String.hashCode` of `text`.
pub fn java_hash(text: &str) -> i32 {
    extend_java_hash(0, text)
}

/// Returns the tags code that a ConsumeQueue entry stores for a message's TAGS, or 0 if it has none.
pub fn tags_code(tags: &str) -> i64 {
    i64::from(java_hash(tags))
}

/// Returns the hash that an IndexFile entry stores: the absolute value of the hash of `topic#key`, or 0 for `i32::MIN`,
/// whose absolute value overflows.
pub fn index_key_hash(topic: &str, key: &str) -> i32 {
    extend_java_hash(extend_java_hash(java_hash(topic), "#"), key).checked_abs().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_agree_with_java() {
        assert_eq!(java_hash(""), 0);
        assert_eq!(tags_code("TagA"), 2_598_919);
        assert_eq!(java_hash("polygenelubricants"), i32::MIN);
        // The expected hash is computed one UTF-16 code unit at a time, without the four-byte steps for ASCII text.
        for text in ["a", "ab", "abc", "abcd", "7F0000010D2A18B4AAC2000000000001", "%RETRY%\u{7f}\u{1}"] {
            let units = text.encode_utf16().map(i32::from);
            let expected = units.fold(0, |hash: i32, unit| hash.wrapping_mul(31).wrapping_add(unit));
            assert_eq!(java_hash(text), expected, "{text}");
        }
        // A character beyond U+FFFF counts as its two surrogates: 0xD83D * 31 + 0xDE00.
        assert_eq!(java_hash("\u{1F600}"), 0xD83D * 31 + 0xDE00);
    }

    #[test]
    fn index_keys_hash_as_one_string_and_never_negative() {
        assert_eq!(index_key_hash("Tpx5", "k1"), java_hash("Tpx5#k1").abs());
        assert_eq!(java_hash("$D#z34624"), i32::MIN, "the one hash without an absolute value");
        assert_eq!(index_key_hash("$D", "z34624"), 0);
    }
}
