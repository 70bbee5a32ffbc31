//! Asks the other nodes whether they run with the same configuration files as this one, and whether they hear each
//! other: while the peer is silent, it matters whether the arbitrator hears it; otherwise, whether there is only one
//! arbitrator. Only the hook `fence` depends on an answer: it is not run while the arbitrator may hear the peer.
//!
//! It also has the peer asked where the newest data of its guests are. That decides whether they are started here.

mod probe;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{ClusterStatus, ConfigDigest, Response, Verb};
use replicator::io::clock;
use replicator::types::NodeId;
use ring::digest::{Context, SHA256};

use crate::config::Config;
use crate::daemon::os::threads::{STACK_LEN, spawn_named};
use crate::daemon::runtime::sinks::Node;
use crate::daemon::state::board::BoardState;

/// How often the files are compared. It need not be often: people change them on one node after the other.
const ASK_EVERY: Duration = Duration::from_secs(30);

/// How often they are compared while they differ, so that `status` stops saying so soon after `adjust`.
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// When they are first compared. By then nodes that have started together know each other.
const ASK_FIRST: Duration = Duration::from_secs(3);

/// How often the peer is asked where the newest data of its guests are. If its host dies before that is known, a guest
/// may be started here from older data.
const GUESTS_EVERY: Duration = Duration::from_secs(10);

/// How long a node may take to answer.
const PATIENCE: Duration = Duration::from_secs(4);

/// How often the arbitrator is asked about a peer that is silent here.
const WITNESS_EVERY: Duration = Duration::from_secs(2);

/// The arbitrator may have heard a dead node a little later than that last answered here. This is the margin for it.
const HEARD_LATER: Duration = Duration::from_secs(1);

/// Whether a node that the arbitrator heard `ago` seconds ago was still alive after it fell silent here.
fn heard_since(ago: f64, silent_for: Duration) -> bool {
    ago + HEARD_LATER.as_secs_f64() < silent_for.as_secs_f64()
}

/// Starts the thread, and the one that probes the other nodes. They end when the node stops, which does not wait for
/// them.
pub(crate) fn start(node: &Arc<Node>) -> io::Result<()> {
    probe::start(node)?;
    let node = Arc::clone(node);
    let run = move || {
        let mut compare_at = clock::now().plus(ASK_FIRST);
        let mut two_arbitrators = false;
        let mut never_heard = false;
        let mut guests_at = compare_at;
        loop {
            let silent = node.board.read(|board| node.peer_is_silent(board));
            let pause = match silent {
                true => WITNESS_EVERY,
                false => compare_at.min(guests_at).since(clock::now()),
            };
            let stopping = node.board.wait(pause, |board| {
                let news = node.peer_is_silent(board) != silent;
                (board.stopping || news).then_some(board.stopping)
            });
            if stopping == Some(true) {
                return;
            }
            node.ask_witness(&mut never_heard);
            if !silent && clock::now() >= guests_at {
                node.look_for_newer_data();
                guests_at = clock::now().plus(GUESTS_EVERY);
            }
            if clock::now() >= compare_at {
                node.compare_files();
                two_arbitrators = node.count_arbitrators(two_arbitrators);
                let differ = node.board.read(|board| !board.config_drift.is_empty());
                let is_urgent = differ && !two_arbitrators;
                compare_at = clock::now().plus(if is_urgent { ASK_AGAIN } else { ASK_EVERY });
            }
        }
    };
    spawn_named("drift", STACK_LEN, run).map(drop)
}

impl Node {
    /// Digest of the configuration that this node runs with.
    pub(crate) fn config_digest(&self) -> ConfigDigest {
        digest_of(&self.config_in_force(), self.node.is_data())
    }

    /// Whether this node hears the arbitrator but not its peer.
    fn peer_is_silent(&self, board: &BoardState) -> bool {
        let sees = |node: NodeId| {
            let known = board.node.as_ref();
            known.is_some_and(|it| it.voters[node.index()].seen)
        };
        self.node.is_data() && sees(NodeId::ARBITRATOR) && !sees(self.node.peer())
    }

    /// How long ago the peer last answered this node.
    fn peer_silence(&self, board: &BoardState) -> Option<Duration> {
        let told = clock::now().since(board.node_at?);
        let last_seen = board.node.as_ref()?.voters[self.node.peer().index()].last_seen?;
        Some(last_seen + told)
    }

    /// Asks the arbitrator about a silent peer. People first want to know whether the peer is dead, or only the link
    /// to it. `never_heard`: whether its last answer was that it has not heard the peer since its own start.
    fn ask_witness(&self, never_heard: &mut bool) {
        let said_so_before = core::mem::take(never_heard);
        let silent = self.board.read(|board| self.peer_is_silent(board));
        let peer = self.config.node_name(self.node.peer());
        let answer = || match self.ask_node(NodeId::ARBITRATOR, Verb::Quorum, PATIENCE)? {
            Response::Quorum(report) => {
                let voter = report.voters.iter().find(|it| it.node == peer)?;
                // `None` if this process has never heard the peer.
                let silent_for = self.board.read(|board| self.peer_silence(board));
                match (voter.seen, voter.last_seen_seconds) {
                    // It may have started a moment ago.
                    (false, None) => {
                        *never_heard = true;
                        said_so_before.then_some(false)
                    }
                    (false, Some(_)) => Some(false),
                    (true, ago) => heard_since(ago?, silent_for?).then_some(true),
                }
            }
            _ => None,
        };
        let hears = silent.then(answer).flatten();
        if self.board.read(|board| board.witness) != hears {
            self.board.update(|board| board.witness = hears);
        }
    }

    /// Finds out whether a second copy of the arbitrator runs, for example a clone of its virtual machine. Each host
    /// may then reach another one, and get a majority with it. Returns what was found; that counts only if it was the
    /// same `before`, since nodes that have just lost each other look alike.
    fn count_arbitrators(&self, before: bool) -> bool {
        let ask = |node, resource| match self.ask_node(node, Verb::Status { resource }, PATIENCE)? {
            Response::Status(status) => Some(status.cluster),
            _ => None,
        };
        let are_two = || {
            self.config.arbitrator()?;
            let node = self.board.read(|board| board.node.clone())?;
            // The answer need not list all resources.
            let resource = self.resources.all().first()?.name.clone();
            if node.voters_seen < node.voters_total {
                return None;
            }
            let peer = ask(self.node.peer(), Some(resource))?;
            let arbitrator = ask(NodeId::ARBITRATOR, None)?;
            Some(are_two_arbitrators(&peer, &arbitrator))
        };
        let now = are_two() == Some(true);
        let found = now && before;
        if self.board.read(|board| board.two_arbitrators) != found {
            self.board.update(|board| board.two_arbitrators = found);
        }
        now
    }

    fn compare_files(&self) {
        let own = self.config_digest();
        let known = self.board.read(|board| board.config_drift.clone());
        let others = NodeId::ALL.into_iter().filter(|it| {
            let configured = self.config.node(*it).is_some();
            configured && *it != self.node
        });
        let differ = others.filter(|other| match self.ask_for_digest(*other) {
            Some(theirs) => own.differs(&theirs),
            // Without an answer its last one still counts.
            None => known.contains(other),
        });
        let differ: Vec<_> = differ.collect();
        for other in differ.iter().filter(|it| !known.contains(it)) {
            let name = self.config.node_name(*other);
            tracing::warn!(
                "{name} runs with other files than this node: make them the same, then run twinadm adjust on both"
            );
        }
        if differ != known {
            self.board.update(|board| board.config_drift = differ);
        }
    }

    fn ask_for_digest(&self, other: NodeId) -> Option<ConfigDigest> {
        match self.ask_node(other, Verb::Version, PATIENCE)? {
            Response::Version(version) => version.config,
            _ => None,
        }
    }
}

/// Whether this node, which gets answers from the arbitrator, reaches another copy of it than `peer` does. One
/// arbitrator would hear every node that it answers.
fn are_two_arbitrators(peer: &ClusterStatus, arbitrator: &ClusterStatus) -> bool {
    let answers_peer = peer.arbitrator.as_ref().is_some_and(|it| it.seen);
    answers_peer && arbitrator.voters_seen < arbitrator.voters
}

fn digest_of(config: &Config, is_data: bool) -> ConfigDigest {
    let tables = config.tables();
    let of = |wanted: &dyn Fn(&str) -> bool| {
        let mut context = Context::new(&SHA256);
        for table in &tables {
            if wanted(table.path.first().map_or("", String::as_str)) {
                // Leaves out defaults: another version may not know those keys yet.
                let said = table.entries.iter().filter(|entry| !entry.is_default);
                let said: Vec<_> = said.map(|entry| (entry.key, &entry.value)).collect();
                context.update(format!("{:?} {said:?}\n", table.path).as_bytes());
            }
        }
        let digest = context.finish();
        let bytes = digest.as_ref().iter().take(8);
        bytes.map(|byte| format!("{byte:02x}")).collect::<String>()
    };
    ConfigDigest {
        cluster: of(&|table| matches!(table, "cluster" | "node")),
        all: is_data.then(|| of(&|_| true)),
    }
}

#[cfg(test)]
mod tests {
    use replicator::admin::ArbitratorStatus;

    use super::*;
    use crate::config::{FileKind, SourceFile, parse};

    fn digest(more: &str, is_data: bool) -> ConfigDigest {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "lab.toml".to_owned(),
            text: format!(
                "config-version = 1\n[cluster]\nname = \"lab\"\n[node.a]\naddress = [\"127.0.0.1:1\"]\n\
                 [node.b]\naddress = [\"127.0.0.1:2\"]\n{more}"
            ),
        };
        digest_of(&parse(&[file]).unwrap().config, is_data)
    }

    #[test]
    fn what_means_the_same_is_the_same_and_what_does_not_is_not() {
        let own = digest("[net]\ntls = \"off\"\n", true);
        let written_otherwise = digest("# Here.\n[net]\nprotocol = 'C'\ntls = 'off'\n", true);
        assert!(!own.differs(&written_otherwise));
        let other = digest("[net]\ntls = \"off\"\ntimeout = \"4s\"\n", true);
        assert!(own.differs(&other));
    }

    /// Story: the arbitrator's virtual machine was cloned, and the clone was started. Both have the same address.
    #[test]
    fn an_arbitrator_that_answers_both_hosts_and_hears_one_is_two() {
        let peer = |seen| ClusterStatus {
            arbitrator: Some(ArbitratorStatus {
                node: "arb".to_owned(),
                seen,
                hears_peer: None,
                from_copy: false,
                two_run: false,
            }),
            ..ClusterStatus::default()
        };
        let arbitrator = |voters_seen| ClusterStatus {
            voters: 3,
            voters_seen,
            ..ClusterStatus::default()
        };
        assert!(are_two_arbitrators(&peer(true), &arbitrator(2)));
        assert!(!are_two_arbitrators(&peer(true), &arbitrator(3)));
        assert!(!are_two_arbitrators(&peer(false), &arbitrator(2)));
    }

    /// Story: the peer died 2 s ago. The arbitrator, for which a node is alive that it heard within 3 s, heard it
    /// last a moment before.
    #[test]
    fn an_old_word_of_a_dead_node_is_no_sign_of_life() {
        let silent_for = |millis| Duration::from_millis(millis);
        assert!(!heard_since(1.9, silent_for(2_000)));
        assert!(!heard_since(1.2, silent_for(2_100)));
        assert!(heard_since(0.4, silent_for(2_000)));
        assert!(heard_since(1.0, silent_for(30_000)));
    }

    #[test]
    fn an_arbitrator_needs_only_the_nodes() {
        let own = digest("[net]\ntls = \"off\"\ntimeout = \"4s\"\n", true);
        assert!(!own.differs(&digest("[net]\ntls = \"off\"\n", false)));
        let third =
            "[node.c]\nrole = \"arbitrator\"\naddress = [\"127.0.0.1:3\"]\n[net]\ntls = \"off\"\n";
        assert!(own.differs(&digest(third, false)));
    }
}
