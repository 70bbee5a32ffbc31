//! Runs one trial after the other on one pair. Under load, the Primary is killed and comes back as Secondary;
//! then it is killed again; then the volume is moved there and back. Each trial swaps the roles, so every second one
//! goes the other way.

use std::time::Duration;

use testkit::Random;
use testkit::clock::now;
use testkit::cluster::{A, B, Cluster, NAMES, RESOURCE};
use testkit::error::TestError;
use testkit::writer::Writer;

use super::figures::{Run, millis};
use super::witness::{Witness, two_served};
use super::{TrialArgs, say};

/// Load before each kill: at least this long, at most twice as long.
const LOAD: Duration = Duration::from_millis(500);
/// How long a new Primary gets writes before the next step.
const LOAD_AFTER: Duration = Duration::from_millis(200);

/// Runs all trials and adds their figures to `result`; `None` if one of them found something, which it has printed.
pub(super) fn run(
    cluster: &mut Cluster,
    args: &TrialArgs,
    result: Run,
) -> Result<Option<Run>, TestError> {
    let mut trials = Trials {
        cluster,
        random: Random::new(result.about.seed),
        args,
        result,
    };
    let mut primary = A;
    for number in 1..=args.trials {
        if !trials.one(number, primary)? {
            return Ok(None);
        }
        primary = other(primary);
    }
    Ok(Some(trials.result))
}

struct Trials<'a> {
    cluster: &'a mut Cluster,
    random: Random,
    args: &'a TrialArgs,
    result: Run,
}

impl Trials<'_> {
    /// Kills `primary`, which comes back as Secondary, is killed again and comes back again. Returns whether
    /// the trial passed.
    fn one(&mut self, number: u32, primary: usize) -> Result<bool, TestError> {
        let survivor = other(primary);
        let witness = Witness::start([A, B].map(|node| self.cluster.nbd_socket(node)));
        let takeover = self.kill_primary(primary)?;
        let after_kill = self.cluster.judge(self.result.about.seed, &[survivor])?;
        let writer = self.start_writer()?;
        let since = now();
        self.cluster.start(primary)?;
        self.cluster.wait_up_to_date()?;
        let returned = now().saturating_duration_since(since);
        let stall = self.kill_secondary(&writer, primary)?;
        self.cluster.start(primary)?;
        self.cluster.wait_up_to_date()?;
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
            self.move_to(&writer, primary)?,
            self.move_to(&writer, survivor)?,
        ];
        writer.finish()?;
        let after_all = self.cluster.judge(self.result.about.seed, &[A, B])?;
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
        let writer = self.start_writer()?;
        self.write_for_a_while(&writer)?;
        let at = now();
        self.cluster.kill(primary);
        let takeover = self
            .cluster
            .wait_for_takeover(&writer, other(primary), at)?;
        self.cluster.write_for(&writer, LOAD_AFTER)?;
        writer.finish()?;
        Ok(takeover)
    }

    /// Kills the Secondary; returns the longest time without an acknowledgement since then.
    fn kill_secondary(&mut self, writer: &Writer, secondary: usize) -> Result<Duration, TestError> {
        self.write_for_a_while(writer)?;
        writer.reset_stall();
        let at = now();
        self.cluster.kill(secondary);
        // No write waits for the dead node as long as this.
        let over = at + 2 * self.args.profile.goal().stall;
        self.cluster.wait_for_write(writer, over)?;
        Ok(writer.progress().stall)
    }

    /// Moves the volume; returns the longest time without an acknowledgement until `node` has given one.
    fn move_to(&mut self, writer: &Writer, node: usize) -> Result<Duration, TestError> {
        self.cluster.write_for(writer, LOAD_AFTER)?;
        writer.reset_stall();
        let at = now();
        self.cluster
            .verb(other(node), &["move", RESOURCE, NAMES[node]])?;
        self.cluster.wait_for_takeover(writer, node, at)?;
        let stall = writer.progress().stall;
        self.cluster.wait_up_to_date()?;
        Ok(stall)
    }

    /// Starts a writer on new blocks, and waits for its first acknowledgement.
    fn start_writer(&mut self) -> Result<Writer, TestError> {
        let mut plan = self.cluster.paced_writer(self.result.about.seed);
        plan.seed = self.random.next_u64();
        let writer = Writer::start(plan)?;
        self.cluster.wait_for_write(&writer, now())?;
        Ok(writer)
    }

    fn write_for_a_while(&mut self, writer: &Writer) -> Result<(), TestError> {
        let more = LOAD.mul_f64(self.random.below(1000) as f64 / 1000.0);
        self.cluster.write_for(writer, LOAD + more)
    }
}

fn other(node: usize) -> usize {
    A + B - node
}
