//! The output of `dump-md` and `show-gi` for people and for grep: most lines are a word followed by `key:value`
//! pairs. Pure.
//!
//! `twinadm dump-md` shows a replica's on-disk metadata: the copies of its superblock, its activity log and its dirty
//! bitmap. `show-gi` shows what decides which replica is newest. There the *claim* is what the replica would tell its
//! peer when they connect, and a *view* is the cluster's numbered record of the Primary and the in-sync replicas.
//!
//! The values come from the types in `tasks/replica/metadata/report.rs` and `generations.rs`, and
//! docs/dev/on-disk-format.md describes the stored fields. These keys are the least obvious:
//!
//! - `ours`: the metadata belong to the configured resource, volume and node.
//! - `in-sync-since`: the first view that listed the replica as in sync.
//! - `in-sync-from`: the proposed view that is to list the replica as in sync after a resync. The replica stores it
//!   before the vote, so that it learns the outcome after a crash by asking whether that view was committed.
//! - `may-be-ahead`, `may-be-behind`: under the asynchronous protocol A, this replica may have acknowledged writes that
//!   its peer lacks, or may lack writes that its peer has acknowledged.
//! - `bitmap-base`: the replica from which the bitmap records the differences. `zeroes` stands for an all-zero disk,
//!   as `zero-proven` does. With `none`, every block counts as different. Two values name no other replica: its own id
//!   marks a new replica whose disk has data, which no resync may overwrite unasked; and after `--assume-clean` it is a
//!   digest of the data, which the peer's must equal.
//! - `bits-coarse`, `coarse`: some dirty bits stem from a crash or a damaged page, so their blocks may well be equal.
//! - `put-back`: the metadata are older than the node's record of them, as after a restore from a backup.
//! - `unwritten` counts the bitmap pages that were never written, and `missing` those beyond the end of the area.
//! - `unwritten-bits-set`: the unwritten pages count as all dirty, not as clean.
//! - `marked-on-disk` counts the dirty bits as stored, and `marked` the blocks that count as dirty after recovery.
//! - `lost-volatile`: completed but unflushed writes may be missing, as after a power cut. `depends` means that the
//!   replica was not closed, and that the id of the present boot is unknown.

use super::generations::Generations;
use crate::tasks::replica::metadata::report::{
    Bitmap, CopyReport, Disk, Log, Metadata, Replica, Run,
};

/// The output of `dump-md`.
pub(super) fn text(metadata: &Metadata) -> String {
    let mut text = format!(
        "{} node:{} meta:{} area:{} in-use:{} offset:{}\n",
        metadata.volume,
        metadata.node,
        metadata.meta,
        metadata.area_bytes,
        yes_no(metadata.in_use),
        metadata.offset
    );
    for copy in &metadata.superblocks {
        text += &superblock(copy, metadata.choice);
    }
    if let Some(replica) = &metadata.replica {
        text += &replica_lines(replica);
    }
    if let Some(log) = &metadata.activity_log {
        text += &log_lines(log);
    }
    if let Some(bitmap) = &metadata.bitmap {
        text += &bitmap_lines(bitmap);
    }
    text
}

/// The line for one copy of the superblock. The copy in use has `counts:yes`, and `choice` says why it was chosen.
fn superblock(copy: &CopyReport, choice: Option<&str>) -> String {
    let mut line = format!(
        "superblock copy:{} offset:{} content:{}",
        copy.copy, copy.offset, copy.content
    );
    let mut add = |key: &str, value: Option<String>| {
        if let Some(value) = value {
            line += &format!(" {key}:{value}");
        }
    };
    add("format", copy.format.map(|format| format.to_string()));
    add("sequence", copy.sequence.map(|it| it.to_string()));
    add("replica", copy.replica.clone());
    add("counts", Some(yes_no(copy.counts).to_owned()));
    add("because", choice.filter(|_| copy.counts).map(str::to_owned));
    line + "\n"
}

/// The lines for the superblock in use: identity, state, generation, size, flags, format features and disks.
fn replica_lines(replica: &Replica) -> String {
    let flags = &replica.flags;
    let features = &replica.features;
    [
        format!(
            "replica id:{} resource:{} volume:{} node-index:{} ours:{}",
            replica.id,
            replica.resource,
            replica.volume,
            replica.node_index,
            yes_no(replica.ours)
        ),
        state_line(replica),
        format!(
            "generation data:{} bitmap-base:{} boot:{}",
            or_none(&replica.data_generation),
            bitmap_base(replica.bitmap_base.as_deref(), flags.zero_proven),
            replica.boot_id
        ),
        format!(
            "size bytes:{} metadata:{}",
            replica.size_bytes, replica.needed_bytes
        ),
        format!(
            "flags open:{} full-sync-needed:{} bits-coarse:{} zero-proven:{} \
             unwritten-bits-set:{} may-be-ahead:{} may-be-behind:{} put-back:{}",
            yes_no(flags.open),
            yes_no(flags.full_sync_needed),
            yes_no(flags.bits_coarse),
            yes_no(flags.zero_proven),
            yes_no(flags.unwritten_bits_set),
            yes_no(flags.may_be_ahead),
            yes_no(flags.may_be_behind),
            yes_no(flags.put_back)
        ),
        format!(
            "features compat:{} ro-compat:{} incompat:{} integrity:{}",
            features.compat, features.ro_compat, features.incompat, replica.integrity
        ),
    ]
    .map(|line| line + "\n")
    .concat()
        + &replica.disks.iter().map(disk_line).collect::<String>()
}

fn disk_line(disk: &Disk) -> String {
    let identity = disk.identity.as_deref().unwrap_or("none");
    format!("disk volume:{} identity:{identity}\n", disk.volume)
}

fn log_lines(log: &Log) -> String {
    let mut text = format!(
        "activity-log content:{} slots:{} used:{} pages:{} newest:{}\n",
        log.content,
        log.slots,
        or_none(&log.slots_used),
        log.pages,
        or_none(&log.newest)
    );
    for Run { first, count } in &log.extents {
        let (first, count) = (u64::from(*first), u64::from(*count));
        text += &format!(
            "extents first:{first} count:{count} offset:{} bytes:{}\n",
            first * log.extent_bytes,
            count * log.extent_bytes
        );
    }
    text
}

fn bitmap_lines(bitmap: &Bitmap) -> String {
    let mut text = format!(
        "bitmap pages:{} written:{} unwritten:{} damaged:{} missing:{} block:{}\n\
         marked-on-disk blocks:{} bytes:{}\n\
         marked blocks:{} bytes:{} all:{}\n",
        bitmap.pages,
        bitmap.written,
        bitmap.unwritten,
        bitmap.damaged,
        bitmap.missing,
        bitmap.block_bytes,
        bitmap.marked_on_disk_blocks,
        bitmap.marked_on_disk_bytes,
        bitmap.marked_blocks,
        bitmap.marked_bytes,
        yes_no(bitmap.all_marked)
    );
    for page in &bitmap.damaged_pages {
        let first_block = u64::from(*page) * bitmap.blocks_per_page;
        text += &format!("damaged-page {page} first-block:{first_block}\n");
    }
    text
}

fn yes_no(flag: bool) -> &'static str {
    if flag { "yes" } else { "no" }
}

fn bitmap_base(id: Option<&str>, is_zero_proven: bool) -> &str {
    id.unwrap_or(if is_zero_proven { "zeroes" } else { "none" })
}

fn or_none(value: &Option<impl ToString>) -> String {
    value
        .as_ref()
        .map_or("none".to_owned(), ToString::to_string)
}

fn state_line(replica: &Replica) -> String {
    format!(
        "state {} in-sync-since:{} last-view:{} in-sync-from:{}",
        replica.state,
        or_none(&replica.in_sync_since),
        or_none(&replica.last_view),
        or_none(&replica.in_sync_from)
    )
}

/// The output of `show-gi`: first the values that decide which replica is newest, then an explanation.
pub(super) fn generations(generations: &Generations) -> String {
    let (replica, claim) = (&generations.replica, &generations.claim);
    let mut lines = vec![
        format!(
            "{} node:{} meta:{} in-use:{}",
            generations.volume,
            generations.node,
            generations.meta,
            yes_no(generations.in_use)
        ),
        format!(
            "replica id:{} generation:{} bitmap-base:{}",
            replica.id,
            or_none(&replica.data_generation),
            bitmap_base(replica.bitmap_base.as_deref(), claim.zero_proven)
        ),
        state_line(replica),
        format!(
            "claim blank:{} inconsistent:{} dirty-blocks:{} dirty-bytes:{} coarse:{} \
             zero-proven:{} lost-volatile:{} bitmap-base:{} size:{}",
            yes_no(claim.blank),
            yes_no(claim.inconsistent),
            claim.dirty_blocks,
            claim.dirty_bytes,
            yes_no(claim.marks_are_coarse),
            yes_no(claim.zero_proven),
            claim.lost_volatile.map_or("depends", yes_no),
            bitmap_base(claim.bitmap_base.as_deref(), claim.zero_proven),
            claim.size_bytes
        ),
    ];
    if let Some(view) = &generations.view {
        lines.push(format!(
            "view number:{} primary:{} in-sync:{}",
            view.number,
            or_none(&view.primary),
            view.in_sync.join(",")
        ));
    }
    if let Some(peer) = &generations.peer {
        lines.push(format!(
            "peer {} connection:{} role:{} disk:{} out-of-sync:{}",
            peer.node,
            peer.connection,
            peer.role,
            or_none(&peer.disk),
            or_none(&peer.out_of_sync_bytes)
        ));
    }
    lines.extend(
        generations
            .explanation
            .iter()
            .map(|words| format!("# {words}")),
    );
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bitmap_is_relative_to_zeroes_only_if_they_were_proven() {
        let shown = [(None, true), (None, false), (Some("4f"), false)];
        assert_eq!(
            shown.map(|(id, is_proven)| bitmap_base(id, is_proven)),
            ["zeroes", "none", "4f"]
        );
    }
}
