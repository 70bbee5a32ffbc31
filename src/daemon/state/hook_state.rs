//! What the board knows about the two hooks that may say no, and which guests wait for the hook `fence`
//! (docs/design.md#fence-agents).
//!
//! Invariant: a guest that owes a fence is released only for one of these reasons: the hook has succeeded, an operator
//! has confirmed it, the other node has said that the guest is not there, the guest runs here, or the hook is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use replicator::types::{Instant, ResourceId};

use super::board::ResourceBoard;
use crate::controller::{Blocker, Header};
use crate::daemon::state::board::{BoardState, GuestBoard};
use crate::guests::Fence;

/// File names of the two hooks that can veto.
pub(crate) const FENCE: &str = "fence";
pub(crate) const PRE_PROMOTE: &str = "pre-promote";

/// For how long the word that the peer is dead also counts for further takeovers: those of one failure follow each other
/// within moments. Later the peer may have booted behind a cut link, and run guests again.
const WORD_COUNTS_FOR: Duration = Duration::from_secs(30);

/// Which hooks can prevent something, and what they are doing.
#[derive(Debug, Default)]
pub struct HookBoard {
    /// Which of them this node has.
    pub(crate) installed: Installed,
    /// The peer has a hook `pre-promote`, according to its last status.
    pub(crate) peer_asks: bool,
    /// Resources for which `pre-promote` runs now.
    pub(crate) asked: BTreeSet<ResourceId>,
    /// For each resource, the number of the last question for which it was started.
    pub(crate) begun: BTreeMap<ResourceId, u64>,
    /// Calls of the hook `fence`.
    pub(crate) calls: Tries,
    /// Questions to a peer that is back, whether it runs the guests.
    pub(crate) inquiries: Tries,
    /// What says that the peer is dead, and since when, until anything comes from it again.
    dead: Option<(Witness, Instant)>,
    /// Until when that counts for further takeovers.
    counts_until: Instant,
    /// The process of the peer that was heard last.
    life: Option<Life>,
}

/// Which of the hooks that may say no a node has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Installed {
    pub(crate) pre_promote: bool,
    pub(crate) fence: bool,
}

/// Something that is tried until it succeeds, one try at a time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tries {
    pub(crate) runs: bool,
    /// How many have failed in a row.
    pub(crate) failures: u32,
    /// No try begins before this time.
    pub(crate) pause_until: Option<Instant>,
}

/// What says that the peer is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Witness {
    /// An operator, by `confirm-fenced`.
    Operator,
    /// The hook `fence`. Agents lie, so its word shortens no wait.
    Hook,
}

/// One process of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Life {
    boot_id: u128,
    incarnation: u32,
}

/// What became of the other host's guest before an activation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Predecessor {
    /// There is none: this node was the Primary before, too, and the peer is in sync.
    None,
    /// This node was the Primary before, too, but the peer may not have been heard since a takeover.
    LeftOut,
    /// Its node has stopped it, and has given the resource away.
    Ended,
    /// The resource was taken from its node.
    Silent,
}

impl Installed {
    /// Looks into the directory of the hooks. A link to a program that is gone counts, too, and so does a file that cannot
    /// be looked at: guests must not lose their fence unnoticed.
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

impl Life {
    /// The process that sent a datagram.
    pub(crate) fn of(header: &Header) -> Self {
        Self {
            boot_id: header.boot_id,
            incarnation: header.incarnation,
        }
    }
}

impl HookBoard {
    /// Whether the peer may have a hook `pre-promote`. Most sites have the same hooks on both nodes.
    pub(crate) fn may_ask(&self) -> bool {
        self.installed.pre_promote || self.peer_asks
    }

    /// Notes the newest datagram of the peer, which came `at` that time. Returns what has called the peer dead before, if
    /// it is still the same process.
    pub(crate) fn note_heard(&mut self, life: Life, at: Instant) -> Option<Witness> {
        let has_lived = self.life.replace(life) == Some(life);
        let (witness, _) = self.dead.take_if(|(_, since)| at > *since)?;
        has_lived.then_some(witness)
    }

    /// What says that the peer is dead, if that still counts.
    fn witness(&self, now: Instant) -> Option<Witness> {
        let (witness, _) = self.dead?;
        (now < self.counts_until).then_some(witness)
    }
}

impl GuestBoard {
    pub(crate) fn owes_fence(&self) -> bool {
        matches!(self.fence, Fence::Owed { .. })
    }

    /// Whether it runs in the newest activation: it was found after a restart, or somebody has started it by hand.
    fn runs_here(&self) -> bool {
        let both = self.shown.as_ref().zip(self.activation);
        both.is_some_and(|(shown, activation)| shown.runs && shown.activation == activation.number)
    }
}

impl BoardState {
    /// Decides what the guest waits for in the activation that is about to be recorded.
    pub(crate) fn note_predecessor(
        &mut self,
        resource: ResourceId,
        predecessor: Predecessor,
        now: Instant,
    ) {
        let (hooks, guest) = (
            &mut self.hooks,
            &mut self.resources.entry(resource).or_default().guest,
        );
        let may_run_there = match predecessor {
            Predecessor::Ended => false,
            Predecessor::None => guest.owes_fence(),
            // What the previous daemon process knew is lost, so the safe side is taken.
            Predecessor::LeftOut => guest.activation.is_none() || guest.owes_fence(),
            Predecessor::Silent => true,
        };
        guest.fence = match hooks.witness(now) {
            _ if predecessor == Predecessor::Ended => Fence::Proved,
            Some(Witness::Operator) => Fence::Proved,
            None if may_run_there && hooks.installed.fence => {
                // The pause after failures of an earlier takeover does not count for this one.
                (hooks.calls.failures, hooks.calls.pause_until) = (0, None);
                Fence::Owed { failure: None }
            }
            Some(Witness::Hook) if may_run_there => {
                // However long a row of takeovers lasts, the host is not reset again while it boots.
                hooks.counts_until = now.plus(WORD_COUNTS_FOR);
                Fence::Bound
            }
            Some(Witness::Hook) | None => Fence::Bound,
        };
    }

    /// Notes that the peer is dead. Returns how many guests have waited for that.
    pub(crate) fn note_dead(&mut self, witness: Witness, now: Instant) -> usize {
        if witness == Witness::Operator || self.hooks.witness(now) != Some(Witness::Operator) {
            self.hooks.dead = Some((witness, now));
            self.hooks.counts_until = now.plus(WORD_COUNTS_FOR);
        }
        let mut released = 0;
        for guest in self.resources.values_mut().map(|it| &mut it.guest) {
            let shown = guest.shown.as_ref();
            let waits = shown.is_some_and(|it| it.awaits_fence || it.word == "waiting-for-fence");
            released += usize::from(waits);
            match witness {
                Witness::Operator => guest.fence = Fence::Proved,
                Witness::Hook if guest.owes_fence() => guest.fence = Fence::Bound,
                Witness::Hook => {}
            }
        }
        released
    }

    /// Whether a guest owes a fence although it runs here.
    pub(crate) fn has_void_debts(&self) -> bool {
        let mut guests = self.resources.values().map(|it| &it.guest);
        guests.any(|it| it.owes_fence() && it.runs_here())
    }

    /// Releases guests that run here already, and all of them if there is no hook `fence`.
    pub(crate) fn end_void_debts(&mut self) {
        for guest in self.resources.values_mut().map(|it| &mut it.guest) {
            if guest.owes_fence() && (guest.runs_here() || !self.hooks.installed.fence) {
                guest.fence = Fence::Bound;
            }
        }
    }
}

impl ResourceBoard {
    /// What the hook said, while it keeps this node from becoming Primary.
    pub(crate) fn hook_refusal(&self) -> Option<&str> {
        let blockers = &self.controller.as_ref()?.blockers;
        blockers
            .contains(&Blocker::HookRefused)
            .then_some(&self.hook_said)
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::ViewNumber;

    use super::*;
    use crate::daemon::state::board::GuestShown;
    use crate::guests::PrimaryChange;
    use crate::test_dir::TestDir;

    const VM: ResourceId = ResourceId(1);
    const OWED: Fence = Fence::Owed { failure: None };

    fn board(fence: bool) -> BoardState {
        let mut board = BoardState::default();
        board.hooks.installed.fence = fence;
        board
    }

    fn activate(board: &mut BoardState, predecessor: Predecessor) -> Fence {
        board.note_predecessor(VM, predecessor, at(100));
        let guest = &mut board.resource(VM).guest;
        guest.begin_activation(ViewNumber(2), PrimaryChange::None, false, false);
        guest.fence.clone()
    }

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_secs(seconds))
    }

    fn life(incarnation: u32) -> Life {
        Life {
            boot_id: 7,
            incarnation,
        }
    }

    #[test]
    fn a_fence_is_owed_after_a_takeover_and_after_a_start_without_the_peer() {
        for (predecessor, without, with) in [
            (Predecessor::None, Fence::Bound, Fence::Bound),
            (Predecessor::Ended, Fence::Proved, Fence::Proved),
            (Predecessor::LeftOut, Fence::Bound, OWED),
            (Predecessor::Silent, Fence::Bound, OWED),
        ] {
            assert_eq!(activate(&mut board(false), predecessor), without);
            assert_eq!(activate(&mut board(true), predecessor), with);
        }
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

    /// Story: the dead host boots behind a cut link and serves alone. Days later one of its resources is forced here.
    #[test]
    fn an_old_word_that_the_peer_is_dead_releases_no_guest() {
        for witness in [Witness::Hook, Witness::Operator] {
            let mut board = board(true);
            board.note_dead(witness, at(70));
            assert_eq!(activate(&mut board, Predecessor::Silent), OWED);
        }
    }

    #[test]
    fn a_datagram_from_before_that_word_does_not_refute_it() {
        let mut board = board(true);
        board.hooks.note_heard(life(1), at(80));
        board.note_dead(Witness::Operator, at(90));
        assert_eq!(board.hooks.note_heard(life(1), at(80)), None);
        assert_eq!(activate(&mut board, Predecessor::Silent), Fence::Proved);
    }

    /// Story: 200 resources are taken over one after the other. Their old host is restarted once.
    #[test]
    fn a_peer_counts_as_dead_until_it_is_heard_again() {
        for (witness, fence) in [
            (Witness::Hook, Fence::Bound),
            (Witness::Operator, Fence::Proved),
        ] {
            let mut board = board(true);
            activate(&mut board, Predecessor::Silent);
            board.note_dead(witness, at(90));
            assert_eq!(board.resource(VM).guest.fence, fence);
            assert_eq!(activate(&mut board, Predecessor::Silent), fence);
            board.hooks.note_heard(life(1), at(95));
            assert_eq!(activate(&mut board, Predecessor::Silent), OWED);
        }
    }

    /// Row 83 of the failure model.
    #[test]
    fn only_the_same_process_refutes_that_the_peer_was_dead() {
        let mut board = board(false);
        assert_eq!(board.hooks.note_heard(life(1), at(95)), None);
        board.note_dead(Witness::Operator, at(90));
        assert_eq!(board.hooks.note_heard(life(2), at(95)), None);
        board.note_dead(Witness::Operator, at(90));
        assert_eq!(
            board.hooks.note_heard(life(2), at(95)),
            Some(Witness::Operator)
        );
        assert_eq!(board.hooks.note_heard(life(2), at(95)), None);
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
        assert!(board.has_void_debts());
        board.end_void_debts();
        assert_eq!(board.resource(VM).guest.fence, Fence::Bound);
        // That guest is about to be killed.
        activate(&mut board, Predecessor::Silent);
        board.end_void_debts();
        assert_eq!(board.resource(VM).guest.fence, OWED);
        board.hooks.installed.fence = false;
        board.end_void_debts();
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
