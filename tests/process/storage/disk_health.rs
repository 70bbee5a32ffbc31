//! Disks that die while they are idle, disks that become slow, and healthy ones that are only busy.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use nbd_frontend::ClientCommand;
use replicator::io::probe::read_path;
use test_common::TestDir;
use testkit::Random;
use testkit::nbd::Nbd;
use twinblk_api::Code;

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, RES, Setup, TIMEOUT};
use crate::support::fault_disks::{Fault, FaultDisk, can_run};
use crate::support::programs::{have, hold_for, now, program, wait_for};

const DEAD: &str = "W0431";
const SLOW: &str = "W0438";
const MINUTE: Duration = Duration::from_secs(60);
const ALL: std::ops::Range<usize> = 0..usize::MAX;

/// ext4 on a disk that can fail.
struct Filesystem {
    at: PathBuf,
    disk: FaultDisk,
}

impl Filesystem {
    fn mount(at: &Path) -> Self {
        fs::create_dir_all(at).unwrap();
        let image = at.with_extension("raw");
        let disk = FaultDisk::start(image.clone(), 16 << 20).unwrap();
        wait_for("the disk exists", TIMEOUT, || {
            disk.is_mounted().then_some(())
        });
        let [image, directory] = [&*image, at].map(|path| path.to_str().unwrap());
        program(
            "mkfs.ext4",
            &["-q", "-b4096", "-O^has_journal", "-d", directory, image],
        )
        .ok();
        program(
            "mount",
            &["-o", "loop,noatime,errors=continue", image, directory],
        )
        .ok();
        // The loop device would answer from the page cache of its file.
        let device = program("findmnt", &["-no", "SOURCE", directory]).stdout;
        program("losetup", &["--direct-io=on", device.trim()]).ok();
        Self {
            at: at.to_owned(),
            disk,
        }
    }
}

impl Drop for Filesystem {
    fn drop(&mut self) {
        self.disk.heal();
        program("umount", &["--lazy", self.at.to_str().unwrap()]);
    }
}

fn serving() -> Cluster {
    let cluster = Setup::default().fault_disks().timing("relaxed").serving();
    cluster.wait_both_up_to_date(A);
    cluster
}

fn wait_on_both(cluster: &Cluster, node: usize, id: &str, words: &str) {
    cluster.wait_problem(node, id, words);
    cluster.wait_problem(1 - node, Code::PeerProblem.code(), words);
}

fn assert_no_alarm_for(cluster: &Cluster, time: Duration) {
    for _ in 0..time.as_secs() / 2 {
        testkit::wait::sleep(Duration::from_secs(2)).unwrap();
        for node in [A, B] {
            let mut problems = cluster.typed_status(node, None).unwrap().problems();
            problems.retain(|problem| problem.is_alarm());
            assert_eq!(problems, []);
        }
    }
}

#[test]
fn a_probe_reaches_the_disk_below_any_holes() {
    require!(can_run() && have(&["mkfs.ext4"]));
    let dir = TestDir::new("holes");
    let filesystem = Filesystem::mount(&dir.join("images"));
    let paths = ["empty", "sparse"].map(|name| filesystem.at.join(name));
    for (path, data) in paths.iter().zip([&[][..], &[1; 4096]]) {
        let file = File::create(path).unwrap();
        file.set_len(1 << 40).unwrap();
        file.write_all_at(data, 1 << 30).unwrap();
        file.sync_all().unwrap();
        read_path(path).unwrap();
    }
    filesystem.disk.break_bytes(Fault::Fail, ALL);
    for path in &paths {
        assert!(read_path(path).is_err(), "{path:?}");
    }
}

#[test]
fn idle_disks_that_fail_or_hang_are_problems_on_both_hosts_until_they_are_repaired_or_replaced() {
    require!(can_run());
    let cluster = serving();
    cluster
        .adm(A, &["set", &format!("{RES}.probe"), "false"])
        .ok();
    assert_no_alarm_for(&cluster, MINUTE / 6);
    let ([_, meta_of_a], [disk_of_b, _]) = (cluster.fault_disks(A), cluster.fault_disks(B));
    meta_of_a.break_bytes(Fault::Freeze, ALL);
    disk_of_b.break_bytes(Fault::Fail, ALL);
    assert_no_alarm_for(&cluster, MINUTE / 2);

    cluster
        .adm(A, &["set", &format!("{RES}.probe"), "true"])
        .ok();
    wait_on_both(&cluster, B, DEAD, "the disk of volume 0 on kvm-b");
    wait_on_both(&cluster, A, DEAD, "has not answered a test read");
    assert_contains!(cluster.adm(A, &["reexec"]).stderr, "have not ended");
    meta_of_a.heal();
    cluster.wait_no_problem(A, DEAD);
    for words in [&["detach", RES][..], &["move", RES, "kvm-b"]] {
        assert_contains!(cluster.adm(A, words).stderr, "the disk of kvm-b");
    }

    let pool = cluster.dir.join("pool");
    fs::create_dir(&pool).unwrap();
    let advice = cluster
        .wait_problem(A, Code::PeerProblem.code(), DEAD)
        .next
        .join("\n");
    cluster.follow(
        A,
        &advice.replace("PLACE", &format!("{} --yes", pool.display())),
        "twinadm replace-disk",
    );
    cluster.wait_no_problem(A, Code::PeerProblem.code());
    cluster.wait_both_up_to_date(A);
}

#[test]
fn idle_system_disks_that_fail_are_problems_on_both_hosts() {
    require!(can_run() && have(&["mkfs.ext4"]));
    let mut cluster = Setup::default().timing("relaxed").prepare();
    let systems = [B, ARBITRATOR].map(|node| Filesystem::mount(&cluster.state_dir(node)));
    cluster.bring_up().unwrap();
    cluster.wait_both_up_to_date(A);
    hold_for(Duration::from_secs(3), || {});
    for system in &systems {
        system.disk.break_bytes(Fault::Fail, ALL);
    }
    wait_on_both(&cluster, B, DEAD, "the system disk of kvm-b fails");
    for node in [A, B] {
        cluster.wait_problem(
            node,
            Code::PeerProblem.code(),
            "the system disk of the arbitrator fails",
        );
    }
}

#[test]
fn a_slow_disk_keeps_its_copy_and_stays_a_problem_after_a_restart() {
    require!(can_run());
    let mut cluster = serving();
    let view = cluster.wait_both_up_to_date(A)["view"].take();
    assert_no_alarm_for(&cluster, MINUTE / 3);
    // Without its past, a disk would be allowed this latency.
    let slow = Fault::Slow(Duration::from_millis(240));
    cluster.fault_disks(B)[0].break_bytes(slow, ALL);
    under_load(&cluster, A, COMMITS, || {
        wait_on_both(&cluster, B, SLOW, "is slow")
    });
    assert_eq!(cluster.wait_both_up_to_date(A)["view"], view);
    cluster.kill(B);
    // The kit heals the disks of a node that it kills.
    cluster.fault_disks(B)[0].break_bytes(slow, ALL);
    cluster.start(B).unwrap();
    cluster.follow_problem(B, SLOW, "twinadm detach");
}

/// Queue depth, length of a request, and how many of a hundred requests are reads and flushes.
type Load = (usize, u32, u64, u64);

const COMMITS: Load = (1, 4096, 0, 50);

fn under_load(
    cluster: &Cluster,
    node: usize,
    (depth, len, reads, flushes): Load,
    meanwhile: impl FnOnce(),
) {
    let mut nbd = Nbd::attach(&cluster.nbd_socket(node), RES, MINUTE).unwrap();
    let (data, mut random) = (&vec![7; len as usize], Random::new(1));
    let (is_over, begun) = (AtomicBool::new(false), now());
    thread::scope(|threads| {
        threads.spawn(|| {
            let mut in_flight = 0;
            while !is_over.load(Ordering::Relaxed) && now() - begun < 3 * MINUTE {
                let offset = random.below(nbd.size() / u64::from(len)) * u64::from(len);
                let command = match random.below(100) {
                    lot if lot < reads => ClientCommand::Read { offset, len },
                    lot if lot < reads + flushes => ClientCommand::Flush,
                    _ => ClientCommand::Write {
                        offset,
                        data,
                        fua: false,
                    },
                };
                nbd.submit(command).unwrap();
                nbd.send().unwrap();
                in_flight += 1;
                if in_flight == depth {
                    nbd.success().unwrap();
                    in_flight -= 1;
                }
            }
            (0..in_flight).for_each(|_| drop(nbd.success().unwrap()));
        });
        meanwhile();
        is_over.store(true, Ordering::Relaxed);
    });
    nbd.leave().unwrap();
}

/// The slower disk is the Secondary's at first, and then the Primary's. Both were far faster while they were idle, as
/// disks with a cache are.
#[test]
#[ignore = "takes half an hour"]
fn half_an_hour_of_saturation_on_unequal_disks_raises_no_warning() {
    require!(can_run());
    let cluster = serving();
    assert_no_alarm_for(&cluster, MINUTE / 2);
    for (node, millis) in [(A, 3), (B, 30)] {
        cluster.set_disk(node, Some(Fault::Slow(Duration::from_millis(millis))));
    }
    let loads = [
        (64, 4096, 0, 0),
        (8, 256 << 10, 0, 0),
        (32, 16 << 10, 70, 3),
        COMMITS,
        (16, 64 << 10, 30, 10),
    ];
    for primary in [A, B] {
        for load in loads.repeat(2) {
            under_load(&cluster, primary, load, || {
                assert_no_alarm_for(&cluster, MINUTE * 3 / 2)
            });
            let status = cluster.ask_status_of_all(B).unwrap();
            println!("{load:?} on node {primary}: {}", status["disks"]);
        }
        if primary == A {
            cluster.adm(A, &["move", RES, "kvm-b"]).ok();
            cluster.wait_both_up_to_date(B);
            for node in [A, B] {
                cluster.wait_no_problem(node, Code::PeerProblem.code());
            }
        }
    }
}
