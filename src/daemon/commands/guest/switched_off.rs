//! Records that a guest was switched off, so that it stays off through moves, failovers and reboots.
//!
//! For example, a user shuts a test server down from within, and a month later its host fails. The failover must not
//! boot it. So twinblk records the same stop as for `twinadm stop`, which both hosts keep. A guest that ends because
//! its host shuts down looks the same to libvirt, but has to boot again. So this file also asks systemd and logind
//! whether the host is shutting down.

use std::path::Path;

use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::power::set_switched_off;
use crate::state::replicas::serves;
use crate::workloads::hypervisor::SYSTEMD;
use twinblk_host::config::ResourceConfig;
use twinblk_host::program::{Program, ProgramError};
use twinblk_host::wait::Timeout;
use twinblk_policy::evidence::Fact;

/// Records the stop of a guest that somebody has switched off. Returns `false` if that has to be tried again.
pub(crate) fn record_switch_off(daemon: &Daemon, resource: &ResourceConfig) -> bool {
    let (id, name) = (resource.id(), &resource.name);
    // The guest has powered off on its Primary, and no stop is recorded yet. Nor is the cause a twinblk command that is
    // under way (`power.commands`), or the end of the daemon or the host.
    let is_due = |board: &BoardState| {
        let shown = board.guest(id);
        shown.is_some_and(|shown| shown.is_switched_off)
            && serves(board, resource)
            && !board.power.stays_off(name)
            && !board.power.commands.contains_key(&id)
            && !board.stopping
            && !daemon.power().is_host_shutting_down()
    };
    if !daemon.read(is_due) {
        return true;
    }
    let is_stopping = is_system_stopping();
    if is_stopping == Fact::No {
        set_switched_off(daemon, name, is_due);
    }
    is_stopping != Fact::Unknown
}

/// Whether systemd is shutting the host down. The daemon usually knows that earlier, from the unit that runs `twinadm
/// node evacuate` at shutdown, but that unit may be disabled.
fn is_system_stopping() -> Fact {
    if !Path::new(SYSTEMD).exists() {
        return Fact::No;
    }
    let query = Program::new("systemctl").arg("is-system-running");
    let state = query.run(Timeout::Brief);
    match state.map_or(Fact::Unknown, |output| is_stopping(&output.stdout)) {
        Fact::No => is_shutdown_announced(),
        fact => fact,
    }
}

/// Whether logind lets programs prepare for a shutdown, before any unit stops. With `auto_shutdown_*` in its
/// `qemu.conf`, libvirt ends its guests then. Without logind there is no such time.
fn is_shutdown_announced() -> Fact {
    let words = "get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager \
                 PreparingForShutdown";
    let query = Program::new("busctl").args(words.split(' '));
    is_announced(query.run(Timeout::Brief).map(|output| output.stdout))
}

/// Reads the answer of `busctl`. Without logind that fails at once. A logind that is too busy to answer may be shutting
/// the host down.
fn is_announced(answer: Result<Vec<u8>, ProgramError>) -> Fact {
    match answer {
        Ok(stdout) => (stdout.trim_ascii() == b"b true").into(),
        Err(ProgramError::TimedOut { .. }) => Fact::Unknown,
        Err(_) => Fact::No,
    }
}

/// Reads the output of `systemctl is-system-running`. Its exit code is no help, since it also reports a failure if any
/// unit has failed.
fn is_stopping(system_state: &[u8]) -> Fact {
    match system_state.trim_ascii() {
        b"stopping" => Fact::Yes,
        b"" | b"unknown" => Fact::Unknown,
        _ => Fact::No,
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::Code;

    use super::*;
    use crate::tests::{Guest, Peer, pair, pair_with_guest_keys};

    #[test]
    fn a_guest_that_was_shut_down_stays_off_through_a_failover_until_it_is_started() {
        let (a, b) = pair();
        a.set_guest(Guest::ShutDown);
        a.sync_with_peer();
        assert!(a.warns_of(Code::GuestStaysOff));
        b.restart_daemon();
        a.set(Peer::Away);
        b.take_over();
        assert!(!b.runs_guest());
        b.run("start web").assert_changed();
        assert!(b.runs_guest());
    }

    #[test]
    fn a_move_that_follows_the_shutdown_at_once_starts_nothing() {
        let (a, b) = pair();
        a.set_guest(Guest::ShutDown);
        a.run("move web kvm-b").assert_changed();
        assert!(b.serves("web") && !b.runs_guest());
    }

    #[test]
    fn a_guest_that_runs_again_fails_over_again() {
        for by_virsh in [false, true] {
            let (a, b) = pair();
            a.set_guest(Guest::ShutDown);
            a.sync_with_peer();
            if by_virsh {
                a.set_guest(Guest::JustStarted);
                a.advance_guest_clock(std::time::Duration::from_secs(10));
            } else {
                a.run("start web").assert_changed();
            }
            a.sync_with_peer();
            b.take_over();
            assert!(b.runs_guest(), "{by_virsh}");
        }
    }

    #[test]
    fn stop_ends_the_warning_about_a_recorded_shutdown() {
        let (a, _b) = pair();
        a.set_guest(Guest::ShutDown);
        a.sync_with_peer();
        a.run("stop web").assert_changed();
        assert!(!a.warns_of(Code::GuestStaysOff));
    }

    #[test]
    fn a_guest_that_ends_with_its_host_boots_on_the_peer() {
        let (a, b) = pair();
        // It keeps the guest, which libvirt-guests then shuts down.
        b.set(Peer::Away);
        a.run("node evacuate").assert_refused(Code::NotDrained);
        a.set_guest(Guest::ShutDown);
        a.sync_with_peer();
        assert!(!a.keeps_guest_off());
        b.take_over();
        assert!(b.runs_guest());
    }

    #[test]
    fn a_crash_or_a_guest_that_is_always_restarted_leaves_no_record() {
        for (keys, end) in [
            ("", Guest::Crashed),
            ("restart = \"always\"", Guest::ShutDown),
        ] {
            let (a, b) = pair_with_guest_keys(keys);
            a.set_guest(end);
            a.sync_with_peer();
            b.take_over();
            assert!(b.runs_guest(), "{end:?}");
        }
    }

    #[test]
    fn a_logind_that_does_not_answer_may_be_shutting_the_host_down() {
        let output = Box::new(twinblk_host::program::Output {
            status: std::process::ExitStatus::default(),
            stdout: Vec::new(),
            stderr: Vec::new(),
            is_truncated: false,
        });
        let timeout = Timeout::Brief.get();
        let answers = [
            Ok(b"b true\n".to_vec()),
            Ok(b"b false\n".to_vec()),
            Ok(Vec::new()),
            Err(ProgramError::NotInstalled),
            Err(ProgramError::TimedOut { timeout, output }),
        ];
        assert_eq!(
            answers.map(is_announced),
            [Fact::Yes, Fact::No, Fact::No, Fact::No, Fact::Unknown]
        );
    }

    #[test]
    fn only_a_state_that_systemd_names_decides() {
        let states: [&[u8]; 4] = [b"stopping\n", b"degraded\n", b"unknown\n", b""];
        assert_eq!(
            states.map(is_stopping),
            [Fact::Yes, Fact::No, Fact::Unknown, Fact::Unknown]
        );
    }
}
