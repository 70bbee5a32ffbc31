//! Inspects the NBD disks of a running QEMU, and makes it connect them again without the guest's help. After a volume
//! has grown, [`smaller_nodes`] finds the disks that still have the old size.
//!
//! QEMU notices a closed connection only with a request. Without `reconnect-delay`, which libvirt can set from 9.2 on,
//! that request fails. So does the next one, which starts to connect in the background. After a restart of the daemon,
//! an idle guest would therefore fail the last flush of its migration, or the first read of its backup, weeks later.
//!
//! No call of libvirt makes a request, but QEMU's monitor can read from a block node. Such a read bypasses the guest's
//! device, with its error policy, throttling and statistics, and works whether or not the guest runs.

pub mod delay;
mod invitation;

use std::time::Duration;

use serde_json::{Value, json};

pub use self::invitation::Invitation;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::definition::{Connection, ConnectionKind, connections};

/// Reads after which QEMU has begun to reconnect. The first read may only discover that QEMU's connection is closed, be
/// it the old one or one that was made in the background since. The second read then starts a new connection.
pub const READS_TO_CONNECT: usize = 2;

/// Time for QEMU to connect. After attempts that have failed, it waits up to 16 s before the next one.
pub const RECONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The monitor of a running QEMU.
pub trait QemuMonitor {
    /// Executes a QMP command, and returns its result.
    fn execute(&self, command: &str, arguments: &Value) -> Result<Value, Fault>;

    /// Executes a command without arguments.
    fn command(&self, command: &str) -> Result<Value, Fault> {
        self.execute(command, &json!({}))
    }

    /// Whether the guest's processors run.
    fn is_executing(&self) -> Result<bool, Fault> {
        Ok(self.command("query-status")?["running"] == true)
    }
}

/// An NBD export behind a Unix socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// Its name; empty for the server's default.
    pub name: String,
    /// Path of the socket.
    pub socket: String,
}

impl Export {
    /// The number of the volume of `resource` that this export names: `RESOURCE` or `RESOURCE/N`, optionally with
    /// `/ro`. A bare name means the volume `first`. An empty name is matched by the socket's file name. `None` for
    /// another resource's export.
    pub fn volume_in(&self, resource: &str, first: u16) -> Option<u16> {
        if self.name.is_empty() {
            let (_, file) = self.socket.rsplit_once('/')?;
            return (file.strip_suffix(".sock") == Some(resource)).then_some(first);
        }
        let rest = self.name.strip_prefix(resource)?;
        match rest.strip_suffix("/ro").unwrap_or(rest) {
            "" => Some(first),
            rest => rest.strip_prefix('/')?.parse().ok(),
        }
    }
}

/// A block node of QEMU that has an NBD connection of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NbdNode {
    /// Its `node-name`.
    pub name: String,
    /// What it connects to.
    pub export: Export,
}

/// QEMU's NBD nodes, also those beneath an overlay and those that a block job writes to.
pub fn nbd_nodes(monitor: &impl QemuMonitor) -> Result<Vec<NbdNode>, Fault> {
    let nodes = monitor.execute("query-named-block-nodes", &json!({ "flat": true }))?;
    Ok(nodes
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(nbd_node)
        .collect())
}

/// The names of the block nodes that give the guest one of these NBD `exports` as a raw disk of less than `size` bytes.
pub fn smaller_nodes(
    monitor: &impl QemuMonitor,
    exports: &[String],
    size: u64,
) -> Result<Vec<String>, Fault> {
    let smaller = |disk: &Value| {
        let medium = disk.get("inserted")?;
        let (export, _) = medium["file"]
            .as_str()?
            .strip_prefix("nbd+unix:///")?
            .split_once('?')?;
        // An image format has a size of its own.
        let is_raw = matches!(medium["drv"].as_str()?, "raw" | "nbd");
        let is_smaller = medium["image"]["virtual-size"].as_u64()? < size;
        let is_meant = is_raw && is_smaller && exports.iter().any(|own| own == export);
        medium["node-name"]
            .as_str()
            .filter(|_| is_meant)
            .map(str::to_owned)
    };
    let disks = monitor.command("query-block")?;
    let disks = disks.as_array().into_iter().flatten();
    Ok(disks.filter_map(smaller).collect())
}

/// Parses one entry of `query-named-block-nodes`; `None` unless it is an NBD node on a Unix socket.
fn nbd_node(node: &Value) -> Option<NbdNode> {
    let uri = node["file"].as_str().filter(|_| node["drv"] == "nbd")?;
    let (path, socket) = uri.strip_prefix("nbd+unix://")?.split_once("?socket=")?;
    Some(NbdNode {
        name: node["node-name"].as_str()?.to_owned(),
        export: Export {
            name: path.trim_start_matches('/').to_owned(),
            socket: socket.to_owned(),
        },
    })
}

/// Reads the beginning of a block node. QEMU reports a failed read only in its log.
///
/// QEMU's main loop waits for the read. So the volume must be served, and a disk with a reconnect delay is left alone
/// unless it is about to connect.
pub fn read_node(monitor: &impl QemuMonitor, node: &str) -> Result<(), Fault> {
    let read = json!({ "command-line": format!("qemu-io {node} \"read -q 0 4096\"") });
    monitor.execute("human-monitor-command", &read).map(drop)
}

/// The exports that a libvirt domain with this live `definition` uses without a reconnect delay.
pub fn exports_without_delay(definition: &str) -> Vec<Export> {
    // `delay_secs <= Some(0)` is true both for an absent delay and for 0.
    let export = |connection: Connection| match connection.kind {
        ConnectionKind::Nbd { delay_secs, .. } if delay_secs <= Some(0) => Some(Export {
            name: connection.export,
            socket: connection.socket?,
        }),
        _ => None,
    };
    let all = connections(definition).unwrap_or_default();
    all.into_iter().filter_map(export).collect()
}

/// Whether one of the arguments in QEMU's `command_line`, as `/proc` has it, names `socket` without a reconnect delay.
pub fn names_without_delay(command_line: &str, socket: &str) -> bool {
    // Leading zeroes are trimmed with the punctuation, so a remaining digit means a delay above 0.
    let has_delay = |argument: &str| {
        let value = argument.split_once("reconnect-delay").map(|(_, rest)| rest);
        let value = value.map(|rest| rest.trim_start_matches(['=', '"', ':', ' ', '0']));
        value.is_some_and(|digits| digits.starts_with(|digit: char| digit.is_ascii_digit()))
    };
    let mut arguments = command_line.split('\0');
    arguments.any(|argument| argument.contains(socket) && !has_delay(argument))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn export(name: &str) -> Export {
        Export {
            name: name.to_owned(),
            socket: "/run/nbd/db.sock".to_owned(),
        }
    }

    #[test]
    fn each_name_of_an_export_leads_to_its_volume() {
        let volumes =
            ["", "db", "db/ro", "db/7", "db/7/ro"].map(|name| export(name).volume_in("db", 2));
        assert_eq!(volumes, [2, 2, 2, 7, 7].map(Some));
        for other in ["db2", "db2/1", "d", "db/", "db/x"] {
            assert_eq!(export(other).volume_in("db", 0), None, "{other}");
        }
        assert_eq!(export("").volume_in("web", 0), None);
    }

    #[test]
    fn only_the_nodes_with_a_connection_of_their_own_are_listed() {
        struct Replies(Value);
        impl QemuMonitor for Replies {
            fn execute(&self, _command: &str, _arguments: &Value) -> Result<Value, Fault> {
                Ok(self.0.clone())
            }
        }
        let uri = "nbd+unix:///db/1?socket=/run/nbd/db.sock";
        let nodes = nbd_nodes(&Replies(json!([
            { "node-name": "format", "drv": "raw", "file": uri },
            { "node-name": "storage", "drv": "nbd", "file": uri },
            { "node-name": "#block007", "drv": "nbd", "file": "nbd+unix://?socket=/run/nbd/db.sock" },
            { "node-name": "remote", "drv": "nbd", "file": "nbd://nas:10809/db" },
            { "node-name": "image", "drv": "file", "file": "/images/db.img" },
        ])));
        let found = Vec::from_iter(
            nodes
                .unwrap()
                .into_iter()
                .map(|node| (node.name, node.export)),
        );
        let expected = [("storage", "db/1"), ("#block007", "")];
        assert_eq!(
            found,
            expected.map(|(node, name)| (node.to_owned(), export(name)))
        );
    }

    #[test]
    fn a_disk_with_a_reconnect_delay_needs_no_help() {
        let source = |name, more| {
            format!(
                "<source protocol='nbd' name='{name}'><host transport='unix' socket='/run/nbd/db.sock'/>{more}</source>"
            )
        };
        let definition = format!(
            "<domain><disk>{}</disk><disk>{}</disk><disk><source file='/top'/><backingStore>{}</backingStore></disk>\
             <disk><source protocol='nbd' name='db/3'><host name='nas'/></source></disk></domain>",
            source("db", "<reconnect delay='30'/>"),
            source("db/1", "<reconnect delay='0'/>"),
            source("db/2", ""),
        );
        assert_eq!(
            exports_without_delay(&definition),
            ["db/1", "db/2"].map(export)
        );

        let lacks_delay = |arguments: &str| {
            names_without_delay(&format!("qemu\0-blockdev\0{arguments}\0"), "/db.sock")
        };
        assert!(lacks_delay("driver=nbd,server.path=/db.sock"));
        assert!(lacks_delay(
            "driver=nbd,server.path=/db.sock,reconnect-delay=0,export=db1"
        ));
        assert!(lacks_delay(
            "server.path=/db.sock,reconnect-delay=5\0-drive\0file=nbd:unix:/db.sock"
        ));
        assert!(!lacks_delay(
            "driver=nbd,server.path=/db.sock,reconnect-delay=30"
        ));
        assert!(!lacks_delay(
            r#"{"server":{"path":"/db.sock"},"reconnect-delay": 10}"#
        ));
        assert!(!lacks_delay("driver=nbd,server.path=/web.sock"));
    }
}
