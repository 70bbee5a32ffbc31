//! Parses libvirt's XML, such as the *definition* of a virtual machine, with bounded time and memory, and maps the
//! parsed nodes back to byte ranges of the text so that callers can edit it in place.
//!
//! The input may be oversized, malformed, or only a fragment. For example, a lone `<qemu:arg/>` has no declaration of
//! its namespace prefix, and two `<disk>` elements have no common root. So [`read`] checks size limits first, wraps the
//! text in a `<top>` element, and declares missing prefixes there.

use core::ops::Range;

use roxmltree::{Document, Node, ParsingOptions};
use thiserror::Error;

/// Maximum length of a definition, in bytes. A guest with thousands of pinned processors needs less than a tenth of it.
pub const LEN_MAX: usize = 4 << 20;

/// Maximum number of nodes, which bounds the parser's memory.
const NODES_MAX: u32 = 200_000;

/// Maximum number of attributes of an element, and of namespace declarations: the parser's time is quadratic in both.
const ATTRIBUTES_MAX: usize = 128;

/// Maximum number of undeclared namespace prefixes. Each costs another pass.
const UNDECLARED_MAX: usize = 4;

/// Why a text is not read as a definition.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum XmlError {
    /// It is longer than [`LEN_MAX`].
    #[error("it is longer than {} MiB", LEN_MAX >> 20)]
    TooLong,
    /// It has far more attributes or namespaces than any definition.
    #[error("it has too many attributes or namespaces")]
    TooComplex,
    /// The parser's message, with line and column.
    #[error("it is not well-formed XML: {0}")]
    Malformed(String),
}

/// A parsed definition, or any sequence of its elements.
pub(super) struct Tree<'a> {
    /// The synthetic element that wraps the whole text.
    pub(super) top: Node<'a, 'a>,
    /// Length of the opening `<top>` tag, which precedes the text in the parser's input.
    start: usize,
    /// Number of bytes removed from the beginning of the text: the byte order mark and the XML declaration.
    skipped: usize,
}

impl<'a> Tree<'a> {
    /// Maps a range of a node or attribute to the text that was given to [`read`].
    pub(super) fn locate(&self, range: Range<usize>) -> Range<usize> {
        range.start - self.start + self.skipped..range.end - self.start + self.skipped
    }

    /// The elements with this name, except in `<metadata>`, which belongs to other programs.
    pub(super) fn elements(&self, name: &'a str) -> impl Iterator<Item = Node<'a, 'a>> {
        self.all_elements().filter(move |node| is(*node, name))
    }

    /// All elements, except in `<metadata>`.
    pub(super) fn all_elements(&self) -> impl Iterator<Item = Node<'a, 'a>> + use<'a> {
        let mut metadata_end = 0;
        self.top.descendants().filter(move |node| {
            if is(*node, "metadata") {
                metadata_end = metadata_end.max(node.range().end);
            }
            node.is_element() && node.range().start >= metadata_end
        })
    }

    /// The disk with this name in the guest.
    pub(super) fn disk(&self, target: &str) -> Option<Node<'a, 'a>> {
        self.elements("disk")
            .find(|disk| target_of(*disk) == Some(target))
    }
}

/// Whether `node` is libvirt's own element `name`.
pub(super) fn is(node: Node<'_, '_>, name: &str) -> bool {
    let tag = node.tag_name();
    tag.name() == name && tag.namespace().is_none()
}

pub(super) fn child<'a>(node: Node<'a, 'a>, name: &str) -> Option<Node<'a, 'a>> {
    node.children().find(|child| is(*child, name))
}

/// The value of `attribute` in the first child of `node` that is named `element`.
pub(super) fn value_in<'a>(node: Node<'a, 'a>, element: &str, attribute: &str) -> Option<&'a str> {
    child(node, element)?.attribute(attribute)
}

/// The descendant of `node` at `path`, which names one child for each level.
pub(super) fn node_at<'a>(node: Node<'a, 'a>, path: &[&str]) -> Option<Node<'a, 'a>> {
    path.iter().try_fold(node, |node, name| child(node, name))
}

/// The text of the element that [`node_at`] finds.
pub(super) fn text_at(node: Node<'_, '_>, path: &[&str]) -> Option<String> {
    Some(node_at(node, path)?.text()?.to_owned())
}

/// The disk's name in the guest.
pub(super) fn target_of<'a>(disk: Node<'a, 'a>) -> Option<&'a str> {
    value_in(disk, "target", "dev")
}

/// Parses `text`, and returns what `reader` makes of it.
pub(super) fn read<T>(text: &str, reader: impl FnOnce(&Tree<'_>) -> T) -> Result<T, XmlError> {
    check_size(text)?;
    let body = text.trim_start_matches('\u{feff}');
    let declared = body.trim_start().strip_prefix("<?xml ");
    let body = declared
        .and_then(|rest| rest.split_once("?>"))
        .map_or(body, |(_, rest)| rest);
    // libvirt keeps prefixes in `<metadata>` that nothing declares, and a part of a definition lacks the declarations.
    let mut declarations = Vec::new();
    loop {
        let opening = format!("<top{}>", declarations.concat());
        let wrapped = format!("{opening}{body}</top>");
        let options = ParsingOptions {
            nodes_limit: NODES_MAX,
            ..ParsingOptions::default()
        };
        match Document::parse_with_options(&wrapped, options) {
            Ok(document) => {
                return Ok(reader(&Tree {
                    top: document.root_element(),
                    start: opening.len(),
                    skipped: text.len() - body.len(),
                }));
            }
            Err(roxmltree::Error::UnknownNamespace(prefix, _))
                if declarations.len() < UNDECLARED_MAX =>
            {
                declarations.push(format!(" xmlns:{prefix}='undeclared:{prefix}'"));
            }
            // The message may quote a name of any length.
            Err(error) => return Err(XmlError::Malformed(format!("{:.200}", error.to_string()))),
        }
    }
}

/// Rejects a text that would cost the parser too much time or memory. It scans the raw text, so it may overestimate.
fn check_size(text: &str) -> Result<(), XmlError> {
    if text.len() > LEN_MAX {
        return Err(XmlError::TooLong);
    }
    let has_too_many_attributes = |tag: &str| {
        let values = tag.split('=').skip(1);
        let mut values = values.filter(|value| value.trim_start().starts_with(['\'', '"']));
        values.nth(ATTRIBUTES_MAX).is_some()
    };
    // An attribute takes at least five bytes (` a=''`), so a shorter tag cannot have too many.
    let mut tags = text
        .split('<')
        .take(NODES_MAX as usize * 2)
        .filter(|tag| tag.len() > 5 * ATTRIBUTES_MAX);
    match tags.any(has_too_many_attributes) || text.matches("xmlns").nth(ATTRIBUTES_MAX).is_some() {
        true => Err(XmlError::TooComplex),
        false => Ok(()),
    }
}

/// `text` as the value of an attribute in single quotes.
pub fn escaped(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        match character {
            '&' => out += "&amp;",
            '<' => out += "&lt;",
            '\'' => out += "&apos;",
            control if control.is_control() => out += &format!("&#{};", u32::from(control)),
            other => out.push(other),
        }
    }
    out
}
