//! The model checker's abstraction of the replication engines: it tracks only which write is on which disk, one bit
//! each.
//!
//! That suffices to tell whether a failover loses data. For example, a guest writes on A (`write`), the write reaches B
//! (`replicate`) and its disk (`land`), and A acknowledges it (`complete`); from then on every node that serves must
//! have it. Each such function adds its possible next states to `out`. The real engine is tested by the simulator.
//!
//! A *view* is the voters' numbered record of who is Primary and which replicas are in sync; a node is *active* while
//! it is Primary in one. A *session* is the replication connection. A node that takes over *seals* the old view, that
//! is, refuses it for good. An *Add* is the view change that lists a resynced peer as in sync again. R4 and similar
//! numbers refer to docs/dev/rules.md.

use replicator::types::ReplicationProtocol;

use super::Scope;
use super::machine::{Action, Machine, Successor, end_session, expire_grant, node_id};
use super::state::{State, ViewIndex};

impl Machine {
    /// Whether the peer must have a write, too, before it is acknowledged (R4).
    pub(super) fn is_strict(&self, state: &State, node: usize) -> bool {
        let me = &state.nodes[node];
        let in_sync = self
            .table
            .view(me.active)
            .is_some_and(|view| view.in_sync.contains(node_id(1 - node)));
        in_sync || me.strict_add
    }

    /// Whether the node's *gate* is open, so that it may answer guests (R2).
    pub(super) fn is_open(&self, state: &State, node: usize) -> bool {
        let me = &state.nodes[node];
        !me.active.is_none()
            && (me.lease || !self.is_strict(state, node) || !self.rules.lease_gate)
            && (!me.failed || self.may_forward(state, node))
    }

    pub(super) fn number(&self, view: ViewIndex) -> u8 {
        u8::try_from(self.table.number(view)).expect("view numbers of a scope are small")
    }

    /// Adds all steps that the engine of `node` can take.
    pub(super) fn engine(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        self.connect(state, node, out);
        self.cut(state, node, out);
        self.write(state, node, out);
        self.replicate(state, node, out);
        self.land(state, node, out);
        self.complete(state, node, out);
        self.resync(state, node, out);
        self.begin_add(state, node, out);
        self.cancel_add(state, node, out);
    }

    fn connect(&self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if let Some(next) = self.after_connect(state, node) {
            out.push((Action::Connect { node }, next, None));
        }
    }

    /// The state after `node` has begun a session, if it can. The peer must be inactive, must not have sealed the view
    /// (R6), and must not have diverged by a forced promotion. No write of an earlier session may still reach its disk
    /// (R14). In-sync replicas are made equal first.
    pub(super) fn after_connect(&self, state: &State, node: usize) -> Option<State> {
        let (me, other) = (&state.nodes[node], &state.nodes[1 - node]);
        let view = self.table.view(me.active).filter(|_| !me.session)?;
        let sealed = view.number.0 <= u64::from(other.seal);
        let diverged = me.forced != other.forced;
        // The handshake sees this even if the seal was lost with the voter store.
        let is_newer = view.number.0 < u64::from(other.last_view);
        let hangs = other.hung != 0 && self.rules.session_waits;
        let is_busy = !other.active.is_none() || other.queue != 0 || hangs;
        if is_busy || sealed || is_newer || diverged || other.failed {
            return None;
        }
        let mut next = *state;
        next.nodes[node].session = true;
        if me.failed {
            next.nodes[node].peer_has = other.data;
        } else if view.in_sync.contains(node_id(1 - node)) {
            self.note_in_sync(&mut next.nodes[1 - node]);
            next.nodes[1 - node].data = me.data;
            next.nodes[node].peer_has = me.inflight;
        }
        Some(next)
    }

    fn cut(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if state.nodes[node].session && usize::from(state.cuts) < self.scope.cuts {
            let mut next = *state;
            next.cuts += u8::from(self.scope.cuts != Scope::ANY);
            end_session(&mut next.nodes[node]);
            out.push((Action::Cut { node }, next, None));
        }
    }

    fn write(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if usize::from(state.writes) < self.scope.writes && self.is_open(state, node) {
            let mut next = *state;
            let write = 1 << state.writes;
            next.writes += 1;
            if !state.nodes[node].failed {
                next.nodes[node].data |= write;
            }
            if self.acks_locally() {
                // Protocol A acknowledges without the peer. Doing so at once is the worst case for the invariants.
                next.acked |= write;
            } else {
                next.nodes[node].inflight |= write;
            }
            out.push((Action::Write { node }, next, None));
        }
    }

    /// A write reaches the peer. One that arrives after the end of its session is ignored (R21).
    fn replicate(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let (me, other) = (&state.nodes[node], &state.nodes[1 - node]);
        let ahead = self.acks_locally() && self.is_strict(state, node);
        let unsent = me.inflight | if ahead { me.data } else { 0 };
        for write in bits(unsent & !other.data & !other.queue) {
            if me.session || !self.rules.session_ends {
                let mut next = *state;
                next.nodes[1 - node].queue |= write;
                next.nodes[1 - node].queue_view = self.number(me.active);
                if self.scope.protocol == ReplicationProtocol::B || !self.rules.peer_has_written {
                    next.nodes[node].peer_has |= write;
                }
                out.push((Action::Replicate { node, write }, next, None));
            }
        }
    }

    /// A write that the peer sent reaches this node's disk.
    fn land(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        for write in bits(me.queue) {
            let mut next = *state;
            next.nodes[node].queue &= !write;
            next.nodes[node].data |= write;
            if next.nodes[1 - node].session {
                next.nodes[1 - node].peer_has |= write;
            }
            // The write may overwrite what this node's own guests have written meanwhile.
            let late = self.number(me.active) > me.queue_view;
            let violation = late.then_some(super::check::Violation::LateWrite);
            out.push((Action::Land { node, write }, next, violation));
        }
    }

    /// The Primary acknowledges a write to its guest.
    fn complete(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        if !self.is_open(state, node) {
            return;
        }
        for write in bits(me.inflight) {
            let needs_peer = self.is_strict(state, node) && self.rules.peer_answers;
            if !needs_peer || me.peer_has & write != 0 {
                let mut next = *state;
                if me.forced {
                    next.acked_forced |= write;
                } else {
                    next.acked |= write;
                }
                next.nodes[node].inflight &= !write;
                let violation = self.check_answer(state, node, write);
                out.push((Action::Complete { node, write }, next, violation));
            }
        }
    }

    /// The Primary copies its data to an outdated peer, in one step.
    fn resync(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let (me, other) = (&state.nodes[node], &state.nodes[1 - node]);
        let target = self
            .table
            .view(me.active)
            .is_some_and(|view| !view.in_sync.contains(node_id(1 - node)));
        if me.session && target && !me.failed && other.data != me.data && other.queue == 0 {
            let mut next = *state;
            next.nodes[1 - node].data = me.data;
            next.nodes[node].peer_has |= me.inflight;
            out.push((Action::Resync { node }, next, None));
        }
    }

    /// Begins an Add (R19): from now on every write needs the peer, and nothing may be missing there.
    fn begin_add(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let (me, other) = (&state.nodes[node], &state.nodes[1 - node]);
        let target = self
            .table
            .view(me.active)
            .is_some_and(|view| !view.in_sync.contains(node_id(1 - node)));
        let equal = !me.failed && other.data == me.data && other.queue == 0;
        if me.session && target && !me.add_ready && (equal || !self.rules.add_when_equal) {
            let mut next = *state;
            self.note_in_sync(&mut next.nodes[1 - node]);
            next.nodes[node].add_ready = true;
            next.nodes[node].strict_add |= self.rules.strict_add;
            out.push((Action::BeginAdd { node }, next, None));
        }
    }

    /// Cancels an Add, as `controller/resource/prepared.rs` does, so that writes no longer need the peer. This is
    /// possible at any time until the proposal (the Accept message) is sent. After that, only a view that this node
    /// commits itself ends the Add. Reports of other nodes do not, since the engine ignores them.
    ///
    /// The lease and the peer's grant of it expire in the same step, which they may do at any time. That saves states.
    fn cancel_add(&self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        if me.strict_add && me.add_sent == 0 {
            let mut next = *state;
            expire_grant(&mut next, 1 - node);
            next.nodes[node].strict_add = false;
            next.nodes[node].add_ready = false;
            out.push((Action::CancelAdd { node }, next, None));
        }
    }
}

pub(super) fn bits(mask: u8) -> impl Iterator<Item = u8> {
    (0..8)
        .map(|bit| 1 << bit)
        .filter(move |bit| mask & bit != 0)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::super::check::Violation;
    use super::super::{Rules, Start};
    use super::*;

    /// A Primary must remember that it has sent an Add, even if other nodes report that the vote is decided.
    #[test]
    fn a_primary_that_forgets_a_sent_add_is_noticed() {
        let scope = Scope::of(Start::Solo, [1, 0, 0, 0, 0, 0]);
        let mut machine = Machine::plain(scope, Rules::ALL);
        let initial = machine.initial();
        let mut seen = HashSet::from([initial]);
        let mut waiting = vec![initial];
        let mut successors = Vec::new();
        let mut noticed = false;
        while let Some(state) = waiting.pop() {
            machine.successors(&state, &mut successors);
            for (action, next, violation) in &successors {
                assert_eq!(*violation, None, "{action:?}");
                if seen.insert(*next) {
                    waiting.push(*next);
                }
            }
            let mut without_add_sent = state;
            without_add_sent.nodes[0].add_sent = 0;
            machine.successors(&without_add_sent, &mut successors);
            noticed |= successors.iter().any(|(action, _, violation)| {
                *action == Action::CancelAdd { node: 0 }
                    && *violation == Some(Violation::LooseTooSoon)
            });
        }
        assert!(noticed);
    }
}
