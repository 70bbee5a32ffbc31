//! Answers `guest protect`: could this host run a guest, and does it reach the libvirt of its peer?

use std::fs;

use replicator::admin::{ErrorId, ErrorReport, GuestCheckReport, Response, UnmetRequirement};
use replicator::types::HostRequirement;

use crate::config::MigrationConfig;
use crate::daemon::commands::Outcome;
use crate::daemon::hypervisor::host_check::{Found, HostCheck, is_reachable};
use crate::daemon::hypervisor::memory::guest_memory;
use crate::daemon::net::request::Asker;
use crate::daemon::state::settings::Settings;

/// The libvirt that [`MIGRATION_URIS`] lead to.
const SYSTEM_URI: &str = "qemu:///system";

/// The values of `migrate-to` that are tried. A request cannot name others: a URI can make `virsh` run any program.
const MIGRATION_URIS: [&str; 3] = [
    "qemu+ssh://{node}/system",
    "qemu+ssh://{address}/system",
    "qemu+tls://{node}/system",
];

pub(crate) fn check_guest(
    settings: &Settings,
    requirements: Vec<HostRequirement>,
    asker: Asker,
) -> Outcome {
    let own = settings.config().node(settings.node());
    let is_for_hosts = settings.node().is_data() && asker.relayed_by.is_none_or(|it| it.is_data());
    let Some(own) = own.filter(|_| is_for_hosts) else {
        let what = format!("{} does not check a guest", settings.name());
        let why = "the arbitrator has nothing to do with guests";
        return Err(ErrorReport::new(ErrorId::BadRequest, what, why));
    };
    let host = HostCheck::connect(&own.libvirt, settings.run_dir(), guest_memory(settings));
    let host = host.map_err(|Found(why)| {
        let what = format!("the libvirt of {} cannot be used", settings.name());
        ErrorReport::new(ErrorId::LibvirtFailed, what, why)
            .next(format!("install and start libvirt on {}", settings.name()))
    })?;
    let unmet = requirements.into_iter().filter_map(|requirement| {
        let Found(found) = host.check(&requirement).err()?;
        Some(UnmetRequirement { requirement, found })
    });
    Ok(Response::GuestCheck(Box::new(GuestCheckReport {
        unmet: unmet.collect(),
        cpu_model: cpu_model(),
        migration_uris: migration_uris(settings),
    })))
}

fn migration_uris(settings: &Settings) -> Vec<String> {
    let config = settings.config();
    let peer = config.node(settings.peer());
    let Some(peer) = peer.filter(|it| it.libvirt == SYSTEM_URI && !config.is_loopback()) else {
        return Vec::new();
    };
    let address = MigrationConfig::address_among(&peer.addresses);
    let reaches = |to: &str| {
        let migration = MigrationConfig {
            // Nobody is there to answer a question of ssh.
            to: format!("{to}?no_tty=1"),
            options: Vec::new(),
        };
        is_reachable(&migration.arguments(&peer.name, address)[0])
    };
    let uris = MIGRATION_URIS.into_iter().filter(|it| reaches(it));
    uris.map(str::to_owned).collect()
}

fn cpu_model() -> Option<String> {
    let info = fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = info.lines().find(|it| it.starts_with("model name"))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}
