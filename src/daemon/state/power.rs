//! What the hosts report to each other: which workloads operators have stopped, the cluster stop, and which state
//! files cannot be written.
//!
//! A workload is a guest or a service. An *intent* is an operator's last `start` or `stop` of one. Intents are durable
//! and are merged with the peer's, so that a failover does not start a workload that was stopped. A *cluster stop*
//! shuts all workloads down on both hosts, with failover switched off.
//!
//! The state is on the board, which the daemon's threads share. Whenever `news` grows there, a monitor exchanges a
//! [`PowerReport`] with the peer.
//!
//! A [`Publisher`] is the exclusive right to write some fields of the board. Its `publish` runs a closure as one
//! *step*: with the board locked, and waking the threads that wait for a change.
//!
//! This file also tracks whether this host is shutting down, and moving its guests to the peer for that (`node
//! evacuate`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, ResourceId};
use twinblk_api::{PowerReport, RunIntent, StopLeftovers, StopPhase};

use super::board::{BoardState, Publisher, Step, subject};
use super::daemon::Daemon;
use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull};
use twinblk_policy::cluster_stop::ClusterStop;
use twinblk_policy::guests::Hold;
use twinblk_policy::run_intents::{Intents, RunIntents};

/// In the state directory. Older versions ignore it.
pub(crate) const FILE: &str = "run-intents.json";

const KIND: Kind<Intents> = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::UseSpare);

/// systemd forces a shutdown after this time. A host that is still up then has only had `node evacuate` run by hand.
const HOST_SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(30 * 60);

/// The board's fields about stopped workloads and the cluster stop.
#[derive(Debug, Default)]
pub(crate) struct PowerBoard {
    pub(crate) intents: RunIntents,
    /// The intents that were offered to the peer in the last exchange; empty if the peer was unreachable.
    pub(crate) offered: Intents,
    /// The state files whose newest content is only in memory, each with the error.
    pub(crate) unsaved: BTreeMap<String, String>,
    /// Resources with a `start`, `stop` or `restart` under way, and whether that keeps the workload off now.
    pub(crate) commands: BTreeMap<ResourceId, bool>,
    /// Resources whose running command a `stop --force` has overruled, with the number of further commands that must
    /// end before the entry in `commands` is removed.
    pub(crate) overruled: BTreeMap<ResourceId, usize>,
    /// Resources with a request to start that the workload supervisor has not acknowledged yet, so that their state on
    /// the board may be stale.
    pub(crate) starts: BTreeSet<ResourceId>,
    pub(crate) stop: ClusterStop,
    /// Failover is off for a cluster stop. That outlasts the stop until the Primaries serve again.
    pub(crate) is_failover_off: bool,
    /// What the cluster stop could not do in an orderly way on this host.
    pub(crate) leftovers: StopLeftovers,
    /// The peer's last report. Its `version` is the peer's process and a serial number; `(0, 0)` before the first
    /// report.
    pub(crate) peer: PowerReport,
    /// Grows whenever the peer has something to learn.
    pub(crate) news: u64,
}

impl PowerBoard {
    /// Whether a cluster stop is in effect.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.is_on() || self.is_failover_off
    }

    /// Whether an operator has stopped the workload of this resource.
    pub(crate) fn stays_off(&self, resource: &str) -> bool {
        self.intents.stays_off(resource)
    }

    /// Whether the workload was started here, while the peer may still have it recorded as stopped.
    pub(crate) fn has_start_unknown_to_peer(&self, resource: &str) -> bool {
        self.intents.has_start_unknown_to_peer(resource, &self.peer)
    }

    /// Whether the peer has not taken the last `start` or `stop` of the workload, and would undo it in a failover.
    pub(crate) fn is_unconfirmed(&self, resource: &str) -> bool {
        let has_report = self.peer.version != (0, 0);
        has_report && (self.intents).is_unconfirmed(resource, &self.offered, &self.peer)
    }

    /// What keeps the workload from being started automatically, if anything does. A guest that was *switched off*,
    /// from within or through the hypervisor, has a stop intent, too, but ranks below an operator's `stop` and a
    /// temporary hold.
    pub(crate) fn hold(&self, id: ResourceId, resource: &str) -> Hold {
        let is_switched_off = self.intents.is_switched_off(resource);
        if self.stays_off(resource) && !is_switched_off {
            Hold::Stopped
        } else if self.stop.is_on() || self.commands.get(&id) == Some(&true) {
            Hold::Temporary
        } else if is_switched_off {
            Hold::SwitchedOff
        } else {
            Hold::None
        }
    }
}

/// Owns what both hosts share about stopped workloads and the cluster stop.
pub(crate) struct PowerState {
    publisher: Publisher<subject::Power>,
    /// Held while the file of stopped workloads is changed.
    intent_writer: Guarded<()>,
    /// When this host began to shut down.
    host_shutdown: Guarded<Option<Instant>>,
    /// How many `node evacuate` are moving guests now.
    evacuations: Guarded<usize>,
    /// When this daemon started.
    started: Instant,
}

impl PowerState {
    pub(crate) fn new(publisher: Publisher<subject::Power>) -> Self {
        Self {
            publisher,
            intent_writer: Guarded::default(),
            host_shutdown: Guarded::default(),
            evacuations: Guarded::default(),
            started: clock::now(),
        }
    }

    /// Notes that the peer has something to learn.
    pub(crate) fn announce(&self) {
        self.publisher.publish(|step| *step.news() += 1);
    }

    /// Like [`Self::announce`], within a `step` that the caller has begun for other fields of the board.
    pub(crate) fn add_news<S>(&self, step: &mut Step<'_, S>) {
        *step.join(&self.publisher).news() += 1;
    }

    pub(crate) fn begin_cluster_stop(
        &self,
        began: Instant,
        within: Duration,
        resume_after: Duration,
    ) {
        self.publisher.publish(|step| {
            change_stop(step, |stop| {
                stop.begin(began, clock::unix_millis(), within, resume_after)
            });
        });
    }

    /// Records how far this host is with `stop`. `leftovers` reads the board in the same step.
    pub(crate) fn advance_cluster_stop(
        &self,
        stop: &ClusterStop,
        phase: StopPhase,
        leftovers: impl FnOnce(&BoardState) -> StopLeftovers,
    ) {
        self.publisher.publish(|step| {
            *step.leftovers() = leftovers(step);
            change_stop(step, |own| own.advance(clock::now(), stop, phase));
        });
    }

    pub(crate) fn end_cluster_stop(&self) {
        self.publisher
            .publish(|step| change_stop(step, ClusterStop::end));
    }

    /// Notes that this host shuts down. Returns whether that happens during a cluster stop.
    pub(crate) fn note_host_shutdown(&self) -> bool {
        *self.host_shutdown.lock() = Some(clock::now());
        self.publisher.publish(|step| {
            step.cluster_stop().note_host_shutdown();
            step.power.stop.is_on()
        })
    }

    /// Notes that this host stays up after all.
    pub(crate) fn cancel_host_shutdown(&self) {
        let began = self.host_shutdown.lock().take();
        if began.is_some() {
            self.announce();
        }
    }

    /// Runs `moves`, which evacuate this host before its shutdown. Only during these moves may a guest that does not
    /// shut down in time be killed by the step `kill-at-host-shutdown`.
    pub(crate) fn during_evacuation<T>(&self, moves: impl FnOnce() -> T) -> T {
        *self.evacuations.lock() += 1;
        self.announce();
        let result = moves();
        *self.evacuations.lock() -= 1;
        self.announce();
        result
    }

    pub(crate) fn is_evacuating(&self) -> bool {
        *self.evacuations.lock() > 0
    }

    pub(crate) fn is_host_shutting_down(&self) -> bool {
        let began = *self.host_shutdown.lock();
        began.is_some_and(|began| clock::now().since(began) < HOST_SHUTDOWN_TIME_MAX)
    }

    pub(crate) fn note_failover_off(&self, is_off: bool) {
        self.publisher
            .publish(|step| *step.is_failover_off() = is_off);
    }

    /// Keeps the peer's report and merges its cluster stop, unless a newer report has overtaken it.
    pub(crate) fn merge_peer_report(&self, theirs: &PowerReport) {
        self.publisher.publish(|step| {
            // Serial numbers are comparable only within one process of the peer.
            let (process, serial) = step.power.peer.version;
            if process != theirs.version.0 || serial <= theirs.version.1 {
                let now = clock::now();
                let uptime = now.since(self.started);
                change_stop(step, |stop| stop.merge(now, uptime, &theirs.stop));
                step.peer().clone_from(theirs);
            }
        });
    }

    /// Notes the end of an exchange, which has offered these intents to the peer.
    pub(crate) fn note_offered(&self, offered: Intents) {
        self.publisher.set(|step| step.offered(), offered);
    }

    /// Notes an attempt to write the state file `name`. A failure is a problem on both hosts until an attempt succeeds,
    /// so the caller has to retry.
    pub(crate) fn note_saved(&self, name: &str, saved: &io::Result<()>) {
        let error = saved.as_ref().err().map(ToString::to_string);
        let is_known = |board: &BoardState| board.power.unsaved.get(name) == error.as_ref();
        if self.publisher.board().read(is_known) {
            return;
        }
        self.publisher.publish(|step| {
            match error {
                Some(error) => step.unsaved().insert(name.to_owned(), error),
                None => step.unsaved().remove(name),
            };
            *step.news() += 1;
        });
    }
}

/// Changes the state of the cluster stop, and triggers a report to the peer if it differs afterwards.
fn change_stop(step: &mut Step<'_, subject::Power>, change: impl FnOnce(&mut ClusterStop)) {
    let before = step.power.stop;
    change(step.cluster_stop());
    *step.news() += u64::from(step.power.stop != before);
}

/// Loads the stored intents. To be called before any workload can start.
///
/// An unreadable file may have had a stop for any workload. So none starts until the peer or an operator has settled
/// that.
pub(crate) fn recall_intents(daemon: &Daemon) {
    let mut workloads = daemon.resources().all();
    workloads.retain(|resource| resource.guest.is_some());
    let unknown = (workloads.iter()).map(|resource| (resource.name.clone(), RunIntent::UNKNOWN));
    let file = KIND.at(daemon.state_dir(), FILE);
    if let Some(intents) = file.load(|| unknown.collect()) {
        let publisher = &daemon.power().publisher;
        publisher.publish(|step| *step.intents() = RunIntents::from_file(intents));
    }
}

/// Records an operator's `stop`, durably or not at all.
pub(crate) fn store_stop(daemon: &Daemon, resource: &str) -> io::Result<()> {
    let _writer = daemon.power().intent_writer.lock();
    let mut intents = daemon.read(|board| board.power.intents.clone());
    intents.set(resource, true, clock::unix_millis());
    store(daemon, &mut intents)?;
    daemon.power().note_saved(FILE, &Ok(()));
    publish(daemon, intents);
    Ok(())
}

/// Stops a workload or ends its stop, if `applies` holds once no other change is under way. See [`change_intents`].
pub(crate) fn set_intent(
    daemon: &Daemon,
    resource: &str,
    stopped: bool,
    applies: impl FnOnce(&BoardState) -> bool,
) {
    change_intents(daemon, |intents| {
        if daemon.read(applies) {
            intents.set(resource, stopped, clock::unix_millis());
        }
    });
}

/// Like [`set_intent`], for a guest that was shut down without a command.
pub(crate) fn set_switched_off(
    daemon: &Daemon,
    resource: &str,
    applies: impl FnOnce(&BoardState) -> bool,
) {
    change_intents(daemon, |intents| {
        if daemon.read(applies) {
            intents.set_switched_off(resource, clock::unix_millis());
        }
    });
}

/// Ends the stop of a workload.
pub(crate) fn clear_intent(daemon: &Daemon, resource: &str) {
    set_intent(daemon, resource, false, |board| {
        board.power.stays_off(resource)
    });
}

/// Takes back [`clear_intent`]: the workload is stopped again, or its intent is unknown again if it `was_unknown`.
pub(crate) fn restore_intent(daemon: &Daemon, resource: &str, was_unknown: bool) {
    change_intents(daemon, |intents| match was_unknown {
        true => intents.set_unknown(resource),
        false => intents.set(resource, true, clock::unix_millis()),
    });
}

pub(crate) fn merge_intents(daemon: &Daemon, theirs: &PowerReport) {
    change_intents(daemon, |intents| intents.merge(theirs));
}

/// Writes the file if an earlier attempt has failed. Returns whether it is up to date.
pub(crate) fn save_intents(daemon: &Daemon) -> bool {
    change_intents(daemon, |_| ())
}

/// Changes the intents, and returns whether they are durable. The change takes effect even if the file cannot be
/// written, since a guest that was started must be able to fail over.
fn change_intents(daemon: &Daemon, change: impl FnOnce(&mut RunIntents)) -> bool {
    let _writer = daemon.power().intent_writer.lock();
    let before = daemon.read(|board| board.power.intents.clone());
    let mut intents = before.clone();
    change(&mut intents);
    if intents.is_stored() {
        return true;
    }
    let saved = store(daemon, &mut intents);
    daemon.power().note_saved(FILE, &saved);
    if intents != before {
        publish(daemon, intents);
    }
    saved.is_ok()
}

fn store(daemon: &Daemon, intents: &mut RunIntents) -> io::Result<()> {
    KIND.at(daemon.state_dir(), FILE).write(intents.current())?;
    intents.note_stored();
    Ok(())
}

fn publish(daemon: &Daemon, intents: RunIntents) {
    daemon.power().publisher.publish(|step| {
        *step.intents() = intents;
        *step.news() += 1;
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Host, Peer, pair};
    use twinblk_api::Code;

    fn lose_intents(host: &Host) {
        std::fs::write(host.state_file(FILE), "").unwrap();
        host.restart_daemon();
    }

    #[test]
    fn a_guest_that_may_be_stopped_waits_for_the_operator_while_the_peer_is_away() {
        let (a, b) = pair();
        a.run("stop web").assert_changed();
        lose_intents(&b);
        b.restart_daemon();
        a.set(Peer::Away);
        b.take_over();
        assert!(!b.runs_guest() && b.warns_of(Code::StateUnreadable));
        b.run("start web").assert_changed();
        assert!(b.runs_guest() && !b.warns_of(Code::StateUnreadable));
    }

    #[test]
    fn the_peer_restores_lost_intents_and_adopts_no_assumed_stop() {
        for is_stopped in [false, true] {
            let (a, b) = pair();
            if is_stopped {
                a.run("stop web").assert_changed();
            }
            lose_intents(&b);
            b.sync_with_peer();
            assert!(!b.warns_of(Code::StateUnreadable));
            assert_eq!(a.keeps_guest_off(), is_stopped);
            b.take_over();
            assert_eq!(b.runs_guest(), !is_stopped);
        }
    }

    #[test]
    fn if_both_hosts_lose_their_intents_only_a_running_guest_counts_as_started() {
        for is_stopped in [false, true] {
            let (a, b) = pair();
            if is_stopped {
                a.run("stop web").assert_changed();
            }
            lose_intents(&a);
            lose_intents(&b);
            a.sync_with_peer();
            assert_eq!(a.runs_guest(), !is_stopped);
            assert_eq!(b.warns_of(Code::StateUnreadable), is_stopped);
        }
    }

    #[test]
    fn a_refused_start_leaves_a_lost_intent_unknown_and_a_stop_settles_it() {
        let (a, b) = pair();
        a.run("stop web").assert_changed();
        b.set(Peer::Silent);
        lose_intents(&a);
        a.run("start web --timeout 10ms")
            .assert_refused(Code::StartUnconfirmed);
        assert!(a.warns_of(Code::StateUnreadable));
        a.run("stop web").assert_changed();
        assert!(!a.warns_of(Code::StateUnreadable));
    }
}
