//! What twinadm knows of DRBD. Its configuration and metadata are read by pure code: text and bytes in, values or a
//! mistake with its place out. That code only states facts; the caller decides what to do about them.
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

use statement::{Mistake, Statement};

/// Reads a file in either form: only XML begins with `<`.
///
/// # Errors
/// The first mistake in the file.
pub fn parse(file: usize, text: &str) -> Result<Vec<Statement>, Mistake> {
    if text.trim_ascii_start().starts_with('<') {
        xml::parse(file, text)
    } else {
        text::parse(file, text)
    }
}
