//! `twinadm node resume --failback`: after a node's standby has ended, moves every resource to its preferred node at
//! once. The settings `failback` and `hold-down`, which govern automatic failback, do not apply.
//!
//! Each move is an ordinary `twinadm move`, which never falls back from a live migration to a reboot. So `--live-only`
//! only has to ask for each move's *plan*, the result of its dry run, and to refuse if one interrupts a guest. The
//! moves run in *waves*, one wave after another: several resources without a guest or service move concurrently in one
//! wave, while each other resource has a wave to itself.

use twinblk_api::{CommandPlan, ErrorReport, Verb, exit};
use twinblk_policy::move_waves::waves;

use crate::client::dry_run;
use crate::client::orders::{after, begin, end, snapshot};
use crate::context::{Context, Failure};

/// The request to move one resource.
struct Move {
    /// Addresses the resource's present Primary.
    primary: Context,
    verb: Verb,
    /// Whether the resource has a guest or a service.
    has_workload: bool,
}

/// The moves that bring resources to their preferred nodes.
pub(super) struct Failback {
    moves: Vec<Move>,
    is_live_only: bool,
}

impl Failback {
    /// Lists the moves. `resumed` addresses the node whose standby ends. No resource is moved to the other node if that
    /// is in standby. Resources that are down, or that an operator has demoted (`held`), stay as they are.
    pub(super) fn of(resumed: &Context, is_live_only: bool) -> Result<Self, ErrorReport> {
        let status = snapshot(resumed, None)?;
        let (mut moves, mut is_other_in_standby) = (Vec::new(), None);
        for resource in status
            .resources
            .into_iter()
            .filter(|resource| resource.up && !resource.held)
        {
            let (Some(from), Some(to)) = (resource.view_primary, resource.prefer) else {
                continue;
            };
            // The other node is asked about its standby once, and only if a resource prefers it.
            if from != to && to != status.node && is_other_in_standby.is_none() {
                is_other_in_standby = Some(snapshot(&resumed.at(&to), None)?.cluster.standby);
            }
            if from != to && (to == status.node || is_other_in_standby == Some(false)) {
                let verb = Verb::Move {
                    resource: resource.name,
                    to,
                    passed_on: false,
                    restart: false,
                };
                moves.push(Move {
                    primary: resumed.at(&from),
                    verb,
                    has_workload: resource.guest.is_some(),
                });
            }
        }
        Ok(Self {
            moves,
            is_live_only,
        })
    }

    /// Combines the plans of all moves. If several moves would be refused, the result has the first refusal.
    pub(super) fn plan(&self) -> Result<CommandPlan, ErrorReport> {
        self.plan_of(&self.moves)
    }

    fn plan_of(&self, moves: &[Move]) -> Result<CommandPlan, ErrorReport> {
        let mut all = CommandPlan::default();
        for Move { primary, verb, .. } in moves {
            let plan = dry_run::ask(primary, verb)?;
            all.would.extend(plan.would);
            all.guests.extend(plan.guests);
            all.refusal = all.refusal.or(plan.refusal);
        }
        if self.is_live_only {
            all.require_live("the standby ends, but not all resources fail back".to_owned());
        }
        Ok(all)
    }

    /// Carries the moves out. After a failure the others are still tried.
    pub(super) fn run(&self) -> Result<u8, Failure> {
        let mut code = exit::OK;
        for (index, wave) in waves(&self.moves, |one| one.has_workload).enumerate() {
            // All moves are checked before the first wave. A guest may be started meanwhile, so each later wave is
            // checked again.
            if self.is_live_only {
                let checked = if index == 0 { &self.moves[..] } else { wave };
                self.plan_of(checked)?.refusal.map_or(Ok(()), Err)?;
            }
            let pending = wave.iter().map(|one| begin(&one.primary, one.verb.clone()));
            for (Move { primary, verb, .. }, answer) in wave.iter().zip(Vec::from_iter(pending)) {
                let name = verb.resource().unwrap_or_default();
                code = after(primary, code, end(primary, answer, name))?;
            }
        }
        Ok(code)
    }
}
