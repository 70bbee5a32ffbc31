//! Builds the list of NBD exports for a TCP client, and applies `nbd-allow` to it.
//!
//! Resources are spread over shards (data path threads), but one shard accepts all TCP clients. The other shards
//! therefore publish an *offer* for each resource: its exports, each with a `Choice` that identifies the volume behind
//! it.
//!
//! A client's list is made once, as soon as its identity is known. Its choice is checked again when it attaches, on the
//! resource's shard. Each shard updates its offers before it reports a change, so that a client that has heard that
//! this node serves is not refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use nbd_frontend::{Access, Export, ExportIndex, ExportList, ExportRefusal};
use replicator::io::Socket;
use replicator::types::ResourceId;
use replicator::types::slab::Key;

use super::client::Client;
use super::exports::{Choice, describe, exports, refuse_held, restrict};
use super::shared::SharedNbd;
use crate::api::NbdAccess;
use crate::frontend::{ClientInfo, Context, Denial, Identity};
use twinblk_host::config::{CertificateSubject, NbdAllow};
use twinblk_net::certificates::subject_of;
use twinblk_net::origin::local_user;

/// Refusal of a volume that was offered before its resource, or itself, was removed.
const TAKEN_DOWN: &str = "this volume was taken down on this node";
/// Refusal of an export that was offered to a client to write to, and is no longer.
const ONLY_READS_NOW: &str = "this client may only read now: connect again";

/// The offer of one resource.
pub(super) struct Offer {
    name: String,
    /// The certificates that may open the resource; `None`: no restriction.
    allow: Option<NbdAllow>,
    exports: Vec<(Export, Choice)>,
}

/// What is known about a client's identity.
pub(super) enum Who {
    /// No TLS: it is on this machine, and at most its user is known.
    Local { uid: Option<u32> },
    /// It has a certificate of the authority; `None`: with a subject that no configuration can name.
    Certified(Option<CertificateSubject>),
}

impl Who {
    pub(super) fn of(client: &Client) -> Self {
        match &client.tls {
            None => Self::local(&client.socket),
            Some(tls) => Self::Certified(tls.peer_certificate().and_then(subject_of)),
        }
    }

    /// The client at the other end of a connection without TLS.
    pub(super) fn local(socket: &Socket) -> Self {
        let uid = socket
            .try_clone()
            .ok()
            .and_then(|fd| local_user(&fd.into()));
        Self::Local { uid }
    }
}

/// The exports of all shards, and who may open them.
pub(super) struct Catalog {
    shared: Arc<SharedNbd>,
    /// Whether an empty export name means the only resource that is configured.
    has_default: bool,
    /// The clients that may open each resource, as of the last configuration reload. Empty before the first one; the
    /// list in each resource's setup applies then.
    allowed: BTreeMap<ResourceId, Option<NbdAllow>>,
}

impl Catalog {
    pub(super) fn new(shared: Arc<SharedNbd>, has_default: bool) -> Self {
        Self {
            shared,
            has_default,
            allowed: BTreeMap::new(),
        }
    }

    pub(super) fn set_access(&mut self, access: NbdAccess) {
        self.has_default = access.has_default;
        self.allowed = access.allowed;
    }

    /// Updates the offer of a resource here, if TCP clients are greeted by another shard.
    pub(super) fn update_offer(&self, cx: &Context<'_>, key: Key) {
        let is_wanted = self.shared.wants_offers_of(cx.io.group().nr());
        let Some(resource) = cx.resources.get(key).filter(|_| is_wanted) else {
            return;
        };
        let offer = (!resource.is_removing()).then(|| Offer {
            name: resource.name().to_owned(),
            allow: resource.setup().nbd_allow.clone(),
            exports: exports_for_anybody(cx, key),
        });
        self.shared.put_offer(resource.setup().resource, offer);
    }

    /// The exports offered to a client, and the volume behind each.
    pub(super) fn exports_for_client(
        &self,
        cx: &Context<'_>,
        who: &Who,
    ) -> (ExportList, Vec<Choice>) {
        let mut offered = Vec::new();
        let mut add = |mut exports: Vec<(Export, Choice)>, access| {
            restrict(exports.iter_mut().map(|(export, _)| export), &access);
            offered.append(&mut exports);
        };
        for (key, resource) in cx.resources.iter().filter(|(_, it)| !it.is_removing()) {
            let setup = resource.setup();
            let access = self.access_of(cx, setup.resource, &setup.name, &setup.nbd_allow, who);
            add(exports_for_anybody(cx, key), access);
        }
        for (id, offer) in self.shared.offers() {
            let access = self.access_of(cx, id, &offer.name, &offer.allow, who);
            add(offer.exports.clone(), access);
        }
        offered.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        let (exports, keys) = offered.into_iter().unzip();
        match ExportList::new(exports) {
            Ok(exports) if self.has_default => (exports, keys),
            Ok(exports) => (exports.without_default(), keys),
            Err(error) => {
                tracing::error!(%error, "no exports to offer");
                (ExportList::empty(), Vec::new())
            }
        }
    }

    /// What a client may do with a resource that was set up with `allow`; an error says why it may not open it.
    fn access_of(
        &self,
        cx: &Context<'_>,
        resource: ResourceId,
        name: &str,
        allow: &Option<NbdAllow>,
        who: &Who,
    ) -> Result<Access, String> {
        if let Who::Local { uid } = who {
            let checked = cx.io.check_access(resource, None, *uid);
            checked.map_err(|refusal| Denial::Access(refusal).describe(name))?;
        }
        // An `up` that was under way when the configuration changed still has the old `allow`.
        match self.allowed.get(&resource).unwrap_or(allow) {
            None => Ok(Access::ReadWrite),
            Some(allow) => access_by_allow_list(allow, name, who),
        }
    }

    /// What was offered to a client in its handshake and would now be refused, or no longer be offered to write to.
    pub(super) fn newly_refused_exports(
        &self,
        cx: &Context<'_>,
        client: &Client,
    ) -> Vec<(ExportIndex, ExportRefusal)> {
        let (exports, choice) = self.exports_for_client(cx, &Who::of(client));
        let now = |old: &Choice| exports.iter().zip(&choice).find(|(_, it)| *it == old);
        let before = client.choice.iter().enumerate();
        let refused = before.filter_map(|(index, old)| {
            let index = ExportIndex(index);
            // The first export of a volume is the one to write to, if this client may write at all.
            let (export, _) = now(old)?;
            let offered = client.session.export(index)?;
            let could_write = offered.access == Access::ReadWrite;
            let only_reads = could_write && export.access == Access::ReadOnly;
            let only_reads = only_reads.then(|| ExportRefusal::NotNow(ONLY_READS_NOW.to_owned()));
            Some((index, export.refusal.clone().or(only_reads)?))
        });
        refused.collect()
    }

    /// The exports that were offered to a client in its handshake and are no longer available, each with the reason.
    pub(super) fn withdrawn(
        &self,
        cx: &Context<'_>,
        client: &Client,
        info: &ClientInfo,
    ) -> Vec<(ExportIndex, ExportRefusal)> {
        let choice = client.choice.iter().enumerate();
        // This runs for each option of each client, of which there may be thousands after a restart, so exports
        // that are refused already are skipped.
        let open = choice.filter(|(index, _)| !client.session.refuses(ExportIndex(*index)));
        let mut other_offers = None;
        let refused = open.filter_map(|(index, it)| {
            let index = ExportIndex(index);
            let refusal = match it.shard == cx.io.group().nr() {
                true => refusal_on_this_shard(cx, it, client.session.export(index), &info.identity)
                    .map(ExportRefusal::NotNow),
                false => refusal_on_other_shard(
                    other_offers.get_or_insert_with(|| self.shared.offers()),
                    it,
                ),
            };
            Some((index, refusal?))
        });
        let mut refused: Vec<_> = refused.collect();
        // Another guest may have claimed a volume since it was offered; `refuse_held` marks such exports as refused.
        if let (Some(key), Some(process)) = (info.resource, &info.process) {
            let mut offered = exports(cx, key, None);
            refuse_held(cx, process, &mut offered);
            let held = offered.into_iter().enumerate();
            refused.extend(
                held.filter_map(|(index, (it, _))| Some((ExportIndex(index), it.refusal?))),
            );
        }
        refused
    }
}

/// A resource's exports before any check of a client's identity. They carry a refusal if this node cannot serve now.
fn exports_for_anybody(cx: &Context<'_>, key: Key) -> Vec<(Export, Choice)> {
    exports(cx, key, describe(cx, key, cx.denial(key, None)))
}

/// Why a client cannot have a volume of this shard now that was offered to it as `export`; `None` if it can.
fn refusal_on_this_shard(
    cx: &Context<'_>,
    choice: &Choice,
    export: Option<&Export>,
    client: &Identity,
) -> Option<String> {
    let key = choice.resource;
    let Some(resource) = cx.resources.live(key) else {
        return Some(TAKEN_DOWN.to_owned());
    };
    let removed =
        || (!resource.still_has_volume(choice.place, export?.size)).then(|| TAKEN_DOWN.to_owned());
    describe(cx, key, cx.denial(key, Some(client))).or_else(removed)
}

/// Why what another shard offered before is no longer available; `None` if it is. `offers`: the present ones.
fn refusal_on_other_shard(
    offers: &[(ResourceId, Arc<Offer>)],
    choice: &Choice,
) -> Option<ExportRefusal> {
    let mut exports = offers.iter().flat_map(|(_, offer)| &offer.exports);
    match exports.find(|(_, it)| it == choice) {
        Some((export, _)) => export.refusal.clone(),
        None => Some(ExportRefusal::NotNow(TAKEN_DOWN.to_owned())),
    }
}

/// What a client may do with a resource that has `nbd-allow`; an error says why it may not open it.
fn access_by_allow_list(allow: &NbdAllow, name: &str, who: &Who) -> Result<Access, String> {
    match who {
        Who::Local { .. } => Err(format!("{name} is only for clients with a certificate")),
        Who::Certified(Some(subject)) if allow.write.contains(subject) => Ok(Access::ReadWrite),
        Who::Certified(Some(subject)) if allow.read.contains(subject) => Ok(Access::ReadOnly),
        Who::Certified(Some(subject)) => Err(format!(
            "neither nbd-allow nor nbd-allow-read of {name} names the certificate {subject}"
        )),
        Who::Certified(None) => Err(format!(
            "nbd-allow of {name} does not name this certificate, whose subject cannot be written there"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: a backup host has a certificate of the same authority as the hosts whose guests write.
    #[test]
    fn a_certificate_opens_what_it_is_named_for() {
        let subject = |text| CertificateSubject::parse(text).unwrap();
        let allow = NbdAllow {
            write: vec![subject("CN=kvm-c")],
            read: vec![subject("CN=backup,O=Example")],
        };
        let offered = |who: &Who| {
            let mut exports = [Export::new("r0", 4096)];
            restrict(exports.iter_mut(), &access_by_allow_list(&allow, "r0", who));
            let [export] = exports;
            (export.access, export.refusal)
        };
        let certified = |text| Who::Certified(Some(subject(text)));
        let writes = offered(&certified("CN=kvm-c"));
        assert_eq!(writes, (Access::ReadWrite, None));
        let reads = offered(&certified("CN=backup,O=Example"));
        assert_eq!(reads, (Access::ReadOnly, None));
        for who in [
            certified("CN=backup"),
            Who::Certified(None),
            Who::Local { uid: Some(0) },
        ] {
            let (_, refusal) = offered(&who);
            assert!(matches!(refusal, Some(ExportRefusal::NotAllowed(_))));
        }
    }
}
