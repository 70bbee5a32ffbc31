//! Simulates the loss of a node for `twinadm qualify`: decides how much is cut off from the network, and has that
//! node's daemon drop the traffic. A cut ends by itself, even if this process is killed.
//!
//! Isolating the whole node, as `drill isolate` does, is closest to a real failure, but reboots the other guests of
//! that host. So if the cluster has other resources, only the scratch resource (the temporary test resource) is cut
//! off. Its lease expires, its guest is frozen and the voters elect the other host just the same; only the watchdog
//! takes no part.
//!
//! `twinadm what-if` predicts the *fate* of each resource after the loss of a node, and is asked before each cut. A
//! *drill* is the daemon's name for a cut. The test guest writes numbered *records*, which show whether it runs.

use std::time::{Duration, Instant};

use replicator::types::ReplicationProtocol;
use twinblk_api::{Code, DRILL_DELAY, FateReport, ResourceStatus, Verb};

use crate::client;
use crate::client::orders::missing;
use crate::context::Failure;
use crate::context::clock::now;
use crate::tasks::qualify::guest;
use crate::tasks::qualify::hosts::ClusterUnderTest;
use crate::tasks::qualify::outcome::Check;
use crate::tasks::qualify::run::Run;
use crate::tasks::qualify::scratch::NAME;
use twinblk_host::rpc::{self, RpcError};
use twinblk_host::wait::{Timeout, Wait};

/// What is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Node,
    Scratch(Reason),
}

/// Why the whole node is not cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// There are other resources, and `--disturb` was not given.
    OtherResources,
    /// The other host has a `fence` hook, an administrator's program that would reboot the isolated host, and possibly
    /// this process with it.
    FenceHook,
    /// Another resource would not be served, or its guest would stay off.
    Harm,
    /// The failover of another resource would discard acknowledged writes.
    Loss,
}

/// The facts that decide the [`Scope`].
#[derive(Clone, Copy, Debug, Default)]
struct ScopeFacts {
    has_other_resources: bool,
    may_disturb: bool,
    would_be_fenced: bool,
    would_harm: bool,
    would_lose_writes: bool,
}

impl ScopeFacts {
    /// The facts for a cut of `node`. `may_disturb` is `--disturb`. `would_harm` stays false, since it needs a
    /// `what-if` prediction.
    fn of(hosts: &ClusterUnderTest, node: &str, may_disturb: bool) -> Result<Self, Failure> {
        let mut facts = Self {
            may_disturb,
            ..Self::default()
        };
        let is_host = hosts.both().contains(&node);
        for (host, mut status) in hosts.both().into_iter().zip(hosts.statuses()?) {
            status.resources.retain(|resource| resource.name != NAME);
            facts.has_other_resources |= !status.resources.is_empty();
            facts.would_lose_writes |=
                host == node && status.resources.iter().any(acknowledges_alone);
            let has_hook = status.cluster.veto_hooks.iter().any(|hook| hook == "fence");
            facts.would_be_fenced |= has_hook && is_host && host != node;
        }
        Ok(facts)
    }
}

/// The description of the stage `failures` in the printed plan. Whether a cut would harm another resource is known only
/// just before it.
pub(in crate::tasks::qualify) fn announcement(
    hosts: &ClusterUnderTest,
    may_disturb: bool,
) -> Result<String, Failure> {
    let Some(arbitrator) = &hosts.arbitrator else {
        return Ok("write at full speed; without an arbitrator nothing fails over, so the run ends as incomplete".to_owned());
    };
    let (mut whole, mut scratch, mut others) = (Vec::new(), Vec::new(), "");
    for node in [&hosts.node, &hosts.peer, arbitrator] {
        let facts = ScopeFacts::of(hosts, node, may_disturb)?;
        let scope = Scope::of(facts);
        match scope {
            Scope::Node => whole.push(node.as_str()),
            Scope::Scratch(_) => scratch.push(node.as_str()),
        }
        if scope == Scope::Node && facts.has_other_resources && node != arbitrator {
            others = "; other guests pause, move and BOOT AGAIN, as after a real failure";
        }
    }
    let cuts = [("", whole), ("only the scratch resource on ", scratch)];
    let cuts = cuts.iter().filter(|(_, nodes)| !nodes.is_empty());
    let cuts = Vec::from_iter(cuts.map(|(what, nodes)| format!("{what}{}", nodes.join(", "))));
    Ok(format!(
        "write at full speed, take the network from the scratch resource, and in turn cut off {}{others}",
        cuts.join(", and ")
    ))
}

impl Scope {
    fn of(facts: ScopeFacts) -> Self {
        if facts.would_be_fenced {
            Self::Scratch(Reason::FenceHook)
        } else if facts.has_other_resources && !facts.may_disturb {
            Self::Scratch(Reason::OtherResources)
        } else if facts.would_lose_writes {
            Self::Scratch(Reason::Loss)
        } else if facts.would_harm {
            Self::Scratch(Reason::Harm)
        } else {
            Self::Node
        }
    }

    /// Ends the message of a check.
    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Node => "the whole node was cut off",
            Self::Scratch(Reason::OtherResources) => "only the scratch resource was cut off",
            Self::Scratch(Reason::FenceHook) => {
                "only the scratch resource was cut off, since the hook fence would reboot the host"
            }
            Self::Scratch(Reason::Harm) => {
                "only the scratch resource was cut off, since another one would not fail over"
            }
            Self::Scratch(Reason::Loss) => {
                "only the scratch resource was cut off, since another one would lose writes under protocol A"
            }
        }
    }
}

/// What `what-if` predicts for the loss of a node, and what may be cut off there.
struct CutForecast {
    scope: Scope,
    /// The prediction for the scratch resource.
    fate: FateReport,
}

impl CutForecast {
    fn make(run: &Run<'_>, node: &str) -> Result<Self, Failure> {
        let mut facts = ScopeFacts::of(run, node, run.plan.may_disturb)?;
        let wanted = Scope::of(facts);
        // The prediction may lag behind the last failover, so ask again for a while if it is unfavourable.
        let mut wait = Wait::new(Timeout::Commit).slow();
        loop {
            let (fate, others) = predict_loss(run, node)?;
            facts.would_harm = others.iter().any(is_harmed);
            let plan = Self {
                scope: Scope::of(facts),
                fate,
            };
            if (plan.scope == wanted && plan.survives()) || wait.pause().is_err() {
                return Ok(plan);
            }
            run.check_in()?;
        }
    }

    /// Whether the guest would run after the loss.
    fn survives(&self) -> bool {
        self.fate.primary_then.is_some() && self.fate.guest_stays_off.is_none()
    }

    /// The failed check for a guest that would not survive the loss of `node`.
    fn failure(&self, id: &str, node: &str) -> Check {
        let fate = &self.fate;
        let why = match (&fate.guest_stays_off, fate.why.first()) {
            (Some(why), _) => why.clone(),
            (None, Some(why)) => format!("{}, because {why}", fate.text),
            (None, None) => fate.text.clone(),
        };
        let message = format!("the guest would not survive the loss of {node}: {why}");
        Check::failed(id, message).next("twinadm status")
    }
}

/// What `what-if` predicts for the scratch resource and for all others, if `node` were lost.
pub(super) fn predict_loss(
    run: &Run<'_>,
    node: &str,
) -> Result<(FateReport, Vec<FateReport>), Failure> {
    let mut fates = client::query(&run.on(&run.node), rpc::what_if(node))?.resources;
    let own = fates.extract_if(.., |fate| fate.resource == NAME).next();
    let own = own.ok_or_else(|| missing("the prediction for the scratch resource"))?;
    Ok((own, fates))
}

/// Whether this host goes on acknowledging writes while it is cut off, until its lease expires.
fn acknowledges_alone(resource: &ResourceStatus) -> bool {
    resource.is_primary() && resource.protocol == ReplicationProtocol::A
}

/// Whether the resource would lose its Primary, or its guest would stay off. The daemon then refuses to cut the node
/// off.
fn is_harmed(fate: &FateReport) -> bool {
    (fate.primary_now.is_some() && fate.primary_then.is_none()) || fate.guest_stays_off.is_some()
}

/// A cut that a daemon has agreed to.
pub(super) struct Cut {
    pub(super) scope: Scope,
    /// The number of the test guest's highest record that was acknowledged before the cut.
    pub(super) last_record: u32,
    pub(super) time: Duration,
    /// When the daemon starts to drop traffic, shortly after its reply.
    begins: Instant,
}

impl Cut {
    /// Cuts `node` off while the test guest writes on `guest_host`. `time` maps the predicted seconds until a takeover
    /// to the length of the cut. If there is no cut, this records the reason as the check `id`, and returns `None`.
    pub(super) fn begin(
        run: &Run<'_>,
        id: &str,
        node: &str,
        guest_host: &str,
        time: fn(Option<f64>) -> Duration,
    ) -> Result<Option<Self>, Failure> {
        let no_cut = |check: Check| {
            run.record(check.about(node));
            Ok(None)
        };
        let plan = CutForecast::make(run, node)?;
        if !plan.survives() {
            return no_cut(plan.failure(id, node));
        }
        // The guest may still be booting.
        let last_record = guest::ledger(run)?.highest();
        if !guest::writes(run, guest_host, last_record, Timeout::Change.get())? {
            return no_cut(Check::failed(id, "the guest does not write before the cut"));
        }
        let (scope, time) = (plan.scope, time(plan.fate.after_seconds));
        run.step(&format!("cutting {node} off for {} s", time.as_secs()));
        let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let command = match scope {
            Scope::Node => Verb::DrillIsolate {
                isolated: node.to_owned(),
                time_ms,
            },
            Scope::Scratch(_) => Verb::DrillScratch { time_ms },
        };
        match client::query(&run.on(node), rpc::verb(command)) {
            Ok(_) => Ok(Some(Self {
                scope,
                last_record,
                time,
                begins: now() + DRILL_DELAY,
            })),
            // For example, another drill is running.
            Err(RpcError::Refused(report)) if report.id == Code::DrillRefused => {
                let why = format!("the drill was refused: {}", report.why);
                no_cut(Check::skipped(id, why).next("twinadm qualify --only failures"))
            }
            Err(report) => Err(report.into()),
        }
    }

    pub(super) fn since_begin(&self) -> Duration {
        now().saturating_duration_since(self.begins)
    }

    pub(super) fn until_begin(&self) -> Duration {
        self.begins.saturating_duration_since(now())
    }

    pub(super) fn until_end(&self) -> Duration {
        (self.begins + self.time).saturating_duration_since(now())
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::Role;

    use super::*;

    #[test]
    fn a_node_is_cut_off_only_if_nobody_else_pays_for_it_unasked() {
        let scratch = Scope::Scratch;
        for (has_other_resources, may_disturb, would_be_fenced, would_harm, expected) in [
            (false, false, false, false, Scope::Node),
            (true, true, false, false, Scope::Node),
            (true, false, false, false, scratch(Reason::OtherResources)),
            (true, false, false, true, scratch(Reason::OtherResources)),
            (true, true, false, true, scratch(Reason::Harm)),
            (false, false, true, false, scratch(Reason::FenceHook)),
            (true, true, true, false, scratch(Reason::FenceHook)),
        ] {
            let facts = ScopeFacts {
                has_other_resources,
                may_disturb,
                would_be_fenced,
                would_harm,
                would_lose_writes: false,
            };
            assert_eq!(Scope::of(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn not_even_disturb_discards_acknowledged_writes() {
        let scope = |role, protocol| {
            let resource = ResourceStatus {
                role: Some(role),
                protocol,
                ..ResourceStatus::default()
            };
            Scope::of(ScopeFacts {
                has_other_resources: true,
                may_disturb: true,
                would_lose_writes: acknowledges_alone(&resource),
                ..ScopeFacts::default()
            })
        };
        let spared = Scope::Scratch(Reason::Loss);
        assert_eq!(scope(Role::Primary, ReplicationProtocol::A), spared);
        assert_eq!(scope(Role::Secondary, ReplicationProtocol::A), Scope::Node);
        assert_eq!(scope(Role::Primary, ReplicationProtocol::C), Scope::Node);
    }
}
