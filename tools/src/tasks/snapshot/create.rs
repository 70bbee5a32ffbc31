//! Takes a snapshot of a resource, for `snapshot create` and for backups. The Primary's daemon does the work on both
//! hosts.
//!
//! With checksums, the daemon repairs or refuses a corrupt block when the guest reads it, but a snapshot copies the raw
//! disk. So the new snapshot is checked, to be sure that it holds what the guest would have read. If it fails, it is
//! removed, the replicas are repaired, and one more is taken.

use twinblk_api::{Code, ErrorReport, NewSnapshot, SnapshotHosts, SnapshotStep};

use super::scrub::{self, ScrubOutcome};
use super::{Listing, ReplicaPair, ask, is_away, list, remove, remove_on};
use crate::context::Context;
use crate::tasks::task::moves::between_moves;
use twinblk_host::rpc;

/// Takes a snapshot, and returns its copies.
pub(crate) fn create(
    context: &Context,
    resource: &str,
    new: NewSnapshot,
) -> Result<Listing, ErrorReport> {
    let nodes = ReplicaPair::of(context, resource)?;
    if !nodes.has_checksums() {
        return take(context, resource, new);
    }
    // If only this host's copy is wanted, the peer still takes one, to check the first against. It is removed
    // afterwards.
    let is_peer_copy_extra = matches!(new.hosts, SnapshotHosts::Only(_));
    let both = NewSnapshot {
        hosts: if is_peer_copy_extra {
            SnapshotHosts::UpToDate
        } else {
            new.hosts.clone()
        },
        will_be_checked: true,
        ..new.clone()
    };
    // With only one replica in sync there will be no second copy to compare, so read it through its checksums first.
    if let Some(node) = nodes.sole_replica() {
        scrub::check_sole_replica(context, resource, &nodes, node)?;
    }
    for is_retry in [false, true] {
        if is_retry {
            scrub::repair_replicas(context, resource, &nodes)?;
        }
        let corrupt_blocks = ReplicaPair::of(context, resource)?.corrupt_blocks();
        let mut listing = take(context, resource, both.clone())?;
        if is_peer_copy_extra && listing.local(&new.name).is_none() {
            // This host got no copy. Repeat the original request for this host alone, whose error says why.
            remove(context, resource, &new.name)?;
            take(context, resource, new.clone())?;
            remove(context, resource, &new.name)?;
            continue;
        }
        let passed = check(context, resource, &mut listing, corrupt_blocks);
        if matches!(passed, Ok(true)) {
            let is_extra =
                |(node, _): &mut (String, _)| is_peer_copy_extra && *node != listing.here;
            for (node, _) in listing.copies.extract_if(.., is_extra) {
                remove_on(context, resource, &new.name, &node)
                    .unwrap_or_else(|report| context.tell_warning(&report));
            }
            return Ok(listing);
        }
        // The check has failed: remove all copies. An error of the check ends the command, and a mismatch retries.
        passed.and(listing.copies.iter().try_for_each(|(node, _)| {
            match remove_on(context, resource, &new.name, node) {
                Err(report) if is_away(&report) => Ok(()),
                removed => removed,
            }
        }))?;
    }
    Err(scrub::not_repaired(resource))
}

/// Checks the new snapshot in `listing` against the checksums, and leaves only its copies there. Returns whether it has
/// passed. `corrupt_blocks`: this host's count from before it was taken.
fn check(
    context: &Context,
    resource: &str,
    listing: &mut Listing,
    corrupt_blocks: u64,
) -> Result<bool, ErrorReport> {
    let what = format!("no snapshot of {resource} is taken");
    let unchecked = || {
        let why = "a host or its copy was lost before that was checked against the checksums";
        Code::SnapshotFailed
            .error(&what, why)
            .next("run the command again")
    };
    let usable = listing
        .copies
        .iter()
        .filter(|(_, copy)| copy.state.is_usable());
    let first = usable.max_by_key(|(node, _)| *node == listing.here);
    let Some((node, info)) = first.cloned() else {
        listing.copies.clear();
        return Err(unchecked());
    };
    // A host that has returned meanwhile may have another snapshot of that name.
    listing.copies.retain(|(_, copy)| copy.id == info.id);
    let is_local = node == listing.here;
    let mut verdict = match is_local {
        true => scrub::compare_copies(context, resource, &info, listing)?,
        false => ScrubOutcome::Unknown,
    };
    if verdict == ScrubOutcome::Unknown {
        // There is no second copy to compare, so the single copy is checked against the served volume. That read may
        // repair a block in the replica which stays corrupt in the snapshot, and only a rise in `corrupt_blocks` shows
        // it. That count covers this host alone, so a lone copy on the peer cannot be checked while both replicas are
        // in sync.
        if !is_local && ReplicaPair::of(context, resource)?.is_mirrored() {
            let why = format!("only {node} could take one");
            let next = "check that this host's thin pool or filesystem is not nearly full";
            return Err(Code::NoRoom.error(what, why).next(next));
        }
        verdict = scrub::check_single_copy(context, resource, &node, &info)?;
        if is_local && ReplicaPair::of(context, resource)?.corrupt_blocks() != corrupt_blocks {
            return Ok(false);
        }
    }
    let digests = match verdict {
        ScrubOutcome::Good(digests) => digests,
        ScrubOutcome::Differs { .. } => return Ok(false),
        ScrubOutcome::Unknown => return Err(unchecked()),
    };
    for copy in &mut listing.copies {
        // The digests are those of the right content, so they also vouch for a copy that was not compared.
        match scrub::record_check(context, resource, copy, &digests) {
            Err(report) if copy.0 != node => context.tell_warning(&report),
            recorded => recorded?,
        }
    }
    Ok(true)
}

/// Has the Primary's daemon take the snapshot, after any move of the resource has ended. Returns its copies.
fn take(context: &Context, resource: &str, new: NewSnapshot) -> Result<Listing, ErrorReport> {
    let (name, step) = (new.name.clone(), SnapshotStep::Create(new));
    let ask_primary = || {
        let primary = ReplicaPair::of(context, resource)?.primary;
        let request = rpc::snapshot_step(resource, step.clone());
        ask(context, primary.as_deref(), resource, request)
    };
    let message = between_moves(context, resource, ask_primary)?.message;
    context.tell(&format!("{resource}: {message}"));
    let mut listing = list(context, resource)?;
    listing.copies.retain(|(_, copy)| copy.name == name);
    Ok(listing)
}
