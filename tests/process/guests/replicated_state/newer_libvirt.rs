//! `kvm-a` has a newer libvirt than `kvm-b`. A script around `virsh` adds to its definitions what such a libvirt would.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use test_common::files::write_with_mode;

use super::{TEMPLATE, definition, hosts_with, run_firmware, set_title, state, state_files};
use crate::guests::{DOMAIN, LIMIT};
use crate::support::cluster::{A, B, NAMES, RES};
use crate::support::programs::wait_until;

const VIRSH: &str = r#"#!/bin/bash
set -o pipefail
case "$*" in
*libvirt-0*dumpxml*) /usr/bin/virsh "$@" | sed -f "${0%/*}/additions" ;;
*) exec /usr/bin/virsh "$@" ;;
esac
"#;

const OF_DEBIAN_13: &str = "s|<os>|<os firmware='efi'>|
s|</devices>|<watchdog model='itco' action='reset'/>&|
";

const OF_NO_LIBVIRT_YET: &str = "s|</devices>|<watchdog model='future'/>&|\n";

#[test]
fn the_state_of_a_guest_reaches_a_host_with_an_older_libvirt() {
    let Some(hosts) = hosts_with(|cluster| {
        let bin = cluster.dir.join("bin");
        fs::create_dir_all(&bin).unwrap();
        write_with_mode(&bin.join("virsh"), VIRSH, 0o755);
        fs::write(bin.join("additions"), OF_DEBIAN_13).unwrap();
        let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
        cluster.environment.push(("PATH", path));
    }) else {
        return;
    };
    let additions = hosts.dir.join("bin/additions");
    hosts.libvirt(B).virsh(&["undefine", DOMAIN]).ok();
    run_firmware(&hosts, A, &[fs::read(TEMPLATE).unwrap(), Vec::new()]);
    super::wait_replicated(&hosts, A);

    // A definition that the older libvirt really cannot take does not hold the files up.
    fs::write(&additions, OF_NO_LIBVIRT_YET).unwrap();
    set_title(&hosts, A, "newer");
    let [nvram, _] = state_files(&hosts, A);
    let nvram = File::options().write(true).open(nvram).unwrap();
    for entry in [b"first", b"other"] {
        nvram.write_all_at(entry, 200_000).unwrap();
        wait_until("the variables follow", 3 * LIMIT, || {
            state(&hosts, A) == state(&hosts, B)
        });
    }
    assert!(!definition(&hosts, B).contains("newer"));
    assert_contains!(hosts.adm(A, &["move", RES, NAMES[B]]).exits(4), "future");

    fs::write(&additions, OF_DEBIAN_13).unwrap();
    hosts.adm(A, &["move", RES, NAMES[B]]).ok();
    assert_contains!(definition(&hosts, B), "<title>newer<");
}
