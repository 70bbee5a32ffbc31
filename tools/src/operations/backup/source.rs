//! Holds the volumes still while a backup reads them: by a snapshot, or else by keeping all clients out.

use std::path::{Path, PathBuf};

use replicator::admin::{
    Code, Consistency, ErrorId, ErrorReport, GuestStateReport, GuestStateStep, NewSnapshot,
    ResourceStatus, Response, SnapshotHosts, SnapshotInfo, SnapshotKind, Status, Verb,
};
use replicator::types::DiskState;
use twinblk::host::files::try_reflink;
use twinblk::host::lvm::{self, thin::ThinVolume};

use super::content::Export;
use super::digests::checksum;
use super::directory::Directory;
use super::error::{Result, refused};
use super::request;
use crate::cli;
use crate::client::nbd::Nbd;
use crate::context::Context;
use crate::context::clock::unix_millis;
use crate::operations::snapshot::{self, Reservation};

/// A volume at the instant of the backup.
pub(super) struct Volume {
    pub(super) volume: u16,
    pub(super) size: u64,
    pub(super) access: Access,
}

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
    fn exported(volume: u16, connections: Vec<Nbd>) -> Self {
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
    hold: Hold,
}

enum Hold {
    Snapshot {
        name: String,
        id: String,
    },
    /// The connection ends with the reservation, and with this host's right to serve.
    Unused {
        client: Box<Nbd>,
        _reservation: Box<Reservation>,
    },
}

/// Whether this host's disks of a resource can have snapshots. If not, only the Primary can back it up.
pub(super) fn can_snapshot(resource: &ResourceStatus) -> bool {
    disks(resource).all(|disk| match disk.canonicalize() {
        Ok(file) if file.is_file() => file.parent().is_some_and(|it| try_reflink(it).is_ok()),
        _ => lvm::Volume::of(disk).is_some(),
    })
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
    resource: &'a str,
    prefix: String,
}

fn is_thin(copy: &SnapshotInfo) -> bool {
    copy.volumes.iter().all(|it| it.kind == SnapshotKind::Thin)
}

impl<'a> Snapshots<'a> {
    pub(super) fn new(context: &'a Context, resource: &'a str, dir: &Directory) -> Self {
        let place = checksum(dir.path.as_os_str().as_encoded_bytes());
        Self {
            context,
            resource,
            prefix: format!("backup-{}-", &place[..8]),
        }
    }

    /// Removes all but the thin copies of the snapshot with the id `base`. Returns this host's copy of that.
    pub(super) fn prune(&self, base: Option<&str>) -> Result<Option<SnapshotInfo>> {
        let listing = snapshot::list(self.context, self.resource)?;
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

    /// A snapshot that stays is no reason to go without a backup. The next one tries again.
    fn remove(&self, name: &str, node: &str) {
        if let Err(report) = snapshot::remove_on(self.context, self.resource, name, node) {
            self.context.tell_error(&report);
        }
    }

    /// `base` is the id of the snapshot that the previous backup has read.
    pub(super) fn take(
        &self,
        base: Option<&str>,
        status: &Status,
        arguments: &cli::BackupCreate,
        is_unattended: bool,
    ) -> Result<Source> {
        let base = self.prune(base)?;
        let attempt =
            |freeze| match self.snapshot(base.as_ref(), status, arguments.snapshot_size, freeze) {
                Err(report) if report.id == ErrorId::SnapshotUnsupported.code() => {
                    self.unused(&report.why)
                }
                taken => taken,
            };
        match attempt(!arguments.no_freeze) {
            Err(report) if is_unattended && report.what.ends_with("cannot be frozen") => {
                let what = format!("this backup of {} is only crash-consistent", self.resource);
                let warning = ErrorReport::new(
                    Code::BackupDegraded,
                    what,
                    format!("{}: {}", report.what, report.why),
                );
                self.context
                    .tell_warning(&warning.next("check the agent in the guest"));
                attempt(false)
            }
            taken => taken,
        }
    }

    fn snapshot(
        &self,
        base: Option<&SnapshotInfo>,
        status: &Status,
        room: Option<u64>,
        freeze: bool,
    ) -> Result<Source> {
        let name = format!("{}{}", self.prefix, unix_millis());
        // The other host keeps a thin copy as the base of its own next backup. Any other would only slow its writes.
        let hosts = match disks(&status.resources[0]).all(|it| ThinVolume::of(it).is_some()) {
            true => SnapshotHosts::UpToDate,
            false => SnapshotHosts::Only(status.node.clone()),
        };
        let new = NewSnapshot {
            name: name.clone(),
            hosts,
            room,
            freeze,
        };
        let taken = snapshot::create(self.context, self.resource, new)?;
        for (node, copy) in &taken.copies {
            if *node != taken.here && !is_thin(copy) {
                self.remove(&name, node);
            }
        }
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
                    // Behind the old end, equal chunks are not in the previous backup.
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

    fn unused(&self, no_snapshot: &str) -> Result<Source> {
        let name = self.resource;
        let refusal = |why: &str| {
            refused(
                name,
                format!("this host has no snapshot of it ({no_snapshot}), and {why}"),
            )
            .next(format!(
                "stop whatever uses {name}, and run the command on its Primary"
            ))
            .next("for backups while it runs, keep its disks on LVM, XFS or btrfs")
        };
        let reservation = Reservation::take(self.context, name);
        let reservation =
            reservation.map_err(|it| refusal(&format!("cannot keep it unused: {}", it.why)))?;
        if reservation.is_half_written() {
            return Err(refused(name, "a restore or rollback of it is not finished"));
        }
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

    pub(super) fn guest_state(
        &self,
        source: &Source,
        domain: &str,
    ) -> Result<Option<GuestStateReport>> {
        match &source.hold {
            Hold::Snapshot { name, .. } => snapshot::guest_state(self.context, self.resource, name),
            Hold::Unused { .. } => {
                let (resource, domain) = (self.resource.to_owned(), domain.to_owned());
                let step = GuestStateStep::Fetch { domain };
                match request(self.context, None, Verb::GuestState { resource, step }) {
                    Ok(Response::GuestState(state)) => Ok(Some(*state)),
                    Ok(_) => Ok(None),
                    Err(report) => Err(refused(self.resource, report.why)),
                }
            }
        }
    }

    /// Refuses unless the volumes have stayed as they were. Returns the id of the snapshot.
    pub(super) fn check(&self, source: Source) -> Result<Option<String>> {
        let changed = |why| refused(self.resource, why);
        match source.hold {
            Hold::Snapshot { name, id } => {
                let listing = snapshot::list(self.context, self.resource)?;
                let id = listing.local(&name).map(|_| Some(id));
                id.ok_or_else(|| {
                    changed("its snapshot has overflowed, or was removed")
                        .next("give a thick snapshot more room with --snapshot-size")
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
