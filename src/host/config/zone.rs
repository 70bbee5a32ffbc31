//! Parses and prints the time zones of schedules, such as the last word of `01:00 Europe/Berlin`. Also finds this
//! host's own zone, and formats times in it.
//!
//! Whether a name is valid depends only on the database that is built into the program. So a file that one node accepts
//! also starts the others, even an arbitrator without `tzdata`. The rules come from the host's database if it has the
//! zone, since that is updated more often.

use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard};

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use replicator::types::{Zone, ZoneRules};

use super::units::did_you_mean;

/// All zones that were parsed so far. They are leaked, so that schedules can hold `'static` references to them. The
/// leak is bounded, since only about 600 zones exist.
static NAMED: Mutex<Vec<&'static NamedZone>> = Mutex::new(Vec::new());

struct NamedZone {
    name: String,
    /// Replaced whenever the name is parsed, so that a running daemon follows an update of `tzdata`.
    rules: RwLock<TimeZone>,
}

impl NamedZone {
    fn rules(&self) -> RwLockReadGuard<'_, TimeZone> {
        self.rules.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A time beyond the year 9999, which `jiff` cannot represent, is converted as if the zone were UTC.
impl ZoneRules for NamedZone {
    fn name(&self) -> &str {
        &self.name
    }

    fn local_seconds(&self, unix_seconds: i64) -> i64 {
        Timestamp::from_second(unix_seconds).map_or(unix_seconds, |instant| {
            unix_seconds + i64::from(self.rules().to_offset(instant).seconds())
        })
    }

    fn unix_seconds(&self, local_seconds: i64) -> i64 {
        Timestamp::from_second(local_seconds)
            .and_then(|local| self.rules().to_timestamp(Offset::UTC.to_datetime(local)))
            .map_or(local_seconds, Timestamp::as_second)
    }
}

/// Parses a name of the IANA database, in any case. The error is a hint for the user.
pub fn parse_zone(text: &str) -> Result<Zone, String> {
    if text.eq_ignore_ascii_case("UTC") {
        return Ok(Zone::UTC);
    }
    let built_in = TimeZoneDatabase::bundled().get(text).ok();
    let name = built_in.as_ref().and_then(TimeZone::iana_name);
    let (name, built_in) = name.zip(built_in.as_ref()).ok_or_else(|| unknown(text))?;
    let rules = jiff::tz::db().get(name).unwrap_or(built_in.clone());
    let mut named = NAMED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = named.iter().copied().find(|zone| zone.name == name) {
        *known.rules.write().unwrap_or_else(PoisonError::into_inner) = rules;
        return Ok(Zone::new(known));
    }
    let new: &'static NamedZone = Box::leak(Box::new(NamedZone {
        name: name.to_owned(),
        rules: RwLock::new(rules),
    }));
    named.push(new);
    Ok(Zone::new(new))
}

/// The error message for an unknown zone. It suggests the zone of that city, or one with a similar name.
fn unknown(text: &str) -> String {
    let database = TimeZoneDatabase::bundled();
    let names = Vec::from_iter(database.available().map(|name| name.to_string()));
    let is_its_city = |name: &&String| {
        name.rsplit_once('/')
            .is_some_and(|(_, city)| city.eq_ignore_ascii_case(text))
    };
    let close = names.iter().find(is_its_city).map(String::as_str);
    // Suggest only names like `Area/City`. Abbreviations such as `CET` and `EET` look alike, but mean other regions.
    let places = (names.iter().map(String::as_str)).filter(|name| name.contains('/'));
    match close.or_else(|| did_you_mean(text, places)) {
        Some(close) => format!("{text:?} is no time zone; did you mean \"{close}\"?"),
        None => format!(
            "{text:?} is no time zone; write one such as \"Europe/Berlin\", or none for UTC"
        ),
    }
}

/// Splits the zone off the end of a schedule. Without one, it is UTC.
pub(super) fn split_zone(text: &str) -> Result<(&str, Zone), String> {
    let text = text.trim();
    match text.rsplit_once(char::is_whitespace) {
        Some((rest, last)) if last.starts_with(char::is_alphabetic) && !last.contains(':') => {
            Ok((rest.trim_end(), parse_zone(last)?))
        }
        _ => Ok((text, Zone::UTC)),
    }
}

/// The reverse of [`split_zone`]. UTC is left out, so that the text equals that of older versions, which know no other
/// zone.
pub(super) fn with_zone(text: String, zone: Zone) -> String {
    match zone == Zone::UTC {
        true => text,
        false => format!("{text} {}", zone.name()),
    }
}

/// The zone of this host, if a schedule can name it.
pub fn host_zone() -> Option<Zone> {
    parse_zone(TimeZone::system().iana_name()?).ok()
}

/// An instant on this host's clock, such as `Sat 2026-11-21 03:00 CET`.
pub fn local_time_text(unix_seconds: u64) -> String {
    let instant = Timestamp::from_second(unix_seconds.cast_signed()).unwrap_or(Timestamp::MAX);
    let local = instant.to_zoned_datetime(TimeZone::system());
    local.strftime("%a %Y-%m-%d %H:%M %Z").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_has_one_name_however_it_is_written() {
        let zone = parse_zone("america/los_angeles").unwrap();
        assert_eq!(zone.name(), "America/Los_Angeles");
        assert_eq!(parse_zone("America/Los_Angeles"), Ok(zone));
        assert_eq!(parse_zone("utc"), Ok(Zone::UTC));
        // Debian 13 has this one only in `tzdata-legacy`.
        assert_eq!(parse_zone("US/Pacific").unwrap().name(), "US/Pacific");
    }

    #[test]
    fn what_could_differ_between_hosts_is_no_zone() {
        for text in ["localtime", "posixrules", "../UTC", "Etc/Unknown", "CEST"] {
            assert!(parse_zone(text).is_err(), "{text}");
        }
        for text in ["berlin", "Europe/Berln"] {
            let hint = parse_zone(text).unwrap_err();
            assert!(hint.ends_with("mean \"Europe/Berlin\"?"), "{hint}");
        }
    }
}
