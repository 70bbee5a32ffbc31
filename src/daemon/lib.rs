//! The daemons' entry points, and the wiring of threads, sockets and files around the I/O-free cores: the failover
//! controller, the replication engine and the NBD session.
//!
//! ```text
//!   main ── signals, start, ordered stop
//!   control ── one thread per client: orders, status ─┐ reads and waits on the board
//!      ▲ what other nodes pass on, from the shard
//!   beacon ── controller, UDP ──┬── commands ──▶ shard ── engines, disks, links, NBD
//!      ▲ persisted              │ records        │ marks
//!      └────── store ◀──────────┴────────────────┘        log ── writes the messages of all threads
//! ```
//!
//! This crate is both daemons: `twinblkd` on a data node, and `twinblk-arbitrator`, the third voter. The board is the
//! state that all threads share. The beacon thread exchanges heartbeats and votes, and runs the controller, which
//! decides who is Primary. The store thread makes its votes durable. A shard is an event loop thread that runs the
//! replication engines of some resources. The same executable also serves as helper processes: see `data_node_task`.
//!
//! An arbitrator has no shard, and its threads serve many clusters: see `arbitrator`.
//!
//! A folder uses only folders below it in this table; `tests/architecture/` has the arrows. A function takes the
//! handles that it needs. Only `runtime` and the dispatcher in `rpc` hold all of them.
//!
//! | folder | job |
//! |---|---|
//! | `arbitrator` | starts and serves the many clusters of an arbitrator |
//! | `runtime` | starts a node, connects its parts, stops it in order |
//! | `rpc` | the control socket, calls from other nodes, dispatch of verbs |
//! | `monitors` | what acts without a command |
//! | `commands` | the verbs |
//! | `notifications` | mail and webhooks |
//! | `migration` | the tunnel that carries a live migration |
//! | `readiness` | whether this host could run a guest or service |
//! | `tasks` | records and exclusion of long changes; the worker process |
//! | `preflight` | what a start needs and checks |
//! | `quorum` | the threads of the controller and of the voter store |
//! | `mapping` | volumes as block devices of this host |
//! | `workloads` | runs guests and services: hypervisors, units, guardians, the watchdog |
//! | `hooks` | runs the administrator's programs |
//! | `peer` | requests to other nodes |
//! | `report` | status, metrics, error reports |
//! | `state` | settings, snapshots, history |

mod arbitrator;
mod commands;
mod hooks;
mod mapping;
mod migration;
mod monitors;
mod notifications;
mod peer;
mod preflight;
mod quorum;
mod readiness;
mod report;
mod rpc;
mod runtime;
mod state;
mod tasks;
#[cfg(test)]
mod tests;
mod workloads;

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use commands::node::reexec;
use runtime::args::{Command, Flags};
use runtime::running::End;
use runtime::start;
use twinblk_api::exit;
use twinblk_os::{emergency_log, subprocess};
use workloads::service::keeper;

/// Which of the two daemons this process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// Holds data, serves guests, votes.
    Daemon,
    /// Votes.
    Arbitrator,
}

impl Program {
    /// Name of the executable.
    pub fn name(self) -> &'static str {
        match self {
            Self::Daemon => "twinblkd",
            Self::Arbitrator => "twinblk-arbitrator",
        }
    }

    fn what(self) -> &'static str {
        match self {
            Self::Daemon => "Mirrors volumes with a peer and serves them to guests over NBD.",
            Self::Arbitrator => "Third voter of one pair or of many: stores views, holds no data.",
        }
    }
}

/// The `main` of `twinblkd`.
pub fn data_node_main() -> ExitCode {
    main(Program::Daemon, data_node_task, start::run)
}

/// The `main` of `twinblk-arbitrator`. It names nothing that serves a volume, so the linker leaves all that out.
pub fn arbitrator_main() -> ExitCode {
    main(Program::Arbitrator, |_| None, arbitrator::run)
}

/// The `main` of a helper process, as which a daemon or libvirt's hook starts this program. These are not in the help
/// text.
type Task = fn(&[OsString]) -> ExitCode;

/// The helper process that the first argument selects: the guardian freezes guests whose lease has expired, the warden
/// feeds the host's watchdog, the keeper runs one service, the probe examines mapped devices, and the last two serve
/// libvirt's hook.
fn data_node_task(name: &str) -> Option<Task> {
    match name {
        workloads::guardian::GUARDIAN => Some(workloads::guardian::main),
        workloads::watchdog::WARDEN => Some(workloads::watchdog::main),
        keeper::KEEPER => Some(keeper::main),
        mapping::probe::PROBE => Some(mapping::probe::main),
        rpc::libvirt_hook::HOOK => Some(rpc::libvirt_hook::main),
        commands::guest::libvirt_setup::PRINT_HOOK => Some(rpc::libvirt_hook::print_script),
        _ => None,
    }
}

/// Reads the arguments, runs a helper process or the daemon, and returns the exit code. `own_task` selects the helpers
/// that only this program has.
fn main(
    program: Program,
    own_task: fn(&str) -> Option<Task>,
    run: fn(&Flags) -> Result<End, start::Failure>,
) -> ExitCode {
    emergency_log::on_panic();
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let Some((first, rest)) = arguments.split_first() {
        if let Some(task) = first.to_str().and_then(own_task) {
            return task(rest);
        }
        match first.to_str() {
            // The daemon starts other programs through these launchers, which prepare the process and then execute the
            // program.
            Some(subprocess::LAUNCH) => return subprocess::main(rest),
            Some(subprocess::LAUNCH_IN) => return subprocess::main_in(rest),
            Some(subprocess::LAUNCH_TIED) => return subprocess::main_tied(rest),
            Some(reexec::REHEARSAL) => return rehearsal(program, rest),
            _ => {}
        }
    }
    let code = match runtime::args::parse(arguments, defaults()) {
        Ok(Command::Help) => {
            print(&runtime::args::help(program.name(), program.what()));
            exit::OK
        }
        Ok(Command::Version) => {
            print(&format!(
                "{} {}\n",
                program.name(),
                twinblk_api::version::full()
            ));
            exit::OK
        }
        Ok(Command::Run(flags)) => match run(&flags) {
            Ok(End::Stopped) => exit::OK,
            // `reexec`: replace this process, keeping the listening sockets open. `reexec_with_sockets` returns only on
            // failure.
            Ok(End::Again { program, sockets }) => {
                let shown = program.display();
                let complain = |error: &std::io::Error| {
                    emergency_log::say(&format!(
                        "error: {shown} cannot be started: {error}; the previous program is started again\n"
                    ));
                };
                let error =
                    twinblk_os::listeners::reexec_with_sockets(&program, &sockets, complain);
                emergency_log::say(&format!("error: {shown} cannot be started: {error}\n"));
                exit::FAILED
            }
            Err(failure) => {
                emergency_log::say(&failure.text);
                failure.exit
            }
        },
        Err(wrong) => {
            emergency_log::say(&format!(
                "error: {wrong}\n  next   {} --help\n",
                program.name()
            ));
            exit::USAGE
        }
    };
    ExitCode::from(code)
}

/// Reports whether a start with these arguments would succeed, without serving. A running daemon starts the new
/// executable in this way before it replaces itself with it; see [`reexec`].
fn rehearsal(program: Program, arguments: &[OsString]) -> ExitCode {
    let failure = match runtime::args::parse(arguments.iter().cloned(), defaults()) {
        Ok(Command::Run(flags)) => start::rehearse(program, &flags).err(),
        Ok(Command::Help | Command::Version) => None,
        Err(text) => Some(start::Failure {
            text,
            exit: exit::USAGE,
        }),
    };
    let Some(failure) = failure else {
        // The running daemon says in the environment what its guests need of its successor: to resume those that a
        // restart pauses, and to serve write-through disks. The answer confirms that this program does so.
        let predecessor =
            preflight::rehearsal::Predecessor::from_variables(|name| std::env::var(name).ok());
        print(match predecessor.pauses_guests {
            true if predecessor.writes_through => reexec::WOULD_WRITE_THROUGH,
            true => reexec::WOULD_RESUME,
            false => reexec::WOULD_START,
        });
        return ExitCode::SUCCESS;
    };
    emergency_log::say(&failure.text);
    ExitCode::from(failure.exit)
}

fn defaults() -> Flags {
    let config = std::env::var_os("TWINBLK_CONFIG").unwrap_or_else(|| "/etc/twinblk".into());
    let node = nix::unistd::gethostname().unwrap_or_else(|_| OsString::from("localhost"));
    Flags {
        config: config.into(),
        node: node.to_string_lossy().into_owned(),
        state_dir: PathBuf::from("/var/lib/twinblk"),
        run_dir: PathBuf::from("/run/twinblk"),
    }
}

fn print(text: &str) {
    // Fails if nobody reads the output; then nothing is lost.
    std::io::stdout().write_all(text.as_bytes()).ok();
}
