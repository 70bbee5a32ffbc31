//! Collects the facts by which [`twinblk_policy::readiness::guest`] judges whether this host could start a guest, so
//! that `status` can warn before a failover fails. Changes nothing.
//!
//! A [`Need`] is one thing that a guest's definition requires, such as a bridge, a file or a CPU model. A [`Fact`]
//! pairs it with what this host supplies, and may imply further needs, such as the backing file of an image. The
//! answers come from libvirt, the filesystem and the kernel.

mod files;
mod kernel;
mod profile;
#[cfg(test)]
mod tests;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;
use twinblk_api::MigrationSource;

pub(crate) use self::files::fingerprint;
pub(crate) use self::kernel::processor;
use crate::state::daemon::Daemon;
use crate::workloads::memory::guest_memory;
use twinblk_host::files::entries;
use twinblk_host::libvirt::{Libvirt, Xml, qemu_uid_in};
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::definition::needs::{Footprint, Need};
use twinblk_policy::readiness::guest::{Fact, Guest, Host, Supply};

/// Most levels of needs that build on each other, as in a backing chain.
const DEPTH_MAX: usize = 16;

/// How long libvirt's acceptance of a machine type or processor model counts while no package changes.
const ACCEPTED_FOR: Duration = Duration::from_secs(600);

const HOOKS: &str = "/etc/libvirt/hooks";

/// Surveys this host, and caches the expensive answers between surveys.
pub(crate) struct HostCheck {
    libvirt: Libvirt,
    /// The needs that libvirt has accepted, and when. They are cached, since each costs a run of `virsh`.
    accepted: Vec<(Need, Instant)>,
    /// Modification times of the directories of programs and firmware. A change empties the cache.
    packages: [Option<i64>; 2],
    qemu_uid: Option<u32>,
}

impl HostCheck {
    pub(crate) fn new(daemon: &Daemon) -> Self {
        Self::of(daemon.libvirt())
    }

    pub(crate) fn of(libvirt: Libvirt) -> Self {
        Self {
            libvirt,
            accepted: Vec::new(),
            packages: [None; 2],
            qemu_uid: None,
        }
    }

    /// Like [`Self::new`], with longer libvirt timeouts. It is for commands, which cannot rely on a later pass, and
    /// whose own resync may slow libvirt down.
    pub(crate) fn patient(daemon: &Daemon) -> Self {
        Self::of(daemon.libvirt().patient())
    }

    /// The definition with which `domain` starts next.
    pub(crate) fn definition(&self, domain: &str) -> Result<String, Fault> {
        Ok(self.libvirt.domain(domain).xml(Xml::Next)?)
    }

    /// The guests with these names; `None` for one that is not defined here.
    pub(crate) fn guests(&self, domains: &[&str]) -> Result<Vec<Option<Guest>>, Fault> {
        let definitions = self.libvirt.definitions(domains, [Xml::Next, Xml::Live])?;
        let guest = |domain: &&str| {
            let [defined, live] = definitions.get(*domain)?;
            Some(Guest {
                defined: Footprint::of(defined).ok()?,
                live: Footprint::of(live).ok().filter(|live| live.is_active),
                ..Guest::default()
            })
        };
        Ok(domains.iter().map(guest).collect())
    }

    /// This host, and those of `domains` that it knows, as the source of a live migration.
    pub(crate) fn describe(&self, domains: &[&str]) -> Result<MigrationSource, Fault> {
        profile::describe(&self.libvirt, domains)
    }

    /// What this host has for `guests`.
    ///
    /// # Errors
    /// If libvirt does not answer.
    pub(crate) fn survey(&mut self, daemon: &Daemon, guests: &[Guest]) -> Result<Host, Fault> {
        let packages = ["/usr/bin", "/usr/share/qemu/firmware"].map(files::changed_at);
        let is_same = core::mem::replace(&mut self.packages, packages) == packages;
        self.accepted
            .retain(|(_, at)| is_same && clock::now().since(*at) < ACCEPTED_FOR);
        self.qemu_uid.take_if(|_| self.accepted.is_empty());
        let mut facts: Vec<Fact> = Vec::new();
        // Resolve the needs level by level: each round examines those that the previous one has implied.
        let mut asked: Vec<_> = guests.iter().flat_map(Guest::questions).collect();
        for _ in 0..DEPTH_MAX {
            let mut needs = Vec::new();
            for need in asked {
                if !needs.contains(&need) && !facts.iter().any(|fact| fact.need == need) {
                    needs.push(need);
                }
            }
            let mut found = self.libvirt.objects(&needs)?;
            if self.qemu_uid.is_none() && needs.iter().any(|need| matches!(need, Need::File { .. }))
            {
                self.qemu_uid = Some(qemu_uid_in(&self.libvirt.capabilities()?).unwrap_or(0));
            }
            found.extend(files::facts(&needs, self.qemu_uid.unwrap_or(0)));
            for need in needs {
                let supply = self
                    .ask_libvirt(&need)?
                    .or_else(|| kernel::supply(&need, guest_memory(daemon)));
                found.extend(supply.map(|supply| Fact {
                    need,
                    supply,
                    implies: Vec::new(),
                }));
            }
            asked = found.iter().flat_map(|fact| fact.implies.clone()).collect();
            facts.extend(found);
        }
        let resources = daemon.resources().all().into_iter();
        Ok(Host {
            facts,
            resources: resources.map(|resource| resource.name.clone()).collect(),
            has_start_hook: has_start_hook(Path::new(HOOKS)),
        })
    }

    /// libvirt's verdict on a need such as a machine type; `None` if libvirt does not judge that kind. Acceptances are
    /// cached.
    fn ask_libvirt(&mut self, need: &Need) -> Result<Option<Supply>, Fault> {
        if self.accepted.iter().any(|(accepted, _)| accepted == need) {
            return Ok(Some(Supply::Present));
        }
        let supply = self.libvirt.judge(need)?;
        if matches!(supply, Some(Supply::Present)) {
            self.accepted.push((need.clone(), clock::now()));
        }
        Ok(supply)
    }
}

/// Whether libvirt has an executable QEMU hook other than twinblk's. It might provide a missing need when the guest
/// starts.
fn has_start_hook(hooks: &Path) -> bool {
    let is_foreign = |hook: &PathBuf| {
        hook.file_name()
            .is_some_and(|name| !name.to_string_lossy().contains("twinblk"))
    };
    let mut all = entries(&hooks.join("qemu.d"))
        .filter(is_foreign)
        .chain([hooks.join("qemu")]);
    all.any(|hook| fs::metadata(hook).is_ok_and(|file| file.is_file() && file.mode() & 0o111 != 0))
}
