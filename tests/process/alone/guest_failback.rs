//! Several guests on each host: one host dies, and comes back. Each host has a network namespace of its own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use test_common::files::edit;

use crate::admin::adjust::write_resource;
use crate::guests::plain::Plain;
use crate::guests::{DOMAIN, LIMIT, is_running, serve_guest, write_boot_sector};
use crate::support::cgroups::Hierarchy;
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{have, have_own_hosts, now, program, wait_for};

/// Like [`crate::guests::BOOT`], but it obeys the power button, and writes only at each sixteenth tick: several of
/// these guests leave the processors to others.
const POLITE: &[u8] = &[
    0xfa, // cli
    0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xc0, 0x8e, 0xd0, // ax = ds = es = ss = 0
    0xbc, 0x00, 0x7c, // mov sp, 0x7c00
    0xfb, 0xfc, // sti; cld
    0xb4, 0x42, 0xbe, 0x48, 0x7c, 0xcd, 0x13, // read sector 1 to 0x7e00
    0x66, 0xff, 0x06, 0x00, 0x7e, // inc dword [0x7e00]
    0xb8, 0x00, 0x43, 0xbe, 0x48, 0x7c, 0xcd, 0x13, // write: write it
    0x52, // again: push dx
    0xba, 0x02, 0x06, 0xb8, 0x00, 0x01, 0xef, // enable the power button in PM1_EN
    0xb2, 0x00, 0xed, 0xf6, 0xc4, 0x01, // is it pressed, by PM1_STS?
    0x74, 0x06, // if not, skip the next three
    0xb2, 0x04, 0xb8, 0x00, 0x20, 0xef, // switch off, by PM1_CNT
    0x5a, 0xf4, // pop dx; hlt
    0x66, 0xff, 0x06, 0x04, 0x7e, // inc dword [0x7e04]
    0xf6, 0x06, 0x04, 0x7e, 0x0f, 0x75, 0xdc, // if it is no multiple of 16: jmp again
    0xeb, 0xd2, // jmp write
    16, 0, 1, 0, 0x00, 0x7e, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, // one sector, number 1
];

/// The guests of `kvm-a`, and those of `kvm-b`.
type Homes<'a> = [&'a [&'a str]; 2];

const TWO_EACH: Homes = [&[DOMAIN, "mail"], &["shop", "wiki"]];
const TEN_EACH: Homes = [
    &[DOMAIN, "a1", "a2", "a3", "a4", "a5", "a6", "a7", "a8", "a9"],
    &["b0", "b1", "b2", "b3", "b4", "b5", "b6", "b7", "b8", "b9"],
];

const ON_DEMOTE: &str = "shutdown:5s,destroy";

/// Lines of a resource's table.
const PREFERS: [&str; 2] = [
    "prefer = \"kvm-a\"\nhold-down = \"500ms\"\n",
    "prefer = \"kvm-b\"\nhold-down = \"500ms\"\n",
];

/// Instead of that hold-down: longer than the resync and the first guest's shutdown, so that it can be told from them.
const HOLD_DOWN_LONG: Duration = Duration::from_secs(30);

fn resource_of(guest: &str) -> &str {
    match guest {
        DOMAIN => RES,
        _ => guest,
    }
}

/// Each guest with its home, but for the one that every cluster has.
fn further(homes: Homes<'_>) -> impl Iterator<Item = (usize, &str)> {
    let all = [A, B].map(|home| homes[home].iter().map(move |guest| (home, *guest)));
    all.into_iter().flatten().filter(|(_, it)| *it != DOMAIN)
}

/// Writes the file of a guest's resource, which prefers `home`.
fn write_preferring(hosts: &Cluster, guest: &str, home: usize) {
    write_resource(hosts, guest);
    let file = hosts.dir.join("etc/resources.d");
    let file = file.join(format!("{guest}.toml"));
    let head = format!("[resource.{guest}]\n");
    edit(&file, |text| {
        text.replace(&head, &(head.clone() + PREFERS[home]))
    });
}

/// The replica on `node` of the volume that belongs to this guest.
fn disk(hosts: &Cluster, node: usize, guest: &str) -> PathBuf {
    match guest {
        DOMAIN => hosts.disk(node),
        _ => {
            let file = format!("{}-{guest}.img", NAMES[node]);
            hosts.dir.join(file)
        }
    }
}

/// Both hosts with their guests under libvirt. Each guest is at home.
fn under_libvirt(homes: Homes) -> Option<Cluster> {
    let setup = Setup::default().resource(PREFERS[A]);
    let table = format!("on-demote = \"{ON_DEMOTE}\"\n");
    let hosts = setup.booting(&table, POLITE, true)?;
    for (home, guest) in further(homes) {
        write_preferring(&hosts, guest, home);
        serve_guest(&hosts, home, guest, &table, Some(POLITE));
    }
    Some(hosts)
}

/// Like [`under_libvirt`], with plain QEMU processes, which cost less. The kernel is their observer, and misses no
/// moment: each process holds its guest's lock for as long as it exists, and one that does not get it says so in
/// the file `twice`.
fn without_libvirt(homes: Homes) -> Option<Cluster> {
    if !(have(&["flock"]) && have_own_hosts()) {
        return None;
    }
    // Ten guests that boot at once keep two cores busy for longer than a lease of `fast`.
    let setup = Setup::default().resource(PREFERS[A]).timing("default");
    let mut hosts = setup.own_hosts().plain(Hierarchy::None)?;
    for (home, guest) in further(homes) {
        write_preferring(&hosts, guest, home);
    }
    let dir = hosts.dir.display();
    for domain in homes.concat() {
        let observed =
            format!("exec 9> {dir}/{domain}.lock; flock -n 9 || echo {domain} >> {dir}/twice");
        let guest = Plain {
            resource: resource_of(domain),
            domain,
            on_demote: ON_DEMOTE,
            before: &observed,
        };
        let file = format!("{dir}/etc/resources.d/{}.toml", guest.resource);
        let text = fs::read_to_string(&file).unwrap();
        let long = format!("{}s", HOLD_DOWN_LONG.as_secs());
        fs::write(&file, text.replace("500ms", &long)).unwrap();
        guest.configure(&hosts);
    }
    for node in [A, B] {
        for (_, guest) in further(homes) {
            hosts.adm(node, &["create-md", guest]).ok();
        }
        for guest in homes.concat() {
            write_boot_sector(&disk(&hosts, node, guest), POLITE);
        }
    }
    hosts.bring_up().unwrap();
    for (home, guest) in further(homes) {
        hosts.adm_on_both(&["up", guest]);
        hosts.adm(home, &["primary", guest]).ok();
    }
    Some(hosts)
}

/// The guests that run on `node`, with their processes.
fn running(hosts: &Cluster, node: usize) -> BTreeMap<String, i32> {
    let named = |pid: i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line).into_owned();
        let (name, _) = line.split_once("guest=")?.1.split_once([',', '\0'])?;
        is_running(pid).then(|| (name.to_owned(), pid))
    };
    let all = hosts.processes(node, "").into_iter();
    all.filter_map(named).collect()
}

/// Waits until exactly these guests run on `kvm-a` and on `kvm-b`, and returns the processes of the latter. Checks
/// meanwhile that no guest runs twice.
#[track_caller]
fn wait_where(hosts: &Cluster, wanted: Homes) -> BTreeMap<String, i32> {
    // They go home one after the other.
    let limit = 3 * LIMIT * u32::try_from(wanted[A].len().max(2)).unwrap();
    wait_for("each guest is where it should be", limit, || {
        let found = [A, B].map(|node| running(hosts, node));
        for (guest, there) in &found[B] {
            // A guest may have moved between the two looks.
            let here = found[A].get(guest).filter(|pid| is_running(**pid));
            assert_eq!(here, None, "{guest}, {there}");
        }
        let is_there = |node: usize| {
            let mut names = wanted[node].to_vec();
            names.sort_unstable();
            found[node].keys().eq(names)
        };
        let are_there = is_there(A) && is_there(B);
        let [_, there] = found;
        are_there.then_some(there)
    })
}

/// Waits until the replicas on `node` show that these guests have booted so many times.
#[track_caller]
fn wait_boots(hosts: &Cluster, node: usize, guests: &[&str], boots: u32) {
    for guest in guests {
        let disk = File::open(disk(hosts, node, guest)).unwrap();
        wait_for(&format!("{guest} has booted"), 3 * LIMIT, || {
            let mut word = [0; 4];
            disk.read_exact_at(&mut word, 512).unwrap();
            (u32::from_le_bytes(word) == boots).then_some(())
        });
    }
}

/// Story: a host dies with all its guests. They boot beside those of the other host, which notice nothing. When the
/// host is back and has what it missed, its guests go home, one after the other. Returns the time from the host's
/// return until the first one had left.
fn die_and_return(hosts: &mut Cluster, homes: Homes) -> Duration {
    let [ours, theirs] = homes;
    let before = wait_where(hosts, homes);
    wait_boots(hosts, A, ours, 1);
    wait_boots(hosts, B, theirs, 1);
    let all = homes.concat();
    for guest in &all {
        let words = ["wait-sync", resource_of(guest)];
        hosts.adm(A, &words).ok();
    }

    let died = now();
    hosts.lose(A);
    let mut beside = wait_where(hosts, [&[], &all]);
    wait_boots(hosts, B, ours, 2);
    println!("all had booted on kvm-b after {:.1?}", died.elapsed());
    let visitors = beside.clone();
    beside.retain(|guest, _| theirs.contains(&guest.as_str()));
    assert_eq!(beside, before, "the same processes");

    hosts.regain(A);
    let returned = now();
    wait_for("the first one leaves", 6 * LIMIT, || {
        visitors.values().find(|pid| !is_running(**pid))
    });
    let held = returned.elapsed();
    assert_eq!(wait_where(hosts, homes), before);
    // They count on from a sector that only the resync has brought to kvm-a.
    wait_boots(hosts, A, ours, 3);
    println!("all had booted at home after {:.1?}", returned.elapsed());
    wait_boots(hosts, B, theirs, 1);
    held
}

#[test]
fn guests_of_a_dead_host_join_those_of_the_other_and_go_home_when_it_is_back() {
    if let Some(mut hosts) = under_libvirt(TWO_EACH) {
        die_and_return(&mut hosts, TWO_EACH);
    }
}

#[test]
#[ignore = "takes minutes: cargo xtask test ten_guests --ignored"]
fn ten_guests_of_a_dead_host_join_ten_others_and_go_home() {
    let Some(mut hosts) = without_libvirt(TEN_EACH) else {
        return;
    };
    let held = die_and_return(&mut hosts, TEN_EACH);
    assert!(held >= HOLD_DOWN_LONG, "{held:?}");
    let twice = fs::read_to_string(hosts.dir.join("twice"));
    assert_eq!(twice.ok(), None);
    // The observer was awake.
    let lock = hosts.dir.join("a1.lock").display().to_string();
    program("flock", &["-n", &lock, "true"]).exits(1);
}
