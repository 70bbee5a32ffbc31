//! Reads one table of a file key by key. A key that nobody reads is reported as a mistake.
//!
//! A [`Section`] wraps one TOML table. Each getter returns `None` if its key is absent or invalid, and adds the error
//! to `Findings`, so that reading continues. A *span* is a position in a file, and a `Located` value carries its span.

use std::sync::LazyLock;

use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};
use twinblk_api::Code;

use super::diagnostic::{Findings, printable};
use super::source::{Located, Span};
use super::units::{NAME_LEN_MAX, did_you_mean};

/// A table being read.
pub(super) struct Section<'a> {
    /// Index of its file among all configuration files.
    file: usize,
    /// Its name in messages, such as "resource `vm-web`" or "`[net]`".
    what: String,
    table: &'a DeTable<'a>,
    span: Span,
    is_root: bool,
    /// The keys that were asked for so far; [`Self::finish`] reports all others.
    known: Vec<&'static str>,
}

impl<'a> Section<'a> {
    /// The top table of a file.
    pub(super) fn root(file: usize, table: &'a DeTable<'a>) -> Self {
        let what = "this file".to_owned();
        Self {
            is_root: true,
            ..Self::new(file, what, table, Span::new(file, 0..0))
        }
    }

    fn new(file: usize, what: String, table: &'a DeTable<'a>, span: Span) -> Self {
        Self {
            file,
            what,
            table,
            span,
            is_root: false,
            known: Vec::new(),
        }
    }

    /// Its name in messages.
    pub(super) fn what(&self) -> &str {
        &self.what
    }

    /// The value of `key`, which is a known key from now on.
    fn value(&mut self, key: &'static str) -> Option<&'a Spanned<DeValue<'a>>> {
        self.accept(key);
        self.table.get(key)
    }

    /// Makes `key` known without reading it.
    pub(super) fn accept(&mut self, key: &'static str) {
        if !self.known.contains(&key) {
            self.known.push(key);
        }
    }

    /// Place of a key.
    pub(super) fn key_span(&self, key: &str) -> Option<Span> {
        let (name, _) = self.table.get_key_value(key)?;
        Some(Span::new(self.file, name.span()))
    }

    /// Place of the value of a key.
    pub(super) fn value_span(&self, key: &str) -> Option<Span> {
        Some(self.span_of(self.table.get(key)?))
    }

    /// To be called last: reports the keys that were not read.
    pub(super) fn finish(self, found: &mut Findings) {
        for (key, _) in self.table {
            let (name, span) = (key.get_ref().as_ref(), Span::new(self.file, key.span()));
            if !self.known.contains(&name) {
                let message = format!("unknown key `{}` in {}", shown(name), self.what);
                let label = match found.is_full(self.file) {
                    true => String::new(),
                    false => self.explain_unknown(name, found),
                };
                found.at(Code::UnknownKey, span, message, label);
            }
        }
    }

    /// The hint for an unknown key.
    fn explain_unknown(&self, unknown: &str, found: &mut Findings) -> String {
        if let Some(known) = did_you_mean(unknown, self.known.iter().copied()) {
            found.note_misspelt(known, self.span);
            return format!("did you mean `{known}`?");
        }
        if self.known.is_empty() {
            return String::new();
        }
        format!("known here: {}", self.known.join(", "))
    }

    /// Reports that `key` is missing, if it is; `example` is what to add.
    pub(super) fn require(&self, key: &str, example: &str, found: &mut Findings) {
        if self.table.get(key).is_none() {
            let message = format!("{} has no `{key}`", self.what);
            found.given_in(Some(self.span), &[key], |found| {
                found.at(
                    Code::MissingKey,
                    self.span,
                    message,
                    format!("add {example}"),
                );
            });
        }
    }

    /// A sub-table.
    pub(super) fn section(
        &mut self,
        key: &'static str,
        found: &mut Findings,
    ) -> Option<Section<'a>> {
        let value = self.value(key)?;
        let what = match self.is_root {
            true => format!("`[{key}]`"),
            false => format!("{key} of {}", self.what),
        };
        let at = self.key_span(key);
        self.as_section(value, at, what, found)
    }

    /// A sub-table, or an empty one in its place, in which every key has its default.
    pub(super) fn section_or_empty(&mut self, key: &'static str, found: &mut Findings) -> Self {
        static EMPTY: LazyLock<DeTable<'static>> = LazyLock::new(DeTable::new);
        let section = self.section(key, found);
        section.unwrap_or_else(|| Self::root(self.file, &EMPTY))
    }

    /// Returns the name and the table of each entry in a table whose keys are names, such as `[node.NAME]`. `inner`
    /// lists the keys that such an entry may have. They show where a name ends if it has dots and lacks its quotes.
    pub(super) fn named_sections(
        &mut self,
        key: &'static str,
        inner: &[&str],
        found: &mut Findings,
    ) -> Vec<(Located<String>, Section<'a>)> {
        let Some(value) = self.value(key) else {
            return Vec::new();
        };
        let at = self.key_span(key);
        let Some(parent) = self.as_section(value, at, format!("`[{key}]`"), found) else {
            return Vec::new();
        };
        let mut sections = Vec::new();
        for (name, value) in parent.table {
            let span = Span::new(self.file, name.span());
            for (text, value) in join_dotted_name(name.get_ref(), value, inner) {
                if text != *name.get_ref() {
                    report_dotted(found, &text, span, &format!("[{key}.\"{text}\"]"));
                }
                // A name that is too long is refused, and quoted in every further message.
                let text = shown(&text);
                let what = format!("{key} `{text}`");
                if let Some(section) = self.as_section(value, Some(span), what, found) {
                    sections.push((Located { value: text, span }, section));
                }
            }
        }
        sections
    }

    /// The tables of an array of tables, `[[resource.NAME.volume]]`.
    pub(super) fn repeated_sections(
        &mut self,
        key: &'static str,
        found: &mut Findings,
    ) -> Vec<Section<'a>> {
        let Some(value) = self.value(key) else {
            return Vec::new();
        };
        let span = self.span_of(value);
        let Some(items) = value.get_ref().as_array() else {
            wrong_type(
                found,
                key,
                value.get_ref(),
                span,
                "tables, each begun by [[...]]",
            );
            return Vec::new();
        };
        refuse_empty(found, key, items.is_empty(), span);
        let items = items.iter().enumerate().filter_map(|(index, item)| {
            let what = format!("{key} {index} of {}", self.what);
            self.as_section(item, Some(self.span_of(item)), what, found)
        });
        items.collect()
    }

    /// Treats `value` as a table, or reports that it is none. `at`: where errors about it point; by default the value.
    fn as_section(
        &self,
        value: &'a Spanned<DeValue<'a>>,
        at: Option<Span>,
        what: String,
        found: &mut Findings,
    ) -> Option<Section<'a>> {
        let span = at.unwrap_or_else(|| self.span_of(value));
        match value.get_ref().as_table() {
            Some(table) => Some(Section::new(self.file, what, table, span)),
            None => {
                wrong_type(found, &what, value.get_ref(), span, "a table");
                None
            }
        }
    }

    /// A string.
    pub(super) fn string(
        &mut self,
        key: &'static str,
        found: &mut Findings,
    ) -> Option<Located<&'a str>> {
        let value = self.value(key)?;
        self.as_string(key, value, "a string", found)
    }

    fn as_string(
        &self,
        key: &str,
        value: &'a Spanned<DeValue<'a>>,
        wanted: &str,
        found: &mut Findings,
    ) -> Option<Located<&'a str>> {
        let span = self.span_of(value);
        match value.get_ref().as_str() {
            Some(text) => Some(Located { value: text, span }),
            None => {
                wrong_type(found, key, value.get_ref(), span, wanted);
                None
            }
        }
    }

    /// Reads a string and parses it. Messages say that `wanted` was expected, and show the error of `parse` as a hint.
    pub(super) fn parsed<T>(
        &mut self,
        key: &'static str,
        wanted: &str,
        parse: impl Fn(&str) -> Result<T, String>,
        found: &mut Findings,
    ) -> Option<T> {
        let value = self.value(key)?;
        let text = self.as_string(key, value, wanted, found)?;
        parse_text(key, &text, parse, found)
    }

    /// Like [`Self::parsed`], for a size, time or rate. That may also be a number without quotes.
    pub(super) fn quantity<T>(
        &mut self,
        key: &'static str,
        wanted: &str,
        parse: impl Fn(&str) -> Result<T, String>,
        found: &mut Findings,
    ) -> Option<T> {
        let value = self.value(key)?;
        let span = self.span_of(value);
        let integer = value.get_ref().as_integer();
        let text = match integer.filter(|number| number.radix() == 10) {
            Some(number) => Located {
                value: number.as_str(),
                span,
            },
            None => self.as_string(key, value, wanted, found)?,
        };
        parse_text(key, &text, parse, found)
    }

    /// One of `words`, each of which comes with its value.
    pub(super) fn word<T: Clone>(
        &mut self,
        key: &'static str,
        words: &[(&'static str, T)],
        found: &mut Findings,
    ) -> Option<T> {
        let names = || words.iter().map(|(word, _)| *word);
        let one_of = names()
            .map(|word| format!("\"{word}\""))
            .collect::<Vec<_>>()
            .join(" | ");
        let parse = |text: &str| {
            let known = words.iter().find(|(word, _)| *word == text);
            known.map(|(_, value)| value.clone()).ok_or_else(|| {
                let close = did_you_mean(text, names());
                close.map_or_else(
                    || one_of.clone(),
                    |word| format!("did you mean \"{word}\"?"),
                )
            })
        };
        self.parsed(key, &one_of, parse, found)
    }

    /// A truth value.
    pub(super) fn boolean(&mut self, key: &'static str, found: &mut Findings) -> Option<bool> {
        let value = self.value(key)?;
        let boolean = value.get_ref().as_bool();
        if boolean.is_none() {
            wrong_type(
                found,
                key,
                value.get_ref(),
                self.span_of(value),
                "true or false",
            );
        }
        boolean
    }

    /// A whole number in `range`.
    pub(super) fn integer(
        &mut self,
        key: &'static str,
        range: std::ops::RangeInclusive<u32>,
        found: &mut Findings,
    ) -> Option<u32> {
        let value = self.value(key)?;
        let span = self.span_of(value);
        let wanted = format!("a whole number from {} to {}", range.start(), range.end());
        let Some(integer) = value.get_ref().as_integer() else {
            wrong_type(found, key, value.get_ref(), span, &wanted);
            return None;
        };
        match u32::from_str_radix(integer.as_str(), integer.radix()) {
            Ok(number) if range.contains(&number) => Some(number),
            _ => {
                found.note_invalid(key, span);
                bad_value(found, key, &integer.to_string(), span, wanted);
                None
            }
        }
    }

    /// A list of strings.
    pub(super) fn strings(
        &mut self,
        key: &'static str,
        found: &mut Findings,
    ) -> Option<Vec<Located<&'a str>>> {
        let value = self.value(key)?;
        let span = self.span_of(value);
        let wanted = "a list of strings";
        let Some(items) = value.get_ref().as_array() else {
            wrong_type(found, key, value.get_ref(), span, wanted);
            return None;
        };
        refuse_empty(found, key, items.is_empty(), span);
        Some(
            items
                .iter()
                .filter_map(|item| self.as_string(key, item, wanted, found))
                .collect(),
        )
    }

    /// One string for all nodes, or one for each of some nodes.
    pub(super) fn string_per_node(
        &mut self,
        key: &'static str,
        what: &str,
        found: &mut Findings,
    ) -> Option<Located<PerNode<'a>>> {
        let value = self.value(key)?;
        let span = self.span_of(value);
        let wanted = &format!("a {what}, or {{ NODE = \"{what}\", NODE = \"{what}\" }}");
        let Some(table) = value.get_ref().as_table() else {
            let text = self.as_string(key, value, wanted, found)?;
            return Some(Located {
                value: PerNode::Same(text),
                span,
            });
        };
        let mut each = Vec::new();
        for (name, value) in table {
            let node = Located {
                value: name.get_ref().as_ref(),
                span: Span::new(self.file, name.span()),
            };
            if let [(whole, _), ..] = &join_dotted_name(node.value, value, &[])[..]
                && whole != node.value
            {
                report_dotted(found, whole, node.span, &format!("\"{whole}\""));
                return None;
            }
            each.push((node, self.as_string(key, value, wanted, found)?));
        }
        Some(Located {
            value: PerNode::Each(each),
            span,
        })
    }

    fn span_of(&self, value: &Spanned<DeValue<'_>>) -> Span {
        Span::new(self.file, value.span())
    }
}

/// A value that may differ between the nodes.
#[derive(Clone, Debug)]
pub(super) enum PerNode<'a> {
    /// The same on all nodes.
    Same(Located<&'a str>),
    /// By node name.
    Each(Vec<(Located<&'a str>, Located<&'a str>)>),
}

fn parse_text<T>(
    key: &str,
    text: &Located<&str>,
    parse: impl Fn(&str) -> Result<T, String>,
    found: &mut Findings,
) -> Option<T> {
    let parsed = parse(text.value).map_err(|hint| {
        found.note_invalid(key, text.span);
        bad_value(found, key, text.value, text.span, hint);
    });
    parsed.ok()
}

/// Joins the parts of a name with dots that lacks its quotes: to TOML, `[node.a.example.org]` is a table `org` within
/// `example` within `a`. Returns `name` and `value` themselves unless that is a table of nothing but further parts.
///
/// `inner` are keys that end a name. If there are none, the name is that of a plain value.
fn join_dotted_name<'a>(
    name: &str,
    value: &'a Spanned<DeValue<'a>>,
    inner: &[&str],
) -> Vec<(String, &'a Spanned<DeValue<'a>>)> {
    let Some(table) = value.get_ref().as_table().filter(|table| !table.is_empty()) else {
        return vec![(name.to_owned(), value)];
    };
    let is_part = |(key, next): (&Spanned<DeString<'_>>, &Spanned<DeValue<'_>>)| {
        let is_table = next.get_ref().is_table() || inner.is_empty();
        let is_known = did_you_mean(key.get_ref(), inner.iter().copied()).is_some();
        is_table && !is_known && name.len() <= NAME_LEN_MAX
    };
    if !table.iter().all(is_part) {
        return vec![(name.to_owned(), value)];
    }
    let longer = |(key, next): (&Spanned<DeString<'_>>, _)| {
        join_dotted_name(&format!("{name}.{}", key.get_ref()), next, inner)
    };
    table.iter().flat_map(longer).collect()
}

fn report_dotted(found: &mut Findings, name: &str, span: Span, quoted: &str) {
    let message = format!(
        "the name `{}` has dots, which TOML reads as tables within tables",
        shown(name)
    );
    found.at(
        Code::BadValue,
        span,
        message,
        format!("write it in quotes: {quoted}"),
    );
}

/// Reports an empty list.
fn refuse_empty(found: &mut Findings, key: &str, is_empty: bool, span: Span) {
    if is_empty {
        let message = format!("`{key}` is empty");
        found.at(Code::MissingKey, span, message, "at least one is needed");
    }
}

/// Reports a value that is of the right type but not possible.
pub(super) fn bad_value(
    found: &mut Findings,
    key: &str,
    value: &str,
    span: Span,
    hint: impl Into<String>,
) {
    let message = format!("`{key}` cannot be \"{}\"", shown(value));
    found.at(Code::BadValue, span, message, hint);
}

fn wrong_type(found: &mut Findings, key: &str, value: &DeValue<'_>, span: Span, wanted: &str) {
    found.note_invalid(key, span);
    let key = if key.contains('`') {
        key.to_owned()
    } else {
        format!("`{key}`")
    };
    let message = format!("{key} is {}", with_article(value.type_str()));
    found.at(Code::WrongType, span, message, format!("expected {wanted}"));
}

fn with_article(noun: &str) -> String {
    let article = if noun.starts_with(['a', 'e', 'i', 'o', 'u']) {
        "an"
    } else {
        "a"
    };
    format!("{article} {noun}")
}

/// Text of a file as it is shown in a message: one line of limited length, without control characters.
pub(super) fn shown(text: &str) -> String {
    const SHOWN_CHARS_MAX: usize = 80;
    printable(text, SHOWN_CHARS_MAX)
}
