//! Parsers for the values of settings. Each error says what was expected, and fits behind the word "expected".

use std::net::SocketAddr;

pub(crate) use raftmq_broker::metadata::setting_format::{number, size};
use raftmq_client::parse_name_servers;
use raftmq_cluster::layout::is_plain_name;
use raftmq_message::topic::validate_topic;
use raftmq_raft::Member;
use raftmq_store::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};

use super::broker_args::ServedGroup;

/// The longest address that name servers accept, in bytes.
const CLIENT_ADDRESS_MAX: usize = 255;
/// At most this many topics have histograms of their own.
const HISTOGRAM_TOPICS_MAX: usize = 1000;
const ARCHIVE_CACHE_BYTES_MIN: usize = 32 << 20;

pub(super) fn name(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("a name".to_owned()) } else { Ok(text.to_owned()) }
}

pub(super) fn switch(text: &str) -> Result<bool, String> {
    choice(text, [("true", true), ("false", false)])
}

/// Returns the value of the word that `text` is, in any case.
pub(super) fn choice<T, const N: usize>(text: &str, choices: [(&str, T); N]) -> Result<T, String> {
    let expected = choices.each_ref().map(|(word, _)| *word).join(" or ");
    choices
        .into_iter()
        .find(|(word, _)| word.eq_ignore_ascii_case(text))
        .map(|(_, value)| value)
        .ok_or(expected)
}

pub(super) fn segment_size(text: &str) -> Result<u64, String> {
    let is_valid =
        |bytes: &u64| (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(bytes) && bytes.is_multiple_of(4096);
    Some(size(text)?).filter(is_valid).ok_or_else(|| {
        format!("a multiple of 4KiB from {}KiB to {}GiB", SEGMENT_BYTES_MIN >> 10, SEGMENT_BYTES_MAX >> 30)
    })
}

pub(super) fn archive_cache_size(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(size(text)?).ok().filter(|bytes| *bytes >= ARCHIVE_CACHE_BYTES_MIN);
    bytes.ok_or_else(|| format!("at least {}MiB", ARCHIVE_CACHE_BYTES_MIN >> 20))
}

/// Parses a range of numbers. Both ends are included.
pub(super) fn range(text: &str) -> Result<(u64, u64), String> {
    let bounds = text.split_once('-').and_then(|(min, max)| Some((min.parse().ok()?, max.parse().ok()?)));
    bounds
        .filter(|(min, max)| *min > 0 && min < max)
        .ok_or_else(|| "a range such as 200-300, the smaller number first".into())
}

pub(super) fn ports(text: &str) -> Result<(u16, u16), String> {
    let ports =
        range(text).ok().and_then(|(first, last)| Some((first.try_into().ok()?, last.try_into().ok()?)));
    ports.ok_or_else(|| "a range of ports, such as 10921-11010".into())
}

pub(super) fn zone(text: &str) -> Result<String, String> {
    const BYTES_MAX: usize = 63;
    let is_valid = is_plain_name(text) && text.len() <= BYTES_MAX;
    is_valid.then(|| text.to_owned()).ok_or_else(|| format!("up to {BYTES_MAX} letters, digits, -, _ and ."))
}

/// Parses an address to listen on.
pub(super) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "an IP address of this machine with a port, such as 127.0.0.1:10911 or 0.0.0.0:10911".into()
    })
}

/// Parses an address that consists of a host name or IP address and a port.
pub(crate) fn host_and_port(text: &str) -> Result<String, String> {
    let parts = text.rsplit_once(':').filter(|(host, _)| !host.is_empty() && !host.contains(['/', ' ', '=']));
    match parts.and_then(|(_, port)| port.parse::<u16>().ok()) {
        Some(port) if port > 0 => Ok(text.to_owned()),
        _ => Err("an address with a port, such as 10.0.0.1:10912 or host:10912".into()),
    }
}

pub(super) fn hosts_and_ports(text: &str) -> Result<Vec<String>, String> {
    text.split([',', ';']).map(|address| host_and_port(address.trim())).collect()
}

/// Parses an address for clients: an IP address or a DNS name, with a port.
pub(crate) fn client_address(text: &str) -> Result<String, String> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(address.to_string());
    }
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
    };
    // Requiring a letter rejects invalid IPv4 addresses such as 10.0.0.300, which would otherwise pass as DNS names.
    let is_name =
        |host: &str| host.split('.').all(is_label) && host.contains(|c: char| c.is_ascii_alphabetic());
    let parts = text.rsplit_once(':').filter(|(host, _)| is_name(host) && text.len() <= CLIENT_ADDRESS_MAX);
    match parts.and_then(|(_, port)| port.parse::<u16>().ok()) {
        Some(port) if port > 0 => Ok(text.to_owned()),
        _ => Err("an address with a port, such as 10.0.0.1:10911 or broker.example.com:10911".into()),
    }
}

pub(super) fn name_servers(text: &str) -> Result<Vec<String>, String> {
    let check = |address: String| {
        host_and_port(&address)
            .map_err(|_| format!("addresses such as 10.0.0.1:9876;10.0.0.2:9876, not {address:?}"))
    };
    parse_name_servers(text).into_iter().map(check).collect()
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub(super) fn peers(text: &str) -> Result<Vec<Member>, String> {
    const EXPECTED: &str = "node numbers with addresses, such as 1=10.0.0.1:10912,2=10.0.0.2:10912";
    let mut members: Vec<Member> = Vec::new();
    for peer in items(text) {
        let parse = |(id, raft)| Some(Member { id: node_id(id).ok()?, raft: host_and_port(raft).ok()? });
        let member =
            peer.split_once('=').and_then(parse).ok_or_else(|| format!("{EXPECTED}, not {peer:?}"))?;
        if members.iter().any(|other| other.id == member.id || other.raft == member.raft) {
            return Err(format!(
                "each node number and each address only once, but {peer:?} repeats a number or an address"
            ));
        }
        members.push(member);
    }
    if members.is_empty() { Err(EXPECTED.to_owned()) } else { Ok(members) }
}

pub(super) fn node_id(text: &str) -> Result<u64, String> {
    number(text, 1..=u16::MAX.into())
}

pub(super) fn served_groups(text: &str) -> Result<Vec<ServedGroup>, String> {
    let parse = |group: &str| {
        let (name, listen) = group.split_once('=').filter(|(name, _)| is_plain_name(name))?;
        Some(ServedGroup { name: name.to_owned(), listen: listen.parse().ok()? })
    };
    let expected = |group| {
        format!(
            "a name of letters, digits, -, _ and . with an address, such as broker-b=127.0.0.1:10921, not {group:?}"
        )
    };
    items(text).map(|group| parse(group).ok_or_else(|| expected(group))).collect()
}

pub(super) fn topics(text: &str) -> Result<Vec<String>, String> {
    if items(text).count() > HISTOGRAM_TOPICS_MAX {
        return Err(format!("at most {HISTOGRAM_TOPICS_MAX} topics"));
    }
    let check = |topic: &str| match validate_topic(topic) {
        Ok(()) => Ok(topic.to_owned()),
        Err(_) => Err(format!("names of topics, separated by commas, not {topic:?}")),
    };
    items(text).map(check).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_addresses_are_refused() {
        for text in ["", "1", "0=127.0.0.1:1", "1=host", "1=:10912", "1=host:0", "1=a:1,1=a:2", "1=a:1,2=a:1"]
        {
            assert!(peers(text).is_err(), "{text}");
        }
        for text in ["b", "=127.0.0.1:1", "../b=127.0.0.1:1", "b/c=127.0.0.1:1", "b=127.0.0.1", "b=host:1"] {
            assert!(served_groups(text).is_err(), "{text}");
        }
        let no_addresses = "host host: host:0 host:x :1 ::1:1 10.0.0.300:1 http://a:1 a..b:1";
        for text in no_addresses.split(' ').chain(["", "a b:1"]) {
            assert!(client_address(text).is_err(), "{text}");
        }
        assert!(client_address(&format!("{}:10911", "x".repeat(250))).is_err());
        for text in ["10.0.0.1:1", "[::1]:1", "broker-0.brokers.mq.svc.cluster.local:10911"] {
            assert_eq!(client_address(text).as_deref(), Ok(text));
        }
    }

    #[test]
    fn sizes_and_ranges_are_parsed() {
        for text in ["", "x", "1PiB", "1GB", "1.5GiB", "-1", "99999999999GiB"] {
            assert!(size(text).is_err(), "{text}");
        }
        assert_eq!(["7", "2KiB", "1 GiB", "1TiB"].map(size), [7, 2048, 1 << 30, 1 << 40].map(Ok));
        for text in ["300", "300-200", "0-5", "5-5", "a-b"] {
            assert!(range(text).is_err(), "{text}");
        }
    }
}
