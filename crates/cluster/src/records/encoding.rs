//! The binary form of users in records, and of pages of records.

use serde::Serialize;
use serde::de::DeserializeOwned;

const DECODER_BYTES_MAX: usize = 16 << 20;

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard()).expect("plain data can be encoded")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let config = bincode::config::standard().with_limit::<DECODER_BYTES_MAX>();
    bincode::serde::decode_from_slice(bytes, config).ok().map(|(value, _)| value)
}
