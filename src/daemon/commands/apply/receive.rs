//! The side of the node that gets files. It takes all that are offered or none, and none from the arbitrator.

use std::collections::BTreeSet;
use std::{fs, io};

use replicator::admin::{ErrorId, ErrorReport, FileChange, Response};
use replicator::types::NodeId;

use super::files::{self, CLUSTER_FILE, Texts};
use crate::daemon::commands::Outcome;
use crate::daemon::commands::node::adjust::adjust;
use crate::daemon::net::request::Asker;
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::quorum::handle::QuorumHandle;
use crate::daemon::shard::api::Shards;
use crate::daemon::state::board::Board;
use crate::daemon::state::file_ledger::{Direction, FileStates, digest, note_agreed};
use crate::daemon::state::settings::Settings;
use crate::host::files::sync_parent;
use crate::host::output_file::replace_text;

/// Describes this node's files to the node that asks.
pub(crate) fn list_files(settings: &Settings, asker: Asker) -> Outcome {
    let other = asker.relayed_by.unwrap_or_else(|| settings.node());
    let files = files::states(settings, &files::read(settings)?, other);
    Ok(Response::Files { files })
}

/// Fetches the files that the asking node offers, writes them, and adjusts what they define.
pub(crate) fn fetch_files(
    settings: &Settings,
    board: &Board,
    quorum: &QuorumHandle,
    shards: &Shards,
    peers: &PeerClient,
    asker: Asker,
) -> Outcome {
    let Some(sender) = asker.relayed_by.filter(|it| it.is_data()) else {
        let (what, why) = ("no files are taken", "only a data node may send them");
        return Err(ErrorReport::new(ErrorId::Permission, what, why).next("twinadm apply"));
    };
    let theirs = files::ask_for_states(settings, peers, sender)?;
    let (before, after) = take(settings, board, sender, &theirs)?;
    let offered = |name: &String| theirs.get(name).is_some_and(|it| it.offer.is_some());
    let is_applied = |(name, text): (&String, &String)| {
        let offer = theirs.get(name).and_then(|it| it.offer.as_ref());
        offer.is_some_and(|it| it.text.as_ref() == Some(text))
    };
    if after.iter().all(is_applied) {
        return adjust(settings, board, quorum, shards, None, false);
    }
    // The other files may have edits that nobody has applied yet.
    let defined = |texts: &Texts| -> Vec<String> {
        let texts = texts.iter().filter(|(name, _)| offered(name));
        texts.flat_map(|it| files::resources_in(it.1)).collect()
    };
    let mut resources = BTreeSet::from_iter(defined(&before));
    resources.retain(|it| settings.resources().named(it).is_some());
    resources.extend(defined(&after));
    let mut all = Vec::new();
    for name in resources.iter().filter(|_| settings.node().is_data()) {
        let adjusted = adjust(settings, board, quorum, shards, Some(name), false)?;
        if let Response::Adjusted { changes, .. } = adjusted {
            all.extend(changes);
        }
    }
    Ok(Response::Adjusted {
        changes: all,
        dry_run: false,
    })
}

/// Writes what is offered. Returns this node's files before and after.
fn take(
    settings: &Settings,
    board: &Board,
    sender: NodeId,
    theirs: &FileStates,
) -> Result<(Texts, Texts), ErrorReport> {
    let alone = settings.lock_for_adjust();
    let before = files::read(settings)?;
    let ours = files::states(settings, &before, sender);
    let (mut after, mut writes, mut conflicts) = (before.clone(), Vec::new(), Vec::new());
    for (name, file) in theirs {
        let own = ours.get(name).cloned().unwrap_or_default();
        let Some(offer) = file.offer.as_ref().filter(|_| own.text != file.text) else {
            continue;
        };
        let is_forced = offer.replaces == Some(digest(own.text.as_deref()));
        match files::direction_of_offer(offer, file, &own) {
            Direction::Same => continue,
            Direction::Send => {}
            _ if is_forced => {}
            Direction::Take => continue,
            Direction::Conflict => conflicts.push(name.clone()),
        }
        match &offer.text {
            Some(text) => after.insert(name.clone(), text.clone()),
            None => after.remove(name),
        };
        let (name, from, to) = (name.clone(), own.text, offer.text.clone());
        writes.push((FileChange { name, from, to }, is_forced));
    }
    if !conflicts.is_empty() {
        return Err(conflict(settings, sender, &conflicts));
    }
    let is_written = |name: &str| writes.iter().any(|(it, _)| it.name == name);
    if !writes.is_empty() {
        files::check(settings, board, &after, is_written)?;
    }
    // After a crash in between, a resource that moves to another file is defined twice rather than not at all.
    writes.sort_by_key(|(it, _)| (it.to.is_none(), it.from.is_some()));
    for (change, is_forced) in &writes {
        write(settings, change, *is_forced).map_err(|error| {
            let what = format!("{} cannot be written on {}", change.name, settings.name());
            ErrorReport::new(ErrorId::DirectoryUnusable, what, error.to_string())
                .next("let the daemon there write to its configuration directory, or copy the file by hand")
        })?;
        let from = settings.node_name(sender);
        tracing::info!("apply: {} is now as on {from}", change.name);
    }
    if settings.node().is_data() {
        files::note_versions(settings);
        note_taken(settings, sender, theirs, &after, &writes);
    }
    drop(alone);
    Ok((before, after))
}

fn note_taken(
    settings: &Settings,
    sender: NodeId,
    theirs: &FileStates,
    texts: &Texts,
    writes: &[(FileChange, bool)],
) {
    let noted = settings.ledger().update(|nodes| {
        for (name, file) in theirs {
            let text = texts.get(name);
            let applied = file.offer.as_ref().map(|it| it.text.as_ref());
            if applied == Some(text) || file.text.as_ref() == text {
                let own = nodes[sender.index()].entry(name.clone()).or_default();
                note_agreed(own, text.map(String::as_str));
            }
        }
        for (change, _) in writes {
            let own = nodes[sender.index()].entry(change.name.clone());
            own.or_default().offer = None;
        }
        // The sender may be gone when the arbitrator returns.
        let has_arbitrator = settings.config().arbitrator().is_some();
        if has_arbitrator && writes.iter().any(|(it, _)| it.name == CLUSTER_FILE) {
            let own = nodes[NodeId::ARBITRATOR.index()].entry(CLUSTER_FILE.to_owned());
            own.or_default().offer = theirs.get(CLUSTER_FILE).and_then(|it| it.offer.clone());
        }
    });
    if let Err(error) = noted {
        tracing::warn!(%error, "the versions of the configuration files cannot be recorded");
    }
}

fn write(settings: &Settings, change: &FileChange, is_forced: bool) -> io::Result<()> {
    let path = settings.config_dir().join(&change.name);
    if let Some(directory) = path.parent().filter(|it| !it.exists()) {
        fs::create_dir(directory)?;
        sync_parent(directory)?;
    }
    if is_forced && change.from.is_some() {
        fs::copy(&path, path.with_extension("toml.replaced~"))?;
    }
    match &change.to {
        Some(text) => replace_text(&path, text),
        None => fs::remove_file(&path).and_then(|()| sync_parent(&path)),
    }
}

/// The error for files that were edited both here and on `other`.
pub(super) fn conflict(settings: &Settings, other: NodeId, names: &[String]) -> ErrorReport {
    let (own, other) = (settings.name(), settings.node_name(other));
    let why = format!("{} was edited on both {own} and {other}", names.join(", "));
    ErrorReport::new(ErrorId::FilesConflict, "the files are not applied", why)
}
