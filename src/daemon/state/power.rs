//! Which workloads operators have stopped, the cluster stop, and the peer's last report on both.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use replicator::admin::{PowerReport, RunIntent, StopLeftovers};
use replicator::io::clock;
use replicator::types::ResourceId;

use super::board::{Board, BoardState};
use super::settings::Settings;
use crate::daemon::os::state_file;
use twinblk_control::guests::Hold;
use twinblk_control::policy::cluster_stop::ClusterStop;

/// In the state directory. Older versions ignore it.
const FILE: &str = "run-intents.json";

type Intents = BTreeMap<String, RunIntent>;

#[derive(Debug, Default)]
pub(crate) struct PowerBoard {
    /// As in the file.
    intents: Intents,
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

    pub(crate) fn change_stop(&mut self, change: impl FnOnce(&mut ClusterStop)) {
        let before = self.stop;
        change(&mut self.stop);
        self.news += u64::from(self.stop != before);
    }
}

/// Reads the file. To be called before any workload can start.
pub(crate) fn recall_intents(settings: &Settings, board: &Board) {
    let path = settings.state_dir().join(FILE);
    match state_file::read(&path).and_then(|text| Ok(serde_json::from_str(&text)?)) {
        Ok(intents) => board.update(|board| board.power.intents = intents),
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
    let _writer = settings.resources().intent_writer.lock();
    let before = board.read(|board| board.power.intents.clone());
    let mut after = before.clone();
    change(&mut after);
    if after != before {
        state_file::replace(settings.state_dir(), FILE, &serde_json::to_string(&after)?)?;
        board.update(|board| {
            board.power.intents = after;
            board.power.news += 1;
        });
    }
    Ok(())
}
