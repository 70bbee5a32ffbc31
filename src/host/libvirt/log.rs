//! Reads from a domain's log how its last process has ended.
//!
//! libvirt keeps that reason only in memory. It forgets it when it restarts, and when the domain is undefined. A guest
//! that was shut down just before would then be taken for one that has crashed, and be booted.

use std::fs;
use std::path::Path;

use twinblk_policy::guests::Ended;

use super::Domain;

/// Where the system instance writes the log of each domain.
pub const LOG_DIR: &str = "/var/log/libvirt/qemu";

impl Domain {
    /// How its last process has ended; `None` if the log does not say. libvirt's files are below `root`.
    pub fn logged_end(&self, root: &Path) -> Option<Ended> {
        let dir = root.join(LOG_DIR.trim_start_matches('/'));
        let log = fs::read(dir.join(format!("{}.log", self.name()))).ok()?;
        end_in(&String::from_utf8_lossy(&log))
    }
}

/// Parses the reason in the last line `shutting down` after the last start. libvirt translates none of these words.
fn end_in(log: &str) -> Option<Ended> {
    let last_run = log.rsplit(": starting up libvirt version").next()?;
    let (_, rest) = last_run.rsplit_once(": shutting down, reason=")?;
    // `ByHand` is a shutdown of the guest's OS, and `ByOthers` a `virsh destroy` or `save`. Both mean that the guest
    // should stay off.
    Some(match rest.lines().next()? {
        "shutdown" => Ended::ByHand,
        "destroyed" | "saved" => Ended::ByOthers,
        "migrated" => Ended::Migrated,
        "unknown" => return None,
        _ => Ended::Crashed,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_the_last_run_counts() {
        let start = "2027-01-05 10:00:00.000+0000: starting up libvirt version: 9.0.0\n";
        let end =
            |reason| format!("2027-01-05 11:00:00.000+0000: shutting down, reason={reason}\n");
        let signal = "qemu-system-x86_64: terminating on signal 15 from pid 7\n";
        let earlier = format!("{start}{}{start}", end("shutdown"));
        for (rest, expected) in [
            (String::new(), None),
            (end("unknown"), None),
            (end("crashed"), Some(Ended::Crashed)),
            (end("shutdown"), Some(Ended::ByHand)),
            (end("destroyed") + signal, Some(Ended::ByOthers)),
        ] {
            assert_eq!(end_in(&format!("{earlier}{rest}")), expected, "{rest}");
        }
    }
}
