//! `twinadm init` and `join` on a node that has its keys already, as when a script runs a second time.
//!
//! Invariant: a repetition creates no key and no token. Keys of another cluster or node are no repetition, and are
//! refused. A [`LocalNode`] is the cluster's configuration together with this machine's node in it.

use std::path::Path;

use serde_json::json;
use twinblk_host::identity::authority::fingerprint;
use twinblk_host::identity::files::{self, NodeKeys};
use twinblk_host::identity::joining::{JoinError, fetch_configuration};
use twinblk_host::identity::message::JoinRefusal;
use twinblk_host::identity::token::Token;

use super::{LocalNode, join_report, service};
use crate::client::orders::put_plan;
use crate::context::{Context, Failure};

fn are_keys_of(here: &LocalNode, keys: &NodeKeys) -> bool {
    keys.cluster == here.config.cluster && keys.node == here.name
}

/// Whether this node has keys of the configured cluster.
pub(super) fn is_member(here: &LocalNode, state_dir: &Path) -> bool {
    NodeKeys::open(state_dir).is_ok_and(|keys| are_keys_of(here, &keys))
}

/// Whether this node has keys from the certificate authority that issued the join `token`. They may be in use, or be
/// the new keys of a key rotation that is under way.
pub(super) fn has_joined(here: &LocalNode, state_dir: &Path, token: &Token) -> bool {
    let own = [NodeKeys::open(state_dir), NodeKeys::open_newest(state_dir)];
    own.iter()
        .flatten()
        .any(|keys| are_keys_of(here, keys) && fingerprint(&keys.authority) == token.authority)
}

/// Completes `init` on a node that [`is_member`]. `unit` is the systemd unit that the command is to start, which an
/// earlier run may not have done.
pub(super) fn init(
    context: &Context,
    here: &LocalNode,
    state_dir: &Path,
    unit: Option<&str>,
) -> Result<u8, Failure> {
    let (name, cluster) = (&here.name, &here.config.cluster);
    let authority = files::has_authority(state_dir);
    context.note(json!({ "cluster": cluster, "node": name, "authority": authority, "tokens": [] }));
    let issuer = match authority {
        true => "here",
        false => "on the node that has the CA key",
    };
    let text = format!(
        "{name} belongs to {cluster} already; for a node that has not joined, {issuer}: twinadm init --token NODE"
    );
    match unit.filter(|unit| !service::is_active(unit)) {
        None => context.unchanged(&text),
        Some(unit) if context.dry_run => put_plan(context, &[format!("enable and start {unit}")]),
        Some(unit) => {
            service::start(context, unit)?;
            context.tell_as(json!({ "changed": true }), &text)
        }
    }
}

/// Ends `join` on a node that [`has_joined`]. The token may be used or expired, and its issuer away.
pub(super) fn join(context: &Context, here: &LocalNode, token: &Token) -> Result<u8, Failure> {
    let (name, cluster) = (&here.name, &here.config.cluster);
    // Only the issuer knows whether the token is for another node, as after a paste into the wrong terminal. This
    // request does not use the token up.
    if let Err(error @ JoinError::Refused(JoinRefusal::Node)) = fetch_configuration(token, name) {
        return Err(join_report(context, name, token, &error).into());
    }
    context.note(json!({ "cluster": cluster, "node": name }));
    context.unchanged(&format!("{name} has joined {cluster} already"))
}
