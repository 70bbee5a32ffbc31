//! The receiving side of `twinadm apply`, which copies one node's configuration files to the others.
//!
//! The sender records each applied text as an *offer*. It first asks this node to [`check_files`], and then to
//! [`fetch_files`]. This node compares the offers with its *ledger*, the digests of each file's versions since both
//! nodes last agreed, to find files that were edited on both. It writes all offered files or none, and then *adjusts*:
//! puts them into force. It never takes files from the arbitrator.

use std::collections::BTreeSet;

use replicator::types::NodeId;
use twinblk_api::{Code, ConfigChange, ErrorReport, FileChange, FileOffer, Reply};

use super::files::{self, CLUSTER_FILE, Texts};
use crate::commands::node::adjust::{Adjuster, Selection, adjust_selected};
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::state::daemon::Daemon;
use crate::state::file_ledger::{Direction, FileStates, digest, note_agreed, note_version};
use twinblk_host::config_editor::{ConfigEditor, EditError, keep_copy};
use twinblk_net::request::Asker;

/// Describes this node's files to the node that asks.
pub(crate) fn list_files(daemon: &Daemon, asker: Asker) -> Outcome {
    let other = asker.relayed_by.unwrap_or_else(|| daemon.node());
    let files = files::states(daemon, &files::read(daemon)?, other);
    Ok(Reply::Files { files })
}

/// The data node that has sent the request. Refuses local clients and the arbitrator.
fn sender(asker: Asker) -> Result<NodeId, ErrorReport> {
    asker.relayed_by.filter(|it| it.is_data()).ok_or_else(|| {
        let (what, why) = ("no files are taken", "only a data node may send them");
        Code::Permission.error(what, why).next("twinadm apply")
    })
}

/// Refuses as [`fetch_files`] would if the asking node applied its present files. Changes nothing.
pub(crate) fn check_files(
    daemon: &Daemon,
    peers: &PeerClient,
    resource: Option<&str>,
    force: bool,
    asker: Asker,
) -> Outcome {
    let sender = sender(asker)?;
    if daemon.node().is_data() {
        // Test the lock on the configuration directory now. If another process holds it, the sender must learn that
        // before it puts its own files into force.
        drop(ConfigEditor::lock(daemon.config_dir()).map_err(|it| write_error(daemon, it))?);
    }
    let mut theirs = files::ask_for_states(daemon, peers, sender)?;
    let before = files::read(daemon)?;
    for name in before
        .keys()
        .filter(|it| force && files::is_shared(it, [daemon.node(), sender]))
    {
        theirs.entry(name.clone()).or_default();
    }
    for (name, file) in &mut theirs {
        if files::is_asked(resource, file.text.as_ref()) {
            // Simulate the version and the offer that the sender will record, so that a return to an older text counts
            // as the newest version.
            note_version(file, file.text.clone().as_deref());
            let replaces = force.then(|| digest(before.get(name).map(String::as_str)));
            file.offer = Some(FileOffer {
                text: file.text.clone(),
                replaces,
            });
        }
    }
    let (after, _) = merge(daemon, sender, &before, &theirs)?;
    files::check(daemon, &after, |name| is_applied(&theirs, name, &after))?;
    done(false, format!("{} would take the files", daemon.name()))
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
    let daemon = adjuster.daemon;
    let sender = sender(asker)?;
    let theirs = files::ask_for_states(daemon, peers, sender)?;
    let (before, after) = write_offered_files(daemon, sender, &theirs)?;
    let offered = |name: &String| theirs.get(name).is_some_and(|it| it.offer.is_some());
    if after.keys().all(|name| is_applied(&theirs, name, &after)) {
        return adjust_selected(adjuster, &Selection::All, false);
    }
    // Adjust only what the offered files define or used to define. Other files may have edits that nobody has applied.
    let defined = |texts: &Texts| -> Vec<String> {
        let texts = texts.iter().filter(|(name, _)| offered(name));
        texts.flat_map(|it| files::resources_in(it.1)).collect()
    };
    let mut resources = BTreeSet::from_iter(defined(&before));
    resources.retain(|name| daemon.resources().named(name).is_some());
    resources.extend(defined(&after));
    resources.retain(|_| daemon.node().is_data());
    let cluster = is_applied(&theirs, CLUSTER_FILE, &after);
    adjust_selected(adjuster, &Selection::Only { cluster, resources }, false)
}

/// Files to write, each with whether `--force` lets it overwrite a local edit.
type Writes = Vec<(FileChange, bool)>;

/// Applies the sender's offers to this node's files `before`, in memory. Returns the resulting files and the writes
/// that lead there. Fails if a file was edited on both nodes, unless its offer is forced.
fn merge(
    daemon: &Daemon,
    sender: NodeId,
    before: &Texts,
    theirs: &FileStates,
) -> Result<(Texts, Writes), ErrorReport> {
    let ours = files::states(daemon, before, sender);
    let (mut after, mut writes, mut conflicts) = (before.clone(), Vec::new(), Vec::new());
    for (name, file) in theirs {
        let own = ours.get(name).cloned().unwrap_or_default();
        let Some(offer) = file.offer.as_ref().filter(|_| own.text != file.text) else {
            continue;
        };
        // `--force` covers only the version that the sender saw here, and no later edit.
        let is_forced = offer.replaces == Some(digest(own.text.as_deref()));
        // The direction is the sender's: `Send` means that its version is newer, and `Take` that ours is.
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
        return Err(conflict(daemon, sender, &conflicts));
    }
    Ok((after, writes))
}

/// Writes what is offered. Returns this node's files before and after.
fn write_offered_files(
    daemon: &Daemon,
    sender: NodeId,
    theirs: &FileStates,
) -> Result<(Texts, Texts), ErrorReport> {
    // Take the directory's lock before the daemon's, so that no `adjust` is blocked while this waits for another
    // process.
    let editor = ConfigEditor::lock(daemon.config_dir()).map_err(|it| write_error(daemon, it))?;
    let alone = daemon.lock_for_adjust();
    let before = files::read(daemon)?;
    let (after, mut writes) = merge(daemon, sender, &before, theirs)?;
    if !writes.is_empty() {
        files::check(daemon, &after, |name| before.get(name) != after.get(name))?;
    }
    // Create, then change, then delete: after a crash in between, a resource that moves to another file is defined
    // twice rather than not at all.
    writes.sort_by_key(|(it, _)| (it.to.is_none(), it.from.is_some()));
    for (change, is_forced) in &writes {
        write(daemon, &editor, change, *is_forced).map_err(|it| write_error(daemon, it))?;
        let from = daemon.node_name(sender);
        tracing::info!("apply: {} is now as on {from}", change.name);
    }
    if daemon.node().is_data() {
        files::note_versions(daemon);
        record_received_files(daemon, sender, theirs, &after, &writes);
    }
    drop(alone);
    Ok((before, after))
}

/// Records in the ledger which files now agree with the sender's, and offers a new `twinblk.toml` to the arbitrator.
fn record_received_files(
    daemon: &Daemon,
    sender: NodeId,
    theirs: &FileStates,
    texts: &Texts,
    writes: &[(FileChange, bool)],
) {
    files::update_ledger(daemon, |nodes| {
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
        // Offer the file to the arbitrator from here, too: the sender may be down when an absent arbitrator returns.
        let has_arbitrator = daemon.config().arbitrator().is_some();
        if has_arbitrator && writes.iter().any(|(it, _)| it.name == CLUSTER_FILE) {
            let own = nodes[NodeId::ARBITRATOR.index()].entry(CLUSTER_FILE.to_owned());
            own.or_default().offer = theirs.get(CLUSTER_FILE).and_then(|it| it.offer.clone());
        }
    });
}

/// Writes or removes one file. Keeps a backup copy of a local edit that `--force` overwrites.
fn write(
    daemon: &Daemon,
    editor: &ConfigEditor,
    change: &FileChange,
    is_forced: bool,
) -> Result<(), EditError> {
    let path = daemon.config_dir().join(&change.name);
    if is_forced && change.from.is_some() {
        keep_copy(editor, &path)?;
    }
    match &change.to {
        Some(text) => editor.write(&path, text),
        None => editor.remove(&path),
    }
}

fn write_error(daemon: &Daemon, error: EditError) -> ErrorReport {
    let what = format!("{error} on {}", daemon.name());
    match error {
        EditError::Io { source, .. } => Code::DirectoryUnusable.error(
            what,
            source.to_string())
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
pub(super) fn conflict(daemon: &Daemon, other: NodeId, names: &[String]) -> ErrorReport {
    let (own, other) = (daemon.name(), daemon.node_name(other));
    let why = format!("{} was edited on both {own} and {other}", names.join(", "));
    Code::FilesConflict.error("the files are not applied", why)
}
