//! The results of resyncs and verifies, for `status`.
//!
//! The input is a [`Snapshot`], a copy of the state of the resource's replication engine. The engine addresses all
//! volumes of a resource as one range of blocks, the *row*, so its results are split up by volume here.

use std::num::NonZeroU64;

use replicator::engine::handshake::Rule;
use replicator::engine::{Equality, Progress, Snapshot, VerifyEnd, VerifyReport};
use replicator::types::{BlockRange, DiskState, Instant, VolumeRow};
use twinblk_api::{
    ByteSpan, LastResync, LastVerify, ResyncStatus, VERIFY_DONE, VERIFY_REFUTED, VerifyStatus,
};

use super::{Moment, bytes, throttled_words};
use crate::state::board::ResourceBoard;
use twinblk_datapath::snapshot::VolumeSnapshot;

/// The first differences that a verify found. If `own` is one of several volumes: only those on it, relative to its
/// start.
pub(super) fn differences_on_volume(
    report: &VerifyReport,
    row: &VolumeRow,
    own: Option<&VolumeSnapshot>,
) -> Vec<BlockRange> {
    let Some(own) = own else {
        return report.ranges.clone();
    };
    let place = row.place_of(own.start);
    let pieces = report.ranges.iter().flat_map(|range| row.pieces(*range));
    let own_pieces = pieces.filter(|(volume, _)| *volume == place);
    own_pieces.map(|(_, range)| range).collect()
}

/// The result of a verify for one of several volumes. `all` is the result for the whole resource, and `nr` the position
/// of the volume `own`. The totals are shown with the first volume, and each difference with the volume that has it.
pub(super) fn last_verify_of_one(
    all: LastVerify,
    report: &VerifyReport,
    nr: usize,
    row: &VolumeRow,
    own: Option<&VolumeSnapshot>,
) -> LastVerify {
    let ranges = differences_on_volume(report, row, own)
        .iter()
        .map(span)
        .collect();
    let sums = match nr {
        0 => all,
        _ => LastVerify {
            checked_bytes: 0,
            differing_bytes: 0,
            unreadable_bytes: 0,
            repaired_bytes: 0,
            ..all
        },
    };
    LastVerify { ranges, ..sums }
}

/// Whether a verify left no differences. Such a result is still shown after a full resync, or the replicas would seem
/// never to have been compared.
pub(super) fn is_clean(verify: &LastVerify) -> bool {
    verify.ranges.is_empty() && verify.unrepaired_bytes() == 0
}

fn span(range: &BlockRange) -> ByteSpan {
    ByteSpan {
        offset_bytes: range.offset().0,
        len_bytes: range.len().0,
    }
}

/// Whether both replicas count as up to date only because an operator said that they are equal.
pub(super) fn is_assumed_equal(engine: &Snapshot) -> bool {
    let both = [engine.disk, engine.peer_disk];
    engine.equality == Equality::Assumed && both == [DiskState::UpToDate; 2]
}

/// Summarises the running or last resync, with the reason why it was needed.
pub(super) fn last_resync(
    progress: &Progress,
    engine: Option<&Snapshot>,
    moment: Moment,
) -> LastResync {
    let end = progress.ended.unwrap_or(moment.now);
    let verify = engine.and_then(|engine| engine.verify.as_ref()?.end);
    // A verify that disproves `--assume-clean` causes a full resync, which has the same rule as one after `invalidate`.
    // Report the verify as its cause.
    let refuted = verify.is_some_and(|(at, why)| why == VerifyEnd::Refuted && at <= progress.began);
    let why = match progress.rule {
        Some(Rule::NoLineage) if refuted => Some(VERIFY_REFUTED),
        rule => rule.and_then(resync_reason_words),
    };
    LastResync {
        copied_bytes: bytes(progress.copied_blocks),
        checked_bytes: bytes(progress.copied_blocks.saturating_add(progress.same_blocks)),
        seconds: end.since(progress.began).as_secs_f64(),
        ended: progress.ended.map(|at| moment.date_of(at)),
        why: why.map(str::to_owned),
    }
}

/// The progress of the running verify.
pub(super) fn verify_status(
    report: &VerifyReport,
    known: &ResourceBoard,
    engine: Option<&Snapshot>,
) -> VerifyStatus {
    let rate = known.rate.blocks_per_second().map(bytes);
    let (done, total) = (bytes(report.checked_blocks), bytes(report.total_blocks));
    let limit = engine.and_then(|engine| engine.resync_rate.limit());
    VerifyStatus {
        progress: ResyncStatus::new(done, total, rate, engine.and_then(throttled_words))
            .limited(limit.map(NonZeroU64::get)),
        repair: report.repair,
        differing_bytes: bytes(report.differing_blocks),
    }
}

/// The result of a verify that has ended, for the whole resource.
pub(crate) fn last_verify(
    report: &VerifyReport,
    end: (Instant, VerifyEnd),
    moment: Moment,
) -> LastVerify {
    let (at, why) = end;
    LastVerify {
        repair: report.repair,
        checked_bytes: bytes(report.checked_blocks),
        differing_bytes: bytes(report.differing_blocks),
        unreadable_bytes: bytes(report.unreadable_blocks),
        repaired_bytes: bytes(report.repaired_blocks),
        seconds: at.since(report.began).as_secs_f64(),
        ended: Some(moment.date_of(at)),
        why: Some(
            match why {
                VerifyEnd::Done => VERIFY_DONE,
                VerifyEnd::Stopped => "stopped by order",
                VerifyEnd::SessionLost => "the connection ended",
                VerifyEnd::RoleChanged => "the node is no longer Primary",
                VerifyEnd::DiskFailed => "a disk failed",
                VerifyEnd::Refuted => VERIFY_REFUTED,
            }
            .to_owned(),
        ),
        ranges: report.ranges.iter().map(span).collect(),
    }
}

/// Why a resync was needed, by the `rule` that the replicas' handshake applied when they connected. `None` for a rule
/// that causes no resync.
pub(crate) fn resync_reason_words(rule: Rule) -> Option<&'static str> {
    Some(match rule {
        Rule::BothInSyncMarked => {
            "both are in sync, but blocks may differ after a crash or a disconnection"
        }
        Rule::BitmapBaseMatches => "the peer lacks writes",
        Rule::PeerBehind => "the peer may lack acknowledged writes (protocol A)",
        Rule::BlankZeroes => "a new replica that holds only zeroes",
        Rule::AssumedEqual => "a new replica, declared equal (create-md --assume-clean)",
        Rule::BitmapBaseUnknown => "it is not known what the replica holds",
        Rule::NoLineage => "its data was discarded (invalidate), or a copy to it did not end",
        _ => return None,
    })
}
