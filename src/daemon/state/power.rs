//! Which workloads operators have stopped, the cluster stop, and the peer's last report on both.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use replicator::admin::{PowerReport, RunIntent, StopLeftovers, StopPhase};
use replicator::io::clock;
use replicator::types::{Instant, ResourceId};

use super::board::{Board, BoardState, Publisher, Step, subject};
use super::operations::Guarded;
use super::settings::Settings;
use crate::daemon::os::state_file;
use twinblk_control::guests::Hold;
use twinblk_control::policy::cluster_stop::ClusterStop;

/// In the state directory. Older versions ignore it.
const FILE: &str = "run-intents.json";

pub(crate) type Intents = BTreeMap<String, RunIntent>;

#[derive(Debug, Default)]
pub(crate) struct PowerBoard {
    /// As in the file.
    pub(super) intents: Intents,
    /// Resources with a `start`, `stop` or `restart` under way, and whether that keeps the workload off now.
    pub(crate) commands: BTreeMap<ResourceId, bool>,
    /// Resources whose shown state is older than the last request to start.
    pub(crate) starts: BTreeSet<ResourceId>,
    pub(crate) stop: ClusterStop,
    /// Failover is off for a cluster stop. That outlasts the stop until the Primaries serve again.
    pub(crate) is_failover_off: bool,
    pub(crate) leftovers: StopLeftovers,
    pub(crate) peer: PowerReport,
    /// Grows whenever the peer has something to learn.
    pub(crate) news: u64,
}

impl PowerBoard {
    /// Whether a cluster stop is in effect.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.is_on() || self.is_failover_off
    }

    pub(crate) fn intents(&self) -> &Intents {
        &self.intents
    }

    /// Whether an operator has stopped the workload of this resource.
    pub(crate) fn stays_off(&self, resource: &str) -> bool {
        self.intents.get(resource).is_some_and(|it| it.stopped)
    }

    pub(crate) fn hold(&self, id: ResourceId, resource: &str) -> Hold {
        if self.stays_off(resource) {
            Hold::Stopped
        } else if self.stop.is_on() || self.commands.get(&id) == Some(&true) {
            Hold::Temporary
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
}

impl PowerState {
    pub(crate) fn new(publisher: Publisher<subject::Power>) -> Self {
        Self {
            publisher,
            intent_writer: Guarded::default(),
        }
    }

    /// Notes, in the step of another owner, that the peer has something to learn.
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
        self.publisher.publish(|step| {
            step.cluster_stop().note_host_shutdown();
            step.power.stop.is_on()
        })
    }

    pub(crate) fn note_failover_off(&self, is_off: bool) {
        self.publisher
            .publish(|step| *step.is_failover_off() = is_off);
    }

    /// Keeps the peer's report and merges its cluster stop, unless a newer report has overtaken it.
    pub(crate) fn merge_peer_report(&self, theirs: &PowerReport) {
        self.publisher.publish(|step| {
            let (process, serial) = step.power.peer.version;
            if process != theirs.version.0 || serial <= theirs.version.1 {
                change_stop(step, |stop| stop.merge(clock::now(), &theirs.stop));
                step.peer().clone_from(theirs);
            }
        });
    }

    /// The peer runs a version that sends no reports.
    pub(crate) fn forget_peer_report(&self) {
        self.publisher
            .publish(|step| *step.peer() = PowerReport::default());
    }
}

fn change_stop(step: &mut Step<'_, subject::Power>, change: impl FnOnce(&mut ClusterStop)) {
    let before = step.power.stop;
    change(step.cluster_stop());
    *step.news() += u64::from(step.power.stop != before);
}

/// Reads the file. To be called before any workload can start.
pub(crate) fn recall_intents(settings: &Settings) {
    let path = settings.state_dir().join(FILE);
    match state_file::read(&path).and_then(|text| Ok(serde_json::from_str(&text)?)) {
        Ok(intents) => settings
            .power()
            .publisher
            .publish(|step| *step.intents() = intents),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            tracing::error!(%error, path = %path.display(), "stopped guests may start here until the peer names them");
        }
    }
}

/// Records an operator's command, if `applies` holds once no other change is under way.
pub(crate) fn set_intent(
    settings: &Settings,
    board: &Board,
    resource: &str,
    stopped: bool,
    applies: impl FnOnce(&BoardState) -> bool,
) -> io::Result<()> {
    change_intents(settings, board, |all| {
        if board.read(applies) {
            let intent = all.entry(resource.to_owned()).or_default();
            *intent = intent.next(stopped, clock::unix_millis());
        }
    })
}

/// Ends the stop of a workload. Its entry stays, or the peer would bring the stop back.
pub(crate) fn clear_intent(settings: &Settings, board: &Board, resource: &str) -> io::Result<()> {
    set_intent(settings, board, resource, false, |it| {
        it.power.stays_off(resource)
    })
}

pub(crate) fn merge_intents(
    settings: &Settings,
    board: &Board,
    theirs: &Intents,
) -> io::Result<()> {
    change_intents(settings, board, |all| {
        for (resource, intent) in theirs {
            let own = all.entry(resource.clone()).or_default();
            *own = (*own).max(*intent);
        }
    })
}

/// A change takes effect once it is durable.
fn change_intents(
    settings: &Settings,
    board: &Board,
    change: impl FnOnce(&mut Intents),
) -> io::Result<()> {
    let _writer = settings.power().intent_writer.lock();
    let before = board.read(|board| board.power.intents.clone());
    let mut after = before.clone();
    change(&mut after);
    if after != before {
        state_file::replace(settings.state_dir(), FILE, &serde_json::to_string(&after)?)?;
        settings.power().publisher.publish(|step| {
            *step.intents() = after;
            *step.news() += 1;
        });
    }
    Ok(())
}
