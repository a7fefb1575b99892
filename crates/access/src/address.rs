//! Patterns for the addresses of callers, in the notations of both of RocketMQ's ACL versions.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::quoted;

const PATTERN_BYTES_MAX: usize = 1024;

/// A set of IP addresses: `*`, one address, `10.0.0.0/8`, `10.0.*.*`, `10.0.1-9.*` or `10.0.0.{1,2}`, also for IPv6.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressPattern {
    text: String,
    /// The first and last address of each range. IPv4 addresses are mapped into IPv6.
    ranges: Vec<(u128, u128)>,
}

impl AddressPattern {
    /// # Errors
    /// The text is not a pattern. The error gives examples.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let ranges = match text.strip_suffix('}').and_then(|open| open.split_once('{')) {
            _ if text.len() > PATTERN_BYTES_MAX => None,
            Some((head, ends)) => {
                ends.split(',').map(|end| parse_range(&format!("{head}{}", end.trim()))).collect()
            }
            None => parse_range(text).map(|range| vec![range]),
        };
        let invalid = || {
            format!(
                "{} is not an address such as 10.0.0.1, 10.0.0.0/8, 10.0.*.*, 10.0.0.1-9 or 10.0.0.{{1,2}}",
                quoted(text)
            )
        };
        Ok(Self { text: text.to_owned(), ranges: ranges.ok_or_else(invalid)? })
    }

    /// Parses patterns that are separated by commas. An empty text gives none.
    ///
    /// # Errors
    /// One of them is not a pattern.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let mut is_in_braces = false;
        let is_separator = |c| {
            is_in_braces = c == '{' || (is_in_braces && c != '}');
            c == ',' && !is_in_braces
        };
        text.split(is_separator).filter(|item| !item.trim().is_empty()).map(Self::parse).collect()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        let number = number_of(address);
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&number))
    }

    pub(crate) fn any_contains(patterns: &[Self], address: IpAddr) -> bool {
        patterns.iter().any(|pattern| pattern.contains(address))
    }
}

impl fmt::Display for AddressPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn number_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn parse_range(text: &str) -> Option<(u128, u128)> {
    if matches!(text, "*" | "*.*.*.*" | "*:*:*:*:*:*:*:*") {
        return Some((0, u128::MAX));
    }
    let Some((address, prefix_bits)) = text.split_once('/') else { return parse_wildcards(text) };
    let address: IpAddr = address.parse().ok()?;
    let free_bits = if address.is_ipv4() { 32_u32 } else { 128 }.checked_sub(prefix_bits.parse().ok()?)?;
    let free = u128::MAX.checked_shr(128 - free_bits).unwrap_or(0);
    Some((number_of(address) & !free, number_of(address) | free))
}

/// Parses an address in which one part may be a range. Only `*` may follow a range or a `*`.
fn parse_wildcards(text: &str) -> Option<(u128, u128)> {
    let (separator, highest, part_count) =
        if text.contains(':') { (":", "ffff", 8) } else { (".", "255", 4) };
    let mut parts: Vec<_> = text.split(separator).collect();
    if text.ends_with('*') && !text.contains("::") {
        parts.resize(parts.len().max(part_count), "*");
    }
    if parts.iter().skip_while(|part| !part.contains(['*', '-'])).skip(1).any(|part| *part != "*") {
        return None;
    }
    let (first, last): (Vec<_>, Vec<_>) = parts
        .into_iter()
        .map(|part| if part == "*" { ("0", highest) } else { part.split_once('-').unwrap_or((part, part)) })
        .unzip();
    let number = |parts: Vec<&str>| parts.join(separator).parse().ok().map(number_of);
    Some((number(first)?, number(last)?)).filter(|(first, last)| first <= last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_contains_exactly_its_addresses() {
        for (pattern, inside, outside) in [
            ("10.0.0.1", "10.0.0.1 ::ffff:10.0.0.1", "10.0.0.10 10.0.0.0"),
            ("10.1.*", "10.1.0.0 10.1.255.255", "10.10.0.1 10.2.0.0"),
            ("10.0.1-9.*", "10.0.1.0 10.0.9.255", "10.0.0.255 10.0.10.0"),
            ("10.0.0.{1, 20}", "10.0.0.1 10.0.0.20", "10.0.0.2"),
            ("10.9.9.9/8", "10.0.0.0 10.255.255.255", "11.0.0.0 ::a00:1"),
            ("10.0.0.1/32", "10.0.0.1", "10.0.0.0"),
            ("0.0.0.0/0", "255.255.255.255", "::1"),
            ("fd00::5:1-a", "fd00::5:1 fd00::5:a", "fd00::5:b"),
            ("fd00:1:*", "fd00:1::9", "fd00:2::"),
            ("::/0", "::1 10.0.0.1", ""),
            ("*", "::1 10.0.0.1", ""),
        ] {
            let parsed = AddressPattern::parse(pattern).unwrap();
            let contains = |address: &str| parsed.contains(address.parse().unwrap());
            assert!(inside.split_whitespace().all(contains), "{pattern}");
            assert!(!outside.split_whitespace().any(contains), "{pattern}");
        }
    }

    #[test]
    fn malformed_patterns_are_refused() {
        for text in [
            "",
            "host",
            "10.0.0",
            "10.*.0.1",
            "10.0.0.9-1",
            "10.0.0.256",
            "10.0.0.0/33",
            "10.0.0.{}",
            "1.2.3.4.*",
        ] {
            assert!(AddressPattern::parse(text).is_err(), "{text}");
        }
        assert_eq!(AddressPattern::parse_list("10.0.0.{1,2}, 10.1.*,").unwrap().len(), 2);
    }
}
