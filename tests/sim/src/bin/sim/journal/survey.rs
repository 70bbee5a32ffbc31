//! The survivor of a takeover holds a prefix: judged by what the writer read back before it wrote again.

use std::collections::BTreeMap;

use replicator::types::NodeId;
use sim::checkers::Checked;
use sim::checkers::history::History;
use sim::clock::SimTime;
use sim::stamp::Value;

/// The reads between the lines `b` and `s`.
pub(super) struct Survey {
    begun: SimTime,
    /// As it was then, before the first answer of the survivor has excused anything.
    history: History,
    seen: BTreeMap<u64, Value>,
}

impl Survey {
    pub(super) fn begin(history: &History, now: SimTime) -> Self {
        Self {
            begun: now,
            history: history.clone(),
            seen: BTreeMap::new(),
        }
    }

    pub(super) fn note_read(&mut self, block: u64, value: Value, asked: SimTime) {
        // Else it is a late answer of the node before.
        if asked > self.begun {
            self.seen.insert(block, value);
        }
    }

    /// Nothing is known of a block that was not read, so nothing is demanded of it.
    pub(super) fn judge(mut self) -> Checked {
        let touched = self.history.touched();
        let unread: Vec<u64> = touched.filter(|it| !self.seen.contains_key(it)).collect();
        for block in unread {
            self.history.disown(block..block + 1);
        }
        let holds = |block| self.seen.get(&block).copied().unwrap_or(Value::Zero);
        // Each flush of a journal covers both disks, so it does not matter which node this is.
        self.history.survive(self.begun, NodeId::A, true, holds)
    }
}

#[cfg(test)]
mod tests {
    use super::super::replay;

    /// Write 1 is flushed. 2 and 3 are under way together; 4 is sent after their answers, 5 never gets one.
    const WRITTEN: &str =
        "w 1 7 0\na 1 0\nf 1 0\nw 2 7 0\nw 3 8 0\na 2 0\na 3 0\nw 4 9 0\na 4 0\nw 5 6 0\n";

    /// Node 1 takes over with these writes in blocks 7, 8 and 9.
    fn survivor([in_7, in_8, in_9]: [u64; 3], end: &str) -> Result<String, String> {
        let reads = format!("q 7\nq 8\nq 9\nr 7 2 {in_7} 1\nr 8 3 {in_8} 1\nr 9 4 {in_9} 1\n");
        replay(&format!("{WRITTEN}b\n{reads}{end}l 9\n"))
    }

    #[test]
    fn each_prefix_passes() {
        for held in [[1, 0, 0], [2, 0, 0], [1, 3, 0], [2, 3, 0], [2, 3, 4]] {
            assert_eq!(survivor(held, "s\n").err(), None, "{held:?}");
        }
    }

    #[test]
    fn a_hole_fails_unless_the_survivor_may_have_one() {
        for held in [[1, 3, 4], [2, 0, 4], [1, 0, 4]] {
            let error = survivor(held, "s\n").unwrap_err();
            assert!(error.contains("survivor is a prefix"), "{held:?}: {error}");
            assert_eq!(survivor(held, "").err(), None, "{held:?}");
        }
    }

    #[test]
    fn a_block_that_was_not_read_back_is_no_hole() {
        let reads = "b\nq 9\nr 9 4 4 1\ns\nl 9\n";
        assert_eq!(replay(&format!("{WRITTEN}{reads}")).err(), None);
    }

    #[test]
    fn a_late_answer_of_the_old_node_says_nothing_of_the_survivor() {
        let reads = "q 9\nb\nq 8\nr 9 4 4 0\nr 8 3 0 1\ns\nl 9\n";
        assert_eq!(replay(&format!("{WRITTEN}{reads}")).err(), None);
    }

    #[test]
    fn what_an_earlier_takeover_has_lost_is_no_hole() {
        let again = "s\nw 6 5 1\na 6 1\nb\nq 9\nq 5\nr 9 4 0 0\nr 5 6 6 0\ns\n";
        assert_eq!(survivor([2, 3, 0], again).err(), None);
    }
}
