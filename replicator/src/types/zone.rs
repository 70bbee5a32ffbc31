//! Time zones as an input. "02:00 in Berlin" is 01:00 UTC in January and 00:00 UTC in July; whoever has a database of
//! zones provides such rules, and pure code only applies them.
//!
//! *Local seconds* count from 1970-01-01 00:00 on the zone's wall clock, so each day has 86,400 of them.

use core::fmt;
use core::hash::{Hash, Hasher};
use core::panic::RefUnwindSafe;

/// The rules of one zone.
pub trait ZoneRules: Sync + RefUnwindSafe {
    /// The name that identifies it, such as `Europe/Berlin`.
    fn name(&self) -> &str;

    /// What its wall clock shows at this instant.
    fn local_seconds(&self, unix_seconds: i64) -> i64;

    /// The instant at which its wall clock shows this time. A repeated time means its first occurrence, and a skipped
    /// one is postponed by the length of the gap.
    fn unix_seconds(&self, local_seconds: i64) -> i64;
}

/// A time zone; by default UTC. Zones with the same name are equal.
#[derive(Clone, Copy, Default)]
pub struct Zone(Option<&'static dyn ZoneRules>);

impl Zone {
    /// UTC.
    pub const UTC: Self = Self(None);

    /// The zone with these rules.
    pub fn new(rules: &'static dyn ZoneRules) -> Self {
        Self(Some(rules))
    }

    /// See [`ZoneRules::name`].
    pub fn name(self) -> &'static str {
        self.0.map_or("UTC", ZoneRules::name)
    }

    /// See [`ZoneRules::local_seconds`]. Absurdly late instants are clamped, so that days can be added to the result.
    pub fn local_seconds(self, unix_seconds: u64) -> i64 {
        let unix_seconds = unix_seconds.min(u64::MAX >> 2).cast_signed();
        self.0
            .map_or(unix_seconds, |rules| rules.local_seconds(unix_seconds))
    }

    /// See [`ZoneRules::unix_seconds`]. It is negative before 1970.
    pub fn unix_seconds(self, local_seconds: i64) -> i64 {
        self.0
            .map_or(local_seconds, |rules| rules.unix_seconds(local_seconds))
    }
}

impl PartialEq for Zone {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Zone {}

impl Hash for Zone {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}

impl fmt::Debug for Zone {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}
