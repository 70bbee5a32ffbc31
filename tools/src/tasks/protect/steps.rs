//! Carries out the steps that [`super::plan`] has chosen for `guest protect` or `guest release`, or describes them for
//! `--dry-run`.
//!
//! Every step is idempotent, since an interrupted command is resumed by running it again. What a later run has to know,
//! such as which volumes this command has created, is saved in the checkpoint, a part of the task's durable record.

use std::fs;
use std::path::PathBuf;

use replicator::types::GuestPhase;
use twinblk_api::{Code, ErrorReport, GuestStateStep, GuestStatus, PIVOTED_EXTENSION};
use twinblk_host::config::MigrationConfig;
use twinblk_host::rpc;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::{Source, with_snapshots};

use super::checkpoint::{Checkpoint, Direction, KEY};
use super::domain::Domain;
use super::mover::Mover;
use super::plan::{Facts, Plan, Step, check_guest, is_defined_on, numbered_disks, transfers_of};
use super::refusal::ProtectRefusal;
use super::survey::path_of;
use super::switchover::Transfer;
use crate::cli::Pool;
use crate::cli::selector::Selector;
use crate::client;
use crate::client::wait::Goal;
use crate::context::Failure;
use crate::tasks::advice::amend;
use crate::tasks::clear_text::{cipher_of_disk, replicas_of};
use crate::tasks::config::apply::{self, apply_resource};
use crate::tasks::config::edit::{ConfigFile, Table};
use crate::tasks::exposure::{Location, check_stays_encrypted};
use crate::tasks::guest::defined::source_name;
use crate::tasks::guest::is_blank;
use crate::tasks::hosts::Hosts;
use crate::tasks::old_disks;
use crate::tasks::provision::{self, NewResource, NewVolume};
use crate::tasks::remove::delete_partial;
use crate::tasks::replica::create_md::failed;
use crate::tasks::resource::{await_goal, status_of};
use crate::tasks::task::{Task, described};

/// A hint about a command-line flag, and the error codes that this flag can avoid.
type Advice = (&'static str, &'static [Code]);

const OTHER_PLACE: Advice = (
    "for another place, add: --pool [NODE:]VG[/THINPOOL], or --pool [NODE:]/DIR",
    &[
        Code::NoRoom,
        Code::VolumeManager,
        Code::DiskExists,
        Code::DeviceUnusable,
        Code::DeviceTooSmall,
        Code::DeviceTwice,
        Code::SystemRefused,
    ],
);
const OTHER_NAME: Advice = (
    "for another name, add: --resource NAME",
    &[Code::ResourceExists, Code::DiskExists],
);

/// Previews and runs the steps of one plan, and keeps its checkpoint up to date.
pub(super) struct Executor<'a> {
    hosts: &'a Hosts<'a>,
    task: &'a Task,
    /// The surveyed state from before the first step.
    facts: &'a Facts,
    checkpoint: Checkpoint,
    steps: &'a [Step],
}

impl<'a> Executor<'a> {
    pub(super) fn new(
        hosts: &'a Hosts<'a>,
        task: &'a Task,
        facts: &'a Facts,
        plan: &'a Plan,
    ) -> Self {
        Self {
            hosts,
            task,
            facts,
            checkpoint: plan.checkpoint.clone(),
            steps: &plan.steps,
        }
    }

    /// Refuses what the nodes' pools and files do not allow, and returns the steps with their text. Changes nothing.
    pub(super) fn preview(&self) -> Result<Vec<(Step, String)>, Failure> {
        described(self.steps.to_vec(), |step| self.check(step))
    }

    /// Refuses to copy an encrypted disk into clear text. A repeated command asks again, since it may name another
    /// place.
    pub(super) fn check_encryption(&self) -> Result<(), ErrorReport> {
        let (hosts, domain) = (self.hosts, &self.facts.domain);
        let mut pending = transfers_of(self.facts, &self.checkpoint);
        pending.retain(|transfer| !transfer.is_done(domain));
        for Transfer { target, to } in &pending {
            let definition = match domain.disk(target) {
                Some(_) => &domain.live_definition,
                None => &domain.definition,
            };
            let Some(cipher) = cipher_of_disk(hosts, definition, target)? else {
                continue;
            };
            let volume = numbered_disks(&self.checkpoint).find(|(_, own)| *own == target);
            let copies = match (to, volume) {
                (Source::Export { .. }, Some((number, _))) => {
                    replicas_of(hosts, &self.checkpoint.resource, number, &self.pools())?.to_vec()
                }
                _ => vec![Location::here(source_name(to))],
            };
            let subject = format!("{target} of {}", domain.name());
            check_stays_encrypted(hosts.context, &subject, Some(cipher), copies)?;
        }
        Ok(())
    }

    /// The disks that `protect` is about to leave, with their paths.
    fn old_disks(&self, transfers: &[Transfer]) -> Vec<(String, Option<PathBuf>)> {
        let domain = &self.facts.domain;
        let is_protect = matches!(self.checkpoint.direction, Direction::Protect { .. });
        let pending = transfers
            .iter()
            .filter(|transfer| is_protect && !transfer.is_done(domain));
        let disks = pending.filter_map(|transfer| domain.any_disk(&transfer.target));
        Vec::from_iter(disks.map(|disk| (disk.target.clone(), path_of(disk).map(PathBuf::from))))
    }

    /// Checks that a step can succeed, and returns its description.
    fn check(&self, step: &Step) -> Result<String, Failure> {
        let Hosts { context, peer, .. } = self.hosts;
        let (domain, resource) = (self.facts.domain.name(), &self.checkpoint.resource);
        let exists = self.hosts.config.resource(resource).is_some();
        if exists && matches!(step, Step::Manage(_) | Step::Unmanage) {
            apply::check_resource(context, resource)?;
        }
        Ok(match step {
            Step::CreateResource(volumes) => {
                let new = self.new_resource(volumes);
                provision::check_thin_resource(context, &new)
                    .map_err(|failure| with_advice(failure, &[OTHER_PLACE, OTHER_NAME]))?
                    .join("\n")
            }
            Step::AddVolumes(volumes) => {
                provision::check_volumes(context, resource, &self.pools(), volumes)
                    .map_err(|failure| with_advice(failure, &[OTHER_PLACE]))?
                    .join("\n")
            }
            Step::ForbidSnapshots(targets) => {
                format!("{domain}: set snapshot='no' on {}", targets.join(", "))
            }
            Step::Switch(transfers) => {
                let old = self.old_disks(transfers).into_iter();
                let renames = old.filter_map(|(_, path)| old_disks::describe(&path?));
                let renames = Vec::from_iter(renames.map(|step| format!("{domain}: {step}")));
                [self.copies(transfers), renames].concat().join("\n")
            }
            Step::WaitForSync => format!("{resource}: wait until {peer} is in sync"),
            Step::DisableAutostart => format!("{domain}: turn autostart off"),
            Step::SendState => {
                format!("{domain}: define it on {peer}, with its UEFI variables and TPM state")
            }
            Step::Manage(migration) => {
                let how = migration.as_ref().map_or("", |_| ", with live migration");
                format!("{domain}: write [resource.{resource}.guest] on both hosts{how}")
            }
            Step::Unmanage => format!("{domain}: remove [resource.{resource}.guest] on both hosts"),
            Step::CancelCopy(target) => format!("{domain}: cancel the copy of {target}"),
            Step::ForgetOnPeer => format!("{domain}: undefine it on {peer}"),
            Step::DeletePartial => {
                format!("{resource}: delete it with its disks, which have only a partial copy")
            }
        })
    }

    /// One line of description for each disk that is still to be copied.
    fn copies(&self, transfers: &[Transfer]) -> Vec<String> {
        let domain = &self.facts.domain;
        let pending = transfers
            .iter()
            .filter(|transfer| !transfer.is_done(domain));
        let line = |Transfer { target, to }: &Transfer| {
            let (name, to) = (domain.name(), source_name(to));
            let mut line = format!("{name}: copy {target} to {to}, and switch to that");
            let old = self.facts.capacities.get(target);
            let new = self.facts.volume_size(target);
            if let Some(old) = old.filter(|old| **old < new) {
                line += &format!(
                    "; at the next start it grows by {} bytes, to a multiple of 4 KiB",
                    new - old
                );
            }
            if domain.defined.disk(target).is_none() {
                line += "; add it to the definition, which lacks it";
            }
            line
        };
        pending.map(line).collect()
    }

    /// Carries out what [`Self::preview`] has returned.
    pub(super) fn run(&mut self, steps: &[(Step, String)]) -> Result<(), Failure> {
        let task = self.task;
        self.checkpoint.save(task)?;
        task.perform(steps, |step| self.carry_out(step))
    }

    fn carry_out(&mut self, step: &Step) -> Result<(), Failure> {
        let (context, libvirt, peer) = (self.hosts.context, &self.hosts.libvirt, &self.hosts.peer);
        let (domain, uuid) = (self.facts.domain.name(), self.facts.domain.uuid());
        let resource = self.checkpoint.resource.clone();
        if matches!(step, Step::SendState | Step::Manage(_)) {
            // The copy may have taken hours, in which the guest may have got another disk.
            let checked = check_guest(&Domain::read(libvirt, uuid)?, &self.checkpoint);
            checked.map_err(|refusal| refusal.report(domain))?;
        }
        match step {
            Step::CreateResource(volumes) => self.create_resource(volumes)?,
            Step::AddVolumes(volumes) => volumes
                .iter()
                .try_for_each(|volume| self.add_volume(*volume))?,
            Step::ForbidSnapshots(targets) => {
                let mut definition = Domain::read(libvirt, uuid)?.definition;
                for target in targets {
                    definition = with_snapshots(&definition, target, false).unwrap_or(definition);
                }
                libvirt.define(&definition)?;
            }
            Step::Switch(transfers) => {
                for line in self.copies(transfers) {
                    context.tell(&line);
                }
                let (hosts, task) = (self.hosts, self.task);
                // An interrupted `protect` may have switched some disks, which a `release` is about to take back.
                retire_old_disks(hosts, task, uuid, &resource)?;
                old_disks::note(task, self.old_disks(transfers))?;
                Mover::new(hosts, task, self.facts, &mut self.checkpoint).run(transfers)?;
                retire_old_disks(hosts, task, uuid, &resource)?;
            }
            Step::WaitForSync => await_goal(context, Selector::of(&resource), Goal::InSync)?,
            Step::DisableAutostart => libvirt.domain(uuid).disable_autostart()?,
            Step::SendState => {
                context.tell(&format!("{domain}: defining it on {peer}"));
                self.hosts.send_state(&resource, domain)?;
            }
            Step::Manage(migration) => self.manage(migration.as_ref())?,
            Step::Unmanage => self.unmanage()?,
            Step::DeletePartial => delete_partial(self.hosts, &resource)?,
            Step::CancelCopy(target) => libvirt.domain(uuid).cancel_block_job(target)?,
            Step::ForgetOnPeer => {
                let domain = domain.to_owned();
                let step = GuestStateStep::Forget { domain };
                client::send(context, Some(peer), rpc::guest_state_step(&resource, step))?;
            }
        }
        Ok(())
    }

    fn pools(&self) -> Vec<Pool> {
        let Direction::Protect { pools, .. } = &self.checkpoint.direction else {
            return Vec::new();
        };
        let pools = pools.iter().cloned();
        pools.map(|(node, place)| Pool { node, place }).collect()
    }

    fn new_resource(&self, volumes: &[NewVolume]) -> NewResource {
        NewResource {
            name: self.checkpoint.resource.clone(),
            sizes: volumes.iter().map(|new| new.size_bytes).collect(),
            data_bytes: volumes.iter().map(|new| new.data_bytes).collect(),
            pools: self.pools(),
        }
    }

    /// Creates an additional volume, and records that it may be overwritten until the guest is switched to it.
    fn add_volume(&mut self, volume: NewVolume) -> Result<(), Failure> {
        let (context, resource) = (self.hosts.context, &self.checkpoint.resource);
        provision::ensure_volume(context, resource, &self.pools(), volume)?;
        for added in &mut self.checkpoint.added {
            added.is_scratch |= added.volume == volume.number;
        }
        Ok(self.checkpoint.save(self.task)?)
    }

    /// Creates or completes the resource, and records its data generation, by which a later run recognizes it.
    fn create_resource(&mut self, volumes: &[NewVolume]) -> Result<(), Failure> {
        let context = self.hosts.context;
        let new = self.new_resource(volumes);
        let found = self
            .facts
            .resource(&new.name)
            .map(|resource| resource.is_primary);
        // `found` is `Some` if the resource exists already, which must then be blank. Only a Primary can read it, so
        // the check comes first if this host serves it, and otherwise after it is served.
        if found == Some(true) {
            self.check_blank()?;
        }
        provision::ensure_thin_resource(context, &new)?;
        if found == Some(false) {
            self.check_blank()?;
        }
        let made = status_of(context, &new.name)?.data_generation;
        if let Direction::Protect { generation, .. } = &mut self.checkpoint.direction {
            *generation = Some(made.unwrap_or_default());
        }
        Ok(self.checkpoint.save(self.task)?)
    }

    /// If the resource holds data, drops the checkpoint and refuses. Since the interrupted run, somebody else may have
    /// created a resource with this name, by hand or with an older version.
    fn check_blank(&self) -> Result<(), ErrorReport> {
        let name = &self.checkpoint.resource;
        let socket = PathBuf::from(self.facts.socket(name));
        let volumes = status_of(self.hosts.context, name)?.volumes.into_iter();
        // On a Primary, only a volume that has not joined yet has no size.
        let joined = volumes.filter_map(|volume| volume.size_bytes.map(|_| volume.volume));
        let is_blank = |volume| is_blank(&socket, &format!("{name}/{volume}"));
        if !are_blank(joined, is_blank).map_err(|error| failed(&socket, &error))? {
            self.task.clear_data(KEY)?;
            return Err(ProtectRefusal::NameTaken(name.clone()).report(self.facts.domain.name()));
        }
        Ok(())
    }

    /// Writes and applies the resource's `[guest]` table, from which on the guest fails over. Waits until both daemons
    /// have followed.
    fn manage(&self, migration: Option<&MigrationConfig>) -> Result<(), ErrorReport> {
        let (resource, uuid) = (&self.checkpoint.resource, self.facts.domain.uuid());
        let list = self.pivoted_file();
        // These are only candidates: the daemon verifies each process id.
        let pids = Domain::read(&self.hosts.libvirt, uuid)?.processes();
        let lines = String::from_iter(pids.iter().map(|pid| format!("{pid}\n")));
        fs::write(&list, lines).map_err(|error| failed(&list, &error))?;
        if self.facts.guest_of(resource).is_none() {
            super::handoff::keep_off_if_off(self.hosts, resource, uuid)?;
        }
        let mut file = ConfigFile::of_resource(&self.hosts.context.config_dir, resource)?;
        file.set(Table::Guest, "domain", self.facts.domain.name())?;
        file.set(Table::Guest, "replicate-state", true)?;
        if let Some(migration) = migration {
            file.set(Table::Guest, "migrate-to", migration.to.as_str())?;
        }
        file.save()?;
        apply_resource(self.hosts.context, resource)?;
        self.wait_for_guest(&self.hosts.peer, |guest| Ok(guest.is_some()))?;
        let Hosts { here, libvirt, .. } = self.hosts;
        // Unless the guest is off, the local daemon must have found its QEMU process, and have a guardian watch it. The
        // guardian is the process that stops the guest if this host loses its lease.
        self.wait_for_guest(here, |guest| {
            match guest.filter(|guest| !guest.is_unknown()) {
                None => Ok(false),
                Some(guest) if guest.pid.is_some() => Ok(guest.phase() != GuestPhase::Unguarded),
                Some(_) => Ok(Domain::read(libvirt, uuid)?.condition == Condition::Off),
            }
        })
    }

    /// Removes the `[guest]` table on both hosts, and waits until neither daemon manages the guest.
    fn unmanage(&self) -> Result<(), ErrorReport> {
        let resource = &self.checkpoint.resource;
        let mut file = ConfigFile::of_resource(&self.hosts.context.config_dir, resource)?;
        file.remove_table(Table::Guest);
        file.save()?;
        apply_resource(self.hosts.context, resource)?;
        for node in [&self.hosts.peer, &self.hosts.here] {
            self.wait_for_guest(node, |guest| Ok(guest.is_none()))?;
        }
        // `manage` writes this list of QEMU processes. It is missing if that step has not run on this host.
        fs::remove_file(self.pivoted_file()).ok();
        Ok(())
    }

    /// The file that tells the daemon the process ids of a QEMU that was switched to the resource while it ran. The
    /// daemon normally recognizes a guest by the NBD socket on its command line, which such a process lacks.
    fn pivoted_file(&self) -> PathBuf {
        let name = format!("{}.{PIVOTED_EXTENSION}", self.checkpoint.resource);
        self.facts.socket_dir.join(name)
    }

    /// Waits until what the daemon of `node` reports of the guest is as wanted.
    fn wait_for_guest(
        &self,
        node: &str,
        is_wanted: impl Fn(Option<&GuestStatus>) -> Result<bool, ErrorReport>,
    ) -> Result<(), ErrorReport> {
        let there = self.hosts.context.at(node);
        let resource = &self.checkpoint.resource;
        let mut wait = Wait::new(there.timeout.unwrap_or(Timeout::Change.get()));
        loop {
            let guest = status_of(&there, resource)?.guest;
            if is_wanted(guest.as_ref())? {
                return Ok(());
            }
            if wait.pause().is_err() {
                let what =
                    format!("{node} has not followed the change of [resource.{resource}.guest]");
                let why = guest.map_or("it knows no guest".to_owned(), |guest| {
                    guest
                        .why
                        .unwrap_or(format!("it reports the guest as {}", guest.state))
                });
                return Err(Code::TimedOut.error(what, why));
            }
        }
    }
}

/// Renames the old disks that the guest has left for volumes of `resource`, so that a backup job which still copies
/// them fails instead of saving stale data.
pub(super) fn retire_old_disks(
    hosts: &Hosts<'_>,
    task: &Task,
    uuid: &str,
    resource: &str,
) -> Result<(), ErrorReport> {
    if !old_disks::are_recorded(task)? {
        return Ok(());
    }
    let now = Domain::read(&hosts.libvirt, uuid)?;
    old_disks::retire(hosts, task, now.name(), |target| {
        is_defined_on(&now, target, resource)
    })
}

/// Adds each hint whose flag could avoid this failure.
fn with_advice(failure: Failure, advice: &[Advice]) -> Failure {
    amend(failure, |mut report| {
        for (text, ids) in advice {
            if ids.contains(&report.id) {
                report.next.push((*text).to_owned());
            }
        }
        report
    })
}

/// Whether all volumes read as zeroes.
fn are_blank(
    volumes: impl IntoIterator<Item = u16>,
    is_blank: impl Fn(u16) -> std::io::Result<bool>,
) -> std::io::Result<bool> {
    for volume in volumes {
        if !is_blank(volume)? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_never_permits_filling_a_volume() {
        test_common::assert_unknown_never_permits(|is_blank: [_; 2]| {
            let read =
                |volume| is_blank[usize::from(volume)].ok_or(std::io::ErrorKind::TimedOut.into());
            matches!(are_blank([0, 1], read), Ok(true))
        });
    }
}
