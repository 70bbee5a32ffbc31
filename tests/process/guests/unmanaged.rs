//! A guest that no `[guest]` table names, and whose volume the other node serves for a while.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use testkit::nbd::Nbd;

use crate::guests::BOOT;
use crate::storage::volume_del::IdleGuest;
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{have, wait_for};

const LIMIT: Duration = Duration::from_secs(30);

pub(super) struct Qemu(pub(super) Child);

impl Drop for Qemu {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// How often the guest counted so far; see [`BOOT`].
fn ticks(cluster: &Cluster) -> Option<u32> {
    let mut nbd = Nbd::attach(&cluster.nbd_socket(A), RES, Duration::from_secs(1)).ok()?;
    let word = nbd.read(516, 4).ok()?;
    Some(u32::from_le_bytes(word.try_into().unwrap()))
}

/// Story: a guest is left behind when its volume moves, and its copy runs on the other host for a day. When the
/// volume is back, the old guest reconnects with yesterday's page cache, and must be refused.
#[test]
fn a_guest_of_yesterday_does_not_get_its_volume_back() {
    leave_behind("");
}

/// A cluster filesystem has a page cache, too.
#[test]
fn nor_does_one_that_shares_the_volume_with_others() {
    leave_behind("shareable = true\n");
}

fn leave_behind(resource: &'static str) {
    require!(have(&["qemu-system-x86_64"]));
    let cluster = Setup::default().resource(resource).serving();
    let mut sector = BOOT.to_vec();
    sector.resize(510, 0);
    sector.extend([0x55, 0xaa]);
    let mut nbd = Nbd::attach(&cluster.nbd_socket(A), RES, LIMIT).unwrap();
    nbd.write(0, &sector).unwrap();
    drop(nbd);
    let disk = format!(
        "driver=nbd,node-name=disk,server.type=unix,server.path={},export={RES},reconnect-delay=300",
        cluster.nbd_socket(A).display()
    );
    let start = || {
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args(["-name", "guest=mail", "-display", "none", "-m", "64"])
            .args(["-blockdev", &disk, "-device", "virtio-blk-pci,drive=disk"])
            .stdin(Stdio::null());
        Qemu(qemu.spawn().unwrap())
    };
    let _old = start();
    let goes_on = || {
        let before = wait_for("the guest runs", LIMIT, || ticks(&cluster));
        wait_for("the guest goes on", LIMIT, || {
            ticks(&cluster).filter(|it| *it > before + 3)
        })
    };
    goes_on();
    for to in [B, A] {
        cluster.adm(to, &["move", RES, NAMES[to]]).ok();
        cluster.wait_both_up_to_date(to);
    }
    let log = cluster.dir.join("kvm-a.log");
    wait_for("it is refused", LIMIT, || {
        let text = std::fs::read_to_string(&log).unwrap();
        text.contains("was served elsewhere since process")
            .then_some(())
    });
    let counted = wait_for("its volume is served", LIMIT, || ticks(&cluster));
    assert_eq!(ticks(&cluster), Some(counted));
    // The old guest does not keep the volume from a new one.
    let _new = start();
    goes_on();
}

/// Story: a guest writes once an hour. It has no connection since the daemon restarted, and now the daemon is stopped.
#[test]
fn an_idle_guest_keeps_its_volume() {
    let mut cluster = Setup::default().timing("default").serving();
    let Some(guest) = IdleGuest::attach(&cluster, RES) else {
        return;
    };
    cluster.adm(A, &["reexec"]).ok();
    cluster.wait_status(A, "the guest has no connection", |status| {
        status["role"] == "Primary"
            && status["volumes"][0]["nbd_clients"] == 0
            && status["idle_clients"][0] == guest.name()
    });
    let refused = cluster.adm(A, &["secondary", RES]).exits(4);
    for word in ["E0409", &guest.name(), ".vm-web.guests"] {
        assert!(refused.contains(word), "{word}: {refused}");
    }
    cluster.terminate(A, LIMIT);
    let log = std::fs::read_to_string(cluster.dir.join("kvm-a.log")).unwrap();
    assert!(!log.contains("handed over"), "{log}");
}
