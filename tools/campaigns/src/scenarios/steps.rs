//! Interprets the steps of a story as faults of the kit's cluster.

use std::time::{Duration, Instant};

use testkit::Random;
use testkit::clock::now;
use testkit::cluster::{A, ARBITRATOR, B, Cluster, RESOURCE, all_links};
use testkit::error::{Result, TestError, unexpected};
use testkit::network::Net;
use testkit::relay::LinkFault::Jitter;
use testkit::writer::Writer;

use super::judge::Seen;
use super::play::Bench;
use super::story::{Row, Step};
use crate::outcome::Outcome;
use crate::scenarios::packets::Packets;
use crate::witness::Witness;

/// The witness rests this long between its reads: much less than a grant lasts longer than a lease.
const WITNESS_REST: Duration = Duration::from_millis(50);

/// A running story.
pub(super) struct Story<'a> {
    pub(super) row: &'a Row,
    pub(super) bench: Bench<'a>,
    pub(super) cluster: &'a mut Cluster,
    pub(super) outcome: &'a mut Outcome,
    pub(super) writer: Writer,
    /// `None` while the clients are away.
    pub(super) witness: Option<Witness>,
    /// Decides what power cuts leave.
    pub(super) random: Random,
    /// When the last fault had begun.
    pub(super) struck: Instant,
    pub(super) seen: Seen,
}

impl Story<'_> {
    /// Carries out a step, or waits until what it expects is seen.
    pub(super) fn take(&mut self, step: Step) -> Result<()> {
        let links = Vec::from_iter(all_links());
        match step {
            Step::PowerOff(nodes) => self.power_off(nodes)?,
            Step::PowerOn(nodes) => return self.cluster.revive(nodes),
            Step::Start(node) | Step::Continue(node) => return self.cluster.revive(&[node]),
            Step::Kill(node) => self.cluster.kill(node),
            Step::Stop(node) => self.cluster.pause(node, true),
            Step::Cut(x, y) => self.lose(Packets::All, &Net::ALL, &[(x, y), (y, x)])?,
            Step::CutOn(net, x, y) => self.lose(Packets::All, &[net], &[(x, y), (y, x)])?,
            Step::Lose(packets, from, to) => self.lose(packets, &Net::ALL, &[(from, to)])?,
            Step::LoseOn(net, packets, from, to) => self.lose(packets, &[net], &[(from, to)])?,
            Step::LoseEverywhere(packets) => self.lose(packets, &Net::ALL, &links)?,
            Step::Jitter(millis) => self.cluster.set_links(Jitter(millis), &links, true)?,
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
                self.end_witness();
            }
            Step::ClientsReturn => self.let_clients_return(),
            Step::Lasts(short, full) => {
                let time = if self.bench.in_full { full } else { short };
                let left = time.saturating_sub(self.struck.elapsed());
                return self.cluster.write_for(&self.writer, left);
            }
            Step::Mend => return self.cluster.mend_network(),
            Step::Heal => {
                self.cluster.mend_network()?;
                self.let_clients_return();
                for node in [A, B] {
                    self.cluster.set_disk(node, None);
                }
                return self.cluster.revive(&[ARBITRATOR, A, B]);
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
            Step::Stalled(least, most) => return self.stalled(least, most),
            Step::AllTakenOverWithin(node, most) => return self.all_taken_over(node, most),
        }
        // Each step that comes here is a fault.
        self.struck = now();
        Ok(())
    }

    /// Adds what the witness has seen to [`Seen::served`].
    pub(super) fn end_witness(&mut self) {
        let served = self.witness.take().into_iter().flat_map(Witness::finish);
        self.seen.served.extend(served);
    }

    fn let_clients_return(&mut self) {
        let start = || Witness::start(self.cluster, WITNESS_REST);
        self.witness.get_or_insert_with(start);
        self.writer.set_away(false);
    }

    fn power_off(&mut self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            self.seen.off_after[*node] = self.writer.progress().acknowledged;
            self.writer.note_disorder(*node);
        }
        self.cluster.power_off(nodes, &mut self.random)?;
        let in_sync = crate::in_sync(self.cluster);
        let has_kept = |node: usize| in_sync[node] && !self.cluster.is_off[node];
        if !self.row.volatile || has_kept(A) || has_kept(B) {
            return Ok(());
        }
        self.writer.note_caches_lost()
    }

    fn lose(&mut self, packets: Packets, nets: &[Net], links: &[(usize, usize)]) -> Result<()> {
        let cluster = &mut self.cluster;
        cluster.change_network(|network| network.lose(&packets.matches(), nets, links))
    }

    fn adm(&self, node: usize, words: &str) -> Result<()> {
        let words: Vec<&str> = words.split(' ').collect();
        self.cluster.verb(node, &words).map(drop)
    }

    fn force(&mut self, node: usize) -> Result<()> {
        let order = format!("primary {RESOURCE} --force");
        let refusal = match self.adm(node, &order) {
            Err(TestError::Verb { words, .. }) => words,
            other => other.map(|()| String::new())?,
        };
        let mut words = refusal.split_whitespace();
        let yes = words.rfind(|word| word.starts_with("--yes-lose="));
        let yes = yes.ok_or(unexpected(format!("no confirmation is asked: {refusal}")))?;
        self.seen.given_up = Some((
            self.seen.off_after[node],
            self.writer.progress().acknowledged,
        ));
        self.adm(node, &format!("{order} {yes}"))
    }
}
