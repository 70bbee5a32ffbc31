//! The exports that the NBD server offers to one connection: their names, sizes and access rights, and the reasons for
//! which a client may be refused one.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::sync::Arc;

use crate::proto::constants::{STRING_LEN_MAX, transmission_flag as flag};
use crate::proto::reply::ReplyStyle;

/// Whether writes are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Access {
    /// Reads and writes.
    #[default]
    ReadWrite,
    /// Reads only; every write is answered EPERM.
    ReadOnly,
}

/// Why a client does not get an export, with a text for the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExportRefusal {
    /// No client gets the export now. LIST still shows it.
    NotNow(String),
    /// This client must not have the export. LIST does not show it.
    NotAllowed(String),
}

impl ExportRefusal {
    /// The text for the client.
    pub fn text(&self) -> &str {
        let (Self::NotNow(text) | Self::NotAllowed(text)) = self;
        text
    }
}

/// One volume as one client sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    /// Name in LIST and INFO; not empty, UTF-8 without NUL, at most 4096 bytes.
    pub name: String,
    /// Other names that are accepted but not listed.
    pub aliases: Vec<String>,
    /// Text for people; may be empty, at most 4096 bytes.
    pub description: String,
    /// Size in bytes, below 2^63 (clients treat offsets as signed).
    pub size: u64,
    /// Whether writes are served.
    pub access: Access,
    /// Why this client does not get the export; `None`: it may have it.
    pub refusal: Option<ExportRefusal>,
}

impl Export {
    /// A writable export of `size` bytes, without aliases and description.
    pub fn new(name: impl Into<String>, size: u64) -> Self {
        Self {
            name: name.into(),
            aliases: Vec::new(),
            description: String::new(),
            size,
            access: Access::ReadWrite,
            refusal: None,
        }
    }

    /// An export of the same bytes that is read-only and has its own names.
    pub fn read_only(&self, name: impl Into<String>, aliases: Vec<String>) -> Self {
        Self {
            name: name.into(),
            aliases,
            access: Access::ReadOnly,
            ..self.clone()
        }
    }

    /// Whether this client must never have the export.
    pub(crate) fn is_forbidden(&self) -> bool {
        matches!(self.refusal, Some(ExportRefusal::NotAllowed(_)))
    }

    /// Transmission flags as sent in the handshake.
    pub fn transmission_flags(&self, style: ReplyStyle) -> u16 {
        let base = flag::HAS_FLAGS
            | flag::SEND_FLUSH
            | flag::SEND_FUA
            | flag::CAN_MULTI_CONN
            | flag::SEND_CACHE;
        let access = match self.access {
            Access::ReadWrite => flag::SEND_TRIM | flag::SEND_WRITE_ZEROES | flag::SEND_FAST_ZERO,
            Access::ReadOnly => flag::READ_ONLY,
        };
        let df = match style {
            ReplyStyle::Simple => 0,
            ReplyStyle::Structured | ReplyStyle::Extended => flag::SEND_DF,
        };
        base | access | df
    }

    fn has_name(&self, name: &str) -> bool {
        self.name == name || self.aliases.iter().any(|alias| alias == name)
    }

    fn check(&self) -> Result<(), ExportError> {
        for name in std::iter::once(&self.name).chain(&self.aliases) {
            if name.is_empty() || name.len() > STRING_LEN_MAX || name.contains('\0') {
                return Err(ExportError::Name { name: name.clone() });
            }
        }
        if self.description.len() > STRING_LEN_MAX || self.description.contains('\0') {
            return Err(ExportError::Description {
                name: self.name.clone(),
            });
        }
        if self.size > i64::MAX.unsigned_abs() {
            return Err(ExportError::Size {
                name: self.name.clone(),
                size: self.size,
            });
        }
        Ok(())
    }
}

/// Position of an export in its [`ExportList`]; the volume number when volumes are listed in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExportIndex(pub usize);

/// The exports behind one socket, immutable and cheap to share between its connections.
///
/// The first one is the default export, which the empty name finds, unless [`Self::without_default`] was used.
#[derive(Debug, Clone)]
pub struct ExportList {
    exports: Arc<[Export]>,
    has_default: bool,
}

/// Why a list of exports cannot be offered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    /// A name is empty, too long, or contains a NUL.
    #[error("export name {name:?} must have 1 to 4096 bytes and no NUL")]
    Name {
        /// The name in question.
        name: String,
    },
    /// A description is too long, or contains a NUL.
    #[error("description of export {name:?} must have at most 4096 bytes and no NUL")]
    Description {
        /// Name of the export.
        name: String,
    },
    /// An export has 2^63 bytes or more.
    #[error("export {name:?} has {size} bytes; NBD clients take less than 2^63")]
    Size {
        /// Name of the export.
        name: String,
        /// Its size in bytes.
        size: u64,
    },
    /// Two exports have the same name or alias.
    #[error("two exports answer to the name {name:?}")]
    Duplicate {
        /// The name in question.
        name: String,
    },
}

impl ExportList {
    /// Makes a list of these exports; the first is the default. The list may be empty: then every export that a
    /// client asks for is unknown.
    ///
    /// # Errors
    /// If a name, a description or a size is not allowed, or if two exports have the same name.
    pub fn new(exports: Vec<Export>) -> Result<Self, ExportError> {
        let mut names: Vec<&str> = Vec::new();
        for export in &exports {
            export.check()?;
            names.push(&export.name);
            names.extend(export.aliases.iter().map(String::as_str));
        }
        names.sort_unstable();
        if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(ExportError::Duplicate {
                name: pair[0].to_owned(),
            });
        }
        Ok(Self {
            exports: exports.into(),
            has_default: true,
        })
    }

    /// An empty list, for a client that may not ask for any export yet.
    pub fn empty() -> Self {
        Self {
            exports: Arc::default(),
            has_default: false,
        }
    }

    /// This list without a default export: clients must ask by name.
    #[must_use]
    pub fn without_default(self) -> Self {
        Self {
            has_default: false,
            ..self
        }
    }

    /// This list with some exports refused. An export that was refused before keeps its reason.
    pub(crate) fn refusing(&self, refusals: Vec<(ExportIndex, ExportRefusal)>) -> Self {
        let mut exports = self.exports.to_vec();
        for (index, refusal) in refusals {
            if let Some(export) = exports.get_mut(index.0) {
                export.refusal.get_or_insert(refusal);
            }
        }
        Self {
            exports: exports.into(),
            has_default: self.has_default,
        }
    }

    /// Finds an export by name, alias, or the empty name.
    pub fn find(&self, name: &str) -> Option<ExportIndex> {
        if name.is_empty() {
            return (self.has_default && !self.exports.is_empty()).then_some(ExportIndex(0));
        }
        self.exports
            .iter()
            .position(|export| export.has_name(name))
            .map(ExportIndex)
    }

    /// The export at `index`, if there is one.
    pub fn get(&self, index: ExportIndex) -> Option<&Export> {
        self.exports.get(index.0)
    }

    /// All exports in order.
    pub fn iter(&self) -> std::slice::Iter<'_, Export> {
        self.exports.iter()
    }
}

impl<'a> IntoIterator for &'a ExportList {
    type Item = &'a Export;
    type IntoIter = std::slice::Iter<'a, Export>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_aliases_and_the_empty_name_find_their_export() {
        let mut first = Export::new("r0", 4096);
        first.aliases.push("r0/0".to_owned());
        let list = ExportList::new(vec![first, Export::new("r0/1", 8192)]).unwrap();
        assert_eq!(list.find(""), Some(ExportIndex(0)));
        assert_eq!(list.find("r0"), Some(ExportIndex(0)));
        assert_eq!(list.find("r0/0"), Some(ExportIndex(0)));
        assert_eq!(list.find("r0/1"), Some(ExportIndex(1)));
        assert_eq!(list.find("r"), None);
        assert_eq!(ExportList::new(vec![]).unwrap().find(""), None);
        let list = list.without_default();
        assert_eq!(list.find(""), None);
        assert_eq!(list.find("r0"), Some(ExportIndex(0)));
    }

    #[test]
    fn exports_that_cannot_be_offered_are_refused() {
        let refused = |export| ExportList::new(vec![export]).unwrap_err();
        assert!(matches!(
            refused(Export::new("", 1)),
            ExportError::Name { .. }
        ));
        assert!(matches!(
            refused(Export::new("a\0", 1)),
            ExportError::Name { .. }
        ));
        assert!(matches!(
            refused(Export::new("a", 1 << 63)),
            ExportError::Size { .. }
        ));
        let twice = vec![Export::new("a", 1), Export::new("a", 2)];
        assert_eq!(
            ExportList::new(twice).unwrap_err(),
            ExportError::Duplicate {
                name: "a".to_owned()
            }
        );
    }

    #[test]
    fn transmission_flags_follow_access_and_reply_style() {
        let mut export = Export::new("a", 1);
        assert_eq!(
            export.transmission_flags(ReplyStyle::Simple),
            0b1101_0110_1101
        );
        assert_eq!(
            export.transmission_flags(ReplyStyle::Structured),
            0b1101_1110_1101
        );
        export.access = Access::ReadOnly;
        assert_eq!(
            export.transmission_flags(ReplyStyle::Simple),
            0b101_0000_1111
        );
    }
}
