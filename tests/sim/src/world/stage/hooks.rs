//! A model of the hooks `pre-promote` and `fence`, and of the peer's answers about its guests. The production controller
//! asks the first, and the production policy decides when the second runs and what its success means.

use std::collections::BTreeMap;

use replicator::types::{Instant, NodeId};
use twinblk_policy::fencing::{
    ArbitratorReport, Contact, Fencing, Method, PeerProcess, Step, Witness,
};
use twinblk_policy::guests::Fence;
use twinblk_policy::succession::Successions;
use twinblk_quorum::controller::promotion::consent::Reply;
use twinblk_quorum::controller::{Input, VoterSnapshot};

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
const PRE_PROMOTE_TIMEOUT: u64 = 10 * SECS;
/// When it gives up on `fence`. That counts as a failure.
const FENCE_TIMEOUT: u64 = 180 * SECS;
/// How long a host is off after it was fenced.
const FENCED_FOR: u64 = 5 * SECS;

/// What one daemon process knows about its hooks.
#[derive(Debug, Default)]
pub(super) struct Hooks {
    /// For each resource: the last question to `pre-promote`, and its answer with its time until that is given.
    questions: BTreeMap<usize, (u64, Option<(SimTime, bool)>)>,
    call: Option<Call>,
    /// Number of calls of `fence` that have ended.
    pub(super) calls: u64,
    pub(super) fencing: Fencing,
    pub(super) successions: Successions,
}

/// A call of `fence` that is under way.
#[derive(Clone, Copy, Debug)]
struct Call {
    began: Instant,
    ends: SimTime,
    succeeds: bool,
}

impl Stage {
    /// The controller of `node` is about to handle this.
    pub(in crate::world) fn note_input(&mut self, node: NodeId, input: &Input, now: Instant) {
        if let Input::Received { datagram, .. } = input
            && node.is_data()
            && datagram.header.from == node.peer()
        {
            let process = PeerProcess::of(&datagram.header);
            self.hooks[node.index()].fencing.note_heard(process, now);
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
            true => (PRE_PROMOTE_TIMEOUT, true),
            false => (
                self.draw(Whose::Node(node), Stream::Client, ANSWERS_IN),
                !self.stage.has_trouble(node, Trouble::HookRefuses),
            ),
        };
        let answer = Some((self.now.plus(takes), agrees));
        (self.stage.hooks[node.index()].questions).insert(nr, (question, answer));
    }

    fn contact(&self, node: NodeId) -> Option<Contact> {
        let peer = self.voter(node, node.peer())?;
        Some(Contact {
            is_seen: peer.seen,
            silent_for: peer.last_seen,
            arbitrator: match self.voter(NodeId::ARBITRATOR, node.peer()) {
                Some(there) if there.seen => ArbitratorReport::HearsPeer,
                Some(_) => ArbitratorReport::LostPeer,
                None => ArbitratorReport::Unknown,
            },
        })
    }

    fn tend_fence(&mut self, node: NodeId) {
        let Some(contact) = self.contact(node) else {
            return;
        };
        let (now, hooks) = (self.local_now(node), &mut self.stage.hooks[node.index()]);
        if let Some(call) = hooks.call.take_if(|it| it.ends <= self.now) {
            hooks.calls += 1;
            hooks.fencing.end(Method::Hook, !call.succeeds, now);
            if !call.succeeds {
                self.note_unfenced(node, "the hook has failed");
            } else if contact.was_silent_for(now.since(call.began)) {
                self.note_dead(node, Witness::Hook);
            }
            return;
        }
        let waiting = self.guests_that_wait(node);
        if waiting.is_empty() {
            return;
        }
        let fencing = &mut self.stage.hooks[node.index()].fencing;
        match fencing.next(contact, now) {
            Step::Wait => {}
            Step::Spare => self.note_unfenced(node, "the arbitrator may still hear the peer"),
            Step::Attempt(Method::Hook) => {
                fencing.begin(Method::Hook);
                self.call_fence(node);
            }
            Step::Attempt(Method::Query) => {
                fencing.end(Method::Query, false, now);
                waiting.into_iter().for_each(|nr| self.ask_peer(nr, node));
            }
        }
    }

    fn guests_that_wait(&mut self, node: NodeId) -> Vec<usize> {
        let all = 0..self.stage.guests.len();
        all.filter(|nr| (self.watch_of(*nr, node)).is_some_and(|it| it.machine.awaits_fence()))
            .collect()
    }

    /// What one voter knows of another; `None` if it cannot say.
    fn voter(&self, node: NodeId, other: NodeId) -> Option<VoterSnapshot> {
        let process = self.nodes[node.index()].process.as_ref();
        let controller = &process.filter(|_| self.is_running(node))?.controller;
        Some(controller.node_snapshot(self.local_now(node)).voters[other.index()])
    }

    fn call_fence(&mut self, node: NodeId) {
        let [hangs, fails, lies] = [Trouble::AgentHangs, Trouble::AgentFails, Trouble::AgentLies]
            .map(|it| self.stage.has_trouble(node, it));
        let takes = match hangs {
            true => FENCE_TIMEOUT,
            false => self.draw(Whose::Node(node), Stream::Client, ANSWERS_IN),
        };
        // No power is cut after the heal, so the agent has nothing to report then.
        let succeeds = !(hangs || fails || self.healed);
        if succeeds && !lies {
            self.begin_fault(FaultWhat::Power(node.peer()), FENCED_FOR);
        }
        self.stage.hooks[node.index()].call = Some(Call {
            began: self.local_now(node),
            ends: self.now.plus(takes),
            succeeds,
        });
    }

    /// The guest is released if the peer has no process of it, and knows who has the resource.
    fn ask_peer(&mut self, nr: usize, node: NodeId) {
        let (answers, there) = (self.are_linked(), self.watch_of(nr, node.peer()));
        let knows = there.is_some_and(|it| it.view.is_some_and(|view| view.primary == node));
        let is_gone = answers && knows && self.domain(nr, node.peer()).vm.is_none();
        if let Some(watch) = self.watch_of(nr, node).filter(|it| it.fence.is_owed()) {
            let failure = Some("the peer has not reported the end of the guest".to_owned());
            watch.fence = match is_gone {
                true => Fence::Proved,
                false => Fence::Owed { failure },
            };
        }
    }

    fn note_unfenced(&mut self, node: NodeId, why: &str) {
        for nr in self.guests_that_wait(node) {
            if let Some(watch) = self.watch_of(nr, node).filter(|it| it.fence.is_owed()) {
                let failure = Some(why.to_owned());
                watch.fence = Fence::Owed { failure };
            }
        }
    }

    pub(super) fn note_dead(&mut self, node: NodeId, witness: Witness) {
        let now = self.local_now(node);
        self.stage.hooks[node.index()]
            .fencing
            .note_dead(witness, now);
        let tenants = self.stage.guests.iter_mut();
        for watch in tenants.filter_map(|it| it.watches[node.index()].as_mut()) {
            witness.release(&mut watch.fence);
        }
    }
}
