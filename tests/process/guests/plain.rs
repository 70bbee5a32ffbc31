//! A guest without libvirt: a script starts its QEMU.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use test_common::files::write_with_mode;

use super::{BOOT, DOMAIN, LIMIT, booted, processes_with, write_boot_sector};
use crate::support::cgroups::{Cgroups, Hierarchy};
use crate::support::cluster::{A, B, Cluster, NAMES, RES, Setup};
use crate::support::programs::{have, wait_for};

/// It has the script.
const MANUAL: &str = include_str!("../../../docs/guests.md");

/// A guest that a script starts.
pub(crate) struct Plain<'a> {
    pub(crate) resource: &'a str,
    pub(crate) domain: &'a str,
    pub(crate) on_demote: &'a str,
    /// Lines of the script before QEMU is started.
    pub(crate) before: &'a str,
}

impl Plain<'_> {
    /// Writes the scripts, and for each host files of its own that name its script: both hosts are on this machine.
    pub(crate) fn configure(&self, cluster: &Cluster) {
        for node in [A, B] {
            let program = self.write_script(cluster, node);
            let etc = cluster.dir.join(format!("etc-{}", NAMES[node]));
            fs::create_dir_all(etc.join("resources.d")).unwrap();
            let common = cluster.dir.join("etc");
            fs::copy(common.join("twinblk.toml"), etc.join("twinblk.toml")).unwrap();
            let file = format!("resources.d/{}.toml", self.resource);
            let mut text = fs::read_to_string(common.join(&file)).unwrap();
            text += &format!(
                "[resource.{}.guest]\ndomain = \"{}\"\nqemu = {program:?}\nqmp = {:?}\non-demote = \"{}\"\n",
                self.resource,
                self.domain,
                file_of(cluster, node, self.domain, "qmp"),
                self.on_demote
            );
            fs::write(etc.join(file), text).unwrap();
        }
    }

    fn write_script(&self, cluster: &Cluster, node: usize) -> PathBuf {
        let (resource, domain, before) = (self.resource, self.domain, self.before);
        let [monitor, second, pid] = ["qmp", "second", "pid"]
            .map(|it| file_of(cluster, node, domain, it).display().to_string());
        let socket = cluster.run_dir(node).join(format!("nbd/{resource}.sock"));
        let differences = [
            ("guest=web", format!("guest={domain}")),
            ("export=vm-web", format!("export={resource}")),
            ("/run/web.qmp", monitor),
            ("/run/web.pid", pid),
            ("/run/twinblk/nbd/vm-web.sock", socket.display().to_string()),
            (
                "-accel kvm -cpu host -m 4G -smp 2 -nic bridge,br=br0,model=virtio",
                format!(
                    "-accel tcg -machine q35 -m 64 -nodefaults -display none -no-reboot \
                     -qmp unix:{second},server=on,wait=off"
                ),
            ),
        ];
        let (_, block) = MANUAL.split_once("#!/bin/sh\n").unwrap();
        let mut script = format!(
            "#!/bin/sh\n{before}\n{}",
            block.split("```").next().unwrap()
        );
        for (words, replacement) in differences {
            assert_contains!(script, words);
            script = script.replace(words, &replacement);
        }
        let program = file_of(cluster, node, domain, "sh");
        write_with_mode(&program, script, 0o755);
        program
    }
}

impl Setup {
    /// Two hosts without libvirt, on which nothing runs yet. Their daemons see no cgroups but those of the test.
    pub(crate) fn plain(self, hierarchy: Hierarchy) -> Option<Cluster> {
        if !have(&["qemu-system-x86_64"]) {
            return None;
        }
        let mut cluster = self.prepare();
        // Only root could make a cgroup outside of the test's.
        if hierarchy != Hierarchy::None || geteuid().is_root() {
            let cgroups = Cgroups::confine(&mut cluster, hierarchy)?;
            cluster.guards.push(Box::new(cgroups));
        }
        cluster.has_guests = true;
        Some(cluster)
    }
}

/// Lets `kvm-a` run the guest, whose script begins with the lines `before`.
pub(crate) fn run_plain(mut hosts: Cluster, before: &str) -> Cluster {
    let guest = Plain {
        resource: RES,
        domain: DOMAIN,
        on_demote: "shutdown:1s,destroy",
        before,
    };
    guest.configure(&hosts);
    for node in [A, B] {
        write_boot_sector(&hosts.disk(node), BOOT);
    }
    hosts.bring_up().unwrap();
    booted(hosts)
}

/// Two hosts, of which `kvm-a` runs the guest.
fn running() -> Option<Cluster> {
    running_after(|_| ())
}

/// Like [`running`]; `prepare` is called before any daemon starts.
pub(super) fn running_after(prepare: impl FnOnce(&Cluster)) -> Option<Cluster> {
    let hosts = Setup::default().plain(Hierarchy::None)?;
    prepare(&hosts);
    Some(run_plain(hosts, ""))
}

fn file_of(cluster: &Cluster, node: usize, domain: &str, ending: &str) -> PathBuf {
    let name = format!("{}-{domain}.{ending}", NAMES[node]);
    cluster.dir.join(name)
}

/// Connects to the monitor that the guest's QEMU has beside that of twinblk; `None` if it has ended.
pub(super) fn monitor(hosts: &Cluster, node: usize) -> Option<UnixStream> {
    UnixStream::connect(file_of(hosts, node, DOMAIN, "second")).ok()
}

/// Gives the guest's QEMU a command, as its administrator may do.
fn order(hosts: &Cluster, node: usize, command: &str) {
    let mut monitor = monitor(hosts, node).unwrap();
    for command in ["qmp_capabilities", command] {
        writeln!(monitor, "{{\"execute\": \"{command}\"}}").unwrap();
    }
    let lines = BufReader::new(monitor).lines().map_while(Result::ok);
    let answers = lines.filter(|line| line.contains("\"return\""));
    assert_eq!(answers.take(2).count(), 2);
}

/// It moves by order, outlives its daemon, and is started again after a crash.
#[test]
fn a_guest_without_libvirt_follows_its_volume() {
    let Some(mut hosts) = running() else {
        return;
    };
    // The guest ignores the power button, so it is ended after a second.
    hosts.adm(A, &["move", RES, NAMES[B]]).ok();
    assert_eq!(hosts.process(A), None, "stopped before its volume goes");
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 2);
    hosts.wait_both_up_to_date(B);

    // Alone it needs no lease, so its guest may run while it is restarted.
    hosts.kill(A);
    hosts.wait_in_sync(B, 1);
    let guest = hosts.process(B).unwrap();
    hosts.restart(B);
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 2);
    assert_eq!(hosts.process(B), Some(guest));

    kill(Pid::from_raw(guest), Signal::SIGKILL).unwrap();
    hosts.wait_boots(B, 3);
    hosts.wait_guest(B, "running");
}

/// Story: a guest was switched off from within, and twinblk took that for a crash and started it again. With
/// `-no-reboot` a reset counts as a shutdown, too.
#[test]
fn a_guest_without_libvirt_may_be_switched_off() {
    let Some(mut hosts) = running() else {
        return;
    };
    hosts.kill(B);
    hosts.wait_in_sync(A, 1);
    order(&hosts, A, "system_reset");
    stays_off(&hosts, A);
    hosts.restart(A);
    stays_off(&hosts, A);
}

/// Story: it was switched off while the daemon was upgraded, and booted again at once.
#[test]
fn a_guest_without_libvirt_may_be_switched_off_without_a_daemon() {
    let Some(mut hosts) = running() else {
        return;
    };
    hosts.kill(B);
    hosts.wait_in_sync(A, 1);
    hosts.kill(A);
    order(&hosts, A, "system_reset");
    hosts.start(A).unwrap();
    stays_off(&hosts, A);
}

#[test]
fn a_paused_guest_without_libvirt_or_reconnect_delay_is_reconnected() {
    let Some(hosts) = Setup::default().timing("relaxed").plain(Hierarchy::None) else {
        return;
    };
    let without_delay =
        r#"[ "$1" ] || exec sh -c "$(sed 's/reconnect-delay=[0-9]*,//' "$0")" "$0" again"#;
    let mut hosts = run_plain(hosts, without_delay);
    order(&hosts, A, "stop");
    hosts.restart(A);
    hosts.wait_field(A, "/volumes/0/nbd_clients", 1);
    hosts.wait_guest(A, "paused");
    order(&hosts, A, "cont");
    hosts.wait_boots(A, 1);
}

/// Waits until the guest counts as switched off.
fn stays_off(hosts: &Cluster, node: usize) {
    wait_for("it stays off", LIMIT, || {
        let why = hosts.guest(node)?["why"].take();
        why.as_str()?.contains("switched off").then_some(())
    });
    assert_eq!(hosts.process(node), None);
}

#[test]
fn a_drill_reports_what_became_of_the_guest() {
    let Some(hosts) = running() else { return };
    let drill = |primary: usize| {
        hosts.wait_both_up_to_date(primary);
        let words = ["drill", "isolate", NAMES[A], "--for", "4s", "--yes"];
        hosts.adm(B, &words).ok()
    };
    let guardian = hosts.run_dir(A).join("guardian");
    let guardian = processes_with(&["--guardian", guardian.to_str().unwrap()]);
    let name = fs::read_to_string(format!("/proc/{}/comm", guardian[0])).unwrap();
    assert_eq!(name, "twinblk-guardia\n");

    let report = drill(A);
    let killed = "guest killed on kvm-a, now web@kvm-b running";
    assert_contains!(report, "kvm-b took over", killed);
    hosts.wait_boots(B, 2);
    let report = drill(B);
    assert_contains!(report, "; guest web@kvm-b running");
}
