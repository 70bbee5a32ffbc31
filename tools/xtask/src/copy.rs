//! A copy of the tree in which some files are changed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::{Result, files, run};

/// Directories that are not copied.
const LEFT_OUT: &[&str] = &["target", ".git", "corpora", "node_modules"];

/// Makes the copy of `root` at `copy`, with these texts in place of their files, or updates it. Only files that differ
/// are written, so that cargo builds no others again; returns their paths.
pub(crate) fn update(
    root: &Path,
    copy: &Path,
    changed: &BTreeMap<String, String>,
) -> Result<Vec<String>> {
    let (paths, mut written) = (files(root), Vec::new());
    for path in &paths {
        let bytes = match changed.get(path) {
            Some(text) => text.clone().into_bytes(),
            None => files::read(root.join(path))?,
        };
        if !files::read(copy.join(path)).is_ok_and(|old| old == bytes) {
            files::write(copy.join(path), bytes)?;
            written.push(path.clone());
        }
    }
    for path in files(copy).difference(&paths) {
        files::remove(&copy.join(path))?;
    }
    Ok(written)
}

/// Runs the cargo command `line` in a copy of this tree, and returns the copy's target directory. In the common one, its
/// programs would take the place of the real ones.
pub(crate) fn build(name: &str, changed: &BTreeMap<String, String>, line: &str) -> Result<PathBuf> {
    let [tree, target] = ["tree", "target"].map(|dir| run::target_dir().join(name).join(dir));
    update(&run::root(), &tree, changed)?;
    let mut cargo = run::cargo(line);
    run::succeed(cargo.current_dir(tree).env("CARGO_TARGET_DIR", &target))?;
    Ok(target)
}

/// Every file below `top`, as a path relative to it.
pub(crate) fn files(top: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for path in files::list(top, "", "") {
        match files::name(&path) {
            name if LEFT_OUT.contains(&name) => {}
            name if path.is_dir() => {
                found.extend(files(&path).iter().map(|below| format!("{name}/{below}")))
            }
            name => found.extend([name.to_owned()]),
        }
    }
    found
}
