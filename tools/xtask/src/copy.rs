//! A copy of the tree in which some files are changed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::{Outcome, Result, at};

/// Directories that are not copied.
const LEFT_OUT: &[&str] = &["target", ".git", "corpora", "node_modules"];

/// Makes the copy of `root` at `copy`, with these texts in place of their files, or updates it. Only files that differ
/// are written, so that cargo builds no others again; returns their paths.
pub(crate) fn update(
    root: &Path,
    copy: &Path,
    changed: &BTreeMap<String, String>,
) -> Result<Vec<String>> {
    let (mut there, mut written) = (BTreeSet::new(), Vec::new());
    for path in files(root) {
        let bytes = match changed.get(&path) {
            Some(text) => text.clone().into_bytes(),
            None => fs::read(root.join(&path)).map_err(at(&path))?,
        };
        if write_if_new(&copy.join(&path), &bytes)? {
            written.push(path.clone());
        }
        there.insert(path);
    }
    for path in files(copy).into_iter().filter(|path| !there.contains(path)) {
        fs::remove_file(copy.join(&path)).map_err(at(&path))?;
    }
    Ok(written)
}

/// The text of a file of the tree.
pub(crate) fn text_of(root: &Path, path: &str) -> Result<String> {
    fs::read_to_string(root.join(path)).map_err(at(&path))
}

fn write_if_new(path: &Path, bytes: &[u8]) -> Outcome {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(false);
    }
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)
        .and_then(|()| fs::write(path, bytes))
        .map_err(at(&path))?;
    Ok(true)
}

/// Every file below `top`, as a path relative to it.
pub(crate) fn files(top: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut waiting = vec![PathBuf::from(top)];
    while let Some(dir) = waiting.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let path = entry.path();
            if LEFT_OUT.iter().any(|name| entry.file_name() == *name) {
                continue;
            }
            if path.is_dir() {
                waiting.push(path);
            } else if let Ok(path) = path.strip_prefix(top) {
                found.push(path.to_string_lossy().into_owned());
            }
        }
    }
    found.sort();
    found
}
