//! `guest delete`: `remove`, with the guest and its disks.
//!
//! Invariant: no domain or disk is deleted before the voters have recorded the resource's end, and the resource leaves
//! the files last. So nothing can start a half-deleted guest, and a repeated command finds what is left.

use std::collections::BTreeSet;

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport, GuestPart, OperationKind, RemoveStep, Verb};
use serde::{Deserialize, Serialize};
use twinblk_control::guests::definition::sources;
use twinblk_host::config::ResourceConfig;
use twinblk_host::libvirt::Xml;

use super::{Survey, There, end, newest, not_taken_over, statuses};
use crate::cli::{GuestDelete, SnapshotName, SnapshotVerb};
use crate::client::orders::{give_one, put_plan};
use crate::context::{Context, Failure};
use crate::operations::advice::amend;
use crate::operations::config::apply::{apply_resource, check_resource};
use crate::operations::config::guest_rules;
use crate::operations::guest::defined::is_export_of;
use crate::operations::guest::disk::check_name;
use crate::operations::hosts::Hosts;
use crate::operations::provision::{ask_part, known, lines_of, put_done, without_result};
use crate::operations::resource::is_primary;
use crate::operations::snapshot;
use crate::operations::task::{self, Intent, Task};

/// The key of [`Consent`] in the record.
const CONSENT: &str = "consent";

/// The confirmation of an interrupted deletion. A guest that was served again since needs a new confirmation.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Consent {
    /// The view that was confirmed.
    view: u64,
}

/// How far the resource is from its end.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Served,
    /// With its view.
    Unserved(u64),
    Ended,
}

impl Consent {
    fn covers(self, stage: Stage) -> bool {
        match stage {
            Stage::Served => false,
            // The command's own demotion takes one view.
            Stage::Unserved(view) => view == self.view || view == self.view + 1,
            Stage::Ended => true,
        }
    }
}

enum Step<'a> {
    Demote(&'a str),
    RemoveSnapshot(String),
    /// Take this guest out of the rules of another resource.
    EditRules(&'a ResourceConfig, &'a str),
    End,
    Delete(&'a str),
    Remove(&'a str, RemoveStep),
}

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
    let name = &resource_of(&Hosts::find(context, "guest delete")?, domain)?;
    let intent = Intent::new(OperationKind::Remove, name).subject(domain);
    task::run(context, intent, |task| {
        let hosts = &Hosts::find(context, "guest delete")?;
        let mut found = Vec::new();
        for node in [&hosts.peer, &hosts.here] {
            let status = known(context, name, node)?;
            found.extend(status.map(|status| (node.as_str(), There::Known(Box::new(status)))));
        }
        if found.is_empty() && hosts.config.resource(name).is_some() {
            return Err(not_taken_over(name, &hosts.here).into());
        }
        let deletion = Deletion {
            hosts,
            domain,
            name,
            found: &found,
        };
        let steps = deletion.plan()?;
        if !context.dry_run {
            deletion.confirm(task, &lines_of(&steps), arguments.yes_lose.as_deref())?;
        }
        task.perform(&steps, |step| deletion.carry_out(step))
            .map_err(|failure| {
                amend(failure, |report| {
                    report.next("run the command again to continue")
                })
            })?;
        let message = format!(
            "{domain} and {name} are deleted on both hosts, and their names are free; backups are kept"
        );
        put_done(context, name, true, &message)
    })
}

/// The resource whose table names the guest, or that an interrupted command was deleting, or that has its only volumes.
fn resource_of(hosts: &Hosts<'_>, domain: &str) -> Result<String, ErrorReport> {
    let all = || hosts.config.resources.iter();
    let is_named = |resource: &&ResourceConfig| {
        resource
            .guest
            .iter()
            .any(|table| table.domain == domain && table.service.is_none())
    };
    if let Some(resource) = all().find(is_named) {
        return Ok(resource.name.clone());
    }
    let mut tasks = task::unfinished(hosts.context)?.into_iter();
    if let Some(begun) =
        tasks.find(|task| task.kind == OperationKind::Remove && task.subject == domain)
    {
        return Ok(begun.resource);
    }
    let sources = sources(&hosts.libvirt.domain(domain).xml(Xml::Next)?).unwrap_or_default();
    let used = all().filter(|resource| {
        sources
            .iter()
            .any(|source| is_export_of(source, &resource.name))
    });
    let why = match Vec::from_iter(used)[..] {
        [only]
            if only
                .guest
                .iter()
                .all(|table| table.service.is_none() && table.qemu.is_none()) =>
        {
            return Ok(only.name.clone());
        }
        [] => "it has no replicated volume, so libvirt's own tools delete it",
        _ => "it is not protected, and has no single resource of its own",
    };
    Err(
        ErrorReport::new(ErrorId::GuestUnfit, format!("{domain} is not deleted"), why)
            .next("twinadm guest list"),
    )
}

impl<'a> Deletion<'a> {
    fn plan(&self) -> Result<Vec<(Step<'a>, String)>, ErrorReport> {
        let Self {
            hosts, name, found, ..
        } = *self;
        let (mut steps, mut deletions) = (Vec::new(), Vec::new());
        for (node, status) in statuses(found) {
            deletions.push((Step::Delete(node), self.delete_on(node, true)?.join("\n")));
            if status.volumes.iter().any(|volume| volume.nbd_clients > 0)
                || !status.idle_clients.is_empty()
            {
                let (what, why) = (
                    format!("{} is not deleted", self.domain),
                    format!("{name} is in use on {node}"),
                );
                let next =
                    format!("end its clients; to see them: twinadm status {name} -v --node {node}");
                return Err(ErrorReport::new(ErrorId::StillServed, what, why).next(next));
            }
            if is_primary(status) {
                steps.push((Step::Demote(node), format!("{node}: stop serving {name}")));
            }
        }
        if found.len() == 2 {
            let copies = snapshot::list(hosts.context, name)?.copies.into_iter();
            for snapshot in BTreeSet::from_iter(copies.map(|(_, copy)| copy.name)) {
                let text = format!("{name}: delete the snapshot {snapshot}");
                steps.push((Step::RemoveSnapshot(snapshot), text));
            }
            if let Some(table) = hosts
                .config
                .resource(name)
                .and_then(|own| own.guest.as_ref())
            {
                for other in guest_rules::naming(&hosts.config, &[&table.domain]) {
                    check_resource(hosts.context, &other.name)?;
                    let text = format!(
                        "{}: take {} out of `after` and `apart-from`",
                        other.name, table.domain
                    );
                    steps.push((Step::EditRules(other, &table.domain), text));
                }
            }
        }
        steps.extend(
            found
                .first()
                .map(|_| (Step::End, super::Step::End.text(name))),
        );
        steps.extend(deletions);
        for (node, _) in found {
            // This matters only for metadata that are kept.
            steps.push((Step::Remove(node, RemoveStep::Erase), String::new()));
        }
        for (node, _) in found {
            steps.push((
                Step::Remove(node, RemoveStep::Forget),
                super::Step::OnNode(node, RemoveStep::Forget).text(name),
            ));
        }
        Ok(steps)
    }

    fn view(&self) -> u64 {
        newest(self.found).map_or(0, |(view, _)| view)
    }

    fn stage(&self) -> Stage {
        if statuses(self.found)
            .all(|(_, status)| status.view.is_none() && (status.removed || !status.up))
        {
            Stage::Ended
        } else if statuses(self.found).any(|(_, status)| is_primary(status)) {
            Stage::Served
        } else {
            Stage::Unserved(self.view())
        }
    }

    fn confirm(&self, task: &Task, plan: &[String], typed: Option<&str>) -> Result<(), Failure> {
        let (context, domain, view) = (self.hosts.context, self.domain, self.view());
        if task
            .data(CONSENT)?
            .is_some_and(|earlier: Consent| earlier.covers(self.stage()))
        {
            return Ok(());
        }
        let word = format!("{}@{view}", self.name);
        if typed != Some(&word) {
            put_plan(context, plan)?;
            let question =
                format!("Only a backup can bring {domain} back. To delete it, type {word}: ");
            if context.prompt(&question).as_ref() != Some(&word) {
                let what = format!("{domain} is not deleted until you confirm it");
                let why = "it is deleted on both hosts with its disks and snapshots, as listed; only its backups are kept";
                let next = format!("twinadm guest delete {} --yes-lose={word}", quoted(domain));
                return Err(ErrorReport::new(ErrorId::WouldLose, what, why)
                    .next(next)
                    .into());
            }
            // The guest may have been started while the question was open.
            self.plan()?;
        }
        Ok(task.set_data(CONSENT, &Consent { view })?)
    }

    fn delete_on(&self, node: &str, dry_run: bool) -> Result<Vec<String>, ErrorReport> {
        let part = GuestPart::Delete {
            domain: self.domain.to_owned(),
            dry_run,
        };
        let lines = self.hosts.guest_part(node, self.name, part)?;
        Ok(lines.iter().map(|line| format!("{node}: {line}")).collect())
    }

    fn carry_out(&self, step: &Step<'_>) -> Result<(), Failure> {
        let quiet = &Context {
            quiet: true,
            ..without_result(self.hosts.context)
        };
        let (name, resource, force) = (self.name, self.name.to_owned(), false);
        match *step {
            Step::Demote(node) => {
                _ = give_one(&quiet.at(node), name, Verb::Secondary { resource, force })?
            }
            Step::RemoveSnapshot(ref name) => {
                snapshot::snapshot(
                    quiet,
                    &SnapshotVerb::Remove(SnapshotName {
                        resource,
                        name: name.clone(),
                    }),
                )?;
            }
            Step::EditRules(other, guest) => {
                guest_rules::replace(quiet, other, guest, None)?;
                apply_resource(quiet, &other.name)?;
            }
            Step::End => {
                for (node, _) in self.found {
                    snapshot::check_none(quiet, node, name)?;
                }
                end(quiet, name, self.found)?;
            }
            Step::Delete(node) => {
                give_one(&quiet.at(node), name, Verb::Down { resource, force })?;
                for line in self.delete_on(node, false)? {
                    self.hosts.context.tell_result(&line);
                }
            }
            Step::Remove(node, step) => {
                _ = ask_part(quiet, node, Verb::RemovePart { resource, step })?
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmation_lasts_until_the_guest_is_served_again() {
        let stages = [
            Stage::Unserved(7),
            Stage::Unserved(8),
            Stage::Ended,
            Stage::Served,
            Stage::Unserved(9),
            Stage::Unserved(0),
        ];
        assert_eq!(
            stages.map(|stage| Consent { view: 7 }.covers(stage)),
            [true, true, true, false, false, false]
        );
    }
}
