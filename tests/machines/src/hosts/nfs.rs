//! The story `nfs`: the kernel's NFS server as docs/services.md sets it up. The arbitrator's machine holds a lock on one
//! file, and writes to it through all that follows.

use anyhow::Result;

use super::lab::Lab;
use super::network::Node::{self, Arbitrator, KvmA, KvmB};
use super::network::{HOSTS, NODES};
use super::services::{LAN, MANUAL, filter_cluster, make_volume_group, wait_for_service};

/// Appends numbers, and journals those that were acknowledged. Linux fails each write after a lock was lost.
const WRITER: &str = r#"
import fcntl, os, time
file = os.open("/srv/client/records", os.O_WRONLY | os.O_CREAT | os.O_SYNC)
fcntl.lockf(file, fcntl.LOCK_EX)
with open("journal", "wb", buffering=0) as journal:
    for nr in range(10000):
        os.write(file, b"%d\n" % nr)
        journal.write(b"%d\n" % nr)
        time.sleep(0.5)
"#;

const RECORDS: &str = "/srv/nfs/share/records";

/// Succeeds on a host that has no server threads, exports, helpers or mount.
const IS_CLEAN: &str =
    "test -z \"$(pgrep -x 'nfsd|nfsdcld|rpc.mountd')$(exportfs)$(findmnt /srv/nfs)\"
    test -z \"$(grep -s /srv /proc/fs/nfsd/exports)$(ls /proc/fs/ext4 | grep nbd)\"";

pub(super) fn set_up(lab: &Lab) -> Result<()> {
    make_volume_group(lab)?;
    let interface = lab.run(KvmA, LAN)?;
    lab.run_on(&HOSTS, &MANUAL.block("/etc/exports")?)?;
    let create = MANUAL.block("twinadm create nfs")?;
    lab.run(KvmA, &create.replace("eth0", interface.trim()))?;
    wait_for_service(lab, "nfs", KvmA)?;
    // Not sticky: Debian 12's `fs.protected_regular` would refuse root the file that the server gives to nobody.
    lab.run(KvmA, "chmod 777 /srv/nfs/share")?;
    // A delegation would let the client keep its lock to itself.
    lab.run_on(
        &HOSTS,
        "echo fs.leases-enable=0 > /etc/sysctl.d/leases.conf; sysctl fs.leases-enable=0",
    )?;
    let client = format!(
        "cat > writer <<'END'{WRITER}END
        touch journal; mount --mkdir -t nfs4 -o timeo=100 192.168.1.52:/ /srv/client
        systemd-run --unit writer --same-dir python3 writer"
    );
    lab.run(Arbitrator, &client)?;
    lab.run_on(&NODES, "sync")?;
    judge(lab, KvmA)?;
    lab.wait_in_sync()
}

/// Checks that the client writes on, and that `host` has its lock and every acknowledged record.
fn judge(lab: &Lab, host: Node) -> Result<()> {
    wait_for_service(lab, "nfs", host)?;
    // Two, since one may have been on its way.
    let continues = "known=$(wc -l < journal)
        for _ in $(seq 300); do
            systemctl is-active --quiet writer
            [ $(wc -l < journal) -lt $((known + 2)) ] || exec tail -1 journal
            sleep 1
        done
        false";
    let last = lab.run(Arbitrator, continues)?;
    let last = last.trim();
    let check = format!(
        "seq 0 {last} | cmp - <(head -n $(({last} + 1)) {RECORDS})
        grep -E \"POSIX.*WRITE.*:$(stat -c %i {RECORDS}) 0 EOF\" /proc/locks"
    );
    lab.run(host, &check)?;
    println!("{host} has the lock, and records 0 to {last}");
    Ok(())
}

pub(super) fn move_away(lab: &Lab) -> Result<()> {
    lab.run(KvmA, "twinadm move nfs kvm-b")?;
    lab.run(KvmA, IS_CLEAN)?;
    judge(lab, KvmB)?;
    lab.wait_in_sync()
}

/// The server's host loses its lease while the client still reaches it.
pub(super) fn fence(lab: &Lab) -> Result<()> {
    lab.run(KvmB, &filter_cluster("-I"))?;
    judge(lab, KvmA)?;
    lab.retry(KvmB, IS_CLEAN)?;
    lab.run(KvmB, &filter_cluster("-D"))?;
    lab.wait_in_sync()
}

/// The host that was fenced has to take over.
pub(super) fn cut_power(lab: &Lab) -> Result<()> {
    lab.cut_power(&[KvmA])?;
    judge(lab, KvmB)
}
