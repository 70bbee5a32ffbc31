//! Small runs written by hand: what was sent and acknowledged, what each disk holds, and what follows.

use std::fs;

use super::*;
use crate::journal::Journal;
use crate::pattern::{Stamp, encode};
use test_common::TestDir;

const RUN: u64 = 99;
const BLOCKS: u64 = 4;

/// A journal and two disks.
struct Bench {
    dir: TestDir,
}

impl Bench {
    fn new(name: &str, entries: &[Entry]) -> Self {
        let dir = TestDir::new(&format!("verdict-{name}"));
        let mut journal = Journal::open(&dir.join("journal")).unwrap();
        for entry in entries {
            journal.note(entry).unwrap();
        }
        journal.close().unwrap();
        Self { dir }
    }

    /// Judges two disks that hold these writes, given as block and number of the write.
    fn judge(&self, disks: [&[(u64, u64)]; 2]) -> Verdict {
        let paths = [self.dir.join("a.img"), self.dir.join("b.img")];
        for (path, writes) in paths.iter().zip(disks) {
            let mut bytes = vec![0; BLOCK_LEN * usize::try_from(BLOCKS).unwrap()];
            for (block, sequence) in writes {
                let at = usize::try_from(*block).unwrap() * BLOCK_LEN;
                let stamp = Stamp {
                    run: RUN,
                    block: *block,
                    sequence: *sequence,
                };
                bytes[at..at + BLOCK_LEN].copy_from_slice(&encode(stamp));
            }
            fs::write(path, bytes).unwrap();
        }
        judge(RUN, &self.dir.join("journal"), &[&paths[0], &paths[1]]).unwrap()
    }
}

fn sent(sequence: u64, block: u64) -> Entry {
    Entry::Sent {
        sequence,
        block,
        node: 0,
    }
}

fn acknowledged(sequence: u64) -> Entry {
    Entry::Acknowledged { sequence, node: 0 }
}

#[test]
fn everything_in_place_passes() {
    let bench = Bench::new(
        "pass",
        &[sent(1, 0), acknowledged(1), sent(2, 3), acknowledged(2)],
    );
    let verdict = bench.judge([&[(0, 1), (3, 2)], &[(0, 1), (3, 2)]]);
    assert!(verdict.passed(), "{verdict:?}");
    assert_eq!((verdict.sent, verdict.acknowledged), (2, 2));
}

#[test]
fn a_write_missing_on_either_replica_is_lost() {
    let bench = Bench::new(
        "lost",
        &[sent(1, 0), acknowledged(1), sent(2, 0), acknowledged(2)],
    );
    assert_eq!(bench.judge([&[(0, 2)], &[(0, 1)]]).lost, 1);
    assert_eq!(bench.judge([&[], &[(0, 2)]]).lost, 2);
    assert_eq!(bench.judge([&[], &[]]).lost, 2);
}

#[test]
fn an_unanswered_write_may_have_happened_or_not() {
    let bench = Bench::new("unanswered", &[sent(1, 0), acknowledged(1), sent(2, 0)]);
    assert!(bench.judge([&[(0, 2)], &[(0, 2)]]).passed());
    assert!(bench.judge([&[(0, 1)], &[(0, 1)]]).passed());
    let differing = bench.judge([&[(0, 2)], &[(0, 1)]]);
    assert_eq!(differing.lost, 0);
    assert!(!differing.passed(), "the replicas differ");
}

#[test]
fn content_that_was_never_written_there_is_damage() {
    let bench = Bench::new("damage", &[sent(1, 0), acknowledged(1)]);
    let never_sent = bench.judge([&[(0, 7)], &[(0, 7)]]);
    assert_eq!((never_sent.damaged, never_sent.lost), (1, 0));
    // Write 1 of block 0 found in the untouched block 2.
    let misdirected = bench.judge([&[(0, 1), (2, 1)], &[(0, 1), (2, 1)]]);
    assert_eq!(misdirected.damaged, 1);
    assert!(!misdirected.passed());
}

#[test]
fn a_flipped_byte_fails_both_ways() {
    let bench = Bench::new("flip", &[sent(1, 1), acknowledged(1)]);
    bench.judge([&[(1, 1)], &[(1, 1)]]);
    let disk = bench.dir.join("a.img");
    let mut bytes = fs::read(&disk).unwrap();
    bytes[BLOCK_LEN + 100] ^= 1;
    fs::write(&disk, bytes).unwrap();
    let verdict = judge(
        RUN,
        &bench.dir.join("journal"),
        &[&disk, &bench.dir.join("b.img")],
    )
    .unwrap();
    assert_eq!((verdict.lost, verdict.damaged), (1, 1));
    assert!(!verdict.identical() && !verdict.passed());
}

#[test]
fn errors_stale_reads_and_answers_to_nothing_fail() {
    let base = [sent(1, 0), acknowledged(1), sent(2, 0), acknowledged(2)];
    let read = |floor, seen| Entry::Read {
        block: 0,
        floor,
        seen,
        node: 1,
    };
    for (name, entry, ok) in [
        ("fresh", read(1, Some(2)), true),
        ("stale", read(2, Some(1)), false),
        ("torn", read(1, None), false),
        ("invented", read(1, Some(9)), false),
        (
            "error",
            Entry::Failed {
                sequence: 2,
                words: "input/output error".to_owned(),
            },
            false,
        ),
        ("nothing", acknowledged(5), false),
    ] {
        let mut entries = base.to_vec();
        entries.push(entry);
        let bench = Bench::new(name, &entries);
        let verdict = bench.judge([&[(0, 2)], &[(0, 2)]]);
        assert_eq!(verdict.passed(), ok, "{name}: {verdict:?}");
    }
}

#[test]
fn a_takeover_gives_up_what_was_not_flushed_if_it_said_so_and_no_more_than_allowed() {
    let flushed = Entry::Flushed {
        acknowledged: 1,
        node: 0,
    };
    let by_the_other = Entry::Acknowledged {
        sequence: 4,
        node: 1,
    };
    let mut entries = vec![sent(1, 0), acknowledged(1), sent(2, 1), acknowledged(2)];
    entries.extend([flushed, sent(3, 2), acknowledged(3), sent(4, 3)]);
    entries.push(by_the_other);
    let older = Entry::Read {
        block: 2,
        floor: 3,
        seen: Some(0),
        node: 1,
    };
    let last = Entry::Flushed {
        acknowledged: 4,
        node: 1,
    };
    entries.extend([older, last]);
    let bench = Bench::new("lossy", &entries);
    let judged = |writes: &[(u64, u64)], loss_max| {
        bench.judge([writes, writes]);
        let disks = ["a.img", "b.img"].map(|disk| bench.dir.join(disk));
        let disks = [disks[0].as_path(), disks[1].as_path()];
        let verdict = judge_lossy(RUN, &bench.dir.join("journal"), &disks, loss_max).unwrap();
        (verdict.lost, verdict.given_up, verdict.passed())
    };
    let rest = [(0, 1), (3, 4)];
    assert_eq!(judged(&rest, Some(2)), (0, 2, true));
    assert_eq!(judged(&rest, Some(1)), (2, 0, false), "too much");
    for none in [Some(0), None] {
        assert_eq!(judged(&rest, none), (2, 0, false), "{none:?}");
    }
    assert_eq!(
        judged(&[(1, 2), (3, 4)], Some(9)),
        (1, 1, false),
        "it was flushed"
    );
    let since = judged(&[(0, 1)], Some(9));
    assert_eq!(since, (1, 2, false), "since the takeover");
}

/// Write 1 was flushed, writes 2 and 3 were in caches when all of these were lost, write 4 came later.
#[test]
fn a_power_cut_takes_only_what_was_in_the_caches_and_only_if_a_view_said_so() {
    let flushed = |acknowledged| Entry::Flushed {
        acknowledged,
        node: 0,
    };
    let older = Entry::Read {
        block: 2,
        floor: 3,
        seen: Some(0),
        node: 0,
    };
    let mut entries = vec![sent(1, 0), acknowledged(1), flushed(1)];
    entries.extend([sent(2, 1), acknowledged(2), sent(3, 2), acknowledged(3)]);
    let cut = entries.len();
    entries.extend([older, sent(4, 3), acknowledged(4), flushed(4)]);
    let judged = |name, entries: &[Entry], writes: &[(u64, u64)], loss_max| {
        let bench = Bench::new(name, entries);
        bench.judge([writes, writes]);
        let disks = ["a.img", "b.img"].map(|disk| bench.dir.join(disk));
        let disks = [disks[0].as_path(), disks[1].as_path()];
        let verdict = judge_lossy(RUN, &bench.dir.join("journal"), &disks, loss_max).unwrap();
        let Verdict { lost, given_up, .. } = verdict;
        (lost, given_up, verdict.passed())
    };
    let rest = [(0, 1), (3, 4)];
    assert_eq!(judged("kept", &entries, &rest, Some(0)), (2, 0, false));
    entries.insert(cut, Entry::CachesLost { acknowledged: 3 });
    assert_eq!(judged("cut", &entries, &rest, Some(0)), (0, 2, true));
    assert_eq!(judged("unsaid", &entries, &rest, None), (2, 0, false));
    for (name, writes) in [("flushed", [(3, 4)]), ("later", [(0, 1)])] {
        assert_eq!(judged(name, &entries, &writes, Some(0)), (1, 2, false));
    }
}

#[test]
fn a_run_without_a_single_acknowledged_write_proves_nothing() {
    let bench = Bench::new("empty", &[sent(1, 0)]);
    assert!(!bench.judge([&[], &[]]).passed());
}
