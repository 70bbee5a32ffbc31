//! Arguments of the verbs that decide which node serves.

use clap::{Args, Subcommand, ValueEnum};

use crate::cli::selector::{Selector, whole_resource};

/// `primary`.
#[derive(Clone, Debug, Args)]
pub struct Primary {
    /// A resource, or `all`
    #[arg(required = true, value_name = "RES", value_parser = whole_resource)]
    pub resources: Vec<Selector>,
    /// Serve the data that this node has, even against the view or without the voters
    #[arg(long)]
    pub force: bool,
    /// Confirms the loss: the resource and the view, exactly as the refusal printed them
    #[arg(
        long,
        value_name = "RES@VIEW",
        require_equals = true,
        requires = "force"
    )]
    pub yes_lose: Option<String>,
}

/// Resources, with force.
#[derive(Clone, Debug, Args)]
pub struct Forceable {
    /// A resource, or `all`
    #[arg(required = true, value_name = "RES", value_parser = whole_resource)]
    pub resources: Vec<Selector>,
    /// Disconnect attached NBD clients, and kill the guest at once instead of shutting it down
    #[arg(long)]
    pub force: bool,
}

/// `move`.
#[derive(Clone, Debug, Args)]
pub struct Move {
    /// A resource, or `all`
    #[arg(value_name = "RES", value_parser = whole_resource)]
    pub resource: Selector,
    /// The data node that becomes Primary
    #[arg(value_name = "NODE")]
    pub to: String,
    /// Shut the guest down and start it on NODE, although its table has `migrate-to`
    #[arg(long)]
    pub restart: bool,
}

/// `node`.
#[derive(Clone, Debug, Subcommand)]
pub enum NodeVerb {
    /// Put NODE in standby and move everything it serves to the other node, one resource after the other
    ///
    /// In standby NODE takes nothing over automatically until `node resume`, also after restarts; its
    /// replicas are kept in sync. A resource that cannot be moved stays, and is printed with the reason; the
    /// exit code is then 4. `node resume` ends a drain that is under way; Ctrl-C does not.
    Drain(WhichNode),
    /// End the standby of NODE; resources that were moved away stay where they are
    Resume(WhichNode),
    /// Move this host's running guests to the other one before a shutdown; twinblk-drain.service runs this
    ///
    /// The host is in standby until its daemon restarts, or until `node resume`; then the guests come back.
    /// If a guest stays, the exit code is 4.
    Evacuate,
}

/// A node.
#[derive(Clone, Debug, Args)]
pub struct WhichNode {
    /// A data node; the command can be run on any node
    #[arg(value_name = "NODE")]
    pub which: String,
}

/// `maintenance`, `freeze-automation`.
#[derive(Clone, Debug, Args)]
pub struct OnOff {
    /// `on` or `off`
    #[arg(value_enum, value_name = "on|off")]
    pub switch: Switch,
}

/// On or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    /// Stop it.
    On,
    /// Allow it again.
    Off,
}

/// `confirm-fenced`.
#[derive(Clone, Debug, Args)]
pub struct ConfirmFenced {
    /// The node that is dead
    #[arg(value_name = "NODE")]
    pub dead: String,
}
