//! Keeps private timeouts and sleeps out of the management layer.

// SPDX-License-Identifier: MIT OR Apache-2.0

use crate::{assert_none, sources};

const MANAGEMENT: [&str; 4] = ["src/daemon/", "src/host/", "src/os/", "tools/src/"];

/// The places that keep times of their own.
const OWN_TIMES: &[&str] = &[
    "src/host/wait/",
    // The data path and its configuration.
    "src/daemon/mapping/mod.rs",
    "src/host/config/",
    "src/host/disk_identity.rs",
    // Leases, and what enforces them.
    "src/daemon/quorum/beacon/",
    "src/daemon/workloads/guardian.rs",
    "src/daemon/workloads/tracer.rs",
    "src/daemon/workloads/watchdog/",
    // Bounds on clients that are not authenticated yet.
    "src/daemon/rpc/control_socket.rs",
    "src/daemon/rpc/incoming_calls.rs",
    // The timing of the kernel, ARP and QEMU.
    "src/host/program/running.rs",
    "src/daemon/workloads/service/neighbors.rs",
    "src/host/qemu_disks.rs",
    // It runs the test kit.
    "tools/src/commands/demo",
];

/// Calls that sleep, or wait for a literal time.
const PRIVATE_WAITS: [&str; 8] = [
    "recv_timeout(",
    "park_timeout(",
    "thread::sleep(",
    "poll_until(&mut [],",
    "|_| None::<()>",
    "Wait::new(Duration::from",
    "Deadline::after(Duration::from",
    ".wait(Duration::from",
];

fn defines_timeout(line: &str) -> bool {
    let constant = line.split_once("const ").map(|(_, rest)| rest);
    let Some((name, _)) = constant.and_then(|rest| rest.split_once(": Duration")) else {
        return false;
    };
    let is_limit = ["TIMEOUT", "PATIENCE", "GRACE", "DEADLINE"]
        .iter()
        .any(|word| name.contains(word));
    (is_limit || name.ends_with("WAIT")) && name != "NO_TIMEOUT"
}

#[test]
fn the_management_layer_waits_in_one_way() {
    assert!(defines_timeout(
        "pub const REPLY_TIMEOUT: Duration = SECOND;"
    ));
    let mut found = Vec::new();
    for source in sources() {
        let is_in = |places: &[&str]| places.iter().any(|place| source.path.starts_with(place));
        if !is_in(&MANAGEMENT) || is_in(OWN_TIMES) {
            continue;
        }
        for (number, line) in source.production_lines() {
            if defines_timeout(line) || PRIVATE_WAITS.iter().any(|call| line.contains(call)) {
                found.push(format!("{}:{number}: {}", source.path, line.trim()));
            }
        }
    }
    assert_none(
        &found,
        "use a Wait and a Timeout class of twinblk_host::wait",
    );
}
