//! The hooks that may say no, and what a daemon knows of the other host's guests: a model of `src/daemon/monitors/hooks`. The
//! production controller asks `pre-promote`, and the production machine of a guest waits for `fence`.

use core::time::Duration;
use std::collections::BTreeMap;

use replicator::types::{Instant, NodeId};
use twinblk::controller::Input;
use twinblk::controller::consent::Reply;
use twinblk::guests::Fence;

use crate::clock::{MILLIS, SECS, SimTime};
use crate::draws::Whose;
use crate::plan::FaultWhat;
use crate::rng::Stream;
use crate::rows::deed::Trouble;
use crate::world::World;

use super::Stage;

/// How long a hook takes that does not hang. An agent is slower; this one is done before κ is over, which is harder.
const ANSWERS_IN: [u64; 2] = [MILLIS, 30 * MILLIS];
/// When the daemon gives up on `pre-promote`. That counts as yes.
const PRE_PROMOTE_PATIENCE: u64 = 10 * SECS;
/// When it gives up on `fence`. That counts as a failure.
const FENCE_PATIENCE: u64 = 180 * SECS;
/// Pause after a call of `fence`. The daemon's grows with each failure.
const PAUSE: u64 = SECS;
/// How long a host is off after it was fenced.
const FENCED_FOR: u64 = 5 * SECS;
/// For how long the word that the peer is dead counts for further takeovers.
const WORD_COUNTS_FOR: Duration = Duration::from_secs(30);

/// What one daemon process knows about its hooks.
#[derive(Debug, Default)]
pub(super) struct Hooks {
    /// For each resource: the last question to `pre-promote`, and its answer with its time until that is given.
    questions: BTreeMap<usize, (u64, Option<(SimTime, bool)>)>,
    call: Option<Call>,
    /// No call of `fence` begins before this time.
    pause_until: SimTime,
    /// Number of calls of `fence` that have ended.
    pub(super) calls: u64,
    /// When the peer was last heard.
    heard_at: SimTime,
    /// What says that the peer is dead, and since when, until it is heard again.
    dead: Option<(Witness, Instant)>,
}

/// A call of `fence` that is under way.
#[derive(Clone, Copy, Debug)]
struct Call {
    began: SimTime,
    ends: SimTime,
    succeeds: bool,
}

/// What says that the peer is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Witness {
    Operator,
    Hook,
}

/// What became of the other host's guest before an activation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Predecessor {
    /// There is none, or it was seen to before.
    None,
    /// Its node has stopped it, and has given the resource away.
    Ended,
    /// It may still run.
    Unknown,
}

impl Hooks {
    fn witness(&self, now: Instant) -> Option<Witness> {
        let (witness, since) = self.dead?;
        (now < since.plus(WORD_COUNTS_FOR)).then_some(witness)
    }
}

impl Stage {
    /// What a guest waits for in an activation that begins now.
    pub(super) fn fence_after(&self, node: NodeId, before: Predecessor, now: Instant) -> Fence {
        match (before, self.hooks[node.index()].witness(now)) {
            (Predecessor::Ended, _) | (_, Some(Witness::Operator)) => Fence::Proved,
            (Predecessor::Unknown, None) if self.setup.fence => Fence::Owed { failure: None },
            _ => Fence::Bound,
        }
    }

    /// The controller of `node` is about to handle this.
    pub(in crate::world) fn note_input(&mut self, node: NodeId, input: &Input, now: SimTime) {
        if let Input::Received { datagram, .. } = input
            && node.is_data()
            && datagram.header.from == node.peer()
        {
            let hooks = &mut self.hooks[node.index()];
            (hooks.heard_at, hooks.dead) = (now, None);
        }
    }
}

impl World {
    /// A daemon starts, and looks into its directory of hooks.
    pub(super) fn start_hooks(&mut self, node: NodeId) {
        self.stage.hooks[node.index()] = Hooks::default();
        if self.stage.setup.pre_promote {
            self.step_controller(node, Input::Asks(true));
        }
    }

    pub(super) fn tend_hooks(&mut self, node: NodeId) {
        if self.stage.setup.pre_promote && self.is_running(node) {
            (0..self.stage.resources.len()).for_each(|nr| self.tend_question(nr, node));
        }
        if self.stage.setup.fence && self.is_running(node) {
            self.tend_fence(node);
        }
    }

    /// `pre-promote` runs once for a question, and once at a time for a resource.
    fn tend_question(&mut self, nr: usize, node: NodeId) {
        let (resource, questions) = (
            self.stage.resources[nr],
            &mut self.stage.hooks[node.index()].questions,
        );
        let last = questions.get(&nr).copied();
        if let Some((question, Some((at, agrees)))) = last {
            if at <= self.now {
                questions.insert(nr, (question, None));
                let reply = Reply::Answer { question, agrees };
                self.tell_controller(node, Input::Consent { resource, reply });
            }
            return;
        }
        let process = self.nodes[node.index()].process.as_ref();
        let shown = process.and_then(|it| it.controller.snapshot(self.local_now(node), resource));
        let open = shown.and_then(|it| it.question).map(|it| it.number);
        let Some(question) = open.filter(|it| last != Some((*it, None))) else {
            return;
        };
        let (takes, agrees) = match self.stage.has_trouble(node, Trouble::HookHangs) {
            true => (PRE_PROMOTE_PATIENCE, true),
            false => (
                self.draw(Whose::Node(node), Stream::Client, ANSWERS_IN),
                !self.stage.has_trouble(node, Trouble::HookRefuses),
            ),
        };
        let answer = Some((self.now.plus(takes), agrees));
        (self.stage.hooks[node.index()].questions).insert(nr, (question, answer));
    }

    /// While guests wait, a peer that answers is asked about them, and one that nobody hears is fenced.
    fn tend_fence(&mut self, node: NodeId) {
        let (now, hooks) = (self.now, &mut self.stage.hooks[node.index()]);
        if let Some(call) = hooks.call.take_if(|it| it.ends <= now) {
            (hooks.calls, hooks.pause_until) = (hooks.calls + 1, now.plus(PAUSE));
            if !call.succeeds {
                self.note_unfenced(node, "the hook has failed");
            } else if hooks.heard_at < call.began {
                self.note_dead(node, Witness::Hook);
            }
            return;
        }
        let is_due = hooks.call.is_none() && hooks.pause_until <= now;
        let waiting = self.guests_that_wait(node);
        if waiting.is_empty() {
            return;
        }
        if self.sees(node, node.peer()) == Some(true) {
            waiting.into_iter().for_each(|nr| self.ask_peer(nr, node));
        } else if self.sees(NodeId::ARBITRATOR, node.peer()) != Some(false) {
            self.note_unfenced(node, "the arbitrator may still hear the peer");
        } else if is_due {
            self.call_fence(node);
        }
    }

    fn guests_that_wait(&mut self, node: NodeId) -> Vec<usize> {
        let all = 0..self.stage.guests.len();
        all.filter(|nr| (self.watch_of(*nr, node)).is_some_and(|it| it.machine.awaits_fence()))
            .collect()
    }

    /// Whether one voter hears another; `None` if it cannot say.
    fn sees(&self, node: NodeId, other: NodeId) -> Option<bool> {
        let process = self.nodes[node.index()].process.as_ref();
        let controller = &process.filter(|_| self.is_running(node))?.controller;
        Some(controller.node_snapshot(self.local_now(node)).voters[other.index()].seen)
    }

    fn call_fence(&mut self, node: NodeId) {
        let [hangs, fails, lies] = [Trouble::AgentHangs, Trouble::AgentFails, Trouble::AgentLies]
            .map(|it| self.stage.has_trouble(node, it));
        let takes = match hangs {
            true => FENCE_PATIENCE,
            false => self.draw(Whose::Node(node), Stream::Client, ANSWERS_IN),
        };
        // No power is cut after the heal, so the agent has nothing to report then.
        let succeeds = !(hangs || fails || self.healed);
        if succeeds && !lies {
            self.begin_fault(FaultWhat::Power(node.peer()), FENCED_FOR);
        }
        self.stage.hooks[node.index()].call = Some(Call {
            began: self.now,
            ends: self.now.plus(takes),
            succeeds,
        });
    }

    /// The guest is released if the peer has no process of it, and knows who has the resource.
    fn ask_peer(&mut self, nr: usize, node: NodeId) {
        let (answers, there) = (self.are_linked(), self.watch_of(nr, node.peer()));
        let knows = there.is_some_and(|it| it.view.is_some_and(|view| view.primary == node));
        let is_gone = answers && knows && self.domain(nr, node.peer()).vm.is_none();
        if let Some(watch) = self.watch_of(nr, node).filter(|it| it.owes_fence()) {
            let failure = Some("the peer has not reported the end of the guest".to_owned());
            watch.fence = match is_gone {
                true => Fence::Proved,
                false => Fence::Owed { failure },
            };
        }
    }

    fn note_unfenced(&mut self, node: NodeId, why: &str) {
        for nr in self.guests_that_wait(node) {
            if let Some(watch) = self.watch_of(nr, node).filter(|it| it.owes_fence()) {
                let failure = Some(why.to_owned());
                watch.fence = Fence::Owed { failure };
            }
        }
    }

    /// The word of an operator ends every wait. That of the hook only ends the wait for the hook: agents lie.
    pub(super) fn note_dead(&mut self, node: NodeId, witness: Witness) {
        let (now, hooks) = (self.local_now(node), &mut self.stage.hooks[node.index()]);
        if witness == Witness::Operator || hooks.witness(now) != Some(Witness::Operator) {
            hooks.dead = Some((witness, now));
        }
        let tenants = self.stage.guests.iter_mut();
        for watch in tenants.filter_map(|it| it.watches[node.index()].as_mut()) {
            match witness {
                Witness::Operator => watch.fence = Fence::Proved,
                Witness::Hook if watch.owes_fence() => watch.fence = Fence::Bound,
                Witness::Hook => {}
            }
        }
    }
}
