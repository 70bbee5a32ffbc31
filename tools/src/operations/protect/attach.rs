//! `volume add --attach`: gives a managed guest a further disk.
//!
//! ```text
//! the volume joins → the definition here → the definition on the peer → the running guest
//! ```
//! In this order the guest writes only to a disk that it also has after a failover. Each step may have been done before.

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport, exit};
use twinblk::config::GuestConfig;
use twinblk::guests::definition::{Source, WritableDisk, disk_with};

use super::domain::Domain;
use super::plan::Facts;
use super::refusal::Refusal;
use super::survey::Hosts;
use crate::cli::VolumeAdd;
use crate::client::local::no_such_resource;
use crate::client::orders::{put_plan, unexpected};
use crate::context::{Context, Failure, Output};
use crate::operations::guest::{disk, reconnects, target_after};
use crate::operations::provision::{add_volume, check_addition, next_volume, put_done};

/// How many names are tried for the disk: `vda` to `vdaz`.
const TARGETS_MAX: usize = 52;

/// # Errors
/// A refusal, before anything is changed; or what has failed, with the command that continues.
pub(crate) fn attach_volume(context: &Context, arguments: &VolumeAdd) -> Result<u8, Failure> {
    let name = arguments.volume.resource.as_deref().unwrap_or_default();
    if arguments.size.is_none() && arguments.volume.volume.is_none() {
        return add_volume(context, arguments);
    }
    let hosts = Hosts::find(context)?;
    let table = libvirt_guest(&hosts, name)?;
    let domain = &table.domain;
    let lock = hosts.journal_of(domain)?;
    let facts = hosts.facts(domain, &lock)?;
    let resource = facts.resource(name).filter(|it| it.is_primary);
    let resource = resource.ok_or_else(|| Refusal::NotPrimary(name.to_owned()).report(domain))?;
    let number = arguments
        .volume
        .volume
        .map_or_else(|| next_volume(context, name), Ok)?;
    let mut addition = arguments.clone();
    addition.volume.volume = Some(number);
    let volume = format!("{name}/{number}");
    let target = target_for(&facts.domain, name, number)?;
    let is_new = !resource.sizes.contains_key(&number);
    let mut inventories = facts.domain.live.iter().chain([&facts.domain.defined]);
    let changes = inventories.any(|it| it.disk(&target).is_none());
    if context.dry_run {
        let mut steps = match addition.size {
            Some(size) => check_addition(context, &addition, size)?,
            None => Vec::from_iter(is_new.then(|| format!("{name}: add volume {number}"))),
        };
        steps.extend(changes.then(|| format!("{domain}: attach {volume} as {target}")));
        return put_plan(context, &steps);
    }
    if is_new || addition.size.is_some() {
        // The command has one result.
        let quiet = context.quiet || context.output == Output::Json;
        match add_volume(
            &Context {
                quiet,
                output: Output::Plain,
                ..context.clone()
            },
            &addition,
        )? {
            exit::OK => {}
            code => return Ok(code),
        }
    }
    attach(&hosts, &facts, table, (name, &volume), &target).map_err(|it| {
        it.next(format!(
            "{volume} exists; to continue: twinadm volume add {volume} --attach"
        ))
    })?;
    if !table.replicate_state {
        let peer = &hosts.peer;
        context.tell_result(&format!("{domain}: its definition is not replicated, so {peer} lacks the disk: twinadm guest protect {}", quoted(domain)));
    }
    put_done(
        context,
        name,
        is_new || changes,
        &format!("{volume} is {target} of {domain}"),
    )
}

fn libvirt_guest<'a>(hosts: &'a Hosts<'_>, name: &str) -> Result<&'a GuestConfig, ErrorReport> {
    let resource = hosts
        .config
        .resource(name)
        .ok_or_else(|| no_such_resource(name))?;
    let guest = resource
        .guest
        .as_ref()
        .filter(|it| it.qemu.is_none() && it.service.is_none());
    guest.ok_or_else(|| {
        let what = format!("{name} gets no further volume");
        ErrorReport::new(
            ErrorId::NoSuchGuest,
            what,
            "it manages no libvirt guest to attach it to",
        )
        .next("protect its guest first: twinadm guest protect DOMAIN")
        .next("or run the command without --attach")
    })
}

/// The name that the volume has in the guest, or the first free one.
fn target_for(domain: &Domain, resource: &str, number: u16) -> Result<String, ErrorReport> {
    let volume = format!("{resource}/{number}");
    let is_it = |disk: &WritableDisk| matches!(&disk.source, Some(Source::Export { name, .. }) if *name == volume || number == 0 && name == resource);
    let disks = || domain.disks().iter().chain(&domain.defined.disks);
    if let Some(WritableDisk { target, .. }) = disks().find(|it| is_it(it)) {
        return match disks().all(|it| (it.target == *target) == is_it(it)) {
            true => Ok(target.clone()),
            false => Err(Refusal::Edited(target.clone()).report(domain.name())),
        };
    }
    // SATA and IDE disks cannot be plugged into a running guest.
    let first = disks()
        .next()
        .and_then(|it| disk_with(&domain.live_definition, &it.target));
    let first = match first.is_some_and(|it| it.contains(" bus='scsi'")) {
        true => "sda",
        false => "vda",
    };
    let definitions = [&domain.definition, &domain.live_definition];
    let mut targets = (0..TARGETS_MAX).map(|nr| target_after(first, nr));
    let free = targets.find(|target| definitions.iter().all(|it| disk_with(it, target).is_none()));
    free.ok_or_else(|| {
        let what = format!("{} gets no further disk", domain.name());
        ErrorReport::new(
            ErrorId::GuestUnfit,
            what,
            format!("it has {TARGETS_MAX} or more"),
        )
    })
}

fn attach(
    hosts: &Hosts<'_>,
    facts: &Facts,
    table: &GuestConfig,
    (resource, volume): (&str, &str),
    target: &str,
) -> Result<(), ErrorReport> {
    let (libvirt, uuid) = (&hosts.libvirt, facts.domain.uuid());
    if facts.domain.defined.disk(target).is_none() {
        let disk = disk(
            volume,
            facts.socket(resource).as_ref(),
            target,
            reconnects(),
        );
        libvirt.attach("--config", uuid, target, &disk)?;
    }
    if table.replicate_state {
        hosts.send_state(resource, &table.domain)?;
    }
    let now = Domain::read(libvirt, uuid)?;
    if now.disk(target).is_some() {
        return Ok(());
    }
    let disk = disk_with(&now.definition, target).ok_or_else(unexpected)?;
    let plugged = libvirt.attach("--live", uuid, target, disk);
    plugged.map_err(|it| {
        ErrorReport::from(it).next(format!(
            "the guest gets {target} when it is shut down and started"
        ))
    })
}
