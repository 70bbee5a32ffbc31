//! For `import-drbd`: expands the wildcards of an `include` statement in DRBD's configuration, as glob(3) does for
//! `drbdadm`. The walk is done here, not by the `glob` crate, so that the number of names visited is bounded.

use std::path::{Path, PathBuf};
use std::{fs, io};

use glob::{MatchOptions, Pattern};

/// Most names that are compared in one import. A pattern such as `/*/*/*/*` would read every directory of the host.
pub(super) const NAMES_MAX: usize = 20_000;

/// Why a pattern has no result.
#[derive(Debug)]
pub(super) enum ExpandError {
    TooManyNames,
    /// This directory may not be read. That is an error rather than no match, since `drbdadm` runs as root and would
    /// have included its files.
    Forbidden(PathBuf),
}

/// Expands patterns, and counts the names that it has compared.
#[derive(Default)]
pub(super) struct Expander {
    names: usize,
}

impl Expander {
    /// The existing paths that match, in order. A relative pattern begins at `directory`.
    pub(super) fn expand(
        &mut self,
        directory: &Path,
        pattern: &str,
    ) -> Result<Vec<PathBuf>, ExpandError> {
        let mut found = vec![match pattern.starts_with('/') {
            true => PathBuf::from("/"),
            false => directory.to_owned(),
        }];
        for part in pattern.split('/').filter(|part| !part.is_empty()) {
            let compiled = is_pattern(part).then(|| compile(part)).flatten();
            let mut below = Vec::new();
            for directory in &found {
                self.count()?;
                match &compiled {
                    Some(pattern) => below.extend(self.matching(directory, pattern)?),
                    None => below.push(directory.join(part)),
                }
            }
            found = below;
        }
        // A path that may not be examined is kept, so that reading it reports the missing permission.
        let is_missing = |error: io::Error| error.kind() != io::ErrorKind::PermissionDenied;
        found.retain(|path| !fs::symlink_metadata(path).is_err_and(is_missing));
        found.sort();
        Ok(found)
    }

    fn matching(
        &mut self,
        directory: &Path,
        pattern: &Pattern,
    ) -> Result<Vec<PathBuf>, ExpandError> {
        let options = MatchOptions {
            require_literal_leading_dot: true,
            ..MatchOptions::new()
        };
        let entries = match fs::read_dir(Path::new(".").join(directory)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(ExpandError::Forbidden(directory.to_owned()));
            }
            Err(_) => return Ok(Vec::new()),
        };
        let mut found = Vec::new();
        for name in entries.flatten().map(|entry| entry.file_name()) {
            self.count()?;
            if pattern.matches_with(&name.to_string_lossy(), options) {
                found.push(directory.join(name));
            }
        }
        Ok(found)
    }

    fn count(&mut self) -> Result<(), ExpandError> {
        self.names += 1;
        match self.names > NAMES_MAX {
            true => Err(ExpandError::TooManyNames),
            false => Ok(()),
        }
    }
}

/// Whether `text` has a wildcard. Only such an `include` may match nothing without being an error.
pub(super) fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// The pattern for one name; `None` if a bracket is not closed, and so stands for itself.
fn compile(part: &str) -> Option<Pattern> {
    // For glob(3), `**` is `*`, and `^` negates as `!` does.
    let mut part = part.replace("[^", "[!");
    while part.contains("**") {
        part = part.replace("**", "*");
    }
    Pattern::new(&part).ok()
}
