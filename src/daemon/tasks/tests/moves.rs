//! Tasks learn of every move, so that they can wait for it.

use twinblk_api::Code;

use super::NOTHING;
use crate::tests::{Guest, Host, pair};
use twinblk_quorum::controller::Blocker;

fn moving(host: &Host) -> Vec<String> {
    Vec::from_iter(host.run("tasks").assert_accepted().moving)
}

#[test]
fn both_hosts_name_a_resource_for_as_long_as_it_moves() {
    let (a, b) = pair();
    a.set_guest(Guest::IgnoresShutdown);
    a.block_moves(Blocker::PeerNotReady);
    let command = b.spawn("move web kvm-b");
    a.wait_for("kvm-a: shut down guest");
    assert_eq!([moving(&a), moving(&b)], [["web"]; 2]);

    a.set_guest(Guest::ShutDown);
    command.finish().assert_refused(Code::PeerCannotFollow);
}

#[test]
fn a_primary_that_steps_down_without_a_move_command_counts_as_moving() {
    let (a, b) = pair();
    assert_eq!([moving(&a), moving(&b)], [NOTHING; 2]);
    a.set_guest(Guest::IgnoresShutdown);
    let command = a.spawn("secondary web");
    a.wait_for("kvm-a: shut down guest");
    assert_eq!([moving(&a), moving(&b)], [["web"]; 2]);

    a.set_guest(Guest::ShutDown);
    command.finish().assert_changed();
    assert_eq!([moving(&a), moving(&b)], [NOTHING; 2]);
}

#[test]
fn a_move_waits_for_a_snapshot() {
    let (a, b) = pair();
    let command = a.during_snapshot("data", || {
        let mut command = a.spawn("move data kvm-b");
        assert_eq!(command.progress(), "waiting for a snapshot of data");
        assert!(a.serves("data"));
        command
    });
    command.finish().assert_changed();
    assert!(b.serves("data"));
}
