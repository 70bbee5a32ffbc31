//! One node answers at a time, as far as a client can tell.
//!
//! A client sees no views. But a node that stops serving cuts its clients off (R9), so a connection is served in one
//! tenure only. These three requests, each sent after the answer to the one before, therefore show two writers:
//!
//! ```text
//! answered on a connection to X ─▶ answered by Y ─▶ answered on the same connection to X
//! ```
//!
//! An answer that merely arrives late proves nothing: its node may have been stopped just before it sent it.

use std::collections::BTreeMap;

use sim::clock::SimTime;

/// The connections of a journal.
#[derive(Default)]
pub(super) struct Tenures {
    /// The one that answers come on; a journal may name none.
    current: Option<u64>,
    served: BTreeMap<u64, Served>,
    /// When the unanswered probe of a connection was sent.
    probes: BTreeMap<u64, SimTime>,
}

/// A connection on which something was answered.
struct Served {
    node: u64,
    first_answer: SimTime,
    /// When another node first answered a request that was sent after that.
    superseded: Option<SimTime>,
}

impl Tenures {
    pub(super) fn note_connection(&mut self, connection: u64) {
        self.current = Some(connection);
    }

    pub(super) fn note_probe(&mut self, connection: u64, now: SimTime) {
        self.probes.insert(connection, now);
    }

    pub(super) fn note_probe_answer(&mut self, node: u64, now: SimTime) -> Result<(), String> {
        let sent = self.current.and_then(|it| self.probes.remove(&it));
        self.note_answer(node, sent.ok_or("nobody sent this probe")?, now)
    }

    pub(super) fn note_answer(
        &mut self,
        node: u64,
        sent: SimTime,
        now: SimTime,
    ) -> Result<(), String> {
        let Some(connection) = self.current else {
            return Ok(());
        };
        for other in self.served.values_mut() {
            if other.node != node && other.first_answer < sent {
                other.superseded.get_or_insert(now);
            }
        }
        let own = self.served.entry(connection).or_insert(Served {
            node,
            first_answer: now,
            superseded: None,
        });
        match own.superseded.filter(|since| *since < sent) {
            Some(since) => Err(format!(
                "one writer: node {node} serves connection {connection} since line {}, and still answers the request \
                 of line {}, though the other node has answered in line {}",
                own.first_answer.0, sent.0, since.0
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::replay;

    /// Node 0 answers on connection 1, and leaves write 2 open. Then node 1 answers on connection 2.
    fn after_a_takeover(lines: &str) -> Result<String, String> {
        replay(&format!(
            "w 1 7 0\nc 1\na 1 0\nw 2 8 0\nw 3 9 1\nc 2\na 3 1\n{lines}"
        ))
    }

    #[test]
    fn an_old_primary_that_answers_a_later_request_fails() {
        for lines in [
            "o 1\nc 1\nz 0\n",
            "w 4 6 0\nc 1\na 4 0\n",
            "q 7\nc 1\nr 7 1 1 0\n",
        ] {
            let error = after_a_takeover(lines).unwrap_err();
            assert!(error.contains("one writer"), "{lines}: {error}");
        }
    }

    #[test]
    fn a_late_answer_a_silent_node_and_a_new_tenure_pass() {
        for lines in ["c 1\na 2 0\n", "o 1\n", "w 4 6 0\nc 3\na 4 0\n"] {
            assert_eq!(after_a_takeover(lines).err(), None, "{lines}");
        }
    }

    #[test]
    fn a_late_answer_does_not_end_the_tenure_of_the_new_primary() {
        let lines = "c 1\na 2 0\nw 4 6 1\nc 2\na 4 1\n";
        assert_eq!(after_a_takeover(lines).err(), None);
    }
}
