//! The steps of `twinadm undo-resync`, which restores a half-resynced replica by merging the LVM snapshots from before
//! the resync. No I/O.
//!
//! The metadata mark the replica as inconsistent before the first merge, and as consistent but outdated after the last,
//! so a crash in between never leaves a replica that looks usable.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Down,
    /// Locks the metadata, and deactivates the volumes.
    Prepare,
    MarkInconsistent,
    /// Begins the merge of every volume, and activates it again. All merges begin before any is awaited, so that an
    /// interruption during the long wait leaves no volume inactive, and no merge pending until a later activation.
    BeginMerges,
    AwaitMerges,
    MarkOutdated,
    /// Removes the LVM tags by which a repeated command recognizes merged volumes, and unlocks the metadata.
    Release,
    Up,
}

/// The steps in order. `is_restored` means that an interrupted command has got past [`Step::MarkOutdated`], so only the
/// last two are left.
pub(super) fn plan(is_restored: bool) -> Vec<Step> {
    let restore = [
        Step::Down,
        Step::Prepare,
        Step::MarkInconsistent,
        Step::BeginMerges,
        Step::AwaitMerges,
        Step::MarkOutdated,
    ];
    let restore = restore.into_iter().filter(|_| !is_restored);
    restore.chain([Step::Release, Step::Up]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task::crash::after_every_step;

    /// How far the disks are restored, or what the metadata say of that.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    enum Stage {
        Untouched,
        Changing,
        Restored,
    }

    #[derive(Clone, Debug, PartialEq)]
    struct Replica {
        is_up: bool,
        is_tagged: bool,
        disks: Stage,
        metadata: Stage,
    }

    #[test]
    fn after_any_crash_the_metadata_never_vouch_for_changing_disks() {
        let apply = |it: &mut Replica, step: &Step| match step {
            Step::Down | Step::Up => it.is_up = *step == Step::Up,
            Step::Prepare => assert!(it.disks == Stage::Untouched || it.is_tagged),
            Step::MarkInconsistent => it.metadata = Stage::Changing,
            Step::BeginMerges => (it.is_tagged, it.disks) = (true, it.disks.max(Stage::Changing)),
            Step::AwaitMerges => it.disks = Stage::Restored,
            Step::MarkOutdated => it.metadata = Stage::Restored,
            Step::Release => it.is_tagged = false,
        };
        let invariant = |it: &Replica| match it.metadata {
            Stage::Changing => assert!(!it.is_up),
            stage => assert_eq!(it.disks, stage),
        };
        let at = |stage| Replica {
            is_up: true,
            is_tagged: false,
            disks: stage,
            metadata: stage,
        };
        let end = after_every_step(
            &at(Stage::Untouched),
            |it| plan(it.metadata == Stage::Restored),
            apply,
            invariant,
        );
        assert_eq!(end, at(Stage::Restored));
    }
}
