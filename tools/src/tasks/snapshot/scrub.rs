//! Keeps corrupt blocks out of the snapshots of a resource with checksums, and checks a snapshot before it is used.
//!
//! The checksums (the integrity map) describe only the present data, and a snapshot copies the raw disk without them.
//! So a new snapshot is checked at once. If both hosts have a copy, the copies are compared with each other. A single
//! copy is compared with what the Primary serves, which passes through the checksums. The digest of the checked content
//! is recorded, and each copy can be checked against it from then on.

use twinblk_api::{
    Code, ContentCheck, ContentQuery, ErrorReport, LastVerify, SnapshotInfo, SnapshotVolume,
    VERIFY_DONE, Verb,
};
use twinblk_host::image::{CHUNK_LEN, chunk_len, digest};
use twinblk_host::rpc::{self};
use twinblk_host::wait::{Timeout, Wait};

use super::compare::{Chunks, NodeVolume, Remote, each_chunk};
use super::source::{open_copy, unreadable};
use super::{Listing, ReplicaPair, ask, command};
use crate::client::{self, orders};
use crate::context::Context;
use crate::context::progress::CopyProgress;

/// The result of checking a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ScrubOutcome {
    /// No corruption was found. The strings are the [`VolumeDigest`] of each volume.
    Good(Vec<String>),
    Differs {
        volume: u16,
        offset: u64,
    },
    /// There is nothing to compare it with.
    Unknown,
}

/// A running digest of a volume's content. It skips chunks of zeroes, so holes and written zeroes give the same result.
struct VolumeDigest {
    /// The digests of a chunk of zeroes, and of such a last chunk.
    zeroes: [String; 2],
    sum: String,
}

impl VolumeDigest {
    fn new(size: u64) -> Self {
        let lens = [CHUNK_LEN, chunk_len(0, size % CHUNK_LEN as u64)];
        Self {
            zeroes: lens.map(|len| digest(&vec![0; len])),
            sum: digest(&size.to_be_bytes()),
        }
    }

    /// Adds the chunk at `offset`. Chunks must be added in ascending order.
    fn add(&mut self, offset: u64, chunk_digest: &String) {
        if !self.zeroes.contains(chunk_digest) {
            self.sum = digest(format!("{} {offset} {chunk_digest}", self.sum).as_bytes());
        }
    }
}

/// Compares this host's copy of the snapshot `info` with the peer's, chunk by chunk, by their digests.
pub(super) fn compare_copies(
    context: &Context,
    resource: &str,
    info: &SnapshotInfo,
    listing: &Listing,
) -> Result<ScrubOutcome, ErrorReport> {
    let Some((node, _)) = listing.twin(info) else {
        return Ok(ScrubOutcome::Unknown);
    };
    let name = &info.name;
    context.tell(&format!("{resource}: comparing both copies of {name}"));
    let mut digests = Vec::new();
    for own in &info.volumes {
        let (volume, mut image) = (own.volume, open_copy(own)?);
        let other = NodeVolume::new(context, node, resource, volume).in_snapshot(name);
        let Ok(theirs) = other.extents() else {
            return Ok(ScrubOutcome::Unknown);
        };
        let chunks = Chunks::covering([image.extents(), theirs].concat(), own.size_bytes);
        let mut progress = chunks.progress(context);
        let mut volume_digest = VolumeDigest::new(own.size_bytes);
        let compared = each_chunk(&chunks, Some(other), |offset, theirs| {
            progress(chunk_len(offset, own.size_bytes));
            match (image.read_chunk(offset), theirs) {
                (_, Remote::Unknown) => Err(ScrubOutcome::Unknown),
                (Ok(chunk), Remote::Digest(theirs)) if digest(chunk) == theirs => {
                    volume_digest.add(offset, &theirs);
                    Ok(())
                }
                _ => Err(ScrubOutcome::Differs { volume, offset }),
            }
        });
        if let Err(verdict) = compared {
            return Ok(verdict);
        }
        digests.push(volume_digest.sum);
    }
    Ok(ScrubOutcome::Good(digests))
}

/// Reads all of a resource through its checksums, before its only replica in sync, that of `node`, gets a snapshot. The
/// later check sees neither a corrupt block that the guest has overwritten by then, nor one that has become a hole.
pub(super) fn check_sole_replica(
    context: &Context,
    resource: &str,
    nodes: &ReplicaPair,
    node: &str,
) -> Result<(), ErrorReport> {
    // Without a Primary, no snapshot is taken.
    let Some(primary) = &nodes.primary else {
        return Ok(());
    };
    let volumes = nodes.status.volumes.iter();
    for (volume, size) in volumes.filter_map(|volume| Some((volume.volume, volume.size_bytes?))) {
        context.tell(&format!(
            "{resource}/{volume}: checking the only replica against its checksums"
        ));
        let replica = NodeVolume::new(context, node, resource, volume);
        let mut progress = CopyProgress::new(context);
        let batch_len = ContentQuery::DIGESTS_MAX * CHUNK_LEN;
        for start in (0..size).step_by(batch_len) {
            let end = size.min(start + batch_len as u64);
            let offsets = Vec::from_iter((start..end).step_by(CHUNK_LEN));
            served_digests(replica, primary, &offsets)?;
            progress.show(end, size);
        }
    }
    Ok(())
}

/// Checks the only copy of a new snapshot, which `node` has. Refuses if the guest would get an error for any of its
/// data.
pub(super) fn check_single_copy(
    context: &Context,
    resource: &str,
    node: &str,
    info: &SnapshotInfo,
) -> Result<ScrubOutcome, ErrorReport> {
    let nodes = ReplicaPair::of(context, resource)?;
    let Some(primary) = &nodes.primary else {
        return Ok(ScrubOutcome::Unknown);
    };
    // The copy is on the Secondary, whose blocks the Primary's reads never touch. So verify both replicas instead.
    let is_verified = nodes.is_mirrored() && primary != node;
    if is_verified {
        repair_replicas(context, resource, &nodes)?;
    }
    let mut digests = Vec::new();
    for own in &info.volumes {
        let volume = own.volume;
        context.tell(&format!(
            "{resource}/{volume}: checking it against its checksums"
        ));
        let replica = NodeVolume::new(context, node, resource, volume);
        let copy = replica.in_snapshot(&info.name);
        let chunks = Chunks::covering(copy.extents()?, own.size_bytes);
        let mut progress = chunks.progress(context);
        let (mut offsets, mut volume_digest) =
            (chunks.offsets(), VolumeDigest::new(own.size_bytes));
        while let batch @ [_, ..] =
            &Vec::from_iter(offsets.by_ref().take(ContentQuery::DIGESTS_MAX))[..]
        {
            let Some(saved) = copy.digests(batch.to_vec()) else {
                return Ok(ScrubOutcome::Unknown);
            };
            let served = (!is_verified).then(|| served_digests(copy, primary, batch));
            let served = served.transpose()?;
            for (index, (&offset, saved)) in batch.iter().zip(saved).enumerate() {
                let Some(saved) = saved else {
                    return Ok(ScrubOutcome::Differs { volume, offset });
                };
                // A mismatch is harmless if the guest has written the chunk since the snapshot. But if the replica of
                // `node` still equals the snapshot, both are corrupt, and the Primary has served its own, good copy.
                let is_changed = served.as_ref().is_some_and(|served| served[index] != saved);
                if is_changed && primary != node {
                    match replica.digests(vec![offset]).and_then(|mut all| all.pop()?) {
                        Some(present) if present != saved => {}
                        Some(_) => return Ok(ScrubOutcome::Differs { volume, offset }),
                        None => return Ok(ScrubOutcome::Unknown),
                    }
                }
                volume_digest.add(offset, &saved);
                progress(chunk_len(offset, own.size_bytes));
            }
        }
        digests.push(volume_digest.sum);
    }
    Ok(ScrubOutcome::Good(digests))
}

/// One digest for each offset, as `primary` serves the volume. Refuses a chunk that it cannot read.
fn served_digests(
    copy: NodeVolume<'_>,
    primary: &str,
    offsets: &[u64],
) -> Result<Vec<String>, ErrorReport> {
    let (context, resource, volume) = (copy.context, copy.resource, copy.volume);
    let query = ContentQuery::ServedDigests {
        volume,
        offsets: offsets.to_vec(),
    };
    let request = rpc::content(resource, query);
    let report = ask(context, Some(primary), resource, request)?;
    let mut digests = report.digests.into_iter();
    let corrupt = |offset| {
        let what = format!("the MiB at byte {offset} of {resource}/{volume} cannot be read");
        let why = "the only replica in sync has a corrupt or unreadable block there";
        Code::SnapshotFailed.error(what, why).next(format!(
            "bring the other replica back, then: twinadm verify {resource} --wait"
        ))
    };
    let next = |offset| digests.next().flatten().ok_or_else(|| corrupt(offset));
    offsets.iter().map(next).collect()
}

/// Has `node` record the digests of its copy. Version 0.5.0 cannot, and compares the copies before each use instead.
pub(super) fn record_check(
    context: &Context,
    resource: &str,
    (node, info): &mut (String, SnapshotInfo),
    digests: &[String],
) -> Result<(), ErrorReport> {
    let query = ContentQuery::RecordCheck {
        snapshot: info.name.clone(),
        id: info.id.clone(),
        digests: digests.to_vec(),
    };
    match client::send(context, Some(node), rpc::content(resource, query)) {
        Err(error) if error.is_unsupported() => return Ok(()),
        answer => drop(answer?),
    }
    for (volume, digest) in info.volumes.iter_mut().zip(digests) {
        volume.check = Some(ContentCheck::Passed(digest.clone()));
    }
    Ok(())
}

/// The recorded digest of each volume, if the copy has passed its check.
pub(super) fn recorded_digests(info: &SnapshotInfo) -> Option<Vec<&String>> {
    let digests = info.volumes.iter().map(|volume| match &volume.check {
        Some(ContentCheck::Passed(digest)) => Some(digest),
        Some(ContentCheck::Pending) | None => None,
    });
    digests.collect()
}

/// Refuses to use this host's copy of a snapshot if that is corrupt, or was never checked.
pub(super) fn check_before_use(
    context: &Context,
    resource: &str,
    info: &SnapshotInfo,
    listing: &Listing,
    has_checksums: bool,
) -> Result<(), ErrorReport> {
    let (name, here) = (&info.name, &listing.here);
    let ways_out = [
        "use another snapshot, or a backup".to_owned(),
        format!(
            "or, to get its data as they are: twinadm snapshot clone {resource} {name} NEW --salvage"
        ),
    ];
    if let Some(digests) = recorded_digests(info) {
        context.tell(&format!("{resource}: checking the snapshot {name}"));
        for (own, recorded) in info.volumes.iter().zip(digests) {
            if local_digest(context, own)? != *recorded {
                let what = format!("the copy of the snapshot {name} on {here} is corrupt");
                let why = format!("its volume {} has changed since it was taken", own.volume);
                let of_twin = listing.twin(info).map(|(node, _)| {
                    format!("or use the copy of {node}: run the command there, a rollback after `twinadm move {resource} {node}`")
                });
                return Err(Code::SnapshotFailed
                    .error(what, why)
                    .steps(ways_out)
                    .steps(of_twin));
            }
        }
        return Ok(());
    }
    // No digests are recorded. A `check` field then means that the snapshot's first check never finished.
    let is_pending = info.volumes.iter().any(|volume| volume.check.is_some());
    if !has_checksums && !is_pending {
        return Ok(());
    }
    match compare_copies(context, resource, info, listing)? {
        ScrubOutcome::Differs { volume, offset } => {
            let what = format!("a copy of the snapshot {name} is corrupt");
            let why = format!("the hosts differ in the MiB at byte {offset} of volume {volume}");
            Err(Code::SnapshotFailed.error(what, why).steps(ways_out))
        }
        ScrubOutcome::Unknown if is_pending => {
            let what = format!("the snapshot {name} may have corrupt blocks");
            let why = "the command that took it ended before its check, and no second copy can vouch for it";
            Err(Code::SnapshotFailed.error(what, why).steps(ways_out))
        }
        ScrubOutcome::Good(_) | ScrubOutcome::Unknown => Ok(()),
    }
}

/// Reads one volume of this host's copy, and returns its [`VolumeDigest`].
fn local_digest(context: &Context, own: &SnapshotVolume) -> Result<String, ErrorReport> {
    let mut image = open_copy(own)?;
    let chunks = Chunks::covering(image.extents(), own.size_bytes);
    let mut progress = chunks.progress(context);
    let mut volume_digest = VolumeDigest::new(own.size_bytes);
    for offset in chunks.offsets() {
        let chunk = image.read_chunk(offset);
        let chunk = chunk.map_err(|error| unreadable(&own.path, &error))?;
        volume_digest.add(offset, &digest(chunk));
        progress(chunk.len());
    }
    Ok(volume_digest.sum)
}

/// Has a verify rewrite each corrupt block from the other replica. Refuses if the replicas still differ.
pub(super) fn repair_replicas(
    context: &Context,
    resource: &str,
    nodes: &ReplicaPair,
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
        // Poll the Primary's status (which `orders::snapshot` fetches) until the verify has ended.
        let resources = orders::snapshot(&primary, Some(resource))?.resources;
        let peers = resources.into_iter().flat_map(|status| status.peers);
        // The first volume has the figures of all.
        let first = peers.flat_map(|peer| peer.volumes).next();
        match first.as_ref().and_then(|first| first.verify.as_ref()) {
            Some(verify) => {
                progress.show(verify.progress.done_bytes, verify.progress.total_bytes);
                wait.progress(verify.progress.done_bytes);
            }
            None => break first.and_then(|first| first.last_verify),
        }
        wait.pause()
            .map_err(|cause| cause.report(format!("{resource} is not verified yet")))?;
    };
    let is_clean = |verify: LastVerify| {
        verify.why.as_deref() == Some(VERIFY_DONE) && verify.unrepaired_bytes() == 0
    };
    match ended.is_some_and(is_clean) {
        true => Ok(()),
        false => Err(not_repaired(resource)),
    }
}

pub(super) fn not_repaired(resource: &str) -> ErrorReport {
    let what = format!("no snapshot of {resource} is taken");
    let why = "a replica may have corrupt blocks that are not repaired";
    let next = format!("twinadm verify {resource} --wait");
    Code::ReplicasDiffer.error(what, why).next(next)
}

pub(super) fn start_verify(context: &Context, resource: &str) -> Result<(), ErrorReport> {
    let verify = Verb::Verify {
        resource: resource.to_owned(),
        repair: false,
        stop: false,
        keep: None,
    };
    command(context, None, verify)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_ignores_holes_but_not_the_place_of_data() {
        const MIB: u64 = CHUNK_LEN as u64;
        let sum = |chunks: &[(u64, u8)]| {
            let mut volume_digest = VolumeDigest::new(2 * MIB + 512);
            for &(offset, byte) in chunks {
                volume_digest.add(
                    offset,
                    &digest(&vec![byte; chunk_len(offset, 2 * MIB + 512)]),
                );
            }
            volume_digest.sum
        };
        assert_eq!(sum(&[(MIB, 1)]), sum(&[(0, 0), (MIB, 1), (2 * MIB, 0)]));
        for other in [&[(0, 1)][..], &[(MIB, 2)], &[]] {
            assert_ne!(sum(&[(MIB, 1)]), sum(other));
        }
    }
}
