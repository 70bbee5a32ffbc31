//! The story `readme`: the README's commands, pasted into a terminal, lead to the status that it shows.

use anyhow::{Result, ensure};

use super::guest::{BLOCK_LEN, BLOCKS};
use super::lab::{Lab, each};
use super::machine::DATA_DISK;
use super::network::Node::{self, Arbitrator, KvmA, KvmB};
use super::network::{HOSTS, NODES};
use super::pages::Page;
use super::payload::{GUEST, SHIPPED};
use super::steps::{daemon_of, without_guest_boot};
use super::{defaults, wait};

const README: Page = Page {
    text: include_str!("../../../../README.md"),
    // Root runs everything.
    differences: &[("sudo ", "")],
};

/// What the README presumes: a volume group on each host, `web` on kvm-a, and `db` on kvm-b.
pub(super) fn site(lab: &Lab) -> Result<()> {
    lab.clear_journals()?;
    each(&HOSTS, |host| {
        // Only `web` reports its writes.
        let (name, serial) = match host {
            KvmA => ("web", "dev,path=/dev/ttyS1"),
            _ => ("db", "null"),
        };
        let image = format!("/var/lib/libvirt/images/{name}.qcow2");
        let script = format!(
            "vgcreate vg0 {DATA_DISK}
            virsh net-start default; virsh net-autostart default
            qemu-img convert -f raw -O qcow2 {GUEST} {image}
            qemu-img resize {image} {}
            virt-install --import --noautoconsole --osinfo generic --virt-type qemu --machine pc --name {name} \
                --memory 64 --serial {serial} --disk {image},bus=virtio",
            BLOCKS * BLOCK_LEN
        );
        lab.run(host, &script).map(drop)
    })?;
    lab.wait_for_writes(&[KvmA]).map(drop)
}

pub(super) fn install(lab: &Lab) -> Result<()> {
    let [_, install] = README.lines("apt install")?;
    each(&NODES, |node| {
        let built = format!(
            "mkdir -p target/deb
            for package in {SHIPPED}/*.deb; do cp $package target/deb/$(basename $package .deb)_current.deb; done"
        );
        lab.run(node, &built)?;
        let own = format!("/{}_", daemon_of(node).0);
        paste(lab, node, &install.replace("/twinblk_", &own))
    })
}

pub(super) fn commands(lab: &Lab) -> Result<()> {
    let [init, join, qualify, protect_web, protect_db, set, status] =
        README.lines("twinadm init")?;
    lab.run(KvmA, &format!("{init} > tokens"))?;
    let tokens = lab.run(KvmA, "cat tokens")?;
    for (node, token) in [KvmB, Arbitrator].into_iter().zip(tokens.lines()) {
        paste(lab, node, &join.replace("TOKEN", token))?;
    }
    // Emulated processors stall for seconds.
    let relax = "twinadm set quorum.timing relaxed cluster.timeout-scale 4 --restart --timeout 5m";
    lab.run(KvmA, relax)?;
    without_guest_boot(lab, || {
        paste(lab, KvmA, &qualify)?;
        paste(lab, KvmA, &protect_web)?;
        paste(lab, KvmB, &protect_db)?;
        paste(lab, KvmA, &set)
    })?;
    let found = lab.run(KvmA, &status)?;
    let shown = README.block("problems:0")?;
    ensure!(
        without_sizes(&found) == without_sizes(&shown),
        "the README shows\n{shown}\nbut `{status}` prints\n{found}"
    );
    for host in HOSTS {
        lab.run(host, "twinadm sh-ll-dev vm-web | grep ^/dev/vg0/")?;
        lab.run(host, "twinadm sh-ll-dev vm-db | grep ^/dev/vg0/")?;
    }
    Ok(())
}

/// "Either host may now fail."
pub(super) fn cut_power(lab: &Lab) -> Result<()> {
    for host in HOSTS {
        let survivor = host.peer();
        lab.cut_power(&[host])?;
        lab.retry(
            survivor,
            "test $(virsh list --state-running --name | wc -w) = 2",
        )?;
        lab.wait_for_writes(&[survivor])?;
        defaults::judge_volume(lab, survivor, 0, &lab.acknowledged()?)?;
        lab.power_on(&[host])?;
        defaults::wait_healthy(lab)?;
    }
    Ok(())
}

/// Runs a command at a terminal, and answers its question with yes. It may take longer than a script may.
fn paste(lab: &Lab, node: Node, command: &str) -> Result<()> {
    let start = format!(
        "rm -f exit
        (code=0; script -qec '{command}' /dev/null <<< y > screen || code=$?; echo $code > exit) > /dev/null 2>&1 &"
    );
    lab.run(node, &start)?;
    let ended = "timeout 20 sh -c 'until test -s exit; do sleep 0.2; done'";
    wait::within(3 * wait::FIRMWARE_TIMEOUT, command, || {
        Ok((lab.attempt(node, ended)?.exit == Some(0)).then_some(()))
    })?;
    lab.run(node, "cat screen; exit $(cat exit)").map(drop)
}

/// The words of a status, without the sizes of the pools.
fn without_sizes(status: &str) -> Vec<&str> {
    let words = status.split_whitespace();
    Vec::from_iter(words.filter(|word| !word.starts_with("free:")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The story is not part of CI, so this is what notices a README that it no longer fits.
    #[test]
    fn the_readme_has_the_commands_that_the_story_runs() {
        let [_, install] = README.lines("apt install").unwrap();
        assert!(install.contains("/twinblk_"), "{install}");
        let commands = README.lines::<7>("twinadm init").unwrap();
        assert!(commands.iter().all(|line| !line.contains('\'')));
        let status = README.block("problems:0").unwrap();
        assert!(without_sizes(&status).contains(&"guest:db@kvm-b"));
    }
}
