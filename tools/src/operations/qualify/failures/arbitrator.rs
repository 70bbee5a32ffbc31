//! Cuts the arbitrator off, and has the two hosts decide a view without it.
//!
//! A guest that merely goes on writing would prove little: no write ever waits for the arbitrator. So the scratch
//! resource is disconnected meanwhile, and its guest can go on only once both hosts have voted the peer out.

use std::time::Duration;

use replicator::admin::Verb;

use super::cut::{Cut, Plan, Scope};
use super::{audit, wait_for_scratch};
use crate::client;
use crate::context::Failure;
use crate::context::clock::now;
use crate::operations::qualify::guest::Guest;
use crate::operations::qualify::outcome::{Check, Figure, Unit};
use crate::operations::qualify::run::Run;
use crate::operations::qualify::text::quantity;
use twinblk_host::rpc;
use twinblk_host::wait::Timeout;

pub(super) const ID: &str = "arbitrator-loss";

pub(super) const TIME_NEEDED: Duration = Duration::from_secs(20);

/// As long as the longest lease: voters that need more could not save a guest after a real failure either.
const CUT_TIME: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Finding {
    /// The hosts have decided a view in this time, and the guest has written under it.
    Decided(Duration),
    Undecided,
    GuestStopped,
}

pub(super) fn check(run: &Run<'_>, guest: &Guest, arbitrator: &str) -> Result<(), Failure> {
    let record = |check: Check| run.record(check.about(arbitrator));
    let plan = Plan::make(run, arbitrator)?;
    if !plan.survives() {
        record(plan.failure(ID, arbitrator));
        return Ok(());
    }
    if guest.writes_on(run, &run.node)?.is_none() {
        record(Check::failed(ID, "the guest does not write before the cut"));
        return Ok(());
    }
    run.step(&format!(
        "cutting {arbitrator} off for {} s",
        CUT_TIME.as_secs()
    ));
    let cut = match Cut::begin(run, arbitrator, plan.scope, CUT_TIME)? {
        Ok(cut) => cut,
        Err(refusal) => {
            record(refusal.check(ID, arbitrator));
            return Ok(());
        }
    };
    run.pause(cut.until_begin())?;
    let finding = vote(run, guest, &cut);
    let (resource, peer) = (run.resource().to_owned(), None);
    let connected = order(run, Verb::Connect { resource, peer });
    let finding = finding?;
    connected?;
    run.pause(cut.until_end())?;
    record(finding.check(plan.scope));
    audit(run, guest, arbitrator)
}

/// Leaves the resource disconnected.
fn vote(run: &Run<'_>, guest: &Guest, cut: &Cut) -> Result<Finding, Failure> {
    let began = now();
    let (resource, peer) = (run.resource().to_owned(), None);
    order(run, Verb::Disconnect { resource, peer })?;
    if !wait_for_scratch(run, &run.node, cut.until_end(), |it| it.in_sync.len() == 1)? {
        return Ok(Finding::Undecided);
    }
    let took = now().saturating_duration_since(began);
    let before = guest.acknowledged(run)?;
    Ok(
        match guest.wait_for_records(run, &run.node, before, Timeout::Disk.get())? {
            Some(_) => Finding::Decided(took),
            None => Finding::GuestStopped,
        },
    )
}

fn order(run: &Run<'_>, verb: Verb) -> Result<(), Failure> {
    client::send(&run.on(&run.node), None, rpc::verb(verb))?;
    Ok(())
}

impl Finding {
    fn check(self, scope: Scope) -> Check {
        let scope = scope.words();
        match self {
            Self::Decided(took) => {
                let time = quantity(took.as_secs_f64(), Unit::Seconds);
                let message =
                    format!("the hosts voted without it in {time}, and the guest went on; {scope}");
                Check::passed(ID, message).with(Figure::new(
                    "vote without the arbitrator",
                    took.as_secs_f64(),
                    Unit::Seconds,
                ))
            }
            Self::Undecided => {
                let seconds = CUT_TIME.as_secs();
                let message =
                    format!("the hosts did not complete a vote without it in {seconds} s; {scope}");
                Check::failed(ID, message)
                    .next("measure the voters' disks with twinadm qualify --only speed")
            }
            Self::GuestStopped => {
                let message =
                    format!("the hosts voted without it, but the guest writes no more; {scope}");
                Check::failed(ID, message).next("journalctl -u twinblkd")
            }
        }
    }
}
