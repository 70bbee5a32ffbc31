//! Decides whether the peer may receive a *resource* (a set of replicated disks) and its *workload* (a guest or
//! service), for every kind of planned move.
//!
//! For example, this host has lost its uplink and wants to move a guest, but the peer lacks the guest's bridge, or does
//! not answer. Shutting that guest down would gain nothing, so it stays.
//!
//! The caller fills [`PeerFacts`] with yes, no or unknown for each [`Requirement`]. One table, in `rule`, says how
//! strictly each requirement applies to each [`Reason`] for the move and each kind of [`Load`]. Whether the peer's
//! replica is fit to serve is checked separately, by the controller that changes the Primary.
//!
//! A node in *standby* is being emptied of resources. *Failback* is the automatic move to a resource's preferred node,
//! after that node has been healthy for the *hold-down* time.

#[cfg(test)]
mod tests;

use super::evidence::Fact;

/// Why a resource moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// `twinadm move`.
    Move,
    /// `twinadm node drain`.
    Drain,
    /// This host shuts down, so a guest that stays is stopped anyway.
    Evacuation,
    /// The peer is the preferred node.
    Failback,
    /// The guest ran on the peer before that host's reboot.
    Return,
    /// `apart-from` separates the guest from another one here.
    Separation,
    /// This host has lost the network of its guests.
    NetworkLoss,
    /// The same, but the resource has left and come back during this outage.
    NetworkLossAgain,
    /// The guest does not start here.
    FailedStart,
}

/// What travels with the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Nothing: it has no workload, or that is off.
    Volume,
    /// A workload that is stopped here, and started there.
    Restart,
    /// A guest that migrates live.
    Live,
}

/// Something that may have to hold on the peer, in the order of checking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requirement {
    /// It has sent its status.
    Answers,
    /// It has not entered standby since the move began.
    NotDrainedMeanwhile,
    /// It is not in standby.
    InService,
    /// Maintenance is off, and automation is not frozen.
    Automated,
    /// Its own configuration and its operators want the failback.
    WantsFailback,
    /// The peer accepts the return of a guest that has moved here and failed to start.
    TakesBack,
    /// For the whole hold-down time, it has reached as many of the `[quorum] ping` addresses as this host.
    ReachesAsMuch,
    /// It reaches more of the `[quorum] ping` addresses than this host.
    ReachesMore,
    /// Its configuration has the workload.
    Configured,
    /// It starts the workload without a command.
    StartsAutomatically,
    /// Its hypervisor knows the workload, and has memory for it.
    CanStart,
    /// The workload's last start there has not failed.
    NoFailedStart,
    /// Its hook `pre-promote` agrees, if it has one. This requirement and the following ones are not in the peer's
    /// status, so the peer has to be asked.
    HookAgrees,
    /// It has the networks, files and devices that the workload needs.
    Ready,
    /// Nothing prevents a live migration to it.
    CanMigrate,
}

impl Requirement {
    const ALL: [Self; 15] = [
        Self::Answers,
        Self::NotDrainedMeanwhile,
        Self::InService,
        Self::Automated,
        Self::WantsFailback,
        Self::TakesBack,
        Self::ReachesAsMuch,
        Self::ReachesMore,
        Self::Configured,
        Self::StartsAutomatically,
        Self::CanStart,
        Self::NoFailedStart,
        Self::HookAgrees,
        Self::Ready,
        Self::CanMigrate,
    ];
}

/// Which requirements the peer meets. Each is unknown until it is set.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerFacts([Fact; Requirement::ALL.len()]);

impl PeerFacts {
    /// Records whether the peer meets `requirement`.
    pub fn set(&mut self, requirement: Requirement, fact: impl Into<Fact>) {
        self.0[requirement as usize] = fact.into();
    }
}

/// Why the resource stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The peer does not meet this.
    Unmet(Requirement),
    /// It is not known whether it does.
    Unknown(Requirement),
}

/// How strictly a requirement applies to one kind of move.
#[derive(Clone, Copy)]
enum Rule {
    /// Only a yes permits the move.
    Must,
    /// Only a no prevents the move. Used where a failed attempt stops no guest that would otherwise run.
    Veto,
    /// The requirement does not apply.
    Skip,
}

/// Whether the peer may receive a resource.
///
/// # Errors
/// The first requirement that stands in the way.
pub fn may_receive(reason: Reason, load: Load, facts: &PeerFacts) -> Result<(), Objection> {
    Requirement::ALL.into_iter().try_for_each(|requirement| {
        match (
            rule(requirement, reason, load),
            facts.0[requirement as usize],
        ) {
            (Rule::Must | Rule::Veto, Fact::No) => Err(Objection::Unmet(requirement)),
            (Rule::Must, Fact::Unknown) => Err(Objection::Unknown(requirement)),
            (Rule::Skip, _) | (_, Fact::Yes) | (Rule::Veto, Fact::Unknown) => Ok(()),
        }
    })
}

/// The table of how strictly `requirement` applies. A row is a requirement and a load. The columns are the reasons:
/// move, drain, evacuation, failback, relocation (return or separation), network loss, repeated network loss, and
/// failed start.
fn rule(requirement: Requirement, reason: Reason, load: Load) -> Rule {
    use Load::{Live, Restart, Volume};
    use Requirement as R;
    use Rule::{Must, Skip, Veto};

    #[rustfmt::skip]
    let [by_hand, drain, evacuation, failback, relocation, loss, loss_again, failed_start] = match (requirement, load) {
        //                                  move  drain evac. failb reloc loss  again failed
        (R::Answers, Volume)            => [Skip, Skip, Must, Must, Must, Must, Must, Must],
        (R::Answers, _)                 => [Must, Must, Must, Must, Must, Must, Must, Must],
        (R::NotDrainedMeanwhile, _)     => [Veto, Veto, Skip, Skip, Skip, Skip, Skip, Skip],
        (R::InService, Volume)          => [Skip, Skip, Must, Must, Must, Must, Must, Skip],
        (R::InService, _)               => [Skip, Must, Must, Must, Must, Must, Must, Skip],
        (R::Automated, _)               => [Skip, Skip, Skip, Must, Must, Must, Must, Skip],
        (R::WantsFailback, _)           => [Skip, Skip, Skip, Must, Skip, Skip, Skip, Skip],
        (R::TakesBack, _)               => [Skip, Skip, Skip, Skip, Skip, Skip, Skip, Must],
        (R::ReachesAsMuch, _)           => [Skip, Skip, Skip, Must, Must, Skip, Skip, Skip],
        (R::ReachesMore, _)             => [Skip, Skip, Skip, Skip, Skip, Must, Must, Skip],
        (R::Configured, Restart)        => [Must, Must, Must, Must, Must, Must, Must, Must],
        (R::Configured, _)              => [Skip, Skip, Skip, Skip, Skip, Skip, Skip, Skip],
        (R::StartsAutomatically, _)     => [Skip, Skip, Skip, Skip, Must, Must, Must, Skip],
        (R::CanStart, Volume)           => [Skip, Skip, Skip, Skip, Must, Must, Must, Skip],
        (R::CanStart, Restart)          => [Must, Must, Veto, Must, Must, Must, Must, Veto],
        (R::CanStart, Live)             => [Veto, Veto, Veto, Veto, Must, Must, Must, Veto],
        (R::NoFailedStart, _)           => [Skip, Skip, Skip, Skip, Must, Skip, Must, Skip],
        (R::HookAgrees, Volume)         => [Veto, Veto, Veto, Veto, Veto, Veto, Veto, Veto],
        (R::Ready, Volume)              => [Skip, Skip, Skip, Skip, Skip, Skip, Skip, Skip],
        (R::HookAgrees | R::Ready, _)   => [Must, Must, Veto, Must, Must, Must, Must, Veto],
        (R::CanMigrate, Live)           => [Veto, Veto, Veto, Veto, Veto, Veto, Veto, Veto],
        (R::CanMigrate, _)              => [Skip, Skip, Skip, Skip, Veto, Skip, Skip, Skip],
    };
    match reason {
        Reason::Move => by_hand,
        Reason::Drain => drain,
        Reason::Evacuation => evacuation,
        Reason::Failback => failback,
        Reason::Return | Reason::Separation => relocation,
        Reason::NetworkLoss => loss,
        Reason::NetworkLossAgain => loss_again,
        Reason::FailedStart => failed_start,
    }
}
