//! The steps of `create` and `adopt`. Pure.

/// A number is the index of a data node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CreateStep {
    AbandonRivals,
    /// File, disk and metadata; then `up`.
    MakeReplica(usize),
    Serve,
    /// The disks lose the mark of new ones.
    CommitDisks(usize),
}

/// `is_made`: both nodes have the resource up, and it has been served.
pub(super) fn create(is_made: bool) -> Vec<CreateStep> {
    use CreateStep::{AbandonRivals, CommitDisks, MakeReplica, Serve};
    let making = [AbandonRivals, MakeReplica(0), MakeReplica(1), Serve]
        .into_iter()
        .filter(|_| !is_made);
    making.chain([CommitDisks(0), CommitDisks(1)]).collect()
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdoptStep {
    AbandonRivals,
    WriteFiles,
    MakeSource,
    Serve,
    /// Also checks what else has the disk open: the command may be repeated long after the resource was served.
    CommitSource,
    MakeCopy,
    CommitCopy,
}

pub(super) fn adopt(progress: Progress) -> Vec<AdoptStep> {
    use AdoptStep::{
        AbandonRivals, CommitCopy, CommitSource, MakeCopy, MakeSource, Serve, WriteFiles,
    };
    match progress {
        Progress::New => vec![
            AbandonRivals,
            WriteFiles,
            MakeSource,
            Serve,
            CommitSource,
            MakeCopy,
            CommitCopy,
        ],
        Progress::Served(_) => vec![CommitSource, MakeCopy, CommitCopy],
        Progress::Both(_) => vec![CommitSource, CommitCopy],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::task::crash::after_every_step;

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
        let apply = |pair: &mut Pair, step: &CreateStep| match *step {
            CreateStep::AbandonRivals => pair.owns_name = true,
            CreateStep::MakeReplica(node) => pair.make(node),
            CreateStep::Serve => pair.is_served = true,
            CreateStep::CommitDisks(node) => pair.is_marked[node] = false,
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
        let apply = |pair: &mut Pair, step: &AdoptStep| match step {
            AdoptStep::AbandonRivals => pair.owns_name = true,
            AdoptStep::WriteFiles => pair.has_file = [true; 2],
            AdoptStep::MakeSource => pair.make(0),
            AdoptStep::Serve => pair.is_served = pair.is_up[0],
            AdoptStep::CommitSource => pair.is_marked[0] = false,
            AdoptStep::MakeCopy => pair.make(1),
            AdoptStep::CommitCopy => pair.is_marked[1] = false,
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
