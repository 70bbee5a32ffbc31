//! The scenario of `twinadm demo`. It starts two hosts (A and B) and an arbitrator as local processes, and a *writer*:
//! an NBD client that stamps each block it writes, and journals each acknowledgement. It then injects the chosen fault,
//! waits until the volume is served again, repairs the fault, and waits for the resync. Finally both backing files are
//! compared with the journal: no acknowledged write may be missing.
//!
//! Each step prints one line of the *story* through the [`Reporter`].

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use testkit::clock::{fresh_seed, now};
use testkit::cluster::{
    A, ARBITRATOR, B, Cluster, DISK_LEN, NAMES, RESOURCE, Setup, both_up_to_date, own_dir,
};
use testkit::error::TestError;
use testkit::pattern::BLOCK_LEN;
use testkit::writer::{Plan, Writer};
use testkit::{Random, verdict, wait};
use twinblk_api::{LastResync, Status};

use super::report::{Outage, Outcome, Reporter, grouped, mebibytes};
use crate::cli::demo::{DemoArgs, Fault};

/// How long the writer runs before the fault, after it, and after the repair.
const WRITE_BEFORE: Duration = Duration::from_millis(2000);
const WRITE_DURING: Duration = Duration::from_millis(1500);
const WRITE_AFTER: Duration = Duration::from_millis(1000);
/// How long the switch is away, and how much later than the others the Primary's port returns.
const SWITCH_OUTAGE: Duration = Duration::from_secs(4);
const LAST_PORT_DELAY: Duration = Duration::from_secs(1);

/// Runs the whole story.
pub(super) fn tell(args: &DemoArgs, reporter: &mut Reporter) -> Result<Outcome, TestError> {
    let seed = args.seed.unwrap_or_else(fresh_seed);
    let relayed = matches!(args.fault, Fault::Partition | Fault::Switch);
    let cluster = Cluster::prepare(&Setup {
        seed,
        relayed,
        keep: args.keep,
        programs: own_dir()?,
        ..Setup::default()
    })?;
    reporter
        .say("on this machine: two hosts, kvm-a and kvm-b, with a disk each, and an arbitrator");
    let mut story = Story {
        cluster,
        reporter,
        random: Random::new(!seed),
        run: seed ^ u64::from(std::process::id()).rotate_left(32),
    };
    story.cluster.bring_up()?;
    let writer = story.start_writer(seed)?;
    let outcome = story.inject_and_judge(args, seed, writer);
    // Printed before the directory is deleted, which may take seconds.
    if let Ok(outcome) = &outcome {
        story.reporter.verdict(outcome);
    }
    if outcome.is_err() && !matches!(outcome, Err(TestError::Interrupted)) {
        // The logs show what went wrong.
        story.cluster.keep();
        let dir = story.cluster.dir().display().to_string();
        story
            .reporter
            .say(&format!("logs, disks and journal are kept in {dir}"));
    }
    outcome
}

struct Story<'a> {
    cluster: Cluster,
    reporter: &'a mut Reporter,
    random: Random,
    /// Part of every stamp, so that blocks of an earlier run do not count.
    run: u64,
}

impl Story<'_> {
    fn start_writer(&mut self, seed: u64) -> Result<Writer, TestError> {
        let writer = Writer::start(Plan {
            run: self.run,
            ..self.cluster.paced_writer(seed)
        })?;
        self.reporter.say(
            "kvm-a serves the volume; a client writes to it and records every acknowledgement",
        );
        Ok(writer)
    }

    /// Injects and repairs the fault while `writer` runs, stops the cluster, and compares both disks with the journal.
    fn inject_and_judge(
        &mut self,
        args: &DemoArgs,
        seed: u64,
        writer: Writer,
    ) -> Result<Outcome, TestError> {
        self.cluster.write_for(&writer, WRITE_BEFORE)?;
        writer.reset_stall();
        let outage = match args.fault {
            Fault::Kill => self.kill(&writer)?,
            Fault::Pause => self.pause(&writer)?,
            Fault::Partition => self.partition(&writer)?,
            Fault::Switch => self.reboot_switch(&writer)?,
            Fault::ArbitratorLoss => self.lose_arbitrator(&writer)?,
            Fault::BothPowerLoss => self.lose_power(&writer)?,
        };
        self.cluster.write_for(&writer, WRITE_AFTER)?;
        writer.finish()?;
        self.cluster.wait_up_to_date()?;
        self.reporter
            .say("everything is stopped; each disk is compared with the client's records");
        self.cluster.kill_all(&[A, B, ARBITRATOR]);
        if args.corrupt {
            self.corrupt()?;
        }
        let verdict = self.cluster.judge(self.run, &[A, B])?;
        // A loss that `--corrupt` did not cause must be investigated.
        let is_real_failure = !verdict.passed() && !args.corrupt;
        if is_real_failure {
            self.cluster.keep();
        }
        Ok(Outcome {
            fault: args.fault,
            seed,
            verdict,
            outage,
            wall: self.reporter.elapsed(),
            dir: (args.keep || is_real_failure).then(|| self.cluster.dir().to_owned()),
            corrupted: args.corrupt,
        })
    }

    fn kill(&mut self, writer: &Writer) -> Result<Outage, TestError> {
        let at = self.announce_fault(writer, "kill -9 kvm-a");
        self.cluster.kill(A);
        let takeover = self.write_on_b(writer, at)?;
        self.cluster.start(A)?;
        self.reporter.say("kvm-a is started again");
        self.finish_outage(writer, Some(takeover))
    }

    fn pause(&mut self, writer: &Writer) -> Result<Outage, TestError> {
        let at = self.announce_fault(writer, "kvm-a is halted (SIGSTOP)");
        self.cluster.pause(A, true);
        let takeover = self.write_on_b(writer, at)?;
        self.cluster.pause(A, false);
        self.reporter.say(
            "kvm-a continues (SIGCONT), and believes that it still serves until it checks its clock",
        );
        self.finish_outage(writer, Some(takeover))
    }

    /// Cuts A off at the relay that carries the nodes' traffic, and reconnects it after B's takeover.
    fn partition(&mut self, writer: &Writer) -> Result<Outage, TestError> {
        let at = self.announce_fault(writer, "kvm-a is cut off from kvm-b and the arbitrator");
        self.cluster.isolate_by_relay(A, true);
        let takeover = self.write_on_b(writer, at)?;
        self.cluster.isolate_by_relay(A, false);
        self.reporter.say("the network works again");
        self.finish_outage(writer, Some(takeover))
    }

    /// Isolates all nodes, and reconnects the Primary last. That shows whether the peer waits for it instead of taking
    /// over.
    fn reboot_switch(&mut self, writer: &Writer) -> Result<Outage, TestError> {
        self.announce_fault(writer, "the switch reboots: no node hears another");
        for node in [ARBITRATOR, B, A] {
            self.cluster.isolate_by_relay(node, true);
        }
        self.reporter
            .say("nobody has a majority, so writes wait; a managed guest would be frozen");
        self.cluster.write_for(writer, SWITCH_OUTAGE)?;
        for node in [ARBITRATOR, B] {
            self.cluster.isolate_by_relay(node, false);
        }
        self.reporter
            .say("the ports of kvm-b and the arbitrator are back, which makes a majority");
        self.cluster.write_for(writer, LAST_PORT_DELAY)?;
        self.cluster.isolate_by_relay(A, false);
        self.reporter.say("the port of kvm-a is back");
        self.cluster.wait_for_write(writer, now())?;
        let served = writer.progress();
        let result = match served.stretches.iter().all(|(_, node)| *node == A) {
            true => "kvm-b has waited, and kvm-a still serves, so its guests need no reboot",
            false => "kvm-b has taken over, so guests would boot there",
        };
        self.reporter.say(result);
        self.reporter.say(&format!(
            "writes waited {:.2} s, {}",
            served.stall.as_secs_f64(),
            failures(served.errors)
        ));
        self.finish_outage(writer, None)
    }

    fn lose_arbitrator(&mut self, writer: &Writer) -> Result<Outage, TestError> {
        self.announce_fault(writer, "kill -9 the arbitrator");
        self.cluster.kill(ARBITRATOR);
        self.cluster.write_for(writer, WRITE_DURING * 2)?;
        let stall = writer.progress().stall;
        self.reporter.say(&format!(
            "writes continued, and none waited longer than {} ms",
            stall.as_millis()
        ));
        self.cluster.start(ARBITRATOR)?;
        self.cluster.wait("the arbitrator is back", |cluster| {
            (cluster.query_status(A)?.cluster.voters_seen == 3).then_some(())
        })?;
        self.reporter
            .say("the arbitrator is started again, and votes");
        Ok(Outage {
            takeover: None,
            stall,
            resynced: 0,
        })
    }

    /// Kills both hosts at once, and restarts them in a random order.
    fn lose_power(&mut self, writer: &Writer) -> Result<Outage, TestError> {
        self.announce_fault(writer, "kill -9 kvm-a and kvm-b at once");
        self.cluster.kill_all(&[A, B]);
        let order = if self.random.below(2) == 0 {
            [A, B]
        } else {
            [B, A]
        };
        let between = Duration::from_millis(self.random.below(500));
        let at = now();
        self.cluster.start(order[0])?;
        wait::sleep(between)?;
        self.cluster.start(order[1])?;
        self.reporter.say(&format!(
            "{} is started again, then, {} ms later, {}",
            NAMES[order[0]],
            between.as_millis(),
            NAMES[order[1]]
        ));
        self.cluster.wait_for_write(writer, at)?;
        let served = writer.progress();
        let node = served.last.map_or(A, |(_, node)| node);
        self.reporter.say(&format!(
            "{} serves it again: writes waited {:.2} s, {}",
            NAMES[node],
            served.stall.as_secs_f64(),
            failures(served.errors)
        ));
        self.reporter.say(
            "(a kill does not lose a disk's cache; power cuts that do are tested in the simulator)",
        );
        self.finish_outage(writer, None)
    }

    /// Prints which fault happens now, and after how many writes; returns the time.
    fn announce_fault(&mut self, writer: &Writer, what: &str) -> Instant {
        let acknowledged = grouped(writer.progress().acknowledged);
        self.reporter
            .say(&format!("{what}, after {acknowledged} acknowledged writes"));
        now()
    }

    /// Waits until B has acknowledged a write after the fault at `since`, and lets the writer go on there for a while.
    /// Returns how long the takeover took.
    fn write_on_b(&mut self, writer: &Writer, since: Instant) -> Result<Duration, TestError> {
        let takeover = self.cluster.wait_for_takeover(writer, B, since)?;
        self.reporter.say(&format!(
            "{} serves it: writes waited {:.2} s, {}",
            NAMES[B],
            takeover.as_secs_f64(),
            failures(writer.progress().errors)
        ));
        self.cluster.write_for(writer, WRITE_DURING)?;
        Ok(takeover)
    }

    /// Waits until the replica that was away is back in sync.
    fn finish_outage(
        &mut self,
        writer: &Writer,
        takeover: Option<Duration>,
    ) -> Result<Outage, TestError> {
        // A node that was away may not have heard of its successor yet.
        let serving = writer.progress().last.map_or(A, |(_, node)| node);
        let status = self
            .cluster
            .wait("both replicas are UpToDate again", |cluster| {
                cluster.query_status(serving).filter(both_up_to_date)
            })?;
        writer.check()?;
        let resync = last_resync(&status);
        let resynced = resync.map_or(0, |resync| resync.copied_bytes);
        self.reporter.say(&format!(
            "both copies are equal again: {} compared, {} copied, of {}",
            mebibytes(resync.map_or(0, |resync| resync.checked_bytes)),
            mebibytes(resynced),
            mebibytes(DISK_LEN)
        ));
        Ok(Outage {
            takeover,
            stall: writer.progress().stall,
            resynced,
        })
    }

    /// Flips one bit of an acknowledged block on one disk.
    fn corrupt(&mut self) -> Result<(), TestError> {
        let failed = |error: io::Error| TestError::io("corrupting a disk", error);
        let blocks = verdict::acknowledged_blocks(&self.cluster.journal()).map_err(failed)?;
        let count = u64::try_from(blocks.len()).unwrap_or(u64::MAX).max(1);
        let index = usize::try_from(self.random.below(count)).unwrap_or(0);
        let block = blocks.get(index).copied().unwrap_or(0);
        let len = BLOCK_LEN as u64;
        let at = block * len + self.random.below(len);
        let node = if self.random.below(2) == 0 { A } else { B };
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(self.cluster.disk(node))
            .map_err(failed)?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).map_err(failed)?;
        byte[0] ^= 1;
        file.write_all_at(&byte, at).map_err(failed)?;
        self.reporter.say(&format!(
            "--corrupt: one bit of byte {at} of {}'s disk flipped",
            NAMES[node]
        ));
        Ok(())
    }
}

fn last_resync(status: &Status) -> Option<&LastResync> {
    let resource = status.resource(RESOURCE)?;
    let volume = resource.peers.first()?.volumes.first()?;
    Some(&volume.last_resync)
}

/// How many requests failed, as a guest would have seen it.
fn failures(errors: u64) -> String {
    match errors {
        0 => "none failed".to_owned(),
        count => format!("{} failed", grouped(count)),
    }
}
