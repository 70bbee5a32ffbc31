//! What the resources of other shards offer to TCP clients, which are greeted by one shard and may choose from all.
//!
//! Each shard updates its offers before it reports a change, so that a client that has heard that this node serves
//! is not refused. What a client chose is checked again on the resource's shard.

use std::sync::Arc;

use nbd_frontend::{Access, Export, ExportIndex, Phase, Refusal};
use replicator::types::slab::Key;
use replicator::types::{ResourceId, Role};

use super::Shard;
use super::api::NbdClient;
use super::client::{Choice, Client};
use super::exports::{READ_ONLY, exports, still_has};
use crate::config::NbdAllow;
use crate::daemon::net::security::LogRateLimiter;

/// Refusal of a volume that was offered before its resource, or itself, was removed.
const TAKEN_DOWN: &str = "this volume was taken down on this node";

/// The offer of one resource.
pub(super) struct Offer {
    pub(super) name: String,
    /// See [`ResourceSetup::nbd_allow`](super::api::ResourceSetup::nbd_allow).
    pub(super) allow: Option<NbdAllow>,
    exports: Vec<(Export, Choice)>,
}

impl Offer {
    /// The exports for one client; `access`: what it may do with them, or why it may open none of them.
    pub(super) fn exports(&self, access: &Result<Access, String>) -> Vec<(Export, Choice)> {
        let mut exports = self.exports.clone();
        restrict(exports.iter_mut().map(|(export, _)| export), access);
        exports
    }
}

/// Restricts exports to what one client may do with them; an error says why it may open none of them.
pub(super) fn restrict<'a>(
    exports: impl Iterator<Item = &'a mut Export>,
    access: &Result<Access, String>,
) {
    for export in exports {
        match access {
            Ok(Access::ReadOnly) if export.access == Access::ReadWrite => {
                export.access = Access::ReadOnly;
                export.description.push_str(READ_ONLY);
            }
            Ok(_) => {}
            Err(why) => export.refusal = Some(Refusal::NotAllowed(why.clone())),
        }
    }
}

impl Shard {
    /// Why this node cannot serve any new client of a resource now, in words for the client; `None` if it can.
    pub(super) fn refusal(&self, key: Key) -> Option<String> {
        let resource = self.resources.get(key)?;
        match resource.role() {
            Role::Primary => self.lack_of_room(key),
            _ => Some(format!(
                "{} is not Primary on this node",
                resource.setup.name
            )),
        }
    }

    /// Like [`Self::refusal`], for one client.
    pub(super) fn refusal_for(&self, key: Key, client: &NbdClient) -> Option<String> {
        let resource = self.resources.get(key)?;
        let of_node = match resource.awaits(client) {
            true => self.lack_of_room(key),
            false => self.refusal(key),
        };
        of_node
            .or_else(|| resource.reserved_from(client))
            .or_else(|| resource.migrates_without(client))
    }

    /// Why a resource takes no further client, whatever its role.
    fn lack_of_room(&self, key: Key) -> Option<String> {
        let resource = self.resources.get(key)?;
        let name = &resource.setup.name;
        if resource.snapshot().size_blocks.is_none() {
            return Some(format!("the size of {name} is not known yet"));
        }
        let attached = resource.clients.attached().len() + self.forwarded_clients(key).count();
        let most = self.setup.nbd_connections_max;
        (attached >= most).then(|| format!("{name} already has {most} clients"))
    }

    /// Updates the offer of a resource here, if TCP clients are greeted by another shard.
    pub(super) fn put_up_offer(&self, key: Key) {
        let is_wanted = self.group.wants_offers();
        let Some(resource) = self.resources.get(key).filter(|_| is_wanted) else {
            return;
        };
        let offer = (!resource.removing).then(|| Offer {
            name: resource.setup.name.clone(),
            allow: resource.setup.nbd_allow.clone(),
            exports: self.offered(key, self.refusal(key).map(Refusal::NotNow)),
        });
        self.group.put_offer(resource.setup.resource, offer);
    }

    /// Before a client in its handshake is served: refuses, with a reason, exports that were offered to it and are
    /// no longer available. Otherwise it would be cut off when it chooses one.
    pub(super) fn renew_refusals(&mut self, key: Key) {
        let client = self.clients.get(key);
        let Some(client) = client.filter(|it| it.session.phase() == Phase::Handshake) else {
            return;
        };
        let choice = client.choice.iter().enumerate();
        // This runs for each option of each client, of which there may be thousands after a restart, so exports
        // that are refused already are skipped.
        let open = choice.filter(|(index, _)| !client.session.refuses(ExportIndex(*index)));
        let mut elsewhere = None;
        let refused = open.filter_map(|(index, it)| {
            let index = ExportIndex(index);
            let refusal = match it.shard == self.group.nr {
                true => self.refusal_of(it, index, client).map(Refusal::NotNow),
                false => refusal_in(elsewhere.get_or_insert_with(|| self.group.offers()), it),
            };
            Some((index, refusal?))
        });
        let mut refused: Vec<_> = refused.collect();
        refused.extend(self.held_since(client));
        if let Some(client) = self.clients.get_mut(key) {
            client.session.refuse(refused);
        }
    }

    /// Logs a refusal that its client asked for: to a guest, whose user sees only an I/O error, and to a client by TCP
    /// that the configuration does not let in.
    pub(super) fn tell_refusal(&mut self, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let Some(refusal) = client.session.take_refusal() else {
            return;
        };
        if let Some(machine) = &client.machine {
            let resource = client.resource.and_then(|it| self.resources.get(it));
            let resource = resource.map(|it| it.setup.name.as_str());
            let why = refusal.text();
            tracing::warn!(resource, "{} is refused: {why}", machine.words());
        } else if let Refusal::NotAllowed(why) = refusal {
            // It may ask again and again.
            static TOLD: LogRateLimiter = LogRateLimiter::new();
            if TOLD.may_log_unknown_caller() {
                let address = client.identity.address.map(tracing::field::display);
                tracing::warn!(address, "an NBD client is refused: {why}");
            }
        }
    }

    /// Why this client cannot have a volume of this shard now that was offered to it; `None` if it can.
    fn refusal_of(&self, choice: &Choice, export: ExportIndex, client: &Client) -> Option<String> {
        let key = choice.resource;
        let Some(resource) = self.resources.get(key).filter(|it| !it.removing) else {
            return Some(TAKEN_DOWN.to_owned());
        };
        let left = || {
            let len = client.session.export(export)?.size;
            (!still_has(resource, choice.place, len)).then(|| TAKEN_DOWN.to_owned())
        };
        self.refusal_for(key, &client.identity).or_else(left)
    }

    /// Refuses a guest the volumes that another guest got after they were offered to this one.
    fn held_since(&self, client: &Client) -> Vec<(ExportIndex, Refusal)> {
        let (Some(key), Some(machine)) = (client.resource, &client.machine) else {
            return Vec::new();
        };
        let Some(resource) = self.resources.get(key) else {
            return Vec::new();
        };
        let mut offered = exports(resource, None);
        self.refuse_held(key, resource, machine, &mut offered);
        let refused = offered.into_iter().enumerate();
        let refused =
            refused.filter_map(|(index, (it, _))| Some((ExportIndex(index), it.refusal?)));
        refused.collect()
    }

    /// The exports of a resource of this shard, each with what a client chooses by it.
    pub(super) fn offered(&self, key: Key, refusal: Option<Refusal>) -> Vec<(Export, Choice)> {
        let Some(resource) = self.resources.get(key) else {
            return Vec::new();
        };
        let choice = |place| Choice {
            shard: self.group.nr,
            resource: key,
            place,
        };
        let exports = exports(resource, refusal).into_iter();
        exports
            .map(|(export, place)| (export, choice(place)))
            .collect()
    }
}

/// Why what another shard offered before is no longer available; `None` if it is. `offers`: the present ones.
fn refusal_in(offers: &[(ResourceId, Arc<Offer>)], choice: &Choice) -> Option<Refusal> {
    let mut exports = offers.iter().flat_map(|(_, offer)| &offer.exports);
    match exports.find(|(_, it)| it == choice) {
        Some((export, _)) => export.refusal.clone(),
        None => Some(Refusal::NotNow(TAKEN_DOWN.to_owned())),
    }
}
