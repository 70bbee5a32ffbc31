//! Has the Primary take a snapshot that holds what the guest would have read.

use replicator::admin::{ErrorReport, NewSnapshot, SnapshotHosts, SnapshotStep};

use super::scrub::{self, Verdict};
use super::{Listing, Nodes, ask, is_away, list, remove, remove_on};
use crate::context::Context;
use crate::operations::task::moves::between_moves;
use twinblk_host::rpc;

/// Takes a snapshot, and returns its copies.
pub(crate) fn create(
    context: &Context,
    resource: &str,
    new: NewSnapshot,
) -> Result<Listing, ErrorReport> {
    let nodes = Nodes::of(context, resource)?;
    if !nodes.has_checksums() {
        return take(context, resource, new);
    }
    // The second copy serves only to check the first.
    let is_extra = matches!(new.hosts, SnapshotHosts::Only(_));
    let both = NewSnapshot {
        hosts: if is_extra {
            SnapshotHosts::UpToDate
        } else {
            new.hosts.clone()
        },
        ..new.clone()
    };
    for is_repaired in [false, true] {
        if is_repaired {
            scrub::repair_replicas(context, resource, &nodes)?;
        }
        let errors = Nodes::of(context, resource)?.checksum_errors();
        let mut listing = take(context, resource, both.clone())?;
        let Some(own) = listing.local(&new.name) else {
            if !is_extra {
                return Ok(listing);
            }
            // The narrower request says why this host has no copy.
            remove(context, resource, &new.name)?;
            take(context, resource, new.clone())?;
            remove(context, resource, &new.name)?;
            continue;
        };
        let is_good =
            scrub::compare_copies(context, resource, own, &listing).and_then(
                |verdict| match verdict {
                    Verdict::Equal => Ok(true),
                    Verdict::Differs { .. } => Ok(false),
                    Verdict::Unknown => {
                        match nodes.is_mirrored() && nodes.primary.as_ref() != Some(&listing.here) {
                            true => scrub::repair_replicas(context, resource, &nodes)?,
                            false => scrub::check_live_volumes(context, resource, own)?,
                        }
                        // A block that was repaired just now is still corrupt in the snapshot.
                        Ok(Nodes::of(context, resource)?.checksum_errors() == errors)
                    }
                },
            );
        if matches!(is_good, Ok(true)) {
            for (node, _) in listing
                .copies
                .extract_if(.., |it| is_extra && it.0 != listing.here)
            {
                remove_on(context, resource, &new.name, &node)
                    .unwrap_or_else(|it| context.tell_warning(&it));
            }
            return Ok(listing);
        }
        // A host that has returned meanwhile may have another snapshot of that name.
        let mut copies = listing.copies.iter().filter(|(_, copy)| copy.id == own.id);
        is_good.and(copies.try_for_each(|(node, _)| {
            match remove_on(context, resource, &new.name, node) {
                Err(report) if is_away(&report) => Ok(()),
                removed => removed,
            }
        }))?;
    }
    Err(scrub::not_repaired(resource))
}

fn take(context: &Context, resource: &str, new: NewSnapshot) -> Result<Listing, ErrorReport> {
    let (name, step) = (new.name.clone(), SnapshotStep::Create(new));
    let ask_primary = || {
        let primary = Nodes::of(context, resource)?.primary;
        ask(
            context,
            primary.as_deref(),
            resource,
            rpc::snapshot_step(resource, step.clone()),
        )
    };
    let message = between_moves(context, resource, ask_primary)?.message;
    context.tell(&format!("{resource}: {message}"));
    let mut listing = list(context, resource)?;
    listing.copies.retain(|(_, it)| it.name == name);
    Ok(listing)
}
