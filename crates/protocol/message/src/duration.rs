//! Durations as people write them in delay levels, settings and commands.

/// The units with their lengths in ms, the longest first.
pub const UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// Reads a whole number with a unit, such as `30s` or `7 d`, and returns it in ms.
pub fn parse_ms(text: &str) -> Option<u64> {
    UNITS.iter().find_map(|(unit, ms)| ms.checked_mul(text.strip_suffix(unit)?.trim_end().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_whole_number_and_unit() {
        let read = ["5ms", "+2s", "01m", "1 h", "0d"].map(parse_ms);
        assert_eq!(read, [5, 2000, 60_000, 3_600_000, 0].map(Some));
        for text in ["", "5", "s", "-1s", "1.5h", "1H", "1h5m", "5ü", "9999999999999999d"] {
            assert_eq!(parse_ms(text), None, "{text}");
        }
    }
}
