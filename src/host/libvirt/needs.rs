//! Asks libvirt whether this host has what a guest needs, such as its network or its processor model.
//!
//! This tells in advance whether a guest could start here after a failover. A [`Need`] is one requirement from the
//! guest's definition. A [`Fact`] says whether this host supplies it, and which further needs it implies. A [`Remedy`]
//! is a step that supplies a missing one, such as starting a network.

use std::collections::BTreeSet;

use super::{Libvirt, LibvirtError, Listed, Result, field, words};
use crate::wait::Timeout;
use twinblk_policy::guests::definition::needs::{Need, Platform, cpu, hyperv, network_needs};
use twinblk_policy::guests::definition::{pool_path, security_label};
use twinblk_policy::readiness::guest::{Fact, Lack, Remedy, Supply};

impl Libvirt {
    /// The facts about those of `needs` that libvirt manages as objects: networks, pools, pool volumes, network filters
    /// and secrets.
    pub fn objects(&self, needs: &[Need]) -> Result<Vec<Fact>> {
        let asked = needs
            .iter()
            .filter_map(|need| Some((need, queries_for(need)?)));
        let (needs, queries): (Vec<_>, Vec<_>) = asked.unzip();
        let answers = needs.into_iter().zip(self.batch(queries)?);
        Ok(answers
            .map(|(need, [state, definition])| fact_from_replies(need, &state, &definition))
            .collect())
    }

    /// Carries out `remedy`, if it concerns an object of libvirt.
    pub fn apply(&self, remedy: &Remedy) -> Result<()> {
        if let Some((verb, name)) = remedy_words(remedy) {
            self.execute(&words(verb, &[name]), None, Timeout::Change)?;
        }
        Ok(())
    }

    /// Whether libvirt would accept a need that only it can judge; `None` for other needs.
    pub fn judge(&self, need: &Need) -> Result<Option<Supply>> {
        let checked = match need {
            Need::Identity { name, uuid } => self.check_identity(name, uuid),
            Need::Machine(platform) => self.domain_capabilities(platform).map(drop),
            Need::Uefi(platform) => self.domain_capabilities(platform).and_then(|xml| {
                let has_uefi = xml.contains("<value>efi</value>");
                expect(has_uefi, "libvirt knows none; Debian's package is ovmf")
            }),
            Need::HyperV { platform, features } => {
                self.domain_capabilities(platform).and_then(|xml| {
                    let lacking = hyperv::lacking(features, &xml);
                    let why = format!("KVM does not offer {}", lacking.join(", "));
                    expect(lacking.is_empty(), &why)
                })
            }
            Need::CpuModel { platform, element } => self.check_cpu(platform, element),
            _ => return Ok(None),
        };
        match checked {
            Ok(()) => Ok(Some(Supply::Present)),
            Err(LibvirtError::Failed { message, .. }) => {
                // A libvirt that is shutting down also fails commands. The rejection counts only if it still answers.
                self.ping()?;
                Ok(Some(Supply::Lacking(Lack::Rejected(message))))
            }
            Err(error) => Err(error),
        }
    }

    /// The XML that describes the guests that `platform` can run.
    pub fn domain_capabilities(&self, platform: &Platform) -> Result<String> {
        self.probe_platform(platform, "domcapabilities", None)
    }

    /// Fails if another domain has the guest's name or UUID but not both, or if the guest is already running here.
    fn check_identity(&self, name: &str, uuid: &str) -> Result<()> {
        let rows = self.list(Listed::All, &["--uuid", "--name"])?;
        for (their_uuid, their_name) in rows.iter().filter_map(|row| row.split_once(' ')) {
            let their_name = their_name.trim();
            let is_clash = (their_uuid == uuid) != (their_name == name.trim());
            let found = format!("another domain is {their_name} with the UUID {their_uuid}");
            expect(!is_clash, &found)?;
        }
        let is_active = self
            .uuids(Listed::Active)?
            .iter()
            .any(|active| active == uuid);
        expect(!is_active, "this domain runs there")
    }

    /// Whether a start would accept this `<cpu>` element.
    fn check_cpu(&self, platform: &Platform, element: &str) -> Result<()> {
        let verb = "hypervisor-cpu-compare --error";
        let compare = |element: &str| self.probe_platform(platform, verb, Some(element)).map(drop);
        let rejection = match compare(element) {
            Err(rejection @ LibvirtError::Failed { .. }) => rejection,
            other => return other,
        };
        // The comparison also rejects features that QEMU enables only on request. Compare again without the features
        // that this host can provide.
        let rest = match self.cpu_features(platform) {
            Ok([reported, on_request]) => cpu::without_available(element, &reported, &on_request),
            Err(LibvirtError::Failed { .. }) => None,
            Err(error) => return Err(error),
        };
        rest.map_or(Err(rejection), |rest| compare(&rest))
    }

    /// The features that QEMU enables unasked, and those of the host's processor if KVM passes them on.
    fn cpu_features(&self, platform: &Platform) -> Result<[BTreeSet<String>; 2]> {
        let of_qemu = self.domain_capabilities(platform)?;
        let verb = "hypervisor-cpu-baseline --features";
        let reported = self.probe_platform(platform, verb, Some(&of_qemu))?;
        let words = ["cpu-baseline", "--features", "--file=/dev/stdin"];
        let of_host = match platform.virt_type.as_deref() {
            Some("kvm") => self.probe(&words, Some(&self.capabilities()?))?,
            _ => String::new(),
        };
        Ok([reported, of_host].map(|xml| cpu::required_features(&xml)))
    }

    /// Runs a capability query for the guest's virtualisation type, architecture, machine type and emulator. `input` is
    /// passed as its file.
    fn probe_platform(
        &self,
        platform: &Platform,
        verb: &str,
        input: Option<&str>,
    ) -> Result<String> {
        // `virsh` spells the option for the emulator differently in `domcapabilities`.
        let emulator = match verb {
            "domcapabilities" => "emulatorbin",
            _ => "emulator",
        };
        // libvirt executes the emulator to learn its capabilities, and the path may come from another node. So it is
        // passed on only if it is that of a packaged QEMU.
        let path = platform.emulator.as_deref();
        let options = [
            ("virttype", platform.virt_type.as_deref()),
            ("arch", platform.arch.as_deref()),
            ("machine", platform.machine.as_deref()),
            (emulator, path.filter(|path| is_packaged_qemu(path))),
            ("file", input.and(Some("/dev/stdin"))),
        ];
        let options = options.map(|(name, value)| Some(format!("--{name}={}", value?)));
        let options = options.iter().flatten().map(String::as_str);
        self.probe(&Vec::from_iter(verb.split(' ').chain(options)), input)
    }
}

/// The user as whom guests run, according to [`Libvirt::capabilities`].
pub fn qemu_uid_in(capabilities: &str) -> Option<u32> {
    let label = security_label(capabilities, "dac")?;
    label.split(':').next()?.parse().ok()
}

/// The command of `virsh` that carries a remedy out, and its object.
pub fn remedy_words(remedy: &Remedy) -> Option<(&'static str, &str)> {
    Some(match remedy {
        Remedy::StartNetwork(name) => ("net-start", name),
        Remedy::AutostartNetwork(name) => ("net-autostart", name),
        Remedy::StartPool(name) => ("pool-start", name),
        Remedy::AutostartPool(name) => ("pool-autostart", name),
        Remedy::RefreshPool(name) => ("pool-refresh", name),
        Remedy::CreateDirectory(_) | Remedy::CopyFile(_) => return None,
    })
}

/// Fails with the message `otherwise` unless `holds`, as if libvirt had refused the guest's start.
fn expect(holds: bool, otherwise: &str) -> Result<()> {
    match holds {
        true => Ok(()),
        false => Err(LibvirtError::refused("start", otherwise)),
    }
}

fn is_packaged_qemu(path: &str) -> bool {
    let arch = path.strip_prefix("/usr/bin/qemu-system-");
    arch.is_some_and(|arch| !arch.contains('/'))
        || ["/usr/bin/kvm", "/usr/libexec/qemu-kvm"].contains(&path)
}

/// The commands that print the state and the definition of an object. `echo` is a placeholder where no definition is
/// needed.
fn queries_for(need: &Need) -> Option<[Vec<&str>; 2]> {
    Some(match need {
        Need::Network(name) => [
            vec!["net-info", "--", name],
            vec!["net-dumpxml", "--", name],
        ],
        Need::Pool(name) => [vec!["pool-info", "--", name], vec!["echo"]],
        Need::PoolVolume { pool, volume } => [
            vec!["vol-path", "--pool", pool, "--", volume],
            vec!["pool-dumpxml", "--", pool],
        ],
        Need::NetworkFilter(name) => [vec!["nwfilter-dumpxml", "--", name], vec!["echo"]],
        Need::Secret(_) => [vec!["secret-list"], vec!["echo"]],
        _ => return None,
    })
}

/// Whether a storage pool gets its volumes from another machine, as those of Ceph and iSCSI do.
fn has_server(pool: &str) -> bool {
    roxmltree::Document::parse(pool).is_ok_and(|pool| {
        let mut sources = pool
            .root_element()
            .children()
            .filter(|node| node.has_tag_name("source"));
        sources.any(|source| source.children().any(|node| node.has_tag_name("host")))
    })
}

/// Turns the replies to [`queries_for`] into a fact. An empty `state` means that libvirt refused the query, so the
/// object is missing.
fn fact_from_replies(need: &Need, state: &str, definition: &str) -> Fact {
    let says = |key, value| field::<String>(state, key).as_deref() == Some(value);
    let lack = match need {
        _ if state.is_empty() => Some(Lack::Missing),
        Need::Network(_) | Need::Pool(_) if says("Active:", "no") || says("State:", "inactive") => {
            Some(Lack::Inactive)
        }
        Need::Network(_) | Need::Pool(_) => {
            (!says("Autostart:", "yes")).then_some(Lack::LostAtBoot)
        }
        Need::Secret(id) => {
            let is_wanted_secret = |line: &str| {
                line.starts_with(&format!("{id} ")) || line.ends_with(&format!(" {id}"))
            };
            (!state.lines().map(str::trim).any(is_wanted_secret)).then_some(Lack::Missing)
        }
        _ => None,
    };
    // A network may need host interfaces, and a volume in a directory pool needs its file.
    let implies = match need {
        Need::Network(_) => network_needs(definition),
        Need::PoolVolume { volume, .. } => {
            let directory = pool_path(definition).filter(|path| !path.starts_with("/dev"));
            Vec::from_iter(
                directory
                    .map(|dir| Need::input(&format!("{dir}/{volume}"), /* is_qcow2 */ false)),
            )
        }
        _ => Vec::new(),
    };
    // A volume on a server, as with Ceph or iSCSI, counts as remote. A volume in a mounted pool, such as one on NFS,
    // does not: it implies a file, which is checked instead.
    let is_remote =
        matches!(need, Need::PoolVolume { .. }) && implies.is_empty() && has_server(definition);
    let present = if is_remote {
        Supply::Remote
    } else {
        Supply::Present
    };
    Fact {
        need: need.clone(),
        supply: lack.map_or(present, Supply::Lacking),
        implies,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_shared_if_its_pool_has_a_server() {
        let (pool, volume) = ("images".to_owned(), "data".to_owned());
        let need = Need::PoolVolume { pool, volume };
        let supply = |source: &str| {
            let pool = format!(
                "<pool><source>{source}</source><target><path>/dev/disk</path></target></pool>"
            );
            fact_from_replies(&need, "/dev/disk/data", &pool).supply
        };
        assert_eq!(supply("<host name='san'/>"), Supply::Remote);
        assert_eq!(supply("<name>vg0</name>"), Supply::Present);
    }
}
