//! Arguments of the `twinadm` commands that create, erase or repair a replica's on-disk metadata.
//!
//! A confirmation has the form `RES@VIEW`. A *view* is the numbered record of a resource's Primary and in-sync
//! replicas, so a confirmation is valid only for the state that the user has seen.

use std::path::PathBuf;

use clap::Args;

use super::StateDir;
use crate::cli::selector::{Selector, with_volume};

/// `create-md`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CreateMd {
    /// A resource or one of its volumes, or `all`
    #[arg(required = true, value_name = "RES[/VOL]", value_parser = with_volume)]
    pub(crate) volumes: Vec<Selector>,
    /// Replace existing metadata of twinblk, and with it the record of what is in sync
    #[arg(long)]
    pub(crate) force: bool,
    /// Replace it even if no other node has the latest writes: the resource and the view, as printed
    #[arg(
        long,
        value_name = "RES@VIEW",
        require_equals = true,
        requires = "force"
    )]
    pub(crate) yes_lose: Option<String>,
    /// Confirms that the other node's data may be copied over what was found on this disk: its path, as
    /// printed. For a new resource, this needs --force as well
    #[arg(long, value_name = "/dev/...", require_equals = true)]
    pub(crate) yes_overwrite: Vec<PathBuf>,
    /// Copy nothing, because the disks of both nodes hold the same data; use it on both nodes. The disks are
    /// compared later, while they are in use
    #[arg(long)]
    pub(crate) assume_clean: bool,
    #[command(flatten)]
    pub(crate) state_dir: StateDir,
}

/// `wipe-md`.
#[derive(Clone, Debug, Args)]
pub(crate) struct WipeMd {
    /// A resource or one of its volumes, or `all`
    #[arg(required = true, value_name = "RES[/VOL]", value_parser = with_volume)]
    pub(crate) volumes: Vec<Selector>,
    /// Erase it even if no other node has the latest writes: the resource and the view, as printed
    #[arg(long, value_name = "RES@VIEW", require_equals = true)]
    pub(crate) yes_lose: Option<String>,
    #[command(flatten)]
    pub(crate) state_dir: StateDir,
}

/// `repair-md`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RepairMd {
    /// A resource or one of its volumes, or `all`
    #[arg(required = true, value_name = "RES[/VOL]", value_parser = with_volume)]
    pub(crate) volumes: Vec<Selector>,
    /// Confirms that the disk still holds the data, although its metadata is new: the resource and the view,
    /// as printed
    #[arg(long, value_name = "RES@VIEW", require_equals = true)]
    pub(crate) yes_same_data: Option<String>,
    #[command(flatten)]
    pub(crate) state_dir: StateDir,
}
