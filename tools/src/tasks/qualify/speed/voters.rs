//! Checks, for `twinadm qualify`, that each node can store a consensus vote durably within the time that the timing
//! profile allows.
//!
//! Votes are written only when a resource's view changes, that is, its Primary or its in-sync replicas. So an
//! arbitrator on a worn SD card goes unnoticed until a host dies. Then the guests of the other host are killed, since
//! their lease expires before the vote that would save them is durable.

use twinblk_api::VoteTimes;

use super::unmeasured;
use crate::client;
use crate::client::orders::missing;
use crate::context::Failure;
use crate::tasks::qualify::outcome::{Check, Figure, Unit};
use crate::tasks::qualify::run::Run;
use crate::tasks::qualify::text::quantity;
use twinblk_host::rpc;

const ID: &str = "voter-disk";

/// A disk is slower while guests use it, so the usual vote should fit this many times.
const MARGIN: f64 = 2.0;

/// The measured votes of one node, in seconds.
#[derive(Clone, Debug)]
pub(super) struct Voter {
    pub(super) node: String,
    pub(super) median: f64,
    slowest: f64,
    pub(super) allowed: f64,
    /// The slower profiles with the time that each allows, from fast to slow.
    pub(super) slower_timings: Vec<(String, f64)>,
}

impl Voter {
    pub(super) fn new(node: &str, mut times: VoteTimes) -> Option<Self> {
        times.seconds.sort_by(f64::total_cmp);
        Some(Self {
            node: node.to_owned(),
            median: *times.seconds.get(times.seconds.len() / 2)?,
            slowest: *times.seconds.last()?,
            allowed: times.seconds_max,
            slower_timings: times.slower_timings,
        })
    }

    /// The time that a timing must allow for this voter to pass without a warning.
    pub(super) fn needs(&self) -> f64 {
        self.slowest.max(self.median * MARGIN)
    }

    fn check(&self) -> Check {
        let [median, slowest, allowed] = [self.median, self.slowest, self.allowed]
            .map(|seconds| quantity(seconds, Unit::Seconds));
        let times =
            format!("a vote takes {median}, at most {slowest}; the timing allows {allowed}");
        let faster = format!(
            "put the state directory of {} on a faster disk, such as an SSD",
            self.node
        );
        let check = if self.median > self.allowed {
            let risk = "If a host dies, the guests of the other may be killed, too";
            Check::failed(ID, format!("the disk is too slow: {times}. {risk}")).next(faster)
        } else if self.needs() > self.allowed {
            Check::warning(ID, format!("little margin: {times}")).next(faster)
        } else {
            Check::passed(ID, times)
        };
        let figure = |name: &str, value| Figure::seconds(name, value).limit(self.allowed);
        check
            .about(&self.node)
            .with(figure("vote", self.median))
            .with(figure("slowest vote", self.slowest))
    }
}

/// Returns the voters that were measured.
pub(super) fn check(run: &Run) -> Result<Vec<Voter>, Failure> {
    let mut voters = Vec::new();
    for node in run.both().into_iter().chain(run.arbitrator.as_deref()) {
        run.check_in()?;
        run.step(&format!("writing the voter store of {node}"));
        match time_votes(run, node) {
            Ok(voter) => {
                run.record(voter.check());
                voters.push(voter);
            }
            Err(failure) => run.record(unmeasured(ID, node, &failure).about(node)),
        }
    }
    Ok(voters)
}

fn time_votes(run: &Run, node: &str) -> Result<Voter, Failure> {
    let times = client::query(&run.on(node), rpc::measure_votes())?;
    Ok(Voter::new(node, times).ok_or_else(|| missing("the measurement of the votes"))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::qualify::outcome::Verdict;

    #[test]
    fn the_usual_vote_decides_and_a_single_stall_only_warns() {
        let table: [(&[f64], Verdict); 6] = [
            (&[0.001, 0.002, 0.001], Verdict::Passed),
            // A rotating disk under load.
            (&[0.05, 0.9, 0.2, 0.4, 0.1], Verdict::Passed),
            (&[0.01, 4.0, 0.01], Verdict::Warning),
            (&[0.6, 0.7, 0.6], Verdict::Warning),
            (&[1.2, 0.01, 1.5], Verdict::Failed),
            // The disk hangs.
            (&[8.0], Verdict::Failed),
        ];
        for (seconds, expected) in table {
            let voter = Voter::new("arb", VoteTimes::new(seconds.to_vec(), 1.0, Vec::new()));
            assert_eq!(voter.unwrap().check().verdict, expected, "{seconds:?}");
        }
    }
}
