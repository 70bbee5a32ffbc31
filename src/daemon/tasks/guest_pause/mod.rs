//! Pauses the guests that would get I/O errors when this daemon process ends and their disks lose their connections. An
//! example is a guest that was moved onto a replicated volume while it ran. `ResumeMonitor`, a background job, resumes
//! them: in the next process, or in this one if it does not end after all.
//!
//! Invariant: from before such a pause until after the resume, a [`Pause`] names the guest.
//!
//! Whether a guest needs the pause depends on QEMU's reconnect delay and error policy for each of its disks. A
//! [`Pause`] is a file in the run directory, so it survives the restart.
//!
//! A guest is *fragile* if even the shortest interruption may give it an error, and *managed* if the resource's
//! configuration names it.

pub(crate) mod forwarded;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use twinblk_api::{Code, ErrorReport};

use crate::report::errors::guest_fault;
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::running_guest::RunningGuest;
use crate::workloads::pause_record::{Pause, Pauses};
use twinblk_datapath as shard;
use twinblk_datapath::snapshot::NbdClient;
use twinblk_host::config::ResourceConfig;
use twinblk_host::libvirt::Libvirt;
use twinblk_host::wait::{Deadline, Wait, fixed};
use twinblk_os::threads::in_pool;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::risk::Management;

/// Guests that are paused or resumed at the same time. Each takes a thread and a `virsh`.
pub(crate) const PARALLEL_MAX: usize = 16;

/// A guest's process, and a resource whose volumes it has opened.
#[derive(Clone)]
pub(crate) struct VolumeUse {
    pub(crate) pid: i32,
    pub(crate) resource: Arc<ResourceConfig>,
    pub(crate) volume_count: usize,
}

impl VolumeUse {
    /// All uses of volumes by guests of this host, by NBD or vhost-user, even if the guest is disconnected at the
    /// moment.
    pub(crate) fn all(daemon: &Daemon) -> Vec<Self> {
        let of_resource = |resource: Arc<ResourceConfig>| {
            let connected = daemon
                .read(|board| Some(Arc::clone(&board.shard_state(resource.id())?.nbd_clients)))?;
            let socket = daemon.nbd_socket(&resource.name);
            Some(Self::of(&resource, &socket, &connected))
        };
        daemon
            .resources()
            .all()
            .into_iter()
            .filter_map(of_resource)
            .flatten()
            .collect()
    }

    /// The guests that use `resource`: the `connected` clients, and the processes on record for `socket`, which may be
    /// reconnecting.
    fn of(resource: &Arc<ResourceConfig>, socket: &Path, connected: &[NbdClient]) -> Vec<Self> {
        let row = resource.row();
        let recorded = shard::owners_on_record(socket, |_| true).into_iter();
        // The record has each volume's place in the resource's address space. Convert that to its index in the
        // configuration.
        let recorded = recorded.map(|(pid, place)| (pid, row.index_at(place)));
        let connected = connected
            .iter()
            .filter_map(|client| Some((client.pid?, Some(client.disk_index()))));
        let mut disks = BTreeMap::<i32, BTreeSet<_>>::new();
        for (pid, disk) in recorded.chain(connected) {
            disks.entry(pid).or_default().insert(disk);
        }
        let guests = disks.into_iter().filter(|(pid, _)| shard::is_guest(*pid));
        Vec::from_iter(guests.map(|(pid, disks)| Self {
            pid,
            resource: Arc::clone(resource),
            volume_count: disks.len(),
        }))
    }
}

/// Which guests are paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// All guests that a long interruption would hurt.
    All,
    /// Like `All`, for guests on a Secondary whose I/O is forwarded to the Primary. There not even a managed guest is
    /// resumed after an I/O error.
    Forwarded,
    /// Only the fragile guests, for the short gap of a `reexec`.
    Fragile,
}

/// A guest that needs a pause, and may still run.
#[derive(Debug)]
pub(crate) struct NotPaused {
    resource: String,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("neither libvirt nor twinblk has started process {pid}")]
    NoMonitor { pid: i32 },
    #[error("{}", guest_fault(.0))]
    Hypervisor(Fault),
    #[error("the pause cannot be recorded in the run directory: {0}")]
    System(io::Error),
    #[error("libvirt or QEMU has not answered in time")]
    TimedOut,
}

impl NotPaused {
    pub(crate) fn report(&self, what: String) -> ErrorReport {
        let Self { resource, cause } = self;
        let why =
            format!("a guest on {resource} may get I/O errors, and cannot be paused: {cause}");
        Code::GuestNotPaused.error(what, why)
    }
}

/// Pauses each guest of this host that needs it, and calls `on_wait` several times a second meanwhile. They are resumed
/// when the returned lock is dropped, unless the daemon is stopping by then.
pub(crate) fn pause_guests(
    daemon: &Daemon,
    scope: Scope,
    on_wait: &mut dyn FnMut(),
) -> Result<Option<fs::File>, NotPaused> {
    // Do not insist on libvirt's answers: the stop waits for each of them, and QEMU's command line usually shows the
    // same settings.
    let libvirt = daemon.libvirt().best_effort();
    pause_all(daemon, &libvirt, VolumeUse::all(daemon), scope, on_wait)
}

/// Pauses the guests of `uses` in parallel, within [`fixed::STOP_PAUSE`]. Returns the lock that keeps them paused, or
/// the first failure.
fn pause_all(
    daemon: &Daemon,
    libvirt: &Libvirt,
    mut uses: Vec<VolumeUse>,
    scope: Scope,
    on_wait: &mut dyn FnMut(),
) -> Result<Option<fs::File>, NotPaused> {
    if uses.is_empty() {
        return Ok(None);
    }
    let (run_dir, deadline) = (daemon.run_dir(), Deadline::after(fixed::STOP_PAUSE));
    let failed = |uses: &[VolumeUse], cause| NotPaused {
        resource: uses[0].resource.name.clone(),
        cause,
    };
    let lock = Pauses::of(run_dir)
        .lock_to_pause(Wait::new(deadline).reporting(&mut *on_wait))
        .map_err(|error| failed(&uses, Cause::System(error)))?;
    uses.sort_by_key(|used| used.pid);
    let guests = Vec::from_iter(uses.chunk_by(|one, next| one.pid == next.pid));
    let jobs = guests.iter().map(|uses| {
        let (run_dir, libvirt, uses) = (run_dir.to_owned(), libvirt.clone(), uses.to_vec());
        move || match deadline.left().is_zero() {
            true => Err(Cause::TimedOut),
            false => pause(&Pauses::of(&run_dir), &libvirt, &uses, scope),
        }
    });
    let results = in_pool("guest-pause", PARALLEL_MAX, jobs);
    let mut failure = None;
    // Continue after a failure: a daemon that has got SIGTERM stops anyway, and the other guests need their pause.
    for (uses, result) in guests.iter().zip(results) {
        on_wait();
        let answer = Wait::new(deadline).reporting(&mut *on_wait).recv(&result);
        let result = answer.known().unwrap_or(Err(Cause::TimedOut));
        // A guest that has ended meanwhile needs nothing.
        let cause = result.err().filter(|_| shard::is_guest(uses[0].pid));
        failure = failure.or(cause.map(|cause| failed(uses, cause)));
    }
    failure.map_or(Ok(Some(lock)), Err)
}

/// Pauses the one guest of `uses` if it needs that.
fn pause(
    pauses: &Pauses,
    libvirt: &Libvirt,
    uses: &[VolumeUse],
    scope: Scope,
) -> Result<(), Cause> {
    let pid = uses[0].pid;
    let (mut needs_pause, mut is_fragile, mut reachable) = (false, false, None);
    for used in uses {
        let Some(guest) = RunningGuest::of(pid, &used.resource, libvirt) else {
            return Ok(());
        };
        // twinblk resumes a managed guest on the Primary after an I/O error, so fewer of its disks need the pause.
        for disk in guest.disks(&used.resource.name, used.volume_count) {
            needs_pause |= disk
                .needs_pause(guest.management == Management::Managed && scope != Scope::Forwarded);
            is_fragile |= disk.is_fragile();
        }
        reachable = reachable.or(guest.control.map(|control| (guest.name, control)));
    }
    match scope {
        Scope::All | Scope::Forwarded if needs_pause => {}
        Scope::Fragile if is_fragile => {}
        _ => return Ok(()),
    }
    let paused = reachable
        .ok_or(Cause::NoMonitor { pid })
        .and_then(|(name, control)| {
            let is_running = control.is_running().map_err(Cause::Hypervisor)?;
            let resources = uses.iter().map(|used| used.resource.name.clone()).collect();
            let pause =
                Pause::new(pid, name, control, resources, is_running).map_err(Cause::System)?;
            // Record the pause before making it, so that the guest is resumed even if this process dies now.
            pauses.add(&pause).map_err(Cause::System)?;
            if is_running {
                tracing::info!(
                    resource = uses[0].resource.name,
                    "pausing {} until its disks are served again",
                    pause.name
                );
                pause.control.pause().map_err(Cause::Hypervisor)?;
            }
            Ok(())
        });
    // A failure matters only for a fragile guest. Any other survives a short interruption without the pause.
    if is_fragile { paused } else { Ok(()) }
}
