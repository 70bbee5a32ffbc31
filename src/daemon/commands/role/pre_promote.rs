//! Runs the administrator's hook `pre-promote`, a program that can veto this node's promotion
//! (docs/dev/design.md#administration).
//!
//! There are two callers. The controller, the quorum thread, must not block, so it posts a numbered question on the
//! board (the daemon's shared state), and gets the answer later. A Primary that is about to move a resource here asks
//! over the network, before it stops the guest.
//!
//! Invariant: only a hook that ends by itself, and not with exit code 0, refuses. One that hangs or cannot be run
//! delays a promotion, and prevents none.

use std::sync::Arc;

use replicator::types::ResourceId;
use twinblk_api::{Code, Status, Verb};

use crate::commands::local::Local;
use crate::commands::query::status::Reporter;
use crate::commands::{Outcome, done};
use crate::hooks::ask::{Said, Subject, ask_hook};
use crate::peer::relay::PeerClient;
use crate::quorum::handle::QuorumHandle;
use crate::report::decisions::note_hook;
use crate::report::errors::names_of;
use crate::report::progress::Progress;
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::state::hook_state::PRE_PROMOTE;
use crate::tasks::report::is_scratch;
use twinblk_host::config::ResourceConfig;
use twinblk_host::rpc::RpcError;
use twinblk_host::{rpc, wait};
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_quorum::controller::promotion::consent::{Occasion, Question, Reply};
use twinblk_quorum::controller::{Blocker, Input};

/// The hook's file name.
const NAME: &str = PRE_PROMOTE;

/// Most calls at a time for the controller. A host that takes 200 resources over has guests to start, too.
const RUNNING_MAX: usize = 8;

impl BoardState {
    /// The questions for which the hook can be started now. The oldest come first, so that repeated ones keep no other
    /// one waiting.
    fn due_questions(&self) -> Vec<(ResourceId, Question)> {
        let hooks = &self.hooks;
        if !hooks.installed.pre_promote || self.stopping {
            return Vec::new();
        }
        let due = self.resources.iter().filter_map(|(id, known)| {
            let question = known.controller.as_ref()?.question?;
            // `begun` has the last question for which the hook was started, and `asked` the resources for which it runs
            // now.
            let is_new = hooks.begun.get(id) != Some(&question.number);
            (is_new && !hooks.asked.contains(id)).then_some((*id, question))
        });
        let mut due: Vec<_> = due.collect();
        due.sort_by_key(|(_, question)| question.number);
        due.truncate(RUNNING_MAX.saturating_sub(hooks.asked.len()));
        due
    }
}

/// Keeps track of the calls of the hook, for the controller and for moves. The `Publisher` is the right to change these
/// entries on the board, and `step` in its closures is the handle for one such change.
pub(crate) struct PrePromoteCalls(Publisher<subject::PrePromote>);

impl PrePromoteCalls {
    pub(crate) fn new(publisher: Publisher<subject::PrePromote>) -> Self {
        Self(publisher)
    }

    fn begin(&self, id: ResourceId, question: Question) {
        self.0.publish(|step| step.begin_question(id, question));
    }

    fn end(&self, id: ResourceId) {
        self.0.publish(|step| step.asked().remove(&id));
    }

    /// Stores the output with which the hook has refused. Returns whether it differs from the previous refusal.
    fn note_refusal(&self, id: ResourceId, words: &str) -> bool {
        self.0.publish(|step| {
            let is_changed = step.known(id).hook_refusal() != Some(words);
            words.clone_into(step.pre_promote_output(id));
            is_changed
        })
    }
}

/// Runs the hook for the controller's questions, each on a thread of its own.
pub(crate) struct PrePromoteRunner {
    daemon: Arc<Daemon>,
    calls: Arc<PrePromoteCalls>,
    quorum: Arc<QuorumHandle>,
    history: Arc<History>,
}

impl PrePromoteRunner {
    pub(crate) fn new(
        daemon: &Arc<Daemon>,
        calls: &Arc<PrePromoteCalls>,
        quorum: &Arc<QuorumHandle>,
        history: &Arc<History>,
    ) -> Self {
        Self {
            daemon: Arc::clone(daemon),
            calls: Arc::clone(calls),
            quorum: Arc::clone(quorum),
            history: Arc::clone(history),
        }
    }

    /// Starts the hook for the controller's open questions.
    pub(crate) fn ask_pre_promote(self: &Arc<Self>, status: &Arc<Status>) {
        for (id, question) in self.daemon.read(BoardState::due_questions) {
            self.calls.begin(id, question);
            let answer = move |runner: &Self, agrees| {
                let question = question.number;
                reply(&runner.quorum, id, Reply::Answer { question, agrees });
                runner.calls.end(id);
            };
            let (runner, status) = (Arc::clone(self), Arc::clone(status));
            let run = move || {
                let refusal = runner.refusal(id, question.occasion, &status);
                answer(&runner, refusal.is_none());
            };
            if let Err(error) = spawn_named("hooks-ask", STACK_LEN, run) {
                self.log_no_answer(id, &format!("no thread can be started for it: {error}"));
                // A hook that cannot be run counts as consent.
                answer(self, true);
            }
        }
    }

    /// Answers a Primary that is about to move the resource here.
    pub(crate) fn pre_promote(&self, reporter: &Reporter, resource: &ResourceConfig) -> Outcome {
        let (id, name, node) = (resource.id(), &resource.name, self.daemon.name());
        if !self.daemon.read(|board| board.hooks.installed.pre_promote) {
            return done(false, format!("{node} has no hook {NAME}"));
        }
        let refusal = self.refusal(id, Occasion::Move, &reporter.status(Some(name)));
        let agrees = refusal.is_none();
        reply(&self.quorum, id, Reply::BeforeMove { agrees });
        let Some(words) = refusal else {
            return done(false, format!("{name} may come to {node}"));
        };
        let what = format!("{name} was not moved to {node}");
        let mut names = names_of(&self.daemon, resource);
        names.hook_output = Some(&words);
        let why = names.why(Blocker::HookRefused);
        let peer = self.daemon.peer_name();
        let fix = format!("fix what it names, then: twinadm move {name} {node}");
        let bypass = format!(
            "or go on without asking it: twinadm secondary {name} --node {peer} && twinadm primary {name} --force \
             --node {node}"
        );
        Err(Code::HookRefused.error(what, why).steps([fix, bypass]))
    }

    /// Runs the hook. If it refuses, returns the last line of its output.
    fn refusal(&self, id: ResourceId, occasion: Occasion, status: &Status) -> Option<String> {
        let (resource, reason) = (self.daemon.resource_name(id), occasion.word());
        // Hooks are not called for the temporary resource of `twinadm qualify`.
        if is_scratch(&self.daemon.board, &resource) {
            return None;
        }
        let subject = Subject {
            hook: NAME,
            resource: Some(&resource),
            reason,
        };
        let words = match ask_hook(&self.daemon, subject, status, wait::fixed::PRE_PROMOTE_HOOK) {
            Said::No(words) => words,
            Said::Yes => {
                tracing::info!(resource, "the hook {NAME} agrees ({reason})");
                return None;
            }
            Said::Nothing(why) => {
                self.log_no_answer(id, &why);
                return None;
            }
        };
        if self.calls.note_refusal(id, &words) {
            let text = format!("the hook {NAME} refuses ({reason}): {words}");
            tracing::warn!(resource, "{text}");
            note_hook(&self.daemon, &self.history, id, text);
        }
        Some(words)
    }

    fn log_no_answer(&self, id: ResourceId, why: &str) {
        let text = format!("the hook {NAME} gave no answer, which counts as yes: {why}");
        tracing::warn!(resource = self.daemon.resource_name(id), "{text}");
        note_hook(&self.daemon, &self.history, id, text);
    }
}

/// Asks the peer's hook before a move. Without an answer here, the peer's controller asks its hook at the handover, and
/// if that refuses, this node becomes Primary again.
pub(super) fn ask_peer_hook(
    local: Local<'_>,
    peers: &PeerClient,
    progress: &mut Progress<'_>,
) -> Result<(), RpcError> {
    // Sites without the hook send no message for this.
    let may_have_hook = |board: &BoardState| board.hooks.peer_may_have_pre_promote();
    if !local.daemon.read(may_have_hook) || !local.is_primary() {
        return Ok(());
    }
    let (name, to) = (local.name(), local.peer_name());
    progress.tell(format!("{name}: asking the hook {NAME} on {to}"));
    let verb = Verb::PrePromote {
        resource: name.to_owned(),
    };
    let (result, answer) = match peers.ask(rpc::verb(verb)) {
        Ok(_) => ("does not refuse", Ok(())),
        Err(error) if error.is(Code::HookRefused) => return Err(error),
        Err(error) => ("has not said whether its hook agrees", Err(error)),
    };
    // The client restarts its timeout at each progress message, so the next step gets the full timeout.
    progress.tell(format!("{name}: {to} {result}"));
    answer
}

/// Has the controller carry out the next order for the resource without asking.
pub(crate) fn waive_hook(local: Local<'_>, quorum: &QuorumHandle) {
    if local.daemon.read(|board| board.hooks.installed.pre_promote) {
        reply(quorum, local.id(), Reply::Waived);
    }
}

fn reply(quorum: &QuorumHandle, resource: ResourceId, reply: Reply) {
    quorum.tell(Input::Consent { resource, reply });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::known_to_the_controller;
    use twinblk_quorum::controller::ResourceSnapshot;

    fn ask(board: &mut BoardState, id: u64, number: u64) {
        let occasion = Occasion::Takeover;
        board.resource(ResourceId(id)).controller = Some(ResourceSnapshot {
            question: Some(Question { number, occasion }),
            ..known_to_the_controller(true)
        });
    }

    /// Story: a host with 200 resources dies, and the hook refuses each, so that each is asked about again and again.
    #[test]
    fn few_hooks_run_at_a_time_and_each_resource_gets_its_turn() {
        let mut board = BoardState::default();
        board.hooks.installed.pre_promote = true;
        for id in 0..200 {
            ask(&mut board, id, id);
        }
        for turn in 0..200 {
            for (id, question) in board.due_questions() {
                board.begin_question(id, question);
            }
            assert_eq!(board.hooks.asked.len(), RUNNING_MAX);
            assert!(board.hooks.asked.remove(&ResourceId(turn)), "{turn}");
            ask(&mut board, turn, 200 + turn);
        }
    }

    /// The snapshot still shows a question for a moment after its answer.
    #[test]
    fn the_hook_runs_once_for_a_question_and_once_at_a_time_for_a_resource() {
        let mut board = BoardState::default();
        board.hooks.installed.pre_promote = true;
        ask(&mut board, 1, 1);
        let (id, question) = board.due_questions()[0];
        board.begin_question(id, question);
        board.hooks.asked.clear();
        assert_eq!(board.due_questions(), []);
        board.hooks.asked.insert(id);
        ask(&mut board, 1, 2);
        assert_eq!(board.due_questions(), []);
    }
}
