//! The handle on both data hosts for commands that work on local guests or disks, such as `guest protect`.
//!
//! Such a command calls the libvirt of this host directly, and reaches everything on the peer through the daemons.
//!
//! A *worker* is a twinadm process that a daemon starts to carry out its host's part of a command. It needs only
//! [`worker_config`]. [`ask`] sends a request to either daemon.

use replicator::types::NodeId;
use twinblk_api::{ErrorReport, GuestPart, GuestStateStep, ResourceStatus};
use twinblk_host::config::Config;
use twinblk_host::libvirt::{Domain, Libvirt};
use twinblk_host::rpc::{self, Rpc};

use super::config::edit::first_error;
use crate::client::{self, local};
use crate::context::{Context, Failure};
use crate::tasks::resource::status_of;

pub(super) struct Hosts<'a> {
    pub(super) context: &'a Context,
    pub(super) config: Config,
    /// The id of this host.
    pub(super) node: NodeId,
    /// The node name of this host.
    pub(super) here: String,
    /// The node name of the other data host.
    pub(super) peer: String,
    pub(super) libvirt: Libvirt,
}

/// The configuration without its invalid resource files, and this host's id in it. Prints nothing, since a worker's
/// errors travel in its reply.
pub(super) fn worker_config(context: &Context) -> Result<(Config, NodeId), ErrorReport> {
    let usable = context.load_usable().map_err(|found| first_error(&found))?;
    let node = local::data_node(&usable.checked.config, &context.local_node())?;
    Ok((usable.checked.config, node))
}

/// Sends a request to the daemon of `node`, through the local one, and prints its progress.
pub(super) fn ask<R>(context: &Context, node: &str, request: Rpc<R>) -> Result<R, ErrorReport> {
    Ok(client::send(context, Some(node), request)?)
}

impl<'a> Hosts<'a> {
    /// Loads the configuration, and identifies this host. Refuses on the arbitrator, the third voter that has no data,
    /// and if `--node` names another host. `verb` is the command's name for the error message.
    pub(super) fn find(context: &'a Context, verb: &str) -> Result<Self, Failure> {
        let config = context.load_config()?.config;
        let here = local::node_name(context, verb)?;
        let node = local::data_node(&config, &here)?;
        Ok(Self::of(context, config, node))
    }

    /// `node` is the data node of this host.
    pub(super) fn of(context: &'a Context, config: Config, node: NodeId) -> Self {
        Self {
            context,
            here: config.node_name(node).to_owned(),
            peer: config.node_name(node.peer()).to_owned(),
            libvirt: Libvirt::of(config.node(node)).patient(),
            config,
            node,
        }
    }

    /// The domain with this name or UUID in the libvirt of this host.
    pub(super) fn domain(&self, name: &str) -> Domain {
        self.libvirt.domain(name)
    }

    pub(super) fn status_on(&self, node: &str, name: &str) -> Result<ResourceStatus, ErrorReport> {
        status_of(&self.context.at(node), name)
    }

    /// Has `node` carry out its part in renaming or deleting a guest, and returns its steps.
    pub(super) fn guest_part(
        &self,
        node: &str,
        resource: &str,
        part: GuestPart,
    ) -> Result<Vec<String>, ErrorReport> {
        Ok(ask(self.context, node, rpc::guest_part(resource, part))?.steps)
    }

    /// Returns once the peer has the guest's present definition, UEFI variables and TPM state.
    pub(super) fn send_state(&self, resource: &str, domain: &str) -> Result<(), ErrorReport> {
        let domain = domain.to_owned();
        let request = rpc::guest_state_step(resource, GuestStateStep::Send { domain });
        ask(self.context, &self.here, request).map(drop)
    }
}
