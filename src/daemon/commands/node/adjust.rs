//! `adjust`: makes what runs match the configuration files, as far as that needs no interruption.
//!
//! A resource that is down is added, removed or replaced as the files say; one that is up takes only the keys that
//! may change while it runs, and the paths of another disk if none is attached. Each other change is reported with
//! what it waits for, such as `down` of the resource or a restart of the daemon. A file of `resources.d` that is wrong
//! changes nothing, and does not hold up the others.
//!
//! The configuration *in force* is the one that the daemon runs with. A [`Plan`] mixes it with the files' new one,
//! resource by resource. It holds the [`Claim`] of each changed resource, the lock that keeps other commands from
//! bringing it up or down meanwhile. The result goes to the quorum *controller* and to the *shards*, the I/O threads
//! with the replication engines. The *board* is the daemon's shared status.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use replicator::engine::{AdminRequest, ResyncOrder, ResyncPolicy};
use replicator::io::DiskNumber;
use replicator::types::{DiskState, NodeId, ReplicationProtocol};
use twinblk_api::{ChangeEffect, Code, ConfigChange, ErrorReport};

use crate::commands::apply::files::{first_config_error, note_versions};
use crate::commands::checks::no_such_resource;
use crate::commands::guest::stop::has_guest;
use crate::commands::local::Local;
use crate::commands::resource::up_down::Claim;
use crate::commands::volume::add::{
    effect_on_volumes, open_added_disks, send_volumes_to_shard, with_volumes_of,
};
use crate::preflight::resource_files::{self, Record, log_unused};
use crate::preflight::restart_changes::swapped_node_harm;
use crate::quorum::handle::QuorumHandle;
use crate::state::board::{Board, Presence};
use crate::state::daemon::Daemon;
use crate::state::shards::Shards;
use crate::tasks::claims::Claims;
use twinblk_datapath::api::{NbdAccess, ShardCommand};
use twinblk_host::config::{
    Config, Difference, ResourceConfig, ResyncConfig, ResyncSnapshot, Usable, with_layout_of,
};
use twinblk_host::wait::{Deadline, Timeout};
use twinblk_host::{config, disk_users};
use twinblk_os::log;
use twinblk_quorum::controller::{Configured, Input};

/// The handles through which a configuration takes effect.
#[derive(Clone, Copy)]
pub(crate) struct Adjuster<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) claims: &'a Claims,
    pub(crate) quorum: &'a QuorumHandle,
    pub(crate) shards: &'a Shards,
}

/// The part of the configuration that is adjusted.
pub(crate) enum Selection {
    All,
    Only {
        cluster: bool,
        resources: BTreeSet<String>,
    },
}

impl Selection {
    /// `None` stands for the keys of the cluster.
    fn has(&self, resource: Option<&str>) -> bool {
        match (self, resource) {
            (Self::All, _) => true,
            (Self::Only { cluster, .. }, None) => *cluster,
            (Self::Only { resources, .. }, Some(name)) => resources.contains(name),
        }
    }
}

/// The next configuration in force: the files' new one, as far as running resources can take it.
struct Plan<'a> {
    in_force: &'a Config,
    /// The configuration in the files.
    new: &'a Config,
    selection: &'a Selection,
    /// The resources of the configuration that will be in force.
    list: Vec<ResourceConfig>,
    /// Resources that get or lose volumes while they run: as they are, and as they will be.
    reshaped: Vec<(ResourceConfig, ResourceConfig)>,
    /// Names of changed resources that run: some of their keys have to wait.
    busy: Vec<&'a str>,
    /// The `busy` resources that have no disk attached on this node. Their claims keep a disk from being attached.
    diskless: Vec<&'a str>,
    /// Held so that no other command brings a changed resource up or down.
    claims: Vec<Claim<'a>>,
}

impl Plan<'_> {
    fn is_selected(&self, name: &str) -> bool {
        self.selection.has(Some(name))
    }

    /// `old` with those paths of `new` that may change while the resource is up: the peer's, and those of `node` if
    /// nothing is attached there. The next attach checks what is on the new disk.
    fn with_changeable_paths(
        &self,
        old: &ResourceConfig,
        new: &ResourceConfig,
        node: NodeId,
    ) -> ResourceConfig {
        let mixed = old.with_paths_of(new, node.peer());
        match self.diskless.contains(&old.name.as_str()) {
            true => mixed.with_paths_of(new, node),
            false => mixed,
        }
    }

    /// Refuses a plan in which two resources would use the same device.
    fn check_devices(&self, node: NodeId) -> Result<(), ErrorReport> {
        let mut all = self.list.clone();
        for (_, new) in &self.reshaped {
            replace(&mut all, new);
        }
        let Some(twice) = config::device_used_twice(&all, node) else {
            return Ok(());
        };
        let what = format!("{} would be used twice", twice.path.display());
        let why = format!("{} uses it, and {} would get it", twice.first, twice.second);
        let next = format!("once {} is down: twinadm adjust", twice.first);
        Err(Code::DeviceTwice.error(what, why).next(next))
    }
}

/// Applies the files to `resource`, or all they say if it is `None`. With `dry_run` only lists the changes.
pub(crate) fn adjust(
    adjuster: Adjuster<'_>,
    resource: Option<&str>,
    dry_run: bool,
) -> Result<Vec<ConfigChange>, ErrorReport> {
    let selection = resource.map_or(Selection::All, |name| Selection::Only {
        cluster: false,
        resources: [name.to_owned()].into(),
    });
    adjust_selected(adjuster, &selection, dry_run)
}

/// Like [`adjust`]. It reads the files once, however many resources are selected.
pub(crate) fn adjust_selected(
    adjuster: Adjuster<'_>,
    selection: &Selection,
    dry_run: bool,
) -> Result<Vec<ConfigChange>, ErrorReport> {
    let daemon = adjuster.daemon;
    let _alone = daemon.lock_for_adjust();
    let files = read_usable(daemon)?;
    let (in_force, new) = (daemon.config_in_force(), &files.checked.config);
    if !dry_run {
        publish_unused(daemon, &files);
    }
    if selection.has(None) {
        check_files(daemon, &files, &in_force, None)?;
    }
    if let Selection::Only { resources, .. } = selection {
        for name in resources {
            check_files(daemon, &files, &in_force, Some(name))?;
        }
    }
    let plan = plan(adjuster, &in_force, new, selection);
    plan.check_devices(daemon.node())?;
    let changes = changes_of(daemon, &plan);
    if !dry_run {
        if daemon.node().is_data() {
            Record::of(&files).write(daemon.state_dir());
            note_versions(daemon);
        }
        put_plan_in_force(adjuster, plan, &changes)?;
    }
    let Some(refused) = files
        .refused
        .first()
        .filter(|_| matches!(selection, Selection::All))
    else {
        return Ok(changes);
    };
    let done = if dry_run { "would be" } else { "were" };
    let others = format!(
        "the valid files {done} applied, with {} changes",
        changes.len()
    );
    let report = resource_files::refusal(refused, daemon.config_dir()).next(others);
    Err(report.steps(changes.iter().map(ToString::to_string)))
}

/// Logs the configuration files that are not used, and puts them on the board, if that list has changed.
fn publish_unused(daemon: &Daemon, files: &Usable) {
    let unused = resource_files::unused(files);
    if daemon.read(|board| board.unused_files != unused) {
        log_unused(&unused);
        daemon.files().note_unused(unused);
    }
}

/// Refuses if the file of the resource that is `asked` for is wrong, or if a resource would be lost with its file.
fn check_files(
    daemon: &Daemon,
    files: &Usable,
    in_force: &Config,
    asked: Option<&str>,
) -> Result<(), ErrorReport> {
    let is_defined = |name: &str| files.checked.config.resource(name).is_some();
    let refused = match asked {
        // `is_replaced`: the file is invalid, and the resource is defined only by the file's last valid version.
        Some(name) if is_defined(name) => files.refusal_of(name).filter(|it| it.is_replaced),
        Some(name) if in_force.resource(name).is_some() => files.refusal_of(name),
        // Any refused file may have been meant to define it.
        Some(name) => {
            let file = files.refusal_of(name).or(files.refused.first());
            Some(file.ok_or_else(|| no_such_resource(name))?)
        }
        // A resource in force is missing: the last valid version of its file was refused, too. So the mistake may be in
        // `twinblk.toml`, and nothing of that file is applied.
        None => {
            let mut lost = in_force.resources.iter().filter(|it| !is_defined(&it.name));
            lost.find_map(|it| files.refusal_of(&it.name))
        }
    };
    refused.map_or(Ok(()), |it| {
        Err(resource_files::refusal(it, daemon.config_dir()))
    })
}

/// Works out how each resource can follow the files now.
fn plan<'a>(
    adjuster: Adjuster<'a>,
    in_force: &'a Config,
    new: &'a Config,
    selection: &'a Selection,
) -> Plan<'a> {
    let daemon = adjuster.daemon;
    let mut plan = Plan {
        in_force,
        new,
        selection,
        list: Vec::new(),
        reshaped: Vec::new(),
        busy: Vec::new(),
        diskless: Vec::new(),
        claims: Vec::new(),
    };
    let names = in_force.resources.iter().chain(&new.resources);
    let mut names: Vec<&str> = names.map(|it| it.name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let deadline = Deadline::after(Timeout::Brief);
    for name in names {
        let (old, new) = (in_force.resource(name), new.resource(name));
        let Some(resource) = old.or(new).filter(|_| plan.is_selected(name) && old != new) else {
            plan.list.extend(old.cloned());
            continue;
        };
        let local = Local::new(daemon, resource);
        // An attach that is about to fail again must not keep a corrected path from taking effect.
        let has_new_local_path = new
            .is_some_and(|new| resource.with_paths_of(new, daemon.node()) != *resource)
            && local
                .engine(|engine| matches!(engine.disk, DiskState::Diskless | DiskState::Attaching));
        let timeout = if has_new_local_path {
            deadline.left()
        } else {
            Duration::ZERO
        };
        // Nobody can bring the resource up or down while its configuration is replaced.
        let claim = Claim::take_unchecked(adjuster.claims, resource, timeout);
        if has_new_local_path {
            local.wait_engine(deadline.left(), |engine| {
                engine.disk != DiskState::Attaching
            });
        }
        let claimed = claim.is_ok();
        // A resource that is down and claimed takes the new configuration as a whole. A running one takes only live
        // keys.
        let is_replaceable = claimed && is_away(&daemon.board, resource, new.is_none());
        plan.claims.extend(claim);
        match (old, new) {
            _ if is_replaceable => plan.list.extend(new.cloned()),
            (Some(old), Some(new)) => {
                plan.busy.push(name);
                if claimed && local.engine(|engine| engine.disk == DiskState::Diskless) {
                    plan.diskless.push(name);
                }
                let old = &plan.with_changeable_paths(old, new, daemon.node());
                let new = &with_running_guest(&daemon.board, old, new);
                let live = old.with_live_values_of(new);
                // `None` means that every difference may be applied while the resource is up.
                let live = live.unwrap_or_else(|| new.clone());
                let other = with_volumes_of(&daemon.board, old, new).filter(|_| claimed);
                plan.reshaped.extend(other.map(|new| (old.clone(), new)));
                plan.list.push(live);
            }
            _ => {
                plan.busy.push(name);
                plan.list.extend(old.cloned());
            }
        }
    }
    debug_assert!(
        plan.diskless.iter().all(|name| plan.busy.contains(name)),
        "only a running resource is listed as diskless"
    );
    plan
}

/// Returns `new`, but with the identity of the guest or service of `old` while that runs here. Otherwise the running
/// guest would lose its supervision.
fn with_running_guest(board: &Board, old: &ResourceConfig, new: &ResourceConfig) -> ResourceConfig {
    let mut mixed = new.clone();
    let runs = board.read(|board| has_guest(board, old.id()));
    match (old.guest.as_ref().filter(|_| runs), &mut mixed.guest) {
        (Some(runs), Some(guest)) => {
            guest.domain.clone_from(&runs.domain);
            guest.qemu.clone_from(&runs.qemu);
            guest.service.clone_from(&runs.service);
        }
        // Unlike a guest, a service cannot be left to itself: its addresses would stay on this host.
        (Some(runs), None) if runs.service.is_some() => mixed.guest = Some(runs.clone()),
        _ => {}
    }
    mixed
}

/// What `adjust` reports about each difference that it was asked about.
fn changes_of(daemon: &Daemon, plan: &Plan<'_>) -> Vec<ConfigChange> {
    let differences = plan.in_force.differences(plan.new);
    differences
        .iter()
        .filter(|it| plan.selection.has(it.resource()))
        .filter_map(|difference| change(difference, plan, daemon))
        .collect()
}

/// Applies the plan and logs its `changes`. `Err` names the resources that cannot take their new volumes now: they
/// keep the old ones, so that the configuration in force matches what runs.
fn put_plan_in_force(
    adjuster: Adjuster<'_>,
    plan: Plan<'_>,
    changes: &[ConfigChange],
) -> Result<(), ErrorReport> {
    let daemon = adjuster.daemon;
    // The claims are held until the end.
    let (mut list, _claims) = (plan.list, plan.claims);
    let mut refused = Vec::new();
    for (old, new) in &plan.reshaped {
        let disks = open_added_disks(daemon, old, new);
        match disks.and_then(|disks| send_volumes_to_shard(adjuster.shards, new, disks)) {
            Ok(()) => replace(&mut list, new),
            Err(report) => refused.push((&new.name, report)),
        }
    }
    if plan.selection.has(None) {
        daemon.set_live_keys(plan.new);
        if plan.new.log.level != plan.in_force.log.level && !daemon.is_additional_cluster() {
            log::set_level(&plan.new.log.level);
        }
    }
    // The command returns only when the board no longer shows the guests that were removed from the configuration.
    let without_guest = list.iter().filter(|it| it.guest.is_none());
    let without_guest: Vec<_> = without_guest.map(ResourceConfig::id).collect();
    put_in_force(adjuster, list);
    daemon.note_adjusted();
    daemon.board.announce();
    daemon.wait(Timeout::Thread, |board| {
        let is_gone = |id: &_| board.known(*id).guest.shown.is_none();
        without_guest.iter().all(is_gone).then_some(())
    });
    if plan.selection.has(None) {
        put_resync_in_force(daemon, adjuster.shards, plan.new.resync);
    }
    log_adjusted(changes, refused)
}

fn put_resync_in_force(daemon: &Daemon, shards: &Shards, new: ResyncConfig) {
    // `parallel` needs no message: the resync monitor reads it every second.
    if std::mem::replace(&mut *daemon.resync(), new) == new {
        return;
    }
    let policy = ResyncPolicy {
        rate: new.max_rate.resync_rate(),
        guest_latency_target: new.guest_latency_target,
        checksum_first: new.checksum_first,
    };
    for resource in daemon.resources().all() {
        let order = ResyncOrder::Configured(policy);
        shards.admin(&resource, AdminRequest::Resync(order));
    }
}

/// The configuration that the files would give now.
pub(crate) fn read_files(daemon: &Daemon) -> Result<Config, ErrorReport> {
    Ok(read_usable(daemon)?.checked.config)
}

/// The resource as the files define it. A dry run takes this in place of what its command would put in force.
pub(crate) fn resource_in_files(
    daemon: &Daemon,
    name: &str,
) -> Result<Arc<ResourceConfig>, ErrorReport> {
    let defined = read_files(daemon)?.resource(name).cloned();
    Ok(defined.ok_or_else(|| no_such_resource(name))?.into())
}

/// Loads the files as a start of this node would.
pub(crate) fn load_usable(daemon: &Daemon) -> Result<Usable, Vec<config::Diagnostic>> {
    if daemon.node().is_data() {
        return Record::read(daemon.state_dir()).load(daemon.config_dir());
    }
    config::load_cluster(daemon.config_dir())
}

/// Loads the files and logs their warnings. Refuses files that are invalid, or that rename or swap the nodes.
fn read_usable(daemon: &Daemon) -> Result<Usable, ErrorReport> {
    let files = load_usable(daemon).map_err(|mistakes| {
        let directory = daemon.config_dir();
        let what = format!("the files in {} are not valid", directory.display());
        first_config_error(what, &mistakes).next(resource_files::check_command(directory))
    })?;
    for warning in &files.checked.warnings {
        tracing::warn!("[{}] {}", warning.id.code(), warning.message);
    }
    let new = &files.checked.config;
    // Paths and preferences are kept by node id, and this process keeps the ids that it started with.
    let same = |id: NodeId| new.node_name(id) == daemon.node_name(id);
    if ![NodeId::A, NodeId::B, daemon.node()].into_iter().all(same) {
        let what = "the files define other nodes than those that this daemon was started with";
        let own = new.node_id(daemon.name()).filter(|it| it.is_data());
        if let Some(place) = own.filter(|place| *place != daemon.node()) {
            let harm = swapped_node_harm(daemon.name(), daemon.node(), new.node_name(place.peer()));
            let report = Code::ClusterShape.error(what, harm.why);
            return Err(report.next(harm.next));
        }
        let why = "the nodes of a cluster cannot change while the daemon runs";
        let next = "restart the daemons, one after the other";
        return Err(Code::ClusterShape.error(what, why).next(next));
    }
    Ok(files)
}

/// Whether nothing of the resource runs on this node. If it is `removed` from the files, it must not be
/// recorded as up either: the next start would report it as missing.
pub(crate) fn is_away(board: &Board, resource: &ResourceConfig, removed: bool) -> bool {
    let up = board.read(|board| {
        let controller = board.controller_state(resource.id());
        controller.is_some_and(|controller| controller.up)
    });
    board.presence(resource) == Presence::Away && !(removed && up)
}

/// Whether `path` leads to the device that `resource` already has for `key` (as [`Difference::Key`] names it).
/// If so, only the name of the device has changed.
pub(crate) fn is_in_use(
    daemon: &Daemon,
    resource: &ResourceConfig,
    key: &str,
    path: &Path,
) -> bool {
    let open = daemon.read(|board| board.shard_state(resource.id())?.devices.clone());
    let Some(open) = open else {
        let has = resource.device(key, daemon.node());
        return has.is_some_and(|has| disk_users::is_same(has, path));
    };
    // Compares device numbers, since the old path may be gone or belong to another device by now.
    let has = match resource.volume_key(key) {
        Some((nr, "disk")) => open.disks.get(nr).copied(),
        Some((_, "meta")) => Some(open.meta),
        _ => None,
    };
    let there = std::fs::metadata(path).map(|it| DiskNumber::of(&it));
    has.is_some() && has == there.ok()
}

/// Makes `list` the daemon's resources, and sends their settings to the shards and the controller.
fn put_in_force(adjuster: Adjuster<'_>, list: Vec<ResourceConfig>) {
    let (daemon, shards) = (adjuster.daemon, adjuster.shards);
    let configured = list.iter().map(|it| configured_now(daemon, it)).collect();
    let access = NbdAccess {
        has_default: list.len() == 1,
        allowed: list
            .iter()
            .map(|it| (it.id(), it.nbd_allow.clone()))
            .collect(),
    };
    // First, so that the lease of a new resource exists before the controller's first command for it.
    daemon
        .resources()
        .put(list.into_iter().map(Arc::new).collect());
    for resource in daemon.resources().all() {
        // Has no effect on a resource that is not up.
        shards.admin(&resource, AdminRequest::AheadTerms(resource.ahead));
        let snapshot = resource.resync_snapshot == ResyncSnapshot::Lvm;
        shards.admin(&resource, AdminRequest::SnapshotFirst(snapshot));
    }
    adjuster.quorum.tell(Input::Configured(configured));
    shards.send(ShardCommand::NbdAccess(Box::new(access)));
    adjuster.daemon.board.announce();
}

pub(crate) fn configured_now(daemon: &Daemon, resource: &ResourceConfig) -> Configured {
    configured(resource, daemon.protocol_of(resource))
}

/// Logs the changes that were applied, and the resources that refused theirs. `Err` names these.
fn log_adjusted(
    changes: &[ConfigChange],
    refused: Vec<(&String, ErrorReport)>,
) -> Result<(), ErrorReport> {
    let of_refused = |key: &str| {
        let mut names = refused.iter().map(|(name, _)| *name);
        names.any(|name| key.starts_with(&format!("{name}.volume[")))
    };
    for change in changes.iter().filter(|it| !of_refused(&it.key)) {
        tracing::info!("adjust: {change}");
    }
    for (_, report) in &refused {
        tracing::warn!(
            id = report.id.code(),
            "adjust: {} ({})",
            report.what,
            report.why
        );
    }
    let all: Vec<_> = refused.iter().map(|(_, it)| it.what.as_str()).collect();
    let what = all.join("; ");
    let Some((_, report)) = refused.into_iter().next() else {
        return Ok(());
    };
    let left = "everything else was applied; to see what still waits: twinadm adjust --dry-run";
    Err(ErrorReport { what, ..report }.next(left))
}

/// Replaces the resource in `list` that has the name of `new`.
fn replace(list: &mut [ResourceConfig], new: &ResourceConfig) {
    if let Some(resource) = list.iter_mut().find(|it| it.name == new.name) {
        resource.clone_from(new);
    }
}

/// The part of a resource's configuration that the controller needs.
pub(crate) fn configured(resource: &ResourceConfig, protocol: ReplicationProtocol) -> Configured {
    Configured {
        prefer: resource.prefer,
        blocks_min: blocks_min(resource),
        flush_sync: resource.ahead.flush_sync || protocol != ReplicationProtocol::A,
        ..Configured::new(resource.id(), protocol, resource.failover)
    }
}

/// Least size in blocks of a replica that has all volumes: 0 with a single volume; with several, the last one must
/// have a block.
fn blocks_min(resource: &ResourceConfig) -> u64 {
    // The *row* is the address space in which a resource's volumes lie end to end.
    let row = resource.row();
    match row.is_several() {
        true => row.last_start().0 + 1,
        false => 0,
    }
}

/// One difference and what `adjust` does about it. `None` if another difference already covers it.
fn change(difference: &Difference, plan: &Plan<'_>, daemon: &Daemon) -> Option<ConfigChange> {
    if let Difference::Key {
        resource: Some(name),
        key,
        ..
    } = difference
        && let (Some(old), Some(new)) = (plan.in_force.resource(name), plan.new.resource(name))
        && let old = &plan.with_changeable_paths(old, new, daemon.node())
        && let Some((nr, own)) = old.volume_key(key)
        && nr >= old.volumes.len().min(new.volumes.len())
        && let Some(effect) = effect_on_volumes(&daemon.board, old, new)
    {
        // One line for the whole volume instead of one for each of its keys.
        return (own == "id").then(|| ConfigChange {
            key: format!("{name}.volume[{nr}]"),
            from: None,
            to: None,
            effect,
        });
    }
    let mut change = change_of(difference, plan, daemon);
    if let Some(name) = difference.resource().filter(|it| plan.busy.contains(it))
        && let (Some(old), Some(new)) = (plan.in_force.resource(name), plan.new.resource(name))
        && (old.volume_key(&change.key).is_some() || change.key == format!("{name}.layout"))
        && with_layout_of(old, new).is_some()
    {
        change.effect = ChangeEffect::Live;
    }
    Some(change)
}

/// Classifies one difference: whether it takes effect now, or what it waits for.
fn change_of(difference: &Difference, plan: &Plan<'_>, daemon: &Daemon) -> ConfigChange {
    let (in_force, new) = (plan.in_force, plan.new);
    let is_fixed = |name: &str, key: &str| {
        let (old, new) = (in_force.resource(name), new.resource(name));
        old.zip(new)
            .is_some_and(|(old, new)| old.is_fixed(new, key))
    };
    let is_busy = |name: &str| plan.busy.contains(&name);
    match difference {
        Difference::Added(name) | Difference::Removed(name) => ConfigChange {
            key: format!("resource {name}"),
            from: None,
            to: None,
            effect: match difference {
                _ if is_busy(name) => ChangeEffect::WaitsForDown,
                Difference::Added(_) => ChangeEffect::Added,
                _ => ChangeEffect::Removed,
            },
        },
        Difference::Key {
            resource,
            key,
            from,
            to,
        } => ConfigChange {
            key: key.clone(),
            from: from.clone(),
            to: to.clone(),
            effect: match resource.as_deref() {
                None if config::is_live_cluster_key(key) => ChangeEffect::Live,
                None => ChangeEffect::WaitsForRestart,
                Some(name) if is_fixed(name, key) => ChangeEffect::OnlyForNewMetadata,
                Some(name) if in_force.resource(name).is_some_and(|it| it.is_size(key)) => {
                    ChangeEffect::ForNewMetadata
                }
                Some(name) if !is_busy(name) => ChangeEffect::Live,
                Some(name) => match in_force.resource(name) {
                    Some(_)
                        if ["guest", "service"]
                            .iter()
                            .any(|it| key.starts_with(&format!("{name}.{it}."))) =>
                    {
                        effect_of_guest_key(plan, name, key)
                    }
                    Some(old) if old.is_live(key) => ChangeEffect::Live,
                    Some(old) => effect_of_device_key(old, plan, key, daemon),
                    None => ChangeEffect::WaitsForDown,
                },
            },
        },
    }
}

/// What happens to a changed key of the guest of `name`, which is up.
fn effect_of_guest_key(plan: &Plan<'_>, name: &str, key: &str) -> ChangeEffect {
    // `taken` is the configuration that the plan applies. Where it differs from the files, the key has to wait.
    let taken = plan.list.iter().find(|it| it.name == name);
    let guests = [taken, plan.new.resource(name)].map(|it| it?.guest.as_ref());
    let [taken, new] = guests.map(|it| it.and_then(|it| it.service.as_ref()));
    match (guests, key.rsplit('.').next()) {
        (_, key) if taken != new && !matches!(key, Some("on-demote" | "after" | "apart-from")) => {
            ChangeEffect::WaitsForDown
        }
        ([Some(taken), Some(new)], Some("domain")) if taken.domain != new.domain => {
            ChangeEffect::WaitsForDown
        }
        ([Some(taken), Some(new)], Some("qemu" | "qmp")) if taken.qemu != new.qemu => {
            ChangeEffect::WaitsForRestart
        }
        _ => ChangeEffect::Live,
    }
}

/// What happens to a changed key that cannot be applied while its resource is up.
fn effect_of_device_key(
    old: &ResourceConfig,
    plan: &Plan<'_>,
    key: &str,
    daemon: &Daemon,
) -> ChangeEffect {
    let Some(new) = plan.new.resource(&old.name) else {
        return ChangeEffect::WaitsForDown;
    };
    let taken = plan.with_changeable_paths(old, new, daemon.node());
    // A restart under running guests applies every key but those that name a guest's disks.
    if !matches!(old.volume_key(key), Some((_, "disk" | "meta"))) {
        return ChangeEffect::WaitsForRestart;
    }
    if key.ends_with(".meta") && taken.meta(daemon.node()) == new.meta(daemon.node()) {
        return ChangeEffect::Live;
    }
    match new.device(key, daemon.node()) {
        // Only the peer's path has changed, or no disk is attached here.
        Some(gets) if taken.device(key, daemon.node()) == Some(gets) => ChangeEffect::Live,
        Some(gets) if is_in_use(daemon, old, key, gets) => ChangeEffect::WaitsForRestart,
        // The old disk is still attached.
        Some(_) if key.ends_with(".disk") => ChangeEffect::WaitsForReplaceDisk,
        _ => ChangeEffect::WaitsForDown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinblk_host::config::{FileKind, SourceFile, parse};

    const BASE: &str = r#"
config-version = 1
[cluster]
name = "lab"
[node.a]
address = ["127.0.0.1:1"]
[node.b]
address = ["127.0.0.1:2"]
[net]
tls = "off"
[resource.web]
[[resource.web.volume]]
id = 0
disk = { a = "/dev/a", b = "/dev/b" }
meta = { a = "/dev/a.md", b = "/dev/b.md" }
"#;

    fn config(text: &str) -> Config {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "lab.toml".to_owned(),
            text: text.to_owned(),
        };
        parse(&[file]).unwrap().config
    }

    /// Story: the disk beneath a guest died, and its successor has another name. If the old one were still attached,
    /// the daemon would name a disk that it does not use.
    #[test]
    fn a_resource_that_runs_takes_another_disk_only_while_it_has_none() {
        let in_force = config(BASE);
        let other = BASE
            .replace("/dev/a", "/dev/new")
            .replace("/dev/b", "/dev/peer");
        let new = config(&other.replace("[resource.web]", "[resource.web]\nforward = true"));
        let taken = |diskless| {
            let plan = Plan {
                in_force: &in_force,
                new: &new,
                selection: &Selection::All,
                list: Vec::new(),
                reshaped: Vec::new(),
                busy: vec!["web"],
                diskless,
                claims: Vec::new(),
            };
            plan.with_changeable_paths(&in_force.resources[0], &new.resources[0], NodeId::A)
        };
        let expected = |text: &str| config(text).resources.remove(0);
        let attached = BASE.replace("/dev/b", "/dev/peer");
        assert_eq!(taken(Vec::new()), expected(&attached));
        assert_eq!(
            taken(vec!["web"]),
            expected(&other),
            "nothing but the paths"
        );
    }
}
