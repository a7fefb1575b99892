//! The headers of a call: who calls, with which signature, and for how long it waits.
//!
//! A signature covers only the header with the date, and never expires. Only TLS keeps an eavesdropper from using it again.

use std::time::Duration;

use hmac::{Hmac, Mac};
use http::{HeaderMap, HeaderName, HeaderValue};
use raftmq_world::Credentials;
use sha1::Sha1;

const CLIENT_ID: HeaderName = HeaderName::from_static("x-mq-client-id");
const LANGUAGE: HeaderName = HeaderName::from_static("x-mq-language");
const CLIENT_VERSION: HeaderName = HeaderName::from_static("x-mq-client-version");
const DATE_TIME: HeaderName = HeaderName::from_static("x-mq-date-time");
const AUTHORIZATION: HeaderName = HeaderName::from_static("authorization");
const VISITED: HeaderName = HeaderName::from_static("x-raftmq-visited");
const LOOKUP: HeaderName = HeaderName::from_static("x-raftmq-lookup");
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The headers of a call. A missing one is empty. Members pass this value on as a protobuf message.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Metadata {
    #[prost(string, tag = "1")]
    pub client_id: String,
    /// For example `JAVA`. The Node.js client says `HTTP`.
    #[prost(string, tag = "2")]
    pub language: String,
    #[prost(string, tag = "3")]
    pub client_version: String,
    /// Clients write it in different forms and time zones, so it is only the text that is signed.
    #[prost(string, tag = "4")]
    pub date_time: String,
    #[prost(string, tag = "5")]
    pub authorization: String,
    /// The time for which the caller still waits.
    #[prost(uint32, optional, tag = "6")]
    pub timeout_ms: Option<u32>,
    /// The broker groups to which a node has offered this send before, each followed by a comma.
    #[prost(string, tag = "7")]
    pub visited: String,
    /// True if a node only asks whether an earlier attempt of this send is stored.
    #[prost(bool, tag = "8")]
    pub is_lookup: bool,
}

impl Metadata {
    pub fn from_headers(headers: &HeaderMap) -> Self {
        let text = |name: HeaderName| {
            headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
        };
        let timeout = headers.get(TIMEOUT).and_then(|value| parse_timeout(value.to_str().ok()?));
        Self {
            client_id: text(CLIENT_ID).unwrap_or_default(),
            language: text(LANGUAGE).unwrap_or_default(),
            client_version: text(CLIENT_VERSION).unwrap_or_default(),
            date_time: text(DATE_TIME).unwrap_or_default(),
            authorization: text(AUTHORIZATION).unwrap_or_default(),
            visited: text(VISITED).unwrap_or_default(),
            is_lookup: headers.contains_key(LOOKUP),
            timeout_ms: timeout.map(|timeout| timeout.as_millis().try_into().unwrap_or(u32::MAX)),
        }
    }

    /// Leaves out the values that no header can have.
    pub fn to_headers(&self) -> HeaderMap {
        let timeout = self.timeout_ms.map(|ms| format!("{ms}m")).unwrap_or_default();
        let lookup = if self.is_lookup { "true".to_owned() } else { String::new() };
        let values = [
            (CLIENT_ID, &self.client_id),
            (LANGUAGE, &self.language),
            (CLIENT_VERSION, &self.client_version),
            (DATE_TIME, &self.date_time),
            (AUTHORIZATION, &self.authorization),
            (TIMEOUT, &timeout),
            (VISITED, &self.visited),
            (LOOKUP, &lookup),
        ];
        let present = values.into_iter().filter(|(_, value)| !value.is_empty());
        present.filter_map(|(name, value)| Some((name, HeaderValue::from_str(value).ok()?))).collect()
    }

    pub fn has_visited(&self, broker: &str) -> bool {
        self.visited.split_terminator(',').any(|name| name == broker)
    }

    pub fn add_visit(&mut self, broker: &str) {
        if !self.has_visited(broker) {
            self.visited.extend([broker, ","]);
        }
    }

    pub fn timeout(&self) -> Option<Duration> {
        self.timeout_ms.map(|ms| Duration::from_millis(ms.into()))
    }

    /// Returns the name of the user as whom the call claims to be signed. The Go client appends a region and a service to it.
    pub fn access_key(&self) -> Option<&str> {
        self.authorization_part("Credential")?.split('/').next().filter(|name| !name.is_empty())
    }

    pub fn is_signed_with(&self, secret: &str) -> bool {
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
        let hex = self.authorization_part("Signature").unwrap_or_default();
        let signature: Option<Vec<_>> = hex.as_bytes().chunks(2).map(byte).collect();
        signature.is_some_and(|signature| self.mac(secret.as_bytes()).verify_slice(&signature).is_ok())
    }

    pub fn sign(&mut self, credentials: &Credentials) {
        let signature = upper_hex(&self.mac(credentials.secret_key.as_bytes()).finalize().into_bytes());
        let name = &credentials.access_key;
        self.authorization =
            format!("MQv2-HMAC-SHA1 Credential={name}, SignedHeaders={DATE_TIME}, Signature={signature}");
    }

    fn authorization_part(&self, name: &str) -> Option<&str> {
        let (_, parts) = self.authorization.split_once(' ')?;
        parts.split(',').find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('='))
    }

    fn mac(&self, secret: &[u8]) -> Hmac<Sha1> {
        Hmac::<Sha1>::new_from_slice(secret)
            .expect("HMAC takes keys of any length")
            .chain_update(&self.date_time)
    }
}

pub(crate) fn upper_hex(bytes: &[u8]) -> String {
    let digit = |value: u8| char::from(b"0123456789ABCDEF"[usize::from(value)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// Parses gRPC's form of a duration: a number and a letter for its unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signature is HMAC-SHA1 of the second test case in RFC 2202.
    #[test]
    fn signature_is_accepted_in_the_forms_of_all_clients() {
        let signed = |credential: &str, signature: &str| Metadata {
            date_time: "what do ya want for nothing?".into(),
            authorization: format!(
                "MQv2-HMAC-SHA1 Credential={credential}, SignedHeaders=x-mq-date-time, Signature={signature}"
            ),
            ..Metadata::default()
        };
        let signature = "effcdf6ae5eb2fa2d27416d5f184df9c259a7c79";
        for metadata in [signed("ann", &signature.to_uppercase()), signed("ann//Rocketmq", signature)] {
            assert_eq!(metadata.access_key(), Some("ann"));
            assert!(metadata.is_signed_with("Jefe") && !metadata.is_signed_with("jefe"));
        }
        assert_eq!(signed("", signature).access_key(), None);
        assert!(["", "effc", "é"].iter().all(|signature| !signed("ann", signature).is_signed_with("Jefe")));
    }

    #[test]
    fn timeout_has_a_unit() {
        let parsed = ["2999821u", "3S", "1H", "3", "S", ""]
            .map(|text| parse_timeout(text).map(|time| time.as_millis()));
        assert_eq!(parsed, [Some(2999), Some(3000), Some(3_600_000), None, None, None]);
    }
}
