//! The check of `twinadm doctor` for two settings that slow this host's guests down:
//!
//! - A deep virtqueue on a slow replication link. A guest's small synchronous writes (*commits*) then wait behind its
//!   queued large writes. The finding appears if the [`QueuePolicy`] would shorten the queue.
//! - No transparent huge pages for shared memory. A guest with a vhost-user disk has all its RAM in shared memory.

use std::fs;

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, Status};
use twinblk_host::libvirt::{Libvirt, LibvirtError, Xml};
use twinblk_policy::guests::definition::{Inventory, has_huge_pages};

use super::judge::Check;
use super::programs::this_host;
use crate::cli::QueueChoice;
use crate::context::Context;
use crate::tasks::guest::defined::is_export_of;
use crate::tasks::guest::libvirt_table;
use crate::tasks::guest::queue::QueuePolicy;

const SHMEM_ENABLED: &str = "/sys/kernel/mm/transparent_hugepage/shmem_enabled";

/// `None` if there is nothing to note.
pub(super) fn check(context: &Context, status: &Status) -> Option<Check> {
    let (config, node) = this_host(context)?;
    let libvirt = Libvirt::for_checks(config.node(node)?);
    let policy = QueuePolicy::new(&config, QueueChoice::Auto);
    let (mut findings, mut in_memfd) = (Vec::new(), Vec::new());
    for resource in &config.resources {
        let Some(guest) = libvirt_table(resource) else {
            continue;
        };
        let xml = match libvirt.domain(&guest.domain).xml(Xml::Next) {
            Ok(xml) => xml,
            Err(LibvirtError::NoDomain { .. } | LibvirtError::Failed { .. }) => continue,
            // Each further guest could take as long.
            Err(_) => break,
        };
        let mut disks = Inventory::of(&xml).unwrap_or_default().disks;
        disks
            .retain(|disk| (disk.source.iter()).any(|source| is_export_of(source, &resource.name)));
        if disks.iter().any(|disk| disk.is_vhost_user) && !has_huge_pages(&xml) {
            in_memfd.push(guest.domain.as_str());
        }
        let targets = Vec::from_iter(disks.into_iter().map(|disk| disk.target));
        let long = policy.fit(&xml, &xml, &targets).shortened.join(", ");
        if let Some(rate) = policy.slow_link.filter(|_| !long.is_empty()) {
            // A replicated definition is edited on the Primary.
            let own = status
                .resources
                .iter()
                .find(|own| own.name == resource.name);
            let primary = own.and_then(|own| own.view_primary.as_ref());
            let host = primary
                .filter(|_| guest.replicate_state)
                .unwrap_or(&status.node);
            let what = format!(
                "the commits of {} wait behind its large writes",
                guest.domain
            );
            let why = format!("the queue of {long} is too long for a link of {rate} Mbit/s");
            let domain = quoted(&guest.domain);
            let report = Code::QueueTooLong.error(what, why);
            let report = report.next(format!(
                "on {host}: twinadm guest transport {domain} --queue auto"
            ));
            findings.push(report);
        }
    }
    let setting = fs::read_to_string(SHMEM_ENABLED).unwrap_or_default();
    findings.extend(small_pages(&setting, &in_memfd));
    (!findings.is_empty()).then(|| Check::new("speed", "", findings))
}

/// `setting` is the text of [`SHMEM_ENABLED`]. QEMU asks for huge pages, so `advise` is enough.
fn small_pages(setting: &str, guests: &[&str]) -> Option<ErrorReport> {
    let is_off = setting.contains("[never]") || setting.contains("[deny]");
    (is_off && !guests.is_empty()).then(|| {
        let what = format!("the memory of {} gets no transparent huge pages on this host", guests.join(", "));
        let why = "vhost-user needs shared memory, for which they are off; that slows the guest's memory accesses";
        Code::SmallPages.error( what, why).next(format!(
            "echo 'w {SHMEM_ENABLED} - - - - advise' > /etc/tmpfiles.d/shmem.conf && systemd-tmpfiles --create shmem.conf"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_pages_are_noted_only_where_a_guest_is_known_to_get_them() {
        let note = small_pages("always advise [never] deny", &["web"]).unwrap();
        assert_eq!((note.id.code(), note.exit), ("W0446", 0));
        assert!(small_pages("always advise [never] deny", &[]).is_none());
        assert!(small_pages("always [advise] never deny", &["web"]).is_none());
        assert!(small_pages("", &["web"]).is_none());
    }
}
