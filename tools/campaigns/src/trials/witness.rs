//! A client of both nodes at once, which records which of them serves, and when.
//!
//! It reads one block from each node again and again. An answer proves that the node's gate was open at some
//! moment between request and answer, whatever the node reports about itself.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use testkit::clock::{now, pause};
use testkit::cluster::RESOURCE;
use testkit::error::TestError;
use testkit::writer::connection::{self, Connection, Order};

/// Time between two reads from one node, and between two attempts to connect.
const EVERY: Duration = Duration::from_millis(10);

/// One answered read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Served {
    pub(crate) node: usize,
    pub(crate) asked: Instant,
    pub(crate) answered: Instant,
}

/// The running witness.
pub(crate) struct Witness {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<Served>>>,
}

impl Witness {
    pub(super) fn start(sockets: [PathBuf; 2]) -> Self {
        Self::start_resting(sockets, EVERY / 5)
    }

    /// Like [`Self::start`], but rests this long after each round of reads.
    pub(crate) fn start_resting(sockets: [PathBuf; 2], rest: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || watch(&sockets, rest, &stopped));
        Self {
            stop,
            thread: Some(thread),
        }
    }

    /// Stops the witness, and returns all that it saw.
    pub(crate) fn finish(mut self) -> Result<Vec<Served>, TestError> {
        self.stop.store(true, Ordering::SeqCst);
        let ended = self.thread.take().map(JoinHandle::join);
        ended
            .and_then(Result::ok)
            .ok_or_else(|| TestError::Writer("the witness panicked".to_owned()))
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// Whether `old` served anything after `new` had: its last answered read was sent after the first answer of
/// `new`. A trial has only one takeover, so this is always an error.
pub(super) fn two_served(seen: &[Served], old: usize, new: usize) -> bool {
    let of = |node: usize| seen.iter().filter(move |served| served.node == node);
    let first_new = of(new).map(|served| served.answered).min();
    let last_old = of(old).map(|served| served.asked).max();
    matches!((first_new, last_old), (Some(new), Some(old)) if old > new)
}

/// One node as the witness sees it.
struct Eye {
    connection: Option<Connection>,
    asked: Instant,
}

fn watch(sockets: &[PathBuf; 2], rest: Duration, stop: &AtomicBool) -> Vec<Served> {
    let mut seen = Vec::new();
    let mut eyes = [0, 1].map(|_| Eye {
        connection: None,
        asked: now(),
    });
    while !stop.load(Ordering::SeqCst) {
        for (node, eye) in eyes.iter_mut().enumerate() {
            let at = now();
            if eye.connection.is_none() {
                let opened = Connection::open(node, &sockets[node], RESOURCE, at);
                eye.connection = opened.ok();
            }
            // A silent connection is kept: a late answer counts as well.
            let gone =
                (eye.connection.as_mut()).is_some_and(|it| !look(it, &mut eye.asked, &mut seen));
            if gone {
                eye.connection = None;
            }
        }
        let open = eyes.iter_mut().filter_map(|eye| eye.connection.as_mut());
        // Waits for answers, which are noted when they come; the next reads are not due before that.
        if connection::wait(open, EVERY).is_err() {
            break;
        }
        pause(rest);
    }
    seen
}

/// Takes the answers, and sends the next read if it is due. Returns false once the connection is of no
/// further use.
fn look(connection: &mut Connection, asked: &mut Instant, seen: &mut Vec<Served>) -> bool {
    let mut answers = Vec::new();
    let alive = connection.receive(now(), &mut answers).is_ok();
    let answered = now();
    for answer in answers.iter().filter(|answer| answer.result.is_ok()) {
        debug_assert!(matches!(answer.order, Order::Read { .. }));
        seen.push(Served {
            node: connection.node(),
            asked: *asked,
            answered,
        });
    }
    let due = answered.saturating_duration_since(*asked) >= EVERY;
    if alive && connection.is_attached() && connection.outstanding() == 0 && due {
        *asked = now();
        return connection
            .send(Order::Read { block: 0, floor: 0 }, *asked)
            .is_ok();
    }
    alive
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_serves_after_its_successor_is_noticed() {
        let start = now();
        let served = |node, asked, answered| Served {
            node,
            asked: start + Duration::from_millis(asked),
            answered: start + Duration::from_millis(answered),
        };
        let before = [served(0, 0, 1), served(0, 10, 11)];
        let after = [served(1, 700, 701), served(1, 710, 711)];
        let lawful = [before, after].concat();
        assert!(!two_served(&lawful, 0, 1));
        assert!(!two_served(&before, 0, 1) && !two_served(&[], 0, 1));
        // Asked before the successor served, answered later: it may have been served in time.
        let late = [&lawful[..], &[served(0, 690, 800)]].concat();
        assert!(!two_served(&late, 0, 1));
        let both = [&lawful[..], &[served(0, 702, 703)]].concat();
        assert!(two_served(&both, 0, 1));
    }
}
