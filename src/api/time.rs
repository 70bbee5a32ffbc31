//! Converts points in time to text, and back. The clock is read elsewhere.

use time::{Date, Month, UtcDateTime};

/// `2026-11-21T20:04:11Z` from milliseconds since 1970-01-01 UTC. The form ends with the year 9999.
#[must_use]
pub fn rfc3339_seconds(unix_millis: u64) -> String {
    let time = i64::try_from(unix_millis / 1000)
        .ok()
        .and_then(|seconds| UtcDateTime::from_unix_timestamp(seconds).ok())
        .unwrap_or(UtcDateTime::MAX);
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    let (hour, minute, second) = time.as_hms();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

/// `2026-11-21T20:04:11.402Z` from milliseconds since 1970-01-01 UTC.
#[must_use]
pub fn rfc3339_millis(unix_millis: u64) -> String {
    let mut text = rfc3339_seconds(unix_millis);
    text.pop();
    text + &format!(".{:03}Z", unix_millis % 1000)
}

/// Seconds since 1970-01-01 UTC of a time as [`rfc3339_seconds`] writes it; `None` for anything else.
#[must_use]
pub fn unix_seconds(text: &str) -> Option<u64> {
    let pair = |at: usize| text.get(at..at + 2)?.parse::<u8>().ok();
    let (year, month) = (
        text.get(..4)?.parse().ok()?,
        Month::try_from(pair(5)?).ok()?,
    );
    let date = Date::from_calendar_date(year, month, pair(8)?).ok()?;
    let time = date.with_hms(pair(11)?, pair(14)?, pair(17)?).ok()?;
    let seconds = u64::try_from(time.as_utc().unix_timestamp()).ok()?;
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
