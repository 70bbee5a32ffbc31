//! `twinadm create-md`: creates the metadata of this node's replicas, with or without a running daemon. Whether a
//! device is in use is found by locking it, not by asking a daemon.
//!
//! ```text
//! configuration → plan (probe opens and locks, decide is pure) → write
//! ```
//!
//! [`create_md`] is the command. `create`, `adopt`, `replace-disk` and `node replace` call [`make`] as one of their
//! steps; [`precheck`] makes only its checks.

mod decide;
mod existing;
mod fingerprint;
mod forgotten;
mod missing;
mod overwritten;
mod plan;
mod probe;
mod users;
mod write;
mod zeroing;

use std::path::{Path, PathBuf};

use replicator::types::{NodeId, ReplicaId};
use serde_json::json;
use twinblk_api::{Code, ErrorReport, exit};
use twinblk_host::config::{Config, ResourceConfig};

use crate::cli;
use crate::cli::selector::Selector;
use crate::client::local;
use crate::client::orders::{first_failure, put_plan};
use crate::client::standing::agreed_size;
use crate::context::{Context, Failure};
use crate::tasks::replica::metadata::report::id_text;
use crate::tasks::replica::ownership::RecordedDisks;
use twinblk_api::text::size;

pub(crate) use decide::{Forget, begin_zeroed_advice};
pub(crate) use probe::{data_len, failed, first_byte, lock_area, open_locked};
pub(crate) use twinblk_host::disk_users::{is_device, is_same};
pub(crate) use users::{check_no_user, check_no_writer};
pub(crate) use write::{write_over, write_zeroes};

use decide::{Recipe, Wanted, WantedVolume, check_founded, decide, sizes};
use missing::Missing;
use overwritten::{Fate, check_disks};
use plan::{LockedStorage, Plan};

/// What the caller knows about the contents of the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KnownContent {
    /// Nothing: only what the disks prove themselves counts.
    Unknown,
    /// They were created for this replica a moment ago: anything on them is left over from earlier volumes.
    LeftOvers,
    /// They hold data that the other node must get, even if these are only zeroes now.
    Data,
    /// They hold the same data as the disks of the other node.
    Same,
}

/// What may be lost, and what is known of the disks.
#[derive(Clone, Copy, Debug)]
struct CreateTerms<'a> {
    may_forget: Forget,
    holds: KnownContent,
    /// The arguments, if a user has typed `create-md`; the checks against data loss then run here. `None` if another
    /// command calls, which has made them itself.
    typed: Option<&'a cli::CreateMd>,
}

/// Makes the metadata of all selected volumes on this node. The volumes of one resource are one replica, with one
/// metadata area. If one of several is refused, the others are still made; the first refusal decides the exit code.
///
/// # Errors
/// What was refused or failed.
pub(crate) fn create_md(context: &Context, arguments: &cli::CreateMd) -> Result<u8, Failure> {
    let may_forget = match arguments.force {
        true => Forget::Any,
        false => Forget::Nothing,
    };
    let holds = match arguments.assume_clean {
        true => KnownContent::Same,
        false => KnownContent::Unknown,
    };
    let terms = CreateTerms {
        may_forget,
        holds,
        typed: Some(arguments),
    };
    make_all(context, &arguments.volumes, terms)
}

/// Like [`create_md`], for a caller that knows which metadata may be lost.
///
/// # Errors
/// What was refused or failed.
pub(crate) fn make(
    context: &Context,
    name: &str,
    may_forget: Forget,
    holds: KnownContent,
) -> Result<u8, Failure> {
    let terms = CreateTerms {
        may_forget,
        holds,
        typed: None,
    };
    make_all(context, &[Selector::of(name)], terms)
}

/// Creates the metadata of each selected replica, and returns the exit code of the first failure.
fn make_all(
    context: &Context,
    volumes: &[Selector],
    terms: CreateTerms<'_>,
) -> Result<u8, Failure> {
    let config = context.load_config_for(volumes)?.config;
    let node = local::data_node(&config, &local::node_name(context, "create-md")?)?;
    let replicas = local::replicas(&config, volumes)?;
    let recorded = &RecordedDisks::default();
    let all = Vec::from_iter(replicas.iter().map(|replica| ReplicaToCreate {
        config: &config,
        resource: replica.resource,
        wanted: super::metadata::wanted(&config, replica, node),
        recorded,
    }));
    // Missing devices are reported for all resources at once. A missing image file counts as present here, and fails
    // only its own resource below. A dry run lists both.
    let is_there = |path: &Path| !is_missing(path) || !context.dry_run && !is_device(path);
    let mut missing = Missing::default();
    all.iter().for_each(|to| missing.add(&to.wanted, is_there));
    if context.dry_run && !missing.commands.is_empty() {
        return put_plan(context, &missing.commands);
    }
    missing.check(config.node_name(node))?;
    let mut code = exit::OK;
    for replica in &all {
        let this = match create_one(context, replica, terms) {
            Err(Failure::Report(report)) if all.len() > 1 => {
                context.tell_error(&report);
                report.exit
            }
            done => done?,
        };
        // `recorded` caches which disks each resource's metadata name. This resource's entry may be stale now.
        recorded.forget(replica.resource);
        code = first_failure(code, this);
    }
    Ok(code)
}

/// Refuses what [`make`] would refuse, and disks that others may need; changes nothing. The old replica may still be
/// attached: `held` are the disks that this node's daemon has open for it. `typed` has the caller's command line, for
/// advice, and the paths in its `--yes-overwrite`. `may_forget` says which existing metadata may be overwritten.
///
/// # Errors
/// What would be refused.
pub(crate) fn precheck(
    context: &Context,
    config: &Config,
    (resource, node): (&ResourceConfig, NodeId),
    may_forget: Forget,
    held: &[PathBuf],
    typed: (&str, &[PathBuf]),
) -> Result<(), ErrorReport> {
    let wanted = Wanted::of(config, resource, node);
    let facts = |volume: &WantedVolume| {
        let held = held.iter().any(|disk| is_same(disk, &volume.disk));
        probe::facts_of(&volume.disk, wanted.place.before(&volume.disk), held)
    };
    let facts: Vec<_> = wanted.volumes.iter().map(facts).collect::<Result<_, _>>()?;
    let sizes = sizes(&wanted, &facts)?;
    check_founded(&wanted, sizes, agreed_size(context, &resource.name))?;
    let found = probe::Meta::look(&wanted.place, sizes.meta)?;
    decide(&wanted, sizes, &facts, &found, may_forget)?;
    let to = ReplicaToCreate {
        config,
        resource,
        wanted,
        recorded: &RecordedDisks::default(),
    };
    check_disks(&to, Fate::Overwritten, typed, Some(held))
}

/// One replica that gets metadata.
struct ReplicaToCreate<'c> {
    config: &'c Config,
    resource: &'c ResourceConfig,
    wanted: Wanted,
    recorded: &'c RecordedDisks,
}

fn is_missing(path: &Path) -> bool {
    path.try_exists().is_ok_and(|exists| !exists)
}

/// Locks one replica's storage, plans, and writes its metadata.
fn create_one(
    context: &Context,
    to: &ReplicaToCreate<'_>,
    terms: CreateTerms<'_>,
) -> Result<u8, Failure> {
    let wanted = &to.wanted;
    let mut missing = Missing::default();
    missing.add(wanted, |path| !is_missing(path));
    missing.check(&wanted.node_name)?;
    if let Some(typed) = terms.typed.filter(|typed| !typed.force)
        && let Some(superblock) = existing::find(wanted)
    {
        return existing::keep(context, to, typed, &superblock);
    }
    let found = LockedStorage::look(context, to, terms)?;
    // `further`: the command names only a later volume, but one metadata area covers all volumes of the resource.
    if wanted.further && terms.may_forget != Forget::Nothing && found.area.has_ours() {
        return Err(single_volume_error(&wanted.label).into());
    }
    let mut plan = Plan::new(context, to, terms, &found)?;
    if context.dry_run {
        return put_plan(context, &[dry_run_text(wanted, &plan.recipe)]);
    }
    // Restrict the permissions of a disk file that is about to get the peer's data: it may have been made by hand.
    for WantedVolume { disk, .. } in wanted.volumes.iter().filter(|_| plan.recipe.is_expendable) {
        twinblk_host::files::make_private(disk).map_err(|error| failed(disk, &error))?;
    }
    let LockedStorage { disks, meta, .. } = found;
    if terms.holds == KnownContent::LeftOvers && !plan.recipe.zero_proven {
        // Nothing was refused, so from here on the disks belong to this replica.
        plan.recipe.zero_proven = disks.iter().all(probe::Disk::make_zero);
    }
    // The metadata record the disks' identities from the start, so that they are never accepted for other disks.
    let identities = disks.iter().map(probe::Disk::identity).collect();
    let devices = wanted.row.by_place(identities);
    let replica = write::write(wanted, &plan.recipe, devices, meta)?;
    print_created(context, wanted, &plan, replica)
}

/// The refusal to give up metadata for one volume of several.
fn single_volume_error(label: &str) -> ErrorReport {
    let what = format!("the metadata of {label} covers all its volumes");
    let why = "--force would give up the whole existing replica, not one volume of it; to add a volume to a resource \
               that has data: twinadm volume add";
    Code::MetadataExists
        .error(what, why)
        .next(format!("to give it up: twinadm create-md {label} --force"))
}

fn print_created(
    context: &Context,
    wanted: &Wanted,
    plan: &Plan<'_>,
    replica: ReplicaId,
) -> Result<u8, Failure> {
    let recipe = &plan.recipe;
    let record = json!({
        "volume": wanted.label,
        "node": wanted.node_name,
        "meta": wanted.place.path,
        "meta_bytes": recipe.needed.0,
        "size_bytes": recipe.size.bytes().0,
        "zero_proven": recipe.zero_proven,
        "assumed_equal": recipe.same.is_some(),
        "replica": id_text(replica.0),
    });
    context.tell_as(record, &result_text(wanted, recipe, plan.fate))?;
    if let Some(forgotten) = &plan.forgotten {
        let (label, node, text) = (&wanted.label, &wanted.node_name, forgotten.text());
        context.tell(&format!("{label} on {node}: {text}"));
    }
    Ok(exit::OK)
}

fn dry_run_text(wanted: &Wanted, recipe: &Recipe) -> String {
    let how = if recipe.make_file {
        "create the file"
    } else {
        "use"
    };
    let forget = if recipe.forget {
        ", giving up the previous replica"
    } else {
        ""
    };
    let [replica, area, volumes] = subjects(wanted, recipe);
    format!("{replica}: {how} {area} for {volumes}{forget}")
}

fn result_text(wanted: &Wanted, recipe: &Recipe, fate: Fate) -> String {
    let zero = match recipe.same {
        _ if recipe.zero_proven => {
            "the disk is all zeroes: no first sync if the other disk is, too"
        }
        Some(_) => {
            "the disk is assumed to hold the same as the other node's: nothing is copied if you use --assume-clean \
             there, too"
        }
        None if fate == Fate::Overwritten => {
            "everything on the disk will be overwritten with the other node's data"
        }
        None => "the disk may hold data: the data of the first Primary is copied to the other node",
    };
    let [replica, area, volumes] = subjects(wanted, recipe);
    format!("{replica}: metadata created in {area}, for {volumes}; {zero}")
}

/// The replica, its metadata area and its volumes, for messages.
fn subjects(wanted: &Wanted, recipe: &Recipe) -> [String; 3] {
    let volumes = match wanted.volumes.len() {
        1 => "a volume".to_owned(),
        count => format!("{count} volumes"),
    };
    [
        format!("{} on {}", wanted.label, wanted.node_name),
        format!("{} ({})", wanted.place, size(recipe.needed.0)),
        format!("{volumes} of {}", size(recipe.size.bytes().0)),
    ]
}
