//! The steps that move one disk of a running guest. Pure.

/// The state of the disk's new place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    Missing,
    Unused,
    /// The guest has been pivoted to it.
    InUse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    CreateFile,
    CopyAndPivot,
    /// A pivot puts the new place into the definition, but not how to open it.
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
