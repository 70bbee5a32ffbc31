//! The arbitrator: one process that is the third voter of many clusters (docs/dev/design.md#shared-arbitrator).
//!
//! Each cluster has what it would have in a process of its own: directories, keys, voter store, controller, [`Handles`]
//! and control socket (`cluster`). All share the addresses (`ports`) and the threads:
//!
//! ```text
//!   main ── signals, the end of the process
//!   clusters ── opens and closes clusters, checks their keys, notifies (`manager`)
//!   control ── accepts clients of all control sockets, and calls of all hosts (`control`)
//!   beacon ── UDP, all controllers (`voting`) ── records ──▶ store × up to 16 (`stores`)
//! ```
//!
//! Invariant: the cluster name in a message only selects the keys that authenticate it. Clusters share no other state.
//!
//! [`Handles`]: crate::runtime::handles::Handles
//!
//! The arbitrator holds no data: it only breaks ties between the two hosts of a cluster. The *controller* is the state
//! machine that votes, the *voter store* the file that makes its votes durable, and *beacons* are the UDP heartbeats.
//! The *first* cluster is in the main configuration directory, and *further* ones are in `clusters.d`.

mod cluster;
mod control;
mod manager;
mod ports;
mod shared;
mod stores;
mod voting;

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use twinblk_api::{Code, ErrorReport};

use self::manager::ClusterManager;
use self::shared::Shared;
use crate::Program;
use crate::runtime::args::Flags;
use crate::runtime::running::{End, failed, notify_ready};
use crate::runtime::start::{Failure, NodeFiles, begin_process, program_path};
use twinblk_host::config::{FurtherCluster, LogConfig};
use twinblk_host::wait::Timeout;
use twinblk_os::polling::await_input;
use twinblk_os::threads::are_gone;

/// Runs the arbitrator until a signal or an order ends it.
pub(super) fn run(flags: &Flags) -> Result<End, Failure> {
    // Resolve the program's path for `reexec` now, before an upgrade replaces the file.
    let program = program_path(std::env::args_os().next(), std::env::current_exe());
    let has_further = FurtherCluster::all(&flags.config).is_ok_and(|all| !all.is_empty());
    let first = match NodeFiles::read(Program::Arbitrator, flags) {
        Err(failure) if !has_further => return Err(failure),
        read => read,
    };
    let log = match &first {
        Ok(files) => files.checked.config.log.clone(),
        Err(_) => LogConfig::default(),
    };
    let (signals, _log) = begin_process(Program::Arbitrator, &log)?;
    let shared = Arc::new(Shared::new().map_err(failed("eventfd"))?);
    voting::start(&shared).map_err(failed("beacon thread"))?;
    control::start(&shared).map_err(failed("control thread"))?;
    let mut manager = ClusterManager::new(Arc::clone(&shared), flags.clone(), program.clone());
    if let Err(failure) = first.and_then(|files| manager.open(None, files)) {
        // The first cluster's failure must not cost the others their votes.
        if has_further {
            manager.note_failure(None, &failure);
            manager.reconcile();
        }
        if shared.all().is_empty() {
            return Err(match has_further {
                // Do not exit with a configuration error, after which systemd would not restart the process: the
                // further clusters may have failed only because an address is not up yet.
                true => {
                    exit_error("it can vote in none of its clusters; the log says why".to_owned())
                        .into()
                }
                false => failure,
            });
        }
    }
    manager.start().map_err(failed("thread for the clusters"))?;
    notify_ready();
    let is_reexec = wait_for_the_end(&shared, &signals).map_err(|why| {
        // Removes the control sockets. Nothing is waited for: a disk may hang.
        drop(shared.stop());
        exit_error(why)
    })?;
    tracing::info!("stopping");
    let have_clusters_closed = are_gone(shared.stop(), Timeout::Disk.get());
    tracing::info!("stopped");
    match is_reexec {
        false => Ok(End::Stopped),
        true if have_clusters_closed => Ok(End::Again {
            program,
            sockets: Vec::new(),
        }),
        true => {
            let why = "a disk does not answer, and a process that waits for a disk cannot start a new program";
            Err(exit_error(why.to_owned()).into())
        }
    }
}

/// Waits for SIGTERM or SIGINT (`false`) or for `reexec` (`true`), and passes SIGHUP on. Touches no file: the disk may
/// hang.
///
/// # Errors
/// Why the process cannot go on.
fn wait_for_the_end(shared: &Shared, signals: &SignalFd) -> Result<bool, String> {
    loop {
        shared.main.drain();
        let clusters = shared.all();
        for cluster in &clusters {
            cluster.node.shutdown.wakeups().drain();
        }
        if shared.has_panicked.load(Ordering::Acquire) {
            return Err("a thread of this daemon panicked".to_owned());
        }
        while let Ok(Some(signal)) = signals.read_signal() {
            if i32::try_from(signal.ssi_signo) != Ok(Signal::SIGHUP as i32) {
                return Ok(false);
            }
            // If the mailbox is full, an earlier SIGHUP still waits, and will read the newest files.
            shared.hangups.push(()).ok();
        }
        // A cluster's status board has `again` set once it has accepted `reexec`.
        if clusters
            .iter()
            .any(|cluster| cluster.node.daemon.read(|board| board.again))
        {
            return Ok(true);
        }
        let ends = clusters.iter().map(|it| it.node.shutdown.wakeups().as_fd());
        let fds = ends.chain([signals.as_fd(), shared.main.as_fd()]);
        await_input(fds, None);
    }
}

fn exit_error(why: String) -> ErrorReport {
    let what = format!("{} ends", Program::Arbitrator.name());
    Code::DaemonGone.error(what, why)
}
