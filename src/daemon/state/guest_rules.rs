//! What the board knows about `after` and `apart-from`, and why a guest has left this host.

use std::path::PathBuf;
use std::{fs, io};

use replicator::types::ResourceId;

use super::board::BoardState;
use super::settings::Settings;
use crate::daemon::os::state_file;
use twinblk_control::policy::workloads::Separation;
use twinblk_host::config::ResourceConfig;

/// Why a guest has left this host, as long as that matters for its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The host shut down, and wants it back.
    Shutdown,
    /// An operator has moved it to a guest that it is to be apart from.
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

const WORDS: [(Departure, &str); 2] = [
    (Departure::Shutdown, "shutdown\n"),
    (Departure::ByHand, "by-hand\n"),
];

/// One file for each resource, which older versions ignore.
fn directory(settings: &Settings) -> PathBuf {
    settings.state_dir().join("departures")
}

fn file_name(resource: &str) -> String {
    format!("{resource}.reason")
}

/// So that it does not apply to a new resource of the same name.
pub(crate) fn forget_departure(settings: &Settings, resource: &str) {
    fs::remove_file(directory(settings).join(file_name(resource))).ok();
}

pub(super) fn load_departure(settings: &Settings, resource: &str) -> Option<Departure> {
    let text = state_file::read(&directory(settings).join(file_name(resource))).ok()?;
    let (departure, _) = WORDS.iter().find(|(_, word)| *word == text)?;
    Some(*departure)
}

pub(super) fn store_departure(
    settings: &Settings,
    resource: &ResourceConfig,
    departure: Option<Departure>,
) {
    let (directory, name) = (directory(settings), file_name(&resource.name));
    let written = match WORDS.iter().find(|(it, _)| Some(*it) == departure) {
        Some((_, word)) => fs::create_dir_all(&directory)
            .and_then(|()| state_file::replace(&directory, &name, word)),
        None => fs::remove_file(directory.join(name)),
    };
    if let Some(error) = written
        .err()
        .filter(|it| it.kind() != io::ErrorKind::NotFound)
    {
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
    let known = board.resources.get(&id).map(|it| &it.guest);
    guest.is_some_and(|it| !it.after.is_empty())
        && known.is_none_or(|it| {
            it.activation
                .is_none_or(|now| now.number != it.rules.released)
        })
}
