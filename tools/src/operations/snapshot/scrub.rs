//! Keeps corrupt blocks out of the snapshots of a resource with checksums.
//!
//! A snapshot is taken below the integrity map, which describes only the present data. So its two copies vouch for each
//! other; for a single copy, the live volume is read through the map instead.

use std::path::Path;

use replicator::admin::{ErrorId, ErrorReport, LastVerify, SnapshotInfo, VERIFY_DONE, Verb};
use twinblk_host::image::{CHUNK_LEN, chunk_len, digest};
use twinblk_host::wait::{Timeout, Wait};

use super::compare::{Chunks, NodeVolume, Remote, each_chunk};
use super::source::{open_copy, unreadable};
use super::{Listing, Nodes, command, show};
use crate::client::nbd::Nbd;
use crate::client::orders;
use crate::context::Context;
use crate::context::progress::CopyProgress;

/// The result of comparing both copies of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Equal,
    Differs {
        volume: u16,
        offset: u64,
    },
    /// Only this host's copy can be read.
    Unknown,
}

pub(super) fn compare_copies(
    context: &Context,
    resource: &str,
    info: &SnapshotInfo,
    listing: &Listing,
) -> Result<Verdict, ErrorReport> {
    let Some((node, _)) = listing.twin(info) else {
        return Ok(Verdict::Unknown);
    };
    context.tell(&format!(
        "{resource}: comparing both copies of {}",
        info.name
    ));
    for own in &info.volumes {
        let (volume, mut image) = (own.volume, open_copy(own)?);
        let other = NodeVolume {
            context,
            node,
            resource,
            snapshot: Some(&info.name),
            volume,
        };
        let Ok(theirs) = other.extents() else {
            return Ok(Verdict::Unknown);
        };
        let chunks = Chunks::covering([image.extents(), theirs].concat(), own.size_bytes);
        let (mut progress, mut done, total) = (CopyProgress::new(context), 0, chunks.bytes());
        let compared = each_chunk(&chunks, Some(other), |offset, theirs| {
            done += chunk_len(offset, own.size_bytes) as u64;
            progress.show(done, total);
            match (image.read_chunk(offset), theirs) {
                (_, Remote::Unknown) => Err(Verdict::Unknown),
                (Ok(chunk), Remote::Digest(theirs)) if digest(chunk) == theirs => Ok(()),
                _ => Err(Verdict::Differs { volume, offset }),
            }
        });
        if let Err(verdict) = compared {
            return Ok(verdict);
        }
    }
    Ok(Verdict::Equal)
}

/// Refuses to use a snapshot whose copies differ.
pub(super) fn check_copies(
    context: &Context,
    resource: &str,
    info: &SnapshotInfo,
    listing: &Listing,
) -> Result<(), ErrorReport> {
    let Verdict::Differs { volume, offset } = compare_copies(context, resource, info, listing)?
    else {
        return Ok(());
    };
    let name = &info.name;
    let what = format!("a copy of the snapshot {name} is corrupt");
    let why = format!("the hosts differ in the MiB at byte {offset} of volume {volume}");
    Err(ErrorReport::new(ErrorId::SnapshotFailed, what, why)
        .next("use another snapshot, or a backup")
        .next(format!(
            "if you know the bad copy, delete its file or logical volume, and on the other host: twinadm snapshot clone \
             {resource} {name} NEW"
        )))
}

/// Has a verify rewrite each corrupt block from the other replica. Refuses if the replicas still differ.
pub(super) fn repair_replicas(
    context: &Context,
    resource: &str,
    nodes: &Nodes,
) -> Result<(), ErrorReport> {
    context.tell(&format!(
        "{resource}: verifying both replicas against their checksums"
    ));
    start_verify(context, resource)?;
    let primary = Context {
        node: nodes.primary.clone(),
        ..context.clone()
    };
    let mut progress = CopyProgress::new(context);
    let mut wait = Wait::new(Timeout::Guest);
    let ended = loop {
        let resources = orders::snapshot(&primary, Some(resource))?
            .resources
            .into_iter();
        // The first volume has the figures of all.
        let first = resources
            .flat_map(|it| it.peers)
            .flat_map(|it| it.volumes)
            .next();
        match first.as_ref().and_then(|it| it.verify.as_ref()) {
            Some(verify) => {
                progress.show(verify.progress.done_bytes, verify.progress.total_bytes);
                wait.progress(verify.progress.done_bytes);
            }
            None => break first.and_then(|it| it.last_verify),
        }
        wait.pause()
            .map_err(|cause| cause.report(format!("{resource} is not verified yet")))?;
    };
    let is_clean =
        |it: LastVerify| it.why.as_deref() == Some(VERIFY_DONE) && it.unrepaired_bytes() == 0;
    match ended.is_some_and(is_clean) {
        true => Ok(()),
        false => Err(not_repaired(resource)),
    }
}

pub(super) fn not_repaired(resource: &str) -> ErrorReport {
    let what = format!("no snapshot of {resource} is taken");
    ErrorReport::new(
        ErrorId::ReplicasDiffer,
        what,
        "a replica may have corrupt blocks that are not repaired",
    )
    .next(format!("twinadm verify {resource} --wait"))
}

pub(super) fn start_verify(context: &Context, resource: &str) -> Result<(), ErrorReport> {
    let resource = resource.to_owned();
    command(
        context,
        None,
        Verb::Verify {
            resource,
            repair: false,
            stop: false,
            keep: None,
        },
    )
}

/// On the Primary: refuses if the guest would get an error for any data of the snapshot.
pub(super) fn check_live_volumes(
    context: &Context,
    resource: &str,
    info: &SnapshotInfo,
) -> Result<(), ErrorReport> {
    let (socket, mut buffer) = (show(context, resource)?.nbd_socket, vec![0; CHUNK_LEN]);
    for own in &info.volumes {
        let export = format!("{resource}/{}", own.volume);
        let mut nbd = match Nbd::connect(Path::new(&socket), &export, Timeout::Storage.get()) {
            Ok(nbd) => nbd,
            // A mapped volume admits no second client, and its last replica needs a backup most.
            Err(error) => {
                let what = format!("the snapshot of {export} is not checked against the checksums");
                context.tell_warning(&ErrorReport::new(
                    ErrorId::SnapshotAtRisk,
                    what,
                    error.to_string(),
                ));
                continue;
            }
        };
        context.tell(&format!("{export}: checking it against its checksums"));
        let chunks = Chunks::covering(open_copy(own)?.extents(), own.size_bytes);
        let (mut progress, mut done, total) = (CopyProgress::new(context), 0, chunks.bytes());
        for offset in chunks.offsets() {
            let chunk = &mut buffer[..chunk_len(offset, own.size_bytes)];
            nbd.read_at(offset, chunk).map_err(|error| {
                unreadable(&format!("the MiB at byte {offset} of {export}"), &error).next(format!(
                    "bring the other host back, then: twinadm verify {resource} --wait"
                ))
            })?;
            done += chunk.len() as u64;
            progress.show(done, total);
        }
    }
    Ok(())
}
