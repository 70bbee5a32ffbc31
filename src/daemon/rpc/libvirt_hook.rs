//! The process that libvirt's qemu hook script runs before a domain is started, restored or migrated, and after a
//! start.
//!
//! It keeps `virsh` from starting a guest in a way that endangers its replicated disks, such as on a host that is not
//! Primary. It asks the daemon over the control socket. If the daemon does not answer in time, it decides from the
//! configuration files alone. libvirt shows the refusal as the reason why its operation has failed.
//!
//! This file also prints the shell script that is installed as the hook.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::sync_channel;

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, LibvirtAction, LibvirtOperation, Reply, Request, Verb, exit};
use twinblk_host::wait::{Wait, fixed};

use super::control_socket::CONTROL_SOCKET;
use super::locked_replica;
use crate::commands::guest::libvirt_hook::{action_of, refusal_without_daemon};
use twinblk_os::emergency_log;
use twinblk_os::threads::{STACK_LEN, spawn_named};

/// First argument of this process. The others: configuration directory, run directory, domain, operation.
pub(crate) const HOOK: &str = "--libvirt-hook";

const SCRIPT: &str = include_str!("../../../tools/packaging/libvirt/twinblk");

/// Most bytes of a definition or an answer.
const INPUT_LEN_MAX: u64 = 16 << 20;

/// Exits with [`exit::REFUSED`] to refuse; any other end lets libvirt continue. The definition is on standard input.
pub(crate) fn main(arguments: &[OsString]) -> ExitCode {
    let [config_dir, run_dir, domain, operation] = arguments else {
        return ExitCode::from(exit::USAGE);
    };
    let operation = match operation.to_str() {
        Some("prepare") => LibvirtOperation::Prepare,
        Some("started") => LibvirtOperation::Started,
        Some("restore") => LibvirtOperation::Restore,
        Some("migrate") => LibvirtOperation::Migrate,
        _ => return ExitCode::SUCCESS,
    };
    let definition = io::read_to_string(io::stdin().take(INPUT_LEN_MAX)).unwrap_or_default();
    let domain = domain.to_string_lossy().into_owned();
    let (config_dir, run_dir) = (Path::new(config_dir), Path::new(run_dir));
    // Before a start, first refuse a guest that would open a replica's backing disk directly, bypassing replication.
    let of_disks = (operation == LibvirtOperation::Prepare)
        .then(|| locked_replica::refusal(config_dir, &domain, &definition));
    let action = action_of(operation, domain, &definition);
    let Some(report) = of_disks
        .flatten()
        .or_else(|| refusal(config_dir, run_dir, &action))
    else {
        return ExitCode::SUCCESS;
    };
    // One line, since libvirt makes it the end of its own message.
    let (id, next) = (&report.id, report.next.join("; "));
    emergency_log::say(&format!("{} ({id}): {}; {next}\n", report.what, report.why));
    ExitCode::from(exit::REFUSED)
}

fn refusal(config_dir: &Path, run_dir: &Path, action: &LibvirtAction) -> Option<ErrorReport> {
    // A guest with ordinary disks never waits for the daemon.
    let answer = (!action.sockets.is_empty()).then(|| ask(run_dir, action));
    match answer.flatten() {
        Some(Reply::Done { .. }) => None,
        Some(Reply::Error(it)) if it.id == Code::LibvirtActionRefused => Some(it),
        _ => refusal_without_daemon(config_dir, run_dir, action),
    }
}

/// Asks on a thread, since even `connect` blocks once a hung daemon's backlog is full.
fn ask(run_dir: &Path, action: &LibvirtAction) -> Option<Reply> {
    let socket = run_dir.join(CONTROL_SOCKET);
    let call = Request::new(Verb::LibvirtHook(action.clone()), None);
    let (sender, answer) = sync_channel(1);
    let run = move || sender.send(exchange(&socket, &call)).ok();
    spawn_named("ask", STACK_LEN, run).ok()?;
    Wait::new(fixed::LIBVIRT_HOOK).recv(&answer).known()?.ok()
}

fn exchange(socket: &Path, call: &Request) -> io::Result<Reply> {
    let mut stream = UnixStream::connect(socket)?;
    stream.write_all((serde_json::to_string(call)? + "\n").as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream.take(INPUT_LEN_MAX)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

/// Prints the hook's script for this program, and for the configuration directory and run directory in `arguments`.
pub(crate) fn print_script(arguments: &[OsString]) -> ExitCode {
    let ([config_dir, run_dir], Ok(program)) = (arguments, std::env::current_exe()) else {
        emergency_log::say("error: this needs the configuration directory and the run directory\n");
        return ExitCode::from(exit::USAGE);
    };
    let variables = [
        ("program=", program.as_os_str()),
        ("config_dir=", config_dir),
        ("run_dir=", run_dir),
    ];
    let adapt = |line: &str| match variables.iter().find(|it| line.starts_with(it.0)) {
        Some((name, path)) => format!("{name}{}\n", quoted(&path.to_string_lossy())),
        None => format!("{line}\n"),
    };
    let script: String = SCRIPT.lines().map(adapt).collect();
    match io::stdout().write_all(script.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(exit::FAILED),
    }
}
