//! `twinadm create-md` for a replica that has its metadata already, as when a script runs a second time.
//!
//! Nothing is written, and no lock is kept, so the replica may be attached. Metadata that the command would have made
//! differently are refused, since they may be left over from earlier disks.
//!
//! A resource was *served* if it has ever had a Primary. Unused metadata are *protected* if `create-md` found data on
//! the disks: no resync overwrites those until an operator has decided whose data count. `--yes-overwrite` lists the
//! paths of the disks whose data the operator gives up. `wanted.place` is the path and offset of the metadata area.

use replicator::meta::{ReplicaState, Superblock};
use replicator::types::DiskState;
use serde_json::json;
use twinblk_api::text::size;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::disk_identity;

use super::ReplicaToCreate;
use super::decide::Wanted;
use crate::cli;
use crate::client::standing::was_ever_served;
use crate::context::{Context, Failure};
use crate::tasks::replica::metadata::area::inspect_at;
use crate::tasks::replica::metadata::report::{id_text, problem};
use crate::tasks::resource::status_of;

/// The superblock, if the area holds undamaged metadata of this replica.
pub(super) fn find(wanted: &Wanted) -> Option<Superblock> {
    let inspection = inspect_at(&wanted.place).ok()?;
    let is_sound = problem(wanted, &inspection).is_none();
    Some(inspection.contents.filter(|_| is_sound)?.superblock)
}

/// Keeps the existing metadata `found` of the replica `to`, and says so. Refuses if they do not match its disks, or the
/// command's arguments `typed`.
pub(super) fn keep(
    context: &Context,
    to: &ReplicaToCreate<'_>,
    typed: &cli::CreateMd,
    found: &Superblock,
) -> Result<u8, Failure> {
    let wanted = &to.wanted;
    check_disks(wanted, typed, found)?;
    // A blank replica has never held data. Once it has, `resize` may have changed its size, so that is not compared.
    if found.state == ReplicaState::Blank {
        check_blank(context, to, typed, found)?;
    } else if typed.assume_clean || !typed.yes_overwrite.is_empty() {
        check_attached(context, wanted, typed)?;
    }
    let (label, node) = (&wanted.label, &wanted.node_name);
    let text = format!("{label} on {node}: the metadata exists already, and is kept");
    let record = json!({
        "changed": false,
        "volume": label,
        "node": node,
        "meta": wanted.place.path,
        "meta_bytes": found.layout().map(|layout| layout.total().0),
        "size_bytes": found.size.bytes().0,
        "zero_proven": found.zero_proven,
        "assumed_equal": found.assumed_equal,
        "replica": id_text(found.replica.0),
    });
    context.tell_as(record, &text)
}

/// Refuses `--assume-clean` and `--yes-overwrite` for used metadata, unless the replica is attached. Both options make
/// a claim about the disks' content, which may have changed while the daemon did not have them.
fn check_attached(
    context: &Context,
    wanted: &Wanted,
    typed: &cli::CreateMd,
) -> Result<(), ErrorReport> {
    let status = status_of(&context.at(&wanted.node_name), &wanted.resource_name);
    if status.is_ok_and(|own| own.up && own.disk(0).is_some_and(|disk| disk != DiskState::Diskless))
    {
        return Ok(());
    }
    let why = "it has been used, and does not know what was written to the disks since";
    Err(differs_error(wanted, typed, why.to_owned()))
}

/// Refuses metadata that record the identity of another disk.
fn check_disks(
    wanted: &Wanted,
    typed: &cli::CreateMd,
    found: &Superblock,
) -> Result<(), ErrorReport> {
    // This `place` is the position of the disk's volume in the resource, by which the superblock lists its devices.
    for (place, disk) in wanted.disks() {
        let recorded = found.devices.get(place);
        if recorded.is_some_and(|recorded| disk_identity::at(disk).is_other_than(recorded)) {
            let why = format!(
                "it was made for another disk than the one that {} is now",
                disk.display()
            );
            let repair = format!(
                "if the data was copied to this disk: twinadm repair-md {}",
                wanted.resource_name
            );
            return Err(differs_error(wanted, typed, why).next(repair));
        }
    }
    Ok(())
}

/// Refuses unused metadata that were made with other options, or for another size.
fn check_blank(
    context: &Context,
    to: &ReplicaToCreate<'_>,
    typed: &cli::CreateMd,
    found: &Superblock,
) -> Result<(), ErrorReport> {
    let wanted = &to.wanted;
    let made_for = found.size.bytes().0;
    let (state_dir, replica) = (&typed.state_dir.state_dir, (to.resource, wanted.node));
    let was_served = || was_ever_served(context, state_dir, to.config, replica);
    let why = if found.assumed_equal != typed.assume_clean {
        let how = if found.assumed_equal {
            "with"
        } else {
            "without"
        };
        format!("it was made {how} --assume-clean")
    } else if let Some(listed) = wanted.configured_bytes().filter(|bytes| *bytes != made_for) {
        let [made_for, listed] = [made_for, listed].map(size);
        format!("it was made for {made_for}, but the resource's file says {listed}")
    } else if found.is_protected() && !typed.yes_overwrite.is_empty() && was_served() {
        // For a resource that was served, this command would have let the peer's data overwrite the disks. For a new
        // resource it would have protected them too, since `--yes-overwrite` then needs `--force` as well.
        "it was made to protect the data that --yes-overwrite gives up".to_owned()
    } else {
        return Ok(());
    };
    Err(differs_error(wanted, typed, why))
}

fn differs_error(wanted: &Wanted, typed: &cli::CreateMd, why: String) -> ErrorReport {
    let options = if typed.assume_clean {
        " --assume-clean"
    } else {
        ""
    };
    let (name, node) = (&wanted.resource_name, &wanted.node_name);
    Code::MetadataDiffers
        .error(format!("{name} has other metadata on {node} already"), why)
        .next(format!(
            "to replace it, while {name} is down here: twinadm create-md {name} --force{options}"
        ))
}
