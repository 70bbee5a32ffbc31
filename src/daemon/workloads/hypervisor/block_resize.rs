//! Makes a running QEMU show the new size of an NBD disk to its guest.
//!
//! NBD cannot announce a size. QEMU learns it when it connects again, which it does only for a request; and only then
//! does `block_resize` pass it on. libvirt has no call that makes such a request, so this uses QEMU's monitor.

use serde_json::{Value, json};

use super::qmp::Monitor;
use super::virsh::{ANSWER_PATIENCE, Virsh};
use twinblk_control::guests::Fault;
use twinblk_host::config::GuestConfig;

/// The monitor of a running guest: its own socket, or libvirt's.
pub(crate) struct GuestMonitor<'a> {
    pub(crate) guest: &'a GuestConfig,
    /// URI of the host's libvirt.
    pub(crate) libvirt: &'a str,
}

impl GuestMonitor<'_> {
    /// Names of the block nodes that show one of these NBD exports as it is, but with less than `size` bytes.
    pub(crate) fn smaller_nodes(
        &self,
        exports: &[String],
        size: u64,
    ) -> Result<Vec<String>, Fault> {
        Ok(smaller_nodes(
            &self.ask("query-block", &json!({}))?,
            exports,
            size,
        ))
    }

    pub(crate) fn is_running(&self) -> Result<bool, Fault> {
        Ok(self.ask("query-status", &json!({}))?["running"] == true)
    }

    /// Returns once the guest has no request under way.
    pub(crate) fn pause(&self) -> Result<(), Fault> {
        self.ask("stop", &json!({})).map(drop)
    }

    pub(crate) fn resume(&self) -> Result<(), Fault> {
        self.ask("cont", &json!({})).map(drop)
    }

    /// Lets the guest see `size` bytes of a node whose connection was closed.
    pub(crate) fn resize(&self, node: &str, size: u64) -> Result<(), Fault> {
        let read = format!("qemu-io {node} \"read -q 0 4096\"");
        self.ask("human-monitor-command", &json!({ "command-line": read }))?;
        let arguments = json!({ "node-name": node, "size": size });
        self.ask("block_resize", &arguments).map(drop)
    }

    fn ask(&self, command: &str, arguments: &Value) -> Result<Value, Fault> {
        if let Some(qemu) = &self.guest.qemu {
            let monitor = Monitor::open(&qemu.monitor, ANSWER_PATIENCE);
            let answer = monitor.and_then(|mut it| it.ask(command, arguments));
            return answer.map_err(|error| Fault::Said(error.to_string()));
        }
        let line = json!({ "execute": command, "arguments": arguments }).to_string();
        let words = [
            "qemu-monitor-command",
            "--domain",
            &self.guest.domain,
            &line,
        ];
        let said = Virsh::of_host(self.libvirt).run(&words, ANSWER_PATIENCE)?;
        let mut answer: Value = serde_json::from_str(&said).unwrap_or_default();
        answer.get_mut("return").map(Value::take).ok_or_else(|| {
            let why = answer["error"]["desc"]
                .as_str()
                .unwrap_or("it gives no answer");
            Fault::Said(format!("{command}: {why}"))
        })
    }
}

/// Picks from an answer to `query-block`.
fn smaller_nodes(disks: &Value, exports: &[String], size: u64) -> Vec<String> {
    let smaller = |disk: &Value| {
        let it = disk.get("inserted")?;
        let (export, _) = it["file"]
            .as_str()?
            .strip_prefix("nbd+unix:///")?
            .split_once('?')?;
        // An image format has a size of its own.
        let is_raw = matches!(it["drv"].as_str()?, "raw" | "nbd");
        let is_smaller = it["image"]["virtual-size"].as_u64()? < size;
        let is_meant = is_raw && is_smaller && exports.iter().any(|own| own == export);
        it["node-name"]
            .as_str()
            .filter(|_| is_meant)
            .map(str::to_owned)
    };
    disks
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(smaller)
        .collect()
}
