//! One host's part of `twinadm guest delete`: finds the domain, files and disks that provably belong to the guest, and
//! deletes them. Each host's daemon runs this in a twinadm worker, first as a dry run for the confirmation.
//!
//! A name proves nothing: the peer may have an unrelated domain with it, and a path may lead to another disk by now. So
//! a domain must have the resource's volumes as disks, and the resource's metadata must contain the identity of a disk.
//!
//! Invariant: the metadata are deleted last, so a repeated command has the same proof.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use replicator::types::NodeId;
use serde::{Deserialize, Serialize};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, PartReport};
use twinblk_host::config::{Config, ResourceConfig};
use twinblk_host::libvirt::defined::{Defined, definitions, uses};
use twinblk_host::libvirt::{Libvirt, Xml};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_host::{disk_identity, files, lvm, overlay};
use twinblk_policy::guests::definition::{Inventory, WritableDisk, sources, state_files};

use crate::context::Context;
use crate::tasks::guest::defined::{is_export_of, local_export, source_name};
use crate::tasks::hosts::worker_config;
use crate::tasks::provision::part_report;
use crate::tasks::replica::create_md::{check_no_user, failed, is_device};
use crate::tasks::resource::{own_superblock, uses_path};

/// A domain, file or disk of the guest on one host. The worker reports each item as JSON in one line of its steps.
#[derive(Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) what: String,
    /// Why it is not deleted; `None` if it is deleted.
    pub(super) kept: Option<String>,
}

impl Item {
    fn new(what: impl Display, kept: Option<Kept>) -> Self {
        Self {
            what: what.to_string(),
            kept: kept.map(|why| why.to_string()),
        }
    }

    pub(super) fn line(&self, node: &str) -> String {
        match &self.kept {
            Some(why) => format!("{node}: keep {}: {why}", self.what),
            None => format!("{node}: delete {}", self.what),
        }
    }
}

/// Why an item is not deleted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Kept {
    #[error("it does not belong to the resource")]
    Foreign,
    #[error("no metadata prove that it is the guest's")]
    Unproven,
    #[error("{0} uses it, too")]
    Shared(String),
    #[error("it is neither a plain file nor a logical volume")]
    NotDeletable,
    #[error("LVM would delete its other snapshots with it")]
    HasSnapshots,
}

/// Why nothing is deleted. Each variant holds the name of the libvirt domain that is in the way.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum DeletionBlocker<'a> {
    #[error("{0} runs")]
    Runs(&'a str),
    #[error("{0} is defined with its volumes")]
    OtherUser(&'a str),
}

/// This host's side of the deletion.
struct Host<'a> {
    config: &'a Config,
    resource: &'a ResourceConfig,
    node: NodeId,
    libvirt: Libvirt,
    /// The domains that stay.
    others: Vec<&'a Defined>,
    dry_run: bool,
}

/// Deletes, or only lists, the [`Item`]s of the guest `domain` and its resource `name`.
pub(crate) fn delete_part(
    context: &Context,
    name: &str,
    domain: &str,
    dry_run: bool,
) -> Result<PartReport, ErrorReport> {
    let (config, node) = worker_config(context)?;
    let config = &config;
    let mut items = Vec::new();
    let Some(resource) = config.resource(name) else {
        return Ok(part_report(0, Vec::new()));
    };
    let libvirt = Libvirt::of(config.node(node));
    // `Xml::Next` is a domain's definition for its next start, and `Xml::Live` the one with which it runs now.
    let all = definitions(&libvirt, &[Xml::Next, Xml::Live])?;
    let own =
        guest_among(&all, name, domain).map_err(|obstacle| obstacle.report(domain, resource))?;
    let is_other = |other: &&Defined| own.is_none_or(|own| own.domain != other.domain);
    let others = Vec::from_iter(all.iter().filter(is_other));
    for other in &others {
        if lies_on_export(&libvirt, other, name)? {
            return Err(DeletionBlocker::OtherUser(&other.domain).report(domain, resource));
        }
    }
    if others.iter().any(|other| other.domain == domain) {
        let namesake = format!("the domain {domain}");
        items.push(Item::new(namesake, Some(Kept::Foreign)));
    }
    let host = Host {
        config,
        resource,
        node,
        libvirt,
        others,
        dry_run,
    };
    if let Some(own) = own {
        items.extend(host.undefine(own)?);
    }
    for (path, is_proven) in host.disks() {
        if path.try_exists().map_err(|error| failed(&path, &error))? {
            items.push(host.delete(&path, is_proven)?);
        }
    }
    let lines = items.iter().map(|item| serde_json::json!(item).to_string());
    Ok(part_report(0, lines.collect()))
}

/// Whether the guest writes to this disk through a socket of `resource`. The socket's name is checked too, since
/// another NBD server may have an export of the same name. An export that ends in `/ro` is read-only.
pub(super) fn writes_to(disk: &WritableDisk, resource: &str) -> bool {
    let source = disk.source.as_ref();
    let export = source
        .filter(|source| is_export_of(source, resource))
        .and_then(local_export);
    export.is_some_and(|(name, socket)| {
        !name.ends_with("/ro") && socket.contains(&format!("/{resource}."))
    })
}

/// Whether an overlay image of `guest` has a volume of `resource` as its backing file. The image's header is read,
/// since the definition of a guest that is off does not show its backing files.
fn lies_on_export(libvirt: &Libvirt, guest: &Defined, resource: &str) -> Result<bool, ErrorReport> {
    let images = libvirt.images_of(&sources(&guest.xml).unwrap_or_default())?;
    let mut names = images
        .iter()
        .filter_map(|image| overlay::backing_name(image));
    Ok(names.any(|name| name.contains(&format!("/{resource}.sock"))))
}

/// Finds the guest among all definitions of this host; `None` if no domain has volumes of `resource`. Refuses unless
/// the only such domain is off, writes to them, and has this `name`.
fn guest_among<'a>(
    all: &'a [Defined],
    resource: &str,
    name: &str,
) -> Result<Option<&'a Defined>, DeletionBlocker<'a>> {
    let mut own = None;
    for defined in all {
        let has_volume = sources(&defined.xml)
            .map(|sources| sources.iter().any(|source| is_export_of(source, resource)));
        let is_own = own.is_some_and(|own: &Defined| own.domain == defined.domain);
        let writes = || {
            Inventory::of(&defined.xml)
                .is_ok_and(|all| all.disks.iter().any(|disk| writes_to(disk, resource)))
        };
        match has_volume {
            _ if is_own && defined.kind == Xml::Live => {
                return Err(DeletionBlocker::Runs(&defined.domain));
            }
            Ok(false) => {}
            // An unreadable definition is harmless only if it does not even mention the resource.
            Err(_) if !defined.xml.contains(resource) => {}
            Ok(true) if defined.kind == Xml::Next && defined.domain == name && writes() => {
                own = Some(defined)
            }
            Ok(true) | Err(_) => return Err(DeletionBlocker::OtherUser(&defined.domain)),
        }
    }
    Ok(own)
}

impl DeletionBlocker<'_> {
    fn report(&self, domain: &str, resource: &ResourceConfig) -> ErrorReport {
        let report = Code::StillServed.error(format!("{domain} is not deleted"), self.to_string());
        report.next(match self {
            Self::Runs(name) if resource.guest.iter().any(|table| table.domain == *name) => format!("twinadm stop {}", resource.name),
            Self::Runs(name) => format!("virsh shutdown {}", quoted(name)),
            Self::OtherUser(name) => format!("if the guest was renamed, follow the advice of `status` first; otherwise take them out: virsh edit {}", quoted(name)),
        })
    }
}

impl Host<'_> {
    /// Deletes the guest's domain, and its UEFI variables unless another domain shares them. Lists its other disks as
    /// kept.
    fn undefine(&self, own: &Defined) -> Result<Vec<Item>, ErrorReport> {
        let Inventory { uuid, disks, .. } = Inventory::of(&own.xml).unwrap_or_default();
        let name = &own.domain;
        let domain = format!("the domain {name} ({uuid}), with any TPM state and saved memory");
        let mut items = vec![Item::new(domain, None)];
        let nvram_of = |defined: &Defined| state_files(&defined.xml).ok()?.nvram;
        let mut keeps_nvram = true;
        if let Some(nvram) = nvram_of(own) {
            let shares = |other: &&&Defined| {
                other.xml.contains(&nvram) || nvram_of(other).as_ref() == Some(&nvram)
            };
            let sharer = self.others.iter().find(shares);
            let kept = sharer.map(|other| Kept::Shared(other.domain.clone()));
            keeps_nvram = kept.is_some();
            items.push(Item::new(&nvram, kept));
        }
        for source in disks.iter().filter_map(|disk| disk.source.as_ref()) {
            if !is_export_of(source, &self.resource.name) {
                items.push(Item::new(source_name(source), Some(Kept::Foreign)));
            }
        }
        if !self.dry_run {
            let has_persistent_tpm = own.xml.contains("persistent_state='yes'");
            self.libvirt
                .domain(&uuid)
                .delete(keeps_nvram, has_persistent_tpm)?;
        }
        Ok(items)
    }

    /// The disks, each with whether it is provably the resource's. The one with the metadata is the last.
    fn disks(&self) -> Vec<(PathBuf, bool)> {
        let meta = self.resource.meta(self.node);
        let own = own_superblock(self.resource, self.node);
        let is_recorded = |disk: &Path| {
            let identity = disk_identity::at(disk);
            identity.is_known() && own.iter().any(|own| own.devices.contains(&identity))
        };
        let paths = self.resource.data_disks(self.node);
        let mut disks = Vec::from_iter(paths.map(|disk| (disk.clone(), is_recorded(disk))));
        // Internal metadata are on the first disk, so reversing the list has them deleted last.
        disks.reverse();
        disks.extend((!meta.is_internal()).then_some((meta.path, own.is_some())));
        disks
    }

    /// Why the disk at `path` must stay; `None` if it may be deleted. `is_proven` means that the metadata identify it
    /// as the resource's.
    fn why_kept(&self, path: &Path, is_proven: bool) -> Result<Option<Kept>, ErrorReport> {
        for other in &self.others {
            if uses(&self.libvirt, &other.xml, path)? {
                return Ok(Some(Kept::Shared(other.domain.clone())));
            }
        }
        let metadata = std::fs::metadata(path).map_err(|error| failed(path, &error))?;
        let resources = self.config.resources.iter();
        let mut others = resources.filter(|other| other.name != self.resource.name);
        if let Some(other) = others.find(|other| uses_path(other, self.node, path)) {
            return Ok(Some(Kept::Shared(other.name.clone())));
        }
        let has_snapshot = || disk_identity::has_snapshot(&disk_identity::sysfs(metadata.rdev()));
        Ok(match lvm::Volume::of(path) {
            _ if !is_proven => Some(Kept::Unproven),
            None if is_device(path) || path.is_symlink() => Some(Kept::NotDeletable),
            // During a dry run, twinblk's own snapshots still exist.
            Some(_) if !self.dry_run && has_snapshot() => Some(Kept::HasSnapshots),
            _ => None,
        })
    }

    fn delete(&self, path: &Path, is_proven: bool) -> Result<Item, ErrorReport> {
        let kept = self.why_kept(path, is_proven)?;
        if kept.is_none() && !self.dry_run {
            // Retry for a device: udev opens it briefly after the daemon has closed it.
            Wait::new(Timeout::Thread).retry(|_| is_device(path), || check_no_user(path, None))?;
            match lvm::Volume::of(path) {
                Some(volume) => volume.remove()?,
                None => files::remove(path).map_err(|error| failed(path, &error))?,
            }
        }
        Ok(Item::new(path.display(), kept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DeletionBlocker::{OtherUser, Runs};
    use Xml::{Live, Next};

    const VOLUME: &str = "<source path='/run/vhost/vm-web.1.sock'/>";
    const READ_ONLY: &str =
        "<source protocol='nbd' name='vm-web/ro'><host socket='/run/vm-web.sock'/></source>";
    const REMOTE: &str = "<source protocol='nbd' name='vm-web'><host name='nas'/></source>";
    const FILE: &str = "<source file='/srv/vm-web.img'/>";

    fn defined((domain, kind, source): (&str, Xml, &str)) -> Defined {
        let xml =
            format!("<domain><devices><disk>{source}<target dev='vda'/></disk></devices></domain>");
        Defined {
            domain: domain.to_owned(),
            kind,
            xml,
        }
    }

    #[test]
    fn a_domain_is_deleted_only_as_the_sole_user_with_the_right_name() {
        for (domains, expected) in [
            ([("web", Next, VOLUME), ("db", Live, FILE)], Ok(true)),
            ([("web", Next, FILE), ("web", Live, FILE)], Ok(false)),
            (
                [("web", Next, VOLUME), ("web", Live, FILE)],
                Err(Runs("web")),
            ),
            (
                [("web", Next, FILE), ("db", Next, VOLUME)],
                Err(OtherUser("db")),
            ),
            (
                [("web", Next, VOLUME), ("db", Next, READ_ONLY)],
                Err(OtherUser("db")),
            ),
            (
                [("web", Next, READ_ONLY), ("db", Next, FILE)],
                Err(OtherUser("web")),
            ),
            (
                [("web", Next, REMOTE), ("db", Next, FILE)],
                Err(OtherUser("web")),
            ),
        ] {
            let all = domains.map(defined);
            assert_eq!(
                guest_among(&all, "vm-web", "web").map(|own| own.is_some()),
                expected
            );
        }
    }

    #[test]
    fn unknown_never_permits_deleting_a_guest() {
        test_common::assert_unknown_never_permits(|[has_volume, is_other_apart]| {
            let source =
                |has: Option<bool>| has.map_or("<vm-web", |has| if has { VOLUME } else { FILE });
            let all = [
                ("web", Next, source(has_volume)),
                ("db", Next, source(is_other_apart.map(|apart| !apart))),
            ];
            matches!(guest_among(&all.map(defined), "vm-web", "web"), Ok(Some(_)))
        });
    }
}
