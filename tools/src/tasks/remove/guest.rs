//! `twinadm guest delete`: removes a resource as `remove` does, and also deletes its guest, snapshots and disks on both
//! hosts.
//!
//! The user confirms by typing `RESOURCE@VIEW`. The view is the state of the resource that the voters have agreed on,
//! and its number rises whenever the resource is served anew, so an old confirmation does not work.
//!
//! Invariant: no domain or disk is deleted before the voters have recorded the resource's end, and the resource leaves
//! the configuration files last. So nothing can start a half-deleted guest, and a repeated command finds what is left.

use std::collections::BTreeSet;

use replicator::types::ResourceId;
use serde::{Deserialize, Serialize};
use serde_json::json;
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, GuestPart, RemoveStep, TaskKind, Verb};
use twinblk_host::config::ResourceConfig;
use twinblk_host::libvirt::Xml;
use twinblk_policy::guests::definition::Inventory;

use super::belongings::{Item, writes_to};
use super::{NodeAnswer, Survey, end, newest, not_loaded_error, statuses};
use crate::cli::{GuestDelete, SnapshotName};
use crate::client::orders::{missing, put_plan, send_order};
use crate::context::{Context, Failure};
use crate::tasks::advice::amend;
use crate::tasks::config::apply::{apply_resource, check_resource};
use crate::tasks::config::guest_rules;
use crate::tasks::guest::disk::check_name;
use crate::tasks::hosts::Hosts;
use crate::tasks::provision::{known, quiet_substep_context, request_part};
use crate::tasks::task::{self, Intent, Task, lines_of};
use crate::tasks::{disk_guard, snapshot};

/// The key of [`Consent`] in the record.
const CONSENT: &str = "consent";

/// The confirmation of an interrupted deletion. A guest that was served again since needs a new confirmation.
#[derive(Debug, Serialize, Deserialize)]
struct Consent {
    /// The view after the command's own demotion.
    view: u64,
    /// Hashes of the items and snapshots that may be deleted.
    losses: BTreeSet<u64>,
}

/// How far the resource is from its end.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Served,
    /// No node is Primary; the number is that of the current view.
    Unserved(u64),
    /// The voters have recorded the resource's end.
    Ended,
}

impl Consent {
    /// Whether this earlier confirmation still holds: the resource was not served since, and nothing more would be
    /// deleted.
    fn covers(&self, stage: Stage, losses: &BTreeSet<u64>) -> bool {
        let is_unused = match stage {
            Stage::Served => false,
            Stage::Unserved(view) => view == self.view,
            Stage::Ended => true,
        };
        is_unused && losses.is_subset(&self.losses)
    }
}

/// Hashes of the snapshots and items that these steps delete.
fn losses(steps: &[(Step<'_>, String)]) -> BTreeSet<u64> {
    let names = steps.iter().flat_map(|(step, _)| match step {
        Step::RemoveSnapshot(snapshot) => vec![snapshot.name.clone()],
        Step::Delete(node, items) => items
            .iter()
            .filter(|item| item.kept.is_none())
            .map(|item| item.line(node))
            .collect(),
        _ => Vec::new(),
    });
    names.map(|name| ResourceId::of_name(&name).0).collect()
}

enum Step<'a> {
    Demote(&'a str),
    RemoveSnapshot(SnapshotName),
    /// Take this guest out of the rules of another resource.
    EditRules(&'a ResourceConfig, &'a str),
    /// Have the voters record the resource's end.
    End,
    /// Take the resource down on this node, and delete these items there.
    Delete(&'a str, Vec<Item>),
    /// Erase the metadata on this node, or take the resource out of its files.
    Remove(&'a str, RemoveStep),
}

/// The deletion of the guest `domain` and its resource `name`. `found` has the status of each host that still knows the
/// resource.
struct Deletion<'a> {
    hosts: &'a Hosts<'a>,
    domain: &'a str,
    name: &'a str,
    found: &'a Survey<'a>,
}

/// Deletes the guest.
///
/// # Errors
/// A refusal, before anything is changed; or what has failed, and then the command can be repeated.
pub(crate) fn delete_guest(context: &Context, arguments: &GuestDelete) -> Result<u8, Failure> {
    let domain = &arguments.domain;
    check_name(domain)?;
    let hosts = Hosts::find(context, "guest delete")?;
    let name = &match resource_of(&hosts, domain) {
        Err(report) if report.id == Code::NoSuchGuest => {
            return context.unchanged(&format!(
                "{} has no guest {domain}; nothing is deleted",
                hosts.here
            ));
        }
        found => found?,
    };
    let intent = Intent::new(TaskKind::Remove, name).subject(domain);
    task::run(context, intent, |task| {
        let hosts = &Hosts::find(context, "guest delete")?;
        let found = survey(hosts, name)?;
        let deletion = Deletion {
            hosts,
            domain,
            name,
            found: &found,
        };
        let steps = deletion.plan()?;
        if !context.dry_run {
            deletion.confirm(task, &steps, arguments.yes_lose.as_deref())?;
        }
        let mut kept = Vec::new();
        let repeat = |report: ErrorReport| report.next("run the command again to continue");
        task.perform(&steps, |step| deletion.carry_out(step, &mut kept))
            .map_err(|failure| amend(failure, repeat))?;
        let rest = if kept.is_empty() {
            "and their names are free"
        } else {
            "except for what is listed as kept"
        };
        let message =
            format!("{domain} and {name} are deleted on both hosts, {rest}; backups stay");
        context.tell_as(json!({ "resource": name, "kept": kept }), &message)
    })
}

/// Deletes the resource `name` with its disks, without a question: it has only the partial copy of an interrupted
/// `guest protect`. Refuses if it has a client, or if any domain is defined with it.
pub(in crate::tasks) fn delete_partial(hosts: &Hosts<'_>, name: &str) -> Result<(), Failure> {
    let deletion = Deletion {
        hosts,
        // This name is only for messages. libvirt allows no slash in a name, so it matches no domain, and none is
        // deleted.
        domain: &format!("the partial copy {name}/0"),
        name,
        found: &survey(hosts, name)?,
    };
    let steps = deletion.plan()?;
    steps
        .iter()
        .try_for_each(|(step, _)| deletion.carry_out(step, &mut Vec::new()))
}

/// The status of the resource `name` on each host that still knows it.
fn survey<'a>(hosts: &'a Hosts<'_>, name: &str) -> Result<Vec<(&'a str, NodeAnswer)>, ErrorReport> {
    let mut found = Vec::new();
    for node in [&hosts.peer, &hosts.here] {
        let status = known(hosts.context, name, node)?;
        found.extend(status.map(|status| (node.as_str(), NodeAnswer::Known(Box::new(status)))));
    }
    if found.is_empty() && hosts.config.resource(name).is_some() {
        return Err(not_loaded_error(name, &hosts.here));
    }
    Ok(found)
}

/// Finds the guest's resource: the one whose configuration names the guest, or else the one that an interrupted
/// deletion was working on, or else an unmanaged one that has all writable disks of the guest.
fn resource_of(hosts: &Hosts<'_>, domain: &str) -> Result<String, ErrorReport> {
    let all = || hosts.config.resources.iter();
    let is_named = |resource: &&ResourceConfig| {
        let table = resource.guest.as_ref();
        table.is_some_and(|table| table.domain == domain && table.service.is_none())
    };
    if let Some(resource) = all().find(is_named) {
        return Ok(resource.name.clone());
    }
    let mut tasks = task::unfinished(hosts.context)?.into_iter();
    if let Some(begun) = tasks.find(|task| task.kind == TaskKind::Remove && task.subject == domain)
    {
        return Ok(begun.resource);
    }
    let disks = Inventory::of(&hosts.libvirt.domain(domain).xml(Xml::Next)?)
        .unwrap_or_default()
        .disks;
    let has_all = |resource: &&ResourceConfig| {
        !disks.is_empty() && disks.iter().all(|disk| writes_to(disk, &resource.name))
    };
    let (why, next) = match all().find(has_all) {
        Some(own) if own.guest.is_none() => return Ok(own.name.clone()),
        Some(own) => (
            format!("the table of {} has another name", own.name),
            format!(
                "if it was renamed, first: twinadm guest protect {}",
                quoted(domain)
            ),
        ),
        None => (
            "it is not protected, and no resource has all its disks".to_owned(),
            "delete it with libvirt's own tools".to_owned(),
        ),
    };
    Err(Code::GuestUnfit
        .error(format!("{domain} is not deleted"), why)
        .next(next))
}

impl<'a> Deletion<'a> {
    /// The remaining steps, each with its description. Refuses a resource that has clients.
    fn plan(&self) -> Result<Vec<(Step<'a>, String)>, ErrorReport> {
        let (hosts, name, found) = (self.hosts, self.name, self.found);
        let (mut steps, mut deletions) = (Vec::new(), Vec::new());
        for (node, status) in statuses(found) {
            let items = self.delete_on(node, true)?;
            let text = Vec::from_iter(items.iter().map(|item| item.line(node))).join("\n");
            deletions.push((Step::Delete(node, items), text));
            if status.volumes.iter().any(|volume| volume.nbd_clients > 0)
                || !status.idle_clients.is_empty()
            {
                let what = format!("{} is not deleted", self.domain);
                let why = format!("{name} is in use on {node}");
                let next =
                    format!("end its clients; to see them: twinadm status {name} -v --node {node}");
                return Err(Code::StillServed.error(what, why).next(next));
            }
            if status.is_primary() {
                steps.push((Step::Demote(node), format!("{node}: stop serving {name}")));
            }
        }
        // `found` has one entry for each host that knows the resource. With only one, an interrupted run is past these
        // steps already.
        if found.len() == 2 {
            let configured = hosts.config.resource(name);
            if let Some(table) = configured.and_then(|own| own.guest.as_ref()) {
                // These are the other resources whose `after` or `apart-from` rules name the guest.
                for other in guest_rules::naming(&hosts.config, &[&table.domain]) {
                    check_resource(hosts.context, &other.name)?;
                    let text = format!(
                        "{}: take {} out of `after` and `apart-from`",
                        other.name, table.domain
                    );
                    steps.push((Step::EditRules(other, &table.domain), text));
                }
            }
            let copies = snapshot::list(hosts.context, name)?.copies;
            disk_guard::check_snapshots(hosts.context, &copies)?;
            for snapshot in BTreeSet::from_iter(copies.into_iter().map(|(_, copy)| copy.name)) {
                let text = format!("{name}: delete the snapshot {snapshot}");
                let snapshot = SnapshotName {
                    resource: name.to_owned(),
                    name: snapshot,
                };
                snapshot::check_no_unfinished_clone(task::unfinished(hosts.context), &snapshot)?;
                steps.push((Step::RemoveSnapshot(snapshot), text));
            }
        }
        if !found.is_empty() {
            steps.push((Step::End, super::Step::End.text(name)));
        }
        steps.extend(deletions);
        for (node, _) in found {
            // Erasing matters only if the metadata's file or volume is kept, so the step has no description.
            steps.push((Step::Remove(node, RemoveStep::Erase), String::new()));
        }
        for (node, _) in found {
            let text = super::Step::OnNode(node, RemoveStep::Forget).text(name);
            steps.push((Step::Remove(node, RemoveStep::Forget), text));
        }
        Ok(steps)
    }

    fn view(&self) -> u64 {
        newest(self.found).map_or(0, |(view, _)| view)
    }

    /// The resource has ended if no host knows a view of it any more, and each has it down or knows it to be removed.
    fn stage(&self) -> Stage {
        if statuses(self.found)
            .all(|(_, status)| status.view.is_none() && (status.removed || !status.up))
        {
            Stage::Ended
        } else if statuses(self.found).any(|(_, status)| status.is_primary()) {
            Stage::Served
        } else {
            Stage::Unserved(self.view())
        }
    }

    /// Requires the confirmation `RESOURCE@VIEW`, from `--yes-lose` (`typed`), a prompt or an interrupted run, and
    /// stores it in the task's record.
    fn confirm(
        &self,
        task: &Task,
        plan: &[(Step<'_>, String)],
        typed: Option<&str>,
    ) -> Result<(), Failure> {
        let (context, domain, view) = (self.hosts.context, self.domain, self.view());
        let earlier: Option<Consent> = task.data(CONSENT)?;
        if earlier.is_some_and(|earlier| earlier.covers(self.stage(), &losses(plan))) {
            return Ok(());
        }
        let confirmation = format!("{}@{view}", self.name);
        if typed != Some(&confirmation) {
            put_plan(context, &lines_of(plan))?;
            let question = format!(
                "Only a backup can bring {domain} back. To delete it, type {confirmation}: "
            );
            // The guest may be started or changed while the question is open.
            if context.prompt(&question).as_ref() != Some(&confirmation)
                || losses(&self.plan()?) != losses(plan)
            {
                let what = format!("{domain} is not deleted until you confirm it");
                let why = "it is deleted on both hosts with its disks and snapshots, as listed; its backups stay";
                let next = format!(
                    "twinadm guest delete {} --yes-lose={confirmation}",
                    quoted(domain)
                );
                return Err(Code::WouldLose.error(what, why).next(next).into());
            }
        }
        // This command's own demotion will raise the view's number by one.
        let view = view + u64::from(matches!(self.stage(), Stage::Served));
        let losses = losses(plan);
        Ok(task.set_data(CONSENT, &Consent { view, losses })?)
    }

    /// Has `node` delete the guest's domain, files and disks, or only list them with `dry_run`.
    fn delete_on(&self, node: &str, dry_run: bool) -> Result<Vec<Item>, ErrorReport> {
        let part = GuestPart::Delete {
            domain: self.domain.to_owned(),
            dry_run,
        };
        let lines = self.hosts.guest_part(node, self.name, part)?;
        lines
            .iter()
            .map(|line| serde_json::from_str(line).map_err(|_| missing("the list of its files")))
            .collect()
    }

    /// Performs one step, and appends the items that it has not deleted to `kept`.
    fn carry_out(&self, step: &Step<'_>, kept: &mut Vec<String>) -> Result<(), Failure> {
        let quiet = &quiet_substep_context(self.hosts.context);
        let (name, resource, force) = (self.name, self.name.to_owned(), false);
        match *step {
            Step::Demote(node) => {
                _ = send_order(&quiet.at(node), name, Verb::Secondary { resource, force })?
            }
            Step::RemoveSnapshot(ref named) => {
                snapshot::check_no_unfinished_clone(task::unfinished(quiet), named)?;
                // `snapshot remove` would spare the newer of two with this name.
                for (node, copy) in snapshot::list(quiet, name)?.copies {
                    if copy.name == named.name {
                        snapshot::remove_on(quiet, name, &copy.name, &node)?;
                    }
                }
            }
            Step::EditRules(other, guest) => {
                guest_rules::replace(quiet, other, guest, None)?;
                apply_resource(quiet, &other.name)?;
            }
            Step::End => {
                for (node, _) in self.found {
                    snapshot::check_no_snapshots(quiet, node, name)?;
                }
                end(quiet, name, self.found)?;
            }
            Step::Delete(node, _) => {
                send_order(&quiet.at(node), name, Verb::Down { resource, force })?;
                for item in self.delete_on(node, false)? {
                    self.hosts.context.tell(&item.line(node));
                    kept.extend(item.kept.map(|_| format!("{node}: {}", item.what)));
                }
            }
            Step::Remove(node, step) => {
                _ = request_part(quiet, node, Verb::RemovePart { resource, step })?
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmation_lasts_until_the_guest_is_served_again_or_more_would_go() {
        use Stage::{Ended, Served, Unserved};
        let consent = Consent {
            view: 7,
            losses: [1, 2].into(),
        };
        let covered = |loss| {
            [Unserved(7), Ended, Served, Unserved(8)]
                .map(|stage| consent.covers(stage, &[loss].into()))
        };
        assert_eq!(covered(2), [true, true, false, false]);
        assert_eq!(covered(3), [false; 4]);
    }
}
