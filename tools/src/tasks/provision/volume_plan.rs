//! The order of steps for `volume add`, `resize` and `volume del`. No I/O.
//!
//! Three things describe a resource's volumes: the disks, the configuration files, and the view, which is the state
//! that the voters have agreed on. Invariant: the disks have room for what the files define, and the files define what
//! the view has. Otherwise a replica would not be attached after a restart. So changes go from disks to files to view.
//!
//! A volume is removed by appending a tombstone to the resource's layout: a small segment that marks the volume as
//! gone.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddStep {
    CreateDisks,
    WriteFiles,
    /// Commit a view that includes the volume.
    Join,
    /// Remove the "new" marks, which let a repeated command reuse the disks.
    CommitDisks,
}

/// The steps of `volume add`. `has_joined` means that the view includes the volume already, after an earlier run.
pub(crate) fn add(has_joined: bool) -> Vec<AddStep> {
    use AddStep::{CommitDisks, CreateDisks, Join, WriteFiles};
    match has_joined {
        false => vec![CreateDisks, WriteFiles, Join, CommitDisks],
        true => vec![CommitDisks],
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GrowStep {
    ExtendDisks,
    WriteFiles,
    /// Commit a view with the larger size.
    Grow,
    /// Tell the running guest the new size.
    RefreshGuest,
}

/// The steps from the size in the view to the size `to`; `None` if that is smaller.
pub(crate) fn grow(from: u64, to: u64) -> Option<Vec<GrowStep>> {
    use GrowStep::{ExtendDisks, Grow, RefreshGuest, WriteFiles};
    Some(match to.checked_sub(from)? {
        // The view has this size already, but an earlier run may have left the files or the guest behind.
        0 => vec![WriteFiles, RefreshGuest],
        _ => vec![ExtendDisks, WriteFiles, Grow, RefreshGuest],
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeleteStep {
    /// Make room in the metadata, since the tombstone enlarges the resource's address space.
    ExtendMetadata,
    WriteTombstone,
    /// Commit a view with the tombstone, and wait until both nodes have recorded it.
    Leave,
    DeleteFromFiles,
}

/// The steps of `volume del` that are left, given whether the view and the local files still have the volume.
pub(crate) fn delete(is_in_view: bool, is_in_files: bool) -> Vec<DeleteStep> {
    use DeleteStep::{DeleteFromFiles, ExtendMetadata, Leave, WriteTombstone};
    match (is_in_view, is_in_files) {
        (true, _) => vec![ExtendMetadata, WriteTombstone, Leave, DeleteFromFiles],
        (false, true) => vec![Leave, DeleteFromFiles],
        // The peer's files may still have it.
        (false, false) => vec![DeleteFromFiles],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task::crash::after_every_step;

    /// The size of one volume in each place on one node.
    #[derive(Clone, Copy, Debug, Default, PartialEq)]
    struct Node {
        disk: u64,
        file: u64,
        view: u64,
        guest: u64,
        is_marked: bool,
        has_room: bool,
        has_tombstone: bool,
    }

    fn with_size(size: u64) -> Node {
        Node {
            disk: size,
            file: size,
            view: size,
            guest: size,
            ..Node::default()
        }
    }

    /// A step reaches one node after the other, so a crash may also come between them.
    fn run<S: Copy>(
        start: [Node; 2],
        plan: impl Fn(&[Node; 2]) -> Vec<S>,
        apply: impl Fn(&mut Node, S),
    ) -> [Node; 2] {
        after_every_step(
            &start,
            |nodes| {
                plan(nodes)
                    .into_iter()
                    .flat_map(|it| [(0, it), (1, it)])
                    .collect()
            },
            |nodes, &(nr, step): &(usize, S)| apply(&mut nodes[nr], step),
            |nodes| {
                let view = nodes[0].view.max(nodes[1].view);
                for it in nodes {
                    assert!(
                        it.disk >= it.file && it.file >= view && it.view >= it.guest,
                        "{nodes:?}"
                    );
                    assert!(it.has_room || !it.has_tombstone, "{nodes:?}");
                }
            },
        )
    }

    #[test]
    fn a_volume_is_added_wherever_the_command_is_killed() {
        let plan = |nodes: &[Node; 2]| add(nodes.iter().all(|it| it.view > 0));
        let end = run([Node::default(); 2], plan, |node, step| match step {
            AddStep::CreateDisks => {
                assert!(
                    node.disk == 0 || node.is_marked,
                    "a foreign disk is refused"
                );
                (node.disk, node.is_marked) = (3, true);
            }
            AddStep::WriteFiles => node.file = 3,
            AddStep::Join => (node.view, node.guest) = (node.file, node.file),
            AddStep::CommitDisks => node.is_marked = false,
        });
        assert_eq!(end, [with_size(3); 2]);
    }

    #[test]
    fn a_volume_grows_wherever_the_command_is_killed() {
        for (from, to) in (1..4).flat_map(|from| (from..4).map(move |to| (from, to))) {
            let plan = |[a, b]: &[Node; 2]| grow(a.view.min(b.view), to).unwrap();
            let end = run([with_size(from); 2], plan, |node, step| match step {
                GrowStep::ExtendDisks => node.disk = to,
                GrowStep::WriteFiles => node.file = to,
                GrowStep::Grow => node.view = to,
                GrowStep::RefreshGuest => node.guest = node.view,
            });
            assert_eq!(end, [with_size(to); 2]);
            assert_eq!(grow(to + 1, from), None);
        }
    }

    #[test]
    fn a_volume_leaves_wherever_the_command_is_killed() {
        let plan = |[here, _]: &[Node; 2]| delete(here.view > 0, here.file > 0);
        let end = run([with_size(2); 2], plan, |node, step| match step {
            DeleteStep::ExtendMetadata => node.has_room = true,
            DeleteStep::WriteTombstone => node.has_tombstone = true,
            DeleteStep::Leave => {
                assert!(node.has_tombstone && node.file > 0, "the daemon refuses");
                (node.view, node.guest) = (0, 0);
            }
            DeleteStep::DeleteFromFiles => node.file = 0,
        });
        assert_eq!(end.map(|it| (it.disk, it.file, it.view)), [(2, 0, 0); 2]);
    }
}
