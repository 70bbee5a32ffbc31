//! For `import-drbd`: expands the wildcards of an `include` statement in DRBD's configuration, as glob(3) does for
//! `drbdadm`. The walk is done here, not by the `glob` crate, so that the number of names visited is bounded.

use std::path::{Path, PathBuf};
use std::{fs, io};

use glob::{MatchOptions, Pattern};

use crate::drbd::statement::{ParseError, Span, Word};

/// Most names that are compared in one import. A pattern such as `/*/*/*/*` would read every directory of the host.
const NAMES_MAX: usize = 20_000;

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
        pattern: &Word,
    ) -> Result<Vec<PathBuf>, ParseError> {
        let Word { text, at } = pattern;
        let mut found = vec![match text.starts_with('/') {
            true => PathBuf::from("/"),
            false => directory.to_owned(),
        }];
        for part in text.split('/').filter(|part| !part.is_empty()) {
            let compiled = is_pattern(part).then(|| compile(part)).flatten();
            let mut below = Vec::new();
            for directory in &found {
                self.count(*at)?;
                match &compiled {
                    Some(pattern) => below.extend(self.matching(directory, pattern, *at)?),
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
        at: Span,
    ) -> Result<Vec<PathBuf>, ParseError> {
        let options = MatchOptions {
            require_literal_leading_dot: true,
            ..MatchOptions::new()
        };
        let entries = match fs::read_dir(Path::new(".").join(directory)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                // An error rather than no match, since `drbdadm` runs as root and would have included its files.
                let message = format!("you may not read {}", directory.display());
                return Err(ParseError::new(at, message, "run the import as root"));
            }
            Err(_) => return Ok(Vec::new()),
        };
        let mut found = Vec::new();
        for name in entries.flatten().map(|entry| entry.file_name()) {
            self.count(at)?;
            if pattern.matches_with(&name.to_string_lossy(), options) {
                found.push(directory.join(name));
            }
        }
        Ok(found)
    }

    fn count(&mut self, at: Span) -> Result<(), ParseError> {
        self.names += 1;
        match self.names > NAMES_MAX {
            true => Err(ParseError::too_many(at, NAMES_MAX, "files to look at")),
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
