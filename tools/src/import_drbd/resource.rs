//! Writes the file of one resource. Pure.

use std::time::Duration;

use replicator::meta::MetaOptions;
use replicator::meta::activity_log::{SLOTS_DEFAULT, SLOTS_MAX, SLOTS_MIN};
use twinblk::config::canonical::{Value, key_text, toml_text};
use twinblk::config::{FileKind, SourceFile, duration_text, parse, size_text};

use super::notes::Verdict;
use super::pair::{Pair, data_hosts};
use super::translate::{Import, Obstacle, Size, Sizes, note_settings, setting};
use crate::beside::place;
use crate::drbd::model::{Drbd, Host, MetaDisk, Resource};

/// A resource on the two nodes of the cluster.
struct OnPair<'d> {
    drbd: &'d Drbd,
    resource: &'d Resource,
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

/// The text of the file. What became of the options is added to the report.
pub(super) fn resource_text(
    drbd: &Drbd,
    resource: &Resource,
    pair: &Pair,
    sizes: &Sizes,
    import: &mut Import,
) -> Result<String, Obstacle> {
    let refused = |what: &str, why: String| {
        let (what, at) = (what.to_owned(), resource.name.at);
        Obstacle { what, why, at }
    };
    let of_pair = |hosts: &[&Host; 2]| hosts.map(|host| &host.name.text) == pair.nodes.each_ref();
    let Some(hosts) = data_hosts(resource).filter(of_pair) else {
        let [a, b] = &pair.nodes;
        let why = format!(
            "the data nodes of this cluster are {a} and {b}: import it into a cluster of its own"
        );
        return Err(refused("other hosts", why));
    };
    if !hosts[0].volumes.keys().eq(hosts[1].volumes.keys()) {
        let why = "they are not the same on both hosts".to_owned();
        return Err(refused("its volumes", why));
    }
    let on_pair = OnPair {
        drbd,
        resource,
        hosts,
    };
    let volumes = on_pair
        .volumes(sizes)
        .map_err(|(what, why)| refused(&what, why))?;
    let name = &resource.name.text;
    let mut text = format!("[resource.{}]\n", key_text(name)) + &on_pair.options(pair);
    for volume in &volumes {
        text += &on_pair.volume_text(volume);
        if volume.id == 0 {
            text += &on_pair.replica_text(&volumes, import);
        }
    }
    check(import, &text).map_err(|why| refused("its values", why))?;
    on_pair.note(&volumes, sizes, import);
    Ok(text)
}

/// Checks the text by the rules of twinblk's configuration, together with what was imported before. The error
/// messages become the reason of a refusal.
fn check(import: &Import, text: &str) -> Result<(), String> {
    let file = SourceFile {
        kind: FileKind::Cluster,
        path: "twinblk.toml".to_owned(),
        text: import.in_one() + text,
    };
    parse(&[file]).map(drop).map_err(|found| {
        let errors = found.iter().filter(|it| !it.id.is_warning());
        let errors = errors.map(|it| format!("{} ({})", it.message, it.label));
        errors.collect::<Vec<_>>().join("; ")
    })
}

impl OnPair<'_> {
    fn value(&self, section: &str, keys: &[&str]) -> Option<&str> {
        setting(self.drbd, self.resource, section, keys).map(|set| set.value.as_str())
    }

    /// The settings that do not belong to a volume.
    fn options(&self, pair: &Pair) -> String {
        let mut text = String::new();
        let preferred = self.value("startup", &["become-primary-on"]);
        if let Some(node) = preferred.filter(|it| pair.nodes.iter().any(|node| node == it)) {
            text += &line("prefer", &Value::Text(node.to_owned()));
        }
        match self.value("net", &["protocol"]) {
            Some("B" | "b") => text += "protocol = \"B\"\n",
            Some("A" | "a") => {
                text += "protocol = \"A\"\n";
                text += "failover = \"manual\"  # With A the other node may lack writes that were already \
                         acknowledged.\n";
                text += &self.congestion();
            }
            _ => {}
        }
        text
    }

    /// The table `congestion`, which must come after all other settings that do not belong to a volume.
    fn congestion(&self) -> String {
        match self.value("net", &["on-congestion"]) {
            Some(policy @ ("pull-ahead" | "disconnect")) => {
                let name = key_text(&self.resource.name.text);
                format!("[resource.{name}.congestion]\npolicy = \"{policy}\"\n")
            }
            _ => String::new(),
        }
    }

    /// The volumes with their sizes. A volume without a size is as large as the smaller disk, as with DRBD.
    fn volumes(&self, sizes: &Sizes) -> Result<Vec<Volume>, (String, String)> {
        let numbers: Vec<u16> = self.hosts[0].volumes.keys().copied().collect();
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

    fn size(
        &self,
        number: u16,
        sizes: &Sizes,
        is_last: bool,
    ) -> Result<Option<u64>, (String, String)> {
        let name = &self.resource.name.text;
        let what = || format!("the size of volume {number}");
        let size = match sizes.get(&(name.clone(), number)) {
            Some(Size::Typed(size) | Size::Metadata(size) | Size::Alike(size)) => Some(*size),
            Some(Size::NoMetadata) => {
                let why = format!(
                    "its disk does not end with DRBD's metadata. If the disk was enlarged, enlarge DRBD's device, too \
                     (drbdadm resize {name}), and import again. Otherwise add --size {name}/{number}=SIZE (the \
                     number that `blockdev --getsize64` prints for DRBD's device, followed by B)"
                );
                return Err((what(), why));
            }
            // DRBD's option `size` is not used, since it may be that of another volume; DRBD's metadata have
            // the size.
            None => None,
        };
        match size {
            Some(size) if !size.is_multiple_of(4096) => {
                let why =
                    format!("{size} bytes is not a multiple of 4 KiB: enlarge it with DRBD first");
                Err((what(), why))
            }
            None if !is_last => {
                let why = format!(
                    "its disk is not here, and another volume follows it: run this on one of its hosts, or add \
                     --size {name}/{number}=SIZE (the number that `blockdev --getsize64` prints for DRBD's device, \
                     followed by B)"
                );
                Err((what(), why))
            }
            size => Ok(size),
        }
    }

    fn has_internal_metadata(&self, number: u16) -> bool {
        let volumes = self
            .hosts
            .iter()
            .filter_map(|host| host.volumes.get(&number));
        volumes
            .into_iter()
            .any(|volume| volume.meta == MetaDisk::Internal)
    }

    fn volume_text(&self, volume: &Volume) -> String {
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
        let disk = |host: &Host| {
            host.volumes
                .get(&volume.number)
                .map_or(String::new(), |it| it.disk.clone())
        };
        text + &line("disk", &self.per_node(self.hosts.map(disk)))
    }

    /// The settings beside volume 0 that apply to all volumes. Adds the commands that create the places for
    /// metadata.
    fn replica_text(&self, volumes: &[Volume], import: &mut Import) -> String {
        let al_slots = self
            .value("disk", &["al-extents"])
            .and_then(|text| text.parse::<u16>().ok());
        let al_slots = al_slots.map(|slots| slots.clamp(SLOTS_MIN, SLOTS_MAX));
        let is_off = self
            .value("disk", &["al-updates"])
            .is_some_and(|it| it == "no");
        let al_slots = is_off.then_some(0).or(al_slots);
        let total = volumes
            .iter()
            .map(|volume| volume.size)
            .sum::<Option<u64>>();
        let places = self.hosts.map(|host| {
            let disk = host
                .volumes
                .values()
                .next()
                .map_or("", |volume| &volume.disk);
            place(
                &self.resource.name.text,
                disk,
                total,
                MetaOptions::with_slots(al_slots.unwrap_or(SLOTS_DEFAULT)),
            )
        });
        let mut text = line(
            "meta",
            &self.per_node(places.each_ref().map(|place| place.path.clone())),
        );
        if let Some(slots) = al_slots {
            text += &line("al-extents", &Value::Number(slots.into()));
        }
        // In tenths of a second; 0 means no timeout, as in twinblk.
        let timeout = self
            .value("disk", &["disk-timeout"])
            .and_then(|text| text.parse::<u32>().ok());
        if let Some(tenths) = timeout {
            let time = Duration::from_millis(100) * tenths;
            text += &line("disk-timeout", &Value::Text(duration_text(time)));
        }
        for (host, place) in self.hosts.iter().zip(places) {
            import.commands.extend(
                place
                    .command
                    .map(|command| (host.name.text.clone(), command)),
            );
        }
        text
    }

    fn note(&self, volumes: &[Volume], sizes: &Sizes, import: &mut Import) {
        let (name, notes) = (&self.resource.name.text, &mut import.notes);
        for volume in volumes {
            let known = sizes.get(&(name.clone(), volume.number));
            let how = match (volume.size, known) {
                (None, _) if self.has_internal_metadata(volume.number) => {
                    "its size is not known here: create-md says what to write".to_owned()
                }
                (None, _) => "as large as the smaller disk".to_owned(),
                (Some(size), Some(Size::Metadata(_) | Size::Alike(_))) => {
                    format!("{}, as DRBD has it", size_text(size))
                }
                (Some(size), _) => size_text(size),
            };
            let what = format!("volume {}", volume.number);
            let to = match volume.id == volume.number {
                true => how,
                false => format!("volume {}: {how}", volume.id),
            };
            notes.add(Verdict::Mapped, name, &what, &to, None);
        }
        let alike = |volume: &Volume| {
            let known = sizes.get(&(name.clone(), volume.number));
            matches!(known, Some(Size::Alike(_)))
        };
        if volumes.iter().all(alike) {
            let to = "nothing has to be copied: create-md --assume-clean, on both nodes, once DRBD is down";
            notes.add(Verdict::Mapped, name, "equal copies", to, None);
        }
        note_settings(name, &self.resource.settings, notes);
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
