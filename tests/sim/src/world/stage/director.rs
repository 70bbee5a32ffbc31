//! Plays the steps of a story, in one world or in several side by side, and checks that its facts hold.
//!
//! Every story begins with a pair that is well. A node that serves at the heal must answer a write first. In the end the
//! world settles as after any plan, and the last facts of the story must still hold.

use std::rc::Rc;

use crate::checkers::{Checked, Violation};
use crate::clock::{MILLIS, SECS, SimTime};
use crate::plan::{FaultWhat, Mischief, Op, OpKind};
use crate::rng::{Rng, Stream};
use crate::rows::story::{Fact, Step, Story, When};
use crate::stamp::CELLS_PER_BLOCK;
use crate::world::{Outcome, World};

use super::Counts;
use super::gauges::Since;

/// The promise that a story breaks if its facts do not hold.
const PROMISE: &str = "the row holds";
/// Time between two looks at the facts.
const LOOK_EVERY: u64 = 5 * MILLIS;
/// Most looks in one step: in a long one they are further apart.
const LOOKS_MAX: u64 = 20_000;
/// By how much the worlds of several pairs may differ in time.
const SLICE: u64 = MILLIS;
/// Longest wait for a moment that has no deadline of its own.
const TIMEOUT: u64 = 60 * SECS;
/// A client gives a silent node up after 4 s at most.
const ANSWERED_WITHIN: u64 = 5 * SECS;

/// How one run of a story ended.
#[derive(Debug)]
pub struct End {
    /// As of any run.
    pub outcome: Outcome,
    /// `crash-at-each-write` has met its write, so there may be a further one.
    pub has_crashed: bool,
    /// What was counted in a long stretch.
    pub counts: Option<String>,
}

struct Director {
    worlds: Vec<World>,
    /// For each world: from where it counts.
    since: Vec<Since>,
    now: SimTime,
    /// When something was last done.
    acted_at: SimTime,
    rng: Rng,
    counts: Option<String>,
}

/// Plays a story once. If it has `crash-at-each-write`, that many writes end before the crash.
#[must_use]
pub fn play(story: &Story, seed: u64, writes_to_crash: u64, text: bool) -> End {
    let replayed = story.steps.iter().filter_map(|(_, step)| match step {
        Step::Do(deed) => match deed.fault {
            Some(FaultWhat::Wire(Mischief::Replay(to))) => Some(to),
            _ => None,
        },
        _ => None,
    });
    let (setup, disk) = (&story.setup, Rc::default());
    let world = |pair: u64| {
        let plan = setup.plan(seed.wrapping_add(pair * 1_000_003), replayed.clone());
        let mut world = World::new(plan, text);
        world.set_stage(setup);
        world.stage.writes_to_crash = writes_to_crash;
        world.stage.shared_disk = (setup.pairs > 1).then(|| Rc::clone(&disk));
        world
    };
    let mut director = Director {
        worlds: (0..setup.pairs).map(world).collect(),
        since: (0..setup.pairs).map(|_| Since::default()).collect(),
        now: SimTime(0),
        acted_at: SimTime(0),
        rng: Rng::keyed(seed, Stream::Faults, story.row().unwrap_or_default()),
        counts: None,
    };
    let violation = director.play(story).err();
    director.end(violation)
}

impl Director {
    fn play(&mut self, story: &Story) -> Checked {
        let during = |text: &str, violation: Violation| Violation {
            detail: format!("`{text}`: {}", violation.detail),
            ..violation
        };
        self.begin().map_err(|it| during("the beginning", it))?;
        for (text, step) in &story.steps {
            self.step(text, step).map_err(|it| during(text, it))?;
        }
        self.settle(story).map_err(|it| during("the end", it))
    }

    fn begin(&mut self) -> Checked {
        self.expect_in([0, TIMEOUT], &[fact("ready", "yes")])?;
        let pause = self.rng.between(300 * MILLIS, 1300 * MILLIS);
        self.advance(pause)?;
        for (world, since) in self.worlds.iter_mut().zip(&mut self.since) {
            world.stage.counts = Counts::default();
            *since = Since::of(world);
        }
        self.acted_at = self.now;
        Ok(())
    }

    fn step(&mut self, text: &str, step: &Step) -> Checked {
        for (world, since) in self.worlds.iter_mut().zip(&mut self.since) {
            world.trace.say(self.now, || format!("STORY {text}"));
            since.writes = world.figures.writes;
        }
        match step {
            Step::Wait([least, most]) => {
                let pause = self.rng.between(*least, *most);
                return self.advance(pause);
            }
            Step::Expect(when, facts) => return self.expect(*when, facts),
            Step::Do(deed) => self.worlds.iter_mut().for_each(|it| it.do_deed(text, deed)),
            Step::End(begun) => self.worlds.iter_mut().for_each(|it| it.end_deed(begun)),
            Step::Heal => {
                self.expect_answer()?;
                self.worlds.iter_mut().for_each(World::heal_story);
            }
        }
        self.acted_at = self.now;
        self.violation()
    }

    fn expect(&mut self, when: When, facts: &[Fact]) -> Checked {
        match when {
            When::In(range) => self.expect_in(range, facts),
            When::For(length) => self.expect_for(length, facts),
            When::Soak(length) => {
                let mut unserved = 0;
                let pause = (length / LOOKS_MAX).min(100 * MILLIS);
                for _ in 0..length / pause {
                    self.advance(pause)?;
                    self.expect_for(0, facts)?;
                    unserved += pause * u64::from(self.worlds[0].serving().is_empty());
                }
                let counted = self.worlds[0].tell_counts(&self.since[0]);
                let (length, unserved) = (length / SECS, unserved / SECS);
                self.counts = Some(format!("in {length} s: {counted}, {unserved} s unserved"));
                Ok(())
            }
            When::Once => {
                let limit = self.now.plus(TIMEOUT);
                while let Some(wrong) = self.wrong(facts)? {
                    let next = self.worlds.iter().filter_map(|it| it.agenda.next_at());
                    let Some(at) = next.min().filter(|at| *at <= limit) else {
                        return Err(self.broken(&format!("never: {wrong}")));
                    };
                    self.advance(at.0 - self.now.0)?;
                }
                Ok(())
            }
        }
    }

    fn expect_in(&mut self, [least, most]: [u64; 2], facts: &[Fact]) -> Checked {
        let (first, last) = (self.acted_at.plus(least), self.acted_at.plus(most));
        while let Some(wrong) = self.wrong(facts)? {
            if self.now >= last {
                return Err(self.broken(&wrong));
            }
            let pause = LOOK_EVERY.max(most / LOOKS_MAX);
            self.advance(pause.min(last.0 - self.now.0))?;
        }
        match (first..=last).contains(&self.now) {
            true => Ok(()),
            false => Err(self.broken("it holds, but not at that time")),
        }
    }

    fn expect_for(&mut self, length: u64, facts: &[Fact]) -> Checked {
        let end = self.now.plus(length);
        loop {
            if let Some(wrong) = self.wrong(facts)? {
                return Err(self.broken(&wrong));
            }
            if self.now >= end {
                return Ok(());
            }
            self.advance(LOOK_EVERY.max(length / LOOKS_MAX))?;
        }
    }

    /// A node's own word that it serves is no proof.
    fn expect_answer(&mut self) -> Checked {
        if self.worlds.iter().any(|it| it.serving().is_empty()) {
            return Ok(());
        }
        let limit = self.now.plus(ANSWERED_WITHIN);
        while self.wrong(&[fact("writes", ">=1")])?.is_some() {
            if self.now >= limit {
                return Err(self.broken("a node says that it serves, and answers no write"));
            }
            for world in &mut self.worlds {
                world.add_request(Op {
                    at: world.now,
                    client: 0,
                    follows: false,
                    kind: OpKind::Write { fua: false },
                    first_cell: 0,
                    cells: CELLS_PER_BLOCK,
                });
            }
            self.advance(10 * LOOK_EVERY)?;
        }
        Ok(())
    }

    /// The world itself fails if that takes too long.
    fn settle(&mut self, story: &Story) -> Checked {
        while !self.worlds.iter().all(|it| it.done) {
            self.advance(10 * LOOK_EVERY)?;
        }
        if self.worlds.iter().any(|it| it.over_budget) {
            return Err(self.broken("more broke than two copies can bear"));
        }
        match story.steps.last() {
            Some((_, Step::Expect(_, facts))) => self.expect_for(0, facts),
            _ => Ok(()),
        }
    }

    fn advance(&mut self, by: u64) -> Checked {
        let end = self.now.plus(by);
        loop {
            self.now = match self.worlds.len() {
                1 => end,
                _ => end.min(self.now.plus(SLICE)),
            };
            self.worlds.iter_mut().for_each(|it| it.go_on_to(self.now));
            self.violation()?;
            if self.now == end {
                return Ok(());
            }
        }
    }

    fn violation(&self) -> Checked {
        let mut violations = self.worlds.iter().filter_map(|it| it.violation.clone());
        violations.next().map_or(Ok(()), Err)
    }

    /// What is true in place of the first fact that does not hold.
    fn wrong(&self, facts: &[Fact]) -> Result<Option<String>, Violation> {
        for (world, since) in self.worlds.iter().zip(&self.since) {
            for fact in facts {
                let gauge = &fact.gauge;
                let unknown = || Violation::new("the table", format!("`{gauge}` cannot be read"));
                let values = world.read(gauge, since).ok_or_else(unknown)?;
                if !fact.is_among(&values) {
                    return Ok(Some(format!("{gauge} {}", values.join(" and "))));
                }
            }
        }
        Ok(None)
    }

    fn broken(&self, what: &str) -> Violation {
        let millis = (self.now.0 - self.acted_at.0) / MILLIS;
        let state = self.worlds[0].tell_state(&self.since[0]);
        Violation::new(PROMISE, format!("after {millis} ms {what} ({state})"))
    }

    fn end(mut self, violation: Option<Violation>) -> End {
        let failed = self.worlds.iter().position(|it| it.violation.is_some());
        let mut world = self.worlds.swap_remove(failed.unwrap_or_default());
        if let Some(violation) = &violation {
            (world.trace).say(world.now, || format!("VIOLATION {violation}"));
        }
        End {
            outcome: Outcome {
                violation,
                figures: world.figures,
                hash: world.trace.hash(),
                trace: world.trace.to_string(),
            },
            has_crashed: world.stage.has_crashed,
            counts: self.counts,
        }
    }
}

fn fact(gauge: &str, wanted: &str) -> Fact {
    Fact {
        gauge: gauge.to_owned(),
        wanted: wanted.to_owned(),
    }
}

impl World {
    /// Handles all events until then, or until a promise is broken.
    fn go_on_to(&mut self, end: SimTime) {
        while self.agenda.next_at().is_some_and(|at| at <= end)
            && let Some((at, event)) = self.agenda.take()
        {
            self.now = at;
            self.figures.events += 1;
            self.crash_if_due(&event);
            self.handle(event);
            self.watch_memory();
            if self.violation.is_some() {
                return;
            }
        }
        self.now = end;
    }
}
