//! Describes, for `status` and `why`, whether a resource is on its preferred node, and what keeps it from failing back.
//!
//! The placement monitor computes a `PlacementState` each second. On the Primary, a `Stay` gives the reason for not
//! moving. On the preferred node, the short word of the result also tells the Primary whether to fail back, so those
//! words are part of the protocol. A `Mark` records that an operator has chosen a node against the preference.

use std::time::Duration;

use replicator::types::{Failback, Instant};
use twinblk_api::{PlacementStatus, rfc3339_seconds};

use crate::report::refusals::Names;
use crate::state::board::PlacementShown;
use crate::state::placement::{Chosen, Mark};
use twinblk_host::config::failback_text;
use twinblk_quorum::controller::Automation;
use twinblk_quorum::controller::placement::{
    Away, Busy, FAILBACKS_MAX, PlacementPolicy, PlacementState, Stay, flap_limit,
};

/// The facts that the description uses.
pub(crate) struct PlacementDescription<'a> {
    pub(crate) names: Names<'a>,
    /// This node is the preferred one.
    pub(crate) is_preferred: bool,
    pub(crate) mark: Option<&'a Mark>,
    pub(crate) automation: Automation,
    /// Why its guest cannot be started here, or could not be at the last attempt.
    pub(crate) guest_fails: Option<&'a str>,
    /// Why its guest cannot migrate live, although it is set to. No automatic move restarts such a guest.
    pub(crate) migration_blocker: Option<&'a str>,
    /// The times of its recent automatic moves away from this node, in seconds since 1970-01-01 UTC, oldest first.
    pub(crate) went: &'a [u64],
    /// The copies count as different only because the result of the last verify is lost.
    pub(crate) is_verify_lost: bool,
    /// The failback policy in this node's configuration, as [`policy_text`] gives it.
    pub(crate) failback: &'a str,
    /// The placement monitor's newest result, and its time; `None` before the first check.
    pub(crate) shown: Option<PlacementShown>,
    pub(crate) now: Instant,
    /// Present wall-clock time, in seconds since 1970-01-01 UTC.
    pub(crate) unix_seconds: u64,
}

/// Why a guest could not be started, as far as a status check shows.
pub(crate) const CANNOT_START: &str = "libvirt does not answer or does not know it, there is no memory \
     for it, or `on-failover` does not start it";

/// Describes the placement of one resource, as a short word and a sentence.
pub(crate) fn tell(facts: &PlacementDescription<'_>) -> PlacementStatus {
    let Names { node, peer, .. } = facts.names;
    let state = facts
        .shown
        .map_or(PlacementState::NotHere, |shown| shown.state);
    let mut left = None;
    let (word, text) = match state {
        PlacementState::NoPreference => ("none", "no node is preferred".to_owned()),
        PlacementState::Home => ("home", format!("{node} is preferred, and serves it")),
        PlacementState::Due => ("due", format!("goes back to {peer} now")),
        PlacementState::NotHere if facts.is_preferred => why_not_taken_back(facts),
        PlacementState::NotHere => (
            "not-here",
            format!("{peer} is preferred, and {node} does not serve it"),
        ),
        PlacementState::Stays(stay) => {
            let checked_at = facts.shown.map_or(facts.now, |shown| shown.at);
            left = stay
                .left()
                .map(|left| left.saturating_sub(facts.now.since(checked_at)));
            let why = stay_words(facts, stay, left);
            (stay.word(), format!("stays on {node}: {why}"))
        }
    };
    PlacementStatus {
        word: word.to_owned(),
        text,
        left_seconds: left.map(|left| left.as_secs_f64()),
        failback: Some(facts.failback.to_owned()),
    }
}

/// On the preferred node, while it is not Primary: the word and the sentence for what keeps it from taking the resource
/// back.
fn why_not_taken_back(facts: &PlacementDescription<'_>) -> (&'static str, String) {
    let (resource, node, peer) = (facts.names.resource, facts.names.node, facts.names.peer);
    if let Some(mark) = facts.mark.filter(|mark| mark.chosen != Chosen::Here) {
        let who = mark_words(mark);
        let text =
            format!("moved to {peer} {who}; stays there until: twinadm up {resource}, on {node}");
        return ("by-hand", text);
    }
    let (word, rest) = if facts.automation.standby {
        let rest = format!(" and in standby; unless it is rebooting: twinadm node resume {node}");
        ("standby", rest)
    } else if facts.automation.forbids_automatic_moves() {
        let rest = ", but maintenance is on there, or automation is frozen";
        ("maintenance", rest.to_owned())
    } else if let Some(why) = facts.guest_fails {
        let workload = facts.names.workload;
        (
            "guest",
            format!(", but its {workload} does not start there: {why}"),
        )
    } else if let Some(why) = facts.migration_blocker {
        ("guest", format!(", but {why}"))
    } else if flap_limit(facts.went, facts.unix_seconds).is_some() {
        // The resource has used up today's automatic moves away from this node. After a failback, it could not leave
        // again if this host lost its network once more.
        (
            "flap-limit",
            format!(", but {}", left_often(resource, node)),
        )
    } else {
        (
            "not-here",
            "; the Primary decides when to fail back".to_owned(),
        )
    };
    (word, format!("{node} is preferred{rest}"))
}

/// Says who chose a node, and when. A time of 0 means that the record of that choice is lost.
fn mark_words(mark: &Mark) -> String {
    match mark.unix_seconds {
        0 => format!("by {}", mark.by),
        unix_seconds => {
            let when = rfc3339_seconds(unix_seconds.saturating_mul(1000));
            format!("by hand at {when}, by {}", mark.by)
        }
    }
}

/// Explains why the Primary does not fail back. `left` is the rest of the delay, for a reason that ends by itself.
fn stay_words(facts: &PlacementDescription<'_>, stay: Stay, left: Option<Duration>) -> String {
    let (resource, node, peer) = (facts.names.resource, facts.names.node, facts.names.peer);
    let seconds = left.map_or(0, |left| left.as_secs() + 1);
    let left = left.map_or_else(String::new, |_| twinblk_api::text::duration(seconds));
    match stay {
        Stay::Never => format!("{peer} is preferred, but failback = \"never\""),
        Stay::Manual => {
            format!("failover is manual, so an operator decides: twinadm move {resource} {peer}")
        }
        Stay::ByHand => {
            let who = facts.mark.map(mark_words).unwrap_or_default();
            format!(
                "chosen {who}; {peer} is preferred again after: twinadm up {resource}, on {node}"
            )
        }
        Stay::Maintenance if facts.automation.frozen => {
            format!("automation is frozen at {node}: twinadm freeze-automation off")
        }
        Stay::Maintenance => format!("maintenance is on at {node}: twinadm maintenance off"),
        Stay::Lossy => format!(
            "acknowledged writes may be missing: once you have checked that, twinadm primary {resource} --accept-loss"
        ),
        Stay::PeerNotWell => {
            format!("{peer} is preferred, but is not connected, in sync and ready to take it over")
        }
        Stay::HoldDown { .. } => format!("{peer} is ready; hold-down ends in {left}"),
        Stay::Window { .. } => {
            let opens = facts.unix_seconds.saturating_add(seconds);
            let opens = rfc3339_seconds(opens.saturating_mul(1000));
            format!("the window for failback opens in {left}, at {opens}")
        }
        Stay::FlapLimit { .. } => format!(
            "flap limit: {FAILBACKS_MAX} failbacks were tried within a day; the next is allowed in {left}; to move \
             it now: twinadm move {resource} {peer}"
        ),
        Stay::BackOff { .. } => format!(
            "the last failback failed; the next attempt is in {left}: twinadm history {resource}"
        ),
        Stay::PeerAway(Away::Standby) => {
            format!("{peer} is in standby; unless it is rebooting: twinadm node resume {peer}")
        }
        Stay::PeerAway(Away::Maintenance) => {
            format!(
                "maintenance is on at {peer}, or automation is frozen there: twinadm status --node {peer}"
            )
        }
        Stay::PeerAway(Away::ByHand) => format!(
            "moved here by hand; {peer} is preferred again after: twinadm up {resource} --node {peer}"
        ),
        Stay::PeerAway(Away::OtherPolicy) => format!(
            "the files of {node} and {peer} differ in `prefer`, `failback` or `failover`: on the node \
                 with the right file: twinadm apply {resource}"
        ),
        Stay::PeerAway(Away::Guest) => format!(
            "its {} could not be started on {peer}, or cannot migrate there: twinadm why {resource} --node {peer}",
            facts.names.workload
        ),
        Stay::PeerAway(Away::Network) => format!(
            "{peer} does not reach all addresses of `ping` that {node} does, or has not done so for the whole \
             hold-down"
        ),
        Stay::PeerAway(Away::LeftOften) => left_often(resource, peer),
        Stay::GuestIdle => {
            format!(
                "its {} does not run here, and a failback to {peer} would start it",
                facts.names.workload
            )
        }
        Stay::PeerAway(Away::Unknown) => {
            format!("{peer} has not agreed to the failback yet, and is asked again")
        }
        Stay::Busy(Busy::Order) => "a command is still running".to_owned(),
        Stay::Busy(Busy::Held) => "its writes are held".to_owned(),
        Stay::Busy(Busy::Uncompared) => format!(
            "until both copies are compared: {peer}'s copy was only declared equal (create-md --assume-clean)"
        ),
        Stay::Busy(Busy::Differs) if facts.is_verify_lost => format!(
            "{node} has lost its record of verifies, so the copies must be compared first: twinadm verify {resource}"
        ),
        Stay::Busy(Busy::Differs) => format!(
            "the two copies differ, and {peer} would continue with the other one: twinadm verify {resource}"
        ),
        Stay::Busy(Busy::Clients) => format!(
            "it is in use, and no [guest] says which guest to start on {peer}; to move it there: twinadm move \
             {resource} {peer}"
        ),
        Stay::Busy(Busy::Resync) => "until the resync ends".to_owned(),
        Stay::Busy(Busy::Verify) => "until the verify ends".to_owned(),
        Stay::Blocked(blocker) => facts.names.why(blocker),
    }
}

fn left_often(resource: &str, preferred: &str) -> String {
    format!(
        "it has left {preferred} {FAILBACKS_MAX} times within a day; to move it there now: twinadm move {resource} \
         {preferred}"
    )
}

/// The failback policy as text, by which the two nodes compare their configurations.
pub(crate) fn policy_text(policy: &PlacementPolicy) -> String {
    match policy.manual && policy.failback != Failback::Never {
        true => "manual".to_owned(),
        false => failback_text(policy.failback),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinblk_quorum::controller::Blocker;

    const NAMES: Names<'_> = Names {
        workload: "guest",
        resource: "vm-web",
        node: "kvm-b",
        node_id: replicator::types::NodeId::B,
        peer: "kvm-a",
        arbitrator: Some("arb"),
        hook_output: None,
    };

    fn told(state: PlacementState) -> PlacementDescription<'static> {
        PlacementDescription {
            names: NAMES,
            is_preferred: false,
            mark: None,
            automation: Automation::default(),
            guest_fails: None,
            migration_blocker: None,
            went: &[],
            is_verify_lost: false,
            failback: "when-synced",
            shown: Some(PlacementShown {
                state,
                at: Instant(0),
            }),
            now: Instant(10_000_000_000),
            unix_seconds: 1_795_226_400,
        }
    }

    #[test]
    fn what_is_left_is_told_as_of_now() {
        let left = Duration::from_secs(259);
        let told = tell(&told(PlacementState::Stays(Stay::HoldDown { left })));
        assert_eq!(told.word, "hold-down");
        assert_eq!(
            told.text,
            "stays on kvm-b: kvm-a is ready; hold-down ends in 4m10s"
        );
        assert_eq!(told.left_seconds, Some(249.0));
    }

    #[test]
    fn every_reason_is_told_and_has_its_word() {
        let left = Duration::from_secs(1);
        let stays = [
            Stay::Never,
            Stay::Manual,
            Stay::ByHand,
            Stay::Maintenance,
            Stay::Lossy,
            Stay::PeerNotWell,
            Stay::HoldDown { left },
            Stay::Window { left },
            Stay::FlapLimit { left },
            Stay::BackOff { left },
            Stay::PeerAway(Away::Standby),
            Stay::PeerAway(Away::Unknown),
            Stay::PeerAway(Away::OtherPolicy),
            Stay::PeerAway(Away::Network),
            Stay::GuestIdle,
            Stay::Busy(Busy::Verify),
            Stay::Blocked(Blocker::NoQuorum { seen: 1 }),
        ];
        let mut words = Vec::new();
        for stay in stays {
            let told = tell(&told(PlacementState::Stays(stay)));
            assert!(told.text.starts_with("stays on kvm-b: ") && !words.contains(&told.word));
            words.push(told.word);
        }
    }

    #[test]
    fn the_preferred_node_says_why_it_does_not_want_it() {
        let mark = Mark {
            chosen: Chosen::Away,
            unix_seconds: 1_795_226_400,
            by: "user 0".to_owned(),
        };
        let away = PlacementDescription {
            is_preferred: true,
            mark: Some(&mark),
            ..told(PlacementState::NotHere)
        };
        let told_away = tell(&away);
        assert_eq!(told_away.word, "by-hand");
        assert!(
            told_away.text.contains("2026-11-21T02:00:00Z"),
            "{told_away:?}"
        );
        let standby = PlacementDescription {
            mark: None,
            automation: Automation {
                standby: true,
                ..Automation::default()
            },
            ..away
        };
        assert_eq!(tell(&standby).word, "standby");
        let unknown = Mark {
            chosen: Chosen::Unknown,
            ..mark.clone()
        };
        let guest = PlacementDescription {
            automation: Automation::default(),
            guest_fails: Some(CANNOT_START),
            ..standby
        };
        assert_eq!(tell(&guest).word, "guest");
        let unmigratable = PlacementDescription {
            guest_fails: None,
            migration_blocker: Some("web cannot migrate live"),
            ..guest
        };
        assert_eq!(tell(&unmigratable).word, "guest");
        let damaged = PlacementDescription {
            mark: Some(&unknown),
            ..guest
        };
        assert_eq!(tell(&damaged).word, "by-hand");
    }

    /// Story: the uplink of the preferred host failed four times in a day. Its guests had gone back each time, and at
    /// the fourth loss they had to stay, where nobody reached them until the next day.
    #[test]
    fn the_preferred_node_takes_nothing_back_that_could_not_leave_again() {
        let now = 1_795_226_400;
        let word = |went: &[u64]| {
            let told = PlacementDescription {
                is_preferred: true,
                went,
                ..told(PlacementState::NotHere)
            };
            tell(&told).word
        };
        assert_eq!(word(&[now - 7_200, now - 3_600]), "not-here");
        assert_eq!(word(&[now - 9_000, now - 7_200, now - 3_600]), "flap-limit");
        assert_eq!(word(&[now - 86_400, now - 7_200, now - 3_600]), "not-here");
    }

    #[test]
    fn a_lost_result_of_a_verify_is_not_called_a_difference() {
        for is_verify_lost in [false, true] {
            let differs = told(PlacementState::Stays(Stay::Busy(Busy::Differs)));
            let text = tell(&PlacementDescription {
                is_verify_lost,
                ..differs
            })
            .text;
            assert_eq!(text.contains("copies differ"), !is_verify_lost, "{text}");
            assert!(text.ends_with("twinadm verify vm-web"), "{text}");
        }
    }
}
