//! `twinadm adopt`: makes a resource of a disk that holds data, in place. The other node gets a copy by a full resync.
//!
//! Each node gets a request (a `PartOrder`) for its own part: configuration file, disk, metadata and `up`. A repeated
//! command derives its position from the status of both daemons. A *view* is the state of the resource that the voters
//! have agreed on; a resource has one once it has been served.
//!
//! Invariant: the node with the data serves it before the other node has a disk, and that disk starts empty. So the
//! resync cannot overwrite the only copy.

use std::path::{Path, PathBuf};

use serde_json::json;
use twinblk_api::{
    Code, DiskOrigin, ErrorReport, NodePath, PartOrder, PartStep, ResourceStatus, TaskKind, Verb,
    exit,
};
use twinblk_host::config::Config;
use twinblk_host::lvm;

use super::node_orders::NodeOrders;
use super::part::served_before_error;
use super::plan::{self, COPY, Progress, Step};
use super::{answering, check_distinct_disks, first_disk, known, reaches_goal_soon, request_part};
use crate::cli;
use crate::client::local;
use crate::client::wait::Goal;
use crate::context::{Context, Failure};
use crate::tasks::advice::amend;
use crate::tasks::exposure::{Cipher, Location, check_stays_encrypted, cipher_unknown};
use crate::tasks::replica::create_md::is_device;
use crate::tasks::task::{self, Intent, Task, described};

/// Serves the data where they are, and has them copied to the other node.
///
/// # Errors
/// What was refused or failed. What has been made stays, and the command can be repeated.
pub(crate) fn adopt(context: &Context, arguments: &cli::Adopt) -> Result<u8, Failure> {
    let intent = Intent::new(TaskKind::Create, &arguments.resource);
    task::run(context, intent, |task| run(context, task, arguments))
}

/// Finds out how far an earlier run has come, builds the orders for both nodes, and performs the steps that are left.
fn run(context: &Context, task: &Task, arguments: &cli::Adopt) -> Result<u8, Failure> {
    let config = context.load_config()?.config;
    let source = match &arguments.source.node {
        Some(node) => node.clone(),
        None => answering(context)?,
    };
    let peer = config.node_name(local::data_node(&config, &source)?.peer());
    let name = &arguments.resource;
    let disks = disks(&config, arguments, [&source, peer])?;
    // Ask both daemons first: a node that has served the resource has the newest data, whatever this command names.
    let found = [known(context, name, &source)?, known(context, name, peer)?];
    let path = &arguments.source.path;
    let progress = progress(found.each_ref().map(Option::as_ref), &source, path)?;
    if !arguments.decrypt.yes_decrypt && !matches!(progress, Progress::Both(_)) {
        let is_encrypted = Location::on(&source, path).is_encrypted(context);
        let cipher = Cipher::if_on_dm_crypt(is_encrypted.map_err(|it| cipher_unknown(it, name))?);
        let copy = disks.iter().filter(|disk| disk.node == peer);
        let copy = copy.map(|disk| Location::on(peer, &disk.path));
        check_stays_encrypted(context, &path.to_string_lossy(), cipher, copy)?;
    }
    // A repeated command must not name another `--peer-disk` than the one that the peer uses already.
    let copy = found[1].as_ref().and_then(|theirs| first_disk(theirs).0);
    if let (Progress::Both(_), Some(named), Some(copy)) = (progress, &arguments.peer_disk, copy)
        && named != Path::new(copy)
    {
        let why = format!("its disk on {peer} is {copy}, not {}", named.display());
        let report = Code::ResourceExists.error(format!("{name} exists already"), why);
        return Err(report
            .next("to move it there: twinadm help replace-disk")
            .into());
    }
    context.note(json!({ "resource": name }));
    // The order for the source node, whose disk is kept as it is (`DiskOrigin::Data`). The peer's order, `copy`, is
    // derived from it.
    let mut data = PartOrder {
        step: PartStep::Look,
        resource: name.clone(),
        prefer: None,
        size: None,
        disks,
        origin: DiskOrigin::Data,
        copy_of: None,
        remembered: None,
        thin_pool: None,
    };
    // A request without a size makes the source node measure its disk.
    data.size = Some(match progress {
        Progress::New => {
            let order = Box::new(data.clone());
            request_part(context, &source, Verb::Part { order })?.size_bytes
        }
        Progress::Served(size) | Progress::Both(size) => size,
    });
    let copy = PartOrder {
        origin: match arguments.peer_disk {
            Some(_) => DiskOrigin::Named,
            None => DiskOrigin::New,
        },
        copy_of: Some(source.clone()),
        ..data.clone()
    };
    let parts = NodeOrders {
        context: context.clone(),
        orders: [(source.clone(), data), (peer.to_owned(), copy)],
        serving: source.clone(),
    };
    let steps = described(plan::adopt(progress), |step| parts.check(*step))?;
    task.perform(&steps, |&step| match step {
        Step::Serve => {
            check_peer_is_not_up(context, name, peer)?;
            let next =
                format!("to start its guest on the old disk for now, first: twinadm down {name}");
            let served = parts.carry_out(step);
            served.map_err(|failure| amend(failure, |report| report.next(next)))
        }
        Step::Make(COPY) => {
            context.tell_result(&format!(
                "{name}: the data is served. Before you start its guest, give it this disk \
                 instead of {}: twinadm guest bind DOMAIN DISK --into {name}",
                path.display()
            ));
            parts.carry_out(step)
        }
        _ => parts.carry_out(step),
    })?;
    if let Progress::Both(_) = progress {
        return context.unchanged(&format!(
            "{name}: both nodes have it already. Their data was not compared; to do that: twinadm verify {name}"
        ));
    }
    if !reaches_goal_soon(context, &source, name, Goal::InSync) {
        context.tell_result(&format!(
            "{name}: everything is being copied to {peer}, and there is only one copy until that ends: \
             twinadm wait-sync {name}"
        ));
    }
    Ok(exit::OK)
}

/// Refuses if the resource has come up on the peer since the first check: this command did not do that.
fn check_peer_is_not_up(context: &Context, name: &str, peer: &str) -> Result<(), ErrorReport> {
    if !known(context, name, peer)?.is_some_and(|status| status.up) {
        return Ok(());
    }
    let what = format!("{name} is not served");
    let why = format!("it came up on {peer} meanwhile, and its disk there would be overwritten");
    Err(Code::ResourceExists.error(what, why).next(format!(
        "on the node whose disk you do not want to serve: twinadm down {name}"
    )))
}

/// How far an earlier run has come, from the status of both daemons; the source's is preferred. Refuses if the resource
/// has been served from anything but `disk` on the source node.
fn progress(
    [source, peer]: [Option<&ResourceStatus>; 2],
    source_name: &str,
    disk: &Path,
) -> Result<Progress, ErrorReport> {
    let seen = source.into_iter().chain(peer);
    let Some((seen, view)) = seen
        .filter_map(|status| Some((status, status.view?)))
        .next()
    else {
        return match peer.filter(|peer| peer.up) {
            None => Ok(Progress::New),
            Some(peer) => {
                let what = format!("{} is up on the other node", peer.name);
                let why = "it is not known which data is good: no node has served it yet";
                Err(Code::ResourceExists.error(what, why).next(format!(
                    "if its disk there is not needed: twinadm down {} on that node",
                    peer.name
                )))
            }
        };
    };
    let name = &seen.name;
    let volume = source
        .filter(|own| own.up)
        .and_then(|own| own.volumes.first());
    let uses_disk = volume.is_some_and(|own| own.disk_path.as_deref().map(Path::new) == Some(disk));
    let has_data = seen.in_sync.iter().any(|node| node == source_name);
    // An earlier run is continued only if the source node has the resource up on `disk`, and is in sync.
    match (volume.and_then(|own| own.size_bytes), peer) {
        (Some(size), Some(peer)) if uses_disk && has_data && peer.up => Ok(Progress::Both(size)),
        (Some(size), _) if uses_disk && has_data => Ok(Progress::Served(size)),
        _ if peer.is_some_and(|peer| peer.up) => {
            let what = format!(
                "{name} is up on the other node, and {} is not used",
                disk.display()
            );
            let why = format!(
                "the node that served it last, in view {view}, has data that this disk lacks"
            );
            let next = format!(
                "if a guest wrote to this disk directly, decide which copy to keep: twinadm split-brain show {name}"
            );
            Err(Code::ResourceExists.error(what, why).next(next))
        }
        _ => Err(served_before_error(name, view)),
    }
}

/// The disks of both nodes, in the order of the nodes.
fn disks(
    config: &Config,
    arguments: &cli::Adopt,
    nodes: [&str; 2],
) -> Result<[NodePath; 2], ErrorReport> {
    let source = &arguments.source.path;
    let peer = match &arguments.peer_disk {
        Some(disk) => disk.clone(),
        None => default_peer_disk(source, &arguments.resource)?,
    };
    let disk = |node: &str, path: &Path| NodePath {
        node: node.to_owned(),
        path: path.display().to_string(),
    };
    let mut disks = [disk(nodes[0], source), disk(nodes[1], &peer)];
    check_distinct_disks(config, &disks, |_, _| {
        "name another disk for the copy: --peer-disk".to_owned()
    })?;
    // Both nodes write their files from this list, so its order must be the same.
    disks.sort_by_key(|disk| config.node_id(&disk.node).map(|id| id.index()));
    Ok(disks)
}

/// Where the other node's disk is made if `--peer-disk` is not given.
fn default_peer_disk(source: &Path, resource: &str) -> Result<PathBuf, ErrorReport> {
    // The copy is named after the resource. Under the source's name, an old definition of the guest on that node could
    // open it directly.
    if let Some((group, _)) = lvm::split_path(&source.display().to_string()) {
        return Ok(Path::new("/dev").join(group).join(resource));
    }
    if !is_device(source) {
        return Ok(source.with_file_name(format!("{resource}.img")));
    }
    let what = "it is not known where to put the other node's copy";
    let why = format!(
        "{} is not a logical volume, so no new one can be created beside it",
        source.display()
    );
    Err(Code::MissingKey
        .error(what, why)
        .next("name a new one: --peer-disk /dev/vg0/vm-web, or --peer-disk /srv/images/vm-web.img"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::samples::{down, healthy};

    const DISK: &str = "/dev/vg0/vm-web";

    fn judge(
        source: Option<&ResourceStatus>,
        peer: Option<&ResourceStatus>,
    ) -> Result<Progress, Code> {
        progress([source, peer], "kvm-a", Path::new(DISK)).map_err(|report| report.id)
    }

    #[test]
    fn a_disk_is_no_source_of_what_was_served_elsewhere() {
        let mut served = healthy().resources.remove(1);
        served.volumes[0].disk_path = Some(DISK.to_owned());
        served.volumes[0].size_bytes = Some(1 << 30);
        let refused = Err(Code::ResourceExists);
        assert_eq!(judge(None, None), Ok(Progress::New));
        assert_eq!(
            judge(Some(&served), Some(&served)),
            Ok(Progress::Both(1 << 30))
        );
        assert_eq!(judge(Some(&served), None), Ok(Progress::Served(1 << 30)));
        // Served on the other node, on another disk, or not in sync since the guest went on without it.
        assert_eq!(judge(None, Some(&served)), refused);
        let mut other = served.clone();
        other.volumes[0].disk_path = Some("/dev/vg1/vm-web".to_owned());
        assert_eq!(judge(Some(&other), None), refused);
        let mut stale = served.clone();
        stale.in_sync = vec!["kvm-b".to_owned()];
        assert_eq!(judge(Some(&stale), Some(&served)), refused);
        let mut ended = down();
        ended.view = Some(7);
        assert_eq!(judge(Some(&ended), Some(&ended)), refused);
        // Brought up by hand, but never served.
        let mut unserved = served.clone();
        unserved.view = None;
        assert_eq!(judge(None, Some(&unserved)), refused);
        assert_eq!(judge(Some(&unserved), None), Ok(Progress::New));
    }

    #[test]
    fn a_copy_goes_where_something_new_can_be_made() {
        let default_peer_disk = |source: &str| {
            default_peer_disk(Path::new(source), "vm").map(|it| it.display().to_string())
        };
        assert_eq!(default_peer_disk("/dev/vg0/web").unwrap(), "/dev/vg0/vm");
        assert_eq!(default_peer_disk("/srv/old.raw").unwrap(), "/srv/vm.img");
        assert_eq!(
            default_peer_disk("/dev/sda3").unwrap_err().id,
            Code::MissingKey
        );
    }
}
