//! Identifies the replica whose metadata `twinadm create-md --force` is about to overwrite ("forget"), and refuses if
//! that replica has the only up-to-date copy of its data, unless `--yes-lose` accepts the loss.
//!
//! The old metadata may belong to another resource or node than the new ones, for example after a mistake in `meta`.

use replicator::types::ReplicaId;
use twinblk_api::ErrorReport;
use twinblk_host::config::ResourceConfig;
use twinblk_host::disk_owner::replica_ids_in;

use super::ReplicaToCreate;
use super::decide::{Content, MetaFacts};
use crate::cli;
use crate::client::standing::KnownStanding;
use crate::context::Context;

/// The replica whose metadata are overwritten.
pub(super) struct Forgotten<'c> {
    /// Its resource; `None` if that is not configured. If its metadata cannot be read, the resource that the
    /// new ones are for.
    resource: Option<&'c ResourceConfig>,
    /// It is a replica of this node.
    is_here: bool,
    /// It is not the replica that the new metadata are for.
    is_other: bool,
    replica: Option<ReplicaId>,
}

impl<'c> Forgotten<'c> {
    /// The replica whose metadata were `found` in the area of `to`.
    pub(super) fn of(to: &ReplicaToCreate<'c>, found: &MetaFacts) -> Self {
        let (config, wanted, node) = (to.config, to.resource, to.wanted.node);
        // Unreadable metadata name no replica, so they are taken for those of the replica that is being created.
        let Content::Ours {
            resource,
            node: made_for,
            replica,
            ..
        } = found.content()
        else {
            return Self {
                resource: Some(wanted),
                is_here: true,
                is_other: false,
                replica: None,
            };
        };
        let (meta, mut all) = (wanted.meta(node), config.resources.iter());
        let owner = all.find(|other| replica_ids_in(other, &meta).contains(&resource));
        Self {
            resource: owner,
            is_here: made_for == node,
            is_other: owner.is_none_or(|owner| owner.name != wanted.name) || made_for != node,
            replica: Some(replica),
        }
    }

    /// Refuses to forget the replica if no other node has its data, unless `arguments` accept that loss.
    pub(super) fn check(
        &self,
        context: &Context,
        to: &ReplicaToCreate<'_>,
        arguments: &cli::CreateMd,
    ) -> Result<(), ErrorReport> {
        let (config, wanted, node) = (to.config, &to.resource.name, to.wanted.node);
        // The voters can be asked only about this node's replica of a configured resource. For any other, `--force`
        // suffices.
        let Some(resource) = self.resource.filter(|_| self.is_here) else {
            return Ok(());
        };
        // The "standing" is what the voters last recorded about the replica: whether it is in sync, and the only one.
        let state_dir = &arguments.state_dir.state_dir;
        let verdict = KnownStanding::of(context, state_dir, config, (resource, node));
        let again = format!("twinadm create-md {wanted} --force");
        let names = (resource.name.as_str(), config.node_name(node));
        verdict.check_may_discard(names, self.replica, arguments.yes_lose.as_deref(), &again)
    }

    /// What was forgotten, as a message.
    pub(super) fn text(&self) -> String {
        match self.resource {
            _ if !self.is_other => "the previous replica is given up".to_owned(),
            Some(resource) => format!(
                "the metadata of {} was in this place, and is lost: check `meta`",
                resource.name
            ),
            None => "the metadata of another resource was in this place, and is lost".to_owned(),
        }
    }
}
