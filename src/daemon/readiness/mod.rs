//! Assesses this host's readiness: whether it has all that a guest or service needs to start here, or to migrate here.
//! The readiness monitor, `move` and `guest protect` all get their answer here.
//!
//! For libvirt guests, `HostCheck` reads their definitions and surveys the host for their needs, such as networks and
//! files. The pure `assess` turns that into findings, and this file sorts those into obstacles, which prevent a start,
//! and warnings. A store is a disk, device or directory to which a guest writes. A guest's home is the host that is
//! Primary of its resource.

mod comparison;
pub(crate) mod copy;
pub(crate) mod own_storage;
mod permissions;
pub(crate) mod prepare;
pub(crate) mod transport;

use twinblk_api::{Code, ErrorReport, Problem, ReadinessReport};

use self::comparison::{Comparison, route};
use self::own_storage::OwnStorage;
use crate::peer::relay::PeerClient;
use crate::report::errors::guest_fault;
use crate::report::readiness::{Subject, migration, problem, step_to_allow, step_to_share};
use crate::state::daemon::Daemon;
use crate::state::guest_state::{is_heard, primary_of};
pub(crate) use crate::workloads::hypervisor::host_check::HostCheck;
use crate::workloads::hypervisor::host_check::fingerprint;
use crate::workloads::service;
use twinblk_host::config::{GuestConfig, ResourceConfig, service_of};
use twinblk_host::rpc;
use twinblk_host::wait::SCALE_KEY;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::definition::needs::{Need, StoreKind};
use twinblk_policy::readiness::guest::{Fact, Guest, GuestFinding, Host, Lack, Supply, assess};
use twinblk_policy::readiness::migration::Migration;

/// Most paths in one request, which has 16 KiB.
const PATHS_MAX: usize = 16;

/// The readiness of this host for one resource's guest or service.
#[derive(Default)]
pub(crate) struct Assessment {
    pub(crate) report: ReadinessReport,
    /// The problems that keep the guest from leaving this host, such as storage that is not replicated.
    pub(crate) ties: Vec<Problem>,
    /// The libvirt guest that was assessed.
    pub(crate) guest: Guest,
}

impl Assessment {
    /// Turns the findings into problems for `status`, with advice, and sorts them into obstacles, warnings and
    /// [`Self::ties`]. `subject` has the names of the guest and the hosts for their texts.
    fn of(
        findings: &[GuestFinding],
        guest: &Guest,
        subject: &Subject<'_>,
        resource: Option<&str>,
    ) -> Self {
        let mut assessment = Self::default();
        let local = Vec::from_iter(findings.iter().filter_map(|finding| match finding {
            GuestFinding::NotReplicated {
                store,
                is_local: true,
                ..
            } => Some(store.place.clone()),
            _ => None,
        }));
        // A directory that the guest writes to. If it is missing, creating an empty one would not help, so the advice
        // is to mount it from a file server.
        let is_shared_directory = |path: &String| {
            let mut stores = guest.defined.stores.iter();
            !guest.is_allowed(path)
                && stores.any(|store| store.kind == StoreKind::Directory && store.place == *path)
        };
        for finding in findings {
            let mut problem = Problem {
                resource: resource.map(str::to_owned),
                ..problem(finding, subject)
            };
            match finding {
                GuestFinding::NotReplicated { is_local: true, .. } => {
                    problem.next.extend(
                        resource.map(|name| step_to_allow(name, &local, &guest.allowed).into()),
                    );
                }
                GuestFinding::Unmet {
                    need: Need::Path(path),
                    lack: Lack::Missing,
                    ..
                } if is_shared_directory(path) => {
                    problem.next[0] = step_to_share(path, subject.node).into();
                }
                _ => {}
            }
            assessment
                .ties
                .extend(finding.prevents_departure().then(|| problem.clone()));
            match finding.prevents_start() {
                true => assessment.report.obstacles.push(problem),
                false => assessment.report.warnings.push(problem),
            }
        }
        assessment.report.local_storage = local;
        assessment
    }
}

/// The resource's guest, if libvirt runs it.
pub(crate) fn libvirt_guest(resource: &ResourceConfig) -> Option<&GuestConfig> {
    (resource.guest.as_ref()).filter(|it| it.qemu.is_none() && it.service.is_none())
}

/// Assesses this host for all of `resources` at once. A failure of libvirt concerns only its own guests.
/// With `peers`, this host is also compared with the Primary: in read-only files, clocks, and for a live migration.
pub(crate) fn assess_all(
    daemon: &Daemon,
    peers: Option<&PeerClient>,
    check: &mut HostCheck,
    resources: &[&ResourceConfig],
) -> Vec<Result<Assessment, Fault>> {
    let survey = Survey::take(daemon, peers, check, resources);
    let assess_one = |resource: &&ResourceConfig| {
        if let Some(service) = service_of(resource) {
            let report = service::readiness::report(
                daemon.run_dir(),
                daemon.name(),
                &resource.name,
                service,
            );
            return Ok(Assessment {
                report,
                ..Assessment::default()
            });
        }
        match libvirt_guest(resource) {
            Some(table) => survey
                .as_ref()
                .map_err(Fault::clone)?
                .assess(daemon, resource, table),
            None => Ok(Assessment::default()),
        }
    };
    resources.iter().map(assess_one).collect()
}

/// The name of the resource's Primary, or of this node if none is known.
fn home_of<'a>(daemon: &'a Daemon, resource: &ResourceConfig) -> &'a str {
    let primary = daemon.read(|board| primary_of(board, resource.id()));
    primary.map_or(daemon.name(), |(_, node)| daemon.node_name(node))
}

/// The libvirt guests of some resources, and what this host has of their needs.
struct Survey {
    guests: Vec<Guest>,
    host: Host,
    /// The peer's side. `None` if it was not needed, or the peer has not answered.
    comparison: Option<Comparison>,
}

impl Survey {
    /// Reads all definitions, and surveys the host once for the needs of all guests together.
    fn take(
        daemon: &Daemon,
        peers: Option<&PeerClient>,
        check: &mut HostCheck,
        resources: &[&ResourceConfig],
    ) -> Result<Self, Fault> {
        let (owners, domains): (Vec<&ResourceConfig>, Vec<_>) = resources
            .iter()
            .filter_map(|resource| Some((*resource, libvirt_guest(resource)?.domain.as_str())))
            .unzip();
        let peers = peers.filter(|_| daemon.read(|board| is_heard(board, daemon.peer())));
        // A domain that is not defined counts as a guest without needs: another check reports it.
        let guests = check.guests(&domains)?.into_iter().zip(&owners);
        let mut guests = Vec::from_iter(guests.map(|(guest, owner)| Guest {
            resource: Some(owner.name.clone()),
            ..guest.unwrap_or_default()
        }));
        let mut on_peer = Vec::from_iter(guests.iter().zip(&owners));
        on_peer.retain(|(_, owner)| home_of(daemon, owner) != daemon.name());
        let compared = Vec::from_iter(on_peer.iter().filter_map(|(guest, owner)| {
            let table = libvirt_guest(owner)?;
            let is_wanted =
                table.migration.is_some() || guest.defined.needs.contains(&Need::TimeZone);
            // Skip a guest that is migrating here: it already uses the resources that would be checked, and its source
            // is busy.
            let arrives = daemon.read(|board| board.known(owner.id()).guest.incoming.is_some());
            (is_wanted && !arrives).then_some(table.domain.as_str())
        }));
        // If this fails, the report says that the blockers of a migration are unknown.
        let comparison = peers
            .and_then(|peers| Comparison::fetch(daemon, peers, check, &compared, None).ok()?);
        let further = on_peer.iter().filter_map(|(guest, owner)| {
            Some(migration_of(comparison.as_ref()?, owner)?.further_needs(&guest.defined))
        });
        let all: Vec<_> = guests.iter().cloned().chain(further).collect();
        let mut host = check.survey(daemon, &all)?;
        if let Some(peers) = peers {
            let needs = on_peer.iter().flat_map(|(it, _)| it.defined.needs.clone());
            compare_files(peers, &needs.collect::<Vec<_>>(), &mut host);
        }
        for (guest, &resource) in guests.iter_mut().zip(&owners) {
            let storage = OwnStorage { daemon, resource };
            // Ignore a failure to update one guest's storage record: it must not hide the findings of the others, and
            // that guest's start reads the record itself.
            storage.note_probe(guest, &host, peers).ok();
        }
        Ok(Self {
            guests,
            host,
            comparison,
        })
    }

    /// Assesses this host for one of the surveyed resources. `table` is its `[guest]` table.
    fn assess(
        &self,
        daemon: &Daemon,
        resource: &ResourceConfig,
        table: &GuestConfig,
    ) -> Result<Assessment, Fault> {
        let (name, home) = (&resource.name, home_of(daemon, resource));
        let is_own = |guest: &&Guest| guest.resource.as_ref() == Some(name);
        let guest = self.guests.iter().find(is_own).ok_or(Fault::NoDomain)?;
        let is_on_peer = home != daemon.name();
        let subject = Subject {
            domain: &table.domain,
            node: daemon.name(),
            home,
            offers_copy: is_on_peer,
        };
        let comparison = self.comparison.as_ref().filter(|_| is_on_peer);
        let mut findings = assess(guest, &self.guests, &self.host);
        findings.extend(comparison.and_then(|comparison| comparison.clock(&guest.defined)));
        let mut assessment = Assessment::of(&findings, guest, &subject, Some(name));
        let blockers_of = |how| {
            let migration = migration_of(comparison?, resource)?;
            let mut blockers = migration.blockers(&guest.defined, &self.host);
            blockers.retain(|_| migration.is_active());
            Some(Vec::from_iter(blockers.iter().map(|blocker| {
                let mut problem = migration::problem(blocker, &subject, subject.node);
                problem
                    .next
                    .push(migration::step_to_turn_off(name, how).into());
                problem.about(name)
            })))
        };
        // An empty list if no live migration to this host is configured, and `None` if the blockers are unknown.
        let how = table.migration.as_ref().filter(|_| is_on_peer);
        assessment.report.migration_blockers = how.map_or(Some(Vec::new()), blockers_of);
        let missing = transport::missing_socket(&daemon.board, resource, guest, &subject);
        assessment.report.obstacles.extend(missing);
        assessment.guest = guest.clone();
        Ok(assessment)
    }
}

/// The migration to this host, if the resource's guest is to migrate live.
fn migration_of<'a>(
    comparison: &'a Comparison,
    resource: &ResourceConfig,
) -> Option<Migration<'a>> {
    let guest = libvirt_guest(resource)?;
    comparison.migration(&guest.domain, route(guest.migration.as_ref()?))
}

/// Marks the files behind `needs` that have other content on the peer.
fn compare_files(peers: &PeerClient, needs: &[Need], host: &mut Host) {
    let path_of = |fact: &Fact| match (&fact.need, &fact.supply) {
        (Need::File { path, .. }, Supply::Present) => Some(path.clone()),
        _ => None,
    };
    let all: Vec<_> = host
        .facts_behind(needs)
        .into_iter()
        .filter_map(path_of)
        .collect();
    for paths in all.chunks(PATHS_MAX) {
        let Ok(files) = peers.ask(rpc::fingerprints(paths.to_vec())) else {
            return;
        };
        for (path, theirs) in paths.iter().zip(files) {
            if theirs
                .zip(fingerprint(path))
                .is_some_and(|(theirs, own)| theirs != own)
            {
                let facts = host
                    .facts
                    .iter_mut()
                    .filter(|it| path_of(it).as_ref() == Some(path));
                facts.for_each(|it| it.supply = Supply::Lacking(Lack::Differs));
            }
        }
    }
}

/// Assesses this host for one resource, without cached results.
pub(crate) fn assess_now(
    daemon: &Daemon,
    peers: Option<&PeerClient>,
    resource: &ResourceConfig,
) -> Result<Assessment, Fault> {
    let mut check = HostCheck::new(daemon);
    assess_all(daemon, peers, &mut check, &[resource]).remove(0)
}

pub(crate) fn libvirt_failed(daemon: &Daemon, fault: &Fault) -> ErrorReport {
    let node = daemon.name();
    let what = format!("the libvirt of {node} cannot be used");
    let report = Code::LibvirtFailed.error(what, guest_fault(fault));
    match fault {
        Fault::TimedOut => report
            .next(format!("on {node}, start it if this fails: virsh list"))
            .next(format!("on a slow host, raise {SCALE_KEY}")),
        Fault::NoDomain => report.next(format!("on {node}, see its guests: virsh list --all")),
        _ => report.next(format!(
            "on {node}, install or start it if this fails: virsh list"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::pair;
    use twinblk_host::libvirt::Libvirt;

    #[test]
    fn a_libvirt_that_fails_is_not_called_slow() {
        let (host, _peer) = pair();
        let daemon = host.daemon();
        let mut resources =
            Vec::from_iter(daemon.resources().all().iter().map(|it| (**it).clone()));
        for guest in resources.iter_mut().flat_map(|it| &mut it.guest) {
            guest.qemu = None;
        }
        let mut check = HostCheck::of(Libvirt::new("test:///nonexistent"));
        let resources = Vec::from_iter(&resources);
        let all = assess_all(&daemon, None, &mut check, &resources);
        assert!(matches!(all[..], [Ok(_), Err(Fault::Said(_))]));
    }

    #[test]
    fn a_libvirt_that_is_slow_or_lacks_the_guest_needs_no_installation() {
        let (host, _peer) = pair();
        let advice = |fault| libvirt_failed(&host.daemon(), &fault).next.join("\n");
        for fault in [Fault::TimedOut, Fault::NoDomain] {
            let next = advice(fault);
            assert!(next.contains("virsh list") && !next.contains("install"));
        }
        assert!(advice(Fault::Said("no socket".into())).contains("install"));
    }
}
