//! Wiring: threads, sockets and files around the pure controller, engine and NBD session.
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
//! An arbitrator has no shard, and its threads serve many clusters: see `arbitrator`.
//!
//! The files:
//!
//! | about | files |
//! |---|---|
//! | start | `args`, `start`, `prepare`, `binding`, `running`, `threads`, `restart_changes` |
//! | | `listeners` (outlive the process), `socket_group`, `launch`, `notify` |
//! | stop | `last_flush`, `parting`, `ending`, `last_words` |
//! | shared state | `node`, `board`, `resources`, `mailbox`, `polling`, `process_stat` |
//! | | `state_file`, `automation`, `answered` |
//! | the controller's threads | `beacon`, `beacon_io`, `store_thread`, `reach`, `drill`, `lease_margin` |
//! | the data path | `shard`, `shard_api`, `shard_liveness`, `forward`, `certificates`, `idle_clients`, `thin_holes` |
//! | how requests arrive | `control_socket`, `orders` (which function carries out which verb), `voice` |
//! | | `relay`, `incoming_calls`, `origin`, `wire`, `security`, `key_rotation`, `join_issuer` |
//! | commands for a resource | `lifecycle` (`up`, `down`), `disk_orders`, `unattached`, `suspend_orders` |
//! | | `role_orders`, `first_primary`, `equality`, `force_order`, `majority` |
//! | | `move_order`, `catching_up`, `guest_orders`, `guest_arrival`, `guest_migration`, `guest_reception` |
//! | | `resync_orders`, `verify_orders`, `invalidate_orders` |
//! | | `resize_orders`, `volume_orders`, `volume_del`, `node_part`, `remove_order`, `reserve` |
//! | commands for a node | `node_orders`, `draining`, `voter_orders`, `adjust`, `reexec_order` |
//! | | `net_bench`, `net_stream` |
//! | what acts without a command | `guests`, `placement`, `upkeep`, `resync_snapshots`, `hooks`, `drift`, `problems` |
//! | what people read | `status`, `events`, `why`, `what_if`, `voters`, `host`, `health`, `metrics`, `tally` |
//! | | `words`, `refusals`, `no_whole_copy`, `decisions`, `transitions`, `verdict` |
//! | | `history`, `history_file`, `log` |

mod adjust;
mod answered;
mod arbitrator;
pub mod args;
mod automation;
mod beacon;
pub mod beacon_io;
mod binding;
pub mod board;
mod catching_up;
mod certificates;
pub mod control_socket;
mod decisions;
mod disk_orders;
mod draining;
mod drift;
mod drill;
mod ending;
mod equality;
mod events;
mod first_primary;
pub mod force_order;
mod forward;
mod guest_arrival;
mod guest_migration;
mod guest_orders;
mod guest_reception;
mod guests;
mod health;
mod history;
mod history_file;
mod hooks;
mod host;
mod idle_clients;
pub mod incoming_calls;
mod invalidate_orders;
pub mod join_issuer;
mod key_rotation;
mod last_flush;
mod last_words;
mod launch;
mod lease_margin;
mod lifecycle;
pub mod listeners;
mod log;
pub mod mailbox;
mod majority;
mod metrics;
mod move_order;
mod net_bench;
mod net_stream;
mod no_whole_copy;
mod node;
mod node_orders;
mod node_part;
pub mod notify;
mod orders;
mod origin;
mod parting;
mod placement;
mod polling;
mod prepare;
mod problems;
mod process_stat;
mod reach;
mod reexec_order;
mod refusals;
mod relay;
mod remove_order;
mod reserve;
mod resize_orders;
mod resources;
mod restart_changes;
mod resync_orders;
pub mod resync_snapshots;
mod role_orders;
mod running;
pub mod security;
pub mod shard;
pub mod shard_api;
mod shard_liveness;
mod socket_group;
mod start;
mod state_file;
pub mod status;
pub mod store_thread;
mod suspend_orders;
mod tally;
mod thin_holes;
mod threads;
mod transitions;
mod unattached;
mod upkeep;
mod verdict;
mod verify_orders;
mod voice;
mod volume_del;
mod volume_orders;
mod voter_orders;
mod voters;
mod what_if;
mod why;
pub mod wire;
mod words;

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use args::{Command, Flags};
use replicator::admin::exit;
use running::End;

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
    #[must_use]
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
#[must_use]
pub fn data_node_main() -> ExitCode {
    main(Program::Daemon, start::run)
}

/// The `main` of `twinblk-arbitrator`. It names nothing that serves a volume, so the linker leaves all that out.
#[must_use]
pub fn arbitrator_main() -> ExitCode {
    main(Program::Arbitrator, arbitrator::run)
}

/// Reads the arguments, runs, and returns the exit code.
fn main(program: Program, run: fn(&Flags) -> Result<End, start::Failure>) -> ExitCode {
    last_words::on_panic();
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let Some((first, rest)) = arguments.split_first() {
        // Tasks for which the daemon starts its own program; no help text names them.
        match first.to_str() {
            Some(guests::guardian::GUARDIAN) => return guests::guardian::main(rest),
            Some(guests::warden::WARDEN) => return guests::warden::main(rest),
            Some(launch::LAUNCH) => return launch::main(rest),
            Some(launch::LAUNCH_IN) => return launch::main_in(rest),
            Some(launch::LAUNCH_TIED) => return launch::main_tied(rest),
            Some(reexec_order::REHEARSAL) => return rehearsal(program, rest),
            _ => {}
        }
    }
    let code = match args::parse(arguments, defaults()) {
        Ok(Command::Help) => {
            print(&args::help(program.name(), program.what()));
            exit::OK
        }
        Ok(Command::Version) => {
            print(&format!(
                "{} {}\n",
                program.name(),
                env!("CARGO_PKG_VERSION")
            ));
            exit::OK
        }
        Ok(Command::Run(flags)) => match run(&flags) {
            Ok(End::Stopped) => exit::OK,
            Ok(End::Again { program, sockets }) => {
                let shown = program.display();
                let complain = |error: &std::io::Error| {
                    last_words::say(&format!(
                        "error: {shown} cannot be started: {error}; the previous program is started again\n"
                    ));
                };
                let error = listeners::become_again(&program, &sockets, complain);
                last_words::say(&format!("error: {shown} cannot be started: {error}\n"));
                exit::FAILED
            }
            Err(failure) => {
                last_words::say(&failure.text);
                failure.exit
            }
        },
        Err(wrong) => {
            last_words::say(&format!(
                "error: {wrong}\n  next   {} --help\n",
                program.name()
            ));
            exit::USAGE
        }
    };
    ExitCode::from(code)
}

/// Reports whether a start with these arguments would succeed, without serving; see [`reexec_order`].
fn rehearsal(program: Program, arguments: &[OsString]) -> ExitCode {
    let failure = match args::parse(arguments.iter().cloned(), defaults()) {
        Ok(Command::Run(flags)) => start::rehearse(program, &flags).err(),
        Ok(Command::Help | Command::Version) => None,
        Err(text) => Some(start::Failure {
            text,
            exit: exit::USAGE,
        }),
    };
    let Some(failure) = failure else {
        print(reexec_order::WOULD_START);
        return ExitCode::SUCCESS;
    };
    last_words::say(&failure.text);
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
