//! The cells of the table, and when the fault of each is on. Pure.

use std::fmt;
use std::time::Duration;

use testkit::cluster::{A, ARBITRATOR, B};
use testkit::network::Net;

use super::pair::{Event, Second};

/// The guest starts on `kvm-a`.
const PARTS: [(&str, Part); 14] = [
    ("switch", Part::Ports(Net::Lan, &[A, B, ARBITRATOR])),
    ("link-a", Part::Ports(Net::Lan, &[A])),
    ("link-b", Part::Ports(Net::Lan, &[B])),
    ("link-arb", Part::Ports(Net::Lan, &[ARBITRATOR])),
    ("link-backplane", Part::Ports(Net::Backplane, &[A, B])),
    ("data-a", Part::DataDisk(A)),
    ("data-b", Part::DataDisk(B)),
    ("system-a", Part::SystemDisk(A)),
    ("system-b", Part::SystemDisk(B)),
    ("system-arb", Part::SystemDisk(ARBITRATOR)),
    ("daemon-a", Part::Daemon(A)),
    ("daemon-b", Part::Daemon(B)),
    ("daemon-arb", Part::Daemon(ARBITRATOR)),
    ("libvirt", Part::Libvirt),
];
const FAULTS: [(&str, Fault); 4] = [
    ("gone", Fault::Gone),
    ("slow", Fault::Slow),
    ("lossy", Fault::Lossy),
    ("flapping", Fault::Flapping),
];
const SECONDS: [u64; 4] = [1, 5, 30, 120];

/// The outages end between the default timeouts: for suspicion, the lease, a takeover, and a disk.
const FLAPS_MS: &[u64] = &[300, 300, 1500, 700, 2800, 1000, 4000, 2000, 7000, 3000];
/// Each restart comes after the unit's `RestartSec`.
const CRASH_LOOP_MS: &[u64] = &[1000, 2000, 1000, 300, 1000, 5000, 1000, 10_000];
const STARVATION_MS: &[u64] = &[600, 100];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Ports(Net, &'static [usize]),
    DataDisk(usize),
    SystemDisk(usize),
    Daemon(usize),
    /// On both hosts.
    Libvirt,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Gone,
    Slow,
    Lossy,
    Flapping,
}

#[derive(Clone, Debug)]
pub(super) struct Cell {
    pub(super) part: Part,
    pub(super) fault: Fault,
    pub(super) length: Duration,
    /// The names of these three.
    pub(super) names: [String; 3],
    /// What makes a pair of it.
    pub(super) second: Option<Second>,
}

impl Cell {
    fn all() -> impl Iterator<Item = Self> {
        PARTS.into_iter().flat_map(|(part_name, part)| {
            FAULTS.into_iter().flat_map(move |(fault_name, fault)| {
                SECONDS.map(|seconds| Self {
                    part,
                    fault,
                    length: Duration::from_secs(seconds),
                    names: [part_name.into(), fault_name.into(), seconds.to_string()],
                    second: None,
                })
            })
        })
    }

    /// The cells that match any of the filters; all if there is none.
    pub(super) fn select(filters: &[String]) -> Vec<Self> {
        let is_wanted =
            |cell: &Self| filters.is_empty() || filters.iter().any(|filter| cell.matches(filter));
        Self::all().filter(is_wanted).collect()
    }

    /// In a filter, `/` means "and", and `,` means "or". `data` stands for `data-a,data-b`.
    fn matches(&self, filter: &str) -> bool {
        let has = |word| {
            self.names
                .iter()
                .any(|name| name == word || name.split('-').next() == Some(word))
        };
        filter.split('/').all(|words| words.split(',').any(has))
    }

    /// Its own fault, and that of its second half.
    pub(super) fn faults(&self) -> impl Iterator<Item = &Self> {
        let second = self.second.as_ref().and_then(|it| match &it.event {
            Event::Fault(cell) => Some(&**cell),
            Event::Reflex(_) => None,
        });
        [self].into_iter().chain(second)
    }

    /// For how many milliseconds the fault is on and off in turn. Empty if it stays on.
    pub(super) fn rhythm_ms(&self) -> &'static [u64] {
        match (self.part, self.fault) {
            (Part::Daemon(_) | Part::Libvirt, Fault::Slow) => STARVATION_MS,
            (Part::Daemon(_) | Part::Libvirt, Fault::Flapping) => CRASH_LOOP_MS,
            (_, Fault::Flapping) => FLAPS_MS,
            _ => &[],
        }
    }

    /// Whether the fault can hide `kvm-a` from a majority that is itself connected. No other takeover excuses a reboot.
    pub(super) fn may_fail_over(&self) -> bool {
        match (self.part, self.fault) {
            (_, Fault::Slow) => false,
            // Its start takes long on a busy machine.
            (Part::Daemon(A), Fault::Gone | Fault::Flapping) => true,
            (Part::Daemon(A) | Part::Ports(_, [A]), _)
            | (Part::Ports(Net::Lan, [A, ..]), Fault::Lossy) => self.length.as_secs() > 1,
            _ => false,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.second {
            Some(second) => f.write_str(&second.name),
            None => f.write_str(&self.names.join("/")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_selects_by_part_fault_and_length() {
        let count = |filter: &str| Cell::select(&[filter.to_owned()]).len();
        let filters = [
            "switch",
            "link-a",
            "data/gone,slow/1",
            "120",
            "disk",
            "gone/slow",
        ];
        assert_eq!(filters.map(count), [16, 16, 4, 56, 0, 0]);
        assert!(Cell::all().all(|cell| count(&cell.to_string()) == 1));
    }
}
