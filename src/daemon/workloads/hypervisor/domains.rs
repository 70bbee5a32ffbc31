//! Asks this host's libvirt which domains it has, and how they are defined. Changes nothing.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::guest_state::root_of_test;
use super::virsh::Virsh;
use crate::daemon::state::settings::Settings;

/// Short, since `doctor` waits for it, and must report on a host whose libvirt hangs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Domains {
    virsh: Virsh,
    /// The directory above libvirt's `etc`; `None` unless it is the host's system instance.
    pub(crate) root: Option<PathBuf>,
}

impl Domains {
    pub(crate) fn of(settings: &Settings) -> Self {
        let own = settings.config().node(settings.node());
        let uri = own.map_or("", |it| &it.libvirt);
        let is_system = ["qemu:///system", "qemu+unix:///system"].contains(&uri);
        Self {
            virsh: Virsh::of_host(uri),
            root: root_of_test(settings).or_else(|| is_system.then(|| "/".into())),
        }
    }

    /// Names of the domains that have a definition; `None` if libvirt does not answer.
    pub(crate) fn persistent(&self) -> Option<Vec<String>> {
        self.list("--persistent")
    }

    /// Names of those that run without one.
    pub(crate) fn transient(&self) -> Option<Vec<String>> {
        self.list("--transient")
    }

    fn list(&self, kind: &str) -> Option<Vec<String>> {
        let words = ["list", "--all", "--name", kind];
        let said = self.virsh.run(&words, REPLY_TIMEOUT).ok()?;
        let names = said.lines().filter(|it| !it.is_empty());
        Some(names.map(str::to_owned).collect())
    }

    /// The definitions for the next start, by name; `None` if libvirt does not answer.
    pub(crate) fn definitions(&self, domains: &[String]) -> Option<BTreeMap<String, String>> {
        match domains {
            [] => Some(BTreeMap::new()),
            _ => self.virsh.next_definitions(domains, REPLY_TIMEOUT).ok(),
        }
    }
}
