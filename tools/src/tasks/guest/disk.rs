//! Looks up one disk of a libvirt guest, and changes the storage behind it.
//!
//! `guest bind` and `unbind` only rewrite the definition of a guest that is off. `guest migrate-in` and `migrate-out`
//! let QEMU copy the disk of a running guest and then pivot, that is, switch the guest to the copy. This file has the
//! checks and steps that the four commands share.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use replicator::types::NodeId;
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, exit};
use twinblk_host::config::{Config, is_ambiguous_domain_name};
use twinblk_host::libvirt::{Domain, Libvirt, Xml};
use twinblk_policy::guests::condition::{Action, Condition};
use twinblk_policy::guests::definition::{
    Backing, Behind, Disk, Source, VhostUse, behind, check_xml, disk_of, disk_with,
    is_same_definition, without_encryption,
};

use super::fit::{DiskPolicy, removal_notes};
use super::replication::Replication;
use super::{settle, with_storage};
use crate::cli::GuestDisk;
use crate::cli::selector::VolumeName;
use crate::client::local;
use crate::client::orders::missing;
use crate::context::Context;
use crate::context::interrupt::{left_to_child, spawn_interruptible};
use crate::tasks::replica::create_md::is_same;

/// One disk of a guest, with the domain's XML as it was at the lookup.
pub(crate) struct LibvirtDisk<'a> {
    config: Config,
    pub(crate) node: NodeId,
    pub(crate) libvirt: Libvirt,
    pub(crate) disk: &'a GuestDisk,
    /// The disk as the domain will be started next.
    pub(crate) defined: Disk,
    /// The device or file behind the disk; `None` for a network disk.
    path: Option<PathBuf>,
    /// XML of the domain as it will be started next.
    pub(super) definition: String,
    /// XML of the domain while it has a QEMU, even a paused, sleeping or crashed one.
    pub(crate) running: Option<String>,
}

impl<'a> LibvirtDisk<'a> {
    /// Reads the disk from the libvirt of `node`. First waits for a guest that is shutting down, and reconnects a guest
    /// that has lost its volume.
    pub(crate) fn look(
        context: &Context,
        config: &Config,
        node: &str,
        disk: &'a GuestDisk,
    ) -> Result<Self, ErrorReport> {
        let node = local::data_node(config, node)?;
        let libvirt = Libvirt::of(config.node(node)).patient();
        let domain = disk.domain.as_str();
        check_name(domain)?;
        settle(context, &libvirt, domain, Action::Protect)?;
        let definition = libvirt.domain(domain).xml(Xml::Editable)?;
        check_xml(&definition).map_err(|error| {
            let what = format!("the definition of {domain} cannot be read");
            Code::LibvirtFailed.error(what, error.to_string())
        })?;
        let Some(defined) = disk_of(&definition, &disk.target) else {
            let what = format!("{domain} has no disk {}", disk.target);
            let why = "its definition names no such target";
            let report = Code::NoSuchGuest.error(what, why);
            return Err(report.next(format!("virsh domblklist {}", quoted(domain))));
        };
        let running = match libvirt.domain(domain).condition()? {
            Condition::Off => None,
            _ => Some(libvirt.domain(domain).xml(Xml::Live)?),
        };
        let found = Self {
            path: libvirt.paths_of(defined.top.source.as_slice())?.pop(),
            config: config.clone(),
            node,
            libvirt,
            disk,
            defined,
            definition,
            running,
        };
        found.check_pending()?;
        Ok(found)
    }

    /// Like [`Self::look`], for the libvirt of this host.
    pub(crate) fn here(
        context: &Context,
        config: &Config,
        disk: &'a GuestDisk,
    ) -> Result<Self, ErrorReport> {
        Self::look(context, config, &local::node_name(context, "guest")?, disk)
    }

    /// Refuses a disk that was changed in the definition but not in the running domain.
    pub(crate) fn check_pending(&self) -> Result<(), ErrorReport> {
        let source = |domain: &str| Some(disk_of(domain, &self.disk.target)?.top.source);
        let next = Some(&self.defined.top.source);
        let running = self.running.as_deref();
        if running.is_none_or(|xml| source(xml).as_ref() == next) {
            return Ok(());
        }
        let what = format!("{} is left as it is", self.name());
        let why = "its definition was changed: from its next start on it has another disk";
        Err(unfit(&what, why).next("shut the guest down and start it first, or undo that change"))
    }

    /// The disk's current storage: in the running domain if there is one, otherwise in the definition.
    fn behind(&self) -> Option<Behind> {
        let domain = self.running.as_ref().unwrap_or(&self.definition);
        behind(domain, &self.disk.target)
    }

    /// The device or file that the disk is stored on, if it is not on a server.
    pub(crate) fn path(&self) -> Option<PathBuf> {
        self.path.clone()
    }

    /// Whether the disk is stored on the device or file `path`.
    pub(crate) fn is_at(&self, path: &Path) -> bool {
        self.path.as_ref().is_some_and(|own| is_same(own, path))
    }

    /// Whether the disk is stored on the export `name` of the daemon at `socket`.
    pub(crate) fn is_export(&self, name: &str, socket: &Path) -> bool {
        let (name, socket) = (name.to_owned(), Some(socket.display().to_string()));
        self.defined.top.source == Some(Source::Export { name, socket })
    }

    /// The definition without this disk.
    pub(crate) fn other_disks(&self) -> String {
        let own = disk_with(&self.definition, &self.disk.target).unwrap_or_default();
        self.definition.replacen(own, "", 1)
    }

    pub(crate) fn name(&self) -> String {
        format!("{} of {}", self.disk.target, self.disk.domain)
    }

    /// Length of the disk in bytes, as the guest sees it.
    pub(crate) fn len(&self) -> Result<u64, ErrorReport> {
        Ok(self.domain().capacity(&self.disk.target)?)
    }

    fn domain(&self) -> Domain {
        self.libvirt.domain(&self.disk.domain)
    }

    /// Refuses a guest that is off. `otherwise` is printed as the alternative to starting it.
    pub(crate) fn check_guest_running(&self, otherwise: &str) -> Result<(), ErrorReport> {
        if self.running.is_some() {
            return Ok(());
        }
        let what = format!("{} is not copied", self.name());
        let domain = quoted(&self.disk.domain);
        Err(
            unfit(&what, "QEMU makes the copy, but the guest is shut off")
                .next(format!("virsh start {domain}, then run the command again"))
                .next(otherwise),
        )
    }

    /// Refuses a guest that runs or has saved memory. `otherwise` is the advice for a running guest.
    pub(crate) fn check_guest_off(&self, otherwise: &str) -> Result<(), ErrorReport> {
        if self.running.is_none() {
            return self.check_no_managed_save();
        }
        let what = format!("{} stays as it is", self.name());
        let why =
            "the guest is running, or at least not shut off, and would continue with the old disk";
        Err(unfit(&what, why).next(otherwise.to_owned()))
    }

    /// Refuses a guest whose memory was saved: the memory belongs to the old disk, and libvirt restores both
    /// together.
    pub(crate) fn check_no_managed_save(&self) -> Result<(), ErrorReport> {
        if !self.domain().has_managed_save()? {
            return Ok(());
        }
        let domain = quoted(&self.disk.domain);
        let what = format!("{} stays as it is", self.name());
        let why = "the guest's memory was saved, and it will continue from there with its old disk";
        Err(unfit(&what, why)
            .next(format!(
                "to let it continue, and then shut it down: virsh start {domain}"
            ))
            .next(format!(
                "or, to discard its memory: virsh managedsave-remove {domain}"
            )))
    }

    /// Copies the disk to `backing` while the guest writes, then lets the guest go on with the copy.
    /// `if_incomplete` is the advice for a guest that is known to be still on its old disk.
    pub(crate) fn copy_to(
        &self,
        backing: &Backing,
        if_incomplete: String,
    ) -> Result<(), ErrorReport> {
        let (domain, target) = (self.domain(), &self.disk.target);
        let disk = existing(disk_with(&self.definition, target))?;
        let Err(report) = copy_and_pivot(&domain, target, &with_copy(disk, target, backing)?)
        else {
            return Ok(());
        };
        // The pivot may have happened despite the error: a late Ctrl-C, for example, ends `virsh` but not the job. So
        // look at the disk's storage. While the XML still shows a mirror, the outcome is open.
        let is_settled = |xml: &String| !disk_with(xml, target).unwrap_or("").contains("<mirror");
        let settled = domain.xml(Xml::Live).ok().filter(is_settled);
        match settled.map(|xml| behind(&xml, target)) {
            // The disk has other storage than before, so the pivot has happened.
            Some(now) if now.is_some() && now != self.behind() => Ok(()),
            Some(_) => Err(report.next(if_incomplete)),
            None => {
                let keep = "keep both disks, since the guest may already use the copy";
                let list = format!("virsh domblklist {}", quoted(domain.name()));
                Err(report.next(format!("{keep}; once libvirt answers: {list}")))
            }
        }
    }

    /// Whether [`Self::define`] would change nothing.
    pub(crate) fn is_defined_with(&self, backing: &Backing) -> bool {
        let new = with_storage(&self.definition, &self.disk.target, backing);
        new.is_some_and(|new| is_same_definition(&new, &self.definition))
    }

    /// Changes the definition so that the guest is next started with `backing`, which has the same bytes as the old
    /// disk.
    pub(crate) fn define(&self, context: &Context, backing: &Backing) -> Result<(), ErrorReport> {
        let new = existing(with_storage(&self.definition, &self.disk.target, backing))?;
        self.define_fitted(context, &new)
    }

    /// Like [`Self::define`], after [`Self::copy_to`].
    pub(crate) fn define_copy(
        &self,
        context: &Context,
        backing: &Backing,
    ) -> Result<(), ErrorReport> {
        // The copy may have taken hours. libvirt has put the new disk into the definition itself, but not how to open
        // it.
        let definition = self.domain().xml(Xml::Editable)?;
        let new = with_copy(&definition, &self.disk.target, backing)?;
        self.define_fitted(context, &new)
    }

    /// Defines the XML `new`. If the disk is a replicated volume now, it first gets the queue length and cache mode
    /// that suit the replication link and the replicas' disks.
    fn define_fitted(&self, context: &Context, new: &str) -> Result<(), ErrorReport> {
        let target = &self.disk.target;
        let Some(Behind::Export(export, _)) = behind(new, target) else {
            self.libvirt.define(new)?;
            for note in removal_notes(&self.definition, target) {
                context.tell_result(&note);
            }
            return Ok(());
        };
        let resource = VolumeName::parse(&export)?.resource;
        let replication = Replication::survey(context, &self.config, Some(resource));
        let policy = DiskPolicy::for_new_volumes(&replication, resource);
        let fitted = policy.fit(&self.definition, new, std::slice::from_ref(target));
        self.libvirt.define(&fitted.xml)?;
        policy.tell(context, &fitted);
        let is_nbd = disk_of(new, target).is_some_and(|disk| !disk.is_vhost_user);
        if is_nbd && VhostUse::of(&self.definition).is_used() {
            context.tell_result(&format!(
                "{} uses NBD, although the guest was defined with vhost-user; to switch it: twinadm guest transport {} vhost-user",
                self.name(), quoted(&self.disk.domain)
            ));
        }
        Ok(())
    }
}

/// The complete command lines of the four commands for one disk, for use in advice.
pub(crate) struct RelatedCommands {
    pub(crate) bind: String,
    pub(crate) unbind: String,
    pub(crate) migrate_in: String,
    pub(crate) migrate_out: String,
}

impl RelatedCommands {
    /// `place` is the destination as it is typed: a volume or a path.
    pub(crate) fn of(found: &LibvirtDisk<'_>, place: &str) -> Self {
        let GuestDisk { domain, target } = found.disk;
        let (domain, target, place) = (quoted(domain), quoted(target), quoted(place));
        let line =
            |verb: &str, to: &str| format!("twinadm guest {verb} {domain} {target} --{to} {place}");
        Self {
            bind: line("bind", "into"),
            unbind: line("unbind", "to"),
            migrate_in: line("migrate-in", "into"),
            migrate_out: line("migrate-out", "to"),
        }
    }
}

/// `xml` with `backing`, the destination of a block copy, as the storage of the disk `target`. The disk loses its
/// `<encryption>`, since QEMU writes the decrypted data to the copy.
pub(crate) fn with_copy(xml: &str, target: &str, backing: &Backing) -> Result<String, ErrorReport> {
    existing(with_storage(xml, target, backing).and_then(|new| without_encryption(&new, target)))
}

/// Unwraps the result of an XML lookup or edit of a disk that is known to exist, since it was found earlier.
pub(crate) fn existing<T>(xml: Option<T>) -> Result<T, ErrorReport> {
    xml.ok_or_else(|| missing("the disk's definition"))
}

/// Refuses a name that virsh would take for a domain's id or UUID.
pub(crate) fn check_name(domain: &str) -> Result<(), ErrorReport> {
    if is_ambiguous_domain_name(domain) {
        let what = format!("{domain} is not accepted as the name of a domain");
        let why = "virsh looks for a domain with that id or UUID first";
        return Err(unfit(&what, why));
    }
    Ok(())
}

/// The refusal of a command on a guest's disk.
pub(crate) fn unfit(what: &str, why: &str) -> ErrorReport {
    Code::GuestDiskUnfit.error(what, why)
}

/// Shows the progress of the copy on a terminal, and lets Ctrl-C cancel it.
fn copy_and_pivot(domain: &Domain, target: &str, disk: &str) -> Result<(), ErrorReport> {
    let progress = io::stderr().is_terminal().then(|| io::stderr().into());
    match left_to_child(|| domain.copy_and_pivot(target, disk, progress, spawn_interruptible)) {
        (Err(error), true) => Err(ErrorReport {
            why: "it was interrupted".to_owned(),
            exit: exit::INTERRUPTED,
            ..error.into()
        }),
        (copied, _) => Ok(copied?),
    }
}
