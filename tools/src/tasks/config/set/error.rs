//! The errors of `twinadm set` about a key or a value on its command line, and their messages. A key is a dotted path,
//! such as `vm-web.volume.0.size`, whose *words* name tables, nodes, resources and entries of arrays.

use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::did_you_mean;

use super::schema::Schema;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyError {
    Malformed,
    NoValue,
    /// `word` is not valid at its position in the key. `known` lists the words that are.
    Unknown {
        kind: Part,
        word: String,
        known: Vec<String>,
    },
    /// The value begins as a TOML array or table, but does not parse. Contains the parser's message.
    NotToml(String),
    /// The key names a table, but the value is no table. Contains the keys of that table.
    IsTable(Vec<&'static str>),
    /// The key names a whole resource, or the table of all resources.
    WholeResource,
    /// The file has a plain value where the key needs a table.
    Obstructed,
    /// Another argument has changed the same key.
    Repeated,
}

/// What a word of a key names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Key,
    Node,
    Resource,
    /// A volume, or a mount or address of a service.
    Entry,
}

impl KeyError {
    pub(super) fn report(&self, key: &str) -> ErrorReport {
        use Code::{BadCommandLine, BadValue, UnknownKey};
        let (id, why, next) = match self {
            Self::Unknown { kind, word, known } => return unknown(key, *kind, word, known),
            Self::Malformed => (
                UnknownKey,
                "a key consists of names with dots between them".to_owned(),
                "see the examples: twinadm help set",
            ),
            Self::NoValue => (
                BadCommandLine,
                "no value follows it".to_owned(),
                "write KEY VALUE, with quotes around a value that has blanks; to see the values: twinadm dump --show-defaults",
            ),
            Self::NotToml(why) => (
                BadValue,
                format!("its value is not TOML: {why}"),
                "write a list as a,b or '[\"a\", \"b\"]', and a table as '{ key = \"value\" }'",
            ),
            Self::IsTable(keys) => (
                BadValue,
                format!("it is a table, with the keys {}", keys.join(", ")),
                "append a dot and one of them",
            ),
            Self::WholeResource => (
                BadValue,
                "set changes the keys of a resource, not the resource as a whole".to_owned(),
                "name a key; or use twinadm create or twinadm remove",
            ),
            Self::Obstructed => (
                BadValue,
                "its file has a plain value in the place of its table".to_owned(),
                "twinadm check",
            ),
            Self::Repeated => (
                BadCommandLine,
                "it is given twice".to_owned(),
                "name each key once; write a list as a,b",
            ),
        };
        id.error(format!("`{key}` is not changed"), why).next(next)
    }
}

/// The error for an unknown `word` in `key`. It suggests a similar word, or else the other tables that have a key of
/// that name.
fn unknown(key: &str, kind: Part, word: &str, known: &[String]) -> ErrorReport {
    let (id, noun) = match kind {
        Part::Key => (Code::UnknownKey, "key"),
        Part::Node => (Code::NoSuchNode, "node"),
        Part::Resource => (Code::NoSuchResource, "resource"),
        Part::Entry => (Code::NoSuchPart, "entry"),
    };
    let why = match known {
        [] => format!("there is no {noun} `{word}` at that place"),
        _ => format!("there is no {noun} `{word}`, only {}", known.join(", ")),
    };
    let elsewhere = Schema::root().find(key.rsplit('.').next().unwrap_or(key));
    let next = match did_you_mean(word, known.iter().map(String::as_str)) {
        Some(meant) if kind != Part::Entry => format!("did you mean `{meant}`?"),
        _ if kind == Part::Key && !elsewhere.is_empty() => {
            format!("did you mean {}?", elsewhere.join(" or "))
        }
        _ => "to see what is configured: twinadm dump --show-defaults".to_owned(),
    };
    id.error(format!("unknown {noun} in `{key}`"), why)
        .next(next)
}
