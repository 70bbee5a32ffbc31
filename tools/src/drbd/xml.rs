//! Turns the output of `drbdadm dump-xml` back into the statements that it was made from.
//!
//! This lets `twinadm import-drbd` treat a dump like a `.res` file. A [`Statement`] is a list of words with an optional
//! block, a [`Span`] is a byte range in a file, and a [`ParseError`] is an error at a span.

use roxmltree::{Document, Node, ParsingOptions, TextPos};

use super::statement::{ParseError, Span, Statement, Word};
use super::text::DEPTH_MAX;

/// Most elements of a dump, which bounds the memory of the document. A resource has about 50.
const ELEMENTS_MAX: usize = 50_000;
/// Most attributes of an element; drbdadm writes up to three. The library compares each with all others.
const ATTRIBUTES_MAX: usize = 8;

/// Reads a document.
///
/// # Errors
/// The first error, or if it is no dump of DRBD's configuration.
pub fn parse(file: usize, text: &str) -> Result<Vec<Statement>, ParseError> {
    let dump = Dump { file };
    let text = close_templates(text);
    dump.check_size(&text)?;
    let options = ParsingOptions {
        // White space between elements is a node, too.
        nodes_limit: u32::try_from(3 * ELEMENTS_MAX).unwrap_or(u32::MAX),
        ..ParsingOptions::default()
    };
    let document = Document::parse_with_options(&text, options).map_err(|error| {
        let (at, label) = match error {
            roxmltree::Error::UnclosedRootNode | roxmltree::Error::UnexpectedEndOfStream => {
                let last = text.rfind('<').unwrap_or_default();
                (last, "the file was cut off".to_owned())
            }
            error => (offset(&text, error.pos()), error.to_string()),
        };
        let label: String = label.chars().take(160).collect();
        let message = "this is not the XML that drbdadm writes";
        ParseError::new(dump.span(at, at + 1), message, label)
    })?;
    let root = document.root_element();
    if !root.has_tag_name("config") {
        let message = "this is not a dump of DRBD's configuration";
        let label = "use `drbdadm dump-xml all`: only that begins with <config>, and has the common options";
        return Err(ParseError::new(dump.name_span(root), message, label));
    }
    dump.block(root)
}

/// drbdadm never closes the element `template`. The slash takes the place of the line's end, so that all offsets
/// stay those of the file.
fn close_templates(text: &str) -> String {
    let mut closed = String::with_capacity(text.len());
    for (index, part) in text.split("<template ").enumerate() {
        if index > 0 {
            closed += "<template ";
        }
        let open = part.split_once('>').filter(|(tag, rest)| {
            index > 0 && !tag.ends_with('/') && rest.starts_with(['\r', '\n'])
        });
        match open {
            Some((tag, rest)) => closed.extend([tag, "/>", &rest[1..]]),
            None => closed += part,
        }
    }
    closed
}

/// The offset of a line and column.
fn offset(text: &str, position: TextPos) -> usize {
    let index = |from_one: u32| usize::try_from(from_one.saturating_sub(1)).unwrap_or(usize::MAX);
    let lines = text.split_inclusive('\n').take(index(position.row));
    let start: usize = lines.map(str::len).sum();
    let column = text[start..].char_indices().nth(index(position.col));
    column.map_or(text.len(), |(at, _)| start + at)
}

/// The converter for one document. `file` is its index among the files of the import.
struct Dump {
    file: usize,
}

impl Dump {
    fn span(&self, start: usize, end: usize) -> Span {
        let file = self.file;
        Span { file, start, end }
    }

    fn name_span(&self, element: Node<'_, '_>) -> Span {
        let start = element.range().start + 1;
        self.span(start, start + element.tag_name().name().len())
    }

    /// Refuses what the library has no limit for: it recurses for each level, and is quadratic in the attributes.
    fn check_size(&self, text: &str) -> Result<(), ParseError> {
        let (mut at, mut depth, mut tags) = (0, 0_usize, 0);
        while let Some(found) = text[at..].find('<') {
            at += found;
            let (rest, here) = (&text[at..], self.span(at, at + 1));
            tags += 1;
            if tags > 2 * ELEMENTS_MAX {
                return Err(ParseError::too_many(here, ELEMENTS_MAX, "elements"));
            }
            let opaque = [("<!--", "-->"), ("<![CDATA[", "]]>"), ("<?", "?>")];
            if let Some((begin, end)) = opaque.iter().find(|(begin, _)| rest.starts_with(begin)) {
                let len = rest[begin.len()..].find(end);
                at += len.map_or(rest.len(), |len| begin.len() + len);
                continue;
            }
            let (len, attributes) = tag_len(rest);
            if attributes > ATTRIBUTES_MAX {
                return Err(ParseError::too_many(here, ATTRIBUTES_MAX, "attributes"));
            }
            if rest.starts_with("</") {
                depth = depth.saturating_sub(1);
            } else if !rest[..len].ends_with('/') {
                depth += 1;
            }
            if depth > DEPTH_MAX {
                let label = format!("at most {DEPTH_MAX} levels");
                return Err(ParseError::new(
                    here,
                    "elements are nested too deeply",
                    label,
                ));
            }
            at += len;
        }
        Ok(())
    }

    /// The statements for the child elements of `parent`.
    fn block(&self, parent: Node<'_, '_>) -> Result<Vec<Statement>, ParseError> {
        let mut block = Vec::new();
        // DRBD 8.3 writes the protocol as an attribute of the enclosing element.
        if let Some(protocol) = parent.attribute("protocol") {
            block.push(self.words(parent, ["protocol", protocol])?);
        }
        for element in parent.children().filter(Node::is_element) {
            block.push(self.statement(element, parent.tag_name().name())?);
        }
        Ok(block)
    }

    /// A statement without a block, at the place of `element`.
    fn words<'w>(
        &self,
        element: Node<'_, '_>,
        words: impl IntoIterator<Item = &'w str>,
    ) -> Result<Statement, ParseError> {
        let at = self.name_span(element);
        let words = words.into_iter().map(|text| Word::checked(text, at));
        Ok(Statement {
            words: words.collect::<Result<_, _>>()?,
            block: None,
        })
    }

    /// The statement from which drbdadm made this element.
    fn statement(&self, element: Node<'_, '_>, parent: &str) -> Result<Statement, ParseError> {
        let name = element.tag_name().name();
        let attribute = |name: &str| element.attribute(name);
        let section = |words: &[Option<&str>]| -> Result<Statement, ParseError> {
            Ok(Statement {
                block: Some(self.block(element)?),
                ..self.words(element, words.iter().flatten().copied())?
            })
        };
        let text = element.text().unwrap_or_default().trim();
        match name {
            "resource" => section(&[Some(name), attribute("name")]),
            "volume" => section(&[Some(name), attribute("vnr")]),
            "section" => section(&[attribute("name").or(Some(name))]),
            "host" if attribute("floating").is_some() => section(&[Some("floating")]),
            "host" if parent == "resource" => {
                // A second name is that of a stacked resource's other host.
                let mut names = attribute("name").unwrap_or_default().split_whitespace();
                section(&[Some("on"), names.next(), names.next()])
            }
            "host" => {
                let mut host = self.words(element, [name].into_iter().chain(attribute("name")))?;
                for inner in self.block(element)? {
                    host.words.extend(inner.words);
                }
                Ok(host)
            }
            "option" => {
                let key = attribute("name").unwrap_or(name);
                self.words(element, [key].into_iter().chain(attribute("value")))
            }
            "template" => self.words(
                element,
                ["template-file"].into_iter().chain(attribute("file")),
            ),
            "address" => {
                let port = attribute("port").unwrap_or_default();
                let address = match text.contains(':') {
                    true => format!("[{text}]:{port}"),
                    false => format!("{text}:{port}"),
                };
                let family = attribute("family").filter(|family| !family.starts_with("ipv"));
                self.words(
                    element,
                    [Some(name), family, Some(&address)].into_iter().flatten(),
                )
            }
            // With -d or -v, drbdadm prints `disk none` like this.
            "disk" if text.is_empty() => self.words(element, [name, "none"]),
            "device" => self.words(element, [name, text]),
            _ if !text.is_empty() => {
                self.words(element, [name, text].into_iter().chain(attribute("index")))
            }
            _ if parent == "global" => {
                let value = element.attributes().next().map(|it| it.value());
                self.words(element, [name].into_iter().chain(value))
            }
            _ => section(&[Some(name)]),
        }
    }
}

/// Bytes of the tag that `text` begins with, without its `>`; and the number of its attributes.
fn tag_len(text: &str) -> (usize, usize) {
    let (mut quote, mut attributes) = (None, 0);
    for (at, byte) in text.bytes().enumerate() {
        match (quote, byte) {
            (None, b'>') => return (at, attributes),
            (None, b'"' | b'\'') => (quote, attributes) = (Some(byte), attributes + 1),
            (Some(open), _) if open == byte => quote = None,
            _ => {}
        }
    }
    (text.len(), attributes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drbd::text;

    /// The words without their places, which differ between the two forms.
    fn words(statements: &[Statement]) -> Vec<String> {
        let mut found = Vec::new();
        for statement in statements {
            let texts: Vec<&str> = statement
                .words
                .iter()
                .map(|word| word.text.as_str())
                .collect();
            found.push(format!("{texts:?} {:?}", words(statement.inner())));
        }
        found
    }

    #[test]
    fn a_dump_says_what_the_files_say() {
        let dump = r#"<config file="/etc/drbd.conf">
            <!-- a comment --><common><section name="net"><option name="protocol" value="C"/></section></common>
            <resource name="r0" conf-file-line="/etc/drbd.d/r0.res:1">
                <host name="kvm-a">
                    <volume vnr="0"><device minor="0">/dev/drbd0</device><disk>/dev/vg/a&amp;b</disk>
                        <meta-disk>internal</meta-disk></volume>
                    <address family="ipv4" port="7788">10.9.0.1</address>
                </host>
                <connection><host name="kvm-a"><address family="ipv6" port="7788">fd00::1</address></host></connection>
            </resource></config>"#;
        let files = r#"common { net { protocol C; } }
            resource r0 {
                on kvm-a { volume 0 { device /dev/drbd0; disk "/dev/vg/a&b"; meta-disk internal; }
                    address 10.9.0.1:7788; }
                connection { host kvm-a address [fd00::1]:7788; }
            }"#;
        let (dump, files) = (parse(0, dump).unwrap(), text::parse(0, files).unwrap());
        assert_eq!(words(&dump), words(&files));
    }

    #[test]
    fn what_is_no_whole_dump_is_refused() {
        const NOT_XML: &str = "this is not the XML that drbdadm writes";
        for (text, message) in [
            (
                "<html></html>",
                "this is not a dump of DRBD's configuration",
            ),
            ("<config><common>", NOT_XML),
            ("<config></common>", NOT_XML),
            ("<config a=b/>", NOT_XML),
            ("<config/> more", NOT_XML),
            ("<", NOT_XML),
            ("<!DOCTYPE c [<!ENTITY a 'b'>]><config/>", NOT_XML),
        ] {
            assert_eq!(parse(0, text).unwrap_err().message, message, "{text}");
        }
        for level in ["<config>", "<a><!-- </a> -->", "<a b='/>'>"] {
            let deep = parse(0, &level.repeat(100_000)).unwrap_err();
            assert_eq!(deep.message, "elements are nested too deeply", "{level}");
        }
    }
}
