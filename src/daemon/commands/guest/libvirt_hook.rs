//! Answers libvirt's qemu hook, which asks before a domain is started, restored from saved memory, or migrated to this
//! host.
//!
//! The hook keeps `virsh` from endangering a managed guest: by starting it on a host that is not Primary, by loading
//! saved memory that is older than its disks, or by migrating it without its resource. This file gathers the [`Facts`]
//! from the configuration and the *board*, the daemon's shared state. The pure function [`decide`] judges them. If the
//! daemon does not answer, the hook's own process uses [`refusal_without_daemon`].
//!
//! libvirt has the domain locked until the hook ends, so a call to libvirt from here would deadlock. Only the repair of
//! a lost UEFI or TPM state file waits for a thread that may call it.
//!
//! In the facts, `is_named` means that the domain has the name of the resource's guest, and `has_volume` that one of
//! its disks is a socket of the resource. `Prepare` is the hook call before any start of a domain.

use std::path::{Path, PathBuf};

use replicator::types::{NodeId, ResourceId, Role};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, LibvirtAction, LibvirtOperation, StateLayout, StatePart};

use super::renamed::Renamed;
use super::start_guard::prepare_start;
use super::state::Transfer;
use crate::commands::local::Local;
use crate::commands::power::cluster::check_not_stopped;
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::readiness::libvirt_guest;
use crate::readiness::own_storage::{OwnStorage, unreplicated_places};
use crate::report::decisions::note_history;
use crate::state::board::{BoardState, Presence};
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::state::workload_handle::WorkloadRequest;
use crate::workloads::hypervisor::guest_state::state_layout;
use crate::workloads::hypervisor::saved_memory::is_restorable;
use twinblk_host::config::{self, Config, Earlier, ResourceConfig};
use twinblk_policy::guests::definition::socket::usual_socket;
use twinblk_policy::guests::definition::{Source, run_id, sources};
use twinblk_policy::libvirt_hook::{Facts, HookDecision, HookRefusal, Served, decide};

/// The daemon's answer to the hook. It checks the action against every resource with a libvirt guest, and the first
/// refusal wins.
pub(crate) fn answer_hook(
    daemon: &Daemon,
    peers: &PeerClient,
    history: &History,
    action: &LibvirtAction,
) -> Outcome {
    for resource in daemon.resources().all() {
        let Some(facts) = configured(daemon.config(), daemon.run_dir(), &resource, action) else {
            continue;
        };
        let id = resource.id();
        // Saved memory may be restored only if the volumes are unchanged since it was saved.
        let is_save_current = action.operation == LibvirtOperation::Restore
            && facts.is_named
            && is_restorable(
                &daemon.board,
                &daemon.save_watch(&resource.name),
                id,
                action.run_id.as_deref(),
            );
        let facts = daemon.read(|board| Facts {
            is_save_current,
            served: served(board, id, daemon.node()),
            is_awaited: board.known(id).guest.incoming.is_some(),
            ..facts
        });
        let is_start = action.operation == LibvirtOperation::Prepare && facts.has_volume;
        let starts_managed_guest = is_start && facts.is_named;
        // No managed guest starts during a cluster stop.
        if starts_managed_guest {
            check_not_stopped(&daemon.board, || {
                format!("twinblk refuses to start {}", action.domain)
            })
            .map_err(|report| ErrorReport {
                id: Code::LibvirtActionRefused,
                ..report
            })?;
        }
        // A managed guest that was renamed in libvirt would run without fencing.
        if is_start
            && let Some(renamed) = Renamed::find(daemon, &resource)
            && renamed.new == action.domain
        {
            return Err(renamed.start_refusal(daemon.name(), facts.served == Served::Here));
        }
        match decide(action.operation, facts) {
            HookDecision::Allow => {
                if starts_managed_guest {
                    let storage = OwnStorage {
                        daemon,
                        resource: &resource,
                    };
                    // Refuses if the data of one of its unreplicated disks are on the other host.
                    storage.check_hook(&action.domain, &action.stores)?;
                }
                if let Some(layout) = boot_layout(action, facts)
                    && let Some(guest) = Transfer::of(daemon, peers, &resource)
                {
                    // Restores lost UEFI variables or TPM state, or refuses the start.
                    prepare_start(&guest, history, layout)?;
                }
            }
            // Allowed. The supervisor must find the new process now, so that it is fenced if the lease expires.
            HookDecision::Guard => _ = daemon.workloads().send(id, WorkloadRequest::Started),
            HookDecision::Refuse(refusal) => {
                let report = report(refusal, &resource.name, &action.domain);
                let text = report.summary();
                note_history(daemon, history, id, "guest", None, None, text);
                let local = Local::new(daemon, &resource);
                return Err(report.next(next_step(local, &action.domain, facts.served)));
            }
        }
    }
    done(false, "libvirt may continue")
}

/// The refusal that follows from the configuration files alone, if any.
pub(crate) fn refusal_without_daemon(
    config_dir: &Path,
    run_dir: &Path,
    action: &LibvirtAction,
) -> Option<ErrorReport> {
    let usable = config::load_usable(config_dir, Earlier::default()).ok()?;
    let config = usable.checked.config;
    config.resources.iter().find_map(|resource| {
        let facts = configured(&config, run_dir, resource, action)?;
        let HookDecision::Refuse(refusal) = decide(action.operation, facts) else {
            // The general rules allow the action. Two checks remain, for which the daemon could have offered a remedy.
            // A domain that has the resource's volume under another name may be the renamed guest, unless the volume is
            // `shareable`, and so meant for several domains.
            let may_be_renamed = facts.has_volume && !facts.is_named && !resource.shareable;
            if may_be_renamed && action.operation == LibvirtOperation::Prepare {
                return Some(refusal_of_other_name(&resource.name, &action.domain));
            }
            return refusal_of_blank_state(resource, &action.domain, boot_layout(action, facts)?);
        };
        let (name, domain) = (&resource.name, &action.domain);
        let next = format!(
            "or to boot it from its disks, on the Primary of {name}: {}",
            boot_command(domain)
        );
        let report = report(refusal, name, domain);
        Some(report.next("try again once twinblkd answers").next(next))
    })
}

/// Only the daemon can tell a rescue system from the renamed guest, which would run without fencing.
fn refusal_of_other_name(resource: &str, domain: &str) -> ErrorReport {
    let why = format!(
        "it has a volume of {resource}, whose guest has another name, and twinblkd does not answer"
    );
    start_refused(domain, why).next("try again once the daemon answers")
}

/// The error with which twinblk keeps libvirt from starting `domain`.
pub(crate) fn start_refused(domain: &str, why: String) -> ErrorReport {
    Code::LibvirtActionRefused.error(format!("twinblk refuses to start {domain}"), why)
}

/// The state files of the resource's guest, if libvirt is about to boot it. A migration brings its own.
fn boot_layout(action: &LibvirtAction, facts: Facts) -> Option<&StateLayout> {
    let boots = action.operation == LibvirtOperation::Prepare && !facts.is_awaited;
    action
        .state
        .as_ref()
        .filter(|_| boots && facts.is_named && facts.has_volume)
}

/// Refuses a start if a replicated state file is missing or empty. Without the daemon the start would fail anyway, but
/// only after libvirt has created a blank file.
fn refusal_of_blank_state(
    resource: &ResourceConfig,
    domain: &str,
    layout: &StateLayout,
) -> Option<ErrorReport> {
    resource
        .guest
        .as_ref()
        .filter(|guest| guest.replicate_state)?;
    let is_missing = |path| !std::fs::metadata(path).is_ok_and(|file| file.len() > 0);
    let part = StatePart::ALL
        .into_iter()
        .find(|part| layout.path(*part).is_some_and(is_missing))?;
    let why = format!("this host lacks its {part}, and twinblkd does not answer");
    let next = format!("once the daemon runs: twinadm start {}", resource.name);
    Some(start_refused(domain, why).next(next))
}

/// What the daemon needs to know of an operation on a domain with this `definition`.
pub(crate) fn action_of(
    operation: LibvirtOperation,
    domain: String,
    definition: &str,
) -> LibvirtAction {
    LibvirtAction {
        operation,
        domain,
        sockets: disk_sockets(definition),
        run_id: run_id::find(definition),
        state: state_layout(definition).ok(),
        stores: unreplicated_places(definition),
    }
}

/// The Unix sockets through which a domain with this definition can write to its disks.
pub(crate) fn disk_sockets(definition: &str) -> Vec<String> {
    let socket = |source| match source {
        // An NBD export whose name ends in `/ro` is read-only.
        Source::Export { name, socket } => socket.filter(|_| !name.ends_with("/ro")),
        // A socket that a custom QEMU argument names appears as a plain path.
        Source::Path(path) => Some(path).filter(|it| it.ends_with(".sock")),
        Source::Volume { .. } => None,
    };
    let sources = sources(definition).unwrap_or_default();
    sources.into_iter().filter_map(socket).collect()
}

/// Whether one of `sockets` is the resource's, on either host: saved memory may come from the other one.
pub(super) fn has_volume(
    config: &Config,
    run_dir: &Path,
    resource: &ResourceConfig,
    sockets: &[String],
) -> bool {
    let of_nbd =
        [NodeId::A, NodeId::B].map(|node| config.nbd_socket(node, run_dir, &resource.name));
    let is_listed = |own: PathBuf| {
        let own = std::path::absolute(&own).unwrap_or(own);
        sockets.iter().any(|it| Path::new(usual_socket(it)) == own)
    };
    let of_vhost = (resource.volumes.iter())
        .filter_map(|volume| config::served_vhost_socket(resource, run_dir, volume.id));
    of_nbd.into_iter().chain(of_vhost).any(is_listed)
}

/// Name of the resource's guest, if libvirt runs it.
pub(crate) fn libvirt_domain(resource: &ResourceConfig) -> Option<&str> {
    Some(&libvirt_guest(resource)?.domain)
}

/// The facts that follow from the configuration alone. `None` if the resource has no libvirt guest.
fn configured(
    config: &Config,
    run_dir: &Path,
    resource: &ResourceConfig,
    action: &LibvirtAction,
) -> Option<Facts> {
    Some(Facts {
        is_named: libvirt_domain(resource)? == action.domain,
        has_volume: has_volume(config, run_dir, resource, &action.sockets),
        served: Served::Unknown,
        forwards: resource.forward,
        is_awaited: false,
        is_save_current: false,
    })
}

/// Where the resource is served, according to this node's engine and the newest agreed view. `me` is this node.
pub(super) fn served(board: &BoardState, resource: ResourceId, me: NodeId) -> Served {
    let known = board.known(resource);
    if known.presence != Presence::Running {
        return Served::Down;
    }
    let is_primary = (known.shard.as_ref()).is_some_and(|it| it.engine.role == Role::Primary);
    let view = known.controller.as_ref().and_then(|it| it.view);
    // The view is the voters' record of who is Primary. It is `held` if an operator has demoted the resource.
    match view.filter(|view| !view.held) {
        _ if is_primary => Served::Here,
        Some(view) if view.primary == me => Served::Here,
        Some(_) => Served::OnPeer,
        None => Served::Nowhere,
    }
}

fn report(refusal: HookRefusal, resource: &str, domain: &str) -> ErrorReport {
    let (verb, why) = match refusal {
        HookRefusal::SavedMemory => (
            "restore",
            format!(
                "its saved memory may be older than {resource}, and would then corrupt its filesystems"
            ),
        ),
        HookRefusal::UnawaitedMigration => (
            "migrate",
            format!("libvirt would move it without {resource}, which has its disks"),
        ),
        HookRefusal::NotPrimary => (
            "start",
            format!("this host is not the Primary of {resource}"),
        ),
    };
    let what = format!("twinblk refuses to {verb} {domain}");
    Code::LibvirtActionRefused.error(what, why)
}

/// How to get the domain running on this host.
fn next_step(local: Local<'_>, domain: &str, served: Served) -> String {
    let (name, here, boot) = (local.name(), local.node_name(), boot_command(domain));
    let starts = local.guest().is_some_and(|guest| guest.start_on_failover);
    let then = match starts && !local.stays_off() {
        true => String::new(),
        false => format!(" && twinadm start {name}"),
    };
    match served {
        Served::Here | Served::Unknown => format!("to boot it from its disks, on {here}: {boot}"),
        Served::OnPeer => format!(
            "to move it from {}, on {here}: twinadm move {name} {here}{then}",
            local.peer_name()
        ),
        Served::Nowhere => format!("on {here}: twinadm primary {name}{then}"),
        Served::Down => format!("first, on {here}: twinadm up {name}"),
    }
}

fn boot_command(domain: &str) -> String {
    format!("virsh start --force-boot {}", quoted(domain))
}
