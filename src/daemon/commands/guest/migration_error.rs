//! The errors on the source host of a live migration: why it does not begin, why it is cancelled, or why the guest is
//! not known to continue on the target. They become the reason in the error of `move` or `node drain`.

use twinblk_api::ErrorReport;

use crate::migration::source::TunnelError;
use crate::report::errors::guest_fault;
use crate::workloads::hypervisor::Stuck;
use twinblk_host::rpc::RpcError;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::condition::Condition;

/// Each text is the reason in an error about the guest, so "it" is the guest. A first `String` is the name of the peer,
/// and a second one that of the resource.
#[derive(Debug, thiserror::Error)]
pub(super) enum MigrationError {
    #[error("another command for it is under way")]
    OtherCommand,
    #[error("it is not known whether it runs")]
    NotProbed,
    #[error("it is being started, or migrated by somebody else")]
    InTransition,
    #[error("one of its disks has not connected since the daemon restarted")]
    DiskDisconnected,
    #[error("an operator has ended the drain, or stopped automatic moves")]
    AutomationChanged,
    #[error("this host has lost its network")]
    NetworkLost,
    #[error("an operator has chosen this host")]
    HostChosen,
    #[error("the daemon is stopping")]
    Stopping,
    #[error("another command stops it")]
    GuestStopped,
    #[error("libvirt does not end its process")]
    ProcessStays,
    #[error("acknowledged writes may have been lost meanwhile")]
    WritesLost,
    #[error("it is {0}")]
    NoProcess(&'static str),
    #[error("its condition is still {}", .0.word())]
    Condition(Condition),
    #[error("{}: {}", .0.what, .0.why)]
    Refused(Box<ErrorReport>),
    #[error("{0} does not answer")]
    PeerSilent(String),
    #[error("{0} could not serve {1} now; see: twinadm why {1} {0}")]
    PeerCannotServe(String, String),
    #[error("{0} has lost the volume meanwhile")]
    VolumeLost(String),
    #[error("migrate-to does not reach the libvirt of {0}: {1}")]
    Unreached(String, String),
    #[error("{}", guest_fault(.0))]
    Libvirt(Fault),
    #[error(transparent)]
    Stuck(Stuck),
    #[error(transparent)]
    Tunnel(TunnelError),
    #[error("{0}; {1}")]
    WithTunnel(Box<MigrationError>, TunnelError),
    #[error("one of its vhost-user disks is not connected")]
    VhostDisconnected,
    #[error("a vhost-user connection was interrupted meanwhile")]
    VhostInterrupted,
    #[error("its disk {target} is write-through, but not in {file}, which migrate-options names")]
    GainsCache { target: String, file: String },
    #[error(
        "{0} is not known to serve its write-through vhost-user disks, which need version 0.6.0"
    )]
    NoSocket(String),
    #[error("{0} awaits it no longer: it was drained or stopped, or a link has failed")]
    NotAwaited(String),
    #[error("libvirt on {0} has not resumed it yet")]
    NotResumed(String),
}

impl From<RpcError> for MigrationError {
    fn from(error: RpcError) -> Self {
        Self::Refused(Box::new(error.into()))
    }
}
