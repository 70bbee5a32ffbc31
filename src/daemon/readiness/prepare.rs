//! Gives this host what a guest of either host needs, as far as that is harmless: networks, directories, read-only files.
//!
//! `twinadm guest protect` calls this on each host. `describe` runs on the guest's home, the host that has it, and
//! lists its definition and files. `prepare` compares that with this host. Each unmet need is a finding, for which
//! there may be a remedy, such as copying a file. Only the remedies that the operator has agreed to, identified by
//! their text, are carried out.

use std::collections::BTreeSet;
use std::path::Path;
use std::slice::from_ref;

use twinblk_api::text::size;
use twinblk_api::{Code, ErrorReport, GuestDescription, Problem, ReadinessReport};

use super::comparison::{Comparison, route};
use super::{Assessment, copy, libvirt_failed, libvirt_guest, own_storage, permissions};
use crate::peer::relay::PeerClient;
use crate::report::errors::guest_fault;
use crate::report::progress::Progress;
use crate::report::readiness::{Subject, migration, step};
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::host_check::{HostCheck, fingerprint};
use twinblk_host::libvirt::qemu_uid_in;
use twinblk_host::rpc;
use twinblk_host::wait::Timeout;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::definition::needs::{Footprint, Need, StoreKind};
use twinblk_policy::readiness::guest::{Guest, GuestFinding, Lack, Remedy, Supply, assess};
use twinblk_policy::readiness::migration::{Migration, Route};

/// Returns the definition of `domain`, with the owner and mode of the files and directories that the peer may have to
/// create for it.
pub(crate) fn describe(daemon: &Daemon, domain: &str) -> Result<GuestDescription, ErrorReport> {
    let (mut check, mut description) = (HostCheck::patient(daemon), GuestDescription::default());
    let failed = |fault| libvirt_failed(daemon, &fault);
    description.definition = check.definition(domain).map_err(failed)?;
    let mut guest = guest_of(&description).map_err(failed)?;
    for need in &guest.defined.needs {
        if let Need::Directory(path) = need {
            description
                .directories
                .extend(permissions::describe_ancestors(path.as_ref()));
        }
    }
    guest
        .defined
        .needs
        .retain(|it| matches!(it, Need::File { .. } | Need::PoolVolume { .. }));
    let host = check.survey(daemon, from_ref(&guest)).map_err(failed)?;
    for fact in host.facts_behind(&guest.defined.needs) {
        // Offer only local files for copying. For a file on a file server (`Supply::Remote`), the other host should
        // mount that server, and not get a copy beneath the mount point.
        if let (Need::File { path, .. }, Supply::Present | Supply::Lacking(Lack::LostAtBoot)) =
            (&fact.need, &fact.supply)
            && Path::new(path).is_file()
            && let Some(file) = permissions::describe(path.as_ref())
        {
            let parent = Path::new(path).parent().into_iter();
            let ancestors = parent.flat_map(permissions::describe_ancestors);
            description.directories.extend(ancestors);
            description.files.insert(path.clone(), file);
        }
    }
    Ok(description)
}

/// Parses the needs of a guest from the definition that the peer has sent.
fn guest_of(description: &GuestDescription) -> Result<Guest, Fault> {
    let unreadable = |error| Fault::Said(format!("the definition cannot be read: {error}"));
    Ok(Guest {
        defined: Footprint::of(&description.definition).map_err(unreadable)?,
        ..Guest::default()
    })
}

/// Carries out the `agreed` remedies on this host, and reports what is left. `subject` names the guest (`domain`), this
/// host (`node`) and the guest's `home`.
pub(crate) fn prepare(
    daemon: &Daemon,
    peers: &PeerClient,
    subject: &Subject<'_>,
    agreed: &[String],
    progress: &mut Progress<'_>,
) -> Result<ReadinessReport, ErrorReport> {
    let failed = |fault| libvirt_failed(daemon, &fault);
    let mut check = HostCheck::patient(daemon);
    let is_peers_guest = subject.home != subject.node;
    let (mut guest, description) = if !is_peers_guest {
        let guest = check.guests(&[subject.domain]).map_err(failed)?.pop();
        let guest = guest.flatten().ok_or_else(|| failed(Fault::NoDomain))?;
        (guest, GuestDescription::default())
    } else {
        let description = peers.ask(rpc::describe_guest(subject.domain))?;
        (guest_of(&description).map_err(failed)?, description)
    };
    // Unless the guest's table says otherwise, `protect` sets `migrate-to = "peer"`, without options.
    let mut migration_route = Route::default();
    for resource in daemon.resources().all() {
        if let Some(table) = libvirt_guest(&resource).filter(|table| table.domain == subject.domain)
        {
            guest.allowed = own_storage::allowed(daemon, &resource.name);
            migration_route = table.migration.as_ref().map_or(migration_route, route);
        }
    }
    let remedies_of =
        |finding: &GuestFinding| finding.remedies(|path| description.files.contains_key(path));
    let describe_remedy = |remedy: &Remedy| match remedy {
        Remedy::CopyFile(path) => format!(
            "{} ({})",
            step(remedy, subject.node),
            size(description.files[path].len)
        ),
        _ => step(remedy, subject.node),
    };
    let survey = |check: &mut HostCheck| {
        let mut host = check.survey(daemon, from_ref(&guest)).map_err(failed)?;
        // A libvirt start hook might supply what is missing, but protection must not depend on that.
        host.has_start_hook = false;
        let mut findings = assess(&guest, &[], &host);
        // The disks are what `protect` is about to replicate.
        findings.retain(|finding| match finding {
            GuestFinding::NotReplicated { store, .. } | GuestFinding::NotPersistent(store) => {
                store.kind != StoreKind::Disk
            }
            _ => true,
        });
        let remedies: BTreeSet<_> = findings.iter().flat_map(remedies_of).collect();
        Ok::<_, ErrorReport>((findings, remedies))
    };
    let qemu_uid = || {
        let capabilities = daemon.libvirt().patient().capabilities();
        Ok::<_, ErrorReport>(qemu_uid_in(&capabilities?).unwrap_or(0))
    };
    if !agreed.is_empty() {
        let (_, mut remedies) = survey(&mut check)?;
        remedies.retain(|remedy| agreed.contains(&describe_remedy(remedy)));
        for remedy in &remedies {
            progress.tell(describe_remedy(remedy));
            let what = format!("could not {}", describe_remedy(remedy));
            let (domain, directories) = (subject.domain, &description.directories);
            let done = match remedy {
                Remedy::CopyFile(path) => {
                    copy::fetch(peers, domain, path, &description, qemu_uid()?, progress)
                }
                // `true`: the guest creates its output files in this directory.
                Remedy::CreateDirectory(path) => {
                    permissions::create_directories(path.as_ref(), directories, true, qemu_uid()?)
                }
                // libvirt carries out the other remedies below.
                _ => Ok(()),
            };
            done.map_err(|error| twinblk_host::system_error::without_device(&what, &error))?;
            daemon.libvirt().apply(remedy).map_err(|error| {
                Code::LibvirtFailed
                    .error(what, guest_fault(&error.into()))
                    .next(format!(
                        "fix that on {}, then run the command again",
                        subject.node
                    ))
            })?;
        }
    }
    let (mut findings, remedies) = survey(&mut check)?;
    // For a guest of the peer, also compare the two hosts: their time zones, and whether it can migrate live.
    let compared = is_peers_guest.then_some(subject.domain);
    let time = Some(Timeout::Change + Timeout::Change);
    let comparison = Comparison::fetch(daemon, peers, &check, compared.as_slice(), time)?;
    findings.extend(comparison.as_ref().and_then(|it| it.clock(&guest.defined)));
    let mut report = Assessment::of(&findings, &guest, subject, None).report;
    if is_peers_guest {
        report.warnings.extend(other_copies(&guest, subject));
    }
    if let Some(migration) = comparison
        .as_ref()
        .and_then(|comparison| comparison.migration(subject.domain, migration_route))
    {
        let found = objections(daemon, &mut check, &migration, &guest, subject);
        let [lasting, temporary] = found.map_err(failed)?;
        report.migration_blockers = Some(lasting);
        report.warnings.extend(temporary);
    }
    report.remedies = remedies.iter().map(describe_remedy).collect();
    report.needs_operator = findings
        .iter()
        .any(|finding| finding.prevents_start() && remedies_of(finding).is_empty());
    Ok(report)
}

/// Returns two lists: the lasting reasons why the peer's guest should not be set to migrate live, in either direction,
/// and the temporary blockers that would stop a migration now.
fn objections(
    daemon: &Daemon,
    check: &mut HostCheck,
    migration: &Migration<'_>,
    guest: &Guest,
    subject: &Subject<'_>,
) -> Result<[Vec<Problem>; 2], Fault> {
    let host = check.survey(
        daemon,
        &[guest.clone(), migration.further_needs(&guest.defined)],
    )?;
    let [forth, back] = migration.objections(&guest.defined, &host);
    let forth = forth
        .iter()
        .map(|it| migration::problem(it, subject, subject.node));
    let back = back
        .iter()
        .map(|it| migration::problem(it, subject, subject.home));
    let blockers = migration.blockers(&guest.defined, &host);
    let temporary = (blockers.iter().filter(|blocker| blocker.is_temporary()))
        .map(|blocker| migration::problem(blocker, subject, subject.node));
    Ok([forth.chain(back).collect(), temporary.collect()])
}

/// Warns about files on this host that have the path of an unreplicated disk of an already protected guest. `protect`
/// is about to replicate that disk from the guest's home, but the guest may have written to the file here after a
/// failover.
fn other_copies(guest: &Guest, subject: &Subject<'_>) -> Vec<Problem> {
    let Subject {
        domain, node, home, ..
    } = subject;
    let stores = &guest.defined.stores;
    let is_protected = stores.iter().any(|store| store.export.is_some());
    let disks = stores
        .iter()
        .filter(|store| is_protected && store.kind == StoreKind::Disk && store.export.is_none());
    let here = disks.filter(|it| it.place.starts_with('/') && fingerprint(&it.place).is_some());
    let warnings = here.map(|disk| {
        let (place, target) = (&disk.place, &disk.target);
        let what = format!("{node} has a file {place}, too; {target} gets only the data of that on {home}");
        let next = format!(
            "if {domain} has ever run on {node}, look there for newer data before you delete the file"
        );
        Problem::new(Code::DiskNotReplicated, what).steps([next])
    });
    warnings.collect()
}
