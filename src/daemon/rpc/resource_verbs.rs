//! Carries out the verbs for one resource, which only a data node accepts.
//!
//! A verb is a request of `twinadm`, such as `up`, `primary` or `move`. This file finds the resource, checks the
//! arguments, and calls the matching command. The dispatcher reaches it through a function pointer, which keeps these
//! commands out of the arbitrator's program.

use std::sync::Arc;
use std::time::Duration;

use replicator::types::ViewNumber;
use twinblk_api::{Access, Code, ErrorReport, Verb};

use super::access::caller;
use super::dispatch::Dispatcher;
use crate::commands::Outcome;
use crate::commands::checks::{check_peer, find_resource, find_volume};
use crate::commands::disk::attach::{attach, detach};
use crate::commands::guest::receive::release_guest;
use crate::commands::guest::state::Transfer;
use crate::commands::local::Local;
use crate::commands::node::adjust::{adjust, resource_in_files};
use crate::commands::query::history::show_history;
use crate::commands::query::why::explain;
use crate::commands::resource::connection::set_connected;
use crate::commands::resource::suspend_io::{resume_io, suspend_io};
use crate::commands::resource::up_down::{down, up};
use crate::commands::resync::control::{pause_resync, resync_first, set_resync_rate};
use crate::commands::resync::invalidate::invalidate;
use crate::commands::resync::verify::{Compare, verify};
use crate::commands::role::change_role::{demote, promote};
use crate::commands::role::differing_copy::check_copies_agree;
use crate::commands::role::first_primary::check_first_primary;
use crate::commands::role::force_primary::force_primary;
use crate::commands::role::manual_placement::{
    begin_choice, end_choice, end_choice_by_up, plan_end_of_choice,
};
use crate::commands::role::move_plan::{Restart, plan_move};
use crate::commands::role::pre_promote::PrePromoteRunner;
use crate::commands::snapshot::snapshot;
use crate::commands::volume::add::add_volume;
use crate::commands::volume::delete::delete_volume;
use crate::commands::volume::map::{map, unmap};
use crate::commands::volume::refresh_guest::refresh_guest;
use crate::commands::volume::resize::{Replicas, report_room};
use crate::report::progress::Progress;
use crate::tasks::guest_pause::forwarded::ForwardedPause;
use twinblk_host::config::ResourceConfig;
use twinblk_net::request::{Answers, Asker};
use twinblk_quorum::controller::Command;

/// The type of [`carry_out`].
pub(crate) type ResourceVerbs =
    fn(&Dispatcher, Verb, Option<Duration>, Asker, &mut dyn Answers) -> Outcome;

/// Carries out `verb`. If it places the resource against its preferred node, that is recorded as the operator's choice
/// before it takes effect, so that no automatic failback undoes it.
pub(crate) fn carry_out(
    handles: &Dispatcher,
    verb: Verb,
    timeout: Option<Duration>,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Outcome {
    let (daemon, placement_file) = (&*handles.daemon, &*handles.placement_file);
    let resource = resource_of(handles, &verb, asker)?;
    let local = Local::new(daemon, &resource).dry_if(asker.is_dry_run);
    match &verb {
        Verb::Primary { force, .. } => check_first_primary(local, &handles.peers, *force, asker)?,
        Verb::Connect { peer, .. } | Verb::Disconnect { peer, .. } => {
            check_peer(daemon, peer.as_deref())?
        }
        Verb::Attach { volume, .. }
        | Verb::Detach { volume, .. }
        | Verb::Map { volume, .. }
        | Verb::Unmap { volume, .. } => {
            volume
                .map(|number| find_volume(&resource, number))
                .transpose()?;
        }
        _ => {}
    }
    let choice = begin_choice(daemon, placement_file, &verb, asker);
    let mut outcome = run(handles, local, verb, timeout, asker, answers);
    if let Some(choice) = choice {
        end_choice(daemon, placement_file, &choice, timeout, &mut outcome);
    }
    outcome
}

/// Finds the resource that `verb` names. For `up`, an unknown one is first loaded from the configuration files.
fn resource_of(
    handles: &Dispatcher,
    verb: &Verb,
    asker: Asker,
) -> Result<Arc<ResourceConfig>, ErrorReport> {
    let (daemon, name) = (&*handles.daemon, verb.resource().ok_or_else(misrouted)?);
    // Loading a resource is an `adjust`, so it needs the right to configure.
    if matches!(verb, Verb::Up { .. })
        && daemon.resources().named(name).is_none()
        && Access::Configure.admits(caller(daemon, asker, daemon.node()))
    {
        adjust(handles.adjuster(), Some(name), asker.is_dry_run)?;
        if asker.is_dry_run {
            return resource_in_files(daemon, name);
        }
    }
    find_resource(daemon, name)
}

/// Calls the command for `verb`. `local` is this node's replica of the resource. `shards` reaches the data path
/// threads, which run the replication. `claims` holds the per-resource locks that keep conflicting commands apart.
fn run(
    handles: &Dispatcher,
    local: Local<'_>,
    verb: Verb,
    timeout: Option<Duration>,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Outcome {
    let Dispatcher {
        daemon,
        quorum,
        shards,
        peers,
        mapper,
        mover,
        reporter,
        history,
        placement_file,
        claims,
        ..
    } = handles;
    let (resource, name) = (local.resource, local.name());
    let (adjuster, snapshots) = (handles.adjuster(), handles.snapshots_of(resource));
    let replicas = Replicas {
        local,
        shards,
        peers,
        asker,
    };
    match verb {
        Verb::Why { .. } => explain(local, quorum, reporter, history, placement_file),
        Verb::History { count, .. } => show_history(daemon, history, resource, count),
        Verb::Up { .. } => {
            let mut outcome = up(local, claims, quorum, shards, timeout, answers);
            // `up` also ends an operator's choice of node, so that failback applies again.
            match local.is_dry_run {
                true => plan_end_of_choice(local, placement_file, &mut outcome),
                false => end_choice_by_up(daemon, placement_file, name, &mut outcome),
            }
            outcome
        }
        Verb::Down { force, .. } => down(local, claims, quorum, shards, force, timeout, answers),
        Verb::Attach { .. } => attach(local, claims, shards, timeout),
        Verb::Detach { .. } => detach(local, claims, quorum, shards, timeout),
        Verb::Connect { .. } => set_connected(local, shards, true, timeout),
        Verb::Disconnect { .. } if local.is_dry_run => set_connected(local, shards, false, timeout),
        Verb::Disconnect { .. } => {
            let what = format!("{name} stays connected");
            let progress = &mut Progress::new(answers);
            // A guest on the Secondary does its I/O through this link. Pause it first, on whichever host it runs.
            let mut forwarded = ForwardedPause::new(daemon);
            forwarded.here(std::slice::from_ref(&resource.name), &what, progress)?;
            forwarded.on_peer(peers, Some(name), &what, progress)?;
            set_connected(local, shards, false, timeout)
        }
        Verb::PauseSync { .. } => pause_resync(local, shards, true, timeout),
        Verb::ResumeSync { .. } => pause_resync(local, shards, false, timeout),
        // The Primary asks how large the volume could become on this node. With `allows_overwrite` the sender is
        // instead becoming the first Primary, and this node lets it overwrite the data on its disks.
        Verb::Room {
            size,
            allows_overwrite,
            ..
        } => report_room(local, shards, size, allows_overwrite),
        Verb::Resize { volume, size, .. } => replicas
            .resize(volume, size, timeout, answers)
            // Resize the mapped block devices at once: the next command may grow the filesystem.
            .inspect(|_| _ = mapper.reconcile()),
        Verb::VolumeAdd { volume, force, .. } => {
            add_volume(adjuster, replicas, volume, force, timeout, answers)
        }
        Verb::VolumeDel { volume, .. } => {
            delete_volume(adjuster, replicas, snapshots, volume, timeout, answers)
        }
        Verb::Map { volume, .. } => map(local, mapper, peers, volume),
        Verb::Unmap { volume, force, .. } => unmap(local, mapper, volume, force),
        Verb::RefreshGuest { volume, .. } => refresh_guest(local, shards, volume, answers),
        Verb::SuspendIo { .. } => suspend_io(local, claims, shards, timeout),
        Verb::ResumeIo { .. } => resume_io(local, claims, shards, timeout, asker),
        Verb::Snapshot { step, .. } => snapshot(snapshots, step, timeout, asker, answers),
        Verb::Resync { max_rate, .. } => set_resync_rate(local, shards, max_rate, timeout),
        Verb::ResyncFirst { .. } => resync_first(local, &handles.resync_priorities),
        Verb::Primary { force: false, .. } => {
            promote(local, quorum, Command::Primary, false, timeout, answers)
        }
        Verb::Primary { yes_lose, .. } => {
            let yes_lose = yes_lose.as_deref();
            force_primary(local, quorum, history, yes_lose, timeout, answers)
        }
        Verb::Verify {
            repair, stop, keep, ..
        } => {
            let work = match (stop, repair) {
                (true, _) => Compare::Stop,
                (false, true) => Compare::Repair(keep),
                (false, false) => Compare::Only,
            };
            verify(local, shards, peers, work, timeout)
        }
        Verb::Invalidate {
            from, yes_discard, ..
        } => invalidate(local, shards, &from, yes_discard, timeout),
        Verb::Secondary { force, .. } => {
            let demoted = demote(local, claims, quorum, force, timeout, answers)?;
            // Send the peer the UEFI variables and TPM state that the guest wrote while it shut down.
            if let Some(transfer) =
                Transfer::of(daemon, peers, resource).filter(|_| !local.is_dry_run)
            {
                transfer.after_demotion();
            }
            Ok(demoted)
        }
        Verb::GuestState { step, .. } => handles.guest_states().run(resource, &step, asker),
        Verb::Move { to, restart, .. } => {
            let progress = &mut Progress::new(answers);
            // `restart` means that the guest is shut down and booted on `to`, even if it could be migrated live. It
            // also skips the refusal of a peer whose copy a verify has found to differ: that is how an operator chooses
            // that copy.
            if !restart && to == daemon.peer_name() {
                check_copies_agree(local)?;
            }
            let restart = match restart {
                true => Restart::Always,
                false => Restart::AsConfigured,
            };
            if local.is_dry_run {
                return plan_move(mover, resource, &to, restart, timeout, progress);
            }
            // The guest may have been started or stopped outside twinblk. Detect that before choosing `stop`, which
            // says how the guest leaves this host: by live migration, or by a shutdown.
            mover.notice_start(resource, progress);
            let stop = restart.first_choice(local);
            mover.move_resource(stop, resource, &to, timeout, progress)
        }
        Verb::PrePromote { .. } => {
            PrePromoteRunner::new(daemon, &handles.pre_promote_calls, quorum, history)
                .pre_promote(reporter, resource)
        }
        // The old Primary sends this at the end of the live migration `ticket`, to let the paused guest run here.
        // `view` is the number of the cluster's decision that makes this node the Primary.
        Verb::ReleaseGuest { ticket, view, .. } => release_guest(local, ticket, ViewNumber(view)),
        _ => Err(misrouted()),
    }
}

/// The error for a verb that the dispatcher should not have passed here. That is a bug, but no reason to stop serving.
fn misrouted() -> ErrorReport {
    let why = "the request should have been handled elsewhere: this is a bug in the daemon";
    Code::BadRequest.error("this node cannot do this", why)
}
