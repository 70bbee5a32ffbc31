//! Tests how the state machine of a guest (a virtual machine) treats a paused guest: it resumes one that paused on an
//! I/O error, backs off if the error repeats, leaves a manual pause alone, and reports a long pause as overdue.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state. A "Scenario" comment describes the
//! situation, and often the wrong outcome that the test rules out.

use super::*;

/// Scenario: the peer is away, and a guest reads a sector that the only disk cannot read. QEMU keeps the request, and
/// repeats it whenever it is resumed.
#[test]
fn a_guest_whose_disk_fails_each_time_is_tried_less_and_less() {
    let said = || {
        Some(IoErrors {
            text: "vda: unspecified error".to_owned(),
            is_out_of_space: false,
        })
    };
    let fails = || State::DiskFails {
        astray: None,
        error: said(),
    };
    let seen = |host: &Host| Seen {
        disk_error: said(),
        ..host.seen()
    };
    let mut host = Host::running();
    let mut resumes = 0;
    for second in 0..600 {
        if host
            .asked
            .is_some_and(|(_, order)| order == GuestAction::Resume)
        {
            resumes += 1;
            assert!(resumes < 4 || host.guest.state() == fails(), "{second}");
            let (id, _) = host.asked.take().unwrap();
            host.domain = DomainState::Paused(PauseReason::IoError);
            let seen = seen(&host);
            host.tell(|guest, now, out| guest.handle_done(now, id, Ok(()), seen, out));
        } else if host.asked.is_some() {
            host.domain = DomainState::Paused(PauseReason::IoError);
            let (id, _) = host.asked.take().unwrap();
            let seen = seen(&host);
            host.tell(|guest, now, out| guest.handle_done(now, id, Ok(()), seen, out));
        }
        host.wait(SECOND);
    }
    assert!((10..25).contains(&resumes), "{resumes}");

    // The peer is back, and has the sector.
    while host
        .asked
        .is_none_or(|(_, order)| order != GuestAction::Resume)
    {
        if host.asked.is_some() {
            host.answers(GuestAction::Look);
        }
        host.wait(SECOND);
    }
    host.answers(GuestAction::Resume);
    host.wait(20 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state(), State::Running { unguarded: None });
}

/// An I/O error paused the guest (`error_policy='stop'`). The volume is served again, so it is resumed.
#[test]
fn a_guest_paused_by_an_io_error_goes_on_and_one_paused_by_hand_does_not() {
    let mut host = Host::running();
    host.wait(6 * SECOND);
    host.domain = DomainState::Paused(PauseReason::IoError);
    host.answers(GuestAction::Look);
    host.answers(GuestAction::Resume);
    host.wait(6 * SECOND);
    host.domain = DomainState::Paused(PauseReason::Other);
    host.answers(GuestAction::Look);
    assert_eq!(host.asked, None);
    assert_eq!(host.guest.state(), State::Paused(PauseReason::Other));
}

/// Scenario: libvirt 9.0 gives QEMU no `reconnect-delay`. Its volume was moved to its host within a moment, and the
/// guest stood still for five seconds, until the next check.
#[test]
fn a_guest_whose_disk_connects_again_is_checked_at_once() {
    let mut host = Host::running();
    host.wait(6 * SECOND);
    host.answers(GuestAction::Look);
    host.tell(|guest, now, out| guest.handle_reconnect(now, out));
    host.answers(GuestAction::Look);
    host.domain = DomainState::Paused(PauseReason::IoError);
    host.answers(GuestAction::Look);
    host.answers(GuestAction::Resume);
    assert_eq!(host.asked, None);
}

/// Scenario: a backup script paused the guest and died, and nobody noticed.
#[test]
fn what_should_run_and_does_not_is_overdue_after_minutes() {
    let mut host = Host::running();
    let pass = |host: &mut Host, seconds| {
        for _ in 0..seconds {
            host.wait(SECOND);
            if host.asked.is_some() {
                host.answers(GuestAction::Look);
            }
        }
        host.guest.is_overdue()
    };
    assert!(!pass(&mut host, 300));
    host.domain = DomainState::Paused(PauseReason::Other);
    assert!(!pass(&mut host, 60));
    assert!(pass(&mut host, 100));
    host.domain = DomainState::Running;
    assert!(!pass(&mut host, 10));
}
