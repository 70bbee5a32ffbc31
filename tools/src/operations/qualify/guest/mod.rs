//! The test guest, and the stage that starts, migrates, backs up and restores it.
//!
//! The guest is a boot sector in the scratch volume, so it needs no image and no network. It writes numbered records,
//! and prints each acknowledged one into a journal on the host where it runs. After a failover, for example, an
//! [`Audit`] compares the journals of both hosts with the disks of both.
//!
//! | file | job |
//! |---|---|
//! | `boot.s`, `records.rs` | the guest's program, and its formats |
//! | `hypervisor.rs` | whether and how both hosts can run it |
//! | `host.rs`, `replica.rs` | its domain, journal and disk on one host |
//! | `audit.rs` | whether both replicas have its records |
//! | `stage.rs` | the checks |

mod audit;
mod host;
mod hypervisor;
mod records;
mod replica;
mod stage;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use nbd_frontend::ClientCommand;
use replicator::admin::{ErrorId, ErrorReport, ResourceStatus};
use serde::de::{DeserializeOwned, IgnoredAny};
use twinblk_host::config::Tls;
use twinblk_host::system_error;
use twinblk_host::wait::{Deadline, Timeout};

pub(super) use self::audit::Audit;
use self::host::WAIT_MAX;
pub(super) use self::host::{Probe, answer, clean};
use self::hypervisor::{Finding, Hypervisor, Platform, judge};
use self::records::{BLOCK_LEN, BOOT_SECTOR, Record};
pub(super) use self::stage::{announcement, run};
use super::probe;
use super::run::{Run, describe};
use crate::client::local;
use crate::client::nbd::Nbd;
use crate::context::clock::{POLL, now};
use crate::context::{Context, Failure};
use crate::operations::guest::socket_of;

/// The first start of this run that has failed, with its host. The daemon forgets that once the guest is stopped.
static FAILED_START: OnceLock<String> = OnceLock::new();

/// Proves that the guest is defined on both hosts, and writes.
pub(super) struct Guest(());

/// Sets the guest up and starts it, unless that is done. Fails unless both hosts can start it.
pub(super) fn ensure_running(run: &Run<'_>) -> Result<Guest, Failure> {
    let refusal = |why: &str| ErrorReport::new(ErrorId::GuestNotStarted, "it cannot start", why);
    if let Some(failure) = FAILED_START.get() {
        return Err(refusal(failure).into());
    }
    if scratch_status(run, &run.node)?.guest.is_none() {
        let (platform, findings) = survey(run);
        let Some(platform) = platform else {
            let first = findings.first().map(Finding::check);
            let why = first.map(|check| match check.subject {
                Some(node) => format!("{node}: {}", check.message),
                None => check.message,
            });
            return Err(refusal(&why.unwrap_or_default()).into());
        };
        install(run, &platform)?;
        park(run, &run.peer)?;
        start(run, &run.peer)?;
        park(run, &run.node)?;
    }
    let primary = scratch_status(run, &run.node)?.view_primary;
    start(run, primary.as_deref().unwrap_or(&run.node))?;
    Ok(Guest(()))
}

impl Guest {
    /// The highest record that the guest has seen acknowledged. Both hosts must answer.
    pub(super) fn acknowledged(&self, run: &Run<'_>) -> Result<u64, Failure> {
        Ok(audit::ledger(run)?.highest().into())
    }

    /// Waits until the guest writes on `node`, where it may still be booting. Returns the highest record that was
    /// acknowledged before, or `None` if no other one follows.
    pub(super) fn writes_on(&self, run: &Run<'_>, node: &str) -> Result<Option<u64>, Failure> {
        let before = self.acknowledged(run)?;
        let next = self.wait_for_records(run, node, before, Timeout::Change.get())?;
        Ok(next.map(|_| before))
    }

    /// Waits until the guest has written a record above `after` on `node`, and returns its number.
    pub(super) fn wait_for_records(
        &self,
        run: &Run<'_>,
        node: &str,
        after: u64,
        timeout: Duration,
    ) -> Result<Option<u64>, Failure> {
        let record = await_record(run, node, Some(after), timeout)?;
        Ok(record.map(|record| record.number.into()))
    }

    /// Looks for each acknowledged record on both replicas, once they are in sync.
    pub(super) fn audit(&self, run: &Run<'_>) -> Result<Audit, Failure> {
        Audit::of(run, &audit::ledger(run)?)
    }
}

fn ask<T: DeserializeOwned>(run: &Run<'_>, node: &str, probe: Probe) -> Result<T, Failure> {
    run.probe(node, probe::Probe::Guest(probe))
}

/// Runs a verb on this host.
fn order(run: &Run<'_>, words: &[&str]) -> Result<(), Failure> {
    let timeout = format!(
        "--timeout={}s",
        (Timeout::Change + Timeout::Cluster).as_secs()
    );
    let words = [words, &[timeout.as_str()]].concat();
    run.twinadm::<IgnoredAny>(&run.node, &words).map(drop)
}

fn scratch_status(run: &Run<'_>, node: &str) -> Result<ResourceStatus, Failure> {
    let mut resources = run.status(node)?.status.resources.into_iter();
    let scratch = resources.find(|resource| resource.name == run.resource());
    scratch.ok_or_else(|| local::no_such_resource(run.resource()).into())
}

/// Runs `work` for both hosts at once, since libvirt may take many seconds on each.
fn on_both<'a, T: Send>(run: &'a Run<'_>, work: impl Fn(&str) -> T + Sync) -> [(&'a str, T); 2] {
    let (node, peer) = (run.node.as_str(), run.peer.as_str());
    let (here, there) = beside(|| work(node), || work(peer));
    [(node, here), (peer, there)]
}

/// Runs `second` on another thread meanwhile.
fn beside<A, B: Send>(first: impl FnOnce() -> A, second: impl FnOnce() -> B + Send) -> (A, B) {
    thread::scope(|scope| {
        let second = scope.spawn(second);
        let first = first();
        match second.join() {
            Ok(second) => (first, second),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

fn survey(run: &Run<'_>) -> (Option<Platform>, Vec<Finding>) {
    run.step("asking libvirt on both hosts");
    judge(&on_both(run, |node| {
        ask::<Hypervisor>(run, node, Probe::Inspect).map_err(|failure| describe(&failure))
    }))
}

/// Writes the guest's program to the volume, which this host serves, and defines the guest on both hosts.
fn install(run: &Run<'_>, platform: &Platform) -> Result<(), Failure> {
    run.step("installing the guest");
    let config = run.context.load_config()?.config;
    let socket = socket_of(run.context, &config, run.resource())?;
    let written =
        Nbd::connect(&socket, run.resource(), Timeout::Storage.get()).and_then(write_program);
    written.map_err(|error| system_error::report("cannot write the guest's program", &error))?;
    let define = |node: &str| ask::<()>(run, node, Probe::Define(platform.clone()));
    for (node, defined) in on_both(run, define) {
        defined.map_err(|failure| {
            let what = format!("{node} cannot define the guest");
            ErrorReport::new(ErrorId::GuestNotStarted, what, describe(&failure))
        })?;
    }
    Ok(())
}

/// Zeroes what the benchmarks have left, which a backup would have to copy.
fn write_program(mut volume: Nbd) -> io::Result<()> {
    let mut block = BOOT_SECTOR.to_vec();
    block.resize(BLOCK_LEN, 0);
    volume.zero(BLOCK_LEN as u64..volume.size())?;
    volume.write_at(0, &block)?;
    volume.drain()?;
    volume.submit(ClientCommand::Flush)?;
    volume.drain()
}

/// `migrate-to = "peer"` needs TLS.
fn can_migrate(context: &Context) -> Result<bool, Failure> {
    Ok(context.load_config()?.config.net.tls != Tls::Off)
}

/// Starts the guest on `node`, which serves its volume, and waits until it writes. Returns that record, and how long
/// all this took.
fn start(run: &Run<'_>, node: &str) -> Result<(Record, Duration), Failure> {
    let (name, began) = (run.resource(), now());
    if scratch_status(run, &run.node)?.guest.is_none() {
        // The guest has nothing to save, so a stop need not ask it.
        let mut keys = vec![("domain", name), ("on-demote", "destroy")];
        keys.extend(can_migrate(run.context)?.then_some(("migrate-to", "peer")));
        let pair = |(key, value): &(&str, &str)| format!("resource.{name}.guest.{key}={value}");
        let pairs: Vec<String> = keys.iter().map(pair).collect();
        let words = ["set"].into_iter().chain(pairs.iter().map(String::as_str));
        order(run, &words.collect::<Vec<_>>())?;
    }
    let started = order(run, &["start", name]).and_then(|()| next_record(run, node));
    let record = started.inspect_err(|failure| {
        FAILED_START.get_or_init(|| describe(failure));
    })?;
    let time = began.elapsed();
    run.note_start(time);
    Ok((record, time))
}

/// Stops the guest, and has `node` serve its volume.
fn park(run: &Run<'_>, node: &str) -> Result<(), Failure> {
    if scratch_status(run, &run.node)?.guest.is_some() {
        order(run, &["stop", run.resource(), "--force"])?;
    }
    order(run, &["move", run.resource(), node])
}

/// Waits until the guest writes another record on `node`.
fn next_record(run: &Run<'_>, node: &str) -> Result<Record, Failure> {
    if let Some(record) = await_record(run, node, None, Timeout::Change.get())? {
        return Ok(record);
    }
    let guest = scratch_status(run, node)?.guest;
    let why = guest.map_or("it is not managed".to_owned(), |guest| match guest.why {
        Some(why) => format!("its state is {}: {why}", guest.state),
        None => format!("its state is {}", guest.state),
    });
    let seconds = Timeout::Change.get().as_secs();
    let what = format!("the guest has written nothing on {node} for {seconds} s");
    Err(ErrorReport::new(ErrorId::TimedOut, what, why).into())
}

fn await_record(
    run: &Run<'_>,
    node: &str,
    after: Option<u64>,
    timeout: Duration,
) -> Result<Option<Record>, Failure> {
    let deadline = Deadline::after(timeout);
    // Each probe of the other host costs a process.
    let wait = timeout.min(if node == run.node { POLL } else { WAIT_MAX });
    loop {
        run.check_in()?;
        let record: Option<Record> = ask(run, node, Probe::AwaitRecord { after, wait })?;
        if record.is_some() || deadline.is_over() {
            return Ok(record);
        }
    }
}
