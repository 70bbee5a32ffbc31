//! `reexec`: the daemon replaces itself with its own program, which may be a newer version by now. NBD clients are
//! disconnected once everything acknowledged is durable, and wait in the listening sockets, which stay open.
//!
//! Most of this file refuses a restart that would harm guests. In the *rehearsal*, the program on the disk is run with
//! [`REHEARSAL`], and says whether it would start. Then the guests that could not survive the gap are paused, including
//! *forwarded* ones, which run on the peer and reach their volume through this node. The facts come from the *board*,
//! the daemon's shared status.
//!
//! Invariant: before anything is released, the program on the disk has confirmed that it would start with the
//! current files, and these give no running resource another disk. From then on writes cannot be suspended here,
//! since the next run would let them go on.

use std::io;
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use replicator::types::{Role, VoterSet};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, Reply, exit};

use super::adjust::{self, is_away, load_usable};
use super::hung_disk::hanging_disk;
use crate::commands::disk::attach::needs_peers_disk;
use crate::commands::guest::stop::has_guest;
use crate::commands::guest::write_through::guest_needing_socket;
use crate::commands::local::Local;
use crate::commands::power::cluster::check_not_stopped;
use crate::commands::resource::deleted_disk::check_copy_outlasts_close;
use crate::commands::resource::idle_clients::{forget_idle_clients, idle_clients, idle_passed_on};
use crate::commands::resource::suspend_io::{SuspensionGuard, check_not_suspended};
use crate::commands::role::change_role::client_names;
use crate::commands::role::majority::votes_seen;
use crate::commands::volume::add::size_in_force;
use crate::commands::{Outcome, would};
use crate::peer::relay::PeerClient;
use crate::preflight::rehearsal::{PREDECESSOR, Predecessor};
use crate::preflight::restart_changes::{Harm, LocalUse, harms};
use crate::quorum::handle::QuorumHandle;
use crate::quorum::store::StoreRequest;
use crate::readiness::transport::would_lose_disks;
use crate::report::progress::{Progress, WORTH_TELLING};
use crate::state::board::GuestBoard;
use crate::state::daemon::Daemon;
use crate::state::shutdown::Shutdown;
use crate::tasks::claims::Claims;
use crate::tasks::guest_pause::forwarded::ForwardedPause;
use crate::tasks::guest_pause::{Scope, pause_guests};
use twinblk_datapath::guest_memory;
use twinblk_datapath::snapshot::NbdClient;
use twinblk_host::config::{Config, ResourceConfig};
use twinblk_host::program::{Program, ProgramError};
use twinblk_host::wait::{Timeout, Wait, within};
use twinblk_net::request::Answers;
use twinblk_os::threads::{WAITER_STACK_LEN, spawn_named};
use twinblk_policy::guests::Stop;

/// First argument of a program that should only report whether it would start.
pub(crate) const REHEARSAL: &str = "--rehearse";

/// Printed on stdout by a program that would start. The exit code is not enough: any other program in its place
/// might succeed, too.
pub(crate) const WOULD_START: &str = "would start\n";

/// Printed instead of [`WOULD_START`] if the running daemon pauses guests for the restart. Older programs never print
/// it, and would leave those guests paused.
pub(crate) const WOULD_RESUME: &str = "would start, and resume guests\n";

/// Printed instead of [`WOULD_RESUME`] if the running daemon has sockets for write-through disks. Version 0.5.0 has none.
pub(crate) const WOULD_WRITE_THROUGH: &str = "would start, resume guests, and write through\n";

/// The longest time without a progress message to the client, in the steps around the rehearsal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// How much of the rehearsal's output is read, in bytes.
const REHEARSAL_OUTPUT_MAX: usize = 4096;

/// The version of a program that would start.
#[derive(Debug, PartialEq, Eq)]
enum Successor {
    Current,
    /// Version 0.5.0.
    Older,
}

/// Why the next run of the daemon would not start.
#[derive(Debug, thiserror::Error)]
enum RehearsalError {
    #[error("the disk of the state directory does not answer")]
    StoreHangs,
    #[error("the voter store could not be written: {0}")]
    Store(io::Error),
    #[error("the path of the program could not be determined when the daemon started")]
    NoPath,
    #[error("{0}: No such file or directory")]
    Missing(PathBuf),
    #[error("{0} is older than version 0.5.0, and would not resume paused guests")]
    TooOld(PathBuf),
    #[error("{0} does not say whether it would start")]
    Silent(PathBuf),
    #[error("{0}: {1}")]
    NotRun(PathBuf, ProgramError),
    #[error("{0} would not start ({1})")]
    Failed(PathBuf, ExitStatus),
    #[error("{0} would not start:\n{1}")]
    Refused(PathBuf, String),
    #[error("{0} would start, but not in full:\n{1}")]
    Degraded(PathBuf, String),
}

/// Answers the client, then has the main thread restart the program: this thread ends with it, and the answer
/// would be lost.
pub(crate) fn reexec(
    daemon: &Daemon,
    claims: &Claims,
    quorum: &QuorumHandle,
    peers: &PeerClient,
    shutdown: &Shutdown,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    let mut progress = Progress::new(answers);
    let step = || format!("{} is unmapping the memory of its guests", daemon.name());
    guest_memory::prepare_for_exec(|| progress.remind_after(PROGRESS_INTERVAL, step));
    // The rehearsal may need most of the client's timeout.
    progress.remind_after(WORTH_TELLING, step);
    let prepared = check_reexec(daemon, claims, quorum).and_then(|suspension_guards| {
        let step = || format!("{} is pausing the guests that need it", daemon.name());
        progress.remind_after(WORTH_TELLING, step);
        let mut forwarded = ForwardedPause::new(daemon);
        forwarded.on_peer(peers, None, &not_restarted_text(daemon), &mut progress)?;
        let paused = pause_guests(daemon, Scope::All, &mut || {
            progress.remind_after(PROGRESS_INTERVAL, step)
        });
        let paused = paused.map_err(|failure| failure.report(not_restarted_text(daemon)))?;
        // The rehearsal and the pauses took a while, so check again.
        check_guests_survive(daemon)?;
        check_no_stop(daemon)?;
        Ok((suspension_guards, forwarded, paused))
    });
    let (suspension_guards, forwarded, _paused) = match prepared {
        Ok(prepared) => prepared,
        Err(report) => return answers.send(&Reply::Error(report)),
    };
    if !shutdown.request_restart() {
        let why = "the daemon is already about to stop";
        let report = Code::OrderUnderWay.error(not_restarted_text(daemon), why);
        return answers.send(&Reply::Error(report));
    }
    // Never dropped, so that `suspend-io` stays blocked and forwarded guests stay paused until the exec.
    let _held = ManuallyDrop::new((suspension_guards, forwarded));
    tracing::info!("reexec: restarting as {}", daemon.program_path().display());
    let message = format!("{} is restarting its program", daemon.name());
    let changed = true;
    let told = answers.send(&Reply::Done { changed, message });
    shutdown.wakeups().wake();
    told
}

/// The dry run, which includes the rehearsal.
pub(crate) fn plan_reexec(daemon: &Daemon, claims: &Claims, quorum: &QuorumHandle) -> Outcome {
    check_reexec(daemon, claims, quorum)?;
    would([format!("{}: restart {}", daemon.name(), daemon.program())])
}

fn refusal(daemon: &Daemon, why: String) -> ErrorReport {
    Code::RestartRefused.error(not_restarted_text(daemon), why)
}

fn not_restarted_text(daemon: &Daemon) -> String {
    format!("{} is not restarted on {}", daemon.program(), daemon.name())
}

/// Runs all checks and the rehearsal. The returned guards, one for each resource, keep `suspend-io` from beginning
/// until they are dropped.
fn check_reexec<'a>(
    daemon: &'a Daemon,
    claims: &'a Claims,
    quorum: &'a QuorumHandle,
) -> Result<Vec<SuspensionGuard<'a>>, ErrorReport> {
    let resources = daemon.resources().all();
    // Refuse while `suspend-io` is in force: a restart would end the suspension, on which an operator's snapshots
    // depend. `false` means without force.
    let suspension_guards = resources
        .iter()
        .map(|resource| Local::new(daemon, resource))
        .map(|local| check_not_suspended(local, claims, false))
        .collect::<Result<_, _>>()?;
    // Refuse if the only up-to-date copy is a disk file that was deleted while open: the restart closes it, and its
    // data would be lost.
    for resource in &resources {
        check_copy_outlasts_close(Local::new(daemon, resource), &not_restarted_text(daemon))?;
    }
    check_guests_survive(daemon)?;
    // The limit is a little below the client's timeout, so that the client gets the reason for a refusal.
    let rehearsed = within(Timeout::Brief + Timeout::Brief, || {
        // A start writes the voter store first.
        let (answer, written) = sync_channel(1);
        let begun = quorum.store().push(StoreRequest::Rehearse(answer));
        begun.map_err(|_| RehearsalError::StoreHangs)?;
        let successor = rehearse(daemon.program_path(), &Predecessor::of(daemon))?;
        await_store_write(&written, Timeout::Disk.get()).map(|()| successor)
    });
    if rehearsed.map_err(|error| refusal(daemon, error.to_string()))? == Successor::Older {
        check_no_write_through_socket(daemon)?;
    }
    check_changes(daemon)?;
    check_no_stop(daemon)?;
    Ok(suspension_guards)
}

/// The quick checks of guests, disks and clients. Their results may change at any moment.
fn check_guests_survive(daemon: &Daemon) -> Result<(), ErrorReport> {
    check_no_migration(daemon)?;
    check_disks(daemon)?;
    check_clients_served_after_restart(daemon)?;
    check_vhost_disks_reconnect(daemon)
}

/// Refuses during a stop of the cluster, and while a command starts or stops a guest or service: the restarted daemon
/// could start a guest that an operator is stopping.
fn check_no_stop(daemon: &Daemon) -> Result<(), ErrorReport> {
    check_not_stopped(&daemon.board, || not_restarted_text(daemon))?;
    if daemon.read(|board| board.power.commands.is_empty()) {
        return Ok(());
    }
    let why = "a command is starting or stopping a guest or service";
    Err(Code::OrderUnderWay.error(not_restarted_text(daemon), why))
}

/// Refuses during a live migration. The restart would abort it, and an abort in its last phase makes the guest boot
/// anew.
fn check_no_migration(daemon: &Daemon) -> Result<(), ErrorReport> {
    let migrates = |guest: &GuestBoard| guest.stop == Stop::Migrates || guest.incoming.is_some();
    let Some(name) = resource_with_guest(daemon, migrates) else {
        return Ok(());
    };
    let why = format!("the guest of {name} is being migrated");
    let report = refusal(daemon, why);
    Err(report.next("run the command again when that has ended"))
}

/// Refuses while a guest is paused whose QEMU would not connect its vhost-user disks again.
fn check_vhost_disks_reconnect(daemon: &Daemon) -> Result<(), ErrorReport> {
    let Some(name) = resource_with_guest(daemon, would_lose_disks) else {
        return Ok(());
    };
    let why = format!(
        "the guest of {name} is paused or asleep, so its old QEMU would lose its vhost-user disks (W0663)"
    );
    Err(refusal(daemon, why)
        .next(format!("resume it: twinadm start {name}"))
        .next(format!("or shut it down: twinadm stop {name}")))
}

/// The name of the first resource whose guest satisfies `predicate`.
fn resource_with_guest(daemon: &Daemon, predicate: impl Fn(&GuestBoard) -> bool) -> Option<String> {
    let mut all = daemon.resources().all().into_iter();
    let found = all.find(|it| Local::new(daemon, it).read(|known| predicate(&known.guest)));
    found.map(|resource| resource.name.clone())
}

/// Refuses a downgrade while a guest needs a socket that the older program lacks.
fn check_no_write_through_socket(daemon: &Daemon) -> Result<(), ErrorReport> {
    let found = guest_needing_socket(daemon).map_err(|error| refusal(daemon, error.to_string()));
    let Some(domain) = found? else {
        return Ok(());
    };
    let why = format!(
        "{domain} would lose its disk: the older program has no write-through vhost-user disks"
    );
    Err(refusal(daemon, why)
        .next(format!(
            "with this version's packages, on the Primary: twinadm guest transport {} --cache write-back",
            quoted(&domain)
        ))
        .next("then restart the guest, and downgrade again"))
}

/// Refuses while a disk hangs. The new program begins only when the last operation of this one has ended, so no
/// client here would be served until that disk answers.
fn check_disks(daemon: &Daemon) -> Result<(), ErrorReport> {
    let probed =
        daemon.read(|board| Some(board.disks.as_ref()?.silent.as_ref()?.display().to_string()));
    let Some(disk) = hanging_disk(daemon).or(probed) else {
        return Ok(());
    };
    let why = format!(
        "operations on {disk} have not ended: everything that is served here would wait for that disk"
    );
    Err(refusal(daemon, why))
}

/// Refuses if a start would apply changes that `adjust` holds back while a resource is up: they would take
/// effect under running guests.
fn check_changes(daemon: &Daemon) -> Result<(), ErrorReport> {
    // The arbitrator has no resources. Files that only the newer program can read are not compared.
    if !daemon.node().is_data() {
        return Ok(());
    }
    let Ok(files) = load_usable(daemon).map(|it| it.checked) else {
        tracing::warn!(
            "reexec: this version cannot read the files, so their changes are not checked"
        );
        return Ok(());
    };
    let harms = restart_harms(daemon, &files.config);
    if harms.is_empty() {
        return Ok(());
    }
    let why: Vec<_> = harms.iter().map(|it| it.why.as_str()).collect();
    let why = format!(
        "a restart applies the files as they are: {}",
        why.join("; ")
    );
    let report = refusal(daemon, why);
    let report = report.steps(harms.into_iter().map(|harm| harm.next));
    Err(report.next("then: twinadm reexec"))
}

/// The ways in which a restart with the configuration `files` would harm the resources that run here.
pub(crate) fn restart_harms(daemon: &Daemon, files: &Config) -> Vec<Harm> {
    let in_force = daemon.config_in_force();
    if in_force == *files {
        return Vec::new();
    }
    let runs = |resource: &ResourceConfig| LocalUse {
        up: !is_away(&daemon.board, resource, true),
        guest: daemon.read(|board| has_guest(board, resource.id())),
        clients: has_local_clients(Local::new(daemon, resource)),
        blocks: size_in_force(&daemon.board, resource),
    };
    let is_in_use =
        |resource: &_, key: &_, path: &_| adjust::is_in_use(daemon, resource, key, path);
    harms(&in_force, files, daemon.node(), runs, is_in_use)
}

/// Whether a client on this host uses the resource through its Unix socket. An idle client that is disconnected counts
/// too.
fn has_local_clients(local: Local<'_>) -> bool {
    let is_local = |client: &NbdClient| !client.forwarded && client.address.is_none();
    local.clients().iter().any(is_local) || !idle_clients(local).is_empty()
}

/// Refuses if a client that has a disk here would not get it back after the restart.
fn check_clients_served_after_restart(daemon: &Daemon) -> Result<(), ErrorReport> {
    for resource in daemon.resources().all() {
        let (local, id) = (Local::new(daemon, &resource), resource.id());
        let connected = daemon.read(|board| {
            let shard = board.shard_state(id);
            let secondary = shard.filter(|shard| shard.engine.role != Role::Primary);
            secondary.map(|it| it.nbd_clients.to_vec())
        });
        // On a Secondary, count idle forwarded clients, too: a restart of the Primary disconnects them, and they
        // reconnect only at their next request.
        let idle = match connected {
            Some(_) => idle_passed_on(local),
            None => Vec::new(),
        };
        let passed_on = [connected.unwrap_or_default(), idle.clone()].concat();
        if !passed_on.is_empty() {
            let passed_on = client_names(&passed_on);
            let why = format!(
                "clients of {} reach the Primary through this node, and would not be accepted after the restart: \
                 what they know about the data could then be outdated ({passed_on})",
                resource.name
            );
            let report = Code::ClientsAttached.error(not_restarted_text(daemon), why);
            let report = report.next(format!(
                "move {} to {}, or move its guest away, or stop these clients; then: twinadm reexec",
                resource.name,
                daemon.name()
            ));
            return Err(report.steps((!idle.is_empty()).then(|| forget_idle_clients(local))));
        }
        check_own_disk_serves(local)?;
        let serves = local.is_primary();
        // A voter whose store is new answers, but has no vote. This node's own vote is not enough either, even if
        // it once decided alone: after a start it would wait for a command.
        let seen = daemon.read(|board| votes_seen(board, &resource));
        if serves && seen < VoterSet::MAJORITY {
            let why = format!(
                "it serves {}, and has no quorum to serve it again after the restart",
                resource.name
            );
            return Err(Code::NoQuorum
                .error(not_restarted_text(daemon), why)
                .next("to see which voters answer: twinadm quorum show")
                .next("bring back those that do not answer, or the link to them")
                .next("for one whose store is new: twinadm voter readmit NODE"));
        }
    }
    Ok(())
}

/// Refuses while this Primary serves its clients from the peer's disk, because its own is missing, has failed or is
/// still being resynced. A node can become Primary only with an in-sync disk of its own. So the peer would take over
/// after the restart, and these clients would lose their disk.
fn check_own_disk_serves(local: Local<'_>) -> Result<(), ErrorReport> {
    if !needs_peers_disk(local) {
        return Ok(());
    }
    let idle = idle_clients(local);
    let mut clients = local.clients();
    clients.retain(NbdClient::needs_this_node);
    clients.extend(idle.iter().cloned());
    if clients.is_empty() {
        return Ok(());
    }
    let (name, peer) = (local.name(), local.peer_name());
    let why = format!(
        "clients of {name} use the disk of {peer}, because the one here is not up to date: {peer} would serve \
         after the restart, and they would lose their disk ({})",
        client_names(&clients)
    );
    let report = Code::ClientsAttached.error(not_restarted_text(local.daemon), why);
    let report = report
        .next(format!(
            "on {}, once a disk works: twinadm attach {name}, then twinadm wait-sync {name}",
            local.node_name()
        ))
        .next(format!("or: twinadm move {name} {peer}"))
        .next("then: twinadm reexec");
    Err(report.steps((!idle.is_empty()).then(|| forget_idle_clients(local))))
}

/// Waits for the test write to the voter store, the file with this node's quorum votes.
fn await_store_write(
    written: &Receiver<io::Result<()>>,
    limit: Duration,
) -> Result<(), RehearsalError> {
    match Wait::new(limit).recv(written).result() {
        Ok(result) => result.map_err(RehearsalError::Store),
        Err(_) => Err(RehearsalError::StoreHangs),
    }
}

/// Reaps the *guardians*, the processes that fence guests, which the program has started before a `reexec`: they are
/// still children of this process. Each gets a thread that waits for it. Call this before any other child is started.
pub(crate) fn collect_children() {
    let me = std::process::id();
    let children = std::fs::read_to_string(format!("/proc/{me}/task/{me}/children"));
    for pid in children.unwrap_or_default().split_ascii_whitespace() {
        let Ok(pid) = pid.parse() else { continue };
        let collect = move || waitpid(Pid::from_raw(pid), None).ok();
        if let Err(error) = spawn_named("guardian", WAITER_STACK_LEN, collect) {
            tracing::warn!(%error, pid, "nobody collects this child when it ends");
        }
    }
}

/// Runs the program that would be started, and has it report whether it would start.
fn rehearse(program: &Path, predecessor: &Predecessor) -> Result<Successor, RehearsalError> {
    if program.as_os_str().is_empty() {
        return Err(RehearsalError::NoPath);
    }
    let output = Program::new(program)
        .env(PREDECESSOR, predecessor.to_json())
        .arg(REHEARSAL)
        .args(std::env::args_os().skip(1))
        .output_limit(REHEARSAL_OUTPUT_MAX)
        .run(Timeout::Thread);
    let mut output = output.map_err(|error| match error {
        ProgramError::TimedOut { .. } => RehearsalError::Silent(program.into()),
        ProgramError::NotInstalled => RehearsalError::Missing(program.into()),
        error => RehearsalError::NotRun(program.into(), error),
    })?;
    let status = output.status;
    if status.success() && output.stdout == WOULD_START.as_bytes() {
        return Err(RehearsalError::TooOld(program.into()));
    }
    if status.success() && output.stdout == WOULD_RESUME.as_bytes() {
        return Ok(Successor::Older);
    }
    if status.success() && output.stdout == WOULD_WRITE_THROUGH.as_bytes() {
        return Ok(Successor::Current);
    }
    output.stderr.truncate(REHEARSAL_OUTPUT_MAX);
    let words = String::from_utf8_lossy(&output.stderr);
    let words = words.trim().to_owned();
    Err(match words.is_empty() {
        true => RehearsalError::Failed(program.into(), status),
        false if status.code() == Some(exit::DEGRADED.into()) => {
            RehearsalError::Degraded(program.into(), words)
        }
        false => RehearsalError::Refused(program.into(), words),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_hangs_is_not_waited_for_and_one_that_takes_nothing_is_told() {
        let (answer, written) = sync_channel(1);
        let hangs = await_store_write(&written, Duration::from_millis(1));
        assert!(matches!(hangs, Err(RehearsalError::StoreHangs)));
        answer.send(Err(io::ErrorKind::StorageFull.into())).unwrap();
        let full = await_store_write(&written, Duration::ZERO).unwrap_err();
        assert!(full.to_string().contains("no storage space"), "{full}");
        answer.send(Ok(())).unwrap();
        await_store_write(&written, Duration::ZERO).unwrap();
    }

    #[test]
    fn a_program_that_is_not_there_or_says_no_is_not_started() {
        let missing =
            rehearse(Path::new("/nonexistent/twinblkd"), &Predecessor::default()).unwrap_err();
        assert!(
            missing.to_string().contains("/nonexistent/twinblkd"),
            "{missing}"
        );
        let refused = rehearse(Path::new("/bin/false"), &Predecessor::default()).unwrap_err();
        assert!(refused.to_string().contains("would not start"), "{refused}");
        let other = rehearse(Path::new("/bin/true"), &Predecessor::default()).unwrap_err();
        assert!(other.to_string().contains("would not start"), "{other}");
    }
}
