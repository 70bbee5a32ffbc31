//! Runs one trial after the other on one pair. Under load, the Primary is killed and comes back as Secondary;
//! then it is killed again; then the volume is moved there and back. Each trial swaps the roles, so every second one
//! goes the other way.

use std::time::Duration;

use testkit::Random;
use testkit::clock::now;
use testkit::cluster::{A, B, Cluster, NAMES, RESOURCE};
use testkit::error::{Result, ensure};
use testkit::writer::Writer;

use super::figures::{About, Run, millis};
use super::say;
use crate::witness::{Witness, changes};

/// Load before each kill: at least this long, at most twice as long.
const LOAD: Duration = Duration::from_millis(500);
/// How long a new Primary gets writes before the next step.
const LOAD_AFTER: Duration = Duration::from_millis(200);
const WITNESS_REST: Duration = Duration::from_millis(10);

/// Runs all trials, and returns their figures. Fails as soon as one of them finds something.
pub(super) fn run(cluster: &mut Cluster, about: About, trials: u32) -> Result<Run> {
    let mut random = Random::new(about.seed);
    let mut result = Run {
        about,
        ..Run::default()
    };
    for (number, primary) in (1..=trials).zip([A, B].into_iter().cycle()) {
        let line = one(cluster, primary, &mut random, &mut result)?;
        say(&format!("{number:>4}  {line}"));
    }
    Ok(result)
}

/// Adds the figures of one trial to `run`, and returns them as a line.
fn one(
    cluster: &mut Cluster,
    primary: usize,
    random: &mut Random,
    run: &mut Run,
) -> Result<String> {
    let (survivor, seed) = (A + B - primary, run.about.seed);
    let load = |random: &mut Random| LOAD + LOAD.mul_f64(random.below(1000) as f64 / 1000.0);
    let witness = Witness::start(cluster, WITNESS_REST);

    // The Primary dies.
    let writer = start_writer(cluster, seed, random)?;
    cluster.write_for(&writer, load(random))?;
    let killed = now();
    cluster.kill(primary);
    let takeover = millis(cluster.wait_for_takeover(&writer, survivor, killed)?);
    cluster.write_for(&writer, LOAD_AFTER)?;
    writer.finish()?;
    let verdict = cluster.judge(seed, &[survivor])?;
    ensure(verdict.passed(), format!("after the takeover: {verdict:?}"))?;

    // It returns as Secondary.
    let writer = start_writer(cluster, seed, random)?;
    let started = now();
    cluster.start(primary)?;
    cluster.wait_up_to_date()?;
    let returned = millis(started.elapsed());

    // It dies again. No write waits for it as long as twice the goal.
    cluster.write_for(&writer, load(random))?;
    writer.reset_stall();
    let over = now() + 2 * run.about.profile.goal().stall;
    cluster.kill(primary);
    cluster.wait_for_write(&writer, over)?;
    let stall = millis(writer.progress().stall);
    cluster.start(primary)?;
    cluster.wait_up_to_date()?;

    let changes = changes(&witness.finish());
    ensure(changes > 0, "the witness has not seen both nodes serve")?;
    ensure(changes == 1, "two nodes served at one time")?;

    let there = move_to(cluster, &writer, primary)?;
    let back = move_to(cluster, &writer, survivor)?;
    writer.finish()?;
    let verdict = cluster.judge(seed, &[A, B])?;
    ensure(verdict.passed(), format!("at the end: {verdict:?}"))?;

    run.takeover_ms.push(takeover);
    run.return_ms.push(returned);
    run.stall_ms.push(stall);
    run.move_ms.extend([there, back]);
    run.acknowledged = verdict.acknowledged;
    Ok(format!(
        "{} killed, {} served after {takeover:>5} ms · back in sync after {returned:>5} ms · \
         as Secondary killed, writes waited {stall:>4} ms · moves {there:>3} and {back:>3} ms",
        NAMES[primary], NAMES[survivor]
    ))
}

/// Moves the volume; returns the most milliseconds without an acknowledgement until `node` has given one.
fn move_to(cluster: &mut Cluster, writer: &Writer, node: usize) -> Result<u64> {
    cluster.write_for(writer, LOAD_AFTER)?;
    writer.reset_stall();
    let at = now();
    cluster.verb(A + B - node, &["move", RESOURCE, NAMES[node]])?;
    cluster.wait_for_takeover(writer, node, at)?;
    let stall = writer.progress().stall;
    cluster.wait_up_to_date()?;
    Ok(millis(stall))
}

/// Starts a writer on new blocks, and waits for its first acknowledgement.
fn start_writer(cluster: &mut Cluster, run: u64, random: &mut Random) -> Result<Writer> {
    let mut plan = cluster.paced_writer(run);
    plan.seed = random.next_u64();
    let writer = Writer::start(plan)?;
    cluster.wait_for_write(&writer, now())?;
    Ok(writer)
}
