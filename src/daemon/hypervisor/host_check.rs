//! Asks this host and its libvirt whether they have what a guest needs. Changes nothing.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use nix::sys::sysinfo::sysinfo;
use replicator::admin::text::size;
use replicator::types::{HostRequirement, Platform};

use super::virsh::Virsh;
use crate::guests::Fault;

/// Time for an answer. libvirt may first have to ask a new QEMU what it can do.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Time to connect to the libvirt of another host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The programs with which libvirt emulates a TPM.
const TPM_PROGRAMS: [&str; 2] = ["swtpm", "swtpm_setup"];

/// What a host has in place of something that is needed, for people.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Found(pub(crate) String);

impl From<Fault> for Found {
    fn from(fault: Fault) -> Self {
        Self(match fault {
            Fault::Said(text) => text,
            _ => "libvirt does not answer".to_owned(),
        })
    }
}

/// This host.
pub(crate) struct HostCheck<'a> {
    virsh: Virsh,
    /// For the files that `virsh` reads.
    run_dir: &'a Path,
    /// `guest-memory`.
    memory_limit_bytes: Option<u64>,
}

impl<'a> HostCheck<'a> {
    /// # Errors
    /// If the libvirt at `uri` does not answer.
    pub(crate) fn connect(
        uri: &str,
        run_dir: &'a Path,
        memory_limit_bytes: Option<u64>,
    ) -> Result<Self, Found> {
        let virsh = Virsh::of_host(uri);
        virsh.run(&["uri"], REPLY_TIMEOUT)?;
        Ok(Self {
            virsh,
            run_dir,
            memory_limit_bytes,
        })
    }

    pub(crate) fn check(&self, requirement: &HostRequirement) -> Result<(), Found> {
        match requirement {
            HostRequirement::Identity { name, uuid } => self.check_identity(name, uuid),
            HostRequirement::Machine(platform) => {
                self.ask_about(platform, "domcapabilities", &[]).map(drop)
            }
            HostRequirement::Uefi(platform) => {
                let capabilities = self.ask_about(platform, "domcapabilities", &[])?;
                let has_it = capabilities.contains("<value>efi</value>");
                expect(has_it, "libvirt knows none; Debian's package is ovmf")
            }
            HostRequirement::Cpu { platform, element } => self.check_cpu(platform, element),
            HostRequirement::Memory(bytes) => {
                let installed = sysinfo().map_or(u64::MAX, |it| it.ram_total());
                let most = installed.min(self.memory_limit_bytes.unwrap_or(u64::MAX));
                expect(*bytes <= most, &format!("guests may have {}", size(most)))
            }
            HostRequirement::Interface(name) => {
                expect(if_nametoindex(name.as_str()).is_ok(), "it does not exist")
            }
            HostRequirement::Network(name) => {
                let active = self.ask(&["net-list", "--name"])?;
                let is_active = active.lines().any(|it| it.trim() == name);
                expect(is_active, "it is not defined, or not started")
            }
            HostRequirement::NetworkFilter(name) => {
                self.ask(&["nwfilter-dumpxml", "--", name]).map(drop)
            }
            HostRequirement::Path(path) => expect(Path::new(path).exists(), "it does not exist"),
            HostRequirement::PoolVolume { pool, volume } => {
                let pool = format!("--pool={pool}");
                self.ask(&["vol-path", &pool, "--", volume]).map(drop)
            }
            HostRequirement::TpmEmulator => expect(
                TPM_PROGRAMS.into_iter().all(is_installed),
                "it is not installed; Debian's packages are swtpm and swtpm-tools",
            ),
        }
    }

    fn check_identity(&self, name: &str, uuid: &str) -> Result<(), Found> {
        let all = self.ask(&["list", "--all", "--uuid", "--name"])?;
        let domains = all.lines().filter_map(|it| it.trim_start().split_once(' '));
        for (their_uuid, their_name) in domains {
            let their_name = their_name.trim();
            let is_clash = (their_uuid == uuid) != (their_name == name.trim());
            let found = format!("another domain is {their_name} with the UUID {their_uuid}");
            expect(!is_clash, &found)?;
        }
        let active = self.ask(&["list", "--uuid"])?;
        expect(!active.contains(uuid), "this domain runs there")
    }

    fn check_cpu(&self, platform: &Platform, element: &str) -> Result<(), Found> {
        static CHECKS: AtomicU64 = AtomicU64::new(0);
        let number = CHECKS.fetch_add(1, Ordering::Relaxed);
        let file = self.run_dir.join(format!("cpu-{number}.xml"));
        fs::write(&file, element).map_err(|error| Found(format!("{}: {error}", file.display())))?;
        let options = ["--error", &format!("--file={}", file.display())];
        let compared = self.ask_about(platform, "hypervisor-cpu-compare", &options);
        fs::remove_file(&file).ok();
        compared.map(drop)
    }

    fn ask_about(&self, platform: &Platform, verb: &str, more: &[&str]) -> Result<String, Found> {
        let is_comparison = verb == "hypervisor-cpu-compare";
        let emulator = if is_comparison {
            "emulator"
        } else {
            "emulatorbin"
        };
        // libvirt runs the emulator to learn what it can do, so another node may only name a packaged QEMU.
        let path = platform.emulator.as_ref().filter(|it| is_packaged_qemu(it));
        let options = [
            ("virttype", platform.virt_type.as_ref()),
            ("arch", platform.arch.as_ref()),
            ("machine", platform.machine.as_ref()),
            (emulator, path),
        ];
        let options = options.map(|(name, value)| Some(format!("--{name}={}", value?)));
        let options = options.iter().flatten().map(String::as_str);
        let words = [verb].into_iter().chain(options);
        self.ask(&words.chain(more.iter().copied()).collect::<Vec<_>>())
    }

    fn ask(&self, words: &[&str]) -> Result<String, Found> {
        Ok(self.virsh.run(words, REPLY_TIMEOUT)?)
    }
}

/// Whether this daemon can connect to the libvirt at `uri`, as it does for a live migration.
pub(crate) fn is_reachable(uri: &str) -> bool {
    Virsh::of_host(uri).run(&["uri"], CONNECT_TIMEOUT).is_ok()
}

fn expect(holds: bool, otherwise: &str) -> Result<(), Found> {
    match holds {
        true => Ok(()),
        false => Err(Found(otherwise.to_owned())),
    }
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

fn is_packaged_qemu(path: &str) -> bool {
    let arch = path.strip_prefix("/usr/bin/qemu-system-");
    arch.is_some_and(|it| !it.contains('/'))
        || ["/usr/bin/kvm", "/usr/libexec/qemu-kvm"].contains(&path)
}
