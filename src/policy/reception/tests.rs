//! Checks every cell of the table against the rules in words.

use super::Reason::*;
use super::Requirement::*;
use super::*;

const REASONS: [Reason; 9] = [
    Move,
    Drain,
    Evacuation,
    Failback,
    Return,
    Separation,
    NetworkLoss,
    NetworkLossAgain,
    FailedStart,
];

/// The decision for a peer that meets all other requirements.
fn decide(
    reason: Reason,
    load: Load,
    requirement: Requirement,
    fact: Fact,
) -> Result<(), Objection> {
    let mut facts = PeerFacts([Fact::Yes; Requirement::ALL.len()]);
    facts.set(requirement, fact);
    may_receive(reason, load, &facts)
}

fn matters(reason: Reason, load: Load, requirement: Requirement) -> bool {
    let (runs, is_command) = (load != Load::Volume, matches!(reason, Move | Drain));
    let is_loss = matches!(reason, NetworkLoss | NetworkLossAgain);
    let is_relocation = matches!(reason, Return | Separation);
    let is_optional = is_loss || is_relocation || reason == Failback;
    match requirement {
        Answers => runs || !is_command,
        NotDrainedMeanwhile => is_command,
        InService => is_optional || reason == Evacuation || reason == Drain && runs,
        Automated => is_optional,
        WantsFailback => reason == Failback,
        TakesBack => reason == FailedStart,
        ReachesAsMuch => is_optional && !is_loss,
        ReachesMore => is_loss,
        Configured => load == Load::Restart,
        StartsAutomatically => is_loss || is_relocation,
        CanStart => runs || is_loss || is_relocation,
        // An unreachable guest has little to lose, but must not go to and fro for as long as the outage lasts.
        NoFailedStart => is_relocation || reason == NetworkLossAgain,
        HookAgrees => true,
        Ready => runs,
        CanMigrate => load == Load::Live || is_relocation,
    }
}

#[test]
fn a_no_prevents_exactly_the_moves_that_it_concerns() {
    for reason in REASONS {
        for load in [Load::Volume, Load::Restart, Load::Live] {
            for requirement in Requirement::ALL {
                let [yes, no, unknown] =
                    Fact::ALL.map(|fact| decide(reason, load, requirement, fact));
                let expected =
                    matters(reason, load, requirement).then_some(Objection::Unmet(requirement));
                assert_eq!((yes, no.err()), (Ok(()), expected), "{reason:?} {load:?}");
                assert!(unknown.is_ok() || no.is_err());
            }
        }
    }
}

#[test]
fn unknown_never_permits_stopping_a_guest_that_would_otherwise_run() {
    for reason in REASONS
        .into_iter()
        .filter(|reason| !matches!(reason, Evacuation | FailedStart))
    {
        for requirement in Requirement::ALL {
            // The first is known whenever the peer answers, and a restart needs no migration.
            let is_exempt = matches!(requirement, NotDrainedMeanwhile | CanMigrate);
            if matters(reason, Load::Restart, requirement) && !is_exempt {
                let decided = decide(reason, Load::Restart, requirement, Fact::Unknown);
                assert_eq!(decided, Err(Objection::Unknown(requirement)), "{reason:?}");
            }
        }
    }
}

#[test]
fn a_silent_peer_gets_only_a_volume_and_only_by_command() {
    for reason in REASONS {
        let permits = |load| may_receive(reason, load, &PeerFacts::default()).is_ok();
        assert_eq!(permits(Load::Volume), matches!(reason, Move | Drain));
        assert!(!permits(Load::Restart) && !permits(Load::Live));
    }
}
