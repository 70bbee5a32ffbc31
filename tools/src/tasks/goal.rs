//! Finds out whether an interrupted task has reached its goal anyway, so that its warning can go away.
//!
//! A task is a long command with a durable record, and counts as interrupted until the command is repeated. But the
//! work may complete in another way. For example, `volume add --attach` fails because the running guest has no free
//! port; at its next boot, perhaps on the other host, the guest has the disk. So the daemons of both hosts periodically
//! run [`check`] in a twinadm worker process, and close the task if it prints `Done`.
//!
//! The goal is derived from the command line in the record. A host that cannot verify all of the goal answers no.

use std::ffi::OsString;
use std::path::Path;

use replicator::types::{DiskState, VolumeId};
use twinblk_api::{Reply, ResourceStatus, TaskRecord, exit};
use twinblk_host::config::ResourceConfig;
use twinblk_host::libvirt::{Xml, if_defined};
use twinblk_host::qemu_disks::smaller_nodes;
use twinblk_host::rpc;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::definition::{Inventory, Source, WritableDisk, allows_snapshots};

use super::config::{apply, set};
use super::guest::defined::is_export_of;
use super::guest::libvirt_table;
use super::hosts::Hosts;
use super::provision::known;
use super::provision::mirrored::{Mirrored, VOLUME_KEY};
use super::provision::relocation::NodePool;
use super::resource::is_in_sync;
use super::{old_disks, protect, resize, snapshot, task, transport};
use crate::cli::selector::VolumeName;
use crate::cli::{
    self, Command, CommandLine, GuestSubcommand, NodeSubcommand, SnapshotVerb, VolumeSubcommand,
};
use crate::client;
use crate::context::{Context, Failure};

/// Whether a goal is reached. An error means that this is unknown.
type Holds = Result<bool, Failure>;

/// Runs in the worker process for a [`Job::CheckGoal`](twinblk_api::Job::CheckGoal). Prints `Reply::Done` if the goal
/// of `task` is reached, and nothing otherwise.
pub(super) fn check(context: &Context, task: &TaskRecord) -> Result<u8, Failure> {
    let words = std::iter::once("twinadm").chain(task.command.iter().map(String::as_str));
    let line = cli::help::parse_as::<CommandLine>(&Vec::from_iter(words.map(OsString::from)));
    let goal = Goal {
        hosts: Hosts::find(context, "tasks")?,
        task,
        name: &task.resource,
    };
    if let Ok(line) = line
        && goal.holds(&line.command)?
    {
        let (changed, message) = (false, format!("the goal of task {} holds", task.id));
        context.put_json(&Reply::Done { changed, message }, true)?;
    }
    Ok(exit::OK)
}

/// Compares the present state of the cluster with what one task was to achieve.
struct Goal<'a> {
    hosts: Hosts<'a>,
    task: &'a TaskRecord,
    /// The name of the task's resource.
    name: &'a str,
}

impl Goal<'_> {
    /// Whether the effect of `command` is in place. A command without a check here never counts as finished.
    fn holds(&self, command: &Command) -> Holds {
        let context = self.hosts.context;
        match command {
            Command::Create(cli::CreateArgs { new, .. }) => {
                self.check_and_commit_disks(|now| Ok(now.size_of(VolumeId(0)) >= new.size))
            }
            Command::Adopt(old) => self.check_and_commit_disks(|now| {
                let mut replicas = now.resource.volumes.iter().flat_map(|own| &own.replicas);
                Ok(replicas.any(|replica| replica.disk == Path::new(&old.source.path)))
            }),
            Command::Volume(VolumeSubcommand::Add(new)) => {
                self.check_and_commit_disks(|now| self.is_added(now, new))
            }
            Command::ReplaceDisk(new) => {
                self.check_and_commit_disks(|now| self.is_replaced(&now.resource, new))
            }
            Command::Volume(VolumeSubcommand::Del(old)) => {
                self.is_deleted(old.volume.volume.unwrap_or(0))
            }
            Command::Resize(new) => match new.size {
                Some(size) => self.has_grown(new, size),
                None => self.dry_run_finds_no_work(|dry| resize::resize(dry, new)),
            },
            Command::Remove(_) => self.is_removed(),
            Command::UndoResync(_) => {
                // The last change that `undo-resync` makes to the restored replica is to mark it as outdated.
                let status = self.hosts.status_on(&self.task.node, self.name)?;
                let disk = status.volumes.first().and_then(|volume| volume.disk);
                Ok(disk == Some(DiskState::Outdated))
            }
            Command::Snapshot(SnapshotVerb::Create(new)) => self.has_snapshot(&new.snapshot.name),
            Command::Snapshot(SnapshotVerb::Remove(old)) => {
                let all = snapshot::list(context, self.name)?;
                Ok(all.away.is_empty() && all.named(&old.name).next().is_none())
            }
            Command::Set(keys) => self.dry_run_finds_no_work(|dry| set::set(dry, keys)),
            Command::Apply(files) => self.dry_run_finds_no_work(|dry| apply::apply(dry, files)),
            Command::Node(NodeSubcommand::Replace(_)) => self.is_node_replaced(),
            // The rolling restart is complete if every daemon has started since the task began.
            Command::Reexec(_) => Ok(self.hosts.config.nodes.iter().all(|node| {
                let began = std::time::Duration::from_millis(self.task.started_unix_millis);
                let daemon = client::send(context, Some(&node.name), rpc::version());
                daemon.is_ok_and(|daemon| daemon.started > began.as_secs_f64())
            })),
            Command::Guest(verb) => self.holds_for_guest(verb),
            _ => Ok(false),
        }
    }

    /// Like [`Self::holds`], for the `guest` commands. None is finished while a disk that the guest has left is still
    /// to be renamed.
    fn holds_for_guest(&self, verb: &GuestSubcommand) -> Holds {
        match verb {
            _ if old_disks::are_pending(self.task, self.is_local_task())? => Ok(false),
            GuestSubcommand::Protect(_) => self.check_and_commit_disks(|_| self.is_protected()),
            GuestSubcommand::Release(old) if self.is_local_task() => {
                for target in protect::copied_disks(self.task)? {
                    if !self.has_disk(&old.domain, |disk| disk.target == target)? {
                        return Ok(false);
                    }
                }
                let now = self.mirrored()?;
                self.on_both(|node| {
                    // The release is complete once neither daemon manages the guest, and no volume has a user.
                    let is_unused = |id| now.users_of(node, id).is_ok_and(|users| users.is_empty());
                    Ok(self.hosts.status_on(node, self.name)?.guest.is_none()
                        && now.resource.row().disk_ids().all(is_unused))
                })
            }
            // The command deletes the peer's definition first, so it is enough to check this host's, and the resource.
            GuestSubcommand::Delete(old) => {
                let defined = if_defined(self.hosts.domain(&old.domain).xml(Xml::Next));
                Ok(matches!(defined, Ok(None)) && self.is_removed()?)
            }
            GuestSubcommand::Transport(new) => match self.protected_domain() {
                Some(domain) => Ok(
                    transport::transport(&self.dry_run_context(), new)? == exit::OK
                        && self.sends_definition_to_peer(domain)?,
                ),
                None => self.dry_run_finds_no_work(|dry| transport::transport(dry, new)),
            },
            GuestSubcommand::MigrateIn(copy) if self.runs_here(&copy.into.disk.domain) => {
                let old = &copy.into.disk;
                let number = VolumeName::parse(&copy.into.resource)?.number;
                self.has_disk(&old.domain, |disk| {
                    disk.target == old.target
                        && has_twinblk_settings(disk)
                        && self.is_volume(disk, number.unwrap_or(0))
                })
            }
            GuestSubcommand::MigrateOut(copy) if self.runs_here(&copy.to.disk.domain) => {
                let old = &copy.to.disk;
                let new = Some(Source::Path(copy.to.path.display().to_string()));
                self.has_disk(&old.domain, |disk| {
                    disk.target == old.target && disk.source == new
                })
            }
            _ => Ok(false),
        }
    }

    /// Whether neither the local files nor the two daemons know the resource any more.
    fn is_removed(&self) -> Holds {
        // A record without data means that `remove` has erased no replica yet, or that `guest delete` was not
        // confirmed.
        Ok(self.is_local_task()
            && !self.task.data.is_empty()
            && self.hosts.config.resource(self.name).is_none()
            && self.on_both(|node| Ok(known(self.hosts.context, self.name, node)?.is_none()))?)
    }

    /// Whether the new volume exists with its size and, with `--attach`, is a disk of the guest on both hosts.
    fn is_added(&self, now: &Mirrored, new: &cli::VolumeAddArgs) -> Holds {
        let number = new.volume.volume.or(task::data_of(self.task, VOLUME_KEY)?);
        let number =
            number.filter(|number| now.size_of(VolumeId(*number)) >= new.size.unwrap_or(1));
        Ok(match (number, self.protected_domain()) {
            // Only the task's own host closes it: an older daemon there would not tell a repeated command which volume
            // was added.
            (Some(_), _) if !new.attach => self.is_local_task(),
            (Some(number), Some(domain)) if now.primary == self.hosts.here => {
                self.has_disk(domain, |disk| self.is_volume(disk, number))?
                    && self.sends_definition_to_peer(domain)?
            }
            _ => false,
        })
    }

    /// Whether the volume is gone from the resource's list of volumes (its `row`), and neither host still refers to it.
    fn is_deleted(&self, number: u16) -> Holds {
        let (now, volume) = (self.mirrored()?, VolumeId(number));
        Ok(now.resource.row().index_of(volume).is_none()
            && self.on_both(|node| Ok(!now.use_of(node, volume)?.is_named))?)
    }

    /// Whether the volume has the new size and, with `--extend`, a running guest sees that size. Only the Primary can
    /// tell.
    fn has_grown(&self, new: &cli::Resize, size: u64) -> Holds {
        let (now, number) = (self.mirrored()?, new.resource.volume.unwrap_or(0));
        if now.size_of(VolumeId(number)) < size || now.primary != self.hosts.here {
            return Ok(false);
        }
        let guest = self.hosts.status_on(&now.primary, self.name)?.guest;
        let has_process = guest.is_some_and(|guest| !guest.service && guest.pid.is_some());
        Ok(match libvirt_table(&now.resource) {
            _ if !new.extend => true,
            None => !has_process,
            Some(table) => {
                // Ask libvirt, since a daemon that has just started does not know the guest's process yet.
                let domain = self.hosts.domain(&table.domain);
                matches!(domain.condition(), Ok(Condition::Off))
                    || smaller_nodes(&domain, &self.exports(number), size)
                        .is_ok_and(|all| all.is_empty())
            }
        })
    }

    /// Whether the configuration (`listed`) names the new disk, and the local daemon has attached exactly the
    /// configured disks.
    fn is_replaced(&self, listed: &ResourceConfig, new: &cli::ReplaceDiskArgs) -> Holds {
        let (config, node) = (&self.hosts.config, self.hosts.node);
        let disks = || listed.data_disks(node);
        // With `--pool`, the record holds only the number of the attempt, from which the new disks' names are derived.
        let attempt = self.task.data.values().find_map(|text| text.parse().ok());
        let is_listed = match (&new.disk, new.pool.as_ref().zip(attempt)) {
            (Some(disk), _) => disks().any(|path| *path == disk.path),
            (None, Some((pool, attempt))) => {
                let number = VolumeName::parse(&new.resource)?.number;
                NodePool::new(config, node, pool)?.relocated(listed, number, attempt) == *listed
            }
            (None, None) => false,
        };
        let attached = self.hosts.status_on(&self.hosts.here, self.name)?.volumes;
        let attached = attached.iter().map(|volume| volume.disk_path.as_deref());
        Ok(self.is_local_task() && is_listed && attached.eq(disks().map(|path| path.to_str())))
    }

    /// Whether both hosts have a usable copy of the same snapshot.
    fn has_snapshot(&self, name: &str) -> Holds {
        let all = snapshot::list(self.hosts.context, self.name)?;
        let usable = all.named(name).filter(|(_, copy)| copy.state.is_usable());
        let is_whole =
            matches!(Vec::from_iter(usable)[..], [(_, one), (_, other)] if one.id == other.id);
        // If a volume has checksums, the command also verifies the copies, and nothing here shows that it did.
        let volumes = self.hosts.status_on(&self.hosts.here, self.name)?.volumes;
        Ok(is_whole && volumes.iter().all(|volume| !volume.integrity))
    }

    /// Whether the new node, which the task's `subject` names, answers and is a full member: all replicas are in sync,
    /// no node lacks its vote, each Primary's guest state has been copied to its peer, and nothing blocks a takeover.
    fn is_node_replaced(&self) -> Holds {
        let context = self.hosts.context;
        client::orders::snapshot(&context.at(&self.task.subject), None)?;
        self.on_both(|node| {
            let status = client::orders::snapshot(&context.at(node), None)?;
            let is_whole = |own: &ResourceStatus| {
                let mut state_copies = own.guest.iter().flat_map(|guest| &guest.state_copy);
                is_in_sync(own)
                    && own.without_vote.is_empty()
                    && state_copies.all(|copy| copy.current || !own.is_primary())
            };
            let mut others = status.cluster.other_nodes.iter();
            Ok(status.resources.iter().all(is_whole)
                && others.all(|other| other.takeover_blockers.is_empty()))
        })
    }

    /// Whether all writable disks of the guest, now and at its next start, are volumes of the resource, libvirt's
    /// autostart is off, both daemons manage the guest, and the peer has its definition.
    fn is_protected(&self) -> Holds {
        let Some(domain) = self.protected_domain() else {
            return Ok(false);
        };
        let guest = self.hosts.domain(domain).describe()?;
        let is_replicated = |disk: &WritableDisk| {
            let mut source = disk.source.iter();
            disk.mirror.is_none() && source.any(|source| is_export_of(source, self.name))
        };
        let is_defined = |disk: &WritableDisk| {
            is_replicated(disk)
                && has_twinblk_settings(disk)
                && (disk.is_vhost_user || !allows_snapshots(&guest.editable_xml, &disk.target))
        };
        Ok(!guest.autostarts
            && Inventory::of(&guest.live_xml)
                .is_ok_and(|live| live.disks.iter().all(is_replicated))
            && Inventory::of(&guest.editable_xml)
                .is_ok_and(|next| next.disks.iter().all(is_defined))
            && self.on_both(|node| Ok(self.hosts.status_on(node, self.name)?.guest.is_some()))?
            && self.sends_definition_to_peer(domain)?)
    }

    /// Checks the goal of a task that creates disks. If it is reached, this also removes the disks' "new" marks, which
    /// would let a repeated command overwrite them.
    fn check_and_commit_disks(&self, holds: impl FnOnce(&Mirrored) -> Holds) -> Holds {
        let now = self.mirrored()?;
        Ok(holds(&now)? && now.commit_disks().is_ok())
    }

    /// Checks the goal of a command whose `--dry-run` lists all remaining work: it is reached if the dry run finds
    /// none. Only the host that ran the task can tell.
    fn dry_run_finds_no_work(&self, verb: impl FnOnce(&Context) -> Result<u8, Failure>) -> Holds {
        Ok(self.is_local_task() && verb(&self.dry_run_context())? == exit::OK)
    }

    /// Whether the guest has such a disk now, and at its next start.
    fn has_disk(&self, domain: &str, matches: impl Fn(&WritableDisk) -> bool) -> Holds {
        let has = |which| -> Holds {
            let xml = self.hosts.domain(domain).xml(which)?;
            Ok(Inventory::of(&xml).is_ok_and(|all| all.disks.iter().any(&matches)))
        };
        Ok(has(Xml::Live)? && has(Xml::Next)?)
    }

    /// Has the daemon send the guest's definition to the peer. Succeeds only on the Primary, once the peer has
    /// confirmed it.
    fn sends_definition_to_peer(&self, domain: &str) -> Holds {
        Ok(self.hosts.send_state(self.name, domain).map(|()| true)?)
    }

    fn is_volume(&self, disk: &WritableDisk, number: u16) -> bool {
        matches!(&disk.source, Some(Source::Export { name, .. }) if self.exports(number).contains(name))
    }

    /// The NBD export names of a volume. Volume 0 is also exported under the bare name of the resource.
    fn exports(&self, number: u16) -> Vec<String> {
        let short = (number == 0).then(|| self.name.to_owned());
        let long = format!("{}/{number}", self.name);
        short.into_iter().chain([long]).collect()
    }

    /// The resource's libvirt domain, if twinblk replicates its definition.
    fn protected_domain(&self) -> Option<&str> {
        let table = libvirt_table(self.hosts.config.resource(self.name)?)?;
        table.replicate_state.then_some(&table.domain)
    }

    fn on_both(&self, holds: impl Fn(&str) -> Holds) -> Holds {
        Ok(holds(&self.hosts.here)? && holds(&self.hosts.peer)?)
    }

    /// Whether the task is this host's, and the guest runs here. Only a running guest proves that a disk copy is
    /// complete; an edited definition does not.
    fn runs_here(&self, domain: &str) -> bool {
        let domain = self.hosts.domain(domain);
        self.is_local_task() && domain.condition().is_ok_and(|now| now.runs())
    }

    fn is_local_task(&self) -> bool {
        self.task.node == self.hosts.here
    }

    /// Reads the resource from the files and both daemons. Fails unless it is served with both replicas in sync.
    fn mirrored(&self) -> Result<Mirrored, Failure> {
        Mirrored::read(self.hosts.context, self.name, "the task is not finished")
    }

    fn dry_run_context(&self) -> Context {
        Context {
            dry_run: true,
            ..self.hosts.context.clone()
        }
    }
}

/// Whether twinblk has written the disk's driver settings. After a pivot (QEMU's switch to a copy), libvirt updates
/// only the source in the definition.
fn has_twinblk_settings(disk: &WritableDisk) -> bool {
    disk.has_error_policy || disk.is_vhost_user
}
