//! Refuses to overwrite a disk that belongs to somebody else (docs/dev/design.md#disk-ownership).
//!
//! A disk with a known owner, which is another resource or a libvirt guest, is always refused. A disk that merely holds
//! data is refused until the user repeats its path in `--yes-overwrite`. `create-md`, `replace-disk` and `guest
//! migrate-out` ask here.
//!
//! A program that writes to the disk at the moment is found where the disk is locked (`create_md::check_no_writer`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use replicator::types::{ByteLen, DeviceIdentity, NodeId, ResourceId};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::{Config, ResourceConfig};
use twinblk_host::disk_owner::{
    Content, Facts, Owner, Ownership, content_of, is_blank, neighbours, owner_among, superblock_in,
};
use twinblk_host::libvirt::LibvirtError;
use twinblk_host::libvirt::defined::defined_with;
use twinblk_host::lvm::{Found, Volume};
use twinblk_host::{disk_guard, disk_identity};

use crate::tasks::advice::shell_path;
use crate::tasks::replica::create_md::failed;

/// For whom a disk would be overwritten. A disk that already belongs to this resource or guest is accepted.
#[derive(Clone, Copy)]
pub(crate) struct NewOwner<'a> {
    pub(crate) config: &'a Config,
    pub(crate) node: NodeId,
    /// The resource that gets the disk; `None` for a guest that leaves its resource.
    pub(crate) resource: Option<&'a ResourceConfig>,
    pub(crate) recorded: &'a RecordedDisks,
}

/// The disks that each resource's metadata name. A command reads them once, and not again for each disk that it checks.
#[derive(Default)]
pub(crate) struct RecordedDisks(RefCell<BTreeMap<ResourceId, Vec<DeviceIdentity>>>);

impl RecordedDisks {
    /// Drops the cached entry of `resource`, whose metadata the command has just rewritten.
    pub(crate) fn forget(&self, resource: &ResourceConfig) {
        self.0.borrow_mut().remove(&resource.id());
    }

    fn has(&self, resource: &ResourceConfig, node: NodeId, device: &DeviceIdentity) -> bool {
        let read =
            || superblock_in(&resource.meta(node)).map_or_else(Vec::new, |found| found.devices);
        let mut all = self.0.borrow_mut();
        all.entry(resource.id())
            .or_insert_with(read)
            .contains(device)
    }
}

/// A command that overwrites everything on a disk.
#[derive(Clone, Copy)]
pub(crate) struct Overwrite<'a> {
    /// What the disk is overwritten with, such as `the data of kvm-b`.
    pub(crate) with: &'a str,
    /// The command, to be typed again.
    pub(crate) again: &'a str,
    /// The disks that may be overwritten: their paths, as they were typed.
    pub(crate) yes_overwrite: &'a [PathBuf],
}

/// Refuses a disk that has a known owner, and one that is not empty until its path is typed.
///
/// # Errors
/// If the disk is refused, or cannot be read.
pub(crate) fn check(
    new_owner: NewOwner<'_>,
    disk: &Path,
    order: Overwrite<'_>,
) -> Result<(), ErrorReport> {
    let mut facts = new_owner.facts_of(disk)?;
    // Unrecognized bytes on a volume that twinblk has just created are only remains of deleted volumes.
    if facts.content == Content::Unknown && is_new_volume(disk) {
        facts.content = Content::Nothing;
    }
    judge(facts, disk, order)?;
    let what = format!("{} is not overwritten with {}", disk.display(), order.with);
    // Whatever the user has typed, refuse a disk that the kernel knows to be in use.
    disk_guard::opener_of(&[disk.to_owned()]).map_or(Ok(()), |found| Err(found.refusal(&what)))
}

/// Whether `disk` is a logical volume that twinblk has created, and not used yet. A thick one has the data of deleted
/// volumes.
fn is_new_volume(disk: &Path) -> bool {
    let found = Volume::of(disk).map(|volume| volume.lookup(0));
    matches!(found, Some(Ok(Found::New | Found::NewOfOtherSize)))
}

/// Like [`check`], for a disk that probably belongs to this resource already: refuses it only if another owner is
/// known, whatever it holds.
///
/// # Errors
/// If it has another owner, or cannot be read.
pub(crate) fn check_owner(
    new_owner: NewOwner<'_>,
    disk: &Path,
    order: Overwrite<'_>,
) -> Result<(), ErrorReport> {
    let facts = Facts {
        content: Content::Nothing,
        ..new_owner.facts_of(disk)?
    };
    judge(facts, disk, order)
}

/// Refuses the disk of another resource. A disk whose data will be served needs no other check: it is expected to
/// hold something, and a guest may still be defined with it.
///
/// # Errors
/// If another resource has the disk.
pub(crate) fn check_resources(new_owner: NewOwner<'_>, disk: &Path) -> Result<(), ErrorReport> {
    let Some(owner) = new_owner.other_resource(disk).map(Owner::Resource) else {
        return Ok(());
    };
    let name = new_owner.resource.map_or("", |own| &own.name);
    let what = format!("{} is not used for {name}", disk.display());
    Err(owned_disk_error(what, &owner))
}

impl NewOwner<'_> {
    /// The name of another resource of this node that has `disk`.
    fn other_resource(self, disk: &Path) -> Option<String> {
        let name = self.resource.map_or("", |own| &own.name);
        let device = disk_identity::at(disk);
        let all = self.config.resources.iter();
        // The cache narrows the search to the resources whose metadata name this device. Only those are then examined
        // in full.
        let suspects = all.filter(|other| self.recorded.has(other, self.node, &device));
        let suspects = neighbours(suspects, self.node, name);
        owner_among(&suspects, disk, &device).map(str::to_owned)
    }

    /// Examines the disk's content, and looks for another resource or guest that has it.
    fn facts_of(self, disk: &Path) -> Result<Facts, ErrorReport> {
        // The resource's own guest does not count as an owner: its definition may still name the disk directly.
        let own = self.resource.and_then(|resource| resource.guest.as_ref());
        let own = own.map(|guest| guest.domain.as_str());
        let unreadable = |error| failed(disk, &error);
        let content = match content_of(disk).map_err(unreadable)? {
            Content::Nothing if !is_blank(disk, ByteLen::ALL).map_err(unreadable)? => {
                Content::Unknown
            }
            content => content,
        };
        let guest = defined_with(self.config.node(self.node), disk, own);
        Ok(Facts {
            writer: None,
            resource: self.other_resource(disk),
            guest: known_guest(guest, content, disk)?,
            content,
        })
    }
}

/// The guest that is defined with `disk`. A silent libvirt is accepted only for an empty disk, which loses nothing.
fn known_guest(
    answer: Result<Option<String>, LibvirtError>,
    content: Content,
    disk: &Path,
) -> Result<Option<String>, ErrorReport> {
    match answer {
        Err(_) if content == Content::Nothing => Ok(None),
        answer => answer.map_err(|error| {
            let what = format!("it is not known whether a guest needs {}", disk.display());
            Code::LibvirtFailed
                .error(what, error.to_string())
                .next(disk_guard::retry_advice(&error))
        }),
    }
}

/// Refuses a disk with an owner, and one with data unless `--yes-overwrite` names it.
fn judge(facts: Facts, disk: &Path, order: Overwrite<'_>) -> Result<(), ErrorReport> {
    let Overwrite { with, again, .. } = order;
    let path = disk.display();
    let what = format!("{path} is not overwritten with {with}");
    let content = match facts.ownership() {
        Ownership::Free => return Ok(()),
        Ownership::Owned(owner) => return Err(owned_disk_error(what, &owner)),
        Ownership::MaybeNeeded(content) => content,
        // Plain dm-crypt and raw database volumes have no signature.
        Ownership::LeftOvers => "data of an unknown kind",
    };
    if order.yes_overwrite.iter().any(|typed| typed == disk) {
        return Ok(());
    }
    let path = shell_path(disk);
    Err(Code::DiskNotEmpty
        .error(what, format!("it holds {content}"))
        .next(format!("to see what it is: blkid -p {path}"))
        .next("if it is needed, name the right disk")
        .next(format!(
            "if nothing on it is needed: {again} --yes-overwrite={path}"
        )))
}

fn owned_disk_error(what: String, owner: &Owner) -> ErrorReport {
    let report = Code::DiskOfOthers.error(what, owner.to_string());
    let report = report.next("name the right disk");
    match owner {
        Owner::Guest(guest) => {
    let edit = format!("virsh edit {}", quoted(guest));
    let condition = format!("if {guest} does not need it any more");
report.next(format!("{condition}, take it out of its definition: {edit}"))
}
        Owner::Resource(name) => report
            .next(format!(
                "if it was the disk of a volume that {name} has no more: twinadm up {name}, which releases it"
            ))
            .next(format!(
                "if you do not need {name} any more, first: twinadm wipe-md {name} --yes"
            )),
        Owner::Writer(_) => report,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: the new disk is called vm-mail2, and vm-mail was typed.
    #[test]
    fn a_disk_with_something_on_it_is_overwritten_once_its_own_path_is_typed() {
        let disk = Path::new("/dev/vg1/vm-mail");
        let refusal = |facts: &Facts, typed: &[&str]| {
            let typed: Vec<_> = typed.iter().map(PathBuf::from).collect();
            let order = Overwrite {
                with: "the data of kvm-b",
                again: "twinadm replace-disk vm-web kvm-a:/dev/vg1/vm-mail",
                yes_overwrite: &typed,
            };
            judge(facts.clone(), disk, order).err()
        };
        let mut facts = Facts::default();
        assert_eq!(refusal(&facts, &[]), None);
        facts.content = Content::Known("a partition table");
        let refused = refusal(&facts, &["/dev/vg1/vm-mail2"]).unwrap();
        assert_eq!(refused.id, Code::DiskNotEmpty);
        let word = "--yes-overwrite=/dev/vg1/vm-mail";
        assert!(refused.next[2].ends_with(word), "{refused:?}");
        assert_eq!(refusal(&facts, &["/dev/vg1/vm-mail"]), None);
        facts.guest = Some("mail".to_owned());
        let refused = refusal(&facts, &["/dev/vg1/vm-mail"]).unwrap();
        assert_eq!(refused.id, Code::DiskOfOthers);
        assert!(refused.why.contains("mail"), "{refused:?}");
    }

    #[test]
    fn unknown_never_permits_overwriting_a_disk() {
        let disk = PathBuf::from("/dev/sdc");
        let permits = |content, guest, is_typed| {
            let yes_overwrite = Vec::from_iter((is_typed == Some(true)).then(|| disk.clone()));
            let order = Overwrite {
                with: "",
                again: "",
                yes_overwrite: &yes_overwrite,
            };
            known_guest(guest, content, &disk)
                .and_then(|guest| {
                    judge(
                        Facts {
                            guest,
                            content,
                            ..Facts::default()
                        },
                        &disk,
                        order,
                    )
                })
                .is_ok()
        };
        test_common::assert_unknown_never_permits(|[is_empty, is_typed]| {
            let content = match is_empty {
                Some(true) => Content::Nothing,
                Some(false) => Content::Known("a partition table"),
                None => Content::Unknown,
            };
            permits(content, Ok(None), is_typed)
        });
        for content in [Content::Known("a partition table"), Content::Unknown] {
            test_common::assert_unknown_never_permits(|[has_no_guest, is_typed]| {
                let guest = has_no_guest.map(|has_none| (!has_none).then(|| "mail".to_owned()));
                permits(content, guest.ok_or(LibvirtError::Incomplete), is_typed)
            });
        }
    }
}
