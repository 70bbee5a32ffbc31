//! One trial: a new pair, a writer, the faults of a plan; then everything is repaired and compared.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use replicator::types::ReplicationProtocol;
use testkit::clock::now;
use testkit::cluster::{
    A, AtMark, B, Cluster, DISK_LEN, Mark, RESOURCE, Setup, Topology, VOLATILE_DISK_LEN,
    peer_volume,
};
use testkit::error::Result;
use testkit::fault_disk::Fault as DiskFault;
use testkit::nbd::Endpoint;
use testkit::writer::{self, DEPTH, Writer};
use testkit::{Random, wait};

use super::bad_disk;
use super::caches::Lacking;
use super::figures::Figures;
use super::plan::{Plan, When};
use super::vhost_user::VhostUser;
use crate::outcome::Outcome;
use crate::post_mortem;

/// How long a pair without faults may take for any step: many times what it needs on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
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
    /// The programs, topology and timing, and whether directories are kept.
    pub(super) setup: &'a Setup,
    /// A program that judges the journal, too.
    pub(super) checker: Option<&'a Path>,
    /// How long to wait for a resync that a fault should hit.
    pub(super) resync_within: Duration,
}

/// Runs the faults against a new pair, and counts what happens in `figures`.
pub(super) fn run(
    seed: u64,
    plan: &Plan,
    bench: Bench<'_>,
    figures: &mut Figures,
) -> Result<Outcome> {
    let (terms, loss_max) = terms(plan.protocol);
    let setup = Setup {
        seed,
        relayed: bench.setup.topology != Topology::Hosts || plan.needs_relay(),
        timeout: TIMEOUT,
        resync_rate: plan.resync_rate,
        resource: format!("vhost-user = {}\n{terms}", plan.vhost_user).leak(),
        tls: if plan.tls { "required" } else { "off" },
        clocks: plan.clocks,
        volatile: plan.volatile,
        disk_len: if plan.volatile {
            VOLATILE_DISK_LEN
        } else {
            DISK_LEN
        },
        ..bench.setup.clone()
    };
    Outcome::of(&setup, |cluster, outcome| {
        cluster.bring_up()?;
        let writer = start_writer(cluster, seed, plan)?;
        cluster.wait_for_write(&writer, now())?;
        strike(cluster, &writer, seed, plan, bench.resync_within, figures)?;
        let longest_wait = recover(cluster, writer, seed, plan, figures)?;
        let waited = format!("longest wait without a fault {longest_wait:.0?}");
        match longest_wait > REQUEST_DEADLINE {
            true => outcome.violations.push(waited),
            false => outcome.figures.push(waited),
        }

        let reported = cluster.reported_losses();
        let loss_max = (reported > 0).then_some(loss_max * reported);
        let verdict = outcome.judge(cluster, seed, loss_max, bench.checker)?;
        outcome.figures.extend(cluster.marks_hit());
        figures.add_verdict(plan, &verdict);
        let (kills, stops) = (cluster.deaths_at_marks, cluster.stops_at_marks);
        figures.add("mark_kills", kills);
        figures.add("mark_stops", stops);
        if let Some(AtMark::Die(Mark::Named(_)) | AtMark::Stop(Mark::Named(_))) = plan.mark {
            figures.add("marks_by_name", kills + stops);
        }
        figures.add("dropped_packets", cluster.dropped_packets()?);
        Ok(())
    })
}

fn start_writer(cluster: &Cluster, seed: u64, plan: &Plan) -> Result<Writer> {
    let mut writer = writer::Plan {
        flush_every: Some(FLUSH_EVERY),
        probes: true,
        surveys: plan.protocol != ReplicationProtocol::C,
        ..cluster.paced_writer(seed)
    };
    if plan.vhost_user {
        let socket = |node| cluster.run_dir(node).join(format!("vhost/{RESOURCE}.sock"));
        writer.endpoints = [A, B].map(socket).map(Endpoint::Unix).into();
        writer.dial = VhostUser::dial;
    }
    Writer::start(writer)
}

/// Begins and ends each fault at its time. One that waits for a resync is left out if none comes `resync_within`.
fn strike(
    cluster: &mut Cluster,
    writer: &Writer,
    seed: u64,
    plan: &Plan,
    resync_within: Duration,
    figures: &mut Figures,
) -> Result<()> {
    // Not the numbers that the plan was drawn from.
    let mut random = Random::new(!seed);
    let (mut lacking, mut active) = (Lacking::default(), BTreeMap::new());
    let mut since = now();
    let whats = Vec::from_iter(plan.whats());
    for (when, index, begins) in plan.events() {
        let what = whats[index];
        match when {
            _ if !begins && !active.contains_key(&index) => continue,
            When::After(time) => {
                wait::sleep(time.saturating_sub(since.elapsed()))?;
                check(cluster, writer, plan, &mut lacking)?;
            }
            When::Resynced(percent) => {
                let deadline = now() + resync_within;
                let is_hit = loop {
                    check(cluster, writer, plan, &mut lacking)?;
                    let is_hit = resynced(cluster, writer.serving()) >= Some(percent.into());
                    if is_hit || now() >= deadline {
                        break is_hit;
                    }
                    wait::sleep(LOOK_EVERY)?;
                };
                figures.add("resyncs_hit", is_hit.into());
                if !is_hit {
                    continue;
                }
                figures.add_fault(what, cluster.topology == Topology::Hosts);
            }
        }
        let serving = writer.serving();
        let resolved = what.map(|who| who.node(serving));
        let fault = active.entry(index).or_insert(resolved);
        if !begins {
            for node in fault.victims() {
                lacking.note_start(*node, now());
            }
            cluster.heal(fault, plan.mark)?;
            continue;
        }
        lacking.refresh(cluster, writer);
        cluster.inject(fault, &mut random)?;
        lacking.note_fault(fault, plan, cluster, writer)?;
        if !fault.victims().is_empty() && cluster.is_killed(A) && cluster.is_killed(B) {
            let marked = post_mortem::of_crash(cluster)?;
            figures.add("post_mortems", marked.is_some().into());
            figures.add("marked_blocks", marked.unwrap_or(0));
        }
        if let When::Resynced(_) = when {
            since = now();
        }
    }
    Ok(())
}

/// Fails if a daemon or the writer has ended by itself.
fn check(cluster: &mut Cluster, writer: &Writer, plan: &Plan, lacking: &mut Lacking) -> Result<()> {
    let deaths = cluster.deaths_at_marks;
    cluster.check()?;
    if cluster.deaths_at_marks > deaths {
        // One of them, which was started again already.
        lacking.note_deaths(&[A, B], plan, writer);
    }
    writer.check()
}

/// Lets the pair become equal, with the plan's bad disk on the way. Returns the longest wait of a request meanwhile.
fn recover(
    cluster: &mut Cluster,
    writer: Writer,
    seed: u64,
    plan: &Plan,
    figures: &mut Figures,
) -> Result<Duration> {
    writer.note_healed();
    cluster.wait_for_write(&writer, now())?;
    if let Some(bad) = plan.bad_disk {
        bad_disk::spoil(cluster, seed, bad, &writer)?;
    }
    wait::sleep(LOAD_AFTER)?;
    // No request may stay open, not even at a node that serves no more.
    let asked = now();
    cluster.wait_writing(&writer, "each request is answered or closed", |_| {
        let owed_since = writer.progress().owed_since;
        owed_since.is_none_or(|sent| sent > asked).then_some(())
    })?;
    let (primary, progress) = (writer.serving(), writer.finish()?);
    cluster.wait_up_to_date()?;
    if plan
        .bad_disk
        .is_some_and(|bad| bad.fault != DiskFault::Fail)
    {
        figures.add("repaired_blocks", bad_disk::repair(cluster, primary)?);
    }
    figures.add("failovers", progress.downtimes.len() as u64);
    figures.add("surveys", progress.surveys);
    figures.add("probes", progress.probes);
    Ok(progress.longest_wait)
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

/// Progress of the running resync in percent.
fn resynced(cluster: &Cluster, node: usize) -> Option<u64> {
    let status = cluster.query_status(node)?;
    let resync = peer_volume(&status)?.resync.as_ref()?;
    Some(100 * resync.done_bytes / resync.total_bytes.max(1))
}
