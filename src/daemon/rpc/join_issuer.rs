//! Lets a node join that has a token but no certificate yet: the issuer's side.
//!
//! Runs on a thread of the control socket. Whether this node is the issuer is looked up in its files each time,
//! whatever `[net] tls` is: a cluster gets its keys before it uses them.
//!
//! Invariant: a token is used up, durably, before its certificate leaves.
//!
//! The issuer is the node that has the cluster's certificate authority. A joining node shows a one-time token, and asks
//! either for the cluster's configuration file or for a certificate.

use std::io::{self, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use replicator::io::clock;
use rustls::Connection;

use super::incoming_calls::CallPolicy;
use crate::state::daemon::Daemon;
use twinblk_host::config::{FileKind, read_source};
use twinblk_host::identity::authority::Authority;
use twinblk_host::identity::files::{self, NodeKeys};
use twinblk_host::identity::message::{
    ASKS_CONFIGURATION, Admission, JoinAnswer, JoinRefusal, JoinRequest, MESSAGE_LEN_MAX,
    encode_answer,
};
use twinblk_host::identity::peers::join_server;
use twinblk_host::identity::stream::SecureStream;
use twinblk_host::identity::tokens::{Redeemed, present};
use twinblk_host::wait::Timeout;
use twinblk_net::accept::ConnectionPermit;
use twinblk_net::security::LogRateLimiter;

/// Most nodes that may join at the same time: a cluster has only two others.
const JOINS_MAX: usize = 4;

/// Refusals are logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Issues certificates to nodes that join, if this node has the cluster's authority.
#[derive(Clone, Debug, Default)]
pub(crate) struct Issuer {
    /// The state directory, which may have the keys.
    pub(crate) state_dir: PathBuf,
    /// The `twinblk.toml` for nodes that have none.
    cluster_file: PathBuf,
    /// The number of joins that are being served.
    joins: Arc<AtomicUsize>,
}

impl Issuer {
    /// The issuer of this node.
    pub(crate) fn of(daemon: &Daemon) -> Self {
        Self {
            cluster_file: daemon.config_dir().join("twinblk.toml"),
            state_dir: daemon.state_dir().to_owned(),
            joins: Arc::default(),
        }
    }

    /// Whether the cluster's authority is here.
    pub(crate) fn is_here(&self) -> bool {
        files::has_authority(&self.state_dir)
    }

    /// A permit for a node that joins; `None` if too many do so at the same time.
    pub(crate) fn permit(&self) -> Option<ConnectionPermit> {
        ConnectionPermit::take(&self.joins, JOINS_MAX)
    }

    /// Serves a node that has a permit and was asked to begin TLS.
    pub(crate) fn serve(&self, socket: TcpStream, policy: &CallPolicy) -> io::Result<()> {
        let deadline = clock::now().plus(Timeout::Thread.get());
        let left = || deadline.since(clock::now());
        let keys = NodeKeys::open_newest(&self.state_dir).map_err(io::Error::other)?;
        let authority = keys.authority(&self.state_dir).map_err(io::Error::other)?;
        let authority = authority.ok_or_else(|| io::Error::other("no authority"))?;
        let server = Connection::Server(join_server(&keys).map_err(io::Error::other)?);
        let mut stream = SecureStream::new(server, socket, left)?;
        let request = stream.read_message(left)?;
        let for_file = request.strip_prefix(ASKS_CONFIGURATION);
        let request = JoinRequest::parse(for_file.unwrap_or(&request)).ok_or_else(|| {
            io::Error::other("the request of the node that wants to join is not understood")
        })?;
        if for_file.is_some() {
            self.send_configuration(&mut stream, &request)?;
        } else {
            let answer = self.decide(&request, &keys, &authority, policy);
            log_answer(&request, &answer, policy);
            stream.write_message(&encode_answer(&answer))?;
        }
        stream.flush()?;
        stream.send_close_notify();
        Ok(())
    }

    /// Sends `twinblk.toml` to a node with a valid token, between two empty messages. The token stays valid for the
    /// later certificate request. The first empty message tells the file from a refusal, and the second ends it.
    fn send_configuration(
        &self,
        stream: &mut SecureStream,
        request: &JoinRequest,
    ) -> io::Result<()> {
        let file = self.check_token(request, false).and_then(|()| {
            read_source(FileKind::Cluster, &self.cluster_file).map_err(|error| {
                tracing::error!("{} gets no configuration: {}", request.node, error.message);
                JoinRefusal::Failed
            })
        });
        match file {
            Ok(file) => {
                stream.write_message(&[])?;
                for part in file.text.as_bytes().chunks(MESSAGE_LEN_MAX) {
                    stream.write_message(part)?;
                }
                stream.write_message(&[])
            }
            Err(refusal) => stream.write_message(&encode_answer(&Err(refusal))),
        }
    }

    /// Checks the request's token. With `uses_up`, a valid token is also durably marked as used.
    fn check_token(&self, request: &JoinRequest, uses_up: bool) -> Result<(), JoinRefusal> {
        let now = clock::unix_millis() / 1000;
        let JoinRequest {
            token,
            secret,
            node,
            ..
        } = request;
        match present(&self.state_dir, *token, secret, node, now, uses_up) {
            Ok(Redeemed::Yes) => Ok(()),
            Ok(Redeemed::ForAnother) => Err(JoinRefusal::Node),
            Ok(Redeemed::No) => Err(JoinRefusal::Token),
            Err(error) => {
                tracing::error!("a token cannot be marked as used: {error}");
                Err(JoinRefusal::Failed)
            }
        }
    }

    /// Issues a certificate if the token is valid and the request names another configured node.
    fn decide(
        &self,
        request: &JoinRequest,
        keys: &NodeKeys,
        authority: &Authority,
        policy: &CallPolicy,
    ) -> JoinAnswer {
        // The token first: a client without one must learn nothing about the configuration.
        let is_expected = request.node != keys.node && policy.names.contains(&request.node);
        self.check_token(request, is_expected)?;
        if !is_expected {
            return Err(JoinRefusal::Node);
        }
        let certificate = authority.issue(&request.node, &request.public_key);
        let certificate = certificate.map_err(|error| {
            tracing::error!("no certificate can be issued for {}: {error}", request.node);
            JoinRefusal::Failed
        })?;
        Ok(Admission {
            cluster: keys.cluster.clone(),
            secret: keys.secret,
            certificate: certificate.to_vec(),
            authority: keys.authority.to_vec(),
        })
    }
}

fn log_answer(request: &JoinRequest, answer: &JoinAnswer, policy: &CallPolicy) {
    static LOG_LIMIT: LogRateLimiter = LogRateLimiter::new();
    match answer {
        Ok(_) => tracing::info!("{} has joined and now has a certificate", request.node),
        // Anybody can cause a refusal, and give any name. So few are logged, and only with configured names.
        Err(why) if LOG_LIMIT.is_due(clock::now(), LOG_INTERVAL) => {
            let known = policy.names.iter().find(|name| **name == request.node);
            let who = known.map_or("somebody", |name| name);
            tracing::warn!("{who} may not join: {why}");
        }
        Err(_) => {}
    }
}
