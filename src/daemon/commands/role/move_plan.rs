//! Plans `move`, `node drain` and `node evacuate`: says for each guest whether it migrates live, reboots, stays off, is
//! refused, or goes down with this host.
//!
//! The [`Planner`] runs the checks of a move ([`Mover::check_move`]) for one resource after the other, and stops no
//! guest. A dry run returns that plan. A drain makes it before it changes anything, and begins only if nothing in it is
//! refused.
//!
//! `Stop` says how a guest leaves this host: `Migrates` is a live migration, and `Asked` a shutdown by the steps of its
//! setting `on-demote`, after which it boots on the peer. A guest is *protected* if a resource's configuration names
//! it.

use std::sync::Arc;
use std::time::Duration;

use twinblk_api::{Code, CommandPlan, ErrorReport, GuestFate, GuestPlan, Reply};
use twinblk_host::config::ResourceConfig;
use twinblk_host::libvirt::{Libvirt, LibvirtError, Listed};
use twinblk_policy::guests::Stop;
use twinblk_policy::reception::Reason;

use super::move_resource::{Mover, clients_left_behind};
use crate::commands::Outcome;
use crate::commands::guest::libvirt_hook::libvirt_domain;
use crate::commands::guest::migrate::{UriChecks, migrate_or_stop};
use crate::commands::guest::probe::probe;
use crate::commands::local::Local;
use crate::report::progress::{Progress, WORTH_TELLING};
use crate::state::daemon::Daemon;
use crate::tasks::check_unpinned;
use crate::workloads::hypervisor::sockets::lacks_libvirt;

/// The name of a resource, and what has gone wrong with it.
pub(crate) type Failure = (String, ErrorReport);

/// Which running guests a command may reboot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Restart {
    Never,
    /// Only the guests that have no `migrate-to` setting.
    AsConfigured,
    /// Also the guests whose live migration is not possible.
    IfNeeded,
    Always,
}

impl Restart {
    /// How a move first tries to get the guest off this host.
    pub(crate) fn first_choice(self, local: Local<'_>) -> Stop {
        match self {
            Self::Always => Stop::Asked,
            _ => migrate_or_stop(local, Stop::Asked),
        }
    }
}

/// Collects the plan of a command that moves resources to the peer.
pub(crate) struct Planner<'a> {
    mover: &'a Mover,
    reason: Reason,
    is_dry_run: bool,
    timeout: Option<Duration>,
    pub(crate) plan: CommandPlan,
    refused: Vec<Failure>,
    uris: UriChecks,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(
        mover: &'a Mover,
        reason: Reason,
        is_dry_run: bool,
        timeout: Option<Duration>,
    ) -> Self {
        Self {
            mover,
            reason,
            is_dry_run,
            timeout,
            plan: CommandPlan::default(),
            refused: Vec::new(),
            uris: UriChecks::default(),
        }
    }

    /// Checks the move of `resource`, and adds the result to the plan.
    pub(crate) fn add(
        &mut self,
        resource: &ResourceConfig,
        restart: Restart,
        progress: &mut Progress<'_>,
    ) {
        let (mover, reason, timeout) = (self.mover, self.reason, self.timeout);
        let local = mover.local(resource).dry_if(self.is_dry_run);
        progress.remind_after(WORTH_TELLING, || format!("checking {}", resource.name));
        match self.is_dry_run {
            true => probe(local, progress),
            false => mover.notice_start(resource, progress),
        }
        let mut check = |stop| {
            // A running task may *pin* the resource: it needs it to stay on its Primary.
            if reason == Reason::Drain {
                check_unpinned(&mover.daemon.board, &resource.name)?;
            }
            let moves = mover.check_move(local, reason, stop, timeout, progress)?;
            if moves && stop == Stop::Migrates {
                self.uris.check(local)?;
            }
            Ok::<_, ErrorReport>(moves)
        };
        let stop = restart.first_choice(local);
        let may_restart = restart == Restart::IfNeeded && stop == Stop::Migrates;
        let (stop, obstacle, checked) = match check(stop) {
            // A host that shuts down would end the guest anyway, whatever prevents its migration.
            Err(report)
                if may_restart && (is_not_migrated(&report) || reason == Reason::Evacuation) =>
            {
                (Stop::Asked, Some(report.why), check(Stop::Asked))
            }
            checked => (stop, None, checked),
        };
        match checked {
            Ok(true) => self.accept(local, stop, obstacle),
            // The peer serves the resource already, so the plan needs no step for it.
            Ok(false) => {}
            Err(report) => self.refuse(resource, report),
        }
    }

    /// Refuses a guest for which the peer has no memory once the other guests of this host are there, too. The checks
    /// of its own move do not count those. A single `move` takes no other guest along, and so skips this check.
    fn check_fits_beside_others(&self, local: Local<'_>) -> Result<(), ErrorReport> {
        if self.reason == Reason::Move || !local.has_guest() {
            return Ok(());
        }
        let (name, peer) = (local.name(), local.peer_name());
        // The peer sets `needed_limit_bytes` only for a guest that does not fit there, alone or beside this host's
        // guests that would start before it. The value is the memory limit with which all of them would fit.
        let view = self.mover.peers.view(Some(name));
        if view
            .guest(name)
            .is_none_or(|theirs| theirs.needed_limit_bytes.is_none())
        {
            return Ok(());
        }
        let why = format!("{peer} has no memory for it, beside the guests that run or start first");
        Err(Code::NotDrained
            .error(format!("{name} was not moved to {peer}"), why)
            .next(format!(
                "stop it or another guest, such as: twinadm stop {name}"
            )))
    }

    /// Adds a move that has passed its own checks to the plan. `obstacle` is what prevents a live migration.
    pub(crate) fn accept(&mut self, local: Local<'_>, stop: Stop, obstacle: Option<String>) {
        if let Err(report) = self.check_fits_beside_others(local) {
            return self.refuse(local.resource, report);
        }
        let (name, peer) = (local.name(), local.peer_name());
        let mut step = format!("{name}: move to {peer}");
        if local
            .daemon
            .read(|board| board.hooks.peer_may_have_pre_promote())
        {
            step += ", if its hook pre-promote agrees";
        }
        if let Some(mut guest) = guest_plan(local, stop) {
            guest.why = obstacle
                .filter(|_| guest.fate == GuestFate::Reboots)
                .or(guest.why);
            step += &format!("; {guest}");
            self.plan.guests.push(guest);
        }
        if let Some(clients) = clients_left_behind(local) {
            step += &format!("; {clients} is not moved, and loses its disk");
        }
        self.plan.would.push(step);
    }

    pub(crate) fn refuse(&mut self, resource: &ResourceConfig, report: ErrorReport) {
        self.plan.guests.push(GuestPlan {
            restart_helps: is_not_migrated(&report),
            ..plan_of(resource, GuestFate::Refused, Some(&report.why))
        });
        self.refused.push((resource.name.clone(), report));
    }

    /// The plan of a command that empties this host, with the guests that it leaves. `refusal` words the refused moves.
    pub(crate) fn finish(mut self, refusal: impl FnOnce(&[Failure]) -> ErrorReport) -> CommandPlan {
        let left = guests_left(&self.mover.daemon, &self.plan.guests);
        self.plan.guests.extend(left);
        self.plan.refusal = (!self.refused.is_empty()).then(|| refusal(&self.refused));
        self.plan
    }
}

/// The dry run of `move`.
pub(crate) fn plan_move(
    mover: &Mover,
    resource: &ResourceConfig,
    to: &str,
    restart: Restart,
    timeout: Option<Duration>,
    progress: &mut Progress<'_>,
) -> Outcome {
    let mut planner = Planner::new(mover, Reason::Move, true, timeout);
    if mover.is_move_needed(resource, to)? {
        planner.add(resource, restart, progress);
    }
    planner.plan.refusal = planner.refused.pop().map(|(_, report)| report);
    Ok(Reply::Plan(Box::new(planner.plan)))
}

/// What a move that goes ahead does to the resource's guest, if it has one. `stop`: how the guest leaves this host.
pub(crate) fn guest_plan(local: Local<'_>, stop: Stop) -> Option<GuestPlan> {
    use GuestFate::{MigratesLive, Reboots, StaysOff};

    let guest = local.guest()?;
    let is_stopped = local.stays_off()
        || local
            .guest_shown()
            .is_some_and(|shown| shown.is_switched_off);
    let (fate, why) = match (local.has_guest(), guest.start_on_failover) {
        _ if stop == Stop::Migrates => return Some(plan_of(local.resource, MigratesLive, None)),
        (false, starts) if is_stopped || !starts => (StaysOff, "it is off"),
        (false, _) => (Reboots, "it does not run now, and is started there"),
        (true, false) => (
            StaysOff,
            "it is shut down, and `on-failover` does not start it",
        ),
        _ if guest.service.is_some() => (Reboots, "it is a service"),
        _ if guest.migration.is_none() => (Reboots, "it has no migrate-to"),
        _ if migrate_or_stop(local, Stop::Asked) == Stop::Migrates => {
            (Reboots, "--restart asks for that")
        }
        _ => (Reboots, "it has crashed, or is shutting down"),
    };
    Some(GuestPlan {
        interrupted: local.has_guest(),
        ..plan_of(local.resource, fate, Some(why))
    })
}

/// The guests that run on this host and are not in `planned`, and so go down with it. libvirt is asked for unprotected
/// guests only if some resource has a libvirt guest.
pub(crate) fn guests_left(daemon: &Daemon, planned: &[GuestPlan]) -> Vec<GuestPlan> {
    let all = daemon.resources().all();
    let is_planned = |name: &String| {
        planned
            .iter()
            .any(|guest| guest.resource.as_ref() == Some(name))
    };
    let managed = all
        .iter()
        .filter(|resource| Local::new(daemon, resource).has_guest() && !is_planned(&resource.name))
        .map(|resource| plan_of(resource, GuestFate::GoesDown, Some("it is not moved")));
    let others = match all
        .iter()
        .any(|resource| libvirt_domain(resource).is_some())
    {
        true => unprotected_guests(&daemon.libvirt().best_effort(), &all).unwrap_or_default(),
        false => Vec::new(),
    };
    let others = others.into_iter().map(|domain| GuestPlan {
        guest: Some(domain),
        resource: None,
        fate: GuestFate::GoesDown,
        why: Some("it is not protected".to_owned()),
        restart_helps: false,
        interrupted: true,
    });
    managed.chain(others).collect()
}

/// The running libvirt domains that none of `resources` has as its guest.
fn unprotected_guests(
    libvirt: &Libvirt,
    resources: &[Arc<ResourceConfig>],
) -> Result<Vec<String>, LibvirtError> {
    let mut active = libvirt.names(Listed::Active)?;
    active.retain(|domain| {
        resources
            .iter()
            .all(|resource| libvirt_domain(resource) != Some(domain))
    });
    Ok(active)
}

/// For `--live-only`: refuses unless it is certain that the host has no client or guest which twinblk does not move.
pub(crate) fn check_all_managed(daemon: &Daemon) -> Result<(), ErrorReport> {
    let refusal = |why| Code::NotLive.error(format!("{} is not drained", daemon.name()), why);
    let all = daemon.resources().all();
    for resource in &all {
        if let Some(clients) = clients_left_behind(Local::new(daemon, resource)) {
            return Err(refusal(format!("{clients} would lose {}", resource.name)));
        }
    }
    let libvirt = daemon.libvirt();
    if all
        .iter()
        .all(|resource| libvirt_domain(resource).is_none())
        && lacks_libvirt(libvirt.uri())
    {
        return Ok(());
    }
    let unprotected = unprotected_guests(&libvirt, &all)
        .map_err(|error| refusal(format!("it is not known which guests run: {error}")))?;
    match unprotected.first() {
        Some(domain) => Err(refusal(format!("{domain} goes down: it is not protected"))),
        None => Ok(()),
    }
}

pub(crate) fn is_not_migrated(report: &ErrorReport) -> bool {
    report.id == Code::GuestNotMigrated
}

fn plan_of(resource: &ResourceConfig, fate: GuestFate, why: Option<&str>) -> GuestPlan {
    GuestPlan {
        guest: resource.guest.as_ref().map(|guest| guest.domain.clone()),
        resource: Some(resource.name.clone()),
        fate,
        why: why.map(str::to_owned),
        interrupted: fate == GuestFate::GoesDown,
        restart_helps: false,
    }
}
