//! The state of the rules between guests, and the durable record of why a guest has left this host.
//!
//! `after` delays the start of a guest until other guests run. `apart-from` keeps guests on different hosts. Background
//! monitors evaluate both rules, and publish a [`RulesBoard`] in the daemon's shared state. An *activation* is one
//! numbered period in which this node is Primary; `after` is evaluated anew for each.

use replicator::types::ResourceId;

use super::board::BoardState;
use super::daemon::Daemon;
use twinblk_host::config::ResourceConfig;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile};
use twinblk_policy::workloads::Separation;

/// Why a guest has left this host, as long as that matters for its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The host shut down, and wants it back.
    Shutdown,
    /// An operator has moved it to the host of a guest that `apart-from` names, which overrules that rule.
    ByHand,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RulesBoard {
    /// Number of the newest activation in which `after` lets the guest start.
    pub(crate) released: u64,
    /// The guests that its start waits for.
    pub(crate) waits_for: Vec<String>,
    /// Set while it runs here beside a guest that it is to be apart from.
    pub(crate) separation: Option<Separation>,
    pub(crate) departure: Option<Departure>,
}

fn text(departure: &Departure) -> String {
    match departure {
        Departure::Shutdown => "shutdown\n".to_owned(),
        Departure::ByHand => "by-hand\n".to_owned(),
    }
}

fn parse(written: &str) -> Option<Departure> {
    [Departure::Shutdown, Departure::ByHand]
        .into_iter()
        .find(|departure| text(departure) == written)
}

/// One file for each resource, which older versions ignore.
fn file(daemon: &Daemon, resource: &str) -> StateFile<Departure> {
    let name = format!("departures/{resource}.reason");
    Kind::new(Format::new(text, parse), OnDamage::SetAside, OnFull::Fail)
        .at(daemon.state_dir(), &name)
}

/// So that it does not apply to a new resource of the same name.
pub(crate) fn forget_departure(daemon: &Daemon, resource: &str) {
    file(daemon, resource).remove().ok();
}

/// An unknown reason counts as an operator's choice, which causes no move.
pub(super) fn load_departure(daemon: &Daemon, resource: &str) -> Option<Departure> {
    file(daemon, resource).load(|| Departure::ByHand)
}

pub(super) fn store_departure(
    daemon: &Daemon,
    resource: &ResourceConfig,
    departure: Option<Departure>,
) {
    if let Err(error) = file(daemon, &resource.name).set(departure.as_ref()) {
        tracing::warn!(%error, resource = resource.name, "why its guest has left is kept in memory only");
    }
}

/// Whether `after` keeps the resource's guest from starting. It does until the monitor has seen this activation.
pub(crate) fn is_held(
    board: &BoardState,
    id: ResourceId,
    resource: Option<&ResourceConfig>,
) -> bool {
    let guest = resource.and_then(|it| it.guest.as_ref());
    let known = &board.known(id).guest;
    guest.is_some_and(|it| !it.after.is_empty())
        && (known.activation).is_none_or(|now| now.number != known.rules.released)
}
