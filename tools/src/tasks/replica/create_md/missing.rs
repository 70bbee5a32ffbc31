//! For `twinadm create-md`: reports the logical volumes and image files that the configuration names but this host
//! lacks, with the shell commands that create them. On a reinstalled host, one error then lists them all.

use std::path::Path;

use twinblk_api::{Code, ErrorReport};

use super::decide::Wanted;
use super::is_device;
use crate::tasks::advice::shell_path;
use crate::tasks::replica::beside::{lvcreate, metadata_len};

/// The missing disks of some replicas.
#[derive(Default)]
pub(super) struct Missing {
    /// The commands that create them: for each resource, those with data before the one with metadata.
    pub(super) commands: Vec<String>,
    /// A command has a placeholder for its size.
    lacks_size: bool,
}

impl Missing {
    /// Adds the disks and the metadata area of one replica, except for those for which `exists` holds.
    pub(super) fn add(&mut self, wanted: &Wanted, exists: impl Fn(&Path) -> bool) {
        let sizes = wanted.volumes.iter().map(|own| own.size.map(|size| size.0));
        let mut volumes =
            Vec::from_iter(wanted.volumes.iter().map(|volume| &volume.disk).zip(sizes));
        let meta_len = metadata_len(wanted.configured_bytes(), wanted.options);
        // Internal metadata lie at the end of the first disk, which must be larger by their length.
        match volumes.first_mut().filter(|_| wanted.place.is_internal()) {
            Some((_, len)) => *len = Some(wanted.place.origin.0 + meta_len),
            None => volumes.push((&wanted.place.path, Some(meta_len))),
        }
        for (path, len) in volumes.into_iter().filter(|(path, _)| !exists(path)) {
            // Only a data image gets `truncate`. `lvcreate` returns `None` for a path that is no logical volume, so a
            // metadata file is not reported: `create-md` creates it itself.
            let is_image =
                !is_device(path) && wanted.volumes.iter().any(|volume| volume.disk == *path);
            let command = match is_image {
                true => Some(truncate(path, len)),
                false => lvcreate(&path.display().to_string(), len),
            };
            self.lacks_size |= command.is_some() && len.is_none();
            self.commands.extend(command);
        }
    }

    /// Refuses if a disk is missing.
    pub(super) fn check(&self, node: &str) -> Result<(), ErrorReport> {
        let what = match self.commands.len() {
            0 => return Ok(()),
            1 => format!("a disk is missing on {node}"),
            count => format!("{count} disks are missing on {node}"),
        };
        let why = "the resources' files name them, and metadata is created only once they exist";
        let size = "SIZE: as large as on the other node, see `lvs` or `ls -l` there";
        let replace = format!("on a new host, this does everything: twinadm node replace {node}");
        Err(Code::DeviceUnusable
            .error(what, why)
            .steps(&self.commands)
            .steps(self.lacks_size.then_some(size))
            .next(replace))
    }
}

fn truncate(image: &Path, len: Option<u64>) -> String {
    let [directory, image] = [image.parent().unwrap_or(image), image].map(shell_path);
    let len = len.map_or("SIZE".to_owned(), |len| len.to_string());
    format!("mkdir -p {directory} && (umask 077; truncate -s {len} {image})")
}

#[cfg(test)]
mod tests {
    use replicator::meta::MetaOptions;
    use replicator::types::{ByteLen, NodeId, ResourceId, VolumeId};

    use super::super::decide::WantedVolume;
    use super::*;

    fn wanted(name: &str, sizes: &[Option<u64>]) -> Wanted {
        let volume = |(nr, size): (usize, &Option<u64>)| WantedVolume {
            disk: format!("/dev/vg0/{name}-{nr}").into(),
            size: size.map(ByteLen),
        };
        Wanted {
            resource: ResourceId::of_name(name),
            names: Vec::new(),
            volume: VolumeId(0),
            node: NodeId::B,
            label: name.to_owned(),
            node_name: "kvm-b".to_owned(),
            volumes: sizes.iter().enumerate().map(volume).collect(),
            row: replicator::types::VolumeRow::only(VolumeId(0)),
            options: MetaOptions::default(),
            resource_name: name.to_owned(),
            further: false,
            place: twinblk_host::config::MetaPlace::external(format!("/dev/vg0/{name}.md")),
        }
    }

    #[test]
    fn an_empty_host_is_told_of_every_volume_and_a_whole_one_of_none() {
        let all = [
            wanted("web", &[Some(40 << 30), Some(1 << 20)]),
            wanted("db", &[None]),
        ];
        let made = |exists: fn(&Path) -> bool| {
            let mut missing = Missing::default();
            all.iter().for_each(|wanted| missing.add(wanted, exists));
            missing
        };
        assert_eq!(
            made(|path| path.ends_with("web-1")).commands,
            [
                "lvcreate -n web-0 -L 41943040k vg0",
                "lvcreate -n web.md -L 1816k vg0",
                "lvcreate -n db-0 -L SIZE vg0",
                "lvcreate -n db.md -L 65536k vg0",
            ]
        );
        assert!(made(|_| true).commands.is_empty());
        let told = made(|_| false).check("kvm-b").unwrap_err();
        assert_eq!(told.next.len(), 7, "{told:?}");
    }
}
