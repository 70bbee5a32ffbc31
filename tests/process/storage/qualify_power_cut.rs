//! `qualify --power-cut` against a host whose pool and state directory are on ext4, on a disk with a volatile cache.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use test_common::TestDir;
use test_common::files::open_for_writing;
use testkit::Random;
use testkit::writer::Writer;

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::fault_disks::{Fault, FaultDisk, SECTOR_LEN, can_run};
use crate::support::programs::{have, now, program, wait_for, wait_until};

const SCRATCH: &str = "twinblk-qualify";
/// qualify wants 1 GiB free. Only the blocks that are written take memory.
const DISK_LEN: usize = 1280 << 20;
const RUN_TIMEOUT: Duration = Duration::from_secs(150);

fn has_prerequisites() -> bool {
    can_run() && have(&["mkfs.ext4", "losetup"])
}

/// A pair whose `kvm-b` can lose power.
struct Site {
    cluster: Cluster,
    disk: FaultDisk,
    run: Option<Child>,
    dir: TestDir,
}

impl Site {
    fn new() -> Self {
        let cluster = Setup::default()
            .timing("default")
            .disk_len(16 << 20)
            .prepare();
        let dir = TestDir::new("plug");
        let disk = FaultDisk::start(dir.join("disk"), DISK_LEN).unwrap();
        wait_until("the disk is there", TIMEOUT, || disk.is_mounted());
        let mut site = Self {
            cluster,
            disk,
            run: None,
            dir,
        };
        let image = site.dir.join("disk");
        let lazy = "lazy_journal_init=1,nodiscard";
        let words = ["-qF", "-b", "4096", "-E", lazy, image.to_str().unwrap()];
        program("mkfs.ext4", &words).ok();
        fs::create_dir_all(site.cluster.state_dir(B)).unwrap();
        site.mount();
        for node in [A, B] {
            fs::create_dir_all(site.pool(node)).unwrap();
        }
        site.cluster.bring_up().unwrap();
        site
    }

    fn drained() -> Self {
        let site = Self::new();
        site.cluster.adm(B, &["node", "drain", "kvm-b"]).ok();
        site
    }

    fn mount_point(&self) -> String {
        self.cluster.state_dir(B).display().to_string()
    }

    fn mount(&self) {
        let image = self.dir.join("disk");
        let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
        posix_fadvise(File::open(&image).unwrap(), 0, 0, advice).unwrap();
        let (image, at) = (image.to_str().unwrap(), self.mount_point());
        program("mount", &["-o", "loop,noinit_itable", image, &at]).ok();
    }

    fn pool(&self, node: usize) -> PathBuf {
        self.cluster.state_dir(node).join("pool")
    }

    /// Starts the command, and waits until it asks for the plug.
    fn start(&mut self) {
        let mut command = self.cluster.adm_command(A, &["qualify", "--yes"]);
        command.args(["--power-cut", "kvm-b", "-o", "json"]);
        for node in [A, B] {
            let pool = format!("{}:{}", NAMES[node], self.pool(node).display());
            command.args(["--pool", &pool]);
        }
        let output = |name| File::create(self.dir.join(name)).unwrap();
        command.stdout(output("stdout")).stderr(output("stderr"));
        self.run = Some(command.stdin(Stdio::null()).spawn().unwrap());
        self.wait_told("pull the plug of kvm-b now");
    }

    fn printed(&self) -> String {
        let read = |name| fs::read_to_string(self.dir.join(name)).unwrap();
        read("stderr") + &read("stdout")
    }

    fn wait_told(&mut self, words: &str) {
        wait_until(words, RUN_TIMEOUT, || {
            let ended = self.run.as_mut().unwrap().try_wait().unwrap();
            let printed = self.printed();
            assert!(ended.is_none() || printed.contains(words), "{printed}");
            printed.contains(words)
        });
    }

    fn scratch(&self) -> Value {
        let question = json!({ "verb": "status", "resource": SCRATCH });
        self.cluster.ask_json(A, &question).unwrap()["resources"][0].take()
    }

    /// Waits until the command has had time to confirm a vote that is newer than the present one.
    fn wait_for_votes(&self) {
        let view = || self.scratch()["view"].as_u64();
        let wanted = wait_for("the view is known", TIMEOUT, view) + 6;
        wait_until("votes are taken", RUN_TIMEOUT, || view() >= Some(wanted));
    }

    /// Waits until the command writes records again, so that a cut finds some that only FUA has made durable.
    fn wait_for_records(&self) {
        let written = || {
            self.scratch()["volumes"][0]["statistics"]["written_bytes"]
                .as_u64()
                .unwrap()
        };
        let wanted = written() + 150 * 4096;
        wait_until("records are written", RUN_TIMEOUT, || written() >= wanted);
    }

    /// The host falls silent, and its disk loses its cache. Then it boots.
    fn cut_power(&mut self) {
        self.disk.break_bytes(Fault::Freeze, 0..usize::MAX);
        self.cluster.signal(B, Signal::SIGSTOP);
        self.disk.cut_power(SECTOR_LEN, || false);
        self.wait_told("kvm-b is gone");
        // What the filesystem still has in memory is lost with the host.
        self.disk.break_bytes(Fault::Swallow, 0..usize::MAX);
        self.cluster.kill(B);
        wait_until("the filesystem is unmounted", TIMEOUT, || {
            program("umount", &[&self.mount_point()]).code == Some(0)
        });
        // The mount namespaces of other tests have copied the mount, and keep its page cache until its directory goes.
        fs::remove_dir_all(self.mount_point()).unwrap();
        fs::create_dir(self.mount_point()).unwrap();
        let image = self.dir.join("disk").display().to_string();
        wait_until("the loop device is gone", TIMEOUT, || {
            program("losetup", &["--associated", &image])
                .ok()
                .is_empty()
        });
        self.disk.heal();
        self.disk.ignore_flushes(false);
        self.mount();
        self.boot();
    }

    fn boot(&mut self) {
        self.cluster.lose_caches(&[B], &mut Random::new(1));
        self.cluster.start(B).unwrap();
    }

    fn wait_for_exit(&mut self, code: i32) {
        let run = self.run.as_mut().unwrap();
        let status = wait_for("the command ends", RUN_TIMEOUT, || run.try_wait().unwrap());
        println!("{}", self.printed());
        assert_eq!(status.code(), Some(code));
    }

    /// Waits for the command's end, and returns the checks of its stage.
    fn checks(&mut self, code: i32) -> Vec<Value> {
        self.wait_for_exit(code);
        let stdout = fs::read(self.dir.join("stdout")).unwrap();
        let result: Value = serde_json::from_slice(&stdout).unwrap();
        let mut stages = result["stages"].as_array().unwrap().iter();
        let stage = stages.find(|it| it["name"] == "power-cut").unwrap();
        stage["checks"].as_array().unwrap().clone()
    }

    fn wait_nothing_is_left(&self) {
        wait_until("the scratch resource is gone", RUN_TIMEOUT, || {
            [A, B].into_iter().all(|node| {
                fs::read_dir(self.pool(node)).unwrap().count() == 0
                    && self.cluster.adm(node, &["status", SCRATCH]).code == Some(7)
            })
        });
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if let Some(mut run) = self.run.take() {
            run.kill().ok();
            run.wait().ok();
        }
        self.disk.heal();
        self.cluster.kill_all(&[A, B]);
        if program("umount", &[&self.mount_point()]).code != Some(0) {
            program("umount", &["--lazy", &self.mount_point()]);
        }
    }
}

/// A cut right after a flush proves nothing about FUA, and says so.
fn assert_honest(checks: &[Value]) {
    match checks.get(3) {
        None => assert_eq!(verdicts(checks), ["passed"; 3]),
        Some(fua) => {
            assert_eq!(verdicts(checks), ["passed", "passed", "passed", "warning"]);
            assert_contains!(fua.to_string(), "honours FUA");
        }
    }
}

fn verdicts(checks: &[Value]) -> Vec<&str> {
    checks.iter().map(|it| text(it, "verdict")).collect()
}

fn text<'a>(check: &'a Value, field: &str) -> &'a str {
    check[field].as_str().unwrap()
}

#[test]
fn an_honest_disk_passes_once_its_host_is_drained_and_a_guest_writes_throughout() {
    require!(has_prerequisites());
    let mut site = Site::new();
    let words = ["qualify", "--power-cut", "kvm-b", "--yes"];
    let refusal = site.cluster.adm(A, &words).exits(4);
    assert_contains!(refusal, "E0685");
    site.cluster.follow(A, &refusal, "twinadm node drain");

    let guest = Writer::start(site.cluster.workload(&[A])).unwrap();
    site.start();
    site.wait_for_votes();
    site.wait_for_records();
    site.cut_power();
    assert_honest(&site.checks(0));
    site.wait_nothing_is_left();
    assert_eq!(guest.finish().unwrap().disconnects, 0);
    site.cluster
        .assert_acknowledged(RES, site.cluster.attach(A));
}

#[test]
fn an_honest_disk_passes_if_the_power_fails_in_the_middle_of_a_vote() {
    require!(has_prerequisites());
    let mut site = Site::drained();
    site.start();
    // `wait_until` rests for longer than the votes take.
    let deadline = now() + RUN_TIMEOUT;
    while site.scratch()["role"] != "Secondary" {
        assert!(now() < deadline, "{}", site.printed());
    }
    site.cut_power();
    assert_honest(&site.checks(0));
}

#[test]
fn a_disk_that_ignores_flushes_is_named_and_the_advice_repairs_what_else_it_has_lost() {
    require!(has_prerequisites());
    let mut site = Site::drained();
    site.start();
    // The records that follow a vote would push it out of the usual cache, and onto the disk.
    site.disk.set_cache_limit(DISK_LEN);
    site.disk.ignore_flushes(true);
    site.wait_for_votes();
    site.cut_power();
    let checks = site.checks(1);
    assert_eq!(verdicts(&checks)[1..], ["failed"; 2]);
    let cause = "acknowledges flushes which it has not made";
    let pool = site.pool(B).display().to_string();
    assert_contains!(text(&checks[1], "message"), &pool, cause, "are lost");
    assert_contains!(text(&checks[2], "message"), &site.mount_point(), cause);
    site.wait_nothing_is_left();

    let cluster = &mut site.cluster;
    cluster.wait_both_up_to_date(A);
    let replica = open_for_writing(cluster.disk(B));
    replica.write_all_at(&[7; 4096], 1 << 20).unwrap();
    replica.sync_all().unwrap();
    cluster.follow(A, text(&checks[1], "next"), "twinadm node drain");
    cluster.compare_disks();

    let advice = text(&checks[2], "next");
    let store = cluster.state_dir(B).join("voter-store");
    assert_contains!(advice, &format!("mv {} ", store.display()));
    cluster.terminate(B, TIMEOUT);
    fs::rename(&store, store.with_extension("old")).unwrap();
    cluster.start(B).unwrap();
    cluster.follow(B, advice, "twinadm up all");
    cluster.wait_both_up_to_date(A);
    assert_eq!(cluster.status(A).unwrap()["without_vote"], json!([]));
    cluster.adm(A, &["verify", RES, "--wait"]).ok();
}

/// The scratch volume is seconds old at the cut, so such a disk may lose all of it.
#[test]
fn a_disk_that_has_ignored_flushes_all_along_is_named() {
    require!(has_prerequisites());
    let mut site = Site::drained();
    site.disk.ignore_flushes(true);
    site.start();
    site.cut_power();
    let checks = site.checks(1);
    assert_eq!(checks[1]["verdict"], "failed");
    let pool = site.pool(B).display().to_string();
    assert_contains!(text(&checks[1], "message"), &pool, "acknowledges flushes");
    site.wait_nothing_is_left();
}

#[test]
fn a_clean_reboot_or_a_killed_daemon_proves_nothing() {
    require!(has_prerequisites());
    let mut site = Site::drained();
    site.start();
    site.cluster.kill(B);
    site.wait_told("kvm-b is gone");
    site.cluster.start(B).unwrap();
    let checks = site.checks(1);
    assert_eq!(verdicts(&checks), ["failed"]);
    assert_contains!(text(&checks[0], "message"), "it has not booted");

    site.cluster.wait_both_up_to_date(A);
    site.start();
    site.cluster.terminate(B, TIMEOUT);
    site.wait_told("kvm-b is gone");
    site.boot();
    let checks = site.checks(1);
    assert_eq!(verdicts(&checks), ["failed", "skipped", "skipped"]);
    assert_contains!(text(&checks[0], "message"), "shut down in order");
    site.wait_nothing_is_left();
}

#[test]
fn ctrl_c_while_the_host_is_off_leaves_nothing_once_it_is_back() {
    require!(has_prerequisites());
    let mut site = Site::drained();
    site.start();
    site.cluster.kill(B);
    site.wait_told("kvm-b is gone");
    let pid = site.run.as_ref().unwrap().id().cast_signed();
    kill(Pid::from_raw(pid), Signal::SIGINT).unwrap();
    site.wait_for_exit(130);
    site.boot();
    site.wait_nothing_is_left();
}
