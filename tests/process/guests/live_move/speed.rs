//! Benchmark: live migration through the tunnel and over plain TCP, between two network namespaces.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use test_common::files::{edit, open_for_writing};
use testkit::nbd::Nbd;
use testkit::network::Net;

use super::{BY_URI, host_file, migrate_by, table, wait_only_on, with_one_definition};
use crate::admin::adjust::write_resource;
use crate::guests::{DOMAIN, LIMIT};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{command_behind, now, run};

const MEMORY_MIB: u64 = 512;

/// The firmware uses both ends of the memory.
const UNFILLED_MIB: u64 = 20;

/// A second resource, whose replicated writes share the link with the memory.
const NEIGHBOR: &str = "vm-db";

const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// Boots the guest with more memory, and fills that, since QEMU does not send zeroes.
fn enlarge_guest(hosts: &Cluster) {
    for node in [A, B] {
        let file = host_file(hosts, node, "xml");
        edit(&file, |text| {
            text.replace(">65536<", &format!(">{}<", MEMORY_MIB << 10))
        });
        hosts
            .libvirt(node)
            .virsh(&["define", file.to_str().unwrap()])
            .ok();
    }
    hosts.adm(A, &["move", RES, NAMES[B], "--restart"]).ok();
    wait_only_on(hosts, B, 2);
    let process = Path::new("/proc").join(hosts.process(B).unwrap().to_string());
    let maps = fs::read_to_string(process.join("maps")).unwrap();
    let start = maps.lines().find_map(|line| {
        let (start, end) = line.split_once(" rw-p")?.0.split_once('-')?;
        let [start, end] = [start, end].map(|it| u64::from_str_radix(it, 16).unwrap());
        (end - start == MEMORY_MIB << 20).then_some(start)
    });
    let (memory, bytes) = (open_for_writing(process.join("mem")), vec![0x5a; 1 << 20]);
    for mib in UNFILLED_MIB..MEMORY_MIB - UNFILLED_MIB {
        memory
            .write_all_at(&bytes, start.unwrap() + (mib << 20))
            .unwrap();
    }
}

/// Seconds that both daemons have spent in user and in kernel mode.
fn processor_time(hosts: &Cluster) -> [f64; 2] {
    let stats =
        [A, B].map(|it| fs::read_to_string(format!("/proc/{}/stat", hosts.pid(it))).unwrap());
    let ticks = |stat: &str, field| stat.split(' ').nth(field).unwrap().parse::<f64>().unwrap();
    [13, 14].map(|field| stats.iter().map(|it| ticks(it, field)).sum::<f64>() / 100.0)
}

/// Migrates the guest from `source`, and returns the rate in MiB/s, as QEMU has measured it.
fn migrate(hosts: &Cluster, source: usize) -> f64 {
    hosts.adm(source, &["move", RES, NAMES[1 - source]]).ok();
    let job = hosts
        .libvirt(source)
        .virsh(&["domjobinfo", DOMAIN, "--completed", "--rawstats"])
        .ok();
    let rate = job.lines().find_map(|it| it.strip_prefix("memory_bps:"));
    rate.unwrap().trim().parse::<f64>().unwrap() / f64::from(1 << 20)
}

/// Migrates the guest there and back, prints a line, and returns the mean rate.
fn measure(hosts: &Cluster, neighbor: &mut Nbd, label: &str) -> f64 {
    let (before, mut latencies) = (processor_time(hosts), Vec::new());
    let [there, back] = thread::scope(|scope| {
        let moves = scope.spawn(|| [B, A].map(|source| migrate(hosts, source)));
        while !moves.is_finished() {
            let began = now();
            neighbor.write(0, &[1; 4096]).unwrap();
            latencies.push(now() - began);
            thread::park_timeout(WRITE_INTERVAL);
        }
        moves.join().unwrap()
    });
    let [user, kernel] = [0, 1].map(|mode| processor_time(hosts)[mode] - before[mode]);
    latencies.sort();
    let slow = latencies[latencies.len() * 99 / 100];
    println!(
        "  {label:6} {there:5.0} and {back:5.0} MiB/s; daemons: {user:.2} s user, {kernel:.2} s kernel; \
         p99 of a replicated write: {slow:.1?}"
    );
    (there + back) / 2.0
}

#[test]
#[ignore = "a benchmark; TWINBLK_TEST_PROGRAMS names the directory of a release build"]
fn migration_speed() {
    let Some(hosts) = Setup::default()
        .timing("default")
        .running_apart(&table("peer", ""))
    else {
        return;
    };
    let hosts = with_one_definition(hosts);
    let cluster = &hosts;
    enlarge_guest(&hosts);
    write_resource(cluster, NEIGHBOR);
    for verb in ["adjust", "create-md", "up"] {
        cluster.adm_on_both(&[verb, NEIGHBOR]);
    }
    cluster.adm(A, &["primary", NEIGHBOR]).ok();
    cluster.adm(A, &["wait-sync", NEIGHBOR]).ok();
    let socket = cluster
        .nbd_socket(A)
        .with_file_name(format!("{NEIGHBOR}.sock"));
    let mut neighbor = Nbd::attach(&socket, NEIGHBOR, LIMIT).unwrap();
    for link in [None, Some("10gbit"), Some("2500mbit"), Some("1gbit")] {
        if let Some(rate) = link {
            let device = Net::Backplane.name();
            let limit =
                format!("qdisc replace dev {device} root tbf rate {rate} burst 1m latency 100ms");
            for node in [A, B] {
                run(command_behind(&cluster.host_prefix(node), "tc").args(limit.split(' '))).ok();
            }
        }
        println!("link: {}", link.unwrap_or("unlimited"));
        migrate_by(&hosts, BY_URI, "--migrateuri tcp://{address}");
        let plain = measure(&hosts, &mut neighbor, "TCP");
        migrate_by(&hosts, "peer", "");
        println!(
            "  ratio  {:.2}",
            measure(&hosts, &mut neighbor, "tunnel") / plain
        );
    }
    wait_only_on(&hosts, B, 2);
}
