//! Parsers for DRBD's configuration and on-disk metadata, for the migration from DRBD. They do no I/O and make no
//! decisions: they return values, or an error with its place in the file.
//!
//! ```text
//! text (`.res`) | xml (`drbdadm dump-xml`) → Statement → model, options: hosts, volumes, options of each resource
//! metadata: the superblock, and where DRBD's device ends on its disk
//! ```

pub mod metadata;
pub mod model;
pub(crate) mod options;
pub mod statement;
pub mod text;
pub mod xml;

use statement::{ParseError, Statement};

/// Reads a file in either form: only XML begins with `<`.
///
/// # Errors
/// The first error in the file.
pub fn parse(file: usize, text: &str) -> Result<Vec<Statement>, ParseError> {
    if text.trim_ascii_start().starts_with('<') {
        xml::parse(file, text)
    } else {
        text::parse(file, text)
    }
}
