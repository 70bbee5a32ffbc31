//! The role of each node in `twinadm node replace`, and requests to their daemons.
//!
//! The command runs on either data host, which may be the new machine itself. The replaced node may be a host or the
//! arbitrator.

use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport, ReplaceStep, Status, Verb};
use twinblk_host::config::Config;
use twinblk_host::rpc::{self, Rpc};

use crate::client::local;
use crate::client::orders::snapshot;
use crate::context::Context;
use crate::tasks::hosts;

/// The nodes, by their names.
pub(super) struct NodeRoles<'a> {
    pub(super) context: &'a Context,
    /// The local configuration. On the new host it may lack the resources.
    pub(super) config: &'a Config,
    /// The node on which the command runs.
    pub(super) here: &'a str,
    /// The node that is replaced.
    pub(super) new: &'a str,
    pub(super) new_id: NodeId,
    /// A host that stays: this one, unless it is the new one.
    pub(super) remaining: &'a str,
    /// The node that is neither `new` nor `remaining`; `None` in a cluster of two.
    pub(super) third: Option<&'a str>,
}

impl<'a> NodeRoles<'a> {
    pub(super) fn new(
        context: &'a Context,
        config: &'a Config,
        here: &'a str,
        new: &'a str,
    ) -> Result<Self, ErrorReport> {
        let new_id = config
            .node_id(new)
            .ok_or_else(|| local::no_such_node(config, new))?;
        let remaining = match config.node_id(here).filter(|id| id.is_data()) {
            Some(id) if id == new_id => config.node_name(id.peer()),
            Some(_) => here,
            None => {
                let what = format!("{new} cannot be replaced from {here}");
                return Err(Code::ArbitratorHoldsNoData
                    .error(what, "only a host has the files and data")
                    .next(format!("on a host: twinadm node replace {new}")));
            }
        };
        let mut names = config.nodes.iter().map(|node| node.name.as_str());
        let third = names.find(|name| ![new, remaining].contains(name));
        Ok(Self {
            context,
            config,
            here,
            new,
            new_id,
            remaining,
            third,
        })
    }

    pub(super) fn status(&self, node: &str) -> Result<Status, ErrorReport> {
        snapshot(&self.context.at(node), None)
    }

    /// The status of the remaining host, and of the new node if that answers beacons and requests.
    pub(super) fn survey(&self) -> Result<(Status, Option<Status>), ErrorReport> {
        let remaining = self.status(self.remaining)?;
        let other = remaining.cluster.other_node(self.new);
        let is_seen = other.is_some_and(|node| node.seen);
        let new = is_seen.then(|| self.status(self.new).ok()).flatten();
        Ok((remaining, new))
    }

    /// Has the daemon of `node` perform one step of the replacement.
    pub(super) fn perform(&self, node: &str, step: ReplaceStep) -> Result<(), ErrorReport> {
        self.ask(node, rpc::verb(Verb::Replace(step))).map(drop)
    }

    pub(super) fn ask<R>(&self, node: &str, request: Rpc<R>) -> Result<R, ErrorReport> {
        hosts::ask(self.context, node, request)
    }
}
