//! Applies two rules between *workloads* (guests or services): start order and anti-affinity.
//!
//! - `after`: a web server starts only once its database, its *predecessor*, runs on either host. [`waits`] bounds that
//!   wait.
//! - `apart-from`: two DNS servers should run on different hosts. After a failover has put both on one host,
//!   [`separate`] chooses which one moves.

use core::time::Duration;

use replicator::types::NodeId;

/// Longest wait for a predecessor. After a cold start, the predecessor's resource may wait three minutes for the host
/// that served it last.
const WAIT_MAX: Duration = Duration::from_secs(240);

/// Longest time for a hypervisor to create a guest. With huge pages, locked memory or a passed-through device, QEMU
/// first clears all of the guest's memory, which may take two seconds for each of 512 GiB.
pub const START_TIME_MAX: Duration = Duration::from_secs(20 * 60);

/// Added to the timeout for each predecessor, so that the workloads of a chain time out one after the other.
const WAIT_STEP: Duration = Duration::from_secs(5);

/// The state of a predecessor, on either host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It runs.
    Running,
    /// Its hypervisor is creating it.
    Starting,
    /// It may start without an operator, or nothing is known.
    Expected,
    /// It will not start without an operator.
    NotComing,
}

/// Whether a workload that has already `waited` this long keeps waiting for a predecessor in the state `progress`.
/// `predecessors` is its total number of predecessors.
pub fn waits(progress: Progress, waited: Duration, predecessors: usize) -> bool {
    let steps = u32::try_from(predecessors).unwrap_or(u32::MAX);
    let timeout = match progress {
        Progress::Running | Progress::NotComing => return false,
        Progress::Expected => WAIT_MAX,
        Progress::Starting => WAIT_MAX + START_TIME_MAX,
    };
    waited < timeout + WAIT_STEP * steps
}

/// A running workload in a group that `apart-from` rules connect.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// The rules split the group into two sides, `true` and `false`, which belong on different hosts.
    pub side: bool,
    /// The host on which it runs.
    pub node: NodeId,
    /// The host to which something other than this rule, such as a preferred node, assigns it.
    pub home: Option<NodeId>,
}

/// What happens to a member of a group in which two workloads that should be apart share a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Separation {
    /// It stays, and another member moves.
    Stays,
    /// It moves to the other host.
    Moves,
    /// It will move by failback to its `home`.
    GoesHome,
    /// The members' homes contradict the rule, so nothing moves.
    Overruled,
    /// Nothing moves until the other host is healthy.
    AwaitsPeer,
}

/// What happens to each member. Chooses the placement that respects all homes and needs the fewest moves; in a tie, the
/// one in which the first member stays.
///
/// A group has only two valid placements, which mirror each other. Each move brings the chosen one nearer and the other
/// one further away, so both hosts keep choosing the same, and no member moves twice.
pub fn separate(members: &[Member]) -> Vec<Separation> {
    // A placement is identified by `base`, the host that gets the side `false`.
    let target = |member: &Member, base: NodeId| if member.side { base.peer() } else { base };
    let respects_homes = |base: &NodeId| {
        (members.iter()).all(|member| member.home.is_none_or(|home| home == target(member, *base)))
    };
    let cost = |base: &NodeId| {
        let moves = |member: &Member| member.node != target(member, *base);
        (
            members.iter().filter(|member| moves(member)).count(),
            members.first().is_some_and(moves),
        )
    };
    let best = [NodeId::A, NodeId::B]
        .into_iter()
        .filter(respects_homes)
        .min_by_key(cost);
    let outcome = |member: &Member| match best {
        None => Separation::Overruled,
        Some(base) if member.node == target(member, base) => Separation::Stays,
        Some(_) if member.home.is_some() => Separation::GoesHome,
        Some(_) => Separation::Moves,
    };
    members.iter().map(outcome).collect()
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
            (Progress::Starting, 1444, 1, true),
            (Progress::Starting, 1445, 1, false),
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
                chain(digits.map(|digit| ([A, B][digit % 2], [None, Some(A), Some(B)][digit / 2])));
            let plan = separate(&members);
            for at in (0..4).filter(|at| matches!(plan[*at], Moves | GoesHome)) {
                let (mut after, mut wanted) = (members.clone(), plan.clone());
                (after[at].node, wanted[at]) = (members[at].node.peer(), Stays);
                assert_eq!(separate(&after), wanted, "{members:?}");
            }
        }
    }
}
