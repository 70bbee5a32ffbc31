//! A separate libvirt for one node. It is started in its own mount namespace, so that it shares nothing with the
//! other node's or with the machine's own.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::programs::{Ran, command_behind, run, wait_until};

/// How long libvirt may take to start.
const START_PATIENCE: Duration = Duration::from_secs(60);

/// Binds private directories over the five that are compiled into Debian's libvirt, and two of swtpm. The user that its QEMU driver
/// needs comes with a package that starts system services, so it is made up here.
const START: &str = r#"
set -e
mount --make-rprivate /
for name in /run /var/lib /var/cache /var/log /etc; do
  mkdir -p "$name/libvirt" "$0$name/libvirt"
  mount --bind "$0$name/libvirt" "$name/libvirt"
done
for name in /var/log/swtpm /var/lib/swtpm-localca; do
  mkdir -p "$name" "$0$name"
  chmod 777 "$0$name"
  mount --bind "$0$name" "$name"
done
for file in passwd group; do cp "/etc/$file" "$0/$file"; done
id libvirt-qemu > /dev/null 2>&1 || echo 'libvirt-qemu:x:64055:64055::/:/bin/false' >> "$0/passwd"
getent group libvirt-qemu > /dev/null || echo 'libvirt-qemu:x:64055:' >> "$0/group"
getent group kvm > /dev/null || echo 'kvm:x:64056:' >> "$0/group"
for file in passwd group; do mount --bind "$0/$file" "/etc/$file"; done
if [ -e "$0/no-kvm" ] && [ -e /dev/kvm ]; then mount --bind "$0/no-kvm" /dev/kvm; fi
exec libvirtd -f "$0/libvirtd.conf" -p "$0/libvirtd.pid"
"#;

/// One host's libvirt.
pub(crate) struct Libvirt {
    dir: PathBuf,
    daemon: Child,
}

impl Libvirt {
    /// `number` tells hosts apart.
    pub(crate) fn start(dir: &Path, number: u8) -> Self {
        Self::start_on(&[], dir, number)
    }

    /// Like [`Self::start`], behind a command that runs its arguments on a `host`.
    pub(crate) fn start_on(host: &[String], dir: &Path, number: u8) -> Self {
        /// The files in which the first libvirt has noted what QEMU can do. Finding out takes seconds of a processor.
        static CAPABILITIES: Mutex<Vec<(OsString, Vec<u8>)>> = Mutex::new(Vec::new());
        let mut known = CAPABILITIES.lock().unwrap_or_else(PoisonError::into_inner);
        let cache = dir.join("var/cache/libvirt/qemu/capabilities");
        fs::create_dir_all(&cache).unwrap();
        for (name, content) in known.iter() {
            fs::write(cache.join(name), content).unwrap();
        }
        if !known.is_empty() {
            drop(known);
            return Self::start_in(host, dir, number, "root");
        }
        let first = Self::start_in(host, dir, number, "root");
        let files = fs::read_dir(cache).unwrap().flatten();
        known.extend(files.map(|it| (it.file_name(), fs::read(it.path()).unwrap())));
        first
    }

    /// Like [`Self::start`], but QEMU runs as its own user, as on a real host. It has no KVM: if only root may use that,
    /// libvirt probes QEMU again for each command.
    pub(crate) fn start_unprivileged(dir: &Path, number: u8) -> Self {
        fs::create_dir_all(dir).unwrap();
        test_common::files::write_with_mode(&dir.join("no-kvm"), "", 0o600);
        Self::start_in(&[], dir, number, "libvirt-qemu")
    }

    fn start_in(host: &[String], dir: &Path, number: u8, user: &str) -> Self {
        fs::create_dir_all(dir.join("etc/libvirt")).unwrap();
        let sockets = dir.display();
        let conf = format!(
            "unix_sock_dir = \"{sockets}\"\nauth_unix_rw = \"none\"\n\
             host_uuid = \"6ba7b810-9dad-41d1-80b4-00c04fd430{number:02x}\"\n\
             log_outputs = \"3:file:{sockets}/libvirtd.log\"\n"
        );
        fs::write(dir.join("libvirtd.conf"), conf).unwrap();
        // Without the filter, libvirt asks each new QEMU for hundreds of its processor's features, one by one.
        let qemu = "capability_filters = [\"cpu-unavailable-features\"]\n\
                    security_driver = \"none\"\ncgroup_controllers = []\nnamespaces = []\n\
                    stdio_handler = \"file\"\nremember_owner = 0\n";
        let qemu = format!("{qemu}user = \"{user}\"\ngroup = \"{user}\"\n");
        fs::write(dir.join("etc/libvirt/qemu.conf"), qemu).unwrap();
        let log = File::create(dir.join("out")).unwrap();
        let daemon = command_behind(host, "unshare")
            .args(["--mount", "sh", "-c", START])
            .arg(dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let libvirt = Self {
            dir: dir.to_owned(),
            daemon,
        };
        wait_until("libvirt answers", START_PATIENCE, || {
            libvirt.virsh(&["version"]).code == Some(0)
        });
        libvirt
    }

    pub(crate) fn uri(&self) -> String {
        format!("qemu+unix:///system?socket={}", self.socket().display())
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.join("libvirt-sock")
    }

    /// A command that sees this libvirt's directories in their usual places.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["--mount", "--target", &self.daemon.id().to_string()])
            .arg(program);
        command
    }

    pub(crate) fn virsh(&self, words: &[&str]) -> Ran {
        run(Command::new("virsh")
            .args(["--quiet", "--connect", &self.uri()])
            .args(words)
            .env("LC_ALL", "C"))
    }

    /// Defines a guest with one disk; `disk` is an XML element of the domain. A guest that exists already is changed
    /// for its next start.
    pub(crate) fn define(&self, domain: &str, disk: &str) {
        let known = self.virsh(&["domuuid", domain]);
        let uuid = match known.code {
            Some(0) => format!("<uuid>{}</uuid>", known.stdout.trim()),
            _ => String::new(),
        };
        let file = self.dir.join(format!("{domain}.xml"));
        let path = file.display().to_string();
        let write = |disk: &str| {
            let text = format!(
                "<domain type='qemu'><name>{domain}</name>{uuid}<memory unit='MiB'>64</memory>\
                 <vcpu>1</vcpu><iothreads>1</iothreads><os><type arch='x86_64' machine='q35'>hvm\
                 </type></os><features><acpi/></features><devices>{disk}</devices></domain>\n"
            );
            fs::write(&file, text).unwrap();
        };
        write(disk);
        self.virsh(&["define", "--validate", &path]).ok();
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.daemon.id()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }
}

impl Drop for Libvirt {
    fn drop(&mut self) {
        self.daemon.kill().ok();
        self.daemon.wait().ok();
    }
}
