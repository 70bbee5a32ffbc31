//! The key `restart`, which the configuration reads and the state machine of a guest obeys.

/// After which exits twinblk starts a guest again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartPolicy {
    /// After a crash of its process, and after a kill by twinblk.
    #[default]
    OnFailure,
    /// Also after a shutdown that no command of twinblk asked for, and after a panic that the hypervisor preserves.
    Always,
}
