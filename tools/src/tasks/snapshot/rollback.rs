//! `twinadm snapshot rollback`: overwrites a resource with one of its snapshots, after checks and the operator's
//! consent.
//!
//! An interrupted rollback or restore leaves the resource locked, since it may be half written. The Primary's daemon
//! then runs [`recover`] in a worker. That finishes a rollback, or unlocks a resource that turns out not to be half
//! written.

use twinblk_api::{
    Code, ContentOrigin, ErrorReport, SnapshotInfo, SnapshotKind, SnapshotState, TaskKind,
    TaskRecord, exit, rfc3339_seconds,
};
use twinblk_host::snapshot::named::FULL_PERCENT;

use super::guest::{domain, left_out};
use super::replace::{Replacement, SNAPSHOT_ID, Target, plan, unlock};
use super::{Listing, guest_state, list, scrub, show};
use crate::cli::{self, SnapshotName};
use crate::context::{Context, Failure};
use crate::tasks::task::{self, Intent, WRITING};

pub(super) fn rollback(
    context: &Context,
    arguments: &cli::SnapshotRollback,
) -> Result<u8, Failure> {
    let SnapshotName { resource, name } = &arguments.snapshot;
    let intent = Intent::new(TaskKind::Rollback, resource)
        .subject(name)
        .command(["snapshot", "rollback", resource, name]);
    task::run(context, intent, |task| {
        let target = Target::survey(context, task, resource)?;
        roll_back(&target, name, arguments.yes_lose.as_deref())
    })
}

/// Checks the snapshot `name`, gets the operator's confirmation, and overwrites the resource. `consent` is
/// `--yes-lose`.
fn roll_back(target: &Target<'_>, name: &str, consent: Option<&str>) -> Result<u8, Failure> {
    let (context, resource) = (target.context, target.name);
    let listing = target.listing.clone();
    let listing = listing.map_or_else(|| list(context, resource), Ok)?;
    let origin = ContentOrigin::Snapshot {
        name: name.to_owned(),
    };
    // The daemon reports a lock if an earlier rollback or restore was interrupted. If that was a rollback to the same
    // name, this run resumes it, and must use the very same snapshot, whose id is in the task's record.
    let lock = show(context, resource)?.replacement;
    // The space check is skipped for a half-written resource, which is unusable until some rollback finishes.
    let is_locked = lock.is_some();
    let resumes = lock.is_some_and(|lock| lock.origin == origin);
    let interrupted_id = target.task.data::<String>(SNAPSHOT_ID)?.filter(|_| resumes);
    let info = choose(resource, name, interrupted_id.as_deref(), &listing)?;
    if !is_locked {
        check_space(resource, info, &listing)?;
    }
    let source = format!("the snapshot {name}");
    let plan = plan(&target.facts(info)?)
        .map_err(|refusal| refusal.report(Code::NotReplaced, &source, resource, Some(target)))?;
    let replacement = Replacement {
        target,
        plan,
        source: info,
        origin,
    };
    let mut loss = replacement.summary(loss_of(resource, info, &listing));
    let has_checksums = target.nodes.has_checksums();
    // A snapshot can be checked for corruption only against the peer's copy (its twin), or against recorded digests.
    if has_checksums && listing.twin(info).is_none() && scrub::recorded_digests(info).is_none() {
        loss += "; without a second copy, corruption since it was taken goes unnoticed";
    }
    let mut guest = None;
    if !context.dry_run {
        target.confirm(consent, &loss)?;
        // Check the snapshot and the space again, since the prompt may have waited for long.
        if consent.is_none() && !is_locked {
            let present = list(context, resource)?;
            let info = choose(resource, name, Some(&info.id), &present)?;
            check_space(resource, info, &present)?;
        }
        scrub::check_before_use(context, resource, info, &listing, has_checksums)?;
        guest = guest_state(context, resource, name)?;
    }
    let result = format!("{resource}: rolled back to {name}");
    let summary = format!("{resource}: roll back to {name}; {loss}");
    replacement.run(guest.as_ref(), &summary, &result)?;
    match (domain(context, target.status()), guest) {
        (Some(_), None) => {
            let why = format!("the snapshot on {} lacks them", listing.here);
            context.tell_warning(&left_out(resource, why));
        }
        (None, Some(_)) => context.tell_warning(&left_out(resource, "it has no managed guest now")),
        _ => {}
    }
    Ok(exit::OK)
}

/// Unlocks the resource if nothing is half written, and otherwise finishes the task if it is a rollback.
pub(crate) fn recover(context: &Context, record: &TaskRecord) -> Result<u8, Failure> {
    let resource = record.resource.as_str();
    task::run(context, Intent::recovery(record), |task| {
        let target = Target::survey(context, task, resource)?;
        let reservation = target.reservation()?;
        // `origin` is the source of the interrupted task; `None` if the resource is not locked any more.
        match reservation.origin() {
            Some(_) if !reservation.is_half_written() => {
                unlock(&target)?;
                // Report a command that was killed before its first write. A record without a process id was imported
                // or rebuilt, and does not tell how far the command came.
                let killed = task.previous().filter(|record| record.pid.is_some());
                if killed.is_some_and(|record| !record.data.contains_key(WRITING)) {
                    let what = format!("{resource} may still have its earlier content");
                    let why = "the command was interrupted, and no volume is half written";
                    return Err(Code::NotReplaced.error(what, why).into());
                }
            }
            Some(ContentOrigin::Snapshot { name }) => {
                // The operator has confirmed the interrupted rollback, so the consent is supplied here.
                return roll_back(&target, name, Some(resource));
            }
            // An interrupted restore or clone stays locked until the operator repeats it with its source.
            Some(ContentOrigin::External { .. }) | None => {}
        }
        Ok(exit::OK)
    })
}

/// The text that tells the operator what a rollback gives up.
fn loss_of(resource: &str, info: &SnapshotInfo, listing: &Listing) -> String {
    let since = rfc3339_seconds(info.unix_millis);
    let mut loss = format!("everything written to {resource} since {since} is lost, on both hosts");
    if listing.twin(info).is_none() {
        let here = &listing.here;
        loss += &format!(
            "; if {here} fails halfway, the other host may lack the snapshot to finish with"
        );
    }
    if info.has_guest_state {
        loss += "; the guest's definition, UEFI variables and TPM state go back, too";
    } else if listing.lacks_guest_state(info) {
        loss += "; definition, UEFI variables and TPM state are not rolled back, since only the other host's copy has them";
    }
    loss
}

/// This host's copy of the snapshot that `name` means: the one with `id`, or else the only one.
fn choose<'l>(
    resource: &str,
    name: &str,
    id: Option<&str>,
    listing: &'l Listing,
) -> Result<&'l SnapshotInfo, ErrorReport> {
    let what = format!("{resource} is not rolled back to {name}");
    if id.is_none() {
        listing.check_unambiguous(resource, name, &what)?;
    }
    let is_wanted_copy =
        |copy: &SnapshotInfo| copy.state.is_usable() && id.is_none_or(|id| copy.id == id);
    let mut report = match listing.usable(resource, name) {
        Ok(own) if is_wanted_copy(own) => return Ok(own),
        Ok(own) => {
            let (here, taken) = (&listing.here, rfc3339_seconds(own.unix_millis));
            let why =
                format!("two snapshots have that name, and {here} has only the one of {taken}");
            let clone = format!(
                "to get the data of that one: twinadm snapshot clone {resource} {name} NEW"
            );
            Code::NoSuchSnapshot.error(what, why).next(clone)
        }
        Err(report) => report,
    };
    let step = |node| format!("twinadm move {resource} {node}, then run the command there");
    if let Some((node, _)) = listing.named(name).find(|(_, copy)| is_wanted_copy(copy)) {
        report.next.insert(0, step(node));
    } else if let Some(node) = listing.away.first() {
        report.next.push(format!(
            "if {node} has it, once that is back: {}",
            step(node)
        ));
    }
    Err(report)
}

/// Refuses if the thin pool or filesystem of a copy of the snapshot could fill during the rollback.
fn check_space(resource: &str, info: &SnapshotInfo, listing: &Listing) -> Result<(), ErrorReport> {
    let name = &info.name;
    let copies = listing.named(name).filter(|(_, copy)| copy.id == info.id);
    for (node, copy) in copies.filter(|(_, copy)| copy.state.is_usable()) {
        let full = copy.volumes.iter().find(|volume| match volume.kind {
            SnapshotKind::Reflink => copy.state == SnapshotState::Filling,
            SnapshotKind::Thin => volume.used_percent >= Some(FULL_PERCENT),
            // A thick snapshot is extended later, just before the copy.
            SnapshotKind::Thick => false,
        });
        if let Some(full) = full {
            let why = format!(
                "{} on {node} has hardly any space left, and could fail halfway",
                full.path
            );
            let what = format!("{resource} is not rolled back to {name}");
            let next = format!("on {node}: extend its thin pool or its filesystem");
            return Err(Code::NotReplaced.error(what, why).next(next));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each copy is a node, a time, which is also its id, and whether it is usable.
    fn listing(copies: impl IntoIterator<Item = (&'static str, u64, bool)>) -> Listing {
        let copies = copies.into_iter().map(|(node, unix_millis, is_usable)| {
            let copy = SnapshotInfo {
                name: "old".to_owned(),
                id: unix_millis.to_string(),
                unix_millis,
                consistency: twinblk_api::Consistency::Crash,
                has_guest_state: false,
                state: if is_usable {
                    SnapshotState::Ready
                } else {
                    SnapshotState::Invalid
                },
                volumes: Vec::new(),
            };
            (node.to_owned(), copy)
        });
        Listing {
            here: "kvm-a".to_owned(),
            copies: copies.collect(),
            away: Vec::new(),
        }
    }

    #[test]
    fn unknown_never_permits_a_rollback() {
        test_common::assert_unknown_never_permits(|[is_usable]| {
            let own = is_usable.map(|is_usable| ("kvm-a", 1, is_usable));
            let listing = listing(own.into_iter().chain([("kvm-b", 1, true)]));
            choose("web", "old", None, &listing).is_ok()
        });
    }

    #[test]
    fn a_name_of_two_snapshots_means_only_the_one_that_a_rollback_has_begun_with() {
        for (theirs, begun, is_chosen) in [
            (None, None, true),
            (Some((1, true)), None, false),
            (Some((1, false)), None, true),
            (Some((2, true)), None, true),
            (Some((3, true)), None, false),
            (Some((3, true)), Some("2"), true),
            (Some((1, true)), Some("1"), false),
            (None, Some("3"), false),
        ] {
            let other = theirs.map(|(time, is_usable)| ("kvm-b", time, is_usable));
            let listing = listing(other.into_iter().chain([("kvm-a", 2, true)]));
            let chosen = choose("web", "old", begun, &listing);
            assert_eq!(chosen.is_ok(), is_chosen, "{theirs:?} {begun:?}");
        }
    }
}
