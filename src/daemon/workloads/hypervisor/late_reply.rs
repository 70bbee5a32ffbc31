//! Keeps a restarted libvirt from receiving QEMU's reply to a pause that its predecessor has asked for.
//!
//! QEMU confirms a pause only once its disk requests are answered. If a disk hangs, an administrator may restart
//! libvirt meanwhile. When the disk is back, QEMU sends the reply to the next client of its monitor socket. The new
//! libvirt takes it for the reply to its own first command, misreads the next one, and kills the guest.
//!
//! So the daemon connects to that socket as soon as the old libvirt has ended, and reads the reply itself. It wins the
//! race, since it needs milliseconds, and the new libvirt some tenths of a second.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::qmp::Monitor;
use super::running_guest::Control;
use twinblk_host::libvirt::{Domain, Libvirt};
use twinblk_host::procfs::home_of;
use twinblk_os::guarded::Guarded;
use twinblk_os::subprocess::tied_command;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::guests::condition::Condition;

/// The pids of the guests that a thread is watching.
static WATCHED: Guarded<BTreeSet<i32>> = Guarded::new(BTreeSet::new());

/// Starts a thread that discards QEMU's late reply if libvirt ends during the pause. Call this before a pause, and also
/// if someone else may have asked for one. The thread ends when the guest is resumed, or has ended.
pub(crate) fn intercept(control: &Control, pid: i32) {
    let (Control::Libvirt { uri, uuid }, Some(monitor)) = (control, monitor_of(pid)) else {
        return;
    };
    if !WATCHED.lock().insert(pid) {
        return;
    }
    let (domain, name) = (Libvirt::new(uri).domain(uuid), uuid.clone());
    let run = move || {
        watch(&domain, &name, &monitor);
        WATCHED.lock().remove(&pid);
    };
    if spawn_named("late-reply", STACK_LEN, run).is_err() {
        WATCHED.lock().remove(&pid);
    }
}

fn watch(domain: &Domain, name: &str, monitor: &Path) {
    // Keep watching until the guest runs again or has ended. The event for the pause does not show that QEMU has
    // replied: with SATA disks, QEMU announces the pause before it waits for them. The loop ends only if libvirt does.
    while has_next_event(domain) {
        if !monitor.exists() || matches!(domain.condition(), Ok(Condition::Running)) {
            return;
        }
    }
    match Monitor::discard_late_replies(monitor) {
        Ok(0) => {}
        Ok(_) => tracing::info!("{name} has confirmed its pause to a libvirt that had ended"),
        Err(error) => tracing::debug!(%error, "the monitor of {name} is gone or busy"),
    }
}

/// Waits for the domain's next lifecycle event. Returns `false` if libvirt ends first.
fn has_next_event(domain: &Domain) -> bool {
    let virsh = domain.await_lifecycle_event(tied_command);
    let end = virsh.and_then(|mut virsh| virsh.wait());
    end.is_ok_and(|end| end.success())
}

/// The path of the monitor socket of a QEMU that libvirt runs. libvirt keeps it in the guest's own directory, which is
/// the `HOME` of that QEMU.
fn monitor_of(pid: i32) -> Option<PathBuf> {
    let home = home_of(pid)?;
    home.contains("/domain-")
        .then(|| format!("/proc/{pid}/root{home}/monitor.sock").into())
}
