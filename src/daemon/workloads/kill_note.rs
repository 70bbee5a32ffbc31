//! A file in which a guardian records that it has killed its guest, and why.
//!
//! A guardian is the process that kills a guest whose lease has expired, even if the daemon is dead or hangs. libvirt
//! reports such a kill as a crash, so without this note the daemon would send the administrator looking for the OOM
//! killer. The file is in the directory of the guardians' sockets.

use std::path::{Path, PathBuf};
use std::{fs, io};

use twinblk_policy::guests::ProcessId;
use twinblk_policy::guests::exit::Kill;

/// The reasons for which a guardian kills, with their words in the file: the guest was frozen for longer than
/// `freeze-limit`, this node has not served its disks throughout, the lease has expired, or the host was suspended.
const REASONS: [(&str, Kill); 4] = [
    ("limit", Kill::FreezeLimit),
    ("superseded", Kill::Superseded),
    ("lease", Kill::LeaseOver),
    ("suspended", Kill::Suspended),
];

/// The note about the guest of one resource.
pub(super) struct KillNote(PathBuf);

impl KillNote {
    pub(super) fn new(guardians: &Path, resource: &str) -> Self {
        Self(guardians.join(format!("{resource}.killed")))
    }

    pub(super) fn write(&self, process: ProcessId, kill: Kill) -> io::Result<()> {
        let reason = REASONS.into_iter().find(|(_, reason)| *reason == kill);
        fs::write(&self.0, text(process, reason.map_or("", |(word, _)| word)))
    }

    /// Why a guardian has killed `process`; `None` if none has.
    pub(super) fn read(&self, process: ProcessId) -> Option<Kill> {
        let found = fs::read_to_string(&self.0).ok()?;
        let mut reasons = REASONS.into_iter();
        reasons.find_map(|(word, kill)| (text(process, word) == found).then_some(kill))
    }
}

fn text(ProcessId { pid, start }: ProcessId, reason: &str) -> String {
    format!("{pid} {start} {reason}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_note_explains_only_the_exit_of_its_own_process() {
        let dir = TestDir::new("kill-note");
        let note = KillNote::new(&dir, "vm-web");
        let [killed, next] = [8, 9].map(|start| ProcessId { pid: 7, start });
        assert_eq!(note.read(killed), None);
        for (_, kill) in REASONS {
            note.write(killed, kill).unwrap();
            assert_eq!((note.read(killed), note.read(next)), (Some(kill), None));
        }
    }
}
