//! All steps that are no rounds: news of views, beacons, crashes, lost stores, orders.

use replicator::types::ViewNumber;

use super::Scope;
use super::check::Violation;
use super::machine::{Action, Machine, NOW, Successor, TIMING, end_session, node_id};
use super::state::{AbsentStore, NUMBERS_MAX, Node, State, Voter};
use crate::controller::decision::{News, answer_beacon};
use crate::controller::lease::{Grant, GrantAnswer};

impl Machine {
    pub(super) fn learn(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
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

    pub(super) fn beacon(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let Some(active) = self.table.view(state.nodes[node].active) else {
            return;
        };
        if !self.is_strict(state, node) && !state.nodes[node].add_ready {
            return; // A solo Primary needs no lease.
        }
        let other = 1 - node;
        let committed = self.table.view(state.nodes[other].committed);
        let mut grant = self.grant(&state.nodes[other]);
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
        if next != *state {
            out.push((Action::Beacon { node }, next, None));
        }
    }

    pub(super) fn crash(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if usize::from(state.crashes) >= self.scope.crashes {
            return;
        }
        for lands in [true, false] {
            let mut next = *state;
            let old = &state.nodes[node];
            if lands && old.queue == 0 {
                continue;
            }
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
                forced: old.forced,
                last_view: old.last_view,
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
            out.push((Action::Crash { node, lands }, next, None));
        }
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

    /// Demotes a node by hand (`secondary`), once every write is acknowledged and on both disks. The demotion may
    /// also be given up again.
    pub(super) fn stop(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        let quiet = me.inflight == 0 && (!me.session || state.nodes[1 - node].queue == 0);
        if usize::from(state.orders) < self.scope.orders && !me.active.is_none() && quiet {
            let mut next = *state;
            next.orders += 1;
            self.step_down(&mut next, node);
            next.nodes[node].stopped = true;
            out.push((Action::Stop { node }, next, None));
        }
        if me.stopped {
            let mut next = *state;
            next.nodes[node].stopped = false;
            out.push((Action::GiveStopUp { node }, next, None));
        }
    }
}
