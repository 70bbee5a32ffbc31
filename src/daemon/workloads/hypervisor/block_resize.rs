//! Makes a running QEMU show the new size of an NBD disk to its guest.
//!
//! NBD cannot announce a size. QEMU learns it when it connects again, which it does only for a request; and only then
//! does `block_resize` pass it on. [`twinblk_host::qemu_disks`] makes that request.

use serde_json::{Value, json};

use twinblk_control::guests::Fault;
use twinblk_host::qemu_disks::{QemuMonitor, read_node};

/// Lets the guest see `size` bytes of a node whose connection was closed.
pub(crate) fn resize_node(monitor: &impl QemuMonitor, node: &str, size: u64) -> Result<(), Fault> {
    read_node(monitor, node)?;
    let arguments = json!({ "node-name": node, "size": size });
    monitor.execute("block_resize", &arguments).map(drop)
}

/// Names of the block nodes that show one of these NBD exports as it is, but with less than `size` bytes.
pub(crate) fn smaller_nodes(
    monitor: &impl QemuMonitor,
    exports: &[String],
    size: u64,
) -> Result<Vec<String>, Fault> {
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
    let disks = monitor.command("query-block")?;
    let disks = disks.as_array().into_iter().flatten();
    Ok(disks.filter_map(smaller).collect())
}
