//! The check of `twinadm qualify` that a guest survives an outage of the whole network, as when a switch reboots. The
//! test resource is cut off on all three nodes. Its guest has to be frozen when the lease expires, and then continue
//! without a boot.
//!
//! A *cut* makes a daemon drop the test resource's traffic for a fixed time. After a real outage, the Secondary gives
//! the old Primary a head start before it tries to take over. In this test the daemons still hear each other, so the
//! Secondary gives none; its cut lasts twice as long instead. The arbitrator, the third voter, is cut off first, so
//! that the Primary cannot get its vote and go on alone.

use std::time::Duration;

use replicator::types::GuestPhase;
use twinblk_api::{DRILL_DELAY, ResourceStatus, Verb};
use twinblk_host::rpc;
use twinblk_host::wait::{Deadline, Timeout};

use super::cut::predict_loss;
use super::failover::cut_time;
use super::{audit, wait_for_scratch};
use crate::client;
use crate::client::outage::Outage;
use crate::context::Failure;
use crate::tasks::qualify::guest;
use crate::tasks::qualify::outcome::Check;
use crate::tasks::qualify::run::Run;

pub(super) const ID: &str = "switch-outage";

pub(super) const TIME_NEEDED: Duration = Duration::from_secs(40);

/// What became of the guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SwitchOutcome {
    Continued,
    NotFrozen,
    Rebooted,
    Stuck,
}

/// Cuts all nodes off while the test guest runs on `host`, records what became of the guest, and then audits both
/// replicas for its acknowledged writes.
pub(super) fn check(
    run: &Run<'_>,
    host: &str,
    peer: &str,
    arbitrator: &str,
) -> Result<(), Failure> {
    let record = |check: Check| {
        run.record(check.about(host));
        Ok(())
    };
    let writes = || guest::writes_again(run, host, Timeout::Change.get());
    if !writes()? {
        return record(Check::failed(ID, "the guest does not write before the cut"));
    }
    // The cut is made only if the host's status predicts that the guest would be frozen.
    match Outage::of(&run.status(host)?, &run.scratch(host)?) {
        Outage::Frozen { .. } => {}
        Outage::Killed(reason) => {
            let why = format!(
                "an outage of the network would kill the guest: {}",
                reason.words()
            );
            return record(Check::warning(ID, why).next("twinadm what-if switch"));
        }
        _ => {
            let why = "it does not report that it can freeze the guest";
            return record(Check::skipped(ID, why).next("twinadm what-if switch"));
        }
    }
    // The cut lasts as long as the takeover after a loss of `host` is predicted to need, so the lease expires.
    let (fate, _) = predict_loss(run, host)?;
    let time = cut_time(fate.after_seconds);
    // The ledger lists the guest's acknowledged writes by boot, so a reboot raises this count.
    let boots = guest::ledger(run)?.boots();

    run.step(&format!("cutting all nodes off for {} s", time.as_secs()));
    let cuts = [(arbitrator, time), (host, time), (peer, 2 * time)];
    let begun = cuts.into_iter().try_for_each(|(node, time)| {
        let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        client::query(&run.on(node), rpc::verb(Verb::DrillScratch { time_ms })).map(drop)
    });
    let end = Deadline::after(DRILL_DELAY + 2 * time);
    let is_frozen = |scratch: &ResourceStatus| {
        let guest = scratch.guest.as_ref();
        guest.is_some_and(|guest| guest.phase() == GuestPhase::Frozen)
    };
    let was_frozen = wait_for_scratch(run, host, end.left(), is_frozen)?;
    run.pause(end.left())?;
    // A failure to begin a cut is returned only now, when the cuts that did begin have ended.
    begun?;
    let finding = SwitchOutcome::of(was_frozen, writes()?, guest::ledger(run)?.boots() > boots);
    record(finding.check(host, time))?;
    audit(run, "all nodes")
}

impl SwitchOutcome {
    fn of(was_frozen: bool, writes: bool, has_booted: bool) -> Self {
        match (was_frozen, writes, has_booted) {
            (_, _, true) => Self::Rebooted,
            (_, false, false) => Self::Stuck,
            (false, true, false) => Self::NotFrozen,
            (true, true, false) => Self::Continued,
        }
    }

    fn check(self, host: &str, cut: Duration) -> Check {
        let what = match self {
            Self::Continued => "was frozen, and continued without a boot",
            Self::NotFrozen => "was not seen frozen",
            Self::Rebooted => "was killed, and booted again",
            Self::Stuck => "writes no more",
        };
        let message = format!(
            "the guest {what}; its resource had no network for {} s",
            cut.as_secs()
        );
        match self {
            Self::Continued => Check::passed(ID, message),
            _ => Check::failed(ID, message).next(format!("on {host}: journalctl -u twinblkd")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::qualify::outcome::Verdict;

    #[test]
    fn only_a_guest_that_was_frozen_and_writes_on_in_the_same_boot_passes() {
        for case in 0..8 {
            let [was_frozen, writes, has_booted] = [4, 2, 1].map(|bit| case & bit != 0);
            let check =
                SwitchOutcome::of(was_frozen, writes, has_booted).check("a", Duration::ZERO);
            assert_eq!(check.verdict == Verdict::Passed, case == 0b110, "{check:?}");
        }
    }
}
