//! `twinadm why RES [NODE]`: explains why a node is, or is not, Primary of a resource.
//!
//! The quorum controller, the thread that decides on promotions, supplies its own checks as a `Why`. This file only
//! words them, so the explanation cannot disagree with the decision. It also words what `primary --force` would lose.
//!
//! Terms: a view is the voters' agreed, numbered record of a resource's Primary and in-sync replicas. A blocker is an
//! unmet precondition of a promotion. A lease is the time for which the peer has promised not to take over; a grant is
//! that promise as the peer measures it. The gate is the check that holds requests on a Primary that lacks a lease.
//! `Snapshot` is a copy of the replication engine's status.

use std::time::Duration;

use replicator::engine::Snapshot;
use replicator::types::{
    BLOCK_LEN, ConnectionState, DiskState, NodeId, View, ViewNumber, VoterSet,
};
use twinblk_api::text::size;
use twinblk_api::{
    Code, ErrorReport, GrantReport, LeaseReport, NodeRelation, PeerReport, PreconditionReport,
    Reply, ViewReport, WHY_SCHEMA, WhyReport, rfc3339_seconds,
};

use super::quorum::voter_reports;
use super::status::Reporter;
use crate::commands::Outcome;
use crate::commands::checks::{ask_controller, steps_without_vote};
use crate::commands::local::Local;
use crate::commands::role::manual_placement::place_of;
use crate::commands::role::move_resource::peer_claim;
use crate::quorum::handle::QuorumHandle;
use crate::report::current::moment;
use crate::report::no_good_copy::steps_without_copy;
use crate::report::refusals::Names;
use crate::report::status::in_sync_names;
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::state::placement::PlacementFile;
use twinblk_host::config::Config;
use twinblk_quorum::controller::{
    Blocker, Check, Command, ForceLoss, Keeper, Precondition, Timing, Why,
};

/// How many past decisions are shown with the answer.
const HISTORY_SHOWN: usize = 3;

/// How many votes change a view.
pub(crate) fn votes_needed() -> u8 {
    u8::try_from(VoterSet::MAJORITY).unwrap_or(u8::MAX)
}

/// Answers `why` for this node: its verdict, each precondition, the view, the lease, and the next steps.
pub(crate) fn explain(
    local: Local<'_>,
    quorum: &QuorumHandle,
    reporter: &Reporter,
    history: &History,
    placement_file: &PlacementFile,
) -> Outcome {
    let daemon = local.daemon;
    let name = local.name();
    let Some(why) = ask_controller(daemon, quorum, local.id())? else {
        let what = format!("{} knows nothing about {name}", local.node_name());
        return Err(Code::NoSuchResource.error(what, "it is not configured"));
    };
    let (engine, claim) = (local.snapshot(), peer_claim(&daemon.board, local.resource));
    // A node with an incompatible version or TLS setting is shown as one more unmet precondition.
    let mismatch = daemon.read(|board| {
        let mismatches = board.version_mismatch.iter().chain(&board.tls_mismatch);
        Vec::from_iter(mismatches.cloned()).join("; ")
    });
    let not_understood = (!mismatch.is_empty()).then(|| PreconditionReport {
        name: "understood".to_owned(),
        met: Some(false),
        text: mismatch,
    });
    let hook_output = local.read(|known| known.pre_promote_output.clone());
    let mut explanation = Explanation::of(local, &why, engine.as_ref());
    explanation.names.hook_output = Some(&hook_output);
    let mut preconditions = explanation.preconditions();
    preconditions.extend(not_understood);
    let loss = explanation.force_loses();
    Ok(Reply::Why(Box::new(WhyReport {
        schema: WHY_SCHEMA.to_owned(),
        generated: rfc3339_seconds(moment().unix_millis),
        node: local.node_name().to_owned(),
        resource: name.to_owned(),
        verdict: explanation.verdict(),
        summary: explanation.summary(),
        preconditions,
        view: why
            .view
            .map(|view| view_report(daemon.config(), &view, why.committed)),
        voters: voter_reports(daemon, quorum),
        votes_needed: votes_needed(),
        lease: LeaseReport {
            needed: why.lease.needed,
            lapsed: why.lease.lapsed,
            remaining_seconds: why.lease.remaining.map(|left| left.as_secs_f64()),
        },
        grant: GrantReport {
            remaining_seconds: why.grant.remaining.map(|left| left.as_secs_f64()),
            boot_wait: why.grant.boot_wait && why.grant.remaining.is_some(),
            seal: why.grant.seal.0,
        },
        failover: why.failover,
        order: why.order.map(|order| order.word().to_owned()),
        proposal: why.proposal.map(|kind| kind.to_string()),
        last_abort: why
            .last_abort
            .map(|(kind, abort)| format!("{kind}: {abort}")),
        peer: claim.map(|claim| PeerReport {
            node: local.peer_name().to_owned(),
            up: claim.up,
            active: claim.active,
            attached: claim.attached,
            view: claim.view.0,
        }),
        force_loses: loss.text,
        force_loses_bytes: loss.bytes,
        placement: place_of(local, placement_file),
        guest: (reporter.brief(name).resources.pop()).and_then(|it| it.guest),
        history: history.newest(local.id(), HISTORY_SHOWN).0,
        help: match steps_without_vote(local) {
            Some(steps) => steps.to_vec(),
            None => steps_without_copy(daemon, local.resource, &why.order_blockers)
                .unwrap_or_else(|| explanation.help()),
        },
    })))
}

pub(crate) fn controller_silent(daemon: &Daemon) -> ErrorReport {
    let what = format!("the controller of {} does not answer", daemon.name());
    Code::TimedOut
        .error(what, "its thread is busy, or the daemon is stopping")
        .next("see the daemon's log, then try again")
}

/// A view as reports show it.
pub(crate) fn view_report(config: &Config, view: &View, committed: ViewNumber) -> ViewReport {
    ViewReport {
        number: view.number.0,
        committed: view.number <= committed,
        primary: config.node_name(view.primary).to_owned(),
        in_sync: in_sync_names(config, view),
        held: view.held,
        lossy: view.lossy,
        cause: format!("{:?}", view.cause),
    }
}

/// What a promotion by force would lose.
pub(crate) struct Loss {
    pub(crate) text: String,
    /// `None` if the amount is not known.
    bytes: Option<u64>,
}

/// The controller's facts about a resource, with the names and the engine's status that are needed to word them.
pub(crate) struct Explanation<'a> {
    config: &'a Config,
    node: NodeId,
    names: Names<'a>,
    why: &'a Why,
    engine: Option<&'a Snapshot>,
}

impl<'a> Explanation<'a> {
    pub(crate) fn of(local: Local<'a>, why: &'a Why, engine: Option<&'a Snapshot>) -> Self {
        Self {
            config: local.daemon.config(),
            node: local.daemon.node(),
            names: local.names(),
            why,
            engine,
        }
    }

    /// The blockers of all unmet preconditions.
    fn blockers(&self) -> impl Iterator<Item = Blocker> {
        self.why
            .checks
            .iter()
            .filter_map(|(_, check)| check.blocker())
    }

    /// The bytes that are marked in this replica's dirty bitmap. `None` without a disk or without marks.
    fn dirty_bytes(&self) -> Option<u64> {
        let engine = self
            .engine
            .filter(|engine| engine.disk != DiskState::Diskless)?;
        Some(engine.out_of_sync_blocks.saturating_mul(BLOCK_LEN)).filter(|bytes| *bytes > 0)
    }

    /// Classifies the node by the first blocker. `Waiting` means that the blocker can clear without an operator.
    fn verdict(&self) -> NodeRelation {
        if self.why.active.is_some() {
            return NodeRelation::Primary;
        }
        match self.why.first_blocker() {
            None => NodeRelation::Proposing,
            Some(Blocker::PeerActive { .. }) => NodeRelation::Secondary,
            Some(_) if self.why.awaits_order() => NodeRelation::AwaitsOrder,
            Some(blocker) if blocker.may_clear_by_waiting() => NodeRelation::Waiting,
            Some(_) => NodeRelation::Blocked,
        }
    }

    fn summary(&self) -> String {
        let Names { resource, node, .. } = &self.names;
        if let Some(view) = &self.why.active {
            let text = format!("{node} is Primary for {resource} in view {}", view.number);
            return format!("{text}: {}", self.describe_lease());
        }
        let blocker = self.why.first_blocker();
        let reason = blocker.map(|blocker| self.names.why(blocker));
        match (self.verdict(), reason) {
            (NodeRelation::Secondary, Some(reason)) => {
                format!("{node} is Secondary for {resource}: {reason}")
            }
            (_, Some(reason)) => format!("{node} is not Primary for {resource}: {reason}"),
            (_, None) => {
                let deciding = self.why.proposal.map_or_else(
                    || "it is asking the voters".to_owned(),
                    |kind| format!("{kind} is being decided"),
                );
                format!("{node} is about to be Primary for {resource}: {deciding}")
            }
        }
    }

    fn describe_lease(&self) -> String {
        let peer = self.names.peer;
        let lease = &self.why.lease;
        let seconds = |left: Duration| format!("{:.1} s", left.as_secs_f64());
        match lease.remaining {
            _ if !lease.needed => {
                format!("{peer} is not in sync, so no lease is needed")
            }
            _ if lease.lapsed => {
                format!(
                    "its lease has expired, so I/O waits until {peer} answers or is marked outdated"
                )
            }
            Some(left) => format!("its lease from {peer} is valid for {}", seconds(left)),
            None => format!("it waits for its first lease from {peer}"),
        }
    }

    /// For a Primary: what allows it to go on. For another node: what must hold before it may become Primary.
    fn preconditions(&self) -> Vec<PreconditionReport> {
        let Some(view) = &self.why.active else {
            let checks = self.why.checks.iter();
            return checks
                .map(|(it, check)| self.precondition(*it, *check))
                .collect();
        };
        let row = |name: &str, met, text| PreconditionReport {
            name: name.to_owned(),
            met,
            text,
        };
        let lease = &self.why.lease;
        let held = self.engine.and_then(|engine| engine.held);
        let gate = match held {
            None => "requests are answered".to_owned(),
            Some(_) => "requests are held: see twinadm status".to_owned(),
        };
        vec![
            row(
                "activated",
                Some(true),
                format!(
                    "the node was promoted in view {}, after its daemon last started",
                    view.number
                ),
            ),
            row(
                "lease",
                lease.needed.then_some(!lease.lapsed),
                self.describe_lease(),
            ),
            row("gate", self.engine.map(|_| held.is_none()), gate),
        ]
    }

    fn precondition(&self, precondition: Precondition, check: Check) -> PreconditionReport {
        let (met, text) = match check {
            Check::Met => (Some(true), self.names.when_met(precondition)),
            Check::Unmet(blocker) => (Some(false), self.describe_blocker(blocker)),
            Check::NotAsked => (None, "does not apply now".to_owned()),
        };
        PreconditionReport {
            name: precondition.word().to_owned(),
            met,
            text,
        }
    }

    /// Whether the peer serves and this node receives what it misses: neither has refused the other, and no
    /// operator has disconnected them.
    fn will_resync_from_peer(&self) -> bool {
        let joins =
            |it: &&Snapshot| it.refused.is_none() && it.connection != ConnectionState::StandAlone;
        if self.engine.filter(joins).is_none() {
            return false;
        }
        let served = self
            .blockers()
            .any(|blocker| matches!(blocker, Blocker::PeerActive { .. }));
        let mut others = self
            .blockers()
            .filter(|blocker| !matches!(blocker, Blocker::PeerActive { .. }));
        served && matches!(others.next(), Some(Blocker::NotInSync { .. }))
    }

    fn waits_for_lease(&self) -> bool {
        self.blockers()
            .all(|blocker| matches!(blocker, Blocker::LeaseWait { .. }))
    }

    /// Words a blocker, and explains a wait for the lease that is longer than usual.
    fn describe_blocker(&self, blocker: Blocker) -> String {
        let text = self.names.why(blocker);
        match blocker {
            // Only an announced daemon restart makes a grant longer than that of the slowest timing profile.
            Blocker::LeaseWait { remaining } if remaining > Timing::RELAXED.relied_on() => {
                format!("{text} (it has announced a restart of its daemon)")
            }
            Blocker::LeaseWait { .. } if self.why.grant.boot_wait => {
                format!("{text} (the daemon here has just started, and may have granted it before)")
            }
            _ => text,
        }
    }

    pub(crate) fn force_loses(&self) -> Loss {
        let Names { node, peer, .. } = self.names;
        let Some(view) = &self.why.view else {
            let (text, bytes) = ("nothing: it never had a Primary".to_owned(), Some(0));
            return Loss { text, bytes };
        };
        let number = view.number;
        // `LeftOut` means that the view does not list this replica as in sync. That loss is worded below, with its
        // size.
        let text = match self.why.force_loss(self.node) {
            ForceLoss::NeverServed | ForceLoss::LeftOut => None,
            ForceLoss::Replica(blocker) => Some(format!(
                "{}: {}. {peer} may have this data",
                self.lacks_at_most(view, &blocker),
                self.names.why(blocker)
            )),
            ForceLoss::MayBeOverruled => Some(format!(
                "any writes that {peer} has acknowledged since {node} was promoted without quorum (view {number})"
            )),
            ForceLoss::MayBeOld => Some(format!(
                "any writes that {peer} has acknowledged alone: {node} was in sync in view {number}, but without \
                 quorum it cannot tell whether it still is"
            )),
            ForceLoss::Nothing => {
                let text = format!("no acknowledged write: {node} is in sync (view {number})");
                let bytes = Some(0);
                return Loss { text, bytes };
            }
        };
        if let Some(text) = text {
            return Loss { text, bytes: None };
        }
        let bytes = self.dirty_bytes();
        let amount = bytes.map_or_else(
            || "their size is not known here".to_owned(),
            |bytes| format!("at least {}", size(bytes)),
        );
        let only = [NodeId::A, NodeId::B]
            .into_iter()
            .find(|it| view.in_sync.contains(*it))
            .map_or("", |it| self.config.node_name(it));
        let more = match self.is_outdated_and_inconsistent() {
            true => format!(
                "more than the newest writes: the replica on {node} is incomplete (a resync into it did not end, or \
                 its disk failed), so it may be part old and part new, and files on it may be damaged; and "
            ),
            false => String::new(),
        };
        let text = format!(
            "{more}the writes acknowledged on {only} since {node} became outdated: {amount}. They stay on {only}, as \
             a split brain"
        );
        Loss { text, bytes }
    }

    /// Whether the replica here is both out of sync in the view and inconsistent: a mix of old and new blocks that the
    /// volume never held at any one time. A replica that is merely outdated holds an earlier state of the volume
    /// (promise 8 in docs/dev/rules.md).
    pub(crate) fn is_outdated_and_inconsistent(&self) -> bool {
        let left_out = self.why.force_loss(self.node) == ForceLoss::LeftOut;
        let disk = self.engine.map(|engine| engine.disk);
        left_out && disk == Some(DiskState::Inconsistent)
    }

    /// Words how much the replica here may lack. Writes that a Primary has acknowledged, but its peer has not made
    /// durable, are marked in the dirty bitmap here, and a power cut loses no more than those. The bitmap of a replica
    /// that may have been restored from a backup gives no such bound.
    fn lacks_at_most(&self, view: &View, blocker: &Blocker) -> String {
        // With `Keeper::Newer` this replica may have been restored from a backup. Otherwise it has only lost cached
        // writes.
        let lost_cache =
            matches!(blocker, Blocker::PeerKeptMore { keeper, .. } if *keeper != Keeper::Newer);
        let is_bounded = lost_cache && view.primary == self.node;
        match self.dirty_bytes().filter(|_| is_bounded) {
            Some(bytes) => format!("at most {} of the latest writes", size(bytes)),
            None => "an unknown amount of the latest writes".to_owned(),
        }
    }

    /// The operator's next steps.
    fn help(&self) -> Vec<String> {
        let Names {
            resource,
            peer,
            node,
            ..
        } = &self.names;
        match self.verdict() {
            NodeRelation::Primary if self.why.lease.lapsed => vec![
                match self.names.arbitrator {
                    Some(_) => format!(
                        "bring back {peer} or the link to it; or bring back the arbitrator, to continue without {peer}"
                    ),
                    None => format!("bring back {peer} or the link to it"),
                },
                "twinadm quorum show".to_owned(),
                self.names.last_resort(),
            ],
            NodeRelation::Primary | NodeRelation::Proposing => Vec::new(),
            NodeRelation::Waiting if self.why.first_blocker() == Some(Blocker::HookAsked) => {
                vec!["none: it takes over automatically unless the hook refuses".to_owned()]
            }
            // The operator has nothing to do: the wait ends by itself.
            NodeRelation::Waiting if self.waits_for_lease() => {
                vec!["none: it then takes over automatically".to_owned()]
            }
            _ if self.will_resync_from_peer() => vec![
                format!("none: {node} resyncs from {peer} automatically"),
                format!("twinadm wait-sync {resource}"),
            ],
            _ => {
                let blocker = self.blocker_to_remove();
                let next = blocker.map(|blocker| self.names.next_steps(blocker, Command::Primary));
                next.unwrap_or_else(|| vec![format!("twinadm status {resource}")])
            }
        }
    }

    /// The remedy for a blocker of automatic takeovers is `primary`, so the reasons to refuse that command come first.
    fn blocker_to_remove(&self) -> Option<Blocker> {
        let is_waited_out = |blocker: &Blocker| {
            matches!(
                blocker,
                Blocker::LeaseWait { .. } | Blocker::AwaitsPeer | Blocker::HookAsked
            )
        };
        let first = self.why.first_blocker()?;
        let refusals = self.why.order_blockers.iter().copied();
        Blocker::first_of(refusals.filter(|it| !is_waited_out(it))).or(Some(first))
    }
}
