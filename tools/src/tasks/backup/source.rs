//! Gives a backup a point-in-time image of a resource's volumes, a [`Source`]. [`Snapshots::take`] tries three ways, in
//! this order:
//!
//! 1. A snapshot of this host's disks: LVM thin, LVM thick, or a reflink.
//! 2. For a running guest on the Primary, libvirt's pull mode, in which QEMU exports the disks as they were.
//! 3. For an unused resource on the Primary, a reservation that keeps all other NBD clients out.
//!
//! The [`Hold`] keeps that image stable, and [`Snapshots::check`] confirms after the copy that it was. A thin snapshot
//! is kept as the *base* of the next backup, which then reads only the chunks that differ from it.

use std::path::{Path, PathBuf};

use replicator::types::{DiskState, Role};
use twinblk_api::{
    Code, Consistency, ErrorCause, ErrorReport, GuestStateReport, NewSnapshot, ResourceStatus,
    SnapshotHosts, SnapshotInfo, SnapshotKind, Status,
};
use twinblk_host::files::try_reflink;
use twinblk_host::{lvm, rpc};
use twinblk_policy::guests::condition::Action;

use super::content::Export;
use super::digests::checksum;
use super::directory::Directory;
use super::error::{Result, refused};
use super::pull::{self, Pull};
use crate::cli::BackupCreateArgs;
use crate::client::nbd::Nbd;
use crate::client::{self, orders};
use crate::context::Context;
use crate::context::clock::unix_millis;
use crate::tasks::guest::settle;
pub(super) use crate::tasks::snapshot::guest::domain;
use crate::tasks::snapshot::{self, Reservation};
use crate::tasks::task::Task;

/// A volume at the instant of the backup.
pub(super) struct Volume {
    pub(super) volume: u16,
    pub(super) size: u64,
    pub(super) access: Access,
}

/// How a volume's data are read: from the path of a snapshot, or from an NBD export of QEMU or of the daemon.
pub(super) enum Access {
    Snapshot(PathBuf),
    /// `base` is its snapshot from the previous backup.
    ThinSnapshot {
        path: PathBuf,
        base: Option<PathBuf>,
    },
    Export(Export),
}

impl Volume {
    pub(super) fn exported(volume: u16, connections: Vec<Nbd>) -> Self {
        let export = Export::new(volume, connections);
        Self {
            volume,
            size: export.size(),
            access: Access::Export(export),
        }
    }
}

pub(super) struct Source {
    pub(super) volumes: Vec<Volume>,
    pub(super) unix_millis: u64,
    pub(super) consistency: Consistency,
    pub(super) hold: Hold,
}

/// Whether the guest's agent freezes its filesystems.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freeze {
    Never,
    Required,
    /// For scheduled backups, which no operator can repeat: if the freeze fails, the backup is only crash-consistent.
    IfPossible,
}

pub(super) enum Hold {
    Qemu(Box<pull::Hold>),
    Snapshot {
        name: String,
        id: String,
    },
    /// The live volumes under a reservation. The daemon closes `client` when this host stops serving the resource, so a
    /// last read through it proves that no other host can have written meanwhile.
    Unused {
        client: Box<Nbd>,
        _reservation: Box<Reservation>,
    },
}

/// Whether this host's disks of a resource can have snapshots. If not, only the Primary can back it up.
pub(crate) fn can_snapshot(resource: &ResourceStatus) -> bool {
    disks(resource).all(|disk| match disk.canonicalize() {
        Ok(file) if file.is_file() => file.parent().is_some_and(|it| try_reflink(it).is_ok()),
        _ => lvm::Volume::of(disk).is_some(),
    })
}

/// For a dry run: fails as the snapshot of a Secondary would, if a verify has found that its replica is not what the
/// guest reads. Only the Primary knows that.
pub(super) fn check_replica(context: &Context, resource: &ResourceStatus) -> Result<()> {
    let (name, Some(primary)) = (&resource.name, resource.primary_peer()) else {
        return Ok(());
    };
    let primary = &primary.node;
    let status = client::send(context, Some(primary), rpc::status(Some(name)))?;
    let theirs = orders::only_resource(&status)?;
    let volumes = theirs.peers.iter().flat_map(|peer| &peer.volumes);
    let mut verifies = volumes.filter_map(|volume| volume.last_verify.as_ref());
    // A Primary without a disk reads this replica.
    if disks(theirs).next().is_none() || verifies.all(|it| it.unrepaired_bytes() == 0) {
        return Ok(());
    }
    let why = "a verify has found that the replica of this host is not what the guest reads";
    Err(Code::ReplicasDiffer
        .error(format!("{name} is not backed up"), why)
        .next(format!("if the copy of {primary} is the good one: twinadm verify {name} --repair --keep {primary} --wait"))
        .next(format!("a backup can be taken on {primary} meanwhile")))
}

fn disks(resource: &ResourceStatus) -> impl Iterator<Item = &Path> {
    let attached = resource
        .volumes
        .iter()
        .filter(|it| it.disk == Some(DiskState::UpToDate));
    attached.filter_map(|it| it.disk_path.as_deref().map(Path::new))
}

/// The snapshots of the backups of one resource into one directory. The directory's lock covers them.
pub(super) struct Snapshots<'a> {
    context: &'a Context,
    task: &'a Task,
    arguments: &'a BackupCreateArgs,
    resource: &'a str,
    directory: &'a Path,
    prefix: String,
}

/// Whether the snapshot that has failed with `report` could succeed without freezing the guest's filesystems. A Primary
/// of version 0.5 does not report the cause, so any failure of its snapshot is worth that attempt.
fn may_be_unfrozen(report: &ErrorReport, primary_version: impl FnOnce() -> Option<String>) -> bool {
    report.cause == Some(ErrorCause::NotFrozen)
        || report.id == Code::SnapshotFailed
            && primary_version().is_some_and(|version| version.starts_with("0.5."))
}

fn is_thin(copy: &SnapshotInfo) -> bool {
    copy.volumes.iter().all(|it| it.kind == SnapshotKind::Thin)
}

impl<'a> Snapshots<'a> {
    pub(super) fn new(
        context: &'a Context,
        task: &'a Task,
        arguments: &'a BackupCreateArgs,
        dir: &'a Directory,
    ) -> Self {
        let place = checksum(dir.path.as_os_str().as_encoded_bytes());
        Self {
            context,
            task,
            arguments,
            resource: &arguments.resource,
            directory: &dir.path,
            prefix: format!("backup-{}-", &place[..8]),
        }
    }

    /// Removes this directory's backup snapshots on both hosts, except for usable thin ones with the id `base`. Returns
    /// this host's copy of that base, if it has one.
    pub(super) fn prune(&self, base: Option<&str>) -> Result<Option<SnapshotInfo>> {
        // A failure of the other host must not leave a snapshot here, where it may slow the guest.
        let listing = snapshot::list(self.context, self.resource)
            .or_else(|_| snapshot::list_local(self.context, self.resource))?;
        let mut local = None;
        for (node, copy) in listing.copies {
            if Some(copy.id.as_str()) == base && is_thin(&copy) && copy.state.is_usable() {
                local = local.or((node == listing.here).then_some(copy));
            } else if copy.name.starts_with(&self.prefix) {
                self.remove(&copy.name, &node);
            }
        }
        Ok(local)
    }

    /// Removes a snapshot on `node`. A failure is only printed, since it is no reason to go without a backup; the next
    /// backup tries again.
    fn remove(&self, name: &str, node: &str) {
        let remove = || snapshot::remove_on(self.context, self.resource, name, node);
        // The next backup may be a day away, so one failed call is not final.
        if let Err(report) = remove().or_else(|_| remove()) {
            self.context.tell_error(&report);
        }
    }

    /// Makes the point-in-time image, in the first of the three ways that works. `base` is the id of the snapshot that
    /// the previous backup has read.
    pub(super) fn take(
        &self,
        base: Option<&str>,
        status: &Status,
        freeze: Freeze,
    ) -> Result<Source> {
        let base = self.prune(base)?;
        let snapshot = |freeze| self.snapshot(base.as_ref(), status, freeze);
        let report = match snapshot(freeze != Freeze::Never) {
            Err(report)
                if freeze != Freeze::Never
                    && may_be_unfrozen(&report, || self.primary_version(status)) =>
            {
                return self
                    .without_freeze(report, freeze)
                    .and_then(|_| snapshot(false));
            }
            Err(report) => report,
            taken => return taken,
        };
        // The other two ways are tried only if the storage has no snapshots, or no room for one.
        let is_unsupported = report.id == Code::SnapshotUnsupported;
        if !is_unsupported && report.id != Code::NoRoom {
            return Err(report);
        }
        let resource = &status.resources[0];
        if let Some(domain) = domain(self.context, resource).filter(|_| resource.is_primary()) {
            settle(
                self.context,
                &pull::libvirt_of(self.context, &status.node),
                domain,
                Action::Backup,
            )?;
        }
        // The guest may have ended or started meanwhile.
        let status = &orders::snapshot(self.context, Some(self.resource))?;
        let resource = &status.resources[0];
        let pid = resource
            .guest
            .as_ref()
            .and_then(|it| it.pid)
            .filter(|_| resource.is_primary());
        match domain(self.context, resource).zip(pid) {
            Some(guest) => {
                self.context
                    .tell(&format!("reading through QEMU, since {}", report.summary()));
                self.pull(status, guest, freeze)
            }
            _ if is_unsupported => self.unused(&report.why, resource.role),
            _ => Err(report),
        }
    }

    /// The version of the other host, if that runs the guest.
    fn primary_version(&self, status: &Status) -> Option<String> {
        let resource = status
            .resources
            .first()
            .filter(|resource| resource.guest.is_some())?;
        let primary = resource.primary_peer()?;
        Some(
            client::send(self.context, Some(&primary.node), rpc::version())
                .ok()?
                .version,
        )
    }

    /// Handles a failed freeze: returns the `failure` if the freeze is required, and otherwise warns and goes on.
    fn without_freeze(&self, failure: ErrorReport, freeze: Freeze) -> Result<Consistency> {
        if freeze == Freeze::Required {
            return Err(failure);
        }
        let what = format!("this backup of {} is only crash-consistent", self.resource);
        let warning = Code::BackupDegraded.error(what, failure.summary());
        self.context
            .tell_warning(&warning.next("check the agent in the guest"));
        Ok(Consistency::Crash)
    }

    fn pull(&self, status: &Status, guest: (&str, i32), freeze: Freeze) -> Result<Source> {
        let pull = Pull::prepare(
            self.context,
            self.task,
            status,
            guest,
            self.directory,
            self.arguments.scratch_dir.as_deref(),
        )?;
        let consistency = match freeze {
            Freeze::Never => Consistency::Crash,
            freeze => pull
                .freeze()
                .or_else(|it| self.without_freeze(it, freeze))?,
        };
        pull.begin(consistency)
    }

    fn snapshot(
        &self,
        base: Option<&SnapshotInfo>,
        status: &Status,
        freeze: bool,
    ) -> Result<Source> {
        let name = format!("{}{}", self.prefix, unix_millis());
        let new = NewSnapshot {
            name: name.clone(),
            hosts: SnapshotHosts::Only(status.node.clone()),
            room: self.arguments.snapshot_size,
            freeze,
            will_be_checked: false,
        };
        let taken = snapshot::create(self.context, self.resource, new)?;
        let copy = taken.local(&name).ok_or_else(|| {
            refused(self.resource, "only the other host could take a snapshot")
                .next("check that this host's replica is in sync, and that its thin pool is not nearly full")
        })?;
        let old = || base.iter().flat_map(|it| &it.volumes);
        let volumes = copy.volumes.iter().map(|it| Volume {
            volume: it.volume,
            size: it.size_bytes,
            access: match it.kind {
                SnapshotKind::Thin => Access::ThinSnapshot {
                    path: PathBuf::from(&it.path),
                    // The base is used only if the volume has the same size. After it has grown, chunks beyond the old
                    // end may be equal in both snapshots, although the previous backup lacks them.
                    base: old()
                        .find(|old| (old.volume, old.size_bytes) == (it.volume, it.size_bytes))
                        .map(|old| PathBuf::from(&old.path)),
                },
                SnapshotKind::Thick | SnapshotKind::Reflink => {
                    Access::Snapshot(PathBuf::from(&it.path))
                }
            },
        });
        Ok(Source {
            volumes: volumes.collect(),
            unix_millis: copy.unix_millis,
            consistency: copy.consistency,
            hold: Hold::Snapshot {
                id: copy.id.clone(),
                name,
            },
        })
    }

    /// Reads the live volumes under a reservation. `no_snapshot` says why no snapshot was possible.
    fn unused(&self, no_snapshot: &str, role: Option<Role>) -> Result<Source> {
        let name = self.resource;
        let refusal = |why: &str| {
            refused(
                name,
                format!("this host has no snapshot of it ({no_snapshot}), and {why}"),
            )
        };
        if role != Some(Role::Primary) {
            return Err(refusal("does not serve it").next("run the command on its Primary"));
        }
        let reservation = Reservation::take(self.context, name).map_err(|it| {
            refusal(&format!("cannot keep it unused: {}", it.why)).next(format!(
                "stop whatever uses {name} for the backup; or keep its disks on LVM, XFS or btrfs"
            ))
        })?;
        let client = Box::new(reservation.open(0)?);
        let volume = |&(volume, _): &(u16, u64)| {
            Ok(Volume::exported(volume, vec![reservation.open(volume)?]))
        };
        Ok(Source {
            volumes: reservation
                .volumes()
                .iter()
                .map(volume)
                .collect::<Result<_>>()?,
            unix_millis: unix_millis(),
            consistency: Consistency::Crash,
            hold: Hold::Unused {
                client,
                _reservation: Box::new(reservation),
            },
        })
    }

    /// The guest's definition, UEFI variables and TPM state that belong to `source`.
    pub(super) fn guest_state(&self, source: &Source, domain: &str) -> Result<GuestStateReport> {
        let Hold::Snapshot { name, .. } = &source.hold else {
            let state = client::send(self.context, None, rpc::guest_state(self.resource, domain));
            return state.map_err(|error| refused(self.resource, &error.report().why));
        };
        let why = format!(
            "its snapshot lacks the state of {domain}: libvirt has failed, or [net] tls is off and this is the Secondary"
        );
        snapshot::guest_state(self.context, self.resource, name)?
            .ok_or_else(|| refused(self.resource, why))
    }

    /// Refuses unless the volumes have stayed as they were. Returns the id of the snapshot.
    pub(super) fn check(&self, source: Source) -> Result<Option<String>> {
        let changed = |why| refused(self.resource, why);
        match source.hold {
            Hold::Qemu(hold) => hold.release(self.context, self.resource).map(|()| None),
            Hold::Snapshot { name, id } => {
                let listing = snapshot::list_local(self.context, self.resource)?;
                // The snapshot was valid throughout the copy if it is still listed as usable.
                let id = listing.local(&name).map(|_| Some(id));
                id.ok_or_else(|| {
                    changed("its snapshot has overflowed, or was removed")
                        .next("a thick snapshot grows only while its volume group has room: free some space there")
                })
            }
            Hold::Unused { mut client, .. } => match client.read_at(0, &mut [0; 4096]) {
                Ok(()) => Ok(None),
                Err(_) => Err(changed(
                    "this host has stopped serving it, so it may have changed",
                )),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beside_a_primary_that_names_no_cause_a_failed_snapshot_is_tried_without_a_freeze() {
        let failed = Code::SnapshotFailed.error("", "");
        for (report, version, expected) in [
            (failed.clone().caused_by(ErrorCause::NotFrozen), None, true),
            (failed.clone(), Some("0.5.0"), true),
            (failed.clone(), Some(env!("CARGO_PKG_VERSION")), false),
            (failed, None, false),
            (Code::NoRoom.error("", ""), Some("0.5.0"), false),
        ] {
            assert_eq!(
                may_be_unfrozen(&report, || version.map(str::to_owned)),
                expected,
                "{report:?} {version:?}"
            );
        }
    }
}
