//! The check of `twinadm qualify` that the two hosts can still vote while the arbitrator, the third voter, is cut off
//! from the network.
//!
//! A guest that merely goes on writing would prove little, since no write ever waits for the arbitrator. So replication
//! of the scratch resource (the temporary test resource) is disconnected during the cut. Its guest can then go on only
//! once both hosts have committed a new view, in which the peer is outdated.

use std::time::Duration;

use super::cut::Cut;
use super::{audit, wait_for_scratch};
use crate::context::Failure;
use crate::context::clock::now;
use crate::tasks::qualify::guest;
use crate::tasks::qualify::outcome::{Check, Figure, Unit};
use crate::tasks::qualify::run::Run;
use crate::tasks::qualify::text::quantity;
use twinblk_host::wait::Timeout;

pub(super) const ID: &str = "arbitrator-loss";

pub(super) const TIME_NEEDED: Duration = Duration::from_secs(20);

/// As long as the longest lease: voters that need more could not save a guest after a real failure either.
const CUT_TIME: Duration = Duration::from_secs(8);

/// Cuts the arbitrator off, records whether the hosts can vote meanwhile, and then audits both replicas for the guest's
/// acknowledged writes.
pub(super) fn check(run: &Run<'_>, arbitrator: &str) -> Result<(), Failure> {
    // If no cut is possible, `begin` has recorded the reason as this check's result.
    let Some(cut) = Cut::begin(run, ID, arbitrator, &run.node, |_| CUT_TIME)? else {
        return Ok(());
    };
    run.pause(cut.until_begin())?;
    let check = vote(run, &cut);
    // Reconnect the resource even if the vote has ended with an error.
    let connected = run.connect();
    let check = check?;
    connected?;
    run.pause(cut.until_end())?;
    run.record(check.about(arbitrator));
    audit(run, arbitrator)
}

/// Passes if the hosts decide a view during the cut, and the guest writes under it. Leaves the resource disconnected.
fn vote(run: &Run<'_>, cut: &Cut) -> Result<Check, Failure> {
    let (began, scope) = (now(), cut.scope.words());
    run.disconnect()?;
    if !wait_for_scratch(run, &run.node, cut.until_end(), |it| it.in_sync.len() == 1)? {
        let seconds = CUT_TIME.as_secs();
        let why = format!("the hosts did not complete a vote without it in {seconds} s; {scope}");
        let next = "measure the voters' disks with twinadm qualify --only speed";
        return Ok(Check::failed(ID, why).next(next));
    }
    let took = now().saturating_duration_since(began).as_secs_f64();
    if !guest::writes_again(run, &run.node, Timeout::Disk.get())? {
        let why = format!("the hosts voted without it, but the guest writes no more; {scope}");
        return Ok(Check::failed(ID, why).next("journalctl -u twinblkd"));
    }
    let time = quantity(took, Unit::Seconds);
    let message = format!("the hosts voted without it in {time}, and the guest went on; {scope}");
    Ok(Check::passed(ID, message).with(Figure::seconds("vote without the arbitrator", took)))
}
