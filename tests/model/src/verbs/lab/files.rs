//! The resource files and disks of the hosts, as an administrator reads and edits them.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use serde_json::Value;
use testkit::cluster::{A, Cluster, HOSTS, NAMES, resource_table};
use testkit::error::{Result, unexpected};
use testkit::scratch::entries;

use super::{commands, items};
use crate::verbs::model::{BLOCK_LEN, SeenFile, Settings, World};

fn blocks_of(size: &str) -> Option<usize> {
    let (digits, unit) = size.split_at(size.find(char::is_alphabetic)?);
    let power = ["B", "KiB", "MiB"].iter().position(|it| *it == unit)?;
    Some((digits.parse::<usize>().ok()? << (10 * power)) / BLOCK_LEN)
}

fn parse(text: &str, name: &str) -> Option<SeenFile> {
    let file: Value = toml::from_str(text).ok()?;
    let table = &file["resource"][name];
    let volume = |it: &Value| Some((it["id"].as_u64()?, blocks_of(it["size"].as_str()?)?));
    Some(SeenFile {
        blocks: items(&table["volume"]).map(volume).collect::<Option<_>>()?,
        settings: Settings {
            priority: table["priority"].as_u64(),
            hold_down: table["hold-down"].as_str().map(str::to_owned),
        },
        layout: table["layout"].as_str().map(str::to_owned),
    })
}

/// Where `create` and `volume add` put a disk.
pub(crate) fn disk(cluster: &Cluster, host: usize, name: &str, volume: u64) -> PathBuf {
    cluster.pool(host).join(match volume {
        0 => format!("{name}.img"),
        _ => format!("{name}.{volume}.img"),
    })
}

/// The resources that have a file on this host.
pub(super) fn configured(cluster: &Cluster, host: usize) -> Result<Vec<String>> {
    let all = entries(&cluster.config_dir(host).join("resources.d"))?;
    let names = all.keys().filter_map(|file| file.strip_suffix(".toml"));
    Ok(names.map(str::to_owned).collect())
}

pub(super) fn read_file(cluster: &Cluster, host: usize, name: &str) -> Result<SeenFile> {
    let text = fs::read_to_string(cluster.definition(host, name))?;
    parse(&text, name).ok_or_else(|| {
        unexpected(format!(
            "cannot parse this file of {}:\n{text}",
            NAMES[host]
        ))
    })
}

/// The number that a new volume must have. A `layout` keeps the numbers of removed ones.
pub(crate) fn next_volume(cluster: &Cluster, name: &str) -> u64 {
    let file = read_file(cluster, A, name).unwrap_or_default();
    let layout = file.layout.unwrap_or_default();
    let placed = layout
        .split(' ')
        .filter_map(|it| it.split_once('@')?.0.parse().ok());
    file.blocks
        .into_keys()
        .chain(placed)
        .max()
        .map_or(0, |it| it + 1)
}

pub(crate) fn write_file(cluster: &Cluster, host: usize, name: &str, text: &str) -> Result<()> {
    let draft = cluster.dir.join("draft");
    fs::write(&draft, text)?;
    Ok(fs::rename(draft, cluster.definition(host, name))?)
}

pub(super) fn set_priority(
    cluster: &Cluster,
    host: usize,
    name: &str,
    priority: u64,
) -> Result<()> {
    // A concurrent `remove` may have won.
    let Ok(text) = fs::read_to_string(cluster.definition(host, name)) else {
        return Ok(());
    };
    cluster.note(format!(
        "{}: {name}.toml gets priority = {priority}",
        NAMES[host]
    ));
    let text = String::from_iter(
        text.split_inclusive('\n')
            .filter(|it| !it.starts_with("priority")),
    );
    let header = format!("[resource.{name}]\n");
    let text = text.replace(&header, &format!("{header}priority = {priority}\n"));
    write_file(cluster, host, name, &text)
}

/// Deletes the last volume from both files. Returns `false` if they have a `layout`, which forbids such edits.
pub(crate) fn cut_last_volume(cluster: &Cluster, name: &str, number: u64) -> Result<bool> {
    for host in HOSTS {
        let file = read_file(cluster, host, name)?;
        if file.layout.is_some() {
            return Ok(false);
        }
        let text = fs::read_to_string(cluster.definition(host, name))?;
        if let Some((before, last)) = text.rsplit_once("[[")
            && file.blocks.keys().max() == Some(&number)
        {
            cluster.note(format!(
                "{}: {name}.toml loses volume {number}",
                NAMES[host]
            ));
            let after = last.find("\n[").map_or("", |at| &last[at..]);
            write_file(cluster, host, name, &format!("{before}{after}"))?;
        }
    }
    Ok(true)
}

/// Makes or extends the disks that the host's files name.
pub(super) fn provide_disks(cluster: &Cluster, host: usize) -> Result<()> {
    for name in configured(cluster, host)? {
        for (volume, blocks) in read_file(cluster, host, &name)?.blocks {
            let disk = File::options()
                .create(true)
                .append(true)
                .open(disk(cluster, host, &name, volume))?;
            disk.set_len(disk.metadata()?.len().max((blocks * BLOCK_LEN) as u64))?;
        }
    }
    Ok(())
}

/// By hand, since `create` has no option for checksums.
pub(crate) fn create_with_checksums(cluster: &Cluster, name: &str, blocks: usize) -> Result<()> {
    let disks = HOSTS.map(|host| disk(cluster, host, name, 0));
    let metas = disks.each_ref().map(|it| it.with_extension("img.md"));
    let volume = format!(
        "size = \"{}B\"\nintegrity = \"crc32c\"\n",
        blocks * BLOCK_LEN
    );
    let text = resource_table(name, "", &volume, &disks, &metas);
    for host in HOSTS {
        write_file(cluster, host, name, &text)?;
        provide_disks(cluster, host)?;
        for verb in ["adjust", "create-md", "up"] {
            commands::insist(cluster, host, &format!("{verb} {name}"))?;
        }
    }
    commands::insist(cluster, A, &format!("primary {name}"))
}

/// Changes a block of volume 0 behind the daemon's back.
pub(crate) fn damage_block(cluster: &Cluster, host: usize, name: &str, block: usize) -> Result<()> {
    cluster.note(format!("block {block} of {name}/0 rots on {}", NAMES[host]));
    let disk = File::options()
        .write(true)
        .open(disk(cluster, host, name, 0))?;
    disk.write_all_at(b"rot", (block * BLOCK_LEN + 100) as u64)?;
    Ok(disk.sync_all()?)
}

/// Deletes the disks that `remove` and `volume del` leave to the administrator.
pub(crate) fn delete_unused_disks(cluster: &Cluster, world: &World) -> Result<()> {
    for host in HOSTS {
        for (file, path) in entries(&cluster.pool(host))? {
            let parts = Vec::from_iter(file.split('.'));
            let is_unused = world
                .resources
                .get(parts[0])
                .is_none_or(|resource| match parts[1..] {
                    [volume, "img"] => volume
                        .parse()
                        .is_ok_and(|it| !resource.volumes.contains_key(&it)),
                    _ => false,
                });
            if is_unused && parts.contains(&"img") {
                fs::remove_file(path)?;
            }
        }
    }
    Ok(())
}

/// The disks, metadata and snapshots of a resource in a host's pool.
pub(crate) fn in_pool(cluster: &Cluster, host: usize, name: &str) -> Result<Vec<String>> {
    let all = entries(&cluster.pool(host))?.into_keys();
    Ok(all
        .filter(|file| file.starts_with(&format!("{name}.")))
        .collect())
}

/// Deletes the images of a resource that no host knows.
pub(crate) fn delete_disks_of(cluster: &Cluster, name: &str) -> Result<()> {
    for host in HOSTS {
        for (file, path) in entries(&cluster.pool(host))? {
            if file.starts_with(&format!("{name}.img")) {
                fs::remove_file(path)?;
            }
        }
    }
    Ok(())
}
