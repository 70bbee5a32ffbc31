//! `twinadm qualify --power-cut`: finds out whether a host's disks keep what they have acknowledged as flushed.
//!
//! A disk that ignores flushes works perfectly until the power fails. Even then the loss is easy to miss, since the
//! returning host is resynced within seconds. So this host writes numbered records to a test resource, and forces
//! consensus votes, until the administrator pulls the plug of the other host (`load.rs`). It then stays disconnected,
//! to prevent the resync. After its boot, the other host reads its own disk and its voter store, the file in which it
//! keeps its votes (`witness.rs`). `judge.rs` compares both with what that host had confirmed.
//!
//! The test resource is called the *scratch* resource. A *view* is the voters' agreed list of its in-sync replicas; the
//! cut is noticed when a new view drops the other host.

mod judge;
mod load;
mod records;
mod refusal;
mod witness;

use std::sync::mpsc::sync_channel;
use std::thread;

use replicator::types::{DiskState, Role};
use twinblk_api::text::duration;
use twinblk_api::{QuorumReport, ResourceStatus};

use self::judge::{AfterBoot, Ending, Locations};
use self::load::Load;
pub(super) use self::refusal::check;
pub(super) use self::witness::{Probe, answer};
use self::witness::{Replica, Store, Vote};
use super::outcome::{Suggestion, Verdict};
use super::run::Run;
use super::scratch::NAME;
use crate::client;
use crate::client::orders::missing;
use crate::context::{Context, Failure};
use twinblk_host::guarded::Guarded;
use twinblk_host::rpc;
use twinblk_host::wait::{Deadline, Timeout, fixed};

/// What the cut means for the other resources.
pub(super) fn announcement(node: &str, host: &str) -> String {
    format!(
        "When {host} loses power, the writes of all guests stall for a few seconds, and {node} has the only copy until \
         {host} is resynced. If a disk of {host} ignores flushes, the cut may damage its replicas and its own system."
    )
}

/// Runs the stage: `host` is the one whose plug is pulled.
pub(super) fn run(run: &Run, host: &str) -> Result<(), Failure> {
    check(run, host)?;
    let locations = locations(run, host)?;
    let ending = load_until_cut(run, host);
    // Reconnect the test resource. A failure is ignored, since the cleanup then reports it.
    run.connect().ok();
    let checks = judge::checks(&ending?, &locations);
    if checks
        .iter()
        .all(|check| matches!(check.verdict, Verdict::Passed | Verdict::Warning))
    {
        run.suggest(Suggestion {
            command: format!("twinadm node resume {host}"),
            reason: format!("{host} is still drained, so no guest can fail over to it"),
        });
    }
    run.record_all(checks);
    Ok(())
}

/// Collects the names for the messages before the cut, since a host that has lost its disk cannot give them.
fn locations(run: &Run, host: &str) -> Result<Locations, Failure> {
    let machine = client::query(&run.on(host), rpc::host())?;
    let disk = scratch_status(run, host)?.and_then(|it| it.volumes.into_iter().next()?.disk_path);
    let disks = run.status(host)?.durability;
    Ok(Locations {
        uses_fua: disks
            .iter()
            .any(|disk| disk.resource == NAME && disk.volume.is_some() && disk.fua),
        node: run.node.clone(),
        host: host.to_owned(),
        disk: disk.ok_or_else(|| missing("the disk of the scratch volume"))?,
        state_dir: machine.state_dir,
        state_disks: machine.store.map(|store| store.disks).unwrap_or_default(),
    })
}

/// Tells the administrator to pull the plug, and alternates writes and votes until the view drops `host`. Then examines
/// that host.
fn load_until_cut(run: &Run, host: &str) -> Result<Ending, Failure> {
    run.step(&format!("writing flushed records and votes to {host}"));
    let mut load = Load::new(run, host)?;
    load.write_records()?;
    let before = read_store(run, host)?;
    let confirmed_vote = Guarded::new(before.vote.clone().ok().flatten());
    thread::scope(|scope| {
        // After each vote, another thread reads the host's voter store. A read that the cut interrupts hangs for long,
        // and must not delay the disconnect.
        let (voted, votes) = sync_channel(1);
        let (boot, confirmed_vote) = (before.boot, &confirmed_vote);
        scope.spawn(move || {
            for () in votes {
                let store = read_store(run, host).ok().filter(|it| it.boot == boot);
                if let Some(vote) = store.and_then(|store| store.vote.ok()?) {
                    *confirmed_vote.lock() = Some(vote);
                }
            }
        });
        let timeout = run.context.timeout.unwrap_or(fixed::PULL_THE_PLUG);
        let deadline = Deadline::after(timeout);
        if load.is_host_in_sync() {
            let within = duration(timeout.as_secs());
            instruct(
                run,
                &format!("pull the plug of {host} now, within {within}; do not shut it down"),
            );
        }
        while load.is_host_in_sync() {
            if deadline.is_over() {
                return Ok(Ending::NoCut(timeout));
            }
            // Records come first: the flushes of a vote would hide an ignored FUA from a prompt cut.
            load.write_records()?;
            if load.is_host_in_sync() {
                load.force_votes()?;
                voted.try_send(()).ok();
            }
        }
        // Without a connection there is no resync, and so no vote on adding the host to the view either.
        run.disconnect()?;
        let vote = *confirmed_vote.lock();
        examine(run, host, boot, &load, vote)
    })
}

/// Waits until the host is back, and collects what it has kept.
fn examine(
    run: &Run,
    host: &str,
    boot_before: u64,
    load: &Load,
    confirmed_vote: Option<Vote>,
) -> Result<Ending, Failure> {
    instruct(
        run,
        &format!("{host} is gone; leave it off for ten seconds, then switch it on"),
    );
    run.step(&format!("waiting for {host} to boot"));
    let timeout = run.context.timeout.unwrap_or(4 * Timeout::Guest.get());
    let returned = run.poll(timeout, || {
        let voters = quorum(run).ok()?.voters;
        voters
            .iter()
            .find(|voter| voter.node == host && voter.seen)?;
        read_store(run, host).ok()
    })?;
    let Some(store) = returned else {
        return Ok(Ending::NoReturn(timeout));
    };
    if store.boot == boot_before {
        return Ok(Ending::SameBoot);
    }
    run.step(&format!("reading the disk of {host}"));
    // Wait for the disk to be attached. A timeout is no error here, since the read below then says why.
    run.poll(timeout.min(Timeout::Change.get()), || {
        let status = scratch_status(run, host).ok()?;
        (!status.is_some_and(|status| awaits_disk(&status))).then_some(())
    })?;
    let records = load.confirmed();
    let read = |records| {
        run.probe::<Replica>(host, super::probe::Probe::PowerCut(Probe::Replica(records)))
    };
    let replica = read(records.clone())?;
    let missing_after_last_flush = read(records.after_last_flush())?.missing_records.ok();
    // Asked last, so that it covers the whole time in which the disk was read.
    let peers = scratch_status(run, host)?.map_or_else(Vec::new, |status| status.peers);
    // `disconnected_seconds` is set only once a connection has ended, so both fields are unset only if the host has
    // never been connected since its boot.
    let was_connected = peers
        .iter()
        .any(|peer| peer.role != Role::Unknown || peer.disconnected_seconds.is_some());
    Ok(Ending::Booted(AfterBoot {
        confirmed_records: records.count(),
        confirmed_vote,
        replica,
        missing_after_last_flush,
        was_cut_during_fua: records.end_amid_fua(),
        vote: store.vote,
        was_connected,
    }))
}

fn awaits_disk(resource: &ResourceStatus) -> bool {
    let mut disks = resource.volumes.iter().map(|volume| volume.disk);
    resource.changing
        || disks.any(|disk| matches!(disk, Some(DiskState::Diskless | DiskState::Attaching)))
}

/// Prints an instruction for the administrator, even with `--quiet`.
fn instruct(run: &Run, text: &str) {
    let context = Context {
        quiet: false,
        ..run.context.clone()
    };
    context.tell_result(text);
}

fn read_store(run: &Run, host: &str) -> Result<Store, Failure> {
    run.probe(host, super::probe::Probe::PowerCut(Probe::Store))
}

/// `None` if the host does not know the scratch resource.
fn scratch_status(run: &Run, host: &str) -> Result<Option<ResourceStatus>, Failure> {
    let mut resources = run.status(host)?.resources.into_iter();
    Ok(resources.find(|resource| resource.name == NAME))
}

/// The local quorum state. Unlike `status`, this comes directly from the consensus code, and never lags behind a
/// decision.
fn quorum(run: &Run) -> Result<QuorumReport, Failure> {
    Ok(client::query(&run.on(&run.node), rpc::quorum())?)
}
