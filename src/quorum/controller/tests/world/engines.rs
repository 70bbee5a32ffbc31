//! The simulated replication engines (data paths) of the two data nodes, and the connection (*session*) between them,
//! for the controller's scenario tests. They obey the controller's commands and send it reports, but are reduced to
//! what it can notice: which acknowledged writes each replica has, and whether the peer is connected. A *view* is the
//! voters' record of the Primary and the in-sync replicas, and a node's *gate* is open while it may answer guests.

use replicator::types::{InSync, Instant, NodeId, View, ViewCause, ViewNumber};

use super::{A, B, Happening, RESOURCE, World, ms, used_replica};
use crate::controller::*;

impl World {
    /// Once the Accept of an Add is sent, the peer may soon count as in sync. Then guests of this node must not be
    /// allowed to run without limit any more.
    pub(super) fn check_guests(&self, index: usize, datagram: &Datagram) {
        let adds = datagram.parts.iter().any(|part| {
            matches!(part, Part::Accept { view, .. } if view.in_sync == InSync::BOTH
                && view.cause == replicator::types::ViewCause::Added)
        });
        let Some(controller) = self.nodes[index].controller.as_ref().filter(|_| adds) else {
            return;
        };
        let until = controller.serves_until(RESOURCE);
        assert!(until < Some(Instant::NEVER), "{until:?} while adding");
    }

    /// The protocols that the node's engine was given, in order.
    pub(crate) fn protocols_told(&self, node: usize) -> &[ReplicationProtocol] {
        &self.nodes[node].engine.told
    }

    /// Whether A's engine prepares an Add.
    pub(crate) fn add_is_begun(&self) -> bool {
        self.nodes[A].engine.add_begun
    }

    /// Whether the engine of `node` was told to drain for a takeover of `view`.
    pub(in crate::controller) fn is_sealed(&self, node: usize, view: ViewNumber) -> bool {
        self.nodes[node].engine.seal >= view
    }

    /// What A's engine reports when it has prepared the Add of B that it was last told to begin.
    pub(in crate::controller) fn add_prepared(&self) -> EngineReport {
        EngineReport::AddPrepared {
            view: self.view(A).number.next(),
            replica: used_replica(B).replica,
            attempt: self.nodes[A].engine.add_attempt,
        }
    }

    /// Like [`Self::add_prepared`], when it has given that Add up.
    pub(in crate::controller) fn add_aborted(&self) -> EngineReport {
        let attempt = self.nodes[A].engine.add_attempt;
        EngineReport::AddAborted { attempt }
    }

    pub(super) fn command(&mut self, index: usize, command: EngineCommand) {
        let incarnation = self.nodes[index].incarnation;
        let later = |report| Happening::Report {
            node: index,
            incarnation,
            report,
        };
        let engine = &mut self.nodes[index].engine;
        match command {
            EngineCommand::Activate(activation) => {
                engine.active = Some(*activation.view());
                engine.add_begun = false;
                engine.lease = Instant::ZERO;
                engine.quiet = false;
                engine.peer_lost_told = false;
                engine.whole = true;
                if let Some(facts) = &mut engine.facts {
                    facts.blank = false;
                    facts.eligible = true;
                }
                engine.lineage = Some(activation.view().data_generation);
                self.note_lineage(index, activation.view());
                self.close_session();
            }
            EngineCommand::StepDown => {
                engine.active = None;
                engine.add_begun = false;
                engine.quiet = false;
                self.close_session();
            }
            EngineCommand::Committed(committed) => {
                let view = *committed.view();
                let peer = NodeId::ALL[1 - index];
                if engine.active.is_some() {
                    engine.active = Some(view);
                    if !view.in_sync.contains(peer) {
                        engine.add_begun = false;
                        self.close_session();
                    }
                }
            }
            EngineCommand::Learned(view) => {
                engine.whole = view.in_sync.contains(NodeId::ALL[index]);
                if !engine.whole {
                    if let Some(facts) = &mut engine.facts {
                        facts.eligible = false;
                    }
                } else if let Some(facts) = &mut engine.facts {
                    facts.blank = false;
                    if !facts.eligible {
                        facts.eligible = true;
                        let facts = *facts;
                        self.later(ms(1), later(EngineReport::Replica(facts)));
                    }
                }
            }
            EngineCommand::Lease { until } => engine.lease = engine.lease.max(until),
            EngineCommand::Drain { seal } => {
                engine.seal = engine.seal.max(seal);
                let ok = !engine.drain_fails;
                self.close_session();
                self.later(ms(10), later(EngineReport::Drained { seal, ok }));
            }
            EngineCommand::BeginAdd { view, attempt } => {
                engine.add_attempt = attempt;
                engine.add_begun = true;
                // After a Leave the Primary's own replica returns.
                let in_sync = engine.active.map(|view| view.in_sync);
                let returns = in_sync == Some(InSync::only(NodeId::ALL[1 - index]));
                let added = if returns { index } else { 1 - index };
                let facts = self.nodes[added].engine.facts;
                let replica = facts.map(|facts| facts.replica);
                let report = match replica.filter(|_| self.session.is_some()) {
                    Some(replica) => EngineReport::AddPrepared {
                        view,
                        replica,
                        attempt,
                    },
                    None => EngineReport::AddAborted { attempt },
                };
                self.later(ms(5), later(report));
            }
            EngineCommand::Quiesce(order) => {
                engine.quiet = true;
                let least = self.quiesce_takes;
                self.later_between(least, ms(5), later(EngineReport::Quiesced(order)));
            }
            EngineCommand::Unquiesce(_) => engine.quiet = false,
            EngineCommand::ProposalAborted => {
                let begun = core::mem::take(&mut engine.add_begun);
                if engine.active.is_some() && begun {
                    let attempt = engine.add_attempt;
                    self.later(ms(1), later(EngineReport::AddAborted { attempt }));
                }
            }
            EngineCommand::Protocol(protocol) => engine.told.push(protocol),
            EngineCommand::MarkDone { .. } => {}
        }
    }

    /// Notes the lineage of a first or forced view. A forced one gives up what its replica lacks, and from then on
    /// the promises are about its lineage.
    fn note_lineage(&mut self, index: usize, view: &View) {
        if matches!(view.cause, ViewCause::Founded | ViewCause::Forced) {
            self.lineage = Some(view.data_generation);
            self.acked = self.nodes[index].engine.data;
        }
    }

    /// Gives up the data of the node's replica, as an operator would.
    pub(crate) fn forget_lineage(&mut self, index: usize) {
        self.nodes[index].engine.lineage = None;
    }

    /// A guest writes wherever a gate is open.
    pub(super) fn write(&mut self) {
        if self.idle {
            return;
        }
        let Some(node) = self.who_serves() else {
            return;
        };
        let view = self.nodes[node].engine.active.expect("serves");
        let peer = 1 - node;
        let mirrored = self.session.is_some() && self.resynced;
        if self.strict(node, &view) && !mirrored {
            return;
        }
        if self.nodes[node].paused || (mirrored && self.nodes[peer].paused) {
            return;
        }
        self.acked += 1;
        self.nodes[node].engine.data = self.acked;
        if mirrored {
            self.nodes[peer].engine.data = self.acked;
        }
        self.first_ack_after_mark
            .get_or_insert(self.now / 1_000_000);
    }

    /// The Primary of the session that could exist now; `None` if there cannot be one.
    fn session_primary(&self) -> Option<usize> {
        let connected = !self.data_cut
            && !self.cut.contains(&(A, B))
            && !self.cut.contains(&(B, A))
            && (0..2).all(|node| {
                self.nodes[node].controller.is_some() && self.nodes[node].engine.facts.is_some()
            });
        let mut active = (0..2).filter(|node| self.nodes[*node].engine.active.is_some());
        let (primary, other) = (active.next(), active.next());
        let primary = primary.filter(|_| connected && other.is_none())?;
        let view = self.nodes[primary].engine.active?;
        // Replicas of different lineages refuse each other.
        let theirs = self.nodes[1 - primary].engine.lineage;
        let diverged = theirs.is_some_and(|it| it != view.data_generation);
        // Nothing of a sealed view is accepted (R6).
        (!diverged && view.number > self.nodes[1 - primary].engine.seal).then_some(primary)
    }

    pub(super) fn tend_session(&mut self) {
        match self.session_primary() {
            None => self.close_session(),
            Some(_) if self.session.is_none() && self.session_wanted.is_none() => {
                self.sessions += 1;
                let generation = self.sessions;
                self.session_wanted = Some(generation);
                // After the engines have reported the end of the last session.
                self.later_between(ms(5), ms(60), Happening::SessionOpens { generation });
            }
            Some(_) => {}
        }
        for node in 0..2 {
            let Some(view) = self.nodes[node].engine.active else {
                continue;
            };
            let lost = self.strict(node, &view) && self.session.is_none();
            if lost && !self.nodes[node].engine.peer_lost_told && !self.nodes[node].paused {
                self.report(node, EngineReport::PeerLost);
            }
            self.nodes[node].engine.peer_lost_told = lost;
        }
    }

    pub(super) fn open_session(&mut self, generation: u64) {
        if self.session_wanted != Some(generation) {
            return;
        }
        self.session_wanted = None;
        let Some(primary) = self.session_primary() else {
            return;
        };
        self.session = Some(generation);
        let view = self.nodes[primary].engine.active.expect("Primary");
        let peer = 1 - primary;
        self.nodes[peer].engine.lineage = Some(view.data_generation);
        self.resynced = view.in_sync == InSync::BOTH;
        if self.resynced {
            // Whatever one replica has beyond the acknowledged writes was never acknowledged.
            let data = self.nodes[primary].engine.data;
            self.nodes[peer].engine.data = data;
        }
        for node in 0..2 {
            let peer_replica = self.nodes[1 - node].engine.facts.map(|facts| facts.replica);
            self.report(node, EngineReport::Connected { peer_replica });
        }
        self.later(ms(80), Happening::ResyncEnds { generation });
    }

    pub(super) fn end_resync(&mut self, generation: u64) {
        let Some(primary) = self.session_primary() else {
            return;
        };
        if self.session != Some(generation) || self.resynced {
            return;
        }
        self.resynced = true;
        self.nodes[1 - primary].engine.data = self.nodes[primary].engine.data;
        self.report(primary, EngineReport::ResyncDone);
    }

    pub(super) fn close_session(&mut self) {
        self.session_wanted = None;
        if self.session.take().is_none() {
            return;
        }
        self.resynced = false;
        for node in 0..2 {
            let incarnation = self.nodes[node].incarnation;
            let report = EngineReport::Disconnected;
            self.later(
                ms(1),
                Happening::Report {
                    node,
                    incarnation,
                    report,
                },
            );
        }
    }
}
