//! What snapshots and backups hold, and what a rollback or restore leaves on both replicas.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde_json::{Value, json};
use test_common::files::{edit, sparse_file};
use testkit::nbd::Nbd;

use super::{Lab, advance, content, content_of};
use crate::storage::volume_add::log_disk;
use crate::support::cluster::{A, B, RES, Setup, TIMEOUT};
use crate::support::programs::{Ran, have, program, wait_until};

impl Lab {
    /// `DIR` stands for a directory of backups.
    pub(super) fn run(&self, node: usize, line: &str) -> Ran {
        let backups = self.cluster.dir.join("backups");
        let other = backups.with_extension("new");
        let words = line.split(' ').map(|word| match word {
            "DIR" => backups.to_str().unwrap(),
            "DIR.new" => other.to_str().unwrap(),
            _ => word,
        });
        self.cluster.adm(node, &words.collect::<Vec<_>>())
    }

    /// Restarts both daemons with what version 0.2.0 leaves of an interrupted replacement. Returns the Primary.
    fn upgrade_halfway(&mut self, origin: Value) -> usize {
        let primary = self.heal(None);
        self.fill(primary, 2);
        let marker = b"twinblk: this volume is half written by a rollback or a restore\n".repeat(8);
        self.cluster.attach(primary).write(0, &marker).unwrap();
        self.cluster.kill_all(&[A, B]);
        let record = json!({"id": "1", "origin": origin}).to_string();
        for node in [A, B] {
            fs::write(self.records(node).join("replacement"), &record).unwrap();
        }
        self.cluster.start_all(&[A, B]);
        self.heal(None)
    }

    fn restore(&self, flags: &str) -> Ran {
        self.run(
            A,
            format!("restore DIR --into vm-web --yes-lose=vm-web {flags}").trim_end(),
        )
    }
}

fn corrupt(path: impl AsRef<Path>, offset: u64) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(b"flipped", offset).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn corrupt_blocks_reach_no_snapshot_and_survive_no_restore() {
    let setup = Setup::default()
        .timing("default")
        .resource("priority = 3\nread-only-export = true\n");
    let Some(mut lab) = Lab::with(setup, |cluster| {
        edit(&cluster.resource_file(), |it| {
            it.replace("id = 0", "id = 0\nintegrity = \"crc32c\"")
        });
    })
    .filter(|_| have(&["strace"])) else {
        return;
    };
    lab.fill(A, 1);
    corrupt(log_disk(&lab.cluster, A), 9000);
    lab.snapshot(B, "create", "s").ok();
    assert!(lab.list(A).iter().all(|it| content_of(it) == content(1)));
    corrupt(lab.cluster.disk(B), 1 << 20);
    lab.run(B, "backup vm-web --to DIR").ok();

    // The clone is stopped and killed once it has created its resource, and then resumed.
    let (mut clone, mut trace) = lab.begin_traced(A, &["snapshot", "clone", RES, "s", "twin"]);
    assert!(advance(&mut trace, &clone, &["verb:secondary"], 1));
    assert_contains!(lab.run(B, "snapshot remove vm-web s").stderr, "E0546");
    clone.kill().unwrap();
    clone.wait().unwrap();
    let refusal = lab.run(B, "snapshot remove vm-web s").exits(4);
    assert_contains!(refusal, "its clone twin is not finished");
    lab.run(A, "snapshot clone vm-web s twin").ok();
    assert!(lab.served(A, "twin") == content(1));
    assert_contains!(
        lab.run(B, "status twin --json").ok(),
        "\"integrity\": true",
        "twin/ro"
    );

    corrupt(lab.list(A)[0]["volumes"][1]["path"].as_str().unwrap(), 77);
    assert_contains!(lab.snapshot(A, "rollback", "s").exits(1), "is corrupt");
    lab.snapshot(A, "remove", "s").ok();

    // The path leads to another file than the daemon has open.
    let (disk, aside) = (lab.cluster.disk(B), lab.cluster.dir.join("aside"));
    fs::rename(&disk, &aside).unwrap();
    sparse_file(&disk, 2 << 20);
    assert_contains!(lab.snapshot(A, "create", "x").exits(1), "has open");
    // So the Primary's copy has no twin. The restore below shows what this backup holds.
    corrupt(lab.cluster.disk(A), 70_000);
    lab.run(A, "backup vm-web --to DIR").ok();
    fs::rename(&aside, &disk).unwrap();

    lab.cluster.kill(B);
    lab.cluster.wait_in_sync(A, 1);
    corrupt(lab.cluster.disk(A), 0);
    corrupt(log_disk(&lab.cluster, B), 50_000);
    assert_contains!(
        lab.run(A, "backup vm-web --to DIR").exits(1),
        "cannot be read"
    );
    assert_contains!(lab.restore("").exits(0), "was not compared");
    lab.cluster.rejoin(B);
    assert!(lab.on_disk(A) == content(1) && lab.on_disk(B) == content(1));
}

#[test]
fn a_single_copy_is_checked_whichever_disk_is_detached_and_whichever_host_asks() {
    for detached in [A, B] {
        let Some(lab) = Lab::with(Setup::default().timing("default"), |cluster| {
            edit(&cluster.resource_file(), |text| {
                text.replace("id = 0", "id = 0\nintegrity = \"crc32c\"")
            });
        }) else {
            return;
        };
        let holder = 1 - detached;
        lab.fill(A, 1);
        lab.run(detached, "detach vm-web").ok();
        lab.cluster.wait_in_sync(A, 1);
        wait_until("a sound copy is taken", TIMEOUT, || {
            lab.snapshot(detached, "create", "s").code == Some(0)
        });

        corrupt(lab.cluster.disk(holder), 8192);
        for node in [A, B] {
            assert_contains!(lab.snapshot(node, "create", "x").exits(1), "cannot be read");
        }
        assert_contains!(
            lab.run(holder, "backup vm-web --to DIR").exits(1),
            "cannot be read"
        );
        // The corrupt block has become a hole, so the snapshot would have no data to check there.
        let disk = lab.cluster.disk(holder);
        program(
            "fallocate",
            &["--punch-hole", "--length=1MiB", disk.to_str().unwrap()],
        )
        .ok();
        assert_contains!(lab.snapshot(A, "create", "x").exits(1), "cannot be read");
        let [copy] = &lab.list(A)[..] else {
            panic!("a refused snapshot is left");
        };

        // The copy itself rots, and no other one could tell.
        let clone = "snapshot clone vm-web s twin";
        corrupt(copy["volumes"][1]["path"].as_str().unwrap(), 77);
        assert_contains!(lab.run(holder, clone).exits(1), "is corrupt");
        // Its command was killed before the check.
        edit(&lab.records(holder).join("s.snapshot"), |text| {
            let mut info: Value = serde_json::from_str(&text).unwrap();
            info["volumes"][1]["check"] = json!("pending");
            info.to_string()
        });
        assert_contains!(
            lab.run(holder, clone).exits(1),
            "may have corrupt blocks",
            "--salvage"
        );
        if detached == B {
            let salvaged = lab.run(holder, &format!("{clone} --salvage")).exits(0);
            assert_contains!(salvaged, "may have corrupt blocks");
            assert!(lab.served(holder, "twin")[0] == content(1)[0]);
        }
    }
}

#[test]
fn a_half_copied_clone_is_given_up_before_its_snapshot_goes() {
    let Some(lab) = Lab::new(Setup::default().timing("default")).filter(|_| have(&["strace"]))
    else {
        return;
    };
    lab.fill(A, 1);
    lab.snapshot(A, "create", "s").ok();
    let (mut clone, mut trace) = lab.begin_traced(A, &["snapshot", "clone", RES, "s", "twin"]);
    assert!(advance(&mut trace, &clone, &[":sync"], 1));
    clone.kill().unwrap();
    clone.wait().unwrap();
    lab.cluster.wait_problem(A, "W0311", "snapshot clone");
    let refusal = lab.snapshot(A, "remove", "s").exits(4);
    assert_contains!(refusal, "twinadm secondary twin; then: twinadm remove twin");
    lab.run(A, "secondary twin").ok();
    lab.run(A, "remove twin --yes").ok();
    lab.snapshot(A, "remove", "s").ok();
}

#[test]
fn a_prune_leaves_the_backup_of_a_half_done_restore() {
    let Some(lab) = Lab::new(Setup::default().timing("default")).filter(|_| have(&["strace"]))
    else {
        return;
    };
    for stamp in [1, 2] {
        lab.fill(A, stamp);
        lab.run(A, "backup vm-web --to DIR").ok();
    }
    let dir = lab.cluster.dir.join("backups").display().to_string();
    let words = [
        "restore",
        &dir,
        "--into",
        RES,
        "--at",
        "1",
        "--yes-lose=vm-web",
    ];
    let (mut restore, mut trace) = lab.begin_traced(A, &words);
    assert!(advance(&mut trace, &restore, &[":sync"], 1));
    restore.kill().unwrap();
    restore.wait().unwrap();
    lab.cluster.wait_problem(A, "W0311", "--at 1");
    let prune = "backup prune DIR --keep 1";
    assert_contains!(lab.run(A, prune).exits(4), "half restored from backup 1");
    lab.restore("--at 1").ok();
    assert!(lab.served(A, RES) == content(1));
    lab.run(A, prune).ok();
}

#[test]
fn only_the_same_volumes_come_back_and_holes_cost_nothing() {
    const FAR: u64 = 200 << 30;
    let Some(mut lab) = Lab::new(Setup::default().timing("default")) else {
        return;
    };
    lab.fill(A, 1);
    lab.snapshot(A, "create", "s").ok();
    // Its clock was years ahead.
    for node in [A, B] {
        edit(&lab.records(node).join("s.snapshot"), |text| {
            let mut info: Value = serde_json::from_str(&text).unwrap();
            info["unix_millis"] = json!(4_000_000_000_000_u64);
            info.to_string()
        });
    }
    lab.snapshot(A, "create", "torn").ok();
    let names = Vec::from_iter(lab.list(A).iter().map(|it| it["name"].clone()));
    assert_eq!(names, ["s", "s", "torn", "torn"]);
    fs::write(lab.records(B).join("torn.snapshot"), "{").unwrap();
    lab.run(B, "backup vm-web --to DIR").ok();
    wait_until("it is reported", 2 * TIMEOUT, || {
        lab.has_problem(B, "record is damaged")
    });
    lab.snapshot(A, "remove", "torn").ok();
    assert!(!lab.reflinks.dir.join("kvm-b/kvm-b.img.snap.torn").exists());

    corrupt(log_disk(&lab.cluster, B), 4096);
    lab.run(A, "verify vm-web --wait").exits(1);
    assert_contains!(
        lab.snapshot(A, "create", "x").exits(1),
        "--repair --keep kvm-a"
    );
    lab.snapshot(A, "rollback", "s").ok();
    assert!(lab.on_disk(B) == content(1));
    wait_until("they are known to be equal", TIMEOUT, || {
        !lab.has_problem(A, "W0140")
    });

    lab.run(A, "suspend-io vm-web").ok();
    assert_contains!(lab.restore("").exits(4), "E0450");
    lab.run(A, "resume-io vm-web").ok();

    let primary = lab.upgrade_halfway(json!({"snapshot": {"name": "s"}}));
    assert!(lab.served(primary, RES) == content(1));
    let primary = lab.upgrade_halfway(json!({"external": {"command": "twinadm restore /x"}}));
    let restore = "restore DIR --into vm-web --yes-lose=vm-web --timeout=60s";
    assert_contains!(
        lab.run(primary, &format!("{restore} --volume 0")).exits(4),
        "vm-web/1 is half written"
    );
    lab.run(primary, restore).ok();
    assert!(lab.served(primary, RES) == content(1));
    lab.run(A, "move vm-web kvm-a").ok();
    lab.cluster.wait_both_up_to_date(A);

    lab.run(A, "volume del vm-web/1 --yes").ok();
    lab.run(A, "volume add vm-web/1 --force").ok();
    let [old, _] = content(1);
    for command in ["snapshot rollback vm-web s", "restore DIR --into vm-web"] {
        lab.fill(A, 3);
        let said = lab.run(A, &format!("{command} --yes-lose=vm-web")).exits(0);
        assert_contains!(
            said,
            "volume 1 is left out",
            "vm-web/1 keeps its present data"
        );
        assert!(lab.served(A, RES) == [old.clone(), content(3)[1].clone()]);
    }
    let listed = lab.run(B, "backup vm-web --to DIR.new -o json").ok();
    let time = serde_json::from_str::<Value>(&listed).unwrap()["backup"]["time"].take();
    assert!(
        time.as_str() < Some("2096"),
        "the wrong clock dates no later backup: {time}"
    );
    lab.fill(A, 4);
    lab.restore("--volume 1").ok();
    assert!(lab.served(A, RES) == [content(4)[0].clone(), content(1)[1].clone()]);

    // Reading this volume would take far longer than a command may.
    let [a, b] = ["a", "b"].map(|it| lab.cluster.dir.join(format!("huge-{it}")));
    for disk in [&a, &b] {
        sparse_file(disk, 1 << 40);
    }
    let table = format!(
        "[[resource.huge.volume]]\nid = 0\ndisk = {{ kvm-a = '{0}', kvm-b = '{1}' }}\nmeta = {{ kvm-a = '{0}.md', kvm-b = '{1}.md' }}\n",
        a.display(),
        b.display()
    );
    fs::write(
        lab.cluster.resource_file().with_file_name("huge.toml"),
        table,
    )
    .unwrap();
    for verb in ["create-md", "adjust", "up", "wait-connect"] {
        lab.cluster.adm_on_both(&[verb, "huge"]);
    }
    lab.run(A, "primary huge").ok();
    lab.run(A, "wait-sync huge").ok();
    Nbd::attach(&lab.cluster.export_socket(A, "huge"), "huge", TIMEOUT)
        .unwrap()
        .write(FAR, &[9; 4096])
        .unwrap();
    corrupt(&b, 2 * FAR);
    lab.run(A, "restore DIR --into huge --yes-lose=huge --volume 0")
        .ok();
    for (offset, wanted) in [(0, old), (FAR, vec![0; 4096]), (2 * FAR, vec![0; 4096])] {
        let mut found = vec![1; wanted.len()];
        File::open(&b)
            .unwrap()
            .read_exact_at(&mut found, offset)
            .unwrap();
        assert!(found == wanted, "at {offset}");
    }
}
