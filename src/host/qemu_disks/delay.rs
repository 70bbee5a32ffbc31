//! Makes a disk of a running libvirt guest wait for its NBD server, however long that is away.
//!
//! A guest that was moved onto twinblk while it ran keeps its old error policy, which QEMU cannot change, and libvirt
//! before 9.2 gives it no reconnect delay. A crash of the daemon would fail its requests. But QEMU can put another NBD
//! node beneath the disk's format node while the guest writes. With a delay, that node repeats its requests on the next
//! connection.
//!
//! libvirt addresses the old node by name, for example to unplug the disk. So the node is replaced twice, and the
//! second replacement has the old name.
//!
//! Invariant: the disk has a working node after each step, and [`extend`] continues from any of them.

use std::path::Path;
use std::{fs, io};

use serde_json::{Value, json};
use thiserror::Error;

use super::QemuMonitor;
use crate::procfs::ProcessStat;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::definition::Connection;

/// Ten years: QEMU has no value for "for ever".
pub const DELAY_SECS: u32 = 10 * 365 * 24 * 3600;

/// QEMU does not show a node's delay, so an empty *marker* file records that it was extended. The marker's path is that
/// of the socket, then this infix, the QEMU process and the disk's index.
const MARKER_INFIX: &str = ".waits-";

/// Why a disk keeps its reconnect delay.
#[derive(Debug, Error)]
pub enum DelayError {
    /// Newer versions of libvirt attach a raw disk's NBD node directly to the device.
    #[error("the disk has no format node")]
    NoFormatNode,
    /// QEMU has refused a step, or has not answered.
    #[error("QEMU has not replaced the disk's node")]
    Monitor(Fault),
    /// The marker cannot be written.
    #[error("the new delay cannot be recorded: {0}")]
    Marker(#[from] io::Error),
}

/// Gives `connection`, from the live definition of the guest with one of these `pids`, a delay without a practical
/// limit.
///
/// QEMU's main loop waits for a new connection and for the disk's requests in flight, so the volume must be served.
pub fn extend(
    monitor: &impl QemuMonitor,
    pids: &[i32],
    connection: &Connection,
) -> Result<(), DelayError> {
    let (Some(index), Some(socket)) = (connection.index, &connection.socket) else {
        return Err(DelayError::NoFormatNode);
    };
    let listed = monitor.execute("query-named-block-nodes", &json!({ "flat": true }));
    let listed = listed.map_err(DelayError::Monitor)?;
    let find = |name: &str| {
        let mut nodes = listed.as_array().into_iter().flatten();
        nodes.find(|node| node["node-name"] == name)
    };
    let [own, spare] = ["libvirt", "twinblk"].map(|owner| format!("{owner}-{index}-storage"));
    // The NBD node's parent is the format node. If the disk is a `<slice>` of its source and not raw, libvirt puts a
    // slice node between the two, which is then the parent.
    let parents = ["slice-sto", "format"].map(|layer| format!("libvirt-{index}-{layer}"));
    let parent = parents.iter().find(|name| find(name).is_some());
    let (Some(parent), Some(old)) = (parent, find(&own).or(find(&spare))) else {
        return Err(DelayError::NoFormatNode);
    };
    let replacement = Replacement {
        monitor,
        parent,
        options: json!({
            "driver": "nbd",
            "server": { "type": "unix", "path": socket },
            "export": connection.export,
            "reconnect-delay": DELAY_SECS,
            "cache": { "direct": old["cache"]["direct"], "no-flush": old["cache"]["no-flush"] },
            // These two options are as in libvirt's own node. They leave read-only mode and discards to the format
            // node.
            "auto-read-only": true,
            "discard": "unmap",
        }),
    };
    // Swap libvirt's node for a temporary one, and that for a new one with libvirt's name. An interrupted earlier call
    // may have done the first swap already.
    if find(&own).is_some() {
        let replaced = replacement.replace(&own, &spare, find(&spare).is_some());
        replaced.map_err(DelayError::Monitor)?;
    }
    let replaced = replacement.replace(&spare, &own, /* has_new */ false);
    replaced.map_err(DelayError::Monitor)?;
    remove_dead_markers(socket);
    for marker in pids.iter().filter_map(|pid| marker_of(*pid, connection)) {
        fs::write(marker, "")?;
    }
    Ok(())
}

/// Whether [`extend`] has succeeded for this `connection` of the running process `pid`.
pub fn is_extended(pid: i32, connection: &Connection) -> bool {
    marker_of(pid, connection).is_some_and(|marker| Path::new(&marker).exists())
}

/// Exchanges the child of one block node for new NBD nodes.
struct Replacement<'a, M> {
    monitor: &'a M,
    parent: &'a str,
    /// The arguments of `blockdev-add`, without the name.
    options: Value,
}

impl<M: QemuMonitor> Replacement<'_, M> {
    /// Adds the node `new` unless it exists already (`has_new`), makes it the parent's child, and deletes `old`.
    fn replace(&self, old: &str, new: &str, has_new: bool) -> Result<(), Fault> {
        if !has_new {
            let mut options = self.options.clone();
            options["node-name"] = new.into();
            self.monitor.execute("blockdev-add", &options)?;
        }
        if let Err(fault) = self.attach(new) {
            // An unused node would keep the volume open. QEMU refuses to delete one that is in use.
            self.delete(new).ok();
            return Err(fault);
        }
        self.delete(old)
    }

    /// Makes `node` the parent's `file` child, through `qemu-io`'s `reopen`, which keeps all other options.
    /// `blockdev-reopen` would reset each option that it is not given, such as `discard` or a slice, and QEMU does not
    /// show them all.
    fn attach(&self, node: &str) -> Result<(), Fault> {
        let line = format!("qemu-io {} \"reopen -o file={node}\"", self.parent);
        let arguments = json!({ "command-line": line });
        let output = self.monitor.execute("human-monitor-command", &arguments)?;
        match output.as_str().unwrap_or_default().trim() {
            "" => Ok(()),
            complaint => Err(Fault::Said(complaint.to_owned())),
        }
    }

    fn delete(&self, node: &str) -> Result<(), Fault> {
        let arguments = json!({ "node-name": node });
        self.monitor.execute("blockdev-del", &arguments).map(drop)
    }
}

/// Path of the marker file for this connection of process `pid`. The disk's index identifies it, since libvirt never
/// reuses an index while the process lives.
fn marker_of(pid: i32, connection: &Connection) -> Option<String> {
    let (socket, index) = (connection.socket.as_ref()?, connection.index?);
    Some(format!(
        "{socket}{MARKER_INFIX}{}-{index}",
        process_key(pid)?
    ))
}

/// The id and the start time of a running process, since ids are reused.
pub(super) fn process_key(pid: i32) -> Option<String> {
    Some(format!("{pid}.{}", ProcessStat::of(pid).ok()?.start))
}

/// Whether the process with this [`process_key`] still exists.
pub(super) fn is_alive(key: &str) -> bool {
    let pid = key.split_once('.').and_then(|(pid, _)| pid.parse().ok());
    pid.and_then(process_key).as_deref() == Some(key)
}

/// Deletes the markers beside `socket` whose processes have exited.
fn remove_dead_markers(socket: &str) {
    let is_dead = |path: &Path| {
        let rest = path.to_str()?.strip_prefix(socket)?;
        let (key, _) = rest.strip_prefix(MARKER_INFIX)?.split_once('-')?;
        Some(!is_alive(key))
    };
    let entries = Path::new(socket).parent().map(fs::read_dir);
    for entry in entries.into_iter().flatten().flatten().flatten() {
        if is_dead(&entry.path()) == Some(true) {
            fs::remove_file(entry.path()).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;

    use test_common::TestDir;
    use twinblk_policy::guests::definition::connections;

    use super::*;

    const OWN: &str = "libvirt-3-storage";

    /// The block nodes of one disk, in a QEMU that answers only a number of commands.
    struct Graph {
        parents: &'static [&'static str],
        /// The reconnect delay of each NBD node.
        delays: RefCell<BTreeMap<String, u64>>,
        attached: RefCell<String>,
        answers_left: Cell<usize>,
    }

    impl Graph {
        /// The first of `parents` is directly above the NBD node.
        fn new(parents: &'static [&'static str], answers: usize) -> Self {
            Self {
                parents,
                delays: RefCell::new([(OWN.to_owned(), 0)].into()),
                attached: RefCell::new(OWN.to_owned()),
                answers_left: Cell::new(answers),
            }
        }

        fn assert_extended(&self) {
            let expected = [(OWN.to_owned(), DELAY_SECS.into())].into();
            assert_eq!(*self.delays.borrow(), expected);
            assert_eq!(*self.attached.borrow(), OWN);
        }
    }

    impl QemuMonitor for Graph {
        fn execute(&self, command: &str, arguments: &Value) -> Result<Value, Fault> {
            let left = self.answers_left.get().checked_sub(1);
            self.answers_left.set(left.ok_or(Fault::TimedOut)?);
            let mut delays = self.delays.borrow_mut();
            let name = arguments["node-name"].as_str().unwrap_or_default();
            match command {
                "query-named-block-nodes" => {
                    let names = delays.keys().map(String::as_str);
                    let names = names.chain(self.parents.iter().copied());
                    return Ok(names.map(|name| json!({ "node-name": name })).collect());
                }
                "blockdev-add" => {
                    let delay = arguments["reconnect-delay"].as_u64().unwrap();
                    assert_eq!(delays.insert(name.to_owned(), delay), None);
                }
                "blockdev-del" => {
                    assert_ne!(*self.attached.borrow(), name);
                    delays.remove(name).unwrap();
                }
                _ => {
                    let line = arguments["command-line"].as_str().unwrap();
                    assert_eq!(line.split(' ').nth(1), Some(self.parents[0]));
                    let node = line.split_once('=').unwrap().1.trim_end_matches('"');
                    assert!(delays.contains_key(node));
                    self.attached.replace(node.to_owned());
                }
            }
            Ok(json!(""))
        }
    }

    fn connection_in(dir: &TestDir) -> Connection {
        let disk = format!(
            "<disk><source protocol='nbd' name='db' index='3'><host socket='{}'/></source></disk>",
            dir.join("db.sock").display()
        );
        connections(&disk).unwrap().remove(0)
    }

    fn own_pid() -> i32 {
        std::process::id().cast_signed()
    }

    #[test]
    fn an_extension_that_is_interrupted_at_any_step_is_completed_by_the_next() {
        for answers in 0..7 {
            let dir = TestDir::new("delay");
            let connection = connection_in(&dir);
            let graph = Graph::new(&["libvirt-3-format"], answers);
            assert!(extend(&graph, &[own_pid()], &connection).is_err());
            assert!(!is_extended(own_pid(), &connection), "{answers}");
            graph.answers_left.set(usize::MAX);
            extend(&graph, &[own_pid()], &connection).unwrap();
            graph.assert_extended();
            assert!(is_extended(own_pid(), &connection));
        }
    }

    #[test]
    fn a_slice_stays_and_a_disk_without_a_format_node_is_left_alone() {
        let dir = TestDir::new("delay");
        let bare = Graph::new(&[], 1);
        let result = extend(&bare, &[], &connection_in(&dir));
        assert!(matches!(result, Err(DelayError::NoFormatNode)));
        let sliced = Graph::new(&["libvirt-3-slice-sto", "libvirt-3-format"], usize::MAX);
        extend(&sliced, &[], &connection_in(&dir)).unwrap();
        sliced.assert_extended();
    }

    #[test]
    fn a_marker_counts_only_for_its_own_process_and_disk() {
        let dir = TestDir::new("delay");
        let mut connection = connection_in(&dir);
        let of_predecessor = dir.join(format!("db.sock.waits-{}.0-3", own_pid()));
        fs::write(&of_predecessor, "").unwrap();
        assert!(!is_extended(own_pid(), &connection));
        let graph = Graph::new(&["libvirt-3-format"], usize::MAX);
        extend(&graph, &[own_pid()], &connection).unwrap();
        assert!(!of_predecessor.exists());
        connection.index = Some(4);
        assert!(!is_extended(own_pid(), &connection));
    }
}
