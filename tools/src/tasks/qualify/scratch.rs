//! One host's part of the scratch resource, the temporary resource on which `twinadm qualify` tests: its claim, its
//! disks and its files.
//!
//! `qualify` deletes disks, so a name is not enough to know its own: a user may have a resource that is called the
//! same. Before the resource is created, each host checks that the name and the paths are free, and stores a *claim*, a
//! file that lists those paths.
//!
//! Invariant: only what a claim names is deleted, and the claim goes last. Whatever works on the scratch resource in
//! another process holds a shared lock on the claim, and the cleanup waits for that.
//!
//! A *pool* is where the disks are created: a directory (`/path`), a volume group (`vg`), or a thin pool (`vg/pool`).
//! The file also has the helpers by which the stages reach the scratch volume, and the directories of `qualify`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use replicator::meta::MetaOptions;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use twinblk_api::text::size;
use twinblk_api::{Code, ErrorReport, QUALIFY_RESOURCE, ResourceStatus};
use twinblk_host::config::Config;
use twinblk_host::wait::Timeout;
use twinblk_host::{files, lvm};

use super::guest;
use super::probe::{self, misunderstood, to_value};
use crate::client::bench::export_of;
use crate::client::local::data_node;
use crate::client::orders::{missing, only_resource, snapshot};
use crate::context::{Context, Failure};
use crate::tasks::guest::socket_of;
use crate::tasks::provision::{answering, check_place, first_disk_in, pool_of};
use crate::tasks::replica::beside;

pub(super) const NAME: &str = QUALIFY_RESOURCE;

/// The size of its volume.
pub(super) const BYTES: u64 = 256 << 20;

/// What a thin pool or a filesystem must have free: the volume gets filled, and a full pool stops every guest in it.
const FREE_MIN: u64 = 4 * BYTES;

const CLAIM_FILE: &str = "claim.json";
const WORK_DIRECTORY: &str = "work";

/// The state directory of this host's daemon.
static STATE_DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// A request from the test run to one host.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Probe {
    /// Answers with the [`Presence`].
    Survey,
    /// Answers with the pool to use without `--pool`, if there is an obvious one.
    DefaultPool,
    /// Claims the name, and the paths in this pool. Refused unless they are free.
    Claim { pool: String },
    /// Stores a claim again, after a disk that ignores flushes has lost it in a power cut.
    RestoreClaim { pool: String },
    /// Deletes what is claimed, once the resource is removed.
    Sweep,
}

/// What a host has under the name of the scratch resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Presence {
    Nothing,
    /// A claim, with or without the resource.
    Claimed,
    /// A claim whose lock another process holds, since it still works on the scratch resource.
    Busy,
    /// A resource that `qualify` has not created.
    Foreign,
}

/// The paths of the scratch resource's disk and metadata on this host.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Claim {
    disk: PathBuf,
    meta: PathBuf,
}

impl Claim {
    /// The paths that `create` uses in `pool`.
    fn in_pool(pool: &str) -> Self {
        let disk = first_disk_in(pool, NAME);
        let meta = beside::place(NAME, &disk, Some(BYTES), MetaOptions::default()).path;
        Self {
            disk: disk.into(),
            meta: meta.into(),
        }
    }

    fn read(context: &Context) -> Result<Option<Self>, Failure> {
        let path = qualify_dir(context)?.join(CLAIM_FILE);
        match fs::read(&path) {
            // A claim that a power cut has damaged proves nothing.
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unusable(&path, &error)),
        }
    }
}

pub(super) fn answer(context: &Context, probe: Probe) -> Result<Value, Failure> {
    match probe {
        Probe::Survey => to_value(&survey(context)?),
        Probe::DefaultPool => to_value(&default_pool(context)?),
        Probe::Claim { pool } => to_value(&claim(context, &pool)?),
        Probe::RestoreClaim { pool } => {
            to_value(&store(context, CLAIM_FILE, &Claim::in_pool(&pool))?)
        }
        Probe::Sweep => to_value(&sweep(context)?),
    }
}

fn survey(context: &Context) -> Result<Presence, Failure> {
    let presence = presence(
        Claim::read(context)?.as_ref(),
        configured_disks(context)?.as_deref(),
    );
    let is_busy = || {
        let locked = lock(context, FlockOperation::NonBlockingLockExclusive);
        locked.map(|file| file.is_none())
    };
    Ok(match presence {
        Presence::Claimed if is_busy()? => Presence::Busy,
        presence => presence,
    })
}

/// Whose the name is, given this host's claim and the `disks` of a configured resource with that name. Pure.
fn presence(claim: Option<&Claim>, disks: Option<&[PathBuf]>) -> Presence {
    match (claim, disks) {
        (None, None) => Presence::Nothing,
        (Some(_), None) => Presence::Claimed,
        (Some(claim), Some([disk])) if claim.disk == *disk => Presence::Claimed,
        (_, Some(_)) => Presence::Foreign,
    }
}

/// This host's disks of the configured resource with the scratch name; `None` if there is no such resource. The list is
/// empty if its file is invalid.
fn configured_disks(context: &Context) -> Result<Option<Vec<PathBuf>>, Failure> {
    let usable = context.load_usable();
    let usable = usable.map_err(|found| context.refuse(&found))?;
    let config = &usable.checked.config;
    let Some(resource) = config.resource(NAME) else {
        return Ok(usable.refusal_of(NAME).map(|_| Vec::new()));
    };
    let node = data_node(config, &answering(context)?)?;
    Ok(Some(resource.data_disks(node).cloned().collect()))
}

/// The pool of this host's first resource, or else its only volume group.
fn default_pool(context: &Context) -> Result<Option<String>, Failure> {
    let (config, node) = (context.load_config()?.config, answering(context)?);
    let others = config.resources.iter().filter(|it| it.name != NAME);
    let mut pools = others.filter_map(|resource| pool_with(&config, &resource.name, &node));
    Ok(pools.next().or_else(|| {
        let mut groups = lvm::groups().ok().filter(|all| all.len() == 1)?;
        groups.pop()
    }))
}

/// Like [`pool_of`], but names the thin pool: its volume group may have no free extents.
fn pool_with(config: &Config, resource: &str, node: &str) -> Option<String> {
    let pool = pool_of(config, resource, node)?;
    let volume = config.resource(resource)?.volumes.first()?;
    let disk = &volume.replica(config.node_id(node)?).disk;
    let thin = lvm::Volume::of(disk).and_then(|volume| volume.thin_pool().ok()?);
    Some(thin.map_or(pool.clone(), |thin| format!("{pool}/{thin}")))
}

/// Stores a claim, after checking that the name and both paths are unused and that `pool` has room.
fn claim(context: &Context, pool: &str) -> Result<(), Failure> {
    match survey(context)? {
        Presence::Nothing => {}
        Presence::Claimed | Presence::Busy => return Err(busy(&answering(context)?).into()),
        Presence::Foreign => return Err(name_taken(&answering(context)?).into()),
    }
    let claim = Claim::in_pool(pool);
    for path in [&claim.disk, &claim.meta] {
        if exists(path)? {
            let what = format!("{} exists on {}", path.display(), answering(context)?);
            let report = Code::ScratchTaken.error(what, "qualify has not created it");
            return Err(report.next("name another place with --pool").into());
        }
    }
    check_place(context, &claim.disk)?;
    check_room(&answering(context)?, pool, shared_room(pool)?)?;
    store(context, CLAIM_FILE, &claim)
}

/// The free bytes of a directory's filesystem or of a thin pool, into which other guests' disks may still grow. `None`
/// for a plain volume group, whose volumes are fully allocated.
fn shared_room(pool: &str) -> Result<Option<u64>, Failure> {
    Ok(match pool.split_once('/') {
        None => None,
        Some(("", _)) => {
            let free = files::free_bytes(Path::new(pool));
            Some(free.map_err(|error| unusable(Path::new(pool), &error))?)
        }
        Some((group, name)) => {
            let free = lvm::Volume::new(group, name).free_in_thin_pool();
            Some(free.map_err(ErrorReport::from)?)
        }
    })
}

fn check_room(node: &str, pool: &str, shared_room: Option<u64>) -> Result<(), ErrorReport> {
    let Some(free) = shared_room.filter(|free| *free < FREE_MIN) else {
        return Ok(());
    };
    let what = format!("{pool} is almost full on {node}");
    let [free, needed] = [free, FREE_MIN].map(size);
    let why = format!("{free} are free, and qualify needs {needed} to leave room for other guests");
    let next = "make room there, or name another place with --pool";
    Err(Code::NoRoom.error(what, why).next(next))
}

pub(super) fn name_taken(node: &str) -> ErrorReport {
    let what = format!("{node} has a resource that is called {NAME}");
    let why = "qualify needs that name, and touches no resource that it has not created";
    Code::ScratchTaken.error(what, why)
}

/// Also finds a logical volume that is not active.
fn exists(path: &Path) -> Result<bool, ErrorReport> {
    Ok(match lvm::Volume::of(path) {
        Some(volume) => volume.lookup(BYTES)? != lvm::Found::Nothing,
        None => path.symlink_metadata().is_ok(),
    })
}

/// Deletes the test guest's domain, the claimed disks, the daemon's files about the resource, and last the claim.
/// Refuses while the resource is configured, or another process holds the claim's lock.
fn sweep(context: &Context) -> Result<(), Failure> {
    let Some(claim) = Claim::read(context)? else {
        return Ok(());
    };
    let exclusive_lock = lock(context, FlockOperation::NonBlockingLockExclusive)?;
    if exclusive_lock.is_none() || configured_disks(context)?.is_some() {
        return Err(busy(&answering(context)?).into());
    }
    // An error of libvirt is returned only after the disks are deleted.
    let undefined = guest::clean(context);
    for path in [&claim.disk, &claim.meta] {
        match lvm::Volume::of(path) {
            Some(volume) if exists(path)? => volume.remove().map_err(ErrorReport::from)?,
            Some(_) => {}
            None => files::remove(path).map_err(|error| unusable(path, &error))?,
        }
    }
    undefined?;
    for path in daemon_state_files(context)? {
        files::remove(&path).map_err(|error| unusable(&path, &error))?;
    }
    // The daemon creates this directory even just to list snapshots. It is empty by now.
    fs::remove_dir(state_directory(context)?.join("snapshots").join(NAME)).ok();
    let qualify_dir = qualify_dir(context)?;
    let removed = match fs::remove_dir_all(qualify_dir.join(WORK_DIRECTORY)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => files::remove(&qualify_dir.join(CLAIM_FILE)),
    };
    removed.map_err(|error| unusable(&qualify_dir, &error))?;
    // This fails, as intended, if the directory holds the stored result of the last run.
    fs::remove_dir(qualify_dir).ok();
    Ok(())
}

/// The files in which the daemon remembers a resource's guest, clients and backups. It keeps them after the resource is
/// removed, for a peer or a process that may return, so the next run would inherit them.
fn daemon_state_files(context: &Context) -> Result<[PathBuf; 7], Failure> {
    let socket = socket_of(context, &context.load_config()?.config, NAME)?;
    let backups = state_directory(context)?.join("backups");
    Ok([
        context.run_dir.join(format!("guardian/{NAME}.memo")),
        context.run_dir.join(format!("guardian/{NAME}.killed")),
        context.run_dir.join(format!("guardian/{NAME}.stopped")),
        socket.with_file_name(format!(".{NAME}.guests")),
        socket.with_file_name(format!(".{NAME}.writes")),
        backups.join(format!("{NAME}.events")),
        backups.join(format!("{NAME}.time")),
    ])
}

pub(super) fn busy(node: &str) -> ErrorReport {
    let what = format!("{NAME} is still in use on {node}");
    Code::Busy.error(what, "a step of qualify has not ended there")
}

/// Locks the claim. `None` if there is none, or if the lock is taken.
fn lock(context: &Context, operation: FlockOperation) -> Result<Option<File>, Failure> {
    let path = qualify_dir(context)?.join(CLAIM_FILE);
    let file = File::open(&path).ok();
    // The cleanup may have ended while this waited.
    Ok(file.filter(|file| flock(file, operation).is_ok() && path.exists()))
}

/// Takes a shared lock on the claim, so that the cleanup waits while the returned file is open. Refused unless this
/// host has a claim.
pub(super) fn use_claim(context: &Context) -> Result<File, Failure> {
    let file = lock(context, FlockOperation::LockShared)?;
    file.ok_or_else(|| {
        let why = "the host has lost its claim on the name, or no run has made one";
        Code::NoSuchResource
            .error("there is no scratch resource", why)
            .into()
    })
}

/// Locks the claim if `resource` is the scratch resource. The worker process that creates it outlives a killed
/// `qualify`, and the cleanup must wait for it.
pub(crate) fn delay_cleanup(context: &Context, resource: &str) -> Option<File> {
    (resource == NAME).then(|| use_claim(context).ok())?
}

/// The scratch resource as the node of `context` sees it.
pub(super) fn status(context: &Context) -> Result<ResourceStatus, ErrorReport> {
    only_resource(&snapshot(context, Some(NAME))?).cloned()
}

/// The socket on which this host serves the scratch volume, as the export [`NAME`].
pub(super) fn socket(context: &Context) -> Result<PathBuf, ErrorReport> {
    let export = status(context)?.volumes.first().and_then(export_of);
    let (socket, _) = export.ok_or_else(|| missing("the export of the scratch volume"))?;
    Ok(socket.into())
}

/// This host's directory for the files of the stages. The cleanup removes it.
pub(super) fn directory(context: &Context) -> Result<PathBuf, Failure> {
    let path = qualify_dir(context)?.join(WORK_DIRECTORY);
    files::create_dir_all(&path, 0o700).map_err(|error| unusable(&path, &error))?;
    Ok(path)
}

/// The directory of all that `qualify` keeps on this host. It may not exist.
pub(super) fn qualify_dir(context: &Context) -> Result<PathBuf, Failure> {
    Ok(state_directory(context)?.join("qualify"))
}

/// Durably replaces a file in [`qualify_dir`].
pub(super) fn store(context: &Context, name: &str, value: &impl Serialize) -> Result<(), Failure> {
    let (qualify_dir, text) = (qualify_dir(context)?, to_value(value)?.to_string());
    files::create_dir_all(&qualify_dir, 0o700)
        .and_then(|()| files::replace_private(&qualify_dir.join(name), text))
        .map_err(|error| unusable(&qualify_dir, &error))
}

pub(super) fn note_state_directory(path: PathBuf) {
    STATE_DIRECTORY.get_or_init(|| path);
}

/// The daemon's state directory, cached. The daemon passes it to each worker process, so this asks a worker. The
/// daemon's host report has it too, but waits for libvirt.
pub(super) fn state_directory(context: &Context) -> Result<&'static Path, Failure> {
    if let Some(path) = STATE_DIRECTORY.get() {
        return Ok(path);
    }
    let here = context.here();
    let answer = probe::send(&here, &probe::Probe::StateDirectory, Timeout::Change.get())?;
    let path: PathBuf = serde_json::from_value(answer).map_err(|error| misunderstood(&error))?;
    Ok(STATE_DIRECTORY.get_or_init(|| path))
}

pub(super) fn unusable(path: &Path, error: &io::Error) -> Failure {
    let what = format!("{} cannot be used", path.display());
    Code::DirectoryUnusable
        .error(what, error.to_string())
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_that_the_scratch_volume_would_fill_is_refused() {
        let is_used = |free| check_room("kvm-a", "vg0/thin", free).is_ok();
        let rooms = [Some(BYTES + 4096), Some(1 << 30), None];
        assert_eq!(rooms.map(is_used), [false, true, true]);
    }

    #[test]
    fn guests_share_the_room_of_a_directory_but_not_that_of_a_volume_group() {
        let room = |pool| shared_room(pool).ok().unwrap();
        assert_eq!([room("/proc/images"), room("vg0")], [Some(0), None]);
    }

    #[test]
    fn a_resource_is_the_scratch_one_only_on_the_claimed_disk() {
        let claim = Claim::in_pool("vg0/thin");
        assert_eq!(claim.meta, Path::new("/dev/vg0/twinblk-qualify.md"));
        let own = PathBuf::from("/dev/vg0/twinblk-qualify");
        let other = PathBuf::from("/dev/vg0/mail");
        for (claim, disks, expected) in [
            (None, None, Presence::Nothing),
            (Some(&claim), None, Presence::Claimed),
            (Some(&claim), Some(vec![own.clone()]), Presence::Claimed),
            (None, Some(vec![own.clone()]), Presence::Foreign),
            (Some(&claim), Some(vec![other.clone()]), Presence::Foreign),
            (Some(&claim), Some(vec![own, other]), Presence::Foreign),
            (Some(&claim), Some(vec![]), Presence::Foreign),
        ] {
            assert_eq!(presence(claim, disks.as_deref()), expected, "{disks:?}");
        }
    }
}
