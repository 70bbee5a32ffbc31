//! One cell: the fault, the recovery, and the check of both replicas.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use testkit::advice::steps;
use testkit::clock::now;
use testkit::cluster::{A, B, HOSTS, NAMES, RESOURCE, both_up_to_date};
use testkit::error::{Result, ensure};
use testkit::parallel::lock;
use testkit::process::Background;
use testkit::wait::{poll, sleep};

use super::Options;
use super::cell::{Cell, Part};
use super::guest::{DISK_LEN, Journal};
use super::injector::Injector;
use super::outcome::Outcome;
use super::pair::{Event, Reflex};
use super::second::Player;
use super::site::Site;
use super::watch::Watch;

const TICK: Duration = Duration::from_millis(100);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// A fault that has not taken effect at its end is prolonged by at most this.
const STRIKE_TIMEOUT: Duration = Duration::from_secs(20);
/// The cluster has recovered once it has been well for this long, which outlasts a takeover and the guest's start delay.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// For a command that `status` advises, and again for its effect.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(20);
/// The hosts are asked for their problems at the end of a fault of at least this length.
const LINGERING: Duration = Duration::from_secs(30);
/// For `--votes`: long enough for the Primary to propose a view without its peer.
const CUT_TIME: Duration = Duration::from_secs(2);

/// Runs the cell in the calling thread, which stays in its namespaces. A cell that fails leaves its files in `logs`.
pub(super) fn run(cell: &Cell, options: &Options, logs: &Path) -> Outcome {
    // Starting a cluster costs most of a cell's processor time, so only a few start at once.
    static STARTING: [Mutex<()>; 4] = [const { Mutex::new(()) }; 4];
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    let number = STARTED.fetch_add(1, Ordering::Relaxed);
    let turn = lock(&STARTING[number % STARTING.len()]);
    let mut outcome = Outcome::default();
    let site = sleep(Duration::ZERO).and_then(|()| Site::prepare(cell, number, &options.programs));
    let result = site.and_then(|mut site| {
        let started = site.bring_up(cell);
        drop(turn);
        let result = started.and_then(|()| {
            let watch = Watch::start(&site.cluster);
            Trial {
                cell,
                options,
                second: (cell.second.as_ref()).map(|second| Player::new(second, &site)),
                site: &mut site,
                watch,
                outcome: &mut outcome,
            }
            .play()
        });
        if options.keep || result.is_err() || !outcome.failures(cell).is_empty() {
            println!("{cell}: {}", site.cluster.save(logs));
        }
        result
    });
    outcome.error = result.err().map(|error| error.to_string());
    outcome
}

struct Trial<'a> {
    cell: &'a Cell,
    options: &'a Options,
    site: &'a mut Site,
    second: Option<Player>,
    watch: Watch,
    outcome: &'a mut Outcome,
}

impl Trial<'_> {
    fn play(mut self) -> Result<()> {
        let injected = self.inject().and_then(|()| self.finish_second());
        if let Some(second) = &mut self.second {
            second.abort(self.site);
        }
        injected?;
        let ended = now();
        self.start_destroyed_guest()?;
        let mut has_recovered =
            self.await_recovery(ended, Duration::from_secs(self.options.patience))?;
        if !has_recovered {
            self.follow_advice()?;
            has_recovered = self.await_recovery(ended, ADVICE_TIMEOUT)?;
        }
        let (cluster, seen, outcome) = (&self.site.cluster, self.watch.seen(), self.outcome);
        // The guest goes on writing, so its journal is read before the replicas.
        let journal = Journal::read(&cluster.journal());
        (outcome.pause, outcome.has_run_twice) = (seen.longest_pause, seen.has_run_twice);
        (outcome.reboots, outcome.io_errors) = (journal.reboots(), journal.errors());
        (outcome.takeovers, outcome.lossy_views) = (cluster.takeovers(), cluster.reported_losses());
        for host in HOSTS.into_iter().filter(|_| outcome.two_copies.is_some()) {
            let [data, _] = cluster.images(host)?;
            outcome.lost_writes += journal.missing_from(&data.read(0, DISK_LEN)?);
        }
        ensure(has_recovered, "no recovery")
    }

    fn finish_second(&mut self) -> Result<()> {
        while self.second.as_ref().is_some_and(|it| !it.is_over()) {
            self.rest(now() + TICK)?;
        }
        Ok(())
    }

    /// A guest that its administrator has destroyed stays off until he starts it, unless the other host, which may not
    /// have heard of that, has taken over.
    fn start_destroyed_guest(&mut self) -> Result<()> {
        let event = self.cell.second.as_ref().map(|it| &it.event);
        if !matches!(event, Some(Event::Reflex(Reflex::Destroy))) {
            return Ok(());
        }
        let is_destroyed = self.second.as_ref().is_some_and(|it| it.has_succeeded);
        self.rest(now() + ADVICE_TIMEOUT)?;
        let cluster = &self.site.cluster;
        let runs = self.watch.seen().last_write.elapsed() < SETTLE_TIME;
        let is_excused = cluster.takeovers() + cluster.reported_losses() > 0;
        self.outcome.has_come_back = is_destroyed && runs && !is_excused;
        let started = cluster.verb(A, &["start", RESOURCE]);
        cluster.note(format!("twinadm start: {started:?}"));
        Ok(())
    }

    /// Returns when the fault has ended.
    fn inject(&mut self) -> Result<()> {
        let mut injector = Injector::new(self.cell, self.site);
        let end = now() + self.cell.length;
        let mut phases = self.cell.rhythm_ms().iter().cycle();
        let mut next_switch = || {
            phases
                .next()
                .map_or(end, |ms| end.min(now() + Duration::from_millis(*ms)))
        };
        let mut cuts = self.options.votes;
        loop {
            injector.switch(self.site, true)?;
            let held = self.hold(&mut injector, next_switch(), std::mem::take(&mut cuts));
            self.note_warnings(end);
            injector.switch(self.site, false)?;
            held?;
            if now() < end {
                self.rest(next_switch())?;
                self.note_warnings(end);
            }
            if now() >= end {
                return Ok(());
            }
        }
    }

    /// Keeps the fault on until `end`, and until it has taken effect. `cuts`: `kvm-b` is cut off at first.
    fn hold(&mut self, injector: &mut Injector, end: Instant, cuts: bool) -> Result<()> {
        if cuts {
            self.site.cluster.set_unplugged(&[B], true)?;
            self.hold(injector, now() + CUT_TIME, false)?;
            self.site.cluster.set_unplugged(&[B], false)?;
        }
        // The second half of a pair may have left nothing for the fault to strike.
        while now() < end || !injector.has_struck && self.second.is_none() {
            injector.sustain(self.site)?;
            ensure(now() < end + STRIKE_TIMEOUT, "the fault had no effect")?;
            self.rest(now() + TICK)?;
        }
        Ok(())
    }

    fn rest(&mut self, end: Instant) -> Result<()> {
        while now() < end {
            self.site.supervise()?;
            if let Some(second) = &mut self.second {
                second.advance(self.site)?;
            }
            sleep(TICK.min(end - now()))?;
        }
        Ok(())
    }

    /// Does nothing before the `end` of the fault.
    fn note_warnings(&mut self, end: Instant) {
        if now() < end || self.cell.length < LINGERING || self.second.is_some() {
            return;
        }
        let cluster = &self.site.cluster;
        for host in HOSTS
            .into_iter()
            .filter(|host| self.cell.part != Part::Daemon(*host))
        {
            let Some(status) = cluster.typed_status(host, None) else {
                self.outcome
                    .warnings
                    .insert(format!("({} is silent)", NAMES[host]));
                continue;
            };
            for problem in status.problems() {
                cluster.note(format!("{}: {} {}", NAMES[host], problem.id, problem.what));
                self.outcome.warnings.insert(problem.id.into());
            }
        }
    }

    /// Whether the guest writes to two copies within `limit`, with all voters present, and keeps doing so.
    fn await_recovery(&mut self, ended: Instant, limit: Duration) -> Result<bool> {
        let (begun, mut well_since) = (now(), None);
        while begun.elapsed() < limit + SETTLE_TIME {
            let cluster = &self.site.cluster;
            let statuses =
                Vec::from_iter(HOSTS.iter().filter_map(|host| cluster.query_status(*host)));
            let has_two_copies = statuses.len() == 2 && statuses.iter().any(both_up_to_date);
            let took = self.outcome.two_copies.or(Some(ended.elapsed()));
            self.outcome.two_copies = took.filter(|_| has_two_copies);
            let last_write = self.watch.seen().last_write;
            let is_well = has_two_copies
                && last_write.elapsed() < SETTLE_TIME
                && statuses
                    .iter()
                    .all(|status| status.cluster.voters_seen == 3);
            well_since = well_since.or(Some(now())).filter(|_| is_well);
            if well_since.is_some_and(|since| last_write > since + SETTLE_TIME) {
                return Ok(true);
            }
            self.rest(now() + STATUS_INTERVAL)?;
        }
        Ok(false)
    }

    /// Types the commands that `status` advises on each host.
    fn follow_advice(&mut self) -> Result<()> {
        let cluster = &self.site.cluster;
        for host in HOSTS {
            let status = cluster
                .verb(host, &["status"])
                .unwrap_or_else(|error| error.to_string());
            cluster.note(format!("{}$ twinadm status\n{status}", NAMES[host]));
            for step in steps(&status, host, "twinadm ") {
                self.outcome.commands += 1;
                let mut command =
                    Background::start(cluster.shell(step.node, step.command), cluster.dir(), true)?;
                poll(ADVICE_TIMEOUT, || command.exit_code());
                cluster.note(format!(
                    "{}$ {}\n{}",
                    NAMES[step.node],
                    step.command,
                    command.output()?
                ));
            }
        }
        Ok(())
    }
}
