//! Writes the disk through which a guest reaches a volume, on either transport: as XML, or for `virt-install`.
//!
//! The transport is NBD or vhost-user, each over a Unix socket of the local daemon.

use std::path::{Path, PathBuf};

use replicator::types::VolumeId;
use twinblk_api::ErrorReport;
use twinblk_api::text::quoted;
use twinblk_host::config::{Config, ResourceConfig, served_vhost_socket};
use twinblk_policy::guests::definition::cache::CacheMode;
use twinblk_policy::guests::definition::socket::SocketKind;
use twinblk_policy::guests::definition::{Backing, VHOST_USER, escaped};

use super::disk::unfit;
use super::{EXPORT_TUNING, absolute, driver, reconnects, socket_of};
use crate::cli::Transport;
use crate::context::Context;

/// Seconds for which QEMU's NBD client waits for a daemon that is restarting.
const RECONNECT_DELAY: u32 = 30;

/// Where a guest finds a volume. Paths are absolute: libvirt and QEMU have other working directories.
#[derive(Clone, Debug)]
pub(crate) enum Endpoint {
    Nbd {
        socket: PathBuf,
        export: String,
        /// QEMU's reconnect delay; `None` if this libvirt is too old to set one.
        delay_secs: Option<u32>,
    },
    VhostUser(PathBuf),
}

impl Endpoint {
    /// The endpoint of a volume, which need not exist yet.
    pub(crate) fn of(
        context: &Context,
        config: &Config,
        resource: &ResourceConfig,
        volume: VolumeId,
        transport: Transport,
    ) -> Result<Self, ErrorReport> {
        let name = &resource.name;
        if transport == Transport::Nbd {
            // The resource's first volume is exported under its bare name.
            let export = match volume == resource.row().first() {
                true => name.clone(),
                false => format!("{name}/{}", volume.0),
            };
            return Ok(Self::nbd(&socket_of(context, config, name)?, &export));
        }
        let socket = served_vhost_socket(resource, &absolute(&context.run_dir), volume);
        socket.map(Self::VhostUser).ok_or_else(|| {
            // The socket of a resource `web.1` would collide with that of volume 1 of `web`.
            let why = "its name ends with a dot and a number, or makes the socket's path too long";
            unfit(&format!("{name} is not served over vhost-user"), why)
                .next("keep NBD for its guest")
        })
    }

    pub(crate) fn nbd(socket: &Path, export: &str) -> Self {
        Self::Nbd {
            socket: absolute(socket),
            export: export.to_owned(),
            delay_secs: reconnects().then_some(RECONNECT_DELAY),
        }
    }

    /// The destination of a live disk copy, to which QEMU then switches the guest (the pivot). It has a very long
    /// reconnect delay: until its next start the guest keeps its old error policy, and would see each failed request.
    pub(crate) fn nbd_for_pivot(socket: &Path, export: &str) -> Self {
        Self::Nbd {
            socket: absolute(socket),
            export: export.to_owned(),
            delay_secs: reconnects().then_some(twinblk_host::qemu_disks::delay::DELAY_SECS),
        }
    }

    /// The XML parts that describe the disk's storage. `tuning` has driver attributes for QEMU's block layer, which
    /// vhost-user bypasses.
    pub(crate) fn backing(&self, format: &str, tuning: &str) -> Backing {
        let (Self::Nbd { socket, .. } | Self::VhostUser(socket)) = self;
        let socket = escaped(&socket.to_string_lossy());
        let (kind, tuning, mut source) = match self {
            Self::Nbd { export, .. } => (
                "network",
                tuning,
                format!(
                    "<source protocol='nbd' name='{}'>\n    <host transport='unix' socket='{socket}'/>",
                    escaped(export)
                ),
            ),
            Self::VhostUser(_) => (
                VHOST_USER,
                "",
                format!("<source type='unix' path='{socket}'>"),
            ),
        };
        if let Some(attributes) = self.reconnect() {
            source += &format!("\n    <reconnect {attributes}/>");
        }
        Backing {
            kind,
            driver: driver(format, tuning),
            source: source + "\n  </source>",
        }
    }

    /// The attributes of `<reconnect>`. Without it a restart of the daemon would cost a vhost-user guest its disk.
    fn reconnect(&self) -> Option<String> {
        match self {
            Self::Nbd { delay_secs, .. } => delay_secs.map(|secs| format!("delay='{secs}'")),
            Self::VhostUser(_) => Some("enabled='yes' timeout='1'".to_owned()),
        }
    }

    /// The `<disk>` element of a new disk with the name `target` in the guest, such as `vda` or `sda`.
    ///
    /// It has the default cache mode, write-back, whose vhost-user socket has no suffix; a caller that wants another
    /// mode edits the XML. Over NBD, `EXPORT_TUNING` bypasses the host's page cache, passes discards on, and makes an
    /// I/O error pause the guest.
    pub(crate) fn disk(&self, target: &str) -> String {
        let bus = match target.starts_with("sd") {
            true => "scsi",
            false => "virtio",
        };
        let Backing {
            kind,
            driver,
            source,
        } = self.backing("raw", EXPORT_TUNING);
        let target = escaped(target);
        format!(
            "<disk type='{kind}' device='disk' snapshot='no'>\n  {driver}\n  {source}\n  \
               <target dev='{target}' bus='{bus}'/>\n\
             </disk>\n"
        )
    }

    /// The options with which `virt-install` creates a disk on this endpoint, quoted for a shell.
    ///
    /// libvirt has no attribute for the cache mode or the request size of a vhost-user disk. So the daemon serves each
    /// volume on four sockets, and a suffix of the path selects the kind of virtual device ([`SocketKind`]): write-back
    /// or write-through (`cache`), with ordinary or small requests (`is_short`). Small requests are for a disk whose
    /// queue was shortened to reduce latency, which these options do not do.
    pub(crate) fn virt_install(&self, cache: CacheMode) -> String {
        let (Self::Nbd { socket, .. } | Self::VhostUser(socket)) = self;
        // virt-install splits at commas, and takes quotes and backslashes like a shell.
        let mut path = String::new();
        for character in socket.to_string_lossy().chars() {
            path.extend(",\\'\"".contains(character).then_some('\\'));
            path.push(character);
        }
        let (memory, mut disk, next_xpath) = match self {
            Self::Nbd { export, .. } => (
                "",
                format!(
                    "source.protocol=nbd,source.name={export},source.host.transport=unix,source.host.socket={path},\
                 cache={},discard=unmap,detect_zeroes=unmap,error_policy=stop",
                    cache.attribute()
                ),
                1,
            ),
            // virt-install knows no vhost-user disk, and refuses a disk without a source. So it gets a dummy NBD
            // source, which the numbered `xpath` options replace. `next_xpath` is the first number that is still free.
            Self::VhostUser(_) => (
                "--memorybacking source.type=memfd,access.mode=shared ",
                format!(
                    "source.protocol=nbd,source.name=none,xpath1.delete=./source,xpath2.set=./@type={VHOST_USER},\
                 xpath3.set=./source/@type=unix,xpath4.set=./source/@path,xpath4.value={path}{}",
                    SocketKind {
                        is_short: false,
                        cache
                    }
                    .suffix()
                ),
                5,
            ),
        };
        disk += ",driver.name=qemu,driver.type=raw,snapshot=no,bus=virtio";
        let reconnect = self.reconnect().unwrap_or_default().replace('\'', "");
        for (nr, attribute) in (next_xpath..).zip(reconnect.split_whitespace()) {
            disk += &format!(",xpath{nr}.set=./source/reconnect/@{attribute}");
        }
        format!("{memory}--disk {}", quoted(&disk))
    }
}
