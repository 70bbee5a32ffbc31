//! The machinery behind the table of configuration keys in the parent module.
//!
//! Each key is declared once there, as a *row* of the `tables!` macro: its name, type, kind of value, default and
//! description. From a row come the code that reads the key from TOML, its *canonical form* (the normalised output of
//! `twinadm dump`, which nodes also compare), and its JSON Schema.
//!
//! A row is `CONSTANT "name" [in FIELD | maybe FIELD]: Type = kind, attributes... [=> expression];`. `in` adds a field
//! with a default to the table's struct, and `maybe` an optional one. `=>` gives the value to print for a key without a
//! field. The attributes are the builder methods of [`Key`].

use serde_json::Value as Json;

use super::kinds::Kind;
use super::schema::json_of;
use crate::config::canonical::{Entry, Table, Value};
use crate::config::diagnostic::Findings;
use crate::config::reader::{PerNode, Section};
use crate::config::source::Located;

/// A key of the configuration, whose values have the type `T`.
pub struct Key<T: 'static> {
    pub(in crate::config) name: &'static str,
    /// The description in the JSON Schema.
    about: &'static str,
    kind: &'static dyn Kind<T>,
    default: Option<fn() -> T>,
    /// What to add if a required key is missing.
    example: Option<&'static str>,
    /// The schema does not state the default.
    is_default_implied: bool,
    /// The canonical form includes the key even if it has its default value.
    is_default_printed: bool,
    /// A change takes effect without a restart.
    is_live: bool,
}

/// The attributes of a row.
impl<T> Key<T> {
    pub(super) const fn new(
        name: &'static str,
        about: &'static str,
        kind: &'static dyn Kind<T>,
    ) -> Self {
        Self {
            name,
            about,
            kind,
            default: None,
            example: None,
            is_default_implied: false,
            is_default_printed: false,
            is_live: false,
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

    /// Makes the key mandatory. `example` is the value that the error suggests.
    pub(super) const fn required(mut self, example: &'static str) -> Self {
        self.example = Some(example);
        self
    }

    /// A change takes effect without a restart.
    pub(super) const fn live(mut self) -> Self {
        self.is_live = true;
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

    /// Reports an error if the key is required and missing.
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
    fn schema(&self) -> Json;
}

impl<T> AnyKey for Key<T> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn is_required(&self) -> bool {
        self.example.is_some()
    }

    fn is_live(&self) -> bool {
        self.is_live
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
    /// Its canonical form has no key with a default value, not even for `dump --show-defaults`.
    pub(in crate::config) omits_defaults: bool,
    /// Changes of all its keys take effect without a restart.
    pub(in crate::config) is_live: bool,
    /// It is an array of tables.
    pub(in crate::config) is_repeated: bool,
    /// Each resource may have a table of this name, too.
    pub(in crate::config) is_inherited: bool,
}

impl TableKeys {
    pub(super) const fn new(path: &'static str, keys: &'static [&'static dyn AnyKey]) -> Self {
        Self {
            path,
            keys,
            omits_defaults: false,
            is_live: false,
            is_repeated: false,
            is_inherited: false,
        }
    }

    /// The table in canonical form. `owner` is the name of its node or resource.
    pub(in crate::config) fn print(&self, owner: Option<&str>, mut entries: Vec<Entry>) -> Table {
        entries.retain(|entry| !(self.omits_defaults && entry.is_default));
        entries.sort_by_key(|entry| self.keys.iter().position(|key| key.name() == entry.key));
        let mut path = Vec::from_iter(self.path.split_terminator('.'));
        // `resource.guest` becomes `resource.OWNER.guest`, and an inherited `backup` becomes `resource.OWNER.backup`.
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
        $module:ident $path:literal ($($source:ident: $source_type:ty),*) $(, $setting:ident: $value:expr)*;
        $structure:tt
        {$(
            $(#[doc = $about:literal])*
            $key:ident $name:literal $(in $field:ident)? $(maybe $optional:ident)?: $type:ty
                = $kind:expr $(, $attribute:ident $arguments:tt)* $(=> $computed:expr)?;
        )*}
    )*) => {
        pub(in crate::config) const TABLES: &[&TableKeys] = &[$(&$module::TABLE),*];
        $(
            #[doc = concat!("The keys of `[", $path, "]`.")]
            #[allow(dead_code, reason = "no table needs all of these")]
            pub mod $module {
                use super::*;

                $(
                    pub const $key: Key<$type> = {
                        const KIND: &dyn Kind<$type> = &$kind;
                        Key::new( $name, concat!($($about),*), KIND)$(.$attribute $arguments)*
                    };
                )*

                const KEYS: &[&dyn AnyKey] = &[$(&$key),*];
                pub(in crate::config) const TABLE: TableKeys = TableKeys {
                    $($setting: $value,)*
                    ..TableKeys::new($path, KEYS)
                };

                /// The keys whose values are computed from other fields.
                pub(in crate::config) fn computed($($source: $source_type),*) -> Vec<Entry> {
                    let entries: Vec<Option<Entry>> = vec![$($($key.entry($computed),)?)*];
                    entries.into_iter().flatten().collect()
                }

                /// The canonical form of a table that has no struct.
                pub(in crate::config) fn print(owner: Option<&str> $(, $source: $source_type)*) -> Table {
                    TABLE.print(owner, computed($($source),*))
                }

                key::structure!($structure [$($($field $key $type,)?)*] [$($($optional $key $type,)?)*]);
            }
        )*
    };
}

/// Makes the struct of a table: its own fields, and one for each key whose row names a field.
macro_rules! structure {
    ([] [] []) => {};
    (
        [$(#[$meta:meta])* struct $name:ident { $($(#[$own_meta:meta])* $own:ident: $own_type:ty),* $(,)? }]
        [$($field:ident $key:ident $type:ty,)*]
        [$($optional:ident $optional_key:ident $optional_type:ty,)*]
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name {
            $($(#[$own_meta])* pub $own: $own_type,)*
            $(pub $field: $type,)*
            $(pub $optional: Option<$optional_type>,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($own: Default::default(),)*
                    $($field: $key.or_default(None),)*
                    $($optional: None,)*
                }
            }
        }

        #[allow(unused_variables, reason = "only some tables have keys without a default")]
        impl $name {
            /// Reads the keys that have fields. The other fields keep their defaults.
            pub(in crate::config) fn read(section: &mut Section<'_>, found: &mut Findings) -> Self {
                Self {
                    $($own: Default::default(),)*
                    $($field: $key.read(section, found),)*
                    $($optional: $optional_key.written(section, found),)*
                }
            }

            /// The table in canonical form, with the entries that are `computed` from the other fields.
            pub(in crate::config) fn print(&self, owner: Option<&str>, mut computed: Vec<Entry>) -> Table {
                $(computed.extend($key.entry(Clone::clone(&self.$field)));)*
                $(computed.extend($optional_key.entry(Clone::clone(&self.$optional)));)*
                TABLE.print(owner, computed)
            }

            /// Takes those keys from `new` that have fields, and take effect without a restart.
            pub(in crate::config) fn take_live_keys(&mut self, new: &Self) {
                $(if TABLE.is_live || $key.is_live() { self.$field.clone_from(&new.$field); })*
                $(if TABLE.is_live || $optional_key.is_live() { self.$optional.clone_from(&new.$optional); })*
            }

            /// Takes the keys that are not written here from `inherited`.
            pub(in crate::config) fn inherit(&mut self, inherited: &Self) {
                $(if self.$optional.is_none() { self.$optional.clone_from(&inherited.$optional); })*
            }
        }
    };
}
pub(super) use {structure, tables};
