//! `primary --accept-loss`: the operator acknowledges that a promotion may have lost writes. That ends the warning, and
//! allows automatic failback again.
//!
//! Such a promotion marks its view (the voters' agreed record of who is Primary) as lossy. The view keeps that mark, so
//! that clients from before the loss, whose caches may not match the disk, stay locked out (R17). The acceptance is
//! kept only in memory: after a restart the Primary needs a new view anyway, and a Secondary learns of the acceptance
//! from the Primary's status.

use replicator::types::{ResourceId, ViewNumber};
use twinblk_api::{Code, Reply, Verb};

use crate::commands::checks::{find_resource, note_command};
use crate::commands::{Outcome, done, would};
use crate::peer::relay::PeerClient;
use crate::state::board::{Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::state::replicas::serves;
use twinblk_host::rpc::{self, RpcError};
use twinblk_net::request::Asker;

/// Accepts the loss if this node serves the resource, and otherwise forwards the command to the Primary.
pub(crate) fn accept_loss(
    daemon: &Daemon,
    losses: &AcceptedLosses,
    peers: &PeerClient,
    history: &History,
    name: &str,
    asker: Asker,
) -> Outcome {
    let resource = find_resource(daemon, name)?;
    let id = resource.id();
    let (lossy_view, is_served_here) =
        daemon.read(|board| (board.known(id).unaccepted_loss(), serves(board, &resource)));
    let Some(view) = lossy_view else {
        return done(false, format!("{name} is not marked lossy"));
    };
    if is_served_here {
        if asker.is_dry_run {
            return would([format!("{name}: end the mark lossy, and allow failback")]);
        }
        losses.accept(id, view.number);
        let text = format!("{name} is no longer marked lossy");
        let entry = format!("primary --accept-loss: {text}");
        note_command(daemon, history, id, asker, entry);
        return done(true, text);
    }
    let what = format!("{name} stays marked lossy");
    if view.primary != daemon.peer() {
        let report = Code::NobodyServes.error(what, "no node serves it");
        return Err(report.next(format!("twinadm why {name}")));
    }
    // A request is forwarded only once.
    if asker.relayed_by.is_some() {
        let peer = daemon.peer_name();
        let report = Code::NobodyServes.error(what, "that node is not its Primary");
        return Err(report.next(format!(
            "twinadm primary {name} --accept-loss --node {peer}"
        )));
    }
    let resource = name.to_owned();
    let verb = Verb::AcceptLoss { resource };
    if asker.is_dry_run {
        let plan = peers.ask(rpc::dry_run(&verb));
        return Ok(Reply::Plan(Box::new(plan.map_err(RpcError::of_dry_run)?)));
    }
    let reply = peers.ask(rpc::verb(verb))?;
    follow_accepted_losses(daemon, losses, peers);
    Ok(reply.into())
}

/// Learns which losses were accepted on the peer. Asks only while a view of the peer is shown as lossy here.
pub(crate) fn follow_accepted_losses(daemon: &Daemon, losses: &AcceptedLosses, peers: &PeerClient) {
    let lossy: Vec<_> = daemon.read(|board| {
        let views = board
            .resources
            .iter()
            .filter_map(|(id, it)| Some((*id, it.unaccepted_loss()?)));
        views
            .filter(|(_, view)| view.primary == daemon.peer())
            .collect()
    });
    if lossy.is_empty() {
        return;
    }
    let theirs = peers.view(None);
    for (id, view) in lossy {
        let shown = theirs.resource(&daemon.resource_name(id));
        if shown.is_some_and(|shown| {
            shown.is_primary() && shown.view == Some(view.number.0) && !shown.lossy
        }) {
            losses.accept(id, view.number);
        }
    }
}

/// Remembers in which lossy view of each resource an operator has accepted the loss. The `Publisher` is the right to
/// change that entry in the daemon's shared state.
pub(crate) struct AcceptedLosses(Publisher<subject::Losses>);

impl AcceptedLosses {
    pub(crate) fn new(publisher: Publisher<subject::Losses>) -> Self {
        Self(publisher)
    }

    fn accept(&self, id: ResourceId, view: ViewNumber) {
        self.0.publish(|step| *step.loss_accepted(id) = Some(view));
    }
}
