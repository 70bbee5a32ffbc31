//! What the facts of a story are read from. `tests/sim/README.md` lists the gauges.
//!
//! Who serves, the view and where a guest runs are seen from outside. A gauge with a node's name before it shows what
//! that node says itself.

use core::fmt::Debug;

use replicator::types::{InSync, NodeId, Role, View, ViewCause, ViewNumber};
use twinblk_quorum::controller::OrderRefusal;

use crate::clock::MILLIS;
use crate::rows::deed::{self, NAMES};
use crate::world::World;

use super::DATA_NODES;

/// From where things are counted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Since {
    /// The newest view when the story began.
    view: u64,
    /// Number of takeovers by then.
    takeovers: u64,
    /// Number of acknowledged writes when the present step began.
    pub(super) writes: u64,
}

impl Since {
    pub(super) fn of(world: &World) -> Self {
        Self {
            view: world.writer.newest().map_or(0, |view| view.number.0),
            takeovers: world.figures.takeovers,
            writes: world.figures.writes,
        }
    }
}

impl World {
    /// The values of a gauge, or `none`. `None`: there is no such gauge.
    pub(super) fn read(&self, gauge: &str, since: &Since) -> Option<Vec<String>> {
        let mut values = match gauge.split_once(' ') {
            Some((node, gauge)) => self.read_node(deed::node(node).ok()?, gauge)?,
            None => self.read_world(gauge, since)?,
        };
        values.retain(|it| !it.is_empty());
        if values.is_empty() {
            values.push("none".into());
        }
        Some(values)
    }

    fn read_world(&self, gauge: &str, since: &Since) -> Option<Vec<String>> {
        let (view, counts) = (self.writer.newest(), self.stage.counts);
        let value = match gauge {
            "serves" => names(self.serving()),
            "view" => view.map(tell).unwrap_or_default(),
            "pair" => names(self.pair()),
            "marked" => {
                let marks = view.map(|it| [(it.forced, "forced"), (it.lossy, "lossy")]);
                let marks = marks.into_iter().flatten().filter(|it| it.0);
                return Some(marks.map(|it| it.1.to_owned()).collect());
            }
            "size" => self.newest_size().to_string(),
            "path" => return Some(self.connections.values().map(|it| word(it.path)).collect()),
            "lost" => {
                let primary = view.map_or(NodeId::A, |view| view.primary);
                self.missing_on(primary).len().to_string()
            }
            "writes" => (self.figures.writes - since.writes).to_string(),
            "views" => self.views_since(since).count().to_string(),
            "takeovers" => (self.figures.takeovers - since.takeovers).to_string(),
            "lapses" => counts.lapses.to_string(),
            "late-answers" => self.limits.late_answers.to_string(),
            "held-accepts" => self.stage.held.len().to_string(),
            "guest" => names(DATA_NODES.into_iter().filter(|it| self.executes(0, *it))),
            "writer" => {
                let connected = self.stage.writers.connected();
                return Some(connected.map(|it| it.to_string()).collect());
            }
            "boots" => counts.boots.to_string(),
            "paused-ms" => (counts.pause_max / MILLIS).to_string(),
            "migration" => {
                return Some(
                    self.stage
                        .departures
                        .iter()
                        .map(|it| word(it.phase))
                        .collect(),
                );
            }
            "moves" => counts.moves.to_string(),
            "resets" => counts.resets.to_string(),
            "mirrored" => (self.pair().iter().count() + self.stage.bare.mirrored()).to_string(),
            "fsyncs" => counts.fsyncs.to_string(),
            "ready" => if self.is_ready() { "yes" } else { "no" }.into(),
            _ => return None,
        };
        Some(vec![value])
    }

    fn read_node(&self, node: NodeId, gauge: &str) -> Option<Vec<String>> {
        let (target, now) = (&self.nodes[node.index()], self.local_now(node));
        let controller = target.process.as_ref().map(|it| &it.controller);
        let side = target.process.as_ref().and_then(|it| it.engine.as_ref());
        let shown = || controller?.snapshot(now, self.resource);
        let engine = || Some(side?.engine.snapshot());
        let resync = || engine()?.resync;
        let value = match gauge {
            "refuses" => {
                let why = controller.and_then(|it| it.why(now, self.resource));
                let checks = why.into_iter().flat_map(|it| it.checks);
                return Some(checks.filter_map(|it| it.1.blocker()).map(word).collect());
            }
            "answers" => {
                let given = self.stage.given[node.index()].as_ref();
                match given.and_then(|it| it.answer.as_ref()) {
                    Some(Err(OrderRefusal::Blocked { blockers, .. })) => {
                        return Some(blockers.iter().map(word).collect());
                    }
                    Some(Err(other)) => Some(word(other)),
                    Some(Ok(done)) => Some(word(done)),
                    None => None,
                }
            }
            "proposes" => shown().and_then(|it| it.proposal).map(word),
            "hold-off-ms" => {
                shown().map(|it| it.hold_off.unwrap_or_default().as_millis().to_string())
            }
            "voted" => (target.record().acceptor.accepted).map(|(_, view)| tell(&view)),
            "promised" => {
                let ballot = target.record().acceptor.promised;
                Some(names(
                    NodeId::ALL.into_iter().filter(|it| it.raw() == ballot.node),
                ))
            }
            "sealed" => Some(target.record().seal.0.to_string()),
            "sees" => controller.map(|it| it.node_snapshot(now).voters_seen.to_string()),
            "distrusts" => shown().map(|it| {
                let nodes = NodeId::ALL.into_iter();
                names(nodes.filter(|node| it.forgot[node.index()]))
            }),
            "role" => engine().map(|it| word(it.role)),
            "disk" => engine().map(|it| word(it.disk)),
            "holds" => engine().and_then(|it| it.held).map(word),
            "link" => engine().map(|it| it.refused.map_or(word(it.replication), word)),
            "attach" => side.and_then(|it| it.attach_failed.clone()),
            "open" => side.map(|it| it.asked.len().to_string()),
            "lag-ms" => engine().map(|it| {
                it.lag_since
                    .map_or(0, |at| now.since(at).as_millis())
                    .to_string()
            }),
            "resyncs" => Some(resync().map_or(0, |it| it.total_blocks).to_string()),
            "resynced-%" => {
                resync().map(|it| (100 * it.done_blocks / it.total_blocks.max(1)).to_string())
            }
            "serves" => {
                let has = |id: &&_| controller.and_then(|it| it.serves_until(**id)) > Some(now);
                Some(self.stage.resources.iter().filter(has).count().to_string())
            }
            "guests" if node.is_data() => {
                let all = 0..self.stage.guests.len();
                Some(
                    all.filter(|nr| self.executes(*nr, node))
                        .count()
                        .to_string(),
                )
            }
            "guest" if node.is_data() => self.guest_state(0, node).map(|it| it.word().into()),
            "fence" if node.is_data() => {
                let watch = self.stage.guests.first()?.watches[node.index()].as_ref();
                watch.map(|it| word(&it.fence))
            }
            "agent-calls" if node.is_data() => {
                Some(self.stage.hooks[node.index()].calls.to_string())
            }
            "stays" if node.is_data() => self.stage.places[node.index()].stays.clone(),
            _ => return None,
        };
        Some(value.into_iter().collect())
    }

    /// The nodes whose engines would answer a request now.
    pub(super) fn serving(&self) -> Vec<NodeId> {
        let serves = |node: &NodeId| {
            let engine = self.nodes[node.index()].engine();
            // A daemon that waits for a processor answers a moment later.
            let runs = self.is_running(*node) || self.stage.load_of(*node).is_some();
            let engine = engine.filter(|it| it.role() == Role::Primary && runs);
            // An engine looks at its lease only when it has something to answer.
            let process = self.nodes[node.index()].process.as_ref();
            let until = process.and_then(|it| it.controller.serves_until(self.resource));
            until > Some(self.local_now(*node))
                && engine.is_some_and(|it| it.snapshot().held.is_none())
        };
        DATA_NODES.into_iter().filter(serves).collect()
    }

    /// The Primary, if it serves, the view counts on both replicas, and both nodes know that.
    fn pair(&self) -> Option<NodeId> {
        let view = (self.writer.newest()).filter(|it| it.in_sync == InSync::BOTH)?;
        self.mirrors(view.primary).filter(|it| *it == view.primary)
    }

    /// Whether a story can begin: everything is mirrored and runs on its first node, and each voter knows the view.
    fn is_ready(&self) -> bool {
        let newest = self.writer.newest();
        let knows = |node: NodeId| {
            let target = &self.nodes[node.index()];
            let votes = newest.is_some_and(|it| it.voters.recognises(node, target.voter));
            votes && target.record().newest() == newest
        };
        let mut guests = 0..self.stage.guests.len();
        self.pair() == Some(self.stage.home(0))
            && NodeId::ALL.into_iter().all(knows)
            && self.stage.bare.mirrored() + 1 == self.stage.resources.len()
            && guests.all(|nr| self.executes(nr, self.stage.home(nr)))
    }

    /// The views that were decided since the story began, newest first; of one era.
    fn views_since(&self, since: &Since) -> impl Iterator<Item = &View> {
        let newest = self.writer.newest().map_or(0, |view| view.number.0);
        let numbers = (since.view + 1..=newest).rev();
        numbers.map_while(|nr| self.writer.chosen(ViewNumber(nr)))
    }

    /// The decisions since the story began, for people.
    pub(super) fn tell_counts(&self, since: &Since) -> String {
        let count = |cause| {
            self.views_since(since)
                .filter(|it| it.cause == cause)
                .count()
        };
        format!(
            "{} takeovers, {} removes, {} adds, {} lapsed leases, {} boots of the guest, {} writes",
            count(ViewCause::TookOver),
            count(ViewCause::Removed),
            count(ViewCause::Added),
            self.stage.counts.lapses,
            self.stage.counts.boots,
            self.figures.writes - since.writes,
        )
    }

    /// The gauges that explain most.
    pub(super) fn tell_state(&self, since: &Since) -> String {
        let gauges = ["serves", "view", "guest", "A refuses", "B refuses"];
        let values = |gauge| self.read(gauge, since).unwrap_or_default().join("+");
        gauges.map(|it| format!("{it} {}", values(it))).join(", ")
    }
}

/// `AB|A`: the replicas in sync, and the Primary.
fn tell(view: &View) -> String {
    let in_sync = DATA_NODES
        .into_iter()
        .filter(|it| view.in_sync.contains(*it));
    format!("{}|{}", names(in_sync), NAMES[view.primary.index()])
}

fn names(nodes: impl IntoIterator<Item = NodeId>) -> String {
    nodes.into_iter().map(|it| NAMES[it.index()]).collect()
}

/// The name of a variant, without its fields.
pub(super) fn word(value: impl Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(|it| it.is_alphanumeric()).collect()
}
