//! `backup browse`, with a stand-in for `guestfish` and with libguestfs itself.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use test_common::files::{open_for_writing, sparse_file, write_with_mode};
use testkit::nbd::Nbd;

use super::two_volumes::add_log;
use crate::support::cluster::{A, Cluster, RES, Setup, TIMEOUT};
use crate::support::programs::{Ran, am_root, have, run, twinadm};

const PAGE: &str = include_str!("../../../docs/backup.md");

/// A pair with two volumes, and the directory of its backups.
fn pair() -> (Cluster, PathBuf) {
    // A stall of a busy machine must not change the roles.
    let mut cluster = Setup::default().timing("default").prepare();
    add_log(&cluster);
    cluster.bring_up().unwrap();
    let dir = cluster.dir.join("backups");
    (cluster, dir)
}

/// Overwrites the start of each volume, and makes a backup.
fn back_up(cluster: &Cluster, dir: &Path, contents: [&[u8]; 2]) {
    for (volume, content) in contents.into_iter().enumerate() {
        let export = format!("{RES}/{volume}");
        let mut nbd = Nbd::attach(&cluster.nbd_socket(A), &export, TIMEOUT).unwrap();
        for (mebibyte, data) in (0_u64..).zip(content.chunks(1 << 20)) {
            nbd.write(mebibyte << 20, data).unwrap();
        }
        nbd.leave().unwrap();
        cluster.wait_field(A, &format!("/volumes/{volume}/nbd_clients"), 0);
    }
    let words = ["backup", RES, "--to", dir.to_str().unwrap()];
    cluster.adm(A, &words).ok();
}

fn start(command: &mut Command) -> Child {
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command.stderr(Stdio::piped()).spawn().unwrap()
}

fn first_line(output: impl std::io::Read) -> String {
    BufReader::new(output).lines().next().unwrap().unwrap()
}

#[test]
fn a_prune_waits_for_a_backup_that_is_browsed_while_new_backups_are_made() {
    let (cluster, dir) = pair();
    let stand_in = "#!/bin/sh\necho \"$LIBGUESTFS_BACKEND $*\"\nread -r line\nexit 0\n";
    write_with_mode(&cluster.dir.join("guestfish"), stand_in, 0o755);
    let backup = |verb: &str, more: &[&str]| {
        let mut command = cluster.adm_command(A, &["backup", verb, dir.to_str().unwrap()]);
        command.args(more).env("PATH", &cluster.dir);
        command
    };
    let image = |number, volume| dir.join(format!("backup-00000{number}.vol{volume}.qcow2"));
    back_up(&cluster, &dir, [&[1; 1 << 20], &[1; 4096]]);
    back_up(&cluster, &dir, [&[2; 4096], &[2; 4096]]);

    let mut browser = start(&mut backup("browse", &[]));
    let [first, second] = [0, 1].map(|volume| image(2, volume).display().to_string());
    assert_eq!(
        first_line(browser.stdout.as_mut().unwrap()),
        format!("direct --ro --format=qcow2 --add {first} --add {second} -i")
    );
    let idle = run(&mut backup("prune", &["--keep=9", "--timeout=60s"]));
    assert!(!idle.stderr.contains("waiting"), "{idle:?}");
    idle.ok();
    // This would drop only the backup below the one that is open.
    let refused = run(&mut backup("prune", &["--keep=1"])).exits(4);
    assert_contains!(refused, "E0587", "backup-000001");
    back_up(&cluster, &dir, [&[3; 4096], &[3; 4096]]);
    let mut prune = start(&mut backup("prune", &["--keep=1", "--timeout=60s"]));
    let mut said = BufReader::new(prune.stderr.as_mut().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().contains("waiting")));
    assert!(image(1, 0).exists() && image(2, 0).exists());
    browser.kill().unwrap();
    browser.wait().unwrap();
    Ran::of(&prune.wait_with_output().unwrap()).ok();
    assert!(!image(1, 0).exists() && !image(2, 0).exists());

    let content = fs::read(image(3, 1)).unwrap();
    let data = content.chunks(4096).position(|it| it == [3; 4096]).unwrap();
    let file = open_for_writing(image(3, 1));
    file.write_all_at(&[4], data as u64 * 4096).unwrap();
    let refused = run(&mut backup("browse", &[]));
    assert_eq!(refused.stdout, "");
    assert_contains!(refused.exits(1), "is damaged", "add --no-verify");
    let rescue = run(&mut backup("browse", &["--no-verify", "--", "run"])).ok();
    assert!(rescue.ends_with(".qcow2 run\n"), "{rescue}");
}

/// A root filesystem in a logical volume on both disks. It is copied twice while it is mounted, as a backup without the
/// guest's agent finds it: the last change of its file is only in the journal.
const GUEST: &str = r#"
run
part-disk /dev/sda mbr
pvcreate /dev/sda1
pvcreate /dev/sdb
vgcreate guest "/dev/sda1 /dev/sdb"
lvcreate-free root guest 100
mkfs ext4 /dev/guest/root
mount /dev/guest/root /
mkdir /bin
mkdir /etc
write /etc/fstab "/dev/guest/root / ext4 defaults 0 1\n"
write /etc/hosts monday
sync
! cp 0.img 0.monday && cp 1.img 1.monday
rm /etc/hosts
write /etc/hosts tuesday
sync
! cp 0.img 0.tuesday && cp 1.img 1.tuesday
"#;

/// Runs a script in `dir`, with `input`. Like all guests of the tests, that of libguestfs is emulated.
fn shell(dir: &Path, script: &str, input: &str) -> Ran {
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script]);
    command.env("LIBGUESTFS_BACKEND_SETTINGS", "force_tcg");
    let mut child = start(command.env("TWINADM", twinadm()).current_dir(dir));
    let stdin = child.stdin.as_mut().unwrap();
    stdin.write_all(input.as_bytes()).unwrap();
    Ran::of(&child.wait_with_output().unwrap())
}

#[test]
#[ignore = "needs guestfish and a kernel in /boot, and minutes: cargo xtask test libguestfs --ignored"]
fn libguestfs_gets_a_file_out_of_each_backup_by_the_manual() {
    require!(am_root() && have(&["guestfish", "unshare", "mount"]));
    let (cluster, dir) = pair();
    sparse_file(cluster.dir.join("0.img"), 21 << 20);
    sparse_file(cluster.dir.join("1.img"), 8 << 20);
    let install = "guestfish --format=raw -a 0.img -a 1.img";
    shell(&cluster.dir, install, GUEST).ok();
    for day in ["monday", "tuesday"] {
        let read = |volume| fs::read(cluster.dir.join(format!("{volume}.{day}"))).unwrap();
        back_up(&cluster, &dir, [&read(0), &read(1)]);
    }

    let lines = PAGE
        .lines()
        .filter(|it| it.starts_with("twinadm backup browse "));
    let lines = lines.map(|line| {
        let line = line.replace("twinadm", "\"$TWINADM\"");
        let line = line.replace("/mnt/backup/twinblk/vm-web", "backups");
        let line = line.replace("/var/tmp", ".");
        format!("mount --bind -o ro backups backups\n{line}")
    });
    let [copy, browse, list] = <[String; 3]>::try_from(Vec::from_iter(lines)).unwrap();
    shell(&cluster.dir, &copy, "").ok();
    let copied = fs::read_to_string(cluster.dir.join("hosts")).unwrap();
    assert_eq!(copied, "tuesday");
    let read = shell(&cluster.dir, &browse, "cat /etc/hosts\nrm /etc/hosts\n");
    assert_eq!(read.stdout.trim(), "monday");
    assert_contains!(read.exits(1), "Read-only file system");
    let listed = shell(&cluster.dir, &list, "").ok();
    assert_contains!(listed, "/dev/guest/root: ext4");
}
