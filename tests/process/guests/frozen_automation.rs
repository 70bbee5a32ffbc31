//! Guests while automation is frozen.

use replicator::types::{Ballot, InSync, NodeId, View, ViewCause};

use crate::guests::LIMIT;
use crate::support::cluster::{A, ARBITRATOR, B, RES, Setup, TIMEOUT};
use crate::support::programs::wait_for;
use crate::support::records::with_record;

/// Story: an operator tells kvm-b to take over, and only the arbitrator has accepted that when the daemons die. kvm-a
/// is back first, and finishes the takeover. So kvm-b only "serves again", and left the guest off as one that had ended
/// there.
#[test]
fn a_takeover_that_the_other_node_finishes_starts_the_guest() {
    // A stall of a busy machine must not leave kvm-b out.
    let setup = Setup::default().timing("default");
    let Some(mut hosts) = setup.running("") else {
        return;
    };
    let cluster = &mut hosts;
    cluster.wait_both_up_to_date(A);
    cluster.adm_on_both(&["freeze-automation", "on"]);
    cluster.kill_all(&[ARBITRATOR, B, A]);
    let records = [A, B, ARBITRATOR].map(|node| with_record(cluster, node, |it| *it));
    let views = records.iter().filter_map(|it| it.newest());
    let served = *views.max_by_key(|it| it.number).unwrap();
    let rounds = records.iter().map(|it| it.acceptor.promised.round);
    let ballot = Ballot {
        round: rounds.max().unwrap() + 1,
        node: NodeId::B.raw(),
        incarnation: 0,
    };
    let takeover = View {
        number: served.number.next(),
        primary: NodeId::B,
        in_sync: InSync::only(NodeId::B),
        cause: ViewCause::TookOver,
        ..served
    };
    with_record(cluster, ARBITRATOR, |record| {
        record.acceptor.promised = ballot;
        record.acceptor.accepted = Some((ballot, takeover));
    });

    cluster.start(ARBITRATOR).unwrap();
    cluster.start(A).unwrap();
    wait_for("kvm-a has finished it", TIMEOUT, || {
        let noted = cluster.adm(A, &["history", RES]).ok();
        noted.contains("kvm-b serves instead of").then_some(())
    });
    wait_for("its guest is gone", LIMIT, || {
        hosts.process(A).is_none().then_some(())
    });
    hosts.start(B).unwrap();
    hosts.wait_primary(B);
    let status = hosts.ask_status(B).unwrap();
    assert_eq!(status["cluster"]["frozen"], true);
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 2);
}
