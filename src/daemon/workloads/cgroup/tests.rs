//! Which cgroup counts as a guest's own. The kernel's part is tested with real guests, in `tests/process/`.

use super::*;
use test_common::{StandIn, TestDir};

#[test]
fn only_a_cgroup_that_was_made_for_a_guest_is_its_own() {
    let scope = "/machine.slice/machine-qemu\\x2d1\\x2dweb.scope";
    let made = [
        (scope, "/libvirt/emulator"),
        (scope, "/emulator"),
        ("/machine/qemu-1-web.libvirt-qemu", "/emulator"),
        ("/machine.slice/twinblk-guest-web-17.scope", ""),
        ("/system.slice/twinblkd.service/twinblk-guest-web", ""),
        ("/system.slice/run-r4f0c.scope", ""),
    ];
    for (own, below) in made {
        let path = format!("{own}{below}");
        assert_eq!(nearest_guest_cgroup(Path::new(&path)), Some(Path::new(own)));
    }
    for other in [
        "/",
        "/machine.slice",
        "/machine.slice/machine-lxc\\x2d7\\x2dhost.scope/libvirt",
        "/system.slice/twinblkd.service",
        "/system.slice/libvirtd.service",
        "/user.slice/user-0.slice/session-3.scope",
    ] {
        assert_eq!(nearest_guest_cgroup(Path::new(other)), None, "{other}");
    }
    assert_eq!(name_for("../a b-1"), "twinblk-guest-___a_b-1");
}

#[test]
fn a_cgroup_is_found_where_its_hierarchy_is_mounted() {
    let cgroups = "7:name=systemd:/s\n6:cpu,freezer:/host/one\n0::/a\\x2db/two:2\n";
    let mounts = "\
        30 25 0:26 / /sys/fs/cgroup/cpuset rw - cgroup cgroup rw,cpuset\n\
        31 25 0:27 /host /cold\\040ones rw shared:9 - cgroup cgroup rw,cpu,freezer\n\
        32 25 0:28 /a\\134x2db /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n\
        33 25 0:28 /other /mnt rw - cgroup2 cgroup2 rw\n\
        34 25 8:1 / / rw - ext4 /dev/sda1 rw\n";
    let mounts = mounts::parse(mounts.as_bytes());
    let found = Version::ALL.map(|it| it.dir_in(&mounts, it.path_in(cgroups)?));
    let wanted = ["/sys/fs/cgroup/unified/two:2", "/cold ones/one"];
    assert_eq!(found, wanted.map(|it| Some(it.into())));
    assert_eq!(Version::One.path_in("0::/\n"), None);
    assert_eq!(Version::Two.path_in("0::/../twinblk-guest-web\n"), None);
}

/// Story: somebody starts a second guest, or the daemon, from a shell in the cgroup of a guest, long after that was
/// found to be the guest's own.
#[test]
fn a_cgroup_is_not_frozen_while_it_holds_a_stranger() {
    let dir = TestDir::new("cgroup");
    let names = ["kvm", "swtpm", "kvm", "qemu-system-aarch64"];
    let processes = names.map(|name| StandIn::start(&dir, name, &[]));
    let [guest, helper, twin, other] = processes.each_ref().map(StandIn::pid);
    let own = std::process::id().cast_signed();
    let cases = [
        ("twinblk-guest-web", vec![guest, helper], true),
        ("twinblk-guest-web", vec![guest, twin], false),
        ("twinblk-guest-web", vec![guest, other], false),
        ("twinblk-guest-web", vec![guest, own], false),
        ("twinblk-guest-web", vec![helper], false),
        ("run-u7.scope", vec![guest], true),
        ("run-u7.scope", vec![guest, helper], false),
    ];
    for (name, held, freezes) in cases {
        let (top, below) = (dir.join(name), dir.join(name).join("below"));
        fs::create_dir_all(&below).unwrap();
        fs::write(top.join(PROCESSES), "").unwrap();
        let lines: Vec<_> = held.iter().map(i32::to_string).collect();
        fs::write(below.join(PROCESSES), lines.join("\n")).unwrap();
        let switch = top.join(Version::Two.switch());
        let cgroup = Cgroup {
            version: Version::Two,
            dir: top,
            guest,
            switch: File::create(&switch).unwrap(),
        };
        assert_eq!(cgroup.freeze().is_ok(), freezes, "{name}: {held:?}");
        assert_eq!(fs::read(&switch).unwrap() == b"1", freezes);
        cgroup.thaw().unwrap();
        assert_eq!(fs::read(&switch).unwrap(), b"0");
    }
}
