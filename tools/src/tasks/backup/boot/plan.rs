//! Plans `twinadm backup boot`, which runs a backup's guest as a new libvirt domain. The steps follow from the goal and
//! from what already exists, so a repeated command continues where an earlier one stopped. Does no I/O.
//!
//! The guest's disks are either qcow2 *overlays*, which read unchanged data from the backup, or independent copies
//! (`--copy`). A *pull* is QEMU's block-stream job, which makes an overlay independent while the guest runs.

/// What the command line asks for. `verifies` is false with `--no-verify`, and `copies` is `--copy`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    Run { verifies: bool, copies: bool },
    Discard,
}

/// The state of the new guest's disks: they still read from the backup (`Overlays`), or no longer need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disks {
    /// They do not exist, or are incomplete.
    Missing,
    Overlays,
    Independent,
}

/// The state of the new guest in libvirt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Domain {
    Undefined,
    Off,
    Active,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Facts {
    pub(super) disks: Disks,
    pub(super) domain: Domain,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Verify,
    CreateOverlays,
    CreateCopies,
    Define,
    Start,
    Pull,
    Destroy,
    Undefine,
    RemoveFiles,
}

impl Step {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Verify => "verify the backup",
            Self::CreateOverlays => {
                "create empty overlays, and copy the UEFI variables and TPM state"
            }
            Self::CreateCopies => "copy the disks, UEFI variables and TPM state",
            Self::Define => "define the domain",
            Self::Start => "start the guest",
            Self::Pull => "copy the backup's data into the overlays",
            Self::Destroy => "switch the guest off",
            Self::Undefine => "undefine the domain",
            Self::RemoveFiles => "remove its disks, UEFI variables and TPM state",
        }
    }
}

pub(super) fn plan(goal: Goal, Facts { disks, domain }: Facts) -> Vec<Step> {
    let is_new = disks == Disks::Missing;
    let steps = match goal {
        Goal::Run { verifies, copies } => {
            let (overlays, pulls) = (is_new && !copies, disks == Disks::Overlays && copies);
            vec![
                // Creating plain copies checks the data against the backup's checksums anyway. QEMU does not, so a
                // backup that it will read is verified first.
                (Step::Verify, verifies && (overlays || pulls)),
                (Step::CreateOverlays, overlays),
                (Step::CreateCopies, is_new && copies),
                (Step::Define, domain == Domain::Undefined),
                (Step::Start, domain != Domain::Active),
                (Step::Pull, pulls),
            ]
        }
        Goal::Discard => vec![
            (Step::Destroy, domain == Domain::Active),
            (Step::Undefine, domain != Domain::Undefined),
            (Step::RemoveFiles, true),
        ],
    };
    steps
        .into_iter()
        .filter_map(|(step, is_due)| is_due.then_some(step))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task::crash::after_every_step;

    fn apply(facts: &mut Facts, step: &Step) {
        match step {
            Step::Verify => {}
            Step::CreateOverlays => facts.disks = Disks::Overlays,
            Step::CreateCopies | Step::Pull => facts.disks = Disks::Independent,
            Step::Define | Step::Destroy => facts.domain = Domain::Off,
            Step::Start => facts.domain = Domain::Active,
            Step::Undefine => facts.domain = Domain::Undefined,
            Step::RemoveFiles => facts.disks = Disks::Missing,
        }
    }

    #[test]
    fn after_any_crash_existing_disks_are_not_created_again() {
        let run = |copies| Goal::Run {
            verifies: true,
            copies,
        };
        let mut facts = Facts {
            disks: Disks::Missing,
            domain: Domain::Undefined,
        };
        for (goal, disks, domain) in [
            (run(false), Disks::Overlays, Domain::Active),
            (run(true), Disks::Independent, Domain::Active),
            (Goal::Discard, Disks::Missing, Domain::Undefined),
            (run(true), Disks::Independent, Domain::Active),
            (run(false), Disks::Independent, Domain::Active),
        ] {
            let invariant = |it: &Facts| match it.disks {
                Disks::Missing => assert_eq!(it.domain, Domain::Undefined),
                _ => assert!(
                    !plan(goal, *it)
                        .iter()
                        .any(|it| matches!(it, Step::CreateOverlays | Step::CreateCopies))
                ),
            };
            facts = after_every_step(&facts, |it| plan(goal, *it), apply, invariant);
            assert_eq!(facts, Facts { disks, domain });
        }
    }
}
