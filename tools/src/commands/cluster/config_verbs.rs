//! `twinadm check`, which validates the configuration files, and `twinadm dump`, which prints them in their canonical
//! form. Neither needs a daemon.

use std::path::Path;

use serde_json::Value as Json;
use toml_edit::DocumentMut;
use twinblk_api::{Code, exit};
use twinblk_host::config::{Config, Diagnostic, Scope, load, load_file, size_text};

use crate::cli::{self, DumpFormat};
use crate::client::{self, local};
use crate::context::{Context, Failure, Output};

/// Checks a directory or a single file, and prints every error and warning.
pub(crate) fn check(context: &Context, path: Option<&Path>) -> Result<u8, Failure> {
    let path = path.unwrap_or(&context.config_dir);
    let checked = if path.exists() && !path.is_dir() {
        load_file(path)
    } else {
        load(path, Scope::All)
    };
    let checked = checked.map_err(|found| context.refuse(&found))?;
    context.tell_diagnostics(&checked.warnings);
    let sizes = sizes_that_differ(context, &checked.config);
    context.tell_diagnostics(&sizes);
    let (nodes, resources) = (checked.config.nodes.len(), checked.config.resources.len());
    let warnings = checked.warnings.len() + sizes.len();
    let path = path.display();
    context.tell(&format!(
        "{path}: ok, {nodes} nodes, {resources} resources, {warnings} warnings"
    ));
    Ok(exit::OK)
}

/// Warnings about volumes that were resized after their `size` was written, if a daemon here knows them.
fn sizes_that_differ(context: &Context, config: &Config) -> Vec<Diagnostic> {
    let Ok(status) = client::status_if_running(context) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for resource in &status.resources {
        let Some(known) = config.resource(&resource.name) else {
            continue;
        };
        for volume in &resource.volumes {
            let of_files = known.volumes.iter().find(|own| own.id.0 == volume.volume);
            let written = of_files.and_then(|volume| volume.size).map(|size| size.0);
            if let (Some(written), Some(actual)) = (written, volume.size_bytes)
                && written != actual
            {
                let (name, nr) = (&resource.name, volume.volume);
                let larger = written > actual;
                let (written, actual) = (size_text(written), size_text(actual));
                let message =
                    format!("{name}/{nr} is {actual}, but `size` in the files is {written}");
                let mut next = format!("twinadm set {name}.volume.{nr}.size {actual}");
                if larger {
                    next += &format!("; or twinadm resize {name}/{nr} --size {written} --extend");
                }
                found.push(Diagnostic {
                    next: Some(next),
                    ..Diagnostic::nowhere(Code::SizeDiffers, message)
                });
            }
        }
    }
    found
}

/// Prints the configuration in its canonical form, with all resources or only the selected ones.
pub(crate) fn dump(context: &Context, arguments: &cli::Dump) -> Result<u8, Failure> {
    let config = if arguments.resources.is_empty() {
        // A dump may be kept in place of the files, so it is complete or fails.
        let loaded = load(&context.config_dir, Scope::All);
        loaded.map_err(|found| context.refuse(&found))?.config
    } else {
        let mut config = context.load_config()?.config;
        let selected = local::replicas(&config, &arguments.resources)?;
        config.resources = Vec::from_iter(selected.into_iter().map(|one| one.resource.clone()));
        config
    };
    let text = config.to_toml(arguments.show_defaults);
    if arguments.format == DumpFormat::Json || context.output == Output::Json {
        let document: DocumentMut = text.parse().map_err(std::io::Error::other)?;
        let root = document.into_table().into_inline_table();
        context.put_json(&as_json(&root.into()), false)?;
    } else {
        context.put(&text)?;
    }
    Ok(exit::OK)
}

/// Converts TOML to JSON. The configuration has neither floats nor dates, so every other value is a string.
fn as_json(value: &toml_edit::Value) -> Json {
    match value {
        toml_edit::Value::InlineTable(table) => {
            Json::from_iter(table.iter().map(|(key, value)| (key, as_json(value))))
        }
        toml_edit::Value::Array(items) => items.iter().map(as_json).collect(),
        toml_edit::Value::Integer(number) => Json::from(*number.value()),
        toml_edit::Value::Boolean(truth) => Json::from(*truth.value()),
        text => Json::from(text.as_str()),
    }
}
