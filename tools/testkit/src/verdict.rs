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
pub fn judge(run: u64, journal: &Path, disks: &[&Path]) -> io::Result<Verdict> {
    judge_lossy(run, journal, disks, None)
}

/// Like [`judge`]. `loss_max` is given if views said that acknowledged writes may be missing. Flushed ones never may.
/// Takeovers may have lost up to `loss_max` in all, and power cuts what was only in caches.
pub fn judge_lossy(
    run: u64,
    journal: &Path,
    disks: &[&Path],
    loss_max: Option<u64>,
) -> io::Result<Verdict> {
    let history = History::of(&journal::read(journal)?, loss_max);
    let mut findings = Findings::default();
    for disk in disks {
        let digest = for_each_block(disk, |block, bytes| {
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
        if count(self.given_up.len()) > loss_max {
            self.lost.append(&mut self.given_up);
        }
        Verdict {
            lost: count(self.lost.len()),
            given_up: count(self.given_up.len() + self.cached.len()),
            only_cached: count(self.cached.len()),
            damaged: count(self.damaged.len()),
            digests: self.digests,
            ..history.verdict()
        }
    }
}

/// The acknowledged blocks of a journal, for `--corrupt` to choose from.
pub fn acknowledged_blocks(journal: &Path) -> io::Result<Vec<u64>> {
    let history = History::of(&journal::read(journal)?, None);
    Ok(history
        .blocks
        .iter()
        .filter(|(_, writes)| writes.values().any(|it| *it == Answer::Acknowledged))
        .map(|(block, _)| *block)
        .collect())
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
    /// For each block, the numbers of its writes and what each was answered.
    blocks: BTreeMap<u64, BTreeMap<u64, Answer>>,
    errors: u64,
    reads: u64,
    stale_reads: u64,
}

impl History {
    fn of(entries: &[Entry], loss_max: Option<u64>) -> Self {
        let may_lose = loss_max.is_some_and(|max| max > 0);
        let mut history = Self::default();
        let mut block_of = BTreeMap::new();
        let mut last_node = None;
        let mut acknowledged: u64 = 0;
        // Writes that no flush has covered yet: which acknowledgement it was, and the number of the write.
        let mut unflushed: Vec<(u64, u64)> = Vec::new();
        for entry in entries {
            if let Some(node) = entry.answered_by()
                && last_node.replace(node).is_some_and(|last| last != node)
                && may_lose
            {
                history.give_up(&block_of, &mut unflushed, Answer::GivenUp);
            }
            match entry {
                Entry::Sent {
                    sequence, block, ..
                } => {
                    block_of.insert(*sequence, *block);
                    history
                        .blocks
                        .entry(*block)
                        .or_default()
                        .insert(*sequence, Answer::Missing);
                }
                Entry::Acknowledged { sequence, .. } => {
                    acknowledged += 1;
                    unflushed.push((acknowledged, *sequence));
                    match history.answer(&block_of, *sequence) {
                        Some(answer) => *answer = Answer::Acknowledged,
                        // An answer to a write that was never sent: the server is wrong.
                        None => history.errors += 1,
                    }
                }
                Entry::Flushed {
                    acknowledged: covered,
                    ..
                } => unflushed.retain(|(place, _)| place > covered),
                Entry::CachesLost { .. } if loss_max.is_some() => {
                    history.give_up(&block_of, &mut unflushed, Answer::OnlyCached);
                }
                Entry::Failed { .. } => history.errors += 1,
                Entry::Asked { .. }
                | Entry::CachesLost { .. }
                | Entry::On { .. }
                | Entry::Probed { .. }
                | Entry::ProbeAnswered { .. }
                | Entry::SurveyBegun
                | Entry::Surveyed
                | Entry::MayLose { .. }
                | Entry::Held { .. } => {}
                Entry::Read {
                    block, floor, seen, ..
                } => {
                    history.reads += 1;
                    let known = |seen: u64| seen == 0 || history.sent(*block, seen);
                    let newer =
                        |seen: u64| history.after(*block, seen, Answer::Acknowledged).next();
                    let fresh =
                        |seen: u64| seen >= *floor || loss_max.is_some() && newer(seen).is_none();
                    if !seen.is_some_and(|seen| fresh(seen) && known(seen)) {
                        history.stale_reads += 1;
                    }
                }
            }
        }
        // The writer's last flush covers everything. If it was not answered, a node may have failed at the very end.
        if may_lose && !unflushed.is_empty() {
            history.give_up(&block_of, &mut unflushed, Answer::GivenUp);
        }
        history
    }

    /// Notes that whoever serves from now on may lack these acknowledged writes, and `why`.
    fn give_up(
        &mut self,
        block_of: &BTreeMap<u64, u64>,
        unflushed: &mut Vec<(u64, u64)>,
        why: Answer,
    ) {
        for (_, sequence) in unflushed.drain(..) {
            if let Some(answer) = self.answer(block_of, sequence) {
                *answer = why;
            }
        }
    }

    fn sent(&self, block: u64, sequence: u64) -> bool {
        self.blocks
            .get(&block)
            .is_some_and(|writes| writes.contains_key(&sequence))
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
        let found = self.blocks.get(&block)?.keys().copied().rfind(has_it);
        found.or((sector == [0; SECTOR_LEN]).then_some(0))
    }

    /// The entry of a write, if it was sent.
    fn answer(&mut self, block_of: &BTreeMap<u64, u64>, sequence: u64) -> Option<&mut Answer> {
        let block = block_of.get(&sequence)?;
        self.blocks.get_mut(block)?.get_mut(&sequence)
    }

    /// Writes of `block` with this answer that are newer than write `held`, whose data it holds.
    fn after(&self, block: u64, held: u64, wanted: Answer) -> impl Iterator<Item = u64> + '_ {
        let later = self
            .blocks
            .get(&block)
            .into_iter()
            .flat_map(move |writes| writes.range(held + 1..));
        later
            .filter(move |(_, answer)| **answer == wanted)
            .map(|(sequence, _)| *sequence)
    }

    fn verdict(&self) -> Verdict {
        let writes = || self.blocks.values().flat_map(BTreeMap::values);
        Verdict {
            sent: count(writes().count()),
            acknowledged: count(writes().filter(|it| **it != Answer::Missing).count()),
            errors: self.errors,
            stale_reads: self.stale_reads,
            reads: self.reads,
            ..Verdict::default()
        }
    }
}

/// Reads a file block by block, and returns its digest in hex. A partial block at the end is passed on as it
/// is.
fn for_each_block(path: &Path, mut look: impl FnMut(u64, &[u8])) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; 256 * BLOCK_LEN];
    let mut block = 0;
    loop {
        let len = read_full(&mut file, &mut buffer)?;
        if len == 0 {
            return Ok(hasher.finalize().to_hex().to_string());
        }
        hasher.update(&buffer[..len]);
        for bytes in buffer[..len].chunks(BLOCK_LEN) {
            look(block, bytes);
            block += 1;
        }
    }
}

fn read_full(file: &mut File, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(len) => filled += len,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

fn count(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
