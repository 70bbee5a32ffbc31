//! The cluster on which a story is played: what each step does to it.

use std::path::Path;
use std::time::{Duration, Instant};

use testkit::Random;
use testkit::clock::now;
use testkit::cluster::{A, ARBITRATOR, B, Cluster, NAMES, NODES, RESOURCE};
use testkit::error::TestError;
use testkit::network::Net;
use testkit::relay::LinkFault;
use testkit::wait;
use testkit::writer::{self, Writer};

use super::super::trials::witness::{Served, Witness};
use super::setup::bring_up;
use super::story::{Row, Step};
use crate::scenarios::packets::Packets;

/// Time between two checks while a state must hold. Many clusters run at once, and a status is long.
const HOLD_INTERVAL: Duration = Duration::from_millis(320);
/// The witness rests this long between its reads: much less than a grant lasts longer than a lease.
const WITNESS_REST: Duration = Duration::from_millis(50);

/// What all rows are run with.
#[derive(Clone, Copy)]
pub(super) struct Bench<'a> {
    /// Directory of the programs.
    pub(super) programs: &'a Path,
    /// Directory of those of the next version.
    pub(super) next: Option<&'a Path>,
    /// A program that judges the journal, too.
    pub(super) checker: Option<&'a Path>,
    /// The directory of a row is kept even if nothing was found.
    pub(super) keep: bool,
    /// Faults last as long as their rows say: see [`Step::Lasts`].
    pub(super) in_full: bool,
}

/// What keeps a node from running.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Down {
    Off,
    Killed,
    Stopped,
}

/// A running story.
pub(super) struct Stage<'a> {
    pub(super) row: &'a Row,
    pub(super) bench: Bench<'a>,
    pub(super) cluster: &'a mut Cluster,
    pub(super) writer: Writer,
    /// `None` while the clients are away.
    witness: Option<Witness>,
    /// What the witness saw before the clients last left.
    pub(super) served: Vec<Served>,
    /// Decides what power cuts leave.
    random: Random,
    down: [Option<Down>; NODES],
    jitter: Option<LinkFault>,
    /// When the last fault had begun.
    pub(super) struck: Instant,
    /// How many writes had been acknowledged when each node's power last failed.
    off_after: [u64; NODES],
    /// The acknowledgements that an operator has given up: how many came before the first, and before the next one.
    pub(super) given_up: Option<(u64, u64)>,
    /// The view of the last [`Step::Serves`].
    pub(super) view: Option<u64>,
    /// The bytes of [`Step::NoteDisk`].
    pub(super) noted_disk: Vec<u8>,
    /// The times in which no node may have answered the witness.
    pub(super) silences: Vec<(Instant, Instant)>,
    /// What was measured, in words.
    pub(super) figures: Vec<String>,
    /// The bounds that were not kept, in words.
    pub(super) late: Vec<String>,
}

impl<'a> Stage<'a> {
    /// Starts the nodes, makes A Primary, and starts writer and witness. `seed` is also the id of the writer's run.
    pub(super) fn begin(
        row: &'a Row,
        cluster: &'a mut Cluster,
        seed: u64,
        bench: Bench<'a>,
    ) -> Result<Self, TestError> {
        bring_up(row, cluster, bench)?;
        let sockets = [A, B].map(|node| cluster.nbd_socket(node));
        let plan = writer::Plan {
            // A light load, for many clusters on one machine.
            pace: Some(Duration::from_millis(20)),
            depth: 4,
            flush_every: Some(20),
            probes: true,
            surveys: row.loss_max > 0,
            ..cluster.paced_writer(seed)
        };
        Ok(Self {
            row,
            bench,
            cluster,
            writer: Writer::start(plan)?,
            witness: Some(Witness::start_resting(sockets, WITNESS_REST)),
            served: Vec::new(),
            random: Random::new(seed),
            down: [None; NODES],
            jitter: None,
            struck: now(),
            off_after: [0; NODES],
            given_up: None,
            view: None,
            noted_disk: Vec::new(),
            silences: Vec::new(),
            figures: Vec::new(),
            late: Vec::new(),
        })
    }

    /// Carries out a step, or waits until what it expects is seen.
    pub(super) fn take(&mut self, step: Step) -> Result<(), TestError> {
        match step {
            Step::PowerOff(nodes) => self.power_off(nodes)?,
            Step::PowerOn(nodes) => return self.bring_back(nodes),
            Step::Start(node) | Step::Continue(node) => return self.bring_back(&[node]),
            Step::Kill(node) => {
                self.down[node] = Some(Down::Killed);
                self.cluster.kill(node);
            }
            Step::Stop(node) => {
                self.down[node] = Some(Down::Stopped);
                self.cluster.pause(node, true);
            }
            Step::Cut(x, y) => self.lose(Packets::All, &Net::ALL, &[(x, y), (y, x)])?,
            Step::CutOn(net, x, y) => self.lose(Packets::All, &[net], &[(x, y), (y, x)])?,
            Step::Lose(packets, from, to) => self.lose(packets, &Net::ALL, &[(from, to)])?,
            Step::LoseOn(net, packets, from, to) => self.lose(packets, &[net], &[(from, to)])?,
            Step::LoseEverywhere(packets) => self.lose(packets, &Net::ALL, &all_links())?,
            Step::Jitter(millis) => {
                let fault = *self.jitter.insert(LinkFault::Jitter(millis));
                self.cluster.set_links(fault, &all_links(), true)?;
            }
            Step::Slow(node, rate) => self.cluster.change_network(|it| it.slow_down(node, rate))?,
            Step::Disk(node, fault) => self.cluster.set_disk(node, Some(fault)),
            Step::Replace(node) => self.cluster.replace_host(node)?,
            Step::Upgrade(node) => {
                let next = self.bench.next.unwrap_or(self.bench.programs);
                self.cluster.install(node, next)?;
                self.adm(node, "reexec")?;
            }
            Step::Adm(node, words) => self.adm(node, words)?,
            Step::Force(node) => self.force(node)?,
            Step::ClientsLeave => {
                self.writer.set_away(true);
                self.end_witness()?;
            }
            Step::ClientsReturn => self.let_clients_return(),
            Step::Lasts(short, full) => {
                let time = if self.bench.in_full { full } else { short };
                return self.hold(self.struck + time, |_| Ok(()));
            }
            Step::Mend => return self.mend(),
            Step::Heal => {
                self.mend()?;
                self.let_clients_return();
                for node in [A, B] {
                    self.cluster.set_disk(node, None);
                }
                return self.bring_back(&[ARBITRATOR, A, B]);
            }

            Step::Serves(node, in_sync) => return self.serves(node, in_sync),
            Step::ServesAll(node, in_sync) => return self.serves_all(node, in_sync),
            Step::Whole => return self.whole(),
            Step::Undisturbed => return self.undisturbed(),
            Step::Refuses(node, precondition) => return self.refuses(node, precondition),
            Step::NobodyServes => return self.nobody_serves(),
            Step::Says(node, fact) => return self.says(node, fact),
            Step::Undecided(node, cause) => return self.undecided(node, cause),
            Step::NoteDisk(node) => return self.note_disk(node),
            Step::DiskUnchanged(node) => return self.disk_unchanged(node),
            Step::Stalled(least, most) => {
                self.stalled(least, most);
                return Ok(());
            }
            Step::AllTakenOverWithin(node, most) => return self.all_taken_over(node, most),
        }
        // Each step that comes here is a fault.
        self.struck = now();
        Ok(())
    }

    /// Waits until `is_so`. Fails if a daemon or the writer ends by itself meanwhile.
    pub(super) fn wait(
        &mut self,
        what: &str,
        mut is_so: impl FnMut(&Self) -> bool,
    ) -> Result<(), TestError> {
        wait::wait_for(what, self.row.patience, || {
            self.cluster.check()?;
            self.writer.check()?;
            Ok(is_so(self).then_some(()))
        })
    }

    /// Waits until `end`, and fails as soon as `check` does, or a daemon or the writer ends.
    pub(super) fn hold(
        &mut self,
        end: Instant,
        mut check: impl FnMut(&Self) -> Result<(), TestError>,
    ) -> Result<(), TestError> {
        while now() < end {
            wait::sleep(HOLD_INTERVAL)?;
            self.cluster.check()?;
            self.writer.check()?;
            check(self)?;
        }
        Ok(())
    }

    /// Adds what the witness has seen to [`Self::served`].
    pub(super) fn end_witness(&mut self) -> Result<(), TestError> {
        let seen = self.witness.take().map(Witness::finish).transpose()?;
        self.served.extend(seen.into_iter().flatten());
        Ok(())
    }

    fn let_clients_return(&mut self) {
        let sockets = [A, B].map(|node| self.cluster.nbd_socket(node));
        let start = || Witness::start_resting(sockets, WITNESS_REST);
        self.witness.get_or_insert_with(start);
        self.writer.set_away(false);
    }

    fn power_off(&mut self, nodes: &[usize]) -> Result<(), TestError> {
        for node in nodes {
            self.down[*node] = Some(Down::Off);
            self.off_after[*node] = self.writer.progress().acknowledged;
            self.writer.note_disorder(*node);
        }
        self.cluster.power_off(nodes, &mut self.random)?;
        let in_sync = crate::in_sync(self.cluster);
        let has_kept = |node: usize| in_sync[node] && self.down[node] != Some(Down::Off);
        if !self.row.volatile || has_kept(A) || has_kept(B) {
            return Ok(());
        }
        self.writer.note_caches_lost();
        self.wait("the writer has noted the power cut", |stage| {
            !stage.writer.progress().are_caches_lost
        })
    }

    /// Lets these nodes run again, if they do not.
    fn bring_back(&mut self, nodes: &[usize]) -> Result<(), TestError> {
        let mut off = Vec::new();
        for node in nodes {
            match self.down[*node].take() {
                Some(Down::Off) => off.push(*node),
                Some(Down::Killed) => self.cluster.start(*node)?,
                Some(Down::Stopped) => self.cluster.pause(*node, false),
                None => {}
            }
        }
        match off.is_empty() {
            true => Ok(()),
            false => self.cluster.power_on(&off),
        }
    }

    fn lose(
        &mut self,
        packets: Packets,
        nets: &[Net],
        links: &[(usize, usize)],
    ) -> Result<(), TestError> {
        let cluster = &mut self.cluster;
        cluster.change_network(|network| network.lose(&packets.matches(), nets, links))
    }

    fn mend(&mut self) -> Result<(), TestError> {
        if let Some(fault) = self.jitter.take() {
            self.cluster.set_links(fault, &all_links(), false)?;
        }
        self.cluster.change_network(|network| network.mend())
    }

    fn adm(&self, node: usize, words: &str) -> Result<(), TestError> {
        let words: Vec<&str> = words.split(' ').collect();
        self.cluster.verb(node, &words).map(drop)
    }

    fn force(&mut self, node: usize) -> Result<(), TestError> {
        let order = format!("primary {RESOURCE} --force");
        let refusal = match self.adm(node, &order) {
            Err(TestError::Verb { words, .. }) => words,
            other => other.map(|()| String::new())?,
        };
        let mut words = refusal.split_whitespace();
        let Some(yes) = words.rfind(|word| word.starts_with("--yes-lose=")) else {
            let name = NAMES[node];
            let words = format!("force on {name} asked for no confirmation: {refusal}");
            return Err(TestError::Unexpected(words));
        };
        self.given_up = Some((self.off_after[node], self.writer.progress().acknowledged));
        self.adm(node, &format!("{order} {yes}"))
    }
}

/// Each direction between any two nodes.
fn all_links() -> Vec<(usize, usize)> {
    let pairs = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to).collect()
}
