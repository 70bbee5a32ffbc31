//! The status of a guest as one node sees it.

use replicator::admin::{GuestStateStatus, GuestStatus};
use replicator::types::View;

use super::StatusContext;
use crate::config::GuestConfig;
use crate::controller::Automation;
use crate::daemon::report::errors;
use crate::daemon::state::board::{GuestBoard, ResourceBoard};
use crate::guests::Fault;

/// The status of a guest. A node knows only its own side: if the guest is on the other one, that is taken from the
/// view.
pub(super) fn guest_status(
    context: StatusContext<'_>,
    guest: &GuestConfig,
    known: &ResourceBoard,
    view: Option<&View>,
    automation: Automation,
) -> GuestStatus {
    let shown = known.guest.shown.as_ref();
    let shortage = shown.and_then(|it| it.shortage);
    let way_back = known.guest.way_back.as_ref();
    let elsewhere = view.filter(|view| view.primary != context.node && !view.held);
    let (node, state, why) = match (shown, elsewhere) {
        (Some(shown), Some(_)) if shown.here => (context.node, shown.word, shown.why.clone()),
        (shown, Some(view)) => {
            // This reason concerns this side alone: why the guest could not be started here.
            let astray = shown.and_then(|it| it.astray.clone());
            let no_room = shortage.map(|it| errors::guest_fault(&Fault::NoRoom(it)));
            (view.primary, "unknown", no_room.or(astray))
        }
        (Some(shown), None) => {
            let why = shown.why.clone().map(|why| match way_back {
                Some(back) => format!("{why}; {}", back.text),
                None => why,
            });
            (context.node, shown.word, why)
        }
        (None, None) => (context.node, "unknown", None),
    };
    GuestStatus {
        domain: guest.domain.clone(),
        program: (guest.qemu.as_ref()).map(|it| it.program.display().to_string()),
        node: Some(context.config.node_name(node).to_owned()),
        state: state.to_owned(),
        why,
        freezer: shown.and_then(|it| it.freezer).map(str::to_owned),
        pid: shown.and_then(|it| it.pid),
        can_start: shown
            .filter(|it| guest.start_on_failover && it.looked)
            // While libvirt prepares an incoming migration, it answers no question about the domain.
            .filter(|it| it.can_start || known.guest.incoming.is_none())
            .map(|it| it.can_start),
        lacks_memory_bytes: shortage.map(|it| it.needed_bytes - it.free_bytes),
        failed: known.guest.trial.as_ref().and_then(|it| it.failed.clone()),
        takes_back: elsewhere.and_then(|_| takes_back(guest, &known.guest, automation)),
        goes_back: way_back.map(|it| it.goes),
        state_copy: guest.replicate_state.then(|| {
            let copy = &known.guest.state_copy;
            GuestStateStatus {
                current: copy.is_current,
                why: copy.error.clone(),
                overdue: copy.is_overdue,
                replaced: copy.replaced.as_ref().map(|it| it.display().to_string()),
            }
        }),
    }
}

/// Whether this node takes back a guest that does not start on the other node. A drained node does so only while
/// the drain still waits for its guests to run there.
fn takes_back(guest: &GuestConfig, known: &GuestBoard, automation: Automation) -> Option<bool> {
    let shown = known.shown.as_ref().filter(|it| it.looked)?;
    let trial = known.trial.as_ref()?;
    let drained = automation.standby && known.awaited == 0;
    let starts = guest.start_on_failover && shown.can_start && trial.failed.is_none();
    Some(starts && trial.ran && !drained && !automation.keeps_places())
}
