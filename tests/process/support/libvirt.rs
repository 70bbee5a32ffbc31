//! The kit's libvirt as tests use it: steps panic when they fail.

use std::fs;
use std::ops::Deref;
use std::path::Path;

use crate::support::cluster::Cluster;
use crate::support::programs::{Ran, run};

/// One host's libvirt.
pub(crate) struct Libvirt(testkit::libvirt::Libvirt);

impl Deref for Libvirt {
    type Target = testkit::libvirt::Libvirt;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl From<testkit::libvirt::Libvirt> for Libvirt {
    fn from(libvirt: testkit::libvirt::Libvirt) -> Self {
        Self(libvirt)
    }
}

impl Libvirt {
    /// `number` tells hosts apart.
    pub(crate) fn start(dir: &Path, number: usize) -> Self {
        Self(testkit::libvirt::Libvirt::start(&[], dir, number).unwrap())
    }

    /// The libvirt of a data node, with the hook that the package installs.
    pub(crate) fn of_node(cluster: &Cluster, node: usize) -> Self {
        Self(testkit::libvirt::Libvirt::of_node(cluster, node).unwrap())
    }

    /// Like [`Self::start`], but QEMU runs as its own user, as on a real host.
    pub(crate) fn start_unprivileged(dir: &Path, number: usize) -> Self {
        Self(testkit::libvirt::Libvirt::start_unprivileged(dir, number).unwrap())
    }

    pub(crate) fn virsh(&self, words: &[&str]) -> Ran {
        run(&mut self.virsh_command(words))
    }

    /// Defines a guest with one disk; `disk` is an XML element of the domain. A guest that exists already is changed
    /// for its next start. It lacks libvirt's default devices, since the BIOS spins while it probes USB.
    pub(crate) fn define(&self, domain: &str, disk: &str) {
        let known = self.virsh(&["domuuid", domain]);
        let uuid = match known.code {
            Some(0) => format!("<uuid>{}</uuid>", known.stdout.trim()),
            _ => String::new(),
        };
        let file = self.dir().join(format!("{domain}.xml"));
        let text = format!(
            "<domain type='qemu'><name>{domain}</name>{uuid}<memory unit='MiB'>64</memory>\
             <vcpu>1</vcpu><iothreads>1</iothreads><os><type arch='x86_64' machine='q35'>hvm\
             </type></os><features><acpi/></features><devices>{disk}\
             <controller type='usb' model='none'/><memballoon model='none'/></devices></domain>\n"
        );
        fs::write(&file, text).unwrap();
        let path = file.display().to_string();
        self.virsh(&["define", "--validate", &path]).ok();
    }
}
