//! Arguments of `twinadm backup boot`, which starts the guest of a backup as a throw-away libvirt domain.

use std::path::PathBuf;

use clap::Args;
use twinblk_host::libvirt::SYSTEM_URI;

use super::backup::restore_point;

#[derive(Clone, Debug, Args)]
pub(crate) struct BackupBoot {
    /// A directory of backups; it may be read-only
    pub(crate) dir: PathBuf,
    /// A backup's number, or the newest backup up to a time in UTC [default: the newest]
    #[arg(long, value_name = "NUMBER|TIME", value_parser = restore_point)]
    pub(crate) at: Option<String>,
    /// Connect the guest like the original, or to this network of libvirt; it has the original's MAC addresses
    #[arg(long, value_name = "NETWORK", require_equals = true, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) network: Option<Option<String>>,
    /// Copy all data to this host, so that the guest no longer needs the backup; also for one that runs already
    #[arg(long)]
    pub(crate) copy: bool,
    /// Start at once, without checking the data against their digests
    #[arg(long)]
    pub(crate) no_verify: bool,
    /// Stop the guest, and remove it with everything that it has written
    #[arg(long, conflicts_with_all = ["at", "network", "copy", "no_verify"])]
    pub(crate) discard: bool,
    /// Name of the new domain [default: the resource's, with -backup]
    #[arg(long, value_parser = Self::parse_name)]
    pub(crate) name: Option<String>,
    /// Where the directory NAME.boot with its disks is created
    #[arg(long, value_name = "DIR", default_value = Self::WORK_DIR)]
    pub(crate) work_dir: PathBuf,
    /// The system instance of this host's libvirt
    #[arg(long, value_name = "URI", default_value = SYSTEM_URI, value_parser = local_uri)]
    pub(crate) connect: String,
}

impl BackupBoot {
    pub(crate) const WORK_DIR: &str = "/var/lib/libvirt/images";

    /// The name is also that of a directory, and `virsh` must not take it for an option or an id.
    pub(crate) fn parse_name(text: &str) -> Result<String, &'static str> {
        let is_valid = text.starts_with(|letter: char| letter.is_ascii_alphanumeric())
            && text
                .chars()
                .all(|letter| letter.is_ascii_alphanumeric() || "_.-".contains(letter))
            && text.parse::<u64>().is_err();
        is_valid
            .then(|| text.to_owned())
            .ok_or("write a name such as web-drill, of letters, digits and _.-")
    }
}

fn local_uri(text: &str) -> Result<String, &'static str> {
    match text.split('?').next() {
        Some(SYSTEM_URI | "qemu+unix:///system") => Ok(text.to_owned()),
        _ => Err(
            "only qemu:///system and qemu+unix:///system?socket=PATH can open the files of this host",
        ),
    }
}
