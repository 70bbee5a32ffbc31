//! `backup list` and `backup verify`. They need no daemon and no configuration.

use std::path::Path;

use replicator::admin::text::size;
use replicator::admin::{ErrorId, ErrorReport, exit};
use serde_json::json;

use super::chain::{Chain, open_digests};
use super::digests;
use super::directory::{Directory, Manifest, Part};
use super::error::Result;
use super::guest;
use super::meter::Meter;
use crate::context::{Context, Failure, Output};

/// The complete backups, oldest first; at least one.
pub(super) fn numbers(dir: &Directory) -> Result<Vec<u32>> {
    let numbers = dir.numbers(Part::Manifest)?;
    if numbers.is_empty() {
        let what = format!("{} has no backups", dir.path.display());
        let why = "no file there has a name such as backup-000001.json";
        return Err(ErrorReport::new(ErrorId::NoSuchBackup, what, why));
    }
    Ok(numbers)
}

pub(super) fn list(context: &Context, path: &Path) -> std::result::Result<u8, Failure> {
    let dir = Directory::open(path)?;
    let (mut manifests, mut code) = (Vec::new(), exit::OK);
    for number in numbers(&dir)? {
        match dir.manifest(number) {
            Ok(manifest) => manifests.push(manifest),
            Err(report) => {
                context.tell_error(&report);
                code = report.exit;
            }
        }
    }
    if context.output == Output::Json {
        context.put_json(&json!({ "backups": manifests }), false)?;
        return Ok(code);
    }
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
    for it in &manifests {
        row([
            &it.number.to_string(),
            &it.time,
            it.consistency.word(),
            &size(it.sum(|volume| volume.size_bytes)),
            &size(it.sum(|volume| volume.written_bytes)),
            &it.resource,
        ])?;
        for omission in &it.omissions {
            context.tell(&format!("backup {} is partial: {omission}", it.number));
        }
    }
    Ok(code)
}

pub(super) fn verify(context: &Context, path: &Path) -> std::result::Result<u8, Failure> {
    let dir = Directory::open_shared(path)?;
    let manifests: Vec<_> = (numbers(&dir)?.into_iter())
        .map(|it| (it, dir.manifest(it)))
        .collect();
    let readable = manifests.iter().flat_map(|(_, it)| it);
    let images = readable.flat_map(|it| it.volumes.iter().map(|volume| (it.number, volume.volume)));
    let lengths =
        images.flat_map(|(number, volume)| dir.file(number, Part::Image(volume)).metadata());
    let mut meter = Meter::new(context, lengths.map(|it| it.len()).sum(), None);
    let (mut good, mut bad, mut faults) = (Vec::new(), Vec::new(), Vec::new());
    let mut previous = None;
    for (number, manifest) in manifests {
        match manifest.and_then(|it| check(&dir, &it, previous.as_ref(), &mut meter).map(|()| it)) {
            Ok(manifest) => {
                good.push(number);
                previous = Some(manifest);
            }
            Err(fault) => {
                bad.push(number);
                // The later backups of a chain share the damage of an earlier one.
                if !faults.contains(&fault) {
                    faults.push(fault);
                }
            }
        }
    }
    meter.finish();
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

/// Reads everything that a restore would, except what it shares with `verified`.
pub(super) fn check(
    dir: &Directory,
    manifest: &Manifest,
    verified: Option<&Manifest>,
    meter: &mut Meter<'_>,
) -> Result<()> {
    if let Some(record) = &manifest.guest {
        guest::load(dir, manifest.number, record)?;
    }
    for record in &manifest.volumes {
        let mut chain = Chain::open(dir, manifest.number, record)?;
        let backing = verified.filter(|it| chain.numbers().get(1) == Some(&it.number));
        let mut known = match backing.and_then(|it| Some((it.number, it.volume(record.volume)?))) {
            Some((number, record)) => open_digests(dir, number, record)?,
            None => digests::Reader::default(),
        };
        while let Some(stored) = chain.next_stored()? {
            let is_shared = stored.depth > 0 && stored.digest.is_some();
            if !is_shared || known.find(stored.cluster)? != stored.digest {
                meter.advance(chain.read(stored)?.len() as u64)?;
            }
        }
    }
    Ok(())
}
