//! Resources with several volumes: one write order over all of them, and a further volume that joins while
//! guests run.

use replicator::types::{BlockCount, BlockIndex, NodeId, Segment, VolumeId, VolumeRow};

use super::{Fault, FaultWhat, LOAD_FROM, Op, OpKind, Options};
use crate::clock::{MILLIS, SECS, SimTime};
use crate::rng::{Rng, Stream};
use crate::stamp::{CELL_LEN, CELLS_PER_BLOCK};

/// First seed whose plan may have several volumes. Smaller seeds keep their plans, which the corpus relies
/// on.
pub const VOLUMES_FROM: u64 = 17_000_000_000;
/// First seed in whose plan an inner volume may grow or leave. Seeds from [`LOAD_FROM`] on keep their plans, too.
pub const SEGMENTS_FROM: u64 = 24_000_000_000_000;
/// Key of the draws.
const VOLUMES: u64 = 1 << 48;
/// Most volumes with which a resource is founded.
const VOLUMES_MAX: u64 = 3;
/// Most blocks of a volume that joins.
const JOINING_BLOCKS_MAX: u64 = 300;

/// One to three volumes, of any size.
pub(super) fn draw_row(seed: u64, volume_blocks: u64) -> VolumeRow {
    let mut rng = Rng::keyed(seed, Stream::Options, VOLUMES);
    let count = match seed {
        0..VOLUMES_FROM => 1,
        VOLUMES_FROM.. => rng.between(1, VOLUMES_MAX),
    };
    let mut starts: Vec<_> = (1..count)
        .map(|_| rng.between(1, volume_blocks - 1))
        .collect();
    starts.sort_unstable();
    starts.dedup();
    let mut row = vec![(VolumeId(0), BlockIndex(0))];
    for start in starts {
        let last = row[row.len() - 1].0.0;
        // Numbers may be left out.
        let next = last + if rng.chance(800) { 1 } else { 5 };
        row.push((VolumeId(next), BlockIndex(start)));
    }
    VolumeRow::from_starts(row).expect("few volumes in ascending order")
}

/// Length in bytes of the pieces that torn metadata are mixed from. Newer seeds tear within a sector, since
/// no disk promises to write one atomically, and the metadata do not rely on it.
pub(super) fn draw_tearing(seed: u64) -> usize {
    match seed {
        0..VOLUMES_FROM => CELL_LEN,
        VOLUMES_FROM.. => CELL_LEN / 16,
    }
}

/// In half of the runs a peer is given up before a node may take over, or long after.
pub(super) fn draw_peer_timeout(seed: u64) -> Option<u64> {
    let mut rng = Rng::keyed(seed, Stream::Options, VOLUMES + 1);
    let drawn = seed >= VOLUMES_FROM && rng.chance(500);
    drawn.then(|| rng.log_between(200 * MILLIS, 6 * SECS))
}

/// In half of the runs a further volume joins, behind the end that the last one has now or will have when it
/// has grown. The two files name it at different times, and sometimes one only for a while.
pub(super) fn draw_joining(seed: u64, options: &mut Options, growths: &mut Vec<Fault>) {
    let mut rng = Rng::keyed(seed, Stream::Faults, VOLUMES);
    if seed < VOLUMES_FROM || !rng.chance(500) {
        return;
    }
    let mut ends: Vec<u64> = growths
        .iter()
        .filter_map(|fault| match fault.what {
            FaultWhat::Grow { to } => Some(to),
            _ => None,
        })
        .collect();
    ends.push(options.volume_blocks);
    ends.sort_unstable();
    ends.dedup();
    let early = if rng.chance(700) { 1 } else { ends.len() };
    let start = rng.pick(&ends[..early]);
    if start == options.device_blocks {
        options.device_blocks += rng.log_between(1, JOINING_BLOCKS_MAX);
    }
    let mut volumes = options.row.starts().to_vec();
    let last = volumes[volumes.len() - 1].0.0;
    volumes.push((VolumeId(last + 1), BlockIndex(start)));
    options.joined = VolumeRow::from_starts(volumes);
    if let Some(row) = draw_segment(seed, &options.row, BlockIndex(start)) {
        if row.growing().is_none() {
            options.device_blocks = options
                .device_blocks
                .max(row.end_with_growing_size(BlockCount(0)).0 + 1);
        }
        options.joined = Some(row);
        // These clients speak to the row, and an NBD session would need its requests routed.
        options.nbd = false;
    }
    let safety = options.safety.0;
    let first = rng.below(safety * 3 / 4);
    for node in [NodeId::A, NodeId::B] {
        for _ in 0..rng.between(1, 3) {
            let length = match rng.chance(300) {
                true => rng.log_between(MILLIS, safety),
                false => safety,
            };
            growths.push(Fault {
                at: SimTime(first + rng.below(safety - first)),
                length,
                what: FaultWhat::NameVolume(node),
            });
        }
    }
    // It joins when it is ordered to, which an administrator tries a few times.
    for _ in 0..rng.between(2, 8) {
        growths.push(Fault {
            at: SimTime(first + rng.below(safety - first)),
            length: MILLIS,
            what: FaultWhat::Grow {
                to: options.device_blocks,
            },
        });
    }
}

/// The row with a segment at `start` that continues an inner volume or removes a volume; `None`: a volume joins there.
fn draw_segment(seed: u64, row: &VolumeRow, start: BlockIndex) -> Option<VolumeRow> {
    let mut rng = Rng::keyed(seed, Stream::Options, VOLUMES + 2);
    if !(SEGMENTS_FROM..LOAD_FROM).contains(&seed) || !row.is_several() || rng.chance(250) {
        return None;
    }
    let (ids, is_tombstone) = (row.ids().collect::<Vec<_>>(), rng.chance(500));
    let volume = match is_tombstone {
        true => rng.pick(&ids[1..]),
        false => rng.pick(&ids[..ids.len() - 1]),
    };
    row.clone().then(Segment {
        volume,
        start,
        is_tombstone,
    })
}

/// Ends each request within its segment. With several volumes, some requests to one wait for the answer of
/// another, as a database's data wait for its log.
pub(super) fn spread(seed: u64, ops: &mut [Op], options: &Options) {
    if seed < VOLUMES_FROM {
        return;
    }
    let row = options.joined.as_ref().unwrap_or(&options.row);
    let mut rng = Rng::keyed(seed, Stream::Ops, VOLUMES);
    let often = if rng.chance(700) { 400 } else { 0 };
    for nr in 1..ops.len() {
        if !row.is_several() || !rng.chance(often) {
            continue;
        }
        let before = ops[nr - 1];
        let place = |op: &Op| row.place_of(BlockIndex(op.first_cell / CELLS_PER_BLOCK));
        let elsewhere = |op: &&Op| place(op) != place(&before);
        let Some(model) = ops
            .iter()
            .skip(nr)
            .chain(ops.iter())
            .find(elsewhere)
            .copied()
        else {
            continue;
        };
        let kind = match rng.chance(800) {
            true => OpKind::Write {
                fua: rng.chance(200),
            },
            false => ops[nr].kind,
        };
        ops[nr] = Op {
            at: before.at,
            client: before.client,
            follows: true,
            kind,
            ..model
        };
    }
    for op in ops {
        let mut starts = row.segments().map(|it| it.start.0 * CELLS_PER_BLOCK);
        if let Some(end) = starts.find(|it| *it > op.first_cell) {
            op.cells = op.cells.min(end - op.first_cell);
        }
    }
}

/// Limits most disk faults to the disk of one volume.
pub(super) fn aim(seed: u64, faults: &mut [Fault], options: &Options) {
    let mut rng = Rng::keyed(seed, Stream::Faults, VOLUMES + 1);
    if !options.row.is_several() {
        return;
    }
    let count = options.row.count() as u64;
    for fault in faults {
        if let FaultWhat::DiskError { on, .. }
        | FaultWhat::DiskStall { on, .. }
        | FaultWhat::DiskHang { on, .. } = &mut fault.what
        {
            let place = usize::try_from(rng.below(count)).ok();
            *on = place.filter(|_| rng.chance(700));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    #[test]
    fn a_request_stays_in_its_volume_and_some_wait_for_another_ones_answer() {
        let (mut several, mut joined, mut chained) = (0, 0, 0);
        for seed in VOLUMES_FROM..VOLUMES_FROM + 200 {
            let Plan { options, ops, .. } = Plan::of_seed(seed);
            several += u64::from(options.row.is_several());
            joined += u64::from(options.joined.is_some());
            let row = options.joined.as_ref().unwrap_or(&options.row);
            let place = |cell: u64| row.place_of(BlockIndex(cell / CELLS_PER_BLOCK));
            for op in &ops {
                assert_eq!(place(op.first_cell), place(op.first_cell + op.cells - 1));
            }
            let crosses = |pair: &&[Op]| {
                pair[1].follows && place(pair[0].first_cell) != place(pair[1].first_cell)
            };
            chained += ops.windows(2).filter(crosses).count();
        }
        assert!(several > 80 && joined > 50 && chained > 1000);
    }
}
