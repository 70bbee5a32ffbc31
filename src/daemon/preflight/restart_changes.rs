//! Finds the pending configuration changes that would harm running guests or clients at the next restart of the daemon.
//! A start uses the files as they are, including the changes that `twinadm adjust` does not apply while a resource is
//! up.
//!
//! Pure: the configuration in force, the files and what runs are inputs. Reports only what would take a disk away
//! from a guest or give it another one: the other changes may be the reason for the restart.
//!
//! The periodic self-check warns of these changes. A resource's volumes lie one after another in one address space, the
//! row, whose size is in the view, the voters' agreed record of the resource.

use std::path::Path;

use replicator::types::{BlockCount, NodeId};
use twinblk_api::text::quoted;

use twinblk_host::config::{Config, Difference, ResourceConfig, service_of};

/// How a resource is in use on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalUse {
    /// It is up, or would come up with the next start.
    pub(crate) up: bool,
    /// A process of its guest runs here.
    pub(crate) guest: bool,
    /// A client is connected to its socket.
    pub(crate) clients: bool,
    /// The resource's size as the voters have agreed on it, if known.
    pub(crate) blocks: Option<BlockCount>,
}

/// A change that would harm what runs here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Harm {
    /// What would happen.
    pub(crate) why: String,
    /// What to do about it.
    pub(crate) next: String,
}

/// All harmful changes for `node`, in the order of their keys. `runs` says how a resource is in use. `is_in_use` says
/// whether a path is only another name of the device that a resource already has for this key.
pub(crate) fn harms(
    in_force: &Config,
    files: &Config,
    node: NodeId,
    runs: impl Fn(&ResourceConfig) -> LocalUse,
    is_in_use: impl Fn(&ResourceConfig, &str, &Path) -> bool,
) -> Vec<Harm> {
    let name = in_force.node_name(node);
    match files.node_id(name).filter(|it| it.is_data()) {
        None => return Vec::new(),
        Some(place) if place != node => {
            return vec![swapped_node_harm(name, node, files.node_name(place.peer()))];
        }
        Some(_) => {}
    }
    let differences = in_force.differences(files);
    let harms = differences.iter().filter_map(|difference| {
        let Some(resource) = difference.resource() else {
            let connected = in_force.resources.iter().find(|it| runs(it).clients)?;
            return socket_dir_harm(difference, connected, name);
        };
        let old = in_force.resource(resource)?;
        let runs = runs(old);
        match difference {
            Difference::Removed(_) if runs.up => Some(Harm {
                why: format!("{resource} is up here, but no file defines it any more"),
                next: format!("put its file back, or: twinadm down {resource}, then adjust"),
            }),
            Difference::Key { key, .. } if runs.up => {
                let new = files.resource(resource)?;
                let disks = match (old.device(key, node), new.device(key, node)) {
                    (Some(has), Some(gets)) => {
                        let is_other = has != gets && !is_in_use(old, key, gets);
                        is_other.then(|| disk_path_harm(resource, key, (has, gets), name))
                    }
                    _ => internal_metadata_harm(old, new, node)
                        .or_else(|| moved_volumes_harm(old, new, key, runs.blocks)),
                };
                disks.or_else(|| {
                    let guest = old.guest.as_ref().filter(|_| runs.guest)?;
                    match guest.service {
                        Some(_) => service_of(new)
                            .is_none()
                            .then(|| removed_service_harm(resource)),
                        None => renamed_guest_harm(resource, key, &guest.domain),
                    }
                })
            }
            _ => None,
        }
    });
    // Volumes that differ do so in several keys, each with the same harm.
    let mut harms: Vec<Harm> = harms.collect();
    harms.dedup();
    harms
}

/// The harm if a rename swaps the two data nodes. Views, votes and metadata identify them by the sort order of their
/// names, so a node in the other position finds nothing of its own. `was` is its position so far.
pub(crate) fn swapped_node_harm(name: &str, was: NodeId, other: &str) -> Harm {
    let (now, needed) = match was {
        NodeId::A => ("before", "behind"),
        _ => ("behind", "before"),
    };
    Harm {
        why: format!(
            "{other} sorts {now} {name}, but the host that it replaces did not: {name} would take the other node's \
             place, and find neither its replicas nor its vote"
        ),
        next: format!(
            "in the files of all nodes, give the new host the old one's name, or one that sorts {needed} {name}"
        ),
    }
}

fn socket_dir_harm(
    difference: &Difference,
    connected: &ResourceConfig,
    node: &str,
) -> Option<Harm> {
    let Difference::Key { key, .. } = difference else {
        return None;
    };
    (key == "nbd.socket-dir").then(|| Harm {
        why: format!(
            "clients of {} would look for their disk at the old path, which {key} changes",
            connected.name
        ),
        next: format!("restore the old {key}, or: twinadm node drain {node}"),
    })
}

/// The harm if the resource `name` would get another data or metadata disk than it has.
fn disk_path_harm(name: &str, key: &str, (has, gets): (&Path, &Path), node: &str) -> Harm {
    let target = format!("{node}:{}", gets.display());
    let [has, gets] = [has, gets].map(Path::display);
    Harm {
        why: format!("{name} uses {has}, but would get {gets}"),
        next: match key.ends_with(".disk") {
            true => {
                format!(
                    "restore the old path, or: twinadm replace-disk {name} {}",
                    quoted(&target)
                )
            }
            false => {
                format!("restore the old path, or: twinadm down {name}, then adjust and up")
            }
        },
    }
}

/// The harm if metadata are or become internal, and would be looked for at another place of their disk.
fn internal_metadata_harm(
    old: &ResourceConfig,
    new: &ResourceConfig,
    node: NodeId,
) -> Option<Harm> {
    let (name, has, gets) = (&old.name, old.meta(node), new.meta(node));
    (has.origin != gets.origin).then(|| Harm {
        why: format!("{name} would look for its metadata at another place, and not be attached"),
        next: format!("restore the old `size` and `meta` of {name} in its file"),
    })
}

/// The harm if volumes have moved: a replica is attached only if its volumes are where the files have them, as far
/// as the view reaches.
fn moved_volumes_harm(
    old: &ResourceConfig,
    new: &ResourceConfig,
    key: &str,
    blocks: Option<BlockCount>,
) -> Option<Harm> {
    let (name, row) = (&old.name, old.row());
    // If the size is unknown, assume that the view reaches into the last volume.
    let blocks = blocks.unwrap_or_else(|| BlockCount(row.last_start().0 + 1));
    // `is_fixed`: the key is one that existing metadata has fixed, such as a volume's size.
    let shifted = old.is_fixed(new, key) && row.up_to(blocks) != new.row().up_to(blocks);
    shifted.then(|| Harm {
        why: format!("{name} has other volumes than the files say, so it would not be attached"),
        next: format!("restore the old volumes of {name} in its file"),
    })
}

fn removed_service_harm(resource: &str) -> Harm {
    Harm {
        why: format!("the service of {resource} runs here, and would be stopped without its table"),
        next: format!("restore the table, or: twinadm down {resource}, then adjust and up"),
    }
}

fn renamed_guest_harm(resource: &str, key: &str, domain: &str) -> Option<Harm> {
    (key == format!("{resource}.guest.domain")).then(|| Harm {
        why: format!("{domain} runs here, but would no longer be known as the guest of {resource}"),
        next: format!("restore the old {key}, or: twinadm down {resource}, then adjust and up"),
    })
}

#[cfg(test)]
mod tests {
    use replicator::types::ByteLen;

    use super::*;
    use twinblk_host::config::{FileKind, SourceFile, parse};

    const BASE: &str = r#"
config-version = 1
[cluster]
name = "lab"
[node.kvm-a]
address = ["10.0.0.1:1"]
[node.kvm-b]
address = ["10.0.0.2:1"]
[net]
tls = "off"
insecure = true
[nbd]
socket-dir = "/run/nbd"
[resource.web]
read-only-export = false
[[resource.web.volume]]
id = 0
disk = { kvm-a = "/dev/a/web", kvm-b = "/dev/b/web" }
meta = "/dev/a/web.md"
[resource.web.guest]
domain = "web"
"#;

    const ALL: LocalUse = LocalUse {
        up: true,
        guest: true,
        clients: true,
        blocks: None,
    };

    fn config(text: &str) -> Config {
        let file = SourceFile {
            kind: FileKind::Cluster,
            path: "lab.toml".to_owned(),
            text: text.to_owned(),
        };
        parse(&[file]).unwrap().config
    }

    #[track_caller]
    fn after(from: &str, to: &str, runs: LocalUse) -> Vec<Harm> {
        let new = BASE.replace(from, to);
        assert_ne!(new, BASE);
        let in_use = |_: &ResourceConfig, _: &str, path: &Path| path.starts_with("/dev/renamed");
        harms(&config(BASE), &config(&new), NodeId::A, |_| runs, in_use)
    }

    #[test]
    fn what_would_take_a_guests_disk_away_is_named_with_the_way_out() {
        let only = |from, to| {
            let found = after(from, to, ALL);
            assert_eq!(found.len(), 1, "{from} → {to}: {found:?}");
            found.into_iter().next().unwrap().next
        };
        let next = only("/dev/a/web\"", "/dev/new/web\"");
        assert!(
            next.contains("twinadm replace-disk web kvm-a:/dev/new/web"),
            "{next}"
        );
        only("/dev/a/web.md", "/dev/new/web.md");
        only("domain = \"web\"", "domain = \"web-2\"");
        only("[resource.web.guest]\ndomain = \"web\"\n", "");
        let next = only("/run/nbd", "/run/other");
        assert!(next.contains("node drain kvm-a"), "{next}");
        let next = only("resource.web", "resource.mail");
        assert!(next.contains("twinadm down web"), "{next}");
    }

    #[test]
    fn another_size_would_hide_internal_metadata() {
        let with = |size: &str| {
            let internal = format!("\"internal\"\nsize = \"{size}\"");
            config(&BASE.replace("\"/dev/a/web.md\"", &internal))
        };
        let (old, new) = (with("1GiB"), with("2GiB"));
        let found = harms(&old, &new, NodeId::A, |_| ALL, |_, _, _| false);
        assert!(found[0].why.contains("at another place"), "{found:?}");
    }

    /// Story: kvm-a burnt, and the machine that replaced it was called kvm-c. kvm-b, which had the only data, was
    /// the second node and would have become the first.
    #[test]
    fn a_host_replaced_by_one_that_sorts_elsewhere_is_refused() {
        let after = |new: &str| {
            let files = config(&BASE.replace("kvm-a", new));
            let runs = |_: &ResourceConfig| LocalUse::default();
            harms(&config(BASE), &files, NodeId::B, runs, |_, _, _| false)
        };
        let found = after("kvm-c");
        assert_eq!(found.len(), 1);
        assert!(
            found[0].why.starts_with("kvm-c sorts behind kvm-b"),
            "{found:?}"
        );
        assert!(found[0].next.contains("sorts before kvm-b"), "{found:?}");
        assert_eq!(after("kvm-0"), []);
    }

    #[test]
    fn volumes_that_a_replica_does_not_have_keep_it_from_being_attached() {
        let after = |old: &[&str], new: &str, blocks| {
            let runs = LocalUse { blocks, ..ALL };
            let old = config(&with_volumes(old));
            harms(&old, &config(new), NodeId::A, |_| runs, |_, _, _| false)
        };
        let two = |sizes| after(&["1GiB", "1GiB"], &with_volumes(sizes), None);
        assert_eq!(two(&["1GiB"]).len(), 1);
        assert_eq!(two(&["2GiB", "1GiB"]).len(), 1);
        // The last one may grow, and a further one waits until it is ordered to join.
        assert_eq!(two(&["1GiB", "2GiB"]), []);
        assert_eq!(two(&["1GiB", "1GiB", "1GiB"]), []);
        // Whatever other key changes with it.
        let further = with_volumes(&["1GiB", "1GiB"]);
        for (from, to) in [
            ("id = 0", "id = 0\ndisk-timeout = \"7s\""),
            ("/dev/b/web\"", "/dev/new/web\""),
        ] {
            let new = further.replace(from, to);
            assert_ne!(new, further);
            assert_eq!(after(&["1GiB"], &new, None), [], "{to}");
        }
        let grown = Some(BlockCount::whole_blocks_in(ByteLen(3 << 30)));
        assert_eq!(
            after(&["1GiB"], &further, grown).len(),
            1,
            "it would begin within the first"
        );
    }

    fn with_volumes(sizes: &[&str]) -> String {
        let (before, after) = BASE.split_once("[resource.web.guest]").unwrap();
        let before = before.replace("id = 0", &format!("id = 0\nsize = \"{}\"", sizes[0]));
        let further = (1..).zip(&sizes[1..]).map(|(id, size)| {
            format!("[[resource.web.volume]]\nid = {id}\nsize = \"{size}\"\ndisk = \"/dev/{id}\"\n")
        });
        let further: String = further.collect();
        format!("{before}{further}[resource.web.guest]{after}")
    }

    #[test]
    fn what_runs_on_as_before_is_no_reason_to_stay() {
        for (from, to) in [
            ("export = false", "export = true"),
            ("/dev/b/web", "/dev/other-nodes/web"),
            ("/dev/a/web\"", "/dev/renamed/web\""),
            ("/dev/a/web.md", "/dev/renamed/web.md"),
            ("tls = \"off\"", "tls = \"off\"\ntimeout = \"5s\""),
        ] {
            assert_eq!(after(from, to, ALL), [], "{from} → {to}");
        }
    }

    #[test]
    fn what_does_not_run_is_free_to_change() {
        for (from, to) in [
            ("/dev/a/web\"", "/dev/new/web\""),
            ("/run/nbd", "/run/other"),
            ("domain = \"web\"", "domain = \"web-2\""),
            ("resource.web", "resource.mail"),
        ] {
            assert_eq!(after(from, to, LocalUse::default()), [], "{from} → {to}");
        }
        let idle = LocalUse {
            guest: false,
            clients: false,
            ..ALL
        };
        for (from, to) in [
            ("/run/nbd", "/run/other"),
            ("domain = \"web\"", "domain = \"web-2\""),
        ] {
            assert_eq!(after(from, to, idle), [], "{from} → {to}");
        }
    }
}
