//! Tells `twinadm set` which keys exist, and converts a value from the command line to the TOML type of its key. No
//! I/O.
//!
//! Both come from the JSON schema that is generated from the configuration's types, so no second list of keys is
//! needed.

use std::sync::LazyLock;

use serde_json::Value as Json;
use toml_edit::{Array, Value};

static ROOT: LazyLock<Json> = LazyLock::new(twinblk_host::config::keys::schema);

/// Whether `word` is the full name of a key, such as `quorum.timing` or `node.kvm-a.libvirt`.
pub(crate) fn is_key(word: &str) -> bool {
    let Some((tables, key)) = word.rsplit_once('.') else {
        return false;
    };
    let table = (tables.split('.')).try_fold(Schema::root(), |table, name| {
        table.key(name).or(table.named())
    });
    table.is_some_and(|table| table.key(key).is_some())
}

/// The part of the schema that describes one key or table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schema(&'static Json);

impl Schema {
    pub(super) fn root() -> Self {
        Self(&ROOT)
    }

    fn of(part: &'static Json) -> Option<Self> {
        part.is_object().then_some(Self(part))
    }

    fn definition(self) -> Option<&'static str> {
        self.0["$ref"].as_str()?.strip_prefix("#/$defs/")
    }

    /// A JSON Schema keyword of this part, such as `type`. If the part lacks it, the definition that its `$ref` names
    /// is used.
    fn field(self, name: &str) -> &'static Json {
        match self.definition() {
            Some(definition) if self.0[name].is_null() => {
                &Self::root().0["$defs"][definition][name]
            }
            _ => &self.0[name],
        }
    }

    fn allows(self, kind: &str) -> bool {
        let kinds = self.field("type");
        kinds == kind
            || kinds
                .as_array()
                .is_some_and(|all| all.iter().any(|own| own == kind))
    }

    pub(super) fn keys(self) -> Vec<&'static str> {
        let all = self.field("properties").as_object().into_iter().flatten();
        all.map(|(key, _)| key.as_str()).collect()
    }

    pub(super) fn key(self, name: &str) -> Option<Self> {
        Self::of(&self.field("properties")[name])
    }

    /// The schema of an entry, if this is a table whose keys are names of nodes or resources.
    pub(super) fn named(self) -> Option<Self> {
        Self::of(self.field("additionalProperties"))
    }

    /// The schema of an entry, if this is an array of tables.
    pub(super) fn repeated(self) -> Option<Self> {
        Self::of(self.field("items")).filter(|items| items.allows("object"))
    }

    /// The dotted paths of the keys below this one that are called `wanted`. In them, `NAME` stands for any node or
    /// resource, and `0` for any entry of an array.
    pub(super) fn find(self, wanted: &str) -> Vec<String> {
        let keys = self.keys().into_iter().map(|name| (name, self.key(name)));
        let mut found = Vec::new();
        for (name, inner) in keys.chain([("NAME", self.named()), ("0", self.repeated())]) {
            let Some(inner) = inner else { continue };
            found.extend((name == wanted).then(|| name.to_owned()));
            found.extend(inner.find(wanted).iter().map(|it| format!("{name}.{it}")));
        }
        found
    }

    /// Converts `text` from the command line to the type of this key. A text that does not fit the type stays a string,
    /// so that the validation of the files rejects it with an explanation.
    ///
    /// # Errors
    /// If `text` begins as a TOML array or table, but does not parse as one.
    pub(super) fn value(self, text: &str) -> Result<Value, toml_edit::TomlError> {
        let trimmed = text.trim();
        let is_array = self.allows("array");
        // An IPv6 address begins with a bracket, too.
        let begins_array =
            trimmed.starts_with('[') && (trimmed.ends_with(']') || !trimmed.contains("]:"));
        if is_array && begins_array || self.allows("object") && trimmed.starts_with('{') {
            return trimmed.parse();
        }
        if is_array {
            // A list may be typed as `a,b`. A text with `=` is one item, such as an inline table or a certificate's
            // subject, and is not split at its commas.
            let items = trimmed.split(|letter: char| letter == ',' && !text.contains('='));
            let items = items.map(str::trim).filter(|item| !item.is_empty());
            let items: Result<Array, _> = items
                .map(|item| Self(self.field("items")).value(item))
                .collect();
            return items.map(Value::Array);
        }
        Ok(
            match (trimmed.to_lowercase().as_str(), trimmed.parse::<i64>()) {
                ("true" | "yes" | "on", _) if self.allows("boolean") => true.into(),
                ("false" | "no" | "off", _) if self.allows("boolean") => false.into(),
                (_, Ok(number)) if self.allows("integer") || self.field("const").is_number() => {
                    number.into()
                }
                (_, Ok(seconds)) if self.definition() == Some("duration") => {
                    format!("{seconds}s").into()
                }
                _ => trimmed
                    .parse()
                    .ok()
                    .filter(Value::is_str)
                    .unwrap_or_else(|| text.into()),
            },
        )
    }
}
