//! The side of the node that gets files. It takes all that are offered or none, and none from the arbitrator.

use std::collections::BTreeSet;

use replicator::types::{NodeId, ResourceId};
use twinblk_api::{Code, ConfigChange, ErrorReport, FileChange, FileOffer, Reply};

use super::files::{self, CLUSTER_FILE, Texts};
use crate::commands::node::adjust::{Adjuster, Selection, adjust_selected};
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::state::board::Board;
use crate::state::file_ledger::{Direction, FileStates, digest, note_agreed, note_version};
use crate::state::settings::Settings;
use twinblk_host::config_editor::keep_copy;
use twinblk_host::config_editor::{ConfigEditor, EditError};
use twinblk_net::request::Asker;

/// Describes this node's files to the node that asks.
pub(crate) fn list_files(settings: &Settings, asker: Asker) -> Outcome {
    let other = asker.relayed_by.unwrap_or_else(|| settings.node());
    let files = files::states(settings, &files::read(settings)?, other);
    Ok(Reply::Files { files })
}

fn sender(asker: Asker) -> Result<NodeId, ErrorReport> {
    asker.relayed_by.filter(|it| it.is_data()).ok_or_else(|| {
        let (what, why) = ("no files are taken", "only a data node may send them");
        ErrorReport::new(Code::Permission, what, why).next("twinadm apply")
    })
}

/// Refuses as [`fetch_files`] would if the asking node applied its present files. Changes nothing.
pub(crate) fn check_files(
    settings: &Settings,
    board: &Board,
    peers: &PeerClient,
    resource: Option<&str>,
    force: bool,
    asker: Asker,
) -> Outcome {
    let sender = sender(asker)?;
    if settings.node().is_data() {
        // Otherwise the sender would learn of a script's lock only after it has put its own files in force.
        drop(ConfigEditor::lock(settings.config_dir()).map_err(|it| not_written(settings, it))?);
    }
    let mut theirs = files::ask_for_states(settings, peers, sender)?;
    let before = files::read(settings)?;
    for name in before
        .keys()
        .filter(|it| force && files::is_shared(it, [settings.node(), sender]))
    {
        theirs.entry(name.clone()).or_default();
    }
    for (name, file) in &mut theirs {
        if files::is_asked(resource, file.text.as_ref()) {
            // As the sender will, so that a return to an older text counts as the newest version.
            note_version(file, file.text.clone().as_deref());
            let replaces = force.then(|| digest(before.get(name).map(String::as_str)));
            file.offer = Some(FileOffer {
                text: file.text.clone(),
                replaces,
            });
        }
    }
    let (after, _) = merge(settings, sender, &before, &theirs)?;
    files::check(settings, board, &after, |name| {
        is_applied(&theirs, name, &after)
    })?;
    done(false, format!("{} would take the files", settings.name()))
}

/// Whether `texts` has the offered version of a file.
fn is_applied(theirs: &FileStates, name: &str, texts: &Texts) -> bool {
    let offer = theirs.get(name).and_then(|it| it.offer.as_ref());
    offer.is_some_and(|it| it.text.as_ref() == texts.get(name))
}

/// Fetches the files that the asking node offers, writes them, and adjusts what they define.
pub(crate) fn fetch_files(
    adjuster: Adjuster<'_>,
    peers: &PeerClient,
    asker: Asker,
) -> Result<Vec<ConfigChange>, ErrorReport> {
    let settings = adjuster.settings;
    let sender = sender(asker)?;
    let theirs = files::ask_for_states(settings, peers, sender)?;
    let (before, after) = take(settings, adjuster.board, sender, &theirs)?;
    let offered = |name: &String| theirs.get(name).is_some_and(|it| it.offer.is_some());
    if after.keys().all(|name| is_applied(&theirs, name, &after)) {
        return adjust_selected(adjuster, &Selection::All, false);
    }
    // The other files may have edits that nobody has applied yet.
    let defined = |texts: &Texts| -> Vec<String> {
        let texts = texts.iter().filter(|(name, _)| offered(name));
        texts.flat_map(|it| files::resources_in(it.1)).collect()
    };
    let mut resources = BTreeSet::from_iter(defined(&before));
    resources.retain(|it| {
        settings
            .resources()
            .with_id(ResourceId::of_name(it))
            .is_some()
    });
    resources.extend(defined(&after));
    resources.retain(|_| settings.node().is_data());
    let cluster = is_applied(&theirs, CLUSTER_FILE, &after);
    adjust_selected(adjuster, &Selection::Only { cluster, resources }, false)
}

/// Files to write, each with whether `--force` gives up an edit for it.
type Writes = Vec<(FileChange, bool)>;

/// The files that result from the offers.
fn merge(
    settings: &Settings,
    sender: NodeId,
    before: &Texts,
    theirs: &FileStates,
) -> Result<(Texts, Writes), ErrorReport> {
    let ours = files::states(settings, before, sender);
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
    Ok((after, writes))
}

/// Writes what is offered. Returns this node's files before and after.
fn take(
    settings: &Settings,
    board: &Board,
    sender: NodeId,
    theirs: &FileStates,
) -> Result<(Texts, Texts), ErrorReport> {
    // First, so that no `adjust` waits for another process.
    let editor =
        ConfigEditor::lock(settings.config_dir()).map_err(|it| not_written(settings, it))?;
    let alone = settings.lock_for_adjust();
    let before = files::read(settings)?;
    let (after, mut writes) = merge(settings, sender, &before, theirs)?;
    if !writes.is_empty() {
        files::check(settings, board, &after, |name| {
            before.get(name) != after.get(name)
        })?;
    }
    // After a crash in between, a resource that moves to another file is defined twice rather than not at all.
    writes.sort_by_key(|(it, _)| (it.to.is_none(), it.from.is_some()));
    for (change, is_forced) in &writes {
        write(settings, &editor, change, *is_forced).map_err(|it| not_written(settings, it))?;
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

fn write(
    settings: &Settings,
    editor: &ConfigEditor,
    change: &FileChange,
    is_forced: bool,
) -> Result<(), EditError> {
    let path = settings.config_dir().join(&change.name);
    if is_forced && change.from.is_some() {
        keep_copy(editor, &path)?;
    }
    match &change.to {
        Some(text) => editor.write(&path, text),
        None => editor.remove(&path),
    }
}

fn not_written(settings: &Settings, error: EditError) -> ErrorReport {
    let what = format!("{error} on {}", settings.name());
    match error {
        EditError::Io { source, .. } => ErrorReport::new(
            Code::DirectoryUnusable,
            what,
            source.to_string(),
        )
        .next(
            "let the daemon there write to its configuration directory, or copy the file by hand",
        ),
        locked => ErrorReport {
            what,
            ..locked.into()
        },
    }
}

/// The error for files that were edited both here and on `other`.
pub(super) fn conflict(settings: &Settings, other: NodeId, names: &[String]) -> ErrorReport {
    let (own, other) = (settings.name(), settings.node_name(other));
    let why = format!("{} was edited on both {own} and {other}", names.join(", "));
    ErrorReport::new(Code::FilesConflict, "the files are not applied", why)
}
