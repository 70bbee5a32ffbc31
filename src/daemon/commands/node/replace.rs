//! A surviving node's part in `twinadm node replace`, which sets up a new host in place of a lost one. twinadm sends
//! one `ReplaceStep` at a time: find the node that has the cluster's CA key, confirm that the lost host is silent, get
//! new TLS keys if the CA key is lost, check that the disk paths are free, and create a replica.
//!
//! Invariant: no request yields a join token or a key, or disturbs a key rotation, whose purpose may be to lock the
//! requesting node out.

use replicator::types::NodeId;
use twinblk_api::{Code, Job, ReplaceStep};

use crate::commands::checks::{arbitrator_refusal, describe_asker};
use crate::commands::{Outcome, done};
use crate::state::daemon::Daemon;
use crate::state::guest_state::is_heard;
use crate::tasks::worker;
use twinblk_host::identity::authority::fingerprint;
use twinblk_host::identity::files::{self, KeysError, NodeKeys};
use twinblk_host::identity::joining::{JoinError, Joiner, join};
use twinblk_host::identity::token::{Token, TokenError};
use twinblk_net::request::Asker;

/// Why this node does not take new TLS keys from the requesting host. In the texts, "it" is this node.
#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error("the token is not one of the asking host")]
    OtherIssuer,
    #[error("it has the CA key, or takes part in another rotation")]
    OtherAuthority,
    #[error("the token is for keys that were replaced")]
    Replaced,
    #[error("it still hears {0}, which may have the CA key")]
    StillHeard(String),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Keys(#[from] KeysError),
    #[error(transparent)]
    Join(#[from] JoinError),
}

/// Carries out one step of `node replace` on this node.
pub(crate) fn answer_replace(daemon: &Daemon, step: ReplaceStep, asker: Asker) -> Outcome {
    let node = daemon.name();
    let refusal = |id: Code, why: String| id.error(format!("{node} cannot do its part"), why);
    match step {
        ReplaceStep::FindAuthority => match has_newest_authority(daemon) {
            true => done(false, format!("{node} has the CA key")),
            false => Err(refusal(
                Code::NotTheAuthority,
                "it lacks the CA key".to_owned(),
            )),
        },
        ReplaceStep::CheckGone { lost } => {
            match check_gone(daemon, daemon.config().node_id(&lost)) {
                Ok(()) => done(false, format!("{node} does not hear {lost}")),
                Err(error) => Err(refusal(Code::JoinRefused, error.to_string())),
            }
        }
        ReplaceStep::RenewKeys { token } => match renew_keys(daemon, &token, asker.relayed_by) {
            Ok(changed) => done(changed, format!("{node} has the new keys")),
            Err(error) => Err(refusal(Code::JoinRefused, error.to_string())),
        },
        ReplaceStep::CheckFree { .. } | ReplaceStep::Replica(_) if !daemon.node().is_data() => {
            Err(arbitrator_refusal(daemon))
        }
        ReplaceStep::CheckFree { paths } => {
            match paths.iter().find(|it| it.symlink_metadata().is_ok()) {
                Some(path) => Err(refusal(
                    Code::DiskExists,
                    format!("{} exists", path.display()),
                )),
                None => done(false, format!("the paths are free on {node}")),
            }
        }
        ReplaceStep::Replica(order) => {
            if !order.dry_run {
                let by = describe_asker(daemon, asker);
                tracing::info!(
                    resource = order.resource,
                    "creating a new replica, requested by {by}"
                );
            }
            worker::start(daemon, &Job::Replica(order))
                .and_then(worker::answer_of)
                .map_err(|error| refusal(Code::PartFailed, format!("twinadm: {error}")))
        }
    }
}

/// Whether this node has the private key of the CA (the *authority*) that has signed its newest certificate.
fn has_newest_authority(daemon: &Daemon) -> bool {
    let state_dir = daemon.state_dir();
    let authority = NodeKeys::open_newest(state_dir).and_then(|it| it.authority(state_dir));
    matches!(authority, Ok(Some(_)))
}

/// Fails if this node still hears `holder`, the node that is said to be lost and may have the CA key.
fn check_gone(daemon: &Daemon, holder: Option<NodeId>) -> Result<(), RenewalError> {
    match holder.filter(|it| daemon.read(|board| is_heard(board, *it))) {
        Some(holder) => Err(RenewalError::StillHeard(
            daemon.node_name(holder).to_owned(),
        )),
        None => Ok(()),
    }
}

/// Joins the new CA of the requesting node with its join `token`, and stores the keys as the next ones of a rotation.
/// Returns false if this node has keys from that CA already.
fn renew_keys(daemon: &Daemon, token: &str, asker: Option<NodeId>) -> Result<bool, RenewalError> {
    let (config, state_dir) = (daemon.config(), daemon.state_dir());
    let (mut token, keys) = (Token::parse(token)?, NodeKeys::open_newest(state_dir)?);
    // The token must have been issued by the very node that sends it, and for this cluster.
    let issuer = asker
        .filter(|it| daemon.node_name(*it) == token.issuer && token.cluster == keys.cluster_id)
        .ok_or(RenewalError::OtherIssuer)?;
    if fingerprint(&keys.authority) == token.authority {
        return Ok(false);
    }
    if has_newest_authority(daemon) || NodeKeys::open_next(state_dir)?.is_some() {
        return Err(RenewalError::OtherAuthority);
    }
    if files::was_replaced(state_dir, &token.authority)? {
        return Err(RenewalError::Replaced);
    }
    // Neither this node nor the issuer has the old CA key, so only the third node can. A new CA is accepted only while
    // that node is silent.
    let holder = NodeId::ALL
        .into_iter()
        .find(|it| ![issuer, daemon.node()].contains(it));
    check_gone(daemon, holder)?;
    // A request does not choose where this daemon connects to.
    token.addresses = config
        .node(issuer)
        .map(|it| it.addresses.clone())
        .unwrap_or_default();
    let joiner = Joiner {
        cluster: &config.cluster,
        node: daemon.name(),
        id: daemon.node(),
        issuer,
    };
    join(&token, joiner)?.write_next(state_dir, None)?;
    tracing::warn!(
        "the CA key is lost; this node has new keys from {}",
        token.issuer
    );
    Ok(true)
}
