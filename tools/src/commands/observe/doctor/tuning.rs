//! The check of `twinadm doctor` for settings that slow this host's guests down. It looks for three faults.
//!
//! A disk's virtio queue may not fit the replication link: in a long queue small commits wait behind large writes, and
//! a short one cannot fill a fast link. A disk's cache mode may not fit the replicas. Both are found by comparing the
//! guest's libvirt definition with the one that [`DiskPolicy`], the automatic choice of these settings, would produce.
//!
//! Shared memory may lack transparent huge pages. A guest with a vhost-user disk has all its RAM in shared memory.

use std::cell::LazyCell;
use std::fs;

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, Status};
use twinblk_host::libvirt::{Libvirt, LibvirtError, Xml};
use twinblk_policy::guests::definition::cache::CacheMode;
use twinblk_policy::guests::definition::queue::{Queue, queue_of};
use twinblk_policy::guests::definition::{Inventory, Link, has_huge_pages};

use super::judge::Check;
use super::local::this_host;
use crate::cli::{CacheChoice, QueueChoice};
use crate::context::Context;
use crate::tasks::guest::defined::is_export_of;
use crate::tasks::guest::fit::{DiskPolicy, Fitted, link_text};
use crate::tasks::guest::libvirt_table;
use crate::tasks::guest::replication::Replication;

const SHMEM_ENABLED: &str = "/sys/kernel/mm/transparent_hugepage/shmem_enabled";

/// Checks each libvirt guest of this host. `None` if there are no findings.
pub(super) fn check(context: &Context, status: &Status) -> Option<Check> {
    let (config, node) = this_host(context)?;
    let libvirt = Libvirt::for_checks(config.node(node)?);
    let replication = LazyCell::new(|| Replication::survey(context, &config, None));
    let (mut findings, mut in_memfd) = (Vec::new(), Vec::new());
    for resource in &config.resources {
        let Some(guest) = libvirt_table(resource) else {
            continue;
        };
        let xml = match libvirt.domain(&guest.domain).xml(Xml::Next) {
            Ok(xml) => xml,
            Err(LibvirtError::NoDomain { .. } | LibvirtError::Failed { .. }) => continue,
            // libvirt is unreachable or hangs, so each further guest would fail, too, perhaps after the same timeout.
            Err(_) => break,
        };
        let mut disks = Inventory::of(&xml).unwrap_or_default().disks;
        disks
            .retain(|disk| (disk.source.iter()).any(|source| is_export_of(source, &resource.name)));
        if disks.iter().any(|disk| disk.is_vhost_user) && !has_huge_pages(&xml) {
            in_memfd.push(guest.domain.as_str());
        }
        let targets = Vec::from_iter(disks.into_iter().map(|disk| disk.target));
        let (queue, cache) = (Some(QueueChoice::Auto), Some(CacheChoice::Auto));
        let policy = DiskPolicy::chosen(&replication, &resource.name, queue, cache);
        let fitted = policy.fit(&xml, &xml, &targets);
        if let Some((why, flags)) = misfit(&xml, &fitted, &targets, replication.link) {
            // A replicated definition is edited on the Primary.
            let own = status.resource(&resource.name);
            let primary = own.and_then(|own| own.view_primary.as_ref());
            let host = primary
                .filter(|_| guest.replicate_state)
                .unwrap_or(&status.node);
            let what = format!(
                "the writes of {} are slower than they could be",
                guest.domain
            );
            let domain = quoted(&guest.domain);
            let report = Code::GuestDiskSlow.error(what, why);
            let report = report.next(format!(
                "on {host}: twinadm guest transport {domain} {flags}"
            ));
            findings.push(report);
        }
    }
    let setting = fs::read_to_string(SHMEM_ENABLED).unwrap_or_default();
    findings.extend(small_pages(&setting, &in_memfd));
    (!findings.is_empty()).then(|| Check::new("speed", "", findings))
}

/// Compares the definition `xml` with `fitted`, the one that the policy would write. Returns why they differ, and the
/// flags of `twinadm guest transport` that make the change; `None` if it would gain little.
fn misfit(
    xml: &str,
    fitted: &Fitted,
    targets: &[String],
    link: Option<Link>,
) -> Option<(String, &'static str)> {
    let of_cache = fitted.recached.iter().map(|(target, mode)| match mode {
        CacheMode::WriteThrough => format!("{target} has a write cache, whose flushes wait behind large writes, although neither replica has one"),
        CacheMode::WriteBack => format!("{target} is write-through, which is slow with a cache below a replica, without FUA, or under protocol A or B; keep that if the guest is set up not to flush, as with nobarrier"),
    });
    let queues = |target: &String| (queue_of(xml, target), queue_of(&fitted.xml, target));
    let of_queue = targets.iter().filter_map(|target| {
        // `Unset` is QEMU's long default queue, and `Short` a length that twinblk has set. A length within a factor of
        // two of the fitting one is no fault: near a threshold, either one fits.
        let fault = match queues(target) {
            (Some(Queue::Unset), Some(Queue::Short(_))) => "long",
            (Some(Queue::Short(old)), Some(Queue::Short(new))) if old / 2 > new => "long",
            (Some(Queue::Short(old)), Some(Queue::Short(new))) if new / 2 > old => "short",
            (Some(Queue::Short(_)), Some(Queue::Unset)) => "short",
            _ => return None,
        };
        Some(format!(
            "the queue of {target} is too {fault} for a link of {}",
            link_text(link?)
        ))
    });
    let reasons = Vec::from_iter(of_cache.chain(of_queue));
    let keeps_queues = targets.iter().map(queues).all(|(old, new)| old == new);
    let flags = match (keeps_queues, fitted.recached.is_empty()) {
        (true, _) => "--cache auto",
        (false, true) => "--queue auto",
        (false, false) => "--queue auto --cache auto",
    };
    (!reasons.is_empty()).then(|| (reasons.join("; "), flags))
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
    fn a_queue_is_noted_only_if_it_is_far_from_the_one_that_fits() {
        let disk = |length: &str| {
            let size =
                format!("queue_size='{length}' queues='1'").repeat(usize::from(!length.is_empty()));
            format!("<disk><driver {size}/><target dev='a' bus='virtio'/></disk>")
        };
        let link = Link {
            megabits_per_second: 1000,
            round_trip: std::time::Duration::from_millis(10),
        };
        for (old, new, fault) in [
            ("", "16", Some("long")),
            ("64", "16", Some("long")),
            ("32", "16", None),
            ("16", "32", None),
            ("16", "64", Some("short")),
            ("16", "", Some("short")),
        ] {
            let mut fitted = Fitted::default();
            fitted.xml = disk(new);
            let why = |fault| {
                format!(
                    "the queue of a is too {fault} for a link of 1000 Mbit/s with a round trip of 10 ms"
                )
            };
            assert_eq!(
                misfit(&disk(old), &fitted, &["a".to_owned()], Some(link)),
                fault.map(|fault| (why(fault), "--queue auto"))
            );
        }
    }

    #[test]
    fn small_pages_are_noted_only_where_a_guest_is_known_to_get_them() {
        let note = small_pages("always advise [never] deny", &["web"]).unwrap();
        assert_eq!((note.id.code(), note.exit), ("W0446", 0));
        assert!(small_pages("always advise [never] deny", &[]).is_none());
        assert!(small_pages("always [advise] never deny", &["web"]).is_none());
        assert!(small_pages("", &["web"]).is_none());
    }
}
