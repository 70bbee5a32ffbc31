//! A stopped cluster in a tar file, with throw-away keys.
//!
//! It has `NODE/state`, the configuration in `etc` or `NODE/etc`, and `VERSION`. Metadata names its disk by inode and
//! birth time, which tar does not restore, so each host's disks are in a filesystem image, `NODE/disks.*`, which is
//! mounted at `NODE/disks`. Records contain paths and ports, so every archive is made and opened at [`PLACE`], in
//! namespaces that only the test's thread and its children have.
//!
//! To make one, bring a cluster from [`prepare`] into the wanted state with the released programs, and [`pack`] it, as
//! `guests::make_the_archive_of_a_release` does.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use serde_json::Value;
use test_common::TestDir;
use test_common::files::edit;
use testkit::cluster::{HOSTS, Setup};
use testkit::nbd::Nbd;
use testkit::scratch::entries;

use super::kept;
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, LIMIT, NAMES, TIMEOUT, Topology};
use crate::support::concurrency::Turn;
use crate::support::programs::{am_root, have, program, twinadm, wait_until};

pub(super) const PLACE: &str = "/run/compat";

/// The private `/run`. Dropping it detaches all that is mounted below, so that the test's directory can be removed.
struct PrivateRun;

impl Drop for PrivateRun {
    fn drop(&mut self) {
        program("umount", &["--lazy", "/run"]);
    }
}

/// A cluster of `programs` at [`PLACE`] that has no resource yet. `None` if the calling test must return.
pub(super) fn prepare(programs: &Path, resource: &'static str) -> Option<Cluster> {
    if !am_root() || !have(&["xz", "ip"]) {
        return None;
    }
    let (turn, dir) = (Turn::take(), TestDir::under(Path::new("/var/tmp"), "test"));
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    program("mount", &["--make-rprivate", "/"]).ok();
    program("mount", &["-t", "tmpfs", "none", "/run"]).ok();
    fs::create_dir(PLACE).unwrap();
    program("mount", &["--bind", dir.to_str().unwrap(), PLACE]).ok();
    let mut cluster = Cluster::prepare(&Setup {
        programs: programs.into(),
        dir: Some(PLACE.into()),
        keep: true,
        timeout: 4 * TIMEOUT,
        cluster_name: "lab",
        resource_name: resource,
        topology: Topology::PrivateLoopback,
        timing: "default",
        disk_len: 0,
        ..Setup::default()
    })
    .unwrap();
    cluster.guards.push(Box::new((PrivateRun, dir, turn)));
    Some(cluster)
}

/// The cluster of a kept archive, with the programs of this tree. Nothing runs yet.
pub(super) fn open(archive: &str, resource: &'static str) -> Option<Cluster> {
    let cluster = prepare(twinadm().parent().unwrap(), resource)?;
    let file = kept(archive);
    program("tar", &["-C", PLACE, "-xf", file.to_str().unwrap()]).ok();
    for name in NAMES {
        let own = cluster.dir.join(name).join("etc");
        if own.exists() {
            symlink(own, cluster.dir.join(format!("etc-{name}"))).unwrap();
        }
    }
    // The archive of 0.1.0 has a placeholder for its directory.
    for (_, file) in entries(&cluster.dir.join("etc/resources.d")).unwrap() {
        edit(&file, |text| text.replace("@DIR@", PLACE));
    }
    HOSTS.into_iter().for_each(mount_disks);
    Some(cluster)
}

pub(super) fn disks_dir(host: usize) -> String {
    format!("{PLACE}/{}/disks", NAMES[host])
}

pub(super) fn mount_disks(host: usize) {
    let dir = disks_dir(host);
    fs::create_dir_all(&dir).unwrap();
    // Other tests may have mounted a copy of the same XFS.
    let (image, options) = match Path::new(&format!("{dir}.xfs")).exists() {
        true => (format!("{dir}.xfs"), "loop,nouuid"),
        false => (format!("{dir}.ext4"), "loop"),
    };
    program("mount", &["-o", options, &image, &dir]).ok();
}

/// Stops the cluster, and writes it to `archive`, together with `more` of its files.
pub(super) fn pack(mut cluster: Cluster, archive: &Path, more: &[&str]) {
    let version = cluster.adm(A, &["--version"]).ok();
    fs::write(cluster.dir.join("VERSION"), version).unwrap();
    for node in [B, A, ARBITRATOR] {
        cluster.terminate(node, TIMEOUT);
    }
    cluster.libvirts = [None, None];
    for host in HOSTS {
        wait_until("the disks are unmounted", TIMEOUT, || {
            program("umount", &[&disks_dir(host)]).code == Some(0)
        });
    }
    let files = format!("VERSION etc */state */disks.xfs {}", more.join(" "));
    let script = format!("cd {PLACE} && tar --numeric-owner --sort=name -SJcf \"$0\" {files}");
    program("sh", &["-c", &script, archive.to_str().unwrap()]).ok();
}

pub(super) fn json(cluster: &Cluster, node: usize, words: &[&str]) -> Value {
    serde_json::from_str(&cluster.adm(node, &[words, &["-o", "json"]].concat()).ok()).unwrap()
}

/// Waits until both hosts have `resource` in sync, and returns its Primary.
#[track_caller]
pub(super) fn wait_in_sync(cluster: &Cluster, resource: &str) -> usize {
    let serves_in_sync = |host: &usize| {
        let status = cluster.resource_status(*host, resource).unwrap_or_default();
        let peers = status["peers"][0]["volumes"].as_array();
        status["role"] == "Primary"
            && status["in_sync"].as_array().map(Vec::len) == Some(2)
            && peers.is_some_and(|all| all.iter().all(|volume| volume["disk"] == "UpToDate"))
    };
    testkit::cluster::wait_for(&format!("{resource} is in sync"), 4 * TIMEOUT, || {
        HOSTS.into_iter().find(serves_in_sync)
    })
}

/// Panics unless `primary` serves `data`, and both replicas begin with it.
#[track_caller]
pub(super) fn assert_volume(cluster: &Cluster, primary: usize, volume: (&str, u16), data: &[u8]) {
    let (resource, number) = volume;
    let export = format!("{resource}/{number}");
    let mut nbd = Nbd::attach(&cluster.export_socket(primary, resource), &export, LIMIT).unwrap();
    assert_eq!(nbd.size(), data.len() as u64, "{export}");
    for (offset, part) in (0..).step_by(1 << 20).zip(data.chunks(1 << 20)) {
        let served = nbd.read(offset, part.len().try_into().unwrap()).unwrap();
        assert!(served == part, "{export} differs after {offset}");
    }
    nbd.leave().unwrap();
    for host in HOSTS {
        let replica = PathBuf::from(format!("{}/{resource}-{number}.img", disks_dir(host)));
        wait_until(&format!("{replica:?} has the data"), LIMIT, || {
            fs::read(&replica).unwrap().starts_with(data)
        });
    }
}

/// A block of `len` bytes that repeats its label, as the volumes of the archives have them.
pub(super) fn labelled(label: &str, len: usize) -> Vec<u8> {
    format!("{label:32}").repeat(len / 32).into_bytes()
}
