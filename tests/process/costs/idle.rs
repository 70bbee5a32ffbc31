//! What an idle cluster costs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::admin::adjust::write_resource;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, Setup, TIMEOUT};
use crate::support::programs::{hold_for, now, poll, wait_for};

const MIB: u64 = 1 << 20;
/// A bit for each 4 KiB of 1 TiB.
const BITMAP: u64 = 32 * MIB;
/// A debug build has three times the code, whose pages count as resident though they belong to the page cache.
const ARBITRATOR_MAX: u64 = if cfg!(debug_assertions) { 20 } else { 10 } * MIB;
const ARBITRATOR_UNSHARED_MAX: u64 = 3 * MIB;

/// A daemon with one volume of 1 TiB stays within 64 MiB and its bitmap, and a release build of the arbitrator within
/// 10 MiB.
#[test]
fn an_idle_terabyte_costs_its_bitmap_and_little_more() {
    let mut cluster = Setup::default()
        .disk_len(1 << 40)
        .timing("default")
        .prepare();
    start_arbitrator_from_copy(&mut cluster);
    cluster.bring_up().unwrap();
    for node in [A, B] {
        let resident = resident(cluster.pid(node));
        assert!(resident <= 64 * MIB + BITMAP, "{} MiB", resident / MIB);
    }
    assert_arbitrator_is_small(&cluster);
}

/// A file that was written in large pieces, as by a linker, is cached in large pieces, and newer kernels map a whole one
/// when a byte of it is used. A copy that is written page by page shows what the program touches.
pub(crate) fn start_arbitrator_from_copy(cluster: &mut Cluster) {
    let copy = cluster.dir.join("twinblk-arbitrator");
    cluster.start_with(ARBITRATOR, |original| {
        let copied = Command::new("dd")
            .arg(format!("if={}", original.get_program().display()))
            .arg(format!("of={}", copy.display()))
            .args(["bs=4096", "status=none"])
            .status();
        assert!(copied.unwrap().success());
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o755)).unwrap();
        let mut command = Command::new(&copy);
        command.args(original.get_args());
        *original = command;
        original
    });
}

#[track_caller]
pub(crate) fn assert_arbitrator_is_small(cluster: &Cluster) {
    let pid = cluster.pid(ARBITRATOR);
    let (all, own) = (resident(pid), unshared(pid));
    let figures = format!("VmRSS {} KiB, RssAnon {} KiB", all / 1024, own / 1024);
    println!("{figures}");
    assert!(
        all < ARBITRATOR_MAX && own < ARBITRATOR_UNSHARED_MAX,
        "{figures}"
    );
}

/// Resources that nobody uses, as on a host with many guests by night.
const QUIET: usize = 16;
/// Maximum number of wake-ups per second of all threads of a daemon with these resources. Each resource would
/// cost 7 if its pings and snapshots were not handled together with those of the others.
const WAKES_MAX: u64 = 80;

/// How often a takeover is measured: on a busy machine it may need more than one round.
const TAKEOVERS: usize = 3;

/// What a daemon does by itself does not grow with the number of its resources. When their host dies, one round of
/// votes moves all of them.
#[test]
fn idle_resources_are_looked_after_and_taken_over_together() {
    let mut cluster = Setup::default().timing("default").serving();
    let names: Vec<String> = (0..QUIET).map(|nr| format!("quiet-{nr}")).collect();
    for name in &names {
        write_resource(&cluster, name);
    }
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for node in [A, B] {
        cluster.adm(node, &["adjust"]).ok();
        for name in &names {
            cluster.adm(node, &["create-md", name]).ok();
        }
        cluster.adm(node, &[&["up"], &names[..]].concat()).ok();
    }
    let writes = |cluster: &Cluster| sleeps(cluster.pid(ARBITRATOR), "store");
    let before = writes(&cluster);
    for name in &names {
        cluster.adm(A, &["primary", name]).ok();
    }
    // The rounds that close the first write epochs come a second later, or more on a busy machine.
    let look = Duration::from_secs(3);
    hold_for(look, || {});
    let mut seen = Vec::new();
    let is_calm = (0..5).any(|_| {
        let before = wakes(cluster.pid(A));
        hold_for(look, || {});
        let count = wakes(cluster.pid(A)).saturating_sub(before) / look.as_secs();
        seen.push(count);
        count <= WAKES_MAX
    });
    assert!(is_calm, "{seen:?} a second");

    // They became Primary one after the other, and the arbitrator wrote for each.
    let one_by_one = writes(&cluster) - before;
    let (mut primary, mut seen) = (A, Vec::new());
    let is_one_round = (0..TAKEOVERS).any(|_| {
        let survivor = 1 - primary;
        if cluster.process_id(survivor).is_none() {
            cluster.start(survivor).unwrap();
        }
        cluster.adm(primary, &["wait-sync", "all"]).ok();
        let before = writes(&cluster);
        cluster.kill(primary);
        let mut served = 0;
        poll(TIMEOUT, || {
            let status = cluster.ask_status_of_all(survivor)?;
            let resources = status["resources"].as_array()?.iter();
            served = resources.filter(|it| it["role"] == "Primary").count();
            (served > QUIET).then_some(())
        });
        assert_eq!(served, QUIET + 1, "the other node serves all of them");
        primary = survivor;
        let together = writes(&cluster) - before;
        seen.push(together);
        together < one_by_one / 3
    });
    assert!(is_one_round, "{seen:?}, one by one {one_by_one}");
}

/// Longer than two checks of a guest are apart. A `virsh` for each took a third of a core on a host with 50 guests.
const CALM: Duration = Duration::from_secs(11);

/// What waits for a change instead ends with the daemon, even if that is killed.
#[test]
fn a_guest_that_just_runs_needs_no_virsh() {
    let setup = Setup::default().timing("default");
    let Some(mut hosts) = setup.running("") else {
        return;
    };
    let mut last = (0, now());
    wait_for("no process is started", 6 * CALM, || {
        let ticks = ticks_of_children(hosts.pid(A));
        if ticks != last.0 {
            last = (ticks, now());
        }
        (now() - last.1 >= CALM).then_some(())
    });
    let waiting = children(hosts.pid(A), "virsh");
    assert!(!waiting.is_empty());
    hosts.kill(A);
    // The guest lives for two more seconds. Its end would be such a change.
    wait_for("virsh ends", Duration::from_secs(1), || {
        let has_ended = |it: &PathBuf| fs::read(it.join("cmdline")).unwrap_or_default().is_empty();
        waiting.iter().all(has_ended).then_some(())
    });
}

/// The directories in `/proc` of the processes called `name` that this one has started.
fn children(pid: u32, name: &str) -> Vec<PathBuf> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let lists = threads
        .flatten()
        .map(|it| fs::read_to_string(it.path().join("children")).unwrap_or_default());
    let is_called =
        |it: &PathBuf| fs::read_to_string(it.join("comm")).is_ok_and(|it| it.trim() == name);
    let pids = lists.collect::<Vec<_>>().concat();
    let all = pids
        .split_whitespace()
        .map(|pid| Path::new("/proc").join(pid));
    all.filter(is_called).collect()
}

/// CPU time of a process's children that have ended, in clock ticks.
fn ticks_of_children(pid: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, fields) = stat.rsplit_once(')').unwrap();
    // The first one is field 3, and these are 16 and 17.
    let ticks = fields.split_whitespace().skip(13).take(2);
    ticks.map(|it| it.parse::<u64>().unwrap()).sum()
}

/// Number of times that threads of a process have gone to sleep, and so were woken.
fn wakes(pid: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    // One that ends meanwhile is not counted.
    let counts = threads.flatten().filter_map(|it| sleeps_of(&it.path()));
    counts.sum()
}

/// Number of times that the thread with this name has gone to sleep.
pub(crate) fn sleeps(pid: u32, name: &str) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let mut threads = threads.flatten().map(|it| it.path());
    let is_called =
        |it: &PathBuf| fs::read_to_string(it.join("comm")).is_ok_and(|it| it.trim() == name);
    let thread = threads.find(is_called).expect("it runs");
    sleeps_of(&thread).expect("it still runs")
}

/// `None` if the thread has ended. `thread`: its directory in `/proc`.
fn sleeps_of(thread: &Path) -> Option<u64> {
    let status = fs::read_to_string(thread.join("status")).ok()?;
    let mut lines = status.lines();
    let count = lines.find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    Some(count.unwrap().trim().parse().unwrap())
}

/// VmRSS in bytes.
pub(crate) fn resident(pid: u32) -> u64 {
    memory(pid, "VmRSS:")
}

/// The most that [`resident`] has been.
pub(crate) fn resident_max(pid: u32) -> u64 {
    memory(pid, "VmHWM:")
}

/// The part of [`resident`] that each process has for itself: the program is in memory once for all that run it.
pub(crate) fn unshared(pid: u32) -> u64 {
    memory(pid, "RssAnon:")
}

fn memory(pid: u32, kind: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(kind))
        .unwrap();
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().unwrap();
    kib * 1024
}
