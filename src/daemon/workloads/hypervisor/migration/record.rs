//! Finds out that libvirt has confirmed a migration, before `virsh migrate` says so.
//!
//! Once the target has reported that it has all of the guest, the source's libvirt ends its QEMU, and waits up to 40 s
//! while the kernel frees the memory. Meanwhile it answers no question about the domain, and sends no event. But it has
//! first saved the phase of its job in the domain's status file, from which it finishes the job after its own restart.
//!
//! The file is no interface of libvirt. If it is missing or looks different, the result of virsh is waited for.

use std::fs;
use std::path::PathBuf;

use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::guest_state::libvirt_root;

/// The status file of the domain that one process runs.
pub(crate) struct JobRecord {
    path: PathBuf,
    pid: i32,
}

impl JobRecord {
    pub(crate) fn of(daemon: &Daemon, domain: &str, pid: i32) -> Self {
        let path = libvirt_root(daemon).join(format!("run/libvirt/qemu/{domain}.xml"));
        Self { path, pid }
    }

    /// Whether the target has all of the guest, and libvirt will never resume it here.
    pub(super) fn is_confirmed(&self) -> bool {
        fs::read_to_string(&self.path).is_ok_and(|status| confirms(&status, self.pid))
    }
}

/// Whether the text of a status file is about the paused QEMU `pid`, and has its outgoing migration in `confirm3`, the
/// last phase of libvirt's migration protocol.
fn confirms(status: &str, pid: i32) -> bool {
    // The definition comes last, and its metadata may contain anything.
    let lines = status.lines().map(str::trim_start);
    let own = lines.take_while(|line| !line.starts_with("<domain "));
    let has = |element: &str, attributes: &[&str]| {
        let mut found = own.clone().filter(|line| line.starts_with(element));
        found.any(|line| attributes.iter().all(|attribute| line.contains(attribute)))
    };
    has(
        "<domstatus ",
        &[" state='paused'", &format!(" pid='{pid}'")],
    ) && has("<job ", &[" async='migration out'", " phase='confirm3'"])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(job: &str, metadata: &str) -> String {
        format!(
            "<domstatus state='paused' reason='migration' pid='412'>\n  <monitor type='unix'/>\n  {job}\n  \
             <domain type='kvm' id='3'>\n    <metadata>\n      {metadata}\n    </metadata>\n  </domain>\n</domstatus>\n"
        )
    }

    fn job(phase: &str) -> String {
        format!("<job type='none' async='migration out' phase='{phase}' flags='0x2121'>")
    }

    #[test]
    fn only_the_last_phase_of_a_successful_migration_of_this_process_confirms() {
        let confirmed = status(&job("confirm3"), "");
        assert!(confirms(&confirmed, 412));
        assert!(!confirms(&confirmed, 41));
        assert!(!confirms(&confirmed.replace("paused", "running"), 412));
        for phase in ["begin3", "perform3", "perform3_done", "confirm3_cancelled"] {
            assert!(!confirms(&status(&job(phase), ""), 412), "{phase}");
        }
        assert!(!confirms(&status("", &job("confirm3")), 412));
        assert!(!confirms("", 412));
    }
}
