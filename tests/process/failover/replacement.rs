//! A voter store, a disk or a whole host is lost, and a new one takes its place.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use test_common::files::{edit, open_for_writing, sparse_file};
use testkit::nbd::Nbd;

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, LIMIT, NAMES, RES, Setup, TIMEOUT, pair};
use crate::support::programs::{hold_for, now, wait_for};

const MIB: u64 = 1 << 20;

/// Removes the voter store, as if the node had got a new root disk and only its keys were restored.
fn lose_voter_store(cluster: &mut Cluster, node: usize) {
    cluster.kill(node);
    fs::remove_file(cluster.state_dir(node).join("voter-store")).unwrap();
}

fn wait_without_vote(cluster: &Cluster, node: usize) {
    cluster.wait_status(A, "it is seen to have no vote", |status| {
        status["without_vote"][0] == NAMES[node] && status["problem"] == "W0155"
    });
}

#[test]
fn an_arbitrator_whose_store_is_lost_votes_again_by_one_order() {
    let mut cluster = Setup::default().serving();
    lose_voter_store(&mut cluster, ARBITRATOR);
    wait_for("it is missed", TIMEOUT, || {
        let shown = cluster.adm(A, &["status", "--json"]).stdout;
        let status: serde_json::Value = serde_json::from_str(&shown).ok()?;
        (status["cluster"]["voters_seen"] == 2).then_some(())
    });
    // An easy mistake: the arbitrator was not started yet. The order must fail soon, even with many resources.
    let begun = now();
    let silent = cluster.adm(A, &["voter", "readmit", NAMES[ARBITRATOR]]);
    assert_contains!(silent.stderr, "start its daemon");
    assert!(begun.elapsed() < 2 * LIMIT, "{silent:?}");
    cluster.start(ARBITRATOR).unwrap();
    wait_without_vote(&cluster, ARBITRATOR);
    // Either node can be asked.
    cluster
        .adm(B, &["voter", "readmit", NAMES[ARBITRATOR]])
        .ok();
    let alive = cluster.adm(A, &["voter", "replace", NAMES[ARBITRATOR]]);
    assert_eq!(alive.code, Some(4), "{alive:?}");
    assert_contains!(alive.stderr, "E0426");
    // For this resource only its Primary could end a vote, and that is kvm-a itself.
    let skipped = cluster.adm(B, &["voter", "replace", NAMES[A]]);
    assert_eq!(skipped.code, Some(4), "{skipped:?}");
    assert_contains!(skipped.stderr, RES);
    cluster.kill(A);
    cluster.wait_field(B, "/role", "Primary");
}

/// Story: a script replaces the store and gives the vote back at once, while the hosts still take the arbitrator for
/// the old one.
#[test]
fn an_arbitrator_is_readmitted_as_soon_as_it_was_started() {
    let mut cluster = Setup::default().serving();
    lose_voter_store(&mut cluster, ARBITRATOR);
    cluster.start(ARBITRATOR).unwrap();
    let order = cluster.adm(A, &["voter", "readmit", NAMES[ARBITRATOR]]);
    assert_contains!(order.stderr, "votes again");
}

#[test]
fn a_vote_does_not_wait_for_a_cluster_that_is_stopped() {
    let mut cluster = Setup::default().serving();
    lose_voter_store(&mut cluster, ARBITRATOR);
    cluster.start(ARBITRATOR).unwrap();
    wait_without_vote(&cluster, ARBITRATOR);
    cluster.adm(A, &["cluster", "stop", "--within", "1m"]).ok();
    let readmit = ["voter", "readmit", NAMES[ARBITRATOR], "--timeout", "60s"];
    let begun = now();
    let refusal = cluster.adm(A, &readmit).exits(4);
    assert!(begun.elapsed().as_secs() < 30, "{refusal}");
    cluster.follow(A, &refusal, "twinadm cluster start");
    assert_contains!(cluster.adm(A, &readmit).stderr, "votes again");
}

#[test]
fn a_host_and_then_the_other_ones_disk_are_replaced_under_a_writer() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    lose_voter_store(&mut cluster, B);
    nbd.write(9 * MIB, &vec![9; 1 << 20]).unwrap();
    let meta = cluster.disk(B).with_extension("md");
    for lost in [&cluster.disk(B), &meta] {
        fs::remove_file(lost).unwrap();
    }
    // Closed at once, since `create-md` refuses a disk that a process has open for writing.
    sparse_file(cluster.disk(B), 64 * MIB);
    cluster.start(B).unwrap();
    cluster.adm(B, &["create-md", RES]).ok();
    cluster.adm(B, &["up", RES]).ok();
    wait_without_vote(&cluster, B);
    nbd.write(11 * MIB, &vec![11; 1 << 20]).unwrap();
    cluster.adm(B, &["voter", "readmit", NAMES[B]]).ok();
    cluster.wait_both_up_to_date(A);
    nbd.flush().unwrap();
    // The disk of the Primary: its guest goes on with the other one.
    let target = format!("{}:{}", NAMES[A], cluster.disk(A).display());
    let replace = ["replace-disk", RES, &target];
    // It works, so perhaps the other one's is meant.
    let refused = cluster.adm(A, &replace).exits(4);
    assert_contains!(refused, "E0422", "on kvm-b: twinadm replace-disk");
    cluster.wait_both_up_to_date(A);
    cluster.adm(A, &[&replace[..], &["--yes"]].concat()).ok();
    nbd.write(13 * MIB, &vec![13; 1 << 20]).unwrap();
    cluster.wait_both_up_to_date(A);
    assert_eq!(nbd.read(5 * MIB, 4096).unwrap(), [7; 4096]);
    drop(nbd);
    let both = cluster.kill_and_compare_disks();
    for (at, value) in [(5, 7), (9, 9), (11, 11), (13, 13)] {
        let written = &both[at << 20..(at + 1) << 20];
        assert!(written.iter().all(|byte| *byte == value));
    }
}

/// Story: the peer is behind, and the disk with the newer copy is mistaken for a dead one.
#[test]
fn the_only_copy_is_not_forgotten_for_a_new_disk() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    cluster.wait_in_sync(A, 1);
    let refused = cluster.adm(A, &["detach", RES]).exits(4);
    assert!(refused.contains("E0408"), "guests need it: {refused}");
    cluster.adm(A, &["down", RES]).ok();
    let meta = cluster.disk(A).with_extension("md");
    let kept = cluster.disk(A).with_extension("kept");
    fs::rename(&meta, &kept).unwrap();
    cluster.adm(A, &["create-md", RES]).ok();
    let refused = cluster.adm(A, &["up", RES]);
    assert_eq!(refused.code, Some(4), "{refused:?}");
    assert_contains!(refused.stderr, "E0429");
    // Nothing was forgotten: with its old metadata the replica serves again.
    fs::rename(&kept, &meta).unwrap();
    cluster.adm(A, &["up", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    cluster.rejoin(B);
    // While no node is Primary, the view still counts on a peer that has died.
    cluster.adm(A, &["secondary", RES]).ok();
    cluster.kill(B);
    let target = format!("{}:{}", NAMES[A], cluster.disk(A).display());
    let before = fs::read(&meta).unwrap();
    let refused = cluster.adm(A, &["replace-disk", RES, &target]);
    assert_ne!(refused.code, Some(0), "{refused:?}");
    assert_contains!(refused.stderr, "is not given up");
    assert!(fs::read(&meta).unwrap() == before, "nothing was written");
}

/// Replaces the disk by an empty file with the same length.
fn make_disk_anew(cluster: &Cluster, node: usize) {
    let disk = cluster.disk(node);
    let len = fs::metadata(&disk).map_or(64 * MIB, |old| old.len());
    fs::remove_file(&disk).ok();
    sparse_file(&disk, len);
}

fn assert_both_hold(cluster: &mut Cluster, written: &[(u64, u8)]) {
    let both = cluster.kill_and_compare_disks();
    for (at, value) in written {
        let at = usize::try_from(*at).unwrap();
        let found = &both[at << 20..(at + 1) << 20];
        assert!(found.iter().all(|byte| byte == value), "{at}");
    }
}

/// Story: a disk did not survive a power cycle, but its metadata, on another disk, did. The daemon attaches the new
/// LV within seconds of its `lvcreate`, before an operator can give an order.
#[test]
fn a_disk_made_anew_under_its_old_name_gets_everything() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    cluster.kill(B);
    fs::remove_file(cluster.disk(B)).unwrap();
    cluster.start(B).unwrap();
    cluster.wait_field(B, "/volumes/0/disk", "Attaching");
    nbd.write(9 * MIB, &vec![9; 1 << 20]).unwrap();
    make_disk_anew(&cluster, B);
    cluster.wait_both_up_to_date(A);
    drop(nbd);
    assert_both_hold(&mut cluster, &[(5, 7), (9, 9)]);
}

/// Makes the disk beneath a guest fail, which has written sevens at 5 MiB. The guest then lives on the other disk.
fn fail_disk_beneath(cluster: &Cluster, nbd: &mut Nbd) {
    // A disk that ends before the volume does counts as failed.
    let dying = open_for_writing(cluster.disk(A));
    dying.set_len(MIB).unwrap();
    assert_eq!(nbd.read(5 * MIB, 4096).unwrap(), [7; 4096]);
    cluster.wait_status(A, "the other disk serves for it", |status| {
        let in_sync = status["in_sync"].as_array();
        in_sync.is_some_and(|it| it.len() == 1 && it[0] == NAMES[B])
    });
}

/// Story: the disk beneath a guest dies, and a new LV gets its name. The guest stays where it is, and notices nothing.
#[test]
fn a_primary_gets_a_new_disk_while_its_guest_writes() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    fail_disk_beneath(&cluster, &mut nbd);
    fs::remove_file(cluster.disk(A)).unwrap();
    make_disk_anew(&cluster, A);
    let target = format!("{}:{}", NAMES[A], cluster.disk(A).display());
    cluster.adm(A, &["pause-sync", RES]).ok();
    cluster.adm(A, &["replace-disk", RES, &target]).ok();
    // The guest lives on the other disk until everything is copied.
    let refused = cluster.adm(A, &["disconnect", RES]).exits(4);
    assert_contains!(refused, "E0408");
    // After a start only the other node could serve.
    let refused = cluster.adm(A, &["reexec"]).exits(4);
    assert_contains!(refused, "E0409");
    cluster.adm(A, &["resume-sync", RES]).ok();
    nbd.write(9 * MIB, &vec![9; 1 << 20]).unwrap();
    cluster.wait_both_up_to_date(A);
    nbd.write(11 * MIB, &vec![11; 1 << 20]).unwrap();
    assert_eq!(nbd.read(5 * MIB, 4096).unwrap(), [7; 4096]);
    drop(nbd);
    assert_both_hold(&mut cluster, &[(5, 7), (9, 9), (11, 11)]);
}

/// Story: an administrator of DRBD takes the resource down for a new disk, and up again. `up` once promised that the
/// resource would be served here, which never came.
#[test]
fn up_names_the_node_that_can_serve_after_a_primary_without_a_disk_was_taken_down() {
    let cluster = Setup::default().serving();
    for order in ["detach", "down"] {
        cluster.adm(A, &[order, RES]).ok();
    }
    let said = cluster.adm(A, &["up", RES]).exits(0);
    let step = ["primary", RES, "--node", NAMES[B]];
    assert_contains!(said, &step.join(" "));
    cluster.adm(B, &step[..2]).ok();
    cluster.wait_both_up_to_date(B);
}

/// Story: the new disk has another name, and the file first names wrong ones. The guest stays where it is all the time.
#[test]
fn a_primary_gets_a_disk_with_another_path_while_its_guest_writes() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    let make = |name: &str, len| {
        let disk = File::create(cluster.dir.join(name)).unwrap();
        disk.set_len(len).unwrap();
        disk
    };
    make("short.img", 16 * MIB);
    make("new.img", 64 * MIB);
    let of_others = make("others.img", 64 * MIB);
    of_others.write_all_at(b"\x55\xaa", 510).unwrap();
    drop(of_others);
    let file = cluster.resource_file();
    let text = fs::read_to_string(&file).unwrap();
    let adjust_to = |name: &str| {
        fs::write(&file, text.replace("kvm-a.img", name)).unwrap();
        cluster.adm(A, &["adjust", RES]).ok()
    };
    fail_disk_beneath(&cluster, &mut nbd);
    let kept = adjust_to("new.img");
    assert!(kept.contains("replace-disk"), "still attached: {kept}");
    cluster.adm(A, &["detach", RES]).ok();
    for (name, id) in [
        ("missing.img", "E0410"),
        ("short.img", "E0117"),
        ("others.img", "E0449"),
    ] {
        let taken = adjust_to(name);
        assert!(taken.contains("live"), "{name}: {taken}");
        let refused = cluster.adm(A, &["attach", RES]);
        for wanted in [id, "twinadm adjust vm-web, and twinadm attach vm-web"] {
            assert!(refused.stderr.contains(wanted), "{name}: {refused:?}");
        }
        cluster.wait_field(A, "/volumes/0/disk", "Diskless");
        nbd.write(9 * MIB, &vec![9; 1 << 20]).unwrap();
    }
    let others = fs::read(cluster.dir.join("others.img")).unwrap();
    assert_eq!(others[510..512], *b"\x55\xaa", "nothing was written to it");
    adjust_to("new.img");
    cluster.adm(A, &["attach", RES]).ok();
    nbd.write(11 * MIB, &vec![11; 1 << 20]).unwrap();
    cluster.wait_both_up_to_date(A);
    assert_eq!(nbd.read(5 * MIB, 4096).unwrap(), [7; 4096]);
    drop(nbd);
    fs::rename(cluster.dir.join("new.img"), cluster.disk(A)).unwrap();
    assert_both_hold(&mut cluster, &[(5, 7), (9, 9), (11, 11)]);
}

/// Story: as before, in one command. Then the host dies, perhaps before everything is copied, and starts with the new
/// disk.
#[test]
fn replace_disk_takes_another_path_and_leaves_the_guest_where_it_is() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    fail_disk_beneath(&cluster, &mut nbd);
    let new = cluster.dir.join("new.img");
    sparse_file(&new, 64 * MIB);
    let file = cluster.resource_file();
    edit(&file, |text| text.replace("kvm-a.img", "new.img"));
    let target = format!("{}:{}", NAMES[A], new.display());
    cluster.adm(A, &["replace-disk", RES, &target]).ok();
    nbd.write(9 * MIB, &vec![9; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    cluster.kill(A);
    drop(nbd);
    cluster.wait_primary(B);
    cluster.rejoin(A);
    fs::rename(&new, cluster.disk(A)).unwrap();
    assert_both_hold(&mut cluster, &[(5, 7), (9, 9)]);
}

/// Story: a new path was written into the files, and both hosts lost their power before anybody gave an order. The
/// recorded Primary then has an empty disk, and metadata that call it newest.
#[test]
fn a_primary_whose_disk_was_exchanged_leaves_its_guests_to_the_other_node() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    drop(nbd);
    cluster.kill(A);
    cluster.kill(B);
    make_disk_anew(&cluster, A);
    cluster.start(A).unwrap();
    cluster.wait_field(A, "/volumes/0/disk", "Inconsistent");
    let refused = cluster
        .adm(A, &["--timeout", "2s", "primary", RES])
        .exits(4);
    assert_contains!(refused, "E0449");
    cluster.start(B).unwrap();
    cluster.wait_both_up_to_date(B);
    assert_both_hold(&mut cluster, &[(5, 7)]);
}

/// Story: the image of the only up-to-date copy was copied to another filesystem. Only its administrator knows that
/// it is complete.
#[test]
fn the_only_copy_on_another_disk_is_served_once_people_say_that_it_is_the_same() {
    let mut cluster = Setup::default().serving();
    cluster.kill(B);
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    drop(nbd);
    cluster.adm(A, &["down", RES]).ok();
    let (disk, copy) = (cluster.disk(A), cluster.disk(A).with_extension("copy"));
    fs::copy(&disk, &copy).unwrap();
    fs::rename(&copy, &disk).unwrap();
    let refused = cluster.adm(A, &["up", RES]).exits(4);
    for wanted in ["E0449", "last used with file ", "repair-md vm-web --yes"] {
        assert!(refused.contains(wanted), "{wanted}: {refused}");
    }
    let asked = cluster.adm(A, &["repair-md", RES]).exits(4);
    assert_contains!(asked, "E0422", "file ");
    cluster.adm(A, &["repair-md", RES, "--yes"]).ok();
    cluster.adm(A, &["up", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    cluster.rejoin(B);
    assert_both_hold(&mut cluster, &[(5, 7)]);
}

/// The word that a refusal asks for: the first one that begins with `flag`.
fn told<'t>(text: &'t str, flag: &str) -> &'t str {
    let mut words = text.split_whitespace();
    words
        .find(|word| word.starts_with(flag))
        .unwrap_or_else(|| panic!("{flag} not in\n{text}"))
}

/// Story: kvm-b is away, and `create-md --force`, meant for it, is typed on kvm-a, whose daemon is stopped. It is
/// refused, and then confirmed all the same. The data are whole, and each refusal names the next step back.
#[test]
fn the_only_copy_whose_metadata_were_forgotten_is_served_again() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    cluster.kill(B);
    nbd.write(9 * MIB, &vec![9; 1 << 20]).unwrap();
    nbd.write(5 * MIB, &vec![8; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    drop(nbd);
    cluster.adm(A, &["down", RES]).ok();

    let wiped = cluster.adm(A, &["wipe-md", RES, "--yes"]).exits(4);
    assert_contains!(wiped, "E0408");
    cluster.kill(A);
    let state_dir = cluster.state_dir(A).display().to_string();
    let forget = ["create-md", RES, "--force", "--state-dir", &state_dir];
    let refused = cluster.adm(A, &forget).exits(4);
    assert_contains!(refused, "only this replica is in sync");
    let yes = told(&refused, "--yes-lose=");
    let made = cluster.adm(A, &[&forget[..], &[yes]].concat());
    assert_contains!(made.stderr, "is given up");
    made.ok();
    cluster.start(A).unwrap();

    let refused = cluster.adm(A, &["up", RES]).exits(4);
    assert_contains!(refused, "E0429");
    assert_contains!(refused, "twinadm repair-md vm-web");
    let asked = cluster.adm(A, &["repair-md", RES, "--yes"]).exits(4);
    cluster.follow(A, &asked, "twinadm repair-md vm-web --yes-same-data=");
    cluster.adm(A, &["up", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    cluster.rejoin(B);
    assert_both_hold(&mut cluster, &[(5, 8), (9, 9)]);
}

/// Story: both hosts have all data. kvm-a loses its metadata with its root disk, and kvm-b burns. Only the
/// administrator knows that the disk on kvm-a is the old one.
#[test]
fn a_disk_without_its_metadata_serves_where_the_other_host_is_gone() {
    let mut cluster = Setup::default().serving();
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    drop(nbd);
    cluster.adm(A, &["secondary", RES]).ok();
    cluster.kill(A);
    cluster.kill(B);
    fs::remove_file(cluster.disk(A).with_extension("md")).unwrap();
    cluster.start(A).unwrap();
    // The new replica takes the place of the old one in the view, which is right while the other host lives.
    let overwrite = format!("--yes-overwrite={}", cluster.disk(A).display());
    cluster.adm(A, &["create-md", RES, &overwrite]).ok();
    cluster.adm(A, &["up", RES]).ok();
    let force = ["--timeout", "8s", "primary", RES, "--force"];
    let asked = cluster.adm(A, &force).exits(4);
    let yes_lose = told(&asked, "--yes-lose=").to_owned();
    let force = [&force[..], &[&yes_lose]].concat();
    let refused = cluster.adm(A, &force).exits(4);
    assert_contains!(refused, "repair-md vm-web");
    cluster.adm(A, &["down", RES]).ok();
    let asked = cluster.adm(A, &["repair-md", RES]).exits(4);
    assert_contains!(asked, "the other node's");
    let yes = told(&asked, "--yes-same-data=");
    cluster.adm(A, &["repair-md", RES, yes]).ok();
    cluster.adm(A, &["up", RES]).ok();
    // The new replica had its place meanwhile, so this one counts as failed.
    cluster.adm(A, &force).ok();
    let mut nbd = cluster.attach(A);
    assert_eq!(nbd.read(5 * MIB, 4096).unwrap(), [7; 4096]);
}

/// Story: the link to the other site is slow, so a copy of the disk is carried there. Guests write meanwhile.
#[test]
fn a_copy_that_was_carried_to_the_other_site_gets_only_what_differs() {
    let mut cluster = Setup::default()
        .nbd("[resync]\nchecksum-first = true\n")
        .prepare();
    cluster.bring_up_alone();
    let mut nbd = cluster.attach(A);
    // The mark of a partition table.
    nbd.write(510, &[0x55, 0xaa]).unwrap();
    nbd.write(5 * MIB, &vec![7; 4 << 20]).unwrap();
    nbd.flush().unwrap();
    fs::copy(cluster.disk(A), cluster.disk(B)).unwrap();
    nbd.write(7 * MIB, &vec![9; 1 << 20]).unwrap();
    fs::remove_file(cluster.disk(B).with_extension("md")).unwrap();
    cluster.start(B).unwrap();
    let copy = format!("--yes-overwrite={}", cluster.disk(B).display());
    cluster.adm(B, &["create-md", RES, "--force", &copy]).ok();
    cluster.adm(B, &["up", RES]).ok();
    let status = cluster.wait_both_up_to_date(A);
    let resync = &pair(&status)["last_resync"];
    assert_eq!(
        (&resync["copied_bytes"], &resync["checked_bytes"]),
        (&MIB.into(), &(64 * MIB).into())
    );
    drop(nbd);
    assert_both_hold(&mut cluster, &[(5, 7), (7, 9), (8, 7)]);
}

/// Story: the files name a disk that is too short. The resource must not be moved away or taken down for it.
#[test]
fn a_disk_that_cannot_be_used_is_refused_before_anything_is_taken_down() {
    let cluster = Setup::default().serving();
    let file = cluster.resource_file();
    let text = fs::read_to_string(&file).unwrap();
    let short = cluster.dir.join("short.img");
    sparse_file(&short, 16 * MIB);
    let named = text
        .replace("id = 0\n", "id = 0\nsize = \"64MiB\"\n")
        .replace("kvm-a.img", "short.img");
    fs::write(&file, named).unwrap();
    let target = format!("{}:{}", NAMES[A], short.display());
    for words in [&["replace-disk"][..], &["--dry-run", "replace-disk"]] {
        let refused = cluster.adm(A, &[words, &[RES, &target]].concat());
        assert_contains!(refused.stderr, "E0117");
        let status = cluster.status(A).unwrap();
        assert_eq!(
            (&status["role"], &status["up"]),
            (&"Primary".into(), &true.into())
        );
    }
}

/// Story: kvm-a burnt, and the machine that replaced it was called kvm-c. kvm-b, which had the only data, was the
/// second node and became the first: after a restart it had no replica and no vote.
#[test]
fn a_host_of_another_name_does_not_take_the_place_of_the_one_that_is_left() {
    let mut cluster = Setup::default().serving();
    cluster.fail_over_to(B);
    let files = ["etc/twinblk.toml", "etc/resources.d/vm-web.toml"].map(|it| cluster.dir.join(it));
    let rename = |from: &str, to: &str| {
        for file in &files {
            let text = fs::read_to_string(file).unwrap();
            let text = text.replace(&format!("{from} ="), &format!("{to} ="));
            fs::write(file, text.replace(&format!(".{from}]"), &format!(".{to}]"))).unwrap();
        }
    };
    rename("kvm-a", "kvm-c");
    for verb in ["adjust", "reexec"] {
        let refused = cluster.adm(B, &[verb]);
        assert!(
            refused.code != Some(0) && refused.stderr.contains("kvm-c sorts behind kvm-b"),
            "{refused:?}"
        );
    }
    cluster.restart(B);
    wait_for("it does not start", TIMEOUT, || {
        let log = fs::read_to_string(cluster.dir.join("kvm-b.log")).unwrap();
        log.contains("kvm-b is not the same node as before")
            .then_some(())
    });
    cluster.kill(B);
    rename("kvm-c", "kvm-a");
    cluster.start(B).unwrap();
    cluster.wait_primary(B);
}

/// Copies the contents of a node's disk and metadata over existing files, as a restore into the same LVs does.
fn copy_replica(cluster: &Cluster, node: usize, from: &str, to: &str) {
    for kind in ["img", "md"] {
        let name = |copy: &str| cluster.disk(node).with_extension(format!("{kind}{copy}"));
        fs::copy(name(from), name(to)).unwrap();
    }
}

/// Story: an administrator stops a daemon and puts both of its volumes back to last night's backup.
#[test]
fn a_replica_that_was_put_back_to_a_backup_is_noticed() {
    let mut cluster = Setup::default().serving();
    let write = |cluster: &Cluster, at: u64| {
        let mut nbd = cluster.attach(A);
        nbd.write(at * MIB, &vec![7; 1 << 20]).unwrap();
        nbd.flush().unwrap();
    };
    // Like a nightly snapshot of volumes in use.
    copy_replica(&cluster, B, "", ".kept");
    write(&cluster, 5);
    cluster.terminate(B, TIMEOUT);
    copy_replica(&cluster, B, ".kept", "");
    cluster.rejoin(B);
    assert_both_hold(&mut cluster, &[(5, 7)]);
    // If this is the only copy, no peer has what it lacks, so an operator must confirm.
    cluster.start(A).unwrap();
    cluster.adm(A, &["primary", RES]).ok();
    cluster.adm(A, &["down", RES]).ok();
    copy_replica(&cluster, A, "", ".kept");
    cluster.adm(A, &["up", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    write(&cluster, 9);
    cluster.adm(A, &["down", RES]).ok();
    copy_replica(&cluster, A, ".kept", "");
    let refused = cluster.adm(A, &["up", RES]);
    assert_contains!(refused.stderr, "E0449");
    let asked = cluster.adm(A, &["repair-md", RES]);
    assert_contains!(asked.stderr, "older data");
    cluster.adm(A, &["repair-md", RES, "--yes"]).ok();
    cluster.adm(A, &["up", RES]).ok();
    cluster.adm(A, &["primary", RES]).ok();
    cluster.rejoin(B);
    assert_both_hold(&mut cluster, &[(5, 7), (9, 0)]);
}

/// Story: the volumes of both hosts are put back to last night's backup. Their voter stores know that there was more.
#[test]
fn replicas_that_were_both_put_back_serve_only_by_order() {
    let mut cluster = Setup::default().serving();
    let write = |cluster: &Cluster, at: u64| {
        let mut nbd = cluster.attach(A);
        nbd.write(at * MIB, &vec![7; 1 << 20]).unwrap();
        nbd.flush().unwrap();
    };
    write(&cluster, 1);
    for node in [A, B] {
        copy_replica(&cluster, node, "", ".kept");
    }
    write(&cluster, 5);
    // A crash hides a backup that is newer than the last start.
    cluster.kill(A);
    cluster.kill(B);
    cluster.start(A).unwrap();
    cluster.start(B).unwrap();
    cluster.wait_both_up_to_date(cluster.wait_any_primary());
    cluster.kill(A);
    cluster.kill(B);
    for node in [A, B] {
        copy_replica(&cluster, node, ".kept", "");
        cluster.start(node).unwrap();
    }
    for node in [A, B] {
        cluster.wait_field(node, "/volumes/0/disk", "Inconsistent");
    }
    // Longer than a takeover takes.
    hold_for(Duration::from_secs(2), || {
        for node in [A, B] {
            assert_eq!(cluster.query(node).unwrap()["role"], "Secondary");
        }
    });
    for node in [A, B] {
        let refused = cluster.adm(node, &["primary", RES]).exits(4);
        assert_contains!(refused, "restored from a backup");
    }
    // As the refusal advises.
    cluster.adm(A, &["down", RES]).ok();
    cluster.adm(A, &["repair-md", RES, "--yes"]).ok();
    cluster.adm(A, &["up", RES]).ok();
    let asked = cluster.adm(A, &["primary", RES, "--force"]);
    assert!(
        !asked.stderr.contains("serves automatically"),
        "{}",
        asked.stderr
    );
    let mut words = asked.stderr.split_whitespace();
    match words.find(|it| it.starts_with("--yes-lose=")) {
        Some(yes) => cluster.adm(A, &["primary", RES, "--force", yes]).ok(),
        None => asked.ok(),
    };
    assert_eq!(cluster.attach(A).read(MIB, 512).unwrap(), [7; 512]);
}

/// Story: a whole host is put back to last night's backup. Its voter store is deleted, as the manual says, and with it
/// what would have shown that the volumes are old.
#[test]
fn a_host_that_was_put_back_without_its_voter_store_is_compared() {
    let mut cluster = Setup::default().serving();
    copy_replica(&cluster, B, "", ".kept");
    let mut nbd = cluster.attach(A);
    nbd.write(5 * MIB, &vec![7; 1 << 20]).unwrap();
    nbd.flush().unwrap();
    drop(nbd);
    lose_voter_store(&mut cluster, B);
    copy_replica(&cluster, B, ".kept", "");
    cluster.start(B).unwrap();
    cluster.adm(B, &["up", "all"]).ok();
    wait_without_vote(&cluster, B);
    cluster.adm(A, &["voter", "readmit", NAMES[B]]).ok();
    cluster.wait_both_up_to_date(A);
    assert_both_hold(&mut cluster, &[(5, 7)]);
}

/// Story: kvm-b is off for maintenance, and the arbitrator gets a new disk. Then kvm-b turns out to have lost its root
/// disk, too. The Primary serves on, but after a restart it would not, and it could never have a second copy again.
#[test]
fn a_primary_alone_among_new_voters_stays_and_begins_again_by_force() {
    let mut cluster = Setup::default().serving();
    let without_vote = |count: usize| {
        move |status: &serde_json::Value| {
            let nodes = status["without_vote"].as_array();
            nodes.is_some_and(|it| it.len() == count) && status["role"] == "Primary"
        }
    };
    cluster.kill(B);
    cluster.wait_in_sync(A, 1);
    lose_voter_store(&mut cluster, ARBITRATOR);
    cluster.start(ARBITRATOR).unwrap();
    cluster.wait_status(A, "the arbitrator has no vote", without_vote(1));
    let refused = cluster.adm(A, &["reexec"]).exits(5);
    assert_contains!(refused, "no quorum");
    fs::remove_file(cluster.state_dir(B).join("voter-store")).unwrap();
    cluster.start(B).unwrap();
    cluster.adm(B, &["up", "all"]).ok();
    cluster.wait_status(A, "nobody else has a vote", without_vote(2));
    let force = ["primary", RES, "--force"];
    let refused = cluster.adm(A, &force).exits(4);
    assert_contains!(refused, "E0424", "its guests");
    let word = told(&refused, "--yes-lose=");
    cluster.adm(A, &[&force[..], &[word]].concat()).ok();
    cluster.wait_status(A, "all vote again", |status| {
        status["forced"] == true && without_vote(0)(status)
    });
}
