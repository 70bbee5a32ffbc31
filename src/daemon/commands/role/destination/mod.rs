//! Checks whether the peer can receive a resource, for every kind of planned move (command, drain, failback).
//!
//! The pure function [`may_receive`] decides, from a table of requirements. This file collects its facts from three
//! sources: the peer's status (`PeerView`), the peer's hook `pre-promote`, and the peer's readiness, an assessment of
//! whether it has all that the workload (guest or service) needs. `Load` says what moves: only the volume, a workload
//! that is restarted, or a guest that is migrated live.
//!
//! Invariant: a running workload is stopped only on answers that the peer has given for this move. Somebody may have
//! undefined the domain there since its last periodic check.
//!
//! A hold-down is the time for which the peer must have been healthy before a resource fails back. Both nodes ping the
//! same addresses, and the results (`Seen`) show which has the better network.

mod failback;
mod refusal;

use std::time::Duration;

use twinblk_api::{Code, ErrorReport, PingStatus, Problem, ReadinessReport};

use super::manual_placement::{placement_policy, reached};
use super::move_resource::Mover;
use super::pre_promote::ask_peer_hook;
use crate::peer::view::PeerView;
use crate::report::placement::policy_text;
use crate::report::progress::{Progress, WORTH_TELLING};
use crate::state::readiness::migration_blockers;
use twinblk_host::config::ResourceConfig;
use twinblk_host::rpc::{self, RpcError};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_policy::evidence::Fact;
use twinblk_policy::reception::{Load, Objection, PeerFacts, Reason, Requirement, may_receive};
use twinblk_quorum::controller::placement::Away;
use twinblk_quorum::controller::placement::reach::{Seen, is_reason_to_leave, may_go_back};

/// Longest hold-down for a host that has shut down in order.
const RETURN_HOLD_DOWN: Duration = Duration::from_secs(30);

/// The peer, as the destination of one move.
pub(crate) struct Destination<'a> {
    mover: &'a Mover,
    resource: &'a ResourceConfig,
    reason: Reason,
    /// Whether the peer was seen out of standby during this command. A standby that begins later refuses the move,
    /// whereas the operator knew of an earlier one.
    was_in_service: bool,
    /// The answer of the peer's hook `pre-promote`. `None` until it was asked.
    hook: Option<Result<(), RpcError>>,
    /// The peer's assessment of whether it can run the workload. `None` until it was asked.
    readiness: Option<Result<ReadinessReport, RpcError>>,
}

impl<'a> Destination<'a> {
    pub(crate) fn new(mover: &'a Mover, reason: Reason, resource: &'a ResourceConfig) -> Self {
        Self {
            mover,
            resource,
            reason,
            was_in_service: false,
            hook: None,
            readiness: None,
        }
    }

    /// How long the peer must have been healthy.
    pub(crate) fn hold_down(&self) -> Duration {
        match self.reason {
            Reason::Return => self.resource.hold_down.min(RETURN_HOLD_DOWN),
            _ => self.resource.hold_down,
        }
    }

    /// Whether the move is worth preparing, judged by a peer status that the caller has fetched once for many
    /// resources.
    pub(crate) fn is_candidate(&self, view: &PeerView) -> bool {
        self.decide(Load::Volume, view).is_ok()
    }

    /// Why the peer does not want a failback now, as `status` shows it.
    pub(crate) fn away(&self) -> Option<Away> {
        let view = self.view();
        match self.decide(Load::Volume, &view).err()? {
            Objection::Unmet(Requirement::InService) => Some(Away::Standby),
            Objection::Unmet(Requirement::Automated) => Some(Away::Maintenance),
            Objection::Unmet(Requirement::ReachesAsMuch) => Some(Away::Network),
            _ => self.declines_failback(&view).or(Some(Away::Unknown)),
        }
    }

    /// Fetches the peer's status, and refuses if it or an earlier answer rules the move out. The hook and the readiness
    /// count only once [`Self::ask_hook`] and [`Self::assess`] have asked for them.
    pub(crate) fn check(&mut self, load: Load) -> Result<(), ErrorReport> {
        if self.resource.guest.is_none()
            && matches!(self.reason, Reason::Move | Reason::Drain)
            && !matches!(self.hook, Some(Err(_)))
        {
            // No requirement for such a move depends on the peer's status. The request is saved, since a drain may move hundreds
            // of volumes.
            return Ok(());
        }
        let [mut next_probe, mut first_probe] =
            [Timeout::Peer, Timeout::Query].map(|class| Wait::new(class).slow());
        loop {
            let view = self.view();
            self.was_in_service |= view.fact(|status| status.cluster.standby) == Fact::No;
            let guest = view.guest(&self.resource.name);
            let has_memory = guest.is_some_and(|guest| guest.lacks_memory_bytes.is_none());
            match self.decide(load, &view) {
                Ok(()) => return Ok(()),
                // These two requirements are unknown only because the peer has not been asked yet. A later step does
                // so.
                Err(Objection::Unknown(Requirement::HookAgrees)) if self.hook.is_none() => {
                    return Ok(());
                }
                Err(Objection::Unknown(Requirement::Ready)) if self.readiness.is_none() => {
                    return Ok(());
                }
                // The peer's last probe of its hypervisor may be older than a `virsh define`. Asking for its status
                // makes it probe again, so retry for a while. That does not help a guest that lacks memory there.
                Err(Objection::Unmet(Requirement::CanStart))
                    if has_memory && next_probe.pause().is_ok() => {}
                // The peer's daemon has just started, and has not probed its hypervisor yet.
                Err(Objection::Unknown(Requirement::CanStart)) if first_probe.pause().is_ok() => {}
                Err(objection) => return Err(refusal::report(self, objection, load, &view)),
            }
        }
    }

    /// Asks the peer's hook.
    pub(super) fn ask_hook(
        &mut self,
        load: Load,
        progress: &mut Progress<'_>,
    ) -> Result<(), ErrorReport> {
        let hook = ask_peer_hook(self.mover.local(self.resource), &self.mover.peers, progress);
        match self.hook.insert(hook) {
            Ok(()) => Ok(()),
            Err(_) => self.check(load),
        }
    }

    /// Asks the peer whether it could run the workload, by the definition that it has now.
    pub(super) fn assess(
        &mut self,
        load: Load,
        progress: &mut Progress<'_>,
    ) -> Result<(), ErrorReport> {
        let (local, peers) = (self.mover.local(self.resource), &self.mover.peers);
        // A plan runs no hook, and takes it to agree. While that is unknown, no later requirement is judged.
        self.hook.get_or_insert(Ok(()));
        let Some(guest) = self
            .resource
            .guest
            .as_ref()
            .filter(|_| load != Load::Volume)
        else {
            return Ok(());
        };
        let step = || {
            format!(
                "checking that {} can run {}",
                local.peer_name(),
                guest.domain
            )
        };
        progress.remind_after(WORTH_TELLING, step);
        let request = rpc::assess(&self.resource.name);
        self.readiness = Some(peers.ask_reporting(request, || progress.remind(step)));
        self.check(load)
    }

    fn view(&self) -> PeerView {
        self.mover.peers.view(Some(&self.resource.name))
    }

    /// Combines the peer's status with the answers so far, and returns the first requirement that is unmet or unknown.
    fn decide(&self, load: Load, view: &PeerView) -> Result<(), Objection> {
        let mut facts = self.facts_of_status(view);
        let agrees = match &self.hook {
            Some(Ok(())) => Fact::Yes,
            Some(Err(error)) if error.is(Code::HookRefused) => Fact::No,
            _ => Fact::Unknown,
        };
        facts.set(Requirement::HookAgrees, agrees);
        facts.set(
            Requirement::Ready,
            self.assessment().map(|report| report.obstacles.is_empty()),
        );
        // A blocker of the last periodic check may have been fixed since.
        if self.readiness.is_some() || load == Load::Volume {
            facts.set(
                Requirement::CanMigrate,
                self.migration_blockers().is_empty(),
            );
        }
        may_receive(self.reason, load, &facts)
    }

    /// The requirements that the peer's status answers. All stay unknown if the peer is silent.
    fn facts_of_status(&self, view: &PeerView) -> PeerFacts {
        use Requirement as R;

        let mut facts = PeerFacts::default();
        let Ok(status) = view.status() else {
            return facts;
        };
        let cluster = &status.cluster;
        let (here, there) = (reached(&self.mover.daemon.board), heard(&cluster.ping));
        facts.set(R::Answers, true);
        facts.set(
            R::NotDrainedMeanwhile,
            !(self.was_in_service && cluster.standby),
        );
        facts.set(R::InService, !cluster.standby);
        facts.set(R::Automated, !cluster.maintenance && !cluster.frozen);
        facts.set(R::WantsFailback, self.declines_failback(view).is_none());
        facts.set(
            R::ReachesAsMuch,
            may_go_back(&here, &there, self.hold_down()),
        );
        facts.set(R::ReachesMore, is_reason_to_leave(&here, &there));
        let Some(own) = &self.resource.guest else {
            for requirement in [R::StartsAutomatically, R::CanStart, R::NoFailedStart] {
                facts.set(requirement, true);
            }
            return facts;
        };
        let theirs = view
            .guest(&self.resource.name)
            .filter(|theirs| theirs.service == own.service.is_some());
        facts.set(R::Configured, theirs.is_some());
        if let Some(theirs) = theirs {
            // A node reports `can_start` only for a workload that it would start.
            let is_left_off = (!own.start_on_failover).then_some(true);
            facts.set(R::StartsAutomatically, theirs.can_start.is_some());
            facts.set(R::CanStart, theirs.can_start.or(is_left_off));
            facts.set(R::NoFailedStart, theirs.failed.is_none());
            facts.set(R::TakesBack, theirs.takes_back);
        }
        facts
    }

    /// Why the peer would not accept a failback, such as a different preference or policy there. `None` if it would.
    fn declines_failback(&self, view: &PeerView) -> Option<Away> {
        let daemon = &self.mover.daemon;
        let Some(shown) = view.resource(&self.resource.name) else {
            return Some(Away::Unknown);
        };
        let is_preferred = shown.prefer.as_deref() == Some(daemon.peer_name());
        failback::away(
            is_preferred,
            shown.placement.as_ref(),
            &policy_text(&placement_policy(daemon, self.resource)),
        )
    }

    fn assessment(&self) -> Option<&ReadinessReport> {
        self.readiness.as_ref()?.as_ref().ok()
    }

    /// What prevents a live migration, by the peer's fresh assessment or else by the last periodic check.
    fn migration_blockers(&self) -> Vec<Problem> {
        let fresh = self
            .assessment()
            .and_then(|report| report.migration_blockers.clone());
        fresh.unwrap_or_else(|| migration_blockers(&self.mover.daemon.board, &self.resource.name))
    }
}

/// The ping results of another node. Addresses that this node does not ping are not compared anyway.
pub(crate) fn heard(said: &[PingStatus]) -> Vec<Seen> {
    let seen = |ping: &PingStatus| {
        Some(Seen {
            address: ping.address.parse().ok()?,
            reached: ping.reached,
            steady: Duration::try_from_secs_f64(ping.seconds).ok()?,
            answered: true,
        })
    };
    said.iter().filter_map(seen).collect()
}
