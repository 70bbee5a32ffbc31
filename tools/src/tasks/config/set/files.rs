//! Resolves a dotted key of `twinadm set`, such as `vm-web.volume.0.size`, to a configuration file and a path in it,
//! and edits the text in memory. No I/O.
//!
//! The key is walked along the JSON schema of the configuration. Names of nodes and resources may contain dots, so they
//! are matched against the names that the files define.

use toml_edit::{DocumentMut, InlineTable, Item, Key, Value};
use twinblk_host::config::SourceFile;

use super::error::{KeyError, Part};
use super::schema::Schema;
use crate::tasks::config::document::{self, Segment};
use crate::tasks::config::edit::ids;

/// The parsed files of a configuration, `twinblk.toml` first. A file with a syntax error is an empty document.
pub(super) struct Files {
    documents: Vec<DocumentMut>,
    /// The text of each document before the first edit.
    unedited: Vec<String>,
    /// The keys that were set or unset.
    touched: Vec<KeyLocation>,
}

/// Where a key is, or would be: the index of its file, its path in that file, and the schema of its value.
#[derive(Clone)]
struct KeyLocation {
    file: usize,
    path: Vec<Segment>,
    schema: Schema,
}

impl KeyLocation {
    /// The path as strings, for matching. An array index becomes an empty string.
    fn words(&self) -> Vec<&str> {
        self.path
            .iter()
            .map(|segment| segment.key().unwrap_or_default())
            .collect()
    }
}

impl Files {
    pub(super) fn of(sources: &[SourceFile]) -> Self {
        let parse = |it: &SourceFile| it.text.replace("\r\n", "\n").parse().unwrap_or_default();
        let documents: Vec<DocumentMut> = sources.iter().map(parse).collect();
        Self {
            unedited: documents.iter().map(ToString::to_string).collect(),
            documents,
            touched: Vec::new(),
        }
    }

    /// The new text of the file with this index; `None` if no edit has changed it.
    pub(super) fn edited(&self, file: usize) -> Option<String> {
        Some(self.documents[file].to_string()).filter(|text| *text != self.unedited[file])
    }

    /// The resource to which all changed keys belong, if there is one.
    pub(super) fn only_resource(&self) -> Option<String> {
        let mut owners = self.touched.iter().map(|place| match place.words()[..] {
            ["resource", name, ..] => Some(name.to_owned()),
            _ => None,
        });
        let first = owners.next()?;
        owners.all(|owner| owner == first).then_some(first)?
    }

    /// Gives `key` the value that is typed as `text`, or removes it.
    pub(super) fn change(&mut self, key: &str, text: Option<&str>) -> Result<(), KeyError> {
        let place = self.locate(key)?;
        if matches!(place.words()[..], ["resource"] | ["resource", _]) {
            return Err(KeyError::WholeResource);
        }
        if self.touched.iter().any(|other| other.path == place.path) {
            return Err(KeyError::Repeated);
        }
        self.split_by_node(&place);
        let document = &mut self.documents[place.file];
        match text {
            Some(text) => {
                let value = place
                    .schema
                    .value(text)
                    .map_err(|error| KeyError::NotToml(error.message().to_owned()))?;
                let is_entry = matches!(place.path.last(), Some(Segment::Index(_)));
                let keys = place.schema.keys();
                if is_entry || !keys.is_empty() && !value.is_inline_table() {
                    return Err(KeyError::IsTable(keys));
                }
                document::set(document, &place.path, value).ok_or(KeyError::Obstructed)?;
            }
            None => unset(document, &place),
        }
        self.touched.push(place);
        Ok(())
    }

    /// Prepares an edit of one node's value in a setting that is still a single string for all nodes: turns `key = "x"`
    /// into `key = { a = "x", b = "x" }`. Only settings under `metrics` include the arbitrator. Returns `None` if this
    /// does not apply.
    fn split_by_node(&mut self, place: &KeyLocation) -> Option<()> {
        let (last, parent) = place.path.split_last()?;
        let nodes = self.documents[0].get("node")?.as_table_like()?;
        nodes.get(last.key()?)?;
        let common = document::get(&self.documents[place.file], parent)?.as_str()?;
        let (table, is_data) = (place.words()[0], |node: &Item| {
            node.get("role").and_then(Item::as_str) != Some("arbitrator")
        });
        let concerned = nodes
            .iter()
            .filter(|(_, node)| table == "metrics" || is_data(node));
        let each = InlineTable::from_iter(concerned.map(|(name, _)| (name, common)));
        document::set(
            &mut self.documents[place.file],
            parent,
            Value::InlineTable(each),
        )
    }

    /// The names of the nodes or resources, each with its file.
    fn names(&self, table: &str) -> Vec<(String, usize)> {
        let tables = self
            .documents
            .iter()
            .enumerate()
            .filter_map(|(file, document)| Some((file, document.get(table)?.as_table_like()?)));
        tables
            .flat_map(|(file, table)| table.iter().map(move |(name, _)| (name.to_owned(), file)))
            .collect()
    }

    /// Resolves a key as it was typed. It is tried as a full path first, and then with `resource.` in front, which
    /// users may omit.
    fn locate(&self, key: &str) -> Result<KeyLocation, KeyError> {
        // Quote each `[N]`, so that it parses as a word of a dotted TOML key.
        let keys = Key::parse(&key.replace('[', ".'[").replace(']', "]'"))
            .map_err(|_| KeyError::Malformed)?;
        let words: Vec<_> = keys.iter().map(Key::get).collect();
        let is_table = words
            .first()
            .is_some_and(|word| Schema::root().key(word).is_some());
        self.walk(&words).or_else(
            |error| match self.walk(&[&["resource"], &words[..]].concat()) {
                // The key begins with a top-level table, so the error of the first attempt is the relevant one.
                Err(_) if is_table => Err(error),
                Err(KeyError::Unknown {
                    kind: Part::Resource,
                    word,
                    mut known,
                }) => {
                    known.extend(Schema::root().keys().into_iter().map(str::to_owned));
                    Err(unknown(Part::Key, &word, known))
                }
                found => found,
            },
        )
    }

    /// Follows the words of a key through the schema, from its root.
    fn walk(&self, mut words: &[&str]) -> Result<KeyLocation, KeyError> {
        let mut place = KeyLocation {
            file: 0,
            path: Vec::new(),
            schema: Schema::root(),
        };
        while let Some(&word) = words.first() {
            // The schema here is a table keyed by node or resource names, an array of tables, or a table with fixed
            // keys.
            let (segment, schema, used) = if let Some(schema) = place.schema.named() {
                let (name, file, used) = self.name_at(&place, words)?;
                place.file = file;
                (Segment::Key(name), schema, used)
            } else if let Some(schema) = place.schema.repeated() {
                (Segment::Index(self.entry_at(&place, word)?), schema, 1)
            } else {
                let known = || unknown(Part::Key, word, place.schema.keys());
                (
                    Segment::Key(word.to_owned()),
                    place.schema.key(word).ok_or_else(known)?,
                    1,
                )
            };
            place.path.push(segment);
            (place.schema, words) = (schema, &words[used..]);
        }
        Ok(place)
    }

    /// The longest name with which `words` begin, the file of the key, and the number of words in the name.
    fn name_at(
        &self,
        place: &KeyLocation,
        words: &[&str],
    ) -> Result<(String, usize, usize), KeyError> {
        let (kind, names) = match place.words()[..] {
            ["resource"] => (Part::Resource, self.names("resource")),
            _ => (Part::Node, self.names("node")),
        };
        for used in (1..=words.len()).rev() {
            let typed = words[..used].join(".");
            match names.iter().find(|(name, _)| *name == typed) {
                Some((_, file)) if kind == Part::Resource => return Ok((typed, *file, used)),
                Some(_) => return Ok((typed, place.file, used)),
                None => {}
            }
        }
        match (&place.words()[..], words) {
            // Only these keys begin a new node; with any other, the name is mistyped.
            (["node"], [name @ .., "address" | "role"]) if !name.is_empty() => {
                Ok((name.join("."), 0, name.len()))
            }
            _ => Err(unknown(kind, words[0], names.iter().map(|entry| &entry.0))),
        }
    }

    /// The index of the array entry that `word` selects. A plain number is the `id` in the array of volumes, and the
    /// position in any other array. `[N]`, as `twinadm adjust` prints it, is always a position.
    fn entry_at(&self, place: &KeyLocation, word: &str) -> Result<usize, KeyError> {
        let entries = document::get(&self.documents[place.file], &place.path);
        let is_by_id = place.words().ends_with(&["volume"]) && !word.starts_with('[');
        let numbers = entries.into_iter().flat_map(ids).zip(0_i64..);
        let numbers: Vec<_> = numbers
            .map(|(id, at)| if is_by_id { id } else { at })
            .collect();
        let wanted = word.trim_matches(['[', ']']).parse().ok();
        (numbers.iter().position(|number| Some(*number) == wanted))
            .ok_or_else(|| unknown(Part::Entry, word, &numbers))
    }
}

/// Removes a key. If that empties a top-level table, or a resource's `backup` or `congestion`, the table is removed
/// too, since an older version may not know it.
fn unset(document: &mut DocumentMut, place: &KeyLocation) {
    let table = &place.path[..place.path.len() - 1];
    if document::remove(document, &place.path).is_some()
        && matches!(
            place.words()[..],
            [_, _] | ["resource", _, "backup" | "congestion", _]
        )
        && document::get(document, table)
            .and_then(Item::as_table_like)
            .is_some_and(|table| table.is_empty())
    {
        document::remove(document, table);
    }
}

fn unknown(kind: Part, word: &str, known: impl IntoIterator<Item = impl ToString>) -> KeyError {
    KeyError::Unknown {
        kind,
        word: word.to_owned(),
        known: known.into_iter().map(|name| name.to_string()).collect(),
    }
}
