//! Arguments of the `twinadm` subcommands that move resources between nodes (`move`), take a node out of service or
//! replace it (`node`), suspend automatic actions (`maintenance`, `freeze-automation`), or restart a daemon (`reexec`).
//! The doc comments on the clap types are the help texts.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use twinblk_api::text::quoted;

use super::provision::{Pool, pool};
use crate::cli::selector::{Selector, whole_resource};

/// `node`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NodeSubcommand {
    /// Put NODE in standby and move everything it serves to the other node, one guest after the other
    ///
    /// In standby NODE takes nothing over automatically until `node resume`, also after restarts; its
    /// replicas are kept in sync. It first says for each guest whether it migrates live, reboots, stays off or
    /// goes down with the host. If a resource cannot be moved, nothing is, and the exit code is 4. `node resume`
    /// ends a drain that is under way; Ctrl-C does not.
    ///
    /// A guest with `migrate-to` is migrated live. If it cannot be, it is refused, unless --restart is given.
    Drain(NodeDrain),
    /// End the standby of NODE; resources that were moved away stay where they are, unless --failback is given
    Resume(NodeResume),
    /// Move this host's running guests to the other one before a shutdown; twinblk-drain.service runs this
    ///
    /// The host is in standby until its daemon restarts, or until `node resume`; then the guests come back.
    /// If a guest stays, the exit code is 4.
    Evacuate,
    /// Set up a new machine in the place of a lost host or arbitrator
    ///
    /// Run it on a remaining host. It prints the `join` command for the new machine, which has the name and addresses of the
    /// old one, and waits for it. The machine then gets the files, disks, vote, guests and data. If the CA key was lost, all
    /// keys are replaced. The same command resumes an interrupted one.
    Replace(NodeReplace),
}

/// `move`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Move {
    /// A resource, or `all`
    #[arg(value_name = "RES", value_parser = whole_resource)]
    pub(crate) resource: Selector,
    /// The data node that becomes Primary
    #[arg(value_name = "NODE")]
    pub(crate) to: String,
    /// Shut the guest down and start it on NODE, although its table has `migrate-to`
    #[arg(long)]
    pub(crate) restart: bool,
}

/// `node resume`.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodeResume {
    /// A data node; the command can be run on any node
    #[arg(value_name = "NODE")]
    pub(crate) which: String,
    /// Wait for its daemon, and afterwards until all replicas are in sync; --timeout limits the wait
    #[arg(long)]
    pub(crate) wait: bool,
    /// Like --wait, and then move every resource to its preferred node
    #[arg(long)]
    pub(crate) failback: bool,
    /// Refuse the failback unless every running guest migrates live
    #[arg(long, requires = "failback")]
    pub(crate) live_only: bool,
}

/// `node drain`.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodeDrain {
    /// A data node; the command can be run on any node
    #[arg(value_name = "NODE")]
    pub(crate) which: String,
    /// First wait until all replicas are in sync; --timeout limits the wait
    #[arg(long)]
    pub(crate) wait: bool,
    /// Refuse unless every guest that runs on NODE migrates live, including those that are not protected
    #[arg(long, conflicts_with = "restart")]
    pub(crate) live_only: bool,
    /// Shut down each guest that cannot migrate live, and start it on the other node
    #[arg(long)]
    pub(crate) restart: bool,
}

/// `node replace`.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodeReplace {
    /// A data node or the arbitrator
    #[arg(value_name = "NODE")]
    pub(crate) which: String,
    /// Create its disks there instead of at their old paths, and write that into the files
    #[arg(long, value_name = "VG|VG/THINPOOL|/DIR", value_parser = pool)]
    pub(crate) pool: Option<Pool>,
    /// Confirms that what was found on this disk of the new host may be overwritten: its path, as printed
    #[arg(long, value_name = "/dev/...", require_equals = true)]
    pub(crate) yes_overwrite: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) decrypt: super::provision::Decrypt,
}

impl NodeReplace {
    /// The command that repeats this one, with all its confirmations.
    pub(crate) fn command_line(&self) -> String {
        let pool = self
            .pool
            .iter()
            .map(|pool| format!(" --pool {}", quoted(&pool.place)));
        let disks = self
            .yes_overwrite
            .iter()
            .map(|path| format!(" --yes-overwrite={}", quoted(&path.to_string_lossy())));
        let decrypt = self
            .decrypt
            .yes_decrypt
            .then(|| " --yes-decrypt".to_owned());
        format!(
            "twinadm node replace {}{}",
            self.which,
            String::from_iter(pool.chain(disks).chain(decrypt))
        )
    }
}

/// `maintenance`, `freeze-automation`.
#[derive(Clone, Debug, Args)]
pub(crate) struct OnOff {
    /// `on` or `off`
    #[arg(value_enum, value_name = "on|off")]
    pub(crate) switch: Switch,
}

/// On or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    /// Stop it.
    On,
    /// Allow it again.
    Off,
}

/// `reexec`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Reexec {
    /// All nodes in turn: the host that serves less, the other host, the arbitrator. Stops at the first trouble
    #[arg(long)]
    pub(crate) all: bool,
}
