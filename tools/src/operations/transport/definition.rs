//! The definition of a guest with another transport for its volumes. Pure.

use std::path::PathBuf;

use replicator::admin::ErrorReport;
use replicator::admin::text::quoted;
use twinblk_control::guests::definition::{
    Inventory, disk_of, vhost_user_obstacle, with_shared_memory,
};
use twinblk_host::config::ResourceConfig;

use crate::cli::selector::VolumeName;
use crate::operations::guest::defined::local_export;
use crate::operations::guest::disk::unfit;
use crate::operations::guest::{
    EXPORT_TUNING, backing_of_export, driver, vhost_user, with_storage,
};

/// Where the guest is to find its volumes.
pub(super) enum Sockets {
    Nbd {
        socket: PathBuf,
        reconnects: bool,
    },
    /// In the order of the volumes.
    VhostUser(Vec<PathBuf>),
}

/// A disk that is a volume on a Unix socket.
pub(super) struct VolumeDisk {
    pub(super) target: String,
    export: String,
    /// Its place among the volumes of its resource.
    index: usize,
    is_vhost_user: bool,
}

/// Why a disk cannot be switched.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unfit {
    #[error("{0} is no virtio disk, and only those can use vhost-user")]
    Bus(String),
    #[error("{0} is {1}, and over vhost-user the guest sees the raw volume")]
    Format(String, String),
    #[error("{0} has <{1}>, which libvirt refuses for vhost-user")]
    Element(String, &'static str),
    #[error("its definition cannot be edited")]
    Unreadable,
}

impl Unfit {
    pub(super) fn report(&self, domain: &str) -> ErrorReport {
        let next = match self {
            Self::Format(..) | Self::Element(_, "encryption" | "slices") => {
                "keep NBD for this guest".to_owned()
            }
            _ => format!(
                "change that, then run the command again: virsh edit {}",
                quoted(domain)
            ),
        };
        unfit(&format!("{domain} stays as it is"), &self.to_string()).next(next)
    }
}

pub(super) fn volumes_in(definition: &str, resource: &ResourceConfig) -> Vec<VolumeDisk> {
    let disks = Inventory::of(definition)
        .unwrap_or_default()
        .disks
        .into_iter();
    let volumes = disks.filter_map(|disk| {
        let (name, _) = local_export(disk.source.as_ref()?)?;
        let named = VolumeName::parse(name)
            .ok()
            .filter(|it| it.resource == resource.name)?;
        Some(VolumeDisk {
            index: named
                .index_in(resource.volumes.iter().map(|it| it.id.0))
                .ok()?,
            export: name.to_owned(),
            target: disk.target,
            is_vhost_user: disk.is_vhost_user,
        })
    });
    volumes.collect()
}

/// Without `sockets` the transport stays. Shared memory stays on the way back: other devices may need it.
pub(super) fn switched(
    definition: &str,
    resource: &ResourceConfig,
    sockets: Option<&Sockets>,
) -> Result<String, Unfit> {
    let mut new = definition.to_owned();
    for disk in volumes_in(definition, resource) {
        let backing = match (sockets, disk.is_vhost_user) {
            (Some(Sockets::Nbd { socket, reconnects }), true) => backing_of_export(
                socket,
                &disk.export,
                driver("raw", EXPORT_TUNING),
                *reconnects,
            ),
            (Some(Sockets::VhostUser(all)), false) => {
                check_disk(definition, disk.target.clone())?;
                new = with_shared_memory(&new).ok_or(Unfit::Unreadable)?;
                vhost_user::backing(all.get(disk.index).ok_or(Unfit::Unreadable)?)
            }
            _ => continue,
        };
        new = with_storage(&new, &disk.target, &backing).ok_or(Unfit::Unreadable)?;
    }
    Ok(new)
}

fn check_disk(definition: &str, target: String) -> Result<(), Unfit> {
    let disk = disk_of(definition, &target).ok_or(Unfit::Unreadable)?;
    match disk
        .source_needs
        .or_else(|| vhost_user_obstacle(definition, &target))
    {
        _ if disk.top.format != "raw" => Err(Unfit::Format(target, disk.top.format)),
        Some(element) => Err(Unfit::Element(target, element)),
        None => vhost_user::check_target(&target).map_err(|_| Unfit::Bus(target)),
    }
}
