//! The model checker's steps for guest reads, and for disk writes that outlive their process. They exist only in a
//! scope with [`super::Scope::io`], and test two rules of docs/dev/rules.md:
//!
//! - R15: a guest reads only data that an in-sync peer has too. Otherwise a failover could undo a write that was read.
//! - R14: a restarted node waits for the disk writes of its previous process. The model assumes the worst of such a
//!   hung write: when it lands, it undoes every write to that disk since.
//!
//! Each function adds its possible next states to `out`. Sets of writes are bit masks. A node is *open* while it may
//! answer guests, and *strict* while its peer may be in sync.

use super::engines::bits;
use super::machine::{Action, Machine, Successor};
use super::state::State;

impl Machine {
    /// A guest reads a write that is on this disk, acknowledged or not. From then on that write must never be lost.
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

    /// `node` crashes while replicated writes are queued for its disk. They hang: they neither land nor are dropped
    /// yet.
    pub(super) fn hang(&self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        if self.scope.io && me.queue != 0 && usize::from(state.crashes) < self.scope.crashes {
            let mut next = self.after_crash(state, node, false);
            next.nodes[node].hung = me.data | me.queue;
            out.push((Action::Hang { node }, next, None));
        }
    }

    /// The hung writes land, and overwrite all newer ones.
    pub(super) fn land_late(state: &State, node: usize, out: &mut Vec<Successor>) {
        if state.nodes[node].hung != 0 {
            let mut next = *state;
            let me = &mut next.nodes[node];
            me.data = core::mem::take(&mut me.hung);
            out.push((Action::LandLate { node }, next, None));
        }
    }
}
