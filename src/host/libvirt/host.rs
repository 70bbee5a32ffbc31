//! Runs `virsh` queries about a host, such as its versions, and about many of its domains in one process. Also collects
//! the facts for checking a live migration, and waits for the lifecycle events of any guest.

use std::collections::BTreeMap;
use std::io;
use std::process::{Child, Stdio};

use twinblk_api::{MigrationSource, PresentGuest};

use super::domain::{STATUS, status_in};
use super::{Launcher, Libvirt, Result, Xml, field, words};
use crate::program::Program;
use crate::wait::Timeout;
use twinblk_policy::guests::condition::DomainStatus;
use twinblk_policy::guests::definition::needs::migration::{MigrationProfile, host_identity};

/// The first libvirt whose schema has `<reconnect>` for NBD. Older ones drop the element, or refuse it if they validate.
const RECONNECT_SINCE: (u32, u32) = (9, 2);

/// A selection of domains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listed {
    /// Running or not.
    All,
    /// Those that have a QEMU.
    Active,
    /// Those that have a definition.
    Persistent,
    /// Those that run without a persistent definition.
    Transient,
    /// Those that have a managed save.
    Saved,
}

/// The versions of a host's virtualisation software, such as `9.0.0`.
#[derive(Debug, Default)]
pub struct Versions {
    /// That of libvirt's client library.
    pub libvirt: Option<String>,
    /// That of the default QEMU.
    pub qemu: Option<String>,
}

impl Versions {
    fn parse(reply: &str) -> Self {
        Self {
            libvirt: field(reply, "Using library: libvirt "),
            qemu: field(reply, "Running hypervisor: QEMU "),
        }
    }
}

impl Libvirt {
    /// Connects, which may take a login on another host, and asks nothing.
    pub fn ping(&self) -> Result<()> {
        self.run_script(&[vec!["uri"]]).map(drop)
    }

    /// The XML that describes the host and its hypervisors.
    pub fn capabilities(&self) -> Result<String> {
        self.probe(&["capabilities"], None)
    }

    /// The versions of libvirt and QEMU.
    pub fn versions(&self) -> Result<Versions> {
        Ok(Versions::parse(&self.probe(&["version"], None)?))
    }

    /// Whether the installed libvirt knows the reconnect delay of NBD disks; `None` without `virsh`. Needs no libvirt
    /// daemon.
    pub fn supports_reconnect(&self) -> Option<bool> {
        let program = Program::new("virsh").arg("--version");
        Some(release(&program.try_stdout(self.limit(Timeout::Query))?)? >= RECONNECT_SINCE)
    }

    /// The names of these domains.
    pub fn names(&self, which: Listed) -> Result<Vec<String>> {
        self.list(which, &["--name"])
    }

    /// The UUIDs of these domains.
    pub fn uuids(&self, which: Listed) -> Result<Vec<String>> {
        self.list(which, &["--uuid"])
    }

    pub(super) fn list(&self, which: Listed, columns: &[&str]) -> Result<Vec<String>> {
        let filter: &[&str] = match which {
            Listed::All => &["--all"],
            Listed::Active => &[],
            Listed::Persistent => &["--all", "--persistent"],
            Listed::Transient => &["--all", "--transient"],
            Listed::Saved => &["--all", "--with-managed-save"],
        };
        let reply = self.query(&[&["list"], filter, columns].concat())?;
        let rows = reply.lines().map(str::trim).filter(|row| !row.is_empty());
        Ok(rows.map(str::to_owned).collect())
    }

    /// The definitions of the kinds `which`, for each of `domains` that exists.
    pub fn definitions<const N: usize>(
        &self,
        domains: &[impl AsRef<str>],
        which: [Xml; N],
    ) -> Result<BTreeMap<String, [String; N]>> {
        self.query_all(domains, which.map(Xml::verb))
    }

    /// The [recorded status](super::Domain::recorded_status) and the live definition of those `domains` that exist.
    pub fn statuses(&self, domains: &[String]) -> Result<BTreeMap<String, (DomainStatus, String)>> {
        let replies = self
            .query_all(domains, [Xml::Live.verb(), STATUS])?
            .into_iter();
        // Without a status, it was removed between the two queries.
        let parsed = replies
            .filter_map(|(name, [xml, status])| Some((name, (status_in(&status).ok()?, xml))));
        Ok(parsed.collect())
    }

    /// Runs `verbs` on each domain. Those for which the first one prints nothing are left out.
    fn query_all<const N: usize>(
        &self,
        domains: &[impl AsRef<str>],
        verbs: [&str; N],
    ) -> Result<BTreeMap<String, [String; N]>> {
        let mut names = Vec::from_iter(domains.iter().map(AsRef::as_ref));
        // Domains whose QEMU process is stopped by a signal (*halted*) are queried first, so that their queries do
        // not follow any `dumpxml`, which can block.
        let halted = super::Halted::of(self);
        names.sort_by_key(|name| !halted.contains(name));
        let names = names.into_iter();
        let replies = self.batch(
            names
                .clone()
                .map(|name| verbs.map(|verb| words(verb, &[name]))),
        )?;
        let all = names.map(str::to_owned).zip(replies);
        Ok(all.filter(|(_, replies)| !replies[0].is_empty()).collect())
    }

    /// Collects what the target host needs to check a live migration of `domains` from here: this host's identity and
    /// versions, and each guest's definition. Domains that do not exist are left out.
    pub fn migration_source(&self, domains: &[&str]) -> Result<MigrationSource> {
        let mut source = MigrationSource::default();
        let host = &mut source.host;
        let of_host = ["capabilities", "version", "hostname"].map(|verb| vec![verb]);
        for [capabilities, version, hostname] in self.batch([of_host])? {
            (host.uuid, host.security_models) = host_identity(&capabilities);
            let versions = Versions::parse(&version);
            host.libvirt_version = versions.libvirt.as_deref().and_then(release);
            host.qemu_version = versions.qemu.as_deref().and_then(release);
            host.migration_host = hostname;
        }
        let verbs = [Xml::Live.verb(), "snapshot-list --name"];
        for (name, [definition, snapshots]) in self.query_all(domains, verbs)? {
            let guest = PresentGuest {
                definition,
                snapshots: snapshots.lines().count(),
                ..PresentGuest::default()
            };
            source.guests.insert(name, guest);
        }
        self.add_qemu_blockers(&mut source.guests);
        Ok(source)
    }

    /// Asks QEMU what would block each guest's migration. Only guests with a device whose migratability the definition
    /// does not show (the profile's `doubt`) are asked, since a monitor command makes libvirt mark the guest as
    /// tainted.
    fn add_qemu_blockers(&self, guests: &mut BTreeMap<String, PresentGuest>) {
        const QUERY: &str = r#"{"execute":"query-migrate"}"#;
        let needs_qemu_check = Vec::from_iter(guests.iter_mut().filter(|(_, guest)| {
            MigrationProfile::of(&guest.definition).is_ok_and(|profile| profile.doubt.is_some())
        }));
        let queries = needs_qemu_check
            .iter()
            .map(|(name, _)| [words("qemu-monitor-command", &[name, QUERY])]);
        // A QEMU that waits for its disk does not answer. Its blockers then stay unknown.
        let replies = self.best_effort().batch(queries).unwrap_or_default();
        for ((_, guest), [reply]) in needs_qemu_check.into_iter().zip(replies) {
            guest.qemu_blockers = blocked_reasons(&reply);
        }
    }

    /// Starts a process that ends as soon as any guest is started, stopped, paused or resumed, and when libvirt ends. In
    /// case events no longer reach it, it also ends after an hour.
    pub fn await_lifecycle_event(&self, launcher: Launcher) -> io::Result<Child> {
        let words = ["event", "--event", "lifecycle", "--timeout", "3600"];
        self.spawn(launcher, &words)
    }

    /// Starts a `virsh` of which only the end matters.
    pub(super) fn spawn(&self, launcher: Launcher, words: &[&str]) -> io::Result<Child> {
        self.command(launcher, words)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
    }
}

/// The first two numbers of a version.
pub fn release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.trim().split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// The `blocked-reasons` in QEMU's reply to `query-migrate`; `None` if the reply is invalid.
fn blocked_reasons(reply: &str) -> Option<Vec<String>> {
    let reply: serde_json::Value = serde_json::from_str(reply).ok()?;
    let reasons = reply.get("return")?["blocked-reasons"].as_array();
    let reasons = reasons
        .into_iter()
        .flatten()
        .filter_map(|reason| reason.as_str());
    Some(reasons.map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_versions_in_use_are_read() {
        let versions = Versions::parse(
            "Compiled against library: libvirt 9.0.0\nUsing library: libvirt 11.3.0\nUsing API: QEMU 11.3.0\n\
             Running hypervisor: QEMU 10.0.3\n",
        );
        assert_eq!(release(&versions.libvirt.unwrap()), Some((11, 3)));
        assert_eq!(versions.qemu.unwrap(), "10.0.3");
    }

    #[test]
    fn an_answer_without_blockers_differs_from_no_answer() {
        let blocked =
            r#"{"return":{"blocked-reasons":["non-migratable device: nvme"]},"id":"libvirt-9"}"#;
        assert_eq!(
            blocked_reasons(blocked).unwrap(),
            ["non-migratable device: nvme"]
        );
        assert_eq!(blocked_reasons(r#"{"return":{}}"#), Some(Vec::new()));
        assert_eq!(blocked_reasons(r#"{"error":{}}"#), None);
        assert_eq!(blocked_reasons(""), None);
    }
}
