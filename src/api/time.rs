//! Converts points in time to text, and back. The clock is read elsewhere.

use jiff::Timestamp;

fn timestamp(unix_millis: u64) -> Timestamp {
    Timestamp::from_millisecond(unix_millis.try_into().unwrap_or(i64::MAX))
        .unwrap_or(Timestamp::MAX)
}

/// `2026-11-21T20:04:11Z` from milliseconds since 1970-01-01 UTC. The form ends with the year 9999.
pub fn rfc3339_seconds(unix_millis: u64) -> String {
    format!("{:.0}", timestamp(unix_millis))
}

/// `2026-11-21T20:04:11.402Z` from milliseconds since 1970-01-01 UTC.
pub fn rfc3339_millis(unix_millis: u64) -> String {
    format!("{:.3}", timestamp(unix_millis))
}

/// Seconds since 1970-01-01 UTC of a time as [`rfc3339_seconds`] writes it; `None` for anything else.
pub fn unix_seconds(text: &str) -> Option<u64> {
    let seconds = u64::try_from(text.parse::<Timestamp>().ok()?.as_second()).ok()?;
    (rfc3339_seconds(seconds * 1000) == text).then_some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_instants_have_their_known_names() {
        assert_eq!(rfc3339_seconds(0), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339_seconds(951_782_400_000), "2000-02-29T00:00:00Z");
        assert_eq!(
            rfc3339_millis(1_795_291_451_402),
            "2026-11-21T20:04:11.402Z"
        );
        assert_eq!(rfc3339_seconds(4_107_542_399_000), "2100-02-28T23:59:59Z");
        assert_eq!(rfc3339_seconds(4_107_542_400_000), "2100-03-01T00:00:00Z");
    }

    #[test]
    fn what_was_written_is_read_back_and_nothing_else() {
        for day in 0..60_000 {
            let second = day * 86_400 + day % 86_400;
            assert_eq!(unix_seconds(&rfc3339_seconds(second * 1000)), Some(second));
        }
        for text in [
            "",
            "2026-02-29T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "1969-12-31T23:59:59Z",
            "2026-11-21T20:04:11.402Z",
            "2026-11-21 20:04:11Z",
            "äääääääääääääääää",
        ] {
            assert_eq!(unix_seconds(text), None, "{text}");
        }
    }

    #[test]
    fn the_largest_input_does_not_overflow() {
        assert!(rfc3339_millis(u64::MAX).ends_with('Z'));
    }
}
