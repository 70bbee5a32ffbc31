//! Asks the administrator's `pre-promote` hook for consent before this node becomes Primary of a resource, and caches
//! the answer (the types are in `promotion/consent.rs`). For example, the Primary has died and all other preconditions
//! for a takeover hold: this node publishes a question, and the daemon runs the hook. After a veto the question is
//! repeated every few seconds.
//!
//! A *view* is the voters' numbered record of the Primary and the in-sync replicas; it is *held* while an operator has
//! stopped the resource. A takeover *seals* the old view, which ends the old Primary's right to serve in it for good.
//!
//! Invariant: the hook is asked before the consensus round begins. So a veto seals nothing, and the old Primary may
//! still return.
//!
//! An [`Occasion`] is the reason for a promotion: a takeover, a handover by the peer, or an operator's command
//! (`Order`). `Consent::Open` means that the hook has not been asked yet.

use core::time::Duration;

use replicator::types::Instant;

use super::Resource;
use crate::controller::consensus::view::ProposalKind;
use crate::controller::context::Context;
use crate::controller::input::Command;
use crate::controller::output::ControllerEvent;
use crate::controller::promotion::consent::{Consent, Occasion, Question, Reply};

/// How long a consent stays valid: several times the length of a consensus round with slow voter stores.
const CONSENT_TTL: Duration = Duration::from_secs(10);

/// Delay after a veto until the hook is asked again.
const RETRY_AFTER_VETO: Duration = Duration::from_secs(5);

/// How long a consent given before a planned move stays valid for its handover. A guest may have to shut down or to be
/// migrated in between.
const MOVE_CONSENT_TTL: Duration = Duration::from_secs(3600);

/// What was asked and answered about one resource.
#[derive(Debug, Default)]
pub(super) struct ConsentState {
    /// The promotion for which only the consent is missing, or was missing. The hook is told the occasion, so its
    /// answer does not count for another one.
    occasion: Option<Occasion>,
    /// The open question about it.
    question: Option<Question>,
    /// The newest answer about it.
    answer: Option<Answer>,
    /// Until when a handover has its consent already.
    move_until: Option<Instant>,
    /// [`Reply::Waived`] has arrived, and the command that it applies to has not yet.
    waives_next: bool,
    /// The newest command needs no consent.
    is_waived: bool,
}

#[derive(Clone, Copy, Debug)]
struct Answer {
    agrees: bool,
    /// When the question is repeated, if it still matters.
    until: Instant,
}

impl ConsentState {
    /// The question that waits for an answer.
    pub(super) fn question(&self) -> Option<Question> {
        self.question
    }

    /// When the newest answer becomes too old.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.answer.map(|answer| answer.until)
    }

    /// Whether the command `kind`, which has just arrived, needs no consent: the operator has waived the hook for it,
    /// or it is a forced promotion.
    pub(super) fn take_waiver(&mut self, kind: Command) -> bool {
        core::mem::take(&mut self.waives_next) || kind == Command::Force
    }

    /// Notes that a command begins. It gets an answer of its own: the operator may just have fixed something.
    pub(super) fn begin_command(&mut self, is_waived: bool) {
        self.is_waived = is_waived;
        self.reset_for(None);
    }

    fn reset_for(&mut self, occasion: Option<Occasion>) {
        (self.occasion, self.question, self.answer) = (occasion, None, None);
    }

    /// Handles the hook's answer, or an operator's waiver.
    pub(super) fn on_reply(&mut self, now: Instant, reply: Reply) {
        match reply {
            Reply::Answer { question, agrees } => {
                let asked = self.question.take_if(|open| open.number == question);
                if asked.is_some() {
                    let until = now.plus(if agrees {
                        CONSENT_TTL
                    } else {
                        RETRY_AFTER_VETO
                    });
                    self.answer = Some(Answer { agrees, until });
                }
            }
            Reply::BeforeMove { agrees } => {
                self.move_until = agrees.then(|| now.plus(MOVE_CONSENT_TTL));
            }
            Reply::Waived => self.waives_next = true,
        }
    }

    pub(super) fn check_invariants(&self) {
        debug_assert!(
            self.question
                .is_none_or(|question| Some(question.occasion) == self.occasion)
        );
        debug_assert!(self.answer.is_none() || self.occasion.is_some());
    }
}

impl Resource {
    /// Whether this inactive node has the consent to serve. With `ordered`, as if an operator had issued `primary`.
    pub(super) fn consent(&self, cx: &Context<'_>, ordered: bool) -> Consent {
        let state = &self.consent;
        if !cx.me.needs_consent || (state.is_waived && self.commands.wants_primary()) {
            return Consent::NotNeeded;
        }
        let Some(occasion) = self.occasion(cx, ordered) else {
            return Consent::NotNeeded;
        };
        // Once the old view is sealed, a refusal would come too late.
        let has_sealed = matches!(
            self.proposer.proposal_kind(),
            Some(ProposalKind::Takeover | ProposalKind::Claim)
        );
        let is_agreed =
            occasion == Occasion::HandOver && state.move_until.is_some_and(|end| cx.now < end);
        // A veto stays in effect after it has expired, until the hook gives a new answer. A consent does not.
        match state.answer {
            _ if has_sealed || is_agreed => Consent::Given,
            Some(answer) if !answer.agrees => Consent::Refused,
            Some(answer) if cx.now < answer.until => Consent::Given,
            _ if state.question.is_some() => Consent::Awaited,
            _ => Consent::Open,
        }
    }

    /// Asks if only the consent is missing, and forgets answers that no longer matter.
    pub(super) fn ask_for_consent(&mut self, cx: &mut Context<'_>) {
        if self.role.is_active() {
            self.consent.move_until = None;
        }
        let due = self.due_occasion(cx);
        if due != self.consent.occasion {
            self.consent.reset_for(due);
        }
        let Some(occasion) = due else { return };
        let needs_question = self.consent.question.is_none()
            && self
                .consent
                .answer
                .is_none_or(|answer| cx.now >= answer.until);
        if needs_question && self.consent(cx, self.commands.wants_primary()) != Consent::Given {
            let number = cx.next_op().0;
            self.consent.question = Some(Question { number, occasion });
            cx.event(ControllerEvent::ConsentWanted { resource: self.id });
        }
    }

    /// The promotion that this node would propose now if it had the consent that it needs.
    fn due_occasion(&self, cx: &Context<'_>) -> Option<Occasion> {
        if !cx.me.needs_consent || self.role.is_active() {
            return None;
        }
        let ordered = self.commands.wants_primary();
        let is_due = self.situation(cx, ordered).lacks_only_consent();
        self.occasion(cx, ordered).filter(|_| is_due)
    }

    /// Why this node would become Primary. `None` if it only resumes as the Primary that the view already names: no
    /// other node would serve in its place, and its guest may still run here.
    fn occasion(&self, cx: &Context<'_>, ordered: bool) -> Option<Occasion> {
        match self.record().standing() {
            Some(view) if view.primary == cx.me.node => {
                // The Primary of record needs consent only if `primary` ends a hold, not if `up` has already ended it.
                (ordered && view.held && !self.commands.ends_hold()).then_some(Occasion::Order)
            }
            _ if ordered => Some(Occasion::Order),
            Some(view) if self.peer.left() == Some(view.number) => Some(Occasion::HandOver),
            Some(_) => Some(Occasion::Takeover),
            None => None,
        }
    }
}
