//! `twinadm volume add --attach`: adds a volume to a resource, and gives it as a further disk to the resource's libvirt
//! guest.
//!
//! ```text
//! the volume joins its resource → the definition here → the definition on the peer → the running guest
//! ```
//! In this order the guest writes only to a disk that it also has after a failover. Each step is idempotent, so an
//! interrupted command is resumed by running it again.

use replicator::types::VolumeId;
use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport, TaskKind};
use twinblk_host::config::GuestConfig;
use twinblk_host::libvirt::Scope;
use twinblk_policy::guests::condition::Action;
use twinblk_policy::guests::definition::cache::{CacheMode, with_cache};
use twinblk_policy::guests::definition::queue::{queue_obstacle, queue_of, with_queue};
use twinblk_policy::guests::definition::{
    Source, VhostUse, WritableDisk, disk_with, shares_memory,
};

use super::domain::Domain;
use super::refusal::ProtectRefusal;
use super::survey;
use crate::cli::{Transport, VolumeAddArgs};
use crate::client::local;
use crate::context::{Context, Failure};
use crate::tasks::guest::disk::existing;
use crate::tasks::guest::replication::Replication;
use crate::tasks::guest::{
    EXPORT_TUNING, Endpoint, libvirt_table, settle, target_after, with_storage,
};
use crate::tasks::hosts::Hosts;
use crate::tasks::provision::{Addition, add_volume, substep_context};
use crate::tasks::task::{self, Intent, Task, lines_of};

/// How many names are tried for the disk: `vda` to `vdaz`.
const TARGETS_MAX: usize = 52;

/// The four steps of the module's diagram, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    AddVolume,
    Define,
    SendState,
    Plug,
}

fn plan(must_add: bool, is_defined: bool) -> Vec<Step> {
    let steps = [
        must_add.then_some(Step::AddVolume),
        (!is_defined).then_some(Step::Define),
        Some(Step::SendState),
        Some(Step::Plug),
    ];
    steps.into_iter().flatten().collect()
}

/// Adds the volume if it is missing, and attaches it to the resource's guest.
///
/// # Errors
/// A refusal, before anything is changed; or what has failed, with the command that continues.
pub(crate) fn attach_volume(context: &Context, arguments: &VolumeAddArgs) -> Result<u8, Failure> {
    let name = arguments.volume.resource.as_deref().unwrap_or_default();
    // With neither a size nor a number, there is no volume to attach: this is a plain `volume add`.
    if arguments.size.is_none() && arguments.volume.volume.is_none() {
        return add_volume(context, arguments);
    }
    task::run(context, Intent::new(TaskKind::VolumeAdd, name), |task| {
        run(context, task, name, arguments)
    })
}

/// Surveys the guest, chooses the volume's number and the disk's name, and performs the steps. Runs only on the
/// Primary.
fn run(
    context: &Context,
    task: &Task,
    name: &str,
    arguments: &VolumeAddArgs,
) -> Result<u8, Failure> {
    let hosts = Hosts::find(context, "guest")?;
    let table = libvirt_guest(&hosts, name)?;
    let domain = &table.domain;
    if !table.replicate_state {
        let why = format!(
            "its definition is not replicated, so it would lack the disk after a failover to {}",
            hosts.peer
        );
        let refusal = no_further_disk(domain, why)
            .next(format!(
                "to replicate it: twinadm guest protect {}",
                quoted(domain)
            ))
            .next("or run the command without --attach, and add the disk on both hosts yourself");
        return Err(refusal.into());
    }
    settle(context, &hosts.libvirt, domain, Action::AttachVolume)?;
    let facts = survey::facts(&hosts, domain)?;
    let resource = facts.resource(name).filter(|resource| resource.is_primary);
    let resource =
        resource.ok_or_else(|| ProtectRefusal::NotPrimary(name.to_owned()).report(domain))?;
    let sized = |size| Addition::of(context, task, arguments, size);
    let new = arguments.size.map(sized).transpose()?;
    let named = arguments.volume.volume.unwrap_or_default();
    let number = new.as_ref().map_or(named, |new| new.volume.0);
    let mut addition = arguments.clone();
    addition.volume.volume = Some(number);
    let volume = format!("{name}/{number}");
    let target = target_for(&facts.domain, name, number)?;
    let configured = local::resource(&hosts.config, name)?;
    let (config, id) = (&hosts.config, VolumeId(number));
    let endpoint = |transport| Endpoint::of(context, config, configured, id, transport);
    let by_nbd = endpoint(Transport::Nbd)?;
    // The new disk gets the transport that the guest's definition uses for this resource's other volumes.
    let as_defined = match VhostUse::of(&facts.domain.definition).on(name).is_used() {
        true => endpoint(Transport::VhostUser)?,
        false => by_nbd.clone(),
    };
    let is_new = !resource.sizes.contains_key(&number);
    let mut inventories = facts.domain.live.iter().chain([&facts.domain.defined]);
    let changes = inventories.any(|inventory| inventory.disk(&target).is_none());
    let mut steps = Vec::new();
    let is_defined = facts.domain.defined.disk(&target).is_some();
    for step in plan(is_new || addition.size.is_some(), is_defined) {
        let text = match (step, &new) {
            (Step::AddVolume, Some(new)) => lines_of(&new.plan(context)?).join("\n"),
            (Step::AddVolume, None) => format!("{name}: add volume {number}"),
            (Step::Plug, _) if changes => format!("{domain}: attach {volume} as {target}"),
            _ => String::new(),
        };
        steps.push((step, text));
    }
    let inner = substep_context(context);
    task.perform(&steps, |step| {
        let done = match step {
            Step::AddVolume => return add_volume(&inner, &addition).map(drop),
            Step::Define => {
                let cache =
                    Replication::survey(context, &hosts.config, Some(name)).suitable_cache(name);
                let disk = new_disk(&facts.domain, &as_defined, &target, cache);
                let guest = hosts.domain(facts.domain.uuid());
                guest
                    .attach(Scope::Config, &target, &disk)
                    .map_err(ErrorReport::from)
            }
            Step::SendState => hosts.send_state(name, domain),
            Step::Plug => plug(&hosts, &facts.domain, &target, &by_nbd),
        };
        let next = format!("{volume} exists; to continue: twinadm volume add {volume} --attach");
        Ok(done.map_err(|report| report.next(next))?)
    })?;
    let record = serde_json::json!({ "resource": name, "changed": is_new || changes });
    context.tell_as(record, &format!("{volume} is {target} of {domain}"))
}

/// The `<disk>` element of the new disk. If another disk of the guest has a shortened virtio queue, which cuts the
/// latency of commits on the replication link, the new one gets the same, provided that the guest supports it.
fn new_disk(
    domain: &Domain,
    endpoint: &Endpoint,
    target: &str,
    cache: Option<CacheMode>,
) -> String {
    let disk = endpoint.disk(target);
    let disk = cache
        .and_then(|cache| with_cache(&disk, target, cache))
        .unwrap_or(disk);
    let others = domain.defined.disks.iter();
    let mut queues = others.filter_map(|other| queue_of(&domain.definition, &other.target));
    // The check searches XML text, so the new element is simply appended to the domain.
    let obstacle = queue_obstacle(&(domain.definition.clone() + &disk), target, &[]);
    let short = queues.find(|queue| queue.is_shortened() && obstacle.is_none());
    short
        .and_then(|queue| with_queue(&disk, target, queue))
        .unwrap_or(disk)
}

fn libvirt_guest<'a>(hosts: &'a Hosts<'_>, name: &str) -> Result<&'a GuestConfig, ErrorReport> {
    let resource = local::resource(&hosts.config, name)?;
    libvirt_table(resource).ok_or_else(|| {
        let what = format!("{name} gets no further volume");
        Code::NoSuchGuest
            .error(what, "it manages no libvirt guest to attach it to")
            .next("protect its guest first: twinadm guest protect DOMAIN")
            .next("or run the command without --attach")
    })
}

/// The target (the disk's name in the guest, such as `vdb`) that the volume has already, or else the first free one.
fn target_for(domain: &Domain, resource: &str, number: u16) -> Result<String, ErrorReport> {
    let volume = format!("{resource}/{number}");
    let is_volume = |disk: &WritableDisk| match &disk.source {
        Some(Source::Export { name, .. }) => *name == volume || number == 0 && name == resource,
        _ => false,
    };
    let disks = || domain.disks().iter().chain(&domain.defined.disks);
    if let Some(WritableDisk { target, .. }) = disks().find(|disk| is_volume(disk)) {
        // The running guest and its definition must agree that this target, and no other, is the volume.
        return match disks().all(|disk| (disk.target == *target) == is_volume(disk)) {
            true => Ok(target.clone()),
            false => Err(ProtectRefusal::Edited(target.clone()).report(domain.name())),
        };
    }
    // The new disk is a SCSI disk if the guest's first disk is one, unless the guest uses vhost-user. Otherwise it is a
    // virtio disk, since SATA and IDE disks cannot be plugged into a running guest.
    let first = disks()
        .next()
        .and_then(|disk| disk_with(&domain.live_definition, &disk.target));
    let first = match first.is_some_and(|xml| xml.contains(" bus='scsi'")) {
        true if !VhostUse::of(&domain.definition).on(resource).is_used() => "sda",
        _ => "vda",
    };
    let definitions = [&domain.definition, &domain.live_definition];
    let mut targets = (0..TARGETS_MAX).map(|nr| target_after(first, nr));
    let free = targets.find(|target| {
        definitions
            .iter()
            .all(|xml| disk_with(xml, target).is_none())
    });
    free.ok_or_else(|| no_further_disk(domain.name(), format!("it has {TARGETS_MAX} or more")))
}

fn no_further_disk(domain: &str, why: String) -> ErrorReport {
    let what = format!("{domain} gets no further disk");
    Code::GuestUnfit.error(what, why)
}

/// Hot-plugs the disk `target` from the definition into the running guest, unless the guest has it already. `by_nbd` is
/// the fallback for a guest that cannot use vhost-user before its next start.
fn plug(
    hosts: &Hosts<'_>,
    domain: &Domain,
    target: &str,
    by_nbd: &Endpoint,
) -> Result<(), ErrorReport> {
    let (libvirt, uuid) = (&hosts.libvirt, domain.uuid());
    // `lacking` returns the guest's present state if it lacks the disk. A guest that is off never does, since it has
    // the disks of its definition.
    let lacking = || {
        settle(hosts.context, libvirt, domain.name(), Action::AttachVolume)?;
        Domain::read(libvirt, uuid).map(|now| now.disk(target).is_none().then_some(now))
    };
    let Some(now) = lacking()? else {
        return Ok(());
    };
    let mut disk = existing(disk_with(&now.definition, target))?.to_owned();
    // The definition was switched to vhost-user after the guest's start, so its memory is not shared yet.
    if VhostUse::of(&disk).is_used() && !shares_memory(&now.live_definition) {
        let backing = by_nbd.backing("raw", EXPORT_TUNING);
        disk = existing(with_storage(&disk, target, &backing))?;
        hosts.context.tell_result(&format!(
            "{}: {target} uses NBD until the next start, like its other disks",
            domain.name()
        ));
    }
    match libvirt.domain(uuid).attach(Scope::Live, target, &disk) {
        // It has shut down by itself meanwhile.
        Err(_) if matches!(lacking(), Ok(None)) => Ok(()),
        plugged => plugged.map_err(|error| {
            let next = format!("the guest gets {target} when it is shut down and started");
            ErrorReport::from(error).next(next)
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task::crash::after_every_step;

    #[test]
    fn the_guest_gets_its_disk_last_wherever_the_command_is_killed() {
        let apply = |[exists, here, there, live]: &mut [bool; 4], step: &Step| match step {
            Step::AddVolume => *exists = true,
            Step::Define => *here = true,
            Step::SendState => *there = *here,
            Step::Plug => *live = true,
        };
        let invariant = |it: &[bool; 4]| assert!(it.iter().rev().is_sorted(), "{it:?}");
        assert_eq!(
            after_every_step(&[false; 4], |it| plan(!it[0], it[1]), apply, invariant),
            [true; 4]
        );
    }
}
