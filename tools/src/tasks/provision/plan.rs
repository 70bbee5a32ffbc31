//! The sequence of steps for `create` (a resource on new disks) and `adopt` (a resource on a disk that has data). No
//! I/O.
//!
//! Each data node makes its own part of the resource: configuration file, disk and metadata. `adopt` serves the source
//! before the other node has a disk, so the resync can only go from the data to the empty copy.

use Step::{AbandonRivals, Commit, Make, Serve, WriteFiles};

/// One step of either command. The number in `Make` and `Commit` selects one of the two nodes' parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Abandon interrupted commands that were to create a resource of the same name.
    AbandonRivals,
    /// Write the resource's file on both nodes, in a fixed order, so that only one of two concurrent commands gets
    /// further.
    WriteFiles,
    /// Have the node create its configuration file, disk and metadata, and bring the resource up.
    Make(usize),
    /// Make one node Primary.
    Serve,
    /// Remove the "new" marks, which let a repeated command reuse the disks. For adopted data, this also checks what
    /// else has the disk open: the command may be repeated long after the resource was served.
    Commit(usize),
}

/// `already_exists`: both nodes have the resource up, and it has been served.
pub(super) fn create(already_exists: bool) -> Vec<Step> {
    let making = [AbandonRivals, Make(0), Make(1), Serve]
        .into_iter()
        .filter(|_| !already_exists);
    making.chain([Commit(0), Commit(1)]).collect()
}

/// How far an earlier `adopt` of the same resource has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// No node has served it yet.
    New,
    /// It is served where the data are, and the other node has no part in it yet. Contains its size in bytes.
    Served(u64),
    /// Both nodes have it. Contains its size in bytes.
    Both(u64),
}

/// In `adopt`, the index of the part of the node that has the data.
pub(super) const SOURCE: usize = 0;
/// In `adopt`, the index of the part of the node that gets the copy.
pub(super) const COPY: usize = 1;

pub(super) fn adopt(progress: Progress) -> Vec<Step> {
    match progress {
        Progress::New => vec![
            AbandonRivals,
            WriteFiles,
            Make(SOURCE),
            Serve,
            Commit(SOURCE),
            Make(COPY),
            Commit(COPY),
        ],
        Progress::Served(_) => vec![Commit(SOURCE), Make(COPY), Commit(COPY)],
        Progress::Both(_) => vec![Commit(SOURCE), Commit(COPY)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task::crash::after_every_step;

    #[derive(Clone, Debug, Default, PartialEq)]
    struct Pair {
        has_file: [bool; 2],
        is_up: [bool; 2],
        is_marked: [bool; 2],
        is_served: bool,
        owns_name: bool,
    }

    const MADE: Pair = Pair {
        has_file: [true; 2],
        is_up: [true; 2],
        is_marked: [false; 2],
        is_served: true,
        owns_name: true,
    };

    impl Pair {
        fn make(&mut self, node: usize) {
            assert!(self.owns_name, "a rival would fill it");
            assert!(
                !self.is_up[node] || self.is_marked[node],
                "a foreign disk is refused"
            );
            (self.has_file[node], self.is_up[node], self.is_marked[node]) = (true, true, true);
        }
    }

    #[test]
    fn blank_disks_are_served_only_together_wherever_create_is_killed() {
        let apply = |pair: &mut Pair, step: &Step| match *step {
            Step::AbandonRivals => pair.owns_name = true,
            Step::WriteFiles => panic!("each part writes its own file"),
            Step::Make(node) => pair.make(node),
            Step::Serve => pair.is_served = true,
            Step::Commit(node) => pair.is_marked[node] = false,
        };
        let invariant = |it: &Pair| assert!(!it.is_served || it.is_up == [true; 2]);
        assert_eq!(
            after_every_step(
                &Pair::default(),
                |it| create(it.is_served),
                apply,
                invariant
            ),
            MADE
        );
    }

    #[test]
    fn the_data_is_served_before_the_copy_exists_wherever_adopt_is_killed() {
        let plan = |it: &Pair| {
            adopt(match (it.is_served, it.is_up[1]) {
                (false, _) => Progress::New,
                (true, false) => Progress::Served(1),
                (true, true) => Progress::Both(1),
            })
        };
        let apply = |pair: &mut Pair, step: &Step| match *step {
            Step::AbandonRivals => pair.owns_name = true,
            Step::WriteFiles => pair.has_file = [true; 2],
            Step::Make(part) => pair.make(part),
            Step::Serve => pair.is_served = pair.is_up[0],
            Step::Commit(part) => pair.is_marked[part] = false,
        };
        let invariant = |it: &Pair| {
            let is_untouched = *it
                == Pair {
                    owns_name: true,
                    ..Pair::default()
                };
            assert!(is_untouched || it.has_file == [true; 2] && (it.is_served || !it.is_up[1]));
        };
        assert_eq!(
            after_every_step(&Pair::default(), plan, apply, invariant),
            MADE
        );
    }
}
