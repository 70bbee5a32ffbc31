//! Puts the disks of a cluster on a filesystem with reflinks.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use test_common::files::sparse_file;
use testkit::scratch::entries;

use crate::support::cluster::{A, B, Cluster, NAMES};
use crate::support::programs::{am_root, have, program};

/// A small filesystem on a loop device. It must be dropped before its cluster.
pub(crate) struct Reflinks {
    pub(crate) dir: PathBuf,
}

impl Reflinks {
    /// Replaces the blank `*.img` files of both nodes by links to files of the same size in `xfs/NODE/`. `None` if the
    /// calling test must return.
    pub(crate) fn under(cluster: &Cluster) -> Option<Self> {
        Self::made_by("mkfs.xfs", &["-m", "reflink=1"], cluster)
    }

    /// Like [`Self::under`], with any filesystem.
    pub(crate) fn made_by(mkfs: &str, options: &[&str], cluster: &Cluster) -> Option<Self> {
        if !have(&[mkfs]) || !am_root() {
            return None;
        }
        let [image, dir] = ["xfs.raw", "xfs"].map(|it| cluster.dir.join(it));
        sparse_file(&image, 320 << 20);
        fs::create_dir(&dir).unwrap();
        let [image_name, dir_name] = [&image, &dir].map(|it| it.to_str().unwrap());
        program(mkfs, &[options, &["-q", image_name]].concat()).ok();
        program("mount", &["-o", "loop", image_name, dir_name]).ok();
        let reflinks = Self { dir };
        let files = entries(&cluster.dir).unwrap();
        for node in [A, B] {
            let pool = reflinks.dir.join(NAMES[node]);
            fs::create_dir(&pool).unwrap();
            for (name, path) in &files {
                if name.contains(NAMES[node]) && name.ends_with(".img") {
                    sparse_file(pool.join(name), path.symlink_metadata().unwrap().len());
                    fs::remove_file(path).unwrap();
                    symlink(pool.join(name), path).unwrap();
                }
            }
        }
        Some(reflinks)
    }
}

impl Drop for Reflinks {
    fn drop(&mut self) {
        // The daemons still have their disks open.
        program("umount", &["--lazy", self.dir.to_str().unwrap()]);
    }
}
