//! Identifies a local client that opens a volume, so that one guest cannot open the disk of another.
//!
//! The QEMUs of a host usually share one user, so the permissions of the socket do not separate them. This module finds
//! out whether the client is the resource's own guest, a foreign guest or another program, and
//! [`twinblk_policy::volume_access`] decides. `table` is the resource's guest configuration.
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

/// Checks a client of the user `uid`. One that connects by TCP has no `pid`.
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
        None if uid.is_none_or(is_qemu_user) && !files.any_has_by_tcp(&resource.name) => {
            LocalClient::ForeignGuest
        }
        None => LocalClient::Other,
    };
    let is_managed = resource.guest.iter().any(|table| table.service.is_none());
    // A client on TCP may be the unmanaged guest itself.
    let has_guest = || {
        is_managed
            || is_being_protected(&daemon.board, &resource.name)
            || pid.is_some() && files.any_has(&resource.name)
    };
    check(client, || !resource.shareable && has_guest())
}

/// Whether `protect` is filling the volumes, or was interrupted while it did. No definition names them yet.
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
    // The program of a guest without libvirt may leave QEMU in the background, or start a unit. What remains is that
    // this process listens at the table's monitor.
    let monitor = table.and_then(|table| Some(&table.qemu.as_ref()?.monitor));
    if monitor.is_some_and(|path| is_qemu(pid) && listener_of(path) == Some(pid)) {
        return LocalClient::OwnGuest;
    }
    let cgroups_of = |pid: i32| fs::read_to_string(format!("/proc/{pid}/cgroup")).ok();
    let Some(cgroups) = cgroups_of(pid) else {
        return LocalClient::ForeignGuest;
    };
    let is_in_guest = GUEST_CGROUPS.iter().any(|part| cgroups.contains(part));
    // libvirt may be set to make no cgroups. Of QEMU's user, only a guest that was started elsewhere is then let in.
    let is_beside = |(process, _): &(i32, String)| cgroups_of(*process).as_ref() == Some(&cgroups);
    let is_separate_guest = || is_qemu(pid) && !domains.iter().any(is_beside);
    match is_in_guest || uid.is_none_or(is_qemu_user) && !is_separate_guest() {
        true => LocalClient::ForeignGuest,
        false => LocalClient::Other,
    }
}
