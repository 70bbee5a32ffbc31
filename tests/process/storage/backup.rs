//! `backup` and `restore` on files. QEMU is the judge of the images.

use std::fs;
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use test_common::TestDir;
use test_common::files::{edit, open_for_writing, sparse_file};
use testkit::nbd::Nbd;
use testkit::scratch::Scratch;

use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{Ran, am_root, have, now, program, run, wait_for, wait_until};

const PAGE: &str = include_str!("../../../docs/backup.md");
const SERVICE: &str = include_str!("../../../tools/packaging/systemd/twinblk-backup@.service");
const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// A filesystem, unmounted when dropped.
struct Mount(TestDir);

impl Mount {
    fn new(kind: &str) -> Self {
        let dir = TestDir::under(Path::new("/var/tmp"), "backup");
        let (image, at) = (dir.join("image"), dir.to_str().unwrap());
        if kind == "tmpfs" {
            program("mount", &["-t", kind, "-o", "size=16m", kind, at]).ok();
        } else {
            sparse_file(&image, 1 << 30);
            program(&format!("mkfs.{kind}"), &["-q", text(&image)]).ok();
            program("mount", &["-o", "loop", text(&image), at]).ok();
        }
        Self(dir)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        program("umount", &["--lazy", text(&self.0)]);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn image(dir: &Path, number: u64, volume: u16) -> PathBuf {
    dir.join(format!("backup-{number:06}.vol{volume}.qcow2"))
}

fn names(dir: &Path) -> Vec<String> {
    let name = |it: fs::DirEntry| it.file_name().into_string().unwrap();
    let mut names: Vec<_> = fs::read_dir(dir).unwrap().flatten().map(name).collect();
    names.sort();
    names
}

fn copy(from: &Path, to: &Path) {
    fs::remove_dir_all(to).ok();
    program("cp", &["-a", text(from), text(to)]).ok();
}

/// A pair with its disks on a filesystem of one kind, and a model of volume 0.
struct Pair {
    cluster: Cluster,
    disks: Mount,
    dir: PathBuf,
    content: Vec<u8>,
}

impl Pair {
    fn new(filesystem: &str, len: usize) -> Option<Self> {
        if !am_root() || !have(&["mount", "mkfs.xfs", "qemu-img", "strace"]) {
            return None;
        }
        let disks = Mount::new(filesystem);
        // A stall of a busy machine must not change the roles.
        let mut cluster = Setup::default().timing("default").prepare();
        for node in [A, B] {
            let (old, new) = (cluster.disk(node), disks.0.join(NAMES[node]));
            sparse_file(&new, len as u64);
            edit(&cluster.resource_file(), |it| {
                it.replace(text(&old), text(&new))
            });
        }
        cluster.bring_up().unwrap();
        fs::create_dir(cluster.dir.join("mnt")).unwrap();
        Some(Self {
            dir: cluster.dir.join("mnt").join(RES),
            cluster,
            disks,
            content: vec![0; len],
        })
    }

    fn attach(&self, node: usize, volume: u16) -> Nbd {
        let (socket, export) = (self.cluster.nbd_socket(node), format!("{RES}/{volume}"));
        wait_for("it serves", TIMEOUT, || {
            Nbd::attach(&socket, &export, TIMEOUT).ok()
        })
    }

    /// Fills these ranges. No two clusters of a range get the same data, unless `byte` is 0.
    fn write(&mut self, node: usize, byte: u8, ranges: &[(usize, usize)]) {
        let mut nbd = self.attach(node, 0);
        for &(offset, len) in ranges {
            let data = &mut self.content[offset..offset + len];
            data.fill(byte);
            for (nr, cluster) in data.chunks_mut(64 * KIB).enumerate().filter(|_| byte != 0) {
                cluster[..2].copy_from_slice(&nr.to_be_bytes()[6..]);
            }
            nbd.write(offset as u64, data).unwrap();
        }
        nbd.leave().unwrap();
        self.cluster.wait_field(node, "/volumes/0/nbd_clients", 0);
    }

    fn try_backup(&self, node: usize, dir: &Path, more: &[&str]) -> Ran {
        let words = [&["backup", RES, "--to", text(dir)], more].concat();
        self.cluster.adm(node, &words)
    }

    /// Returns the manifest.
    #[track_caller]
    fn backup(&self, node: usize, more: &[&str]) -> Value {
        let said = self.try_backup(node, &self.dir, &[more, &["-o", "json"]].concat());
        let manifest = serde_json::from_str::<Value>(&said.ok()).unwrap()["backup"].take();
        self.remember(manifest["number"].as_u64().unwrap());
        manifest
    }

    fn expected(&self, number: u64) -> PathBuf {
        self.cluster.dir.join(format!("expected-{number}"))
    }

    fn remember(&self, number: u64) {
        fs::write(self.expected(number), &self.content).unwrap();
    }

    /// Each backup is what the volume held, for twinblk and for QEMU. Returns their numbers.
    #[track_caller]
    fn assert_whole(&self, dir: &Path) -> Vec<u64> {
        let said = self
            .cluster
            .adm(B, &["backup", "verify", text(dir), "-o", "json"]);
        let good = serde_json::from_str::<Value>(&said.ok()).unwrap()["good"].take();
        let numbers: Vec<u64> = serde_json::from_value(good).unwrap();
        for &number in &numbers {
            let (image, expected) = (image(dir, number, 0), self.expected(number));
            program(
                "qemu-img",
                &["compare", "-F", "raw", text(&image), text(&expected)],
            )
            .ok();
            program("qemu-img", &["check", text(&image)]).ok();
        }
        numbers
    }

    fn restore(&self, node: usize, dir: &Path, more: &[&str]) -> Ran {
        let words = ["restore", text(dir), "--into", RES, "--yes-lose", RES];
        self.cluster.adm(node, &[&words, more].concat())
    }

    #[track_caller]
    fn assert_disks_hold(&self, content: &[u8]) {
        for node in [A, B] {
            let disk = fs::read(self.disks.0.join(NAMES[node])).unwrap();
            assert!(disk[..content.len()] == *content, "{}", NAMES[node]);
        }
    }

    /// The words of a line of the manual, with this test's mount.
    fn words(&self, line: &str) -> Vec<String> {
        let mount = self.cluster.dir.join("mnt");
        let here = |word: &str| match word {
            "/var/tmp/vm-web.raw" => text(&mount.join("vm-web.raw")).to_owned(),
            _ => word.replace("/mnt/backup/twinblk", text(&mount)),
        };
        line.split_whitespace().map(here).collect()
    }

    /// Runs the lines of the manual that begin like this, and returns what they print.
    #[track_caller]
    fn run_page(&self, node: usize, start: &str, more: &str) -> String {
        // This resource has no guest to boot, and no filesystem to browse.
        let lines: Vec<_> = PAGE
            .lines()
            .filter(|it| {
                it.starts_with(start) && !it.contains(" boot ") && !it.contains(" browse ")
            })
            .collect();
        assert!(!lines.is_empty(), "{start}");
        let run = |line| self.run_line(node, &format!("{line} {more}")).ok();
        lines.into_iter().map(run).collect()
    }

    fn run_line(&self, node: usize, line: &str) -> Ran {
        let words = self.words(line);
        match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["twinadm", rest @ ..] => self.cluster.adm(node, rest),
            other => program(other[0], &other[1..]),
        }
    }

    /// What the timer does on this node; returns its messages.
    #[track_caller]
    fn run_service(&self, node: usize, age: &str) -> String {
        let line = SERVICE.lines().find_map(|it| it.strip_prefix("ExecStart="));
        let line = (line.unwrap().replace("%i", RES))
            .replace("${BACKUP_DIR}", "/mnt/backup/twinblk")
            .replace("${BACKUP_AGE}", age)
            .replace("$BACKUP_OPTIONS", "--keep 14");
        self.run_line(node, &line).exits(0)
    }

    /// Runs `words` on `kvm-a`, and kills the process that makes this system call for the `nth` time.
    fn killed_at(&self, call: &str, nth: usize, words: &[&str]) -> Ran {
        let adm = self.cluster.adm_command(A, words);
        let mut strace = Command::new("strace");
        strace.args(["-f", "-o", "/dev/null", "-e", &format!("trace={call}")]);
        strace.args(["-e", &format!("inject={call}:signal=KILL:when={nth}")]);
        run(strace.arg(adm.get_program()).args(adm.get_args()))
    }
}

#[test]
fn a_chain_of_backups_goes_on_after_a_failover_and_restores_both_replicas() {
    // The last cluster is not whole.
    let len = 64 * MIB + 4 * KIB;
    let Some(mut pair) = Pair::new("xfs", len) else {
        return;
    };
    let dir = pair.dir.clone();
    pair.write(A, 1, &[(0, 6 * MIB), (len - 8 * KIB, 8 * KIB)]);
    let plan = pair.try_backup(B, &dir, &["-n"]);
    assert_contains!(plan.stdout, "write a full backup");
    assert!(plan.code == Some(14) && !dir.exists());
    let guest = pair.attach(A, 0);
    assert_contains!(
        pair.run_page(B, "twinadm backup", ""),
        "crash-consistent",
        "good: 1"
    );
    guest.leave().unwrap();
    pair.remember(1);
    let first = pair.content.clone();
    pair.run_page(B, "qemu-img", "");
    assert!(fs::read(dir.with_extension("raw")).unwrap() == first);
    for name in names(&dir) {
        assert_eq!(fs::metadata(dir.join(name)).unwrap().mode() & 0o777, 0o600);
    }

    // The timers of both hosts make one backup.
    pair.write(A, 2, &[(100, 5000), (20 * MIB, 64 * KIB)]);
    pair.write(A, 0, &[(MIB, 128 * KIB)]);
    assert_contains!(pair.run_service(B, "12h"), "the last one is");
    assert_contains!(pair.run_service(A, "12h"), "kvm-b is its Secondary");
    assert_contains!(
        pair.run_service(B, "0"),
        "backup 2 of",
        "incremental",
        "100.0%"
    );
    pair.remember(2);
    for node in [A, B] {
        let recorded = pair.cluster.state_dir(node).join("backups/vm-web.time");
        assert!(
            fs::read_to_string(recorded)
                .unwrap()
                .trim()
                .parse::<u64>()
                .is_ok()
        );
    }

    // One per cent changes, half of it before the Primary dies.
    pair.write(A, 3, &[(2 * MIB, 320 * KIB)]);
    pair.cluster.fail_over_to(B);
    pair.write(B, 4, &[(30 * MIB, 320 * KIB)]);
    let volume = pair.backup(B, &["--scheduled", "0"])["volumes"][0].take();
    let written = volume["written_bytes"].as_u64().unwrap();
    assert!(
        volume["incremental"] == true && written * 1000 <= 15 * len as u64,
        "{volume}"
    );
    pair.cluster.rejoin(A);

    // The volume grows, and another one is added, and removed again.
    let pools = [A, B].map(|node| pair.disks.0.join(format!("pool{node}")));
    pools.iter().for_each(|it| fs::create_dir(it).unwrap());
    let [a, b] = [A, B].map(|node| format!("{}:{}", NAMES[node], text(&pools[node])));
    pair.run_line(B, &format!("twinadm resize {RES} --size 66MiB --extend"))
        .ok();
    pair.run_line(
        B,
        &format!("twinadm volume add {RES} --size 1MiB --pool {a} --pool {b}"),
    )
    .ok();
    pair.content.resize(66 * MIB, 0);
    pair.write(B, 5, &[(65 * MIB, 4 * KIB)]);
    let mut second = pair.attach(B, 1);
    second.write(0, &[6; 4096]).unwrap();
    second.leave().unwrap();
    let volumes = pair.backup(A, &[])["volumes"].take();
    assert_eq!(
        [&volumes[0]["incremental"], &volumes[1]["incremental"]],
        [true, false]
    );
    program(
        "qemu-io",
        &["-r", "-c", "read -P 6 0 4k", text(&image(&dir, 4, 1))],
    )
    .ok();
    pair.run_line(B, &format!("twinadm volume del {RES}/1 --yes"))
        .ok();
    assert_eq!(pair.backup(A, &[])["volumes"][1], Value::Null);
    assert_eq!(pair.assert_whole(&dir), [1, 2, 3, 4, 5]);
    assert!(!names(&pair.disks.0).iter().any(|it| it.contains("backup-")));

    let latest = pair.content.clone();
    assert_contains!(
        pair.restore(B, &dir, &["--at", "4", "-n"]).stdout,
        "volume 1 is left out"
    );
    pair.restore(B, &dir, &["--at", "2001-01-01"]).exits(7);
    pair.restore(A, &dir, &[]).exits(4);
    let unconfirmed = pair.run_line(
        B,
        "twinadm restore /mnt/backup/twinblk/vm-web --into vm-web --yes",
    );
    assert_contains!(unconfirmed.exits(4), "--yes-lose=vm-web");
    pair.assert_disks_hold(&latest);
    pair.run_page(B, "twinadm restore", "--yes-lose=vm-web");
    pair.content = [first, vec![0; 66 * MIB - len]].concat();
    pair.assert_disks_hold(&pair.content);

    // The directory is moved, and all but two backups are merged away.
    pair.dir = pair.cluster.dir.join("with a:colon");
    fs::rename(&dir, &pair.dir).unwrap();
    pair.backup(A, &["--keep", "2"]);
    assert_eq!(pair.assert_whole(&pair.dir), [5, 6]);
    assert_eq!(names(&pair.dir).len(), 7, "{:?}", names(&pair.dir));

    let line = |verb: &str| format!("twinadm {verb} --pool {a} --pool {b}");
    let words = [
        "restore",
        text(&pair.dir),
        "--into",
        "vm-new",
        "--at",
        "5",
        "--yes-lose=vm-new",
    ];
    assert_contains!(
        pair.cluster.adm(A, &words).exits(4),
        "twinadm create vm-new --size 66MiB"
    );
    pair.run_line(A, &line("create vm-new --size 66MiB")).ok();
    pair.run_line(A, "twinadm wait-sync vm-new").ok();
    pair.cluster.adm(A, &words).ok();
    assert!(fs::read(pools[B].join("vm-new.img")).unwrap()[..latest.len()] == latest);
    let foreign = pair
        .cluster
        .adm(A, &["backup", "vm-new", "--to", text(&pair.dir)]);
    assert_contains!(foreign.exits(4), "E0586");
}

/// Two backups of a small volume on a filesystem without snapshots, and a change since.
fn with_two_backups() -> Option<Pair> {
    let mut pair = Pair::new("tmpfs", 2 * MIB)?;
    for (byte, range) in [(1, (0, MIB)), (2, (MIB - 64 * KIB, 128 * KIB))] {
        pair.write(A, byte, &[range]);
        pair.write(A, 0, &[(usize::from(byte) * 64 * KIB, 64 * KIB)]);
        pair.backup(A, &[]);
    }
    pair.write(A, 3, &[(0, 4 * KIB), (MIB + 512 * KIB, 4 * KIB)]);
    (3..=5).for_each(|number| pair.remember(number));
    Some(pair)
}

#[test]
fn a_backup_that_is_killed_at_any_step_loses_nothing() {
    let Some(pair) = with_two_backups() else {
        return;
    };
    let dir = pair.cluster.dir.join("killed");
    let words = ["backup", RES, "--to", text(&dir), "--keep", "2"];
    for call in ["fsync", "/^rename", "/^unlink", "fallocate"] {
        let survived = (1..40).find(|nth| {
            copy(&pair.dir, &dir);
            if pair.killed_at(call, *nth, &words).code == Some(0) {
                return true;
            }
            let whole = pair.assert_whole(&dir);
            assert!(
                [&[1, 2][..], &[1, 2, 3], &[2, 3]].contains(&&*whole),
                "{call} {nth}: {whole:?}"
            );
            wait_until("the reservation has ended", TIMEOUT, || {
                pair.cluster.adm(A, &words).code != Some(4)
            });
            assert_eq!(pair.assert_whole(&dir).len(), 2, "{call} {nth}");
            assert_eq!(names(&dir).len(), 7, "{call} {nth}: {:?}", names(&dir));
            false
        });
        assert!(survived > Some(1), "{call}: {survived:?}");
    }
}

#[test]
fn bad_targets_and_broken_chains_are_refused_and_nothing_is_lost() {
    let Some(mut pair) = with_two_backups() else {
        return;
    };
    let dir = pair.cluster.dir.join("broken");
    let guest = pair.attach(A, 0);
    for node in [A, B] {
        assert_contains!(
            pair.try_backup(node, &pair.dir, &[]).exits(4),
            "E0589",
            "no snapshot"
        );
    }
    guest.leave().unwrap();
    pair.cluster.wait_field(A, "/volumes/0/nbd_clients", 0);
    assert_contains!(
        pair.try_backup(A, &dir.join("unmounted"), &[]).exits(1),
        "E0588"
    );
    pair.restore(A, &pair.cluster.dir, &[]).exits(7);

    let full = Mount::new("tmpfs");
    let small = full.0.join(RES);
    copy(&pair.dir, &small);
    program("mount", &["-o", "remount,size=2m", text(&full.0)]).ok();
    assert_contains!(
        pair.try_backup(A, &small, &["--full", "--keep", "1"])
            .exits(1),
        "No space left"
    );
    assert_eq!(names(&small), names(&pair.dir));
    assert_eq!(pair.assert_whole(&small), [1, 2]);
    let prune =
        |dir: &Path, keep| (pair.cluster).adm(B, &["backup", "prune", text(dir), "--keep", keep]);
    prune(&small, "1").ok();
    assert_eq!(pair.assert_whole(&small), [2]);

    // Backups 2 and 3 both lie on backup 1.
    copy(&pair.dir, &dir);
    let (manifest, aside) = (dir.join("backup-000002.json"), dir.join("aside"));
    fs::rename(&manifest, &aside).unwrap();
    pair.try_backup(A, &dir, &[]).ok();
    fs::rename(&aside, &manifest).unwrap();
    let plan = pair
        .cluster
        .adm(B, &["backup", "prune", text(&dir), "--keep", "2", "-n"]);
    assert_eq!((plan.code, &*plan.stdout), (Some(14), "drop backup 1\n"));
    prune(&dir, "2").ok();
    assert_eq!(pair.assert_whole(&dir), [2, 3]);

    // No image changes under a QEMU. A fresh backup ends the alarm only once the old ones are dropped.
    let mut qemu = Command::new("qemu-io");
    let qemu = qemu
        .arg("-r")
        .arg(image(&dir, 2, 0))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut qemu = qemu.spawn().unwrap();
    qemu.stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0])
        .expect("its prompt");
    let timer = |age, keep| pair.try_backup(A, &dir, &["--scheduled", age, "--keep", keep]);
    timer("0", "2").exits(4);
    pair.cluster.wait_problem(A, "W0315", "are not dropped");
    assert_contains!(timer("12h", "2").exits(4), "are not dropped", "QEMU has");
    qemu.wait().unwrap();
    timer("12h", "1").ok();
    pair.cluster.wait_no_problem(A, "W0315");
    assert_eq!(pair.assert_whole(&dir), [4]);

    let (base, top) = (image(&dir, 1, 0), image(&dir, 2, 0));
    let overwrite = |path: &Path, at| open_for_writing(path).write_all_at(b"rot", at).unwrap();
    let outside = image(&pair.dir, 1, 0);
    let rebase = [
        "rebase",
        "-u",
        "-F",
        "qcow2",
        "-b",
        text(&outside),
        text(&top),
    ];
    let damages: [(&dyn Fn(), &str, Value); 9] = [
        (
            &|| {
                open_for_writing(top.with_extension("digests"))
                    .set_len(1 << 40)
                    .unwrap()
            },
            "out of order",
            json!([1]),
        ),
        (
            &|| {
                edit(&manifest, |it| {
                    it.replace("2097152", &(1u64 << 60).to_string())
                })
            },
            "no volume can have",
            json!([1]),
        ),
        (&|| fs::remove_file(&base).unwrap(), "is missing", json!([])),
        (
            &|| open_for_writing(&base).set_len(1 << 19).unwrap(),
            "truncated",
            json!([]),
        ),
        (
            &|| drop(program("qemu-img", &rebase).ok()),
            "its backing file",
            json!([1]),
        ),
        (
            &|| assert!(fs::copy(&base, &top).is_ok()),
            "damaged",
            json!([1]),
        ),
        (
            &|| overwrite(&top.with_extension("digests"), 9),
            "checksum",
            json!([1]),
        ),
        (
            &|| overwrite(&dir.join("backup-000002.json"), 0),
            "000002.json",
            json!([1]),
        ),
        (
            &|| overwrite(&base, 70_000),
            "do not match their digest",
            json!([]),
        ),
    ];
    for (damage, why, good) in damages {
        copy(&pair.dir, &dir);
        damage();
        let verified = pair
            .cluster
            .adm(A, &["backup", "verify", text(&dir), "-o", "json"]);
        assert_eq!(
            serde_json::from_str::<Value>(&verified.stdout).unwrap()["good"],
            good
        );
        assert_contains!(verified.exits(1), "E0585", why);
        assert_contains!(pair.restore(A, &dir, &[]).exits(1), why);
        pair.assert_disks_hold(&pair.content);
        let before = names(&dir);
        assert_contains!(prune(&dir, "1").exits(1), "are not dropped", why);
        assert_eq!(names(&dir), before);
        fs::write(dir.join("backup-000001.notes"), "not ours").unwrap();
        assert_contains!(
            pair.try_backup(A, &dir, &[]).exits(0),
            "W0326",
            "complete: full"
        );
        prune(&dir, "1").ok();
        assert_eq!(pair.assert_whole(&dir), [3]);
        assert_eq!(names(&dir).len(), 5, "{:?}", names(&dir));
    }

    // A verification that is due finds damaged data before a backup inherits them. Retention alone reads no old data.
    for (option, kind) in [
        (["--keep", "9"], "complete: incremental"),
        (["--verify-every", "24h"], "complete: full"),
    ] {
        copy(&pair.dir, &dir);
        overwrite(&base, 70_000);
        assert_contains!(pair.try_backup(A, &dir, &option).exits(0), kind);
    }

    // A backup that cannot be read is neither damaged nor verified.
    copy(&pair.dir, &dir);
    assert!(!dir.join("backup.verified").exists());
    let words = [
        "backup",
        RES,
        "--to",
        text(&dir),
        "--full",
        "--verify-every",
        "24h",
    ];
    let backup = pair.cluster.adm_command(A, &words);
    let mut failing = Command::new("strace");
    failing.args([
        "-f",
        "-o",
        "/dev/null",
        "-e",
        "inject=pread64:error=ESTALE:when=1",
        "-P",
        text(&base),
    ]);
    failing.arg(backup.get_program()).args(backup.get_args());
    assert_contains!(
        run(&mut failing).exits(0),
        "W0326",
        "backup 1 could not be verified"
    );
    assert!(!dir.join("backup.verified").exists());

    // A plain backup finds damaged data, too, once the chain is a week old.
    copy(&pair.dir, &dir);
    overwrite(&base, 70_000);
    edit(&dir.join("backup-000001.json"), |it| {
        let mut manifest: Value = serde_json::from_str(&it).unwrap();
        manifest["time"] = json!("2026-01-31T01:00:00Z");
        manifest.to_string()
    });
    let plan = pair
        .try_backup(A, &dir, &["-n", "--verify-every=0s"])
        .stdout;
    assert!(
        plan.contains("since backup 2") && !plan.contains("verify"),
        "{plan}"
    );
    assert_contains!(
        pair.try_backup(A, &dir, &[]).exits(0),
        "W0326",
        "complete: full"
    );
    let listed = pair
        .cluster
        .adm(A, &["backup", "list", text(&dir), "-o", "json"])
        .ok();
    assert_eq!(
        serde_json::from_str::<Value>(&listed).unwrap()["damaged"],
        json!([1, 2])
    );

    // Version 0.2.0 was killed in a prune, after its commit. Then a backup goes from the middle of the chain.
    copy(&pair.dir, &dir);
    fs::rename(
        dir.join("backup-000001.json"),
        dir.join("backup-000001.expired"),
    )
    .unwrap();
    program("qemu-img", &["commit", "-d", text(&top)]).ok();
    assert_eq!(pair.assert_whole(&dir), [2]);
    for _ in 0..2 {
        assert_contains!(pair.try_backup(A, &dir, &[]).exits(0), "incremental");
    }
    for (number, day) in [(2, "01-31"), (3, "02-01"), (4, "02-02")] {
        edit(&dir.join(format!("backup-{number:06}.json")), |it| {
            let mut manifest: Value = serde_json::from_str(&it).unwrap();
            manifest["time"] = json!(format!("2026-{day}T01:00:00Z"));
            manifest.to_string()
        });
    }
    pair.cluster
        .adm(B, &["backup", "prune", text(&dir)])
        .exits(2);
    pair.cluster
        .adm(B, &["backup", "prune", text(&dir), "--keep-monthly", "5"])
        .ok();
    assert_eq!(
        (pair.assert_whole(&dir), names(&dir).len()),
        (vec![2, 4], 7)
    );

    // A slow backup keeps a second one out, and cleans up when it is stopped.
    let words = [
        "backup",
        RES,
        "--to",
        text(&pair.dir),
        "--max-rate",
        "1KiB/s",
    ];
    let before = names(&pair.dir);
    let mut slow = pair
        .cluster
        .adm_command(A, &words)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_until("it copies", TIMEOUT, || image(&pair.dir, 3, 0).exists());
    let second = pair.try_backup(B, &pair.dir, &[]);
    kill(Pid::from_raw(slow.id().cast_signed()), Signal::SIGTERM).unwrap();
    assert_eq!(slow.wait().unwrap().code(), Some(130));
    assert_contains!(second.exits(4), "E0587");
    assert_eq!(names(&pair.dir), before);

    let began = now();
    let read = pair.backup(A, &["--max-rate", "2MiB/s"])["volumes"][0]["read_bytes"].take();
    assert!(began.elapsed().as_millis() * (2 << 20) >= u128::from(read.as_u64().unwrap()) * 1000);

    // The Primary steps in for a Secondary that makes no backups, but a blank resource replaces no data.
    pair.write(A, 0, &[(0, 2 * MIB)]);
    let blank = pair.try_backup(A, &pair.dir, &["--scheduled", "0", "--keep", "1"]);
    assert_contains!(blank.exits(4), "only zeroes");
    assert_eq!(pair.assert_whole(&pair.dir), [1, 2, 3]);
}

/// As in <https://github.com/minio/minio/issues/6143>.
#[test]
fn a_verify_finds_rot_beneath_what_an_earlier_one_has_left_in_the_page_cache() {
    let Some(mut pair) = Pair::new("xfs", 4 * MIB) else {
        return;
    };
    let target = Scratch::mount(&format!("rot-{}", std::process::id()), false).unwrap();
    let (dir, device) = (target.dir().join("xfs/web"), target.dir().join("xfs.raw"));
    pair.write(A, 0xa7, &[(0, MIB)]);
    pair.try_backup(B, &dir, &[]).ok();
    let verify = || pair.cluster.adm(B, &["backup", "verify", text(&dir)]);
    verify().ok();

    let stored = fs::read(&device).unwrap();
    let block = stored
        .chunks(4 * KIB)
        .position(|block| block == [0xa7; 4 * KIB]);
    let offset = (block.unwrap() * 4 * KIB) as u64;
    open_for_writing(&device)
        .write_all_at(b"rot", offset)
        .unwrap();
    assert_contains!(verify().exits(1), "do not match their digest");
}

/// As in <https://github.com/pingcap/br/issues/1007>, where the limit applied to each thread.
#[test]
fn the_rate_limit_holds_for_all_reading_threads_together() {
    let Some(mut pair) = Pair::new("xfs", 16 * MIB) else {
        return;
    };
    pair.write(A, 1, &[(0, 16 * MIB)]);
    let begun = now();
    pair.backup(B, &["--max-rate", "8MiB/s"]);
    assert!(begun.elapsed().as_millis() >= 1900);
}
