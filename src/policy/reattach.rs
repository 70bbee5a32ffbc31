//! Decides when this node's *replica*, its copy of a resource's volumes, is probed and attached again after its disk
//! has failed or was missing.
//!
//! For example, a RAID controller resets itself, and its disk is given up after five seconds. Half a minute later the
//! hung requests end, the disk answers *probes* (test reads) for a *probation* of two seconds, and the replica is
//! attached and resynced. Each relapse doubles the probation. A disk that keeps relapsing is *left out* until an
//! operator attaches it, since each relapse may stall its guest.
//!
//! The daemon calls [`Reattach::next`], carries out the [`Step`], and passes the result to [`Reattach::note`]. This
//! module only chooses the moment. Whether the replica's data are trusted is decided as for any attach.
//!
//! The *view* is the voters' record of the Primary and the in-sync replicas. R14 in docs/dev/rules.md requires a disk's
//! outstanding operations to end before it is used again.

use core::time::Duration;

use replicator::types::Instant;

/// For how long a disk must work after its first failure, and at most after a relapse.
const PROBATION_MIN: Duration = Duration::from_secs(2);
const PROBATION_MAX: Duration = Duration::from_secs(30);

/// A disk is left out when it fails after this many returns. Their probations take three minutes, so a fault of two
/// minutes cannot use them up.
pub const RETURNS_MAX: u32 = 10;

/// The probation of a full disk beyond [`RETURNS_MAX`]. It is not broken, but a full thin pool passes every probe.
const PROBATION_FULL: Duration = Duration::from_secs(300);

/// The least probation of a [`Stake::Stranded`] replica. Its guest loses nothing if the peer returns first.
const PROBATION_STRANDED: Duration = Duration::from_secs(10);
/// The same for [`Stake::StrandedWithLoss`]. It outlasts a passing fault of the peer.
const PROBATION_LOSSY: Duration = Duration::from_secs(150);

/// A replica that is up to date for this long begins with a clean record.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// The pauses between attaches that fail.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);

/// After a failure, a refusal is final only when it has come this often in a row, which takes over two minutes: read
/// errors can make the right disk look wrong.
const REFUSALS_MAX: u32 = 13;

/// The state of the replica on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replica {
    /// It is attached and in sync.
    UpToDate,
    /// It is attached, and not in sync yet.
    Behind,
    /// The disk of a Secondary hangs, and the Primary has gone on without it. It rejoins once it answers.
    Hanging,
    /// It has failed, and its devices are still open.
    Failed(Stake),
    /// Its devices are closed.
    Closed,
    /// It is out of use, and something has to end first: its operations (R14), an attach, or a vote about it.
    Unsettled,
    /// It is down or detached by command, or needs an administrator's decision.
    Unwanted,
}

/// What depends on a failed replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stake {
    /// Only redundancy: the resource is served without this replica.
    Spare,
    /// The view lists this replica as in sync, and the resource depends on it.
    Needed,
    /// This node is Primary and the view lists both replicas as in sync, but the peer does not serve the I/O in place
    /// of the failed disk.
    Stranded,
    /// Like `Stranded`, and some unflushed writes may exist only on the peer. Serving from this replica restarts the
    /// guest.
    StrandedWithLoss,
}

/// The result of a [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All devices can be read, and have space.
    Works,
    /// A device is no longer there.
    Gone,
    /// A probe has failed in another way.
    Fails,
    /// An attach has failed for a reason that may pass.
    NotAttached,
    /// An attach was refused for what is on the disk.
    Refused,
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Read from its devices.
    Probe,
    /// Close its devices.
    Release,
    /// Close its devices if they are open, and attach them.
    Attach,
    /// Report that it is in use again.
    Announce,
    /// Make no more attempts until a command asks for one.
    GiveUp,
}

/// The recent failures of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reattach {
    /// How often the replica was attached again after a failure, until it has been up to date for [`FORGET_AFTER`].
    returns: u32,
    up_to_date_since: Option<Instant>,
    outage: Option<Outage>,
}

/// One period in which the replica is out of use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Outage {
    /// When the probation began; `None` until a probe succeeds.
    works_since: Option<Instant>,
    /// The result of the probe that has just ended.
    probed: Option<Outcome>,
    /// The outage began with the failure of an attached replica, and not with one that was missing at the daemon's
    /// start.
    is_failure: bool,
    is_left_out: bool,
    /// Attaches that have failed in this outage. Each doubles the pause before the next.
    attempts: u32,
    /// How many attaches in a row were refused for what is on the disk.
    refusals: u32,
    retry_at: Instant,
}

impl Reattach {
    /// Whether the replica stays out because it keeps failing.
    pub fn is_left_out(&self) -> bool {
        self.outage.is_some_and(|outage| outage.is_left_out)
    }

    /// Takes the result of the last step.
    pub fn note(&mut self, now: Instant, outcome: Outcome) {
        let Some(outage) = &mut self.outage else {
            return;
        };
        match outcome {
            Outcome::Works | Outcome::Gone => {
                outage.works_since.get_or_insert(now);
                outage.probed = Some(outcome);
            }
            Outcome::Fails => outage.works_since = None,
            Outcome::NotAttached | Outcome::Refused => {
                outage.retry_at =
                    now.plus(doubled(RETRY_PAUSE_MIN, outage.attempts, RETRY_PAUSE_MAX));
                outage.attempts = outage.attempts.saturating_add(1);
                // Any other failure resets the count of consecutive refusals.
                outage.refusals = (outage.refusals + 1) * u32::from(outcome == Outcome::Refused);
            }
        }
    }

    /// The next step, once the last one has ended. `is_full`: the replica has failed for lack of space.
    pub fn next(&mut self, now: Instant, replica: Replica, is_full: bool) -> Option<Step> {
        if self
            .up_to_date_since
            .is_some_and(|since| now.since(since) >= FORGET_AFTER)
        {
            self.returns = 0;
        }
        self.up_to_date_since = self
            .up_to_date_since
            .or(Some(now))
            .filter(|_| replica == Replica::UpToDate);
        match replica {
            Replica::Unwanted => {
                *self = Self::default();
                None
            }
            Replica::UpToDate | Replica::Behind => {
                let outage = self.outage.take().filter(|outage| outage.is_failure)?;
                // Only a command attaches a disk that was left out.
                self.returns = if outage.is_left_out {
                    0
                } else {
                    self.returns.saturating_add(1)
                };
                (!outage.is_left_out).then_some(Step::Announce)
            }
            Replica::Unsettled => {
                // The probation starts again. It gives the peer time to return, which the peer cannot do while the
                // voters have no majority.
                if let Some(outage) = &mut self.outage {
                    (outage.works_since, outage.probed) = (None, None);
                }
                None
            }
            Replica::Hanging => {
                self.outage.get_or_insert_default().is_failure = true;
                // A disk that hangs for the first time may rejoin by itself. After a relapse it is closed, and gets a
                // probation.
                (self.returns > 0).then_some(Step::Release)
            }
            Replica::Failed(stake) => self.next_attempt(now, Some(stake), is_full),
            Replica::Closed => self.next_attempt(now, None, is_full),
        }
    }

    /// The next step for a replica that is out of use: probe it, attach it after its probation, or give up. `stake` is
    /// `None` if the devices are closed; an attach is then its own probe.
    fn next_attempt(&mut self, now: Instant, stake: Option<Stake>, is_full: bool) -> Option<Step> {
        let outage = self.outage.get_or_insert_default();
        outage.is_failure |= stake.is_some();
        // Only a replica that the resource can do without is left out. One that was closed for an attach which then
        // failed may be the only copy.
        let is_spare = stake.map_or(outage.attempts == 0, |stake| stake == Stake::Spare);
        let has_relapsed = is_spare && self.returns >= RETURNS_MAX;
        outage.is_left_out = has_relapsed && !is_full;
        // At the start of the daemon, the first refusal is final.
        if outage.refusals >= if outage.is_failure { REFUSALS_MAX } else { 1 } {
            return Some(Step::GiveUp);
        }
        if outage.is_left_out || now < outage.retry_at {
            return None;
        }
        let probation = doubled(PROBATION_MIN, self.returns, PROBATION_MAX);
        let probation = match stake {
            _ if has_relapsed => PROBATION_FULL,
            Some(Stake::Stranded) => probation.max(PROBATION_STRANDED),
            Some(Stake::StrandedWithLoss) => PROBATION_LOSSY,
            None if !outage.is_failure => Duration::ZERO,
            _ => probation,
        };
        match (stake, outage.probed.take()) {
            (None, _) => {
                let since = *outage.works_since.get_or_insert(now);
                return (now.since(since) >= probation).then_some(Step::Attach);
            }
            // A vanished device is normally closed and attached anew, since it cannot return under its old name while
            // it is open. But a Primary that closes an in-sync replica stops serving, although its peer may still take
            // over the I/O. So keep probing.
            (Some(Stake::Stranded | Stake::StrandedWithLoss), Some(Outcome::Gone)) => {
                outage.works_since = None
            }
            (_, Some(_))
                if outage
                    .works_since
                    .is_some_and(|since| now.since(since) >= probation) =>
            {
                return Some(Step::Attach);
            }
            _ => {}
        }
        Some(Step::Probe)
    }
}

fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPARE: Replica = Replica::Failed(Stake::Spare);

    #[derive(Default)]
    struct Disk {
        policy: Reattach,
        seconds: u64,
        is_full: bool,
    }

    impl Disk {
        fn now(&self) -> Instant {
            Instant::ZERO.plus(Duration::from_secs(self.seconds))
        }

        fn look(&mut self, replica: Replica) -> Option<Step> {
            self.policy.next(self.now(), replica, self.is_full)
        }

        /// Seconds until the next attach, if that comes within two hours.
        fn until_attach(
            &mut self,
            replica: Replica,
            probe: impl Fn(u64) -> Outcome,
        ) -> Option<u64> {
            for waited in 0..7200 {
                match self.look(replica) {
                    Some(Step::Attach) => return Some(waited),
                    Some(Step::Probe) => self.policy.note(self.now(), probe(waited)),
                    _ => {}
                }
                self.seconds += 1;
            }
            None
        }

        /// The same for a disk that passes every probe, and is attached then.
        fn relapse(&mut self, replica: Replica) -> Option<u64> {
            let waited = self.until_attach(replica, |_| Outcome::Works)?;
            assert_eq!(self.look(Replica::Behind), Some(Step::Announce));
            Some(waited)
        }

        fn worn_out() -> Self {
            let mut disk = Self::default();
            let waits = [(); RETURNS_MAX as usize].map(|()| disk.relapse(SPARE).unwrap());
            assert_eq!(waits, [2, 4, 8, 16, 30, 30, 30, 30, 30, 30]);
            disk
        }
    }

    #[test]
    fn a_disk_that_keeps_relapsing_is_left_out_until_a_command_attaches_it() {
        let mut disk = Disk::worn_out();
        assert_eq!(disk.relapse(SPARE), None);
        assert!(disk.policy.is_left_out());
        assert_eq!(disk.look(Replica::Behind), None);
        assert_eq!(disk.relapse(SPARE), Some(2));
    }

    #[test]
    fn neither_a_needed_disk_nor_a_full_one_is_left_out() {
        let mut disk = Disk::worn_out();
        assert_eq!(
            disk.until_attach(Replica::Failed(Stake::Needed), |_| Outcome::Works),
            Some(30)
        );
        disk.policy.note(disk.now(), Outcome::NotAttached);
        assert_eq!(disk.relapse(Replica::Closed), Some(1));
        disk.is_full = true;
        assert_eq!(disk.relapse(SPARE), Some(300));
    }

    #[test]
    fn only_an_hour_in_sync_clears_the_record() {
        for (state, next) in [(Replica::UpToDate, Some(2)), (Replica::Behind, None)] {
            let mut disk = Disk::worn_out();
            disk.look(state);
            disk.seconds += 3600;
            assert_eq!(disk.relapse(SPARE), next);
        }
    }

    #[test]
    fn a_failed_probe_restarts_the_probation() {
        let flaps = |second| match second < 120 && second % 2 == 1 {
            true => Outcome::Fails,
            false => Outcome::Works,
        };
        assert_eq!(Disk::default().until_attach(SPARE, flaps), Some(122));
    }

    #[test]
    fn the_wait_for_the_peer_begins_again_with_the_majority() {
        let (mut disk, stranded) = (Disk::default(), Replica::Failed(Stake::StrandedWithLoss));
        disk.look(stranded);
        disk.policy.note(disk.now(), Outcome::Works);
        assert_eq!(disk.relapse(Replica::Unsettled), None);
        assert_eq!(disk.relapse(stranded), Some(150));
    }

    #[test]
    fn each_state_waits_for_its_evidence() {
        for (replica, works, gone) in [
            (SPARE, Some(2), Some(2)),
            (Replica::Failed(Stake::Needed), Some(2), Some(2)),
            (Replica::Failed(Stake::Stranded), Some(10), None),
            (Replica::Failed(Stake::StrandedWithLoss), Some(150), None),
            (Replica::Unsettled, None, None),
            (Replica::Hanging, None, None),
            (Replica::Unwanted, None, None),
        ] {
            let waits = [Outcome::Works, Outcome::Gone, Outcome::Fails]
                .map(|outcome| Disk::default().until_attach(replica, |_| outcome));
            assert_eq!(waits, [works, gone, None], "{replica:?}");
        }
    }

    #[test]
    fn a_secondary_that_hangs_again_and_again_is_left_out_too() {
        let mut disk = Disk::default();
        assert_eq!(disk.look(Replica::Hanging), None);
        assert_eq!(disk.look(Replica::Behind), Some(Step::Announce));
        for returns in 1..=RETURNS_MAX {
            assert_eq!(disk.look(Replica::Hanging), Some(Step::Release));
            assert_eq!(
                disk.relapse(Replica::Closed).is_some(),
                returns < RETURNS_MAX
            );
        }
        assert!(disk.seconds > 120 && disk.policy.is_left_out());
    }

    #[test]
    fn a_missing_disk_is_tried_until_its_refusal_lasts() {
        use Outcome::{NotAttached, Refused};
        let mut disk = Disk::default();
        disk.look(Replica::Closed);
        disk.policy.note(disk.now(), Refused);
        assert_eq!(
            disk.look(Replica::Closed),
            Some(Step::GiveUp),
            "it has not failed"
        );
        disk.look(Replica::Unwanted);
        disk.until_attach(SPARE, |_| Outcome::Gone);
        let waits = [NotAttached, Refused, NotAttached, Refused, Refused, Refused].map(|outcome| {
            let waited = disk.until_attach(Replica::Closed, |_| unreachable!());
            disk.policy.note(disk.now(), outcome);
            waited.unwrap()
        });
        assert_eq!(waits, [0, 1, 2, 4, 8, 15]);
        for _ in 3..REFUSALS_MAX {
            assert_eq!(
                disk.until_attach(Replica::Closed, |_| unreachable!()),
                Some(15)
            );
            disk.policy.note(disk.now(), Refused);
        }
        assert_eq!(disk.look(Replica::Closed), Some(Step::GiveUp));
    }
}
