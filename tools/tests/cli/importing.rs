//! `import-drbd` on files as they are found in /etc, and what `create-md` then makes of DRBD's disks.

#![allow(clippy::unwrap_used, reason = "a step that fails is a test that fails")]

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

mod like_drbdadm;
mod reporting;
mod wrong_files;

use test_common::files::open_for_writing;

use super::support::{Ran, Scratch};

const MIB: u64 = 1 << 20;
/// What DRBD leaves of a disk of 100 MiB beside one peer.
const DEVICE: u64 = 104_816_640;

const VM_WEB: &str = r#"
resource vm-web {
    device /dev/drbd1;
    meta-disk internal;
    on kvm-a { disk "AT/a.img"; address 127.0.0.1:7788; }
    on kvm-b { disk "AT/b.img"; address 127.0.0.1:7789; }
}
"#;

/// A directory with `r.res` of that text, `AT` being the directory.
fn scratch(text: &str) -> Scratch {
    let scratch = Scratch::new();
    let at = scratch.path("").display().to_string();
    scratch.write("r.res", text.replace("AT/", &at));
    scratch
}

fn import(scratch: &Scratch, words: &[&str]) -> Ran {
    let file = scratch.path("r.res").display().to_string();
    scratch.twinadm(&[&["--node", "kvm-a", "import-drbd", &file], words].concat())
}

/// With JSON, the report and the files are on stdout, as without `--out`.
#[test]
fn a_program_reads_what_was_written_and_what_does_not_map() {
    let scratch = scratch(VM_WEB);
    let out = scratch.path("new").display().to_string();
    let words = ["--size", "vm-web=1GiB", "--out", &out, "-o", "json"];
    for written in [2, 0] {
        let ran = import(&scratch, &words);
        let value: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
        let files = value["written"].as_array().unwrap();
        assert_eq!(files.len(), written, "{ran:?}");
        assert!(!value["report"].as_array().unwrap().is_empty(), "{ran:?}");
    }
}

/// Writes the superblock that DRBD 9 leaves of a disk that was taken down in order.
fn drbd_disk(scratch: &Scratch, name: &str, generation: u64) {
    scratch.sparse(name, 100 * MIB);
    let disk = open_for_writing(scratch.path(name));
    let mut page = [0_u8; 4096];
    page[..8].copy_from_slice(&(DEVICE / 512).to_be_bytes());
    page[8..16].copy_from_slice(&generation.to_be_bytes());
    page[56..64].copy_from_slice(&[0, 0, 0, 0x91, 0x83, 0x74, 0x02, 0x6d]);
    page[76..80].copy_from_slice(&(-72_i32).to_be_bytes());
    page[88..92].copy_from_slice(&1_u32.to_be_bytes());
    for peer in 0..32_usize {
        let slot = if peer == 1 { 0 } else { u32::MAX };
        page[112 + 32 * peer + 20..][..4].copy_from_slice(&slot.to_be_bytes());
    }
    disk.write_all_at(&page, 100 * MIB - 4096).unwrap();
    disk.write_all_at(b"a filesystem", 1024).unwrap();
}

/// The examples of the documentation: everything is explained, and `check` takes the outcome.
#[test]
fn a_configuration_with_includes_becomes_one_that_is_valid() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples/drbd/drbd.conf");
    let scratch = Scratch::new();
    let out = scratch.path("new").display().to_string();
    let sizes = ["--size", "vm-db=20GiB", "--size", "vm-db/1=2GiB"];
    let file = examples.display().to_string();
    let words = [&["import-drbd", &file, "--out", &out][..], &sizes].concat();
    let ran = scratch.twinadm(&words);
    assert_eq!(ran.code, 0, "{ran:?}");
    for line in [
        "  mapped   c-max-rate → [resync] max-rate",
        "  refused  fence-peer",
        "next, on kvm-b: lvcreate -n vm-db.md -L",
        "next, in twinblk.toml: add the arbitrator, and after each host's address",
    ] {
        assert!(ran.err.contains(line), "{line} in {}", ran.err);
    }
    assert!(!ran.err.contains("not for your eyes"));
    let checked = scratch.twinadm(&["check", &out]);
    assert_eq!(checked.code, 0, "{checked:?}");
    let written = fs::read_to_string(scratch.path("new/resources.d/vm-db.toml")).unwrap();
    for line in [
        "size = \"20GiB\"",
        "disk = { kvm-a = \"/dev/vg0/vm-log\", kvm-b = \"/dev/fast/vm-log\" }",
    ] {
        assert!(written.contains(line), "{line} in {written}");
    }

    // Once more nothing changes; something else is not overwritten without being told.
    assert!(!scratch.twinadm(&words).err.contains("written"));
    scratch.write("new/resources.d/vm-db.toml", "# mine\n");
    let refused = scratch.twinadm(&words);
    assert!(
        refused.code == 4 && refused.err.contains("E0460"),
        "{refused:?}"
    );
    // What DRBD does not know was added by hand, and is kept in any case. A file that is missing is made.
    let by_hand = fs::read_to_string(scratch.path("new/twinblk.toml")).unwrap() + "# arbitrator\n";
    scratch.write("new/twinblk.toml", &by_hand);
    fs::remove_file(scratch.path("new/resources.d/vm-web.toml")).unwrap();
    for (force, code) in [(&[][..], 4), (&["--force"][..], 0)] {
        let ran = scratch.twinadm(&[&words[..], force].concat());
        let written = ran.err.matches(": written").count();
        assert_eq!((ran.code, written), (code, 1), "{ran:?}");
        assert_contains!(ran.err, "not changed: ");
        let cluster = fs::read_to_string(scratch.path("new/twinblk.toml")).unwrap();
        assert_eq!(cluster, by_hand);
    }
    let overwritten = fs::read_to_string(scratch.path("new/resources.d/vm-db.toml")).unwrap();
    assert_eq!(overwritten, written);
}

/// Story: `lvextend` was done, `drbdadm resize` was not. DRBD's metadata are still where the disk ended before.
#[test]
fn a_disk_that_was_enlarged_beneath_drbd_is_refused() {
    let scratch = scratch(VM_WEB);
    drbd_disk(&scratch, "a.img", 0xabc0);
    let disk = fs::OpenOptions::new()
        .write(true)
        .open(scratch.path("a.img"));
    disk.unwrap().set_len(104 * MIB).unwrap();
    let refused = import(&scratch, &[]);
    assert!(
        refused.code == 4 && refused.err.contains("drbdadm resize vm-web"),
        "{refused:?}"
    );
    let typed = import(&scratch, &["--size", &format!("vm-web={DEVICE}B")]);
    assert_eq!(typed.code, 0, "{typed:?}");
}

/// Both forms say the same, so both give the same.
#[test]
fn a_dump_gives_what_the_files_give() {
    let scratch = scratch(VM_WEB);
    let at = scratch.path("").display().to_string();
    let host = |name: &str, disk: &str, port: u16| {
        format!(
            "<host name=\"{name}\"><volume vnr=\"0\"><device minor=\"1\">/dev/drbd1</device><disk>{at}{disk}</disk>\
             <meta-disk>internal</meta-disk></volume>\
             <address family=\"ipv4\" port=\"{port}\">127.0.0.1</address></host>"
        )
    };
    let (a, b) = (host("kvm-a", "a.img", 7788), host("kvm-b", "b.img", 7789));
    scratch.write(
        "dump.xml",
        format!("<config file=\"x\"><resource name=\"vm-web\">{a}{b}</resource></config>"),
    );
    let dump = scratch.path("dump.xml").display().to_string();
    let of_dump = scratch.twinadm(&["--node", "kvm-a", "import-drbd", &dump]);
    let of_files = import(&scratch, &[]);
    assert_eq!(
        (of_files.code, &of_files.out),
        (0, &of_dump.out),
        "{of_files:?}"
    );
}

#[test]
fn the_volume_is_as_large_as_the_device_of_drbd_and_never_reaches_into_its_metadata() {
    let scratch = scratch(VM_WEB);
    drbd_disk(&scratch, "a.img", 0xabc0);
    let out = scratch.path("etc").display().to_string();
    assert_eq!(import(&scratch, &["--out", &out]).code, 0);
    let path = "etc/resources.d/vm-web.toml";
    let written = fs::read_to_string(scratch.path(path)).unwrap();
    let size = format!("size = \"{}KiB\"", DEVICE / 1024);
    assert_contains!(written, &size);

    let create = ["--node", "kvm-a", "create-md", "vm-web"];
    scratch.write(path, written.replace(&size, "# size"));
    let refused = scratch.twinadm(&create);
    assert!(
        refused.code == 4 && refused.err.contains("E0461") && refused.err.contains(&size),
        "{refused:?}"
    );
    scratch.write(path, written);
    // As a guest's QEMU has it, which locks nobody out.
    let guest = open_for_writing(scratch.path("a.img"));
    let used = scratch.twinadm(&create);
    assert!(
        used.code == 4 && used.err.contains("open for writing"),
        "{used:?}"
    );
    drop(guest);
    let made = scratch.twinadm(&create);
    assert_eq!(made.code, 0, "{made:?}");
    let disk = fs::read(scratch.path("a.img")).unwrap();
    assert_eq!(
        &disk[disk.len() - 4096 + 60..][..4],
        [0x83, 0x74, 0x02, 0x6d],
        "the way back"
    );
}

/// Two hosts; what one is told stands for the data that both are said to hold.
#[test]
fn equal_copies_are_taken_as_they_are_unless_drbd_says_otherwise() {
    let scratch = scratch(VM_WEB);
    for disk in ["a.img", "b.img"] {
        drbd_disk(&scratch, disk, 0xabc0);
    }
    let out = scratch.path("etc").display().to_string();
    let imported = import(&scratch, &["--out", &out]);
    let says = "nothing has to be copied: create-md --assume-clean";
    assert_contains!(imported.err, says);
    let create = |node, words: &[&str]| {
        let all = ["--node", node, "create-md", "vm-web", "--assume-clean"];
        scratch.twinadm(&[&all, words].concat())
    };
    let content = |node| {
        let shown = scratch.twinadm(&["--node", node, "dump-md", "vm-web"]);
        let at = shown.out.find("bitmap-base:").expect("a replica") + 12;
        shown.out[at..at + 32].to_owned()
    };
    for node in ["kvm-a", "kvm-b"] {
        let made = create(node, &[]);
        assert!(
            made.code == 0 && made.err.contains("is assumed to hold"),
            "{made:?}"
        );
    }
    assert_eq!(content("kvm-a"), content("kvm-b"));
    // Another generation, by what B's DRBD wrote afterwards.
    drbd_disk(&scratch, "b.img", 0xabc2);
    assert_eq!(create("kvm-b", &["--force"]).code, 0);
    assert_ne!(content("kvm-a"), content("kvm-b"));
    let disk = fs::OpenOptions::new()
        .write(true)
        .open(scratch.path("a.img"));
    let disk = disk.unwrap();
    let at = 100 * MIB - 4096;
    // It is Primary; then it wrote something that the other one lacks.
    for (at, byte) in [(at + 59, 0x93), (at + 112 + 32, 1)] {
        disk.write_all_at(&[byte], at).unwrap();
        let imported = import(&scratch, &[]);
        assert_eq!(imported.err.contains(says), byte == 0x93, "{imported:?}");
    }
    drop(disk);
    let refused = create("kvm-a", &["--force"]);
    assert_eq!((refused.code, refused.id()), (4, "E0447"), "{refused:?}");
    assert_contains!(refused.err, "another node lacks");
}

/// A Primary of DRBD 8 begins a new generation when its Secondary is taken down first, even if nothing is written.
#[test]
fn a_new_generation_of_drbd_8_without_writes_holds_the_same_data() {
    let scratch = scratch(VM_WEB);
    let at = 100 * MIB - 4096;
    let patch = |name: &str, at: u64, bytes: &[u8]| {
        let disk = fs::OpenOptions::new().write(true).open(scratch.path(name));
        disk.unwrap().write_all_at(bytes, at).unwrap();
    };
    for (disk, generation) in [("a.img", 0xdef0), ("b.img", 0xabc0)] {
        drbd_disk(&scratch, disk, generation);
        patch(disk, at + 63, &[0x6c]);
    }
    patch("a.img", at + 16, &0xabc1_u64.to_be_bytes());
    let out = scratch.path("etc").display().to_string();
    assert_eq!(import(&scratch, &["--out", &out]).code, 0);
    let create = |node| {
        scratch.twinadm(&[
            "--node",
            node,
            "create-md",
            "vm-web",
            "--assume-clean",
            "--force",
        ])
    };
    let [a, b] = ["kvm-a", "kvm-b"].map(|node| {
        let made = create(node);
        assert_eq!(made.code, 0, "{made:?}");
        let shown = scratch.twinadm(&["--node", node, "dump-md", "vm-web"]).out;
        shown.split_once("bitmap-base:").unwrap().1[..32].to_owned()
    });
    assert_eq!(a, b);

    // The bitmap begins where the device ends. This is the bit of the last block.
    let last = DEVICE / 4096 - 1;
    patch("a.img", DEVICE + last / 8, &[1 << (last % 8)]);
    let refused = create("kvm-a");
    assert_eq!(refused.id(), "E0447", "{refused:?}");
    assert_contains!(refused.err, "twinadm create-md vm-web --force");
}

#[test]
fn what_a_pair_cannot_be_is_refused_and_the_rest_is_printed() {
    let text = VM_WEB.to_owned()
        + &VM_WEB
            .replace("vm-web", "vm-gfs")
            .replace(".img", ".gfs")
            .replace("device", "net { allow-two-primaries; } device");
    let scratch = scratch(&text);
    let ran = import(&scratch, &[]);
    assert_eq!(ran.code, 4, "{ran:?}");
    assert!(
        ran.out.contains("[resource.vm-web]") && !ran.out.contains("vm-gfs"),
        "{}",
        ran.out
    );
    assert_contains!(ran.err, "refused  allow-two-primaries", "r.res:10");
    scratch.write("etc/twinblk.toml", &ran.out);
    assert_eq!(scratch.twinadm(&["check"]).code, 0);

    scratch.write("r.res", "global { usage-count no; }");
    let nothing = import(&scratch, &[]);
    assert_eq!((nothing.code, nothing.out.as_str()), (4, ""), "{nothing:?}");
    assert!(nothing.err.contains("E0161"));
}

#[test]
fn a_minimum_of_one_up_to_date_copy_is_what_guests_have_anyway() {
    for (minimum, is_refused) in [("off", false), ("1", false), ("2", true), ("all", true)] {
        let options = format!("options {{ quorum-minimum-redundancy {minimum}; }} device");
        let scratch = scratch(&VM_WEB.replace("device", &options));
        let ran = import(&scratch, &[]);
        let refused = ran.err.contains("refused  quorum-minimum-redundancy");
        assert_eq!(refused, is_refused, "{ran:?}");
    }
}

#[test]
fn what_happens_to_a_peer_that_cannot_keep_up_comes_over_with_protocol_a() {
    let net = "net { protocol A; on-congestion pull-ahead; congestion-fill 1G; } device";
    let scratch = scratch(&VM_WEB.replace("device", net));
    let ran = import(&scratch, &[]);
    assert_eq!(ran.code, 0, "{ran:?}");
    let table = "[resource.vm-web.congestion]\npolicy = \"pull-ahead\"\n";
    assert_contains!(ran.out, table);
    scratch.write("etc/twinblk.toml", &ran.out);
    assert_eq!(scratch.twinadm(&["check"]).code, 0);
}

#[test]
fn protocol_a_says_that_flushes_wait_for_the_peer_and_its_advice_works() {
    let scratch = scratch(&VM_WEB.replace("device", "net { protocol A; } device"));
    let ran = import(&scratch, &[]);
    assert_contains!(ran.err, "flushes under protocol A");
    let local = ran.out.replace("# flush-sync", "flush-sync");
    scratch.write("etc/twinblk.toml", &local);
    let checked = scratch.twinadm(&["check"]);
    assert_eq!(checked.code, 0, "{checked:?}");
    assert_contains!(format!("{checked:?}"), "W0157");
}

#[test]
fn a_mistake_is_marked_where_it_stands() {
    let scratch = scratch("resource r {\n\tdisk /dev/x\n\tmeta-disk internal;\n}\n");
    let ran = import(&scratch, &[]);
    assert_eq!((ran.code, ran.id()), (3, "E0160"), "{ran:?}");
    assert_contains!(ran.err, "r.res:3:2", "^^^^^^^^^ is there a `;` missing");
    scratch.write("r.res", "include \"none.conf\";");
    assert!(
        import(&scratch, &[])
            .err
            .contains("this file does not exist")
    );
    let missing = scratch.twinadm(&["import-drbd", "/none.res"]);
    assert_eq!((missing.code, missing.id()), (3, "E0101"), "{missing:?}");
    assert_contains!(missing.err, "name a file of DRBD");
}
