//! Decides from the libvirt capabilities of both hosts whether the test guest of `twinadm qualify` can run, with which
//! machine type, and whether under KVM. No I/O.
//!
//! For example, kvm-b still has the QEMU of the previous release. The guest then gets kvm-b's machine type, since it
//! could not start there with that of kvm-a.

use roxmltree::{Document, Node};
use serde::{Deserialize, Serialize};

use crate::tasks::qualify::outcome::Check;

const ID: &str = "hypervisor";

/// The guest's architecture, as libvirt names it.
pub(super) const ARCH: &str = "x86_64";

/// The versions of the machine type `pc`.
const MACHINE_PREFIX: &str = "pc-i440fx-";

/// What one host's libvirt offers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hypervisor {
    /// The architecture of the host.
    arch: String,
    /// Whether guests of that architecture can use KVM.
    has_kvm: bool,
    /// The machine types for the guest, the default first.
    pub(super) machines: Vec<String>,
    /// libvirt's error message if `machines` is empty.
    pub(super) qemu_error: Option<String>,
}

impl Hypervisor {
    /// Reads the output of `virsh capabilities`.
    pub(super) fn parse(capabilities: &str) -> Option<Self> {
        let document = Document::parse(capabilities).ok()?;
        let top = document.root_element();
        let host = children(top, "host").flat_map(|host| children(host, "cpu"));
        let arch = host.flat_map(|cpu| children(cpu, "arch")).next()?.text()?;
        let guests = || children(top, "guest").flat_map(|guest| children(guest, "arch"));
        let offer = |name: &str| guests().find(|guest| guest.attribute("name") == Some(name));
        let has_kvm = offer(arch).is_some_and(|offer| {
            children(offer, "domain").any(|domain| domain.attribute("type") == Some("kvm"))
        });
        let listed = offer(ARCH)
            .into_iter()
            .flat_map(|arch| children(arch, "machine"));
        let (alias, others): (Vec<_>, Vec<_>) = listed.partition(|it| it.text() == Some("pc"));
        let default = alias.iter().filter_map(|it| it.attribute("canonical"));
        let names = default.chain(others.iter().filter_map(|machine| machine.text()));
        let machines = names.filter(|name| name.starts_with(MACHINE_PREFIX));
        Some(Self {
            arch: arch.to_owned(),
            has_kvm,
            machines: machines.map(str::to_owned).collect(),
            qemu_error: None,
        })
    }
}

fn children<'a, 'x>(parent: Node<'a, 'x>, name: &str) -> impl Iterator<Item = Node<'a, 'x>> {
    parent.children().filter(move |it| it.has_tag_name(name))
}

/// The accelerator and the machine type with which the guest runs on both hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::tasks::qualify) struct Platform {
    pub(super) uses_kvm: bool,
    pub(super) machine: String,
}

/// A host's name, and its hypervisor or the reason why its libvirt gave no answer.
pub(super) type Host<'a> = (&'a str, Result<Hypervisor, String>);

/// Chooses the platform for both hosts, and returns the checks to report. If there is no platform, each check names an
/// obstacle.
pub(super) fn judge(hosts: &[Host<'_>; 2]) -> (Option<Platform>, Vec<Check>) {
    const SAME_QEMU: &str = "install the same version of QEMU on both hosts";
    let mut checks: Vec<Check> = hosts.iter().filter_map(obstacle).collect();
    let ([(first_node, Ok(first)), (second_node, Ok(second))], true) = (hosts, checks.is_empty())
    else {
        return (None, checks);
    };
    let both = [(*first_node, first), (*second_node, second)];
    let is_common = |name: &&String| both.iter().all(|(_, host)| host.machines.contains(*name));
    let mut candidates = [&first.machines[0], &second.machines[0]]
        .into_iter()
        .chain(&first.machines);
    let Some(machine) = candidates.find(is_common).cloned() else {
        let check = Check::failed(ID, "the hosts' QEMUs have no machine type in common");
        return (None, vec![check.next(SAME_QEMU)]);
    };
    for (node, hypervisor) in both {
        let default = &hypervisor.machines[0];
        if !is_common(&default) {
            let message = format!(
                "a guest that is created on {node} gets a machine type like {default}, which the other host \
                 cannot start; the test guest has {machine}"
            );
            checks.push(Check::warning(ID, message).about(node).next(SAME_QEMU));
        }
    }
    let uses_kvm = first.has_kvm && second.has_kvm && first.arch == ARCH && second.arch == ARCH;
    let kvm = both.map(|(node, host)| (node, host.has_kvm));
    checks.push(acceleration(kvm, uses_kvm));
    (Some(Platform { uses_kvm, machine }), checks)
}

/// The check of KVM support. `hosts` has each host's name, and whether it has KVM.
fn acceleration(hosts: [(&str, bool); 2], uses_kvm: bool) -> Check {
    const ID: &str = "acceleration";
    let enable = "turn on virtualization in the firmware; then check: virt-host-validate qemu";
    match hosts {
        _ if uses_kvm => Check::passed(ID, "both hosts have KVM, and the guest uses it"),
        [(_, true), (_, true)] => Check::warning(
            ID,
            "both hosts have KVM, but it is not tested: the test guest is a PC, and is emulated",
        ),
        [(_, false), (_, false)] => {
            Check::warning(ID, "neither host has KVM, so the guest is emulated")
                .next(format!("on both hosts, {enable}"))
        }
        [(node, false), _] | [_, (node, false)] => {
            let message = "it has no KVM, so it cannot take over the other host's guests; the test guest is emulated";
            let next = format!("on {node}, {enable}");
            Check::failed(ID, message).about(node).next(next)
        }
    }
}

/// The failed or skipped check for a host that cannot run the test guest.
fn obstacle((node, hypervisor): &Host<'_>) -> Option<Check> {
    let failed = |cause: &str| Check::failed(ID, format!("it cannot start guests: {cause}"));
    let check = match hypervisor {
        Err(cause) => failed(cause).next(format!(
            "on {node}, install and start libvirt, until this works: virsh version; on hosts without \
             libvirt guests: twinadm qualify --only readiness,speed"
        )),
        Ok(Hypervisor { machines, .. }) if !machines.is_empty() => return None,
        // Skipped, not failed: the host may well run guests of its own architecture.
        Ok(Hypervisor { arch, .. }) if arch != ARCH => {
            let why = format!("the test guest is a PC, and {node} ({arch}) has no QEMU that emulates one");
            Check::skipped(ID, why).next(format!("on {node}, install the package qemu-system-x86"))
        }
        Ok(Hypervisor { qemu_error, .. }) => {
            let cause = qemu_error.as_deref().unwrap_or("it has no machine type pc");
            let next = format!("on {node}, install or repair the package qemu-system-x86");
            failed(&format!("libvirt finds no usable QEMU: {cause}")).next(next)
        }
    };
    Some(check.about(*node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::qualify::outcome::Verdict;

    /// A host of `arch` with a QEMU for PCs of these versions, the newest last.
    fn host(arch: &str, has_kvm: bool, versions: &[&str]) -> Result<Hypervisor, String> {
        let kvm = if has_kvm { "<domain type='kvm'/>" } else { "" };
        let mut offers = String::new();
        if arch != ARCH {
            offers +=
                &format!("<guest><arch name='{arch}'><machine>virt</machine>{kvm}</arch></guest>");
        }
        if let Some(newest) = versions.last() {
            let machine = |version| format!("<machine>pc-i440fx-{version}</machine>");
            let machines: String = versions.iter().map(machine).collect();
            let kvm = if arch == ARCH { kvm } else { "" };
            offers += &format!(
                "<guest><arch name='x86_64'><machine>microvm</machine>{machines}\
                 <machine canonical='pc-i440fx-{newest}'>pc</machine><domain type='qemu'/>{kvm}</arch></guest>"
            );
        }
        let xml = format!(
            "<capabilities><host><cpu><arch>{arch}</arch></cpu></host>{offers}</capabilities>"
        );
        Ok(Hypervisor::parse(&xml).unwrap())
    }

    fn verdicts(findings: &[Check]) -> Vec<(Verdict, Option<String>)> {
        let checks = findings.iter().cloned();
        checks.map(|check| (check.verdict, check.subject)).collect()
    }

    #[test]
    fn the_guest_uses_kvm_only_if_both_hosts_have_it_for_pcs() {
        for (arch, [on_a, on_b], uses_kvm, verdict, subject) in [
            (ARCH, [true, true], true, Verdict::Passed, None),
            (ARCH, [true, false], false, Verdict::Failed, Some("b")),
            (ARCH, [false, true], false, Verdict::Failed, Some("a")),
            (ARCH, [false, false], false, Verdict::Warning, None),
            ("aarch64", [true, true], false, Verdict::Warning, None),
        ] {
            let (a, b) = (host(arch, on_a, &["7.2"]), host(arch, on_b, &["7.2"]));
            let (platform, findings) = judge(&[("a", a), ("b", b)]);
            assert_eq!(platform.unwrap().uses_kvm, uses_kvm);
            assert_eq!(verdicts(&findings), [(verdict, subject.map(str::to_owned))]);
        }
    }

    #[test]
    fn with_two_versions_of_qemu_the_guest_gets_the_older_machine_and_the_newer_host_is_named() {
        let new = ("new", host(ARCH, true, &["2.4", "7.2", "10.0"]));
        let old = ("old", host(ARCH, true, &["2.4", "7.2"]));
        for hosts in [[new.clone(), old.clone()], [old, new]] {
            let (platform, findings) = judge(&hosts);
            assert_eq!(platform.unwrap().machine, "pc-i440fx-7.2");
            let named = (Verdict::Warning, Some("new".to_owned()));
            assert_eq!(verdicts(&findings), [named, (Verdict::Passed, None)]);
        }
    }

    #[test]
    fn a_host_without_libvirt_or_qemu_fails_but_one_that_is_no_pc_does_not() {
        for (other, verdict, subject) in [
            (Err("no socket".to_owned()), Verdict::Failed, Some("b")),
            (host(ARCH, false, &[]), Verdict::Failed, Some("b")),
            (host("aarch64", true, &[]), Verdict::Skipped, Some("b")),
            (host(ARCH, true, &["rhel7.6.0"]), Verdict::Failed, None),
        ] {
            let (platform, findings) = judge(&[("a", host(ARCH, true, &["7.2"])), ("b", other)]);
            assert_eq!(platform, None);
            assert_eq!(verdicts(&findings), [(verdict, subject.map(str::to_owned))]);
        }
    }
}
