//! A client of both nodes at once, which records which of them serves, and when.
//!
//! It reads one block from each node again and again. An answer proves that the node's gate was open at some
//! moment between request and answer, whatever the node reports about itself.

use std::path::Path;
use std::time::{Duration, Instant};

use testkit::clock::{now, pause};
use testkit::cluster::{Cluster, HOSTS, RESOURCE};
use testkit::nbd::{Nbd, NbdError};
use testkit::parallel::Workers;

/// A silent node also delays the end of the witness by this time at most.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// One answered read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Served {
    pub(crate) node: usize,
    pub(crate) asked: Instant,
    pub(crate) answered: Instant,
}

/// The running witness.
pub(crate) struct Witness(Workers<Vec<Served>>);

impl Witness {
    /// It rests this long between two reads from one node, and between two attempts to connect.
    pub(crate) fn start(cluster: &Cluster, rest: Duration) -> Self {
        let sockets = HOSTS.map(|node| cluster.nbd_socket(node));
        Self(Workers::start(HOSTS.len(), move |node, continues| {
            watch(node, &sockets[node], rest, continues)
        }))
    }

    /// Stops the witness, and returns all that it saw in the order of the answers.
    pub(crate) fn finish(self) -> Vec<Served> {
        let mut seen = Vec::from_iter(self.0.finish().flatten());
        seen.sort_by_key(|served| served.answered);
        seen
    }
}

/// How often the other node has certainly answered later than one. `served` is in the order of the answers.
pub(crate) fn changes(served: &[Served]) -> usize {
    let Some(mut first) = served.first() else {
        return 0;
    };
    let mut changes = 0;
    for next in served {
        if next.node != first.node && next.asked > first.answered {
            (first, changes) = (next, changes + 1);
        }
    }
    changes
}

fn watch(node: usize, socket: &Path, rest: Duration, continues: &dyn Fn() -> bool) -> Vec<Served> {
    let (mut seen, mut connection) = (Vec::new(), None);
    while continues() {
        pause(rest);
        connection = connection.or_else(|| Nbd::attach(socket, RESOURCE, HANDSHAKE_TIMEOUT).ok());
        let Some(nbd) = &mut connection else { continue };
        let asked = now();
        let mut answer = nbd.read(0, 4096).map(drop);
        // A silent connection is kept: a late answer counts as well.
        while answer == Err(NbdError::Silent) && continues() {
            answer = nbd.success().map(drop);
        }
        match answer {
            Ok(()) => seen.push(Served {
                node,
                asked,
                answered: now(),
            }),
            Err(NbdError::Closed(_)) => connection = None,
            Err(_) => {}
        }
    }
    seen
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
        assert_eq!(changes(&lawful), 1);
        assert_eq!((changes(&before), changes(&[])), (0, 0));
        // Asked before the successor served, answered later: it may have been served in time.
        let late = [&lawful[..], &[served(0, 690, 800)]].concat();
        assert_eq!(changes(&late), 1);
        let both = [&lawful[..], &[served(0, 702, 703)]].concat();
        assert_eq!(changes(&both), 2);
    }
}
