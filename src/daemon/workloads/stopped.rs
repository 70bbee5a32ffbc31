//! Remembers across a restart of the daemon whether twinblk or a user has switched a guest off.
//!
//! libvirt reports both in the same way. A guest that a user switched off stays off, perhaps because its disk is being
//! restored. A guest that twinblk stopped for a command, such as a `move` that was then interrupted, starts again if
//! the resource stays on this host. So a marker file is created in the run directory before twinblk stops a guest.

use std::fs;
use std::path::{Path, PathBuf};

use twinblk_policy::guests::{DomainState, Ended, Fault};

/// The marker file of one guest.
#[derive(Clone)]
pub(super) struct StopMarker {
    file: PathBuf,
    /// The previous daemon process has stopped the guest. Cleared at the hypervisor's first answer.
    by_twinblk: bool,
}

impl StopMarker {
    /// For the guest of `resource`; its file is in `guardians`, the directory of the guardians' sockets.
    pub(super) fn new(guardians: &Path, resource: &str) -> Self {
        let file = guardians.join(format!("{resource}.stopped"));
        let by_twinblk = file.exists();
        Self { file, by_twinblk }
    }

    /// Creates the marker, before twinblk stops the guest.
    pub(super) fn note(&self) {
        if let Err(error) = fs::write(&self.file, "") {
            tracing::warn!(%error, "if the daemon starts again now, it takes this guest as switched off by hand");
        }
    }

    /// Removes the marker, because the guest runs again or is no longer supervised.
    pub(super) fn forget(&self) {
        fs::remove_file(&self.file).ok();
    }

    /// Returns the state that the hypervisor has reported, with one correction. If its first answer says that a guest
    /// was switched off on purpose, but the marker shows that twinblk did that, the result is `Ended::Never`, as for a
    /// guest that has not run yet. Such a guest is started again.
    pub(super) fn explain(
        &mut self,
        reported: Result<DomainState, Fault>,
        has_process: bool,
    ) -> Result<DomainState, Fault> {
        // If the process has just gone, the hypervisor does not say yet how it ended. So keep the marker's information
        // for the next answer.
        let is_ending = !has_process && reported == Ok(DomainState::ShuttingDown);
        let by_twinblk = reported.is_ok() && !is_ending && core::mem::take(&mut self.by_twinblk);
        match reported {
            Ok(DomainState::Off(how)) if by_twinblk && how.is_meant() => {
                Ok(DomainState::Off(Ended::Never))
            }
            reported => reported,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    /// Story: a guest was shut down to be moved, and the daemon was killed before the resource had gone.
    #[test]
    fn what_an_order_stopped_was_not_switched_off_by_hand() {
        let dir = TestDir::new("stopped");
        let (by_hand, never) = (
            Ok(DomainState::Off(Ended::ByHand)),
            Ok(DomainState::Off(Ended::Never)),
        );
        let new = || StopMarker::new(&dir, "vm-web");
        assert_eq!(new().explain(by_hand.clone(), false), by_hand);
        new().note();
        let mut next = new();
        let silent = Err(Fault::TimedOut);
        assert_eq!(next.explain(silent.clone(), false), silent);
        assert_eq!(next.explain(by_hand.clone(), false), never);
        assert_eq!(
            next.explain(by_hand.clone(), false),
            by_hand,
            "somebody did, since"
        );
        next.forget();
        assert_eq!(new().explain(by_hand.clone(), false), by_hand);
    }

    #[test]
    fn an_order_explains_an_end_that_libvirt_reports_late() {
        let dir = TestDir::new("stopped-late");
        StopMarker::new(&dir, "vm-web").note();
        let (ending, off) = (Ok(DomainState::ShuttingDown), |how| {
            Ok(DomainState::Off(how))
        });
        for (has_process, how) in [(false, Ended::Never), (true, Ended::ByOthers)] {
            let mut next = StopMarker::new(&dir, "vm-web");
            assert_eq!(next.explain(ending.clone(), has_process), ending);
            assert_eq!(next.explain(off(Ended::ByOthers), false), off(how));
        }
    }
}
