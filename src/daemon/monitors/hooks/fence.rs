//! Makes sure that a guest no longer runs on the peer, before it is started here after a takeover.
//!
//! If the administrator has installed the hook `fence`, such a guest owes a fence (a debt), and waits. While the peer
//! is silent, the hook is run to fence that host. While the peer answers, it is asked whether the guest has ended
//! there. The peer is spared (not fenced) while the arbitrator may still hear it. [`twinblk_policy::fencing`] decides
//! which step is due; this file supplies the facts from the board, the daemon's shared state, and carries the step out.
//! A `Waiting` is a resource, with the number of the promotion (activation) that the debt belongs to.
//!
//! Invariant: the hook runs only for a guest whose volume is served here. No volume waits for it.

use std::sync::Arc;

use replicator::io::clock;
use replicator::types::{Instant, NodeId, ResourceId};
use twinblk_api::Status;
use twinblk_host::wait::fixed;

use crate::hooks::ask::{Said, Subject, ask_hook};
use crate::monitors::scheduler::Node;
use crate::report::decisions::note_hook;
use crate::state::board::BoardState;
use crate::state::fences::Fences;
use crate::state::hook_state::{FENCE, Waiting};
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::evidence::Fact;
use twinblk_policy::fencing::{ArbitratorReport, Contact, Method, Step};
use twinblk_policy::guests::Fence;

impl BoardState {
    /// The guests that owe a fence, and would start but for that. A guest's published status (`shown`) counts only if
    /// it refers to the present activation.
    fn guests_that_wait(&self) -> Vec<Waiting> {
        let waiting = self.resources.iter().filter_map(|(id, known)| {
            let (shown, number) = (known.guest.shown.as_ref()?, known.guest.activation?.number);
            let waits = known.guest.fence.is_owed() && shown.awaits_fence;
            (waits && shown.activation == number).then_some((*id, number))
        });
        waiting.collect()
    }

    /// What this node and the arbitrator know about whether `peer` is alive. `witness` is the arbitrator's last answer
    /// to whether it hears the peer.
    fn contact(&self, peer: NodeId) -> Option<Contact> {
        let voters = &self.node.as_ref()?.voters;
        Some(Contact {
            is_seen: voters[peer.index()].seen,
            silent_for: voters[peer.index()].last_seen,
            arbitrator: match self.witness {
                _ if !voters[NodeId::ARBITRATOR.index()].configured => {
                    ArbitratorReport::NoArbitrator
                }
                Some(true) => ArbitratorReport::HearsPeer,
                Some(false) => ArbitratorReport::LostPeer,
                None => ArbitratorReport::Unknown,
            },
        })
    }

    /// What to do now for the guests that wait, if there are any.
    fn next_step(&self, peer: NodeId, now: Instant) -> Option<(Step, Vec<Waiting>)> {
        if !self.hooks.installed.fence || self.stopping {
            return None;
        }
        let waiting = self.guests_that_wait();
        let step = self.hooks.fencing.next(self.contact(peer)?, now);
        (!waiting.is_empty()).then_some((step, waiting))
    }

    /// Whether nothing was heard from `peer` since `then`. If it was heard, it may have booted again after the fencing.
    fn was_silent_since(&self, peer: NodeId, then: Instant) -> bool {
        let both = self.contact(peer).zip(self.node_at);
        both.is_some_and(|(contact, at)| contact.was_silent_for(at.since(then)))
    }
}

/// Ends the wait of guests that owe a fence.
pub(super) struct Fencer {
    pub(super) node: Arc<Node>,
    pub(super) fences: Arc<Fences>,
}

impl Fencer {
    /// Starts a thread that runs the hook or queries the peer, if guests are waiting and an attempt is due.
    pub(super) fn start_fence_attempt_if_due(self: &Arc<Self>, status: &Arc<Status>) {
        self.fences.cancel_needless_fences();
        let (peer, now) = (self.node.daemon.peer(), clock::now());
        let (method, waiting) = match self.node.daemon.read(|board| board.next_step(peer, now)) {
            None | Some((Step::Wait, _)) => return,
            Some((Step::Spare, waiting)) => return self.note_spared(&waiting),
            Some((Step::Attempt(method), waiting)) => (method, waiting),
        };
        self.fences.begin_attempt(method);
        let (fencer, status) = (Arc::clone(self), Arc::clone(status));
        let run = move || {
            let has_failed = match method {
                Method::Hook => !fencer.call_fence(&waiting, &status, now),
                Method::Query => {
                    fencer.ask_peer_about(&waiting);
                    // A query costs little, so its pauses do not grow.
                    false
                }
            };
            fencer.fences.end_attempt(method, has_failed);
        };
        if let Err(error) = spawn_named("hooks-ask", STACK_LEN, run) {
            tracing::error!(%error, "no thread can be started for the hook {FENCE}");
            self.fences.end_attempt(method, true);
        }
    }

    /// Runs the hook for a peer that was silent at `begun`. Returns whether it succeeded.
    fn call_fence(&self, waiting: &[Waiting], status: &Status, begun: Instant) -> bool {
        let peer = self.node.daemon.peer_name();
        let subject = Subject {
            hook: FENCE,
            resource: None,
            reason: "takeover",
        };
        tracing::warn!(peer, "guests wait for the hook {FENCE}");
        self.fences.begin_hook(waiting);
        let why = match ask_hook(&self.node.daemon, subject, status, fixed::FENCE_HOOK) {
            Said::No(why) | Said::Nothing(why) => format!("the hook {FENCE} failed: {why}"),
            Said::Yes => {
                self.fences.confirm_by_hook(|board| {
                    board.was_silent_since(self.node.daemon.peer(), begun)
                });
                let text = format!("the hook {FENCE} reports that {peer} is fenced");
                tracing::info!(peer, "{text}");
                for (id, _) in waiting {
                    self.note(*id, text.clone());
                }
                return true;
            }
        };
        tracing::warn!(peer, "{why}");
        // Record the failure for all waiting guests, including those that have begun to wait during the call.
        for guest in self.node.daemon.read(BoardState::guests_that_wait) {
            self.note_unfenced(guest, why.clone());
        }
        false
    }

    /// Asks the peer, and releases each guest that the peer confirms not to run.
    fn ask_peer_about(&self, waiting: &[Waiting]) {
        let peer_view = self.node.peers.view(None);
        let (here, peer) = (self.node.daemon.name(), self.node.daemon.peer_name());
        for guest in waiting {
            let name = self.node.daemon.resource_name(guest.0);
            if peer_view.fact(|status| lacks_guest(status, &name, here)) != Fact::Yes {
                let why =
                    format!("{peer} answers, but has not reported that the guest has ended there");
                self.note_unfenced(*guest, why);
            } else if self.fences.settle(*guest, Fence::Proved) {
                self.note(
                    guest.0,
                    format!("{peer} answers, and does not run the guest"),
                );
            }
        }
    }

    /// Says why the hook is not run for these guests, unless they have that reason already.
    fn note_spared(&self, waiting: &[Waiting]) {
        let peer = self.node.daemon.peer_name();
        let why = format!("{peer} is not fenced while the arbitrator may still hear it");
        let spared = Fence::Owed {
            failure: Some(why.clone()),
        };
        for guest in waiting {
            // Recording the reason changes the board, which triggers another pass, so record it only once.
            let is_recorded = |board: &BoardState| board.known(guest.0).guest.fence == spared;
            if !self.node.daemon.read(is_recorded) {
                self.note_unfenced(*guest, why.clone());
            }
        }
    }

    fn note(&self, id: ResourceId, text: String) {
        note_hook(&self.node.daemon, &self.node.history, id, text);
    }

    /// Records why the guest still waits, on the board and in the history.
    fn note_unfenced(&self, guest: Waiting, why: String) {
        let failure = Some(why.clone());
        if self.fences.settle(guest, Fence::Owed { failure }) {
            self.note(guest.0, why);
        }
    }
}

/// Whether the peer's `status` proves that it does not run the guest of `resource`. The peer must have probed the guest
/// (`can_start` is set), and must name `successor` as the guest's node. It names itself as long as it has the guest's
/// process.
fn lacks_guest(status: &Status, resource: &str, successor: &str) -> bool {
    let shown = status.resource(resource);
    let guest = shown.and_then(|resource| resource.guest.as_ref());
    guest.is_some_and(|guest| guest.can_start.is_some() && guest.node.as_deref() == Some(successor))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use replicator::types::{ResourceId, ViewNumber};
    use twinblk_api::GuestStatus;

    use super::*;
    use crate::report::status::tests::of_a_serving_primary;
    use crate::state::board::GuestShown;
    use twinblk_policy::guests::PrimaryChange;
    use twinblk_policy::succession::Predecessor;
    use twinblk_quorum::controller::{NodeSnapshot, VoterSnapshot};

    const VM: ResourceId = ResourceId(1);

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_secs(seconds))
    }

    /// A guest waits at second 100, and the peer last answered `ago` seconds before.
    fn board(ago: u64) -> BoardState {
        let mut board = BoardState::default();
        board.hooks.installed.fence = true;
        let voter = VoterSnapshot {
            seen: ago == 0,
            last_seen: Some(Duration::from_secs(ago)),
            ..VoterSnapshot::default()
        };
        board.node_at = Some(at(100));
        board.node = Some(NodeSnapshot {
            voters: [voter; 3],
            voters_seen: 2,
            voters_total: 3,
            quorum: true,
        });
        board.note_predecessor(VM, Predecessor::Silent, at(100));
        let guest = &mut board.resource(VM).guest;
        guest.begin_activation(ViewNumber(2), PrimaryChange::Unplanned, true, false);
        guest.shown = Some(GuestShown {
            awaits_fence: true,
            activation: 1,
            ..GuestShown::default()
        });
        board
    }

    #[test]
    fn the_policy_gets_what_the_board_knows_of_peer_and_arbitrator() {
        let step = |board: &BoardState| board.next_step(NodeId::A, at(100)).map(|(step, _)| step);
        assert_eq!(step(&board(0)), Some(Step::Attempt(Method::Query)));
        let (mut board, hook) = (board(9), Step::Attempt(Method::Hook));
        assert_eq!(step(&board), Some(hook));
        board.node.as_mut().unwrap().voters[2].configured = true;
        for (hears, wanted) in [
            (None, Step::Wait),
            (Some(true), Step::Spare),
            (Some(false), hook),
        ] {
            board.witness = hears;
            assert_eq!(step(&board), Some(wanted));
        }
    }

    #[test]
    fn an_answer_counts_only_for_what_was_asked() {
        let mut board = board(9);
        assert!(!board.was_silent_since(NodeId::A, at(90)));
        assert!(board.was_silent_since(NodeId::A, at(92)));
        assert!(!BoardState::default().was_silent_since(NodeId::A, at(92)));
        assert!(!board.settle((VM, 0), Fence::Proved), "another activation");
        assert!(board.settle((VM, 1), Fence::Proved));
        let failure = Some("late".to_owned());
        assert!(!board.settle((VM, 1), Fence::Owed { failure }));
    }

    #[test]
    fn a_peer_that_has_not_looked_or_has_the_process_releases_no_guest() {
        for (node, can_start, lacks) in [
            ("kvm-b", Some(false), true),
            ("kvm-b", None, false),
            ("kvm-a", Some(true), false),
        ] {
            let mut status = of_a_serving_primary();
            status.resources[0].guest = Some(GuestStatus {
                node: Some(node.to_owned()),
                can_start,
                ..GuestStatus::default()
            });
            let name = &status.resources[0].name;
            assert_eq!(lacks_guest(&status, name, "kvm-b"), lacks);
        }
    }
}
