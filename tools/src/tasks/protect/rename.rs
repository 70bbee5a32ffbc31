//! The first step of `guest protect` after `virsh domrename`: writes the guest's new name into the configuration files
//! of both hosts.
//!
//! A rename is recognized when a domain has the resource's volumes, but not the name in the resource's `[guest]` table.
//! After the edit, the peer's daemon renames its own domain with the same UUID. Until the local daemon has the new
//! table it reports the old name, so a repeated command detects the rename again, and needs no saved state.

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, GuestPart, PartReport};
use twinblk_host::libvirt::defined::reported;
use twinblk_host::libvirt::{Libvirt, Xml};
use twinblk_policy::guests::condition::{Action, Condition};
use twinblk_policy::guests::definition::{Inventory, state_files};

use super::plan::{Facts, is_on};
use super::refusal::ProtectRefusal;
use crate::context::{Context, Failure};
use crate::tasks::config::apply::{apply_resource, check_resource};
use crate::tasks::config::edit::{ConfigFile, Table};
use crate::tasks::config::guest_rules;
use crate::tasks::guest::defined::defined_with_export;
use crate::tasks::hosts::{Hosts, worker_config};
use crate::tasks::provision::part_report;
use crate::tasks::task::Task;

/// Updates the configuration if the guest of `resource` was renamed, and does nothing otherwise. Refuses a new guest
/// that has the renamed guest's old name.
pub(super) fn follow(
    hosts: &Hosts<'_>,
    task: &Task,
    facts: &Facts,
    resource: &str,
    action: Action,
) -> Result<(), Failure> {
    let (context, new) = (hosts.context, facts.domain.name());
    let table = facts.guest_of(resource);
    // Only a libvirt domain can be renamed; the table may also describe a plain QEMU process or a service.
    if table.is_none_or(|table| table.qemu.is_some() || table.service.is_some()) {
        return Ok(());
    }
    let status = hosts.status_on(&hosts.here, resource)?;
    let old = status.guest.as_ref().map_or(new, |guest| &guest.domain);
    let has_volume = facts.has_disk_on(resource);
    // Either this is the managed guest under its known name, or it has neither the volumes nor the name.
    if has_volume == (old == new) {
        return Ok(());
    }
    let refuse = |refusal: ProtectRefusal| Err(refusal.report(new).into());
    let renamed = |to: &str| {
        let (from, to) = (old.to_owned(), to.to_owned());
        refuse(ProtectRefusal::Renamed { from, to })
    };
    // This guest was renamed only if no other domain of this host has the resource's volumes. Only `protect`, on the
    // Primary, follows the rename.
    let other = defined_with_export(hosts.config.node(hosts.node), resource, new)?;
    match (has_volume, other) {
        // This domain has only the old name, and the renamed guest is `other`.
        (false, Some(other)) => return renamed(&other),
        (false, None) | (true, Some(_)) => return Ok(()),
        (true, None) if action != Action::Protect => return renamed(new),
        (true, None) if !status.is_primary() => {
            return refuse(ProtectRefusal::NotPrimary(resource.to_owned()));
        }
        (true, None) => {}
    }
    context.note(serde_json::json!({ "changed": true }));
    // Have the peer check that it can rename its own domain; see `check_new_name`.
    let part = GuestPart::CheckName {
        uuid: facts.domain.uuid().to_owned(),
        name: new.to_owned(),
    };
    let undo = format!(
        "or undo the rename, on {}: virsh domrename {} {}",
        hosts.here,
        quoted(new),
        quoted(old)
    );
    hosts
        .guest_part(&hosts.peer, resource, part)
        .map_err(|report| report.next(&undo))?;
    // The peer learns the UUID from the replicated definition, so refuse whatever prevents its replication.
    let obstacle = match state_files(&facts.domain.definition) {
        Err(error) => Some(ProtectRefusal::State(error)),
        Ok(_) if hosts.config.is_insecure() => Some(ProtectRefusal::Insecure),
        Ok(_) => (new != resource && facts.resource(new).is_some())
            .then_some(ProtectRefusal::NameOfResource),
    };
    if let Some(obstacle) = obstacle {
        return Err(obstacle.report(new).next(undo).into());
    }
    // Other resources whose settings refer to this guest by name are edited too.
    let others = guest_rules::naming(&hosts.config, &[old, new]);
    let files = || others.iter().map(|other| &*other.name).chain([resource]);
    // Check that the edits can reach the peer, unless this resumes an interrupted task, which may have made them
    // already.
    if task.previous().is_none() {
        files().try_for_each(|name| check_resource(context, name))?;
    }
    let step = format!(
        "{old}: rename it to {new} in the files, with `replicate-state`, and on {}",
        hosts.peer
    );
    task.perform(&[((), step)], |()| {
        let mut file = ConfigFile::of_resource(&context.config_dir, resource)?;
        file.set(Table::Guest, "domain", new)?;
        file.set(Table::Guest, "replicate-state", true)?;
        file.save()?;
        for other in &others {
            guest_rules::replace(context, other, old, Some(new))?;
        }
        files().try_for_each(|name| apply_resource(context, name))?;
        Ok(hosts.send_state(resource, new)?)
    })?;
    context.tell_result(&format!(
        "{old} is renamed to {new} on both hosts; its resource is still {resource}"
    ));
    Ok(())
}

/// Runs on the peer: refuses unless its domain with this `uuid` can be renamed to `name`. Otherwise a failover would
/// find no guest under the name in the table.
pub(crate) fn check_new_name(
    context: &Context,
    resource: &str,
    uuid: &str,
    name: &str,
) -> Result<PartReport, ErrorReport> {
    let (config, node) = worker_config(context)?;
    let libvirt = Libvirt::of(config.node(node));
    let table = config.resource(resource).and_then(|own| own.guest.as_ref());
    for defined in reported(&libvirt, &[Xml::Next])? {
        let found = Inventory::of(&defined.xml).unwrap_or_default();
        let (domain, word) = (libvirt.domain(&defined.domain), quoted(&defined.domain));
        let is_guest = table.is_some_and(|table| table.domain == defined.domain)
            && found.disks.iter().any(|disk| is_on(disk, resource));
        let (why, next) = match (found.uuid == uuid, defined.domain == name) {
            (false, true) => (
                "another domain has that name",
                format!(
                    "virsh domrename {word} {}",
                    quoted(&format!("{name}-other"))
                ),
            ),
            (false, false) if is_guest => (
                "it has another UUID, so this is no rename",
                format!("virsh domuuid {word}"),
            ),
            (true, false) if domain.condition()? != Condition::Off => {
                ("it runs", format!("virsh shutdown {word}"))
            }
            (true, false) if domain.has_snapshots()? => (
                "libvirt has snapshots of it, which you have to delete",
                format!("virsh snapshot-list {word}"),
            ),
            _ => continue,
        };
        let what = format!("the guest of {resource} cannot be renamed to {name}");
        return Err(Code::GuestUnfit.error(what, why).next(next));
    }
    Ok(part_report(0, Vec::new()))
}
