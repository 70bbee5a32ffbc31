//! Identifies a local client that opens a volume, so that one guest cannot open the disk of another.
//!
//! The QEMUs of a host usually share one user, so the permissions of the socket do not separate them. This module
//! classifies the client, and [`twinblk_policy::volume_access`] decides: a privileged client and the resource's own
//! guest are let in, a foreign guest never is, and any other program only if the resource belongs to no guest. `table`
//! is the resource's guest configuration; a guest with one is *managed*. [`DomainFiles`] reads libvirt's definition and
//! status files.
//!
//! This runs on an event loop of the data path, once for each connection. So it starts no program, and reads no
//! process's memory.

use std::fs;

use nix::unistd::geteuid;
use twinblk_api::{TaskKind, TaskState};

use super::hypervisor::domain_files::DomainFiles;
use super::hypervisor::guest_state::libvirt_root;
use super::hypervisor::qmp::listener_of;
use super::process::is_qemu;
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use twinblk_host::config::ResourceConfig;
use twinblk_os::socket_group::is_qemu_user;
use twinblk_policy::volume_access::{AccessRefusal, LocalClient, check};

/// Parts of the names of the cgroups that libvirt makes for guests, with systemd and without. Only root can take a
/// process out of them.
const GUEST_CGROUPS: [&str; 2] = ["/machine-qemu", ".libvirt-qemu"];

/// Checks whether a client that runs as the user `uid` may open the volumes of `resource`. A client that connects by
/// TCP has no `pid`. An unknown user is treated like QEMU's.
pub(crate) fn check_access(
    daemon: &Daemon,
    resource: &ResourceConfig,
    pid: Option<i32>,
    uid: Option<u32>,
) -> Result<(), AccessRefusal> {
    let files = DomainFiles::below(&libvirt_root(daemon));
    let client = match pid {
        _ if is_privileged(uid) => LocalClient::Privileged,
        Some(pid) => identify(daemon, &files, resource, pid, uid),
        // A TCP client of QEMU's user is a foreign guest, unless a running domain has a disk that reaches this resource
        // by TCP.
        None if uid.is_none_or(is_qemu_user) && !files.any_has_by_tcp(&resource.name) => {
            LocalClient::ForeignGuest
        }
        None => LocalClient::Other,
    };
    let is_managed = resource.guest.iter().any(|table| table.service.is_none());
    // Whether the resource belongs to a guest. A libvirt definition that names it counts only against a client with a
    // `pid`, since a client on TCP may be that unmanaged guest itself.
    let has_guest = || {
        is_managed
            || is_being_protected(&daemon.board, &resource.name)
            || pid.is_some() && files.any_has(&resource.name)
    };
    check(client, || !resource.shareable && has_guest())
}

/// Whether `twinadm guest protect` is copying a guest's disks into the volumes, or was interrupted while it did. They
/// belong to that guest already, although no definition names them yet.
fn is_being_protected(board: &Board, resource: &str) -> bool {
    let records = board.read(|board| board.operations.records.clone());
    records.iter().any(|record| {
        record.kind == TaskKind::Protect
            && record.resource == resource
            && matches!(record.state, TaskState::Running | TaskState::Interrupted)
    })
}

/// Whether this is root or the daemon's user.
pub(crate) fn is_privileged(uid: Option<u32>) -> bool {
    uid.is_some_and(|uid| uid == 0 || uid == geteuid().as_raw())
}

/// Classifies the unprivileged process `pid`. Its name alone never makes it the resource's own guest, since a
/// compromised QEMU can take any name.
fn identify(
    daemon: &Daemon,
    files: &DomainFiles,
    resource: &ResourceConfig,
    pid: i32,
    uid: Option<u32>,
) -> LocalClient {
    let table = resource.guest.iter().find(|table| table.service.is_none());
    let domains = Vec::from_iter(files.running());
    let own = Vec::from_iter(domains.iter().filter(|(process, _)| *process == pid));
    // The process is the QEMU of a running libvirt domain. It is the resource's own guest if the table names that
    // domain, or the domain was given one of the volumes.
    if !own.is_empty() {
        let socket = daemon.nbd_socket(&resource.name);
        let has_resource = own.iter().any(|(_, domain)| {
            table.is_some_and(|table| table.qemu.is_none() && table.domain == *domain)
                || files.was_given(domain, &resource.name, &socket)
        });
        return match has_resource {
            true => LocalClient::OwnGuest,
            false => LocalClient::ForeignGuest,
        };
    }
    // A guest without libvirt is recognised by listening on the monitor socket that its table names. Its process id is
    // not known otherwise, since its start command may leave QEMU in the background, or start a systemd unit.
    let monitor = table.and_then(|table| Some(&table.qemu.as_ref()?.monitor));
    if monitor.is_some_and(|path| is_qemu(pid) && listener_of(path) == Some(pid)) {
        return LocalClient::OwnGuest;
    }
    let cgroups_of = |pid: i32| fs::read_to_string(format!("/proc/{pid}/cgroup")).ok();
    // A process that cannot be examined is refused.
    let Some(cgroups) = cgroups_of(pid) else {
        return LocalClient::ForeignGuest;
    };
    let is_in_guest = GUEST_CGROUPS.iter().any(|part| cgroups.contains(part));
    // A process in a guest's cgroup may have been started by that guest's QEMU, so it counts as foreign. libvirt may be
    // set to make no cgroups, so any process of QEMU's user counts as foreign, too, unless it is a QEMU that shares its
    // cgroups with no libvirt guest.
    let is_beside = |(process, _): &(i32, String)| cgroups_of(*process).as_ref() == Some(&cgroups);
    let is_separate_guest = || is_qemu(pid) && !domains.iter().any(is_beside);
    match is_in_guest || uid.is_none_or(is_qemu_user) && !is_separate_guest() {
        true => LocalClient::ForeignGuest,
        false => LocalClient::Other,
    }
}
