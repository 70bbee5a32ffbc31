//! The space of a filesystem with replicas or votes. `cargo xtask lvm pools` has thin pools.

use std::fs;
use std::os::unix::fs::symlink;

use test_common::TestDir;
use test_common::files::sparse_file;

use crate::support::cluster::{A, B, NAMES, Setup};
use crate::support::programs::{am_root, have, program};

/// A filesystem of 10 MiB, unmounted when dropped.
struct Small(TestDir);

impl Drop for Small {
    fn drop(&mut self) {
        program("umount", &["--lazy", self.0.to_str().unwrap()]);
    }
}

#[test]
fn a_nearly_full_filesystem_is_a_problem_on_both_hosts_until_it_is_enlarged() {
    require!(am_root() && have(&["mount", "umount"]));
    let small = Small(TestDir::new("small"));
    let at = small.0.to_str().unwrap();
    program("mount", &["-t", "tmpfs", "-o", "size=10m", "small", at]).ok();
    let mut cluster = Setup::default().disk_len(8 << 20).prepare();
    sparse_file(small.0.join("image"), 8 << 20);
    fs::remove_file(cluster.disk(B)).unwrap();
    symlink(small.0.join("image"), cluster.disk(B)).unwrap();
    fs::write(small.0.join("other"), vec![1; 9 << 20]).unwrap();
    cluster.start_all(&[B]);

    let words = format!("the filesystem {at} on kvm-b is 90 % full");
    cluster.wait_problem(B, "W0865", &words);
    cluster.start_all(&[A]);
    cluster.wait_problem(A, "W0420", &words);
    let line = format!("pool kvm-b:{at}  free:1.0MiB/10.0MiB  promised:8.0MiB\n");
    assert_contains!(cluster.adm(A, &["status"]).stdout, &line, "pool kvm-a:");

    // Its volume cannot fill it any more.
    program("mount", &["-o", "remount,size=20m", at]).ok();
    cluster.wait_no_problem(B, "W0865");
}

#[test]
fn no_resource_is_created_while_a_state_directory_is_full() {
    require!(am_root() && have(&["mount", "umount"]));
    let small = Small(TestDir::new("small-state"));
    let at = small.0.to_str().unwrap();
    program("mount", &["-t", "tmpfs", "-o", "size=10m", "small", at]).ok();
    let mut cluster = Setup::default().prepare();
    let state = cluster.state_dir(B);
    fs::create_dir_all(&state).unwrap();
    program("mv", &[state.to_str().unwrap(), &format!("{at}/state")]).ok();
    symlink(small.0.join("state"), &state).unwrap();
    cluster.bring_up().unwrap();
    let pools = [A, B].map(|node| {
        let pool = cluster.dir.join(format!("images-{node}"));
        fs::create_dir(&pool).unwrap();
        format!("--pool={}:{}", NAMES[node], pool.display())
    });
    let create = ["create", "new", "--size=8MiB", &pools[A], &pools[B], "-n"];

    let ballast = small.0.join("ballast");
    fs::write(&ballast, vec![1; 10 << 20]).unwrap_err();
    for words in [&create[..], &create[..5]] {
        let refused = cluster.adm(A, words).exits(1);
        assert_contains!(refused, "kvm-b", "No space left", "free space");
    }
    assert!(!cluster.dir.join("etc/resources.d/new.toml").exists());

    fs::remove_file(ballast).unwrap();
    cluster.adm(A, &create[..5]).ok();
}
