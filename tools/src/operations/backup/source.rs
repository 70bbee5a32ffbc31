//! Holds the volumes still while a backup reads them: by a snapshot, or else by keeping all clients out.

use std::path::PathBuf;

use replicator::admin::{
    Consistency, ErrorId, GuestStateReport, GuestStateStep, NewSnapshot, ResourceStatus, Response,
    SnapshotHosts, SnapshotInfo, SnapshotKind, Status, Verb,
};
use replicator::types::{DiskState, Role};
use twinblk::host::lvm::thin::ThinVolume;

use super::digests::checksum;
use super::directory::Directory;
use super::error::{Result, refused};
use super::request;
use crate::cli;
use crate::client::nbd::Nbd;
use crate::client::orders;
use crate::context::Context;
use crate::context::clock::unix_millis;
use crate::operations::snapshot::{self, Reservation};

/// A volume at the instant of the backup.
pub(super) struct Volume {
    pub(super) volume: u16,
    pub(super) size: u64,
    pub(super) path: PathBuf,
    pub(super) is_thin: bool,
    /// Its snapshot from the previous backup.
    pub(super) base: Option<PathBuf>,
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
    ) -> Result<Source> {
        let base = self.prune(base)?;
        let name = format!("{}{}", self.prefix, unix_millis());
        // The other host keeps a thin copy as the base of its own next backup. Any other would only slow its writes.
        let disks = status.resources[0]
            .volumes
            .iter()
            .filter(|it| it.disk == Some(DiskState::UpToDate));
        let mut disks = disks.filter_map(|it| it.disk_path.as_deref());
        let hosts = match disks.all(|it| ThinVolume::of(it.as_ref()).is_some()) {
            true => SnapshotHosts::UpToDate,
            false => SnapshotHosts::Only(status.node.clone()),
        };
        let new = NewSnapshot {
            name: name.clone(),
            hosts,
            room: arguments.snapshot_size,
            freeze: !arguments.no_freeze,
        };
        let taken = match snapshot::create(self.context, self.resource, new) {
            Err(report) if report.id == ErrorId::SnapshotUnsupported.code() => {
                return self.unused(&report.why);
            }
            taken => taken?,
        };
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
            path: PathBuf::from(&it.path),
            is_thin: it.kind == SnapshotKind::Thin,
            // Behind the old end, equal chunks are not in the previous backup.
            base: old()
                .find(|old| (old.volume, old.size_bytes) == (it.volume, it.size_bytes))
                .map(|old| PathBuf::from(&old.path)),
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
        let status = orders::snapshot(self.context, Some(name))?
            .resources
            .remove(0);
        let volume = |&(volume, size): &(u16, u64)| {
            let path = local_disk(&status, volume);
            Ok(Volume {
                volume,
                size,
                path: path.ok_or_else(|| refusal("its own replica is not up to date"))?,
                is_thin: false,
                base: None,
            })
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

fn local_disk(status: &ResourceStatus, volume: u16) -> Option<PathBuf> {
    let own = status.volumes.iter().find(|it| it.volume == volume)?;
    let is_current = status.role == Some(Role::Primary) && own.disk == Some(DiskState::UpToDate);
    own.disk_path
        .as_ref()
        .filter(|_| is_current)
        .map(PathBuf::from)
}
