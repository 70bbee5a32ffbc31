//! Words the two problems of a running guest that `status` reports: it would not fail over (unprotected), or it would
//! get I/O errors when its NBD connection breaks (fragile). The peer repeats these problems, so each step names the
//! host on which to take it.

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem, Severity};

use super::Disks;
use crate::workloads::hypervisor::running_guest::RunningGuest;
use twinblk_policy::guests::risk::{Management, OnDisconnect};

/// How a guest reaches its volume.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Through twinblk's NBD or vhost-user socket.
    Socket,
    /// Through a block device of the host, made by `twinadm map`.
    MappedDevice,
}

/// The problem of a guest that would not fail over. `guest.management` says whether the resource's guest table names
/// this guest (`Managed`), names another one, or is absent.
pub(super) fn unprotected(
    host: &str,
    guest: &RunningGuest,
    resource: &str,
    access: Access,
) -> Problem {
    let (name, typed) = (&guest.name, quoted(&guest.name));
    let why = match guest.management {
        Management::Managed => "the cluster has no arbitrator",
        Management::OtherGuest => "the resource manages another guest",
        Management::Unmanaged => "its data are replicated, but nothing starts it on the other host",
    };
    let accept = match guest.management {
        Management::Managed => format!("twinadm set {resource}.failover manual"),
        _ => format!("twinadm set {resource}.unmanaged true"),
    };
    let remedy = match guest.management {
        Management::Managed => "add an arbitrator on a third machine (/usr/share/doc/twinblk/security.md)".to_owned(),
        Management::OtherGuest => format!("move the disks of {name} to a resource of its own"),
        _ if !guest.is_of_libvirt() => "give the resource a guest table with `qemu` and `qmp` (/usr/share/doc/twinblk/guests.md)".to_owned(),
        _ if access == Access::MappedDevice => format!(
            "shut it down, unmap the volume, and give it the disk that `twinadm guest xml {resource}` prints; then on {host}: twinadm guest protect {typed}"
        ),
        Management::Unmanaged => format!("on {host}: twinadm guest protect {typed}"),
    };
    Problem::new(
        Code::GuestUnprotected,
        format!("{name} uses {resource} on {host}, but would not fail over"),
    )
    .why(why)
    .steps([remedy, format!("or, if that is intended: {accept}")])
    .about(resource)
}

/// The problem of a guest that would get I/O errors if its connection broke; `None` if it would not. `disks.worst` is
/// the worst reaction of any of its disks. `is_forwarded` says that the guest runs on the Secondary, which passes its
/// I/O on to the Primary.
pub(super) fn fragile(
    host: &str,
    guest: &RunningGuest,
    resource: &str,
    disks: &Disks,
    is_forwarded: bool,
) -> Option<Problem> {
    let (name, typed) = (&guest.name, quoted(&guest.name));
    let problem = |what: String| Problem::new(Code::GuestGetsErrors, what).about(resource);
    let problem = match disks.worst {
        worst if is_forwarded && worst.is_fragile() => {
            let what = format!(
                "{name} on {host} may get I/O errors if it loses its connection to the Primary of {resource}"
            );
            Problem::new(Code::ForwardedGuestGetsErrors, what).about(resource)
        }
        OnDisconnect::Unknown => {
            let what = format!("{name} may get I/O errors if the daemon on {host} crashes");
            let next = format!(
                "check that libvirt answers on {host}, or shut the guest down and start it again"
            );
            let why = "the settings of its disks cannot be read";
            return Some(problem(what).why(why).steps([next]));
        }
        OnDisconnect::Fails => problem(format!(
            "{name} gets I/O errors if the daemon on {host} crashes"
        )),
        OnDisconnect::FailsLater => Problem {
            severity: Severity::Note,
            ..problem(format!(
                "{name} gets I/O errors if {host} does not serve {resource} within its reconnect delay"
            ))
        },
        _ => return None,
    };
    let edit = match guest.is_of_libvirt() {
        true => format!(
            "put error_policy='stop' rerror_policy='stop' into the <driver> of its disks, on {host}: virsh edit {typed}"
        ),
        false => "give its disks reconnect-delay=30, and their devices werror=stop,rerror=stop"
            .to_owned(),
    };
    let restart = match guest.management {
        Management::Managed if !is_forwarded => {
            format!("at a convenient time: twinadm restart {resource}")
        }
        _ => "at a convenient time, shut it down and start it again".to_owned(),
    };
    let steps = (!disks.is_safe_after_restart)
        .then_some(edit)
        .into_iter()
        .chain([restart]);
    let why =
        "it has a disk that does not pause it on errors; a reboot from within does not change that";
    Some(problem.why(why).steps(steps))
}
