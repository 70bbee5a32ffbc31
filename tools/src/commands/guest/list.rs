//! `guest list`: the libvirt guests of one host, and which of them are protected.

use replicator::admin::exit;
use serde::Serialize;
use serde_json::json;
use twinblk_control::guests::condition::Condition;
use twinblk_control::guests::definition::{Inventory, Source};
use twinblk_host::config::Config;
use twinblk_host::libvirt::{Libvirt, Listed};

use crate::client::local;
use crate::context::{Context, Failure, Output};
use crate::operations::task::background;
use crate::render::tasks::table;

const SCHEMA: &str = "twinblk.guests/1";

#[derive(Serialize)]
struct Guest {
    domain: String,
    /// In libvirt's words.
    state: &'static str,
    /// The same in twinblk's words, which tell a pause from an I/O error.
    condition: &'static str,
    /// The resource that manages it.
    resource: Option<String>,
    disks: Vec<Disk>,
}

#[derive(Serialize)]
struct Disk {
    target: String,
    source: Option<String>,
}

pub(crate) fn list(context: &Context) -> Result<u8, Failure> {
    if background::is_elsewhere(context) {
        return background::start(context, &["guest", "list"].map(str::to_owned));
    }
    let node = local::node_name(context, "guest list")?;
    let config = context.load_config()?.config;
    let libvirt = Libvirt::of(config.node(local::data_node(&config, &node)?));
    let statuses = libvirt.statuses(&libvirt.uuids(Listed::All)?)?;
    let mut guests: Vec<_> = (statuses.values())
        .filter_map(|(status, xml)| guest(&config, status.condition, xml))
        .collect();
    guests.sort_by(|a, b| a.domain.cmp(&b.domain));
    match context.output {
        Output::Json => {
            let document = json!({ "schema": SCHEMA, "node": node, "guests": guests });
            context.put_json(&document, false)?;
        }
        Output::Plain if guests.is_empty() => context.tell(&format!("{node} has no guests")),
        Output::Plain => {
            let head = ["GUEST", "STATE", "RESOURCE", "DISKS"];
            context.put(&table(head, guests.iter().map(|it| (row(it), Vec::new()))))?;
        }
    }
    Ok(exit::OK)
}

fn guest(config: &Config, condition: Condition, definition: &str) -> Option<Guest> {
    let Inventory { name, disks, .. } = Inventory::of(definition).ok()?;
    let resource = config.resources.iter().find(|resource| {
        (resource.guest.as_ref()).is_some_and(|it| it.domain == name && it.service.is_none())
    });
    let disks = disks.into_iter().map(|disk| Disk {
        target: disk.target,
        source: disk.source.map(|source| match source {
            Source::Path(name) | Source::Export { name, .. } => name,
            Source::Volume { pool, volume } => format!("{pool}/{volume}"),
        }),
    });
    Some(Guest {
        resource: resource.map(|it| it.name.clone()),
        domain: name,
        state: libvirt_word(condition),
        condition: condition.word(),
        disks: disks.collect(),
    })
}

/// As `virsh list` shows it.
fn libvirt_word(condition: Condition) -> &'static str {
    match condition {
        Condition::Running
        | Condition::Disconnected
        | Condition::Deaf
        | Condition::ShuttingDown => "running",
        Condition::Paused | Condition::IoError => "paused",
        Condition::Suspended => "pmsuspended",
        Condition::Crashed => "crashed",
        Condition::Exiting => "in shutdown",
        Condition::Off => "shut off",
    }
}

fn row(guest: &Guest) -> [String; 4] {
    let disks = (guest.disks.iter()).map(|it| it.source.as_deref().unwrap_or(&it.target));
    let resource = guest.resource.as_deref().unwrap_or("(unprotected)");
    [
        guest.domain.clone(),
        guest.state.to_owned(),
        resource.to_owned(),
        Vec::from_iter(disks).join(", "),
    ]
}
