//! `twinadm guest list`: lists the libvirt guests of one host with their states and disks. A guest is *protected* if a
//! resource names it, so that twinblk replicates it and fails it over. The daemon's status adds whether each would
//! survive its host, and the unprotected guests of the other host.
//!
//! libvirt's state is corrected in two cases. A guest that twinblk has frozen still runs according to libvirt, and is
//! shown as paused. A protected guest that is off here may run on the peer, which the daemon's status tells.

use serde::Serialize;
use serde_json::json;
use twinblk_api::{
    Status, Survival, SurvivalReason, SurvivalVerdict, UnprotectedGuests, WorkloadStatus, exit,
};
use twinblk_host::config::Config;
use twinblk_host::libvirt::{Libvirt, Listed};
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::{Inventory, Source};

use crate::client::{self, local};
use crate::context::{Context, Failure, Output};
use crate::render::tasks::table;
use crate::tasks::guest::halted_domains;
use crate::tasks::task::background;

const SCHEMA: &str = "twinblk.guests/1";

/// One guest in the output.
#[derive(Default, Serialize)]
struct Guest {
    domain: String,
    /// In libvirt's words.
    state: &'static str,
    /// The state in twinblk's words, which distinguish, for example, an operator's pause from one after an I/O error.
    condition: &'static str,
    /// The resource that manages it.
    resource: Option<String>,
    disks: Vec<Disk>,
    /// For a protected guest that is off here, and may be on the other host.
    #[serde(skip_serializing_if = "Option::is_none")]
    elsewhere: Option<Elsewhere>,
    /// Whether the guest would survive the failure of its host; `None` if the daemon does not say.
    survival: Option<Survival>,
    /// The time of the last backup: 0 if there was none, and `None` if that is not known.
    last_backup_unix_seconds: Option<u64>,
    last_verify_unix_seconds: Option<u64>,
    /// The ages of the last backup and of the last verify, in words.
    #[serde(skip)]
    ages: [String; 2],
}

impl Guest {
    /// Adds what the daemon knows of a protected guest.
    fn add_status(&mut self, here: &str, status: &Status) {
        let Some(name) = &self.resource else { return };
        self.survival = status.survival(name).cloned();
        self.ages = ["unknown"; 2].map(str::to_owned);
        if let Some(resource) = status.resource(name) {
            self.last_backup_unix_seconds = resource.last_backup_unix_seconds;
            self.last_verify_unix_seconds = resource.last_verify();
            self.ages = status.backup_and_verify_age(resource);
        }
        if self.condition == Condition::Off.word() {
            self.elsewhere = elsewhere(self, here, &status.workloads);
        }
    }
}

/// The node and state of a guest that does not run on this host.
#[derive(Serialize)]
struct Elsewhere {
    /// `None` if the daemon does not report it.
    node: Option<String>,
    /// As in `status`.
    state: String,
}

#[derive(Serialize)]
struct Disk {
    target: String,
    source: Option<String>,
}

/// Prints the guests of this host, or of the one that `--node` names.
pub(crate) fn list(context: &Context) -> Result<u8, Failure> {
    // libvirt can only be asked locally, so for another node its daemon runs this command there.
    if background::names_other_node(context) {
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
    let seems_running =
        |guest: &Guest| guest.resource.is_some() && guest.condition == Condition::Running.word();
    if guests.iter().any(seems_running) {
        let halted = halted_domains(context);
        for guest in guests
            .iter_mut()
            .filter(|guest| halted.contains(&guest.domain))
        {
            (guest.state, guest.condition) =
                (libvirt_word(Condition::Paused), Condition::Paused.word());
        }
    }
    // Without a daemon, libvirt's part is still worth showing, and the rest is unknown.
    let status = client::status_if_running(context).unwrap_or_default();
    for guest in &mut guests {
        guest.add_status(&node, &status);
    }
    let of_peer = status.unprotected.iter().filter(|host| host.node != node);
    let rows = Vec::from_iter(guests.iter().map(row).chain(of_peer.flat_map(rows_of_peer)));
    match context.output {
        Output::Json => {
            let document = json!({ "schema": SCHEMA, "node": node, "guests": guests, "unprotected": status.unprotected });
            context.put_json(&document, false)?;
        }
        Output::Plain if rows.is_empty() => context.tell(&format!("{node} has no guests")),
        Output::Plain => {
            let head = [
                "GUEST", "STATE", "RESOURCE", "SURVIVES", "BACKUP", "VERIFY", "DISKS",
            ];
            context.put(&table(head, rows.into_iter()))?;
        }
    }
    Ok(exit::OK)
}

/// Builds a guest's entry from its libvirt XML; `None` if that cannot be parsed.
fn guest(config: &Config, condition: Condition, definition: &str) -> Option<Guest> {
    let Inventory { name, disks, .. } = Inventory::of(definition).ok()?;
    let resource = config.resources.iter().find(|resource| {
        (resource.guest.as_ref())
            .is_some_and(|guest| guest.domain == name && guest.service.is_none())
    });
    let disks = disks.into_iter().map(|disk| Disk {
        target: disk.target,
        source: disk.source.map(|source| match source {
            Source::Path(name) | Source::Export { name, .. } => name,
            Source::Volume { pool, volume } => format!("{pool}/{volume}"),
        }),
    });
    Some(Guest {
        resource: resource.map(|resource| resource.name.clone()),
        domain: name,
        state: libvirt_word(condition),
        condition: condition.word(),
        disks: disks.collect(),
        survival: resource.is_none().then(|| Survival {
            verdict: SurvivalVerdict::No,
            reason: Some(SurvivalReason::Unprotected),
            text: "no resource names it".to_owned(),
        }),
        ages: ["-"; 2].map(str::to_owned),
        ..Guest::default()
    })
}

/// Where the daemon reports the guest; `None` if that is this node, `here`.
fn elsewhere(guest: &Guest, here: &str, workloads: &[WorkloadStatus]) -> Option<Elsewhere> {
    let is_own = |workload: &&WorkloadStatus| Some(&workload.resource) == guest.resource.as_ref();
    let (node, state) = match workloads.iter().find(is_own) {
        Some(workload) if workload.node == here => return None,
        Some(workload) => (Some(workload.node.clone()), workload.state.clone()),
        None => (None, "unknown".to_owned()),
    };
    Some(Elsewhere { node, state })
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

/// The cells of a line, and the lines below it.
type Row = ([String; 7], Vec<String>);

const UNPROTECTED: &str = "(unprotected)";

fn rows_of_peer(host: &UnprotectedGuests) -> impl Iterator<Item = Row> {
    let mark = if host.current { "" } else { " (last known)" };
    host.guests.iter().flatten().map(move |guest| {
        let state = if guest.running { "running" } else { "off" };
        let state = format!("{state} on {}{mark}", host.node);
        let cells = [
            guest.domain.as_str(),
            &state,
            UNPROTECTED,
            "no",
            "-",
            "-",
            "",
        ];
        (cells.map(str::to_owned), Vec::new())
    })
}

fn row(guest: &Guest) -> Row {
    let disks = (guest.disks.iter()).map(|disk| disk.source.as_deref().unwrap_or(&disk.target));
    let resource = guest.resource.as_deref().unwrap_or(UNPROTECTED);
    let state = match &guest.elsewhere {
        Some(Elsewhere { node, state }) => {
            format!("{state} on {}", node.as_deref().unwrap_or("the peer"))
        }
        None => guest.state.to_owned(),
    };
    let ([backup, verify], survival) = (guest.ages.clone(), guest.survival.as_ref());
    let cells = [
        guest.domain.clone(),
        state,
        resource.to_owned(),
        survival.map_or("unknown", Survival::word).to_owned(),
        backup,
        verify,
        Vec::from_iter(disks).join(", "),
    ];
    let remark = survival
        .and_then(Survival::remark)
        .filter(|_| guest.resource.is_some());
    (cells, Vec::from_iter(remark.map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_is_called_shut_off_only_on_the_host_that_serves_it() {
        let mut workload = WorkloadStatus::default();
        [workload.resource, workload.node, workload.state] =
            ["vm-web", "kvm-a", "running"].map(str::to_owned);
        let mut guest = Guest {
            domain: "web".to_owned(),
            state: "shut off",
            condition: Condition::Off.word(),
            resource: Some("vm-web".to_owned()),
            ..Guest::default()
        };
        let known = &[workload][..];
        for (here, workloads, state) in [
            ("kvm-a", known, "shut off"),
            ("kvm-b", known, "running on kvm-a"),
            ("kvm-b", &[], "unknown on the peer"),
        ] {
            guest.elsewhere = elsewhere(&guest, here, workloads);
            assert_eq!(row(&guest).0[1], state);
        }
    }
}
