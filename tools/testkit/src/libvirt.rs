//! A separate libvirt for one node (root only). It is started in its own mount namespace, so that it shares nothing
//! with the other node's or with the machine's own.

mod twice;

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::cluster::{Cluster, NAMES, command_behind};
use crate::error::Result;
use crate::parallel::lock;
use crate::process::{self, KillOnDrop, Ran, run};
use crate::{cgroup, wait};
pub use twice::{Watcher, runs_twice};

const SOCKET: &str = "libvirt-sock";
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Binds private directories over the five that are compiled into Debian's libvirt, and two of swtpm. The user that its
/// QEMU driver needs comes with a package that starts system services, so it is made up here.
///
/// `TWINBLK_TEST_SYSTEM` may name another release of Debian, whose libvirt and QEMU then run.
///
/// libvirtd speaks Russian if its translations are installed, so that nothing comes to depend on its sentences. gettext
/// goes by the name of the locale, so the built-in one serves under that name.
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
if [ -n "$TWINBLK_TEST_SYSTEM" ]; then mount --bind "$TWINBLK_TEST_SYSTEM/usr" /usr; fi
mkdir -p "$0/locales"
ln -sfn /usr/lib/locale/C.utf8 "$0/locales/ru_RU.UTF-8"
unset LANGUAGE
export LOCPATH="$0/locales" LC_ALL=ru_RU.UTF-8
exec libvirtd -f "$0/libvirtd.conf" -p "$0/libvirtd.pid"
"#;

/// Why guests cannot run under libvirt on this machine; `None` if they can.
pub fn obstacle() -> Option<String> {
    process::obstacle(&["libvirtd", "virsh", "qemu-system-x86_64", "unshare", "perl"])
}

/// One host's libvirt. Its guests outlive it: see [`Self::kill_guests`].
pub struct Libvirt {
    dir: PathBuf,
    daemon: KillOnDrop,
}

impl Libvirt {
    /// Gives a data node whose daemon does not run yet a libvirt in `libvirt-NODE`, with the hook that the package
    /// installs, and names it in every node's configuration.
    pub fn install(cluster: &mut Cluster, node: usize) -> Result<Self> {
        let libvirt = Self::of_node(cluster, node)?;
        libvirt.register(cluster, node)?;
        Ok(libvirt)
    }

    /// Tells the daemons that this is the libvirt of `node`. It must be in [`Cluster::libvirt_dir`].
    pub fn register(&self, cluster: &mut Cluster, node: usize) -> Result<()> {
        let root = (
            "TWINBLK_TEST_LIBVIRT_ROOT",
            cluster.dir.join("libvirt-").display().to_string(),
        );
        if !cluster.environment.contains(&root) {
            cluster.environment.push(root);
        }
        let table = format!("[node.{}]\n", NAMES[node]);
        let with = format!("{table}libvirt = \"{}\"\n", self.uri());
        for file in (0..NAMES.len()).map(|it| cluster.config_dir(it).join("twinblk.toml")) {
            let text = fs::read_to_string(&file)?;
            fs::write(&file, text.replace(&with, &table).replace(&table, &with))?;
        }
        Ok(())
    }

    /// Starts the libvirt of a data node, with the hook that the package installs.
    pub fn of_node(cluster: &Cluster, node: usize) -> Result<Self> {
        let dir = cluster.libvirt_dir(node);
        let mut daemon = Command::new(cluster.program(node));
        daemon.arg("--print-libvirt-hook");
        daemon.args([cluster.config_dir(node), cluster.run_dir(node)]);
        install_hook(&dir, "twinblk", &process::output(&mut daemon, "")?)?;
        Self::start(&cluster.host_prefix(node), &dir, node)
    }

    /// `host` is a command that runs its arguments on a host, or empty. `number` tells hosts apart.
    pub fn start(host: &[String], dir: &Path, number: usize) -> Result<Self> {
        /// The files in which the first libvirt has noted what QEMU can do. Finding out takes seconds of a processor.
        static CAPABILITIES: Mutex<Vec<(OsString, Vec<u8>)>> = Mutex::new(Vec::new());
        let mut known = lock(&CAPABILITIES);
        let cache = dir.join("var/cache/libvirt/qemu/capabilities");
        fs::create_dir_all(&cache)?;
        for (name, content) in known.iter() {
            fs::write(cache.join(name), content)?;
        }
        if !known.is_empty() {
            drop(known);
            return Self::start_as(host, dir, number, "root");
        }
        let first = Self::start_as(host, dir, number, "root")?;
        for file in fs::read_dir(cache)?.flatten() {
            known.push((file.file_name(), fs::read(file.path())?));
        }
        Ok(first)
    }

    /// Like [`Self::start`], but QEMU runs as its own user, as on a real host. It has no KVM: if only root may use that,
    /// libvirt probes QEMU again for each command.
    pub fn start_unprivileged(dir: &Path, number: usize) -> Result<Self> {
        fs::create_dir_all(dir)?;
        File::create(dir.join("no-kvm"))?.set_permissions(fs::Permissions::from_mode(0o600))?;
        Self::start_as(&[], dir, number, "libvirt-qemu")
    }

    fn start_as(host: &[String], dir: &Path, number: usize, user: &str) -> Result<Self> {
        let sockets = dir.display();
        let conf = format!(
            "unix_sock_dir = \"{sockets}\"\nauth_unix_rw = \"none\"\n\
             host_uuid = \"6ba7b810-9dad-41d1-80b4-00c04fd430{number:02x}\"\n\
             log_outputs = \"3:file:{sockets}/libvirtd.log\"\n"
        );
        // Without the filter, libvirt asks each new QEMU for hundreds of its processor's features, one by one.
        let qemu = "capability_filters = [\"cpu-unavailable-features\"]\n\
                    security_driver = \"none\"\ncgroup_controllers = []\nnamespaces = []\n\
                    stdio_handler = \"file\"\nremember_owner = 0\n";
        let qemu = format!("{qemu}user = \"{user}\"\ngroup = \"{user}\"\n");
        fs::create_dir_all(dir.join("etc/libvirt"))?;
        fs::write(dir.join("libvirtd.conf"), conf)?;
        fs::write(dir.join("etc/libvirt/qemu.conf"), qemu)?;
        let log = File::create(dir.join("out"))?;
        let daemon = command_behind(host, "unshare")
            .args(["--mount", "sh", "-c", START])
            .arg(dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let libvirt = Self {
            dir: dir.to_owned(),
            daemon: KillOnDrop(daemon),
        };
        wait::wait_until("libvirt answers", START_TIMEOUT, || {
            libvirt.socket().exists() && libvirt.run(&["version"]).is_ok()
        })?;
        Ok(libvirt)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn uri(&self) -> String {
        uri_in(&self.dir)
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.join(SOCKET)
    }

    /// A command that sees this libvirt's directories in their usual places.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["--mount", "--target", &self.daemon.0.id().to_string()])
            .arg(program);
        command
    }

    /// Runs `virsh`, for a test that looks at its exit code.
    pub fn virsh(&self, words: &[&str]) -> Ran {
        run(&mut virsh_in(&self.dir, words))
    }

    /// Defines a guest with one disk; `disk` is an XML element of the domain. A guest that exists already is changed
    /// for its next start. It lacks libvirt's default devices, since the BIOS spins while it probes USB. Panics if
    /// libvirt refuses it.
    pub fn define(&self, domain: &str, disk: &str) {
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
        fs::write(&file, text).expect("the definition is written");
        let path = file.display().to_string();
        self.virsh(&["define", "--validate", &path]).ok();
    }

    /// Runs `virsh`, and returns what it printed.
    pub fn run(&self, words: &[&str]) -> Result<String> {
        let printed = process::output(&mut virsh_in(&self.dir, words), "")?;
        Ok(printed.trim().to_owned())
    }

    /// The process of a domain, unless it has ended or is only a zombie. This works while libvirt hangs.
    pub fn process(&self, domain: &str) -> Option<i32> {
        process_in(&self.dir, domain)
    }

    /// Sends SIGKILL to the processes of all domains.
    pub fn kill_guests(&self) {
        let files = fs::read_dir(self.dir.join("run/libvirt/qemu"));
        for file in files.into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            if let Some(id) = name.strip_suffix(".pid").and_then(|it| self.process(it)) {
                cgroup::kill(id.cast_unsigned());
            }
        }
    }

    /// The process of libvirtd.
    pub fn process_id(&self) -> u32 {
        self.daemon.0.id()
    }

    pub fn signal(&self, signal: Signal) {
        process::signal(self.daemon.0.id(), signal);
    }
}

/// Gives the libvirt in `dir` a hook for its guests. libvirt looks for hooks when it starts.
pub(crate) fn install_hook(dir: &Path, name: &str, script: &str) -> Result<()> {
    // Another process writes it, since a file that a thread here holds open at a fork cannot be executed.
    let mut install = Command::new("install");
    install.args(["-D", "/dev/stdin"]);
    install.arg(dir.join("etc/libvirt/hooks/qemu.d").join(name));
    Ok(process::output(&mut install, script).map(drop)?)
}

fn uri_in(dir: &Path) -> String {
    format!("qemu+unix:///system?socket={}", dir.join(SOCKET).display())
}

fn virsh_in(dir: &Path, words: &[&str]) -> Command {
    let mut command = Command::new("virsh");
    command.args(["--quiet", "--connect", &uri_in(dir)]);
    command.args(words).env("LC_ALL", "C").stdin(Stdio::null());
    command
}

/// Like [`Libvirt::process`], for the libvirt in `dir`, which may be down.
pub fn process_in(dir: &Path, domain: &str) -> Option<i32> {
    let id = fs::read_to_string(dir.join(format!("run/libvirt/qemu/{domain}.pid"))).ok()?;
    let id: i32 = id.trim().parse().ok()?;
    // The file may be stale, and its number that of another process.
    let line = fs::read(format!("/proc/{id}/cmdline")).ok()?;
    let name = format!("guest={domain},");
    String::from_utf8_lossy(&line).contains(&name).then_some(id)
}
