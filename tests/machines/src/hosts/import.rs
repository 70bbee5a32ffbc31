//! The last step of the story `kvm`: a machine's files are copied into a mapped volume by the commands of the manual, and
//! a guest boots from it. It needs KVM, since Linux boots too slowly under two emulators.

use anyhow::Result;

use super::guest::{DOMAIN_HEAD, DOMAIN_TAIL};
use super::lab::Lab;
use super::linux::KERNEL_ARGUMENTS;
use super::network::Node::{Arbitrator, KvmA};
use super::pages::Page;

const MIGRATING: Page = Page {
    text: include_str!("../../../../docs/migrating.md"),
    // A directory stands in for the old machine.
    differences: &[("40GiB", "256MiB"), ("old:/ ", "arb:/srv/old/ ")],
};

/// A small Linux system in /srv/old, whose initramfs mounts the first partition, and whose init reports `I`.
const OLD_MACHINE: &str = include_str!("old_machine.sh");

pub(super) fn run(lab: &Lab) -> Result<()> {
    // The guest `web` may be using the serial port on which the new guest reports.
    lab.run(KvmA, "twinadm stop web")?;
    lab.run(Arbitrator, OLD_MACHINE)?;
    lab.run(KvmA, &MIGRATING.block("old:/ ")?)?;
    let known = lab.reports(KvmA, 'I')?.len();
    let boot = format!(
        "</type><kernel>/var/lib/libvirt/images/vmlinuz</kernel><initrd>/var/lib/libvirt/images/initrd.img</initrd>\
        <cmdline>{KERNEL_ARGUMENTS}</cmdline>"
    );
    let head = DOMAIN_HEAD
        .replace("'qemu'", "'kvm'")
        .replace(">web<", ">old<")
        .replace(">16<", ">192<")
        .replace("</type>", &boot);
    let start = format!(
        "{}
        echo \"{head}$(twinadm guest xml vm-old){DOMAIN_TAIL}\" > old.xml
        virsh create old.xml
        {{ twinadm map vm-old 2>&1 || true; }} | grep E0561",
        MIGRATING.block("vmlinuz")?
    );
    lab.run(KvmA, &start)?;
    lab.wait_for_report(KvmA, 'I', known)?;
    lab.run(KvmA, "virsh destroy old").map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The machines are not part of CI, so this is what notices a page that the step no longer fits.
    #[test]
    fn the_manual_has_the_commands_that_the_step_runs() {
        for (words, command) in [
            ("old:/ ", "arb:/srv/old/ "),
            ("vmlinuz", "/var/lib/libvirt/images"),
        ] {
            assert!(MIGRATING.block(words).unwrap().contains(command), "{words}");
        }
    }
}
