//! Changes one key of a TOML document, in the style in which its table is written. Pure.
//!
//! `twinadm set` and the commands that edit a resource's file use this, so that an administrator's comments and layout
//! survive. A table may be written with a `[header]`, with dotted keys, or inline. A key is addressed by its path from
//! the root, a list of [`Segment`]s.

use toml_edit::{DocumentMut, InlineTable, Item, Table, TableLike, Value};

/// One step on the way to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Segment {
    Key(String),
    /// A position in an array of tables.
    Index(usize),
}

impl Segment {
    pub(super) fn key(&self) -> Option<&str> {
        match self {
            Self::Key(key) => Some(key),
            Self::Index(_) => None,
        }
    }

    /// The child of `item` that this segment names.
    fn of<'a>(&self, item: &'a Item) -> Option<&'a Item> {
        match self {
            Self::Key(key) => item.get(key),
            Self::Index(at) => item.get(*at),
        }
    }

    fn of_mut<'a>(&self, item: &'a mut Item) -> Option<&'a mut Item> {
        match self {
            Self::Key(key) => item.as_table_like_mut()?.get_mut(key),
            Self::Index(at) => item.get_mut(*at),
        }
    }
}

pub(super) fn get<'a>(document: &'a DocumentMut, path: &[Segment]) -> Option<&'a Item> {
    path.iter()
        .try_fold(document.as_item(), |item, segment| segment.of(item))
}

pub(super) fn get_mut<'a>(document: &'a mut DocumentMut, path: &[Segment]) -> Option<&'a mut Item> {
    path.iter()
        .try_fold(document.as_item_mut(), |item, segment| segment.of_mut(item))
}

/// Sets a key, and creates the tables that lead to it. `None` if the path needs a table where the document has a plain
/// value.
pub(super) fn set(document: &mut DocumentMut, path: &[Segment], value: Value) -> Option<()> {
    let (last, tables) = path.split_last()?;
    if let [Segment::Key(name)] = tables
        && !document.contains_key(name)
    {
        // A new top-level table is appended as text, so that the comments at the end of the file stay above it.
        *document = format!("{}\n\n[{name}]\n", document.to_string().trim_end())
            .parse()
            .ok()?;
    }
    let before = document.to_string();
    let mut item = document.as_item_mut();
    // Create the missing tables on the path. An implicit table prints no header of its own.
    for segment in tables {
        if segment.of(item).is_none() {
            let mut table = Table::new();
            table.set_implicit(true);
            table.set_dotted(item.as_table().is_some_and(Table::is_dotted));
            item.as_table_like_mut()?
                .insert(segment.key()?, Item::Table(table));
            respace(item);
        }
        item = segment.of_mut(item)?;
    }
    let is_new = last.of(item).is_none();
    put(item.as_table_like_mut()?, last.key()?, value);
    if is_new {
        respace(item);
    }
    restore_comments(document, &before);
    Some(())
}

/// Removes a key or a table. `None` if it is not there.
pub(super) fn remove(document: &mut DocumentMut, path: &[Segment]) -> Option<()> {
    get(document, path)?;
    let (last, tables) = path.split_last()?;
    let before = document.to_string();
    let item = get_mut(document, tables)?;
    match (last, &mut *item) {
        (Segment::Key(key), item) => drop(item.as_table_like_mut()?.remove(key)),
        (Segment::Index(at), Item::ArrayOfTables(tables)) => drop(tables.remove(*at)),
        (Segment::Index(at), item) => drop(item.as_array_mut()?.remove(*at)),
    }
    respace(item);
    restore_comments(document, &before);
    Some(())
}

/// Sets a key of `table`. The blanks and the comment around an old value stay.
fn put(table: &mut dyn TableLike, key: &str, mut value: Value) {
    let is_dotted = |value: &Value| value.as_inline_table().is_some_and(InlineTable::is_dotted);
    match table
        .get_mut(key)
        .and_then(Item::as_value_mut)
        .filter(|old| !is_dotted(old))
    {
        Some(old) if old.is_str() && old.as_str() == value.as_str() => {}
        Some(old) => {
            value.decor_mut().clone_from(old.decor());
            *old = value;
        }
        None => drop(table.insert(key, Item::Value(value))),
    }
}

/// Normalizes the spacing of a one-line inline table. `toml_edit` stores the blank before the closing brace with the
/// last value, so it is misplaced after an insertion or a removal.
fn respace(item: &mut Item) {
    if let Some(table) = item.as_inline_table_mut()
        && !table.to_string().trim().contains('\n')
    {
        InlineTable::fmt(table);
    }
}

/// Reinserts the comment lines that an edit has dropped, at the first line that differs from the text `before`.
/// `toml_edit` removes the comments above a key together with the key, although they may be about something else.
fn restore_comments(document: &mut DocumentMut, before: &str) {
    let after = document.to_string();
    let [before, after] = [before, &after].map(|text| Vec::from_iter(text.split_inclusive('\n')));
    let same = before.iter().zip(&after).take_while(|(a, b)| a == b);
    let (head, tail) = after.split_at(same.count());
    let is_lost = |line: &&&str| line.trim_start().starts_with('#') && !tail.contains(line);
    let lost = before[head.len()..].iter().filter(is_lost);
    if let Ok(restored) = String::from_iter(head.iter().chain(lost).chain(tail).copied()).parse() {
        *document = restored;
    }
}
