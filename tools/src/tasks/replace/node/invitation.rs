//! The step of `twinadm node replace` in which the new machine gets its keys and joins the cluster.
//!
//! One node holds the key of the cluster's certificate authority (CA), and issues a token, with which the new machine
//! runs `twinadm join`. If the CA key was lost with the old machine, this host creates a new authority, and all nodes
//! get new keys. "Third" is the node that is neither this one nor the replaced one.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde_json::json;
use twinblk_api::{Code, ErrorReport, ReplaceStep};
use twinblk_host::config::Tls;
use twinblk_host::identity::authority::fingerprint;
use twinblk_host::identity::files::NodeKeys;
use twinblk_host::identity::tokens::{self, TOKEN_LIFE};
use twinblk_host::rpc;
use twinblk_host::wait::{Timeout, Wait};

use super::nodes::NodeRoles;
use crate::client::keys::{keys_report, new_keys};
use crate::context::clock::unix_millis;
use crate::context::{Failure, Output};
use crate::tasks::task::Task;

/// Key of the task's data: the fingerprint of the authority that it has created.
const AUTHORITY: &str = "authority";

/// Where the new machine gets its keys.
pub(super) enum Invitation {
    /// The new machine needs no token: TLS is off, or this command runs on it.
    Needless,
    /// The CA key is in this state directory.
    FromHere(PathBuf),
    /// The CA key is lost, and a new one is created in this state directory.
    FromNewAuthority(PathBuf),
    /// This other node has the CA key, and the administrator gets the token there.
    FromNode(String),
}

impl Invitation {
    /// Finds the CA key: on this host, on the third node, or nowhere. Changes nothing.
    pub(super) fn survey(nodes: &NodeRoles<'_>) -> Result<Self, ErrorReport> {
        let NodeRoles { here, new, .. } = nodes;
        if nodes.config.net.tls == Tls::Off || here == new {
            return Ok(Self::Needless);
        }
        let host = nodes.ask(nodes.here, rpc::host())?;
        let state_dir = PathBuf::from(host.state_dir);
        let authority = newest_keys(&state_dir)?.authority(&state_dir);
        if authority.map_err(|error| keys_report(&error))?.is_some() {
            return Ok(Self::FromHere(state_dir));
        }
        if let Some(third) = nodes.third {
            match nodes.perform(third, ReplaceStep::FindAuthority) {
                Ok(()) => return Ok(Self::FromNode(third.to_owned())),
                Err(report) if report.id == Code::NotTheAuthority => {}
                Err(report) => {
                    let (what, cause) = (format!("{new} cannot get a token"), report.why);
                    let why = format!(
                        "{here} lacks the CA key, and {third} cannot be asked for it: {cause}"
                    );
                    return Err(Code::NotTheAuthority
                        .error(what, why)
                        .next(format!(
                            "start {third}, or upgrade it; then run the command again"
                        ))
                        .next("if it is lost, too, first: twinadm identity rotate"));
                }
            }
        }
        // Pending new keys without a CA key: the lost machine had begun a key rotation.
        let pending = NodeKeys::open_next(&state_dir).map_err(|error| keys_report(&error))?;
        if pending.is_some() {
            let what = format!("{new} was lost in the middle of its key rotation");
            let why = "the other nodes may have different keys";
            let next =
                "on each node, delete keys.next in the state directory; then run the command again";
            return Err(Code::KeysExist.error(what, why).next(next));
        }
        Ok(Self::FromNewAuthority(state_dir))
    }

    pub(super) fn describe(&self, nodes: &NodeRoles<'_>) -> String {
        let NodeRoles { here, new, .. } = nodes;
        match self {
            Self::Needless => format!(
                "{new}: wait until its daemon runs, with the twinblk.toml of {}",
                nodes.remaining
            ),
            Self::FromHere(_) => format!("{new}: wait until it has joined with a new token"),
            Self::FromNewAuthority(_) => {
                format!(
                    "{new}: replace all keys from {here}, since the CA key is lost; wait until it has joined"
                )
            }
            Self::FromNode(issuer) => {
                format!(
                    "{new}: wait until it has joined; for its token, on {issuer}: twinadm init --token {new}"
                )
            }
        }
    }

    /// Creates the new authority if needed, prints the token if this host issues it, and waits until the new node
    /// answers.
    pub(super) fn carry_out(&self, nodes: &NodeRoles<'_>, task: &Task) -> Result<(), Failure> {
        if let Self::FromNewAuthority(state_dir) = self {
            check_is_lost(nodes)?;
            let old = newest_keys(state_dir)?;
            let (keys, authority) = new_keys(&old.cluster, old.cluster_id, nodes.here)?;
            task.set_data(AUTHORITY, &fingerprint(&keys.authority))?;
            keys.write_next(state_dir, Some(&authority))
                .map_err(|error| keys_report(&error))?;
        }
        if let Self::FromHere(state_dir) | Self::FromNewAuthority(state_dir) = self {
            renew_third(nodes, task, state_dir)?;
            put_token(nodes, &token_for(nodes, state_dir, nodes.new)?)?;
        }
        let NodeRoles { new, remaining, .. } = nodes;
        let wait = Wait::new(nodes.context.timeout.unwrap_or(TOKEN_LIFE)).slow();
        let joined = wait.poll(|| nodes.survey().map(|(_, new)| new).transpose());
        if joined.known().transpose()?.is_some() {
            return Ok(());
        }
        let why = format!("its daemon does not answer {remaining} by both UDP and TCP");
        let report = Code::TimedOut.error(format!("{new} has not joined yet"), why);
        let start =
            format!("if `join` has succeeded, start the daemon on {new}, and check its firewall");
        Err(report.next(start).next("then run the command again").into())
    }
}

/// Confirms that the old machine is gone before all keys are replaced, which cannot be cancelled. The operator must say
/// so, since only they can tell a lost machine from one that reboots, and no other node may still hear it.
fn check_is_lost(nodes: &NodeRoles<'_>) -> Result<(), ErrorReport> {
    let new = nodes.new;
    let question = format!(
        "{new} has the CA key, and does not answer; lock it out for good, and replace all keys"
    );
    if !nodes.context.agrees(&question) {
        let what = format!("{new} is not replaced");
        let why = "it has the CA key, so all keys would be replaced, which cannot be cancelled";
        return Err(Code::NeedsYes
            .error(what, why)
            .next(format!("if {new} is only away: start it"))
            .next("if it is lost: repeat the command with --yes"));
    }
    // Retry for a while, since a machine that has just died still counts as heard.
    let mut wait = Wait::new(Timeout::Cluster).slow();
    for witness in [nodes.here].into_iter().chain(nodes.third) {
        let check = |lost| nodes.perform(witness, ReplaceStep::CheckGone { lost });
        while let Err(report) = check(new.to_owned()) {
            if report.id != Code::JoinRefused {
                return Err(report);
            }
            if wait.pause().is_err() {
                return Err(report.next(format!(
                    "repair the network to {new}, or turn it off; then run the command again"
                )));
            }
        }
    }
    Ok(())
}

fn newest_keys(state_dir: &Path) -> Result<NodeKeys, ErrorReport> {
    NodeKeys::open_newest(state_dir).map_err(|error| keys_report(&error))
}

/// Sends the third node a token for the new keys, but only if this task has started the key rotation. A rotation by the
/// operator may follow a theft of keys, so its tokens never travel under the old keys.
fn renew_third(nodes: &NodeRoles<'_>, task: &Task, state_dir: &Path) -> Result<(), ErrorReport> {
    let is_own = task.data(AUTHORITY)? == Some(fingerprint(&newest_keys(state_dir)?.authority));
    let Some(third) = nodes.third.filter(|_| is_own) else {
        return Ok(());
    };
    let token = token_for(nodes, state_dir, third)?;
    let renewed = nodes.perform(third, ReplaceStep::RenewKeys { token });
    renewed.map_err(|mut report| {
        report.next.clear();
        report
            .next(format!("if {third} is away, start it; otherwise: twinadm init --token {third}, and there: twinadm join TOKEN"))
            .next("then run the command again")
    })
}

fn token_for(nodes: &NodeRoles<'_>, state_dir: &Path, node: &str) -> Result<String, ErrorReport> {
    let own = nodes.config.node_named(nodes.here);
    let addresses = own.map(|own| own.addresses.as_slice()).unwrap_or_default();
    let (keys, now) = (newest_keys(state_dir)?, unix_millis() / 1000);
    let token = tokens::add(state_dir, &keys, node, addresses, now);
    token
        .map(|token| token.encode())
        .map_err(|error| keys_report(&error))
}

fn put_token(nodes: &NodeRoles<'_>, token: &str) -> Result<(), Failure> {
    let (context, new, seconds) = (nodes.context, nodes.new, TOKEN_LIFE.as_secs());
    context.tell(&format!(
        "keep the old {new} off; on the new one, install the packages, and run within {} minutes:",
        seconds / 60
    ));
    match context.output {
        Output::Plain => context.put(&format!("twinadm join {token}\n")),
        // The command's one object comes only after the new machine has joined, so the token cannot be in it.
        Output::Json => {
            let record = json!({ "node": new, "token": token, "valid_seconds": seconds });
            Ok(io::stderr().write_all(format!("{record}\n").as_bytes())?)
        }
    }
}
