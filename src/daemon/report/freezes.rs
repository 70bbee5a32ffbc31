//! Puts into words why a guest is frozen, and why one would be killed instead if its host lost the lease.
//!
//! A lease is the peer's time-limited promise not to take over. When it expires, the guest must stop running at once,
//! since the peer may start it too. It is frozen with ptrace if possible, so that it can continue when the lease
//! returns. The warden is the process that feeds the hardware watchdog.

use std::time::Duration;

use twinblk_host::config::duration_text;
use twinblk_policy::guests::freeze::FreezeObstacle;

/// What a frozen guest waits for.
pub(crate) fn outlook(limit: Duration) -> String {
    format!(
        "this host lost its lease; the guest continues once the voters confirm that the other host has not taken \
         over, and is killed after a takeover, or {} after the loss (`freeze-limit`)",
        duration_text(limit)
    )
}

/// Why a guest cannot stay frozen.
pub(crate) fn obstacle(obstacle: &FreezeObstacle) -> String {
    match obstacle {
        FreezeObstacle::Device(device) => format!("a freeze does not halt its device {device}"),
        FreezeObstacle::SharedStorage(what) => format!("it holds shared storage that the other host would need: {what}"),
        FreezeObstacle::Untraceable => "twinblkd may not trace its process, which needs CAP_SYS_PTRACE, and kernel.yama.ptrace_scope below 3".to_owned(),
        FreezeObstacle::OldWarden => "an older twinblk-warden feeds the watchdog, until this host has had no guest for 10 s".to_owned(),
        FreezeObstacle::Unknown => "its devices have not been checked yet".to_owned(),
    }
}
