//! Disks that an operator declared equal (`create-md --assume-clean`). Before the first Primary serves, both must
//! have been declared so, for the same data. Otherwise everything would be copied although the operator was promised
//! that nothing is.
//!
//! The replication engines compare the declarations when they connect, and report an `Equality`. So `primary` waits
//! briefly for that first connection. A planned move is refused until a verify has confirmed the declaration.

use replicator::engine::Equality;
use replicator::types::ConnectionState;
use twinblk_api::{Code, ErrorReport};

use crate::commands::local::Local;
use crate::state::board::BoardState;
use crate::state::guest_state::is_heard;
use twinblk_host::wait::Timeout;

/// What is known of the peer of a new resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerContact {
    /// The wait is over: the replicas have compared their declarations, or no connection is expected.
    Over(Equality),
    /// The peer's replica may connect at any moment.
    Awaited,
    /// By its last heartbeat, the peer does not have the resource up.
    Unlikely,
}

/// Refuses the first Primary of a resource if only one replica was declared equal, or if both were and they are
/// not.
pub(crate) fn check_assume_clean_matches(local: Local<'_>) -> Result<(), ErrorReport> {
    let Some(equality) = await_equality(local) else {
        return Ok(());
    };
    let (name, node) = (local.name(), local.node_name());
    let peer = local.peer_name();
    let create = format!("twinadm create-md {name} --force");
    let recreate_steps =
        |on: &str, order: &str| format!("on {on}: twinadm down {name}; {order}; twinadm up {name}");
    let (why, next) = match equality {
        Equality::Known | Equality::Assumed => return Ok(()),
        // Only one node's replica is declared equal.
        Equality::SaidOfOne(declared_node) => {
            let declared_node = local.daemon.node_name(declared_node);
            let other = if declared_node == node { peer } else { node };
            let why = format!(
                "{declared_node} was set up as if both disks were equal (--assume-clean), but {other} was not, or a guest \
                 has written to its disk since"
            );
            let equal = recreate_steps(other, &format!("{create} --assume-clean"));
            let copy = recreate_steps(declared_node, &create);
            (
                why,
                vec![
                    format!("if they are equal, and no guest has written to either since, {equal}"),
                    format!("otherwise, {copy}"),
                ],
            )
        }
        Equality::Different => {
            let why = format!(
                "{node} and {peer} were both set up as if their disks were equal, but they are not: one was \
                 written to since, or has another size"
            );
            let next = vec![
                format!(
                    "to copy one disk over the other, {}",
                    recreate_steps(node, &create)
                ),
                format!("and {}", recreate_steps(peer, &create)),
            ];
            (why, next)
        }
    };
    // Only the operator knows which disk has the good data. It need not be that of the node that got the order.
    let overwrites = format!(
        "then, only on the node whose disk has the good data, since it is copied over the disk of the other \
         node: twinadm primary {name} --force"
    );
    let what = format!("{node} may not become Primary for {name}");
    let report = Code::EqualityDoubtful.error(what, why);
    let next = next.into_iter().chain([overwrites]);
    Err(report.steps(next))
}

/// Refuses to make a copy Primary that was only declared equal and never compared. If it is not equal, guests
/// would continue on other data, and the next comparison would copy these over the good ones.
pub(crate) fn check_compared(local: Local<'_>) -> Result<(), ErrorReport> {
    if !local.engine(|engine| engine.equality == Equality::Assumed) {
        return Ok(());
    }
    let (name, node) = (local.name(), local.node_name());
    let peer = local.peer_name();
    let what = format!("{name} stays on {node} until both copies are compared");
    let why = format!(
        "{peer}'s copy was only declared equal (create-md --assume-clean), and was not compared yet"
    );
    Err(Code::NotCompared
        .error(what, why)
        .next(format!("twinadm verify {name} --wait"))
        .next("then run this command again"))
}

/// Waits until the replicas have connected, or are not expected to. `None` if that stays open.
fn await_equality(local: Local<'_>) -> Option<Equality> {
    let over = |board: &BoardState| match peer_contact(local, board) {
        PeerContact::Over(equality) => Some(equality),
        PeerContact::Awaited | PeerContact::Unlikely => None,
    };
    // The peer's last heartbeat may be older than the command, so a short wait is always needed.
    let soon = local.daemon.wait(Timeout::Brief.get() / 2, over);
    let wait_longer = || match local.daemon.read(|board| peer_contact(local, board)) {
        // Only a replica that was declared equal waits for a peer that seems not to have the resource up.
        PeerContact::Unlikely if !local.engine(|it| it.equality == Equality::Assumed) => None,
        _ => local.daemon.wait(Timeout::Thread, over),
    };
    soon.or_else(wait_longer)
}

fn peer_contact(local: Local<'_>, board: &BoardState) -> PeerContact {
    let id = local.id();
    let (Some(controller), Some(shard)) = (board.controller_state(id), board.shard_state(id))
    else {
        return PeerContact::Awaited;
    };
    let is_connecting = shard.engine.connection == ConnectionState::Connecting;
    match controller.peer {
        // A view (the voters' record of the Primary) exists, so this is not the first promotion and the declarations no
        // longer matter.
        _ if controller.view.is_some() => PeerContact::Over(Equality::Known),
        _ if !is_connecting || !is_heard(board, local.daemon.peer()) => {
            PeerContact::Over(shard.engine.equality)
        }
        Some(peer) if peer.up => PeerContact::Awaited,
        _ => PeerContact::Unlikely,
    }
}
