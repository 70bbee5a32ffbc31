//! The data source of `twinadm top`: polls the daemon for its status, and for the history (the logged *decisions*) of
//! the selected resource, and sends the results to the main loop. It runs in its own thread, so that a daemon that
//! hangs cannot block the keyboard.

use std::sync::mpsc::{Receiver, Sender};
use std::time::Duration;

use replicator::types::Role;

use super::LoopEvent;
use crate::client;
use crate::context::Context;
use crate::context::clock::now;
use twinblk_host::rpc;
use twinblk_host::wait::{Unknown, Wait};

/// How often the daemon is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How many decisions are requested.
const DECISIONS: u32 = 20;

/// Polls until the main loop has ended. `selections` delivers the name of the resource whose decisions are wanted.
pub(super) fn run(context: &Context, selections: &Receiver<String>, events: &Sender<LoopEvent>) {
    let mut resource: Option<String> = None;
    let mut due = now();
    loop {
        if now() >= due {
            due = now() + POLL_INTERVAL;
            let event = query_status(context)
                .unwrap_or_else(|error| LoopEvent::NoAnswer(error.to_string()));
            if events.send(event).is_err() {
                return;
            }
        }
        if let Some(resource) = &resource
            && let Ok(report) = client::query_if_running(context, rpc::history(resource, DECISIONS))
            && events.send(LoopEvent::History(report)).is_err()
        {
            return;
        }
        match Wait::new(due.saturating_duration_since(now()))
            .recv(selections)
            .result()
        {
            // If the cursor has moved several times, only the last resource counts.
            Ok(name) => resource = selections.try_iter().last().or(Some(name)),
            Err(Unknown::TimedOut(_)) => {}
            Err(_) => return,
        }
    }
}

fn query_status(context: &Context) -> Result<LoopEvent, rpc::RpcError> {
    let report = client::status_if_running(context)?;
    let status = Box::new(report.for_display());
    // Only the node that serves a guest knows how long its writes take.
    let mut peers = status.resources.iter().flat_map(|resource| &resource.peers);
    let serving = peers.find(|peer| peer.role == Role::Primary);
    let peer = serving.and_then(|peer| client::status_if_running(&context.at(&peer.node)).ok());
    Ok(LoopEvent::Status(status, peer.map(Box::new)))
}
