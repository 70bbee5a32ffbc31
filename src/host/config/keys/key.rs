//! What a row of the table of keys says, and how its key is read, printed and described.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use serde_json::Value as Json;

use super::kinds::Kind;
use super::schema::json_of;
use super::values::Setting;
use crate::config::canonical::{Entry, Table, Value};
use crate::config::diagnostic::Findings;
use crate::config::reader::{PerNode, Section};
use crate::config::source::Located;

/// Major and minor version.
pub(in crate::config) type Release = (u8, u8);

/// A key of the configuration, whose values have the type `T`.
pub struct Key<T: 'static> {
    pub(in crate::config) table: &'static str,
    pub(in crate::config) name: &'static str,
    about: &'static str,
    kind: &'static dyn Kind<T>,
    default: Option<fn() -> T>,
    /// What to add if a required key is missing.
    example: Option<&'static str>,
    is_default_implied: bool,
    is_default_printed: bool,
    is_live: bool,
    since: Option<Release>,
}

/// The attributes of a row.
impl<T> Key<T> {
    pub(super) const fn new(
        table: &'static str,
        name: &'static str,
        about: &'static str,
        kind: &'static dyn Kind<T>,
    ) -> Self {
        Self {
            table,
            name,
            about,
            kind,
            default: None,
            example: None,
            is_default_implied: false,
            is_default_printed: false,
            is_live: false,
            since: None,
        }
    }

    pub(super) const fn default(mut self, value: fn() -> T) -> Self {
        self.default = Some(value);
        self
    }

    /// A default that the schema of this key does not state.
    pub(super) const fn implied(mut self, value: fn() -> T) -> Self {
        self.is_default_implied = true;
        self.default(value)
    }

    /// A default that the canonical form does not leave out, for example because it overrides an inherited value.
    pub(super) const fn printed_default(mut self, value: fn() -> T) -> Self {
        self.is_default_printed = true;
        self.default(value)
    }

    pub(super) const fn required(mut self, example: &'static str) -> Self {
        self.example = Some(example);
        self
    }

    /// A change takes effect without a restart.
    pub(super) const fn live(mut self) -> Self {
        self.is_live = true;
        self
    }

    /// The first release that knows the key, if that is later than 0.2.0.
    pub(super) const fn since(mut self, major: u8, minor: u8) -> Self {
        self.since = Some((major, minor));
        self
    }
}

impl<T> Key<T> {
    /// The value, if it is written and valid.
    pub(in crate::config) fn written(
        &self,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Option<T> {
        self.check_present(section, found);
        self.kind.read(self.name, section, found)
    }

    /// Like [`Self::written`], with the place of the value.
    pub(in crate::config) fn located(
        &self,
        section: &mut Section<'_>,
        found: &mut Findings,
    ) -> Option<Located<T>> {
        let value = self.written(section, found)?;
        let span = section.value_span(self.name)?;
        Some(Located { value, span })
    }

    /// The written value, or the default.
    pub(in crate::config) fn read(&self, section: &mut Section<'_>, found: &mut Findings) -> T {
        self.or_default(self.written(section, found))
    }

    pub(in crate::config) fn or_default(&self, written: Option<T>) -> T {
        written.unwrap_or_else(self.default.expect("the row of this key has a default"))
    }

    /// The key in canonical form; `None` if it has no value.
    pub(in crate::config) fn entry(&self, value: impl Into<Option<T>>) -> Option<Entry> {
        let value = self.kind.print(&value.into()?);
        let is_default = !self.is_default_printed && self.default_value().as_ref() == Some(&value);
        Some(Entry {
            key: self.name,
            value,
            is_default,
        })
    }

    fn default_value(&self) -> Option<Value> {
        Some(self.kind.print(&self.default?()))
    }

    fn check_present(&self, section: &Section<'_>, found: &mut Findings) {
        if let Some(example) = self.example {
            section.require(self.name, &format!("{} = {example}", self.name), found);
        }
    }
}

impl Key<Vec<String>> {
    /// The items with their places, for rules about single ones.
    pub(in crate::config) fn items<'a>(
        &self,
        section: &mut Section<'a>,
        found: &mut Findings,
    ) -> Vec<Located<&'a str>> {
        self.check_present(section, found);
        section.strings(self.name, found).unwrap_or_default()
    }
}

impl Key<Value> {
    /// The strings with their places, for rules about single nodes. `what` is their noun in messages.
    pub(in crate::config) fn by_node<'a>(
        &self,
        what: &str,
        section: &mut Section<'a>,
        found: &mut Findings,
    ) -> Option<Located<PerNode<'a>>> {
        self.check_present(section, found);
        section.string_per_node(self.name, what, found)
    }
}

/// A [`Key`] of any type.
pub(in crate::config) trait AnyKey {
    fn name(&self) -> &'static str;
    fn is_required(&self) -> bool;
    fn is_live(&self) -> bool;
    fn release(&self) -> Option<Release>;
    fn setting(&self, section: &mut Section<'_>, found: &mut Findings) -> Option<Setting>;
    fn default_entry(&self) -> Option<Entry>;
    fn schema(&self) -> Json;
}

impl<T: Any + Clone + Send + Sync> AnyKey for Key<T> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn is_required(&self) -> bool {
        self.example.is_some()
    }

    fn is_live(&self) -> bool {
        self.is_live
    }

    fn release(&self) -> Option<Release> {
        self.since
    }

    fn setting(&self, section: &mut Section<'_>, found: &mut Findings) -> Option<Setting> {
        let value = self.written(section, found)?;
        Some(Setting {
            entry: self.entry(value.clone())?,
            value: AssertUnwindSafe(Box::new(value)),
        })
    }

    fn default_entry(&self) -> Option<Entry> {
        self.entry(self.default?())
    }

    fn schema(&self) -> Json {
        let mut schema = self.kind.schema();
        if !self.about.is_empty() {
            schema["description"] = self.about.trim().into();
        }
        if let Some(default) = self.default_value().filter(|_| !self.is_default_implied) {
            schema["default"] = json_of(default);
        }
        schema
    }
}

/// The keys of one table.
pub(in crate::config) struct TableKeys {
    /// Without the name of a node or resource, as in `resource.guest`.
    pub(in crate::config) path: &'static str,
    /// In canonical order.
    pub(in crate::config) keys: &'static [&'static dyn AnyKey],
    /// The first release that knows the table, if that is later than 0.2.0.
    pub(in crate::config) since: Option<Release>,
    /// Changes of all its keys take effect without a restart.
    pub(in crate::config) is_live: bool,
    /// It is an array of tables.
    pub(in crate::config) is_repeated: bool,
    /// Each resource may have a table of this name, too.
    pub(in crate::config) is_inherited: bool,
    /// The keys that the hint for an unknown key names first.
    pub(in crate::config) listed_first: &'static [&'static str],
}

impl TableKeys {
    pub(super) const fn new(path: &'static str, keys: &'static [&'static dyn AnyKey]) -> Self {
        Self {
            path,
            keys,
            since: None,
            is_live: false,
            is_repeated: false,
            is_inherited: false,
            listed_first: &[],
        }
    }

    /// The keys that [`Config`](crate::config::Config) has no fields for.
    pub(in crate::config) fn added(&self) -> impl Iterator<Item = &'static dyn AnyKey> {
        let keys = self.keys.iter().copied();
        keys.filter(|key| self.since.or(key.release()).is_some())
    }

    /// The table in canonical form. `owner` is the name of its node or resource.
    pub(in crate::config) fn print(&self, owner: Option<&str>, entries: Vec<Entry>) -> Table {
        let mut path = Vec::from_iter(self.path.split_terminator('.'));
        if let Some(owner) = owner {
            if self.is_inherited {
                path.insert(0, "resource");
            }
            path.insert(1, owner);
        }
        Table {
            path: path.into_iter().map(str::to_owned).collect(),
            repeated: self.is_repeated,
            entries,
        }
    }
}

/// Makes a module of each table, with a constant for each key, and lists all in `TABLES`.
macro_rules! tables {
    ($(
        $module:ident $path:literal ($($source:ident: $source_type:ty),*) $(, $field:ident: $setting:expr)*;
        {$(
            $(#[doc = $about:literal])*
            $key:ident $name:literal: $type:ty = $kind:expr $(, $attribute:ident $arguments:tt)* $(=> $value:expr)?;
        )*}
    )*) => {
        pub(in crate::config) const TABLES: &[&TableKeys] = &[$(&$module::TABLE),*];
        $(
            #[doc = concat!("The keys of `[", $path, "]`.")]
            pub mod $module {
                use super::*;
                $(
                    #[doc = concat!("The key `", $name, "`.")]
                    pub const $key: Key<$type> = {
                        const KIND: &dyn Kind<$type> = &$kind;
                        Key::new($path, $name, concat!($($about),*), KIND)$(.$attribute $arguments)*
                    };
                )*
                const KEYS: &[&dyn AnyKey] = &[$(&$key),*];
                pub(in crate::config) const TABLE: TableKeys = TableKeys {
                    $($field: $setting,)*
                    ..TableKeys::new($path, KEYS)
                };

                /// The keys that `Config` has fields for, in canonical form.
                #[allow(dead_code, reason = "a later table has no such keys")]
                pub(in crate::config) fn print(owner: Option<&str> $(, $source: $source_type)*) -> Table {
                    let entries: Vec<Option<Entry>> = vec![$($($key.entry($value),)?)*];
                    TABLE.print(owner, entries.into_iter().flatten().collect())
                }
            }
        )*
    };
}
pub(super) use tables;
