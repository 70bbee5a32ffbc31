//! The copy loop of a rollback, restore or clone: makes one volume equal to its source (a snapshot or a backup), by
//! writing through the Primary's NBD export, which reaches both replicas.
//!
//! Only blocks that differ are written: a thick LVM snapshot has saved those already, so a rollback to it does not fill
//! it. Each chunk is also compared with the Secondary by its digest, and rewritten if the replicas differ. The first
//! sector of the first volume keeps the marker, which shows that the content is half written, until a later step.

use std::io::{self, ErrorKind};
use std::ops::Range;

use twinblk_api::ErrorReport;
use twinblk_host::image::{CHUNK_LEN, chunk_len, coalesce, digest};
use twinblk_host::snapshot::marker::{SECTOR_LEN, marker};

use super::{Pair, Replacement};
use crate::client::nbd::Nbd;
use crate::tasks::snapshot::Reservation;
use crate::tasks::snapshot::compare::{Chunks, NodeVolume, Remote, each_chunk};

pub(super) const BLOCK_LEN: usize = 4096;

/// How often the copy connects. A daemon that is short of memory disconnects a client that Ctrl-Z has stopped within a
/// request.
const ATTEMPTS_MAX: usize = 3;

/// The findings of a replacement, for its final message.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    /// Bytes that differed on the Primary.
    pub(super) differing: u64,
    /// Bytes of the chunks in which the Secondary differed from the Primary.
    pub(super) diverged: u64,
    /// Whether some chunk could not be compared with the Secondary.
    pub(super) is_peer_unchecked: bool,
    /// The guest's definition, UEFI variables and TPM state were all restored, too.
    pub(super) has_guest_state: bool,
}

/// Adjacent blocks to write.
#[derive(Debug, PartialEq, Eq)]
struct Run {
    range: Range<usize>,
    is_zero: bool,
}

enum CopyError {
    Source(ErrorReport),
    Export(io::Error),
}

/// The copy of one saved volume to its target volume (`pair`). The `reservation` keeps other NBD clients out.
pub(super) struct VolumeCopy<'a> {
    replacement: &'a Replacement<'a>,
    reservation: &'a Reservation,
    pair: Pair,
}

impl<'a> VolumeCopy<'a> {
    pub(super) fn new(replacement: &'a Replacement<'a>, pair: Pair) -> Result<Self, ErrorReport> {
        Ok(Self {
            replacement,
            reservation: replacement.target.reservation()?,
            pair,
        })
    }

    /// Makes the volume equal to its source, and starts over if the NBD connection is lost.
    pub(super) fn write(&self, tally: &mut Tally) -> Result<(), ErrorReport> {
        let disconnects = [ErrorKind::ConnectionReset, ErrorKind::BrokenPipe];
        let mut attempts = 1..ATTEMPTS_MAX;
        loop {
            let nbd = self.reservation.open_for_writing(self.pair.target)?;
            let written = self.compare(nbd, tally, |nbd, range, data| match data {
                Some(data) => nbd.write_at(range.start, data),
                None => nbd.zero(range),
            });
            match written {
                Err(CopyError::Export(error))
                    if disconnects.contains(&error.kind()) && attempts.next().is_some() => {}
                written => return written.map_err(|error| self.report(error)),
            }
        }
    }

    /// Calls `visit` with each range that [`Self::write`] would write, and whether with data rather than zeroes.
    pub(super) fn rehearse(
        &self,
        mut visit: impl FnMut(Range<u64>, bool),
    ) -> Result<(), ErrorReport> {
        let nbd = self.reservation.open(self.pair.target)?;
        let compared = self.compare(nbd, &mut Tally::default(), |_, range, data| {
            visit(range, data.is_some());
            Ok(())
        });
        compared.map_err(|error| self.report(error))
    }

    /// Calls `emit` for each range that a replica lacks, with its data unless those are zeroes.
    fn compare(
        &self,
        mut nbd: Nbd,
        tally: &mut Tally,
        mut emit: impl FnMut(&mut Nbd, Range<u64>, Option<&[u8]>) -> io::Result<()>,
    ) -> Result<(), CopyError> {
        let Replacement { target, source, .. } = self.replacement;
        let (chunks, peer) = self.chunks(&mut nbd)?;
        // If the Secondary cannot be compared, writing every block makes the replicas equal anyway. That is done only
        // if there are no snapshots, whose space it could fill.
        let listing = target.listing.as_ref();
        let writes_everything = peer.is_none() && listing.is_some_and(|all| all.copies.is_empty());
        let mut read = source.open(self.pair.index).map_err(CopyError::Source)?;
        let (mut old, mut new) = (vec![0; CHUNK_LEN], vec![0; CHUNK_LEN]);
        let mut progress = chunks.progress(target.context);
        each_chunk(&chunks, peer, |offset, theirs| {
            let len = chunk_len(offset, nbd.size());
            let saved_len = chunk_len(offset, self.pair.saved.size);
            let (old, new) = (&mut old[..len], &mut new[..len]);
            let (saved, grown) = new.split_at_mut(saved_len.min(len));
            grown.fill(0);
            read(offset, saved).map_err(CopyError::Source)?;
            if (self.pair, offset) == (self.replacement.plan.pairs[0], 0) {
                new[..SECTOR_LEN].copy_from_slice(&marker());
            }
            // The outer error is a lost connection. The inner one is an unreadable chunk, which becomes `None`, and is
            // then written whole, which repairs it.
            let was_read = nbd.try_read_at(offset, old).map_err(CopyError::Export)?;
            let old = was_read.ok().map(|()| &*old);
            let mut runs = differing(old, new);
            tally.differing += runs.iter().map(|run| run.range.len() as u64).sum::<u64>();
            tally.is_peer_unchecked |= theirs == Remote::Unknown;
            let has_diverged = theirs != Remote::Unknown
                && old.is_some_and(|old| theirs != Remote::Digest(digest(old)));
            tally.diverged += if has_diverged { len as u64 } else { 0 };
            if has_diverged || writes_everything {
                runs = differing(None, new);
            }
            for Run { range, is_zero } in runs {
                let place = offset + range.start as u64..offset + range.end as u64;
                emit(&mut nbd, place, (!is_zero).then(|| &new[range]))
                    .map_err(CopyError::Export)?;
            }
            progress(len);
            Ok(())
        })?;
        nbd.drain().map_err(CopyError::Export)
    }

    /// The chunks that the source or a replica has data in, and the Secondary's replica if it can be compared.
    fn chunks(&self, nbd: &mut Nbd) -> Result<(Chunks, Option<NodeVolume<'_>>), CopyError> {
        let Replacement { target, source, .. } = self.replacement;
        let mut extents = source.extents(self.pair.index).map_err(CopyError::Source)?;
        // The first replica is this host's, the Primary's. The Secondary's follows if it is connected.
        let replicas = target.replicas(self.pair.target);
        // Prefer the extents of the local disk, since an export with checksums shows no holes. A diskless Primary has
        // only its export.
        let own = replicas[0].extents().or_else(|_| exported_extents(nbd));
        extents.extend(own.map_err(CopyError::Export)?);
        let with_extents = replicas
            .get(1)
            .and_then(|peer| Some((*peer, peer.extents().ok()?)));
        let (peer, theirs) = with_extents.unzip();
        extents.extend(theirs.unwrap_or_default());
        Ok((Chunks::covering(extents, nbd.size()), peer))
    }

    fn report(&self, error: CopyError) -> ErrorReport {
        match error {
            CopyError::Source(report) => report,
            CopyError::Export(error) => self.reservation.failed(error),
        }
    }
}

/// The ranges in which the export reports data.
fn exported_extents(nbd: &mut Nbd) -> io::Result<Vec<Range<u64>>> {
    // The ranges are merged as they come, which bounds the memory for a fragmented volume.
    let (mut offset, mut result) = (0, Ok(()));
    let extents = coalesce(std::iter::from_fn(|| {
        let next = nbd.next_data(offset).map_err(|error| result = Err(error));
        let data = next.ok()??;
        offset = data.end;
        Some(data)
    }));
    result.map(|()| extents)
}

/// The blocks of `new` that are not as in `old`; all of them if that is not known.
fn differing(old: Option<&[u8]>, new: &[u8]) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for (block, start) in new.chunks(BLOCK_LEN).zip((0..).step_by(BLOCK_LEN)) {
        let range = start..start + block.len();
        if old.is_some_and(|old| old[range.clone()] == *block) {
            continue;
        }
        let is_zero = block == [0; BLOCK_LEN];
        match runs.last_mut() {
            Some(last) if (last.range.end, last.is_zero) == (start, is_zero) => {
                last.range.end = range.end
            }
            _ => runs.push(Run { range, is_zero }),
        }
    }
    runs
}
