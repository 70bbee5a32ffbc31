//! Explains to people what the controller refuses or waits for: why, and what to do next.
//!
//! The controller is the consensus logic that decides which node is Primary. It answers an *order*, such as `primary`
//! or `move`, with typed reasons ([`Blocker`]), each of which has one match arm here. A *view* is a numbered decision
//! of the voters (both hosts and the arbitrator) on who is Primary and which replicas are in sync. An order is
//! *undecided* if its vote has begun but has no result yet.

use core::time::Duration;

use replicator::types::{NodeId, ViewNumber};

use twinblk_quorum::controller::{Blocker, Command, Keeper, OrderRefusal, Precondition};

/// The first reason of every undecided order. It is a reason as well as a headline, since a command with several steps
/// passes on only the reasons of a failed step.
pub(crate) const MAY_TAKE_EFFECT: &str = "it may still take effect";

/// A refusal in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Explanation {
    /// What was not done.
    pub(crate) what: String,
    /// Why, one reason a line.
    pub(crate) why: Vec<String>,
    /// What to do next, one step a line; never empty.
    pub(crate) next: Vec<String>,
}

/// Names for people, which the controller does not know.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Names<'a> {
    /// The resource.
    pub(crate) resource: &'a str,
    /// This node.
    pub(crate) node: &'a str,
    /// The id of this node.
    pub(crate) node_id: NodeId,
    /// The other data node.
    pub(crate) peer: &'a str,
    /// The third voter, if the cluster has one.
    pub(crate) arbitrator: Option<&'a str>,
    /// What runs on the resource: `guest` or `service`.
    pub(crate) workload: &'static str,
    /// The output with which the hook `pre-promote` has refused, if it is to be quoted.
    pub(crate) hook_output: Option<&'a str>,
}

impl Names<'_> {
    /// The other voters, of which one would make a majority with this node.
    pub(crate) fn other_voters(&self) -> String {
        match self.arbitrator {
            Some(_) => format!("{} or the arbitrator", self.peer),
            None => self.peer.to_owned(),
        }
    }

    /// The advice to force a promotion, for when no other voter will return.
    pub(crate) fn last_resort(&self) -> String {
        let lost = match self.arbitrator {
            Some(_) => "both are lost permanently".to_owned(),
            None => format!("{} is dead", self.peer),
        };
        format!(
            "if {lost}, see what force would lose: twinadm primary {} --force",
            self.resource
        )
    }

    /// The name of the voter that `order` is about, or a placeholder.
    fn voter_of(&self, order: Command) -> &str {
        match order {
            Command::ReadmitVoter(voter) | Command::ReplaceVoter(voter) => match voter {
                _ if voter == self.node_id => self.node,
                _ if voter.is_data() => self.peer,
                _ => self.arbitrator.unwrap_or("NODE"),
            },
            _ => "NODE",
        }
    }

    /// The command line that gives an order again.
    fn command(&self, order: Command) -> String {
        match order {
            Command::Move => format!("twinadm move {} {}", self.resource, self.peer),
            Command::Force => format!("twinadm primary {} --force", self.resource),
            Command::ReadmitVoter(_) | Command::ReplaceVoter(_) => {
                format!("twinadm {} {}", order.word(), self.voter_of(order))
            }
            _ => format!("twinadm {} {}", order.word(), self.resource),
        }
    }

    /// The headline for an order that has neither succeeded nor been refused.
    pub(crate) fn undecided(&self, order: Command) -> String {
        let Names { resource, node, .. } = self;
        format!("{} {resource} on {node} is undecided", order.word())
    }

    /// Explains the refusal to the person who gave `order`.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn explain(&self, refusal: &OrderRefusal, order: Command) -> Explanation {
        let Names { resource, node, .. } = self;
        let verb = order.word();
        let one = |what: String, why: &str, next: String| Explanation {
            what,
            why: vec![why.to_owned()],
            next: vec![next],
        };
        match refusal {
            OrderRefusal::UnknownResource => one(
                format!("no resource {resource} on {node}"),
                "it is not in this node's configuration",
                "twinadm status".to_owned(),
            ),
            OrderRefusal::Busy => one(
                format!("{verb} {resource}: another command for it is still running on {node}"),
                "only one command for a resource can run at a time",
                format!("wait until it ends, then: {}", self.command(order)),
            ),
            OrderRefusal::Superseded => one(
                format!("{verb} {resource} was cancelled on {node}"),
                "a later command for the resource replaced it",
                format!("twinadm status {resource}"),
            ),
            OrderRefusal::Blocked { blockers, waited } => {
                explain_blocked(order, self, blockers, *waited)
            }
            OrderRefusal::Undecided { blockers, waited } => {
                let mut explanation = explain_blocked(order, self, blockers, *waited);
                explanation.what = self.undecided(order);
                explanation.why.insert(0, MAY_TAKE_EFFECT.to_owned());
                explanation
            }
        }
    }

    /// The reason in one line.
    pub(crate) fn why(&self, blocker: Blocker) -> String {
        // The same for every order.
        self.advice(blocker, Command::Primary).0
    }

    /// What the person who gave `order` can do about it, one step a line.
    pub(crate) fn next_steps(&self, blocker: Blocker, order: Command) -> Vec<String> {
        let (_, steps) = self.advice(blocker, order);
        debug_assert!(!steps.is_empty(), "every blocker has a next step");
        steps
    }

    /// The reason in one line, and what the person who gave `order` can do about it.
    fn advice(&self, blocker: Blocker, order: Command) -> (String, Vec<String>) {
        let (resource, node, peer) = (self.resource, self.node, self.peer);
        let voter = self.voter_of(order);
        let again = || format!("then: {}", self.command(order));
        let by_hand = || format!("twinadm primary {resource} --node {node}");
        // Steps that several reasons have in common.
        let look = || vec![format!("twinadm status {resource}"), again()];
        let look_at_peer = || {
            vec![
                format!("check {peer}: twinadm status {resource} --node {peer}"),
                again(),
            ]
        };
        let serve_on_peer = || {
            vec![
                format!("on {peer}: twinadm primary {resource}"),
                format!(
                    "{node} then resyncs automatically; to wait for it: twinadm wait-sync {resource}"
                ),
                format!(
                    "if {peer} is lost permanently, see what force would lose: twinadm primary {resource} --force"
                ),
            ]
        };
        let begin_again = || {
            vec![
                "bring back the voters that knew it, or".to_owned(),
                format!(
                    "create new metadata on both nodes (the disks keep their data): twinadm down {resource}, twinadm \
                 create-md {resource} --force, twinadm up {resource}"
                ),
                format!(
                    "then, on the node with the good data: twinadm primary {resource}; the data is copied to the \
                 other node"
                ),
            ]
        };
        match &blocker {
            Blocker::NotUp => (
                format!("the resource is not up on {node}"),
                vec![format!("twinadm up {resource}"), again()],
            ),
            Blocker::NoReplica => (
                format!("no backing device is attached on {node}"),
                vec![format!("twinadm attach {resource}"), again()],
            ),
            Blocker::Ineligible => (
                format!("the replica on {node} is incomplete: it records an unfinished resync or a disk failure"),
                match order {
                    // Force asks only whether the disk works.
                    Command::Force => vec![format!("once its disk works again: twinadm attach {resource}"), again()],
                    _ => serve_on_peer(),
                },
            ),
            Blocker::OtherDevice => (
                format!(
                    "the disk on {node} is not the one used before, or was restored from a backup, so it may not hold \
                     the newest data"
                ),
                vec![
                    format!(
                        "if the disk on {peer} is unchanged, on {peer}: twinadm primary {resource}; everything is then \
                         copied from there"
                    ),
                    format!(
                        "if this disk has the newest data (it is the old disk, or a complete copy of it), or both were \
                         restored and you want to keep this one, on {node}: twinadm down {resource}, twinadm repair-md \
                         {resource} --yes, twinadm up {resource}, twinadm primary {resource} --force"
                    ),
                ],
            ),
            Blocker::OutsideWrites => (
                format!(
                    "somebody wrote directly to the disk of {node} while twinblk did not use it, so the disks of \
                     {node} and {peer} differ"
                ),
                vec![
                    format!("to keep the data of {node}: twinadm primary {resource} --force"),
                    format!("to keep the data of {peer}, on {peer}: twinadm primary {resource}"),
                    format!("then copy it to the other node: twinadm split-brain show {resource}"),
                ],
            ),
            Blocker::WrongReplica => (
                format!("the replica attached on {node} is not the one that was last in sync"),
                serve_on_peer(),
            ),
            Blocker::NotBlank => (
                format!("the replica on {node} was in use before, but no voter knows its resource"),
                begin_again(),
            ),
            Blocker::PeerNotBlank => (
                format!("the replica on {peer} was in use before, but no voter knows its resource"),
                begin_again(),
            ),
            Blocker::LeftOver { here } => {
                let place = if *here { node } else { peer };
                (
                    format!("the replica on {place} belongs to a removed resource that had the same name"),
                    vec![format!("to see what to do with it: twinadm status {resource}")],
                )
            }
            Blocker::NotInSync { view, returns } => (left_out(*view, node, *returns), serve_on_peer()),
            Blocker::PeerKeptMore { keeper, ahead } => (
                lost_writes(*keeper, *ahead, self),
                match ahead {
                    true => vec![
                        format!("to continue with the data of {peer}, on {peer}: twinadm primary {resource}"),
                        format!(
                            "to continue with the data of {node}, see what force would lose: twinadm primary \
                             {resource} --force"
                        ),
                    ],
                    false => vec![
                        format!("on {peer}: twinadm primary {resource}"),
                        format!(
                            "if {peer} runs without its disk, on {peer}: twinadm up {resource} && twinadm attach \
                             {resource}"
                        ),
                        format!(
                            "if {peer} or its disk is lost permanently, on {node}, see what force would lose: twinadm \
                             primary {resource} --force"
                        ),
                    ],
                },
            ),
            Blocker::PeerActive { view, last_seen } => (
                format!(
                    "{peer} is Primary in view {view} and is alive: last seen {:.1} s ago",
                    last_seen.as_secs_f64()
                ),
                vec![
                    format!("move it: twinadm move {resource} {node}"),
                    format!("if {peer} is dead, wait until its lease has expired, {}", again()),
                ],
            ),
            Blocker::NoQuorum { seen } => (
                format!("no quorum: {node} reaches {seen} of the 2 votes that it needs"),
                vec![
                    format!("start {}, or repair the network", self.other_voters()),
                    again(),
                    self.last_resort(),
                ],
            ),
            Blocker::LeaseWait { remaining } => (
                format!(
                    "{peer} may still serve: its lease ends within {:.1} s",
                    remaining.as_secs_f64()
                ),
                look(),
            ),
            Blocker::Undecided => (
                "the voters have not decided on the next view yet".to_owned(),
                look(),
            ),
            Blocker::NotQuiet => ("guests' writes are still being made durable".to_owned(), look()),
            Blocker::StoreSlow => ("the voter store has not finished writing yet".to_owned(), look()),
            Blocker::NobodyServes => (
                format!("neither {node} nor {peer} is Primary now"),
                vec![
                    format!("on the node that should serve it: twinadm primary {resource}"),
                    again(),
                ],
            ),
            Blocker::Leaving => (
                format!("{node} is carrying out a command to stop serving"),
                look(),
            ),
            Blocker::NotFounded => (
                "it never had a Primary: an operator must choose the first one".to_owned(),
                vec![by_hand()],
            ),
            Blocker::AwaitsPeer => (
                format!("waiting for {peer} to report its replica"),
                look(),
            ),
            Blocker::Held { view } => (
                format!("it was demoted by hand (view {view}): no node promotes itself"),
                vec![by_hand()],
            ),
            Blocker::ByHandOnly { has_arbitrator } => (
                match has_arbitrator {
                    true => "failover is manual: no node takes over without an operator".to_owned(),
                    false => "there is no arbitrator, so no node takes over without an operator".to_owned(),
                },
                vec![by_hand()],
            ),
            Blocker::PeerNotInSync { view, returns } => (
                left_out(*view, peer, *returns),
                vec![
                    format!("wait for its resync: twinadm wait-sync {resource}"),
                    again(),
                ],
            ),
            Blocker::PeerNotUp => (
                format!("the resource is not up on {peer}"),
                vec![format!("on {peer}: twinadm up {resource}"), again()],
            ),
            Blocker::PeerSilent => (format!("{peer} does not answer"), look_at_peer()),
            Blocker::PeerNotReady => (
                format!("the replica on {peer} is not attached, or is incomplete"),
                look_at_peer(),
            ),
            Blocker::NotTaken => (
                format!("{peer} did not take over, so {node} serves again: nothing was lost"),
                look_at_peer(),
            ),
            Blocker::NoData => (
                format!("the replica on {node} is new: it holds no data of the resource"),
                vec![
                    format!("attach the replica that was in use: twinadm attach {resource}"),
                    format!("or, to copy the data from {peer}, on {peer}: twinadm primary {resource}"),
                    format!(
                        "if only the metadata is new, and the disk is the old one, on {node}: twinadm down {resource}, \
                         then: twinadm repair-md {resource}"
                    ),
                ],
            ),
            Blocker::ViewMoved { view } => (
                format!(
                    "the state has changed since the loss was shown (now view {view}), so more may be lost"
                ),
                vec![format!("see what would be lost now: twinadm primary {resource} --force")],
            ),
            Blocker::Standby => (
                format!("{node} is in standby: it takes nothing over automatically"),
                vec![
                    format!("twinadm node resume {node}"),
                    format!("or by hand: {}", by_hand()),
                ],
            ),
            Blocker::Maintenance => (
                format!("maintenance is on at {node}: it takes nothing over automatically"),
                vec![
                    "twinadm maintenance off".to_owned(),
                    format!("or by hand: {}", by_hand()),
                ],
            ),
            Blocker::Frozen => (
                format!("automation is frozen at {node}: it starts nothing automatically"),
                vec![
                    "twinadm freeze-automation off".to_owned(),
                    format!("or by hand: {}", by_hand()),
                ],
            ),
            Blocker::DecidedAlone { view, heard: false } => (
                format!(
                    "{node} was promoted by force without quorum (view {view}): {peer} may have newer data"
                ),
                vec![
                    format!("if no other node has served it since: {}", by_hand()),
                    format!("otherwise start {peer}, which then serves it"),
                ],
            ),
            Blocker::DecidedAlone { view, heard: true } => (
                format!(
                    "{node} was promoted by force without quorum (view {view}); another voter is back, and {peer} may \
                     have newer data"
                ),
                vec![
                    format!("see who has the newest data: twinadm status {resource} --node {peer}"),
                    format!(
                        "if {peer} does not take over automatically, on {peer}: twinadm primary \
                         {resource}"
                    ),
                    format!(
                        "to keep the data of {node} instead, see what force would lose: twinadm primary {resource} \
                         --force"
                    ),
                ],
            ),
            Blocker::HeadStart { remaining } => (
                format!(
                    "waiting another {:.1} s for {peer}, which is preferred and may be starting, too",
                    remaining.as_secs_f64()
                ),
                vec![
                    format!("if {peer} is dead: twinadm confirm-fenced {peer}"),
                    format!("to serve it on {node} now: {}", by_hand()),
                ],
            ),
            Blocker::AfterOutage { remaining } => (
                format!(
                    "{node} had no quorum itself, so {peer} gets a head start of another {:.1} s to return with its \
                     guests",
                    remaining.as_secs_f64()
                ),
                vec![
                    format!("none: {node} then takes over automatically"),
                    format!("to serve it on {node} now: {}", by_hand()),
                ],
            ),
            Blocker::HookAsked => (format!("the hook pre-promote on {node} has not answered yet"), look()),
            Blocker::HookRefused => (
                match self.hook_output {
                    Some(output) => format!("the hook pre-promote on {node} refuses: {output}"),
                    None => format!("the hook pre-promote on {node} refuses"),
                },
                vec![
                    format!("fix what it names, {}", again()),
                    format!(
                        "or go on without asking it, which gives up no data unless you confirm a loss: {} --force",
                        by_hand()
                    ),
                ],
            ),
            Blocker::PeerHeard { last_seen } => (
                format!(
                    "{peer} is alive: it was heard {:.1} s ago",
                    last_seen.as_secs_f64()
                ),
                vec![
                    format!("to serve it on {node}: twinadm move {resource} {node}"),
                    format!("or power {peer} off first, then: twinadm confirm-fenced {peer}"),
                ],
            ),
            Blocker::NoVote => (
                format!("the voter store of {node} is new: {node} has no vote, and takes nothing over"),
                vec![
                    format!("if {peer} serves: twinadm voter readmit {node}, {}", again()),
                    format!(
                        "if {peer} is up and does not serve (twinadm why {resource} {peer} says why), to go on with \
                         the data of {node}: twinadm secondary {resource} --node {peer} && {}",
                        by_hand()
                    ),
                    format!(
                        "if {peer} is lost permanently, see what force would lose: twinadm primary {resource} --force"
                    ),
                ],
            ),
            Blocker::MayServe { here: true } => (
                format!("{node} serves it"),
                vec![format!("twinadm secondary {resource} --node {node}"), again()],
            ),
            Blocker::MayServe { here: false } => (
                format!("{peer} served it last, and may still serve it"),
                vec![
                    format!("twinadm secondary {resource} --node {peer}"),
                    again(),
                    format!(
                        "if {peer} is dead, and {node} has the data: twinadm primary {resource}, twinadm secondary \
                         {resource}, and this command again"
                    ),
                ],
            ),
            Blocker::VoterSilent => (
                "that voter does not answer".to_owned(),
                vec![
                    "start its daemon, then run the command again".to_owned(),
                    format!("if it will be away for longer, you can end its vote now: twinadm voter replace {voter}"),
                ],
            ),
            Blocker::VoterAlive => (
                "that voter is reachable, and has not lost its vote".to_owned(),
                vec![
                    "if its store is unchanged, there is nothing to do".to_owned(),
                    format!(
                        "if an older copy of its store was restored, stop its daemon, move `voter-store` out of its \
                         state directory, start it (on a data node, then run `twinadm up all`; its replicas are \
                         compared in full), then: twinadm voter readmit {voter}"
                    ),
                ],
            ),
            Blocker::OthersNeeded { gone: true } => (
                "both other voters must agree, but there is only one".to_owned(),
                vec![format!("to see what force would lose: twinadm primary {resource} --force")],
            ),
            Blocker::OthersNeeded { gone: false } => (
                "both other voters must agree, but one of them does not answer, or also lost its store".to_owned(),
                vec![
                    "to see which voters answer: twinadm quorum show".to_owned(),
                    format!(
                        "if two voters are lost permanently and guests wait, see what force would lose: twinadm \
                         primary {resource} --force"
                    ),
                    "if two are lost and guests are served, first start new voters in their place, then the same \
                     command"
                        .to_owned(),
                ],
            ),
        }
    }

    /// What `twinadm why` prints if the precondition holds.
    pub(crate) fn when_met(&self, precondition: Precondition) -> String {
        let Names { node, peer, .. } = self;
        match precondition {
            Precondition::Up => format!("the resource is up on {node}"),
            Precondition::NotLeaving => {
                "the node is not carrying out a command to stop serving".to_owned()
            }
            Precondition::Attached => format!("a backing device is attached on {node}"),
            Precondition::Founded => "an operator chooses the first Primary".to_owned(),
            Precondition::Blank => format!("the replica on {node} was never used"),
            Precondition::PeerBlank => {
                format!("the replica on {peer} was never used either, as far as is known")
            }
            Precondition::PeerMet => {
                format!("{peer} had enough time to report which replica it has")
            }
            Precondition::InSync => format!(
                "{node} is in sync: it has every acknowledged write (under protocol A: \
                 every flushed one)"
            ),
            Precondition::SameReplica => {
                "the attached replica is the one that was last in sync".to_owned()
            }
            Precondition::Whole => {
                "the replica has no unfinished resync and no disk failure".to_owned()
            }
            Precondition::KeptEverything => {
                "the replica lost nothing that the peer may have kept".to_owned()
            }
            Precondition::NotOverruled => {
                "no reachable voter may have continued without this node".to_owned()
            }
            Precondition::HasVote => format!("{node} has its vote"),
            Precondition::NotHeld => "the resource was not demoted by hand".to_owned(),
            Precondition::Allowed => {
                "the node may take over automatically, or was ordered to".to_owned()
            }
            Precondition::PeerGone => format!("{peer} certainly does not serve any more"),
            Precondition::Consented => "the hook pre-promote agrees".to_owned(),
            Precondition::Majority => "the node sees a majority of the voters".to_owned(),
        }
    }
}

/// Lists every blocker of `order` as a reason, and gives the next steps for the most important one.
fn explain_blocked(
    order: Command,
    names: &Names<'_>,
    blockers: &[Blocker],
    waited: Duration,
) -> Explanation {
    let Names { resource, node, .. } = names;
    let first = Blocker::first_of(blockers.iter().copied()).unwrap_or(Blocker::Undecided);
    // A peer that is not there is not resynced either, so waiting for that would not help.
    let is_away = |blocker: &Blocker| matches!(blocker, Blocker::PeerNotUp | Blocker::PeerSilent);
    let cause = match first {
        Blocker::PeerNotInSync { .. } => blockers.iter().copied().find(is_away).unwrap_or(first),
        _ => first,
    };
    let what = match order {
        Command::Primary | Command::Force => {
            format!("{node} may not become Primary for {resource}")
        }
        Command::Move => format!("{resource} was not moved to {}", names.peer),
        _ => format!("{} {resource} on {node} was not carried out", order.word()),
    };
    let mut why: Vec<_> = blockers.iter().map(|blocker| names.why(*blocker)).collect();
    if !waited.is_zero() {
        why.push(format!("waited {:.1} s for it", waited.as_secs_f64()));
    }
    Explanation {
        what,
        why,
        next: names.next_steps(cause, order),
    }
}

/// Explains why the replica here may lack writes that the peer has. With `Keeper::Newer`, this node has lost its voter
/// store; otherwise it lost writes in a restart. `ahead`: it may also have writes that the peer lacks.
fn lost_writes(keeper: Keeper, ahead: bool, names: &Names<'_>) -> String {
    let Names { node, peer, .. } = names;
    match (keeper, ahead) {
        (Keeper::Newer, _) => {
            let lacks = match ahead {
                true => format!(", and may lack writes that are only on the disk of {node}"),
                false => String::new(),
            };
            format!(
                "the voter store of {node} was lost, so nothing shows how old the data on {node} is; {peer} may \
                 have newer data{lacks}"
            )
        }
        (_, false) => {
            format!("{node} lost acknowledged writes when it restarted; {peer} may have kept them")
        }
        (_, true) => format!(
            "{node} lost acknowledged writes when it restarted; {peer} may have kept them, and may lack others that \
             are on the disk of {node}"
        ),
    }
}

/// Explains why `node` is not in sync in `view`. `returns`: it is already being compared in order to rejoin.
fn left_out(view: ViewNumber, node: &str, returns: bool) -> String {
    match returns {
        true => format!("{node} is not in sync yet (view {view}): its data is being compared"),
        false => format!("{node} is outdated (view {view}), and may lack acknowledged writes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: Names<'_> = Names {
        workload: "guest",
        resource: "vm-web",
        node: "kvm-b",
        node_id: NodeId::B,
        peer: "kvm-a",
        arbitrator: Some("arb"),
        hook_output: None,
    };

    fn every_blocker() -> Vec<Blocker> {
        vec![
            Blocker::NotUp,
            Blocker::NoReplica,
            Blocker::Ineligible,
            Blocker::OtherDevice,
            Blocker::OutsideWrites,
            Blocker::WrongReplica,
            Blocker::NotBlank,
            Blocker::PeerNotBlank,
            Blocker::NotInSync {
                view: ViewNumber(7),
                returns: true,
            },
            Blocker::PeerActive {
                view: ViewNumber(7),
                last_seen: Duration::from_millis(400),
            },
            Blocker::LeaseWait {
                remaining: Duration::from_secs(3),
            },
            Blocker::NoQuorum { seen: 1 },
            Blocker::PeerKeptMore {
                ahead: true,
                keeper: Keeper::There,
            },
            Blocker::PeerKeptMore {
                ahead: false,
                keeper: Keeper::Newer,
            },
            Blocker::NotQuiet,
            Blocker::StoreSlow,
            Blocker::Undecided,
            Blocker::Leaving,
            Blocker::NotFounded,
            Blocker::AwaitsPeer,
            Blocker::Held {
                view: ViewNumber(7),
            },
            Blocker::ByHandOnly {
                has_arbitrator: true,
            },
            Blocker::NobodyServes,
            Blocker::PeerNotInSync {
                view: ViewNumber(7),
                returns: false,
            },
            Blocker::PeerNotUp,
            Blocker::PeerSilent,
            Blocker::PeerNotReady,
            Blocker::NotTaken,
            Blocker::NoData,
            Blocker::ViewMoved {
                view: ViewNumber(7),
            },
            Blocker::DecidedAlone {
                view: ViewNumber(7),
                heard: true,
            },
            Blocker::Standby,
            Blocker::Maintenance,
            Blocker::Frozen,
            Blocker::HookAsked,
            Blocker::HookRefused,
            Blocker::AfterOutage {
                remaining: Duration::from_secs(3),
            },
            Blocker::HeadStart {
                remaining: Duration::from_secs(3),
            },
            Blocker::PeerHeard {
                last_seen: Duration::from_millis(400),
            },
            Blocker::VoterSilent,
            Blocker::MayServe { here: false },
            Blocker::LeftOver { here: true },
            Blocker::NoVote,
            Blocker::VoterAlive,
            Blocker::OthersNeeded { gone: false },
        ]
    }

    #[test]
    fn every_reason_has_a_next_step() {
        for blocker in every_blocker() {
            let refusal = OrderRefusal::Blocked {
                blockers: vec![blocker],
                waited: Duration::ZERO,
            };
            let words = NAMES.explain(&refusal, Command::Primary);
            assert!(!words.next.is_empty() && !words.why.is_empty(), "{words:?}");
        }
        for refusal in [
            OrderRefusal::UnknownResource,
            OrderRefusal::Busy,
            OrderRefusal::Superseded,
        ] {
            let words = NAMES.explain(&refusal, Command::Down);
            assert!(!words.next.is_empty(), "{words:?}");
        }
    }

    /// There may be two voters or three, so the refusal names neither number.
    #[test]
    fn a_refusal_without_quorum_is_true_without_an_arbitrator() {
        let why = NAMES.why(Blocker::NoQuorum { seen: 1 });
        let wanted = "no quorum: kvm-b reaches 1 of the 2 votes that it needs";
        assert_eq!(why, wanted);
    }

    /// Under protocol A, the order for the peer gives up what only this disk has.
    #[test]
    fn a_primary_with_a_new_voter_store_says_what_its_peer_may_lack() {
        for ahead in [false, true] {
            let keeper = Keeper::Newer;
            let why = NAMES.why(Blocker::PeerKeptMore { ahead, keeper });
            assert_eq!(why.contains("may lack writes"), ahead, "{why}");
        }
    }

    #[test]
    fn a_move_to_a_node_that_is_down_does_not_wait_for_its_resync() {
        let view = ViewNumber(7);
        let left_out = Blocker::PeerNotInSync {
            view,
            returns: false,
        };
        let first_step = |blockers| {
            let waited = Duration::ZERO;
            let refusal = OrderRefusal::Blocked { blockers, waited };
            NAMES.explain(&refusal, Command::Move).next.swap_remove(0)
        };
        assert!(first_step(vec![left_out]).contains("twinadm wait-sync"));
        let down = first_step(vec![left_out, Blocker::PeerNotUp]);
        assert_eq!(down, "on kvm-a: twinadm up vm-web");
    }

    #[test]
    fn a_command_about_a_voter_is_repeated_with_the_voter() {
        let order = Command::ReplaceVoter(NodeId::ARBITRATOR);
        let steps = NAMES.next_steps(Blocker::NobodyServes, order);
        assert_eq!(steps[1], "then: twinadm voter replace arb");
        for (voter, name) in [(NodeId::A, "kvm-a"), (NodeId::B, "kvm-b")] {
            let steps = NAMES.next_steps(Blocker::VoterSilent, Command::ReadmitVoter(voter));
            assert!(steps[1].ends_with(&format!("voter replace {name}")));
        }
    }

    #[test]
    fn a_refusing_hook_is_quoted() {
        let names = Names {
            hook_output: Some("no licence"),
            ..NAMES
        };
        assert!(
            names
                .why(Blocker::HookRefused)
                .ends_with("kvm-b refuses: no licence")
        );
    }

    #[test]
    fn a_live_primary_elsewhere_is_named_with_its_view() {
        let refusal = OrderRefusal::Blocked {
            blockers: vec![
                Blocker::NoQuorum { seen: 1 },
                Blocker::PeerActive {
                    view: ViewNumber(7),
                    last_seen: Duration::from_millis(400),
                },
            ],
            waited: Duration::ZERO,
        };
        let words = NAMES.explain(&refusal, Command::Primary);
        assert_eq!(words.what, "kvm-b may not become Primary for vm-web");
        assert_eq!(
            words.why[1],
            "kvm-a is Primary in view 7 and is alive: last seen 0.4 s ago"
        );
        // The next step is about the live Primary, not about the voter that may come back.
        assert_eq!(words.next[0], "move it: twinadm move vm-web kvm-b");
    }
}
