//! The state of the rules between guests, and the durable record of why a guest has left this host.
//!
//! `after` delays the start of a guest until other guests run. `apart-from` keeps guests on different hosts. Background
//! monitors evaluate both rules, and publish one [`RulesBoard`] for each resource on the *board*, the state that the
//! daemon's threads share ([`BoardState`]). An *activation* is one numbered period in which this node is Primary;
//! `after` is evaluated anew for each.

use replicator::types::ResourceId;

use super::board::BoardState;
use super::daemon::Daemon;
use twinblk_host::config::ResourceConfig;
use twinblk_os::state_file::{Format, Kind, OnDamage, OnFull, StateFile};
use twinblk_policy::workloads::Separation;

/// Why a guest has left this host. The reason decides whether the guest is moved automatically, and the placement
/// monitor clears it once it no longer applies, for example when the guest is back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The guest was evacuated for a shutdown of this host, which asks the peer to move it back afterwards.
    Shutdown,
    /// An operator has moved it to the host of a guest that `apart-from` names, which overrules that rule.
    ByHand,
}

/// The current state of both rules for one resource's guest, as published on the board.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RulesBoard {
    /// Number of the newest activation in which `after` lets the guest start.
    pub(crate) released: u64,
    /// The guests that must run before this guest starts.
    pub(crate) waits_for: Vec<String>,
    /// Set while the guest runs here together with a guest that `apart-from` names. Says whether it will move.
    pub(crate) separation: Option<Separation>,
    /// The in-memory copy of the stored reason why the guest has left this host.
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

/// The state file with the departure reason of `resource`. Older versions ignore these files.
pub(super) fn departure_file(daemon: &Daemon, resource: &str) -> StateFile<Departure> {
    let name = format!("departures/{resource}.reason");
    Kind::new(Format::new(text, parse), OnDamage::SetAside, OnFull::Fail)
        .at(daemon.state_dir(), &name)
}

/// Deletes the stored departure reason of a removed resource, so that a new resource of the same name does not inherit
/// it.
pub(crate) fn forget_departure(daemon: &Daemon, resource: &str) {
    departure_file(daemon, resource).remove().ok();
}

/// Whether `after` keeps the resource's guest from starting. A guest with that rule is held until the monitor has
/// released it for the current activation.
pub(crate) fn is_held(
    board: &BoardState,
    id: ResourceId,
    resource: Option<&ResourceConfig>,
) -> bool {
    let guest = resource.and_then(|resource| resource.guest.as_ref());
    let known = &board.known(id).guest;
    guest.is_some_and(|guest| !guest.after.is_empty())
        && (known.activation).is_none_or(|now| now.number != known.rules.released)
}
