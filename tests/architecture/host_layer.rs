//! Keeps each job of `src/host/` in its one place.

// SPDX-License-Identifier: MIT OR Apache-2.0

use crate::scanner::has_word;
use crate::{assert_none, read, root, sources};

/// Checks that the production code of daemon and `twinadm` has these `words`, also in strings, only under `owners`.
fn assert_only_in(owners: &[&str], words: &[&str]) {
    let (mut found, mut used) = (Vec::new(), Vec::new());
    for source in sources()
        .iter()
        .filter(|it| it.is_under("src/") || it.is_under("tools/src/"))
    {
        let owner = owners.iter().find(|it| source.is_under(it));
        let text = read(&root().join(&source.path));
        let lines = source.production_lines().zip(text.lines());
        for ((number, _), line) in lines.filter(|(_, it)| !it.trim_start().starts_with("//")) {
            for word in words
                .iter()
                .filter(|it| line.contains(**it) && has_word(line, it))
            {
                match owner {
                    Some(owner) => used.push(owner),
                    None => found.push(format!("{}:{number}: {word}", source.path)),
                }
            }
        }
    }
    let idle = owners[1..].iter().filter(|it| !used.contains(it));
    found.extend(idle.map(|it| format!("{it} has none of these words")));
    assert_none(&found, &format!("use {}", owners[0]));
}

#[test]
fn one_runner_collects_the_output_of_programs() {
    let owners = [
        "src/host/program/",
        // These start the daemon's own helpers, which outlive it, and have a handshake on their pipes.
        "src/daemon/workloads/guardian.rs",
        "src/daemon/workloads/service/mod.rs",
        "src/daemon/workloads/watchdog/mod.rs",
    ];
    assert_only_in(&owners, &["Stdio::piped"]);
    assert_only_in(&owners[..1], &["wait_with_output", ".output()"]);
}

#[test]
fn one_client_runs_virsh() {
    assert_only_in(&["src/host/libvirt/"], &["(\"virsh\")", "virsh --quiet"]);
}

#[test]
fn one_client_runs_lvm_and_one_parser_reads_its_reports() {
    let programs = "lvs vgs pvs lvcreate lvchange lvconvert lvextend lvremove dmsetup";
    let calls = Vec::from_iter(programs.split(' ').map(|it| format!("(\"{it}\"")));
    assert_only_in(
        &["src/host/lvm/"],
        &Vec::from_iter(calls.iter().map(String::as_str)),
    );
    assert_only_in(&["src/host/lvm/report.rs"], &["--reportformat"]);
}

#[test]
fn one_owner_reserves_the_metadata_snapshot_of_a_thin_pool() {
    assert_only_in(
        &["src/host/lvm/thin.rs"],
        &["reserve_metadata_snap", "release_metadata_snap"],
    );
}

#[test]
fn one_backend_takes_snapshots() {
    assert_only_in(
        &["src/host/snapshot/", "src/host/lvm/", "src/host/files.rs"],
        &["SnapshotSpace", "ioctl_ficlone"],
    );
}

#[test]
fn one_parser_reads_the_mount_table() {
    // With the closing quote, a path does not match a message that mentions it.
    let tables = ["mountinfo", "/mounts\"", "/etc/mtab\"", "/etc/fstab\""];
    assert_only_in(&["src/host/mounts.rs"], &tables);
}

#[test]
fn one_function_renames_a_file_into_place() {
    let owners = [
        "src/host/files.rs",
        // These rename directories of keys, a socket and a full log, and replace no file's content.
        "src/host/identity/files.rs",
        "tools/src/commands/cluster/identity/further.rs",
        "src/daemon/rpc/control_socket.rs",
        "src/daemon/state/history_file.rs",
        // Tests inject faults there, and some network filesystems cannot sync a directory.
        "tools/src/tasks/backup/files.rs",
    ];
    assert_only_in(&owners, &["fs::rename"]);
}

/// Only the daemon enables that feature, so `cargo install --path tools` would not compile.
#[test]
fn only_the_daemon_uses_the_engines_io() {
    let daemon = ["src/daemon/", "src/datapath/", "src/net/", "src/os/"];
    assert_only_in(&daemon, &["replicator::io"]);
}
