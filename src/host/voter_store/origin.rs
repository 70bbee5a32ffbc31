//! Recognises a voter store (the file with this node's quorum votes) that is a copy, as after a restore of `/var/lib`
//! by tar or rsync.
//!
//! Such a store has forgotten its later votes, and could give a resource to a stale replica. A note beside the store
//! says which file it was at the last start. A backup carries the note along, but not the file's inode and birth time.

use std::fs::{self, File};
use std::path::Path;

use replicator::types::VoterId;

use crate::disk_identity;
use crate::files::replace_private;

/// The note's name in the state directory.
pub const ORIGIN_FILE: &str = "voter-store.origin";

/// Whether the note says that the store of `voter` was another file. A store without a note is from an earlier release,
/// or its administrator has removed the note to vouch for it. A note with another `voter` id is about an earlier store,
/// and is ignored.
pub(super) fn is_copy(dir: &Path, store: &File, voter: VoterId) -> bool {
    let noted = fs::read_to_string(dir.join(ORIGIN_FILE)).unwrap_or_default();
    noted.starts_with(&prefix(voter)) && note(store, voter).is_some_and(|now| now != noted)
}

/// Writes the note for the open `store`, if it has changed. A failure is ignored, since a full disk must not keep a
/// voter from starting; the next start tries again.
pub(super) fn record(dir: &Path, store: &File, voter: VoterId) {
    let path = dir.join(ORIGIN_FILE);
    if let Some(note) = note(store, voter)
        && fs::read_to_string(&path).ok().as_ref() != Some(&note)
    {
        replace_private(&path, note).ok();
    }
}

/// The text of the note: the store's random id `voter`, and its file's inode and birth time. `None` on a filesystem
/// whose files have no lasting identity.
fn note(store: &File, voter: VoterId) -> Option<String> {
    let identity = disk_identity::of(store);
    identity
        .is_known()
        .then(|| format!("{}{identity}\n", prefix(voter)))
}

fn prefix(voter: VoterId) -> String {
    format!("voter {:x}: ", voter.0)
}
