//! The story `backup-lvm`: the commands of docs/backup.md and docs/snapshots.md, on a thin and a thick resource, across
//! power cuts. The backups go to an SMB share of the arbitrator's machine.

use anyhow::{Result, anyhow};

use super::conversion::GUESTS;
use super::guest::{DOMAIN_HEAD, DOMAIN_TAIL};
use super::lab::{Lab, each};
use super::machine::DATA_DISK;
use super::network::Node::{self, Arbitrator, KvmA};
use super::network::{HOSTS, NODES};
use super::pages::Page;
use super::recovery::confirm;
use super::steps::expect;

const BACKUP: Page = Page {
    text: include_str!("../../../../docs/backup.md"),
    differences: &[],
};

const SNAPSHOTS: Page = Page {
    text: include_str!("../../../../docs/snapshots.md"),
    differences: &[],
};

/// The resource of the manual's examples.
const THIN: &str = "vm-web";
const THICK: &str = "vm-thick";
const RESOURCES: [&str; 2] = [THIN, THICK];
const SIZE: u64 = 128 << 20;

const DIR: &str = "/mnt/backup/twinblk";

const SHARE: &str = r"mkdir -p /srv/backup/twinblk
    printf '[backup]\npath = /srv/backup\nread only = no\n' >> /etc/samba/smb.conf
    printf 'secret\nsecret\n' | smbpasswd -s -a root
    systemctl start smbd";

/// The packages, which are at /mnt and read-only, are not needed any more. A backup is refused without these modes.
const MOUNT: &str = "umount /mnt
    mount --mkdir -t cifs //192.168.1.13/backup /mnt/backup -o username=root,password=secret \
        -o uid=0,file_mode=0600,dir_mode=0700";

fn export(resource: &str) -> String {
    format!("'nbd+unix:///{resource}?socket=/run/twinblk/nbd/{resource}.sock'")
}

/// `range` is an offset and a length.
pub(super) fn write(
    lab: &Lab,
    primary: Node,
    resource: &str,
    pattern: u8,
    range: &str,
) -> Result<()> {
    let export = export(resource);
    let script = format!("qemu-io -f raw {export} -c 'write -P {pattern} {range}' -c flush");
    lab.retry(primary, &script)
}

/// Copies what the volume holds, for comparisons with the backup `number`.
fn remember(lab: &Lab, primary: Node, resource: &str, number: u8) -> Result<()> {
    let export = export(resource);
    // SMB enforces the locks that qemu-img takes, even against its own writes.
    let script = format!(
        "qemu-img convert -O qcow2 {export} copy; cp copy /mnt/backup/{resource}.{number}; sync"
    );
    lab.run(primary, &script).map(drop)
}

fn expect_on_both_disks(lab: &Lab, resource: &str, number: u8) -> Result<()> {
    let script =
        format!("qemu-img compare -U -T none /dev/vg0/{resource} /mnt/backup/{resource}.{number}");
    lab.run_on(&HOSTS, &script)
}

fn power_on(lab: &Lab, host: Node) -> Result<()> {
    lab.power_on(&[host])?;
    lab.run(host, MOUNT)?;
    lab.wait_in_sync()
}

/// A number of the first volume in the JSON of `twinadm backup`.
fn field(report: &str, name: &str) -> Result<u64> {
    let json: serde_json::Value = report.parse().unwrap_or_default();
    let number = json["backup"]["volumes"][0][name].as_u64();
    number.ok_or_else(|| anyhow!("no {name} in {report}"))
}

pub(super) fn full(lab: &Lab) -> Result<()> {
    lab.run(Arbitrator, SHARE)?;
    let pools = format!("vgcreate vg0 {DATA_DISK}; lvcreate -T -L 500M vg0/pool; {MOUNT}");
    lab.run_on(&HOSTS, &pools)?;
    for (resource, pool) in [(THIN, "vg0/pool"), (THICK, "vg0")] {
        let create = format!("twinadm create {resource} --size 128MiB --pool {pool}");
        lab.run(KvmA, &create)?;
        write(lab, KvmA, resource, 1, "0 16M")?;
        remember(lab, KvmA, resource, 1)?;
    }
    lab.wait_in_sync()?;
    for resource in RESOURCES {
        let commands = BACKUP.block("twinadm backup list")?;
        lab.run(KvmA.peer(), &commands.replace(THIN, resource))?;
    }
    lab.run_on(&NODES, "sync")
}

/// Half a per cent changes before the power cut, and as much after it.
pub(super) fn incremental(lab: &Lab) -> Result<()> {
    let (dead, survivor) = (KvmA, KvmA.peer());
    for resource in RESOURCES {
        write(lab, dead, resource, 2, "8M 640k")?;
    }
    lab.cut_power(&[dead])?;
    for resource in RESOURCES {
        write(lab, survivor, resource, 3, "64M 640k")?;
        remember(lab, survivor, resource, 2)?;
        let [backup, _, verify] = BACKUP.lines("twinadm backup list")?;
        let backup = backup.replace(THIN, resource);
        lab.run(survivor, &format!("{backup} -o json > report.json"))?;
        let report = lab.run(survivor, "cat report.json")?;
        let read = field(&report, "read_bytes")?;
        let written = field(&report, "written_bytes")?;
        println!("{resource}: of {SIZE} bytes, {read} were read and {written} written");
        expect(written <= SIZE * 15 / 1000, "more than 1.5 % was written")?;
        let is_sparing = resource == THICK || read <= SIZE * 3 / 100;
        expect(is_sparing, "more than 3 % was read")?;
        let compare = format!(
            "{}; for it in 1 2; do
                qemu-img compare {DIR}/{resource}/backup-00000$it.vol0.qcow2 /mnt/backup/{resource}.$it
            done",
            verify.replace(THIN, resource)
        );
        lab.run(survivor, &compare)?;
    }
    power_on(lab, dead)
}

pub(super) fn restore(lab: &Lab) -> Result<()> {
    for resource in RESOURCES {
        let restore = BACKUP.block("twinadm restore")?.replace(THIN, resource);
        let primary = lab.primary_of(resource)?;
        lab.run(primary, &format!("{restore} --yes-lose={resource}"))?;
        expect_on_both_disks(lab, resource, 1)?;
    }
    let convert = BACKUP.block("qemu-img convert")?;
    let compare = format!("qemu-img compare /var/tmp/{THIN}.raw /mnt/backup/{THIN}.1");
    lab.run(KvmA, &format!("{convert}; {compare}")).map(drop)
}

/// The timers of both hosts fire at once, for a new directory.
pub(super) fn schedule(lab: &Lab) -> Result<()> {
    let unit = format!("twinblk-backup@{THIN}");
    lab.run(KvmA, &format!("rm -r {DIR}/{THIN}"))?;
    let script = format!(
        "mkdir /etc/systemd/system/{unit}.timer.d
        printf '[Timer]\\nOnActiveSec=1\\nAccuracySec=1\\nRandomizedDelaySec=0\\n' > /etc/systemd/system/{unit}.timer.d/now.conf
        {}",
        BACKUP.block("systemctl enable --now")?
    );
    lab.run_on(&HOSTS, &script)?;
    each(&HOSTS, |host| {
        let show = format!("systemctl show {unit} -P");
        lab.retry(host, &format!("test $({show} ExecMainCode) != 0"))?;
        let script = format!(
            "journalctl -u {unit}; test $({show} Result) = success; systemctl disable --now {unit}.timer"
        );
        lab.run(host, &script).map(drop)
    })?;
    let script = format!("test $(ls {DIR}/{THIN}/backup-*.json | wc -l) = 1");
    lab.run(KvmA, &script).map(drop)
}

/// The Primary loses its power when the first blocks are back, and the last ones are not.
pub(super) fn roll_back(lab: &Lab) -> Result<()> {
    for resource in RESOURCES {
        let command = |words| anyhow::Ok(SNAPSHOTS.block(words)?.replace(THIN, resource));
        let primary = lab.primary_of(resource)?;
        let survivor = primary.peer();
        // A thick snapshot of the default size has room for these writes.
        print!("{}", lab.run(survivor, &command("snapshot create")?)?);
        write(lab, primary, resource, 4, "0 24M")?;
        write(lab, primary, resource, 4, "112M 16M")?;
        // A rollback skips holes, and would end before the power cut.
        if resource == THIN {
            write(lab, primary, resource, 4, "24M 88M")?;
        }
        let rollback = command("snapshot rollback")?;
        let byte_at = |mib: u8| {
            format!(
                "$(dd if=/dev/vg0/{resource} bs=4k count=1 skip=$(({mib} * 256)) iflag=direct status=none | od -An -tu1 -N1)"
            )
        };
        lab.run(primary, &format!("systemd-run {rollback}"))?;
        let begun = format!(
            "for _ in $(seq 2000); do test {} = 1 && exit; done; false",
            byte_at(1)
        );
        lab.run(survivor, &begun)?;
        lab.cut_power(&[primary])?;
        lab.run(survivor, &format!("test {} = 4", byte_at(127)))?;
        // No client is admitted before the rollback has ended.
        let export = export(resource);
        lab.retry(survivor, &format!("qemu-img info {export}"))?;
        let compare = format!("qemu-img compare {export} /mnt/backup/{resource}.1");
        lab.run(survivor, &compare)?;
        power_on(lab, primary)?;
        expect_on_both_disks(lab, resource, 1)?;
        lab.run(primary, &command("snapshot remove")?)?;
    }
    Ok(())
}

/// Each resource in turn gets a snapshot and the protected guest `web`, which has no system that could shut down.
pub(super) fn delete_guest(lab: &Lab) -> Result<()> {
    let [stop, delete] = GUESTS.lines("guest delete")?;
    lab.run(KvmA, &format!("md5sum {DIR}/*/backup-* > backups.md5"))?;
    for resource in RESOURCES {
        let primary = lab.primary_of(resource)?;
        let script = format!(
            "twinadm snapshot create {resource} last
            echo \"{DOMAIN_HEAD}$(twinadm guest xml {resource}){DOMAIN_TAIL}\" | virsh define /dev/stdin
            twinadm guest protect web"
        );
        lab.run(primary, &script)?;
        let exist = format!("virsh dominfo web; lvs vg0/{resource}{{,.md,.snap.last}}");
        lab.run_on(&HOSTS, &exist)?;
        lab.run(primary.peer(), &format!("{stop} --force"))?;
        confirm(lab, primary.peer(), &delete)?;
    }
    let only_the_pool = "(lvs --noheadings -o lv_name; virsh list --all --name
        find /etc/twinblk/resources.d -name '*.toml') > left
        cat left; xargs < left | grep -x pool";
    lab.run_on(&HOSTS, only_the_pool)?;
    lab.run(KvmA, "md5sum --check backups.md5").map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_commands_that_the_story_runs() {
        BACKUP.lines::<3>("twinadm backup list").unwrap();
        GUESTS.lines::<2>("guest delete").unwrap();
        for words in ["twinadm restore", "qemu-img convert", "enable --now"] {
            assert!(BACKUP.block(words).unwrap().contains(THIN), "{words}");
        }
        for words in ["snapshot create", "snapshot rollback", "snapshot remove"] {
            assert!(SNAPSHOTS.block(words).unwrap().contains(THIN), "{words}");
        }
    }
}
