//! `twinadm identity rotate` and `identity finish`: replace the certificate authority and all TLS keys of the cluster
//! while it runs (docs/dev/design.md#key-rotation).
//!
//! `rotate` creates a new authority and new keys on one node, and prints a join *token* for each other node, which gets
//! its new keys with `twinadm join TOKEN`. Until all nodes have the new keys, the old ones are accepted, too; then they
//! are deleted. `finish` forces that last step on one node, which locks out the nodes that have not joined.

use serde_json::json;
use twinblk_api::{Code, ErrorReport};
use twinblk_host::config::Tls;
use twinblk_host::identity::files::{self, NodeKeys};

use super::{LocalNode, issue_tokens, new_keys};
use crate::cli;
use crate::client::orders::put_plan;
use crate::client::{self, local};
use crate::context::{Context, Failure};

/// Creates a new authority and new keys for this node, beside the old ones, and prints the tokens by which the other
/// nodes get their new keys.
///
/// # Errors
/// What was refused or failed.
pub(crate) fn rotate(context: &Context, arguments: &cli::StateDir) -> Result<u8, Failure> {
    let here = LocalNode::find(context)?;
    let state_dir = &arguments.state_dir;
    let keys = NodeKeys::open(state_dir)?;
    refuse_unfit(&here, &keys)?;
    // A rotation that was begun on this node makes the command a repetition. One that was begun on another node, which
    // gave this one new keys but not the authority, makes it an error.
    if files::has_next_authority(state_dir) {
        context.note(json!({ "cluster": keys.cluster, "node": here.name, "tokens": [] }));
        return context.unchanged(
            "the keys are being replaced already; for a node that lacks the new ones: twinadm init --token NODE",
        );
    }
    if NodeKeys::open_next(state_dir)?.is_some() {
        let what = "the keys are being replaced already";
        let why = "this node has the new ones, and waits for other nodes";
        return Err(Code::KeysExist
            .error(what, why)
            .next("for another token, where it was begun: twinadm init --token NODE")
            .into());
    }
    let others = here.others();
    if context.dry_run {
        let step = format!(
            "create a new authority of {} and new keys of {}, and {} tokens",
            keys.cluster,
            here.name,
            others.len()
        );
        return put_plan(context, &[step]);
    }
    // The id stays: it says which cluster a token is for, and names the nodes in certificates.
    let (next, authority) = new_keys(&keys.cluster, keys.cluster_id, &here.name)?;
    next.write_next(state_dir, Some(&authority))?;
    context.tell(&format!(
        "{}: new keys are made; the old ones are accepted until all nodes have the new ones",
        keys.cluster
    ));
    issue_tokens(context, &here, state_dir, &next, &others)
}

fn refuse_unfit(here: &LocalNode, keys: &NodeKeys) -> Result<(), ErrorReport> {
    let what = "the keys are not replaced";
    let why = if here.config.net.tls == Tls::Off {
        "[net] tls is \"off\", so no daemon uses them".to_owned()
    } else if keys.node != here.name || keys.cluster != here.config.cluster {
        format!(
            "they belong to {} in cluster {}, but this is {} in cluster {}",
            keys.node, keys.cluster, here.name, here.config.cluster
        )
    } else {
        return Ok(());
    };
    Err(Code::KeysUnusable.error(what, why))
}

/// Deletes the old keys of this node, even if other nodes do not have the new ones yet.
///
/// # Errors
/// What was refused or failed.
pub(crate) fn finish(context: &Context, arguments: &cli::StateDir) -> Result<u8, Failure> {
    let state_dir = &arguments.state_dir;
    if context.node.is_some() {
        // The keys belong to this host, so the name of another node is refused.
        local::node_name(context, "identity finish")?;
    }
    // Finish a switch to new keys that was interrupted.
    files::complete_replacement(state_dir)?;
    let next = NodeKeys::open_next(state_dir)?;
    let Some(next) = next else {
        return context.unchanged("the keys of this node are not being replaced");
    };
    if context.dry_run {
        let step = "delete the old keys of this node, and accept only the new ones";
        return put_plan(context, &[step.to_owned()]);
    }
    if !context.yes {
        let what = "the old keys of this node are not deleted";
        let why = format!(
            "from then on it would not hear {} until `twinadm join TOKEN` there",
            without_new_keys(context)
        );
        return Err(Code::NeedsYes.error(what, why).into());
    }
    files::replace(state_dir)?;
    let (node, cluster) = (&next.node, &next.cluster);
    let text = format!("{node} accepts only the new keys of {cluster}");
    context.tell_as(json!({ "cluster": cluster, "node": node }), &text)
}

/// The nodes that would be locked out, in words.
fn without_new_keys(context: &Context) -> String {
    let anyone = context.here();
    let missing = match client::status_if_running(&anyone) {
        Ok(status) => status.cluster.without_new_keys.join(", "),
        _ => String::new(),
    };
    match missing.is_empty() {
        true => "nodes that have only the old ones".to_owned(),
        false => missing,
    }
}
