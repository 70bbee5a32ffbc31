//! Makes a running QEMU show the new size of an NBD disk to its guest.
//!
//! NBD cannot announce a new size on an open connection. So the daemon closes the connection, and QEMU learns the size
//! when it connects again. QEMU does that only when it has a request, so this module makes it read from the disk
//! through its monitor. Only then does the command `block_resize` pass the size on to the guest.

use serde_json::json;

use twinblk_host::qemu_disks::{QemuMonitor, READS_TO_CONNECT, read_node};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_policy::guests::Fault;

/// Lets the guest see `size` bytes of the QEMU block `node`, whose NBD connection the daemon is closing. Gives up when
/// the guest `has_ended`.
pub(crate) fn resize_node(
    monitor: &impl QemuMonitor,
    node: &str,
    size: u64,
    has_ended: impl Fn() -> bool,
) -> Result<(), Fault> {
    let arguments = json!({ "node-name": node, "size": size });
    let attempt = || {
        read_node(monitor, node)?;
        monitor.execute("block_resize", &arguments).map(drop)
    };
    // Make one attempt more than it takes to start a reconnect. The old connection may still serve the first read, and
    // QEMU takes up the new connection only with a further one.
    let wait = Wait::new(Timeout::Query).repeating(READS_TO_CONNECT + 1);
    wait.retry(|fault| *fault != Fault::TimedOut && !has_ended(), attempt)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use serde_json::Value;
    use twinblk_host::wait::{simulated, sleep};

    use super::*;

    /// A QEMU behind a busy libvirt.
    struct Slow {
        reads_missing: Cell<u32>,
    }

    impl QemuMonitor for Slow {
        fn execute(&self, command: &str, _: &Value) -> Result<Value, Fault> {
            sleep(Duration::from_secs(3));
            match (command, self.reads_missing.get()) {
                (_, 0) => {}
                ("block_resize", _) => return Err(Fault::Said("Cannot grow NBD nodes".into())),
                (_, missing) => self.reads_missing.set(missing - 1),
            }
            Ok(Value::Null)
        }
    }

    #[test]
    fn a_slow_qemu_gets_all_the_reads_that_a_new_connection_takes() {
        for (reads, is_resized) in [(1, true), (3, true), (4, true), (100, false)] {
            let reads_missing = Cell::new(reads);
            let result = simulated(|| resize_node(&Slow { reads_missing }, "disk", 4096, || false));
            assert_eq!(result.is_ok(), is_resized, "{reads} reads");
        }
    }
}
