//! Node B chooses its paths with the daemon's [`Dialer`].

use replicator::types::{Instant, NodeId, PathFault, ReplicationState, SessionId};
use twinblk_quorum::dialer::{Attempt, Dialer};

use crate::clock::{SECS, SimTime, nanos};
use crate::net::{Path, Wire};

use super::{Event, World};

/// Bytes of the packet with which a path is probed.
const PROBE_LEN: usize = 9000;

/// The dialer of a process, and what it is waiting for.
#[derive(Clone, Debug)]
pub(super) struct Dialling {
    dialer: Dialer,
    /// The session of its present connection.
    session: Option<SessionId>,
    /// An attempt that gets no answer runs until then.
    busy_until: SimTime,
}

impl Default for Dialling {
    fn default() -> Self {
        Self {
            dialer: Dialer::new(Path::ALL.len(), Instant::ZERO),
            session: None,
            busy_until: SimTime(0),
        }
    }
}

impl World {
    fn dialling(&mut self) -> Option<&mut Dialling> {
        Some(&mut self.node(NodeId::B).engine_side()?.dialling)
    }

    /// Makes the attempt that is due, or waits for it.
    pub(super) fn run_dialer(&mut self, life: u32) {
        let (now, stays) = (self.now, self.stays_on_path());
        let Some(dialling) = self.dialling() else {
            return;
        };
        let Some((at, attempt)) = dialling.dialer.next_attempt() else {
            return;
        };
        let mut at = SimTime(at.0).max(dialling.busy_until);
        if stays && dialling.session.is_some() {
            at = at.max(now.plus(SECS));
        }
        if now < at {
            return self.schedule_at(at, Event::Dial { life });
        }
        let timeout = nanos(dialling.dialer.connect_timeout());
        let (nr, path) = (attempt.path(), Path::ALL[attempt.path()]);
        let [there, back] = [NodeId::B, NodeId::A].map(|from| Wire {
            from,
            to: from.peer(),
            path,
        });
        let listener = &self.nodes[NodeId::A.index()];
        let answers = self.wires.is_up(there) && self.wires.is_up(back) && listener.powered;
        let failure = match attempt {
            _ if !answers => Some((PathFault::NoConnection, timeout)),
            _ if listener.process.is_none() => Some((PathFault::NoConnection, 0)),
            Attempt::Probe(_) if !self.links.passes(there, PROBE_LEN) => {
                Some((PathFault::LargePacketsLost, timeout))
            }
            Attempt::Probe(_) | Attempt::Connect(_) => None,
        };
        let connects = failure.is_none() && attempt == Attempt::Connect(nr);
        let session = connects.then(|| self.connect(path, 0));
        let dialling = self.dialling().expect("it was there just now");
        if let Some((fault, takes)) = failure {
            dialling.busy_until = now.plus(takes);
            let ends = Instant(dialling.busy_until.0);
            dialling.dialer.note_failure(nr, fault, ends);
        } else if connects {
            dialling.session = session;
            dialling.dialer.note_up(nr, Instant(now.0));
        } else {
            dialling.dialer.note_probed(nr);
        }
        self.schedule(0, Event::Dial { life });
    }

    /// Whether a better path is not worth a new session now.
    fn stays_on_path(&self) -> bool {
        let engine = self.nodes[NodeId::B.index()].engine();
        engine.map(|it| it.snapshot()).is_some_and(|state| {
            let verifies = [ReplicationState::VerifyS, ReplicationState::VerifyT];
            state.lag_bytes > 0 || verifies.contains(&state.replication)
        })
    }

    /// Node B has lost `session`.
    pub(super) fn redial(&mut self, session: SessionId, life: u32) {
        let (now, fault) = (Instant(self.now.0), self.links.fault_of(session));
        if let Some(dialling) = self.dialling()
            && dialling.session.take_if(|it| *it == session).is_some()
        {
            dialling.dialer.note_lost(fault, now);
            self.schedule(0, Event::Dial { life });
        }
    }
}
