//! Answers `guest protect`: could this host run a guest, and does it reach the libvirt of its peer?

use std::fs;

use replicator::admin::{ErrorId, ErrorReport, GuestCheckReport, Response, UnmetRequirement};
use replicator::types::HostRequirement;

use super::readiness::libvirt_failed;
use crate::config::MigrationConfig;
use crate::daemon::commands::Outcome;
use crate::daemon::hypervisor::host_check::{HostCheck, is_reachable};
use crate::daemon::net::request::Asker;
use crate::daemon::report::readiness::state;
use crate::daemon::state::settings::Settings;
use crate::guests::definition::needs::Need;
use crate::policy::readiness::guest::{Finding, Guest, assess};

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
    let is_for_hosts = settings.node().is_data() && asker.relayed_by.is_none_or(|it| it.is_data());
    if !is_for_hosts {
        let what = format!("{} does not check a guest", settings.name());
        let why = "the arbitrator has nothing to do with guests";
        return Err(ErrorReport::new(ErrorId::BadRequest, what, why));
    }
    let failed = |fault| libvirt_failed(settings, &fault);
    let (mut check, mut guest) = (HostCheck::new(settings), Guest::default());
    guest.defined.needs = requirements.iter().cloned().map(Need::from).collect();
    let host = check
        .survey(settings, core::slice::from_ref(&guest))
        .map_err(failed)?;
    let findings = assess(&guest, &[], &host);
    let unmet = requirements
        .into_iter()
        .zip(&guest.defined.needs)
        .filter_map(|(requirement, wanted)| {
            let found = findings.iter().find_map(|finding| match finding {
                Finding::Unmet {
                    need,
                    lack,
                    prevents_start: true,
                } if need == wanted => Some(format!("it {}", state(need, lack))),
                _ => None,
            })?;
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
    if peer.is_none_or(|it| it.libvirt != SYSTEM_URI) || config.is_loopback() {
        return Vec::new();
    }
    let uris = MIGRATION_URIS
        .into_iter()
        .filter(|it| reaches_peer(settings, it));
    uris.map(str::to_owned).collect()
}

/// Whether this daemon reaches the libvirt of its peer by this value of `migrate-to`.
pub(crate) fn reaches_peer(settings: &Settings, to: &str) -> bool {
    let migration = MigrationConfig {
        // Nobody is there to answer a question of ssh.
        to: format!("{to}{}no_tty=1", if to.contains('?') { '&' } else { '?' }),
        options: Vec::new(),
    };
    settings.config().node(settings.peer()).is_some_and(|peer| {
        let address = MigrationConfig::address_among(&peer.addresses);
        is_reachable(&migration.arguments(&peer.name, address)[0])
    })
}

fn cpu_model() -> Option<String> {
    let info = fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = info.lines().find(|it| it.starts_with("model name"))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}
