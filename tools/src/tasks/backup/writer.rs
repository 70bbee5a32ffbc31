//! Writes one backup into a locked directory: takes a point-in-time image of the volumes (usually a snapshot), saves
//! the guest's definition, UEFI variables and TPM state, copies each volume, checks that the image has stayed valid,
//! and commits the *manifest*, the JSON file that makes the backup count.
//!
//! A volume's qcow2 image is incremental if the previous backup's is *extensible*: undamaged, and with a backing chain
//! that is not too long. Otherwise it is a full one. A volume's *generation* tells it from an earlier volume with the
//! same number.

use std::path::Path;

use twinblk_api::{Code, ErrorReport, Status, rfc3339_seconds};
use twinblk_host::lvm::thin::ThinVolume;

use super::content::Disk;
use super::copy::{self, Content};
use super::directory::{Directory, Manifest, Part, SCHEMA, VolumeRecord};
use super::error::{Result, damage_of, refused};
use super::meter::Meter;
use super::source::{Access, Freeze, Snapshots, Volume, domain};
use super::thin::Delta;
use super::{clocks, guest, inspect, verifier};
use crate::cli;
use crate::context::{Context, interrupt};
use crate::tasks::snapshot::{Coverage, generations, identity};
use crate::tasks::task::Task;

/// The inputs of one backup. `status` is this node's, and lists only the resource to back up.
pub(super) struct BackupWriter<'a> {
    pub(super) context: &'a Context,
    pub(super) arguments: &'a cli::BackupCreateArgs,
    pub(super) task: &'a Task,
    pub(super) freeze: Freeze,
    pub(super) status: &'a Status,
    pub(super) dir: &'a Directory,
    /// The newest backup with a valid manifest; `None` with `--full`.
    pub(super) previous: Option<&'a Manifest>,
}

impl BackupWriter<'_> {
    pub(super) fn write(&self) -> Result<Manifest> {
        // This check runs before the snapshot is taken, since a snapshot slows the guest for as long as it exists.
        let extensible = self.extensible()?;
        let snapshots = Snapshots::new(self.context, self.task, self.arguments, self.dir);
        // Within `left_to_child`, the first Ctrl-C only ends the copy. So the snapshots are still removed afterwards,
        // except for the thin one that the next backup compares with.
        let (written, _) = interrupt::left_to_child(|| {
            let written = self.write_from(&snapshots, &extensible);
            let newest = written.as_ref().ok().or(self.previous);
            if let Err(report) = snapshots.prune(newest.and_then(|it| it.snapshot.as_deref())) {
                self.context.tell_error(&report);
            }
            written
        });
        written
    }

    /// The volumes of the previous backup whose images can be backing files of the new ones. Empty for a full backup.
    fn extensible(&self) -> Result<Vec<VolumeRecord>> {
        let Some(newest) = self
            .dir
            .numbers(Part::Manifest)?
            .pop()
            .filter(|_| !self.arguments.full)
        else {
            return Ok(Vec::new());
        };
        match damage_of(verifier::extensible(self.dir, newest))? {
            Ok(volumes) if self.previous.is_some_and(|it| it.number == newest) => {
                return Ok(volumes);
            }
            // The newest backup is not the one that this run builds on, so a full backup is written.
            Ok(_) => {}
            Err(damage) => {
                let what = format!("backup {newest} is damaged, so this one is a full one");
                inspect::warn_of_damage(self.context, self.dir, what, &damage);
            }
        }
        Ok(Vec::new())
    }

    /// Takes the point-in-time image, copies it, and commits the manifest. Until the commit the new backup is only a
    /// draft.
    fn write_from(
        &self,
        snapshots: &Snapshots<'_>,
        extensible: &[VolumeRecord],
    ) -> Result<Manifest> {
        let generations = generations(self.context, &self.arguments.resource)?;
        let identity = identity(self.context, &self.arguments.resource)?;
        let draft = self.dir.begin()?;
        // `base` is the thin snapshot of the previous backup; only chunks that differ from it are read. It is not used
        // if the peer made that backup, which may hold a corrupt block of the other replica that no later write
        // replaces.
        let base = self.previous.filter(|it| it.node == self.status.node);
        let base = base.and_then(|it| it.snapshot.as_deref());
        // The omissions are the guest's data that this backup lacks. They are queried before the snapshot is taken,
        // since checking the snapshot against the replica's checksums may take hours.
        let (omissions, omissions_unknown) = match Coverage::ask(self.context, self.status) {
            Coverage::Complete => (Vec::new(), None),
            Coverage::Partial(omissions) => (omissions, None),
            Coverage::Unknown(why) => (Vec::new(), Some(why)),
        };
        let mut source = snapshots.take(base, self.status, self.freeze)?;
        // A snapshot is never dated before the last removal of a volume, so after a wrong clock its time may lie in the
        // future. The backup's time is therefore capped by the Primary's clock.
        let now = clocks::primary_unix_millis(self.context, &self.status.resources[0]);
        let time = rfc3339_seconds(source.unix_millis.min(now.unwrap_or(u64::MAX)));
        let domain = domain(self.context, &self.status.resources[0]);
        let mut guest = None;
        if let Some(domain) = domain.filter(|_| !self.arguments.no_guest_state) {
            let saved = snapshots
                .guest_state(&source, domain)
                .map_err(|report| report.next("to back up only the disks, add --no-guest-state"))?;
            guest = Some(guest::save(self.dir, draft.number, domain, &saved)?);
        }
        let open = |Volume {
                        volume,
                        size,
                        access,
                    }| {
            let generation = generations.of(volume);
            let backing = extensible
                .iter()
                .find(|it| it.is_continued_by(volume, generation, size));
            Ok(copy::Source {
                volume,
                generation,
                size,
                content: self.open(volume, access, backing.is_some())?,
                backing: self.previous.map(|it| it.number).zip(backing),
            })
        };
        let volumes: Result<Vec<_>> = source.volumes.drain(..).map(open).collect();
        let volumes = volumes.and_then(|it| self.copy(&it, draft.number));
        let consistency = source.consistency;
        // Checked before the result of the copy: if a thick snapshot has overflowed, that explains a failed read.
        let snapshot = snapshots.check(source)?;
        let manifest = Manifest {
            schema: SCHEMA.to_owned(),
            number: draft.number,
            cluster: self.status.cluster.name.clone(),
            resource: self.arguments.resource.clone(),
            identity,
            node: self.status.node.clone(),
            time,
            consistency,
            snapshot,
            volumes: volumes?,
            guest,
            omissions,
            omissions_unknown,
        };
        // After a disaster, a scheduled backup may run on the recreated, empty resource before it is restored. Its
        // zeroes must not become the newest backup.
        if manifest.is_blank() && self.previous.is_some_and(|it| !it.is_blank()) {
            let why = "it has only zeroes, unlike its last backup";
            return Err(refused(&manifest.resource, why)
                .next("restore it; or, to back it up as it is, add --full"));
        }
        draft.commit(&manifest)?;
        Ok(manifest)
    }

    /// Copies each volume into backup `number`, with progress and rate limit. Refuses a partly restored volume.
    fn copy(&self, volumes: &[copy::Source<'_>], number: u32) -> Result<Vec<VolumeRecord>> {
        for source in volumes {
            if source.is_half_written()? {
                let name = &self.arguments.resource;
                let why = format!(
                    "a rollback or restore has left {name}/{} half written",
                    source.volume
                );
                return Err(Code::HalfWritten.error(format!("{name} is not backed up"), why));
            }
        }
        let total = volumes
            .iter()
            .map(copy::Source::bytes_to_read)
            .sum::<Result<_>>()?;
        let mut meter = Meter::new(self.context, total, self.arguments.max_rate.map(u64::from));
        let copied = volumes
            .iter()
            .map(|it| it.copy(self.dir, number, &mut |bytes| meter.advance(bytes)));
        let records = copied.collect::<Result<_>>()?;
        meter.finish();
        Ok(records)
    }

    /// Opens a volume for reading. `has_backing` means that its new image is incremental.
    fn open(&self, volume: u16, access: Access, has_backing: bool) -> Result<Box<dyn Content>> {
        Ok(match access {
            Access::Export(export) => Box::new(export),
            Access::Snapshot(path) => Box::new(Disk::open(&path, None)?),
            Access::ThinSnapshot { path, base } => {
                let delta = self.delta(volume, &path, base.as_deref().filter(|_| has_backing));
                Box::new(Disk::open(&path, delta)?)
            }
        })
    }

    /// Asks the thin pool which chunks have to be read. Without an answer the backup is the same, but everything is
    /// read.
    fn delta(&self, volume: u16, path: &Path, base: Option<&Path>) -> Option<Delta> {
        let delta = Delta::of(
            &ThinVolume::of(path)?,
            base.and_then(ThinVolume::of).as_ref(),
        );
        let tell = |it: &ErrorReport| {
            self.context
                .tell(&format!("reading all of volume {volume}: {}", it.summary()))
        };
        delta.inspect_err(tell).ok()
    }
}
