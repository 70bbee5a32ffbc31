//! `twinadm backup list` and `backup verify`. They read only the backup directory, so they need no daemon and no
//! configuration.
//!
//! `list` prints the *manifest*, the JSON description, of each backup. `verify` checks all data against their digests,
//! and leaves a marker file for each damaged backup. Scheduled backups use [`verify_all`], too.

use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::json;
use twinblk_api::text::{quoted, size};
use twinblk_api::{Code, ErrorReport, exit};

use super::directory::{Directory, Manifest, Part};
use super::error::Result;
use super::meter::metered;
use super::schedule::hold_mount;
use super::verifier::Verifier;
use crate::context::{Context, Failure, Output};

/// The complete backups, oldest first; at least one.
pub(super) fn numbers(dir: &Directory) -> Result<Vec<u32>> {
    let numbers = dir.numbers(Part::Manifest)?;
    if numbers.is_empty() {
        let what = format!("{} has no backups", dir.path.display());
        let why = "no file there has a name such as backup-000001.json";
        return Err(Code::NoSuchBackup.error(what, why));
    }
    Ok(numbers)
}

/// The backups of a directory.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Listing {
    /// Includes those whose manifest cannot be read.
    pub(super) count: usize,
    /// Oldest first.
    pub(super) backups: Vec<Manifest>,
    /// Those that have failed their last verification.
    pub(super) damaged: Vec<u32>,
}

impl Listing {
    /// Reads the manifests of the backups `numbers`. Those that cannot be read are left out, and their errors are
    /// returned.
    pub(super) fn read(dir: &Directory, numbers: &[u32]) -> (Self, Vec<ErrorReport>) {
        let (mut listing, mut errors) = (Self::default(), Vec::new());
        listing.count = numbers.len();
        for &number in numbers {
            match dir.manifest(number) {
                Ok(manifest) => listing.backups.push(manifest),
                Err(report) => errors.push(report),
            }
            listing
                .damaged
                .extend(dir.has(number, Part::Damaged).then_some(number));
        }
        (listing, errors)
    }

    /// The backups without known damage.
    pub(super) fn good(&self) -> impl DoubleEndedIterator<Item = &Manifest> {
        self.backups
            .iter()
            .filter(|backup| !self.damaged.contains(&backup.number))
    }

    /// Prints a line for each backup.
    pub(super) fn put(&self, context: &Context) -> Result<(), Failure> {
        let row = |[number, time, consistency, size, written, of]: [&str; 6]| {
            context.put(&format!(
                "{number:>6}  {time:20}  {consistency:21}  {size:>10}  {written:>10}  {of}\n"
            ))
        };
        row([
            "NUMBER",
            "TIME",
            "CONSISTENCY",
            "SIZE",
            "WRITTEN",
            "RESOURCE",
        ])?;
        let mut previous = None;
        for it in &self.backups {
            row([
                &it.number.to_string(),
                &it.time,
                it.consistency.word(),
                &size(it.sum(|volume| volume.size_bytes)),
                &size(it.sum(|volume| volume.written_bytes)),
                &it.resource,
            ])?;
            if self.damaged.contains(&it.number) {
                context.tell(&format!(
                    "backup {} has failed its last verification",
                    it.number
                ));
            }
            if let Some(older) = previous
                .replace(it)
                .filter(|older| older.unix_seconds() > it.unix_seconds())
            {
                context.tell(&format!(
                    "backup {} was made after backup {}, so one of their times is wrong",
                    it.number, older.number
                ));
            }
            it.caveats().for_each(|caveat| context.tell(&caveat));
        }
        Ok(())
    }
}

/// The error for backups that `node` cannot look for.
pub(super) fn unreadable(node: &str, cause: &ErrorReport) -> ErrorReport {
    let why = cause.summary();
    Code::BackupUnreadable.error(format!("{node} cannot read its backups"), why)
}

/// `backup list DIR`.
pub(super) fn list(context: &Context, path: &Path) -> Result<u8, Failure> {
    let found = Directory::open(path).and_then(|dir| Ok(Listing::read(&dir, &numbers(&dir)?)));
    let (listing, errors) = found.map_err(|report| match report.id {
        Code::NoSuchBackup => explain_absence(context, path, report),
        _ => report,
    })?;
    errors.iter().for_each(|report| context.tell_error(report));
    match context.output {
        Output::Json => context.put_json(&listing, false)?,
        Output::Plain => listing.put(context)?,
    }
    Ok(errors.last().map_or(exit::OK, |report| report.exit))
}

/// Improves the error `absence` for a directory without backups. If the directory lies below a configured mount point,
/// the real cause may be that nothing is mounted, or that the other host has its own disk there.
fn explain_absence(context: &Context, path: &Path, absence: ErrorReport) -> ErrorReport {
    let mount_point = || {
        let config = context.usable_config()?;
        config.backup_mount_point("", &std::path::absolute(path).ok()?)
    };
    match mount_point().map(|point| hold_mount(&point)) {
        Some(Err(cause)) => unreadable("this host", &cause),
        Some(Ok(_)) => absence
            .next("the other host may have its own disk there; to ask both: twinadm backup list"),
        None => absence,
    }
}

pub(crate) fn verify(context: &Context, path: &Path) -> Result<u8, Failure> {
    let dir = Directory::open_shared(path)?;
    let mut good = numbers(&dir)?;
    let (bad, mut faults): (Vec<_>, Vec<_>) =
        verify_all(context, &dir, &mut Verifier::new(&dir), None)?
            .into_iter()
            .unzip();
    good.retain(|it| !bad.contains(it));
    // The later backups of a chain share the damage of an earlier one.
    faults.dedup();
    faults.iter().for_each(|it| context.tell_error(it));
    match context.output {
        Output::Json => context.put_json(&json!({ "good": good, "damaged": bad }), true)?,
        Output::Plain => {
            for (word, numbers) in [("good", good), ("damaged", bad)] {
                let numbers: Vec<_> = numbers.iter().map(u32::to_string).collect();
                if !numbers.is_empty() {
                    context.put(&format!("{word}: {}\n", numbers.join(" ")))?;
                }
            }
        }
    }
    Ok(faults.first().map_or(exit::OK, |it| it.exit))
}

/// Returns the backups that are damaged, which it marks, or cannot be read.
pub(super) fn verify_all(
    context: &Context,
    dir: &Directory,
    verifier: &mut Verifier<'_>,
    rate_max: Option<u64>,
) -> Result<Vec<(u32, ErrorReport)>> {
    let title = format!("verifying the backups in {}", dir.path.display());
    let numbers = dir.numbers(Part::Manifest)?;
    let faults = metered(
        context,
        &title,
        verifier.unread_bytes()?,
        rate_max,
        |advance| {
            let fault = |number| {
                Some((
                    number,
                    // A backup that could not be checked is a fault, too. A good one yields `None`.
                    verifier.damage(number, advance).unwrap_or_else(Some)?,
                ))
            };
            Ok(numbers.into_iter().filter_map(fault).collect())
        },
    );
    if !context.dry_run {
        verifier.record();
    }
    faults
}

pub(super) fn warn_of_damage(
    context: &Context,
    dir: &Directory,
    what: String,
    damage: &ErrorReport,
) {
    let why = damage.summary();
    let next = format!(
        "check the target's disks; to see which backups are good: twinadm backup verify {}",
        quoted(&dir.path.to_string_lossy())
    );
    context.tell_warning(&Code::BackupDegraded.error(what, why).next(next));
}
