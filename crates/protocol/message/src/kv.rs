//! The KV configuration of name servers: values that operators store by namespace and key. Its size is limited.

use std::collections::BTreeMap;

/// Namespace of the ordered topics. Its keys are topics, its values the numbers of their queues on each broker.
pub const ORDER_TOPIC_CONFIG: &str = "ORDER_TOPIC_CONFIG";

/// Maps each namespace to its keys and values.
pub type Namespaces = BTreeMap<String, BTreeMap<String, String>>;

/// Limits of a KV configuration. The size of a string is its length in JSON, escapes included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvLimits {
    /// Largest number of keys in all namespaces together.
    pub keys: u32,
    /// Largest size of all entries together, in bytes. It is limited because a name server answers a broker's registration with
    /// the whole [`ORDER_TOPIC_CONFIG`] namespace, which has to fit into one frame.
    pub bytes: u32,
    /// Largest size of one entry in bytes: its namespace, key and value.
    pub entry_bytes: u32,
}

impl Default for KvLimits {
    fn default() -> Self {
        Self { keys: 10_000, bytes: 4 * 1024 * 1024, entry_bytes: 16 * 1024 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvChange {
    pub namespace: String,
    pub key: String,
    /// The value that the key gets, or `None` to remove the key.
    pub value: Option<String>,
}

/// A KV configuration that keeps count of its size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KvConfig {
    namespaces: Namespaces,
    /// Size of all entries in bytes. The size of each entry includes the name of its namespace.
    bytes: usize,
}

impl From<Namespaces> for KvConfig {
    fn from(namespaces: Namespaces) -> Self {
        let entries = namespaces.iter().flat_map(|(namespace, entries)| {
            entries.iter().map(move |(key, value)| entry_len(namespace, key, value))
        });
        Self { bytes: entries.sum(), namespaces }
    }
}

impl KvConfig {
    /// Sets or removes a value.
    ///
    /// # Errors
    /// The value exceeds a limit, as in [`Self::put`].
    pub fn apply(&mut self, change: &KvChange, limits: KvLimits) -> Result<(), String> {
        let KvChange { namespace, key, value } = change;
        match value {
            Some(value) => self.put(namespace, key, value, limits),
            None => {
                self.delete(namespace, key);
                Ok(())
            }
        }
    }

    /// Sets a value.
    ///
    /// # Errors
    /// The value exceeds a limit, which the error names. The configuration does not change.
    pub fn put(&mut self, namespace: &str, key: &str, value: &str, limits: KvLimits) -> Result<(), String> {
        let bytes = entry_len(namespace, key, value);
        if bytes > limits.entry_bytes as usize {
            return Err(format!("an entry of {bytes} bytes is over the limit of {}", limits.entry_bytes));
        }
        let keys: usize = self.namespaces.values().map(BTreeMap::len).sum();
        if self.get(namespace, key).is_none() && keys >= limits.keys as usize {
            return Err(format!("there are already {} keys, which is the limit", limits.keys));
        }
        let others = self.bytes - self.entry_bytes(namespace, key);
        if others + bytes > limits.bytes as usize {
            return Err(format!(
                "another {bytes} bytes would exceed the limit of {} bytes for all entries",
                limits.bytes
            ));
        }
        self.bytes = others + bytes;
        self.namespaces.entry(namespace.to_owned()).or_default().insert(key.to_owned(), value.to_owned());
        Ok(())
    }

    pub fn get(&self, namespace: &str, key: &str) -> Option<&str> {
        self.namespaces.get(namespace)?.get(key).map(String::as_str)
    }

    /// Returns the size of an entry in bytes, or 0 if there is none.
    fn entry_bytes(&self, namespace: &str, key: &str) -> usize {
        self.get(namespace, key).map_or(0, |value| entry_len(namespace, key, value))
    }

    pub fn delete(&mut self, namespace: &str, key: &str) {
        self.bytes -= self.entry_bytes(namespace, key);
        if let Some(entries) = self.namespaces.get_mut(namespace) {
            entries.remove(key);
            if entries.is_empty() {
                self.namespaces.remove(namespace);
            }
        }
    }

    /// Returns the keys and values in the namespace.
    pub fn namespace(&self, namespace: &str) -> Option<&BTreeMap<String, String>> {
        self.namespaces.get(namespace)
    }

    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// Returns the changes that create this configuration from an empty one.
    pub fn changes(&self) -> impl Iterator<Item = KvChange> {
        self.namespaces.iter().flat_map(|(namespace, entries)| {
            entries.iter().map(move |(key, value)| KvChange {
                namespace: namespace.clone(),
                key: key.clone(),
                value: Some(value.clone()),
            })
        })
    }
}

/// Returns the combined size in bytes of the three strings after JSON escaping, without quotes.
fn entry_len(namespace: &str, key: &str, value: &str) -> usize {
    json_len(namespace) + json_len(key) + json_len(value)
}

/// Returns the length of `text` in bytes after JSON escaping, without the quotes. Every control character counts as a six-byte
/// escape.
fn json_len(text: &str) -> usize {
    let len = |byte| match byte {
        0..0x20 => 6,
        b'"' | b'\\' => 2,
        _ => 1,
    };
    text.bytes().map(len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(kv: &mut KvConfig, namespace: &str, key: &str, value: &str) -> Result<(), String> {
        kv.put(namespace, key, value, KvLimits::default())
    }

    #[test]
    fn values_are_kept_replaced_and_deleted_within_bounds() {
        let (mut kv, limits) = (KvConfig::default(), KvLimits::default());
        put(&mut kv, "n", "k", "1").unwrap();
        put(&mut kv, "n", "k", "2").unwrap();
        assert_eq!((kv.get("n", "k"), kv.get("n", "x"), kv.get("x", "k")), (Some("2"), None, None));
        for n in 1..limits.keys {
            put(&mut kv, "n", &n.to_string(), "").unwrap();
        }
        assert!(put(&mut kv, "m", "one more", "").unwrap_err().contains("limit"));
        put(&mut kv, "n", "k", "3").unwrap();
        let longest = limits.entry_bytes as usize;
        assert!(put(&mut kv, "n", "k", &"x".repeat(longest)).unwrap_err().contains("limit"));
        assert!(put(&mut kv, "n", "k", &"\u{1}".repeat(longest / 6 + 1)).unwrap_err().contains("limit"));
        put(&mut kv, "n", "k", "4").unwrap();
        kv.delete("n", "1");
        put(&mut kv, "m", "k", "").unwrap();
        kv.delete("m", "k");
        assert_eq!(kv.namespace("m"), None);
    }

    #[test]
    fn all_entries_together_are_bounded() {
        let KvLimits { bytes, entry_bytes, .. } = KvLimits::default();
        let (mut kv, entries) = (KvConfig::default(), bytes / entry_bytes);
        let value = "x".repeat(entry_bytes as usize - 4);
        for n in 0..entries {
            put(&mut kv, "n", &format!("{n:03}"), &value).unwrap();
        }
        assert!(put(&mut kv, "n", "", "").unwrap_err().contains("limit"));
        put(&mut kv, "n", "007", &value).unwrap();
        kv.delete("n", "007");
        kv.delete("n", "007");
        put(&mut kv, "n", "", "").unwrap();
        for n in 0..entries {
            kv.delete("n", &format!("{n:03}"));
        }
        kv.delete("n", "");
        assert_eq!(kv.bytes, 0);
    }

    #[test]
    fn changes_make_the_same_configuration_again() {
        let mut kv = KvConfig::default();
        put(&mut kv, "n", "k", "1").unwrap();
        put(&mut kv, "m", "k", "\"2\"").unwrap();
        let mut copy = KvConfig::default();
        kv.changes().for_each(|change| copy.apply(&change, KvLimits::default()).unwrap());
        assert_eq!(copy, kv);
        assert_eq!(KvConfig::from(kv.namespaces().clone()), kv);
        let removal = KvChange { namespace: "n".into(), key: "k".into(), value: None };
        copy.apply(&removal, KvLimits::default()).unwrap();
        assert_eq!(copy.get("n", "k"), None);
    }
}
