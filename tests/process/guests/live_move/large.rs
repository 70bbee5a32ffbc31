//! Live migration of a guest whose memory takes long to free.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use test_common::files::{edit, open_for_writing};
use testkit::guest::SlowExit;

use super::{DIRECT, begin_move, host_file, wait_only_on};
use crate::guests::LIMIT;
use crate::guests::pause::with_longest_pause;
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{hold_for, run, wait_until};

/// The firmware uses both ends of the memory, and the end of its part below 4 GiB.
const FIRMWARE_MIB: u64 = 20;
const LOW_MEMORY_MIB: u64 = 2048;

const MEMFD: &str = "<memoryBacking><source type='memfd'/><access mode='shared'/></memoryBacking>";

fn exists(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

/// Moves the guest from `kvm-a` and back, while its first process does not finish its exit.
pub(super) fn a_slow_exit_delays_only_the_way_back(hosts: &Cluster) {
    let old = hosts.process(A).unwrap();
    let delay = SlowExit::of(old).unwrap();
    assert_contains!(begin_move(hosts).join().unwrap().exits(0), "and runs there");
    wait_only_on(hosts, B, 1);
    assert!(exists(old));
    assert_eq!(hosts.guest(A).unwrap()["node"], NAMES[B]);

    let mut back = hosts.adm_command(B, &["move", RES, NAMES[A]]);
    let back = thread::spawn(move || run(&mut back));
    hold_for(Duration::from_secs(4), || assert!(!back.is_finished()));
    drop(delay);
    assert_contains!(
        back.join().unwrap().exits(0),
        "has freed the memory",
        "and runs there"
    );
    wait_only_on(hosts, A, 1);
    let logs = hosts.logs();
    assert!(
        !logs.contains("SIGKILL") && !logs.contains("guest killed"),
        "{logs}"
    );
}

/// Boots the guest on the other host than `source` with this much memory in a memfd, and fills that.
pub(super) fn reboot_with(hosts: &Cluster, source: usize, memory_mib: u64, boots: u32) {
    for node in [A, B] {
        let file = host_file(hosts, node, "xml");
        edit(&file, |text| {
            let (from, to) = (text.find("<memory ").unwrap(), text.find("<vcpu").unwrap());
            format!(
                "{}<memory unit='MiB'>{memory_mib}</memory>{MEMFD}{}",
                &text[..from],
                &text[to..]
            )
        });
        hosts
            .libvirt(node)
            .virsh(&["define", file.to_str().unwrap()])
            .ok();
    }
    let target = 1 - source;
    hosts
        .adm(source, &["move", RES, NAMES[target], "--restart"])
        .ok();
    wait_only_on(hosts, target, boots);
    let files = fs::read_dir(format!("/proc/{}/fd", hosts.process(target).unwrap())).unwrap();
    let mut files = files.flatten().map(|it| it.path());
    let memory = files.find(|it| fs::metadata(it).is_ok_and(|it| it.len() == memory_mib << 20));
    let (memory, bytes) = (open_for_writing(memory.unwrap()), vec![0x5a; 1 << 20]);
    let firmware = LOW_MEMORY_MIB - FIRMWARE_MIB..LOW_MEMORY_MIB;
    for mib in (FIRMWARE_MIB..memory_mib - FIRMWARE_MIB).filter(|it| !firmware.contains(it)) {
        memory.write_all_at(&bytes, mib << 20).unwrap();
    }
}

#[test]
#[ignore = "needs 17 GiB of memory, and minutes"]
fn the_pause_of_a_migration_does_not_grow_with_the_memory() {
    let Some(hosts) = Setup::default().timing("default").live(DIRECT) else {
        return;
    };
    let [small, large] = [(256, 2), (8192, 3)].map(|(memory_mib, boots)| {
        reboot_with(&hosts, A, memory_mib, boots);
        let mut pauses = [B, A, B].map(|source| {
            let (old, words) = (
                hosts.process(source).unwrap(),
                ["move", RES, NAMES[1 - source]],
            );
            let (_, pause) = with_longest_pause(&hosts, || hosts.adm(source, &words).ok());
            wait_until("the memory is free", 3 * LIMIT, || !exists(old));
            pause
        });
        wait_only_on(&hosts, A, boots);
        println!("{memory_mib} MiB: the guest did not write for {pauses:.2?}");
        pauses.sort();
        pauses[1]
    });
    assert!(large <= 2 * small, "medians: {small:?} and {large:?}");
}
