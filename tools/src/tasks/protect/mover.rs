//! Moves a guest's disks to other storage through libvirt, for `guest protect` and `guest release`.
//!
//! It loops: read the domain, ask [`super::switchover`] for the next action, and carry it out. QEMU mirrors each disk
//! to its destination, and then pivots, that is, switches the guest to the copy.
//!
//! A hold means that this command keeps the guest paused: either for the pivot, or because the guest was off and its
//! QEMU was started only to copy. Each hold is saved in the command's checkpoint before it begins, so that it can be
//! ended after a crash.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use replicator::types::BLOCK_LEN;
use serde_json::json;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::sparse_marker;
use twinblk_host::files::{create_dir_all, make_private, sync_parent};
use twinblk_host::libvirt::{self, Libvirt, Scope, Start};
use twinblk_policy::guests::condition::{self, Condition};
use twinblk_policy::guests::definition::{Backing, Source, disk_with, with_volume_path};

use super::checkpoint::{Checkpoint, Direction, Hold};
use super::domain::Domain;
use super::handoff::Handoff;
use super::image::Image;
use super::plan::Facts;
use super::switchover::{Action, Transfer, next_action};
use crate::client::orders::missing;
use crate::context::Context;
use crate::context::progress::CopyProgress;
use crate::tasks::guest::block_jobs::Mirrors;
use crate::tasks::guest::defined::local_export;
use crate::tasks::guest::disk::{existing, with_copy};
use crate::tasks::guest::{EXPORT_TUNING, Endpoint, backing_of_path, block_jobs, driver, settle};
use crate::tasks::hosts::Hosts;
use crate::tasks::replica::create_md::{failed, is_device};
use crate::tasks::task::Task;

/// Moves the disks of one guest.
pub(super) struct Mover<'a> {
    context: &'a Context,
    libvirt: &'a Libvirt,
    uuid: &'a str,
    nbd_socket: String,
    task: &'a Task,
    checkpoint: &'a mut Checkpoint,
    /// Set if the guest fails over already. The peer must then get each new definition before the guest writes to the
    /// new disks.
    handoff: Option<Handoff<'a>>,
    /// The progress display of the mirrors, from the first wait until the pivot.
    progress: Option<CopyProgress<'a>>,
}

impl<'a> Mover<'a> {
    pub(super) fn new(
        hosts: &'a Hosts<'a>,
        task: &'a Task,
        facts: &'a Facts,
        checkpoint: &'a mut Checkpoint,
    ) -> Self {
        let fails_over = facts.is_managed_by(&checkpoint.resource)
            && matches!(checkpoint.direction, Direction::Protect { .. });
        let resource = facts.resource(&checkpoint.resource).filter(|_| fails_over);
        Self {
            context: hosts.context,
            libvirt: &hosts.libvirt,
            uuid: facts.domain.uuid(),
            nbd_socket: facts.socket(&checkpoint.resource),
            task,
            checkpoint,
            handoff: resource.map(|resource| Handoff {
                hosts,
                resource: &resource.name,
                domain: facts.domain.name(),
            }),
            progress: None,
        }
    }

    /// Ends the hold of an interrupted command. `pivoted` are the disks that already use their copies. The definition
    /// is written first: once the guest runs, its administrator may edit it, and a later define would overwrite that
    /// edit.
    pub(super) fn recover(&mut self, pivoted: &[Transfer]) -> Result<(), ErrorReport> {
        let domain = Domain::read(self.libvirt, self.uuid)?;
        // A failure must not keep the guest paused.
        let is_defined = !pivoted.is_empty() && self.define(&domain, pivoted).is_ok();
        self.run_from(pivoted, is_defined)
    }

    /// Moves the disks, and writes the new definition.
    pub(super) fn run(&mut self, transfers: &[Transfer]) -> Result<(), ErrorReport> {
        self.run_from(transfers, false)
    }

    /// The main loop. `was_defined` means that the definition with the new disks is written already.
    ///
    /// Each action is tried once. A failure is reported only if the guest's state calls for the same action again,
    /// since the `virsh` of a killed earlier command may have done the work. An action that succeeded and is called for
    /// again means that the copy was aborted.
    fn run_from(&mut self, transfers: &[Transfer], was_defined: bool) -> Result<(), ErrorReport> {
        let define_all = Action::Define(transfers.to_vec());
        let mut attempts: Vec<(Action, Result<(), ErrorReport>)> = Vec::new();
        loop {
            let domain = Domain::read(self.libvirt, self.uuid)?;
            let is_defined = was_defined || attempts.contains(&(define_all.clone(), Ok(())));
            let action = next_action(&domain, transfers, self.checkpoint.hold, is_defined);
            let Some(action) = action.map_err(|refusal| refusal.report(domain.name()))? else {
                return Ok(());
            };
            // The guest has powered itself off, which could not be foreseen. Its copies restart, as for a guest that
            // was off.
            if action == Action::StartPaused
                && domain.has_shut_down
                && self.checkpoint.hold.is_none()
            {
                attempts.retain(|(tried, _)| *tried == Action::StartPaused);
                self.progress = None;
            }
            let has_copied = || {
                let mut done = attempts.iter().filter(|(_, result)| result.is_ok());
                done.any(|(tried, _)| matches!(tried, Action::StartMirror(_) | Action::Wait(_)))
            };
            let earlier = attempts.iter().rfind(|(tried, _)| *tried == action);
            match (&action, earlier.map(|(_, result)| result)) {
                (_, Some(Err(report))) => return Err(report.clone()),
                (Action::StartPaused, _) if has_copied() => {
                    return Err(copy_ended(&domain, "the guest was stopped, or has crashed"));
                }
                // Waiting may repeat, and so may the end of a hold: a second one belongs to a new hold.
                (Action::Wait(_) | Action::EndHold(_), _) | (_, None) => {}
                (_, Some(Ok(()))) => {
                    let why = "the guest was restarted, or QEMU could not read the disk or write the copy";
                    return Err(copy_ended(&domain, why));
                }
            }
            let result = self.carry_out(&domain, &action);
            attempts.push((action, result));
        }
    }

    fn carry_out(&mut self, domain: &Domain, action: &Action) -> Result<(), ErrorReport> {
        match action {
            Action::ResolveVolume { target, path } => {
                let is_device = is_device(Path::new(path));
                let new = with_volume_path(&domain.definition, target, path, is_device);
                Ok(self.libvirt.define(&existing(new)?)?)
            }
            Action::UseNbd { target, export } => {
                let backing =
                    Endpoint::nbd(self.nbd_socket.as_ref(), export).backing("raw", EXPORT_TUNING);
                let new = with_copy(&domain.definition, target, &backing)?;
                Ok(self.libvirt.define(&new)?)
            }
            Action::Persist(target) => {
                let disk = existing(disk_with(&domain.live_definition, target))?;
                Ok(self.guest().attach(Scope::Config, target, disk)?)
            }
            Action::CopyImage(transfer, image) => self.copy_image(domain, transfer, image),
            Action::AwaitOff => {
                let action = condition::Action::Protect;
                settle(self.context, self.libvirt, domain.name(), action)
            }
            Action::StartPaused => {
                self.context.tell(&format!(
                    "{}: it is off; starting its QEMU paused, only to copy",
                    domain.name()
                ));
                self.save_hold(Some(Hold::Started))?;
                Ok(self.guest().start(Start::Paused)?)
            }
            Action::StartMirror(transfer) => self.start_mirror(domain, transfer),
            Action::Wait(targets) => self.wait(targets),
            Action::Pivot(targets) => self.pivot(domain, targets),
            Action::Define(transfers) => self.define(domain, transfers),
            Action::EndHold(hold) => {
                match hold {
                    // The guest is not paused any more, so only the record of the hold is left to clear.
                    _ if !matches!(domain.condition, Condition::Paused | Condition::IoError) => {}
                    Hold::Paused => match self.mirrors_since(domain)? {
                        Mirrors::Unchanged => {
                            self.handoff.map_or(Ok(()), Handoff::allow_resume)?;
                            self.guest().resume()?;
                        }
                        // A late pivot has completed. Defining the domain unchanged makes libvirt's edit durable. The
                        // guest stays paused until the next round has seen the new state.
                        Mirrors::Changed => {
                            return self.define(&Domain::read(self.libvirt, self.uuid)?, []);
                        }
                        Mirrors::Pivoting => return Err(pivot_pending(domain)),
                    },
                    // A QEMU that was started only to copy is stopped, unless somebody has let the guest run.
                    Hold::Started if self.has_run()? => {}
                    Hold::Started => self.guest().destroy()?,
                }
                self.save_hold(None)
            }
        }
    }

    /// Whether a mirror has pivoted since `domain` was read, or is pivoting. A pivot that has timed out may complete
    /// later, and a resumed guest would then write to a disk that the peer's definition does not name.
    fn mirrors_since(&self, domain: &Domain) -> Result<Mirrors, ErrorReport> {
        let Some(disk) = domain.disks().iter().find(|disk| disk.mirror.is_some()) else {
            return Ok(Mirrors::Unchanged);
        };
        // libvirt answers this only after QEMU has answered the request for the pivot.
        self.guest().block_job(&disk.target)?;
        let present = self.guest().xml(libvirt::Xml::Live)?;
        Ok(Mirrors::between(&domain.live_definition, &present))
    }

    fn inform_peer(&self) -> Result<(), ErrorReport> {
        self.handoff.map_or(Ok(()), Handoff::send)
    }

    /// Switches the disks `targets` to their copies. A running guest is paused meanwhile, and the peer gets the new
    /// definition before the guest resumes.
    fn pivot(&mut self, domain: &Domain, targets: &[String]) -> Result<(), ErrorReport> {
        // The mirrors may have become ready without a wait.
        let jobs = block_jobs::copied(&self.guest(), targets)?;
        let total = jobs.iter().flatten().map(|(_, total)| total).sum();
        self.show(total, total);
        self.progress = None;
        // Check before the pause that the peer accepts a definition.
        self.inform_peer()?;
        // Let the mirrors' NBD connections outlast a restart of the daemon, since the guest is about to depend on them.
        // A QEMU that was started only to copy is stopped after the pivot, and does not need that.
        if self.checkpoint.hold != Some(Hold::Started) {
            super::reconnect_delay::extend_for_pivot(
                &self.guest(),
                domain,
                &self.checkpoint.resource,
            );
        }
        let pauses = domain.condition.runs();
        if pauses {
            self.checkpoint.hold = Some(Hold::Paused);
        }
        self.record_volumes_in_use(targets)?;
        // The pivot runs as a shell script that outlives this process. The script keeps the task's `lock` open, and
        // resumes the guest only if the command `before_resume`, which sends the definition to the peer, succeeds.
        let before_resume = self.handoff.map(Handoff::command).unwrap_or_default();
        let lock = self.task.lock_handle();
        Ok(self.guest().pivot(targets, pauses, lock, &before_resume)?)
    }

    /// Rewrites the guest's definition so that each disk of `transfers` has its destination as its storage.
    fn define<'t>(
        &self,
        domain: &Domain,
        transfers: impl IntoIterator<Item = &'t Transfer>,
    ) -> Result<(), ErrorReport> {
        let mut definition = domain.definition.clone();
        for Transfer { target, to } in transfers {
            definition = with_copy(&definition, target, &backing(to)?).unwrap_or(definition);
        }
        Ok(self.libvirt.define(&definition)?)
    }

    /// Copies the image of a disk that the guest gets only at its next start, so that QEMU cannot mirror it. Fails if
    /// the guest was restarted or the disk changed since `before`.
    fn copy_image(
        &mut self,
        before: &Domain,
        transfer: &Transfer,
        image: &Image,
    ) -> Result<(), ErrorReport> {
        let target = &transfer.target;
        let (name, socket) = local_export(&transfer.to).ok_or_else(no_socket)?;
        let (total, mut progress) = (image.capacity()?, CopyProgress::new(self.context));
        let show = move |percent: u64| progress.show(total.saturating_mul(percent) / 100, total);
        image.copy_to(socket, name, self.task.lock_handle(), show)?;
        let is_unused = |now: &Domain| now.id == before.id && now.disk(target).is_none();
        let changed = || copy_ended(before, "the guest was restarted, or its disks were changed");
        let now = Domain::read(self.libvirt, self.uuid)?;
        if !is_unused(&now) || Image::of(&now, target).as_ref() != Some(image) {
            return Err(changed());
        }
        self.record_volumes_in_use(std::slice::from_ref(target))?;
        self.define(&now, [transfer])?;
        // libvirt has no conditional define, so the guest may have opened the image between the check and the change.
        if !transfer.is_done(&Domain::read(self.libvirt, self.uuid)?) {
            self.libvirt.define(&now.definition)?;
            return Err(changed());
        }
        self.inform_peer()
    }

    /// Records that the volumes of these disks must no longer be overwritten: from here on they may have the only copy
    /// of a write.
    fn record_volumes_in_use(&mut self, targets: &[String]) -> Result<(), ErrorReport> {
        self.checkpoint.is_partial = Some(false);
        for added in &mut self.checkpoint.added {
            added.is_scratch &= !targets.contains(&added.target);
        }
        self.checkpoint.save(self.task)
    }

    fn save_hold(&mut self, hold: Option<Hold>) -> Result<(), ErrorReport> {
        self.checkpoint.hold = hold;
        self.checkpoint.save(self.task)
    }

    /// Whether somebody has resumed the guest since it was started paused. Only QEMU knows.
    fn has_run(&self) -> Result<bool, ErrorReport> {
        let state = self.guest().monitor("query-status", &json!({}))?;
        Ok(state["status"] != "prelaunch")
    }

    fn guest(&self) -> libvirt::Domain {
        self.libvirt.domain(self.uuid)
    }

    /// Starts QEMU's mirror of one disk, and first creates the destination if that is a file.
    fn start_mirror(&self, domain: &Domain, transfer: &Transfer) -> Result<(), ErrorReport> {
        let Transfer { target, to } = transfer;
        let len = domain.capacity(self.libvirt, target)?;
        if let Source::Path(path) = to {
            let path = Path::new(path);
            ensure_image(path, len).map_err(|error| failed(path, &error))?;
        }
        let Backing {
            kind,
            driver,
            mut source,
        } = backing(to)?;
        let mut markers = Vec::new();
        if let Some((_, socket)) = local_export(to) {
            // The volume is rounded up to whole 4 KiB blocks, but QEMU mirrors only to an image of the same length. So
            // a slice hides the excess, which the guest sees from its next start on.
            if !len.is_multiple_of(BLOCK_LEN) {
                let end = format!(
                    "<slices><slice type='storage' offset='0' size='{len}'/></slices></source>"
                );
                source = source.replace("</source>", &end);
            }
            // A marker file for the QEMU process tells the daemon that the zeroes of this copy may stay unallocated.
            if !is_preallocated(domain, target, len) {
                let pids = domain.processes().into_iter();
                markers.extend(pids.map(|pid| sparse_marker(socket, pid)));
            }
        }
        for marker in &markers {
            File::create(marker).map_err(|error| failed(marker.as_ref(), &error))?;
        }
        let disk = format!("<disk type='{kind}'>{driver}{source}</disk>");
        let started = self.guest().begin_mirror(target, &disk);
        for marker in &markers {
            fs::remove_file(marker).ok();
        }
        Ok(started?)
    }

    /// Returns when all mirrors are ready, or one is gone.
    fn wait(&mut self, targets: &[String]) -> Result<(), ErrorReport> {
        block_jobs::follow(&self.guest(), targets, |done, total| {
            if done < total {
                self.show(done, total);
            }
            done < total || self.has_unready_mirror(targets)
        })
    }

    /// Whether a mirror is not ready yet. One can have all data and still never become ready, or never finish its
    /// pivot.
    fn has_unready_mirror(&self, targets: &[String]) -> bool {
        Domain::read(self.libvirt, self.uuid).is_ok_and(|now| {
            let mirror = |target: &String| now.disk(target)?.mirror.as_ref();
            targets.iter().filter_map(mirror).any(|job| !job.is_ready)
        })
    }

    fn show(&mut self, done: u64, total: u64) {
        self.progress
            .get_or_insert_with(|| CopyProgress::new(self.context))
            .show(done, total);
    }
}

/// Durably makes `path` a private file of `len` bytes. An interrupted command may have created it.
fn ensure_image(path: &Path, len: u64) -> std::io::Result<()> {
    create_dir_all(path.parent().unwrap_or(path), 0o777)?;
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).mode(0o600).open(path)?;
    file.set_len(len)?;
    file.sync_all()?;
    make_private(path)?;
    sync_parent(path)
}

/// Whether the disk is a file that has space for all its `len` bytes.
fn is_preallocated(domain: &Domain, target: &str, len: u64) -> bool {
    let Some(Source::Path(path)) = domain.disk(target).and_then(|disk| disk.source.as_ref()) else {
        return false;
    };
    fs::metadata(path).is_ok_and(|file| file.blocks().saturating_mul(512) >= len)
}

/// The disk XML for the destination `place`. With a volume, an I/O error pauses the guest, which resumes once the
/// volume is served again.
fn backing(place: &Source) -> Result<Backing, ErrorReport> {
    if let Source::Path(path) = place {
        return Ok(backing_of_path(Path::new(path), driver("raw", "")));
    }
    let (name, socket) = local_export(place).ok_or_else(no_socket)?;
    Ok(Endpoint::nbd_for_pivot(socket.as_ref(), name).backing("raw", " error_policy='stop'"))
}

fn no_socket() -> ErrorReport {
    missing("the socket of the volume")
}

fn pivot_pending(domain: &Domain) -> ErrorReport {
    let what = format!("{} stays paused", domain.name());
    let why = "QEMU has not finished the switch to its new disks";
    Code::TimedOut
        .error(what, why)
        .next("check the old and the new disks")
}

fn copy_ended(domain: &Domain, why: &str) -> ErrorReport {
    let what = format!("the copy of the disks of {} has ended early", domain.name());
    Code::LibvirtFailed.error(what, why)
}
