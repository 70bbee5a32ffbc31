//! Translates DRBD's configuration into twinblk's, with a report. Pure: what the disks say comes in as a
//! fact.

use std::collections::BTreeMap;

use twinblk::config::canonical::{Value, toml_text};
use twinblk::config::size_text;

use super::fates::{Fate, fate};
use super::notes::{Notes, Verdict};
use super::pair::{self, Pair, data_hosts};
use super::resource::resource_text;
use crate::drbd::model::{Beyond, Drbd, Resource, Setting};
use crate::drbd::statement::Spot;

/// Size in bytes of the DRBD device behind a volume, by where it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Size {
    /// The user typed it.
    Typed(u64),
    /// DRBD's own metadata have it.
    Metadata(u64),
    /// DRBD's metadata have it, and say that both nodes hold the same data.
    Alike(u64),
    /// Not known: the disk is here, and does not end with the internal metadata that it is configured with.
    NoMetadata,
}

/// Sizes by name of the resource and number of the volume.
pub(super) type Sizes = BTreeMap<(String, u16), Size>;

/// The result of an import.
#[derive(Debug)]
pub(super) struct Import {
    /// `twinblk.toml`, without resources.
    pub(super) cluster: String,
    /// Name of each resource, and the text of its file.
    pub(super) resources: Vec<(String, String)>,
    pub(super) notes: Notes,
    /// Names of nodes, each with a command that must be run there first.
    pub(super) commands: Vec<(String, String)>,
    /// DRBD had no third node, so its files only say how the two hosts reach each other.
    pub(super) lacks_arbitrator: bool,
    /// Number of resources that are left out.
    pub(super) refused: usize,
}

/// Why a resource cannot be imported, and where that stands.
#[derive(Debug)]
pub(super) struct Obstacle {
    pub(super) what: String,
    pub(super) why: String,
    pub(super) at: Spot,
}

/// Translates everything. Without a resource on two hosts there is no cluster to write.
pub(super) fn translate(drbd: &Drbd, sizes: &Sizes, cluster: &str) -> Import {
    let mut import = Import {
        cluster: String::new(),
        resources: Vec::new(),
        notes: Notes::default(),
        commands: Vec::new(),
        lacks_arbitrator: false,
        refused: 0,
    };
    note_settings("common", &drbd.common, &mut import.notes);
    let every = "every resource";
    let why = "an NBD socket: twinadm guest xml";
    import
        .notes
        .add(Verdict::Mapped, every, "device", why, None);
    let why =
        "`meta`, created beside the disk; DRBD's own metadata is kept, so that you can go back";
    import
        .notes
        .add(Verdict::Mapped, every, "meta-disk", why, None);
    let mut whole = Vec::new();
    for resource in &drbd.resources {
        match obstacle(drbd, resource) {
            None => whole.push(resource),
            Some(obstacle) => import.refuse(resource, &obstacle),
        }
    }
    let Some(pair) = pair::find(&whole) else {
        return import;
    };
    import.cluster = cluster_text(drbd, &whole, &pair, cluster);
    import.lacks_arbitrator = pair.arbitrator.is_none();
    for resource in whole {
        match resource_text(drbd, resource, &pair, sizes, &mut import) {
            Ok(text) => import.resources.push((resource.name.text.clone(), text)),
            Err(obstacle) => import.refuse(resource, &obstacle),
        }
    }
    import
}

impl Import {
    /// Everything in one file, as `twinblk.toml` may have it.
    pub(super) fn in_one(&self) -> String {
        let resources = self.resources.iter().map(|(_, text)| format!("\n{text}"));
        self.cluster.clone() + &resources.collect::<String>()
    }

    fn refuse(&mut self, resource: &Resource, obstacle: &Obstacle) {
        self.refused += 1;
        let Obstacle { what, why, at } = obstacle;
        // What was noted about it before it failed is of no use.
        let name = &resource.name.text;
        self.notes.0.retain(|note| note.subject != *name);
        self.notes.add(Verdict::Refused, name, what, why, Some(*at));
    }
}

/// Why twinblk cannot have this resource; `None` if it can.
fn obstacle(drbd: &Drbd, resource: &Resource) -> Option<Obstacle> {
    let refused = |what: &str, why: &str, at: Spot| {
        let (what, why) = (what.to_owned(), why.to_owned());
        Some(Obstacle { what, why, at })
    };
    if let Some((beyond, at)) = resource.beyond.first() {
        let (what, why) = match beyond {
            Beyond::Floating => (
                "floating",
                "twinblk knows nodes by name: write `on NAME` instead, and import it again",
            ),
            Beyond::Stacked => (
                "a stacked resource",
                "twinblk has no third copy; import the resource below it",
            ),
            Beyond::Proxy => (
                "proxy",
                "twinblk has no buffer for long links; protocol A may be enough without it",
            ),
        };
        return refused(what, why, *at);
    }
    let two_primaries = setting(drbd, resource, "net", &["allow-two-primaries"]);
    if let Some(set) = two_primaries.filter(|set| set.value != "no") {
        let why = "only one node serves a volume at a time, so cluster filesystems do not work; if you need it only \
                   for live migration, remove it and import again: guests move by shutdown and start, or live with \
                   `migrate-to` (docs/guests.md)";
        return refused("allow-two-primaries", why, set.key.at);
    }
    if data_hosts(resource).is_none() {
        let hosts = resource
            .hosts
            .iter()
            .filter(|host| !host.volumes.is_empty());
        let what = format!("{} hosts with a disk", hosts.count());
        return refused(
            &what,
            "a resource of twinblk has two replicas",
            resource.name.at,
        );
    }
    None
}

/// The value that applies: the last one of the resource, or else of `common`.
pub(super) fn setting<'d>(
    drbd: &'d Drbd,
    resource: &'d Resource,
    section: &str,
    keys: &[&str],
) -> Option<&'d Setting> {
    let is = |set: &&Setting| set.section == section && keys.contains(&set.key.text.as_str());
    let own = resource.settings.iter().rev().find(is);
    own.or_else(|| drbd.common.iter().rev().find(is))
}

pub(super) fn note_settings(subject: &str, settings: &[Setting], notes: &mut Notes) {
    for set in settings {
        let key = set.key.text.as_str();
        let at = Some(set.key.at);
        match fate(&set.section, key) {
            // Any value but `no` was refused before.
            _ if key == "allow-two-primaries" => {}
            // One up-to-date copy is always needed.
            _ if key == "quorum-minimum-redundancy"
                && matches!(set.value.as_str(), "off" | "1") => {}
            Some(Fate::Mapped(to)) => notes.add(Verdict::Mapped, subject, key, to, at),
            Some(Fate::Dropped(why)) => notes.add(Verdict::Dropped, subject, key, why, at),
            Some(Fate::Refused(why)) => notes.add(Verdict::Refused, subject, key, why, at),
            None => notes.add(
                Verdict::Dropped,
                subject,
                key,
                "twinblk does not know it",
                at,
            ),
        }
    }
}

fn cluster_text(drbd: &Drbd, whole: &[&Resource], pair: &Pair, name: &str) -> String {
    let mut text = format!(
        "# Created from DRBD's configuration by `twinadm import-drbd`.\nconfig-version = 1\n\n[cluster]\nname = {}\n",
        toml_text(&Value::Text(name.to_owned())),
    );
    text += &pair.tables(drbd, whole);
    let any = |section: &str, key: &str, is: fn(&str) -> bool| {
        let found =
            |it: &&Resource| setting(drbd, it, section, &[key]).is_some_and(|set| is(&set.value));
        whole.iter().any(found)
    };
    if any("options", "on-no-quorum", |value| value == "io-error") {
        text += "\n[quorum]\non-no-quorum = \"io-error\"\n";
    }
    let rates = whole.iter().filter_map(|resource| {
        let dynamic = setting(drbd, resource, "disk", &["c-max-rate"]);
        let set = dynamic.or_else(|| setting(drbd, resource, "disk", &["resync-rate", "rate"]))?;
        Some((scaled(&set.value).filter(|rate| *rate > 0)?, set))
    });
    let rate = rates.max_by_key(|(rate, _)| *rate);
    let compares = any("net", "csums-alg", |value| {
        !value.is_empty() && value != "none"
    });
    if rate.is_some() || compares {
        text += "\n[resync]\n";
    }
    if let Some((rate, set)) = rate {
        let (key, value) = (&set.key.text, &set.value);
        text += &format!(
            "max-rate = \"{}/s\"  # DRBD: {key} {value}; \"auto\" measures the link\n",
            size_text(rate)
        );
    }
    if compares {
        text += "checksum-first = true\n";
    }
    text
}

/// Parses a rate as DRBD writes it: `100M`, or a bare number of KiB.
fn scaled(text: &str) -> Option<u64> {
    let (digits, factor) = match text.char_indices().last()? {
        (at, 'K' | 'k') => (&text[..at], 1 << 10),
        (at, 'M' | 'm') => (&text[..at], 1 << 20),
        (at, 'G' | 'g') => (&text[..at], 1 << 30),
        (at, 's') => (&text[..at], 512),
        _ => (text, 1 << 10),
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}
