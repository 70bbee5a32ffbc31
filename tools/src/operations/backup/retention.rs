//! `--keep` and `backup prune`: drops the oldest backups.
//!
//! The oldest backup that stays is committed into its expired backing file, which then takes its name. That writes only
//! what the backup had changed. Until the rename it hides every cluster that the commit writes, so it reads the same at
//! every moment.

use std::path::Path;

use replicator::admin::{ErrorId, ErrorReport, exit};
use twinblk::host::program::{NO_TIMEOUT, Program};

use super::chain::Chain;
use super::directory::{Directory, Part, VolumeRecord};
use super::error::{Result, damaged};
use super::qcow2::Image;
use super::{files, inspect};
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};

/// Drops all but the newest `keep` backups, and finishes what an earlier run has left. Returns the numbers.
pub(super) fn expire(dir: &Directory, keep: usize) -> Result<Vec<u32>> {
    let interrupted = dir.numbers(Part::Expired)?;
    let complete = dir.numbers(Part::Manifest)?;
    let (surplus, kept) = complete.split_at(complete.len().saturating_sub(keep));
    if !surplus.is_empty() || !interrupted.is_empty() {
        check_no_fork(dir, kept)?;
    }
    for &number in surplus {
        dir.rename((number, Part::Manifest), (number, Part::Expired))?;
    }
    let mut expired = dir.numbers(Part::Expired)?;
    expired.retain(|number| !kept.contains(number));
    if let Some(&oldest) = kept.first()
        && expired.iter().any(|number| *number < oldest)
    {
        for record in &dir.manifest(oldest)?.volumes {
            let backing = Chain::open(dir, oldest, record)?.numbers().split_off(1);
            for base in backing {
                if !expired.contains(&base) {
                    return Err(damaged(&dir.file(base, Part::Manifest), "it is missing"));
                }
                merge(dir, oldest, record, base, interrupted.contains(&base))?;
            }
        }
    }
    expired.iter().try_for_each(|number| dir.remove(*number))?;
    Ok(expired)
}

/// Refuses if a backup other than the oldest that stays needs an older image. Two backups have one backing file if the
/// mount's locks do not work, or a manifest was missing for a while.
fn check_no_fork(dir: &Directory, kept: &[u32]) -> Result<()> {
    let Some((oldest, later)) = kept.split_first() else {
        return Ok(());
    };
    for (_, path) in dir.images()?.iter().filter(|(it, _)| later.contains(it)) {
        let backing = match Image::open(path) {
            Err(report) if report.id == ErrorId::BackupDamaged.code() => None,
            image => image?.backing,
        };
        if backing
            .and_then(|it| Part::parse(&it))
            .is_some_and(|(base, _)| base < *oldest)
        {
            let what = format!("the old backups in {} are not dropped", dir.path.display());
            let why = format!("{} needs one of them", path.display());
            return Err(ErrorReport::new(ErrorId::BackupUnwritable, what, why)
                .next("keep more backups, or fewer"));
        }
    }
    Ok(())
}

/// `backup prune`.
pub(super) fn prune(
    context: &Context,
    path: &Path,
    keep: usize,
) -> std::result::Result<u8, Failure> {
    let numbers = inspect::numbers(&Directory::open(path)?)?;
    if context.dry_run {
        let surplus = &numbers[..numbers.len().saturating_sub(keep)];
        let steps: Vec<_> = surplus
            .iter()
            .map(|it| format!("drop backup {it}"))
            .collect();
        return put_plan(context, &steps);
    }
    for number in expire(&Directory::open_exclusive(path)?, keep)? {
        context.tell_result(&format!("backup {number} is dropped"));
    }
    Ok(exit::OK)
}

fn merge(
    dir: &Directory,
    number: u32,
    record: &VolumeRecord,
    base: u32,
    was_interrupted: bool,
) -> Result<()> {
    let part = Part::Image(record.volume);
    let base_file = dir.file(base, part);
    if was_interrupted {
        qemu_img(dir, &["check", "-r", "leaks"], &base_file)?;
    }
    // Without -d, QEMU would empty the image afterwards.
    qemu_img(dir, &["commit", "-d"], &dir.file(number, part))?;
    files::sync(&base_file)?;
    Chain::open_at(dir, number, record, base)?.check_tables()?;
    dir.rename((base, part), (number, part))
}

fn qemu_img(dir: &Directory, words: &[&str], image: &Path) -> Result<()> {
    let program = Program::new("qemu-img")
        .args(words)
        .args(["-q", "-f", "qcow2"])
        .arg(image);
    let why = match program.stdin(dir.lock_for_child()?).run(NO_TIMEOUT) {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => format!(
            "{}; {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        ),
        Err(error) => format!("{error}; it is in the package qemu-utils"),
    };
    let what = format!("cannot merge the old backups in {}", dir.path.display());
    Err(ErrorReport::new(
        ErrorId::BackupUnwritable,
        what,
        format!("qemu-img: {why}"),
    ))
}
