//! Makes a running QEMU show the new size of an NBD disk to its guest.
//!
//! NBD cannot announce a size. QEMU learns it when it connects again, which it does only for a request; and only then
//! does `block_resize` pass it on. [`twinblk_host::qemu_disks`] makes that request.

use serde_json::json;

use twinblk_control::guests::Fault;
use twinblk_host::qemu_disks::{QemuMonitor, read_node};

/// Lets the guest see `size` bytes of a node whose connection was closed.
pub(crate) fn resize_node(monitor: &impl QemuMonitor, node: &str, size: u64) -> Result<(), Fault> {
    read_node(monitor, node)?;
    let arguments = json!({ "node-name": node, "size": size });
    monitor.execute("block_resize", &arguments).map(drop)
}
