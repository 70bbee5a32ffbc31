//! The JSON Schema of the files, which editors, `set` and the manual use. The keys come from their table; this file
//! says how the tables nest.

use serde_json::{Value as Json, json};

use super::key::TableKeys;
use super::{
    TABLES, backup, congestion, floating_address, guest, mount, node, resource, service, top,
    volume,
};
use crate::config::NAME_LEN_MAX;
use crate::config::canonical::Value;

/// The schema of `twinblk.toml` and the files of `resources.d`, in JSON Schema draft 2020-12.
pub fn schema() -> Json {
    let mut root = object(&top::TABLE);
    root["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    root["title"] = "Configuration of twinblk: twinblk.toml and resources.d/*.toml".into();
    for table in TABLES.iter().filter(|table| !table.path.contains('.')) {
        root["properties"][table.path] = match table.path {
            "" => continue,
            "node" => json!({
                "description": "Two data nodes and at most one arbitrator, by the name that `uname -n` prints.",
                "type": "object",
                "minProperties": 2,
                "maxProperties": 3,
                "additionalProperties": object(&node::TABLE),
            }),
            "resource" => json!({
                "type": "object",
                "propertyNames": reference("name"),
                "additionalProperties": reference("resource"),
            }),
            "backup" => reference("backup"),
            _ => object(table),
        };
    }
    root["$defs"] = json!({
        "name": { "type": "string", "pattern": "^[A-Za-z0-9._-]+$", "maxLength": NAME_LEN_MAX },
        "duration": { "description": "Such as 500ms, 5s, 10min or 1h30m.", "type": "string" },
        "protocol": {
            "description": "A write is acknowledged once it is on the local disk (A), and in the peer's memory (B) \
                            or on its disk (C).",
            "enum": ["A", "B", "C"],
            "default": "C",
        },
        "by-node": {
            "description": "One value for all nodes, or { NODE = \"...\" } for each.",
            "type": ["string", "object"],
            "additionalProperties": { "type": "string" },
        },
        "backup": object(&backup::TABLE),
        "resource": of_resource(),
        "mount": object(&mount::TABLE),
        "floating-address": object(&floating_address::TABLE),
        "volume": object(&volume::TABLE),
    });
    root
}

fn of_resource() -> Json {
    let array = |item| json!({ "type": "array", "items": reference(item) });
    let mut schema = object(&resource::TABLE);
    schema["required"] = json!(["volume"]);
    let within = &mut schema["properties"];
    within["backup"] = reference("backup");
    within["backup"]["description"] = "Each key overrides that of [backup].".into();
    within["congestion"] = object(&congestion::TABLE);
    within["congestion"]["description"] =
        "Protocol A: how far the other replica may fall behind, and what happens then.".into();
    within["volume"] = array("volume");
    within["volume"]["minItems"] = 1.into();
    within["guest"] = object(&guest::TABLE);
    within["service"] = object(&service::TABLE);
    within["service"]["properties"]["mount"] = array("mount");
    within["service"]["properties"]["address"] = array("floating-address");
    schema
}

fn object(table: &TableKeys) -> Json {
    let mut schema = json!({ "type": "object", "additionalProperties": false });
    let keys = || table.keys.iter();
    schema["properties"] = keys().map(|key| (key.name(), key.schema())).collect();
    let required = Vec::from_iter(keys().filter(|key| key.is_required()).map(|key| key.name()));
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

pub(super) fn reference(definition: &str) -> Json {
    json!({ "$ref": format!("#/$defs/{definition}") })
}

pub(super) fn json_of(value: Value) -> Json {
    match value {
        Value::Text(text) => text.into(),
        Value::Number(number) => number.into(),
        Value::Truth(truth) => truth.into(),
        Value::List(items) => items.into(),
        Value::PerNode(each) => each.into_iter().collect(),
    }
}
