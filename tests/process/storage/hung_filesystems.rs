//! Image files on a filesystem whose disk or server hangs, beside a healthy resource on the same event loop.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nbd_frontend::ClientCommand;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_common::TestDir;
use test_common::files::sparse_file;
use testkit::nbd::Nbd;

use crate::nbd::shards::bring_up;
use crate::support::cluster::{A, RES, Setup, TIMEOUT};
use crate::support::fault_disks::{FaultDisk, can_run};
use crate::support::programs::{am_root, have, hold_for, program, wait_for};

const HEALTHY: &str = "vm-mail";
const DISK_LEN: usize = 16 << 20;
/// Requests on each connection.
const DEPTH: u64 = 64;
/// Connections that read: together they fill the queue of a loop device.
const READERS: usize = 3;

/// A filesystem on a loop device.
struct Mount(PathBuf);

impl Mount {
    fn new(dir: &Path, mkfs: &str, len: u64) -> Self {
        let (image, at) = (dir.join("disk.raw"), dir.join("mounted"));
        sparse_file(&image, len);
        fs::create_dir(&at).unwrap();
        let [image_name, at_name] = [&image, &at].map(|it| it.to_str().unwrap());
        program(mkfs, &["-q", image_name]).ok();
        program("mount", &["-o", "loop", image_name, at_name]).ok();
        Self(at)
    }

    fn freeze(&self) -> Frozen<'_> {
        let at = self.0.to_str().unwrap();
        program("fsfreeze", &["--freeze", at]).ok();
        Frozen(at)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        program("umount", &["--lazy", self.0.to_str().unwrap()]);
    }
}

/// Thaws a filesystem when it is dropped.
struct Frozen<'a>(&'a str);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        program("fsfreeze", &["--unfreeze", self.0]);
    }
}

/// The filesystem's disk is a file on another one, which is frozen. Frozen itself, it would refuse a write before that
/// reaches its journal or its disk's queue.
fn a_hung_disk_stalls_only_its_own_resource(mkfs: &str) {
    require!(am_root() && have(&["mount", "umount", "mkfs.ext4", mkfs, "fsfreeze"]));
    let dir = TestDir::under(Path::new("/var/tmp"), "hung");
    let lower = Mount::new(&dir, "mkfs.ext4", 400 << 20);
    let upper = Mount::new(&lower.0, mkfs, 320 << 20);
    let setup = Setup::default().disk_len(DISK_LEN as u64);
    let mut cluster = setup.shards(1).timing("relaxed").prepare();
    let (image, meta) = (upper.0.join("image"), upper.0.join("meta"));
    fs::write(&image, vec![0; DISK_LEN]).unwrap();
    sparse_file(&meta, 2 << 20);
    fs::remove_file(cluster.disk(A)).unwrap();
    symlink(image, cluster.disk(A)).unwrap();
    symlink(meta, cluster.meta(A)).unwrap();
    cluster.bring_up().unwrap();
    bring_up(&cluster, HEALTHY);
    let attach = |name| Nbd::attach(&cluster.export_socket(A, name), name, 4 * TIMEOUT).unwrap();
    let [mut guest, mut neighbour] = [RES, HEALTHY].map(attach);
    let mut readers = [RES; READERS].map(attach);
    // Its extent is in the activity log afterwards, so that further writes go straight to the disk.
    guest.write(0, &vec![1; 4 << 20]).unwrap();

    let frozen = lower.freeze();
    for nr in 0..DEPTH {
        // With gaps, or the kernel would merge them.
        let (offset, data, fua) = (nr * 8192, &[2; 4096], false);
        guest
            .submit(ClientCommand::Write { offset, data, fua })
            .unwrap();
    }
    guest.send().unwrap();
    neighbour.write(8192, &[3; 4096]).unwrap();
    // Reads take another path through a filesystem, and find the disk's queue full.
    for reader in &mut readers {
        for nr in 0..DEPTH {
            let (offset, len) = (nr * 8192 + 4096, 4096);
            reader.submit(ClientCommand::Read { offset, len }).unwrap();
        }
        reader.send().unwrap();
    }
    for _ in 0..DEPTH {
        guest.success().unwrap();
        for reader in &mut readers {
            assert_eq!(reader.success().unwrap().1, [1; 4096]);
        }
    }
    cluster.wait_field(A, "/volumes/0/disk", "Failed");
    assert_eq!(guest.read(8192, 4096).unwrap(), [2; 4096]);
    neighbour.flush().unwrap();
    assert_eq!(neighbour.read(8192, 4096).unwrap(), [3; 4096]);

    drop(frozen);
    cluster.adm(A, &["attach", RES]).ok();
    cluster.wait_both_up_to_date(A);
    assert_eq!(cluster.kill_and_compare_disks()[..4096], [2; 4096]);
}

#[test]
fn a_hung_disk_under_ext4_stalls_only_its_own_resource() {
    a_hung_disk_stalls_only_its_own_resource("mkfs.ext4");
}

#[test]
fn a_hung_disk_under_xfs_stalls_only_its_own_resource() {
    a_hung_disk_stalls_only_its_own_resource("mkfs.xfs");
}

/// Continues a process when it is dropped.
struct Stopped(Pid);

impl Drop for Stopped {
    fn drop(&mut self) {
        kill(self.0, Signal::SIGCONT).ok();
    }
}

/// On FUSE, as on NFS, even the size of an open file comes from the server.
#[test]
fn a_resize_that_waits_for_a_file_server_stalls_no_other_resource() {
    /// Longer than the kernel caches a file's size.
    const WATCH: Duration = Duration::from_millis(1500);
    require!(can_run());
    let dir = TestDir::new("server");
    let (image, pid_file) = (dir.join("image"), dir.join("pid"));
    let mut server = Command::new("sh");
    server
        .args(["-c", r#"echo $$ > "$0" && exec nbdfuse "$@""#])
        .arg(&pid_file);
    let disk = FaultDisk::start_by(server, image.clone(), DISK_LEN).unwrap();
    wait_for("the disk is mounted", TIMEOUT, || {
        disk.is_mounted().then_some(())
    });
    let setup = Setup::default().disk_len(DISK_LEN as u64);
    let mut cluster = setup.shards(1).timing("relaxed").prepare();
    fs::remove_file(cluster.disk(A)).unwrap();
    symlink(image, cluster.disk(A)).unwrap();
    cluster.bring_up().unwrap();
    bring_up(&cluster, HEALTHY);
    let mut neighbour = Nbd::attach(&cluster.export_socket(A, HEALTHY), HEALTHY, TIMEOUT).unwrap();
    let pid = fs::read_to_string(pid_file).unwrap();
    std::thread::scope(|scope| {
        let server = Stopped(Pid::from_raw(pid.trim().parse().unwrap()));
        kill(server.0, Signal::SIGSTOP).unwrap();
        hold_for(WATCH, || neighbour.write(0, &[1; 4096]).unwrap());
        scope.spawn(|| cluster.adm(A, &["resize", RES]));
        hold_for(WATCH, || neighbour.write(0, &[2; 4096]).unwrap());
    });
    cluster.wait_both_up_to_date(A);
}
