//! Answers the checks of `twinadm guest protect`, which puts a libvirt guest under twinblk's control: whether this host
//! has what the guest needs, and whether guests can migrate live from here to the peer.

use twinblk_api::{GuestCheckReport, HostRequirement, Reply, UnmetRequirement};

use super::migrate::migrate_arguments;
use crate::commands::Outcome;
use crate::commands::checks::arbitrator_refusal;
use crate::migration;
use crate::peer::relay::PeerClient;
use crate::readiness::libvirt_failed;
use crate::report::readiness::state;
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::host_check::{HostCheck, processor};
use twinblk_host::config::{MigrationConfig, Tls};
use twinblk_host::libvirt::{Libvirt, SYSTEM_URI};
use twinblk_policy::guests::definition::needs::Need;
use twinblk_policy::readiness::guest::{Guest, GuestFinding, assess};

/// Checks the `requirements` against this host's libvirt, and lists those that would prevent a start. To reuse the
/// check for real guests, it assesses an empty guest that has only these needs. The answer also has this host's CPU
/// model and its ways to migrate.
pub(crate) fn check_guest(daemon: &Daemon, requirements: Vec<HostRequirement>) -> Outcome {
    if !daemon.node().is_data() {
        return Err(arbitrator_refusal(daemon));
    }
    let failed = |fault| libvirt_failed(daemon, &fault);
    let (mut check, mut guest) = (HostCheck::patient(daemon), Guest::default());
    let need = |HostRequirement::Identity { name, uuid }| Need::Identity { name, uuid };
    guest.defined.needs = requirements.iter().cloned().map(need).collect();
    let host = check
        .survey(daemon, core::slice::from_ref(&guest))
        .map_err(failed)?;
    let findings = assess(&guest, &[], &host);
    let unmet = requirements
        .into_iter()
        .zip(&guest.defined.needs)
        .filter_map(|(requirement, wanted)| {
            let found = findings.iter().find_map(|finding| match finding {
                GuestFinding::Unmet {
                    need,
                    lack,
                    prevents_start: true,
                } if need == wanted => Some(format!("it {}", state(need, lack))),
                _ => None,
            })?;
            Some(UnmetRequirement { requirement, found })
        });
    Ok(Reply::GuestCheck(Box::new(GuestCheckReport {
        unmet: unmet.collect(),
        cpu_model: Some(processor().name).filter(|it| !it.is_empty()),
        migration_uris: migration_uris(daemon),
    })))
}

/// The values of `migrate-to` that this host offers: the tunnel through the daemons' own TLS connection, if that can
/// work.
fn migration_uris(daemon: &Daemon) -> Vec<String> {
    let config = daemon.config();
    let libvirt = Libvirt::of(config.node(daemon.node()));
    // `is_loopback` means that both nodes run on one machine, as in tests. They then have different sockets for a
    // guest's disk, so its definition does not fit both.
    let has_tunnel =
        config.net.tls != Tls::Off && libvirt.uri() == SYSTEM_URI && !config.is_loopback();
    Vec::from_iter(has_tunnel.then(|| MigrationConfig::PEER.to_owned()))
}

/// Whether this daemon reaches the libvirt of its peer in the way that a resource's guest migrates.
pub(crate) fn reaches_peer(
    daemon: &Daemon,
    peers: &PeerClient,
    resource: &str,
    how: &MigrationConfig,
) -> bool {
    if how.is_tunnelled() {
        return migration::source::is_usable(peers, resource);
    }
    libvirt_of_peer(daemon, how).is_some_and(|libvirt| libvirt.ping().is_ok())
}

/// The peer's libvirt, as a `migrate-to` with a URI reaches it. `None` if there is no peer.
pub(super) fn libvirt_of_peer(daemon: &Daemon, how: &MigrationConfig) -> Option<Libvirt> {
    let to = &how.to;
    let migration = MigrationConfig {
        // `no_tty=1` keeps ssh from prompting, since the daemon has no terminal.
        to: format!("{to}{}no_tty=1", if to.contains('?') { '&' } else { '?' }),
        options: Vec::new(),
    };
    migrate_arguments(daemon, &migration).map(|words| Libvirt::new(&words[0]))
}
