//! Backs a running guest up without a snapshot, by libvirt's pull mode: QEMU exports the disks as they were at one instant,
//! and copies old data to scratch files before the guest overwrites them.
//!
//! The socket lies in the guest's private directory, where AppArmor and SELinux let QEMU create one. libvirt grants access
//! to the scratch files itself, and removes them when the job or the guest ends.
//!
//! [`Pull::prepare`] checks that this can work, [`Pull::freeze`] freezes the guest's filesystems, and [`Pull::begin`]
//! starts the job and connects to its NBD exports. The returned [`Hold`] keeps the job alive while the data are copied,
//! and afterwards checks that the exports have shown that one instant throughout.

mod disks;
mod job;
mod scratch;

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::errno::Errno;
use twinblk_api::text::quoted;
use twinblk_api::{Consistency, ErrorReport, Status};
use twinblk_host::libvirt::Xml;
use twinblk_host::procfs::home_of;
use twinblk_host::rpc;
use twinblk_host::wait::{Timeout, Wait};

use self::disks::Disks;
use self::job::Job;
pub(crate) use self::job::{libvirt_of, recover, undo_interrupted_backup};
use self::scratch::Scratch;
use super::error::{Result, no_thread, refused};
use super::files;
use super::source::{self, Source, Volume};
use crate::client::nbd::Nbd;
use crate::client::{self, orders};
use crate::context::Context;
use crate::context::clock::unix_millis;
use crate::tasks::advice::cannot;
use crate::tasks::task::Task;

const SCRATCH_INTERVAL: Duration = Duration::from_millis(20);

/// A backup of a guest that runs here, before its job has begun. `sizes` has each volume's number and bytes, and `home`
/// is the guest's private directory.
pub(super) struct Pull<'a> {
    context: &'a Context,
    status: &'a Status,
    job: Job,
    sizes: Vec<(u16, u64)>,
    disks: Disks,
    home: GuestPath,
    scratch_dir: GuestPath,
    scratch: Scratch,
}

/// A directory in QEMU's mount namespace.
struct GuestPath {
    path: PathBuf,
    handle: File,
}

impl GuestPath {
    fn open(pid: i32, path: &Path) -> Result<Self> {
        let open = || -> std::io::Result<Self> {
            let path = std::path::absolute(path)?;
            let handle = File::open(format!("/proc/{pid}/root{}/", path.display()))?;
            Ok(Self { path, handle })
        };
        open().map_err(cannot("open the directory", path))
    }

    /// A path to the file `name` in this directory that works outside QEMU's namespace, through the open handle. It is
    /// also short enough for a socket address.
    fn reach(&self, name: &str) -> PathBuf {
        format!(
            "/proc/{}/fd/{}/{name}",
            std::process::id(),
            self.handle.as_raw_fd()
        )
        .into()
    }
}

fn no_scratch(resource: &str, dir: &Path, errno: Errno) -> ErrorReport {
    let why = format!(
        "QEMU could not save in {} what the guest overwrites meanwhile: {}",
        dir.display(),
        errno.desc()
    );
    refused(resource, why)
        .next("free some space there, or name another local directory with --scratch-dir")
}

/// The volume's counters of writes and discarded bytes. If they are unchanged, so is its content.
fn write_count(status: &Status, volume: u16) -> Option<(u64, u64)> {
    let own = status.resources[0].volume(volume)?;
    own.statistics
        .as_ref()
        .map(|it| (it.writes, it.discarded_bytes))
}

impl<'a> Pull<'a> {
    /// Checks that the guest can be backed up in pull mode, and plans the scratch space. `pid` is its QEMU's, and
    /// `directory` is that of the backups.
    pub(super) fn prepare(
        context: &'a Context,
        task: &Task,
        status: &'a Status,
        (domain, pid): (&str, i32),
        directory: &Path,
        scratch_dir: Option<&Path>,
    ) -> Result<Self> {
        let resource = &status.resources[0].name;
        let job = Job::new(context, task, &status.node, domain, directory)?;
        let disks = Disks::of(&job.domain.xml(Xml::Live)?, resource).map_err(|why| {
            refused(
                resource,
                format!("this host has no snapshot of it, and {domain} runs: {why}"),
            )
            .next("shut the guest down for the backup; or keep its volumes on LVM, XFS or btrfs")
        })?;
        // libvirt runs one job for a domain at a time. It would wait for the other one while the guest is frozen.
        if job.domain.has_job()? {
            return Err(refused(
                resource,
                format!("libvirt is migrating, saving or backing up {domain}"),
            )
            .next(format!(
                "wait until that has ended: virsh domjobinfo {}",
                quoted(domain)
            )));
        }
        let home = home_of(pid).map(PathBuf::from).ok_or_else(|| {
            refused(
                resource,
                format!("the directory of the QEMU of {domain} is unknown"),
            )
        })?;
        let scratch_dir = GuestPath::open(pid, scratch_dir.unwrap_or(&home))?;
        let sizes = client::send(context, None, rpc::snapshot_state(resource))?.sizes;
        let exported = sizes.iter().filter(|it| disks.targets.contains_key(&it.0));
        let scratch = Scratch::plan(
            &scratch_dir.reach(""),
            &Vec::from_iter(exported.map(|it| it.1)),
        );
        let scratch = scratch.map_err(|it| no_scratch(resource, &scratch_dir.path, it))?;
        Ok(Self {
            context,
            status,
            job,
            sizes,
            disks,
            home: GuestPath::open(pid, &home)?,
            scratch_dir,
            scratch,
        })
    }

    /// The guest is thawed by [`Self::begin`], or when this value is dropped.
    pub(super) fn freeze(&self) -> Result<Consistency> {
        self.job.freeze(self.context.timeout)
    }

    /// Starts the job, thaws the guest, and connects to each volume: through QEMU if it is a disk of the guest, and
    /// otherwise through the daemon.
    pub(super) fn begin(mut self, consistency: Consistency) -> Result<Source> {
        let (resource, name) = (&self.status.resources[0].name, self.job.name.clone());
        let (socket, scratch_name) = (format!("{name}.sock"), |volume| {
            format!("{name}.vol{volume}.qcow2")
        });
        let xml = self.disks.job_xml(&self.home.path.join(&socket), |it| {
            self.scratch_dir.path.join(scratch_name(it))
        });
        let xml_file = self.context.run_dir.join(format!("{name}.xml"));
        fs::write(&xml_file, xml).map_err(cannot("write", &xml_file))?;
        for volume in self.disks.targets.keys() {
            // A crash of the host may have left an old scratch file.
            fs::remove_file(self.scratch_dir.reach(&scratch_name(*volume))).ok();
        }
        let unix_millis = unix_millis();
        let begun = self.job.begin(&xml_file);
        fs::remove_file(&xml_file).ok();
        begun?;
        for (volume, size) in self
            .sizes
            .iter()
            .filter(|it| self.disks.targets.contains_key(&it.0))
        {
            let file = files::open_to_write(&self.scratch_dir.reach(&scratch_name(*volume)))?;
            self.scratch.files.push((file, *size));
        }
        let (stop_channel, watcher) = watch(self.scratch, &self.job)?;
        let consistency = self.job.end_freeze(consistency)?;

        let connect = |socket: &Path, export: &str| {
            Nbd::connect(socket, export, Timeout::Storage.get())
                .map_err(|it| refused(resource, format!("cannot open the export {export}: {it}")))
        };
        let (socket, mut volumes, mut idle) = (self.home.reach(&socket), Vec::new(), Vec::new());
        for (volume, _) in self.sizes {
            let connections = if let Some(target) = self.disks.targets.get(&volume) {
                // A block status query that races with a discard of the guest can report a false hole, but only once. So
                // holes are confirmed on a second connection.
                vec![connect(&socket, target)?, connect(&socket, target)?]
            } else {
                // QEMU cannot hold this volume at one instant, so `Hold::release` checks that nothing wrote to it.
                idle.push((volume, write_count(self.status, volume)));
                vec![connect(
                    &self.disks.socket,
                    &format!("{resource}/{volume}"),
                )?]
            };
            volumes.push(Volume::exported(volume, connections));
        }
        let hold = Hold {
            stop_channel,
            watcher,
            job: self.job,
            scratch_dir: self.scratch_dir.path,
            idle,
        };
        Ok(Source {
            volumes,
            unix_millis,
            consistency,
            hold: source::Hold::Qemu(Box::new(hold)),
        })
    }
}

/// Starts a thread that keeps preallocating space in the scratch files until the returned sender is dropped. If space
/// runs out, it ends the job before a write of the guest fails, and returns the error. It is a separate thread because
/// the backup's target may hang.
fn watch(scratch: Scratch, job: &Job) -> Result<(Sender<()>, JoinHandle<Option<Errno>>)> {
    let (domain, name) = (job.domain.clone(), job.name.clone());
    let (sender, stop_channel) = channel();
    let watch = move || loop {
        if let Err(errno) = scratch.extend()
            && domain.end_backup(&name).is_ok()
        {
            return Some(errno);
        }
        if !Wait::new(SCRATCH_INTERVAL).recv(&stop_channel).is_timeout() {
            return None;
        }
    };
    let thread = thread::Builder::new().spawn(watch);
    Ok((sender, thread.map_err(no_thread)?))
}

/// Keeps the backup job, and so the point-in-time view of the disks, alive.
pub(super) struct Hold {
    stop_channel: Sender<()>,
    watcher: JoinHandle<Option<Errno>>,
    job: Job,
    scratch_dir: PathBuf,
    /// The volumes that are no disks of the guest, with their [`write_count`].
    idle: Vec<(u16, Option<(u64, u64)>)>,
}

impl Hold {
    /// Ends the job. Fails unless all data that were read belong to one instant: the job must still be running, since
    /// an export outlives its job for a moment and then shows newer data.
    pub(super) fn release(self, context: &Context, resource: &str) -> Result<()> {
        let is_job_running = self.job.domain.is_backup_running(&self.job.name);
        drop(self.stop_channel);
        if let Ok(Some(errno)) = self.watcher.join() {
            return Err(no_scratch(resource, &self.scratch_dir, errno));
        }
        if !is_job_running? {
            let why = format!(
                "{} has moved or stopped, or its backup job was aborted",
                self.job.domain.name()
            );
            return Err(refused(resource, why).next("run the command again, on the Primary"));
        }
        for (volume, before) in self.idle {
            if before.is_none()
                || write_count(&orders::snapshot(context, Some(resource))?, volume) != before
            {
                let why = format!(
                    "this host has no snapshot of it, and something other than its guest writes to volume {volume}"
                );
                return Err(refused(resource, why).next("stop that for the backup"));
            }
        }
        Ok(())
    }
}
