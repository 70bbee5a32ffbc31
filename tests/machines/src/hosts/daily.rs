//! The story `daily`: without ssh and without an editor, nine commands give a guest that fails over, migrates live, is
//! backed up nightly and reports by mail. Then a host is replaced. libvirtd speaks Russian throughout.
//!
//! Three of them install the packages, which the saved images have. The next four are the steps `init` and
//! `defaults-protect`.

use anyhow::Result;

use super::defaults::{judge_volume, wait_healthy};
use super::lab::{Lab, each};
use super::network::Node::{self, Arbitrator, KvmA, KvmB};
use super::network::{HOSTS, NODES};
use super::payload::CURRENT;
use super::recovery::replace_node;
use super::steps::{install_on, move_live, without_guest_boot};

const SITE: &str = include_str!("site.sh");

/// Where `site.sh` has the third machine deliver all mail.
const MAILBOX: &str = "/var/mail/ops";

/// The eighth command. The night begins in 90 to 150 s.
const CONFIGURE: &str = "twinadm set notify.mail ops@example.org backup.directory /var/backups backup.mount-point / \
    backup.keep-daily 14 backup.schedule $(date -u -d '150 seconds' +%H:%M)";

/// Checks that the replica of `host` has every acknowledged write.
pub(super) fn judge(lab: &Lab, host: Node) -> Result<()> {
    judge_volume(lab, host, 0, &lab.acknowledged()?)
}

pub(super) fn settle(lab: &Lab) -> Result<()> {
    wait_healthy(lab)?;
    each(&HOSTS, |host| judge(lab, host))
}

/// A script that succeeds if the mailbox has messages of exactly these kinds.
fn has_mail(kinds: &str) -> String {
    format!(
        "grep ^Subject: {MAILBOX}
        test \"$(sed -n 's/^X-Twinblk-Event: //p' {MAILBOX} | xargs)\" = '{kinds}'"
    )
}

pub(super) fn site(lab: &Lab) -> Result<()> {
    lab.run_on(&NODES, SITE)
}

/// Real hosts do not need this: emulated machines on a shared processor stall for seconds.
pub(super) fn relax(lab: &Lab) -> Result<()> {
    lab.run(
        KvmA,
        "twinadm set quorum.timing relaxed --restart --timeout 5m",
    )?;
    lab.run_on(&NODES, "grep relaxed /etc/twinblk/twinblk.toml; sync")?;
    each(&HOSTS, |host| lab.retry(host, "twinadm status --check"))
}

pub(super) fn configure(lab: &Lab) -> Result<()> {
    lab.run(KvmA, CONFIGURE).map(drop)
}

/// The ninth command.
pub(super) fn test_mail(lab: &Lab) -> Result<()> {
    lab.run(Arbitrator, &format!("rm -f {MAILBOX}"))?;
    lab.run(KvmA, "twinadm notify test")?;
    let from_each = NODES.map(|node| format!("grep '^Subject: .*TEST: {node} ' {MAILBOX}"));
    lab.retry(Arbitrator, &from_each.join("\n"))
}

/// ext4 has no snapshots, so the Primary makes it.
pub(super) fn backup(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    without_guest_boot(lab, || {
        lab.retry(primary, "sleep 2; ls /var/backups/vm-web/backup-*.json; twinadm backup verify /var/backups/vm-web")
    })
}

pub(super) fn migrate(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    for target in [primary.peer(), primary] {
        wait_healthy(lab)?;
        move_live(lab, primary, target)?;
        lab.run(
            target,
            "grep '^libvirt-.*(enforce)' /proc/$(cat /run/libvirt/qemu/web.pid)/attr/current",
        )?;
    }
    settle(lab)
}

pub(super) fn cut_power(lab: &Lab) -> Result<()> {
    let primary = lab.wait_for_writes(&HOSTS)?;
    lab.run_on(&NODES, &format!("rm -f {MAILBOX}; sync"))?;
    lab.cut_power(&[primary])?;
    lab.wait_for_writes(&[primary.peer()])?;
    let reported = lab.retry(
        Arbitrator,
        &format!("sleep 2; grep '^Subject: .*PROBLEM: .*{primary}' {MAILBOX}"),
    );
    without_guest_boot(lab, || lab.power_on(&[primary]))?;
    settle(lab).and(reported)
}

pub(super) fn count_mail(lab: &Lab) -> Result<()> {
    lab.retry(
        Arbitrator,
        &format!("sleep 2; grep '^Subject: .*RESOLVED' {MAILBOX}"),
    )?;
    // A host that has just booted holds its own messages back for a while.
    let script = format!("sleep 90; cat {MAILBOX}; {}", has_mail("problem resolved"));
    lab.run(Arbitrator, &script).map(drop)
}

/// kvm-a has the key of the certificate authority. Installing the packages is the first of three commands.
pub(super) fn wipe(lab: &Lab) -> Result<()> {
    lab.wipe(&[KvmA])?;
    lab.power_on(&[KvmA])?;
    lab.run(KvmA, &format!("test ! -e /etc/twinblk\n{SITE}"))?;
    install_on(lab, KvmA, CURRENT)?;
    lab.wait_for_writes(&[KvmB]).map(drop)
}

pub(super) fn replace(lab: &Lab) -> Result<()> {
    without_guest_boot(lab, || replace_node(lab, KvmA))?;
    settle(lab)
}
