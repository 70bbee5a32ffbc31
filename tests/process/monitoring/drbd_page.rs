//! The worked example of docs/drbd.md runs on a real cluster, which prints what the page shows.

use std::fs;

use test_common::files::edit;
use testkit::libvirt::{self, Libvirt};

use crate::support::cluster::{A, ARBITRATOR, B, RES, Setup, TIMEOUT};
use crate::support::programs::{poll, run, skip};

const PAGE: &str = include_str!("../../../docs/drbd.md");

const DISK_LEN: usize = 64 << 20;

/// Each command of the example, with its host and its output.
fn transcript() -> Vec<(usize, &'static str, String)> {
    let blocks = PAGE.split("```console\n").skip(1);
    let mut steps = Vec::new();
    for line in blocks.flat_map(|block| block.lines().take_while(|line| *line != "```")) {
        match line.split_once("# ") {
            Some(("kvm-a", command)) => steps.push((A, command, String::new())),
            Some(("kvm-b", command)) => steps.push((B, command, String::new())),
            _ => steps.last_mut().expect("a command").2 += &format!("{line}\n"),
        }
    }
    steps
}

/// The words of an output without figures, their units, paths, progress bars, and this test's limit of the resync.
/// The pools are left out, too, since they are those of this machine.
fn wording(output: &str) -> String {
    let is_fixed = |word: &&str| {
        let is_unit = word.contains("iB") || word.contains("/s");
        word.starts_with(char::is_alphabetic) && !is_unit && *word != "limit"
    };
    let lines = output.lines().filter(|line| !line.starts_with("pool "));
    Vec::from_iter(lines.flat_map(str::split_whitespace).filter(is_fixed)).join(" ")
}

#[test]
fn the_example_for_users_of_drbd_ends_with_a_protected_guest() {
    if libvirt::obstacle().is_some_and(|why| !skip(&why)) {
        return;
    }
    let setup = Setup::default().timing("default").tls("required");
    let mut cluster = setup.disk_len(DISK_LEN as u64).prepare();
    let libvirts = [A, B].map(|node| Libvirt::install(&mut cluster, node).unwrap());
    let (disk, data) = (cluster.disk(A), vec![0x5a; DISK_LEN]);
    fs::write(&disk, &data).unwrap();
    let source = format!("<source file='{}'/>", disk.display());
    let xml = format!("<disk type='file'>{source}<target dev='vda'/></disk>");
    libvirts[A].define("web", &xml);
    cluster.libvirts = libvirts.map(Some);
    // The resync must last until `status` has shown it.
    edit(&cluster.config_file(), |text| {
        text + "[resync]\nmax-rate = \"1MiB/s\"\n"
    });
    cluster.start_all(&[A, B, ARBITRATOR]);
    cluster.adm_on_both(&["status"]);

    for (node, command, shown) in transcript() {
        if command.contains("wait-sync") {
            cluster.adm_on_both(&["resync", RES, "--max-rate", "unlimited"]);
        }
        let line = format!("{command} 2>&1");
        let (shown, mut printed) = (wording(&shown), String::new());
        poll(TIMEOUT, || {
            printed = wording(&run(&mut cluster.shell(node, &line)).ok());
            (printed == shown || !command.contains("status")).then_some(())
        });
        assert_eq!(printed, shown, "{command}");
    }
    cluster.libvirt(A).virsh(&["start", "web"]).ok();
    cluster.adm(A, &["guest", "protect", "web"]).ok();
    cluster.wait_field(A, "/guest/state", "running");
    assert!(cluster.compare_disks() == data, "the guest's data are kept");
}
