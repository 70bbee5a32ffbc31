//! Snapshots of image files on Btrfs.

use std::fs::{self, File};
use std::path::Path;

use testkit::nbd::Nbd;

use crate::support::cluster::{A, B, RES, Setup, TIMEOUT};
use crate::support::programs::{have, program};
use crate::support::reflinks::Reflinks;

#[test]
fn a_disk_has_snapshots_whether_it_or_its_directory_is_nocow() {
    require!(have(&["chattr"]));
    let mut cluster = Setup::default()
        .timing("relaxed")
        .disk_len(2 << 20)
        .prepare();
    let Some(_btrfs) = Reflinks::made_by("mkfs.btrfs", &[], &cluster) else {
        return;
    };
    let disks = [A, B].map(|node| fs::canonicalize(cluster.disk(node)).unwrap());
    let chattr = |flag, path: &Path| program("chattr", &[flag, path.to_str().unwrap()]).ok();
    chattr("+C", disks[A].parent().unwrap());
    let emptied = File::create(&disks[B]).unwrap();
    chattr("+C", &disks[B]);
    emptied.set_len(2 << 20).unwrap();
    drop(emptied);
    chattr("+c", disks[B].parent().unwrap());
    cluster.bring_up().unwrap();

    let mut nbd = Nbd::attach(&cluster.nbd_socket(A), RES, TIMEOUT).unwrap();
    nbd.write(0, &[7; 8192]).unwrap();
    cluster.adm(A, &["snapshot", "create", RES, "then"]).ok();
    nbd.write(0, &[8; 8192]).unwrap();
    nbd.flush().unwrap();
    for disk in disks {
        let snapshot = fs::read(format!("{}.snap.then", disk.display())).unwrap();
        assert!(snapshot.starts_with(&[7; 8192]), "{}", disk.display());
    }
}
