//! The steps of `twinadm replace-disk`, and their descriptions. No I/O.
//!
//! The old replica is taken out of use, the new disk gets fresh metadata, and putting it into use starts a full resync
//! from the peer. A Primary only detaches its disk, so that its guests go on with the peer's.

use crate::cli::NodeDisk;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Detach,
    Down,
    CreateMetadata,
    Attach,
    Up,
}

impl Step {
    pub(super) fn text(self, name: &str, new: &NodeDisk) -> String {
        let (node, disk) = (&new.node, new.path.display());
        let take = |verb| {
            format!("{name}: {verb}, and copy everything from the peer; this overwrites {disk}")
        };
        match self {
            Self::Detach => format!("{name}: detach on {node}"),
            Self::Down => format!("{name}: down on {node}"),
            Self::CreateMetadata => {
                format!("{name}: create new metadata for {disk}, and give up the old replica")
            }
            Self::Attach => take("attach"),
            Self::Up => take("up"),
        }
    }
}

/// The steps in order. `serves` means that this node is Primary, and stays Primary throughout.
pub(super) fn plan(serves: bool) -> [Step; 3] {
    match serves {
        true => [Step::Detach, Step::CreateMetadata, Step::Attach],
        false => [Step::Down, Step::CreateMetadata, Step::Up],
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::Role;

    use super::*;
    use crate::tasks::task::crash::after_every_step;

    #[derive(Clone, Debug, PartialEq)]
    struct Replica {
        /// `None` while it is down.
        role: Option<Role>,
        is_attached: bool,
        is_new: bool,
    }

    #[test]
    fn a_primary_keeps_serving_wherever_the_command_is_killed() {
        let serves = |it: &Replica| it.role == Some(Role::Primary);
        let apply = |it: &mut Replica, step: &Step| match step {
            Step::Detach => it.is_attached = false,
            Step::Down => (it.role, it.is_attached) = (None, false),
            Step::CreateMetadata => {
                assert!(!it.is_attached, "the daemon has the area locked");
                it.is_new = true;
            }
            Step::Attach => it.is_attached = it.role.is_some(),
            Step::Up => (it.role, it.is_attached) = (Some(Role::Secondary), true),
        };
        for role in [None, Some(Role::Secondary), Some(Role::Primary)] {
            let start = Replica {
                role,
                is_attached: role.is_some(),
                is_new: false,
            };
            let invariant = |it: &Replica| assert_eq!(serves(it), serves(&start));
            let end = after_every_step(&start, |it| plan(serves(it)).to_vec(), apply, invariant);
            assert!(end.is_attached && end.is_new, "{end:?}");
        }
    }
}
