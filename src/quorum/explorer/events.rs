//! The model checker's steps outside voting rounds: learning of views, beacons, crashes, lost voter stores, demotions
//! and handovers.
//!
//! These are the events that race with a failover. For example, B grants A a lease, crashes and restarts; it must then
//! still not take over before that lease has expired. Each step function adds its possible next states to `out`.
//!
//! A *view* is the voters' numbered record of who is Primary and which replicas are in sync; it is *held* if an
//! operator has stopped the resource. A *beacon* is a heartbeat. The peer's answer gives the Primary a *lease*, which
//! the peer tracks as a *grant*. A node that takes over *seals* the old view, that is, refuses it for good. A Primary
//! is *strict* while its peer may be in sync. Protocol C is synchronous; under A and B the peer's disk may lag. R16 and
//! similar numbers refer to docs/dev/rules.md.

use replicator::types::{ReplicationProtocol, ViewNumber};

use super::Scope;
use super::check::Violation;
use super::machine::{Action, Machine, NOW, Successor, TIMING, end_session, node_id};
use super::state::{AbsentStore, NUMBERS_MAX, Node, Record, State, Voter};
use crate::controller::consensus::decision::{News, answer_beacon};
use crate::controller::lease::{Grant, GrantAnswer};

impl Machine {
    /// `node` learns of any view that a majority has chosen.
    pub(super) fn learn(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if self.learns_lazily(&state.nodes[node]) {
            return;
        }
        for number in 1..NUMBERS_MAX {
            let Some(view) = self.table.view(state.chosen[number]) else {
                continue;
            };
            let mut next = *state;
            let mut violation = None;
            match News::of(&view, &self.knowledge(state, node)) {
                News::Old => continue,
                News::Contradiction => violation = Some(Violation::TwoViews),
                News::Own => {}
                News::StepDown => self.step_down(&mut next, node),
                News::Learn => {
                    let ours = view.primary == node_id(node) && !view.held;
                    if ours && !self.rules.own_commit {
                        self.activate(&mut next, node, state.chosen[number]);
                    }
                }
            }
            next.nodes[node].committed = state.chosen[number];
            out.push((Action::Learn { node, number }, next, violation));
        }
    }

    pub(super) fn beacon(&self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if let Some(next) = self.after_beacon(state, node).filter(|next| next != state) {
            out.push((Action::Beacon { node }, next, None));
        }
    }

    /// The state after the peer has answered a beacon of `node`, if that asks for a lease.
    pub(super) fn after_beacon(&self, state: &State, node: usize) -> Option<State> {
        let active = self.table.view(state.nodes[node].active)?;
        if !self.is_strict(state, node) && !state.nodes[node].add_ready {
            return None; // A solo Primary needs no lease.
        }
        let other = 1 - node;
        let mut granter = state.nodes[other];
        if !self.rules.seal_at_once {
            granter.seal = granter.seal_on_disk;
        }
        let committed = self.table.view(granter.committed);
        let mut grant = self.grant(&granter);
        let from = node_id(node);
        let counts = self.has_vote(state, other, &active) || !self.rules.known_granters;
        let answer = answer_beacon(&mut grant, committed, from, active.number, NOW, &TIMING);
        let mut next = *state;
        next.nodes[other].granted = grant.runs(NOW);
        match answer {
            GrantAnswer::Granted => next.nodes[node].lease |= counts,
            GrantAnswer::Refused { seal } if active.number <= seal => {
                self.step_down(&mut next, node)
            }
            GrantAnswer::Refused { .. } => {}
        }
        Some(next)
    }

    pub(super) fn crash(&self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if usize::from(state.crashes) >= self.scope.crashes {
            return;
        }
        let old = &state.nodes[node];
        for lands in [true, false] {
            // Under protocols A and B, `lands` models a clean shutdown. Any other exit counts as a loss of writes
            // (R16).
            if !lands || old.queue != 0 || old.record.may_lag {
                let next = self.after_crash(state, node, lands);
                out.push((Action::Crash { node, lands }, next, None));
            }
        }
    }

    /// The state after a crash and a restart of `node`. With `lands`, the replicated writes in its queue still reach
    /// its disk.
    pub(super) fn after_crash(&self, state: &State, node: usize, lands: bool) -> State {
        let mut next = *state;
        let old = &state.nodes[node];
        next.crashes += u8::from(self.scope.crashes != Scope::ANY);
        let seal = ViewNumber(u64::from(old.seal_on_disk));
        let grant = Grant::at_start(NOW, seal, &TIMING, &self.rules);
        next.nodes[node] = Node {
            seal: old.seal_on_disk,
            seal_on_disk: old.seal_on_disk,
            granted: grant.runs(NOW),
            data: if lands {
                old.data | old.queue
            } else {
                old.data
            },
            hung: old.hung,
            forced: old.forced,
            last_view: old.last_view,
            record: Record {
                lost: old.record.lost || (old.record.may_lag && !lands),
                ..old.record
            },
            ..Node::default()
        };
        if !self.rules.own_commit {
            next.nodes[node].active = old.active;
            next.nodes[node].committed = old.committed;
        }
        if !self.rules.durable_votes {
            next.voters[node] = Voter {
                replaced: state.voters[node].replaced,
                ..Voter::default()
            };
        }
        end_session(&mut next.nodes[1 - node]);
        next
    }

    /// Exchanges the store of one voter: the first time it is lost and a new one is created, the next time the lost
    /// one comes back, and so on. A data node restarts for this, and keeps its replica.
    pub(super) fn wipe(&mut self, state: &State, voter: usize, out: &mut Vec<Successor>) {
        let whose = u8::try_from(voter + 1).expect("one of three");
        let free = state.absent.voter == 0 || state.absent.voter == whose;
        if usize::from(state.wipes) >= self.scope.wipes || !free {
            return;
        }
        let mut next = *state;
        next.wipes += 1;
        let other = match state.absent.voter {
            0 => AbsentStore {
                store: Voter {
                    replaced: true,
                    ..Voter::default()
                },
                ..AbsentStore::default()
            },
            _ => state.absent,
        };
        next.voters[voter] = other.store;
        next.absent = AbsentStore {
            voter: whose,
            store: state.voters[voter],
            seal: state.nodes.get(voter).map_or(0, |node| node.seal_on_disk),
        };
        if let Some(old) = state.nodes.get(voter) {
            let seal = ViewNumber(u64::from(other.seal));
            let grant = Grant::at_start(NOW, seal, &TIMING, &self.rules);
            next.nodes[voter] = Node {
                seal: other.seal,
                seal_on_disk: other.seal,
                granted: grant.runs(NOW),
                data: old.data | old.queue,
                forced: old.forced,
                last_view: old.last_view,
                ..Node::default()
            };
            end_session(&mut next.nodes[1 - voter]);
        }
        out.push((Action::Wipe { voter }, next, None));
    }

    /// An operator demotes `node` (`secondary`), once every write is acknowledged and on both disks. Under protocol A
    /// it matters that the command may also reach a node that does not serve. A demotion may be cancelled again.
    pub(super) fn stop(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        let serves = !me.active.is_none();
        let may_stop = match serves {
            true => self.is_quiet(state, node),
            false => {
                self.acks_locally() && !me.stopped && self.may_be_recorded_primary(state, node)
            }
        };
        if usize::from(state.orders) < self.scope.orders && may_stop {
            let mut next = *state;
            next.orders += 1;
            if serves {
                self.step_down(&mut next, node);
            }
            next.nodes[node].stopped = true;
            next.nodes[node].quiesced = serves && self.acks_locally();
            out.push((Action::Stop { node }, next, None));
        }
        if me.stopped {
            let mut next = *state;
            next.nodes[node].stopped = false;
            out.push((Action::GiveStopUp { node }, next, None));
        }
    }

    /// Whether `node` knows, or its voter has accepted, a view that names it as Primary and is not held.
    fn may_be_recorded_primary(&self, state: &State, node: usize) -> bool {
        let known = [
            state.nodes[node].committed,
            state.voters[node].accepted.view,
        ];
        let mut views = known.into_iter().filter_map(|view| self.table.view(view));
        views.any(|view| view.primary == node_id(node) && !view.held)
    }

    /// Whether no write is in flight, and an in-sync peer has every acknowledged write on its disk (R20).
    fn is_quiet(&self, state: &State, node: usize) -> bool {
        let (me, other) = (&state.nodes[node], &state.nodes[1 - node]);
        let may_lag = self.scope.protocol != ReplicationProtocol::C && self.is_strict(state, node);
        let lags = may_lag && !(me.session && other.data == me.data);
        me.inflight == 0 && (!me.session || other.queue == 0) && !lags
    }

    /// A Primary steps down in favour of its peer and announces that, as `controller/resource/orders/handover.rs` does.
    /// It may try to serve again at any time, as after a failed move.
    pub(super) fn hand_over(&self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        if usize::from(state.moves) >= self.scope.moves || !me.undecided.is_none() {
            return;
        }
        let view = self.table.view(me.active);
        let has_peer_in_sync = view.is_some_and(|view| view.in_sync.contains(node_id(1 - node)));
        if has_peer_in_sync && (self.is_quiet(state, node) || !self.rules.quiesce) {
            let mut next = *state;
            next.moves += 1;
            next.left[node] = self.number(me.active);
            if self.rules.stop_first {
                self.step_down(&mut next, node);
            }
            out.push((Action::HandOver { node }, next, None));
        }
    }

    /// `node` receives a beacon in which the peer announces that it has handed a view over. The beacon may be stale.
    pub(super) fn hear_left(state: &State, node: usize, out: &mut Vec<Successor>) {
        if state.nodes[node].peer_left < state.left[1 - node] {
            let mut next = *state;
            next.nodes[node].peer_left = state.left[1 - node];
            out.push((Action::HearLeft { node }, next, None));
        }
    }
}
