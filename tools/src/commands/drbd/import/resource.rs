//! For `import-drbd`: translates one DRBD resource into the text of its TOML file, a [`Draft`]. Does no I/O.
//!
//! The volumes keep their backing disks and the sizes of their DRBD devices. twinblk's metadata get a place of their
//! own, so that DRBD's stay intact and the user can go back. Each choice adds a note to the import's report; a resource
//! that cannot be translated gives an [`ImportBlocker`].
//!
//! [`Pair`] names the cluster's two data nodes and its arbitrator. [`Facts`] are the device sizes that were read from
//! this machine's disks or given with `--size`.

use replicator::meta::MetaOptions;
use replicator::meta::activity_log::SLOTS_ELASTIC;
use replicator::types::ReplicationProtocol;
use twinblk_host::config::canonical::{Value, key_text, toml_text};
use twinblk_host::config::{duration_text, name_fault, size_text};
use twinblk_host::lvm;

use super::notes::ImportOutcome;
use super::options::{Options, ResourceOptions};
use super::pair::{Pair, data_hosts, is_on};
use super::translate::{Facts, ImportBlocker, Size, Sizes};
use crate::drbd::model::{Host, MetaDisk, Resource};
use crate::drbd::statement::Word;
use crate::tasks::replica::beside::{MetadataPlace, place};

/// What LINSTOR writes for the disk of every host but the one that has the file.
const PLACEHOLDER: &str = "/dev/drbd/this/is/not/used";

/// Directories of drivers in /dev, whose devices have paths like those of logical volumes.
const DRIVERS: [&str; 6] = ["bcache", "cciss", "etherd", "ida", "mpath", "rbd"];

/// A resource that can be imported, unless it conflicts with others.
pub(super) struct Draft<'d> {
    pub(super) resource: &'d Resource,
    pub(super) options: ResourceOptions<'d>,
    /// The text of its file.
    pub(super) text: String,
    /// Its disks, each with the index of its node.
    pub(super) disks: Vec<(usize, &'d str)>,
    /// Names of nodes, each with a command that creates the place for the metadata there.
    pub(super) commands: Vec<(String, String)>,
    /// Lines of the report that are not about options: verdict, what, why.
    pub(super) notes: Vec<(ImportOutcome, String, String)>,
    hosts: [&'d Host; 2],
}

/// One of its volumes in the new configuration.
struct Volume {
    /// Its number in DRBD's files.
    number: u16,
    /// Its number in twinblk's files, where the first volume is 0.
    id: u16,
    size: Option<u64>,
}

impl<'d> Draft<'d> {
    /// Translates `resource`. Fails if it is on other hosts than `pair`, or its name, disks or sizes cannot be used.
    pub(super) fn new(
        resource: &'d Resource,
        options: &Options<'d>,
        pair: Option<&Pair>,
        facts: &Facts,
    ) -> Result<Self, ImportBlocker> {
        let (name, at) = (&resource.name.text, resource.name.at);
        let own = pair.filter(|pair| is_on(resource, &pair.nodes));
        let Some((pair, hosts)) = own.zip(data_hosts(resource)) else {
            let nodes = pair
                .map(|pair| pair.nodes.join(" and "))
                .unwrap_or_default();
            let why = format!(
                "the data nodes of this cluster are {nodes}: import it into a cluster of its own"
            );
            return Err(ImportBlocker::new("other hosts", why, at));
        };
        if !hosts[0].volumes.keys().eq(hosts[1].volumes.keys()) {
            return Err(ImportBlocker::new(
                "its volumes",
                "they are not the same on both hosts",
                at,
            ));
        }
        if let Some(why) = name_fault(name) {
            return Err(ImportBlocker::new("its name", why, at));
        }
        let mut draft = Self {
            resource,
            options: ResourceOptions::of(options),
            text: format!("[resource.{}]\n", key_text(name)),
            disks: Vec::new(),
            commands: Vec::new(),
            notes: Vec::new(),
            hosts,
        };
        let volumes = draft.volumes(&facts.sizes)?;
        draft.write_options();
        for volume in &volumes {
            let disks = draft.disks_of(volume.number)?;
            draft.write_volume(volume, disks);
            if volume.id == 0 {
                draft.write_replica(&volumes, disks, facts);
            }
        }
        draft.note_volumes(&volumes, &facts.sizes);
        draft.note_other_hosts(pair);
        Ok(draft)
    }

    fn note(&mut self, verdict: ImportOutcome, what: impl Into<String>, why: impl Into<String>) {
        self.notes.push((verdict, what.into(), why.into()));
    }

    /// Writes the settings that do not belong to a volume.
    fn write_options(&mut self) {
        if let Some(node) = self.options.prefer {
            self.text += &line("prefer", &Value::Text(node.to_owned()));
        }
        if self.options.protocol != ReplicationProtocol::C {
            self.text += &line("protocol", &Value::Text(self.options.protocol.to_string()));
        }
        if self.options.protocol == ReplicationProtocol::A {
            self.text += "failover = \"manual\"  # With A the other node may lack writes that were already \
                          acknowledged.\n";
            let to = "failover = \"manual\": an automatic takeover could lose acknowledged writes";
            self.note(ImportOutcome::Mapped, "protocol A", to);
            self.text += "# flush-sync = false  # As in DRBD: flushes do not wait for the other node, which may then lack \
                          flushed writes.\n";
            let to = "unlike in DRBD, each flush waits for a peer that is in sync; `flush-sync = false` in the resource's \
                      file keeps flushes local, and a takeover can then lose flushed writes";
            self.note(ImportOutcome::Mapped, "flushes under protocol A", to);
        }
        // A table must come after all other settings.
        if let Some(policy) = self.options.congestion {
            let name = key_text(&self.resource.name.text);
            self.text += &format!("[resource.{name}.congestion]\npolicy = \"{policy}\"\n");
        }
    }

    /// The disk of a volume on each host.
    fn disks_of(&mut self, number: u16) -> Result<[&'d str; 2], ImportBlocker> {
        let disk = |host: &'d Host| host.volumes.get(&number).map_or("", |it| it.disk.as_str());
        let (disk, unknown) = match self.hosts.map(disk) {
            [PLACEHOLDER, PLACEHOLDER] => {
                let why = "LINSTOR writes this placeholder for the disks of other hosts: import the file of a host \
                           that has a disk";
                let what = format!("disk {PLACEHOLDER}");
                return Err(ImportBlocker::new(what, why, self.resource.name.at));
            }
            [PLACEHOLDER, disk] => (disk, self.hosts[0]),
            [disk, PLACEHOLDER] => (disk, self.hosts[1]),
            disks => return Ok(disks),
        };
        let host = &unknown.name.text;
        let what = format!("LINSTOR's placeholder for the disk of {host}");
        let to = format!("{disk}, as on the other host: check that {host} has the same path");
        self.note(ImportOutcome::Mapped, what, to);
        Ok([disk; 2])
    }

    /// The volumes with their sizes. A volume without a size is as large as the smaller disk, as with DRBD.
    fn volumes(&self, sizes: &Sizes) -> Result<Vec<Volume>, ImportBlocker> {
        let numbers: Vec<u16> = self.hosts[0].volumes.keys().copied().collect();
        // twinblk needs a volume 0. DRBD's numbers are kept if they include 0; otherwise the volumes are renumbered
        // from 0.
        let has_first = numbers.contains(&0);
        let mut volumes = Vec::new();
        for (id, number) in (0_u16..).zip(numbers.iter().copied()) {
            let is_last = numbers.last() == Some(&number);
            volumes.push(Volume {
                number,
                id: if has_first { number } else { id },
                size: self.size(number, sizes, is_last)?,
            });
        }
        Ok(volumes)
    }

    /// The size in bytes of DRBD's volume `number`. It may be unknown only for the last volume, since twinblk lays all
    /// volumes out one after another.
    fn size(
        &self,
        number: u16,
        sizes: &Sizes,
        is_last: bool,
    ) -> Result<Option<u64>, ImportBlocker> {
        let Word { text: name, at } = &self.resource.name;
        let blocker = |why| ImportBlocker::new(format!("the size of volume {number}"), why, *at);
        let size = match sizes.get(&(name.clone(), number)) {
            Some(Size::Typed(size) | Size::Metadata(size) | Size::InSync(size)) => Some(*size),
            Some(Size::NoMetadata) => {
                let why = format!(
                    "its disk does not end with DRBD's metadata. If the disk was enlarged, enlarge DRBD's device, too \
                     (drbdadm resize {name}), and import again. Otherwise add --size {name}/{number}=SIZE (the \
                     number that `blockdev --getsize64` prints for DRBD's device, followed by B)"
                );
                return Err(blocker(why));
            }
            // DRBD's option `size` is not used, since it may be that of another volume; DRBD's metadata have
            // the size.
            None => None,
        };
        match size {
            Some(size) if !size.is_multiple_of(4096) => {
                let why =
                    format!("{size} bytes is not a multiple of 4 KiB: enlarge it with DRBD first");
                Err(blocker(why))
            }
            None if !is_last => {
                let why = format!(
                    "its disk is not here, and another volume follows it: run this on one of its hosts, or add \
                     --size {name}/{number}=SIZE (the number that `blockdev --getsize64` prints for DRBD's device, \
                     followed by B)"
                );
                Err(blocker(why))
            }
            size => Ok(size),
        }
    }

    fn has_internal_metadata(&self, number: u16) -> bool {
        let volumes = self.hosts.map(|host| host.volumes.get(&number));
        volumes
            .iter()
            .flatten()
            .any(|volume| volume.meta == MetaDisk::Internal)
    }

    fn write_volume(&mut self, volume: &Volume, disks: [&'d str; 2]) {
        let name = key_text(&self.resource.name.text);
        let mut text = format!("[[resource.{name}.volume]]\nid = {}\n", volume.id);
        let internal = self.has_internal_metadata(volume.number);
        if let Some(size) = volume.size {
            let why = if internal {
                "  # DRBD's device; the metadata after it is kept"
            } else {
                ""
            };
            text += &format!("size = \"{}\"{why}\n", size_text(size));
        } else if internal {
            text += "# size = \"…\"  # not known on the host of the import; create-md says what it must be\n";
        }
        self.text += &(text + &line("disk", &self.per_node(disks.map(str::to_owned))));
        self.disks.extend(disks.into_iter().enumerate());
    }

    /// Writes the settings that apply to all volumes, which twinblk's files keep in the table of volume 0: the place of
    /// the metadata, the activity log and the disk timeout. `disks` are those of volume 0 on both hosts.
    fn write_replica(&mut self, volumes: &[Volume], disks: [&str; 2], facts: &Facts) {
        let total = volumes
            .iter()
            .try_fold(0_u64, |sum, volume| sum.checked_add(volume.size?));
        let places = disks.map(|disk| self.metadata_place(disk, total, facts));
        let paths = places.each_ref().map(|place| place.path.clone());
        self.text += &line("meta", &self.per_node(paths));
        if let Some(slots) = self.options.al_slots {
            self.text += &line("al-extents", &Value::Number(slots.into()));
            if let Some(set) = self.options.clamped {
                let to = format!("{slots}, the nearest value that twinblk allows");
                self.note(
                    ImportOutcome::Mapped,
                    format!("al-extents {}", set.value),
                    to,
                );
            }
        }
        if let Some(time) = self.options.disk_timeout {
            self.text += &line("disk-timeout", &Value::Text(duration_text(time)));
        }
        for (host, place) in self.hosts.iter().zip(places) {
            let command = place.command.map(|it| (host.name.text.clone(), it));
            self.commands.extend(command);
        }
    }

    /// Where twinblk's metadata go: the default place, or another file if DRBD keeps its own metadata there.
    fn metadata_place(&mut self, disk: &str, size: Option<u64>, facts: &Facts) -> MetadataPlace {
        let place = self.usual_metadata_place(disk, size, facts);
        let mut volumes = self.hosts.iter().flat_map(|host| host.volumes.values());
        let is_used_by_drbd = volumes.any(|volume| {
            matches!(&volume.meta, MetaDisk::External(path) | MetaDisk::Indexed(path) if *path == place.path)
        });
        if !is_used_by_drbd {
            return place;
        }
        let path = format!("/var/lib/twinblk/{}.twinblk.md", self.resource.name.text);
        self.metadata_file(path, &format!("DRBD keeps its metadata in {}", place.path))
    }

    /// Puts the metadata into the file `path`, and reports the reason.
    fn metadata_file(&mut self, path: String, reason: &str) -> MetadataPlace {
        let to = format!("the file {path}, since {reason}");
        self.note(ImportOutcome::Mapped, "meta-disk", to);
        MetadataPlace {
            path,
            command: None,
        }
    }

    /// The default place for twinblk's metadata: a logical volume beside `disk` if that is known to be one, and
    /// otherwise a file.
    fn usual_metadata_place(
        &mut self,
        disk: &str,
        size: Option<u64>,
        facts: &Facts,
    ) -> MetadataPlace {
        let name = &self.resource.name.text;
        let is_plain = disk
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/+_.-".contains(&byte));
        // A path of the form /dev/GROUP/NAME or /dev/mapper/GROUP-NAME looks like a logical volume. It is doubtful if
        // it is a device-mapper name that was not confirmed here, has characters that LVM does not allow, or lies in
        // the directory of another driver.
        let may_not_be_lvm = lvm::split_path(disk).is_some_and(|(group, _)| {
            let is_mapped =
                disk.starts_with("/dev/mapper/") && !facts.mapped_volumes.contains(disk);
            is_mapped || !is_plain || DRIVERS.contains(&group.as_str())
        });
        if !may_not_be_lvm {
            let slots = self.options.al_slots.unwrap_or(SLOTS_ELASTIC);
            return place(name, disk, size, MetaOptions::with_slots(slots));
        }
        let reason =
            format!("{disk} is not known to be a logical volume; `meta` may name any other device");
        self.metadata_file(format!("/var/lib/twinblk/{name}.md"), &reason)
    }

    fn note_other_hosts(&mut self, pair: &Pair) {
        for host in self
            .resource
            .hosts
            .iter()
            .filter(|host| host.volumes.is_empty())
        {
            if pair.arbitrator.as_ref() != Some(&host.name.text) {
                let why =
                    "the cluster has one arbitrator; other hosts can use a volume by NBD over TCP";
                self.note(
                    ImportOutcome::Dropped,
                    format!("diskless host {}", host.name.text),
                    why,
                );
            }
        }
    }

    /// Reports each volume's new number and size, and whether the first resync can be skipped.
    fn note_volumes(&mut self, volumes: &[Volume], sizes: &Sizes) {
        let name = &self.resource.name.text;
        for volume in volumes {
            let known = sizes.get(&(name.clone(), volume.number));
            let how = match (volume.size, known) {
                (None, _) if self.has_internal_metadata(volume.number) => {
                    "its size is not known here: create-md says what to write".to_owned()
                }
                (None, _) => "as large as the smaller disk".to_owned(),
                (Some(size), Some(Size::Metadata(_) | Size::InSync(_))) => {
                    format!("{}, as DRBD has it", size_text(size))
                }
                (Some(size), _) => size_text(size),
            };
            let what = format!("volume {}", volume.number);
            let to = match volume.id == volume.number {
                true => how,
                false => format!("volume {}: {how}", volume.id),
            };
            self.note(ImportOutcome::Mapped, what, to);
        }
        let is_equal_on_both_nodes = |volume: &Volume| {
            let known = sizes.get(&(name.clone(), volume.number));
            matches!(known, Some(Size::InSync(_)))
        };
        if volumes.iter().all(is_equal_on_both_nodes) {
            let to = "nothing has to be copied: create-md --assume-clean, on both nodes, once DRBD is down";
            self.note(ImportOutcome::Mapped, "equal copies", to);
        }
    }

    /// One text if it is the same on both nodes, else one for each.
    fn per_node(&self, [a, b]: [String; 2]) -> Value {
        if a == b {
            return Value::Text(a);
        }
        let names = self.hosts.map(|host| host.name.text.clone());
        Value::PerNode(names.into_iter().zip([a, b]).collect())
    }
}

fn line(key: &str, value: &Value) -> String {
    format!("{key} = {}\n", toml_text(value))
}
