//! Runs one trial after the other on one pair. Under load, the Primary is killed and comes back as Secondary;
//! then it is killed again; then the volume is moved there and back. Each trial swaps the roles, so every second one
//! goes the other way.

use std::time::{Duration, Instant};

use testkit::clock::now;
use testkit::cluster::{A, B, NAMES, RESOURCE};
use testkit::error::TestError;
use testkit::writer::Writer;

use super::figures::{Run, millis};
use super::pair::Pair;
use super::witness::{Witness, two_served};
use super::{TrialArgs, say};

/// Load before each kill: at least this long, at most twice as long.
const LOAD: Duration = Duration::from_millis(500);
/// How long a new Primary gets writes before the next step.
const LOAD_AFTER: Duration = Duration::from_millis(200);

/// Runs all trials and adds their figures to `result`; `None` if one of them found something, which it has printed.
pub(super) fn run(
    pair: &mut Pair<'_>,
    args: &TrialArgs,
    result: Run,
) -> Result<Option<Run>, TestError> {
    let mut trials = Trials { pair, args, result };
    let mut primary = A;
    for number in 1..=args.trials {
        if !trials.one(number, primary)? {
            return Ok(None);
        }
        primary = other(primary);
    }
    Ok(Some(trials.result))
}

struct Trials<'a, 'b> {
    pair: &'a mut Pair<'b>,
    args: &'a TrialArgs,
    result: Run,
}

impl Trials<'_, '_> {
    /// Kills `primary`, which comes back as Secondary, is killed again and comes back again. Returns whether
    /// the trial passed.
    fn one(&mut self, number: u32, primary: usize) -> Result<bool, TestError> {
        let survivor = other(primary);
        let witness = Witness::start([A, B].map(|node| self.pair.cluster.nbd_socket(node)));
        let takeover = self.kill_primary(primary)?;
        let after_kill = self.pair.judge(&[survivor])?;
        let mut writer = self.pair.start_writer()?;
        let since = now();
        self.pair.cluster.start(primary)?;
        self.pair.wait_until_both_up_to_date(survivor)?;
        let returned = now().saturating_duration_since(since);
        let stall = self.kill_secondary(&mut writer, primary)?;
        self.pair.cluster.start(primary)?;
        self.pair.wait_until_both_up_to_date(survivor)?;
        let seen = witness.finish()?;
        if ![A, B]
            .iter()
            .all(|node| seen.iter().any(|it| it.node == *node))
        {
            say("FAIL  the witness has not seen both nodes serve, so it proves nothing");
            return Ok(false);
        }
        let both = two_served(&seen, primary, survivor);
        let moves = [
            self.move_to(&mut writer, primary)?,
            self.move_to(&mut writer, survivor)?,
        ];
        writer.finish()?;
        let after_all = self.pair.judge(&[A, B])?;
        say(&format!(
            "{number:>4}  {} killed, {} served after {:>5} ms · back in sync after {:>5} ms · as Secondary killed, writes waited {:>4} ms · moves {:>3} and {:>3} ms",
            NAMES[primary],
            NAMES[survivor],
            takeover.as_millis(),
            returned.as_millis(),
            stall.as_millis(),
            moves[0].as_millis(),
            moves[1].as_millis(),
        ));
        let result = &mut self.result;
        result.takeover_ms.push(millis(takeover));
        result.return_ms.push(millis(returned));
        result.stall_ms.push(millis(stall));
        result.move_ms.extend(moves.map(millis));
        result.acknowledged = after_all.acknowledged;
        if both {
            say("FAIL  two nodes served at one time");
        }
        for (when, verdict) in [("the takeover", after_kill), ("all came back", after_all)] {
            if !verdict.passed() {
                say(&format!("FAIL  after {when}: {verdict:?}"));
                return Ok(false);
            }
        }
        Ok(!both)
    }

    /// Kills the Primary; returns the time until the other node acknowledged a write.
    fn kill_primary(&mut self, primary: usize) -> Result<Duration, TestError> {
        let mut writer = self.pair.start_writer()?;
        self.write_for_a_while(&mut writer)?;
        let at = now();
        self.pair.cluster.kill(primary);
        let first = self.first_write(&mut writer, other(primary), at)?;
        self.pair.write_for(&mut writer, LOAD_AFTER)?;
        writer.finish()?;
        Ok(first.saturating_duration_since(at))
    }

    /// Kills the Secondary; returns the longest time without an acknowledgement since then.
    fn kill_secondary(
        &mut self,
        writer: &mut Writer,
        secondary: usize,
    ) -> Result<Duration, TestError> {
        self.write_for_a_while(writer)?;
        writer.reset_stall();
        let at = now();
        self.pair.cluster.kill(secondary);
        // No write waits for the dead node as long as this.
        let over = at + 2 * self.args.profile.goal().stall;
        self.pair
            .wait("writes continue without the Secondary", |pair| {
                pair.look_after(writer)?;
                let last = writer.progress().last;
                Ok(last.filter(|(last, _)| *last > over).map(drop))
            })?;
        Ok(writer.progress().stall)
    }

    /// Moves the volume; returns the longest time without an acknowledgement until `node` has given one.
    fn move_to(&mut self, writer: &mut Writer, node: usize) -> Result<Duration, TestError> {
        self.pair.write_for(writer, LOAD_AFTER)?;
        writer.reset_stall();
        let at = now();
        self.pair
            .verb(other(node), &["move", RESOURCE, NAMES[node]])?;
        self.first_write(writer, node, at)?;
        let stall = writer.progress().stall;
        self.pair.wait_until_both_up_to_date(node)?;
        Ok(stall)
    }

    /// Waits until `node` has begun to acknowledge writes after `since`, and returns when it did.
    fn first_write(
        &mut self,
        writer: &mut Writer,
        node: usize,
        since: Instant,
    ) -> Result<Instant, TestError> {
        let what = format!("{} acknowledges a write", NAMES[node]);
        self.pair.wait(&what, |pair| {
            pair.look_after(writer)?;
            let stretches = writer.progress().stretches;
            let served = |it: &&(Instant, usize)| it.0 > since && it.1 == node;
            Ok(stretches.iter().find(served).map(|it| it.0))
        })
    }

    fn write_for_a_while(&mut self, writer: &mut Writer) -> Result<(), TestError> {
        let more = LOAD.mul_f64(self.pair.random.below(1000) as f64 / 1000.0);
        self.pair.write_for(writer, LOAD + more)
    }
}

fn other(node: usize) -> usize {
    A + B - node
}
