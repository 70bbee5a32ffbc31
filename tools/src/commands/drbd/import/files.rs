//! For `import-drbd`: reads DRBD's configuration files, following `include` and `template-file` as `drbdadm` does, and
//! collects their statements in one [`Drbd`] model. The texts are kept, so that errors and the report can turn a
//! [`Span`] (file index and byte range) into a file name and line. Size, nesting and number of files are bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use twinblk_api::Code;
use twinblk_host::config::{Diagnostic, FileKind, SourceFile, SourceSpan};
use twinblk_host::input_file::{ReadError, Text, read_argument, read_text};

use super::patterns::{Expander, is_pattern};
use crate::drbd;
use crate::drbd::model::{Drbd, read_common};
use crate::drbd::statement::{ParseError, Span, Statement, WORDS_MAX, Word};

/// Most bytes of all files together. A large file has some KiB, a dump of hundreds of resources 1 MiB.
const LEN_MAX: u64 = 4 << 20;
/// Most files that include each other in a chain.
const INCLUDE_DEPTH_MAX: usize = 64;
/// Bytes for which the line ends are counted together, so that finding a line does not read the whole file.
const CHUNK_LEN: usize = 4096;

type Refusal = Box<Diagnostic>;

/// Files that were read.
#[derive(Default)]
pub(super) struct Files {
    sources: Vec<SourceFile>,
    /// For each file, the number of line ends in each chunk.
    line_ends: Vec<Vec<usize>>,
    /// Their canonical paths: a file counts once, even if several others include it, or it includes itself.
    seen: BTreeSet<PathBuf>,
    /// Index of each template that was read, by its canonical path.
    templates: BTreeMap<PathBuf, usize>,
    /// Expands the wildcards of `include`, and bounds the number of names that it looks at.
    patterns: Expander,
    /// Bytes of all files so far.
    len: u64,
    /// Words of all files so far.
    words: usize,
}

impl Files {
    /// Reads `paths` and what they include; `-` is the standard input.
    pub(super) fn read(&mut self, paths: &[PathBuf]) -> Result<Drbd, Refusal> {
        let mut drbd = Drbd::default();
        for path in paths {
            if self.seen.insert(canonical(path)) {
                let statements = self.parse(path, read_argument(path, LEN_MAX))?;
                self.take(path, &statements, &mut drbd, 0)?;
            }
        }
        Ok(drbd)
    }

    /// File and line of a place, as in `vm-web.res:12`.
    pub(super) fn line_of(&self, at: Span) -> String {
        let Some((file, ends)) = self.sources.get(at.file).zip(self.line_ends.get(at.file)) else {
            return String::new();
        };
        let chunks = at.start / CHUNK_LEN;
        let rest = file.text.as_bytes().get(chunks * CHUNK_LEN..at.start);
        let before = ends.iter().take(chunks).sum::<usize>() + line_ends(rest.unwrap_or_default());
        format!("{}:{}", file.path, before + 1)
    }

    /// Turns a syntax error into a diagnostic that quotes its file.
    fn refusal(&self, error: ParseError) -> Refusal {
        let Span { file, start, end } = error.at;
        let file = self.sources.get(file);
        Box::new(Diagnostic {
            place: file.map(|file| SourceSpan::of(file, start, end)),
            label: error.label,
            ..Diagnostic::nowhere(Code::DrbdSyntax, error.message)
        })
    }

    /// Keeps the text of a file that was just read, and parses it into statements.
    fn parse(
        &mut self,
        path: &Path,
        read: Result<Text, ReadError>,
    ) -> Result<Vec<Statement>, Refusal> {
        let Text { text, latin1 } = read.map_err(|error| {
            Box::new(Diagnostic {
                next: Some("name a file of DRBD's configuration that you may read".to_owned()),
                ..Diagnostic::nowhere(Code::ConfigUnreadable, error.to_string())
            })
        })?;
        let file = self.sources.len();
        self.len += text.len() as u64;
        self.sources.push(SourceFile {
            kind: FileKind::Resources,
            path: path.display().to_string(),
            text,
        });
        let parsed = self.check_and_parse(file, &latin1);
        let statements = parsed.map_err(|error| self.refusal(error))?;
        let chunks = self.sources[file].text.as_bytes().chunks(CHUNK_LEN);
        self.line_ends.push(chunks.map(line_ends).collect());
        Ok(statements)
    }

    /// Parses the file with index `file`, within the limits for all files. `latin1` has the offsets of the characters
    /// that were not UTF-8.
    fn check_and_parse(
        &mut self,
        file: usize,
        latin1: &[usize],
    ) -> Result<Vec<Statement>, ParseError> {
        let (start, end) = (0, 0);
        let begin = Span { file, start, end };
        if self.len > LEN_MAX {
            let most = usize::try_from(LEN_MAX).unwrap_or(usize::MAX);
            return Err(ParseError::too_many(begin, most, "bytes in all files"));
        }
        let statements = drbd::parse(file, &self.sources[file].text)?;
        self.words += statements.iter().map(Statement::word_count).sum::<usize>();
        if self.words > WORDS_MAX {
            return Err(ParseError::too_many(begin, WORDS_MAX, "words in all files"));
        }
        if !latin1.is_empty() {
            check_disks_are_ascii(&statements)?;
        }
        Ok(statements)
    }

    /// Takes the statements of the file at `path` in their order, with the files that they name.
    fn take(
        &mut self,
        path: &Path,
        statements: &[Statement],
        drbd: &mut Drbd,
        depth: usize,
    ) -> Result<(), Refusal> {
        let directory = path.parent().unwrap_or(Path::new(""));
        for statement in statements {
            let taken = drbd.take(std::slice::from_ref(statement));
            taken.map_err(|error| self.refusal(error))?;
            match statement.name() {
                "resource" => self.read_template(directory, drbd)?,
                "include" => {
                    let pattern = statement.value();
                    let paths =
                        pattern.and_then(|pattern| self.included(directory, pattern, depth));
                    for path in paths.map_err(|error| self.refusal(error))? {
                        if self.seen.insert(canonical(&path)) {
                            let statements = self.parse(&path, read_text(&path, LEN_MAX))?;
                            self.take(&path, &statements, drbd, depth + 1)?;
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The files that an `include` in `directory` names.
    fn included(
        &mut self,
        directory: &Path,
        pattern: &Word,
        depth: usize,
    ) -> Result<Vec<PathBuf>, ParseError> {
        let Word { text, at } = pattern;
        if depth == INCLUDE_DEPTH_MAX {
            let label = format!("at most {INCLUDE_DEPTH_MAX} levels");
            return Err(ParseError::new(
                *at,
                "includes are nested too deeply",
                label,
            ));
        }
        let found = self.patterns.expand(directory, pattern)?;
        if found.is_empty() && !is_pattern(text) {
            let label = directory.join(text).display().to_string();
            return Err(ParseError::new(*at, "this file does not exist", label));
        }
        Ok(found)
    }

    /// Reads the `template-file` of the resource that was taken last, if it has one.
    fn read_template(&mut self, directory: &Path, drbd: &mut Drbd) -> Result<(), Refusal> {
        let Some(template) = drbd
            .resources
            .last_mut()
            .and_then(|resource| resource.template.as_mut())
        else {
            return Ok(());
        };
        let path = directory.join(&template.path.text);
        let new = drbd.templates.len();
        let index = *self.templates.entry(canonical(&path)).or_insert(new);
        template.index = Some(index);
        if index == new {
            let statements = self.parse(&path, read_text(&path, LEN_MAX))?;
            // drbdadm reads nothing after the first section.
            let settings = match statements.first().filter(|first| first.name() == "common") {
                Some(common) => read_common(common),
                None => Err(ParseError::new(
                    template.path.at,
                    "this file is not a template",
                    "it must begin with a `common` section",
                )),
            };
            drbd.templates
                .push(settings.map_err(|error| self.refusal(error))?);
        }
        Ok(())
    }
}

fn canonical(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

fn line_ends(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
}

/// In a file that is not UTF-8, a path with other characters than ASCII would name another disk once it is converted.
fn check_disks_are_ascii(statements: &[Statement]) -> Result<(), ParseError> {
    for statement in statements {
        let is_disk = ["disk", "meta-disk", "flexible-meta-disk"].contains(&statement.name());
        let mut words = statement.arguments().iter();
        if let Some(path) = words.find(|word| is_disk && !word.text.is_ascii()) {
            let label = "the file is not UTF-8: name the disk by a path in ASCII";
            return Err(ParseError::new(
                path.at,
                "this path cannot be converted",
                label,
            ));
        }
        check_disks_are_ascii(statement.inner())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn byte_order_marks_and_crlf_change_neither_the_meaning_nor_the_places() {
        let directory = TestDir::new("import-drbd");
        let path = directory.join("r.res");
        let read = |text: &str| {
            fs::write(&path, text.replace('\n', "\r\n")).unwrap();
            Files::default().read(std::slice::from_ref(&path))
        };
        let host = "on a { address 10.0.0.1:7; }";
        let file = format!("\u{feff}# why\nresource r {{\n  disk \"/dev/x\";\n  {host}\n}}\n");
        let drbd = read(&(file.clone() + &file.replace("resource r", "resource s"))).unwrap();
        assert_eq!(drbd.resources.len(), 2);
        assert_eq!(drbd.resources[1].hosts[0].volumes[&0].disk, "/dev/x");
        let dump = "\u{feff}<config>\n<resource name=\"r\">\n</resource>\n</config>\n";
        assert_eq!(read(dump).unwrap().resources[0].name.text, "r");

        for (text, line, quoted) in [
            ("\u{feff}resource { }\n", 1, "resource { }"),
            ("\u{feff}# why\nresource { }\n", 2, "resource { }"),
        ] {
            let place = read(text).unwrap_err().place.unwrap();
            assert_eq!((place.line, place.column, place.marked), (line, 1, 8));
            assert_eq!(place.text, quoted);
        }
    }
}
