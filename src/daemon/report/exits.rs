//! Puts the exits of guests and services into words: for `history`, for notifications, and for the warning about a
//! guest that stays off.
//!
//! An [`Exit`] says how the process ended, and a [`Kill`] why twinblk has ended it by force. A guest may run only under
//! a *lease*, the peer's promise not to take over. A *view* is the voters' record of who is Primary; it is *lossy* if
//! acknowledged writes may be missing. A service's *keeper* is the process that runs it.

use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

use crate::state::board::BoardState;
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_policy::guests::exit::{Exit, Kill};

/// Why twinblk has killed a guest or service.
pub(crate) fn kill_reason(kill: Kill) -> &'static str {
    match kill {
        Kill::Timeout => "it did not shut down in the time that `on-demote` allows",
        Kill::OnDemote => "its `on-demote` is \"destroy\"",
        Kill::Forced => "a command had --force",
        Kill::ClusterStop => "it still ran at the deadline of `cluster stop`",
        Kill::Crashed => "it had crashed, and could not shut down",
        Kill::LeaseOver => "the lease had expired, so the other host could take over",
        Kill::FreezeLimit => "it was frozen without a lease for as long as `freeze-limit` allows",
        Kill::Suspended => "the host was suspended, which voids its lease",
        Kill::Superseded => "a newer view has taken its disks from this host",
        Kill::Lossy => "the view is lossy, so its disks may lack writes that it had made",
        Kill::Abandoned => "it was the target of a live migration that was given up",
    }
}

/// What has happened on `node`, such as "the guest web crashed on kvm-a".
pub(crate) fn what(guest: &GuestConfig, node: &str, exit: Exit) -> String {
    let verb = match exit {
        Exit::Requested | Exit::Late | Exit::Shutdown => "shut down",
        Exit::Migrated => "left by live migration",
        Exit::Destroyed => "was switched off",
        Exit::Crashed if guest.service.is_some() => "failed",
        Exit::Crashed => "crashed",
        Exit::Panicked => "panicked",
        Exit::Unknown => "ended",
        Exit::Killed(_) => "was killed by twinblk",
    };
    format!("the {} {} {verb} on {node}", guest.noun(), guest.domain)
}

/// The cause of an exit, as far as it is known. `failure` says why a service has failed.
pub(crate) fn why(guest: &GuestConfig, exit: Exit, failure: Option<&str>) -> Option<String> {
    let has_libvirt = guest.qemu.is_none();
    let text = match exit {
        Exit::Requested | Exit::Migrated => return None,
        Exit::Killed(kill) => kill_reason(kill),
        _ if guest.service.is_some() => failure.unwrap_or("its keeper process ended"),
        Exit::Late => "it obeyed a command that had stopped waiting for it",
        Exit::Shutdown if has_libvirt => {
            "it was shut down from within, by `virsh shutdown`, or by a SIGTERM to its QEMU"
        }
        Exit::Shutdown => "it was shut down from within, or through its QEMU",
        Exit::Destroyed => "it was destroyed or saved, as by `virsh destroy`",
        Exit::Crashed => {
            "its QEMU crashed or got SIGKILL, as from the OOM killer, or the guest's kernel panicked"
        }
        Exit::Panicked => "its operating system reported a crash",
        Exit::Unknown if has_libvirt => "libvirt does not say why",
        Exit::Unknown => "its QEMU did not say why",
    };
    Some(text.to_owned())
}

/// [`what`] and [`why`] in one sentence.
pub(crate) fn sentence(
    guest: &GuestConfig,
    node: &str,
    exit: Exit,
    failure: Option<&str>,
) -> String {
    let what = what(guest, node, exit);
    match why(guest, exit, failure) {
        Some(why) => format!("{what}: {why}"),
        None => what,
    }
}

/// The warning about the guest of `resource`, if it waits for an operator after an exit on `node`.
pub(crate) fn stays_off(
    board: &BoardState,
    resource: &ResourceConfig,
    node: &str,
) -> Option<Problem> {
    let known = &board.resources.get(&resource.id())?.guest;
    let (exit, guest) = (known.exits.stays_off?, resource.guest.as_ref()?);
    // The process still exists: the guest has panicked, and the hypervisor preserves it.
    let is_preserved = known.shown.as_ref().is_some_and(|shown| shown.here);
    let resource = &resource.name;
    let (name, domain) = (quoted(resource), quoted(&guest.domain));
    let happened = what(guest, node, exit);
    let (state, start) = match is_preserved {
        true => ("stays in that state", format!("twinadm restart {name}")),
        false => ("stays off", format!("twinadm start {name}")),
    };
    let dump = is_preserved.then(|| {
        format!("to keep its memory for analysis, first on {node}: virsh dump --memory-only {domain} FILE")
    });
    let steps = [
        format!("to run it again: {start}"),
        format!("if it is meant to be off: twinadm stop {name}"),
    ];
    Some(Problem {
        why: why(guest, exit, None),
        ..Problem::new(Code::GuestStaysOff, format!("{happened}, and {state}"))
            .steps(dump.into_iter().chain(steps))
            .about(resource)
    })
}

#[cfg(test)]
mod tests {
    use twinblk_api::Code;

    use crate::tests::{Guest, pair, pair_with_guest_keys};

    #[test]
    fn each_step_of_the_warning_ends_it() {
        for (end, command, runs) in [
            (Guest::ShutDown, "start web", true),
            (Guest::ShutDown, "stop web", false),
            (Guest::Panicked, "restart web", true),
            (Guest::Panicked, "stop web", false),
        ] {
            let (a, b) = pair();
            assert!(!a.warns_of(Code::GuestStaysOff));
            a.set_guest(end);
            assert!(a.warns_of(Code::GuestStaysOff), "{end:?}");
            b.run(command).assert_changed();
            assert!(!a.warns_of(Code::GuestStaysOff), "{command}");
            assert_eq!(a.runs_guest(), runs);
        }
    }

    #[test]
    fn with_restart_always_only_stop_keeps_a_guest_off() {
        let (a, _b) = pair_with_guest_keys("restart = \"always\"");
        for end in [Guest::ShutDown, Guest::Panicked] {
            a.set_guest(end);
            assert!(a.runs_guest() && !a.warns_of(Code::GuestStaysOff));
        }
        a.run("stop web").assert_changed();
        a.advance_guest_clock(std::time::Duration::from_secs(600));
        assert!(!a.runs_guest() && !a.warns_of(Code::GuestStaysOff));
    }
}
