//! The hook `fence`: guests of a silent host wait until it has made sure that this host is off
//! (docs/design.md#fence-agents).
//!
//! Which guests wait is decided in `state/hook_state.rs`. Here their wait is ended: by the hook while the peer is silent, and by a
//! question to the peer while it answers.
//!
//! Invariant: the hook runs once at a time, only for a guest whose volume is served here, and is never started while
//! the peer answers or the arbitrator may hear it. No volume waits for it.

use std::sync::Arc;
use std::time::Duration;

use replicator::admin::Status;
use replicator::io::clock;
use replicator::types::{Instant, NodeId, ResourceId};

use crate::controller::NodeSnapshot;
use crate::daemon::hooks::ask::{Said, Subject, ask_hook};
use crate::daemon::os::threads::{STACK_LEN, spawn_named};
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::report::decisions::note_hook;
use crate::daemon::state::board::{Board, BoardState};
use crate::daemon::state::history::History;
use crate::daemon::state::hook_state::{FENCE, HookBoard, Tries, Witness};
use crate::daemon::state::settings::Settings;
use crate::guests::Fence;

/// Name of its file.
const NAME: &str = FENCE;

/// How long it may run: an agent asks for the host's power and then switches it, and has a minute for each.
const PATIENCE: Duration = Duration::from_secs(180);

/// By then the arbitrator has missed a dead peer, too, and was asked about it.
const WITNESS_PATIENCE: Duration = Duration::from_secs(10);

/// Pause after the first failure. It doubles after each, up to `PAUSE_MAX`.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// A guest that waits: its resource, and the number of the activation.
type Waiting = (ResourceId, u64);

/// The two ways to find out that a guest does not run on the other host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Hook,
    Peer,
}

impl HookBoard {
    fn tries(&mut self, way: Way) -> &mut Tries {
        match way {
            Way::Hook => &mut self.calls,
            Way::Peer => &mut self.inquiries,
        }
    }
}

impl Tries {
    fn is_due(self, now: Instant) -> bool {
        !self.runs && self.pause_until.is_none_or(|end| now >= end)
    }

    /// Notes the end of a try. Even a success is followed by a pause: it may have released no guest.
    fn end(&mut self, now: Instant, has_failed: bool) {
        let pause = PAUSE.saturating_mul(2_u32.saturating_pow(self.failures));
        *self = Self {
            runs: false,
            failures: if has_failed {
                self.failures.saturating_add(1)
            } else {
                0
            },
            pause_until: Some(now.plus(if has_failed {
                pause.min(PAUSE_MAX)
            } else {
                PAUSE
            })),
        };
    }
}

impl BoardState {
    fn guests_that_wait(&self) -> Vec<Waiting> {
        let waiting = self.resources.iter().filter_map(|(id, known)| {
            let (shown, number) = (known.guest.shown.as_ref()?, known.guest.activation?.number);
            let waits = known.guest.owes_fence() && shown.awaits_fence;
            (waits && shown.activation == number).then_some((*id, number))
        });
        waiting.collect()
    }

    /// What to try now for the guests that wait, if anything.
    fn next_way(&self, peer: NodeId, now: Instant) -> Option<(Way, Vec<Waiting>)> {
        if !self.hooks.installed.fence || self.stopping {
            return None;
        }
        let (way, tries) = match self.node.as_ref()?.voters[peer.index()].seen {
            true => (Way::Peer, self.hooks.inquiries),
            false => (Way::Hook, self.hooks.calls),
        };
        let waiting = self.guests_that_wait();
        (tries.is_due(now) && !waiting.is_empty()).then_some((way, waiting))
    }

    /// Whether the arbitrator, if there is one, says that it does not hear the peer either. Two hosts that only lost each
    /// other would otherwise fence each other after every boot.
    fn is_peer_lost_to_all(&self) -> bool {
        let arbitrator = |it: &NodeSnapshot| it.voters[NodeId::ARBITRATOR.index()].configured;
        self.witness == Some(false) || !self.node.as_ref().is_none_or(arbitrator)
    }

    /// Whether the arbitrator has hardly had the time to miss the peer. That wait is part of each takeover, and no problem.
    fn awaits_witness(&self, peer: NodeId) -> bool {
        let ago = self
            .node
            .as_ref()
            .and_then(|it| it.voters[peer.index()].last_seen);
        self.witness.is_none() && ago.is_some_and(|ago| ago < WITNESS_PATIENCE)
    }

    /// Whether the peer has answered since `then`.
    fn has_heard_since(&self, peer: NodeId, then: Instant) -> bool {
        let ago = self
            .node
            .as_ref()
            .and_then(|it| it.voters[peer.index()].last_seen);
        let both = ago.zip(self.node_at);
        both.is_some_and(|(ago, at)| ago < at.since(then))
    }

    /// Sets what a guest waits for, if it still owes the fence of that activation. Returns whether that is news.
    fn settle(&mut self, (id, number): Waiting, fence: Fence) -> bool {
        let guest = &mut self.resource(id).guest;
        let is_same = guest.owes_fence() && guest.activation.is_some_and(|it| it.number == number);
        is_same && core::mem::replace(&mut guest.fence, fence) != guest.fence
    }
}

/// Ends the wait of guests that owe a fence.
pub(super) struct Fencer {
    settings: Arc<Settings>,
    board: Board,
    peers: Arc<PeerClient>,
    history: Arc<History>,
}

impl Fencer {
    pub(super) fn new(
        settings: &Arc<Settings>,
        board: &Board,
        peers: &Arc<PeerClient>,
        history: &Arc<History>,
    ) -> Self {
        Self {
            settings: Arc::clone(settings),
            board: board.clone(),
            peers: Arc::clone(peers),
            history: Arc::clone(history),
        }
    }

    /// Starts a try if guests wait for one.
    pub(super) fn look_at_fence(self: &Arc<Self>, status: &Arc<Status>) {
        if self.board.read(BoardState::has_void_debts) {
            self.board.update(BoardState::end_void_debts);
        }
        let (peer, now) = (self.settings.peer(), clock::now());
        let Some((way, waiting)) = self.board.read(|board| board.next_way(peer, now)) else {
            return;
        };
        if way == Way::Hook && !self.board.read(BoardState::is_peer_lost_to_all) {
            if !self.board.read(|board| board.awaits_witness(peer)) {
                self.note_spared(&waiting);
            }
            return;
        }
        self.board
            .update(|board| board.hooks.tries(way).runs = true);
        let end = move |node: &Self, has_failed| {
            node.board
                .update(|board| board.hooks.tries(way).end(clock::now(), has_failed));
        };
        let (node, status) = (Arc::clone(self), Arc::clone(status));
        let run = move || match way {
            Way::Hook => end(&node, !node.call_fence(&waiting, &status, now)),
            Way::Peer => {
                node.ask_peer_about(&waiting);
                // A question costs little, so its pauses do not grow.
                end(&node, false);
            }
        };
        if let Err(error) = spawn_named("hooks-ask", STACK_LEN, run) {
            tracing::error!(%error, "no thread can be started for the hook {NAME}");
            end(self, true);
        }
    }

    /// Runs the hook for a peer that was silent at `begun`. Returns whether it succeeded.
    fn call_fence(&self, waiting: &[Waiting], status: &Status, begun: Instant) -> bool {
        let peer = self.settings.peer_name();
        let subject = Subject {
            hook: NAME,
            resource: None,
            reason: "takeover",
        };
        tracing::warn!(peer, "guests wait for the hook {NAME}");
        self.board.update(|board| {
            // What was said of the arbitrator is over. The failure of an earlier call stays.
            if board.hooks.calls.failures == 0 {
                for one in waiting {
                    board.settle(*one, Fence::Owed { failure: None });
                }
            }
        });
        let why = match ask_hook(&self.settings, subject, status, PATIENCE) {
            Said::No(why) | Said::Nothing(why) => format!("the hook {NAME} failed: {why}"),
            Said::Yes => {
                self.board.update(|board| {
                    // A peer that was back meanwhile may have started guests again.
                    if !board.has_heard_since(self.settings.peer(), begun) {
                        board.note_dead(Witness::Hook, clock::now());
                    }
                });
                let text = format!("the hook {NAME} reports that {peer} is fenced");
                tracing::info!(peer, "{text}");
                for (id, _) in waiting {
                    note_hook(&self.settings, &self.history, *id, text.clone());
                }
                return true;
            }
        };
        tracing::warn!(peer, "{why}");
        // Also those that have begun to wait meanwhile.
        for one in self.board.read(BoardState::guests_that_wait) {
            self.note_unfenced(one, why.clone());
        }
        false
    }

    /// Releases the guests of which the peer says that they are not there.
    fn ask_peer_about(&self, waiting: &[Waiting]) {
        let said = self.peers.peer_status(None);
        let peer = self.settings.peer_name();
        for one in waiting {
            let name = self.settings.resource_name(one.0);
            if !said
                .as_ref()
                .is_some_and(|it| lacks_guest(it, &name, self.settings.name()))
            {
                let why =
                    format!("{peer} answers, but has not reported that the guest has ended there");
                self.note_unfenced(*one, why);
            } else if self.board.update(|board| board.settle(*one, Fence::Proved)) {
                note_hook(
                    &self.settings,
                    &self.history,
                    one.0,
                    format!("{peer} answers, and does not run the guest"),
                );
            }
        }
    }

    /// Says why the hook is not run for these guests, unless they have that reason already.
    fn note_spared(&self, waiting: &[Waiting]) {
        let peer = self.settings.peer_name();
        let why = format!("{peer} is not fenced while the arbitrator may still hear it");
        let said = Fence::Owed {
            failure: Some(why.clone()),
        };
        for one in waiting {
            // Each change of the board leads here again.
            let is_said = |board: &BoardState| {
                board
                    .resources
                    .get(&one.0)
                    .is_some_and(|it| it.guest.fence == said)
            };
            if !self.board.read(is_said) {
                self.note_unfenced(*one, why.clone());
            }
        }
    }

    fn note_unfenced(&self, one: Waiting, why: String) {
        let failure = Some(why.clone());
        if self
            .board
            .update(|board| board.settle(one, Fence::Owed { failure }))
        {
            note_hook(&self.settings, &self.history, one.0, why);
        }
    }
}

/// Whether the node that made `status` has looked for the guest of `resource` and has not found it, and knows that
/// `successor` is the Primary. It names itself as the guest's node as long as the process is there.
fn lacks_guest(status: &Status, resource: &str, successor: &str) -> bool {
    let shown = status.resources.iter().find(|it| it.name == resource);
    let guest = shown.and_then(|it| it.guest.as_ref());
    guest.is_some_and(|it| it.can_start.is_some() && it.node.as_deref() == Some(successor))
}

#[cfg(test)]
mod tests {
    use replicator::admin::GuestStatus;
    use replicator::types::ViewNumber;

    use super::*;
    use crate::controller::VoterSnapshot;
    use crate::daemon::report::status::tests::of_a_serving_primary;
    use crate::daemon::state::board::GuestShown;
    use crate::daemon::state::hook_state::Predecessor;
    use crate::guests::PrimaryChange;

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

    fn way(board: &BoardState, seconds: u64) -> Option<Way> {
        board.next_way(NodeId::A, at(seconds)).map(|(way, _)| way)
    }

    #[test]
    fn a_peer_that_answers_is_asked_and_a_silent_one_is_fenced_once_at_a_time() {
        let (mut back, mut silent) = (board(0), board(9));
        assert_eq!(way(&silent, 100), Some(Way::Hook));
        (back.hooks.calls.runs, silent.hooks.calls.runs) = (true, true);
        assert_eq!(way(&back, 100), Some(Way::Peer));
        assert_eq!(way(&silent, 100), None);
        for pause in [1, 2, 4, 8, 16, 30, 30] {
            silent.hooks.calls.end(at(100), true);
            assert_eq!(way(&silent, 99 + pause), None);
            assert_eq!(way(&silent, 100 + pause), Some(Way::Hook));
        }
    }

    #[test]
    fn a_peer_is_fenced_only_on_the_word_of_the_arbitrator_if_there_is_one() {
        let mut board = board(9);
        assert!(board.is_peer_lost_to_all());
        board.node.as_mut().unwrap().voters[2].configured = true;
        for (hears, is_lost) in [(None, false), (Some(true), false), (Some(false), true)] {
            board.witness = hears;
            assert_eq!(board.is_peer_lost_to_all(), is_lost);
        }
    }

    #[test]
    fn an_answer_counts_only_for_what_was_asked() {
        let mut board = board(9);
        assert!(board.has_heard_since(NodeId::A, at(90)));
        assert!(!board.has_heard_since(NodeId::A, at(92)));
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
