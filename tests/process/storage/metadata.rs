//! What an administrator does with metadata while daemons run, and after they died.

use test_common::files::open_for_writing;

use crate::storage::foreign_disks::Qemu;
use crate::support::cluster::{A, ARBITRATOR, B, NAMES, RES, Setup, TIMEOUT};
use crate::support::programs::{wait_for, wait_until};

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde_json::Value;

/// An administrator reads the metadata of a node whose guest writes without a pause: the output is complete, and
/// nothing is disturbed. After a SIGKILL the extents in use are listed.
#[test]
fn metadata_is_shown_while_a_guest_writes_and_after_its_daemon_died() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    for round in 0_u64..40 {
        nbd.write(round % 16 * (4 << 20), &[1; 4096]).unwrap();
        let ran = cluster.adm(A, &["dump-md", RES]);
        assert_contains!(ran.stderr, "may be changing");
        let shown = ran.ok();
        for part in [" in-use:yes ", "\nstate InSync ", " ours:yes\n", "open:yes"] {
            assert!(shown.contains(part), "{part:?} not in\n{shown}");
        }
    }
    nbd.flush().unwrap();
    let shown = cluster.adm(A, &["show-gi", RES]).ok();
    for part in [
        "\nview number:",
        " in-sync:kvm-a,kvm-b\n",
        "\npeer kvm-b connection:Connected role:Secondary disk:UpToDate ",
        "both are newest",
    ] {
        assert!(shown.contains(part), "{part:?} not in\n{shown}");
    }
    cluster.kill(A);
    let shown = wait_for("the lock is let go", TIMEOUT, || {
        let shown = cluster.adm(A, &["dump-md", RES]).ok();
        shown.contains(" in-use:no ").then_some(shown)
    });
    assert_contains!(shown, "\nextents first:0 ");
    assert!(!shown.contains("\nmarked blocks:0 "), "{shown}");
}

/// The metadata of a replica are erased, though not while anything uses them; the peer serves on.
#[test]
fn metadata_is_erased_only_when_nobody_uses_it() {
    let cluster = Setup::default().serving();
    let wipe = &["wipe-md", RES, "--yes"];
    assert!(cluster.adm(B, wipe).exits(4).contains("twinadm down"));
    cluster.adm(B, &["detach", RES]).ok();
    assert!(
        cluster.adm(B, wipe).exits(4).contains("is up on kvm-b"),
        "without its disk it is up all the same"
    );
    cluster.adm(B, &["attach", RES]).ok();
    cluster.wait_both_up_to_date(A);
    cluster.adm(B, &["down", RES]).ok();
    cluster.adm(B, wipe).ok();
    assert!(cluster.adm(B, wipe).ok().is_empty(), "and once more");
    assert!(cluster.adm(B, &["up", RES]).exits(4).contains("create-md"));

    cluster.adm(B, &["down", RES]).ok();
    // A new replica in its place has no valid data, and is copied whole.
    cluster.adm(B, &["create-md", RES]).ok();
    cluster.adm(B, &["up", RES]).ok();
    cluster.wait_both_up_to_date(A);
    assert_eq!(cluster.status(A).unwrap()["role"], "Primary");
}

/// Both volumes of a host, disk and metadata, are removed and created again without `wipe-md`. LVM zeroes the first 4
/// KiB of the new ones; the old metadata behind that claim that this replica lacks nothing.
#[test]
fn metadata_that_a_removed_volume_left_do_not_speak_for_the_new_disk() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(0, &[7; 4096]).unwrap();
    nbd.flush().unwrap();
    cluster.adm(B, &["down", RES]).ok();
    let disk = open_for_writing(cluster.disk(B));
    disk.write_all_at(&[0; 4096], 0).unwrap();
    let meta = cluster.disk(B).with_extension("md");
    let meta = open_for_writing(meta);
    meta.write_all_at(&[0; 4096], 0).unwrap();
    drop((disk, meta));

    let refused = cluster.adm(B, &["up", RES]).exits(1);
    for part in [
        "E1009",
        "lvcreate",
        "create-md vm-web --force",
        "repair-md vm-web --yes",
    ] {
        assert!(refused.contains(part), "{part:?} not in\n{refused}");
    }
    cluster.adm(B, &["down", RES]).ok();
    cluster.adm(B, &["create-md", RES]).exits(4);
    cluster.adm(B, &["create-md", RES, "--force"]).ok();
    cluster.adm(B, &["up", RES]).ok();
    cluster.wait_both_up_to_date(A);
    cluster.terminate(B, TIMEOUT);
    assert_eq!(std::fs::read(cluster.disk(B)).unwrap()[..4096], [7; 4096]);
}

/// Story: kvm-a founds the resource while kvm-b still has no disk for it, and no `size` says how large that must be.
#[test]
fn a_smaller_disk_that_comes_later_is_refused_with_the_command_that_mends_it() {
    let mut cluster = Setup::default().prepare();
    let path = cluster.disk(B);
    let len = std::fs::metadata(&path).unwrap().len();
    // Closes the file, since `create-md` refuses a disk that a process has open for writing.
    let set_len = |len| {
        let disk = OpenOptions::new().write(true).open(&path);
        disk.and_then(|disk| disk.set_len(len)).unwrap();
    };
    set_len(len / 2);
    cluster.start_all(&[ARBITRATOR, A, B]);
    cluster.adm(A, &["create-md", RES]).ok();
    cluster.adm(A, &["up", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    cluster.wait_status(B, "it knows the volume", |status| status["view"].is_u64());
    let refused = cluster.adm(B, &["create-md", RES]).exits(3);
    let mends = format!("truncate -s +{} ", len / 2);
    assert_contains!(refused, "E0117", &mends);
    set_len(len);
    cluster.adm(B, &["create-md", RES]).ok();
    cluster.adm(B, &["up", RES]).ok();
    cluster.wait_both_up_to_date(A);
    let asked = cluster.adm(ARBITRATOR, &["role", RES]).exits(7);
    assert_contains!(asked, "it is the arbitrator");
}

/// Story: kvm-b is replaced after the volume grew, and its metadata are made before its daemon runs, when nothing there
/// knows the size. Every command that `status` prints is run on the node that it names, and nothing else.
#[test]
fn a_replica_that_was_made_too_small_is_repaired_by_the_printed_commands() {
    let mut cluster = Setup::default().prepare();
    let path = cluster.disk(B);
    let len = std::fs::metadata(&path).unwrap().len();
    let set_len = |len| {
        let disk = OpenOptions::new().write(true).open(&path);
        disk.and_then(|disk| disk.set_len(len)).unwrap();
    };
    cluster.start_all(&[ARBITRATOR, A]);
    for words in [["create-md", RES], ["up", RES], ["primary", RES]] {
        cluster.adm(A, &words).ok();
    }
    set_len(len / 2);
    cluster.adm(B, &["create-md", RES]).ok();
    cluster.start(B).unwrap();
    cluster.adm(B, &["up", RES]).ok();
    let status = cluster.wait_status(A, "it says what to do", |status| {
        let action = status["action"].as_str();
        action.is_some_and(|it| it.contains("create-md"))
    });
    set_len(len);
    let action = status["action"].as_str().unwrap();
    cluster.follow(A, action, "twinadm down");
    cluster.wait_both_up_to_date(A);
}

/// Story: the guest is still defined with the backing disk of kvm-b. libvirt starts it there with the host, and it runs
/// for days before anybody notices.
#[test]
fn what_a_guest_wrote_to_its_old_disk_is_kept_until_somebody_decides() {
    const NEWEST: &[u8; 6] = b"newest";
    let at = |disk: &Path| {
        let mut bytes = [0; NEWEST.len()];
        let file = File::open(disk).unwrap();
        file.read_exact_at(&mut bytes, 5 << 20).unwrap();
        bytes
    };
    for keep in [A, B] {
        let cluster = Setup::default().serving();
        let disk = cluster.disk(B);
        cluster.adm(B, &["detach", RES]).ok();
        let guest = Qemu::with(&cluster, &disk);
        let refused = cluster.adm(B, &["attach", RES]).exits(4);
        for part in ["E0404", "qemu-system-x86 (", "shut down the guest"] {
            assert!(refused.contains(part), "{part:?} not in\n{refused}");
        }
        let file = open_for_writing(&disk);
        file.write_all_at(NEWEST, 5 << 20).unwrap();
        drop((file, guest));
        cluster.adm(B, &["attach", RES]).ok();
        let undecided = |status: &Value| status["problem"] == "E0301";
        for node in [A, B] {
            cluster.wait_status(node, "it waits for a decision", undecided);
        }
        let refused = cluster.adm(B, &["primary", RES, "--timeout", "1s"]);
        assert_eq!(refused.code, Some(4), "{refused:?}");
        let shown = cluster.adm(B, &["split-brain", "show", RES]).ok();
        for way in ["keep kvm-a: ", "keep kvm-b: "] {
            assert!(shown.contains(way), "{way:?} not in\n{shown}");
        }
        assert_eq!((at(&cluster.disk(A)), at(&disk)), ([0; 6], *NEWEST));

        if keep == B {
            cluster.demote(A);
            let refused = cluster.adm(B, &["primary", RES, "--force"]).exits(4);
            let word = refused
                .split_whitespace()
                .rfind(|it| it.starts_with("--yes-lose="));
            let word = word.expect(&refused);
            cluster.adm(B, &["primary", RES, "--force", word]).ok();
        }
        let resolve = [
            "split-brain",
            "resolve",
            RES,
            "--keep",
            NAMES[keep],
            "--yes-discard",
        ];
        wait_until("the other node has heard who serves", TIMEOUT, || {
            cluster.adm(keep, &resolve).code == Some(0)
        });
        cluster.wait_both_up_to_date(keep);
        let kept = if keep == B { *NEWEST } else { [0; 6] };
        assert_eq!((at(&cluster.disk(A)), at(&disk)), (kept, kept));
    }
}

#[test]
fn metadata_stay_while_nothing_says_that_the_peer_has_their_data() {
    let mut cluster = Setup::default().timing("default").serving();
    cluster.adm(B, &["down", RES]).ok();
    cluster.kill(B);
    let store = cluster.state_dir(B).join("voter-store");
    let assert_refused = || {
        for words in [["wipe-md", RES, "--yes"], ["create-md", RES, "--force"]] {
            assert_contains!(
                cluster.with_state(B, &words).exits(4),
                "--yes-lose=vm-web@0"
            );
        }
    };
    std::fs::write(&store, [0xff; 16384]).unwrap();
    assert_refused();
    std::fs::remove_file(&store).unwrap();
    assert_refused();
    cluster
        .with_state(B, &["wipe-md", RES, "--yes", "--yes-lose=vm-web@0"])
        .ok();
}
