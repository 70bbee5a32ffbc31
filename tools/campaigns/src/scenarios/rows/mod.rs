//! The stories, by the numbers of tests/sim/rows.txt. A row may have several.

mod care;
mod disks;
mod hosts;
mod links;
mod power;
mod protocols;
mod rounds;

use std::time::Duration;

use testkit::cluster::{A, ARBITRATOR, B};
use twinblk_quorum::controller::Timing;

use super::story::Step::{PowerOff, Says, Serves, Stalled};
use super::story::{Fact, Row, Step};

/// The arbitrator, the third voter.
const T: usize = ARBITRATOR;
const BOTH: &[usize] = &[A, B];

/// The start of a row in which the view counts on A alone.
const A_ALONE: &[Step] = &[PowerOff(&[B]), Serves(A, &[A])];

/// The start of a row that is about one of the networks. Right after `up` the data may take the LAN for some seconds.
const ON_BACKPLANE: &[Step] = &[Says(A, Fact::NoDetour), Serves(A, BOTH)];

const TIMING: Timing = Timing::DEFAULT;
/// What a round of the voters and the writer's new connection may add to a wait.
const SLACK: Duration = Duration::from_millis(300);

/// For a takeover from a node that still accepts connections. The writer may be waiting for that node when the other
/// one begins to serve, so this time is a part of [`SLACK`].
const BRIEF_SILENCE: Duration = Duration::from_millis(100);

/// Writes wait for the grant, and so for longer than the old Primary's lease.
const FOR_A_TAKEOVER: Step = Stalled(TIMING.lease, TIMING.grant.saturating_add(SLACK));
/// Writes wait for the suspicion time.
const FOR_A_REMOVE: Step = at_most(TIMING.suspicion);

/// All stories. Those that take longest come first, so that the last ones end together.
pub(super) fn all() -> Vec<Row> {
    let all = [
        care::ROWS,
        protocols::ROWS,
        power::ROWS,
        rounds::ROWS,
        disks::ROWS,
        links::ROWS,
        hosts::ROWS,
    ];
    all.concat()
}

/// Writes wait for this long at most, and [`SLACK`].
const fn at_most(time: Duration) -> Step {
    Stalled(Duration::ZERO, time.saturating_add(SLACK))
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
