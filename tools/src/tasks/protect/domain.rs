//! The state of a libvirt domain, read once, on which `guest protect` and `guest release` decide.
//!
//! libvirt has two descriptions of a running guest: the live XML, and the definition for its next start. Their disks
//! may differ, so both are kept, each as text and as a parsed [`Inventory`].

use twinblk_api::{Code, ErrorReport};
use twinblk_host::libvirt::Libvirt;
use twinblk_host::procfs::{self, ProcessStat};
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::{Inventory, Source, WritableDisk};
use twinblk_policy::guests::{DomainState, Ended};

use super::image::Image;
use super::refusal::ProtectRefusal;

/// A libvirt domain at one moment. In both inventories, a disk from a libvirt storage pool has its path as its source,
/// if it has a path.
#[derive(Clone, Debug, Default)]
pub(super) struct Domain {
    pub(super) condition: Condition,
    /// It is off because it has powered itself off.
    pub(super) has_shut_down: bool,
    pub(super) is_persistent: bool,
    pub(super) autostarts: bool,
    /// Whether libvirt has saved the guest's memory (a managed save).
    pub(super) has_saved_state: bool,
    /// XML for its next start, with its passwords, since it is written back.
    pub(super) definition: String,
    /// The parsed `definition`.
    pub(super) defined: Inventory,
    /// The parsed `live_definition`; `None` while the guest is off.
    pub(super) live: Option<Inventory>,
    /// XML of the running guest; that for its next start while it is off.
    pub(super) live_definition: String,
    /// libvirt's id, which changes with each start.
    pub(super) id: Option<u32>,
}

impl Domain {
    /// `name` may be its UUID.
    pub(super) fn read(libvirt: &Libvirt, name: &str) -> Result<Self, ErrorReport> {
        let found = libvirt.domain(name).describe()?;
        let live = match found.status.condition {
            Condition::Off => None,
            _ => Some(inventory(libvirt, &found.live_xml)?),
        };
        Ok(Self {
            condition: found.status.condition,
            has_shut_down: found.status.state == DomainState::Off(Ended::ByHand),
            is_persistent: found.is_persistent,
            autostarts: found.autostarts,
            has_saved_state: found.has_managed_save,
            defined: inventory(libvirt, &found.editable_xml)?,
            definition: found.editable_xml,
            live,
            live_definition: found.live_xml,
            id: found.id,
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.defined.name
    }

    pub(super) fn uuid(&self) -> &str {
        &self.defined.uuid
    }

    /// The writable disks with the guest's newest data: those of the running guest, or those of the definition while it
    /// is off.
    pub(super) fn disks(&self) -> &[WritableDisk] {
        &self.live.as_ref().unwrap_or(&self.defined).disks
    }

    pub(super) fn disk(&self, target: &str) -> Option<&WritableDisk> {
        self.disks().iter().find(|disk| disk.target == target)
    }

    /// [`Self::disks`], and then those that it gets only at its next start.
    pub(super) fn all_disks(&self) -> impl Iterator<Item = &WritableDisk> {
        let defined = self.defined.disks.iter();
        let later = defined.filter(|disk| self.disk(&disk.target).is_none());
        self.disks().iter().chain(later)
    }

    pub(super) fn any_disk(&self, target: &str) -> Option<&WritableDisk> {
        self.all_disks().find(|disk| disk.target == target)
    }

    /// The ids of the QEMU processes that have the domain's UUID on their command line; none while the domain is off.
    pub(super) fn processes(&self) -> Vec<i32> {
        // Another libvirt, such as a user's session, may run a copy with the same UUID.
        if self.live.is_none() {
            return Vec::new();
        }
        let argument = format!("\0-uuid\0{}\0", self.uuid());
        // Reading the command line of a process that hangs would hang, too.
        let qemus =
            procfs::pids().filter(|pid| ProcessStat::of(*pid).is_ok_and(|stat| stat.may_be_qemu()));
        let has_uuid =
            |pid: &i32| procfs::read(*pid, "cmdline").is_ok_and(|line| line.contains(&argument));
        qemus.filter(has_uuid).collect()
    }

    /// Length of a disk in bytes, as the guest sees it.
    pub(super) fn capacity(&self, libvirt: &Libvirt, target: &str) -> Result<u64, ErrorReport> {
        match self.disk(target) {
            // libvirt measures only the present disks of a domain that runs.
            None => {
                let image = Image::of(self, target);
                let edited = || ProtectRefusal::Edited(target.to_owned()).report(self.name());
                image.ok_or_else(edited)?.capacity()
            }
            // libvirt does not look into pools for a domain that is off.
            Some(WritableDisk {
                source: Some(Source::Path(path)),
                is_pool_volume: true,
                ..
            }) if self.live.is_none() => Ok(libvirt.volume_capacity(path)?),
            _ => Ok(libvirt.domain(self.uuid()).capacity(target)?),
        }
    }
}

/// Parses a domain's XML, and resolves its pool volumes to paths.
fn inventory(libvirt: &Libvirt, xml: &str) -> Result<Inventory, ErrorReport> {
    let unreadable = |why: &str| {
        let what = "the guest's definition cannot be read";
        Code::LibvirtFailed.error(what, why)
    };
    let mut inventory = Inventory::of(xml).map_err(|error| unreadable(&error.to_string()))?;
    if inventory.uuid.is_empty() {
        return Err(unreadable("libvirt has not printed it"));
    }
    for disk in inventory
        .disks
        .iter_mut()
        .filter(|disk| disk.is_pool_volume)
    {
        let path = libvirt.paths_of(disk.source.as_slice())?.pop();
        if let Some(path) = path.filter(|path| path.is_absolute()) {
            disk.source = Some(Source::Path(path.to_string_lossy().into_owned()));
        }
    }
    Ok(inventory)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_with_its_uuid_is_not_that_of_a_guest_that_is_off() {
        let mut domain = Domain::default();
        domain.defined.uuid = format!("copy-{}", std::process::id());
        let script = "printf qemu > /proc/$$/comm; echo; read -r _";
        let mut command = Command::new("sh");
        command.args(["-c", script, "-uuid", domain.uuid()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut copy = command.spawn().unwrap();
        copy.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

        assert!(domain.processes().is_empty());
        domain.live = Some(Inventory::default());
        assert_eq!(domain.processes(), [copy.id().cast_signed()]);
        copy.wait().unwrap();
    }
}
