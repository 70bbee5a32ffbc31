//! Ends a long freeze with a pause by the hypervisor, so that the guest's kernel learns that it was stopped.
//!
//! A guest is frozen with ptrace while its host has no lease. KVM tells a guest about stopped time only at the end of a
//! hypervisor pause. Without that, Linux reports a soft lockup or an RCU stall, and may be set to panic for one.
//!
//! So the pause is requested before the thaw. The request waits in the monitor socket of the frozen QEMU, which reads
//! it before its vCPU threads are thawed. The pause is recorded in [`Pauses`], from which the daemon's `ResumeMonitor`
//! resumes the guest. If anything fails here, the guest is thawed without a pause.

use std::fs::File;
use std::sync::{Arc, Weak};
use std::{io, thread};

use crate::workloads::hypervisor::late_reply;
use crate::workloads::hypervisor::running_guest::Control;
use crate::workloads::pause_record::{Pause, Pauses};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_os::guarded::Guarded;

/// The file lock that keeps the daemon from resuming paused guests. It is held until the pauses are complete. It is
/// exclusive, and all guests of a host are thawed together, so their threads share one.
static LOCK: Guarded<Weak<File>> = Guarded::new(Weak::new());

/// Asks libvirt to pause the frozen guest, and waits for the reply. Calls `may_thaw` as soon as libvirt is busy with
/// the request, or at once if no pause is possible.
pub(super) fn pause_at_thaw(pauses: &Pauses, pause: &Pause, may_thaw: impl FnOnce()) {
    let control = &pause.control;
    // A guest is *undisturbed* if it runs, and its monitor is busy with no other command, such as an administrator's
    // pause. Only libvirt can tell that, since a frozen QEMU answers no question. Other guests are thawed without a
    // pause.
    let is_libvirt = matches!(control, Control::Libvirt { .. });
    let is_undisturbed = || is_libvirt && control.is_running_undisturbed() == Ok(true);
    let lock = shared_lock(pauses);
    if lock.is_err() || !is_undisturbed() || pauses.add(pause).is_err() {
        return may_thaw();
    }
    // If libvirt is restarted before QEMU replies, the new libvirt must not get that reply: it would misread it and
    // kill the guest.
    late_reply::intercept(control, pause.pid);
    thread::scope(|scope| {
        let asked = thread::Builder::new().spawn_scoped(scope, || control.pause().ok());
        if let Ok(asked) = asked {
            // The request cannot finish while QEMU is frozen. It has reached the monitor once the guest is no longer
            // undisturbed.
            Wait::new(Timeout::Brief).until(|| asked.is_finished() || !is_undisturbed());
        }
        may_thaw();
    });
}

fn shared_lock(pauses: &Pauses) -> io::Result<Arc<File>> {
    let mut shared = LOCK.lock();
    if let Some(lock) = shared.upgrade() {
        return Ok(lock);
    }
    let lock = Arc::new(pauses.lock_to_pause(Wait::new(Timeout::Brief))?);
    *shared = Arc::downgrade(&lock);
    Ok(lock)
}
