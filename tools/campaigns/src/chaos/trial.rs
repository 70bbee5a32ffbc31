//! One trial: a new pair, a writer, the faults of a plan; then everything is repaired and compared.

mod bad_disk;

use std::path::Path;
use std::time::{Duration, Instant};

use replicator::admin::Status;
use replicator::types::{ReplicationProtocol, ReplicationState};
use testkit::clock::now;
use testkit::cluster::{
    A, ARBITRATOR, AtMark, B, Cluster, DISK_LEN, NODES, RESOURCE, Setup, Topology,
    VOLATILE_DISK_LEN, both_up_to_date,
};
use testkit::error::TestError;
use testkit::fault_disk::Fault as DiskFault;
use testkit::nbd::Endpoint;
use testkit::pattern::BLOCK_LEN;
use testkit::verdict::{self, Verdict};
use testkit::wait;
use testkit::writer::transport::{Dial, Nbd};
use testkit::writer::{self, DEPTH, Writer};
use testkit::{Random, network};

use super::caches::Lacking;
use super::checker;
use super::plan::{Fault, Plan, What, When, Who};
use super::post_mortem;
use super::vhost_user::VhostUser;

/// How long a pair without faults may take for any step: many times what it needs on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);
/// Once the faults are over, each request is answered within this time, or its connection is closed, so that the guest
/// can send it elsewhere. A takeover needs a tenth of it.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// Mean number of writes between two flushes, which makes a few flushes a second.
const FLUSH_EVERY: u64 = 448;
/// How long writes go on after the last fault.
const LOAD_AFTER: Duration = Duration::from_millis(300);
/// How often the progress of a resync is checked: one of a few MiB takes little longer.
const LOOK_EVERY: Duration = Duration::from_millis(3);

/// What all trials of a campaign are run with.
#[derive(Clone, Copy)]
pub(super) struct Bench<'a> {
    /// Directory of the programs.
    pub(super) programs: &'a Path,
    /// A program that judges the journal, too.
    pub(super) checker: Option<&'a Path>,
    /// The directory of a trial is kept even if nothing was found.
    pub(super) keep: bool,
    /// Hosts have namespaces of their own; else all nodes are on loopback.
    pub(super) own_hosts: bool,
    /// `[quorum] timing`.
    pub(super) timing: &'static str,
    /// How long to wait for a resync that a fault should hit.
    pub(super) resync_within: Duration,
}

/// The result of a trial.
pub(super) struct Outcome {
    pub(super) verdict: Verdict,
    /// What the checker of histories found, if there is one.
    history: Option<String>,
    /// How often another node than before acknowledged writes.
    pub(super) failovers: usize,
    /// How often a node that had taken over was read back, and had to hold a prefix.
    pub(super) surveys: u64,
    /// How often a node was asked again after the other one had answered.
    pub(super) probes: u64,
    /// The faults that waited for a resync, and hit one before it was done.
    pub(super) in_resyncs: Vec<What<Who>>,
    /// Nodes that killed themselves at a rare branch.
    pub(super) deaths_at_marks: u64,
    /// Nodes that stopped themselves there.
    pub(super) stops_at_marks: u64,
    /// The names of these branches, each with its signal.
    pub(super) marks_hit: Vec<String>,
    /// Packets that nft dropped.
    pub(super) dropped_packets: u64,
    /// Blocks that a disk had spoilt, and a verify found and mended.
    pub(super) repaired_blocks: u64,
    /// For each moment at which both data nodes were dead: how many blocks differed, all of them marked.
    pub(super) marked_blocks: Vec<u64>,
    /// Of any request, once the faults were over.
    pub(super) longest_wait: Duration,
}

impl Outcome {
    /// What is wrong, if anything is.
    pub(super) fn found(&self) -> Option<String> {
        let verdict = (!self.verdict.passed()).then(|| format!("{:?}", self.verdict));
        let late = (self.longest_wait > REQUEST_DEADLINE)
            .then(|| format!("a request waited {:?} without a fault", self.longest_wait));
        let all: Vec<String> = [verdict, late, self.history.clone()]
            .into_iter()
            .flatten()
            .collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

/// Why a trial did not finish, and the directory with everything that it left.
pub(super) struct Failure {
    pub(super) error: TestError,
    pub(super) dir: String,
}

/// Runs the faults against a new pair. Its directory is kept if anything was found.
pub(super) fn run(seed: u64, plan: &Plan, bench: Bench<'_>) -> Result<(Outcome, String), Failure> {
    // The namespaces of the client end with this thread.
    network::in_thread(|| run_here(seed, plan, bench))
}

fn run_here(seed: u64, plan: &Plan, bench: Bench<'_>) -> Result<(Outcome, String), Failure> {
    let vhost_user = match plan.vhost_user {
        true => "vhost-user = true\n",
        false => "",
    };
    let setup = Setup {
        seed,
        relayed: !bench.own_hosts || plan.needs_relay(),
        keep: bench.keep,
        timeout: PATIENCE,
        timing: bench.timing,
        resync_rate: plan.resync_rate,
        resource: format!("{vhost_user}{}", terms(plan.protocol).0).leak(),
        tls: if plan.tls { "required" } else { "off" },
        clocks: plan.clocks,
        volatile: plan.volatile,
        disk_len: if plan.volatile {
            VOLATILE_DISK_LEN
        } else {
            DISK_LEN
        },
        topology: Topology::hosts_if(bench.own_hosts),
        programs: bench.programs.to_owned(),
        ..Setup::default()
    };
    let cluster = Cluster::prepare(&setup).map_err(|error| Failure {
        error,
        dir: String::new(),
    })?;
    let mut trial = Trial {
        cluster,
        checker: bench.checker,
        resync_within: bench.resync_within,
        blocks: setup.disk_len / BLOCK_LEN as u64,
        // Not the numbers that the plan was drawn from.
        random: Random::new(!seed),
        protocol: plan.protocol,
        lacking: Lacking::default(),
        down: [0; NODES],
        stopped: [0; NODES],
        disturbed: [0; NODES],
        mark: plan.mark,
        in_resyncs: Vec::new(),
        marked_blocks: Vec::new(),
    };
    let dir = trial.cluster.dir().display().to_string();
    match trial.all(seed, plan) {
        Ok(outcome) => {
            if outcome.found().is_some() {
                trial.cluster.keep();
            }
            Ok((outcome, dir))
        }
        Err(error) => {
            if !matches!(error, TestError::Interrupted) {
                trial.cluster.keep();
            }
            Err(Failure { error, dir })
        }
    }
}

/// A running trial. Faults may overlap, so each node counts those that affect it, and is back when the last one ends.
struct Trial<'a> {
    cluster: Cluster,
    checker: Option<&'a Path>,
    resync_within: Duration,
    /// Blocks of the volume.
    blocks: u64,
    /// Decides what power cuts leave.
    random: Random,
    protocol: ReplicationProtocol,
    lacking: Lacking,
    down: [u32; NODES],
    stopped: [u32; NODES],
    /// Faults of each node's disk.
    disturbed: [u32; NODES],
    mark: Option<AtMark>,
    in_resyncs: Vec<What<Who>>,
    marked_blocks: Vec<u64>,
}

impl Trial<'_> {
    fn all(&mut self, seed: u64, plan: &Plan) -> Result<Outcome, TestError> {
        self.cluster.bring_up()?;
        let writer = self.start_writer(seed, plan)?;
        self.wait("a write is acknowledged", |_| {
            Ok(writer.progress().last.map(drop))
        })?;
        self.strike(&plan.faults, &writer)?;
        for fault in &plan.in_resync {
            self.strike_in_resync(fault, &writer)?;
        }
        writer.note_healed();
        self.wait_for_a_write_after(now(), &writer)?;
        if let Some(bad) = plan.bad_disk {
            self.spoil(seed, bad, &writer)?;
        }
        wait::sleep(LOAD_AFTER)?;
        self.wait_for_answers(&writer)?;
        let primary = serving(&writer);
        let progress = writer.finish()?;
        self.cluster.wait_up_to_date()?;
        let repaired_blocks = match plan.bad_disk {
            Some(bad) if bad.fault != DiskFault::Fail => self.repair(primary)?,
            _ => 0,
        };
        self.cluster.kill_all(&[A, B, ARBITRATOR]);
        post_mortem::of_end(&self.cluster)?;
        self.cluster.release_disks()?;
        let disks = [A, B].map(|node| self.cluster.disk(node));
        let reported = self.cluster.reported_losses();
        let loss_max = (reported > 0).then(|| terms(plan.protocol).1 * reported);
        let disks: [&Path; 2] = [&disks[A], &disks[B]];
        let journal = self.cluster.journal();
        let unread = |error| TestError::io("reading journal and disks", error);
        let verdict = verdict::judge_lossy(seed, &journal, &disks, loss_max).map_err(unread)?;
        let history = checker::history(seed, &journal, &disks, loss_max).map_err(unread)?;
        let history = match self.checker {
            Some(program) => checker::judge(program, &history)
                .map_err(|error| TestError::io("starting the checker", error))?,
            None => None,
        };
        Ok(Outcome {
            verdict,
            history,
            failovers: progress.stretches.len().saturating_sub(1),
            surveys: progress.surveys,
            probes: progress.probes,
            in_resyncs: self.in_resyncs.clone(),
            deaths_at_marks: self.cluster.deaths_at_marks,
            stops_at_marks: self.cluster.stops_at_marks,
            marks_hit: self.cluster.marks_hit(),
            dropped_packets: self.cluster.dropped_packets()?,
            repaired_blocks,
            marked_blocks: self.marked_blocks.clone(),
            longest_wait: progress.longest_wait,
        })
    }

    fn start_writer(&self, seed: u64, plan: &Plan) -> Result<Writer, TestError> {
        let (dir, dial): (_, Dial) = match plan.vhost_user {
            true => ("vhost", VhostUser::dial),
            false => ("nbd", Nbd::dial),
        };
        let socket = format!("{dir}/{RESOURCE}.sock");
        let sockets = [A, B].map(|node| self.cluster.run_dir(node).join(&socket));
        let plan = writer::Plan {
            endpoints: sockets.map(Endpoint::Unix).into(),
            dial,
            flush_every: Some(FLUSH_EVERY),
            probes: true,
            surveys: self.protocol != ReplicationProtocol::C,
            ..self.cluster.paced_writer(seed)
        };
        Writer::start(plan)
    }

    fn wait_for_a_write_after(&mut self, since: Instant, writer: &Writer) -> Result<(), TestError> {
        self.wait("writes are acknowledged again", |trial| {
            trial.look_after(writer)?;
            let last = writer.progress().last;
            Ok(last.filter(|(at, _)| *at > since).map(drop))
        })
    }

    /// Waits until no request that was sent so far is open, not even at a node that serves no more.
    fn wait_for_answers(&mut self, writer: &Writer) -> Result<(), TestError> {
        let asked = now();
        self.wait(
            "each request is answered, or its connection closed",
            |trial| {
                trial.look_after(writer)?;
                let owed_since = writer.progress().owed_since;
                Ok(owed_since.is_none_or(|sent| sent > asked).then_some(()))
            },
        )
    }

    /// Begins and ends each fault at its time.
    fn strike(&mut self, faults: &[Fault], writer: &Writer) -> Result<(), TestError> {
        let mut events = Vec::new();
        for (index, fault) in faults.iter().enumerate() {
            let When::After(begin) = fault.when else {
                continue;
            };
            events.extend([(begin, index, true), (begin + fault.length, index, false)]);
        }
        events.sort();
        let mut hit = vec![None; faults.len()];
        let since = now();
        for (at, index, begins) in events {
            let left = (since + at).saturating_duration_since(now());
            wait::sleep(left)?;
            self.look_after(writer)?;
            let what = hit[index].get_or_insert_with(|| resolved(&faults[index].what, writer));
            self.apply(what, begins, writer)?;
        }
        Ok(())
    }

    /// Begins a fault in the middle of a resync, if there is one to hit.
    fn strike_in_resync(&mut self, fault: &Fault, writer: &Writer) -> Result<(), TestError> {
        let When::Resynced(percent) = fault.when else {
            return Ok(());
        };
        let deadline = now() + self.resync_within;
        while now() < deadline {
            self.look_after(writer)?;
            let serving = serving(writer);
            if resynced(self.cluster.query_status(serving).as_ref())
                .is_some_and(|done| done >= percent)
            {
                self.in_resyncs.push(fault.what.clone());
                let what = resolved(&fault.what, writer);
                self.apply(&what, true, writer)?;
                wait::sleep(fault.length)?;
                return self.apply(&what, false, writer);
            }
            wait::sleep(LOOK_EVERY)?;
        }
        Ok(())
    }

    /// Begins or ends what a fault does.
    fn apply(
        &mut self,
        what: &What<usize>,
        begins: bool,
        writer: &Writer,
    ) -> Result<(), TestError> {
        if begins {
            self.see_what_is_there(writer);
        }
        match what {
            What::Kill(nodes) => self.kill(nodes, begins, writer)?,
            What::PowerCut(nodes) => {
                self.kill(nodes, begins, writer)?;
                if begins {
                    self.lose_caches(nodes, writer)?;
                }
            }
            What::Disk(fault, node) => {
                let before = count(&mut self.disturbed[*node], begins);
                if before == 0 || self.disturbed[*node] == 0 {
                    self.cluster.set_disk(*node, begins.then_some(*fault));
                }
            }
            What::Stop(node) => {
                let before = count(&mut self.stopped[*node], begins);
                if before == 0 || self.stopped[*node] == 0 {
                    self.cluster.pause(*node, begins);
                }
            }
            What::Links(fault, links) => self.cluster.set_links(*fault, links, begins)?,
            What::Packets(loss, links) => self.cluster.set_loss(*loss, links, begins)?,
        }
        let has_killed = begins && matches!(what, What::Kill(_) | What::PowerCut(_));
        if has_killed && self.down[A] > 0 && self.down[B] > 0 {
            let blocks = post_mortem::of_crash(&self.cluster)?;
            self.marked_blocks.extend(blocks);
        }
        Ok(())
    }

    fn kill(&mut self, nodes: &[usize], begins: bool, writer: &Writer) -> Result<(), TestError> {
        for node in nodes {
            count(&mut self.down[*node], begins);
        }
        if begins {
            self.cluster.kill_all(nodes);
            if self.protocol == ReplicationProtocol::B {
                // It is made equal block by block while the view counts on it.
                for node in nodes {
                    writer.note_disorder(*node);
                }
            }
            let was_kept = self.lacking.is_all_kept([true; 2]);
            self.note_deaths(nodes, writer);
            // The Primary has lost its power before, and now the Secondary what it had received.
            let is_lost = was_kept && !self.lacking.is_all_kept([true; 2]);
            return if is_lost {
                self.note_all_lost(writer)
            } else {
                Ok(())
            };
        }
        let back = nodes.iter().filter(|node| self.down[**node] == 0);
        back.copied().try_for_each(|node| {
            let mark = self.mark.filter(|_| node != ARBITRATOR);
            self.lacking.note_start(node, now());
            self.cluster.start_until(node, mark)
        })
    }

    /// Under protocols A and B the process of a Secondary may have held acknowledged writes that its disk never got. What
    /// a Primary acknowledged is at least in the cache of its own disk.
    fn note_deaths(&mut self, nodes: &[usize], writer: &Writer) {
        let serving = serving(writer);
        let below_c = self.protocol != ReplicationProtocol::C;
        for node in nodes.iter().filter(|node| below_c && **node != serving) {
            self.lacking.note_loss(*node, now());
        }
    }

    /// The disks of these nodes, which are dead, lose their caches. If no replica that counts has kept everything, the
    /// journal says so.
    fn lose_caches(&mut self, nodes: &[usize], writer: &Writer) -> Result<(), TestError> {
        self.cluster.lose_caches(nodes, &mut self.random);
        for node in nodes {
            writer.note_disorder(*node);
            self.lacking.note_loss(*node, now());
        }
        if self.lacking.is_all_kept(crate::in_sync(&self.cluster)) {
            return Ok(());
        }
        self.note_all_lost(writer)
    }

    /// Has the journal say that no replica has kept everything.
    fn note_all_lost(&mut self, writer: &Writer) -> Result<(), TestError> {
        // Either replica may become a copy of one with holes.
        writer.note_disorder(A);
        writer.note_disorder(B);
        writer.note_caches_lost();
        self.wait("the writer has noted the power cut", |_| {
            writer.check()?;
            Ok((!writer.progress().are_caches_lost).then_some(()))
        })
    }

    /// Finds out whether replicas that lost something have it again.
    fn see_what_is_there(&mut self, writer: &Writer) {
        let last = writer.progress().last;
        // The last answers of a dead node may have been read after its death.
        if let Some((at, node)) = last.filter(|(_, node)| self.down[*node] == 0) {
            self.lacking.note_answer(node, at);
        }
        if self.lacking.is_any() {
            let looks = [A, B].map(|node| self.cluster.query_status(node));
            let is_whole = looks.iter().flatten().any(both_up_to_date);
            if is_whole && looks.iter().all(|look| is_mirrored(look.as_ref())) {
                self.lacking = Lacking::default();
            }
        }
    }

    /// Fails if a daemon or the writer ended by itself.
    fn look_after(&mut self, writer: &Writer) -> Result<(), TestError> {
        let deaths = self.cluster.deaths_at_marks;
        self.cluster.check()?;
        if self.cluster.deaths_at_marks > deaths {
            // One of them, which was started again already.
            self.note_deaths(&[A, B], writer);
        }
        writer.check()
    }

    fn wait(
        &mut self,
        what: &str,
        mut look: impl FnMut(&mut Self) -> Result<Option<()>, TestError>,
    ) -> Result<(), TestError> {
        wait::wait_for(what, PATIENCE, || look(self))
    }
}

/// Lines of the resource for this protocol, and how many acknowledged writes a takeover may lose if it says so: as many
/// as the peer may be behind, and those that were on their way when that was reached.
fn terms(protocol: ReplicationProtocol) -> (&'static str, u64) {
    let more = DEPTH as u64;
    match protocol {
        ReplicationProtocol::A => (
            "protocol = \"A\"\nfailover = \"bounded\"\n[resource.vm-demo.congestion]\nbytes = \"1MiB\"\n",
            256 + more,
        ),
        ReplicationProtocol::B => ("protocol = \"B\"\n", 1024 + more),
        ReplicationProtocol::C => ("", 0),
    }
}

/// The data node that acknowledged last.
fn serving(writer: &Writer) -> usize {
    writer.progress().last.map_or(A, |(_, node)| node)
}

/// The fault with the nodes that have these roles now.
fn resolved(what: &What<Who>, writer: &Writer) -> What<usize> {
    let serving = serving(writer);
    what.map(|who| match who {
        Who::Serving => serving,
        Who::Peer => A + B - serving,
        Who::Arbitrator => ARBITRATOR,
    })
}

/// Whether writes are mirrored, and nothing else has to be copied.
fn is_mirrored(status: Option<&Status>) -> bool {
    let resource = status.and_then(|it| it.resources.first());
    let peer = resource.and_then(|it| it.peers.first()?.volumes.first());
    peer.is_some_and(|it| it.replication == ReplicationState::Established)
}

/// Progress of the running resync in percent.
fn resynced(status: Option<&Status>) -> Option<u32> {
    let peer = status?.resources.first()?.peers.first()?;
    let resync = peer.volumes.first()?.resync.as_ref()?;
    let done = 100 * resync.done_bytes / resync.total_bytes.max(1);
    u32::try_from(done).ok()
}

/// Adds or subtracts one, and returns the previous count.
fn count(of: &mut u32, more: bool) -> u32 {
    let before = *of;
    *of = if more {
        before + 1
    } else {
        before.saturating_sub(1)
    };
    before
}
