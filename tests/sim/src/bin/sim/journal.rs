//! `sim --journal FILE`: what a client of real nodes saw, judged by the checker that judges simulated clients.
//!
//! The journal is that of the demo's writer; `tools/testkit/src/journal.rs` says what its lines mean. One thread wrote it:
//! each request before it was sent, each answer after it had arrived. So the number of a line serves as its time.
//!
//! The checker knows none of the writer's own rules, by which the demo counts losses. But it is more lenient after a
//! takeover that was allowed to lose writes: it neither counts them, nor demands those that were under way.
//! Two more things are judged beside it: that a survivor holds a prefix, and that one node answers at a time.

mod survey;
mod tenures;

use std::collections::BTreeMap;

use sim::checkers::Violation;
use sim::checkers::history::{Covers, Effect, History};
use sim::clock::SimTime;
use sim::stamp::{Value, WriteNr};

use survey::Survey;
use tenures::Tenures;

/// Blocks of the largest volume that a journal can be about: several times the demo's, and a few MB of lists here.
const BLOCKS_MAX: u64 = 1 << 18;

/// Judges a journal and prints the verdict; returns whether some legal order of the requests explains it.
pub(crate) fn judge(path: &str) -> bool {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    match text.and_then(|text| replay(&text)) {
        Ok(told) => {
            println!("OK: {path}: {told}");
            true
        }
        Err(error) => {
            println!("FAILED: {path}: {error}");
            false
        }
    }
}

/// Returns what was checked, in words.
fn replay(text: &str) -> Result<String, String> {
    let mut replay = Replay {
        history: History::new(BLOCKS_MAX),
        may_lose: text.lines().any(|line| line.starts_with("l ")),
        takeovers_lose: text
            .lines()
            .any(|line| line.starts_with("l ") && line != "l 0"),
        survey: None,
        tenures: Tenures::default(),
        writes: BTreeMap::new(),
        asked: BTreeMap::new(),
        acknowledged: vec![SimTime(0)],
        answered_by: None,
        held: BTreeMap::new(),
        reads: 0,
    };
    for (nr, line) in (1..).zip(text.lines()) {
        replay
            .line(SimTime(nr), line)
            .map_err(|error| format!("line {nr}, `{line}`: {error}"))?;
    }
    let acknowledged = replay.history.acknowledged();
    if acknowledged == 0 {
        return Err("no write was acknowledged, so it proves nothing".to_owned());
    }
    Ok(format!(
        "{} writes, {acknowledged} of them acknowledged, {} reads, {} blocks on disks",
        replay.writes.len(),
        replay.reads,
        replay.held.len(),
    ))
}

/// A journal up to some line. A block is a cell of the checker.
struct Replay {
    history: History,
    /// A view said that what was not flushed may be lost.
    may_lose: bool,
    /// Also by a takeover, and not only with all caches.
    takeovers_lose: bool,
    /// What is being read back.
    survey: Option<Survey>,
    tenures: Tenures,
    /// The checker's number for each write of the journal, and when it was sent.
    writes: BTreeMap<u64, (WriteNr, SimTime)>,
    /// When the unanswered read of a block was sent.
    asked: BTreeMap<u64, SimTime>,
    /// When the first, second, … acknowledgement arrived; before them the begin of the journal.
    acknowledged: Vec<SimTime>,
    /// The node that answered last.
    answered_by: Option<u64>,
    /// What the first disk held in the end, by block.
    held: BTreeMap<u64, Value>,
    reads: u64,
}

impl Replay {
    fn line(&mut self, now: SimTime, line: &str) -> Result<(), String> {
        let words: Vec<&str> = line.split(' ').collect();
        match words.as_slice() {
            ["w", sequence, at, _node] => {
                self.survey = None;
                let write = self.history.invoke(now, Effect::Data, block(at)?, 1);
                match self.writes.insert(number(sequence)?, (write, now)) {
                    Some(_) => Err("an earlier write has this number".to_owned()),
                    None => Ok(()),
                }
            }
            ["a", sequence, node] => {
                self.note_answer(now, node)?;
                let write = self.writes.get(&number(sequence)?);
                let (write, sent) = *write.ok_or("nobody sent this write")?;
                self.tenures.note_answer(number(node)?, sent, now)?;
                self.acknowledged.push(now);
                self.history.acknowledge(now, write, None).map_err(in_words)
            }
            // The write may have happened or not. That guests see no errors is not for this checker to judge.
            ["e", sequence, ..] => {
                if let Some((write, _)) = self.writes.get(&number(sequence)?) {
                    self.history.forget(*write);
                }
                Ok(())
            }
            ["q", at] => {
                self.asked.insert(block(at)?, now);
                Ok(())
            }
            ["r", at, _floor, seen, node] => {
                self.note_answer(now, node)?;
                let (at, value) = (block(at)?, self.value(seen)?);
                let asked = self.asked.remove(&at).ok_or("nobody sent this read")?;
                self.tenures.note_answer(number(node)?, asked, now)?;
                if let Some(survey) = &mut self.survey {
                    survey.note_read(at, value, asked);
                }
                self.reads += 1;
                self.history
                    .observe(at, value, asked, now)
                    .map_err(in_words)
            }
            ["f", count, node] => {
                self.note_answer(now, node)?;
                let count = usize::try_from(number(count)?).map_err(|error| error.to_string())?;
                // It was sent after that acknowledgement, and before the next one.
                let since = self.acknowledged.get(count);
                let since = *since.ok_or("fewer writes were acknowledged")?;
                self.history.flush(since, Covers::All);
                Ok(())
            }
            ["p", _count] => self.lose(now),
            ["c", connection] => number(connection).map(|it| self.tenures.note_connection(it)),
            ["o", connection] => number(connection).map(|it| self.tenures.note_probe(it, now)),
            ["z", node] => self.tenures.note_probe_answer(number(node)?, now),
            ["b"] => {
                self.survey = Some(Survey::begin(&self.history, now));
                Ok(())
            }
            ["s"] => {
                let survey = self.survey.take().ok_or("nothing is being read back")?;
                survey.judge().map_err(in_words)
            }
            ["d", at, seen, _node] => self.on_disk(now, block(at)?, self.value(seen)?),
            ["l", _count] => Ok(()),
            _ => Err("this is no line of a journal".to_owned()),
        }
    }

    /// A node answered. If another one did before, there was a takeover in between.
    fn note_answer(&mut self, now: SimTime, node: &str) -> Result<(), String> {
        let node = number(node)?;
        match self.answered_by.replace(node) {
            Some(last) if last != node && self.takeovers_lose => self.lose(now),
            _ => Ok(()),
        }
    }

    /// Excuses what was not flushed, if this journal allows it: for the checker the last volatile copy is gone.
    fn lose(&mut self, now: SimTime) -> Result<(), String> {
        match self.may_lose {
            true => self
                .history
                .power_cut(now, |_| Vec::new())
                .map_err(in_words),
            false => Ok(()),
        }
    }

    /// In the end all nodes are dead. What a disk holds is like a read, and the other disk must hold the same.
    fn on_disk(&mut self, now: SimTime, at: u64, value: Value) -> Result<(), String> {
        if self.held.is_empty() {
            // The last flush may have had no answer, because a node failed at the very end.
            self.lose(now)?;
        }
        self.history
            .observe(at, value, now, now)
            .map_err(in_words)?;
        let first = *self.held.entry(at).or_insert(value);
        match first == value {
            true => Ok(()),
            false => Err(format!("replicas differ: another one holds {first:?}")),
        }
    }

    /// What a block holds, by the journal's number for the write: 0 for zeroes, `-` for what nobody wrote there.
    fn value(&self, seen: &str) -> Result<Value, String> {
        if seen == "-" {
            return Ok(Value::Garbage);
        }
        let sequence = number(seen)?;
        let write = self.writes.get(&sequence).map(|it| it.0);
        Ok(match sequence {
            0 => Value::Zero,
            _ => write.map_or(Value::Garbage, Value::Written),
        })
    }
}

fn number(word: &str) -> Result<u64, String> {
    word.parse()
        .map_err(|_| format!("`{word}` is not a number"))
}

fn block(word: &str) -> Result<u64, String> {
    let block = number(word)?;
    match block < BLOCKS_MAX {
        true => Ok(block),
        false => Err(format!("the checker has no block {block}")),
    }
}

fn in_words(violation: Violation) -> String {
    violation.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Write 2 has no answer, so it may be there or not. Block 9 was never written.
    const GOOD: &str = "\
w 1 7 0
a 1 0
q 7
r 7 1 1 0
w 2 7 0
q 9
r 9 0 0 0
f 1 0
d 7 1 0
d 9 0 0
d 7 1 1
d 9 0 1
";

    /// The journal with `to` instead of `from`, judged.
    fn changed(from: &str, to: &str) -> Result<String, String> {
        assert_eq!(GOOD.matches(from).count(), 1, "{from}");
        replay(&GOOD.replace(from, to))
    }

    #[test]
    fn a_history_with_a_legal_order_passes() {
        let told = "2 writes, 1 of them acknowledged, 2 reads, 2 blocks on disks";
        assert_eq!(replay(GOOD).as_deref(), Ok(told));
        let both = GOOD.replace("d 7 1", "d 7 2");
        assert_eq!(replay(&both).as_deref(), Ok(told), "it did happen");
    }

    #[test]
    fn a_lost_write_fails() {
        for (from, to, why) in [
            // Acknowledged, but on no disk.
            ("w 2 7 0\n", "w 2 7 0\na 2 0\n", "acknowledged write lost"),
            ("d 7 1 1", "d 7 0 1", "acknowledged write lost"),
            ("r 7 1 1 0", "r 7 1 0 0", "acknowledged write lost"),
            ("d 7 1 1", "d 7 - 1", "acknowledged write lost"),
            // Written to another block.
            ("d 9 0 1", "d 9 1 1", "acknowledged write lost"),
            ("d 7 1 1", "d 7 2 1", "replicas differ"),
        ] {
            let error = changed(from, to).unwrap_err();
            assert!(error.contains(why), "{to}: {error}");
        }
    }

    #[test]
    fn what_is_no_journal_fails() {
        for line in [
            "",
            "w 3 x 0",
            "w 3 262144 0",
            "w 1 7 0",
            "a 3 0",
            "f 2 0",
            "r 7 1 1 0",
            "s",
            "z 0",
        ] {
            assert!(replay(&format!("{GOOD}{line}\n")).is_err(), "{line}");
        }
        assert!(replay("").is_err());
    }

    #[test]
    fn a_takeover_may_lose_what_was_not_flushed_if_the_journal_says_so() {
        let judged = |flushed: &str, allowed: &str| {
            replay(&format!(
                "w 1 7 0\na 1 0\nf 1 0\nw 2 7 0\na 2 0\n{flushed}q 7\nr 7 2 1 1\nd 7 1 0\nd 7 1 1\n{allowed}"
            ))
        };
        assert!(judged("", "l 9\n").is_ok());
        assert!(judged("", "").is_err());
        assert!(judged("f 2 0\n", "l 9\n").is_err());
        // Only with all caches.
        assert!(judged("", "l 0\n").is_err());
        assert!(judged("p 2\n", "l 0\n").is_ok());
    }
}
