//! Keeps track of which guests wait until the peer is fenced.
//!
//! After a takeover, a guest normally starts once the peer's lease has expired. With a `fence` hook installed, the
//! guest *owes* a fence instead: it starts only when a *witness*, such as the hook or an operator, has confirmed that
//! the peer is off. A debt is *void* if the guest already runs here, or the hook is gone.
//!
//! The state is on the board, which the daemon's threads share. A [`Step`] is one critical section of the board, and an
//! *activation* is one period in which this node is Primary.
//!
//! Methods that take a `step` join their caller's critical section, so that readers see both changes at once.

use replicator::io::clock;
use replicator::types::{Instant, ResourceId};

use super::board::{BoardState, Publisher, Step, subject};
use super::hook_state::{Installed, Waiting};
use twinblk_policy::fencing::{Method, PeerProcess, Witness};
use twinblk_policy::guests::Fence;
use twinblk_policy::succession::Predecessor;

/// The only writer of the fencing state on the board. It is called by the heartbeat thread, the hook thread and
/// `confirm-fenced`.
pub(crate) struct Fences(Publisher<subject::Fences>);

impl Fences {
    pub(crate) fn new(publisher: Publisher<subject::Fences>) -> Self {
        Self(publisher)
    }

    /// Records which hooks are installed. If `fence` is not among them, no guest waits for a fence any more.
    pub(crate) fn note_installed(&self, installed: Installed) {
        self.0.publish(|step| {
            *step.installed() = installed;
            step.cancel_needless_fences();
        });
    }

    /// Decides whether the guest owes a fence, in the step that records its activation. `predecessor` says how the
    /// previous Primary has ended.
    pub(crate) fn note_predecessor<S>(
        &self,
        step: &mut Step<'_, S>,
        id: ResourceId,
        predecessor: Predecessor,
    ) {
        step.join(&self.0)
            .note_predecessor(id, predecessor, clock::now());
    }

    /// Records that the peer's daemon `process` was heard. Returns the witness that had wrongly reported its death, if
    /// any.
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

    /// Records the start of an attempt to make sure of the peer, by running the hook or by asking the peer itself.
    pub(crate) fn begin_attempt(&self, method: Method) {
        self.0.publish(|step| step.fencing().begin(method));
    }

    pub(crate) fn end_attempt(&self, method: Method, has_failed: bool) {
        self.0
            .publish(|step| step.fencing().end(method, has_failed, clock::now()));
    }

    /// Called when the hook starts. The waiting guests may still show that fencing was put off because the arbitrator
    /// heard the peer, so this clears their reason. If an earlier call of the hook has failed, they keep showing that
    /// failure.
    pub(crate) fn begin_hook(&self, waiting: &[Waiting]) {
        self.0.publish(|step| {
            if !step.hooks.fencing.has_hook_failed() {
                for guest in waiting {
                    step.settle(*guest, Fence::Owed { failure: None });
                }
            }
        });
    }

    /// Accepts the hook's report that the peer is dead, but only if `was_silent` confirms under the board's lock that
    /// the peer has not been heard meanwhile.
    pub(crate) fn confirm_by_hook(&self, was_silent: impl FnOnce(&BoardState) -> bool) {
        self.0.publish(|step| {
            if was_silent(step) {
                step.note_dead(Witness::Hook, clock::now());
            }
        });
    }

    /// Accepts an operator's confirmation that the peer is dead. Returns how many guests were waiting for that.
    pub(crate) fn confirm_by_operator(&self, now: Instant) -> usize {
        self.0
            .publish(|step| step.note_dead(Witness::Operator, now))
    }

    /// Sets the fencing state of a guest, if it still owes a fence for the activation in `guest`. Returns whether that
    /// has changed anything.
    pub(crate) fn settle(&self, guest: Waiting, fence: Fence) -> bool {
        self.0.publish(|step| step.settle(guest, fence))
    }
}
