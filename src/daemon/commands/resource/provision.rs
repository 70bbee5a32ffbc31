//! Creates this node's part of a new resource (its disks, configuration file and metadata), and creates or extends
//! disks for an existing one. An order is the request that describes such a step; it may come from the local `twinadm`
//! or from another node. The daemon checks the order, and runs a separate `twinadm` process for it, so that a hanging
//! LVM cannot block a thread that the daemon needs. That process's answers are passed on to the client.
//!
//! Invariant: another node can have disks created or extended here, but these requests give it no existing data, and no
//! file of its choice. That does not confine a data node: with `apply` it can replace this node's configuration.
//!
//! This file checks only the kind of order and the form of its paths. The `twinadm` process protects existing data: it
//! refuses a disk that belongs to another resource and, unless it is adopting it, one that exists and is not all
//! zeroes. (Of a logical volume that is still marked as newly created by twinblk, it reads only the ends.) An order's
//! `DiskOrigin` says what it expects:
//!
//! - `New`: the disk is to be created. It may exist only if an interrupted order has left it.
//! - `Named`: an operator has named the disk, which may exist already if it is blank.
//! - `Data`: the disk holds the data that `adopt` will serve and copy to the peer. Another node may not order this.

use std::io;

use nix::errno::Errno;
use replicator::types::ResourceId;
use twinblk_api::{
    Code, DiskOrder, DiskOrigin, ErrorReport, Job, NodePath, PartOrder, PartStep, RememberedView,
    Reply,
};

use crate::commands::checks::{ask_controller, describe_asker};
use crate::quorum::handle::QuorumHandle;
use crate::report::errors::directory_refusal;
use crate::report::status::in_sync_names;
use crate::state::daemon::Daemon;
use crate::tasks::worker;
use twinblk_host::files;
use twinblk_net::request::{Answers, Asker};

/// Directories in /dev that belong to other devices, so no volume group is called like them.
const RESERVED_DEV_DIRS: [&str; 18] = [
    "block", "bsg", "bus", "char", "cpu", "disk", "dri", "drbd", "input", "loop", "mapper", "md",
    "net", "pts", "shm", "snd", "vfio", "zvol",
];

/// With fewer free bytes, the state directory counts as full. Other records come and go in it.
const STATE_ROOM_MIN: u64 = 256 << 10;

/// Has `twinadm` carry out the order, and passes its answers on.
///
/// # Errors
/// If the client is gone. What was begun is finished all the same.
pub(crate) fn make_node_part(
    daemon: &Daemon,
    quorum: &QuorumHandle,
    order: &PartOrder,
    asker: Asker,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    let own = order.disks.iter().find(|disk| disk.node == daemon.name());
    let Some(own) = own.filter(|_| daemon.node().is_data()) else {
        let what = format!("{} has no part in {}", daemon.name(), order.resource);
        let why = "the command names the disks of other nodes";
        let report = Code::UnknownNode.error(what, why);
        return answers.send(&Reply::Error(report));
    };
    // Nodes on one machine have the same user, and nothing to protect from each other.
    if asker.relayed_by.is_some()
        && !daemon.config().is_loopback()
        && let Err(why) = check_remote_order(order, own)
    {
        let what = format!("a command from another node may not use {}", own.path);
        let next = match order.origin {
            DiskOrigin::Data => format!("run the command on {}", daemon.name()),
            DiskOrigin::New | DiskOrigin::Named => {
                "name a path like /dev/vg0/vm-web or /srv/images/vm-web.img".to_owned()
            }
        };
        let report = Code::NotFromElsewhere.error(what, why).next(next);
        return answers.send(&Reply::Error(report));
    }
    let step = match order.step {
        PartStep::Look => "checking whether the resource can be created",
        PartStep::Claim => "writing the file of the new resource",
        PartStep::Make => "creating the disks and metadata of the new resource",
        PartStep::Finish => "finishing the creation of the resource",
    };
    tracing::info!(
        resource = order.resource,
        "{step}, requested by {}",
        describe_asker(daemon, asker)
    );
    // The controller is this node's part of the failover protocol. Here `why` is no error, but the controller's account
    // of the resource, as for `twinadm why`. It is `None` if the controller knows no resource of this name.
    let why = match ask_controller(daemon, quorum, ResourceId::of_name(&order.resource)) {
        Ok(why) => why,
        Err(report) => return answers.send(&Reply::Error(report)),
    };
    // Pass on the view (the voters' record of the Primary and the in-sync replicas) that is still stored under this
    // name, so that `twinadm` can detect an earlier resource.
    let view = why.and_then(|why| why.view);
    // The votes on a new resource need room in the voter store. Without it, `up` and `primary` would wait in vain.
    let is_full = files::free_bytes(daemon.state_dir()).is_ok_and(|free| free < STATE_ROOM_MIN);
    if view.is_none() && is_full {
        let report = directory_refusal(daemon.state_dir(), &Errno::ENOSPC.into());
        return answers.send(&Reply::Error(report));
    }
    let order = PartOrder {
        remembered: view.map(|view| RememberedView {
            number: view.number.0,
            in_sync: in_sync_names(daemon.config(), &view),
        }),
        ..order.clone()
    };
    worker::run(daemon, &Job::Part(order), answers)
}

/// Has `twinadm` create or extend disks, and passes its answers on.
///
/// # Errors
/// If the client is gone. What was begun is finished all the same.
pub(crate) fn provide_disks(
    daemon: &Daemon,
    order: &DiskOrder,
    asker: Asker,
    answers: &mut dyn Answers,
) -> io::Result<()> {
    if let Err(report) = check_disk_order(daemon, order, asker) {
        return answers.send(&Reply::Error(report));
    }
    if order.step == PartStep::Make {
        tracing::info!(
            resource = order.resource,
            "creating or extending disks, requested by {}",
            describe_asker(daemon, asker)
        );
    }
    worker::run(daemon, &Job::Disks(order.clone()), answers)
}

/// Refuses on the arbitrator, and refuses paths at which another node may not create a disk.
fn check_disk_order(daemon: &Daemon, order: &DiskOrder, asker: Asker) -> Result<(), ErrorReport> {
    if !daemon.node().is_data() {
        let what = format!("{} has no part in {}", daemon.name(), order.resource);
        let why = "it is the arbitrator: it votes and holds no data";
        return Err(Code::UnknownNode.error(what, why));
    }
    // Local clients are trusted, and so are nodes on the same machine.
    if asker.relayed_by.is_none() || daemon.config().is_loopback() {
        return Ok(());
    }
    // Only `create` names paths that are written. `extend` names a volume by its number in this node's configuration,
    // and the logical volumes in `existing` are only looked up.
    for disk in &order.create {
        check_path(&disk.path).map_err(|why| {
            let what = format!("a command from another node may not use {}", disk.path);
            let next = "name a pool like vg0 or /srv/images with --pool";
            Code::NotFromElsewhere.error(what, why).next(next)
        })?;
    }
    Ok(())
}

/// Checks whether another node may give this order. The error says why not.
fn check_remote_order(order: &PartOrder, own: &NodePath) -> Result<(), &'static str> {
    // Without a size the disk cannot be created, so such an order, too, would use a disk that exists.
    if order.origin == DiskOrigin::Data || order.size.is_none() {
        return Err("it holds data, which would be copied to the other node");
    }
    check_path(&own.path)
}

/// Checks that another node may have a disk created at `path`.
fn check_path(path: &str) -> Result<(), &'static str> {
    let is_name = |part: &str| {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+_.-".contains(&byte);
        !part.is_empty() && !part.starts_with(['-', '.']) && part.bytes().all(allowed)
    };
    let is_file_name = |part: &str| {
        // The configuration gives braces a meaning.
        let is_odd = |letter: char| letter.is_control() || "{}".contains(letter);
        !["", ".", ".."].contains(&part) && !part.contains(is_odd)
    };
    let Some(parts) = path.strip_prefix('/') else {
        return Err("its path is not absolute");
    };
    let parts: Vec<&str> = parts.split('/').collect();
    match parts.as_slice() {
        all if !all.iter().all(|part| is_file_name(part)) => {
            Err("its path contains unusual characters")
        }
        // Everything else below /dev is an existing device, or memory.
        ["dev", group, name]
            if is_name(group) && is_name(name) && !RESERVED_DEV_DIRS.contains(group) =>
        {
            Ok(())
        }
        ["dev", ..] => Err("below /dev, only logical volumes are allowed, as /dev/VG/LV"),
        [.., name] if name.ends_with(".img") => Ok(()),
        _ => Err("only logical volumes and files named *.img are allowed"),
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::PartStep;

    use super::*;

    #[test]
    fn another_node_gets_new_volumes_and_images_and_no_data() {
        let judge = |origin, path: &str, size| {
            let disk = |node: &str| NodePath {
                node: node.to_owned(),
                path: path.to_owned(),
            };
            let order = PartOrder {
                step: PartStep::Make,
                resource: "vm-web".to_owned(),
                prefer: None,
                size,
                disks: [disk("kvm-a"), disk("kvm-b")],
                origin,
                copy_of: None,
                remembered: None,
                thin_pool: None,
            };
            check_remote_order(&order, &order.disks[1]).is_ok()
        };
        let size = Some(1 << 20);
        for path in [
            "/dev/vg0/vm-web",
            "/srv/images/vm-web.img",
            "/srv/.local/Jo's Büro (2)/vm-web.img",
        ] {
            assert!(judge(DiskOrigin::New, path, size), "{path}");
            assert!(judge(DiskOrigin::Named, path, size), "{path}");
            assert!(!judge(DiskOrigin::Data, path, size), "{path}");
            assert!(!judge(DiskOrigin::New, path, None), "{path}");
        }
        for path in [
            "/etc/cron.d/vm-web",
            "/dev/../etc/nologin",
            "/srv/../etc/x.img",
            "vm-web.img",
            "/dev/watchdog",
            "/dev/shm/vm-web",
            "/dev/mapper/----config=log{file=x}-y",
            "/dev/--config=x/y",
            "/dev/vg0/-x",
            "/srv//x.img",
            "/srv/a\nb/x.img",
            "/dev/vg0/a b",
        ] {
            assert!(!judge(DiskOrigin::New, path, size), "{path}");
        }
    }
}
