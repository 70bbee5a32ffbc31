//! `twinadm replace-disk`: replaces a failed or failing disk of this node's replica. This file has the checks that no
//! data are lost, and runs the steps.
//!
//! The old replica is detached or taken down, new metadata are created, and the peer resyncs everything to the new
//! disk. Each step could be done by hand, and may have been done already, since the command is repeated after a
//! failure. The Primary does not move; its guests use the peer's disk until the resync has ended.
//!
//! Invariant: the metadata of the old replica are given up only while the peer reports that it has everything, or if
//! they never held anything; and no disk is taken from guests for one that cannot be used.

mod plan;
mod pool;
mod switch;

use std::path::{Path, PathBuf};

use replicator::types::{DiskState, ReplicationProtocol, Role};
use serde_json::json;
use twinblk_api::text::quoted;
use twinblk_api::{
    ChangeEffect, Code, ConfigChange, ErrorReport, Problem, ResourceStatus, TaskKind, Verb,
    VolumeStatus, exit,
};
use twinblk_host::config::{ResourceConfig, size_text};
use twinblk_host::{disk_encryption, rpc};

use self::plan::{Step, plan};
pub(crate) use self::pool::replace_disk_in_pool;
use self::switch::Switch;
use crate::cli;
use crate::cli::selector::VolumeName;
use crate::client::orders::send_order;
use crate::client::{self, local};
use crate::context::{Context, Failure};
use crate::tasks::advice::shell_path;
use crate::tasks::clear_text::{cipher_of_replaced, cipher_of_replica};
use crate::tasks::exposure::{Location, check_stays_encrypted};
use crate::tasks::hosts::Hosts;
use crate::tasks::provision::new_replica::{NewReplicaDisks, check_sizes, replica_order_for};
use crate::tasks::provision::relocation::is_selected;
use crate::tasks::receipt::Receipt;
use crate::tasks::replica::create_md;
use crate::tasks::replica::create_md::Forget;
use crate::tasks::replica::metadata::{DataSummary, data_summary};
use crate::tasks::resource::status_of;
use crate::tasks::task::{self, Intent, Task};

/// Replaces a disk.
///
/// # Errors
/// If the disk is another node's, the files name another one, data would be lost, or a step fails.
pub(crate) fn replace_disk(
    context: &Context,
    arguments: &cli::ReplaceDiskArgs,
    new: &cli::NodeDisk,
) -> Result<u8, Failure> {
    let named = VolumeName::parse(&arguments.resource)?;
    let intent = Intent::new(TaskKind::ReplaceDisk, named.resource).subject(&new.node);
    task::run(context, intent, |task| {
        let (name, here) = (named.resource, local::node_name(context, "replace-disk")?);
        let again = format!("twinadm replace-disk {name} {}", quoted(&new.text()));
        if new.node != here {
            let what = format!("the disk of {} cannot be replaced from {here}", new.node);
            let why = "its metadata must be created on the node that has it";
            let report = Code::NodeUnreachable.error(what, why);
            return Err(report.next(format!("on {}: {again}", new.node)).into());
        }
        let context = context.at(&here);
        let replacement = Replacement::survey(&context, arguments, &again)?;
        replacement.check_files(&replacement.listed, new)?;
        if replacement.is_done(task)? {
            return replacement.tell_unchanged();
        }
        replacement.run(task, new, &replacement.listed, None)
    })
}

/// This host's replica, which is to be replaced.
struct Replacement<'a> {
    hosts: Hosts<'a>,
    arguments: &'a cli::ReplaceDiskArgs,
    /// The volume that the command names; `None` for all volumes of the resource.
    number: Option<u16>,
    /// The resource as the files had it when the command began.
    listed: ResourceConfig,
    old: OldReplica,
    /// A file that names the replica which the last `replace-disk` has created, so that a repetition is recognized.
    receipt: Receipt,
}

impl<'a> Replacement<'a> {
    fn survey(
        context: &'a Context,
        arguments: &'a cli::ReplaceDiskArgs,
        again: &str,
    ) -> Result<Self, Failure> {
        let named = VolumeName::parse(&arguments.resource)?;
        let hosts = Hosts::find(context, "replace-disk")?;
        let listed = local::resource(&hosts.config, named.resource)?.clone();
        named.index_in(listed.volumes.iter().map(|volume| volume.id.0))?;
        context.note(json!({ "resource": listed.name, "node": hosts.here }));
        let old = OldReplica {
            replica: data_summary(&hosts.config, &listed, hosts.node),
            yes_discard: arguments.yes_discard,
            command: again.to_owned(),
        };
        Ok(Self {
            receipt: Receipt::of(context, &TaskKind::ReplaceDisk, &listed.name)?,
            hosts,
            arguments,
            number: named.number,
            listed,
            old,
        })
    }

    /// Whether an earlier run has replaced this replica, and the disks that the files name work since.
    fn is_done(&self, task: &Task) -> Result<bool, ErrorReport> {
        let (hosts, name) = (&self.hosts, &self.listed.name);
        let known = status_of(hosts.context, name)?;
        let problems = client::query(hosts.context, rpc::status(Some(name)))?.problems();
        let listed = self.listed.data_disks(hosts.node);
        let old = self.old.replica.as_ref();
        Ok(is_sound(&known, &problems)
            && disk_paths(&known).map(Path::new).eq(listed)
            && task.previous().is_none()
            && old.is_some_and(|own| self.receipt.names(&self.receipt_text(&own.id))))
    }

    /// What the receipt says of the new replica with this id. Replacing another of its volumes is no repetition.
    fn receipt_text(&self, replica: &str) -> String {
        self.number
            .map_or(replica.to_owned(), |number| format!("{replica}/{number}"))
    }

    fn tell_unchanged(&self) -> Result<u8, Failure> {
        let (name, here) = (&self.listed.name, &self.hosts.here);
        self.hosts.context.unchanged(&format!(
            "{name}: its disk on {here} is replaced already, and works; to replace it again, first: twinadm detach {name}"
        ))
    }

    /// Checks that the old replica may be given up, and replaces it. `wanted` is the resource with the new paths.
    /// `created` are the disks that `--pool` has just made, which the files do not name yet.
    fn run(
        &self,
        task: &Task,
        new: &cli::NodeDisk,
        wanted: &ResourceConfig,
        created: Option<&NewReplicaDisks>,
    ) -> Result<u8, Failure> {
        let (context, config, name) = (self.hosts.context, &self.hosts.config, &self.listed.name);
        let replica = (wanted, self.hosts.node);
        self.check_files(wanted, new)?;
        // "Forgetting" a replica means overwriting its metadata.
        let may_forget = self.check_may_give_up()?;
        let known = status_of(context, name)?;
        check_sizes(&self.listed, &replica_order_for(&known))?;
        self.check_encryption(&known, wanted)?;
        // Run the checks of `create-md` before the old disk is taken out of use. `typed` is the command line and its
        // `--yes-overwrite` paths, and `held` are the disks that the daemon has open.
        let typed = (self.old.command.as_str(), &self.arguments.yes_overwrite[..]);
        let held = Vec::from_iter(disk_paths(&known).filter(|_| known.up).map(PathBuf::from));
        create_md::precheck(context, config, replica, may_forget, &held, typed)?;
        // With `--pool`, the user has confirmed before the disks were created.
        if !context.dry_run && created.is_none() {
            confirm_working_disk(&self.hosts, &known, new)?;
        }
        // This node may have taken over while the question or a slow node was waited for, and `down` would then stop
        // the guests. The role is read last, because asking the peer can take that long, too.
        self.check_may_give_up()?;
        let switch = Switch {
            replacement: self,
            wanted,
            before: status_of(context, name)?,
        };
        let steps = plan(switch.before.is_primary()).map(|step| (step, step.text(name, new)));
        task.perform(&steps, |step| {
            let (resource, volume, force) = (name.clone(), None, false);
            let verb = match step {
                Step::Detach => Verb::Detach { resource, volume },
                Step::Down => Verb::Down { resource, force },
                Step::CreateMetadata => {
                    switch.run()?;
                    if let Some(made) = data_summary(config, wanted, self.hosts.node) {
                        self.receipt.write(context, &self.receipt_text(&made.id));
                    }
                    return Ok(created.map_or(Ok(()), NewReplicaDisks::finish)?);
                }
                Step::Attach => Verb::Attach { resource, volume },
                Step::Up => Verb::Up { resource },
            };
            send_order(context, name, verb).map(drop)
        })?;
        context.tell_result(&format!(
            "{name}: {} copies everything to the new disk; to wait for that: twinadm wait-sync {name}",
            self.hosts.peer
        ));
        Ok(exit::OK)
    }

    /// Refuses a `new` disk that `resource` does not name for this node and the selected volumes.
    fn check_files(
        &self,
        resource: &ResourceConfig,
        new: &cli::NodeDisk,
    ) -> Result<(), ErrorReport> {
        let volumes = resource.volumes.iter();
        let selected = volumes.filter(|volume| is_selected(volume, self.number));
        let disks = selected.map(|volume| &volume.replica(self.hosts.node).disk);
        if disks.clone().any(|disk| *disk == new.path) {
            return Ok(());
        }
        let (name, node, number) = (&resource.name, &new.node, self.number.unwrap_or(0));
        let label = self
            .number
            .map_or(name.clone(), |_| format!("{name}/{number}"));
        let what = format!(
            "{} is not the disk of {label} on {node}",
            new.path.display()
        );
        let named = Vec::from_iter(disks.map(|disk| disk.to_string_lossy()));
        let why = format!("the files say {}", named.join(", "));
        let (path, disk) = (shell_path(&new.path), new.text());
        Err(Code::DeviceUnusable.error(what, why).steps([
            format!("twinadm set {name}.volume.{number}.disk.{node} {path}"),
            format!("then: twinadm replace-disk {label} {}", quoted(&disk)),
            format!("or have a disk created: twinadm replace-disk {label} --pool PLACE"),
        ]))
    }

    /// Refuses a new disk in clear text for an encrypted one. `wanted` is the resource with the new paths.
    fn check_encryption(
        &self,
        known: &ResourceStatus,
        wanted: &ResourceConfig,
    ) -> Result<(), ErrorReport> {
        if self.arguments.decrypt.yes_decrypt {
            return Ok(());
        }
        let (context, peer) = (self.hosts.context, &self.hosts.peer);
        let volumes = wanted.volumes.iter();
        for volume in volumes.filter(|volume| is_selected(volume, self.number)) {
            let new = &volume.replica(self.hosts.node).disk;
            if disk_encryption::of_place(new) == Some(true) {
                continue;
            }
            let attached = known.volumes.iter().find(|own| own.volume == volume.id.0);
            let old = attached.and_then(|own| own.disk_path.as_deref().map(Path::new));
            // If the path is unchanged, it leads to the new disk by now, and tells nothing about the old one.
            let old = old
                .filter(|old| old != new)
                .and_then(disk_encryption::of_disk);
            let cipher =
                cipher_of_replaced(old, || cipher_of_replica(context, peer, &wanted.name))?;
            check_stays_encrypted(context, &wanted.name, cipher, [Location::here(new)])?;
        }
        Ok(())
    }

    /// Refuses unless the old replica may be given up now, according to this node and to the peer. Returns which
    /// existing metadata `create-md` may overwrite.
    fn check_may_give_up(&self) -> Result<Forget, ErrorReport> {
        let (Hosts { here, peer, .. }, name) = (&self.hosts, &self.listed.name);
        let known = self.hosts.status_on(here, name)?;
        if known.view.is_none() || known.peers.is_empty() {
            // This node does not know which replicas are in sync, so only metadata that never held data may be
            // overwritten.
            return Ok(Forget::Blank);
        }
        // The view, the voters' agreed list of in-sync replicas, may still list a dead peer. So ask the peer itself.
        let theirs = self.hosts.status_on(peer, name).ok();
        let is_split_brain = have_diverged(&known, theirs.as_ref(), &self.old);
        check_peer_has_all(&known, here, peer, theirs.as_ref(), is_split_brain)?;
        if is_split_brain {
            check_discard(name, here, peer, &self.old)?;
        }
        Ok(Forget::Own)
    }
}

fn disk_paths(status: &ResourceStatus) -> impl Iterator<Item = &str> {
    let volumes = status.volumes.iter();
    volumes.filter_map(|volume| volume.disk_path.as_deref())
}

/// Whether `disk` is in use and up to date. Then the other node's failing disk may be meant. Pure.
fn is_in_use_and_current(known: &ResourceStatus, disk: &cli::NodeDisk) -> bool {
    let mut volumes = known.volumes.iter();
    volumes.any(|volume| {
        let path = volume.disk_path.as_ref().map(PathBuf::from);
        volume.disk == Some(DiskState::UpToDate) && path.as_ref() == Some(&disk.path)
    })
}

/// Whether the replica is in use, and all its disks are up to date. Pure.
fn is_current(status: &ResourceStatus) -> bool {
    let up_to_date = |volume: &VolumeStatus| volume.disk == Some(DiskState::UpToDate);
    !status.volumes.is_empty() && status.volumes.iter().all(up_to_date)
}

/// Whether the replica is being filled, or is up to date without read errors or a split brain, and none of the
/// node's `problems` advises a new disk for it. Pure.
fn is_sound(status: &ResourceStatus, problems: &[Problem]) -> bool {
    let is_of_disk = |problem: &Problem| {
        matches!(problem.id, Code::DiskDead | Code::DiskSlow)
            && problem.resource.as_ref() == Some(&status.name)
    };
    let works = |volume: &VolumeStatus| match volume.disk {
        // An inconsistent disk is still being filled by the resync.
        Some(DiskState::Inconsistent) => true,
        Some(DiskState::UpToDate) => volume
            .statistics
            .is_none_or(|counted| counted.read_errors == 0),
        _ => false,
    };
    status.up
        && status.volumes.iter().all(works)
        && !problems.iter().any(is_of_disk)
        && !status.peers.iter().any(|peer| peer.diverged)
}

/// Refuses if the daemon did not take the new path from the files: it would attach the old disk with the new metadata.
fn check_new_paths_loaded(name: &str, changes: &[ConfigChange]) -> Result<(), ErrorReport> {
    let is_kept = |change: &&ConfigChange| {
        let waits = [
            ChangeEffect::WaitsForReplaceDisk,
            ChangeEffect::WaitsForDown,
        ];
        (change.key.ends_with(".disk") || change.key.ends_with(".meta"))
            && waits.contains(&change.effect)
    };
    let Some(kept) = changes.iter().find(is_kept) else {
        return Ok(());
    };
    let what = format!("the new disk of {name} is not used yet");
    let why = format!(
        "the daemon still has the old {}: another command is changing {name}",
        kept.key
    );
    Err(Code::OrderUnderWay.error(what, why))
}

/// Asks for confirmation before a disk that works and is up to date is given up.
fn confirm_working_disk(
    hosts: &Hosts<'_>,
    known: &ResourceStatus,
    disk: &cli::NodeDisk,
) -> Result<(), ErrorReport> {
    let (name, text) = (&known.name, disk.text());
    let question = format!("{text} works; give up its copy of {name}");
    if !is_in_use_and_current(known, disk) || hosts.context.agrees(&question) {
        return Ok(());
    }
    let peer = &hosts.peer;
    let volumes = hosts.status_on(peer, name).map(|theirs| theirs.volumes);
    let mut counted = volumes.iter().flatten().filter_map(|disk| disk.statistics);
    let fails = match counted.any(|disk| disk.read_errors > 0) {
        true => ", whose disk has had read errors",
        false => "",
    };
    let what = format!("{text} is not given up: it works, and is up to date");
    let why = format!("until everything is copied again, the only copy would be on {peer}{fails}");
    Err(Code::NeedsYes
        .error(what, why)
        .next(format!(
            "if the disk of {peer} is meant, on {peer}: twinadm replace-disk {name} {peer}:DISK"
        ))
        .next("if this one is meant: repeat the command with --yes"))
}

/// The replica that is given up.
struct OldReplica {
    /// What its metadata say about its data, if they can be read.
    replica: Option<DataSummary>,
    /// How many bytes may be lost of what only this replica has.
    yes_discard: Option<u64>,
    /// The command line, for advice that repeats it.
    command: String,
}

/// Whether there is a split brain: the replicas were served separately, so the old one may hold writes that the peer
/// never had. Either node may report it, or the ids of their data histories (`data_generation`) differ.
fn have_diverged(
    known: &ResourceStatus,
    theirs: Option<&ResourceStatus>,
    old: &OldReplica,
) -> bool {
    let summary = old.replica.as_ref();
    let own = summary.and_then(|summary| summary.data_generation.as_ref());
    let other = theirs.and_then(|status| status.data_generation.as_ref());
    let mut peers = [known].into_iter().chain(theirs).flat_map(|own| &own.peers);
    peers.any(|peer| peer.diverged)
        || matches!((own, other), (Some(own), Some(other)) if own != other)
}

/// After a split brain: refuses unless `--yes-discard` covers all bytes that only the old replica has. If its metadata
/// are unreadable, `u64::MAX` stands for all of its data.
fn check_discard(name: &str, here: &str, peer: &str, old: &OldReplica) -> Result<(), ErrorReport> {
    let bytes = old
        .replica
        .as_ref()
        .map_or(u64::MAX, |replica| replica.marked_bytes);
    if bytes == 0 || old.yes_discard.is_some_and(|most| bytes <= most) {
        return Ok(());
    }
    let size = match bytes {
        u64::MAX => "all".to_owned(),
        bytes => size_text(bytes),
    };
    let what = format!("the disk of {name} on {here} is not given up");
    let why = format!(
        "{here} and {peer} have different histories, and {here} holds {size} that {peer} may never have had"
    );
    Err(Code::WouldDiscard
        .error(what, why)
        .next(format!("look first: twinadm split-brain show {name}"))
        .next(format!(
            "discard them: {} --yes-discard={size}",
            old.command
        )))
}

/// Refuses if, as far as is known, no other node has what the old replica holds. `theirs`: the peer's own status, if
/// it answers. `is_split_brain`: the replicas refuse each other, so they will not connect.
fn check_peer_has_all(
    known: &ResourceStatus,
    here: &str,
    peer: &str,
    theirs: Option<&ResourceStatus>,
    is_split_brain: bool,
) -> Result<(), ErrorReport> {
    let name = &known.name;
    let what = format!("the disk of {name} on {here} is not given up");
    if !known.in_sync.iter().any(|node| node == peer) {
        return Err(only_copy_error(known, what, peer));
    }
    let again = "then run the command again";
    let connected = known.connected_peer().is_some();
    let Some(theirs) =
        theirs.filter(|theirs| theirs.up && (connected || is_split_brain || !known.up))
    else {
        let why =
            format!("{peer} is not connected, so it is not known whether its copy still exists");
        return Err(Code::NodeUnreachable
            .error(what, why)
            .next(format!("on {peer}: twinadm up {name}"))
            .next(again));
    };
    if !is_current(theirs) {
        let why = format!("{peer} has no disk that is up to date: there may be no other copy");
        return Err(Code::LastGoodCopy
            .error(what, why)
            .next(format!("on {peer}: twinadm status {name}"))
            .next(again));
    }
    // Under protocol A, acknowledged writes may be on the Primary's disk alone; `detach` waits until they are not.
    let ahead = known.protocol == ReplicationProtocol::A
        && known.role != Some(Role::Primary)
        && theirs.view_primary.as_deref() == Some(here);
    if ahead {
        let why =
            format!("{here} was the last Primary, and with protocol A {peer} may lack writes");
        return Err(Code::LastGoodCopy
            .error(what, why)
            .next(format!("twinadm primary {name} --node {peer}"))
            .next(again));
    }
    Ok(())
}

/// The refusal to give up the only up-to-date replica, with advice for a working and for a lost disk.
fn only_copy_error(known: &ResourceStatus, what: String, peer: &str) -> ErrorReport {
    let name = &known.name;
    let volumes = known.peer_volumes();
    let missing: u64 = volumes.filter_map(|own| own.out_of_sync_bytes).sum();
    let lacks = match missing {
        0 => "the latest writes".to_owned(),
        bytes => format!("at least {}", twinblk_api::text::size(bytes)),
    };
    let why = format!("it is the only up-to-date copy: {peer} lacks {lacks}");
    // No node is promoted, not even by force, while another one serves.
    let first = match known.role {
        Some(Role::Primary) => format!("twinadm secondary {name}, and then "),
        _ => String::new(),
    };
    // Nothing is copied from a replica that is down.
    let up = match known.up {
        true => String::new(),
        false => format!("twinadm up {name} && "),
    };
    Code::OnlyCopyMissing.error(what, why)
        .next(format!(
            "if the old disk still works, let {peer} catch up first: {up}twinadm wait-sync {name}"
        ))
        .next(format!(
            "if the old disk is lost permanently, or cannot be read in some place: {first}see what force would lose: \
             twinadm primary {name} --force --node {peer}"
        ))
}

#[cfg(test)]
mod tests {
    use replicator::types::ConnectionState;

    use super::*;
    use crate::render::samples::{down, healthy};

    /// The id of the refusal if the peer reports `theirs`; `None` if nothing is refused.
    fn refusal(known: &ResourceStatus, theirs: Option<&ResourceStatus>) -> Option<Code> {
        let checked = check_peer_has_all(known, "kvm-a", "kvm-b", theirs, false);
        checked.err().map(|report| report.id)
    }

    #[test]
    fn a_disk_is_given_up_only_beside_a_peer_that_has_everything_now() {
        let known = healthy().resources.remove(1);
        let mut theirs = known.clone();
        assert_eq!(refusal(&known, Some(&theirs)), None);
        // After `down` there is no connection to judge by.
        assert_eq!(refusal(&down(), Some(&theirs)), None);
        let unreachable = Code::NodeUnreachable;
        assert_eq!(refusal(&known, None), Some(unreachable));
        assert_eq!(refusal(&down(), Some(&down())), Some(unreachable));
        let mut cut_off = known.clone();
        cut_off.peers[0].connection = ConnectionState::Connecting;
        assert_eq!(refusal(&cut_off, Some(&theirs)), Some(unreachable));
        let mut alone = known.clone();
        alone.in_sync = vec!["kvm-a".to_owned()];
        let only_copy = Code::OnlyCopyMissing;
        assert_eq!(refusal(&alone, Some(&theirs)), Some(only_copy));
        theirs.volumes[0].disk = Some(DiskState::Failed);
        let last = Code::LastGoodCopy;
        assert_eq!(refusal(&known, Some(&theirs)), Some(last));
    }

    #[test]
    fn a_disk_works_while_it_is_in_use_and_up_to_date() {
        let mut known = healthy().resources.remove(1);
        let disk = |path: &str| cli::NodeDisk {
            node: "kvm-a".to_owned(),
            path: path.into(),
        };
        known.volumes[0].disk_path = Some("/dev/vg0/vm-web".to_owned());
        assert!(is_in_use_and_current(&known, &disk("/dev/vg0/vm-web")));
        assert!(!is_in_use_and_current(&known, &disk("/dev/vg0/new")));
        known.volumes[0].disk = Some(DiskState::Failed);
        assert!(!is_in_use_and_current(&known, &disk("/dev/vg0/vm-web")));
    }

    #[test]
    fn a_new_disk_is_replaced_again_if_it_fails_or_diverges() {
        let mut known = healthy().resources.remove(1);
        let slow = |name: &str| [Problem::new(Code::DiskSlow, "it is slow").about(name)];
        assert!(!is_sound(&known, &slow(&known.name)) && is_sound(&known, &slow("other")));
        let is_sound = |known: &ResourceStatus| is_sound(known, &[]);
        assert!(is_sound(&known) && !is_sound(&down()));
        known.volumes[0].disk = Some(DiskState::Failed);
        assert!(!is_sound(&known));
        known.volumes[0].disk = Some(DiskState::Inconsistent);
        assert!(is_sound(&known));
        known.peers[0].diverged = true;
        assert!(!is_sound(&known));
    }

    #[test]
    fn a_resource_is_served_while_its_disk_is_replaced() {
        let disk = cli::NodeDisk {
            node: "kvm-a".to_owned(),
            path: "/dev/vg1/new".into(),
        };
        let first = |serves| plan(serves)[0].text("vm-web", &disk);
        assert_eq!(first(true), "vm-web: detach on kvm-a");
        assert_eq!(first(false), "vm-web: down on kvm-a");
    }

    /// Story: another command holds the resource while `replace-disk` has the files read.
    #[test]
    fn no_metadata_are_made_for_a_disk_that_the_daemon_does_not_take() {
        let check = |key: &str, effect| {
            let change = ConfigChange {
                key: key.to_owned(),
                from: None,
                to: None,
                effect,
            };
            check_new_paths_loaded("vm-web", &[change]).is_ok()
        };
        let (disk, meta) = ("vm-web.volume[0].disk", "vm-web.volume[0].meta");
        assert!(check(disk, ChangeEffect::Live) && check(meta, ChangeEffect::Live));
        assert!(!check(disk, ChangeEffect::WaitsForReplaceDisk));
        assert!(!check(meta, ChangeEffect::WaitsForDown));
        assert!(
            check("vm-web.forward", ChangeEffect::WaitsForDown),
            "no disk"
        );
    }

    #[test]
    fn what_only_this_replica_has_is_given_up_only_by_its_size() {
        let mut old = OldReplica {
            replica: Some(DataSummary {
                id: String::new(),
                data_generation: Some("1".to_owned()),
                marked_bytes: 8 << 20,
            }),
            yes_discard: None,
            command: "twinadm replace-disk vm-web kvm-a:/dev/x".to_owned(),
        };
        let (known, mut theirs) = (down(), healthy().resources.remove(1));
        // An older daemon does not report its data generation.
        assert!(!have_diverged(&known, Some(&theirs), &old));
        theirs.data_generation = Some("1".to_owned());
        assert!(!have_diverged(&known, Some(&theirs), &old));
        theirs.data_generation = Some("2".to_owned());
        assert!(have_diverged(&known, Some(&theirs), &old));
        for (said, is_enough) in [(None, false), (Some(8 << 19), false), (Some(8 << 20), true)] {
            old.yes_discard = said;
            let checked = check_discard("vm-web", "kvm-a", "kvm-b", &old);
            let report = match checked {
                Ok(()) => {
                    assert!(is_enough, "{said:?}");
                    continue;
                }
                Err(report) => report,
            };
            assert!(
                !is_enough && report.next[1].ends_with("--yes-discard=8MiB"),
                "{report:?}"
            );
        }
    }

    #[test]
    fn under_protocol_a_the_last_primary_is_ahead_until_another_one_serves() {
        let mut known = down();
        known.protocol = ReplicationProtocol::A;
        let mut theirs = healthy().resources.remove(1);
        let last = Code::LastGoodCopy;
        assert_eq!(refusal(&known, Some(&theirs)), Some(last));
        theirs.view_primary = Some("kvm-b".to_owned());
        assert_eq!(refusal(&known, Some(&theirs)), None);
    }

    #[test]
    fn unknown_never_permits_giving_up_a_replaced_disk() {
        test_common::assert_unknown_never_permits(|[is_in_view, is_up, is_up_to_date]| {
            let mut known = healthy().resources.remove(1);
            let mut theirs = known.clone();
            match is_in_view {
                Some(true) => {}
                Some(false) => known.in_sync.retain(|node| node == "kvm-a"),
                None => known.in_sync.clear(),
            }
            theirs.up = is_up != Some(false);
            theirs.volumes[0].disk = is_up_to_date.map(|is_up_to_date| match is_up_to_date {
                true => DiskState::UpToDate,
                false => DiskState::Outdated,
            });
            refusal(&known, is_up.map(|_| &theirs)).is_none()
        });
    }
}
