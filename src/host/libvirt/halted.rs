//! Reads a domain's definitions from libvirt's files while its QEMU process is halted, since `virsh dumpxml` would
//! block.
//!
//! From libvirt 11.0 on, `dumpxml` waits up to 30 s for the domain's job. twinblk halts a guest's process when its host
//! loses the right to serve it, or when its I/O is held for long. A libvirt call to that QEMU may then hold the job,
//! possibly for hours, and every command that looks at all domains would fail for it.
//!
//! *Halted* means that the QEMU process is stopped by a signal or a tracer (state `T` or `t` in `/proc`). The libvirt
//! client asks [`Halted`] before each `dumpxml`, and uses its reply in place of that of `virsh`.

use std::fs;
use std::path::{Path, PathBuf};

use super::{Libvirt, LibvirtError, Result, SYSTEM_URI, Xml};
use crate::procfs::ProcessStat;
use twinblk_policy::guests::definition::{as_printed, uuid_of};

/// The domains whose processes are stopped or traced. A libvirt on another host is never known to have one.
#[derive(Default)]
pub(super) struct Halted(Vec<HaltedDomain>);

struct HaltedDomain {
    name: String,
    live: String,
    persistent: PathBuf,
}

impl Halted {
    pub(super) fn of(libvirt: &Libvirt) -> Self {
        // `root` is the directory below which libvirt has its `run/` and `etc/`. An instance with its own socket may
        // have them beside that socket. For any other URI the files are not known.
        let root = match libvirt.uri.strip_prefix("qemu+unix:///system?socket=") {
            Some(socket) => Path::new(socket).parent(),
            None => (libvirt.uri == SYSTEM_URI).then_some(Path::new("/")),
        };
        let Some(root) = root else {
            return Self::default();
        };
        let files = fs::read_dir(root.join("run/libvirt/qemu")).into_iter();
        let domains = files.flatten().flatten().filter_map(|file| {
            let name = file.file_name().to_str()?.strip_suffix(".pid")?.to_owned();
            let pid = fs::read_to_string(file.path()).ok()?.trim().parse().ok()?;
            ProcessStat::of(pid).ok().filter(|stat| stat.is_stopped)?;
            let status = fs::read_to_string(file.path().with_extension("xml")).ok()?;
            Some(HaltedDomain {
                live: as_printed(&status, /* with_secrets */ false)?,
                persistent: root.join(format!("etc/libvirt/qemu/{name}.xml")),
                name,
            })
        });
        Self(domains.collect())
    }

    /// Runs `ask`, and repeats it if it has timed out and a further domain has been halted meanwhile. A pause takes the
    /// domain's job some seconds before the process is stopped, so the first attempt could not know of it.
    pub(super) fn around<T>(libvirt: &Libvirt, ask: impl Fn(&Self) -> Result<T>) -> Result<T> {
        let before = Self::of(libvirt);
        let answer = ask(&before);
        if matches!(answer, Err(LibvirtError::TimedOut { .. })) {
            let now = Self::of(libvirt);
            if now.0.iter().any(|guest| !before.contains(&guest.name)) {
                return ask(&now);
            }
        }
        answer
    }

    /// Whether the domain with this name or UUID is halted.
    pub(super) fn contains(&self, domain: &str) -> bool {
        self.find(domain).is_some()
    }

    fn find(&self, domain: &str) -> Option<&HaltedDomain> {
        let mut all = self.0.iter();
        all.find(|guest| {
            guest.name == domain || uuid_of(&guest.live).is_some_and(|uuid| uuid == domain)
        })
    }

    /// The reply to the command `words`, if that asks for the definition of a halted domain.
    pub(super) fn reply_to(&self, words: &[&str]) -> Option<String> {
        let [verb @ .., "--", domain] = words else {
            return None;
        };
        let mut kinds = [Xml::Live, Xml::Next, Xml::Editable].into_iter();
        let kind = kinds.find(|kind| kind.verb().split(' ').eq(verb.iter().copied()))?;
        let domain = self.find(domain)?;
        match kind {
            Xml::Live => Some(domain.live.clone()),
            _ => as_printed(
                &fs::read_to_string(&domain.persistent).ok()?,
                kind == Xml::Editable,
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use nix::sys::signal::{Signal, kill};
    use nix::sys::wait::{WaitPidFlag, waitpid};
    use nix::unistd::Pid;
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_domain_that_is_halted_during_a_query_is_answered_for() {
        let root = TestDir::new("halted");
        let mut qemu = Command::new("sleep").arg("60").spawn().unwrap();
        let (pid, run) = (qemu.id(), root.join("run/libvirt/qemu"));
        fs::create_dir_all(&run).unwrap();
        fs::write(run.join("web.pid"), pid.to_string()).unwrap();
        fs::write(run.join("web.xml"), "<domstatus><domain/></domstatus>").unwrap();
        let socket = root.join("socket");
        let libvirt = Libvirt::new(&format!("qemu+unix:///system?socket={}", socket.display()));
        let answer = Halted::around(&libvirt, |halted| {
            halted.reply_to(&["dumpxml", "--", "web"]).ok_or_else(|| {
                let pid = Pid::from_raw(pid.cast_signed());
                kill(pid, Signal::SIGSTOP).unwrap();
                waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
                LibvirtError::TimedOut {
                    verb: "dumpxml".to_owned(),
                    timeout: Duration::ZERO,
                }
            })
        });
        qemu.kill().unwrap();
        qemu.wait().unwrap();
        assert_eq!(answer.unwrap(), "<domain/>\n");
    }
}
