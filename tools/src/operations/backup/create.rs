//! `backup RES --to DIR`.

use replicator::admin::text::{duration, size_word};
use replicator::admin::{
    BackupEvent, ErrorId, ErrorReport, Status, exit, rfc3339_seconds, unix_seconds,
};
use serde_json::json;
use twinblk::host::lvm::thin::ThinVolume;

use super::chain::{Chain, DEPTH_MAX, open_digests};
use super::copy::{self, Target};
use super::directory::{Directory, Manifest, Part, SCHEMA, VolumeRecord};
use super::error::{Result, refused};
use super::extents::{self, Extents};
use super::host::{self, Duty};
use super::meter::Meter;
use super::qcow2::{self, CLUSTER};
use super::source::{Snapshots, Volume};
use super::thin::Delta;
use super::{digests, guest, retention, schedule};
use crate::cli;
use crate::client::orders::{self, put_plan};
use crate::context::clock::unix_millis;
use crate::context::interrupt;
use crate::context::{Context, Failure, Output};
use crate::operations::snapshot::{omissions, warn_of_omissions};

/// A Primary leaves scheduled backups to its Secondary until one fails, or the last is this many times as old as asked.
const PRIMARY_AGE_FACTOR: u64 = 3;

type Outcome = std::result::Result<u8, Failure>;

pub(super) fn create(context: &Context, arguments: &cli::BackupCreate) -> Outcome {
    let context = &super::here(context, "backup")?;
    let status = orders::snapshot(context, Some(&arguments.resource))?;
    let Some(age) = arguments.scheduled else {
        return create_if_due(context, arguments, &status);
    };
    schedule::note(context, &status, &schedule::scheduled(arguments, age));
    let outcome = create_if_due(context, arguments, &status);
    if let Err(Failure::Report(report)) = &outcome
        && report.exit != exit::INTERRUPTED
    {
        schedule::note(context, &status, &schedule::failed(&status.node, report));
    }
    outcome
}

fn create_if_due(context: &Context, arguments: &cli::BackupCreate, status: &Status) -> Outcome {
    let name = arguments.resource.as_str();
    let skip = |why: String| -> Outcome {
        context.tell_result(&format!("no backup of {name} is due here: {why}"));
        Ok(exit::OK)
    };
    let is_scheduled = arguments.scheduled.is_some();
    let peer = match host::duty(&status.resources[0], &status.node) {
        Duty::Unfit(why) if is_scheduled => return skip(why.to_string()),
        Duty::Unfit(why) => {
            return Err(refused(name, why.to_string()).next(why.remedy(name)).into());
        }
        Duty::Peer(peer) => Some(peer),
        Duty::Here => None,
    };
    let note_success =
        |unix_seconds| schedule::note(context, status, &BackupEvent::Succeeded { unix_seconds });
    let is_alarmed = status
        .problems()
        .iter()
        .any(|it| it.is(ErrorId::BackupStale));
    let why_not_due = |newest: &Option<Manifest>| {
        let time = unix_seconds(&newest.as_ref()?.time)?;
        // Clocks differ, but a backup from far in the future must not stop the schedule.
        let age = time.abs_diff(unix_millis() / 1000);
        let (due, old) = (arguments.scheduled?.as_secs(), duration(age));
        match peer.filter(|_| !is_alarmed) {
            Some(peer) if age < due.saturating_mul(PRIMARY_AGE_FACTOR) => Some(format!(
                "the last one is {old} old, and {peer} is its Secondary"
            )),
            _ => (age < due).then(|| format!("the last one is {old} old")),
        }
    };
    // Without the lock, which would get in the way of the host whose turn it is.
    let unlocked = arguments
        .to
        .exists()
        .then(|| Directory::open(&arguments.to))
        .transpose()?;
    let seen = unlocked
        .as_ref()
        .map(|dir| newest(dir, status, arguments.full));
    let seen = seen.transpose()?.flatten();
    if let Some(why) = why_not_due(&seen).filter(|_| !is_alarmed || context.dry_run) {
        return skip(why);
    }
    if context.dry_run {
        let previous = seen.filter(|_| !arguments.full);
        return put_plan(
            context,
            &plan(arguments, unlocked.as_ref(), previous.as_ref())?,
        );
    }
    let dir = match Directory::open_exclusive(&arguments.to) {
        Err(busy) if is_scheduled && busy.id == ErrorId::BackupBusy.code() => {
            return skip(busy.why);
        }
        dir => dir?,
    };
    let previous = newest(&dir, status, arguments.full)?;
    let expire = || retention::expire(&dir, arguments.keep.map_or(usize::MAX, usize::from));
    if let Some(why) = why_not_due(&previous) {
        // The directory is back, or only the dropping of old backups has failed.
        if is_alarmed && let Some(time) = previous.and_then(|it| unix_seconds(&it.time)) {
            for number in expire()? {
                context.tell(&format!("backup {number} is dropped"));
            }
            note_success(time);
        }
        return skip(why);
    }
    let previous = previous.filter(|_| !arguments.full);
    if let Some(peer) = peer {
        context.tell(&format!(
            "this is the Primary; a backup on {peer} would spare this host"
        ));
    }

    let backup = Backup {
        context,
        arguments,
        status,
        dir: &dir,
        previous: previous.as_ref(),
    };
    let snapshots = Snapshots::new(context, name, &dir);
    // A thick snapshot that stayed would slow the guest, so the first Ctrl-C only ends the copy.
    let (written, _) = interrupt::left_to_child(|| {
        let written = backup.write(&snapshots);
        let newest = written.as_ref().ok().or(backup.previous);
        if let Err(report) = snapshots.prune(newest.and_then(|it| it.snapshot.as_deref())) {
            context.tell_error(&report);
        }
        written
    });
    let manifest = written?;
    note_success(unix_seconds(&manifest.time).unwrap_or_default());
    let is_incremental = manifest.volumes.iter().any(|it| it.incremental);
    context.tell(&format!(
        "backup {} of {name} is {}: {}, {}; {} read, {} written",
        manifest.number,
        if manifest.omissions.is_empty() {
            "complete"
        } else {
            "partial"
        },
        if is_incremental {
            "incremental"
        } else {
            "full"
        },
        manifest.consistency.word(),
        size_word(manifest.sum(|it| it.read_bytes)),
        size_word(manifest.sum(|it| it.written_bytes)),
    ));
    let subject = format!("backup {}", manifest.number);
    warn_of_omissions(context, status, &subject, &manifest.omissions);
    let dropped = expire();
    if context.output == Output::Json {
        let dropped = dropped.as_deref().unwrap_or_default();
        context.put_json(&json!({ "backup": manifest, "dropped": dropped }), false)?;
    }
    let only = "the new backup is kept; the next one tries again to drop old ones";
    for number in dropped.map_err(|it| it.next(only))? {
        context.tell(&format!("backup {number} is dropped"));
    }
    Ok(exit::OK)
}

/// The newest backup. Refuses a directory with those of another resource.
fn newest(dir: &Directory, status: &Status, skips_damaged: bool) -> Result<Option<Manifest>> {
    let own = (&status.resources[0].name, &status.cluster.name);
    let mut newest = None;
    for number in dir.numbers(Part::Manifest)? {
        let manifest = dir.manifest(number);
        if let Some(other) = manifest
            .iter()
            .find(|it| (&it.resource, &it.cluster) != own)
        {
            let what = format!("{} is not for {}", dir.path.display(), own.0);
            let why = format!(
                "it has backups of {} in the cluster {}",
                other.resource, other.cluster
            );
            return Err(ErrorReport::new(ErrorId::BackupForeign, what, why));
        }
        newest = Some(manifest);
    }
    newest.filter(|it| it.is_ok() || !skips_damaged).transpose()
}

fn plan(
    arguments: &cli::BackupCreate,
    dir: Option<&Directory>,
    previous: Option<&Manifest>,
) -> Result<Vec<String>> {
    let (name, to) = (&arguments.resource, arguments.to.display());
    let mut steps = vec![match previous {
        Some(it) => format!(
            "write what has changed in {name} since backup {} to {to}",
            it.number
        ),
        None => format!("write a full backup of {name} to {to}"),
    }];
    if let Some((dir, keep)) = dir.zip(arguments.keep) {
        let surplus = dir
            .numbers(Part::Manifest)?
            .into_iter()
            .rev()
            .skip(keep.get() - 1);
        steps.extend(surplus.rev().map(|it| format!("drop backup {it}")));
    }
    Ok(steps)
}

struct Backup<'a> {
    context: &'a Context,
    arguments: &'a cli::BackupCreate,
    status: &'a Status,
    dir: &'a Directory,
    previous: Option<&'a Manifest>,
}

/// A volume that is ready to be copied.
struct Job<'a> {
    volume: &'a Volume,
    file: std::fs::File,
    /// The backup and its volume that the new image lies on.
    backing: Option<(u32, &'a VolumeRecord)>,
    delta: Option<Delta>,
}

impl Job<'_> {
    fn extents(&self) -> Result<Extents<'_>> {
        let Volume { path, size, .. } = self.volume;
        match &self.delta {
            Some(delta) => delta.extents(*size),
            None => Ok(extents::allocated(&self.file, path, *size)),
        }
    }
}

impl Backup<'_> {
    fn write(&self, snapshots: &Snapshots<'_>) -> Result<Manifest> {
        // Before the snapshot, which costs the guest something for as long as it exists.
        let mut extensible = Vec::new();
        for (number, record) in self
            .previous
            .iter()
            .flat_map(|it| it.volumes.iter().map(|record| (it.number, record)))
        {
            let chain = Chain::open(self.dir, number, record)?;
            if chain.numbers().len() < DEPTH_MAX {
                chain.check_tables()?;
                extensible.push((number, record));
            }
        }
        let draft = self.dir.begin()?;
        let base = self.previous.and_then(|it| it.snapshot.as_deref());
        let source = snapshots.take(base, self.status, self.arguments)?;
        let (guest, state) = match self.domain() {
            None => (None, None),
            Some(domain) => {
                let lacking = || {
                    refused(
                        &self.arguments.resource,
                        format!(
                            "its snapshot lacks the state of {domain}: libvirt has failed, or [net] tls is off and this is the Secondary"
                        ),
                    )
                };
                let state = snapshots
                    .guest_state(&source, &domain)
                    .and_then(|it| it.ok_or_else(lacking));
                let state = state
                    .map_err(|it| it.next("to back up only the disks, add --no-guest-state"))?;
                (
                    Some(guest::save(self.dir, draft.number, &domain, &state)?),
                    Some(state),
                )
            }
        };
        let omissions = omissions(self.context, self.status, state.as_ref());
        let (mut jobs, mut total) = (Vec::new(), 0);
        for volume in &source.volumes {
            // A volume that has shrunk is another one with the same number.
            let fits = |(_, old): &(u32, &VolumeRecord)| {
                old.volume == volume.volume && old.size_bytes <= volume.size
            };
            let backing = extensible.iter().copied().find(fits);
            let job = Job {
                volume,
                file: copy::open_source(&volume.path)?,
                backing,
                delta: self.delta(volume, backing.is_some()),
            };
            for extent in job.extents()? {
                let extent = extent?;
                if !extent.is_unchanged {
                    total += (extent.clusters.end - extent.clusters.start) * CLUSTER;
                }
            }
            jobs.push(job);
        }
        let mut meter = Meter::new(self.context, total, self.arguments.max_rate.map(u64::from));
        let copied = jobs
            .into_iter()
            .map(|job| self.copy(&job, draft.number, &mut meter));
        let volumes = copied.collect::<Result<_>>();
        let (time, consistency) = (rfc3339_seconds(source.unix_millis), source.consistency);
        // First, since an overflow is also the cause of a failed read.
        let snapshot = snapshots.check(source)?;
        let manifest = Manifest {
            schema: SCHEMA.to_owned(),
            number: draft.number,
            cluster: self.status.cluster.name.clone(),
            resource: self.arguments.resource.clone(),
            node: self.status.node.clone(),
            time,
            consistency,
            snapshot,
            volumes: volumes?,
            guest,
            omissions,
        };
        meter.finish();
        // After a disaster, the timer may find the new resource before the restore does.
        if manifest.is_blank() && self.previous.is_some_and(|it| !it.is_blank()) {
            let why = "it has only zeroes, unlike its last backup";
            return Err(refused(&manifest.resource, why)
                .next("restore it; or, to back it up as it is, add --full"));
        }
        draft.commit(&manifest)?;
        Ok(manifest)
    }

    /// The libvirt domain whose state belongs into the backup.
    fn domain(&self) -> Option<String> {
        let name = &self.arguments.resource;
        let guest = self.status.resources[0].guest.as_ref();
        let guest = guest.filter(|it| !it.service && !self.arguments.no_guest_state)?;
        let usable = self.context.load_usable().ok();
        let table = usable
            .as_ref()
            .and_then(|it| it.checked.config.resource(name)?.guest.as_ref());
        let lacks_libvirt = table.is_some_and(|it| it.qemu.is_some());
        (!lacks_libvirt).then(|| guest.domain.clone())
    }

    /// Without it the backup is the same, but everything is read.
    fn delta(&self, volume: &Volume, has_backing: bool) -> Option<Delta> {
        let thin = volume.is_thin.then(|| ThinVolume::of(&volume.path))??;
        let base = volume
            .base
            .as_deref()
            .filter(|_| has_backing)
            .and_then(ThinVolume::of);
        let delta = Delta::of(&thin, base.as_ref());
        let tell = |it: &ErrorReport| {
            self.context.tell(&format!(
                "reading all of volume {}: {}: {}",
                volume.volume, it.what, it.why
            ));
        };
        delta.inspect_err(tell).ok()
    }

    fn copy(&self, job: &Job<'_>, number: u32, meter: &mut Meter<'_>) -> Result<VolumeRecord> {
        let (volume, size) = (job.volume.volume, job.volume.size);
        let previous = job
            .backing
            .map(|(number, record)| open_digests(self.dir, number, record));
        let mut target = Target {
            image: qcow2::Writer::create(&self.dir.file(number, Part::Image(volume)), size)?,
            digests: digests::Writer::create(&self.dir.file(number, Part::Digests(volume)))?,
            previous: previous.transpose()?.unwrap_or_default(),
        };
        let source = copy::Source {
            file: &job.file,
            path: &job.volume.path,
            size,
        };
        let before = meter.done();
        target.copy(&source, job.extents()?, |bytes| meter.advance(bytes))?;
        let backing = job
            .backing
            .map(|(number, _)| Part::Image(volume).file_name(number));
        let image_len = target.image.finish(backing.as_deref())?;
        let (digests, list_len) = target.digests.finish()?;
        Ok(VolumeRecord {
            volume,
            size_bytes: size,
            incremental: backing.is_some(),
            read_bytes: meter.done() - before,
            written_bytes: image_len + list_len,
            digests,
        })
    }
}
