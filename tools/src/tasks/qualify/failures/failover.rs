//! The failover check of `twinadm qualify`: cuts a host off from the network while it runs the test guest, and measures
//! the time until the guest writes on the other host.
//!
//! The test guest writes numbered records without pause, so a record with a higher number shows that it runs again.
//! Afterwards the old QEMU must be gone, and an audit must find every acknowledged record on both replicas.
//!
//! The *cut* is the fixed time for which the host's daemon drops network traffic. The guest's disk is the *scratch
//! resource*, a temporary resource of the test.

use std::time::Duration;

use twinblk_host::wait::Timeout;

use super::cut::{Cut, Scope};
use super::{audit, is_mirroring, scratch_on, wait_for_scratch};
use crate::client::drill::shortest_drill;
use crate::context::Failure;
use crate::tasks::qualify::guest;
use crate::tasks::qualify::key_figures::FAILOVER_TIME;
use crate::tasks::qualify::outcome::{Check, Figure, Unit};
use crate::tasks::qualify::run::Run;
use crate::tasks::qualify::text::quantity;

pub(super) const ID: &str = "failover";

/// The time that this check takes besides the start of the guest: the cut, the resync and the audit.
const TIME_BESIDES_START: Duration = Duration::from_secs(30);

/// The shortest cut. Even with `fast` timing, it leaves the voters time to write their votes to disk.
const CUT_MIN: Duration = Duration::from_secs(5);

/// What has followed the cut.
#[derive(Clone, Debug, PartialEq)]
enum FailoverOutcome {
    /// The guest wrote on the other host this long after the cut began. Unless `is_exact`, that host could not be
    /// watched all the time, and the guest may have written earlier.
    Writes { after: Duration, is_exact: bool },
    /// The other host has not become Primary.
    NotTakenOver,
    /// The other host serves, but the guest does not write there, for the reason that its status gives.
    NotStarted(Option<String>),
    /// The guest writes on the other host, and its old process exists, too.
    NotKilled,
}

/// Cuts `host` off, watches `survivor` take the guest over, and records the result and the audit.
pub(super) fn check(run: &Run<'_>, host: &str, survivor: &str) -> Result<(), Failure> {
    let record = |check: Check| run.record(check.about(host));
    if run.arbitrator.is_none() {
        let why = "without an arbitrator no host takes over by itself";
        let next = "add one, or leave this stage out: twinadm qualify --only readiness,speed,guest";
        record(Check::skipped(ID, why).next(next));
        return Ok(());
    }
    // If no cut is possible, `begin` has recorded the reason as this check's result.
    let Some(cut) = Cut::begin(run, ID, host, host, cut_time)? else {
        return Ok(());
    };
    let mut finding = watch(run, &cut, survivor)?;
    run.pause(cut.until_end())?;
    if matches!(finding, FailoverOutcome::Writes { .. }) {
        run.step(&format!("waiting for {host} to rejoin"));
        wait_for_scratch(run, survivor, Timeout::Change.get(), is_mirroring)?;
        let has_process = || {
            scratch_on(run, host)
                .is_some_and(|status| status.guest.is_some_and(|status| status.pid.is_some()))
        };
        let has_ended = wait_for_scratch(run, host, Timeout::Query.get(), |status| {
            status
                .guest
                .as_ref()
                .is_none_or(|guest| guest.pid.is_none())
        })?;
        // A host that does not answer fails the audit instead.
        if !has_ended && has_process() {
            finding = FailoverOutcome::NotKilled;
        }
    }
    record(finding.check(host, survivor, cut.scope, cut.time));
    audit(run, host)
}

/// The time that a check needs on hosts that have taken up to `longest_start` to start the guest.
pub(super) fn time_needed(longest_start: Duration) -> Duration {
    TIME_BESIDES_START + longest_start.max(Timeout::Cluster.get())
}

/// How long to wait for the guest after the cut: at least twice its longest start, however little time is left.
fn start_timeout(time_left: Duration, longest_start: Duration) -> Duration {
    let usual = time_left.clamp(Timeout::Cluster.get(), Timeout::Change + Timeout::Cluster);
    usual.max(2 * longest_start)
}

/// The length of the cut, if the peer is predicted to take over after `takeover_seconds`.
pub(super) fn cut_time(takeover_seconds: Option<f64>) -> Duration {
    let takeover = takeover_seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    shortest_drill(takeover.unwrap_or_default()).max(CUT_MIN)
}

/// Waits until `survivor` has a record that is newer than the cut.
fn watch(run: &Run<'_>, cut: &Cut, survivor: &str) -> Result<FailoverOutcome, Failure> {
    let writes_within = |timeout| guest::writes(run, survivor, cut.last_record, timeout);
    let writes = |is_exact| FailoverOutcome::Writes {
        after: cut.since_begin(),
        is_exact,
    };
    // If this command runs on the isolated node, requests to the survivor fail until the cut ends.
    let was_unobservable = match writes_within(cut.until_end()) {
        Ok(true) => return Ok(writes(true)),
        Ok(false) => false,
        Err(_) => true,
    };
    run.pause(cut.until_end())?;
    // The old Primary gets its lease back when the cut ends, so a takeover that has not begun never comes.
    if !wait_for_scratch(run, survivor, Timeout::Thread.get(), |status| {
        status.is_primary()
    })? {
        return Ok(FailoverOutcome::NotTakenOver);
    }
    if was_unobservable && writes_within(Duration::ZERO)? {
        return Ok(writes(false));
    }
    if writes_within(start_timeout(run.time_left(), run.longest_start()))? {
        return Ok(writes(true));
    }
    let status = scratch_on(run, survivor).and_then(|status| status.guest);
    Ok(FailoverOutcome::NotStarted(status.map(|guest| {
        guest
            .failed
            .or(guest.why)
            .unwrap_or(format!("its state is {}", guest.state))
    })))
}

impl FailoverOutcome {
    fn check(&self, host: &str, survivor: &str, scope: Scope, cut: Duration) -> Check {
        let scope = scope.words();
        // Point to the journal: the scratch resource and its history are gone when the user reads the report.
        let log = |node: &str| format!("on {node}: journalctl -u twinblkd");
        match self {
            Self::Writes { after, is_exact } => {
                let seconds = after.as_secs_f64();
                let word = if *is_exact { "after" } else { "within" };
                let time = quantity(seconds, Unit::Seconds);
                let message = format!("the guest wrote on {survivor} {word} {time}; {scope}");
                let figure = Figure::seconds(FAILOVER_TIME, seconds);
                Check::passed(ID, message).with(figure)
            }
            Self::NotTakenOver => {
                let seconds = cut.as_secs();
                let message = format!("{survivor} did not take over within {seconds} s; {scope}");
                Check::failed(ID, message).next(format!(
                    "a restart of the daemon on {host} ends the cut early; otherwise a voter may be too slow: twinadm qualify --only speed"
                ))
            }
            Self::NotStarted(why) => {
                let why = why.as_ref().map(|why| format!(": {why}"));
                let message = format!(
                    "{survivor} took over, but the guest does not write there{}; {scope}",
                    why.unwrap_or_default()
                );
                Check::failed(ID, message).next(log(survivor))
            }
            Self::NotKilled => {
                let message = format!(
                    "the guest runs on {survivor}, but its process on {host} has not ended; {scope}"
                );
                Check::failed(ID, message).next(log(host))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use twinblk_quorum::controller::Timing;

    use super::super::cut::Reason;
    use super::*;
    use crate::tasks::qualify::outcome::Verdict;

    /// As a `post-promote` hook, `twinblk-fence` reboots a host that is silent for 20 s.
    #[test]
    fn a_cut_outlasts_the_takeover_but_wakes_no_fence_agent() {
        let all = [Timing::FAST, Timing::DEFAULT, Timing::RELAXED];
        let seconds = all.map(|it| cut_time(Some(it.grant.as_secs_f64())).as_secs());
        assert_eq!(seconds, [5, 5, 14]);
    }

    #[test]
    fn hosts_that_start_the_guest_slowly_get_the_time_for_it() {
        // Seconds: the longest start, the time left, the time needed, and the timeout.
        for (start, left, needed, timeout) in [
            (3, 400, 60, 90),
            (3, 45, 60, 45),
            (3, 0, 60, 30),
            (84, 400, 114, 168),
            (84, 45, 114, 168),
        ] {
            let [start, left] = [start, left].map(Duration::from_secs);
            assert_eq!(time_needed(start).as_secs(), needed);
            assert_eq!(start_timeout(left, start).as_secs(), timeout);
        }
    }

    #[test]
    fn only_a_guest_that_writes_on_the_other_host_alone_passes() {
        let scope = Scope::Scratch(Reason::OtherResources);
        let check = |finding: FailoverOutcome| finding.check("kvm-a", "kvm-b", scope, CUT_MIN);
        let after = Duration::from_millis(4500);
        let [exact, bound] =
            [true, false].map(|is_exact| check(FailoverOutcome::Writes { after, is_exact }));
        assert_eq!(exact.verdict, Verdict::Passed);
        assert!(exact.message.contains("on kvm-b after 4.5"), "{exact:?}");
        assert!(bound.message.contains("on kvm-b within 4.5"), "{bound:?}");
        assert!(
            exact
                .message
                .ends_with("only the scratch resource was cut off")
        );
        for (finding, cause) in [
            (
                FailoverOutcome::NotTakenOver,
                "kvm-b did not take over within 5 s",
            ),
            (
                FailoverOutcome::NotStarted(Some("no KVM".to_owned())),
                ": no KVM",
            ),
            (FailoverOutcome::NotKilled, "on kvm-a has not ended"),
        ] {
            let check = check(finding);
            assert_eq!(check.verdict, Verdict::Failed);
            assert!(check.message.contains(cause), "{check:?}");
        }
    }
}
