//! Decides when a workload with `after` starts, and which ones `apart-from` moves. Nothing here is specific to guests.

use core::time::Duration;

use replicator::types::NodeId;

/// Longest wait for a predecessor. After a cold start, its resource may wait three minutes for its last host.
const WAIT_MAX: Duration = Duration::from_secs(240);

/// Added for each predecessor, so that the links of a chain give up one after the other.
const WAIT_STEP: Duration = Duration::from_secs(5);

/// How far a predecessor is, on whichever host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Running,
    /// It may start without an operator, or nothing is known.
    Expected,
    NotComing,
}

/// Whether a workload that has `waited` goes on waiting for a predecessor. It has `predecessors` in all.
pub fn waits(progress: Progress, waited: Duration, predecessors: usize) -> bool {
    let steps = u32::try_from(predecessors).unwrap_or(u32::MAX);
    progress == Progress::Expected && waited < WAIT_MAX + WAIT_STEP * steps
}

/// A running workload among those that `apart-from` connects.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// Members of different sides belong on different hosts.
    pub(crate) side: bool,
    pub(crate) node: NodeId,
    /// Where something else than this rule keeps it or takes it.
    pub(crate) home: Option<NodeId>,
}

/// What becomes of a member of a group in which two run on the wrong host for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Separation {
    /// Another one moves.
    Stays,
    Moves,
    /// It moves by its failback.
    GoesHome,
    /// Operators' choices contradict the rule, so nothing moves.
    Overruled,
    /// Nothing moves until the other host is healthy.
    AwaitsPeer,
}

/// What becomes of each member. Of equally good placements, the one is chosen in which the first member stays.
///
/// A group has two placements. Each move brings the chosen one nearer and the other one further away, so both hosts
/// keep choosing the same, and no member moves twice.
pub fn separate(members: &[Member]) -> Vec<Separation> {
    let target = |member: &Member, base: NodeId| if member.side { base.peer() } else { base };
    let respects_homes = |base: &NodeId| {
        (members.iter()).all(|it| it.home.is_none_or(|home| home == target(it, *base)))
    };
    let cost = |base: &NodeId| {
        let moves = |it: &Member| it.node != target(it, *base);
        (
            members.iter().filter(|it| moves(it)).count(),
            members.first().is_some_and(moves),
        )
    };
    let best = [NodeId::A, NodeId::B]
        .into_iter()
        .filter(respects_homes)
        .min_by_key(cost);
    let fate = |member: &Member| match best {
        None => Separation::Overruled,
        Some(base) if member.node == target(member, base) => Separation::Stays,
        Some(_) if member.home.is_some() => Separation::GoesHome,
        Some(_) => Separation::Moves,
    };
    members.iter().map(fate).collect()
}

#[cfg(test)]
mod tests {
    use super::Separation::{GoesHome, Moves, Overruled, Stays};
    use super::*;

    const A: NodeId = NodeId::A;
    const B: NodeId = NodeId::B;

    /// Each member is to be apart from the next.
    fn chain(places: impl Iterator<Item = (NodeId, Option<NodeId>)>) -> Vec<Member> {
        let sides = [false, true].into_iter().cycle();
        (places.zip(sides))
            .map(|((node, home), side)| Member { side, node, home })
            .collect()
    }

    #[test]
    fn only_what_may_still_start_is_waited_for_and_not_for_ever() {
        for (progress, seconds, predecessors, wanted) in [
            (Progress::Running, 0, 1, false),
            (Progress::NotComing, 0, 1, false),
            (Progress::Expected, 244, 1, true),
            (Progress::Expected, 245, 1, false),
            (Progress::Expected, 245, 2, true),
        ] {
            assert_eq!(
                waits(progress, Duration::from_secs(seconds), predecessors),
                wanted
            );
        }
    }

    #[test]
    fn the_fewest_move_and_none_against_its_home() {
        for (places, wanted) in [
            (vec![(A, None), (A, None)], vec![Stays, Moves]),
            (vec![(A, None), (A, Some(A))], vec![Moves, Stays]),
            (vec![(A, Some(B)), (A, None)], vec![GoesHome, Stays]),
            (vec![(A, Some(A)), (A, Some(A))], vec![Overruled, Overruled]),
            (
                vec![(A, None), (A, None), (B, None)],
                vec![Moves, Stays, Stays],
            ),
        ] {
            assert_eq!(separate(&chain(places.into_iter())), wanted);
        }
    }

    /// All places and homes of four members, and each move that can come next.
    #[test]
    fn no_move_changes_the_plan_for_the_others() {
        for case in 0..6_usize.pow(4) {
            let digits = (0..4).map(|at| case / 6_usize.pow(at) % 6);
            let members =
                chain(digits.map(|it| ([A, B][it % 2], [None, Some(A), Some(B)][it / 2])));
            let plan = separate(&members);
            for at in (0..4).filter(|at| matches!(plan[*at], Moves | GoesHome)) {
                let (mut after, mut wanted) = (members.clone(), plan.clone());
                (after[at].node, wanted[at]) = (members[at].node.peer(), Stays);
                assert_eq!(separate(&after), wanted, "{members:?}");
            }
        }
    }
}
