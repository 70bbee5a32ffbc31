//! The steps of `guest migrate-in` and `migrate-out`, which move one disk of a running guest to other storage. No I/O.
//!
//! QEMU copies the disk and then pivots: it switches the guest to the copy. The steps depend on the state of the
//! destination, so a repeated command does only what is left.

/// The state of the disk's new place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// It is a file that does not exist yet.
    Missing,
    /// It exists, and the guest is still on its old disk.
    Unused,
    /// The guest has been pivoted to it.
    InUse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    CreateFile,
    CopyAndPivot,
    /// Write the disk's driver settings into the definition. After a pivot, libvirt updates only the source.
    Define,
}

pub(super) fn plan(destination: Destination) -> Vec<Step> {
    match destination {
        Destination::Missing => vec![Step::CreateFile, Step::CopyAndPivot, Step::Define],
        Destination::Unused => vec![Step::CopyAndPivot, Step::Define],
        Destination::InUse => vec![Step::Define],
    }
}

#[cfg(test)]
mod tests {
    use super::Destination::{InUse, Missing, Unused};
    use super::*;
    use crate::tasks::task::crash::after_every_step;

    #[test]
    fn only_a_complete_copy_is_defined_wherever_the_command_is_killed() {
        let apply =
            |(place, is_defined): &mut (Destination, bool), step: &Step| match (step, *place) {
                (Step::CreateFile, Missing | Unused) => *place = Unused,
                (Step::CopyAndPivot, Unused | InUse) => *place = InUse,
                (Step::Define, _) => *is_defined = true,
                wrong => panic!("{wrong:?}"),
            };
        for start in [Missing, Unused, InUse] {
            let end = after_every_step(
                &(start, false),
                |it| plan(it.0),
                apply,
                |it| assert!(!it.1 || it.0 == InUse),
            );
            assert_eq!(end, (InUse, true));
        }
    }
}
