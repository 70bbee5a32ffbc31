//! The course of the demo: set up, write, break something, watch, repair, compare.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use replicator::admin::{LastResync, ResourceStatus, Status};
use replicator::types::Role;
use testkit::clock::{fresh_seed, now};
use testkit::cluster::{
    A, ARBITRATOR, B, Cluster, DISK_LEN, NAMES, RESOURCE, Setup, both_up_to_date, own_dir,
};
use testkit::error::TestError;
use testkit::interrupt::Interrupt;
use testkit::pattern::BLOCK_LEN;
use testkit::writer::{Plan, Progress, Writer};
use testkit::{Random, verdict};

use super::report::{Outcome, Reporter, grouped, mebibytes};
use crate::cli::demo::{DemoArgs, Fault};

/// Longest time that the fast profile promises from a failure until the volume is served again. It is the sum
/// of the grant (650 ms) from the last beacon received, a round of the register with two fsyncs, and the
/// client, which notices after 300 ms and tries both nodes in turn.
const TAKEOVER_BOUND: Duration = Duration::from_millis(1500);
/// The limit for each wait. It only ends a run that hangs: on a slow or emulated machine the resync takes many seconds.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long the writer runs before the fault, after it, and after the repair.
const WRITE_BEFORE: Duration = Duration::from_millis(2000);
const WRITE_DURING: Duration = Duration::from_millis(1500);
const WRITE_AFTER: Duration = Duration::from_millis(1000);

/// Runs the whole story.
pub(super) fn tell(
    args: &DemoArgs,
    interrupt: &Interrupt,
    reporter: &mut Reporter,
) -> Result<Outcome, TestError> {
    let seed = args.seed.unwrap_or_else(fresh_seed);
    let relayed = args.fault == Fault::Partition;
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
        interrupt,
        reporter,
        random: Random::new(!seed),
        run: seed ^ u64::from(std::process::id()).rotate_left(32),
    };
    story.set_up()?;
    let writer = story.start_writer(seed)?;
    let outcome = story.go_on(args, seed, writer);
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
    interrupt: &'a Interrupt,
    reporter: &'a mut Reporter,
    random: Random,
    /// Part of every stamp, so that blocks of an earlier run do not count.
    run: u64,
}

/// What the fault did to the service.
struct Outage {
    takeover: Option<Duration>,
    stall: Duration,
    resynced: u64,
}

impl Story<'_> {
    fn set_up(&mut self) -> Result<(), TestError> {
        for node in [A, B] {
            self.verb(node, &["create-md", RESOURCE])?;
        }
        for node in [A, B, ARBITRATOR] {
            self.cluster.start(node)?;
        }
        for node in [A, B] {
            self.verb(node, &["up", RESOURCE])?;
        }
        self.verb(A, &["primary", RESOURCE])?;
        self.wait_until_both_up_to_date(A)?;
        Ok(())
    }

    fn start_writer(&mut self, seed: u64) -> Result<Writer, TestError> {
        let writer = Writer::start(Plan {
            run: self.run,
            seed,
            sockets: [A, B].map(|node| self.cluster.nbd_socket(node)).to_vec(),
            export: RESOURCE.to_owned(),
            blocks: DISK_LEN / BLOCK_LEN as u64,
            journal: self.cluster.journal(),
            after: 0,
            flushes: false,
            probes: false,
            surveys: false,
        })?;
        self.reporter.say(
            "kvm-a serves the volume; a client writes to it and records every acknowledgement",
        );
        Ok(writer)
    }

    fn go_on(
        &mut self,
        args: &DemoArgs,
        seed: u64,
        mut writer: Writer,
    ) -> Result<Outcome, TestError> {
        self.write_for(&mut writer, WRITE_BEFORE)?;
        writer.reset_stall();
        let outage = match args.fault {
            Fault::Kill => self.kill(&mut writer)?,
            Fault::Pause => self.pause(&mut writer)?,
            Fault::Partition => self.partition(&mut writer)?,
            Fault::ArbitratorLoss => self.lose_arbitrator(&mut writer)?,
            Fault::BothPowerLoss => self.lose_power(&mut writer)?,
        };
        self.write_for(&mut writer, WRITE_AFTER)?;
        writer.finish()?;
        let serving = self.serving()?;
        self.wait_until_both_up_to_date(serving)?;
        self.reporter
            .say("everything is stopped; each disk is compared with the client's records");
        self.cluster.kill_all(&[A, B, ARBITRATOR]);
        if args.corrupt {
            self.corrupt()?;
        }
        let disks = [A, B].map(|node| self.cluster.disk(node));
        let verdict = verdict::judge(self.run, &self.cluster.journal(), &[&disks[A], &disks[B]])
            .map_err(|error| TestError::io("reading journal and disks", error))?;
        // A loss that `--corrupt` did not cause must be investigated.
        let found = !verdict.passed() && !args.corrupt;
        if found {
            self.cluster.keep();
        }
        Ok(Outcome {
            fault: args.fault,
            seed,
            verdict,
            takeover: outage.takeover,
            takeover_bound: TAKEOVER_BOUND,
            stall: outage.stall,
            resynced: outage.resynced,
            wall: self.reporter.elapsed(),
            dir: (args.keep || found).then(|| self.cluster.dir().to_owned()),
            corrupted: args.corrupt,
        })
    }

    fn kill(&mut self, writer: &mut Writer) -> Result<Outage, TestError> {
        let at = self.strike(writer, "kill -9 kvm-a");
        self.cluster.kill(A);
        let takeover = self.wait_for_takeover(writer, B, at)?;
        self.write_for(writer, WRITE_DURING)?;
        self.cluster.start(A)?;
        self.reporter.say("kvm-a is started again");
        self.finish_outage(writer, Some(takeover))
    }

    fn pause(&mut self, writer: &mut Writer) -> Result<Outage, TestError> {
        let at = self.strike(writer, "kvm-a is halted (SIGSTOP)");
        self.cluster.pause(A, true);
        let takeover = self.wait_for_takeover(writer, B, at)?;
        self.write_for(writer, WRITE_DURING)?;
        self.cluster.pause(A, false);
        self.reporter.say(
            "kvm-a continues (SIGCONT), and believes that it still serves until it checks its clock",
        );
        self.finish_outage(writer, Some(takeover))
    }

    fn partition(&mut self, writer: &mut Writer) -> Result<Outage, TestError> {
        let at = self.strike(writer, "kvm-a is cut off from kvm-b and the arbitrator");
        self.cluster.isolate_by_relay(A, true);
        let takeover = self.wait_for_takeover(writer, B, at)?;
        self.write_for(writer, WRITE_DURING)?;
        self.cluster.isolate_by_relay(A, false);
        self.reporter.say("the network works again");
        self.finish_outage(writer, Some(takeover))
    }

    fn lose_arbitrator(&mut self, writer: &mut Writer) -> Result<Outage, TestError> {
        self.strike(writer, "kill -9 the arbitrator");
        self.cluster.kill(ARBITRATOR);
        self.write_for(writer, WRITE_DURING * 2)?;
        let stall = writer.progress().stall;
        self.reporter.say(&format!(
            "writes continued, and none waited longer than {} ms",
            stall.as_millis()
        ));
        self.cluster.start(ARBITRATOR)?;
        self.wait("the arbitrator is back", |story| {
            let status = story.cluster.adm_status(A, story.interrupt)?;
            Ok(status
                .filter(|status| status.cluster.voters_seen == 3)
                .map(drop))
        })?;
        self.reporter
            .say("the arbitrator is started again, and votes");
        Ok(Outage {
            takeover: None,
            stall,
            resynced: 0,
        })
    }

    fn lose_power(&mut self, writer: &mut Writer) -> Result<Outage, TestError> {
        self.strike(writer, "kill -9 kvm-a and kvm-b at once");
        self.cluster.kill_all(&[A, B]);
        let order = if self.random.below(2) == 0 {
            [A, B]
        } else {
            [B, A]
        };
        let between = Duration::from_millis(self.random.below(500));
        let at = now();
        self.cluster.start(order[0])?;
        self.interrupt.wait(between)?;
        self.cluster.start(order[1])?;
        self.reporter.say(&format!(
            "{} is started again, then, {} ms later, {}",
            NAMES[order[0]],
            between.as_millis(),
            NAMES[order[1]]
        ));
        self.wait("writes are acknowledged again", |story| {
            story.look_after(writer)?;
            Ok(writer
                .progress()
                .last
                .filter(|(last, _)| *last > at)
                .map(drop))
        })?;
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
    fn strike(&mut self, writer: &Writer, what: &str) -> Instant {
        let acknowledged = grouped(writer.progress().acknowledged);
        self.reporter
            .say(&format!("{what}, after {acknowledged} acknowledged writes"));
        now()
    }

    /// Waits until `node` has acknowledged a write after the fault at `since`; returns how long that took.
    fn wait_for_takeover(
        &mut self,
        writer: &mut Writer,
        node: usize,
        since: Instant,
    ) -> Result<Duration, TestError> {
        let first = |progress: &Progress| {
            let serves = |stretch: &&(Instant, usize)| stretch.0 > since && stretch.1 == node;
            progress
                .stretches
                .iter()
                .find(serves)
                .map(|stretch| stretch.0)
        };
        let what = format!("{} takes over and acknowledges a write", NAMES[node]);
        let at = self.wait(&what, |story| {
            story.look_after(writer)?;
            Ok(first(&writer.progress()))
        })?;
        let takeover = at.saturating_duration_since(since);
        self.reporter.say(&format!(
            "{} serves it: writes waited {:.2} s, {}",
            NAMES[node],
            takeover.as_secs_f64(),
            failures(writer.progress().errors)
        ));
        Ok(takeover)
    }

    /// Waits until the replica that was away is back in sync.
    fn finish_outage(
        &mut self,
        writer: &mut Writer,
        takeover: Option<Duration>,
    ) -> Result<Outage, TestError> {
        let serving = self.serving_of(writer)?;
        let status = self.wait("both replicas are UpToDate again", |story| {
            story.look_after(writer)?;
            let status = story.cluster.adm_status(serving, story.interrupt)?;
            Ok(status.filter(both_up_to_date))
        })?;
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

    fn wait_until_both_up_to_date(&mut self, node: usize) -> Result<Status, TestError> {
        self.wait("both replicas are UpToDate", |story| {
            let status = story.cluster.adm_status(node, story.interrupt)?;
            Ok(status.filter(both_up_to_date))
        })
    }

    /// The node that acknowledged the last write.
    fn serving_of(&mut self, writer: &Writer) -> Result<usize, TestError> {
        match writer.progress().last {
            Some((_, node)) => Ok(node),
            None => self.serving(),
        }
    }

    fn serving(&mut self) -> Result<usize, TestError> {
        self.wait("one node is Primary", Self::primary)
    }

    /// The Primary of the newest view: one with an older view may not have heard of its successor yet.
    fn primary(&mut self) -> Result<Option<usize>, TestError> {
        let mut newest = None;
        for node in [A, B] {
            let status = self.cluster.adm_status(node, self.interrupt)?;
            let Some(resource) = status.as_ref().and_then(resource) else {
                continue;
            };
            if resource.role == Some(Role::Primary) {
                newest = newest.max(Some((resource.view, node)));
            }
        }
        Ok(newest.map(|(_, node)| node))
    }

    fn write_for(&mut self, writer: &mut Writer, time: Duration) -> Result<(), TestError> {
        let end = now() + time;
        while now() < end {
            self.look_after(writer)?;
            self.interrupt.wait(Duration::from_millis(20))?;
        }
        Ok(())
    }

    /// Fails if a process or the writer ended by itself.
    fn look_after(&mut self, writer: &mut Writer) -> Result<(), TestError> {
        self.cluster.check()?;
        writer.check()
    }

    fn wait<T>(
        &mut self,
        what: &str,
        mut look: impl FnMut(&mut Self) -> Result<Option<T>, TestError>,
    ) -> Result<T, TestError> {
        let interrupt = self.interrupt;
        interrupt.wait_for(what, PATIENCE, || {
            self.cluster.check()?;
            look(self)
        })
    }

    fn verb(&mut self, node: usize, words: &[&str]) -> Result<(), TestError> {
        let result = self.cluster.verb(node, words, self.interrupt).map(drop);
        // If a daemon died, that explains the error better.
        self.cluster.check()?;
        result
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

fn resource(status: &Status) -> Option<&ResourceStatus> {
    status
        .resources
        .iter()
        .find(|resource| resource.name == RESOURCE)
}

fn last_resync(status: &Status) -> Option<&LastResync> {
    let volume = resource(status)?.peers.first()?.volumes.first()?;
    Some(&volume.last_resync)
}

/// How many requests failed, as a guest would have seen it.
fn failures(errors: u64) -> String {
    match errors {
        0 => "none failed".to_owned(),
        count => format!("{} failed", grouped(count)),
    }
}
