//! Reports logical volumes and images that are configured but missing on this host, with the commands that create them.

use std::path::Path;

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport};

use super::decide::Wanted;
use super::is_device;
use crate::operations::replica::beside::{lvcreate, metadata_len};

/// The commands that create the missing volumes, for each resource those with data before the one with metadata.
pub(super) fn commands<'w>(
    wanted: impl Iterator<Item = &'w Wanted>,
    exists: impl Fn(&Path) -> bool,
) -> Vec<String> {
    let of = |wanted: &Wanted| {
        let sizes = wanted.volumes.iter().map(|it| it.size.map(|size| size.0));
        let all = sizes.clone().sum::<Option<u64>>();
        let all = all.map(|it| it + wanted.row.hole_blocks().bytes().0);
        let mut volumes: Vec<_> = wanted
            .volumes
            .iter()
            .map(|it| &it.disk)
            .zip(sizes)
            .collect();
        let meta_len = metadata_len(all, wanted.options);
        match volumes.first_mut().filter(|_| wanted.meta.is_internal()) {
            Some((_, len)) => *len = Some(wanted.meta.origin.0 + meta_len),
            None => volumes.push((&wanted.meta.path, Some(meta_len))),
        }
        volumes.retain(|(path, _)| !exists(path));
        // `create-md` makes a file for metadata itself.
        let is_image =
            |path: &Path| !is_device(path) && wanted.volumes.iter().any(|it| it.disk == path);
        let made = volumes.into_iter();
        made.filter_map(|(path, len)| match is_image(path) {
            true => Some(truncate(path, len)),
            false => lvcreate(&path.display().to_string(), len),
        })
        .collect::<Vec<_>>()
    };
    wanted.flat_map(of).collect()
}

fn truncate(image: &Path, len: Option<u64>) -> String {
    let [directory, image] = [image.parent().unwrap_or(image), image].map(Path::to_string_lossy);
    let len = len.map_or("SIZE".to_owned(), |it| it.to_string());
    format!(
        "mkdir -p {} && (umask 077; truncate -s {len} {})",
        quoted(&directory),
        quoted(&image)
    )
}

pub(super) fn refusal(node: &str, commands: &[String]) -> ErrorReport {
    let what = match commands.len() {
        1 => format!("a disk is missing on {node}"),
        count => format!("{count} disks are missing on {node}"),
    };
    let why = "the resources' files name them, and metadata is created only once they exist";
    let report = ErrorReport::new(ErrorId::DeviceUnusable, what, why);
    let report = commands
        .iter()
        .fold(report, |report, it| report.next(it.clone()));
    let report = match commands.iter().any(|it| it.contains(" SIZE ")) {
        true => report.next("SIZE: as large as on the other node, see `lvs` or `ls -l` there"),
        false => report,
    };
    report.next(format!(
        "on a new host, this does everything: twinadm node replace {node}"
    ))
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
            meta: twinblk_host::config::MetaPlace::external(format!("/dev/vg0/{name}.md")),
        }
    }

    #[test]
    fn an_empty_host_is_told_of_every_volume_and_a_whole_one_of_none() {
        let all = [
            wanted("web", &[Some(40 << 30), Some(1 << 20)]),
            wanted("db", &[None]),
        ];
        let made = |exists: fn(&Path) -> bool| commands(all.iter(), exists);
        assert_eq!(
            made(|path| path.ends_with("web-1")),
            [
                "lvcreate -n web-0 -L 41943040k vg0",
                "lvcreate -n web.md -L 1816k vg0",
                "lvcreate -n db-0 -L SIZE vg0",
                "lvcreate -n db.md -L 65536k vg0",
            ]
        );
        assert!(made(|_| true).is_empty());
        let told = refusal("kvm-b", &made(|_| false));
        assert_eq!(told.next.len(), 7, "{told:?}");
    }
}
