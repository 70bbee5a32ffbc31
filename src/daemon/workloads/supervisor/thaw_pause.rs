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

/// All guests of a host are thawed together, so they share the lock that keeps their pauses from ending too early.
static LOCK: Guarded<Weak<File>> = Guarded::new(Weak::new());

/// Asks for the pause, calls `may_thaw` as soon as nothing more can be done for it before the thaw, and waits for it.
pub(super) fn pause_at_thaw(pauses: &Pauses, pause: &Pause, may_thaw: impl FnOnce()) {
    let control = &pause.control;
    // A frozen QEMU itself answers no question. Only libvirt knows whether the administrator has asked for a pause.
    let is_libvirt = matches!(control, Control::Libvirt { .. });
    let is_undisturbed = || is_libvirt && control.is_running_undisturbed() == Ok(true);
    let lock = shared_lock(pauses);
    if lock.is_err() || !is_undisturbed() || pauses.add(pause).is_err() {
        return may_thaw();
    }
    late_reply::intercept(control, pause.pid);
    thread::scope(|scope| {
        let asked = thread::Builder::new().spawn_scoped(scope, || control.pause().ok());
        if let Ok(asked) = asked {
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
