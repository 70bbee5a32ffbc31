//! `twinadm dump-md`, `show-gi`, `wipe-md` and `repair-md`: show, erase and repair a replica's on-disk metadata
//! (superblocks, activity log and dirty bitmap). They open the metadata *area* on this host themselves, so they work
//! without a daemon. The two that write take the area's lock, so they fail while the replica is attached.
//!
//! [`Wanted`] describes a replica as the configuration expects it. Its *standing* is what the cluster's newest known
//! decision says about it: whether it is in sync, and whether it is the only such copy. Erasing the only up-to-date
//! copy needs `--yes-lose`.
//!
//! ```text
//! configuration → area (opens read-only, looks) → report (pure values) → text or JSON
//! ```

mod generations;
mod text;

use std::io;

use serde_json::json;
use twinblk_api::{Code, ErrorReport, exit};
use twinblk_host::config::Config;
use twinblk_host::wait::{Timeout, Wait};

use self::generations::{Generations, LiveState};
use crate::cli;
use crate::cli::selector::Selector;
use crate::client::local;
use crate::client::orders::{after, put_plan};
use crate::client::standing::{KnownStanding, Standing, status_of};
use crate::context::{Context, Failure};
use crate::tasks::replica::create_md::{failed, is_device, lock_area};
use crate::tasks::replica::metadata::area::{self, Area};
use crate::tasks::replica::metadata::report::{self, Metadata, Wanted};
use crate::tasks::replica::metadata::{repair, same_data, wanted, wipe};

/// Shows the metadata of all selected volumes on this node. If one cannot be shown, the others still are; the first
/// problem decides the exit code.
///
/// # Errors
/// If the configuration or a selector is wrong, or stdout is closed.
pub(crate) fn dump_md(context: &Context, arguments: &cli::Volumes) -> Result<u8, Failure> {
    for_each(context, "dump-md", &arguments.volumes, |_, wanted| {
        let seen = Area::open(&wanted.place)?.look()?;
        let metadata = Metadata::new(wanted, &seen.inspection, seen.in_use);
        context.put_line_as(&metadata, &text::text(&metadata))?;
        if seen.in_use {
            let label = &wanted.label;
            context.tell(&format!("{label}: it is in use, so this may be changing"));
        }
        let problem = report::problem(wanted, &seen.inspection);
        problem.map_or(Ok(exit::OK), |report| Err(report.into()))
    })
}

/// Shows what decides which replica is newest: the metadata, and if a daemon answers, also the view and the peer.
///
/// # Errors
/// If the configuration or a selector is wrong, or stdout is closed.
pub(crate) fn show_gi(context: &Context, arguments: &cli::Volumes) -> Result<u8, Failure> {
    for_each(context, "show-gi", &arguments.volumes, |_, wanted| {
        let seen = Area::open(&wanted.place)?.look()?;
        let problem = report::problem(wanted, &seen.inspection);
        if let Some(contents) = &seen.inspection.contents {
            let status = status_of(context, &wanted.resource_name);
            let live = LiveState {
                in_use: seen.in_use,
                boot_id: area::boot_id(),
                status: status.as_ref(),
            };
            let shown = Generations::new(wanted, contents, &live);
            context.put_line_as(&shown, &text::generations(&shown))?;
        }
        problem.map_or(Ok(exit::OK), |report| Err(report.into()))
    })
}

/// Erases the metadata of all selected volumes on this node.
///
/// # Errors
/// If the configuration or a selector is wrong, or stdout is closed.
pub(crate) fn wipe_md(context: &Context, arguments: &cli::WipeMd) -> Result<u8, Failure> {
    for_each(context, "wipe-md", &arguments.volumes, |config, wanted| {
        if wanted.further {
            // The metadata belong to the whole replica, and are erased when the resource or its first volume is
            // named.
            let (label, node) = (&wanted.label, &wanted.node_name);
            context.tell_result(&format!(
                "{label} on {node}: only its first volume has metadata, which covers all volumes"
            ));
            return put_wiped(context, wanted, 0, None);
        }
        let status = status_of(context, &wanted.resource_name);
        wipe::check_down(wanted, status.as_ref())?;
        let path = &wanted.place.path;
        let Some(lock) = lock_area(&wanted.place, !context.dry_run)? else {
            return nothing_to_wipe(context, wanted);
        };
        let failed = |error: io::Error| failed(path, &error);
        let seen = area::inspect(&lock).map_err(failed)?;
        let leftovers = wipe::has_leftovers(&lock, &seen).map_err(failed)?;
        let Some(plan) = wipe::plan(wanted, &seen, leftovers)? else {
            return nothing_to_wipe(context, wanted);
        };
        let (label, node, shown) = (&wanted.label, &wanted.node_name, &wanted.place);
        let name = &wanted.resource_name;
        // Refuses to erase the only up-to-date replica unless `--yes-lose` confirms that.
        let own = (local::resource(config, name)?, wanted.node);
        let standing = KnownStanding::of(context, &arguments.state_dir.state_dir, config, own);
        let replica = seen.contents.as_ref().map(|it| it.superblock.replica);
        let retry_command = format!("twinadm wipe-md {name} --yes");
        let yes_lose = arguments.yes_lose.as_deref();
        standing.check_may_discard((name, node), replica, yes_lose, &retry_command)?;
        if context.dry_run {
            let step = format!("{label} on {node}: erase {shown}; lost: {}", plan.lost);
            return put_plan(context, &[step]);
        }
        if !context.yes {
            let what = format!("the metadata of {label} in {shown} is not erased without --yes");
            let why = format!("this would be lost: {}", plan.lost);
            return Err(Code::NeedsYes.error(what, why).into());
        }
        let erased = wipe::erase(&lock, seen.area.0, &plan).map_err(failed)?;
        context.tell_result(&format!(
            "{label} on {node}: metadata erased from {shown}; lost: {}. The data is untouched",
            plan.lost
        ));
        put_wiped(context, wanted, erased, Some(&plan.lost))
    })
}

/// Repairs the damaged metadata of all selected volumes on this node.
///
/// # Errors
/// If the configuration or a selector is wrong, or stdout is closed.
pub(crate) fn repair_md(context: &Context, arguments: &cli::RepairMd) -> Result<u8, Failure> {
    let volumes = &arguments.volumes;
    for_each(context, "repair-md", volumes, |config, wanted| {
        let path = &wanted.place.path;
        // The daemon keeps trying a disk that it has refused, and holds the lock during each attempt.
        let is_busy = |report: &ErrorReport| report.id == Code::DeviceInUse;
        let lock = Wait::new(Timeout::Thread)
            .retry(is_busy, || lock_area(&wanted.place, !context.dry_run))?
            .ok_or_else(|| area::missing(path))?;
        let failed = |error: io::Error| failed(path, &error);
        let seen = area::inspect(&lock).map_err(failed)?;
        let mut steps = repair::plan(wanted, &seen)?;
        let replica = (local::resource(config, &wanted.resource_name)?, wanted.node);
        let standing = Standing::of(context, &arguments.state_dir.state_dir, config, replica);
        // `lost` is set if the metadata were created anew, with a new replica id, while the cluster still counts the
        // old replica on this disk as in sync. `--yes-same-data` confirms that the data are unchanged, and the new
        // metadata then get the old identity.
        let lost = same_data::lost(wanted, standing.as_ref(), &seen)?;
        steps.extend(lost.map(|lost| same_data::step(wanted, lost)));
        let (label, node) = (&wanted.label, &wanted.node_name);
        if context.dry_run {
            let step = |step: &String| format!("{label} on {node}: {step}");
            return put_plan(context, &steps.iter().map(step).collect::<Vec<_>>());
        }
        repair::check_confirmed(config, wanted, &seen, context.yes)?;
        match (lost, &seen.contents) {
            (Some(lost), Some(new)) => {
                let word = lost.word(&wanted.resource_name);
                if arguments.yes_same_data.as_ref() != Some(&word) {
                    return Err(same_data::ask(wanted, lost).into());
                }
                same_data::restore_replica_identity(&lock, &new.superblock, lost)
                    .map_err(failed)?;
            }
            _ if steps.is_empty() => {
                context.tell_result(&format!("{label} on {node}: nothing to repair"));
            }
            _ => {
                let is_only_copy = standing.as_ref().is_some_and(|standing| standing.alone);
                repair::repair(&lock, wanted, &seen, is_only_copy).map_err(failed)?;
            }
        }
        for step in &steps {
            context.tell_result(&format!("{label} on {node}: done: {step}"));
        }
        let changed = !steps.is_empty();
        context.record(&json!({ "volume": label, "node": node, "meta": path, "repaired": steps, "changed": changed }))
    })
}

/// Reports that there are no metadata. A missing device is an error instead, since it may come back with them.
fn nothing_to_wipe(context: &Context, wanted: &Wanted) -> Result<u8, Failure> {
    let path = &wanted.place.path;
    if is_device(path) && !path.exists() {
        return Err(area::missing(path).into());
    }

    let (label, node) = (&wanted.label, &wanted.node_name);
    context.tell_result(&format!("{label} on {node}: no metadata"));
    put_wiped(context, wanted, 0, None)
}

/// With `-o json`, prints the result of `wipe-md`: the bytes erased, and what was lost with them.
fn put_wiped(
    context: &Context,
    wanted: &Wanted,
    erased: u64,
    lost: Option<&str>,
) -> Result<u8, Failure> {
    context.record(&json!({
        "volume": wanted.label,
        "node": wanted.node_name,
        "meta": wanted.place.path,
        "erased_bytes": erased,
        "lost": lost,
        "changed": lost.is_some(),
    }))
}

/// Calls `each` for this node's replica of every selected resource. An error is printed and does not stop the others;
/// the first failure decides the exit code.
fn for_each(
    context: &Context,
    verb: &str,
    volumes: &[Selector],
    mut each: impl FnMut(&Config, &Wanted) -> Result<u8, Failure>,
) -> Result<u8, Failure> {
    let config = context.load_config_for(volumes)?.config;
    let node = local::data_node(&config, &local::node_name(context, verb)?)?;
    let mut code = exit::OK;
    for replica in local::replicas(&config, volumes)? {
        let wanted = wanted(&config, &replica, node);
        code = after(context, code, each(&config, &wanted))?;
    }
    Ok(code)
}
