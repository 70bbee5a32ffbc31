//! Reads and damages directories of backups. The reader of qcow2 shares no code with twinadm's.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde_json::Value;
use testkit::cluster::{A, Cluster};
use testkit::error::{Result, ensure, unexpected};
use testkit::scratch::entries;

use super::{commands, items, system};
use crate::verbs::model::{BLOCK_LEN, Image, Images, SeenBackups};
use crate::verbs::schedule::Dice;

/// The bits of a table entry that are an offset in the file.
const OFFSET_MASK: usize = 0x00ff_ffff_ffff_fe00;
const READS_AS_ZEROES: usize = 1;
const CHAIN_LEN_MAX: usize = 200;

/// Reads an uncompressed image with its backing files.
fn read_qcow2(path: &Path, depth_max: usize) -> Option<Image> {
    let file = fs::read(path).ok()?;
    let bytes = |at: usize, len: usize| file.get(at..)?.get(..len);
    let number = |at, len| {
        Some(
            bytes(at, len)?
                .iter()
                .fold(0, |sum, &it| sum << 8 | usize::from(it)),
        )
    };
    let (backing_at, backing_len) = (number(8, 8)?, number(16, 4)?);
    let (cluster_len, size, l1_at) = (1 << number(20, 4)?, number(24, 8)?, number(40, 8)?);
    let backing = match str::from_utf8(bytes(backing_at, backing_len)?).ok()? {
        "" => Image::default(),
        name => read_qcow2(&path.with_file_name(name), depth_max.checked_sub(1)?)?,
    };
    let mut image = backing.resized(size / BLOCK_LEN);
    let per_table = cluster_len / 8;
    for (cluster, stamps) in image.0.chunks_mut(cluster_len / BLOCK_LEN).enumerate() {
        let entry = match number(l1_at + cluster / per_table * 8, 8)? & OFFSET_MASK {
            0 => 0,
            l2_at => number(l2_at + cluster % per_table * 8, 8)?,
        };
        if entry & READS_AS_ZEROES != 0 {
            stamps.fill(0);
        } else if entry & OFFSET_MASK != 0 {
            let data = bytes(entry & OFFSET_MASK, stamps.len() * BLOCK_LEN)?;
            stamps.copy_from_slice(&Image::decode(data).0);
        }
    }
    Some(image)
}

fn read_backup(dir: &Path, number: u64) -> Option<Images> {
    let file = |ending: &str| dir.join(format!("backup-{number:06}.{ending}"));
    let manifest: Value = serde_json::from_slice(&fs::read(file("json")).ok()?).ok()?;
    let read = |volume: &Value| {
        let volume = volume["volume"].as_u64()?;
        Some((
            volume,
            read_qcow2(&file(&format!("vol{volume}.qcow2")), CHAIN_LEN_MAX)?,
        ))
    };
    items(&manifest["volumes"]).map(read).collect()
}

pub(crate) fn backup_dir(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.dir.join("backups").join(name)
}

pub(super) fn read_backups(cluster: &Cluster, dir: &Path) -> Result<SeenBackups> {
    let report = commands::query(cluster, A, &format!("backup verify {}", dir.display()))?;
    let is_manifest = |name: &String| name.starts_with("backup-") && name.ends_with(".json");
    let is_understood = report["good"].is_array() || !entries(dir)?.keys().any(is_manifest);
    ensure(is_understood, format!("`backup verify` answers {report}"))?;
    let mut seen = SeenBackups::default();
    for number in items(&report["good"]).filter_map(Value::as_u64) {
        let unreadable = unexpected(format!("backup {number} verifies, but cannot be read"));
        let images = read_backup(dir, number).ok_or(unreadable)?;
        seen.good.insert(number, images);
    }
    seen.is_damaged = items(&report["damaged"]).count() > 0;
    Ok(seen)
}

/// Damages a file of this backup, and returns the numbers of those that are still good.
pub(crate) fn damage_backup(
    cluster: &Cluster,
    name: &str,
    number: u64,
    dice: &mut Dice,
) -> Result<Vec<u64>> {
    let dir = backup_dir(cluster, name);
    let ending = dice
        .pick(["json", "vol0.digests", "vol0.qcow2", "vol0.qcow2"])
        .unwrap_or_default();
    let path = dir.join(format!("backup-{number:06}.{ending}"));
    let (bytes, file) = (fs::read(&path)?, File::options().write(true).open(&path)?);
    match dice
        .pick(Image::decode(&bytes).written())
        .filter(|_| !dice.one_in(4))
    {
        Some(block) => {
            cluster.note(format!("block {block} of {} rots", path.display()));
            file.write_all_at(b"rot", (block * BLOCK_LEN + 100) as u64)?;
        }
        None => {
            cluster.note(format!("{} is cut off", path.display()));
            file.set_len(dice.below(bytes.len().max(1)) as u64)?;
        }
    }
    // A verify of the directory itself would warn the next verb.
    let copy = cluster.dir.join("copy");
    system("cp -a", &[&dir, &copy])?;
    let good = read_backups(cluster, &copy)?.good.into_keys().collect();
    fs::remove_dir_all(copy)?;
    Ok(good)
}
