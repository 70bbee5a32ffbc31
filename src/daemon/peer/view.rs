//! The peer's status at one moment, which is unknown if the peer has not answered.
//!
//! A peer whose daemon hangs still sends beacons, and may be about to shut down. So a question to this view, such as
//! whether the peer is in standby, yields a [`Fact`], and silence is neither yes nor no.

use twinblk_api::{GuestStatus, ResourceStatus, Status};

use twinblk_host::rpc::RpcError;
use twinblk_policy::evidence::Fact;

/// The result of [`PeerClient::view`](super::relay::PeerClient::view).
pub(crate) struct PeerView(pub(super) Result<Status, RpcError>);

impl PeerView {
    pub(crate) fn status(&self) -> Result<&Status, &RpcError> {
        self.0.as_ref()
    }

    pub(crate) fn fact(&self, holds: impl FnOnce(&Status) -> bool) -> Fact {
        self.status().ok().map(holds).into()
    }

    /// `None` if the peer is silent, or does not know the resource.
    pub(crate) fn resource(&self, name: &str) -> Option<&ResourceStatus> {
        self.status().ok()?.resource(name)
    }

    pub(crate) fn guest(&self, resource: &str) -> Option<&GuestStatus> {
        self.resource(resource)?.guest.as_ref()
    }
}
