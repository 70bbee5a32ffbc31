//! `twinadm volume del`: removes a volume from its resource while the others are served. The last volume can also be
//! removed while no node serves (docs/dev/design.md#growing-adding-and-removing).
//!
//! All volumes of a resource lie one after another in one address space, the row. The view, the voters' agreed record
//! of the resource, holds the row's size. The last volume is removed by a view that ends where it begins. Any other
//! volume is removed by a view that grows over its tombstone: a marker segment that `twinadm` has appended to the
//! layout in the configuration files. From then on no client can open the volume, and each node releases its disk once
//! its files no longer define it (`adjust`).
//!
//! Invariant: nothing is written to the disks of the volume. The operator is asked to change the files only after both
//! nodes have recorded the view, because a replica whose files lack a volume of the view is not attached.
//!
//! A view is *held* if an operator has demoted the Primary, so that no node serves. The engine is the resource's
//! replication state machine, and `Snapshot` a copy of its status.
//! The *shard* is the event loop thread that runs the engine and accepts NBD clients.

use std::time::Duration;

use replicator::engine::{AdminRequest, Snapshot};
use replicator::types::{
    BlockCount, BlockIndex, ConnectionState, DiskIndex, DiskState, NodeId, Role, View, VolumeId,
    VolumeRow,
};
use twinblk_api::{Code, ErrorReport, VolumeUse};

use super::resize::{Replicas, snapshot_of};
use crate::commands::checks::{check_mirrored, check_running, find_resource, is_attached};
use crate::commands::guest::libvirt_hook::libvirt_domain;
use crate::commands::local::Local;
use crate::commands::node::adjust::{Adjuster, adjust, read_files};
use crate::commands::resource::up_down::Claim;
use crate::commands::resync::verify::with_steps_to_sync;
use crate::commands::snapshot::{Subject, generations};
use crate::commands::{Outcome, done};
use crate::quorum::handle::QuorumHandle;
use crate::report::errors::{self, names_of};
use crate::state::daemon::Daemon;
use twinblk_datapath as shard;
use twinblk_host::config::ResourceConfig;
use twinblk_host::libvirt::defined::{Defined, definitions, reported};
use twinblk_host::libvirt::{LibvirtError, Xml};
use twinblk_host::rpc;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_net::request::Answers;
use twinblk_policy::guests::definition::{Source, names_export, sources};
use twinblk_quorum::controller::Command;

/// The volume that the command removes from its resource.
struct VolumeRemoval<'a> {
    resource: &'a ResourceConfig,
    volume: u16,
    /// `RESOURCE/VOLUME`, for messages.
    label: String,
    method: RemovalMethod,
}

/// How the view comes to lack a volume.
#[derive(Clone, Copy)]
enum RemovalMethod {
    /// The view shrinks to this size, which is where the volume begins.
    Shorter(BlockCount),
    /// The view grows over the volume's tombstone, which lies at this block.
    Tombstone(BlockIndex),
}

impl VolumeRemoval<'_> {
    /// Whether the volume is still part of a resource whose row has `blocks` blocks. An unknown size counts as yes.
    fn is_in_resource(&self, blocks: Option<u64>) -> bool {
        blocks.is_none_or(|blocks| match self.method {
            RemovalMethod::Shorter(end) => blocks > end.0,
            RemovalMethod::Tombstone(block) => blocks <= block.0,
        })
    }

    fn not_removed_text(&self) -> String {
        format!("{} is not removed", self.label)
    }

    fn retry_step(&self) -> String {
        format!("then: twinadm volume del {}", self.label)
    }
}

/// Removes the volume from the view if it is still in it, then has both nodes apply their files. The operator runs it
/// twice: before and after deleting the volume from the files.
pub(crate) fn delete_volume(
    adjuster: Adjuster<'_>,
    replicas: Replicas<'_>,
    snapshots: Subject<'_>,
    volume: u16,
    timeout: Option<Duration>,
    answers: &dyn Answers,
) -> Outcome {
    let (local, claims, quorum) = (replicas.local, adjuster.claims, adjuster.quorum);
    let (daemon, resource, name) = (local.daemon, local.resource, local.name());
    let removal = plan_removal(daemon, resource, volume)?;
    let timeout = timeout.unwrap_or(Timeout::Cluster.get());
    let claim = Claim::take(daemon, claims, resource, timeout)?;
    check_attached(local)?;
    // Read the view before the nodes are asked which guests have the volume. If a node begins to serve meanwhile, there
    // is a newer view, and the command fails. The shard itself notices a client that connects to this Primary
    // meanwhile.
    let view = view_known(local)?;
    let is_in_resource = removal.is_in_resource(Some(view.size_blocks));
    if is_in_resource {
        check_may_leave(replicas, &removal, &view)?;
    }
    if local.is_dry_run {
        let is_undefined = check_in_files(daemon, name, volume).is_err();
        let remove = format!("remove volume {volume}; its disks keep their data");
        let release = format!("release the disks of volume {volume}");
        return local.would_if(&[
            (is_in_resource, remove.as_str()),
            (is_undefined, release.as_str()),
        ]);
    }
    if is_in_resource {
        match removal.method {
            RemovalMethod::Shorter(end) if view.held => {
                shorten(daemon, quorum, &removal, (end, &view), timeout, answers)?;
            }
            RemovalMethod::Shorter(to) => {
                let request = AdminRequest::Shorten {
                    to,
                    view: view.number,
                };
                remove_while_served(replicas, &removal, request, timeout)?;
            }
            RemovalMethod::Tombstone(block) => {
                let request = tombstone_request(replicas, &removal, block)?;
                remove_while_served(replicas, &removal, request, timeout)?;
            }
        }
    }
    // Record the removal, so that older snapshots are not taken for copies of a later volume with this number.
    generations::note_removal(snapshots, volume)?;
    let was_named = await_records(replicas, &removal)?;
    // Release the lock against `up` and `down`, since `adjust` takes it itself.
    drop(claim);
    let adjusted = adjust(adjuster, Some(name), false)
        .and_then(|_| Ok(replicas.ask_peer(rpc::adjust(Some(name), false))?));
    let named = nodes_defining(daemon, &uses(replicas, &removal, false)?);
    let label = &removal.label;
    if named.is_empty() {
        let message = format!("{label} is gone: both nodes have released its disks");
        return done(true, message);
    }
    // On the first run the files still define the volume, so a failure of `adjust` matters only on a later run.
    if !is_in_resource {
        adjusted?;
    }
    let changed = is_in_resource || named.len() < was_named.len();
    done(
        changed,
        format!(
            "{label} was removed: no client can open it, and its disks keep their data; now delete it from the \
             files of {}, then run again: twinadm volume del {label}",
            named.join(" and ")
        ),
    )
}

/// Has both nodes make room for the volume's tombstone in their metadata, and returns the request that grows the row
/// over it.
fn tombstone_request(
    replicas: Replicas<'_>,
    removal: &VolumeRemoval<'_>,
    block: BlockIndex,
) -> Result<AdminRequest, ErrorReport> {
    let (resource, row) = (removal.resource, removal.resource.row());
    let engine = snapshot_of(replicas.local)?;
    check_mirrored(replicas.local, &engine, &removal.not_removed_text())?;
    if engine.size_blocks != Some(block.0) || row.last_start() != block {
        let why = "its files have other changes of its volumes that are not finished";
        return Err(Code::VolumesDiffer.error(removal.not_removed_text(), why));
    }
    let size = Some(VolumeRow::TOMBSTONE.bytes().0);
    replicas.measure_both_nodes(size)?;
    Ok(AdminRequest::Grow {
        to: BlockCount(block.0 + VolumeRow::TOMBSTONE.0),
        joins: row.check(resource.id()),
    })
}

/// Whether the volume is in the files here, but in no view any more. What remains to be done needs no Primary, whose
/// files may have forgotten the volume already.
pub(crate) fn has_left(daemon: &Daemon, resource: &ResourceConfig, volume: u16) -> bool {
    let local = Local::new(daemon, resource);
    plan_removal(daemon, resource, volume)
        .is_ok_and(|removal| local.engine(|engine| !removal.is_in_resource(engine.size_blocks)))
}

/// Plans the removal of `volume`. Refuses the first volume, and one that needs a tombstone but has none.
fn plan_removal<'a>(
    daemon: &Daemon,
    resource: &'a ResourceConfig,
    volume: u16,
) -> Result<VolumeRemoval<'a>, ErrorReport> {
    let name = &resource.name;
    let volumes = &resource.volumes;
    let row = resource.row();
    let place = row.place(VolumeId(volume));
    let Some(place) = place.filter(|it| row.disk_index(*it).is_some()) else {
        let what = format!("{name} has no volume {volume}");
        let why = format!("it is not configured on {}", daemon.name());
        let peer = daemon.peer_name();
        return Err(Code::NoSuchPart.error(what, why).next(format!(
            "if {peer} still has it: twinadm adjust {name} --node {peer}"
        )));
    };
    let removal = VolumeRemoval {
        resource,
        volume,
        label: format!("{name}/{volume}"),
        method: (row.tombstone(place)).map_or(
            RemovalMethod::Shorter(BlockCount(row.start(place).0)),
            RemovalMethod::Tombstone,
        ),
    };
    let refused = |why| Code::NotTheLast.error(removal.not_removed_text(), why);
    let last = volumes.last().map_or(volume, |it| it.id.0);
    if place == 0 {
        let next = format!("to remove the whole resource: twinadm remove {name}");
        return Err(refused("a resource cannot exist without its first volume").next(next));
    }
    if row.tombstone(place).is_none() && (last != volume || resource.layout.is_some()) {
        let why =
            "that needs a change of its `layout`, which twinadm makes if it can read the files";
        let next = format!("on a data node: twinadm volume del {name}/{volume}");
        return Err(refused(why).next(next));
    }
    Ok(removal)
}

/// The engine's state, if the replica here is attached. Only then do the sizes in the files, which say where each
/// volume begins, agree with the metadata.
fn check_attached(local: Local<'_>) -> Result<Snapshot, ErrorReport> {
    check_running(local)?;
    let engine = snapshot_of(local)?;
    if is_attached(&engine) {
        return Ok(engine);
    }
    let (name, node) = (local.name(), local.node_name());
    let what = format!("no volume of {name} can be removed now");
    let why = format!("no disk is attached on {node}");
    let report = Code::NotAttached.error(what, why);
    Err(report
        .next(format!("twinadm attach {name} --node {node}"))
        .next(format!(
            "if only the disk of a removed volume is missing: delete that volume from the files, then on {node}: \
             twinadm down {name}, twinadm adjust {name}, twinadm up {name}"
        )))
}

/// The newest view that this node knows to be committed.
fn view_known(local: Local<'_>) -> Result<View, ErrorReport> {
    local.view().ok_or_else(|| {
        let what = format!("no volume of {} can be removed", local.name());
        Code::NoPrimary.error(what, "it has never had a Primary")
    })
}

// --- Before it leaves --------------------------------------------------------------------

/// Refuses unless this node serves the resource or the view is held, both replicas are up to date, and no known guest
/// has the volume.
fn check_may_leave(
    replicas: Replicas<'_>,
    removal: &VolumeRemoval<'_>,
    view: &View,
) -> Result<(), ErrorReport> {
    let local = replicas.local;
    let name = local.name();
    let node = local.daemon.node_name(view.primary);
    let peer = local.peer_name();
    if !view.held && snapshot_of(local)?.role != Role::Primary {
        let why = format!("{node} may serve {name}, and does not answer for it now");
        let report = Code::StillServed.error(removal.not_removed_text(), why);
        return Err(report
            .next(format!("twinadm status {name}"))
            .next(removal.retry_step()));
    }
    let is_connected = |engine: &Snapshot| {
        engine.connection == ConnectionState::Connected && engine.peer_disk != DiskState::DUnknown
    };
    if !local.wait_engine(Timeout::Thread, is_connected) {
        let why = format!("{peer} is not connected, and both nodes must agree");
        let report = Code::NodeUnreachable.error(removal.not_removed_text(), why);
        return Err(report
            .next(format!("twinadm wait-connect {name}"))
            .next(removal.retry_step()));
    }
    // A daemon that has just started connects before it has attached its disk.
    let are_up_to_date =
        |engine: &Snapshot| [engine.disk, engine.peer_disk] == [DiskState::UpToDate; 2];
    local.wait_engine(Timeout::Thread, are_up_to_date);
    let engine = snapshot_of(local)?;
    if !are_up_to_date(&engine) {
        let why = format!(
            "both replicas must be up to date: here {}, on {peer} {}",
            engine.disk, engine.peer_disk
        );
        let report = Code::NotUpToDate.error(removal.not_removed_text(), why);
        if !view.held {
            return Err(with_steps_to_sync(local, report, &engine));
        }
        let node = local.daemon.node_name(source_of(view));
        return Err(report
            .next(format!(
                "twinadm primary {name} --node {node}, twinadm wait-sync {name}, twinadm secondary {name} --node {node}"
            ))
            .next(removal.retry_step()));
    }
    let [here, there] = uses(replicas, removal, true)?;
    if here.volumes != there.volumes {
        let why = format!("{peer} does not have the same volumes in its files");
        let report = Code::VolumesDiffer.error(removal.not_removed_text(), why);
        return Err(report.next(format!(
            "compare the files of {name}: twinadm dump on both nodes"
        )));
    }
    let of = |node: &str, users: &[String]| -> Vec<String> {
        users.iter().map(|it| format!("{node}: {it}")).collect()
    };
    let users = [of(local.node_name(), &here.users), of(peer, &there.users)].concat();
    if users.is_empty() {
        return Ok(());
    }
    let report = Code::StillServed.error(removal.not_removed_text(), users.join("; "));
    Err(report
        .next("if a guest runs with it: virsh detach-disk GUEST TARGET --persistent, or shut it down")
        .next(format!(
            "if a process is named that no longer uses it: remove .{name}.guests beside the NBD socket there"
        ))
        .next("if a guest is defined with it: virsh detach-disk GUEST TARGET --config")
        .next(
            "if a guest was saved with it, discard its memory: virsh managedsave-remove GUEST",
        )
        .next(removal.retry_step()))
}

/// What this node and its peer know about the volume.
fn uses(
    replicas: Replicas<'_>,
    removal: &VolumeRemoval<'_>,
    with_users: bool,
) -> Result<[VolumeUse; 2], ErrorReport> {
    let daemon = replicas.local.daemon;
    let (name, volume) = (&removal.resource.name, removal.volume);
    let there = replicas.ask_peer(rpc::volume_use(name, volume, with_users))?;
    Ok([volume_use(daemon, name, volume, with_users)?, there])
}

/// What this node knows about the volume. `with_users` also lists the guests that have it, which takes longer.
///
/// # Errors
/// If its replica is not attached, or with `with_users` if its files lack the volume.
pub(crate) fn volume_use(
    daemon: &Daemon,
    name: &str,
    volume: u16,
    with_users: bool,
) -> Result<VolumeUse, ErrorReport> {
    let resource = &*find_resource(daemon, name)?;
    let local = Local::new(daemon, resource);
    let engine = check_attached(local)?;
    if with_users {
        check_in_files(daemon, name, volume)?;
    }
    let index = resource.row().index_of(VolumeId(volume));
    // Report the larger of the sizes in the voter store and in the engine, which hears of a view later. If the peer
    // dropped the volume before this engine has, the two nodes would refuse each other.
    let in_force = engine.size_blocks.unwrap_or(0);
    let recorded_blocks = daemon.board.marks(resource.id()).known.blocks;
    let recorded_blocks = recorded_blocks.map(|blocks| blocks.max(in_force));
    let asked = index.filter(|_| with_users);
    Ok(VolumeUse {
        recorded_blocks,
        volumes: resource.row().check(resource.id()),
        is_named: index.is_some(),
        is_resizing: engine.grow.is_some_and(|growth| growth.end.is_none()),
        users: asked.map_or_else(Vec::new, |index| users_of(local, index)),
    })
}

/// Refuses if the files of this node already lack the volume, which is still part of the resource. If the daemon
/// restarted before this node had recorded the shorter view, its replica would not be attached.
fn check_in_files(daemon: &Daemon, name: &str, volume: u16) -> Result<(), ErrorReport> {
    let files = read_files(daemon)?;
    let resource = files.resource(name);
    if resource.is_some_and(|it| it.volumes.iter().any(|it| it.id.0 == volume)) {
        return Ok(());
    }
    let (label, node) = (format!("{name}/{volume}"), daemon.name());
    let what = format!("{label} is not removed");
    let why =
        format!("it is still part of {name}, but the files of {node} do not define it any more");
    Err(Code::VolumesDiffer
        .error(what, why)
        .next("write it back into the files of both nodes")
        .next(format!(
            "then: twinadm volume del {label}, which says when to delete it from the files"
        )))
}

/// Describes the guests and clients on this host that use the volume `index`, or will when they are started.
/// Connections alone would not show them all, since a guest reconnects only with its next request.
fn users_of(local: Local<'_>, index: DiskIndex) -> Vec<String> {
    let resource = local.resource;
    let name = local.name();
    let socket = local.nbd_socket();
    let place = resource.row().place_at(index).into_iter();
    let processes = place.flat_map(|place| shard::guests_on_record(&socket, place));
    let processes = processes.map(|it| format!("{it} has it"));
    let export = format!("{name}/{}", resource.volumes[index.0].id.0);
    // A guest's definition may have changed since it was started or saved.
    let (libvirt, kinds) = (local.daemon.libvirt(), [Xml::Next, Xml::Live, Xml::Saved]);
    let defined = match libvirt_domain(resource) {
        Some(_) => reported(&libvirt, &kinds),
        // The resource has no libvirt guest, so the host may run no libvirt. `definitions` then reads libvirt's files,
        // while `reported` would fail.
        None => definitions(&libvirt, &kinds),
    };
    let guests = guests_with(defined, &export);
    let clients = local.clients().into_iter();
    let clients = clients
        .filter(|client| client.disk_index() == index)
        .count();
    let clients = (clients > 0).then(|| format!("it has connections of clients ({clients})"));
    processes.chain(guests).chain(clients).collect()
}

/// One reason for each libvirt definition that uses `export`. A failure of libvirt is a reason, too.
fn guests_with(defined: Result<Vec<Defined>, LibvirtError>, export: &str) -> Vec<String> {
    let describe = |Defined { domain, kind, xml }| {
        let how = match kind {
            Xml::Next | Xml::Editable => "is defined",
            Xml::Live => "runs",
            Xml::Saved => "was saved",
        };
        // The first volume is also exported under the name of its resource.
        let is_first = |source: &Source| matches!(source, Source::Export { name, .. } if Some(&**name) == export.strip_suffix("/0"));
        let has_it =
            names_export(&xml, export) || sources(&xml).is_ok_and(|all| all.iter().any(is_first));
        has_it.then(|| format!("the guest {domain} {how} with it"))
    };
    match defined.map_err(|error| errors::guest_fault(&error.into())) {
        Ok(all) => all.into_iter().filter_map(describe).collect(),
        Err(why) => vec![format!("libvirt does not say which guests have it ({why})")],
    }
}

// --- It leaves ---------------------------------------------------------------------------

/// Has the voters commit a view that ends at `end`, while no node serves. It fails if `view` is no longer the newest.
fn shorten(
    daemon: &Daemon,
    quorum: &QuorumHandle,
    removal: &VolumeRemoval<'_>,
    (end, view): (BlockCount, &View),
    timeout: Duration,
    answers: &dyn Answers,
) -> Result<(), ErrorReport> {
    let resource = removal.resource;
    let order = Command::Shorten {
        blocks: end.0,
        about: view.number,
    };
    let outcome = quorum.order(resource, order, timeout, || !answers.is_gone());
    let names = names_of(daemon, resource);
    let Err(report) = errors::order_outcome(outcome, order, timeout, names) else {
        return Ok(());
    };
    let what = match report.is_undecided() {
        true => format!("{} may still be removed", removal.label),
        false => removal.not_removed_text(),
    };
    let next = vec![
        format!("twinadm status {}", resource.name),
        removal.retry_step(),
    ];
    Err(ErrorReport {
        what,
        next,
        ..report
    })
}

/// Has the engine close the volume, and propose the view without it.
fn remove_while_served(
    replicas: Replicas<'_>,
    removal: &VolumeRemoval<'_>,
    request: AdminRequest,
    timeout: Duration,
) -> Result<(), ErrorReport> {
    let local = replicas.local;
    let resource = removal.resource;
    // Counts the size changes that the engine has finished, with or without success.
    let ended = |engine: &Snapshot| {
        let growths = engine
            .grow
            .map_or(0, |growth| growth.number - u64::from(growth.end.is_none()));
        engine.shortenings + growths
    };
    let before = ended(&snapshot_of(local)?);
    replicas.shards.admin(resource, request);
    let has_ended = local.wait_engine(timeout, |engine| ended(engine) > before);
    let engine = snapshot_of(local)?;
    if !removal.is_in_resource(engine.size_blocks) {
        return Ok(());
    }
    let report = match has_ended && engine.role == Role::Primary {
        true => {
            let why =
                "meanwhile a client has opened it, the view has changed, or the peer was lost";
            Code::NotUpToDate.error(removal.not_removed_text(), why)
        }
        false => {
            let what = format!("{} may still be removed", removal.label);
            let why = "its last requests have not ended, or the voters have not decided yet";
            Code::Unconfirmed.error(what, why)
        }
    };
    Err(report
        .next(format!("twinadm status {}", resource.name))
        .next(removal.retry_step()))
}

/// Waits until both nodes have recorded a view without the volume. Returns the names of the nodes whose
/// configuration in force still defines it.
fn await_records<'a>(
    replicas: Replicas<'a>,
    removal: &VolumeRemoval<'_>,
) -> Result<Vec<&'a str>, ErrorReport> {
    let mut wait = Wait::new(Timeout::Disk).slow();
    loop {
        let has_it = |usage: &VolumeUse| removal.is_in_resource(usage.recorded_blocks);
        let why = match uses(replicas, removal, false) {
            Ok(uses) if !uses.iter().any(has_it) => {
                return Ok(nodes_defining(replicas.local.daemon, &uses));
            }
            Ok(_) => "one of the nodes has not recorded the removal".to_owned(),
            Err(report) => report.why,
        };
        if wait.pause().is_err() {
            let what = format!(
                "{} was removed, but its disks are not free yet",
                removal.label
            );
            return Err(Code::TimedOut
                .error(what, why)
                .next("do not change the files until both nodes are up and connected")
                .next(removal.retry_step()));
        }
    }
}

/// Names of the nodes whose configuration in force still defines the volume.
fn nodes_defining<'a>(daemon: &'a Daemon, [here, there]: &[VolumeUse; 2]) -> Vec<&'a str> {
    let peer = daemon.peer_name();
    let nodes = [(here, daemon.name()), (there, peer)];
    let defining = nodes.into_iter().filter(|(it, _)| it.is_named);
    defining.map(|(_, node)| node).collect()
}

/// The node whose replica is in sync in `view`, and which can therefore be the source of a resync. It is not the last
/// Primary if that node's disk had failed.
fn source_of(view: &View) -> NodeId {
    match view.in_sync.contains(view.primary) {
        true => view.primary,
        false => view.primary.peer(),
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::{DataGeneration, InSync, ViewCause, ViewNumber, VoterSet};

    use super::*;

    /// Story: the Primary's disk died, and its guests were shut down before it had a new one.
    #[test]
    fn a_node_that_lacks_writes_is_not_named_as_their_source() {
        let source = |in_sync| {
            source_of(&View {
                number: ViewNumber(3),
                primary: NodeId::A,
                in_sync,
                data_generation: DataGeneration(1),
                replicas: [None; 2],
                voters: VoterSet::default(),
                size_blocks: 1,
                held: true,
                lossy: false,
                forced: false,
                cause: ViewCause::Held,
            })
        };
        assert_eq!(source(InSync::only(NodeId::B)), NodeId::B);
        assert_eq!(source(InSync::only(NodeId::A)), NodeId::A);
        assert_eq!(source(InSync::BOTH), NodeId::A);
    }

    #[test]
    fn unknown_never_permits_deleting_a_volume() {
        test_common::assert_unknown_never_permits(|[is_unused]| {
            let guests =
                is_unused.map(|is_unused| vec![defined(("web", Xml::Next, u16::from(!is_unused)))]);
            guests_with(guests.ok_or(LibvirtError::Incomplete), "vm-db/1").is_empty()
        });
    }

    fn defined((domain, kind, volume): (&str, Xml, u16)) -> Defined {
        let xml = format!("<source protocol='nbd' name='vm-db/{volume}'/>");
        let domain = domain.to_owned();
        Defined { domain, kind, xml }
    }

    #[test]
    fn a_guest_has_a_disk_that_its_definition_lacks() {
        let all = [
            ("db", Xml::Next, 1),
            ("web", Xml::Next, 0),
            ("web", Xml::Live, 1),
            ("mail", Xml::Saved, 1),
        ];
        let users = [
            "the guest db is defined with it",
            "the guest web runs with it",
            "the guest mail was saved with it",
        ];
        assert_eq!(guests_with(Ok(all.map(defined).into()), "vm-db/1"), users);
    }
}
