//! Describes this machine for `twinadm doctor`: kernel, network interfaces, disks and their write caches, thin pools,
//! memory, and the guests that would start here after a failover. The facts are read for each request, from sysfs,
//! procfs, libvirt and the board (the daemon's shared state). The daemon decides nothing by them; twinadm judges and
//! compares the hosts.

pub(crate) mod encryption;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::io::{Unmapping, clock, unmapping};
use twinblk_api::{
    AddressReport, Code, ErrorReport, GuestReport, HOST_SCHEMA, HostReport, Reply, VotesReport,
};

use super::status::Reporter;
use super::version::version;
use crate::commands::Outcome;
use crate::commands::guest::libvirt_hook::libvirt_domain;
use crate::commands::guest::libvirt_setup::{libvirt_findings, unmarked_disks};
use crate::hooks::findings::hook_findings;
use crate::preflight::prepare::own_addresses;
use crate::state::daemon::{Daemon, timing};
use crate::workloads::memory::guest_memory;
use twinblk_host::config::ReplicaPaths;
use twinblk_host::disk_cache::{disks_of, driver_has_cache};
use twinblk_host::disk_users::Holders;
use twinblk_host::files::{entries, free_bytes};
use twinblk_host::interfaces::interface_with;
use twinblk_host::libvirt::Xml;
use twinblk_host::lvm::space::thin_pools_below;
use twinblk_policy::guests::GuestTiming;
use twinblk_policy::guests::definition::virtual_hardware_of;
use twinblk_quorum::controller::Timing;

/// Where the kernel describes devices.
const SYS: &str = "/sys";

/// Answers `host`.
pub(crate) fn describe_host(daemon: &Daemon, reporter: &Reporter) -> Outcome {
    let addresses = own_addresses(daemon.config(), daemon.node());
    // The state directory's disk matters, too: a vote counts only once it is written there.
    let mut disks: BTreeSet<_> = disks_of(daemon.state_dir()).into_iter().collect();
    for replica in own_replicas(daemon) {
        disks.extend(replica.all().flat_map(|path| disks_of(path)));
    }
    let unflushed = disks
        .iter()
        .filter(|disk| has_unflushed_cache(Path::new(SYS), disk));
    let definitions = next_definitions(daemon);
    Ok(Reply::Host(Box::new(HostReport {
        schema: HOST_SCHEMA.to_owned(),
        daemon: version(daemon),
        unix_millis: clock::unix_millis(),
        kernel: read_trimmed("/proc/sys/kernel/osrelease"),
        clock_source: read_trimmed(format!(
            "{SYS}/devices/system/clocksource/clocksource0/current_clocksource"
        )),
        io_uring_disabled: read_trimmed("/proc/sys/kernel/io_uring_disabled")
            .and_then(|it| it.parse().ok()),
        state_dir: daemon.state_dir().display().to_string(),
        state_free_bytes: free_bytes(daemon.state_dir()).ok(),
        addresses: addresses.iter().map(address_report).collect(),
        unflushed_disks: unflushed.cloned().collect(),
        store: store::report(daemon.state_dir()),
        thin_disks: thin_disks(daemon),
        findings: [
            hook_findings(daemon),
            lvm_findings(daemon),
            libvirt_findings(daemon),
            unmarked_disks(daemon, &definitions),
        ]
        .concat(),
        votes: daemon
            .read(|board| board.store_write_duration)
            .map(|took| VotesReport {
                seconds: took.as_secs_f64(),
                seconds_max: vote_time_max(&timing(daemon.config().quorum.timing)).as_secs_f64(),
            }),
        boot_id: read_trimmed("/proc/sys/kernel/random/boot_id"),
        cards: cards(Path::new(SYS)),
        refused: daemon.read(|board| {
            let refused = board.refused.iter();
            refused.map(|it| (*it).to_owned()).collect()
        }),
        watchdog: reporter.watchdog(),
        memory_bytes: fs::read_to_string("/proc/meminfo")
            .ok()
            .and_then(|it| memory_in(&it)),
        guest_memory_bytes: guest_memory(daemon),
        guests: guests_to_start(daemon, &definitions),
    })))
}

fn address_report(address: &SocketAddr) -> AddressReport {
    let interface = interface_with(address.ip());
    let mtu = |name| {
        read_trimmed(format!("{SYS}/class/net/{name}/mtu"))?
            .parse()
            .ok()
    };
    AddressReport {
        address: address.to_string(),
        mtu: interface.as_ref().and_then(mtu),
        interface,
    }
}

/// This node's paths for each volume of each resource. The arbitrator has none.
fn own_replicas(daemon: &Daemon) -> Vec<ReplicaPaths> {
    let (node, resources) = (daemon.node(), daemon.resources().all());
    let held = resources.iter().filter(|_| node.is_data());
    let volumes = held.flat_map(|resource| &resource.volumes);
    volumes.map(|volume| volume.replica(node).clone()).collect()
}

/// Disks of this node's replicas in thin pools that a full resync may fill.
fn thin_disks(daemon: &Daemon) -> Vec<String> {
    let pools = daemon.read(|board| board.pools.clone());
    let is_overcommitted = |thin: &twinblk_host::lvm::Volume| {
        (pools.iter()).any(|pool| pool.name == thin.to_string() && pool.is_overcommitted())
    };
    let may_fill_pool = |disk: &PathBuf| {
        let found = fs::metadata(disk).ok();
        let device = found.filter(|it| it.file_type().is_block_device());
        // Only a thin volume that cannot unmap is at risk: a resync allocates none of the zero ranges of the others.
        device.map(|it| it.rdev()).is_some_and(|it| {
            thin_pools_below(disk).iter().any(is_overcommitted)
                && unmapping::of_device(it) == Unmapping::Nothing
        })
    };
    let disks = own_replicas(daemon).into_iter().map(|replica| replica.disk);
    let at_risk = disks.filter(may_fill_pool);
    at_risk.map(|disk| disk.display().to_string()).collect()
}

/// Disks of this node's replicas on which the host has activated a volume group.
fn lvm_findings(daemon: &Daemon) -> Vec<ErrorReport> {
    let findings = own_replicas(daemon).into_iter().filter_map(|replica| {
        let disk = &replica.disk;
        let holders = Some(Holders::of(disk)).filter(Holders::has_volume_group)?;
        let (why, steps) = holders.explain(disk)?;
        let what = format!("{} on {} cannot be attached", disk.display(), daemon.name());
        let report = Code::DiskVisibleToLvm.error(what, why);
        Some(report.steps(steps))
    });
    findings.collect()
}

/// The libvirt XML with which each guest would start next, by domain name. It is read from libvirt, because the board
/// describes a running guest as it was started, and sees an edit only within a minute.
fn next_definitions(daemon: &Daemon) -> BTreeMap<String, String> {
    let resources = daemon.resources().all();
    let domains = resources.iter().filter_map(|it| libvirt_domain(it));
    let domains: Vec<_> = domains.map(str::to_owned).collect();
    let libvirt = daemon.libvirt().best_effort();
    let known = libvirt.definitions(&domains, [Xml::Next]).into_iter();
    known.flatten().map(|(name, [xml])| (name, xml)).collect()
}

/// The guests that start here if the other node dies, as they are defined for their next start.
fn guests_to_start(daemon: &Daemon, definitions: &BTreeMap<String, String>) -> Vec<GuestReport> {
    let resources = daemon.resources().all();
    let builds: BTreeMap<_, _> = definitions
        .iter()
        .map(|(name, it)| (name, virtual_hardware_of(it)))
        .collect();
    daemon.read(|board| {
        let guests = resources.iter().filter_map(|resource| {
            let guest = resource
                .guest
                .as_ref()
                .filter(|guest| guest.start_on_failover && guest.service.is_none())?;
            let shown = board.guest(resource.id())?;
            let build = builds.get(&guest.domain).unwrap_or(&shown.build).clone();
            Some(GuestReport {
                domain: guest.domain.clone(),
                memory_bytes: build.memory_bytes,
                processors: build.processors,
                cards: build.cards,
            })
        });
        guests.collect()
    })
}

/// How long one round of voting on all resources may take. When a host dies, the survivor needs two rounds to commit
/// that it continues alone. That must be done before its leases (the time-limited right to serve) have run out and its
/// guests are killed.
pub(crate) fn vote_time_max(timing: &Timing) -> Duration {
    let killed = timing.lease + GuestTiming::of(timing).kill_after;
    killed.saturating_sub(timing.suspicion) / 2
}

/// Total memory in bytes, from the text of `/proc/meminfo`.
fn memory_in(meminfo: &str) -> Option<u64> {
    let mut lines = meminfo.lines();
    let total = lines.find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix(" kB")?.parse().ok()?;
    kib.checked_mul(1024)
}

fn read_trimmed(path: impl AsRef<Path>) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    Some(text.trim().to_owned())
}

/// Hardware addresses of all network interfaces, each once.
fn cards(sys: &Path) -> Vec<String> {
    let cards: BTreeSet<_> = entries(&sys.join("class/net"))
        .filter_map(|it| read_trimmed(it.join("address")))
        .filter(|it| !it.is_empty())
        .collect();
    cards.into_iter().collect()
}

/// Whether the disk says that it has a write cache, and the kernel does not flush it.
fn has_unflushed_cache(sys: &Path, disk: &str) -> bool {
    let place = sys.join("block").join(disk);
    let kernel = read_trimmed(place.join("queue/write_cache"));
    kernel.as_deref() == Some("write through") && driver_has_cache(&place)
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn only_a_cache_that_the_kernel_denies_is_told() {
        let sys = TestDir::new("sys");
        let disk = |name: &str, kernel: &str, own: Option<&str>| {
            let place = sys.join("block").join(name);
            fs::create_dir_all(place.join("queue")).unwrap();
            fs::write(place.join("queue/write_cache"), format!("{kernel}\n")).unwrap();
            if let Some(own) = own {
                let scsi = place.join("device/scsi_disk/0:0:0:0");
                fs::create_dir_all(&scsi).unwrap();
                fs::write(scsi.join("cache_type"), format!("{own}\n")).unwrap();
            }
            has_unflushed_cache(&sys, name)
        };
        assert!(!disk("sda", "write back", Some("write back")));
        assert!(disk("sdb", "write through", Some("write back")));
        assert!(!disk("sdc", "write through", Some("write through")));
        assert!(!disk("nvme0n1", "write through", None));
        assert!(!has_unflushed_cache(&sys, "absent"));
    }

    /// docs/concepts.md names these two seconds for two votes.
    #[test]
    fn two_votes_have_to_fit_between_the_suspicion_and_the_end_of_guests() {
        assert_eq!(vote_time_max(&Timing::DEFAULT), Duration::from_secs(1));
        assert!(vote_time_max(&Timing::FAST) < Duration::from_millis(250));
        assert!(vote_time_max(&Timing::RELAXED) > Duration::from_secs(3));
    }

    #[test]
    fn the_memory_of_a_host_is_read() {
        let meminfo = "MemTotal:       16303420 kB\nMemFree:          611232 kB\n";
        assert_eq!(memory_in(meminfo), Some(16_303_420 * 1024));
        assert_eq!(memory_in("MemFree: 1 kB\n"), None);
    }

    #[test]
    fn the_cards_of_a_host_are_read_and_those_for_its_guests() {
        let sys = TestDir::new("cards");
        for (name, address) in [
            ("vnet0", "fe:54:00:0a:0b:0c"),
            ("eth0", "d0:50:99:01:02:03"),
            ("br0", "d0:50:99:01:02:03"),
        ] {
            let place = sys.join("class/net").join(name);
            fs::create_dir_all(&place).unwrap();
            fs::write(place.join("address"), format!("{address}\n")).unwrap();
        }
        // A file among the interfaces.
        fs::write(sys.join("class/net/bonding_masters"), "").unwrap();
        assert_eq!(cards(&sys), ["d0:50:99:01:02:03", "fe:54:00:0a:0b:0c"]);
    }
}
