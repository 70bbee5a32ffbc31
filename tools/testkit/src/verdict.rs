//! The verdict, derived only from the journal and the bytes of the backing files, or of the served volume.
//!
//! Both replicas of a block must hold its last acknowledged write, or one that was sent later: a write that
//! was never answered may have happened, an acknowledged one must have. The writer never touches a block
//! while an answer for it is missing, so "sent later" also means "happened later".
//!
//! Acknowledged writes that were not flushed may be lost if a view said so ([`judge_lossy`]): by takeovers under
//! protocols A and B, and under every protocol if the power failed and no replica that counted kept its disk's cache.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::fault_disk::SECTOR_LEN;
use crate::journal::{self, Entry};
use crate::nbd::Nbd;
use crate::pattern::{self, BLOCK_LEN, Stamp};

/// Bytes of a disk that are read at once.
const PIECE_LEN: u64 = 256 * BLOCK_LEN as u64;

/// What the journal and the disks show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Writes sent.
    pub sent: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Requests answered with an error, which a guest would have seen.
    pub errors: u64,
    /// Acknowledged writes that at least one replica does not hold.
    pub lost: u64,
    /// Acknowledged writes that are missing, too, but were given up by a takeover or lost in a power cut, which a view
    /// said.
    pub given_up: u64,
    /// Of these, those that were lost with the caches of all replicas in sync.
    pub only_cached: u64,
    /// Blocks that hold, on at least one replica, something that was never written there.
    pub damaged: u64,
    /// Reads that returned damaged data, or older data than what was acknowledged when they were sent.
    pub stale_reads: u64,
    /// Reads checked.
    pub reads: u64,
    /// Digest of each replica.
    pub digests: Vec<String>,
}

impl Verdict {
    pub fn identical(&self) -> bool {
        self.digests.windows(2).all(|pair| pair[0] == pair[1])
    }

    /// Whether writes were acknowledged and none of them was lost, no request failed, no read returned old
    /// data, and the replicas are identical.
    pub fn passed(&self) -> bool {
        self.acknowledged > 0
            && self.lost == 0
            && self.damaged == 0
            && self.errors == 0
            && self.stale_reads == 0
            && self.identical()
    }
}

/// Judges a finished run.
pub fn judge(run: u64, journal: &Path, disks: &[impl AsRef<Path>]) -> io::Result<Verdict> {
    judge_lossy(run, journal, disks, None)
}

/// Like [`judge`]. `loss_max` is given if views said that acknowledged writes may be missing. Flushed ones never may.
/// Takeovers may have lost up to `loss_max` in all, and power cuts what was only in caches.
pub fn judge_lossy(
    run: u64,
    journal: &Path,
    disks: &[impl AsRef<Path>],
    loss_max: Option<u64>,
) -> io::Result<Verdict> {
    let history = History::of(&journal::read(journal)?, loss_max);
    let mut findings = Findings::default();
    for disk in disks {
        let digest = for_each_block(disk.as_ref(), |block, bytes| {
            findings.add(&history, block, pattern::decode(bytes).sequence(run, block));
        })?;
        findings.digests.push(digest);
    }
    Ok(findings.verdict(&history, loss_max.unwrap_or_default()))
}

/// Judges the blocks of the journal as a client reads them; other blocks may hold anything. After a power cut each
/// sector is judged by itself, and an [`Entry::CachesLost`] excuses the writes that were not flushed.
pub fn judge_served(
    run: u64,
    journal: &Path,
    nbd: &mut Nbd,
    had_power_cut: bool,
) -> io::Result<Verdict> {
    let history = History::of(&journal::read(journal)?, had_power_cut.then_some(0));
    let mut findings = Findings::default();
    let len = u32::try_from(BLOCK_LEN).map_err(io::Error::other)?;
    for &block in history.blocks.keys() {
        let bytes = nbd.read(block * u64::from(len), len)?;
        match pattern::decode(&bytes).sequence(run, block) {
            None if had_power_cut => {
                for (index, sector) in bytes.chunks(SECTOR_LEN).enumerate() {
                    findings.add(&history, block, history.origin(run, block, index, sector));
                }
            }
            held => findings.add(&history, block, held),
        }
    }
    Ok(findings.verdict(&history, 0))
}

/// The writes that some replica lacks, and the blocks that some replica has damaged.
#[derive(Default)]
struct Findings {
    lost: BTreeSet<u64>,
    given_up: BTreeSet<u64>,
    cached: BTreeSet<u64>,
    damaged: BTreeSet<u64>,
    digests: Vec<String>,
}

impl Findings {
    /// `held` is the write that a replica holds, as [`pattern::Content::sequence`] gives it.
    fn add(&mut self, history: &History, block: u64, held: Option<u64>) {
        if held.is_none_or(|held| held > 0 && !history.sent(block, held)) {
            self.damaged.insert(block);
        }
        let missing = |answer| history.after(block, held.unwrap_or(0), answer);
        self.lost.extend(missing(Answer::Acknowledged));
        self.given_up.extend(missing(Answer::GivenUp));
        self.cached.extend(missing(Answer::OnlyCached));
    }

    fn verdict(mut self, history: &History, loss_max: u64) -> Verdict {
        if self.given_up.len() as u64 > loss_max {
            self.lost.append(&mut self.given_up);
        }
        let answers = history.answers.values();
        let answered = answers.filter(|answer| **answer != Answer::Missing);
        Verdict {
            lost: self.lost.len() as u64,
            given_up: (self.given_up.len() + self.cached.len()) as u64,
            only_cached: self.cached.len() as u64,
            damaged: self.damaged.len() as u64,
            digests: self.digests,
            sent: history.answers.len() as u64,
            acknowledged: answered.count() as u64,
            ..history.counts.clone()
        }
    }
}

/// The acknowledged blocks of a journal, for `--corrupt` to choose from.
pub fn acknowledged_blocks(journal: &Path) -> io::Result<Vec<u64>> {
    let history = History::of(&journal::read(journal)?, None);
    let is_written = |block: &u64| history.after(*block, 0, Answer::Acknowledged).count() > 0;
    Ok(history.blocks.keys().copied().filter(is_written).collect())
}

/// What a write was answered.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// Nothing: it may have happened or not.
    Missing,
    /// It must have happened.
    Acknowledged,
    /// Like [`Self::Acknowledged`], but a takeover was allowed to lose it.
    GivenUp,
    /// Like [`Self::Acknowledged`], but it was not flushed when every cache was lost.
    OnlyCached,
}

/// What the journal says of each block.
#[derive(Default)]
struct History {
    /// The numbers of each block's writes.
    blocks: BTreeMap<u64, BTreeSet<u64>>,
    /// What each write was answered.
    answers: BTreeMap<u64, Answer>,
    /// Writes that no flush has covered yet: which acknowledgement it was, and the number of the write.
    unflushed: Vec<(u64, u64)>,
    /// Errors and reads.
    counts: Verdict,
}

impl History {
    fn of(entries: &[Entry], loss_max: Option<u64>) -> Self {
        let may_lose = loss_max.is_some_and(|max| max > 0);
        let mut history = Self::default();
        let mut last_node = None;
        let mut place = 0;
        for entry in entries {
            if let Some(node) = entry.answered_by()
                && last_node.replace(node).is_some_and(|last| last != node)
                && may_lose
            {
                history.give_up(Answer::GivenUp);
            }
            match entry {
                Entry::Sent {
                    sequence, block, ..
                } => {
                    history.blocks.entry(*block).or_default().insert(*sequence);
                    history.answers.insert(*sequence, Answer::Missing);
                }
                Entry::Acknowledged { sequence, .. } => {
                    place += 1;
                    history.unflushed.push((place, *sequence));
                    match history.answers.get_mut(sequence) {
                        Some(answer) => *answer = Answer::Acknowledged,
                        // An answer to a write that was never sent: the server is wrong.
                        None => history.counts.errors += 1,
                    }
                }
                Entry::Flushed { acknowledged, .. } => {
                    history.unflushed.retain(|(place, _)| place > acknowledged)
                }
                Entry::CachesLost { .. } if loss_max.is_some() => {
                    history.give_up(Answer::OnlyCached);
                }
                Entry::Failed { .. } => history.counts.errors += 1,
                Entry::Read {
                    block, floor, seen, ..
                } => {
                    history.counts.reads += 1;
                    let known = |seen: u64| seen == 0 || history.sent(*block, seen);
                    let newer =
                        |seen: u64| history.after(*block, seen, Answer::Acknowledged).next();
                    let fresh =
                        |seen: u64| seen >= *floor || loss_max.is_some() && newer(seen).is_none();
                    if !seen.is_some_and(|seen| fresh(seen) && known(seen)) {
                        history.counts.stale_reads += 1;
                    }
                }
                // These are for the checker of histories.
                _ => {}
            }
        }
        // The writer's last flush covers everything. If it was not answered, a node may have failed at the very end.
        if may_lose {
            history.give_up(Answer::GivenUp);
        }
        history
    }

    /// Notes that whoever serves from now on may lack these acknowledged writes, and `why`.
    fn give_up(&mut self, why: Answer) {
        for (_, sequence) in self.unflushed.drain(..) {
            self.answers.entry(sequence).and_modify(|old| *old = why);
        }
    }

    fn sent(&self, block: u64, sequence: u64) -> bool {
        self.blocks
            .get(&block)
            .is_some_and(|writes| writes.contains(&sequence))
    }

    /// The write from which the sector with this index in a torn block is; 0 if it is blank.
    fn origin(&self, run: u64, block: u64, index: usize, sector: &[u8]) -> Option<u64> {
        let has_it = |&sequence: &u64| {
            let bytes = pattern::encode(Stamp {
                run,
                block,
                sequence,
            });
            bytes[index * SECTOR_LEN..].starts_with(sector)
        };
        let found = self.blocks.get(&block)?.iter().copied().rfind(has_it);
        found.or((sector == [0; SECTOR_LEN]).then_some(0))
    }

    /// Writes of `block` with this answer that are newer than write `held`, whose data it holds.
    fn after(&self, block: u64, held: u64, wanted: Answer) -> impl Iterator<Item = u64> + '_ {
        let writes = self.blocks.get(&block).into_iter();
        let later = writes.flat_map(move |writes| writes.range(held + 1..).copied());
        later.filter(move |sequence| self.answers[sequence] == wanted)
    }
}

/// Reads a file block by block, and returns its digest in hex. A partial block at the end is passed on as it
/// is.
fn for_each_block(path: &Path, mut look: impl FnMut(u64, &[u8])) -> io::Result<String> {
    let (file, mut hasher) = (File::open(path)?, blake3::Hasher::new());
    let (mut piece, mut blocks) = (Vec::new(), 0..);
    while (&file).take(PIECE_LEN).read_to_end(&mut piece)? > 0 {
        hasher.update(&piece);
        for (bytes, block) in piece.chunks(BLOCK_LEN).zip(&mut blocks) {
            look(block, bytes);
        }
        piece.clear();
    }
    Ok(hasher.finalize().to_hex().to_string())
}

#[cfg(test)]
mod tests;
