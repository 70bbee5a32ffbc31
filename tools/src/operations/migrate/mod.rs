//! `guest migrate-in` and `guest migrate-out`: QEMU copies one disk while the guest writes, and goes on with the copy.
//!
//! The previous disk is never written to: it is the way back.

pub(crate) mod fitness;

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;

use replicator::admin::text::quoted;
use replicator::admin::{ErrorReport, exit};

use self::fitness::{
    CopyTarget, check_export_unused, check_no_other_guest, check_path_unused, check_resource,
    look_at_place, must_be_free, starter,
};
use crate::cli::selector::VolumeName;
use crate::cli::{CopyInto, CopyTo};
use crate::client::local;
use crate::client::orders::{put_plan, snapshot, unexpected};
use crate::context::{Context, Failure};
use crate::operations::guest::defined::defined_with_export;
use crate::operations::guest::disk::{DomainWords, Found, unfit};
use crate::operations::guest::{
    EXPORT_TUNING, TUNING, backing_of_export, backing_of_path, driver, reconnects, socket_of,
    vhost_user,
};
use crate::operations::replica::create_md::failed as path_failed;

/// `guest migrate-in`.
///
/// # Errors
/// If the resource or the guest's disk is not fit for it, or libvirt gives up. The guest then runs on from its
/// old disk.
pub(crate) fn migrate_in(context: &Context, order: &CopyInto) -> Result<u8, Failure> {
    let CopyInto {
        into: arguments,
        yes_lose,
    } = order;
    let config = context.load_config()?.config;
    let named = VolumeName::parse(&arguments.resource)?;
    let (name, export) = (named.resource, &named.export());
    let status = snapshot(context, Some(name))?;
    let resource = status.resources.first().ok_or_else(unexpected)?;
    let found = Found::look(&config, &status.node, &arguments.disk)?;
    vhost_user::check_copy(&found)?;
    let path = socket_of(context, &config, name)?;
    let backing =
        |format| backing_of_export(&path, export, driver(format, EXPORT_TUNING), reconnects());
    if found.running.is_some() && found.is_export(export, &path) {
        found.define(&backing(&found.defined.top.format))?;
        context.tell_result(&format!("{} is {export} already", found.name()));
        return Ok(exit::OK);
    }
    let DomainWords { bind, .. } = DomainWords::of(&found, &arguments.resource);
    found.must_run(&format!(
        "or, without a copy, only if {export} has its newest data: {bind}"
    ))?;
    if starter(context, &config, |it| it.name == name)?.is_some() {
        let what = format!("{} is not copied into {name}", found.name());
        let why = format!(
            "{name} has a guest already: after a failure that guest would be started from an incomplete copy"
        );
        let domain = &arguments.disk.domain;
        if resource
            .guest
            .as_ref()
            .is_some_and(|it| it.domain == *domain)
            && named.number > Some(0)
        {
            let next = format!(
                "to copy it to a new volume: twinadm guest protect {}",
                quoted(domain)
            );
            return Err(unfit(&what, &why).next(next).into());
        }
        return Err(unfit(&what, &why)
            .next(format!(
                "twinadm down {name} on both nodes, take [resource.{name}.guest] out of its files"
            ))
            .next(format!(
                "then on both: twinadm adjust, twinadm up {name}; here: twinadm primary {name}, and this command again"
            ))
            .into());
    }
    let node = config.node(local::data_node(&config, &status.node)?);
    let other = defined_with_export(node, name, &arguments.disk.domain);
    check_no_other_guest(context, &found, name, other)?;
    check_export_unused(&found, named)?;
    check_resource(context, resource, named, &found, &path, yes_lose.as_deref())?;
    check_encryption(context, &found)?;
    let backing = backing("raw");
    if context.dry_run {
        return put_plan(
            context,
            &[format!(
                "{}: copied into {export} while it runs",
                found.name()
            )],
        );
    }
    context.tell(&format!(
        "{}: copying it into {export}; the guest keeps running",
        found.name()
    ));
    found.copy_to(&backing).map_err(|it| {
        it.next(format!(
            "the guest continues on its old disk; the copy in {export} is incomplete: never `bind` it, but run this \
             command again"
        ))
    })?;
    found.define_copy(&backing)?;
    context.tell_result(&format!(
        "{} is {export} now; the old disk is kept as it was at this moment, and is not used any more\n\
         next: when it suits, shut the guest down and start it (a reboot from within is not enough): only then it \
         waits while a daemon restarts, and can follow {name} to the other host (/usr/share/doc/twinblk/guests.md)",
        found.name()
    ));
    Ok(exit::OK)
}

/// `guest migrate-out`.
///
/// # Errors
/// If the place is not fit for it, or libvirt gives up. The guest then runs on from the resource.
pub(crate) fn migrate_out(context: &Context, order: &CopyTo) -> Result<u8, Failure> {
    let arguments = &order.to;
    let config = context.load_config()?.config;
    let found = Found::here(context, &config, &arguments.disk)?;
    vhost_user::check_copy(&found)?;
    let words = DomainWords::of(&found, &arguments.path.display().to_string());
    found.must_run(&format!(
        "or, without a copy, only if its newest data is there: {}",
        words.unbind
    ))?;
    must_be_free(context, &config, &found, &arguments.path)?;
    check_path_unused(&found, &arguments.path)?;
    check_encryption(context, &found)?;
    let len = found.len()?;
    let place = look_at_place(context, &config, order, len)?;
    if context.dry_run {
        let path = arguments.path.display();
        return put_plan(
            context,
            &[format!("{}: copied to {path} while it runs", found.name())],
        );
    }
    if place == CopyTarget::Missing {
        let mut options = OpenOptions::new();
        let options = options.write(true).create_new(true).mode(0o600);
        let made = options
            .open(&arguments.path)
            .and_then(|file| file.set_len(len));
        made.map_err(|error| path_failed(&arguments.path, &error))?;
    }
    let backing = backing_of_path(&arguments.path, driver("raw", TUNING));
    found.copy_to(&backing).map_err(|it| {
        let path = arguments.path.to_string_lossy();
        it.next(format!(
            "the guest continues on its old disk; the copy in {path} is incomplete: never `unbind` to it, but run \
             this command again with --yes-overwrite={}", quoted(&path)
        ))
    })?;
    found.define_copy(&backing)?;
    context.tell_result(&format!(
        "{} is {} now",
        found.name(),
        arguments.path.display()
    ));
    Ok(exit::OK)
}

/// Refuses to copy a disk that QEMU encrypts: the copy would be in clear text.
fn check_encryption(context: &Context, found: &Found<'_>) -> Result<(), ErrorReport> {
    if !found.defined.is_encrypted || context.yes {
        return Ok(());
    }
    let what = format!("{} is not copied", found.name());
    let why = "QEMU encrypts it, and the copy would not be encrypted";
    Err(unfit(&what, why).next("if that is acceptable: run the same command with --yes"))
}
