//! Replicas that were served separately are never overwritten, although nobody used force; and a half copied one is
//! copied further, although somebody did.

use super::*;
use crate::protocol::{Message, SessionRefusal};
use crate::types::{DataGeneration, InSync, VoterId, VoterSet};

/// A was left alone by B and served on, in `later` views more. Then the arbitrator was put back to a copy from before
/// that, so that B has taken over what A had before. Returns the newest view that A knows.
fn served_twice(pair: &mut Pair, later: usize) -> View {
    pair.written(A, 1, 1);
    pair.crash(B);
    let forgotten = pair.view;
    pair.remove_peer(A);
    pair.written(A, 2, 2);
    for _ in 0..later {
        pair.step_down(A);
        pair.recover(A);
    }
    let newest = pair.view.unwrap();
    pair.crash(A);
    pair.view = forgotten;
    pair.restart(B);
    pair.take_over(B);
    pair.written(B, 3, 3);
    newest
}

/// Starts A, which knows `view` from its own voter store.
fn start(pair: &mut Pair, view: View) {
    pair.attach(A);
    pair.input(A, Input::Learned(Box::new(view)));
    pair.run();
}

fn assert_refused(pair: &mut Pair) {
    pair.connect();
    for node in [A, B] {
        let state = pair.snapshot(node);
        assert_eq!(state.refused, Some(SessionRefusal::Diverged));
        assert_eq!(state.rule, Some(handshake::Rule::Diverged));
    }
    assert_eq!((pair.disk(A, 2), pair.disk(A, 3)), (block(2), block(0)));
    assert_eq!((pair.disk(B, 2), pair.disk(B, 3)), (block(0), block(3)));
}

#[test]
fn two_views_of_one_number_overwrite_nothing() {
    let mut pair = Pair::in_sync();
    let own = served_twice(&mut pair, 0);
    assert_eq!(Some(own.number), pair.view.map(|view| view.number));
    start(&mut pair, own);
    assert_refused(&mut pair);
    // It is recorded: later views do not show it any more.
    pair.crash(A);
    for _ in 0..3 {
        pair.step_down(B);
        pair.recover(B);
    }
    pair.restart(A);
    assert_refused(&mut pair);

    pair.admin(A, AdminRequest::Invalidate);
    pair.run();
    pair.admin(B, AdminRequest::Connect);
    pair.assert_peer_rejoins(B);
}

/// A has just started, and its controller has not said anything yet when B greets.
#[test]
fn a_replica_knows_by_itself_in_which_view_it_was_served() {
    let mut pair = Pair::in_sync();
    served_twice(&mut pair, 0);
    pair.attach(A);
    assert_refused(&mut pair);
}

/// The voters hold B's view, and B serves on in it. An operator who keeps B's copy must get rid of A's.
#[test]
fn the_copy_of_a_view_that_was_replaced_can_be_given_up() {
    let mut pair = Pair::in_sync();
    let own = served_twice(&mut pair, 0);
    start(&mut pair, own);
    let theirs = pair.view.unwrap();
    pair.input(A, Input::Learned(Box::new(theirs)));
    pair.run();
    assert_refused(&mut pair);
    pair.admin(A, AdminRequest::Invalidate);
    pair.run();
    assert_eq!(pair.snapshot(A).invalidations, 1);
    pair.admin(B, AdminRequest::Connect);
    pair.assert_peer_rejoins(B);
}

#[test]
fn a_primary_that_served_alone_is_not_overwritten_by_a_view_that_cannot_follow() {
    // A knows a later view than that in which B serves, so it is B that steps down.
    for later in 1..4 {
        let mut pair = Pair::in_sync();
        let own = served_twice(&mut pair, later);
        start(&mut pair, own);
        pair.view = Some(own);
        pair.recover(A);
        pair.step_down(B);
        pair.run();
        assert_refused(&mut pair);
    }
}

/// B has made more views until A starts again, so no number shows that there are two histories.
#[test]
fn a_restart_does_not_make_the_only_copy_look_outdated() {
    for told in 0..3 {
        let mut pair = Pair::in_sync();
        let own = served_twice(&mut pair, 0);
        for _ in 0..3 {
            pair.step_down(B);
            pair.recover(B);
        }
        let learned = Input::Learned(Box::new(pair.view.unwrap()));
        match told {
            // B greets first.
            0 => pair.attach(A),
            1 => {
                pair.input(A, learned);
                pair.attach(A);
            }
            _ => {
                start(&mut pair, own);
                pair.input(A, learned);
            }
        }
        pair.run();
        assert_refused(&mut pair);
    }
}

/// A had begun to add B and given that up, so its record does not say that it is the only copy: only the process knows.
/// The power goes while A records that B serves another history.
#[test]
fn a_crash_as_another_history_is_heard_of_does_not_hide_it() {
    for steps in 1..4 {
        let mut pair = Pair::in_sync();
        pair.written(A, 1, 1);
        let forgotten = pair.view;
        pair.go_solo(A);
        pair.connect();
        let view = pair.view.unwrap().number.next();
        pair.begin_add(A, view);
        pair.run();
        pair.input(A, Input::ProposalAborted);
        pair.run();
        pair.crash(B);
        pair.written(A, 2, 2);
        pair.step_down(A);
        pair.run();
        pair.view = forgotten;
        pair.restart(B);
        for _ in 0..3 {
            pair.take_over(B);
            pair.step_down(B);
        }
        pair.take_over(B);
        pair.written(B, 3, 3);
        let theirs = pair.view.unwrap();
        pair.input(A, Input::Learned(Box::new(theirs)));
        for _ in 0..steps {
            pair.step_any(|_| 0);
        }
        pair.crash(A);
        pair.restart(A);
        pair.connect();
        let (a, b) = (pair.disk(A, 2), pair.disk(B, 3));
        assert_eq!((a, b), (block(2), block(3)), "after {steps} steps");
    }
}

/// A hears of B's views while its disk is being detached.
#[test]
fn a_disk_that_is_detached_meanwhile_does_not_look_outdated() {
    let mut pair = Pair::in_sync();
    let own = served_twice(&mut pair, 0);
    for _ in 0..3 {
        pair.step_down(B);
        pair.recover(B);
    }
    start(&mut pair, own);
    pair.admin(A, AdminRequest::Detach);
    let newest = pair.view.unwrap();
    pair.input(A, Input::Learned(Box::new(newest)));
    pair.run();
    assert!(pair.saw(A, |event| *event == Event::Detached));
    pair.attach(A);
    assert_refused(&mut pair);
}

/// The peer was added, and the Primary died before it heard of that. It may also have lost the newer copy of its
/// superblock.
#[test]
fn a_crash_in_an_add_makes_no_other_history() {
    let [first, second] = crate::meta::layout::SUPERBLOCK_OFFSETS.map(|place| Some(place.0));
    for lost in [None, first, second] {
        let mut pair = Pair::solo();
        pair.written(A, 1, 1);
        pair.connect();
        let view = pair.view.unwrap().number.next();
        let prepared = |event: &Event| matches!(event, Event::AddPrepared { .. });
        pair.state(A).meta_held = true;
        pair.begin_add(A, view);
        pair.run();
        assert!(!pair.saw(A, prepared), "A has not recorded it");
        pair.state(A).meta_held = false;
        while !pair.saw(A, prepared) {
            assert!(pair.step_any(|_| 0));
        }
        pair.crash(A);
        let added = pair.commit(A, |view| view.in_sync = InSync::BOTH);
        pair.input(B, Input::Learned(Box::new(*added.view())));
        pair.run();
        pair.take_over(B);
        pair.written(B, 2, 2);
        pair.state(A).meta_bad.extend(lost);
        pair.restart(A);
        pair.assert_peer_rejoins(B);
    }
}

/// The peer was added, and the Primary did not hear of it before it was cut off.
#[test]
fn an_add_that_was_decided_unheard_is_no_other_history() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.connect();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })));
    let added = pair.commit(A, |view| view.in_sync = InSync::BOTH);
    pair.disconnect();
    pair.input(B, Input::Learned(Box::new(*added.view())));
    pair.run();
    pair.take_over(B);
    pair.written(B, 2, 2);
    pair.step_down(A);
    pair.assert_peer_rejoins(B);
}

/// An Add was proposed, and nobody knows its outcome. The peer keeps its record of it through the next session, in
/// which it cannot be prepared again.
#[test]
fn an_add_that_is_begun_again_may_have_been_decided_before() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.connect();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })));
    let is_prepared = |event: &Event| matches!(event, Event::AddPrepared { .. });
    let prepared = pair.count(A, is_prepared);
    pair.disconnect();
    pair.connect();
    pair.begin_add(A, view);
    pair.run();
    let recorded = pair.recovered(B).superblock.current().in_sync_from;
    assert_eq!(recorded, Some(view));
    assert_eq!(pair.count(A, is_prepared), prepared);
    pair.disconnect();
    let write = pair.write(A, 2, 2);
    pair.run();
    assert_eq!(pair.answer(write), None, "B may count (R4)");
    let added = pair.commit(A, |view| view.in_sync = InSync::BOTH);
    pair.input(B, Input::Learned(Box::new(*added.view())));
    pair.run();
    pair.take_over(B);
    pair.written(B, 3, 3);
    pair.step_down(A);
    pair.assert_peer_rejoins(B);
}

/// A goes on alone because the connection stalls. B hears that from others.
fn remove_stalled_peer(pair: &mut Pair) {
    pair.remove_peer(A);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
}

/// Checks that B knows that it was left behind, and that it gets what it lacks.
fn assert_outdated_and_resynced(pair: &mut Pair) {
    assert!(!pair.facts(B).unwrap().eligible);
    pair.written(A, 2, 2);
    pair.assert_peer_rejoins(A);
}

#[test]
fn a_hello_that_arrives_after_a_removal_makes_no_other_history() {
    let mut pair = Pair::in_sync();
    pair.disconnect();
    pair.hold_inbox(B, true);
    pair.connect();
    remove_stalled_peer(&mut pair);
    pair.run();
    pair.release_inbox(B);
    assert_outdated_and_resynced(&mut pair);
}

/// Guests wait for a resync of a few blocks. B gets the last of them after it was left out.
#[test]
fn a_resync_that_ends_after_a_removal_makes_no_other_history() {
    let mut pair = Pair::in_sync();
    pair.write_here_only(A, 1, 1);
    pair.start_link();
    let is_on_its_way = |pair: &Pair| {
        let messages = pair.messages_to(B);
        messages
            .iter()
            .any(|it| matches!(it, Message::ResyncData { .. }))
    };
    while !is_on_its_way(&pair) {
        assert!(pair.step_any(|_| 0));
    }
    remove_stalled_peer(&mut pair);
    while is_on_its_way(&pair) {
        assert!(pair.step_any(|_| 0));
    }
    // B writes the block before it sees that A has closed the connection.
    pair.hold_inbox(B, true);
    pair.run();
    assert_eq!(pair.disk(B, 1), block(1));
    pair.release_inbox(B);
    assert_outdated_and_resynced(&mut pair);
}

/// An operator promotes `node` over its data, which begins another lineage.
pub(super) fn force(pair: &mut Pair, node: NodeId) {
    let committed = pair.commit(node, |view| {
        view.primary = node;
        view.in_sync = InSync::only(node);
        view.data_generation = DataGeneration(view.data_generation.0 + 1);
        view.forced = true;
    });
    pair.activate(node, committed);
}

/// An operator promotes B, which hears no other voter, and guests write there. The others do not hear of that.
fn force_alone(pair: &mut Pair) {
    let others = pair.view;
    let alone = pair.commit(B, |view| {
        view.number = ViewNumber(ViewNumber::ERA_LEN);
        view.primary = B;
        view.in_sync = InSync::only(B);
        view.data_generation = DataGeneration(78);
        view.voters = VoterSet([None, Some(VoterId(2)), None]);
        view.forced = true;
    });
    pair.activate(B, alone);
    pair.written(B, 3, 3);
    pair.view = others;
}

/// Story: B was cut off from all others, and promoted by force. They never heard of that, and have gone on in views
/// with lower numbers.
#[test]
fn what_was_forced_alone_can_be_given_up_where_others_went_on() {
    for restarts in [false, true] {
        let mut pair = Pair::solo();
        pair.written(A, 2, 2);
        force_alone(&mut pair);
        if restarts {
            pair.crash(B);
            pair.restart(B);
        } else {
            pair.step_down(B);
            pair.run();
        }
        assert_refused(&mut pair);

        pair.admin(B, AdminRequest::Invalidate);
        pair.run();
        pair.admin(A, AdminRequest::Connect);
        pair.assert_peer_rejoins(A);
        // Its record is as usual again.
        pair.crash(B);
        pair.remove_peer(A);
        pair.restart(B);
        assert!(!pair.facts(B).unwrap().eligible);
    }
}

/// Story: A's disk fails. B is cut off before it hears that the view counts on its copy alone, and is promoted by
/// force. Later it follows the others. A's guests must not go on with what other guests have written since.
#[test]
fn what_was_forced_alone_is_not_served_to_guests_of_a_primary_without_a_disk() {
    let mut pair = Pair::in_sync();
    pair.fail_disk(A);
    pair.write(A, 3, 9);
    pair.run();
    pair.disconnect();
    pair.leave(A);
    pair.run();
    force_alone(&mut pair);
    pair.step_down(B);
    pair.run();
    pair.connect();
    for node in [A, B] {
        assert_eq!(pair.snapshot(node).refused, Some(SessionRefusal::Diverged));
    }
    assert_eq!(pair.disk(B, 3), block(3));
}

/// Story: a host burnt, and its new disk is half copied when the arbitrator dies, too. So the good copy is served by
/// force.
#[test]
fn half_a_copy_is_copied_further_after_its_source_was_forced() {
    let mut pair = Pair::in_sync();
    for nr in 0..9 {
        pair.written(A, nr, 1);
    }
    pair.crash(B);
    pair.remove_peer(A);
    pair.replace_disk(B, false);
    pair.restart(B);
    pair.admin(B, AdminRequest::Resync(ResyncOrder::Pause));
    pair.connect();
    pair.written(A, 7, 2);
    assert_eq!(pair.snapshot(B).disk, DiskState::Inconsistent);
    assert_eq!((pair.disk(B, 6), pair.disk(B, 7)), (block(0), block(2)));
    pair.crash(A);
    pair.restart(A);
    force(&mut pair, A);
    pair.written(A, 8, 3);
    pair.admin(B, AdminRequest::Resync(ResyncOrder::Resume));
    pair.assert_peer_rejoins(A);
}

/// A disk that failed may have lost blocks that no mark mentions. So what was copied from it counts as a copy of
/// something else, and an operator decides.
#[test]
fn marks_of_a_disk_that_had_failed_prove_nothing_after_force() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.crash(B);
    pair.replace_disk(B, false);
    pair.restart(B);
    pair.admin(B, AdminRequest::Resync(ResyncOrder::Pause));
    pair.connect();
    assert_eq!(pair.snapshot(B).disk, DiskState::Inconsistent);
    pair.crash(A);
    pair.state(A).marked_failed = true;
    pair.restart(A);
    force(&mut pair, A);
    pair.connect();
    assert_eq!(pair.snapshot(A).refused, Some(SessionRefusal::Diverged));
}

/// Whichever of the two is forced, the other one may have what it lacks.
#[test]
fn a_whole_copy_is_kept_when_the_other_one_is_forced() {
    for forced in [A, B] {
        let mut pair = Pair::solo();
        pair.written(A, 1, 1);
        if forced == B {
            // B is part old, part new from here on.
            pair.admin(B, AdminRequest::Resync(ResyncOrder::Pause));
            pair.connect();
            pair.disconnect();
        }
        pair.step_down(A);
        force(&mut pair, forced);
        let view = pair.view.unwrap();
        pair.input(forced.peer(), Input::Learned(Box::new(view)));
        pair.run();
        pair.connect();
        assert_eq!(pair.snapshot(A).refused, Some(SessionRefusal::Diverged));
        assert_eq!(pair.disk(A, 1), block(1));
    }
}
