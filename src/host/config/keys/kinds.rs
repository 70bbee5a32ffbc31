//! The kinds of values that keys have. Each is read, printed and described in one place.
//!
//! A [`Kind`] reads a configuration value from a TOML table (a `Section`) and reports mistakes to `Findings`, prints it
//! in normalised form, and gives its JSON Schema. Each entry in the table of configuration keys names one kind.

use std::time::Duration;

use serde_json::{Value as Json, json};

use super::schema::reference;
use crate::config::canonical::{Value, text};
use crate::config::diagnostic::Findings;
use crate::config::notify::read_list;
use crate::config::quantity::{parse_duration, parse_size};
use crate::config::reader::{PerNode, Section};
use crate::config::units::{duration_text, size_text};

pub(super) trait Kind<T> {
    /// `None` if the key is absent, or has a mistake, which is reported.
    fn read(&self, key: &'static str, section: &mut Section<'_>, found: &mut Findings)
    -> Option<T>;
    fn print(&self, value: &T) -> Value;
    fn schema(&self) -> Json;
}

/// Parses the text of a value. The error is the hint that is shown beside the value.
type Parser<T> = fn(&str) -> Result<T, String>;

/// `true` or `false`.
pub(super) struct Flag;

impl Kind<bool> for Flag {
    fn read(
        &self,
        key: &'static str,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Option<bool> {
        section.boolean(key, found)
    }

    fn print(&self, value: &bool) -> Value {
        Value::Truth(*value)
    }

    fn schema(&self) -> Json {
        json!({ "type": "boolean" })
    }
}

/// A whole number, with its minimum and maximum.
pub(super) struct Integer(pub(super) u32, pub(super) u32);

impl Kind<u32> for Integer {
    fn read(
        &self,
        key: &'static str,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Option<u32> {
        section.integer(key, self.0..=self.1, found)
    }

    fn print(&self, value: &u32) -> Value {
        Value::Number((*value).into())
    }

    fn schema(&self) -> Json {
        json!({ "type": "integer", "minimum": self.0, "maximum": self.1 })
    }
}

/// An enumeration: the allowed words, each with its value.
pub(super) struct Words<T: 'static>(pub(super) &'static [(&'static str, T)]);

impl<T: Clone + PartialEq> Kind<T> for Words<T> {
    fn read(
        &self,
        key: &'static str,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Option<T> {
        section.word(key, self.0, found)
    }

    fn print(&self, value: &T) -> Value {
        let known = self.0.iter().find(|(_, known)| known == value);
        text(known.map_or("", |(word, _)| word))
    }

    fn schema(&self) -> Json {
        json!({ "enum": Vec::from_iter(self.0.iter().map(|(word, _)| word)) })
    }
}

/// A value that has a parser and a printer. The string is what messages say was expected.
pub(super) enum Parsed<T> {
    Text(&'static str, Parser<T>, fn(&T) -> String),
    /// It may also be a number without quotes.
    Quantity(&'static str, Parser<T>, fn(&T) -> String),
}

impl<T> Kind<T> for Parsed<T> {
    fn read(
        &self,
        key: &'static str,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Option<T> {
        match self {
            Self::Text(wanted, parse, _) => section.parsed(key, wanted, parse, found),
            Self::Quantity(wanted, parse, _) => section.quantity(key, wanted, parse, found),
        }
    }

    fn print(&self, value: &T) -> Value {
        let (Self::Text(.., print) | Self::Quantity(.., print)) = self;
        Value::Text(print(value))
    }

    fn schema(&self) -> Json {
        json!({ "type": "string" })
    }
}

/// A list of strings.
pub(super) enum List {
    Any,
    /// Receivers of notifications, each checked by the parser. They are few and distinct, and messages do not quote
    /// them.
    Receivers(Parser<String>),
}

impl Kind<Vec<String>> for List {
    fn read(
        &self,
        key: &'static str,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Option<Vec<String>> {
        let items = section.strings(key, found)?;
        Some(match self {
            Self::Any => items.iter().map(|item| item.value.to_owned()).collect(),
            Self::Receivers(parse) => read_list(key, &items, *parse, found),
        })
    }

    fn print(&self, value: &Vec<String>) -> Value {
        Value::List(value.clone())
    }

    fn schema(&self) -> Json {
        json!({ "type": "array", "items": { "type": "string" } })
    }
}

/// One string for all nodes, or one for each.
pub(super) struct ByNode;

impl Kind<Value> for ByNode {
    fn read(
        &self,
        key: &'static str,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Option<Value> {
        Some(match section.string_per_node(key, "string", found)?.value {
            PerNode::Same(all) => text(all.value),
            PerNode::Each(each) => Value::PerNode(
                each.iter()
                    .map(|(node, own)| (node.value.to_owned(), own.value.to_owned()))
                    .collect(),
            ),
        })
    }

    fn print(&self, value: &Value) -> Value {
        value.clone()
    }

    fn schema(&self) -> Json {
        reference("by-node")
    }
}

/// Wraps a kind, and replaces its JSON Schema with the more exact one that the function returns.
pub(super) struct Described<K>(pub(super) K, pub(super) fn() -> Json);

impl<T, K: Kind<T>> Kind<T> for Described<K> {
    fn read(
        &self,
        key: &'static str,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Option<T> {
        self.0.read(key, section, found)
    }

    fn print(&self, value: &T) -> Value {
        self.0.print(value)
    }

    fn schema(&self) -> Json {
        self.1()
    }
}

pub(super) const STRING: Parsed<String> = string("a string", |text| Ok(text.to_owned()));
pub(super) const TIME: Described<Parsed<Duration>> = time("a time such as \"6s\"", parse_duration);
pub(super) const BYTE_COUNT: Described<Parsed<u64>> = size("a size such as \"40GiB\"", parse_size);

pub(super) const fn string(wanted: &'static str, parse: Parser<String>) -> Parsed<String> {
    Parsed::Text(wanted, parse, String::clone)
}

pub(super) const fn time(
    wanted: &'static str,
    parse: Parser<Duration>,
) -> Described<Parsed<Duration>> {
    let kind = Parsed::Quantity(wanted, parse, |time| duration_text(*time));
    Described(kind, || reference("duration"))
}

pub(super) const fn size(wanted: &'static str, parse: Parser<u64>) -> Described<Parsed<u64>> {
    let kind = Parsed::Quantity(wanted, parse, |bytes| size_text(*bytes));
    Described(kind, || json!({ "type": ["string", "integer"] }))
}
