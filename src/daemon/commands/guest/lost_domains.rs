//! A periodic check for managed guests that were renamed or undefined in libvirt. libvirt calls no hook for either, and
//! twinblk would otherwise notice only when a start or failover fails. It also finds guests whose UEFI variables or TPM
//! state are shared with another domain, or are not replicated to the peer.
//!
//! To be cheap, it first looks at libvirt's definition files, and compares their [`Stamp`]s, which change when a file
//! does. It calls libvirt only if a guest's file is missing.

use std::collections::BTreeMap;

use replicator::io::clock;
use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem, Severity};

use super::libvirt_hook::{disk_sockets, has_volume, libvirt_domain, served};
use super::renamed::Renamed;
use super::state::{GuestState, Stamp};
use crate::state::daemon::Daemon;
use twinblk_host::config::ResourceConfig;
use twinblk_host::libvirt::{Listed, Xml};
use twinblk_policy::libvirt_hook::Served;

/// What has become of a guest's definition.
enum Loss<'a> {
    Renamed(&'a str),
    UndefinedWhileRunning,
    Undefined,
    /// Undefined, but `replicate-state` has recorded it.
    Restorable,
}

/// The check, with what it caches between runs.
#[derive(Default)]
pub(crate) struct LostDomains {
    /// The disk sockets of each defined domain. Kept while a guest is lost, so that libvirt is asked only once.
    sockets: BTreeMap<String, Vec<String>>,
    /// For each guest without a [`rename_or_shared_nvram`], the stamp of this host's definitions when that was checked.
    checked_stamps: BTreeMap<String, Stamp>,
}

impl LostDomains {
    /// Runs the check, and returns the problems for `status`. Returns `None` if libvirt does not answer. libvirt is not
    /// asked while each guest has its definition file in the usual place.
    pub(crate) fn check(&mut self, daemon: &Daemon) -> Option<Vec<Problem>> {
        let resources = daemon.resources().all();
        let guests = resources
            .iter()
            .filter_map(|resource| Some((resource, libvirt_domain(resource)?)));
        let mut lost: Vec<_> = guests.collect();
        let mut found = unreplicated(daemon);
        let checked_stamps = std::mem::take(&mut self.checked_stamps);
        // Keep the guests whose definition file is missing. On the way, look for renames and shared UEFI variables,
        // unless the definitions are unchanged since the last check. `naming().stamp()` is the stamp of libvirt's
        // directory of definitions, which changes whenever a domain is defined or renamed. A stamp is *settled* once it
        // is old enough that any further change alters it.
        lost.retain(|(resource, domain)| {
            let state = GuestState::new(daemon, &resource.name, domain);
            let stamp = state
                .naming()
                .stamp()
                .filter(|stamp| stamp.is_settled(clock::unix_millis()));
            if (stamp.is_none() || stamp.as_ref() != checked_stamps.get(*domain))
                && let Some(problem) = rename_or_shared_nvram(daemon, resource, domain)
            {
                found.push(problem.about(&resource.name));
                return false;
            }
            self.checked_stamps
                .extend(stamp.map(|stamp| ((*domain).to_owned(), stamp)));
            state.definition_stamp().is_none()
        });
        let libvirt = daemon.libvirt().best_effort();
        let mut defined = match lost.is_empty() {
            true => Vec::new(),
            false => libvirt.names(Listed::Persistent).ok()?,
        };
        // A domain that libvirt still lists is not lost: its file is just elsewhere.
        lost.retain(|(_, domain)| defined.iter().all(|it| it != domain));
        if lost.is_empty() {
            self.sockets.clear();
            return Some(found);
        }
        self.sockets.retain(|name, _| defined.contains(name));
        defined.retain(|name| !self.sockets.contains_key(name));
        for (name, [definition]) in libvirt.definitions(&defined, [Xml::Next]).ok()? {
            self.sockets.insert(name, disk_sockets(&definition));
        }
        let transient = libvirt.names(Listed::Transient).ok()?;
        let problems = lost.into_iter().filter_map(|(resource, domain)| {
            // Another domain that uses the resource's volume is taken for the renamed guest.
            let mut others = self.sockets.iter();
            let user =
                others.find(|it| has_volume(daemon.config(), daemon.run_dir(), resource, it.1));
            let served = daemon.read(|it| served(it, resource.id(), daemon.node()));
            let loss = match user {
                _ if transient.iter().any(|it| it == domain) => Loss::UndefinedWhileRunning,
                Some((name, _)) => Loss::Renamed(name),
                None if resource.guest.iter().any(|guest| guest.replicate_state) => {
                    Loss::Restorable
                }
                None => Loss::Undefined,
            };
            // A Secondary without a definition gets the Primary's, or reports that it could not take over.
            let is_reported = served == Served::Here || matches!(loss, Loss::Renamed(_));
            is_reported.then(|| problem(daemon, domain, &loss).about(&resource.name))
        });
        Some(problems.chain(found).collect())
    }
}

/// The problem if the guest has another name in this host's libvirt, or if another domain uses its UEFI variables. The
/// latter happens when a new guest is given the old name of a renamed one.
fn rename_or_shared_nvram(
    daemon: &Daemon,
    resource: &ResourceConfig,
    domain: &str,
) -> Option<Problem> {
    let node = daemon.name();
    if let Some(renamed) = Renamed::find(daemon, resource) {
        let is_primary =
            daemon.read(|board| served(board, resource.id(), daemon.node())) == Served::Here;
        let problem = problem(daemon, domain, &Loss::Renamed(&renamed.new));
        return Some(problem.steps([renamed.remedy(node, is_primary)]));
    }
    let state = GuestState::new(daemon, &resource.name, domain);
    let nvram = state.stored_files()?.nvram?;
    let other = state.naming().other_user(&nvram)?;
    let what = format!("{other} uses the UEFI variables of {domain} on {node}");
    let next = format!(
        "give {other} another <nvram> path, on {node}: virsh edit {}",
        quoted(&other)
    );
    Some(
        Problem::new(Code::LibvirtUnguarded, what)
            .why(format!("both write to {nvram}"))
            .steps([next]),
    )
}

/// Reports the guests that the peer serves and that need UEFI variables or TPM state, but lack `replicate-state`.
/// Missing files on this host give a warning. Existing ones, for example copied by hand, may only be older, and give a
/// note.
fn unreplicated(daemon: &Daemon) -> Vec<Problem> {
    let resources = daemon.resources().all();
    let found = resources.iter().filter_map(|resource| {
        resource
            .guest
            .as_ref()
            .filter(|guest| !guest.replicate_state)?;
        let (name, domain, node) = (&resource.name, libvirt_domain(resource)?, daemon.name());
        let state = GuestState::new(daemon, name, domain);
        let files = state.stored_files()?;
        let needed = files.nvram.iter().chain(&files.tpm).count();
        let is_standby =
            daemon.read(|board| served(board, resource.id(), daemon.node())) == Served::OnPeer;
        let (severity, age) = match state.file_stamps(&files).iter().flatten().count() < needed {
            true => (Severity::Warning, "blank"),
            false => (Severity::Note, "older"),
        };
        let what = format!("the UEFI variables or TPM state of {domain} are not replicated");
        let found = Problem::new(Code::GuestStateStale, what)
            .about(name)
            .why(format!(
                "after a failover to {node}, it would start with {age} ones"
            ))
            .steps([format!("twinadm set {name}.guest.replicate-state true")]);
        (needed > 0 && is_standby).then_some(Problem { severity, ..found })
    });
    found.collect()
}

fn problem(daemon: &Daemon, domain: &str, loss: &Loss<'_>) -> Problem {
    let (node, peer, word) = (daemon.name(), daemon.peer_name(), quoted(domain));
    let dump = format!("virsh dumpxml --inactive --security-info {word}");
    let (what, why, next) = match loss {
        Loss::Renamed(name) => (
            format!("{domain} was renamed to {name} on {node}"),
            "twinblk neither starts nor fences it under that name",
            format!(
                "while it is off, on {node}: virsh domrename {} {word}",
                quoted(name)
            ),
        ),
        Loss::UndefinedWhileRunning => (
            format!("{domain} runs on {node}, but was undefined there"),
            "once it stops, it cannot start there again",
            format!("on {node}: {dump} | virsh define /dev/stdin"),
        ),
        Loss::Restorable => (
            format!("{domain} is not defined on its Primary {node}"),
            "libvirt may also have deleted its UEFI variables and TPM state there",
            format!("on {node}: twinadm guest state {word} --restore"),
        ),
        Loss::Undefined => (
            format!("{domain} is not defined on its Primary {node}"),
            "it cannot start there, and any UEFI variables and TPM state may have to be copied back before it does",
            format!(
                "if {peer} has it, there: {dump} > guest.xml; with that file, on {node}: virsh define guest.xml"
            ),
        ),
    };
    Problem::new(Code::LibvirtUnguarded, what)
        .why(why)
        .steps([next])
}
