//! The story `recovery`: the commands of docs/installing.md make a cluster, and those of docs/recovery.md repair it.
//!
//! After each repair both logical volumes must have the pattern that was written last.

use anyhow::{Result, anyhow};

use super::lab::{Lab, each};
use super::machine::DATA_DISK;
use super::network::Node::{self, Arbitrator, KvmA, KvmB};
use super::network::{HOSTS, NODES};
use super::pages::Page;
use super::payload::SHIPPED;
use super::steps::daemon_of;

pub(super) const INSTALLING: Page = Page {
    text: include_str!("../../../../docs/installing.md"),
    // A takeover with `relaxed` timing needs a longer drill, and no terminal confirms it.
    differences: &[("40GiB", "128MiB"), ("--for 10s", "--for 45s --yes")],
};

const RECOVERY: Page = Page {
    text: include_str!("../../../../docs/recovery.md"),
    differences: &[("--pool vg1", "--pool vg0")],
};

/// The logical volume of a host's replica.
const DISK: &str = "$(twinadm sh-ll-dev vm-web/0)";

pub(super) fn install(lab: &Lab) -> Result<()> {
    each(&NODES, |node| {
        let commands = INSTALLING.block(&format!("./{}_*.deb", daemon_of(node).0))?;
        let script = format!(
            "echo 'APT::Get::Assume-Yes true; Dpkg::Use-Pty 0;' > /etc/apt/apt.conf.d/unattended
            for it in {SHIPPED}/*.deb; do cp $it $(basename $it .deb)_current.deb; done
            {commands}"
        );
        lab.run(node, &script).map(drop)
    })
}

pub(super) fn create(lab: &Lab) -> Result<()> {
    let [_, status, doctor] = INSTALLING.lines("twinadm doctor")?;
    lab.run(KvmA, &status)?;
    lab.retry(KvmA, &doctor)?;
    lab.run_on(&HOSTS, &format!("vgcreate vg0 {DATA_DISK}"))?;
    lab.run(KvmA, &INSTALLING.block("twinadm create")?)?;
    write(lab, KvmA, 1)?;
    check(lab, 1)
}

fn write(lab: &Lab, primary: Node, pattern: u8) -> Result<()> {
    super::backups::write(lab, primary, "vm-web", pattern, "0 1M")
}

fn check(lab: &Lab, pattern: u8) -> Result<()> {
    lab.wait_in_sync()?;
    let script = format!("qemu-io -r -U -t none -f raw {DISK} -c 'read -P {pattern} 0 1M'");
    lab.run_on(&HOSTS, &script)
}

/// Runs a command that says what would be lost, and then again with the confirmation that it has printed.
pub(super) fn confirm(lab: &Lab, node: Node, command: &str) -> Result<()> {
    let option = confirmation(lab, node, command)?;
    lab.run(node, &format!("{command} {option}")).map(drop)
}

fn confirmation(lab: &Lab, node: Node, command: &str) -> Result<String> {
    let said = lab.attempt(node, command)?.output;
    let option = said.split_whitespace().find(|it| it.starts_with("--yes"));
    let unasked = || anyhow!("`{command}` asks for no confirmation:\n{said}");
    option.map(str::to_owned).ok_or_else(unasked)
}

fn erase_volumes(lab: &Lab, host: Node) -> Result<()> {
    let script = "for it in /dev/vg0/*; do blkdiscard -f $it; done; lvremove -y vg0";
    lab.run(host, script).map(drop)
}

fn lose_root_disk(lab: &Lab, node: Node) -> Result<()> {
    let (_, unit) = daemon_of(node);
    let script =
        format!("systemctl stop {unit}; rm -rf /etc/twinblk/* /var/lib/twinblk/* /run/twinblk/*");
    lab.run(node, &script).map(drop)
}

pub(super) fn replace_disks(lab: &Lab) -> Result<()> {
    for (host, pattern) in [(KvmA, 2), (KvmB, 3)] {
        // `detach` stands in for the failure.
        lab.run(host, "twinadm detach vm-web")?;
        if host == KvmB {
            erase_volumes(lab, host)?;
        }
        write(lab, KvmA, pattern)?;
        lab.run(host, &RECOVERY.block("twinadm replace-disk")?)?;
        check(lab, pattern)?;
    }
    Ok(())
}

pub(super) fn replace_nodes(lab: &Lab) -> Result<()> {
    lose_root_disk(lab, KvmB)?;
    erase_volumes(lab, KvmB)?;
    write(lab, KvmA, 4)?;
    replace_node(lab, KvmB)?;
    check(lab, 4)?;

    lose_root_disk(lab, Arbitrator)?;
    replace_node(lab, Arbitrator)?;
    check(lab, 4)
}

/// Runs `node replace` on a remaining host, and meanwhile the line that it prints on the new machine.
pub(super) fn replace_node(lab: &Lab, new: Node) -> Result<()> {
    let [replace, _] = RECOVERY.lines("twinadm node replace")?;
    let (host, replace) = (new.peer(), replace.replace("kvm-b", new.name()));
    let script = format!(
        "rm -f replace.*
        (set +e; {replace} --yes; echo $? > replace.exit) > replace.out 2> replace.err &"
    );
    lab.run(host, &script)?;
    lab.retry(
        host,
        "sleep 2; cat replace.err; grep '^twinadm join' replace.out || test -s replace.exit",
    )?;
    // Empty if the machine has joined in an earlier attempt.
    let join = lab.run(host, "sed -n '/^twinadm join/p' replace.out")?;
    lab.run(new, &format!("{join}\nsync"))?;
    lab.retry(host, "sleep 2; tail -1 replace.err; test -s replace.exit")?;
    lab.run(host, "cat replace.err replace.out; grep -x 0 replace.exit")
        .map(drop)
}

pub(super) fn split_brain(lab: &Lab) -> Result<()> {
    lab.run(KvmA, "twinadm move vm-web kvm-b; systemctl stop twinblkd")?;
    write(lab, KvmB, 5)?;
    lab.run(KvmB, "systemctl stop twinblkd")?;
    lab.run(KvmA, "systemctl start twinblkd")?;
    lab.retry(KvmA, "twinadm dstate vm-web | grep ^Outdated")?;
    confirm(
        lab,
        KvmA,
        &RECOVERY.block("twinadm primary vm-web --force")?,
    )?;
    write(lab, KvmA, 6)?;
    lab.run(KvmB, "systemctl start twinblkd")?;
    lab.retry(KvmA, "twinadm status -o json | grep E0301")?;
    let [show, resolve] = RECOVERY.lines("twinadm split-brain")?;
    lab.run(KvmA, &show)?;
    confirm(lab, KvmA, &resolve)?;
    check(lab, 6)
}

pub(super) fn lose_metadata(lab: &Lab) -> Result<()> {
    lab.run(KvmB, "systemctl stop twinblkd")?;
    write(lab, KvmA, 7)?;
    lab.run(
        KvmA,
        "twinadm down vm-web; blkdiscard -f $(twinadm sh-md-dev vm-web/0)",
    )?;
    let [create_md, ask, repair, rest @ ..] = RECOVERY.lines::<5>("--yes-same-data")?;
    lab.run(KvmA, &create_md)?;
    let option = confirmation(lab, KvmA, &ask)?;
    lab.run(KvmA, &repair.replace("--yes-same-data=vm-web@5", &option))?;
    lab.run(KvmA, &rest.join("\n"))?;
    lab.run(KvmB, "systemctl start twinblkd")?;
    check(lab, 7)
}

pub(super) fn invalidate(lab: &Lab) -> Result<()> {
    let overwrite = format!("dd if=/dev/zero of={DISK} bs=1M count=1 oflag=direct");
    for (node, words) in [
        (KvmB, "twinadm invalidate "),
        (KvmA, "twinadm invalidate-remote"),
    ] {
        lab.run(KvmB, &overwrite)?;
        lab.run(node, &RECOVERY.block(words)?)?;
        check(lab, 7)?;
    }
    Ok(())
}
