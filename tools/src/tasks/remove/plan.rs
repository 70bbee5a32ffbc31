//! The order of the steps of `twinadm remove`. No I/O.
//!
//! First the voters (the nodes that agree on who serves a resource) record that it has ended. Then each node erases its
//! metadata, and last each node takes the resource out of its configuration files.
//!
//! Invariant: no metadata is erased before the voters have recorded the end, and no file is changed before all metadata
//! is erased: only the files say where it is, and two nodes on one machine may share them.

use twinblk_api::RemoveStep;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    End,
    OnNode(&'a str, RemoveStep),
}

impl Step<'_> {
    pub(super) fn text(self, name: &str) -> String {
        match self {
            Self::End => format!("{name}: record its end on the voters"),
            Self::OnNode(node, RemoveStep::Erase) => {
                format!("{node}: take {name} down, erase its metadata")
            }
            Self::OnNode(node, RemoveStep::Forget) => {
                format!("{node}: take {name} out of the files")
            }
        }
    }
}

/// `nodes` are those that answer. A left-over is what a node that was away still has of a removed resource. It gets no
/// `End` step, which could end a new resource of the same name.
pub(super) fn plan<'a>(nodes: &[&'a str], is_left_over: bool) -> Vec<Step<'a>> {
    let mut steps = Vec::from_iter((!is_left_over).then_some(Step::End));
    for step in [RemoveStep::Erase, RemoveStep::Forget] {
        steps.extend(nodes.iter().map(|node| Step::OnNode(node, step)));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task::crash::after_every_step;

    #[derive(Clone, Debug, PartialEq)]
    struct World {
        has_ended: bool,
        with_metadata: Vec<&'static str>,
        with_file: Vec<&'static str>,
    }

    #[test]
    fn nothing_is_left_wherever_the_command_is_killed() {
        for (nodes, is_left_over) in [
            (&["a", "b"][..], false),
            (&["b"], false),
            (&["a", "b"], true),
        ] {
            let start = World {
                has_ended: is_left_over,
                with_metadata: nodes.to_vec(),
                with_file: nodes.to_vec(),
            };
            let apply = |world: &mut World, step: &Step<'_>| match *step {
                Step::End => {
                    assert!(!is_left_over);
                    world.has_ended = true;
                }
                Step::OnNode(node, RemoveStep::Erase) => {
                    world.with_metadata.retain(|it| *it != node)
                }
                Step::OnNode(node, RemoveStep::Forget) => world.with_file.retain(|it| *it != node),
            };
            let end = after_every_step(
                &start,
                |_| plan(nodes, is_left_over),
                apply,
                |it| {
                    assert!(it.has_ended || it.with_metadata == nodes);
                    assert!(it.with_metadata.is_empty() || it.with_file == nodes);
                },
            );
            assert!(end.with_file.is_empty());
        }
    }
}
