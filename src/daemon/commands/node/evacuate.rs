//! `node evacuate`: moves the running guests away from a host that shuts down, and asks for them back afterwards.
//!
//! Its standby ends with the process, so a boot has nothing to undo, and the standby of `node drain` is untouched.
//!
//! Invariant: if both hosts shut down at once, no guest goes to and fro. Each is in standby before it asks the other,
//! and moves nothing to a host in standby.

use std::sync::Arc;

use replicator::admin::{ErrorId, ErrorReport, Problem};

use super::drain::Drain;
use crate::daemon::commands::guest::kills::{KillWatch, name_kills};
use crate::daemon::commands::guest::migrate::migrate_or;
use crate::daemon::commands::power::cluster::await_stop;
use crate::daemon::commands::role::destination::Destination;
use crate::daemon::commands::role::manual_placement::wish_of;
use crate::daemon::commands::{Outcome, done};
use crate::daemon::net::request::Answers;
use crate::daemon::operations::cancel::{Cause, end_backups};
use crate::daemon::report::progress::Voice;
use crate::daemon::state::guest_rules::Departure;
use crate::daemon::state::replicas::serves;
use twinblk_control::guests::Stop;
use twinblk_control::policy::reception::{Load, Reason};
use twinblk_host::config::ResourceConfig;
use twinblk_host::config::service_of;
use twinblk_host::wait::{self, Timeout};

pub(crate) fn evacuate(node: &Drain<'_>, answers: &mut dyn Answers) -> Outcome {
    let (name, peer) = (node.settings.name(), node.settings.peer_name());
    let is_cluster_stop = node.settings.power().note_host_shutdown();
    let mut voice = Voice::new(answers);
    // A cluster stop ends the backups itself.
    let stop = is_cluster_stop.then(|| await_stop(node.settings, node.board, &mut voice));
    // systemd unmounts their file server next, and takes the network down.
    end_backups(node.settings, node.board, Cause::HostShutdown, &mut voice);
    if let Some(stop) = stop {
        stop?;
        return done(
            false,
            format!("{name} moves nothing: the cluster is stopped"),
        );
    }
    if node.switches.file.now().keeps_places() {
        let why = "maintenance is on, or automation is frozen";
        return done(false, format!("{name} keeps its guests: {why}"));
    }
    let told = |automation| node.switches.quorum.set_automation(automation);
    // The standby of `node drain` outlasts the reboot, and keeps its advice.
    if !node.switches.file.now().standby {
        let problem = Problem::new(
            ErrorId::Standby,
            format!("{name} is in standby while it shuts down"),
        )
        .why("it takes nothing over automatically")
        .steps(["none; the standby ends when its daemon starts again"]);
        node.switches.quorum.explain_standby(Some(problem));
    }
    node.switches.file.set_transient_standby(true, told);
    // A libvirt that hangs must not delay the shutdown once for each guest.
    wait::within(Timeout::Query, || {
        for resource in node.settings.resources().all() {
            node.mover.notice_start(&resource, &mut voice);
        }
    });
    let (guests, mut moved, mut stay) = (guests_to_move(node), 0, Vec::new());
    // Also those that stay: they may fail over when the host is off.
    for resource in &guests {
        node.mover
            .moves
            .set_departure(node.settings, resource, Some(Departure::Shutdown));
    }
    let mut kills = Vec::new();
    for (index, resource) in guests.iter().enumerate() {
        if let Err(report) = check_peer_stays_up(node, resource) {
            stay.push(report.why);
            break;
        }
        let place = format!("{} of {}", index + 1, guests.len());
        voice.tell(format!("{place}: moving {} to {peer}", resource.name));
        let watch = KillWatch::begin(node.board, resource);
        match move_guest(node, resource, &mut voice) {
            Ok(_) => moved += 1,
            Err(report) => stay.push(format!("{}: {}", report.what, report.why)),
        }
        kills.extend(watch.kill().map(|kill| (Arc::clone(resource), kill)));
    }
    let count = format!("{moved} of {} guests moved to {peer}", guests.len());
    // The peer's battery may have run low meanwhile. The host must stay until the guests that it has kept are off.
    if node.settings.power().note_host_shutdown() {
        let stopped = await_stop(node.settings, node.board, &mut voice);
        let outcome = stopped.and_then(|summary| done(true, format!("{count}; {summary}")));
        return name_kills(outcome, &kills);
    }
    let outcome = match stay.is_empty() {
        true => done(
            true,
            format!("{name} is in standby until its daemon restarts: {count}"),
        ),
        false => Err(
            ErrorReport::new(ErrorId::NotDrained, count, stay.join("; "))
                .next("the others are shut down with the host")
                .next(format!("if the host stays up: twinadm node resume {name}")),
        ),
    };
    name_kills(outcome, &kills)
}

/// The guests that run here, and would run on the peer. With `failover = "manual"`, people decide where that is.
fn guests_to_move(node: &Drain<'_>) -> Vec<Arc<ResourceConfig>> {
    let mut all = node.settings.resources().all();
    all.retain(|resource| {
        let runs = node
            .board
            .read(|board| serves(board, resource) && board.known(resource.id()).guest.is_wanted());
        let mut guest = resource.guest.iter();
        let follows = guest.any(|it| it.start_on_failover || it.migration.is_some());
        // systemd stops the units of a service as soon as the shutdown begins.
        let runs =
            runs || service_of(resource).is_some() && node.board.read(|it| serves(it, resource));
        runs && follows && !wish_of(node.settings, resource).manual
    });
    all.sort_by_key(|it| (service_of(it).is_none(), it.priority));
    all
}

/// Migrates the guest, or else restarts it on the peer: here it would be shut down anyway.
fn move_guest(node: &Drain<'_>, resource: &ResourceConfig, voice: &mut Voice<'_>) -> Outcome {
    let attempt = |stop, voice: &mut Voice<'_>| {
        let still = || check_in_standby(node);
        (node.mover).move_volume(Reason::Evacuation, stop, resource, None, voice, still)
    };
    let stop = migrate_or(node.mover.local(resource), Stop::Asked);
    match attempt(stop, voice) {
        Err(report) if stop == Stop::Migrates && node.board.read(|it| serves(it, resource)) => {
            check_peer_stays_up(node, resource)?;
            let (name, peer) = (&resource.name, node.settings.peer_name());
            voice.tell(format!("{name}: {}; restarting it on {peer}", report.why));
            attempt(Stop::Asked, voice)
        }
        outcome => outcome,
    }
}

fn check_peer_stays_up(node: &Drain<'_>, resource: &ResourceConfig) -> Result<(), ErrorReport> {
    check_in_standby(node)?;
    Destination::new(node.mover, Reason::Evacuation, resource).check(Load::Volume)
}

fn check_in_standby(node: &Drain<'_>) -> Result<(), ErrorReport> {
    let why = "`node resume` has ended the standby";
    match node.switches.file.now().standby {
        true => Ok(()),
        false => Err(ErrorReport::new(
            ErrorId::NotDrained,
            "the guest stays",
            why,
        )),
    }
}
