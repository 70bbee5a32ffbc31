//! Holds back the commands that depend on whether a guest runs, until a daemon that has just started knows that.
//!
//! For example, `twinadm reexec`, which restarts the daemon, returns before the daemon's first *probe* (state query) of
//! each guest. A `node drain` right after it would take a running guest for one that is off, and reboot it instead of
//! migrating it. A snapshot would not freeze the guest's filesystems.

use replicator::types::ResourceId;
use twinblk_api::{Code, ErrorReport, Verb};
use twinblk_host::wait::Timeout;

use crate::state::board::{Board, BoardState};

/// Waits until the guests that `verb` concerns were probed, and fails after a timeout. Other verbs do not wait. The
/// `board` is the daemon's shared state.
pub(super) fn await_first_probe(board: &Board, verb: &Verb) -> Result<(), ErrorReport> {
    use twinblk_api::SnapshotStep::{Begin, Create, Reserve, RestoreGuest};
    let depends_on_guests = matches!(
        verb,
        Verb::Move { .. }
            | Verb::NodeDrain
            | Verb::DrainRestarting
            | Verb::DrainLive
            | Verb::NodeEvacuate
            | Verb::Snapshot {
                step: Create(_) | Reserve | Begin { .. } | RestoreGuest { .. },
                ..
            }
            | Verb::Reserve { .. }
    );
    if !depends_on_guests {
        return Ok(());
    }
    let resource = verb.resource().map(ResourceId::of_name);
    let is_known = board.wait(Timeout::Cluster, |board| {
        is_probed(board, resource).then_some(())
    });
    // An evacuation goes on without the probe: the host shuts down anyway, which would kill the guests.
    if is_known.is_some() || matches!(verb, Verb::NodeEvacuate) {
        return Ok(());
    }
    let why = "the hypervisor has not answered since the daemon started";
    Err(Code::TimedOut
        .error("it is not known yet which guests run", why)
        .next("check libvirt, then run the command again"))
}

/// Whether the hypervisor was probed for the guest of `resource`, or with `None` for every guest.
fn is_probed(board: &BoardState, resource: Option<ResourceId>) -> bool {
    let mut all = board.resources.iter();
    all.all(|(&id, known)| {
        // `shown` is `None` for a resource without a guest, and `looked` is set by the guest's first probe.
        resource.is_some_and(|it| it != id) || known.guest.shown.as_ref().is_none_or(|it| it.looked)
    })
}

#[cfg(test)]
mod tests {

    use twinblk_api::SnapshotStep;
    use twinblk_host::wait::simulated;

    use super::*;
    use crate::state::board::GuestShown;

    #[test]
    fn a_guest_in_an_unknown_state_blocks_a_drain_but_no_shutdown() {
        let board = Board::default();
        board.update(|state| {
            let web = state
                .resources
                .entry(ResourceId::of_name("web"))
                .or_default();
            web.guest.shown = Some(GuestShown::default());
        });
        simulated(|| {
            await_first_probe(&board, &Verb::NodeDrain).unwrap_err();
            await_first_probe(&board, &Verb::NodeEvacuate).unwrap();
            let snapshot = |step| {
                let resource = "web".to_owned();
                await_first_probe(&board, &Verb::Snapshot { resource, step })
            };
            snapshot(SnapshotStep::Reserve).unwrap_err();
            snapshot(SnapshotStep::End).unwrap();
        });
    }

    #[test]
    fn a_drain_waits_for_every_guest_and_a_move_for_its_own() {
        let [web, db, plain] = ["web", "db", "plain"].map(ResourceId::of_name);
        let shown = |looked| {
            Some(GuestShown {
                looked,
                ..GuestShown::default()
            })
        };
        let mut board = BoardState::default();
        board.resource(web).guest.shown = shown(false);
        board.resource(db).guest.shown = shown(true);
        board.resource(plain).guest.shown = None;
        let may_begin = |board: &BoardState| {
            [None, Some(web), Some(db), Some(plain)].map(|it| is_probed(board, it))
        };
        assert_eq!(may_begin(&board), [false, false, true, true]);
        board.resource(web).guest.shown = shown(true);
        assert_eq!(may_begin(&board), [true; 4]);
    }
}
