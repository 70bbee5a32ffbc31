//! Updates the rules by which one guest refers to another, when the other guest is renamed or deleted.
//!
//! The rules are `after` (start order) and `apart-from` (anti-affinity). `apply` refuses a rule that names an unknown
//! guest, so they have to change together with the name.

use toml_edit::Array;
use twinblk_api::ErrorReport;
use twinblk_host::config::{Config, ResourceConfig};

use super::edit::{ConfigFile, Table};
use crate::context::Context;

/// The resources whose `after` or `apart-from` rule names one of `guests`.
pub(crate) fn naming<'a>(config: &'a Config, guests: &[&str]) -> Vec<&'a ResourceConfig> {
    let names_one = |resource: &&ResourceConfig| {
        let mut named = resource
            .guest
            .iter()
            .flat_map(|own| own.after.iter().chain(&own.apart_from));
        named.any(|name| guests.contains(&name.as_str()))
    };
    config.resources.iter().filter(names_one).collect()
}

/// Replaces the guest name `old` by `new` in the rules of `resource`, or removes it if `new` is `None`. This edits only
/// the local file; the caller distributes it to the other nodes.
pub(crate) fn replace(
    context: &Context,
    resource: &ResourceConfig,
    old: &str,
    new: Option<&str>,
) -> Result<(), ErrorReport> {
    let Some(own) = &resource.guest else {
        return Ok(());
    };
    // `resource.guest` also describes a service (a program that fails over), whose table has another name in the file.
    let table = match own.service {
        Some(_) => Table::Service,
        None => Table::Guest,
    };
    let mut file = ConfigFile::of_resource(&context.config_dir, &resource.name)?;
    for (key, names) in [("after", &own.after), ("apart-from", &own.apart_from)] {
        if names.iter().any(|name| name == old) {
            let names = names.iter().filter_map(|name| {
                if name == old {
                    new
                } else {
                    Some(name.as_str())
                }
            });
            file.set(table, key, Array::from_iter(names))?;
        }
    }
    file.save().map(drop)
}
