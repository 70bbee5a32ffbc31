//! A guest whose host loses its lease is frozen, and continues unless it has been replaced (G1 to G4). Its cgroup is
//! frozen too, if it has one for itself.

use std::fs;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_common::files::edit;
use testkit::wait::holds_within;

use super::plain::{monitor, run_plain};
use super::stopped::{Stopped, guardian, guardians, is_frozen};
use super::{DOMAIN, LIMIT};
use crate::support::cgroups::{Cgroups, Hierarchy};
use crate::support::cluster::{A, ARBITRATOR, B, Cluster, RES, Setup};
use crate::support::programs::{am_root, hold_for, wait_for, wait_until};

/// The cgroup that the daemon makes for the guest.
const MADE: &str = "twinblk-guest-web";

/// A QEMU that runs greets within milliseconds.
const SILENCE: Duration = Duration::from_millis(500);

/// What ends a frozen guest.
#[derive(Clone, Copy)]
enum Killer {
    /// The kernel, because the guardian dies.
    GuardianDies,
    /// The guardian at the limit, while the daemon hangs.
    Limit,
    /// `twinadm stop --force`.
    Operator,
}

/// A kind of host.
struct Case {
    hierarchy: Hierarchy,
    /// Lines of the guest's script. `$host` is the daemon's cgroup.
    before: &'static str,
    /// The cgroup that has to be frozen; `None`: it has none.
    cgroup: Option<&'static str>,
    /// What `status` says.
    way: &'static str,
    killer: Killer,
}

const V1: Case = Case {
    hierarchy: Hierarchy::Freezer,
    before: "",
    cgroup: Some(MADE),
    way: "cgroup1",
    killer: Killer::Limit,
};

const V2: Case = Case {
    hierarchy: Hierarchy::Unified,
    way: "cgroup2",
    ..V1
};

impl Case {
    /// Two hosts, of which `kvm-a` runs the guest.
    fn running(&self, timing: &'static str) -> Option<Cluster> {
        // Only root may trace every process.
        am_root().then_some(())?;
        let setup = Setup::default().timing(timing);
        let hosts = setup.plain(self.hierarchy)?;
        let host = hosts.dir.join("cgroup");
        let hosts = run_plain(hosts, &format!("host={}\n{}", host.display(), self.before));
        let way = wait_for("status names the way", LIMIT, || {
            Some(hosts.guest(A)?["freezer"].as_str()?.to_owned())
        });
        assert_eq!(way, self.way);
        Some(hosts)
    }

    fn is_frozen_thawed_and_killed(&self) {
        let Some(hosts) = self.running("default") else {
            return;
        };
        let guest = hosts.process(A).unwrap();
        let voters = self.lose_lease(&hosts, guest);
        kill(Pid::from_raw(guest), Signal::SIGCONT).unwrap();
        if let Some(name) = self.cgroup {
            cgroups(&hosts).set_frozen(A, name, false);
        }
        // That is beyond the time at which an unconfirmed freeze ends in a kill.
        assert!(!greets(monitor(&hosts, A).unwrap(), SILENCE), "it woke up");
        regain_lease(&hosts, voters, 1);
        assert_eq!(hosts.process(A), Some(guest));
        wait_history(&hosts, "web was frozen on kvm-a");
        wait_history(&hosts, "web continues on kvm-a");

        if matches!(self.killer, Killer::Limit) {
            shorten_limit(&hosts);
        }
        let _voters = self.lose_lease(&hosts, guest);
        let (daemon, why) = match self.killer {
            Killer::GuardianDies => {
                // Somebody has to thaw a killed guest's cgroup of version 1.
                let daemon = self.cgroup.is_none().then(|| stop(&hosts, A));
                kill(Pid::from_raw(guardian(&hosts)), Signal::SIGKILL).unwrap();
                (daemon, "the lease had expired")
            }
            Killer::Limit => (Some(stop(&hosts, A)), "it was frozen without a lease"),
            Killer::Operator => {
                drop(hosts.adm(A, &["stop", RES, "--force"]));
                (None, "a command had --force")
            }
        };
        wait_gone(&hosts);
        if let Some(name) = self.cgroup {
            wait_until("no helper stays frozen", LIMIT, || {
                !cgroups(&hosts).is_frozen(A, name)
            });
        }
        drop(daemon);
        wait_history(&hosts, &format!("killed by twinblk on kvm-a: {why}"));
    }

    /// Takes the lease away until the result is dropped, and waits until the guest is frozen or has reached its limit.
    fn lose_lease(&self, hosts: &Cluster, guest: i32) -> [Stopped; 2] {
        hosts.wait_both_up_to_date(A);
        let voters = [ARBITRATOR, B].map(|node| stop(hosts, node));
        wait_history(hosts, "web was frozen");
        let is_frozen = || match self.cgroup {
            Some(name) => cgroups(hosts).is_frozen(A, name),
            None => is_frozen(guest),
        };
        let is_known = || {
            hosts
                .guest(A)
                .is_some_and(|shown| shown["state"] == "frozen")
        };
        wait_until("it is frozen", LIMIT, || {
            is_frozen() && is_known() || is_killed(guest)
        });
        voters
    }
}

/// The arbitrator returns first, so that the peer cannot take over.
fn regain_lease(hosts: &Cluster, [arbitrator, _peer]: [Stopped; 2], boots: u32) {
    drop(arbitrator);
    hosts.wait_guest(A, "running");
    hosts.wait_boots(A, boots);
}

fn shorten_limit(hosts: &Cluster) {
    let file = hosts.config_dir(A).join(format!("resources.d/{RES}.toml"));
    edit(&file, |text| text + "freeze-limit = \"3s\"\n");
    hosts.adm(A, &["adjust"]).ok();
    wait_until("the limit is in force", LIMIT, || {
        hosts.ask_status(A).unwrap()["workloads"][0]["freeze_limit_seconds"] == 3
    });
}

#[track_caller]
fn wait_history(hosts: &Cluster, words: &str) {
    let history = || hosts.adm(A, &["history", RES, "-o", "json"]).stdout;
    let is_recorded = holds_within(LIMIT, || history().contains(words));
    assert!(is_recorded, "`{words}` is not in {}", history());
}

fn cgroups(hosts: &Cluster) -> &Cgroups {
    hosts.guards.last().unwrap().downcast_ref().unwrap()
}

fn stop(hosts: &Cluster, node: usize) -> Stopped {
    Stopped::new(hosts.pid(node).cast_signed())
}

fn status_of(pid: i32) -> String {
    fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default()
}

/// Whether the process has got SIGKILL, or is gone.
fn is_killed(pid: i32) -> bool {
    let status = status_of(pid);
    let pending = status.lines().find_map(|it| it.strip_prefix("ShdPnd:"));
    pending.is_none_or(|mask| u64::from_str_radix(mask.trim(), 16).unwrap() & (1 << 8) != 0)
}

/// Whether the QEMU behind this new connection executes instructions within `limit`.
fn greets(mut monitor: UnixStream, limit: Duration) -> bool {
    monitor.set_read_timeout(Some(limit)).unwrap();
    monitor.read_exact(&mut [0]).is_ok()
}

fn wait_gone(hosts: &Cluster) {
    wait_for("its process has ended", LIMIT, || {
        hosts.process(A).is_none().then_some(())
    });
}

#[test]
fn a_guest_is_frozen_thawed_and_killed_by_cgroup_v2() {
    V2.is_frozen_thawed_and_killed();
}

/// The daemon hangs from before the freeze until after the kill, so only the guardian knows why the guest has ended.
#[test]
fn the_reason_for_a_kill_is_recorded_although_the_daemon_missed_the_freeze() {
    let Some(hosts) = V2.running("default") else {
        return;
    };
    shorten_limit(&hosts);
    hosts.wait_both_up_to_date(A);
    let _voters = [ARBITRATOR, B].map(|node| stop(&hosts, node));
    let daemon = stop(&hosts, A);
    wait_gone(&hosts);
    drop(daemon);
    wait_history(&hosts, "killed by twinblk on kvm-a: it was frozen");
}

/// A process that this freezer holds does not end at SIGKILL, so whoever kills it has to thaw it, too.
#[test]
fn a_guest_is_frozen_thawed_and_killed_by_cgroup_v1() {
    V1.is_frozen_thawed_and_killed();
    let killer = Killer::GuardianDies;
    Case { killer, ..V1 }.is_frozen_thawed_and_killed();
}

/// libvirt keeps QEMU's threads in several cgroups below the guest's scope, and helpers beside them. The libvirt of
/// these tests makes no cgroups, so the script does it.
#[test]
fn the_whole_scope_of_a_guest_is_frozen_as_libvirt_lays_it_out() {
    let case = Case {
        before: r#"set -e; own="$host"'/machine-qemu\x2d1\x2dweb.scope/libvirt'
            mkdir -p "$own/emulator" "$own/vcpu0"
            echo threaded > "$own/emulator/cgroup.type"; echo threaded > "$own/vcpu0/cgroup.type"
            echo $$ > "$own/emulator/cgroup.procs"
            sleep 1000 & echo $! > "$own/vcpu0/cgroup.threads""#,
        cgroup: Some(r"machine-qemu\x2d1\x2dweb.scope"),
        killer: Killer::Operator,
        ..V2
    };
    case.is_frozen_thawed_and_killed();
}

/// The guest is in the cgroup of its daemon and its guardian, which could do nothing more if that were frozen.
#[test]
fn a_guest_without_a_cgroup_of_its_own_is_frozen_all_the_same() {
    let case = Case {
        before: "echo $$ > $host/cgroup.procs",
        cgroup: None,
        way: "signal",
        killer: Killer::GuardianDies,
        ..V2
    };
    case.is_frozen_thawed_and_killed();
}

/// The guest's disk has no reconnect delay that would cover this, so its requests have to survive in QEMU.
#[test]
fn a_guest_of_libvirt_outlives_its_daemon_while_nobody_can_take_over() {
    if let Some(hosts) = Setup::default().timing("default").running("") {
        outlives_its_daemon(hosts, 1);
    }
}

#[test]
fn a_guest_with_vhost_user_outlives_its_daemon_too() {
    let setup = Setup::default().resource("vhost-user = true\n");
    let Some(hosts) = setup.timing("default").running("") else {
        return;
    };
    hosts.libvirt(B).virsh(&["undefine", DOMAIN]).ok();
    hosts
        .adm(A, &["set", "vm-web.guest.replicate-state", "true"])
        .ok();
    hosts
        .adm(
            A,
            &["guest", "transport", DOMAIN, "vhost-user", "--timeout=2m"],
        )
        .ok();
    hosts.adm(A, &["restart", RES, "--force"]).ok();
    hosts.wait_boots(A, 2);
    assert_contains!(
        hosts.libvirt(A).virsh(&["dumpxml", DOMAIN]).ok(),
        "type='vhostuser'"
    );
    outlives_its_daemon(hosts, 2);
}

/// The daemon does this when it steps down, which may be before the lease ends.
#[test]
fn a_guest_that_sigstop_and_cgroup_v1_hold_already_is_frozen_in_time() {
    let Some(hosts) = V1.running("default") else {
        return;
    };
    let guest = hosts.process(A).unwrap();
    let _stopped = Stopped::new(guest);
    cgroups(&hosts).set_frozen(A, MADE, true);
    let voters = V1.lose_lease(&hosts, guest);
    hold_for(SILENCE, || assert!(!is_killed(guest)));
    regain_lease(&hosts, voters, 1);
}

fn outlives_its_daemon(mut hosts: Cluster, boots: u32) {
    hosts.wait_both_up_to_date(A);
    let guest = hosts.process(A).unwrap();
    let voters = [ARBITRATOR, B].map(|node| stop(&hosts, node));
    hosts.kill(A);
    wait_until("it is frozen", LIMIT, || is_frozen(guest));
    hosts.start(A).unwrap();
    hosts.wait_guest(A, "frozen");
    hold_for(SILENCE, || assert!(is_frozen(guest)));
    regain_lease(&hosts, voters, boots);
    assert_eq!(hosts.process(A), Some(guest));
}

#[test]
fn with_a_limit_of_zero_the_guardian_kills_before_the_next_guest_runs() {
    let Some(hosts) = Setup::default().running("freeze-limit = \"0s\"\n") else {
        return;
    };
    let daemon = stop(&hosts, A);
    hosts.wait_guest(B, "running");
    assert_eq!(hosts.process(A), None);
    drop(daemon);
}

/// Story: a daemon or a guardian freezes a guest, and is killed. Its successor does not know that.
#[test]
fn a_new_daemon_and_a_new_guardian_thaw_what_they_find_frozen() {
    let Some(mut hosts) = V2.running("default") else {
        return;
    };
    let guest = hosts.process(A);
    let said = hosts.adm(A, &["doctor", "-v"]);
    assert_contains!(said.stdout, "1 by cgroup2");
    hosts.kill(B);
    hosts.wait_in_sync(A, 1);
    // The daemon first waits ten seconds for an answer of the frozen QEMU, and up to five until it asks.
    let wait_thawed = |hosts: &Cluster| {
        wait_until("it is thawed", 3 * LIMIT, || {
            !cgroups(hosts).is_frozen(A, MADE)
        });
        hosts.wait_boots(A, 1);
        assert_eq!(hosts.process(A), guest);
    };
    let freeze = |hosts: &Cluster| {
        cgroups(hosts).set_frozen(A, MADE, true);
        wait_for("it is frozen", LIMIT, || {
            cgroups(hosts).is_frozen(A, MADE).then_some(())
        });
    };
    hosts.kill(A);
    freeze(&hosts);
    hosts.start(A).unwrap();
    wait_thawed(&hosts);

    freeze(&hosts);
    kill(Pid::from_raw(guardians(&hosts)[0]), Signal::SIGKILL).unwrap();
    wait_thawed(&hosts);
}

/// Story: a guest's QEMU sleeps in the kernel where no signal wakes it, here in a freezer that is not its own, and its
/// daemon dies. The guest is started on the other host. When the old one wakes up, it ends without another instruction.
#[test]
fn a_guest_that_sigkill_does_not_end_runs_no_more() {
    let case = Case {
        before: "mkdir -p $host/held; echo $$ > $host/held/cgroup.procs",
        way: "signal",
        ..V1
    };
    let Some(mut hosts) = case.running("default") else {
        return;
    };
    let guest = hosts.process(A).unwrap();
    cgroups(&hosts).set_frozen(A, "held", true);
    wait_for("it sleeps", LIMIT, || {
        cgroups(&hosts).is_frozen(A, "held").then_some(())
    });
    let waiting = monitor(&hosts, A).unwrap();
    hosts.kill(A);
    wait_for("the other one exists", LIMIT, || hosts.process(B));
    wait_for("it has booted there", LIMIT, || {
        hosts.counters(B).filter(|(boots, _)| *boots == 2)
    });
    hosts.start(A).unwrap();
    wait_until("it is killed", LIMIT, || is_killed(guest));
    assert_contains!(status_of(guest), "D (disk sleep)");
    cgroups(&hosts).set_frozen(A, "held", false);
    assert!(!greets(waiting, LIMIT));
    wait_gone(&hosts);
}
