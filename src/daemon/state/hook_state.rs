//! The state of the two administrator's hooks that can veto a failover, as part of the board (the daemon's shared
//! state).
//!
//! `pre-promote` runs before this node becomes Primary, and may refuse. Each call answers one numbered *question* of
//! the consensus controller.
//!
//! `fence` powers the peer off. If it is installed, a guest that this node takes over *owes* a fence: it starts only
//! when a *witness*, such as the hook or an operator, has confirmed that the peer is dead. [`twinblk_policy::fencing`]
//! decides which guests owe one. The debt belongs to one *activation*, a numbered period in which this node is Primary,
//! and is *void* if the guest already runs here.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use replicator::types::{GuestPhase, Instant, ResourceId};

use super::board::ResourceBoard;
use crate::state::board::{BoardState, GuestBoard};
use twinblk_policy::fencing::{Fencing, Witness};
use twinblk_policy::guests::Fence;
use twinblk_policy::succession::Predecessor;
use twinblk_quorum::controller::Blocker;
use twinblk_quorum::controller::promotion::consent::Question;

/// File names of the two hooks that can veto.
pub(crate) const FENCE: &str = "fence";
pub(crate) const PRE_PROMOTE: &str = "pre-promote";

/// A guest that waits for a fence: its resource, and the number of the activation.
pub(crate) type Waiting = (ResourceId, u64);

/// Which hooks can prevent something, and what they are doing.
#[derive(Debug, Default)]
pub(crate) struct HookBoard {
    /// Which of them this node has.
    pub(crate) installed: Installed,
    /// The peer has a hook `pre-promote`, according to its last status.
    pub(crate) peer_has_pre_promote: bool,
    /// Resources for which `pre-promote` runs now.
    pub(crate) asked: BTreeSet<ResourceId>,
    /// For each resource, the number of the last question for which it was started.
    pub(crate) begun: BTreeMap<ResourceId, u64>,
    /// Attempts to fence the peer, and who has reported its death.
    pub(crate) fencing: Fencing,
}

/// Which of the hooks that may say no a node has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Installed {
    pub(crate) pre_promote: bool,
    pub(crate) fence: bool,
}

impl Installed {
    /// Looks into the directory of the hooks. A link to a program that is gone counts, too, and so does a file that
    /// cannot be looked at: guests must not lose their fence unnoticed.
    pub(crate) fn within(directory: &Path) -> Self {
        let has = |name: &str| {
            let path = directory.join(name);
            let found = fs::symlink_metadata(&path);
            let is_missing = found.is_err_and(|error| error.kind() == ErrorKind::NotFound);
            !is_missing && !path.is_dir()
        };
        Self {
            pre_promote: has(PRE_PROMOTE),
            fence: has(FENCE),
        }
    }

    /// The names of their files.
    pub(crate) fn names(self) -> Vec<String> {
        let all = [(self.pre_promote, PRE_PROMOTE), (self.fence, FENCE)];
        let there = all.into_iter().filter(|(is_there, _)| *is_there);
        there.map(|(_, name)| name.to_owned()).collect()
    }
}

impl HookBoard {
    /// Whether the peer may have a hook `pre-promote`. Most sites have the same hooks on both nodes.
    pub(crate) fn peer_may_have_pre_promote(&self) -> bool {
        self.installed.pre_promote || self.peer_has_pre_promote
    }
}

impl GuestBoard {
    /// Whether it runs in the newest activation: it was found after a restart, or somebody has started it by hand.
    fn runs_here(&self) -> bool {
        let both = self.shown.as_ref().zip(self.activation);
        both.is_some_and(|(shown, activation)| shown.runs && shown.activation == activation.number)
    }
}

impl BoardState {
    /// Decides whether the guest must wait for a fence in the activation that is about to be recorded. `predecessor`
    /// says how the previous Primary ended.
    pub(crate) fn note_predecessor(
        &mut self,
        resource: ResourceId,
        predecessor: Predecessor,
        now: Instant,
    ) {
        let hooks = &mut self.hooks;
        let guest = &mut self.resources.entry(resource).or_default().guest;
        let earlier = guest.activation.map(|_| &guest.fence);
        guest.fence =
            (hooks.fencing).on_activation(predecessor, earlier, hooks.installed.fence, now);
    }

    /// Notes that the peer is dead. Returns how many guests have waited for that.
    pub(crate) fn note_dead(&mut self, witness: Witness, now: Instant) -> usize {
        self.hooks.fencing.note_dead(witness, now);
        let released = self.count_awaiting_fence();
        for known in self.resources.values_mut() {
            witness.release(&mut known.guest.fence);
        }
        released
    }

    /// How many guests wait for the news that the peer is dead.
    pub(crate) fn count_awaiting_fence(&self) -> usize {
        let guests = self.resources.values().flat_map(|known| &known.guest.shown);
        guests
            .filter(|shown| shown.awaits_fence || shown.phase() == GuestPhase::WaitingForFence)
            .count()
    }

    /// Records the state of fencing for a guest, if it still waits for the fence of activation `number`. Returns
    /// whether that changed anything.
    pub(crate) fn settle(&mut self, (id, number): Waiting, fence: Fence) -> bool {
        let guest = &mut self.resource(id).guest;
        let is_same =
            guest.fence.is_owed() && guest.activation.is_some_and(|now| now.number == number);
        is_same && core::mem::replace(&mut guest.fence, fence) != guest.fence
    }

    /// Notes that the hook `pre-promote` is started for a question.
    pub(crate) fn begin_question(&mut self, id: ResourceId, question: Question) {
        self.hooks.asked.insert(id);
        self.hooks.begun.insert(id, question.number);
    }

    /// Whether a guest owes a fence although it runs here.
    pub(crate) fn has_needless_fence(&self) -> bool {
        let mut guests = self.resources.values().map(|known| &known.guest);
        guests.any(|guest| guest.fence.is_owed() && guest.runs_here())
    }

    /// Releases guests that run here already, and all of them if there is no hook `fence`.
    pub(crate) fn cancel_needless_fences(&mut self) {
        for guest in self.resources.values_mut().map(|known| &mut known.guest) {
            if guest.fence.is_owed() && (guest.runs_here() || !self.hooks.installed.fence) {
                // Without a fence, the guest relies on the time bound within which the peer stops its own guests.
                guest.fence = Fence::Bound;
            }
        }
    }
}

impl ResourceBoard {
    /// The output of the hook `pre-promote`, while its refusal keeps this node from becoming Primary.
    pub(crate) fn hook_refusal(&self) -> Option<&str> {
        let blockers = &self.controller.as_ref()?.blockers;
        blockers
            .contains(&Blocker::HookRefused)
            .then_some(&self.pre_promote_output)
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::ViewNumber;

    use super::*;
    use crate::state::board::GuestShown;
    use test_common::TestDir;
    use twinblk_policy::guests::PrimaryChange;

    const VM: ResourceId = ResourceId(1);
    const OWED: Fence = Fence::Owed { failure: None };

    fn board(fence: bool) -> BoardState {
        let mut board = BoardState::default();
        board.hooks.installed.fence = fence;
        board
    }

    fn activate(board: &mut BoardState, predecessor: Predecessor) -> Fence {
        board.note_predecessor(VM, predecessor, Instant::ZERO);
        let guest = &mut board.resource(VM).guest;
        guest.begin_activation(ViewNumber(2), PrimaryChange::None, false, false);
        guest.fence.clone()
    }

    #[test]
    fn a_node_that_steps_down_and_returns_owes_what_it_owed_before() {
        let mut board = board(true);
        activate(&mut board, Predecessor::Ended);
        assert_eq!(activate(&mut board, Predecessor::LeftOut), Fence::Bound);
        activate(&mut board, Predecessor::Silent);
        assert_eq!(activate(&mut board, Predecessor::LeftOut), OWED);
        assert_eq!(activate(&mut board, Predecessor::None), OWED);
    }

    #[test]
    fn nothing_is_owed_for_a_guest_that_runs_here_or_to_a_hook_that_is_gone() {
        let mut board = board(true);
        let shown = GuestShown {
            runs: true,
            activation: 1,
            ..GuestShown::default()
        };
        board.resource(VM).guest.shown = Some(shown);
        activate(&mut board, Predecessor::LeftOut);
        assert!(board.has_needless_fence());
        board.cancel_needless_fences();
        assert_eq!(board.resource(VM).guest.fence, Fence::Bound);
        // That guest is about to be killed.
        activate(&mut board, Predecessor::Silent);
        board.cancel_needless_fences();
        assert_eq!(board.resource(VM).guest.fence, OWED);
        board.hooks.installed.fence = false;
        board.cancel_needless_fences();
        assert_eq!(board.resource(VM).guest.fence, Fence::Bound);
    }

    #[test]
    fn only_files_with_these_two_names_may_say_no() {
        let dir = TestDir::new("hooks-installed");
        fs::write(dir.join("post-promote"), "").unwrap();
        fs::create_dir(dir.join("pre-promote")).unwrap();
        assert_eq!(Installed::within(&dir), Installed::default());
        std::os::unix::fs::symlink("gone", dir.join("fence")).unwrap();
        assert_eq!(Installed::within(&dir).names(), ["fence"]);
    }
}
