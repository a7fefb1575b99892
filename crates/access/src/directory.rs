//! The users and the trusted addresses of a group, and the changes by which its members keep them equal.
//!
//! The encodings of these types are in logs and checkpoints, so variants and fields keep their order.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::address::AddressPattern;
use crate::key::SealedSecret;
use crate::rule::Rules;

/// Bounds the memory for decoding a directory that another node has sent.
const DECODER_BYTES_MAX: usize = 128 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub name: String,
    pub secret: SealedSecret,
    /// A super user may do everything, whatever its rules say.
    pub is_super: bool,
    pub is_enabled: bool,
    /// Requests from these addresses need the user's name, but no signature.
    pub trusted_addresses: Vec<AddressPattern>,
    pub rules: Rules,
    pub limits: RateLimits,
}

/// The rates that a user may cause on each node; 0 for any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimits {
    pub requests_per_second: u64,
    /// Counts the bytes that are sent and those that are received.
    pub bytes_per_second: u64,
}

/// The rights in the HTTP API. Each role includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// `Get` on the cluster.
    View,
    /// `Update` on the cluster.
    Operate,
    /// A super user.
    Own,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    users: BTreeMap<String, Arc<User>>,
    /// Requests from these addresses are not checked at all. RocketMQ calls them the global whitelist.
    trusted_addresses: Vec<AddressPattern>,
    version: u64,
    changed_ms: i64,
}

/// Edits that are applied together, and only to the version of the directory for which they were made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryChange {
    pub base_version: u64,
    pub now_ms: i64,
    pub edits: Vec<Edit>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    PutUser(User),
    DeleteUser(String),
    SetTrustedAddresses(Vec<AddressPattern>),
}

impl Edit {
    /// Splits edits into parts whose encodings have at most `bytes_max`. A larger edit is a part by itself. There is always at
    /// least one part.
    pub fn split(edits: Vec<Self>, bytes_max: usize) -> Vec<Vec<Self>> {
        let mut parts = Vec::new();
        let mut part = Vec::new();
        let mut part_bytes = 0;
        for edit in edits {
            let bytes = encode(&edit).len();
            if part_bytes + bytes > bytes_max && !part.is_empty() {
                parts.push(std::mem::take(&mut part));
                part_bytes = 0;
            }
            part_bytes += bytes;
            part.push(edit);
        }
        parts.push(part);
        parts
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard())
        .expect("all types of a directory can be encoded")
}

impl Directory {
    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// Returns the users, sorted by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &User> {
        self.users.values().map(|user| &**user)
    }

    pub fn trusted_addresses(&self) -> &[AddressPattern] {
        &self.trusted_addresses
    }

    /// Returns the number of changes so far.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the time of the last change, in ms since the epoch.
    pub fn changed_ms(&self) -> i64 {
        self.changed_ms
    }

    /// Returns a text that differs between any two states of directories.
    pub fn revision(&self) -> String {
        format!("{}-{}", self.version, self.changed_ms)
    }

    pub fn is_changed_by(&self, edit: &Edit) -> bool {
        match edit {
            Edit::PutUser(user) => self.user(&user.name).is_none_or(|old| **old != *user),
            Edit::DeleteUser(name) => self.users.contains_key(name),
            Edit::SetTrustedAddresses(addresses) => *addresses != self.trusted_addresses,
        }
    }

    /// Returns a copy of the same version that has only some of the users and trusted addresses.
    pub fn filtered(
        &self,
        keeps_user: impl Fn(&User) -> bool,
        keeps_address: impl Fn(&AddressPattern) -> bool,
    ) -> Self {
        let mut copy = self.clone();
        copy.users.retain(|_, user| keeps_user(user));
        copy.trusted_addresses.retain(keeps_address);
        copy
    }

    /// Applies a change, and returns true. Returns false if another change has come first.
    pub fn apply(&mut self, change: DirectoryChange) -> bool {
        if change.base_version != self.version {
            return false;
        }
        for edit in change.edits {
            match edit {
                Edit::PutUser(user) => drop(self.users.insert(user.name.clone(), Arc::new(user))),
                Edit::DeleteUser(name) => drop(self.users.remove(&name)),
                Edit::SetTrustedAddresses(addresses) => self.trusted_addresses = addresses,
            }
        }
        (self.version, self.changed_ms) = (self.version + 1, change.now_ms);
        true
    }

    /// Encodes the directory for another node or a name server. The secrets stay encrypted.
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let config = bincode::config::standard().with_limit::<DECODER_BYTES_MAX>();
        bincode::serde::decode_from_slice(bytes, config).ok().map(|(directory, _)| directory)
    }
}
