//! Acquires what a daemon needs before it starts: addresses, directories and the voter store. Each refusal says
//! what is wrong, why, and what to do next.
//!
//! The voter store is the file in which this node durably keeps its votes, and each resource's view: the agreed record
//! of its Primary and in-sync replicas. Views name the data nodes by place, first or second in the sort order of their
//! names. The real start calls these functions, and a rehearsal of a start uses the variants that only check.

use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use nix::sys::stat::{Mode, SFlag, mknod};
use replicator::io::clock;
use replicator::types::{NodeId, VoterId};
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport};

use super::restart_changes::swapped_node_harm;
use crate::report::errors::directory_refusal;
use twinblk_host::config::{Config, LogConfig, parse_log_level};
use twinblk_host::files::{create_dirs, nearest_existing, open_lock};
use twinblk_host::system_error;
use twinblk_host::voter_store::{OpenStoreError, RESOURCES_MAX, StoreIdentity, VoterStore};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_net::binding::How;
use twinblk_net::{binding, scopes};
use twinblk_os::listeners::InheritedSockets;
use twinblk_os::{log, socket_group};

/// A voter store with more names than this causes a warning, while there is still time to reuse old names.
const RESOURCE_COUNT_WARNING: usize = RESOURCES_MAX / 8 * 7;

/// Binds TCP and UDP on one address of this node. `How::Later` binds an address that the machine does not have yet.
pub(crate) fn bind(address: SocketAddr, how: How) -> Result<(TcpListener, UdpSocket), ErrorReport> {
    if how == How::Later {
        tracing::warn!(%address, "this machine does not have this address yet, so its network path is not usable \
                                  until then");
    }
    let refuse =
        |protocol: &'static str| move |error: io::Error| bind_refusal(address, protocol, &error);
    let listener = retry_while_busy(Timeout::Brief.get(), || binding::tcp(address, how))
        .map_err(refuse("TCP"))?;
    listener.set_nonblocking(true).map_err(refuse("TCP"))?;
    let datagrams = retry_while_busy(Timeout::Brief.get(), || binding::udp(address, how))
        .map_err(refuse("UDP"))?;
    // Have the sockets follow their network interface for as long as this process lives.
    scopes::keep_attached(&listener, address).map_err(refuse("TCP"))?;
    scopes::keep_attached(&datagrams, address).map_err(refuse("UDP"))?;
    Ok((listener, datagrams))
}

/// The addresses of `node`.
pub(crate) fn own_addresses(config: &Config, node: NodeId) -> &[SocketAddr] {
    config.node(node).map_or(&[][..], |it| &it.addresses)
}

/// The filter of the log: that of `$TWINBLK_LOG`, or else the configured one.
pub(crate) fn log_level(config: &LogConfig) -> Result<String, ErrorReport> {
    let level = match log::level_override() {
        Some(text) => parse_log_level(&text)
            .map_err(|hint| log_refusal(format!("$TWINBLK_LOG is \"{text}\": {hint}")))?,
        None => config.level.clone(),
    };
    log::check(&level).map_err(log_refusal)?;
    Ok(level)
}

pub(crate) fn log_refusal(error: impl std::fmt::Display) -> ErrorReport {
    let why = error.to_string();
    Code::BadValue.error("the log cannot be started", why)
}

/// Binds, and retries while a killed predecessor still has the address: its sockets close only once the kernel has
/// removed its io_uring.
pub(super) fn retry_while_busy<T>(
    timeout: Duration,
    bind: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    Wait::new(timeout).retry(
        |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse,
        bind,
    )
}

pub(super) fn bind_refusal(address: SocketAddr, protocol: &str, error: &io::Error) -> ErrorReport {
    let what = format!("cannot listen on {address} ({protocol})");
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            Code::AddressTaken.error(what, "another program uses that address")
        }
        io::ErrorKind::PermissionDenied => {
            let why = "this user may not use ports below 1024";
            Code::Permission.error(what, why)
        }
        io::ErrorKind::AddrNotAvailable => Code::AddressTaken
            .error(what, "this machine does not have that address")
            .next("bring the interface up, or correct [node.*] address"),
        _ => system_error::without_device(what, error),
    }
}

/// Creates the run directory and locks it for this process.
pub(super) fn run_dir(dir: &Path) -> Result<Flock<File>, ErrorReport> {
    make_dir(dir).map_err(|error| directory_refusal(dir, &error))?;
    let lock = open_run_lock(dir).map_err(|error| directory_refusal(dir, &error))?;
    let locked = Flock::lock(lock, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| {
        if errno == nix::errno::Errno::EWOULDBLOCK {
            let what = format!("{} is in use by another daemon", dir.display());
            let why = "each node needs a run directory of its own";
            Code::AlreadyRunning.error(what, why)
        } else {
            directory_refusal(dir, &errno.into())
        }
    })?;
    Ok(locked)
}

/// Creates the directory of the NBD sockets, and removes sockets that an earlier run left there. Inherited ones
/// that stay in use get the group that a new socket would have.
pub(super) fn exports(
    config: &Config,
    dir: &Path,
    inherited: &InheritedSockets,
) -> Result<(), ErrorReport> {
    // A directory that an operator chose may have sockets of other programs, too.
    let is_ours = |path: &Path| match &config.nbd.socket_dir {
        None => true,
        Some(_) => config.resources.iter().any(|resource| {
            let name = Path::new(&resource.name);
            path.extension().is_some_and(|it| it == "sock")
                && path.file_stem() == Some(name.as_os_str())
        }),
    };
    make_dir(dir)
        .and_then(|()| remove_left_over_exports(dir, inherited, is_ours))
        .map_err(|error| directory_refusal(dir, &error))
}

fn make_dir(dir: &Path) -> io::Result<()> {
    create_dirs(dir, 0o755)
}

/// Checks that a socket can be created in `dir`, or else in the directory in which `dir` would be created. Permissions
/// do not tell: root has them all, also on a read-only filesystem and in `/proc`.
pub(super) fn probe_dir(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let probe = nearest_existing(&dir).join(format!(".twinblk-{:032x}", clock::random_id()?));
    // Creates the same file as bind(2), whose limit on the length of the path would apply to this longer name.
    mknod(&probe, SFlag::S_IFSOCK, Mode::empty(), 0)?;
    fs::remove_file(probe)
}

pub(super) fn open_run_lock(dir: &Path) -> io::Result<File> {
    open_lock(&dir.join("lock"))
}

/// Removes the NBD sockets that a killed daemon left behind: clients of a resource that is not up again would find
/// a socket on which nobody answers.
fn remove_left_over_exports(
    dir: &Path,
    inherited: &InheritedSockets,
    is_ours: impl Fn(&Path) -> bool,
) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_socket() || !is_ours(&path) {
            continue;
        }
        match inherited.at_path(&path) {
            None => fs::remove_file(path)?,
            // A socket that an earlier process of this daemon has created, as opposed to systemd.
            Some(it) if it.own => socket_group::share(&path)?,
            // The socket unit sets the owner of its socket.
            Some(_) => {}
        }
    }
    Ok(())
}

/// Opens the voter store, and logs whatever is unusual about it.
pub(super) fn voter_store(
    config: &Config,
    node: NodeId,
    dir: &Path,
) -> Result<VoterStore, ErrorReport> {
    let identity = identity(config, node)?;
    let store = VoterStore::open(dir, &identity).map_err(|error| store_refusal(dir, &error))?;
    if store.was_created() {
        tracing::info!(
            "{}: created a new voter store, so this node is a new voter",
            dir.display()
        );
    }
    if store.damaged_copies() > 0 {
        tracing::warn!(
            "{}: {} damaged sectors, but their copies are intact: check this disk",
            dir.display(),
            store.damaged_copies()
        );
    }
    let names = store.records().count();
    if names > RESOURCE_COUNT_WARNING {
        tracing::warn!(
            "{}: it remembers {names} resources, including removed ones, and has room for {RESOURCES_MAX}: reuse \
             names of removed resources",
            dir.display()
        );
    }
    check_place(config, node, &store)?;
    Ok(store)
}

/// Checks that the voter store can be read and is this node's, without locking it.
pub(super) fn check_voter_store(
    config: &Config,
    node: NodeId,
    dir: &Path,
) -> Result<(), ErrorReport> {
    VoterStore::check(dir, &identity(config, node)?).map_err(|error| store_refusal(dir, &error))
}

/// Refuses if recorded views have this node's voter in the place of the other data node: then the order of the node
/// names has changed, and everything recorded by place would now apply to the wrong node.
fn check_place(config: &Config, node: NodeId, store: &VoterStore) -> Result<(), ErrorReport> {
    let own = Some(store.node().voter);
    let is_recorded_as = |seat: NodeId| {
        let mut views = store.records().filter_map(|(_, record)| record.newest());
        views.any(|view| view.voters.0[seat.index()] == own)
    };
    // Records from before the cluster was set up again do not prevent a start.
    if !node.is_data() || is_recorded_as(node) || !is_recorded_as(node.peer()) {
        return Ok(());
    }
    let (name, other) = (config.node_name(node), config.node_name(node.peer()));
    let harm = swapped_node_harm(name, node.peer(), other);
    let what = format!("{name} is not the same node as before");
    Err(Code::ClusterShape.error(what, harm.why).next(harm.next))
}

/// The names that the voter store must carry, and the random voter id that it gets if it has to be created.
fn identity(config: &Config, node: NodeId) -> Result<StoreIdentity, ErrorReport> {
    let fresh = clock::random_id().map_err(|error| system("randomness", &error))?;
    Ok(StoreIdentity {
        cluster: config.cluster.clone(),
        node: config.node_name(node).to_owned(),
        fresh_voter: VoterId(fresh),
    })
}

#[deny(clippy::wildcard_enum_match_arm)]
fn store_refusal(dir: &Path, error: &OpenStoreError) -> ErrorReport {
    let what = format!("cannot use {}", dir.display());
    let why = error.to_string();
    match error {
        OpenStoreError::Locked { .. } => Code::AlreadyRunning.error(what, why),
        OpenStoreError::System { error, .. } => directory_refusal(dir, error),
        OpenStoreError::Foreign { .. } => Code::DirectoryUnusable.error(what, why)
            .next("name this node's own directory with --state-dir DIR"),
        OpenStoreError::Copied { path } => {
            let [store, note] = [path, &dir.join(twinblk_host::voter_store::ORIGIN_FILE)]
                .map(|file| quoted(&file.to_string_lossy()).into_owned());
            Code::StoreDamaged.error(what, why)
                .next(format!(
                    "if it was restored, start again as a new voter: mv {store} {store}.restored"
                ))
                .next(format!(
                    "only if you have moved it while this daemon was stopped, and it has not run since: rm {note}"
                ))
        }
        OpenStoreError::Newer { .. } => Code::MetadataTooNew.error(what, why),
        OpenStoreError::Damaged { path, .. } => {
            Code::StoreDamaged.error(what, why).next(format!(
                "move {} away, but keep it, and start again: this node then starts as a new voter, without a vote on \
                 resources that already exist",
                quoted(&path.to_string_lossy())
            ))
        }
    }
}

/// The refusal if the system lacks something that it normally always has.
pub(crate) fn system(what: &str, error: &io::Error) -> ErrorReport {
    system_error::without_device(format!("no {what}"), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_needs_space_and_not_other_permissions() {
        let steps = |kind: io::ErrorKind| {
            let error = io::Error::from(kind);
            directory_refusal(Path::new("state"), &error).next
        };
        let full = steps(io::ErrorKind::StorageFull);
        assert_eq!(full, ["free space on the file system of that directory"]);
        let general = steps(io::ErrorKind::NotFound);
        assert_eq!(general, Code::DirectoryUnusable.next());
    }
}
