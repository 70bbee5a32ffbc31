//! `snapshot create`, `list`, `remove`, `rollback` and `clone`.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

use replicator::admin::text::size;
use replicator::admin::{
    ContentOrigin, ErrorId, ErrorReport, NewSnapshot, SnapshotHosts, SnapshotInfo, SnapshotKind,
    SnapshotState, exit, rfc3339_seconds,
};
use serde_json::json;

use super::replace::show;
use super::{
    Listing, Nodes, Reservation, Source, confirm, guest_state, list, omissions, storage,
    warn_of_omissions,
};
use crate::cli::selector::Selector;
use crate::cli::{self, Pool, SnapshotName, SnapshotVerb};
use crate::client::orders::{self, put_plan};
use crate::client::wait::{Goal, wait};
use crate::context::{Context, Failure, Output};
use crate::operations::provision::{NewResource, check_resource, ensure_resource};

/// Carries out a verb of `snapshot`.
///
/// # Errors
/// What was refused or failed.
pub(crate) fn snapshot(context: &Context, verb: &SnapshotVerb) -> Result<u8, Failure> {
    match verb {
        SnapshotVerb::Create(arguments) => create(context, arguments),
        SnapshotVerb::List(it) => put_listing(context, &it.resource, &list(context, &it.resource)?),
        SnapshotVerb::Remove(arguments) => remove(context, arguments),
        SnapshotVerb::Rollback(arguments) => rollback(context, arguments),
        SnapshotVerb::Clone(arguments) => clone(context, arguments),
        SnapshotVerb::Storage => {
            storage::run(context, crate::client::read_job(std::io::stdin().lock())?)
        }
        SnapshotVerb::Finish(it) => finish(context, &it.resource),
    }
}

fn create(context: &Context, arguments: &cli::SnapshotCreate) -> Result<u8, Failure> {
    let SnapshotName { resource, name } = &arguments.snapshot;
    if context.dry_run {
        if list(context, resource)?.named(name).next().is_some() {
            let what = format!("{resource} has a snapshot {name} already");
            return Err(ErrorReport::new(ErrorId::SnapshotExists, what, "").into());
        }
        let step = format!("{resource}: take the snapshot {name} on both hosts");
        return put_plan(context, &[step]);
    }
    let new = NewSnapshot {
        name: name.clone(),
        hosts: SnapshotHosts::Both,
        room: arguments.size,
        freeze: !arguments.no_freeze,
    };
    let listing = super::create(context, resource, new)?;
    if let Ok(status) = orders::snapshot(context, Some(resource)) {
        let state = guest_state(context, resource, name).ok().flatten();
        let omissions = omissions(context, &status, state.as_ref());
        warn_of_omissions(
            context,
            &status,
            &format!("the snapshot {name}"),
            &omissions,
        );
    }
    for (node, _) in listing
        .named(name)
        .filter(|(_, it)| lacks_guest_state(it, &listing))
    {
        context.tell_result(&format!(
            "{resource}: the copy on {node} lacks the guest's UEFI variables and TPM state, since [net] tls is \"off\""
        ));
    }
    put_listing(context, resource, &listing)
}

/// Whether only the other copy has the guest's state.
fn lacks_guest_state(info: &SnapshotInfo, listing: &Listing) -> bool {
    !info.has_guest_state && listing.named(&info.name).any(|(_, it)| it.has_guest_state)
}

fn put_listing(context: &Context, resource: &str, listing: &Listing) -> Result<u8, Failure> {
    if context.output == Output::Json {
        let copies = listing.copies.iter().map(|(node, info)| {
            let mut copy = json!(info);
            copy["node"] = json!(node);
            copy
        });
        let copies: Vec<_> = copies.collect();
        let all = json!({"resource": resource, "snapshots": copies, "away": listing.away});
        context.put_json(&all, false)?;
        return Ok(exit::OK);
    }
    let mut rows =
        vec![["NAME", "NODE", "TAKEN", "CONSISTENCY", "STATE", "USED"].map(str::to_owned)];
    rows.extend(listing.copies.iter().map(|(node, info)| {
        let used = info.volumes.iter().filter_map(|it| it.used_percent).max();
        [
            info.name.clone(),
            node.clone(),
            rfc3339_seconds(info.unix_millis),
            info.consistency.word().to_owned(),
            info.state.word().to_owned(),
            used.map_or("-".to_owned(), |it| format!("{it}%")),
        ]
    }));
    let width = |column: usize| rows.iter().map(|it| it[column].len()).max().unwrap_or(0);
    for row in &rows {
        let cells = row.iter().enumerate();
        let line: String = cells
            .map(|(nr, it)| format!("{it:0$}  ", width(nr)))
            .collect();
        context.put(&format!("{}\n", line.trim_end()))?;
    }
    for node in &listing.away {
        context.tell(&format!(
            "{node} is away or too old, so its snapshots are not listed"
        ));
    }
    Ok(exit::OK)
}

fn remove(
    context: &Context,
    SnapshotName { resource, name }: &SnapshotName,
) -> Result<u8, Failure> {
    let listing = list(context, resource)?;
    let steps = listing
        .named(name)
        .map(|(node, _)| format!("{node}: remove the snapshot {name} of {resource}"));
    let steps: Vec<_> = steps.collect();
    if steps.is_empty() {
        return Err(no_such_snapshot(resource, name, &listing).into());
    }
    if context.dry_run {
        return put_plan(context, &steps);
    }
    if let Some(node) = super::remove(context, resource, name)?.first() {
        let what = format!("the snapshot {name} is removed on {} only", listing.here);
        let report = ErrorReport::new(ErrorId::NodeUnreachable, what, format!("{node} is away"));
        return Err(report
            .next(format!("run the command again when {node} is back"))
            .into());
    }
    context.tell_result(&format!("{resource}: the snapshot {name} is removed"));
    Ok(exit::OK)
}

fn rollback(context: &Context, arguments: &cli::SnapshotRollback) -> Result<u8, Failure> {
    let SnapshotName { resource, name } = &arguments.snapshot;
    let listing = list(context, resource)?;
    let info = usable(resource, name, &listing)?;
    let report = show(context, resource)?;
    // A resource that is half written needs any way forward that there is.
    if report.replacement.is_none() {
        check_rollback(resource, info, &listing, &report.sizes)?;
    }
    let loss = loss_of(resource, info, &listing);
    if context.dry_run {
        return put_plan(
            context,
            &[format!("{resource}: roll back to {name}; {loss}")],
        );
    }
    let reservation = Reservation::take(context, resource)?;
    confirm(context, resource, arguments.yes_lose.as_deref(), &loss)?;
    if !reservation.is_half_written() {
        // The question may have been open for long.
        check_rollback(
            resource,
            info,
            &list(context, resource)?,
            reservation.volumes(),
        )?;
    }
    roll_back(context, resource, info, reservation)
}

/// What a rollback gives up, for people.
fn loss_of(resource: &str, info: &SnapshotInfo, listing: &Listing) -> String {
    let since = rfc3339_seconds(info.unix_millis);
    let mut loss = format!("everything written to {resource} since {since} is lost, on both hosts");
    let others = listing.copies.iter().map(|(_, it)| it);
    let at_risk: BTreeSet<_> = others
        .filter(|it| it.id != info.id && it.state.is_usable())
        .filter(|it| it.volumes.iter().any(|it| it.kind == SnapshotKind::Thick))
        .map(|it| it.name.as_str())
        .collect();
    if !at_risk.is_empty() {
        let names = Vec::from_iter(at_risk).join(", ");
        loss += &format!(
            "; the writes may overflow the thick snapshots {names}, unless you extend them first"
        );
    }
    if lacks_guest_state(info, listing) {
        loss += "; UEFI variables and TPM state are not rolled back, since only the other host's copy has them";
    }
    loss
}

/// Refuses unless either host could finish the rollback, and the volumes are those of the snapshot.
fn check_rollback(
    resource: &str,
    info: &SnapshotInfo,
    listing: &Listing,
    sizes: &[(u16, u64)],
) -> Result<(), ErrorReport> {
    let name = &info.name;
    let refused = |why: String| {
        let what = format!("{resource} is not rolled back to {name}");
        ErrorReport::new(ErrorId::NotReplaced, what, why)
    };
    if let Some(node) = listing.away.first() {
        return Err(
            refused(format!("{node} is away, or its daemon is too old")).next(format!(
                "bring {node} back, then: twinadm wait-sync {resource}"
            )),
        );
    }
    // The marker and a resync take space from a thick snapshot, and all writes may take some from a pool.
    for (node, copy) in listing.named(name).filter(|(_, it)| it.state.is_usable()) {
        let full = copy.volumes.iter().find(|it| match it.kind {
            SnapshotKind::Reflink => copy.state == SnapshotState::Filling,
            _ => it.used_percent >= Some(storage::FULL_PERCENT),
        });
        if let Some(full) = full {
            let why = format!(
                "{} on {node} has hardly any space left, and could fail halfway",
                full.path
            );
            return Err(refused(why).next(format!(
                "on {node}: extend it, its thin pool or its filesystem"
            )));
        }
    }
    let copies = listing
        .named(name)
        .filter(|(_, it)| it.id == info.id && it.state.is_usable());
    let then = info.volumes.iter().map(|it| (it.volume, it.size_bytes));
    let why = if copies.count() < 2 {
        "the other host has no usable copy of it, and could not finish the rollback"
    } else if !sizes.is_empty() && !then.eq(sizes.iter().copied()) {
        "a volume was resized, added or removed since"
    } else {
        return Ok(());
    };
    let clone =
        format!("to get its data as a new resource: twinadm snapshot clone {resource} {name} NEW");
    Err(refused(why.to_owned()).next(clone))
}

fn roll_back(
    context: &Context,
    resource: &str,
    info: &SnapshotInfo,
    reservation: Reservation,
) -> Result<u8, Failure> {
    let name = &info.name;
    let origin = ContentOrigin::Snapshot { name: name.clone() };
    let guest = guest_state(context, resource, name)?;
    let written = reservation.replace(&origin, &mut sources(info)?, guest.as_ref())?;
    let and_guest = match guest {
        Some(it) if it.nvram.is_some() || it.tpm.is_some() => {
            ", with the guest's UEFI variables and TPM state"
        }
        _ => "",
    };
    context.tell_result(&format!(
        "{resource}: rolled back to {name}{and_guest}; {} differed",
        size(written)
    ));
    Ok(exit::OK)
}

/// Ends a recorded replacement if nothing is half written, and otherwise finishes it if it is a rollback.
pub(crate) fn finish(context: &Context, resource: &str) -> Result<u8, Failure> {
    let reservation = Reservation::take(context, resource)?;
    match reservation.origin().cloned() {
        Some(_) if !reservation.is_half_written() => reservation.end()?,
        Some(ContentOrigin::Snapshot { name }) => {
            let listing = list(context, resource)?;
            return roll_back(
                context,
                resource,
                usable(resource, &name, &listing)?,
                reservation,
            );
        }
        Some(ContentOrigin::External { .. }) | None => {}
    }
    Ok(exit::OK)
}

fn clone(context: &Context, arguments: &cli::SnapshotClone) -> Result<u8, Failure> {
    let (SnapshotName { resource, name }, new) = (&arguments.snapshot, &arguments.new);
    let listing = list(context, resource)?;
    let info = usable(resource, name, &listing)?;
    let command = format!("twinadm snapshot clone {resource} {name} {new}");
    let origin = ContentOrigin::External { command };
    let mut steps = Vec::new();
    let exists = || {
        let (what, why) = (
            format!("{new} exists already"),
            "a clone overwrites nothing",
        );
        ErrorReport::new(ErrorId::ResourceExists, what, why)
            .next("give the new resource another name")
            .next(format!(
                "if a clone was interrupted before it began to copy, it is empty: twinadm secondary {new}; twinadm \
                 remove {new}"
            ))
    };
    let known = Nodes::of(context, new);
    let resumes = known.is_ok();
    match known {
        Ok(_)
            if show(context, new)?
                .replacement
                .is_some_and(|it| it.origin == origin) => {}
        Ok(_) => return Err(exists().into()),
        Err(report) if report.id == ErrorId::NoSuchResource.code() => {
            let beside = listing.named(name).filter_map(|(node, it)| {
                let (node, place) = (Some(node.clone()), it.volumes.first()?.pool.clone());
                Some(Pool { node, place })
            });
            let wanted = NewResource {
                name: new.clone(),
                sizes: info.volumes.iter().map(|it| it.size_bytes).collect(),
                pools: match arguments.pools.is_empty() {
                    true => beside.collect(),
                    false => arguments.pools.clone(),
                },
                prefer: None,
            };
            steps = check_resource(context, &wanted)?;
            if !context.dry_run {
                ensure_resource(context, &wanted)?;
                let selector = Selector {
                    resource: Some(new.clone()),
                    volume: None,
                    peer: None,
                };
                wait(context, &cli::Selected { selector }, Goal::InSync)?;
            }
        }
        Err(report) => return Err(report.into()),
    }
    if context.dry_run {
        steps.push(format!(
            "{new}: copy the snapshot {name} of {resource} into it"
        ));
        return put_plan(context, &steps);
    }
    // The new resource has no gaps in its numbers.
    let mut sources = sources(info)?;
    for (number, source) in (0..).zip(&mut sources) {
        source.volume = number;
    }
    let reservation = Reservation::take(context, new)?;
    if resumes && !reservation.is_half_written() {
        return Err(exists().into());
    }
    reservation.replace(&origin, &mut sources, None)?;
    context.tell_result(&format!(
        "{new}: it has the content of {name}; to print the disk for its guest: twinadm guest xml {new}"
    ));
    Ok(exit::OK)
}

fn sources(info: &SnapshotInfo) -> Result<Vec<Source>, ErrorReport> {
    let volumes = info.volumes.iter();
    let sources = volumes.map(|it| {
        let path = it.path.clone();
        let file = File::open(&path).map_err(|error| {
            let what = format!("{path} cannot be read");
            ErrorReport::new(ErrorId::SnapshotFailed, what, error.to_string())
        })?;
        let read = move |offset, buffer: &mut [u8]| {
            let read = file.read_exact_at(buffer, offset);
            read.map_err(|error| std::io::Error::other(format!("{path}: {error}")))
        };
        Ok(Source {
            volume: it.volume,
            size: it.size_bytes,
            read: Box::new(read),
        })
    });
    sources.collect()
}

/// This host's copy of a snapshot, or why it cannot be used.
fn usable<'a>(
    resource: &str,
    name: &str,
    listing: &'a Listing,
) -> Result<&'a SnapshotInfo, ErrorReport> {
    listing.local(name).ok_or_else(|| {
        let states = listing
            .named(name)
            .map(|(node, it)| format!("{} on {node}", it.state.word()));
        let states: Vec<_> = states.collect();
        if states.is_empty() {
            return no_such_snapshot(resource, name, listing);
        }
        let what = format!("{} has no usable copy of the snapshot {name}", listing.here);
        ErrorReport::new(
            ErrorId::NoSuchSnapshot,
            what,
            format!("it is {}", states.join(", and ")),
        )
        .next(format!(
            "a host with a usable copy can clone it: twinadm snapshot clone {resource} {name} NEW"
        ))
    })
}

fn no_such_snapshot(resource: &str, name: &str, listing: &Listing) -> ErrorReport {
    let why = match listing.away.first() {
        Some(node) => format!("{} has none of that name, and {node} is away", listing.here),
        None => "neither host has one of that name".to_owned(),
    };
    ErrorReport::new(
        ErrorId::NoSuchSnapshot,
        format!("{resource} has no snapshot {name}"),
        why,
    )
    .next(format!("twinadm snapshot list {resource}"))
}
