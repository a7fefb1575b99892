//! Builds and reads the small values of the protocol: statuses, names, addresses and times.

use std::net::IpAddr;
use std::time::Duration;

use prost_types::{Duration as ProtoDuration, Timestamp};

use crate::pb::{Address, AddressScheme, Code, Endpoints, FilterExpression, FilterType, Resource, Status};

impl Status {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code: code.into(), message: message.into() }
    }

    pub fn ok() -> Self {
        Self::new(Code::Ok, "OK")
    }

    /// Returns the status of a response with several entries: their common one, or `MULTIPLE_RESULTS`.
    pub fn of_entries<'a>(mut entries: impl Iterator<Item = &'a Self>) -> Self {
        match entries.next() {
            None => Self::ok(),
            Some(first) if entries.all(|other| other.code == first.code) => first.clone(),
            Some(_) => Self::new(Code::MultipleResults, "the entries have different results"),
        }
    }
}

impl Resource {
    pub fn named(name: impl Into<String>) -> Self {
        Self { resource_namespace: String::new(), name: name.into() }
    }
}

/// Returns the name of a topic or group, which is empty if the field is missing. As in RocketMQ, namespaces do not count.
pub fn name_of(resource: &Option<Resource>) -> &str {
    resource.as_ref().map_or("", |resource| &resource.name)
}

impl FilterExpression {
    /// Returns the name that the remoting protocol has for the type of this expression.
    pub fn type_name(&self) -> &'static str {
        if self.r#type() == FilterType::Sql { "SQL92" } else { "TAG" }
    }
}

impl Endpoints {
    /// Returns the endpoints for addresses of the form `host:port`. Other texts are left out.
    pub fn of<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Self {
        let parse = |address: &str| {
            let (host, port) = address.rsplit_once(':')?;
            Some(Address {
                host: host.trim_matches(['[', ']']).to_owned(),
                port: port.parse::<u16>().ok()?.into(),
            })
        };
        let mut endpoints = Self { scheme: 0, addresses: addresses.into_iter().filter_map(parse).collect() };
        endpoints.set_scheme(endpoints.ip_scheme().unwrap_or(AddressScheme::DomainName));
        endpoints
    }

    /// Returns true if every client can use these endpoints: they are one address, or IP addresses of one family.
    pub fn is_portable(&self) -> bool {
        self.addresses.len() == 1 || self.ip_scheme().is_some()
    }

    fn ip_scheme(&self) -> Option<AddressScheme> {
        let scheme_of = |address: &Address| match address.host.parse().ok()? {
            IpAddr::V4(_) => Some(AddressScheme::Ipv4),
            IpAddr::V6(_) => Some(AddressScheme::Ipv6),
        };
        let first = scheme_of(self.addresses.first()?)?;
        self.addresses.iter().all(|address| scheme_of(address) == Some(first)).then_some(first)
    }
}

/// Returns `None` for a missing or negative duration.
pub fn duration_from(duration: Option<ProtoDuration>) -> Option<Duration> {
    let ProtoDuration { seconds, nanos } = duration?;
    Duration::from_secs(seconds.try_into().ok()?).checked_add(Duration::from_nanos(nanos.try_into().ok()?))
}

pub fn duration_of(duration: Duration) -> ProtoDuration {
    ProtoDuration {
        seconds: duration.as_secs().try_into().unwrap_or(i64::MAX),
        nanos: duration.subsec_nanos().cast_signed(),
    }
}

/// Returns a time in ms since the epoch.
pub fn timestamp_ms(time: Timestamp) -> i64 {
    time.seconds.saturating_mul(1000).saturating_add(i64::from(time.nanos) / 1_000_000)
}

pub fn timestamp_of(ms: i64) -> Timestamp {
    Timestamp { seconds: ms.div_euclid(1000), nanos: ms.rem_euclid(1000) as i32 * 1_000_000 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_name_or_addresses_of_one_family_are_portable() {
        for (addresses, scheme, is_portable) in [
            (&["10.0.0.1:1", "10.0.0.2:1"][..], AddressScheme::Ipv4, true),
            (&["[::1]:1", "[::2]:1"], AddressScheme::Ipv6, true),
            (&["a.example:1"], AddressScheme::DomainName, true),
            (&["a.example:1", "b.example:1"], AddressScheme::DomainName, false),
            (&["10.0.0.1:1", "[::2]:1"], AddressScheme::DomainName, false),
            (&["no port"], AddressScheme::DomainName, false),
        ] {
            let endpoints = Endpoints::of(addresses.iter().copied());
            assert_eq!((endpoints.scheme(), endpoints.is_portable()), (scheme, is_portable), "{addresses:?}");
        }
    }

    #[test]
    fn extreme_times_do_not_overflow() {
        assert_eq!(timestamp_ms(Timestamp { seconds: i64::MAX, nanos: i32::MAX }), i64::MAX);
        assert_eq!(timestamp_ms(timestamp_of(-1)), -1);
        assert_eq!(duration_from(Some(ProtoDuration { seconds: -1, nanos: 0 })), None);
    }
}
