//! Reads of guests (R15), and a disk write that outlives its process (R14): only in a scope with [`super::Scope::io`].
//!
//! The worst is assumed of such a write: when it lands, it undoes everything that was written to that disk since.

use super::engines::bits;
use super::machine::{Action, Machine, Successor};
use super::state::State;

impl Machine {
    /// A guest reads what a write has put on this disk, acknowledged or not. From then on it must never be missing.
    pub(super) fn read(&self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if !self.scope.io || !self.is_open(state, node) {
            return;
        }
        let (me, other) = (&state.nodes[node], &state.nodes[1 - node]);
        let needs_peer = self.is_strict(state, node) && self.rules.read_waits;
        for write in bits(me.data & !state.read) {
            if !needs_peer || (me.session && other.data & write != 0) {
                let mut next = *state;
                next.read |= write;
                out.push((Action::Read { node, write }, next, None));
            }
        }
    }

    /// `node` crashes while its disk has writes of the peer that neither land nor are dropped yet.
    pub(super) fn hang(&self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        if self.scope.io && me.queue != 0 && usize::from(state.crashes) < self.scope.crashes {
            let mut next = self.after_crash(state, node, false);
            next.nodes[node].hung = me.data | me.queue;
            out.push((Action::Hang { node }, next, None));
        }
    }

    pub(super) fn land_late(state: &State, node: usize, out: &mut Vec<Successor>) {
        if state.nodes[node].hung != 0 {
            let mut next = *state;
            let me = &mut next.nodes[node];
            me.data = core::mem::take(&mut me.hung);
            out.push((Action::LandLate { node }, next, None));
        }
    }
}
