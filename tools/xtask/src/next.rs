//! The programs of a version that does not exist yet: the same source, which speaks one more version of datagrams and of
//! the data connection. They are built in a copy of the tree, so the real ones need no switch for that
//! (docs/dev/design.md#test-design).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::{Result, copy, files, run};

/// Each file that says which versions are spoken, and the field that has the newest one.
const NEWEST: [(&str, &str); 2] = [
    ("src/quorum/controller/wire/header.rs", "newest: "),
    ("replicator/src/protocol/preamble.rs", "max: "),
];

/// What comes before that field.
const OURS: &str = "pub const OURS: Self";

/// Builds daemon and arbitrator, and returns their directory. They are not optimised: nobody waits for them but the
/// one who builds them.
pub(crate) fn build() -> Result<PathBuf> {
    let line = "build --locked --workspace --bin twinblkd --bin twinblk-arbitrator";
    Ok(copy::build("next", &bumped(&run::root())?, line)?.join("debug"))
}

/// The files of [`NEWEST`], each with a version more.
fn bumped(root: &Path) -> Result<BTreeMap<String, String>> {
    let bump = |(path, field): (&str, &str)| {
        let text = files::text(root.join(path))?;
        let parts = text.split_once(OURS).filter(|it| it.1.contains(field));
        let (before, after) = parts.context(format!("{path} has no `{OURS}` with `{field}`"))?;
        let after = after.replacen(field, &format!("{field}1 + "), 1);
        Ok((path.to_owned(), format!("{before}{OURS}{after}")))
    };
    NEWEST.into_iter().map(bump).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_are_still_where_they_are_looked_for() {
        for (path, text) in bumped(&run::root()).unwrap() {
            let (_, ours) = text.split_once(OURS).unwrap();
            assert!(
                ours.split_once("};").unwrap().0.contains(": 1 + "),
                "{path}"
            );
        }
    }
}
