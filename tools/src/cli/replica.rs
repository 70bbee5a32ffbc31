//! The verbs that change the state of this node's replica: its disk, and its connection to the peer.

use clap::Subcommand;

use super::{Forceable, Peers, Resources, Volumes};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ReplicaCommand {
    /// Attach, connect and export resources
    Up(Resources),
    /// Stop exporting, disconnect and detach resources; a Primary is demoted first
    ///
    /// If this node was Primary, no node serves the resource until you run `primary`, `move` or `up`. A majority
    /// of the voters must record this: without a majority a Primary stays up, even with --force.
    Down(Forceable),
    /// Attach the backing device
    Attach(Volumes),
    /// Detach the backing device; guests of a Primary continue on the peer's disk, which must be up to date
    Detach(Volumes),
    /// Connect to the peer
    Connect(Peers),
    /// Disconnect from the peer, and stay disconnected; refused while guests use the peer's disk
    Disconnect(Peers),
    /// Pause resyncs of the resources until `resume-sync` on the same node, or until its daemon ends; writes
    /// are still replicated, and a resync that guests wait for continues
    PauseSync(Resources),
    /// Resume resyncs of the resources, unless the other node has paused them, too
    ResumeSync(Resources),
}
