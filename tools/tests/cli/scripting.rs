//! What the scripts of DRBD's users call.

#![allow(clippy::unwrap_used, reason = "a step that fails is a test that fails")]

use std::fs;
use std::os::unix::fs::FileExt;

use test_common::files::open_for_writing;
use twinblk_api::{Reply, Status};

use super::support::{Ran, Scratch};
use super::with_daemon::{answer, sample};

fn run(scratch: &Scratch, line: &str) -> Ran {
    scratch.twinadm(&line.split(' ').collect::<Vec<_>>())
}

/// A daemon like that of the sample, with this status.
fn serve(scratch: &Scratch, status: Status) {
    scratch.daemon(move |request| match answer(request).as_slice() {
        [Reply::Status(_)] => vec![Reply::Status(Box::new(status.clone()))],
        other => other.to_vec(),
    });
}

#[test]
fn names_devices_and_addresses_come_from_the_files() {
    let scratch = Scratch::with_resource(4 << 20);
    scratch.write(
        "etc/resources.d/db.toml",
        "[resource.db]\n[[resource.db.volume]]\nid = 0\nsize = \"4MiB\"\ndisk = \"/dev/vg/db\"\nmeta = \"/dev/vg/db.md\"\n\
         [[resource.db.volume]]\nid = 1\ndisk = { kvm-a = \"/dev/vg/log\", kvm-b = \"/dev/fast/log\" }\n",
    );
    for (line, out) in [
        ("sh-nop", ""),
        ("sh-resources", "db vm-web\n"),
        ("sh-resources -o json", "[\"db\",\"vm-web\"]\n"),
        ("sh-resource all", "db\nvm-web\n"),
        ("--node kvm-a sh-ll-dev db", "/dev/vg/db\n/dev/vg/log\n"),
        ("--node kvm-b sh-ll-dev db/1", "/dev/fast/log\n"),
        ("--node kvm-a sh-md-dev db/1", "/dev/vg/db.md\n"),
        ("--node kvm-a sh-md-idx vm-web", "flexible\n"),
        ("--node kvm-a sh-ip db", "127.0.0.1\n"),
    ] {
        let ran = run(&scratch, line);
        assert_eq!((ran.code, &*ran.out, &*ran.err), (0, out, ""), "{line}");
    }
    for line in [
        "--node kvm-a sh-ll-dev db/2",
        "sh-resource mail",
        "dump mail",
    ] {
        let ran = run(&scratch, line);
        assert_eq!((ran.code, &*ran.out), (7, ""), "{line}: {ran:?}");
    }
    assert_eq!(run(&scratch, "dump all").out, run(&scratch, "dump").out);
    let one = run(&scratch, "dump db").out;
    assert!(
        one.contains("/dev/fast/log") && !one.contains("vm-web"),
        "{one}"
    );
    scratch.write("etc/twinblk.toml", "[");
    assert_eq!(run(&scratch, "sh-nop").code, 3);
}

#[test]
fn events_and_statistics_have_the_keys_and_units_of_drbd() {
    let scratch = Scratch::new();
    scratch.daemon(answer);
    let events = run(&scratch, "events2 --now --statistics all").out;
    for (object, fields) in [
        ("device", "size:41943040 client:no"),
        ("connection", "peer:kvm-b conn-name:kvm-b peer-node-id:1"),
        (
            "peer-device",
            "conn-name:kvm-b peer-node-id:1 out-of-sync:26340224 done:37.19",
        ),
    ] {
        let is_it = |line: &&str| line.starts_with(&format!("exists {object} "));
        let line = events.lines().find(is_it).unwrap();
        for field in fields.split(' ') {
            assert!(line.split(' ').any(|it| it == field), "{field} in {line}");
        }
    }
    let json = run(&scratch, "events2 --now --statistics --json").out;
    assert_contains!(json, "\"size\":42949672960");

    let plain = run(&scratch, "status vm-web --verbose").out;
    let more = run(&scratch, "status vm-web --verbose --statistics").out;
    assert_eq!(
        more.strip_prefix(&plain).unwrap(),
        "vm-web device volume:0 size:41943040\n\
         vm-web peer-device peer:kvm-b volume:0 out-of-sync:26340224 done:37.19 total:41942912\n"
    );
}

#[test]
fn a_resource_that_is_down_has_no_connection_state() {
    let scratch = Scratch::new();
    let mut status = sample();
    status.resources[0].up = false;
    serve(&scratch, status);
    let named = run(&scratch, "cstate vm-web");
    assert_eq!(
        (named.code, &*named.out, named.id()),
        (4, "Unconfigured\n", "E0405")
    );
    let all = run(&scratch, "cstate all");
    assert_eq!((all.code, &*all.out), (0, "Unconfigured\n"));
}

#[test]
fn only_metadata_behind_an_attached_volume_is_erased() {
    use replicator::types::DiskState::{Diskless, UpToDate};
    const LEN: u64 = 1 << 20;
    for (size, state, line, code, is_erased) in [
        (LEN - 4096, UpToDate, "wipe-drbd-md vm-web --yes", 0, true),
        (LEN - 4096, UpToDate, "wipe-drbd-md vm-web", 4, false),
        (
            LEN - 4096,
            UpToDate,
            "wipe-drbd-md vm-web --yes -n",
            14,
            false,
        ),
        (LEN - 4096, Diskless, "wipe-drbd-md vm-web --yes", 4, false),
        // The guest runs a DRBD of its own.
        (LEN, UpToDate, "wipe-drbd-md vm-web --yes", 0, false),
    ] {
        let scratch = Scratch::new();
        let path = scratch.path("a.img");
        scratch.write("a.img", vec![7; 1 << 20]);
        let disk = open_for_writing(&path);
        disk.write_all_at(&[0x83, 0x74, 0x02, 0x6c], LEN - 4096 + 60)
            .unwrap();
        let mut expected = fs::read(&path).unwrap();
        if is_erased {
            expected[(1 << 20) - 4096..].fill(0);
        }
        let mut status = sample();
        let volume = &mut status.resources[0].volumes[0];
        (volume.size_bytes, volume.disk) = (Some(size), Some(state));
        volume.disk_path = Some(path.display().to_string());
        serve(&scratch, status);
        let ran = run(&scratch, line);
        assert_eq!(ran.code, code, "{line}: {ran:?}");
        assert!(fs::read(&path).unwrap() == expected, "{line}: {ran:?}");
    }
}
