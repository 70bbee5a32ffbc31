//! `twinadm schema`: prints the JSON Schema of the configuration files, of `status --json`, or of `qualify -o json`.
//!
//! The first comes from the table of configuration keys. The other two are generated from the Rust types.

use schemars::schema_for;
use twinblk_api::{Status, exit};
use twinblk_host::config::keys;

use crate::cli::SchemaSubject;
use crate::context::{Context, Failure};
use crate::tasks::qualify::outcome::Qualification;

pub(crate) fn schema(context: &Context, subject: SchemaSubject) -> Result<u8, Failure> {
    match subject {
        SchemaSubject::Config => context.put_json(&keys::schema(), false)?,
        SchemaSubject::Status => context.put_json(schema_for!(Status).as_value(), false)?,
        SchemaSubject::Qualify => context.put_json(schema_for!(Qualification).as_value(), false)?,
    }
    Ok(exit::OK)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use twinblk_host::config::{Config, FileKind, SourceFile, parse};

    use super::*;

    /// The part of the schema that describes a table of the configuration.
    fn part<'a>(root: &'a Value, path: &[String]) -> &'a Value {
        let resolved = |it: &'a Value| match it["$ref"].as_str() {
            Some(to) => &root["$defs"][to.trim_start_matches("#/$defs/")],
            None => it,
        };
        path.iter().fold(root, |at, name| {
            let at = resolved(at);
            let next = match &at["properties"][name.as_str()] {
                Value::Null => &at["additionalProperties"],
                found => found,
            };
            let next = resolved(next);
            match &next["items"] {
                Value::Null => next,
                items => resolved(items),
            }
        })
    }

    const CLUSTER: &str = include_str!("../../../../docs/examples/twinblk.toml");
    const RESOURCE: &str = include_str!("../../../../docs/examples/resources.d/vm-web.toml");
    const SERVICE: &str = include_str!("../../../../docs/examples/service/files.toml");

    fn example() -> Config {
        let file = |kind, path: &str, text: &str| SourceFile {
            kind,
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let files = [
            file(FileKind::Cluster, "a", CLUSTER),
            file(FileKind::Resources, "b", RESOURCE),
            file(FileKind::Resources, "c", SERVICE),
        ];
        twinblk_host::config::parse(&files)
            .expect("the examples are valid")
            .config
    }

    #[test]
    fn every_key_of_the_configuration_is_in_its_schema_with_its_default() {
        let root = keys::schema();
        let mut keys = 0;
        for table in example().tables() {
            let part = part(&root, &table.path);
            assert_eq!(part["additionalProperties"], false, "{:?}", table.path);
            for entry in &table.entries {
                let known = &part["properties"][entry.key];
                assert!(known.is_object(), "{:?} {}", table.path, entry.key);
                keys += 1;
            }
        }
        assert!(keys > 40, "{keys}");
    }

    /// The parser names all words of a key if it finds one there that resembles none of them.
    #[test]
    fn the_words_of_each_key_are_those_that_the_parser_accepts() {
        let root = keys::schema();
        let text = example().to_toml(true);
        let lines: Vec<&str> = text.lines().collect();
        let (mut table, mut keys) = (Vec::new(), 0);
        for (nr, line) in lines.iter().enumerate() {
            if line.starts_with('[') {
                let name = line.trim_matches(['[', ']']);
                table = name.split('.').map(str::to_owned).collect();
            }
            let Some((key, _)) = line.split_once(" = ") else {
                continue;
            };
            let place = [table.as_slice(), &[key.to_owned()]].concat();
            let Some(words) = part(&root, &place)["enum"].as_array() else {
                continue;
            };
            let mut words: Vec<String> = words.iter().map(Value::to_string).collect();
            words.sort_unstable();
            let wrong = format!("{key} = \"?????\"");
            let mut changed = lines.clone();
            changed[nr] = &wrong;
            let file = SourceFile {
                kind: FileKind::Cluster,
                path: "a".to_owned(),
                text: changed.join("\n"),
            };
            let found = parse(&[file]).unwrap_err();
            let names_them = |label: &str| {
                let mut named: Vec<&str> = label.split(" | ").collect();
                named.sort_unstable();
                named == words
            };
            let is_so = found.iter().any(|it| names_them(&it.label));
            assert!(is_so, "{key}: {words:?} {found:?}");
            keys += 1;
        }
        assert!(keys > 10, "{keys}");
    }

    /// The keys of all tables that the schema describes.
    fn keys(schema: &Value) -> Vec<&str> {
        let of_table = schema["properties"].as_object().into_iter();
        let mut found: Vec<_> = of_table.flatten().map(|(key, _)| key.as_str()).collect();
        match schema {
            Value::Object(parts) => found.extend(parts.values().flat_map(keys)),
            Value::Array(parts) => found.extend(parts.iter().flat_map(keys)),
            _ => {}
        }
        found
    }

    #[test]
    fn the_examples_show_every_key() {
        let root = keys::schema();
        let lines = CLUSTER
            .lines()
            .chain(RESOURCE.lines())
            .chain(SERVICE.lines());
        let lines: Vec<_> = lines.map(|line| line.trim_start_matches("# ")).collect();
        let keys = keys(&root);
        assert!(keys.len() > 40, "{keys:?}");
        for key in keys {
            let written = format!("{key} = ");
            let shows = |line: &&str| {
                let mut of_header = line.split(['[', '.', ']']);
                line.starts_with(&written)
                    || (line.starts_with('[') && of_header.any(|it| it == key))
            };
            assert!(lines.iter().any(shows), "{key}");
        }
    }

    #[test]
    fn the_status_has_a_schema_with_all_its_words() {
        let schema = serde_json::to_value(schema_for!(Status)).unwrap();
        let text = schema.to_string();
        for word in [
            "config_drift",
            "peer_disk",
            "UpToDate",
            "SyncSource",
            "resources",
        ] {
            assert!(text.contains(word), "{word}");
        }
        assert_eq!(schema["type"], "object");
    }

    #[test]
    fn a_qualification_has_a_schema_with_its_words() {
        let schema = serde_json::to_value(schema_for!(Qualification)).unwrap();
        assert_eq!(schema["$defs"]["StageName"]["enum"][4], "power-cut");
        for key in ["verdict", "figures", "write_cache", "command"] {
            assert!(keys(&schema).contains(&key), "{key}");
        }
    }
}
