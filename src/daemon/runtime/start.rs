//! Starts a daemon from its flags. Every refusal to start comes before `control.sock` appears.
//!
//! [`run`] reads the configuration and the keys, sets up signals and the log, takes the locks and ports, and hands over
//! to [`Running`]. [`rehearse`] makes the same checks without starting: before `reexec`, the running daemon has the new
//! program do that, so that an upgrade that could not start is refused.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport, UnusedFile, exit};

use super::args::Flags;
use super::running::{End, Prepared, Running};
use crate::Program;
use crate::commands::node::reexec::collect_children;
use crate::preflight::prepare::{self, log_level, log_refusal};
use crate::preflight::rehearsal::{self, Predecessor, Setback};
use crate::preflight::resource_files::{self, Record, log_unused};
use crate::preflight::start::{Local, Site, Start, acquire};
use crate::report::errors;
use crate::workloads::watchdog::stop_orphaned_watchdog;
use twinblk_host::config::canonical::key_text;
use twinblk_host::config::{self, Checked, Config, Diagnostic, LogConfig, NodeRole, Tls};
use twinblk_host::voter_store::store_exists;
use twinblk_net::security::Security;
use twinblk_os::listeners::InheritedSockets;
use twinblk_os::log::{self, Log};

/// Why a daemon did not start, or ended.
#[derive(Debug)]
pub(crate) struct Failure {
    /// Message for stderr.
    pub(crate) text: String,
    /// Exit code.
    pub(crate) exit: u8,
}

impl From<ErrorReport> for Failure {
    fn from(report: ErrorReport) -> Self {
        Self {
            text: errors::render(&report),
            exit: report.exit,
        }
    }
}

/// The configuration and the keys of a node.
pub(crate) struct NodeFiles {
    pub(crate) checked: Checked,
    pub(crate) node: NodeId,
    pub(crate) security: Option<Arc<Security>>,
    /// What is to be logged about this host's addresses.
    pub(crate) notes: Vec<String>,
    resources: ResourceFiles,
}

/// The result of loading `resources.d`; empty on an arbitrator.
#[derive(Default)]
struct ResourceFiles {
    /// The record of the files that were accepted, which is saved in the state directory.
    in_use: Record,
    unused: Vec<UnusedFile>,
    /// The errors of the refused files.
    errors: Vec<Diagnostic>,
    /// Whether a refused file may be that of a resource that a running daemon serves.
    may_lose_served: bool,
}

impl NodeFiles {
    /// Reads them, and checks that `program` may run with them.
    pub(crate) fn read(program: Program, flags: &Flags) -> Result<Self, Failure> {
        let (mut checked, resources) =
            load_config(program, flags).map_err(|errors| refusal(&errors))?;
        let node = own_id(program, &checked.config, flags)?;
        let Local { security, notes } = Local::read(&mut checked.config, node, &flags.state_dir)?;
        Ok(Self {
            checked,
            node,
            security,
            notes,
            resources,
        })
    }
}

/// Runs the daemon of a data node until a signal, an order or a failure ends it.
pub(crate) fn run(flags: &Flags) -> Result<End, Failure> {
    // Must be first: before this process opens any descriptor of its own.
    let mut inherited = InheritedSockets::take();
    // Before anything that takes time or may fail: an abandoned watchdog would reset this host.
    let orphan = stop_orphaned_watchdog(&flags.run_dir);
    // Before a newer program takes the place of this one on the disk.
    let program_path = program_path(std::env::args_os().next(), std::env::current_exe());
    let NodeFiles {
        checked,
        node,
        security,
        notes,
        resources,
    } = NodeFiles::read(Program::Daemon, flags)?;
    // Before the first thread, since threads inherit it. A mapped volume's dirty pages are written through this daemon
    // and its peer, so neither may wait for writeback to get memory. It needs the same privilege as mapping does.
    rustix::process::configure_io_flusher_behavior(true).ok();
    let (signals, _log) = begin_process(Program::Daemon, &checked.config.log)?;
    match orphan {
        None => {}
        Some(Ok(())) => {
            tracing::warn!(
                "the process that fed this host's watchdog was killed; the watchdog is stopped"
            )
        }
        Some(Err(error)) => {
            tracing::error!(%error, "this host's watchdog is running, but no process feeds it")
        }
    }
    let config = log_warnings(checked, &notes);
    log_unused(&resources.unused);
    inherited.close_tcp_sockets_except(config.nbd.listen_of(node));
    let mut start = Start {
        bind: prepare::bind,
        inherited: &mut inherited,
    };
    let acquired = acquire(&mut start, site(flags), &config, node)?;
    let _run_lock = acquired.run_lock;
    resources.in_use.write(&flags.state_dir);
    let prepared = Prepared {
        unused_files: resources.unused,
        store: acquired.store,
        ports: acquired.ports,
        optional: acquired.optional,
        security,
        inherited,
        program_path,
    };
    Running::run(config, node, flags, prepared, &signals)
}

/// The directories of the node, for the checks at its start.
pub(crate) fn site(flags: &Flags) -> Site<'_> {
    Site {
        run_dir: &flags.run_dir,
        state_dir: &flags.state_dir,
        serves_metrics: true,
    }
}

/// Checks whether this program could replace the running daemon, which describes itself in environment variables. If it
/// would start, but without a feature that the running one has, the exit code is [`exit::DEGRADED`].
pub(crate) fn rehearse(program: Program, flags: &Flags) -> Result<(), Failure> {
    let files = NodeFiles::read(program, flags)?;
    if files.resources.may_lose_served {
        return Err(refusal(&files.resources.errors));
    }
    let predecessor = Predecessor::from_variables(|name| std::env::var(name).ok());
    if files.node.is_data() && predecessor.is_too_old() {
        let why = "the running daemon is older than version 0.5.0, and would not pause its guests";
        let refusal = Code::BadRequest.error("the restart is not safe", why);
        return Err(refusal
            .next("upgrade all nodes to version 0.5.0 first")
            .into());
    }
    let setbacks = rehearsal::rehearse(site(flags), files.checked.config, files.node, &predecessor);
    match setbacks.into_iter().next() {
        None => Ok(()),
        Some(Setback::NoStart(cause)) => Err(cause.into()),
        Some(Setback::Shortfall(lack)) => Err(ErrorReport {
            what: format!("it would {}: {}", lack.need.consequence(), lack.cause.what),
            exit: exit::DEGRADED,
            ..lack.cause
        }
        .into()),
    }
}

/// Blocks the signals, starts the log and raises limits. Call it before any thread is started, so that all of them
/// leave the signals to this one.
pub(crate) fn begin_process(
    program: Program,
    wanted: &LogConfig,
) -> Result<(SignalFd, Log), Failure> {
    let signals = block_signals().map_err(|error| prepare::system("signals", &error))?;
    let log =
        log::start(program.name(), &log_level(wanted)?, wanted.target).map_err(log_refusal)?;
    collect_children();
    raise_descriptor_limit();
    Ok((signals, log))
}

/// Logs the warnings about a configuration and the `notes` about its addresses, and returns it.
pub(crate) fn log_warnings(Checked { config, warnings }: Checked, notes: &[String]) -> Config {
    for note in notes {
        tracing::warn!("{note}");
    }
    for warning in warnings {
        let place = warning.place.as_ref().map_or_else(String::new, |place| {
            format!(" ({}:{})", place.path, place.line)
        });
        tracing::warn!("[{}] {}{place}", warning.id.code(), warning.message);
    }
    if config.is_insecure() {
        tracing::warn!("[net] insecure = true: everything travels in clear text");
    }
    if config.net.tls == Tls::ControlOnly {
        tracing::warn!("[net] tls = \"control-only\": the guests' data travels in clear text");
    }
    config
}

/// Path at which `reexec` looks for a newer program: the name by which this one was started, which may be a link
/// that leads elsewhere by then, or else the file of this process. Empty if neither is known; then a rehearsal
/// fails.
pub(crate) fn program_path(called: Option<OsString>, found: io::Result<PathBuf>) -> PathBuf {
    let called = called.map(PathBuf::from);
    called
        .filter(|path| path.is_absolute() && path.is_file())
        .or_else(|| found.ok())
        .unwrap_or_default()
}

/// Loads the configuration. A data node skips invalid resource files, and fails for them only at its first start, if no
/// resource is left.
fn load_config(
    program: Program,
    flags: &Flags,
) -> Result<(Checked, ResourceFiles), Vec<Diagnostic>> {
    if program == Program::Arbitrator {
        let checked = config::load(&flags.config, config::Scope::Cluster)?;
        return Ok((checked, ResourceFiles::default()));
    }
    let record = Record::read(&flags.state_dir);
    let usable = record.load(&flags.config)?;
    let errors: Vec<_> = usable
        .refused
        .iter()
        .flat_map(|file| file.errors.clone())
        .collect();
    // A node that has run before starts even without resources, since its peer may need its vote.
    let is_useless = usable.checked.config.resources.is_empty() && !store_exists(&flags.state_dir);
    if is_useless && !errors.is_empty() {
        return Err(errors);
    }
    // A daemon that has left no record may serve any resource.
    let may_be_served = |file| !record.is_of_this_boot() || record.loses(file);
    let resources = ResourceFiles {
        may_lose_served: usable.refused.iter().any(may_be_served),
        in_use: Record::of(&usable),
        unused: resource_files::unused(&usable),
        errors,
    };
    Ok((usable.checked, resources))
}

fn refusal(mistakes: &[Diagnostic]) -> Failure {
    // If only permissions are missing, the exit code differs from that of a mistake in a file.
    let id = match mistakes
        .iter()
        .all(|mistake| mistake.id == Code::Permission)
    {
        true => Code::Permission,
        false => Code::ConfigSyntax,
    };
    Failure {
        text: mistakes.iter().map(Diagnostic::render).collect(),
        exit: id.exit(),
    }
}

fn unknown_node(program: Program, config: &Config, name: &str) -> ErrorReport {
    let known: Vec<_> = config.nodes.iter().map(|node| node.name.as_str()).collect();
    let what = format!("there is no [node.{}] in the configuration", key_text(name));
    let why = format!("it has {}", known.join(", "));
    let Some(like) = config.node_with_similar_name(name) else {
        return Code::UnknownNode
            .error(what, why)
            .next("name one of them with --node NAME");
    };
    let why =
        format!("{why}; a node's name must equal `uname -n` exactly, in capitals and domain, too");
    let program = program.name();
    Code::UnknownNode.error( what, why)
        .next(format!("start it with --node {like}; for the service, add that to ExecStart: systemctl edit --full {program}"))
        .next(format!("or rename this host: hostnamectl set-hostname {like}"))
}

/// Finds the node that `flags` names, and checks that its role is that of `program`.
fn own_id(program: Program, config: &Config, flags: &Flags) -> Result<NodeId, ErrorReport> {
    let Some(id) = config.node_id(&flags.node) else {
        return Err(unknown_node(program, config, &flags.node));
    };
    let role = config.node(id).map(|node| node.role);
    let (wanted, other) = match program {
        Program::Daemon => (NodeRole::Data, Program::Arbitrator),
        Program::Arbitrator => (NodeRole::Arbitrator, Program::Daemon),
    };
    if role == Some(wanted) {
        return Ok(id);
    }
    let what = format!("{} does not run as {}", program.name(), flags.node);
    let why = "the configuration gives that node the other role";
    Err(Code::ClusterShape.error(what, why).next(format!(
        "start {} on that node, or name another node with --node",
        other.name()
    )))
}

/// Raises the limit of open files as far as the system allows. An NBD connection takes a descriptor, and the usual
/// soft limit of 1,024, meant for programs with select(2), is less than `max-connections` of two resources.
fn raise_descriptor_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(errno) = raised {
        tracing::warn!(%errno, "the limit for open files is not changed");
    }
}

fn block_signals() -> io::Result<SignalFd> {
    let set = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
    set.thread_block()?;
    let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    Ok(SignalFd::with_flags(&set, flags)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_newer_program_is_looked_for_where_a_link_leads_then() {
        let dir = TestDir::new("link");
        let (link, program) = (dir.join("current"), std::env::current_exe().unwrap());
        std::os::unix::fs::symlink(&program, &link).unwrap();
        let found = || Ok(program.clone());
        assert_eq!(program_path(Some(link.clone().into()), found()), link);
        for called in ["twinblkd", "./twinblkd", "/nonexistent/twinblkd", "/", ""] {
            assert_eq!(program_path(Some(called.into()), found()), program);
        }
        let lost = || Err(io::Error::from(io::ErrorKind::NotFound));
        assert_eq!(program_path(None, lost()), PathBuf::new());
    }
}
