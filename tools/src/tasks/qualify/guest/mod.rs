//! The test guest of `twinadm qualify`: installs, starts and stops it, for the stages `guest` and `failures`.
//!
//! The guest is a boot sector in the scratch volume (the temporary volume of the test), so it needs no image and no
//! network. It writes numbered records, and prints each acknowledged one into a journal on the host where it runs.
//! After a failover, for example, an audit compares the journals of both hosts with the disks of both.
//!
//! | file | job |
//! |---|---|
//! | `boot.s`, `records.rs` | the guest's program, and its formats |
//! | `hypervisor.rs` | whether and how both hosts can run it |
//! | `host.rs`, `replica.rs` | its domain, journal and disk on one host |
//! | `audit.rs` | whether both replicas have its records |
//! | `stage.rs` | the checks of the stage `guest` |

mod audit;
mod host;
mod hypervisor;
mod records;
mod replica;
mod stage;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;
use std::time::Duration;
use std::{io, thread};

use nbd_frontend::ClientCommand;
use serde::de::DeserializeOwned;
use twinblk_api::Code;
use twinblk_host::config::Tls;
use twinblk_host::system_error;
use twinblk_host::wait::{Deadline, Timeout};

pub(super) use self::audit::{audit, ledger};
use self::host::WAIT_MAX;
pub(super) use self::host::{Probe, answer, clean};
use self::hypervisor::{Hypervisor, Platform, judge};
use self::records::{BLOCK_LEN, BOOT_SECTOR, Record};
pub(super) use self::stage::{announcement, run};
use super::outcome::Check;
use super::probe;
use super::run::{Run, describe};
use super::scratch::{self, NAME};
use crate::client::nbd::Nbd;
use crate::context::clock::{POLL, now};
use crate::context::{Context, Failure};

/// The error message of the first failed start of the guest in this run. It is kept here, since the daemon forgets a
/// failed start once the guest is stopped.
static FAILED_START: OnceLock<String> = OnceLock::new();

/// Sets the guest up and starts it, unless that is done. Fails unless both hosts can start it.
pub(super) fn ensure_running(run: &Run<'_>) -> Result<(), Failure> {
    let refusal = |why: &str| Code::GuestNotStarted.error("it cannot start", why);
    if let Some(failure) = FAILED_START.get() {
        return Err(refusal(failure).into());
    }
    if run.scratch(&run.node)?.guest.is_none() {
        // The scratch resource has no guest in its configuration, so no earlier stage has set one up.
        let (platform, findings) = survey(run);
        let Some(platform) = platform else {
            let first = findings.into_iter().next();
            let why = first.map(|check| match check.subject {
                Some(node) => format!("{node}: {}", check.message),
                None => check.message,
            });
            return Err(refusal(&why.unwrap_or_default()).into());
        };
        // Prove that the peer can start the guest, and then bring the volume back for the start on this host.
        install(run, &platform)?;
        stop_and_move(run, &run.peer)?;
        start(run, &run.peer)?;
        stop_and_move(run, &run.node)?;
    }
    let primary = run.scratch(&run.node)?.view_primary;
    start(run, primary.as_deref().unwrap_or(&run.node))?;
    Ok(())
}

/// Whether the guest writes a record above `after` on `node` within `timeout`.
pub(super) fn writes(
    run: &Run,
    node: &str,
    after: u32,
    timeout: Duration,
) -> Result<bool, Failure> {
    Ok(await_record(run, node, Some(after), timeout)?.is_some())
}

/// Like [`writes`], for a record above all that the journals of both hosts have now.
pub(super) fn writes_again(run: &Run, node: &str, timeout: Duration) -> Result<bool, Failure> {
    writes(run, node, ledger(run)?.highest(), timeout)
}

fn ask<T: DeserializeOwned>(run: &Run<'_>, node: &str, probe: Probe) -> Result<T, Failure> {
    run.probe(node, probe::Probe::Guest(probe))
}

/// Runs a twinadm command on this host, with a timeout that allows for a guest's start.
fn run_command(run: &Run<'_>, words: &[&str]) -> Result<(), Failure> {
    let timeout = format!(
        "--timeout={}s",
        (Timeout::Change + Timeout::Cluster).as_secs()
    );
    let words = [words, &[timeout.as_str()]].concat();
    run.twinadm(&words)
}

/// Runs `work` for both hosts at once, since libvirt may take many seconds on each.
fn on_both<'a, T: Send>(run: &'a Run<'_>, work: impl Fn(&str) -> T + Sync) -> [(&'a str, T); 2] {
    let (node, peer) = (run.node.as_str(), run.peer.as_str());
    let (here, there) = concurrently(|| work(node), || work(peer));
    [(node, here), (peer, there)]
}

/// Runs both closures concurrently, `second` on another thread.
fn concurrently<A, B: Send>(
    first: impl FnOnce() -> A,
    second: impl FnOnce() -> B + Send,
) -> (A, B) {
    thread::scope(|scope| {
        let second = scope.spawn(second);
        let first = first();
        match second.join() {
            Ok(second) => (first, second),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

/// Asks both hosts about their hypervisors. Returns the platform on which both can run the guest, if any, and the
/// checks to report.
fn survey(run: &Run<'_>) -> (Option<Platform>, Vec<Check>) {
    run.step("asking libvirt on both hosts");
    judge(&on_both(run, |node| {
        ask::<Hypervisor>(run, node, Probe::Inspect).map_err(|failure| describe(&failure))
    }))
}

/// Writes the guest's program to the volume, which this host serves, and defines the guest on both hosts.
fn install(run: &Run<'_>, platform: &Platform) -> Result<(), Failure> {
    run.step("installing the guest");
    let socket = scratch::socket(run.context)?;
    let written = Nbd::connect(&socket, NAME, Timeout::Storage.get()).and_then(write_program);
    written.map_err(|error| system_error::report("cannot write the guest's program", &error))?;
    let define = |node: &str| ask::<()>(run, node, Probe::Define(platform.clone()));
    for (node, defined) in on_both(run, define) {
        defined.map_err(|failure| {
            let what = format!("{node} cannot define the guest");
            Code::GuestNotStarted.error(what, describe(&failure))
        })?;
    }
    Ok(())
}

/// Writes the boot sector, and zeroes the rest of the volume: a backup would otherwise have to copy the benchmarks'
/// data.
fn write_program(mut volume: Nbd) -> io::Result<()> {
    let mut block = BOOT_SECTOR.to_vec();
    block.resize(BLOCK_LEN, 0);
    volume.zero(BLOCK_LEN as u64..volume.size())?;
    volume.write_at(0, &block)?;
    volume.drain()?;
    volume.submit(ClientCommand::Flush)?;
    volume.drain()
}

/// Whether live migration is possible; its tunnel (`migrate-to = "peer"`) needs TLS.
fn can_migrate(context: &Context) -> Result<bool, Failure> {
    Ok(context.load_config()?.config.net.tls != Tls::Off)
}

/// Starts the guest on `node`, which serves its volume, and waits until it writes. Returns that record, and how long
/// all this took.
fn start(run: &Run<'_>, node: &str) -> Result<(Record, Duration), Failure> {
    let began = now();
    if run.scratch(&run.node)?.guest.is_none() {
        // At the first start, put the guest under twinblk's management. It has nothing to save, so a stop destroys it.
        let mut keys = vec![("domain", NAME), ("on-demote", "destroy")];
        keys.extend(can_migrate(run.context)?.then_some(("migrate-to", "peer")));
        let pair = |(key, value): &(&str, &str)| format!("resource.{NAME}.guest.{key}={value}");
        let pairs: Vec<String> = keys.iter().map(pair).collect();
        let words = ["set"].into_iter().chain(pairs.iter().map(String::as_str));
        run_command(run, &words.collect::<Vec<_>>())?;
    }
    let started = run_command(run, &["start", NAME]).and_then(|()| next_record(run, node));
    let record = started.inspect_err(|failure| {
        FAILED_START.get_or_init(|| describe(failure));
    })?;
    let time = began.elapsed();
    run.note_start(time);
    Ok((record, time))
}

/// Stops the guest, and has `node` serve its volume.
fn stop_and_move(run: &Run<'_>, node: &str) -> Result<(), Failure> {
    if run.scratch(&run.node)?.guest.is_some() {
        run_command(run, &["stop", NAME, "--force"])?;
    }
    run_command(run, &["move", NAME, node])
}

/// Waits until the guest writes another record on `node`.
fn next_record(run: &Run<'_>, node: &str) -> Result<Record, Failure> {
    if let Some(record) = await_record(run, node, None, Timeout::Change.get())? {
        return Ok(record);
    }
    let guest = run.scratch(node)?.guest;
    let why = guest.map_or("it is not managed".to_owned(), |guest| match guest.why {
        Some(why) => format!("its state is {}: {why}", guest.state),
        None => format!("its state is {}", guest.state),
    });
    let seconds = Timeout::Change.get().as_secs();
    let what = format!("the guest has written nothing on {node} for {seconds} s");
    Err(Code::TimedOut.error(what, why).into())
}

/// Waits up to `timeout` for a record on `node` whose number exceeds `after`, or for any new record if that is `None`.
fn await_record(
    run: &Run<'_>,
    node: &str,
    after: Option<u32>,
    timeout: Duration,
) -> Result<Option<Record>, Failure> {
    let deadline = Deadline::after(timeout);
    // Each probe of the other host starts a process there, so those probes wait longer.
    let wait = timeout.min(if node == run.node { POLL } else { WAIT_MAX });
    loop {
        run.check_in()?;
        let record: Option<Record> = ask(run, node, Probe::AwaitRecord { after, wait })?;
        if record.is_some() || deadline.is_over() {
            return Ok(record);
        }
    }
}
