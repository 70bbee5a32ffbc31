//! Keeps track of which guests wait until the peer is fenced.
//!
//! After a takeover, a guest normally starts once the peer's lease has expired. With a `fence` hook installed, the
//! guest *owes* a fence instead: it starts only when a *witness*, such as the hook or an operator, has confirmed that
//! the peer is off. A debt is *void* if the guest already runs here, or the hook is gone.
//!
//! The state is on the board, which the daemon's threads share. A [`Step`] is one critical section of the board, and an
//! *activation* is one period in which this node is Primary.

use replicator::io::clock;
use replicator::types::{Instant, ResourceId};

use super::board::{BoardState, Publisher, Step, subject};
use super::hook_state::{Installed, Waiting};
use twinblk_policy::fencing::{Method, PeerProcess, Witness};
use twinblk_policy::guests::Fence;
use twinblk_policy::succession::Predecessor;

/// The only writer of that state. It is called by the heartbeat thread, the hook thread and `confirm-fenced`.
pub(crate) struct Fences(Publisher<subject::Fences>);

impl Fences {
    pub(crate) fn new(publisher: Publisher<subject::Fences>) -> Self {
        Self(publisher)
    }

    /// Without a hook `fence`, no guest waits for one.
    pub(crate) fn note_installed(&self, installed: Installed) {
        self.0.publish(|step| {
            *step.installed() = installed;
            step.cancel_needless_fences();
        });
    }

    /// Decides what the guest waits for, in the step that records its activation.
    pub(crate) fn note_predecessor<S>(
        &self,
        step: &mut Step<'_, S>,
        id: ResourceId,
        predecessor: Predecessor,
    ) {
        step.join(&self.0)
            .note_predecessor(id, predecessor, clock::now());
    }

    /// Notes that the peer was heard, in the step that shows so. Returns who had wrongly reported its death.
    pub(crate) fn note_heard<S>(
        &self,
        step: &mut Step<'_, S>,
        process: PeerProcess,
        at: Instant,
    ) -> Option<Witness> {
        step.join(&self.0).fencing().note_heard(process, at)
    }

    /// Releases the guests that owe a fence although they run here.
    pub(crate) fn cancel_needless_fences(&self) {
        if self.0.board().read(BoardState::has_needless_fence) {
            self.0.publish(|step| step.cancel_needless_fences());
        }
    }

    pub(crate) fn begin_attempt(&self, method: Method) {
        self.0.publish(|step| step.fencing().begin(method));
    }

    pub(crate) fn end_attempt(&self, method: Method, has_failed: bool) {
        self.0
            .publish(|step| step.fencing().end(method, has_failed, clock::now()));
    }

    /// Withdraws what was said of the arbitrator, since the hook runs now. The failure of an earlier call stays.
    pub(crate) fn begin_hook(&self, waiting: &[Waiting]) {
        self.0.publish(|step| {
            if !step.hooks.fencing.has_hook_failed() {
                for guest in waiting {
                    step.settle(*guest, Fence::Owed { failure: None });
                }
            }
        });
    }

    /// Takes the hook's word that the peer is dead, if `was_silent` holds in the same step.
    pub(crate) fn confirm_by_hook(&self, was_silent: impl FnOnce(&BoardState) -> bool) {
        self.0.publish(|step| {
            if was_silent(step) {
                step.note_dead(Witness::Hook, clock::now());
            }
        });
    }

    /// Takes an operator's word that the peer is dead. Returns how many guests have waited for that.
    pub(crate) fn confirm_by_operator(&self, now: Instant) -> usize {
        self.0
            .publish(|step| step.note_dead(Witness::Operator, now))
    }

    /// Sets what a guest waits for, if it still owes the fence of that activation. Returns whether that is news.
    pub(crate) fn settle(&self, guest: Waiting, fence: Fence) -> bool {
        self.0.publish(|step| step.settle(guest, fence))
    }
}
