//! `twinadm restore DIR --into RES`: overwrites the volumes of a resource, on both hosts, with a backup, and restores
//! its guest's definition, UEFI variables and TPM state.
//!
//! The writing is done by a [`Replacement`], which snapshot rollbacks use, too; this file makes a [`Backup`] its
//! [`Source`]. Before anything is overwritten, the saved volumes are paired with those of the [`Target`] resource, the
//! user confirms the loss, and the needed data are verified against their digests. The restore runs as a *task*, whose
//! record in the daemon lets an interrupted one be resumed.

use std::ops::Range;

use twinblk_api::text::quoted;
use twinblk_api::{Code, ContentOrigin, ErrorReport, Generations, TaskKind, exit};
use twinblk_host::image::coalesce;

use super::chain::{Chain, Stored};
use super::error::Result;
use super::guest;
use super::manifest::Manifest;
use super::owner::{Claimant, how_to_adopt};
use super::point::{Backup, verify};
use super::qcow2::{CLUSTER, index};
use crate::cli::RestoreArgs;
use crate::client::orders;
use crate::context::{Context, Failure};
use crate::tasks::snapshot::guest::{define, domain, left_out};
use crate::tasks::snapshot::replace::{Facts, Plan, ReplaceRefusal, Replacement, Target, plan};
use crate::tasks::snapshot::{ReadChunk, SavedVolume, Source, identity};
use crate::tasks::task::{self, Intent};

pub(crate) fn restore(context: &Context, arguments: &RestoreArgs) -> Result<u8, Failure> {
    let (context, name) = (&super::here(context, "restore")?, arguments.into.as_str());
    let backup = Backup::open(&arguments.dir, arguments.at.as_deref());
    let is_absent =
        |report: &ErrorReport| matches!(report.id, Code::NoSuchBackup | Code::BackupUnreadable);
    // Each host may have its own disk at this path. Refuse if the backup that is meant is on the other host, whether
    // this host has an older one or none.
    if backup.as_ref().err().is_none_or(is_absent) {
        let chosen = backup.as_ref().ok().map(|backup| &backup.manifest);
        super::overview::check_not_elsewhere(context, arguments, chosen)?;
    }
    let backup = backup?;
    let Backup { dir, manifest } = &backup;
    // The command that resumes it must mean this backup, also when there are newer ones.
    let (path, number) = (dir.path.display().to_string(), manifest.number.to_string());
    let mut words =
        Vec::from(["restore", &path, "--into", name, "--at", &number].map(str::to_owned));
    words.extend(
        arguments
            .no_guest_state
            .then(|| "--no-guest-state".to_owned()),
    );
    words.extend(
        arguments
            .volumes
            .iter()
            .map(|(from, to)| format!("--volume={from}:{to}")),
    );
    let command = words
        .iter()
        .fold("twinadm".to_owned(), |line, it| line + " " + &quoted(it));
    let intent = Intent::new(TaskKind::Restore, name)
        .subject(path)
        .command(words);
    task::run(context, intent, |task| {
        let target = match Target::survey(context, task, name) {
            // For a resource that does not exist, the plan's refusal is the more helpful error.
            Err(report) if report.id == Code::NoSuchResource => {
                return Err(backup
                    .plan(name, None, arguments)
                    .err()
                    .unwrap_or(report)
                    .into());
            }
            target => &target?,
        };
        let plan = backup.plan(name, Some(target), arguments)?;
        let replacement = Replacement {
            target,
            plan,
            source: &backup,
            origin: ContentOrigin::External { command },
        };
        // The definition of another resource's guest names that resource's disks.
        let with_guest = !arguments.no_guest_state
            && arguments.volumes.is_empty()
            && backup.manifest.resource == name;
        // Why the guest's definition, UEFI variables and TPM state are not restored, if that deserves a warning.
        let missing = match &backup.manifest.guest {
            _ if arguments.no_guest_state => None,
            None => domain(context, target.status()).map(|_| "the backup lacks them"),
            Some(_) if with_guest => None,
            Some(_) if arguments.volumes.is_empty() => {
                Some("they are those of another resource's guest")
            }
            Some(_) => Some("--volume restores only volumes"),
        };
        if let Some(why) = missing {
            let next = "to run the backup's guest as it was: twinadm backup boot DIR";
            let next = backup.manifest.guest.as_ref().map(|_| next);
            context.tell_warning(&left_out(name, why).steps(next));
        }
        backup.restore(&replacement, with_guest, arguments.yes_lose.as_deref())
    })
}

impl Backup {
    /// Pairs the saved volumes with those of resource `name`, or explains why they do not fit. Without a `target` the
    /// resource does not exist, and only that explanation is used.
    fn plan(
        &self,
        name: &str,
        target: Option<&Target<'_>>,
        arguments: &RestoreArgs,
    ) -> Result<Plan> {
        let mut facts = Facts {
            saved: self.volumes(),
            addable_from: Some(0),
            ..Facts::default()
        };
        if let Some(target) = target {
            facts = target.facts(self)?;
            let config = target.context.usable_config();
            // The resource's layout (its row) also has the numbers of removed inner volumes, which cannot be used
            // again.
            let row = config
                .as_ref()
                .and_then(|it| it.resource(name))
                .map(|it| it.row());
            let used = row
                .iter()
                .flat_map(|it| it.ids())
                .map(|it| it.0)
                .chain(facts.present.keys().copied());
            // The number that an added volume would get: that of one which is configured but not yet added, or else the
            // next unused one.
            facts.addable_from = target
                .status()
                .waiting_volume()
                .or_else(|| used.max()?.checked_add(1));
        }
        // Volumes of different resources have only their numbers in common.
        if self.manifest.resource != name {
            facts.generations = Generations::default();
        }
        facts.chosen.clone_from(&arguments.volumes);
        plan(&facts).map_err(|refusal| {
            let report = refusal.report(
                Code::BackupDoesNotFit,
                &format!("backup {}", self.manifest.number),
                name,
                target,
            );
            match refusal {
                // Volume 0 fits, and only a later one does not, so a partial restore would work.
                ReplaceRefusal::NoRoom(pairs) if pairs[0].target > 0 && facts.chosen.is_empty() => {
                    report.next("or restore only some volumes, as with --volume 0")
                }
                _ => report,
            }
        })
    }

    /// Gets the user's confirmation, verifies the needed data, and overwrites the volumes. With `with_guest`, it also
    /// restores the guest's state. `consent` is the value of `--yes-lose`.
    fn restore(
        &self,
        replacement: &Replacement<'_>,
        with_guest: bool,
        consent: Option<&str>,
    ) -> Result<u8, Failure> {
        let (Self { dir, manifest }, target) = (self, replacement.target);
        let (context, name, number) = (target.context, target.name, manifest.number);
        let record = manifest.guest.as_ref().filter(|_| with_guest);
        let (title, unadopted) = self.describe(context, name)?;
        let mut loss = format!("overwrite {name} on both hosts with {title}");
        if let Some(record) = record {
            loss += &format!(
                ", with the definition, UEFI variables and TPM state of {}",
                record.domain
            );
        }
        for caveat in manifest.caveats() {
            loss += &format!("; {caveat}");
        }
        let summary = replacement.summary(loss);
        let pairs = &replacement.plan.pairs;
        // A broken chain is reported before the question, and in a dry run.
        for pair in pairs {
            self.chain(pair.index)?;
        }
        let suggest_disks_only =
            |report: ErrorReport| report.next("to restore only the disks, add --no-guest-state");
        let state = record
            .map(|it| guest::load(dir, number, it))
            .transpose()
            .map_err(suggest_disks_only)?;
        // The guest that the resource's configuration names, which twinblk starts and stops.
        let bound = target.status().guest.as_ref().map(|it| &it.domain);
        let define = || match record.zip(state.as_ref()) {
            Some((record, state)) => {
                // The guest may have been renamed since.
                define(context, name, bound.unwrap_or(&record.domain), state)
                    .map_err(suggest_disks_only)
            }
            None => Ok(()),
        };
        if !context.dry_run {
            target.confirm(consent, &summary)?;
            // Damage to a part that is left out does not matter.
            let volumes = pairs
                .iter()
                .map(|it| manifest.volumes[it.index].clone())
                .collect();
            let needed = Manifest {
                volumes,
                guest: None,
                ..manifest.clone()
            };
            verify(context, &format!("verifying {title}"), dir, &needed)?;
            // A bound guest is started when the replacement ends, so it must be defined by then.
            if target.status().guest.iter().any(|guest| !guest.service) {
                define()?;
            }
            context.tell(&format!("restoring {name}"));
        }
        let result = format!("{name} has the content of {title}");
        replacement.run(state.as_ref(), &summary, &result)?;
        for volume in &replacement.plan.removed {
            context.tell(&format!(
                "to put the saved volume {volume} into a volume N, restore with --volume {volume}:N"
            ));
        }
        if let Some(warning) = unadopted {
            context.tell_warning(&warning);
        }
        if bound.is_none() {
            define()?;
        }
        Ok(exit::OK)
    }

    /// The backup's title for messages, and a warning if future backups of `name` would be refused in this directory.
    /// Both mention it if the backups are from another resource that was also called `name`.
    fn describe(&self, context: &Context, name: &str) -> Result<(String, Option<ErrorReport>)> {
        let Self { dir, manifest } = self;
        let mut title = format!(
            "backup {} of {} from {}",
            manifest.number, manifest.resource, manifest.time
        );
        if manifest.resource != name {
            return Ok((title, None));
        }
        let (status, identity) = (
            orders::snapshot(context, Some(name))?,
            identity(context, name)?,
        );
        let claimant = Claimant {
            cluster: &status.cluster.name,
            resource: name,
            identity: identity.as_ref(),
        };
        // Other backups that cannot be read must not prevent a restore.
        let manifests = dir.manifests().unwrap_or_else(|_| vec![manifest.clone()]);
        if let Some(origin) = claimant.foreign_origin(&manifests, manifest.number) {
            title += &format!(" (of {origin})");
        }
        let path = dir.path.to_string_lossy();
        let warning = claimant.foreign_owner(&manifests).map(|owner| {
            let what = format!("{name} cannot be backed up into {path}");
            Code::BackupsNotAdopted
                .error(what, format!("it has backups of {owner}"))
                .next(how_to_adopt(name, &path))
                .next("in a drill, or beside the other one, use another directory")
        });
        Ok((title, warning))
    }
}

impl Source for Backup {
    fn volumes(&self) -> Vec<SavedVolume> {
        let unix_millis = self.manifest.unix_seconds().saturating_mul(1000);
        let volumes = self.manifest.volumes.iter();
        volumes
            .map(|it| SavedVolume {
                volume: it.volume,
                size: it.size_bytes,
                // An old manifest has no generation, so the time of the backup stands in for it.
                generation: it.generation.unwrap_or(unix_millis),
            })
            .collect()
    }

    fn extents(&self, index: usize) -> Result<Vec<Range<u64>>> {
        let (mut chain, mut result) = (self.chain(index)?, Ok(()));
        let extents = coalesce(std::iter::from_fn(|| {
            let start = chain
                .next_stored()
                .map_err(|it| result = Err(it))
                .ok()??
                .cluster
                * CLUSTER;
            Some(start..start + CLUSTER)
        }));
        result.map(|()| extents)
    }

    fn open(&self, index: usize) -> Result<ReadChunk<'_>> {
        let mut reader = Reader::new(self.chain(index)?)?;
        Ok(Box::new(move |offset, buffer| reader.read(offset, buffer)))
    }
}

/// Reads a volume from its chain of qcow2 images, at ascending offsets. `next` is the next cluster that has data; all
/// others read as zeroes.
struct Reader {
    chain: Chain,
    next: Option<Stored>,
}

impl Reader {
    fn new(mut chain: Chain) -> Result<Self> {
        Ok(Self {
            next: chain.next_stored()?,
            chain,
        })
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<()> {
        buffer.fill(0);
        let end = offset + buffer.len() as u64;
        while let Some(stored) = self.next.filter(|it| it.cluster * CLUSTER < end) {
            let start = stored.cluster * CLUSTER;
            if start + CLUSTER > offset {
                let data = self.chain.read(stored)?;
                let from = data
                    .get(index(offset.saturating_sub(start))..)
                    .unwrap_or_default();
                let to = &mut buffer[index(start.saturating_sub(offset))..];
                let len = from.len().min(to.len());
                to[..len].copy_from_slice(&from[..len]);
            }
            if start + CLUSTER > end {
                break;
            }
            self.next = self.chain.next_stored()?;
        }
        Ok(())
    }
}
