//! Counts what a run has covered, so that it cannot pass by doing nothing.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use testkit::guest::Condition;

use crate::transport::Transport;
use crate::verbs::model::{KINDS, Kind};
use crate::verbs::schedule::{Fault, Scenario};

/// A run of this many rounds must cover everything.
pub(crate) const LONG_RUN: usize = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    Round,
    SucceededInRace(Kind),
    FailedInRace(Kind),
    SucceededAlone(Kind),
    /// The verb was repeated because the cluster had not recovered from it.
    Resumed(Kind),
    /// Both ran at the same time; the lesser comes first.
    Overlap(Kind, Kind),
    Fault(Fault),
    Scenario(Scenario),
    /// A round has begun with its guest on this transport.
    Transport(Transport),
    AdviceFollowed,
    /// A host that was away became Primary of a half-written resource, and refused clients.
    LockLearned,
    /// The verb began in a round whose guest was in this condition.
    Met(Kind, Condition),
    /// A lease expired although the test had caused no fault, so the guest could be anywhere.
    LeaseLost,
}

#[derive(Default)]
pub(crate) struct Tally(BTreeMap<Event, usize>);

fn overlaps() -> impl Iterator<Item = Event> {
    (0..KINDS.len()).flat_map(|at| {
        KINDS[at..]
            .iter()
            .map(move |&it| Event::Overlap(KINDS[at], it))
    })
}

/// Each verb that starts, stops or moves a guest, with each condition.
fn meetings() -> impl Iterator<Item = Event> {
    let kinds = [
        Kind::Start,
        Kind::Stop,
        Kind::Move,
        Kind::Drain,
        Kind::ClusterStop,
    ];
    kinds
        .into_iter()
        .flat_map(|kind| Condition::ALL.map(|it| Event::Met(kind, it)))
}

/// The faults, scenarios and recoveries that a long run must have.
fn incidents() -> impl Iterator<Item = Event> {
    let scenarios = Scenario::value_variants().iter().copied();
    Fault::all()
        .map(Event::Fault)
        .chain(scenarios.map(Event::Scenario))
        .chain([Event::AdviceFollowed, Event::LockLearned])
}

impl Tally {
    pub(crate) fn note(&mut self, event: Event) {
        *self.0.entry(event).or_default() += 1;
    }

    pub(crate) fn add(&mut self, other: Self) {
        for (event, count) in other.0 {
            *self.0.entry(event).or_default() += count;
        }
    }

    fn count(&self, event: Event) -> usize {
        self.0.get(&event).copied().unwrap_or(0)
    }

    /// What a long run has left out.
    pub(crate) fn gaps(&self) -> Vec<String> {
        let wanted = overlaps()
            .chain(KINDS.iter().copied().map(Event::SucceededInRace))
            .chain(meetings())
            .chain(incidents());
        let missing =
            wanted.filter(|&it| self.count(Event::Round) >= LONG_RUN && self.count(it) == 0);
        missing.map(|it| format!("{it:?}")).collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "verb              race: ok  failed resumed   alone")?;
        for &kind in KINDS {
            write!(f, "{:18}", format!("{kind:?}"))?;
            for event in [
                Event::SucceededInRace,
                Event::FailedInRace,
                Event::Resumed,
                Event::SucceededAlone,
            ] {
                write!(f, "{:8}", self.count(event(kind)))?;
            }
            writeln!(f)?;
        }
        for event in incidents()
            .chain([Event::LeaseLost])
            .chain(Transport::ALL.map(Event::Transport))
        {
            writeln!(f, "{event:?}: {}", self.count(event))?;
        }
        let met = meetings().filter(|&it| self.count(it) > 0).count();
        writeln!(
            f,
            "verbs that met a guest's condition: {met} of {}",
            meetings().count()
        )?;
        let met = overlaps().filter(|&it| self.count(it) > 0).count();
        writeln!(f, "pairs that overlapped: {met} of {}", overlaps().count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_run_names_the_pair_that_it_left_out() {
        let mut tally = Tally([(Event::Round, LONG_RUN)].into());
        overlaps().skip(1).for_each(|it| tally.note(it));
        assert_eq!(
            tally.gaps()[..2],
            ["Overlap(Write, Write)", "SucceededInRace(Write)"]
        );
    }
}
