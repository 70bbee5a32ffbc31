//! Draws a second fault, or an administrator's reflex, that begins while a first fault lasts or heals. Pure.

use std::time::Duration;

use testkit::Random;
use testkit::cluster::{A, ARBITRATOR, B};

use super::cell::{Cell, Fault, Part};

/// The first seconds after the end of a fault, in which disks are attached again, guests thawed and replicas resynced.
const HEALING_MS: u64 = 4000;

const REFLEXES: [(&str, Reflex); 9] = [
    ("restart-daemon-a", Reflex::RestartDaemon(A)),
    ("restart-daemon-b", Reflex::RestartDaemon(B)),
    ("restart-daemon-arb", Reflex::RestartDaemon(ARBITRATOR)),
    ("restart-libvirt-a", Reflex::RestartLibvirt(A)),
    ("restart-libvirt-b", Reflex::RestartLibvirt(B)),
    ("destroy", Reflex::Destroy),
    ("move", Reflex::Move),
    ("reboot-a", Reflex::Reboot(A)),
    ("reboot-b", Reflex::Reboot(B)),
];

/// What an administrator does who sees the first fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reflex {
    RestartDaemon(usize),
    RestartLibvirt(usize),
    /// `virsh destroy` on `kvm-a`.
    Destroy,
    /// `twinadm move` to `kvm-b`.
    Move,
    Reboot(usize),
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    Fault(Box<Cell>),
    Reflex(Reflex),
}

/// The second half of a pair.
#[derive(Clone, Debug)]
pub(super) struct Second {
    pub(super) event: Event,
    /// From the beginning of the first fault.
    pub(super) delay: Duration,
    /// Begins with the seed, which reproduces the pair.
    pub(super) name: String,
}

/// A process that waits for a disk cannot end, and the thread that kills it is the one that would end the disk's fault.
fn blocks_kill(disk: &Cell, daemon: &Cell) -> bool {
    let is_away = |cell: &Cell| matches!(cell.fault, Fault::Gone | Fault::Flapping);
    matches!((disk.part, daemon.part), (Part::SystemDisk(one), Part::Daemon(other)) if one == other)
        && disk.fault != Fault::Slow
        && is_away(daemon)
}

/// The pair of this seed.
pub(super) fn draw(seed: u64) -> Cell {
    let mut random = Random::new(seed);
    let mut below = |count: usize| usize::try_from(random.below(count as u64)).unwrap_or(0);
    let mut cells = Cell::select(&["1,5,30".to_owned()]);
    let mut first = cells.swap_remove(below(cells.len()));
    cells.retain(|cell| cell.part != first.part && cell.length.as_secs() < 30);
    cells.retain(|cell| !blocks_kill(&first, cell) && !blocks_kill(cell, &first));
    let (name, event) = match below(2) {
        0 => {
            let cell = cells.swap_remove(below(cells.len()));
            (cell.to_string(), Event::Fault(Box::new(cell)))
        }
        _ => {
            let (name, reflex) = REFLEXES[below(REFLEXES.len())];
            (name.to_owned(), Event::Reflex(reflex))
        }
    };
    let millis = random.below(first.length.as_secs() * 1000 + HEALING_MS);
    first.second = Some(Second {
        event,
        delay: Duration::from_millis(millis),
        name: format!("{seed}: {first}, {name} after {millis} ms"),
    });
    first
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn pairs_follow_from_their_seeds_and_have_two_parts() {
        let mut reflexes = BTreeSet::new();
        for seed in 0..300 {
            let pair = draw(seed);
            assert_eq!(pair.to_string(), draw(seed).to_string());
            match pair.second.unwrap().event {
                Event::Fault(second) => assert_ne!(second.part, pair.part),
                Event::Reflex(reflex) => _ = reflexes.insert(format!("{reflex:?}")),
            }
        }
        assert_eq!(reflexes.len(), REFLEXES.len());
    }
}
