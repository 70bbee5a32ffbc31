//! Keeps QEMU's reply to a pause from a libvirt that has not asked for it.
//!
//! A disk hangs, so the pause of its guest stays unconfirmed, and an administrator restarts libvirt. When the disk is
//! back, QEMU sends the reply to its next client. The new libvirt takes it for the reply to its own first command,
//! misreads the next one, and kills the guest. So the daemon queues at QEMU's monitor as soon as the old libvirt has ended.
//! That takes milliseconds, and the new libvirt needs some tenths of a second to get there.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::qmp::Monitor;
use super::running_guest::Control;
use twinblk_host::libvirt::{Domain, Libvirt};
use twinblk_os::guarded::Guarded;
use twinblk_os::subprocess::tied_command;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::guests::condition::Condition;

/// The processes of the guests that have a thread here.
static WATCHED: Guarded<BTreeSet<i32>> = Guarded::new(BTreeSet::new());

/// Call this before a pause, and also if someone else may have asked for one. Its thread ends when the guest is resumed,
/// or has ended.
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
    // The first event confirms nothing: with SATA disks, QEMU announces the pause before it waits for them.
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

/// Waits for it. `false` if libvirt ends first.
fn has_next_event(domain: &Domain) -> bool {
    let virsh = domain.await_lifecycle_event(tied_command);
    let end = virsh.and_then(|mut virsh| virsh.wait());
    end.is_ok_and(|end| end.success())
}

/// libvirt keeps the socket in the guest's own directory, which is the `HOME` of its QEMU.
fn monitor_of(pid: i32) -> Option<PathBuf> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let environment = String::from_utf8_lossy(&environment);
    let mut variables = environment.split('\0');
    let home = variables.find_map(|variable| variable.strip_prefix("HOME="))?;
    home.contains("/domain-")
        .then(|| format!("/proc/{pid}/root{home}/monitor.sock").into())
}
