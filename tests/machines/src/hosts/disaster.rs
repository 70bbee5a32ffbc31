//! A part of the story `defaults`: a guest on image files is backed up while it writes, both hosts are lost, and it
//! boots from the backup on a new machine. The backups go to an NFS share of the arbitrator's machine.

use std::collections::BTreeSet;

use anyhow::Result;

use super::defaults::expect_records;
use super::lab::Lab;
use super::network::HOSTS;
use super::network::Node::{self, Arbitrator, KvmA, KvmB};
use super::payload::CURRENT;
use super::steps::without_guest_boot;

/// Locks wait for the end of the grace period.
const SHARE: &str = "mkdir -p /srv/backup
    echo '/srv/backup 192.168.1.0/24(rw,sync,fsid=0,no_subtree_check,no_root_squash)' >> /etc/exports
    nfsconf --set nfsd grace-time 10
    systemctl start nfs-server";

const MOUNT: &str = "mount --mkdir -t nfs4 192.168.1.13:/ /srv/backup";

const ON_NFS: &str = "/srv/backup/vm-web";
const ON_EXT4: &str = "/var/backups/vm-web";

/// The records that were acknowledged before the last backup began, one on each line.
const PROMISED: &str = "/srv/backup/promised";

const RAW: &str = "/var/lib/libvirt/images/judged.raw";

fn expect_in_backup(lab: &Lab, host: Node, dir: &str, records: &BTreeSet<u16>) -> Result<()> {
    let script = format!(
        "twinadm backup verify {dir}
        qemu-img convert -O raw $(ls {dir}/backup-*.vol0.qcow2 | tail -1) {RAW}"
    );
    lab.run(host, &script)?;
    expect_records(lab, host, RAW, records)?;
    println!(
        "{dir} has all {} records from before the backup",
        records.len()
    );
    Ok(())
}

/// The second backup on NFS is merged into the first, and the third stays incremental.
pub(super) fn back_up(lab: &Lab) -> Result<()> {
    lab.run(Arbitrator, SHARE)?;
    let is_on_ext4 = "test $(findmnt -no FSTYPE -T $(twinadm sh-ll-dev vm-web/0)) = ext4";
    lab.run(KvmA, &format!("{is_on_ext4}; {MOUNT}"))?;
    for dir in [ON_EXT4, ON_NFS, ON_NFS, ON_NFS] {
        let records = lab.acknowledged()?;
        let last = records.last().unwrap_or(&0);
        let script = format!("twinadm backup vm-web --to {dir} --keep 2; seq {last} > {PROMISED}");
        without_guest_boot(lab, || lab.run(KvmA, &script))?;
        if dir == ON_EXT4 {
            expect_in_backup(lab, KvmA, dir, &records)?;
        }
    }
    let script = format!("test $(ls {ON_NFS}/backup-*.json | wc -l) = 2; twinadm status --check");
    lab.retry(KvmA, &script)
}

/// kvm-b comes back as a new machine that has twinadm, but no daemon, network `default` or ISO image.
pub(super) fn wipe(lab: &Lab) -> Result<()> {
    lab.wipe(&HOSTS)?;
    lab.power_on(&[KvmB])?;
    let script = format!(
        "test ! -e /etc/twinblk; test -z \"$(virsh list --all --name)\"
        apt-get install -qy --no-install-recommends -o Dpkg::Use-Pty=0 {CURRENT}/twinblk-tools.deb
        {MOUNT}"
    );
    lab.run(KvmB, &script).map(drop)
}

pub(super) fn boot(lab: &Lab) -> Result<()> {
    let promised = lab.run(KvmB, &format!("cat {PROMISED}"))?;
    let records: BTreeSet<u16> = promised
        .lines()
        .filter_map(|it| it.trim().parse().ok())
        .collect();
    let state = format!("(cd {ON_NFS}; sha256sum backup-*; stat -c '%n %U %a' backup-*)");
    lab.run(
        KvmB,
        &format!("{state} > before; twinadm backup boot {ON_NFS}"),
    )?;
    let domain = "vm-web-backup";
    // The guest continues after the last record that it finds.
    let writes = format!(
        "test $(virsh domblkstat {domain} vda | awk '$2 == \"wr_req\" {{ print $3 }}') -ge 3"
    );
    lab.retry(KvmB, &writes)?;
    let script = format!(
        "test -z \"$(virsh -q domiflist {domain})\"
        twinadm backup boot {ON_NFS} --copy
        virsh destroy {domain}
        qemu-img convert -O raw $(virsh domblklist {domain} | awk '$1 == \"vda\" {{ print $2 }}') {RAW}
        twinadm backup boot {ON_NFS} --discard --yes
        test -z \"$(virsh list --all --name)\"
        {state} | cmp before"
    );
    lab.run(KvmB, &script)?;
    let mut continued = records.clone();
    continued.extend(records.last().map(|last| last + 1));
    expect_records(lab, KvmB, RAW, &continued)?;
    expect_in_backup(lab, KvmB, ON_NFS, &records)
}
