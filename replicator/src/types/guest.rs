//! The phase of a guest's life, as `status` shows it and as other nodes learn it.
//!
//! A *guardian* is the process that stops a guest if its host may no longer run it. The *lease* is the Primary's
//! time-limited right to serve, which its peer keeps renewing.

/// What a guest is doing on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GuestPhase {
    /// The guest has not been checked yet, or is on the other node, or a later version has reported a phase that this
    /// one does not know.
    #[default]
    Unknown,
    /// It does not run.
    Off,
    /// Its start waits until the other host, where it may still run, has certainly stopped it.
    WaitingForFence,
    /// Its volume is not served yet.
    WaitingForDisk,
    /// A start has failed, and is repeated.
    WaitingToRetry,
    /// It is being started.
    Starting,
    /// It runs.
    Running,
    /// It runs without a guardian.
    Unguarded,
    /// It runs, but writes to something other than its replicated volume, such as a snapshot's overlay file.
    Unmirrored,
    /// It runs, and is being migrated away.
    Migrating,
    /// It is being migrated to this node.
    Incoming,
    /// It is paused for a disk error.
    PausedIo,
    /// It is paused for another reason.
    Paused,
    /// twinblk has suspended it, because this node's lease has expired.
    Frozen,
    /// It is being shut down.
    Stopping,
    /// It could not be shut down.
    StopFailed,
    /// It is being killed.
    Killing,
    /// It is not started until an administrator acts.
    Blocked,
}

/// The name of each phase. The entries must be in the order of the variants, which index this table.
const WORDS: [(GuestPhase, &str); 18] = [
    (GuestPhase::Unknown, "unknown"),
    (GuestPhase::Off, "off"),
    (GuestPhase::WaitingForFence, "waiting-for-fence"),
    (GuestPhase::WaitingForDisk, "waiting-for-disk"),
    (GuestPhase::WaitingToRetry, "waiting-to-retry"),
    (GuestPhase::Starting, "starting"),
    (GuestPhase::Running, "running"),
    (GuestPhase::Unguarded, "running-unguarded"),
    (GuestPhase::Unmirrored, "running-unmirrored"),
    (GuestPhase::Migrating, "running-migrating"),
    (GuestPhase::Incoming, "incoming"),
    (GuestPhase::PausedIo, "paused-io"),
    (GuestPhase::Paused, "paused"),
    (GuestPhase::Frozen, "frozen"),
    (GuestPhase::Stopping, "stopping"),
    (GuestPhase::StopFailed, "stop-failed"),
    (GuestPhase::Killing, "killing"),
    (GuestPhase::Blocked, "blocked"),
];

impl GuestPhase {
    /// Its word in `status` and in JSON.
    pub fn word(self) -> &'static str {
        WORDS[self as usize].1
    }

    /// The phase with this word.
    pub fn of_word(word: &str) -> Self {
        let found = WORDS.iter().find(|(_, known)| *known == word);
        found.map_or(Self::Unknown, |(phase, _)| *phase)
    }

    /// Whether the guest's processors run.
    pub fn is_running(self) -> bool {
        matches!(
            self,
            Self::Running | Self::Unguarded | Self::Unmirrored | Self::Migrating
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_phase_has_its_own_word() {
        for (phase, word) in WORDS {
            assert_eq!((phase.word(), GuestPhase::of_word(word)), (word, phase));
            assert_eq!(phase.is_running(), word.starts_with("running"));
        }
        assert_eq!(GuestPhase::Blocked as usize + 1, WORDS.len());
        assert_eq!(GuestPhase::of_word("hibernating"), GuestPhase::Unknown);
    }
}
