//! `twinadm repair-md --yes-same-data`: rebuilds the metadata of a replica whose disk is intact, but whose metadata
//! were lost or erased by mistake.
//!
//! The administrator has run `create-md` on the old disk, which gives it a new replica id. But the view, the state that
//! the voters have agreed on, still lists the old id as in sync, and a blank replica is refused in its place. This
//! writes metadata with the old id and data generation, which [`Standing`] has from the view.
//!
//! For whatever only the lost metadata knew, the worst is assumed: every block may differ from the other node's, and
//! unflushed writes may be missing, as after a power cut (R17). Only the administrator can say that it is the old disk.

use std::io;

use replicator::meta::{Inspection, NewReplica, ReplicaState, Superblock, format};
use replicator::types::BLOCK_LEN;
use twinblk_api::{Code, ErrorReport, text};
use twinblk_host::meta_area::MetaArea;

use super::repair::raise_sequence;
use super::report::Wanted;
use crate::client::standing::Standing;
use crate::tasks::replica::create_md::write_over;

/// Returns `standing` if the view lists a replica of this node as in sync, but the area now holds new, unused metadata
/// with another id. Refuses if those are for a smaller volume, or if the only in-sync replica's disk is now all zeroes.
pub(crate) fn lost<'s>(
    wanted: &Wanted,
    standing: Option<&'s Standing>,
    seen: &Inspection,
) -> Result<Option<&'s Standing>, ErrorReport> {
    let (Some(contents), Some(now)) = (&seen.contents, standing) else {
        return Ok(None);
    };
    let own = &contents.superblock;
    let is_new = wanted.fits(own) && own.is_new();
    // `counts` means that the view lists this node's replica as in sync, and `alone` that it lists no other.
    let is_lost = is_new && now.counts && now.replica != own.replica;
    // A disk that was all zeroes at `create-md` cannot be the old one.
    let can_be_rebuilt = is_lost && !own.zero_proven;
    // Metadata that were restored from a backup (`put_back`) may also be from before a resize.
    if (can_be_rebuilt || !is_new && own.put_back) && now.size_blocks > Some(own.size.0) {
        return Err(smaller_volume_error(wanted, now, own.size.0));
    }
    if is_lost && own.zero_proven && now.alone {
        let (label, node) = (&wanted.label, &wanted.node_name);
        let what = format!(
            "the disk of {label} on {node} is not the one that belongs to view {}",
            now.view
        );
        let why = "every byte of it was zero when its metadata was created";
        let name = &wanted.resource_name;
        return Err(Code::NoDataHere
            .error(what, why)
            .next("write the old disk as `disk` into the file again, and check that disk")
            .next(format!(
                "if the old disk is lost permanently, see on the other node what force \
                 would lose: twinadm primary {name} --force"
            )));
    }
    Ok(can_be_rebuilt.then_some(now))
}

/// The error for metadata that are smaller than the volume in the view, because it grew after `size` was written into
/// the file.
fn smaller_volume_error(wanted: &Wanted, lost: &Standing, blocks: u64) -> ErrorReport {
    let (label, name) = (&wanted.label, &wanted.resource_name);
    let what =
        format!("the metadata of {label} is for a smaller volume than the one that was here");
    let now = lost.size_blocks.unwrap_or_default() * BLOCK_LEN;
    let why = format!(
        "view {} has {}, and the metadata {}: the `size` in the file is from before a resize",
        lost.view,
        text::size(now),
        text::size(blocks * BLOCK_LEN)
    );
    Code::DeviceTooSmall
        .error(what, why)
        .next(format!(
            "write the volume's present size into the file: {now} bytes in all"
        ))
        .next(format!(
            "then: twinadm create-md {name} --force, and run this command again"
        ))
}

/// What would be done, in words.
pub(crate) fn step(wanted: &Wanted, lost: &Standing) -> String {
    format!(
        "accept {} as the data of the replica in view {}; every block counts as out of sync",
        disks(wanted),
        lost.view
    )
}

/// The error that asks to confirm that the disk is the old one.
pub(crate) fn ask(wanted: &Wanted, lost: &Standing) -> ErrorReport {
    let (name, node) = (&wanted.resource_name, &wanted.node_name);
    let what = format!(
        "{} is not accepted as the data of {name} until you confirm it",
        disks(wanted)
    );
    let whose = match lost.alone {
        true => "and no other is, so no other node has the latest writes",
        false => {
            "and so is the other node's: if that node is available, `up` copies everything from it"
        }
    };
    let why = format!(
        "the metadata on {node} is new; in view {} the replica that was here before is in sync, {whose}",
        lost.view
    );
    let word = lost.word(name);
    Code::NeedsYes
        .error(what, why)
        .next(format!(
            "if it is the same disk, and nothing has written to it since: twinadm repair-md {name} \
             --yes-same-data={word}"
        ))
        .next(format!(
            "then: twinadm up {name}, and twinadm primary {name}"
        ))
}

/// Writes metadata that make this the replica which `lost` describes. A crash leaves no replica at all, or this one.
pub(crate) fn restore_replica_identity(
    file: &MetaArea,
    new: &Superblock,
    lost: &Standing,
) -> io::Result<()> {
    let mut superblock = rebuilt_superblock(new, lost);
    raise_sequence(&mut superblock);
    let plan = format(&superblock).map_err(io::Error::other)?;
    write_over(file, &plan)
}

/// A superblock with the id, data generation and view of the `lost` replica, and the layout of the `new` metadata.
fn rebuilt_superblock(new: &Superblock, lost: &Standing) -> Superblock {
    let mut superblock = Superblock {
        data_generation: Some(lost.data_generation),
        state: ReplicaState::InSync { since: lost.view },
        last_view: lost.view,
        // Left open without a boot id: unflushed writes count as lost.
        open: true,
        boot_id: 0,
        // The dirty bits are only a guess, so the blocks that they mark may well be equal.
        bits_coarse: true,
        row: new.row.clone(),
        devices: new.devices.clone(),
        ..Superblock::blank(NewReplica {
            resource: new.resource,
            volume: new.volume,
            node: new.node,
            replica: lost.replica,
            size: new.size,
            options: new.options,
            zero_proven: false,
        })
    };
    // Drop the record by which an attach recognizes the disks' content: the operator vouches for it.
    superblock.forget_content();
    superblock
}

fn disks(wanted: &Wanted) -> String {
    Vec::from_iter(wanted.disks().map(|(_, disk)| disk.to_string_lossy())).join(" and ")
}

#[cfg(test)]
mod tests {
    use replicator::meta::MetaOptions;
    use replicator::types::{
        BlockCount, DataGeneration, NodeId, ReplicaId, ResourceId, ViewNumber, VolumeId,
    };

    use super::super::wipe::tests::{seen, wanted};
    use super::*;

    /// Beyond the old end, the other node would show what it held before the backup was restored.
    #[test]
    fn a_replica_put_back_to_before_a_resize_does_not_go_on_with_its_old_size() {
        let mut superblock = Superblock::blank(NewReplica {
            resource: ResourceId::of_name("vm-web"),
            volume: VolumeId(0),
            node: NodeId::A,
            replica: ReplicaId(2),
            size: BlockCount(100),
            options: MetaOptions::with_slots(1024),
            zero_proven: false,
        });
        superblock.state = ReplicaState::InSync {
            since: ViewNumber(3),
        };
        let standing = |size| Standing {
            view: ViewNumber(4),
            replica: ReplicaId(2),
            data_generation: DataGeneration(5),
            size_blocks: Some(size),
            counts: true,
            alone: true,
        };
        for (put_back, size, refused) in
            [(true, 200, true), (true, 100, false), (false, 200, false)]
        {
            superblock.put_back = put_back;
            let found = seen(superblock.encode());
            assert!(found.contents.is_some());
            let verdict = lost(&wanted(), Some(&standing(size)), &found).map(|it| it.is_some());
            let short = verdict.is_err_and(|it| it.id == Code::DeviceTooSmall);
            assert_eq!(short, refused, "{put_back} {size}");
        }
    }
}
