//! Decides whether a guest or service would survive the death of its host. `status`, `guest list`, the metrics and
//! `what-if` all show the answer of [`prospect`].
//!
//! The *successor* is the host that would take over. Only it knows its votes, its settings and its free memory, so it
//! judges, and the Primary repeats its answer.
//!
//! Invariant: the answer is yes only if every fact is known. A certain obstacle goes before a doubt.

use replicator::types::Failover;
use twinblk_api::{SurvivalReason, SurvivalVerdict};
use twinblk_quorum::controller::Blocker;

/// The role of the answering host for the guest's resource, its set of replicated disks.
#[derive(Clone, Copy, Debug)]
pub enum Standpoint {
    /// It does not hear the other host.
    Alone,
    /// Neither host serves the resource.
    Unserved,
    /// It serves the resource.
    Primary { is_successor_in_sync: bool },
    /// It would have to take over.
    Successor(SuccessorFacts),
}

/// What the successor knows.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct SuccessorFacts {
    /// Why the successor's quorum logic would not take the resource over; `None` if it would.
    pub blocker: Option<Blocker>,
    /// The successor and the arbitrator, the third voter, can both write their votes to disk. A takeover needs both
    /// votes.
    pub can_record_votes: bool,
    /// The configured failover mode. With `Manual`, only an operator promotes a node.
    pub failover: Failover,
    /// Writes are acknowledged before it has them: protocol A.
    pub lags: bool,
    /// The successor has the hook `pre-promote`, a script that may veto the takeover.
    pub has_veto_hook: bool,
    /// `on-failover` lets it start the guest.
    pub starts: bool,
    /// An operator has stopped the guest.
    pub is_stopped: bool,
    /// It has memory for the guest, also if all guests of the other host arrive together.
    pub has_memory: bool,
    pub fitness: Fitness,
}

/// Whether the successor has everything else that the guest needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fitness {
    Fit,
    Unfit,
    /// The last start there has failed, or it lacks something that a hook may provide.
    Doubtful,
    Unchecked,
}

/// The verdict, and the reason why it is not an unconditional yes.
pub type Prospect = (SurvivalVerdict, Option<SurvivalReason>);

/// Whether the guest would run on the other host after its own has died, without any command.
pub fn prospect(standpoint: Standpoint) -> Prospect {
    use SurvivalReason as Reason;
    use SurvivalVerdict::{No, Unknown, Yes};
    let facts = match standpoint {
        Standpoint::Alone => return (No, Some(Reason::HostAway)),
        Standpoint::Unserved => return (No, Some(Reason::Unserved)),
        Standpoint::Primary {
            is_successor_in_sync: true,
        } => return (Unknown, Some(Reason::Unchecked)),
        Standpoint::Primary { .. } => return (No, Some(Reason::Replica)),
        Standpoint::Successor(facts) => facts,
    };
    if let Some(blocker) = facts.blocker {
        return (No, Some(reason_of(blocker, facts.failover)));
    }
    let fitness = facts.fitness;
    // The first rule that applies gives the verdict. Under protocol A the guest survives, but may lose its last writes.
    let rules = [
        (!facts.can_record_votes, No, Reason::Quorum),
        (!facts.starts, No, Reason::Leave),
        (fitness == Fitness::Unfit, No, Reason::NotReady),
        (facts.is_stopped, No, Reason::Stopped),
        (!facts.has_memory, No, Reason::Memory),
        (fitness == Fitness::Unchecked, Unknown, Reason::Unchecked),
        (fitness == Fitness::Doubtful, Unknown, Reason::NotReady),
        (facts.has_veto_hook, Unknown, Reason::Hook),
        (facts.lags, Yes, Reason::Protocol),
    ];
    let first = rules.into_iter().find(|(applies, ..)| *applies);
    first.map_or((Yes, None), |(_, verdict, reason)| (verdict, Some(reason)))
}

/// Maps the cause of a refused takeover to the reason that is shown. `ByHandOnly` means that the takeover needs an
/// operator.
fn reason_of(blocker: Blocker, failover: Failover) -> SurvivalReason {
    match blocker {
        Blocker::NotUp
        | Blocker::NoReplica
        | Blocker::NotInSync { .. }
        | Blocker::Ineligible
        | Blocker::OtherDevice
        | Blocker::OutsideWrites
        | Blocker::WrongReplica
        | Blocker::PeerKeptMore { .. } => SurvivalReason::Replica,
        Blocker::ByHandOnly { .. } if failover == Failover::Manual => SurvivalReason::Manual,
        // With an arbitrator and another setting, only a possible loss of writes needs an operator.
        Blocker::ByHandOnly {
            has_arbitrator: true,
        } => SurvivalReason::Protocol,
        Blocker::ByHandOnly { .. } | Blocker::NoQuorum { .. } | Blocker::NoVote => {
            SurvivalReason::Quorum
        }
        Blocker::Standby => SurvivalReason::Standby,
        Blocker::Maintenance => SurvivalReason::Maintenance,
        Blocker::Frozen => SurvivalReason::Frozen,
        _ => SurvivalReason::Other,
    }
}

#[cfg(test)]
mod tests {
    use SurvivalReason as Reason;
    use SurvivalVerdict::{No, Unknown, Yes};

    use super::*;

    const HEALTHY: SuccessorFacts = SuccessorFacts {
        blocker: None,
        can_record_votes: true,
        failover: Failover::Auto,
        lags: false,
        has_veto_hook: false,
        starts: true,
        is_stopped: false,
        has_memory: true,
        fitness: Fitness::Fit,
    };

    type Change = fn(&mut SuccessorFacts);

    const fn by_hand(has_arbitrator: bool) -> Blocker {
        Blocker::ByHandOnly { has_arbitrator }
    }

    const CHANGES: [(Change, SurvivalVerdict, Reason); 16] = [
        (
            |f| f.blocker = Some(Blocker::NoReplica),
            No,
            Reason::Replica,
        ),
        (
            |f| f.blocker = Some(Blocker::NoQuorum { seen: 1 }),
            No,
            Reason::Quorum,
        ),
        (|f| f.blocker = Some(by_hand(false)), No, Reason::Quorum),
        (|f| f.blocker = Some(by_hand(true)), No, Reason::Protocol),
        (|f| f.blocker = Some(Blocker::Standby), No, Reason::Standby),
        (
            |f| f.blocker = Some(Blocker::Maintenance),
            No,
            Reason::Maintenance,
        ),
        (|f| f.blocker = Some(Blocker::Frozen), No, Reason::Frozen),
        (|f| f.can_record_votes = false, No, Reason::Quorum),
        (|f| f.starts = false, No, Reason::Leave),
        (|f| f.fitness = Fitness::Unfit, No, Reason::NotReady),
        (|f| f.is_stopped = true, No, Reason::Stopped),
        (|f| f.has_memory = false, No, Reason::Memory),
        (
            |f| f.fitness = Fitness::Unchecked,
            Unknown,
            Reason::Unchecked,
        ),
        (|f| f.fitness = Fitness::Doubtful, Unknown, Reason::NotReady),
        (|f| f.has_veto_hook = true, Unknown, Reason::Hook),
        (|f| f.lags = true, Yes, Reason::Protocol),
    ];

    fn after(changes: &[Change]) -> Prospect {
        let mut facts = HEALTHY;
        for change in changes {
            change(&mut facts);
        }
        prospect(Standpoint::Successor(facts))
    }

    #[test]
    fn each_fact_has_its_verdict_and_no_other_fact_turns_that_into_yes() {
        assert_eq!(after(&[]), (Yes, None));
        for (change, verdict, reason) in CHANGES {
            assert_eq!(after(&[change]), (verdict, Some(reason)));
            for (other, ..) in CHANGES {
                let (together, _) = after(&[other, change]);
                assert!(together != Yes || verdict == Yes, "{reason:?}");
                assert!(together == No || verdict != No, "{reason:?}");
            }
        }
    }

    #[test]
    fn a_primary_never_says_yes_by_itself() {
        let verdicts = [true, false].map(|is_successor_in_sync| {
            prospect(Standpoint::Primary {
                is_successor_in_sync,
            })
            .0
        });
        assert_eq!(verdicts, [Unknown, No]);
    }
}
