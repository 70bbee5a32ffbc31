//! Checks the volumes of a resource. They are replicated together as one address space, and share one metadata area.
//!
//! This is part of the second pass over the configuration. A *draft* is a volume's table as it was read, and `Findings`
//! collects the errors. `found.given(keys, ..)` withholds an error if one of `keys` is itself invalid.

use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::meta::MetaOptions;
use replicator::types::{BLOCK_LEN, ByteLen, NodeId, VolumeId, VolumeRow};
use twinblk_api::Code;

use super::diagnostic::Findings;
use super::meta_place::INTERNAL;
use super::reader::bad_value;
use super::rules::{Devices, paths};
use super::shape::DraftVolume;
use super::source::{Located, Span};
use super::types::{NodeConfig, ReplicaPaths, ResyncSnapshot, VolumeConfig};
use super::units::size_text;

/// Largest size of all volumes of a resource together, in bytes. The bitmap is held in memory with one bit for 4 KiB:
/// 2 GiB for this size.
const VOLUMES_LEN_MAX: u64 = 64 << 40;

/// A volume before all volumes get the metadata paths of volume 0.
struct CheckedVolume {
    id: VolumeId,
    at: Span,
    size: Option<Located<u64>>,
    disk_timeout: Option<Duration>,
    options: MetaOptions,
    disk: [Located<PathBuf>; 2],
    /// `None` unless this is volume 0.
    meta: Option<[Located<PathBuf>; 2]>,
}

/// Checks the volumes and sorts them by number. `None` if one of them is unusable.
pub(super) fn resolve(
    (resource, snapshot): (&str, ResyncSnapshot),
    drafts: Vec<DraftVolume<'_>>,
    nodes: &[NodeConfig],
    devices: &mut Devices,
    found: &mut Findings,
) -> Option<Vec<VolumeConfig>> {
    let wanted = drafts.len();
    let mut volumes: Vec<CheckedVolume> = drafts
        .into_iter()
        .filter_map(|draft| read(resource, draft, nodes, devices, found))
        .collect();
    if volumes.is_empty() || volumes.len() < wanted {
        return None;
    }
    // The sort is stable: of two volumes with one number, the one written second is the mistake.
    volumes.sort_by_key(|volume| volume.id);
    check_numbers(resource, &volumes, found);
    check_sizes(resource, &volumes, found);
    // All volumes share one metadata area, so that a single bitmap and activity log cover them all.
    let meta = volumes.iter().find_map(|volume| volume.meta.clone())?;
    for node in [NodeId::A, NodeId::B] {
        if !is_internal(&meta[node.index()]) {
            devices.note(node, format!("meta of {resource}"), &meta[node.index()]);
        }
    }
    if let Some(internal) = meta.iter().find(|path| is_internal(path)) {
        check_internal(resource, &volumes[0], snapshot, internal.span, found);
    }
    // Internal metadata lie on the first volume's disk behind its data, and so have no path of their own.
    let meta = meta.map(|path| (!is_internal(&path)).then_some(path.value));
    let volumes = volumes.into_iter().map(|volume| VolumeConfig {
        id: volume.id,
        size: volume.size.map(|size| ByteLen(size.value)),
        disk_timeout: volume.disk_timeout,
        options: volume.options,
        replicas: [NodeId::A, NodeId::B].map(|node| ReplicaPaths {
            disk: volume.disk[node.index()].value.clone(),
            meta: meta[node.index()].clone(),
        }),
    });
    Some(volumes.collect())
}

/// Resolves one volume's paths for both nodes, and records them in `devices`, which finds paths that are used twice.
fn read(
    resource: &str,
    draft: DraftVolume<'_>,
    nodes: &[NodeConfig],
    devices: &mut Devices,
    found: &mut Findings,
) -> Option<CheckedVolume> {
    let (number, at) = (draft.id.value, draft.id.span);
    if let Some(size) = &draft.size {
        check_size(size, found);
    }
    let disk = draft
        .disk
        .and_then(|disk| paths(disk, nodes, "disk", found));
    let is_first = number == 0;
    let meta = draft
        .meta
        .filter(|_| is_first)
        .map(|meta| paths(meta, nodes, "meta", found));
    for (key, span) in draft.replica_wide_keys.into_iter().filter(|_| !is_first) {
        let message = format!("`{key}` of volume {number} of {resource} has no effect");
        let label = "the value of volume 0 applies to all volumes: they form one replica";
        found.at(Code::NoEffectHere, span, message, label);
    }
    let disk = disk?;
    // `meta` is written but invalid, which is already reported.
    if matches!(meta, Some(None)) {
        return None;
    }
    for node in [NodeId::A, NodeId::B] {
        let what = match is_first {
            true => format!("disk of {resource}"),
            false => format!("disk of {resource}/{number}"),
        };
        devices.note(node, what, &disk[node.index()]);
    }
    Some(CheckedVolume {
        id: VolumeId(u16::try_from(number).unwrap_or(u16::MAX)),
        at,
        size: draft.size,
        disk_timeout: draft.disk_timeout,
        options: draft.options,
        disk,
        meta: meta.flatten(),
    })
}

/// Checks that each number is used once, that there are not too many, and that there is a volume 0, which clients get
/// if they name only the resource.
fn check_numbers(resource: &str, volumes: &[CheckedVolume], found: &mut Findings) {
    for pair in volumes.windows(2).filter(|pair| pair[0].id == pair[1].id) {
        let message = format!("volume {} of {resource} is defined twice", pair[1].id.0);
        found.at(Code::DefinedTwice, pair[1].at, message, "the second one");
    }
    if let Some(first) = volumes.first().filter(|first| first.id.0 != 0) {
        let message = format!("{resource} has no volume 0");
        let label = "the first volume has id = 0";
        found.given(&["id"], |found| {
            found.at(Code::BadValue, first.at, message, label);
        });
    }
    if let Some(beyond) = volumes.get(VolumeRow::VOLUMES_MAX) {
        let message = format!("{resource} has {} volumes", volumes.len());
        let label = format!("a resource has at most {}", VolumeRow::VOLUMES_MAX);
        found.at(Code::BadValue, beyond.at, message, label);
    }
}

/// Checks that all volumes but the last have a `size`, and the total. A volume starts where the previous one ends,
/// and that must be the same on both nodes and for ever.
fn check_sizes(resource: &str, volumes: &[CheckedVolume], found: &mut Findings) {
    let before_last = volumes.split_last().map_or(&[][..], |(_, before)| before);
    for volume in before_last.iter().filter(|volume| volume.size.is_none()) {
        let number = volume.id.0;
        let message =
            format!("volume {number} of {resource} has no `size`, but another volume follows it");
        let label = "add a size, such as size = \"40GiB\"";
        found.given(&["size"], |found| {
            found.at(Code::MissingKey, volume.at, message, label);
        });
    }
    let mut total = 0_u64;
    for size in volumes.iter().filter_map(|volume| volume.size.as_ref()) {
        total = total.saturating_add(size.value);
        if total > VOLUMES_LEN_MAX {
            let text = size_text(size.value);
            let hint = "all volumes of a resource together can have at most 64TiB";
            return bad_value(found, "size", &text, size.span, hint);
        }
    }
}

fn is_internal(meta: &Located<PathBuf>) -> bool {
    meta.value == Path::new(INTERNAL)
}

/// Checks a resource with `meta = "internal"`, whose metadata follow the data on the first volume's disk. That volume
/// needs a `size`, and must not be snapshotted before a resync. `at` is the position of the `meta` value.
fn check_internal(
    resource: &str,
    first: &CheckedVolume,
    snapshot: ResyncSnapshot,
    at: Span,
    found: &mut Findings,
) {
    if first.size.is_none() {
        let message =
            format!("the metadata of {resource} is internal, but its volume has no `size`");
        let label = "it begins where the volume ends: add a size, such as size = \"40GiB\"";
        found.given(&["size"], |found| {
            found.at(Code::MissingKey, at, message, label);
        });
    }
    if snapshot == ResyncSnapshot::Lvm {
        let message =
            format!("{resource} cannot have both internal metadata and `resync-snapshot`");
        let label = "going back to a snapshot would take the metadata back, too";
        found.at(Code::NotInThisVersion, at, message, label);
    }
}

fn check_size(size: &Located<u64>, found: &mut Findings) {
    if size.value == 0 || !size.value.is_multiple_of(BLOCK_LEN) {
        let text = size_text(size.value);
        let hint = "a size must be a multiple of 4KiB, and not 0";
        bad_value(found, "size", &text, size.span, hint);
    }
}
