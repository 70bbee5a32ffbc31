//! Selects the backup that `--at` names, for `restore`, `backup boot` and `backup browse`, and verifies its data.
//!
//! `--at` is a backup's number or a time. `--at 2026-03-14` means the last backup of that day or before, unless a wrong
//! clock has put their order in doubt. Without `--at`, the newest backup is meant. A backup's *manifest* is its JSON
//! description, and a [`Chain`] reads one of its volumes from the qcow2 images.

use std::path::Path;

use twinblk_api::Code;
use twinblk_api::text::quoted;

use super::chain::Chain;
use super::directory::{Directory, Manifest};
use super::error::Result;
use super::meter::metered;
use super::verifier::check_restorable;
use super::{inspect, timeline};
use crate::context::Context;

/// The selected backup. Its directory has a shared lock, so retention cannot delete or merge images meanwhile.
pub(super) struct Backup {
    pub(super) dir: Directory,
    pub(super) manifest: Manifest,
}

impl Backup {
    pub(super) fn open(path: &Path, at: Option<&str>) -> Result<Self> {
        let dir = Directory::open_shared(path)?;
        choose(&dir, at).map(|manifest| Self { dir, manifest })
    }

    pub(super) fn chain(&self, index: usize) -> Result<Chain> {
        let Self { dir, manifest } = self;
        Chain::open(dir, manifest.number, &manifest.volumes[index])
    }
}

/// How much there is to read in the volumes of `manifest`.
pub(super) fn data_bytes(dir: &Directory, manifest: &Manifest) -> Result<u64> {
    let bytes = |volume| Ok(Chain::open(dir, manifest.number, volume)?.data_bytes());
    manifest.volumes.iter().map(bytes).sum()
}

/// Checks everything that `manifest` lists against its digests, and shows the progress below `title`.
pub(super) fn verify(
    context: &Context,
    title: &str,
    dir: &Directory,
    manifest: &Manifest,
) -> Result<()> {
    let total = data_bytes(dir, manifest)?;
    metered(context, title, total, None, |advance| {
        check_restorable(dir, manifest, advance)
    })
}

/// Whether a backup of this RFC 3339 `time` was taken at or before `at`, which may be any prefix of such a time.
pub(super) fn is_by(time: &str, at: &str) -> bool {
    time.get(..at.len()).unwrap_or(time) <= at
}

/// The manifest of the backup that `at` names. A damaged manifest on the way is an error and is not skipped, since it
/// may be that of the backup that is meant.
pub(super) fn choose(dir: &Directory, at: Option<&str>) -> Result<Manifest> {
    let wanted = at.and_then(|it| it.parse().ok());
    for number in inspect::numbers(dir)?.into_iter().rev() {
        if wanted.is_none_or(|it: u32| it == number) {
            let manifest = dir.manifest(number)?;
            match at.filter(|_| wanted.is_none()) {
                None => return Ok(manifest),
                Some(at) if is_by(&manifest.time, at) => {
                    return check_time(dir, &manifest, at).map(|()| manifest);
                }
                Some(_) => {}
            }
        }
    }
    let (path, at) = (dir.path.to_string_lossy(), at.unwrap_or_default());
    let why = match wanted {
        Some(_) => format!("none has the number {at}"),
        None => format!("all are newer than {at}"),
    };
    let what = format!("{path} has no such backup");
    Err(Code::NoSuchBackup
        .error(what, why)
        .next(format!("twinadm backup list {}", quoted(&path))))
}

/// Refuses a backup that was chosen by its time if one with a lower number has a later time. Numbers give the true
/// order, so the chosen backup may be newer than its time says.
fn check_time(dir: &Directory, chosen: &Manifest, at: &str) -> Result<()> {
    let manifests = dir.manifests()?;
    let times = manifests.iter().map(|it| (it.number, it.unix_seconds()));
    let older = timeline::contradiction(&times.collect(), chosen.number);
    let Some(older) = manifests.iter().find(|it| Some(it.number) == older) else {
        return Ok(());
    };
    let what = format!("it is not certain which backup is the last one up to {at}");
    let why = format!(
        "a clock was wrong: backup {} is dated {}, but was made after backup {}, which is dated {}",
        chosen.number, chosen.time, older.number, older.time
    );
    Err(Code::BackupTimeInDoubt
        .error(what, why)
        .next(format!(
            "list them in order: twinadm backup list {}",
            quoted(&dir.path.to_string_lossy())
        ))
        .next("then run the command again with --at NUMBER"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_includes_all_of_its_last_part() {
        let time = "2026-03-14T09:30:05Z";
        let ats = [
            "2026-03-14",
            "2026-03-14T09:30",
            time,
            "2026-03-14T09:29",
            "2026-03-13",
        ];
        assert_eq!(
            ats.map(|at| is_by(time, at)),
            [true, true, true, false, false]
        );
    }
}
