//! Parses, prints and checks the key `layout`, which lists where a resource's volumes lie. `twinadm` writes it once a
//! volume other than the last has grown, or a volume was removed.
//!
//! For example, `0@0B 1@40GiB 0@50GiB -1@60GiB` says that volume 0 starts at 0 and volume 1 at 40 GiB, that volume 0
//! continues at 50 GiB, and that volume 1 was then removed. Volumes that the key does not name follow, in the order of
//! their numbers.
//!
//! All volumes of a resource share one address space, the *row*. A *segment* is a range of it that belongs to one
//! volume, and a *tombstone* a segment without data that is appended to mark its volume as removed. Volumes never move,
//! so one that grows while another follows it gets a new segment at the end. The *view*, the voters' committed state of
//! the resource, records the size of the row.
//!
//! A volume's `place` is its position among the row's volumes. The *growing* volume owns the last segment, and is the
//! only one whose size the layout does not fix.

use replicator::types::{BLOCK_LEN, BlockCount, BlockIndex, Segment, VolumeId, VolumeRow};
use twinblk_api::Code;

use super::diagnostic::Findings;
use super::keys::ResourceConfig;
use super::quantity::parse_size;
use super::source::Located;
use super::types::VolumeConfig;
use super::units::size_text;

/// The value of `layout` for this row.
pub fn layout_text(row: &VolumeRow) -> String {
    let words = row.segments().map(|segment| {
        let sign = if segment.is_tombstone { "-" } else { "" };
        format!(
            "{sign}{}@{}",
            segment.volume.0,
            size_text(BlockCount(segment.start.0).bytes().0)
        )
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Parses the value of `layout`: one `[-]VOLUME@START` for each segment, where `-` marks a tombstone.
pub(super) fn parse_layout(text: &str) -> Result<VolumeRow, String> {
    let segment = |word: &str| {
        let (volume, start) = word.split_once('@')?;
        let number = volume.strip_prefix('-');
        let start = parse_size(start)
            .ok()
            .filter(|bytes| bytes.is_multiple_of(BLOCK_LEN))?;
        Some(Segment {
            volume: VolumeId(number.unwrap_or(volume).parse().ok()?),
            start: BlockIndex(start / BLOCK_LEN),
            is_tombstone: number.is_some(),
        })
    };
    let segments: Option<Vec<_>> = text.split_whitespace().map(segment).collect();
    let row = segments.and_then(VolumeRow::from_segments);
    row.ok_or_else(|| "twinadm writes this key: restore it from the other node's file".to_owned())
}

/// Why volumes do not fit a layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LayoutMismatch {
    /// The layout has the volume as a live one, but the configuration has no table for it.
    Missing(VolumeId),
    /// The volume's `size` is absent, or differs from this number of blocks that the layout gives it.
    Size(VolumeId, BlockCount),
    /// The volume is not in the layout, and cannot be appended to it.
    Further(VolumeId),
}

/// Builds the row from `layout` and the configured volumes. Volumes that the layout does not name are appended.
pub(super) fn row_of(
    layout: &VolumeRow,
    volumes: &[VolumeConfig],
) -> Result<VolumeRow, LayoutMismatch> {
    let size_of = |id: VolumeId| {
        let volume = volumes.iter().find(|volume| volume.id == id)?;
        Some(
            volume
                .size
                .map_or(BlockCount(0), BlockCount::whole_blocks_in),
        )
    };
    let mut row = layout.clone();
    for (place, id) in layout.ids().enumerate() {
        // Every segment but the row's last has a fixed length. The volume that owns the last one may be larger than
        // the sum of its fixed segments; any other must match it exactly.
        let fixed_blocks = layout.mapped_blocks(place, BlockCount(layout.last_start().0));
        let grows = layout.growing() == Some(place);
        match size_of(id) {
            // Only a removed volume may lack a table.
            None => row = row.without_disk(place).ok_or(LayoutMismatch::Missing(id))?,
            Some(size) if size == fixed_blocks || grows && size > fixed_blocks => {}
            Some(_) => return Err(LayoutMismatch::Size(id, fixed_blocks)),
        }
    }
    for volume in volumes
        .iter()
        .map(|volume| volume.id)
        .filter(|id| layout.place(*id).is_none())
    {
        // A new segment starts where the present last volume ends, by its configured size.
        let before = row
            .growing()
            .and_then(|place| size_of(row.starts()[place].0));
        let next = Segment {
            volume,
            start: BlockIndex(row.end_with_growing_size(before.unwrap_or(BlockCount(0))).0),
            is_tombstone: false,
        };
        row = row.then(next).ok_or(LayoutMismatch::Further(volume))?;
    }
    Ok(row)
}

/// Reports volumes that do not fit the layout.
pub(super) fn check(
    resource: &str,
    layout: &Located<VolumeRow>,
    volumes: &[VolumeConfig],
    found: &mut Findings,
) {
    let (id, fault, hint) = match row_of(&layout.value, volumes) {
        Ok(_) => return,
        Err(LayoutMismatch::Missing(id)) => (
            id,
            "is missing".to_owned(),
            "write it back; twinadm volume del removes a volume",
        ),
        Err(LayoutMismatch::Size(id, blocks)) => (
            id,
            format!(
                "has {} in `layout`, but not as its `size`",
                size_text(blocks.bytes().0)
            ),
            "restore the size; twinadm resize --extend enlarges a volume",
        ),
        Err(LayoutMismatch::Further(id)) => (
            id,
            "cannot follow those of `layout`".to_owned(),
            "it needs a greater number, and 16 volumes are the most, including removed ones",
        ),
    };
    let message = format!("volume {} of {resource} {fault}", id.0);
    found.at(Code::BadValue, layout.span, message, hint);
}

/// For `twinadm adjust`: the running configuration `current` with the layout and the volumes of `new`, and with those
/// other values of `new` that may change while the resource is up. `None` unless one of the two has a layout, their
/// rows differ, and the volumes that both have differ in nothing but their sizes. The caller has to check the new row
/// against the size in the view.
pub fn with_layout_of(current: &ResourceConfig, new: &ResourceConfig) -> Option<ResourceConfig> {
    let is_same = |old: &VolumeConfig| {
        let known = new.volumes.iter().find(|volume| volume.id == old.id);
        // Internal metadata are found by the size of volume 0.
        let is_fixed = old.id.0 == 0 && current.has_internal_meta();
        known.is_none_or(|known| {
            let size = if is_fixed { old.size } else { known.size };
            *known
                == VolumeConfig {
                    size,
                    ..old.clone()
                }
        })
    };
    let has_layout = current.layout.is_some() || new.layout.is_some();
    let differs = current.layout != new.layout || current.row() != new.row();
    if !has_layout || !differs || !current.volumes.iter().all(is_same) {
        return None;
    }
    let mut mixed = current
        .with_live_values_of(new)
        .unwrap_or_else(|| new.clone());
    mixed.volumes.clone_from(&new.volumes);
    mixed.layout.clone_from(&new.layout);
    Some(mixed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{FileKind, SourceFile, parse};

    /// The row of a resource with this layout and these volumes, or the first mistake.
    fn row(layout: &str, volumes: &[(u16, &str)]) -> Result<VolumeRow, String> {
        let mut text = format!(
            "[cluster]\nname = 'lab'\n[net]\ntls = 'off'\ninsecure = true\n[node.a]\naddress = ['10.0.0.1:1']\n\
             [node.b]\naddress = ['10.0.0.2:1']\n[resource.db]\nlayout = '{layout}'\n"
        );
        for (id, size) in volumes {
            let meta = if *id == 0 { "meta = '/d/md'\n" } else { "" };
            text += &format!(
                "[[resource.db.volume]]\nid = {id}\nsize = '{size}'\ndisk = '/d/{id}'\n{meta}"
            );
        }
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: String::new(),
            text,
        };
        let mistake = |found: Vec<crate::config::Diagnostic>| {
            let first = found.into_iter().find(|it| !it.id.is_warning());
            first.unwrap().message
        };
        Ok(parse(&[file]).map_err(mistake)?.config.resources[0].row())
    }

    #[test]
    fn further_volumes_follow_the_layout_and_a_removed_one_needs_no_table() {
        let layout = "0@0B 1@4MiB 2@5MiB -1@6MiB 0@10MiB";
        let row = row(layout, &[(0, "6MiB"), (2, "1MiB"), (3, "1MiB")]).unwrap();
        assert_eq!(layout_text(&row), format!("{layout} 3@12MiB"));
        assert!(row.disk_places().eq([0, 2, 3]));
    }

    #[test]
    fn volumes_that_contradict_the_layout_are_refused() {
        let layout = "0@0B 2@4MiB 0@5MiB";
        for (layout, volumes, said) in [
            (layout, &[(0, "6MiB")][..], "volume 2 of db is missing"),
            (
                layout,
                &[(0, "6MiB"), (2, "2MiB")],
                "volume 2 of db has 1MiB",
            ),
            (
                layout,
                &[(0, "3MiB"), (2, "1MiB")],
                "volume 0 of db has 4MiB",
            ),
            (
                layout,
                &[(0, "6MiB"), (1, "1MiB"), (2, "1MiB")],
                "cannot follow",
            ),
            ("0@0B 0@4MiB", &[(0, "6MiB")], "layout"),
            ("0@0B 1@5000B", &[(0, "6MiB")], "layout"),
        ] {
            let message = row(layout, volumes).unwrap_err();
            assert!(message.contains(said), "{message}");
        }
    }
}
