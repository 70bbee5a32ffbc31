//! The client side of joining a cluster: from a one-time token to this node's keys.
//!
//! The *issuer* is the node that holds the cluster's certificate authority. The token has its addresses, the
//! fingerprint of the authority, and a secret. The joining node connects by TLS pinned to that fingerprint, presents
//! the secret and a fresh public key, and gets its certificate and the cluster's shared secret. A node without a
//! configuration can fetch `twinblk.toml` in the same way first.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use replicator::protocol::{
    PREAMBLE_REPLY_LEN, PreambleReply, PreambleStatus, Purpose, SecurePreamble, VersionRange,
};
use replicator::types::{NodeId, ResourceId};
use rustls::Connection;
use rustls::pki_types::CertificateDer;
use thiserror::Error;

use super::authority::{IssueError, NodeKey};
use super::files::NodeKeys;
use super::message::{
    ANY_CLUSTER, ASKS_CONFIGURATION, Admission, JoinRefusal, JoinRequest, PUBLIC_KEY_LEN,
    parse_answer,
};
use super::peers::{PeerTlsError, check_admission, join_client};
use super::stream::SecureStream;
use super::token::{NAME_LEN_MAX, Token};
use crate::wait::{Deadline, Timeout};

/// Longest configuration that is accepted, as for any file of it.
const CONFIGURATION_LEN_MAX: usize = 4 << 20;

/// The node that joins.
#[derive(Clone, Copy, Debug)]
pub struct Joiner<'a> {
    /// The cluster's name, as this node is configured.
    pub cluster: &'a str,
    /// This node's name.
    pub node: &'a str,
    /// This node's id.
    pub id: NodeId,
    /// Id of the issuer, as this node is configured.
    pub issuer: NodeId,
}

/// Why a node could not join.
#[derive(Debug, Error)]
pub enum JoinError {
    /// No address of the issuer answers.
    #[error("{0}")]
    Unreachable(String),
    /// The issuer got the token, but its answer did not arrive.
    #[error("it did not answer the request with the token, which may now be used up: {0}")]
    Lost(String),
    /// What listens at the issuer's address does not accept the call.
    #[error("{0}")]
    TurnedAway(&'static str),
    /// The issuer refuses the request.
    #[error(transparent)]
    Refused(#[from] JoinRefusal),
    /// What answers is not the issuer.
    #[error("{0}")]
    Untrusted(String),
    /// No key could be made here.
    #[error(transparent)]
    Key(#[from] IssueError),
}

impl From<PeerTlsError> for JoinError {
    fn from(error: PeerTlsError) -> Self {
        Self::Untrusted(error.to_string())
    }
}

/// Starts a deadline for one step, and returns a function that gives the time left. So an issuer that sends slowly
/// cannot prolong the step.
fn time_left() -> impl Fn() -> Duration {
    let deadline = Deadline::after(Timeout::Thread);
    move || deadline.left()
}

/// Creates a key on this node, and has the issuer certify it.
///
/// # Errors
/// If the node could not join. The token may be used up then.
pub fn join(token: &Token, joiner: Joiner<'_>) -> Result<NodeKeys, JoinError> {
    let key = NodeKey::new()?;
    let lost = |error: io::Error| JoinError::Lost(error.to_string());
    let cluster = ResourceId::of_name(joiner.cluster).0;
    let mut stream = call_issuer(token, cluster, [joiner.id, joiner.issuer])?;
    let request = JoinRequest {
        token: token.id,
        secret: token.secret,
        node: joiner.node.to_owned(),
        public_key: key.public(),
    };
    stream.write_message(&request.encode()).map_err(lost)?;
    let answer = stream.read_message(time_left()).map_err(lost)?;
    let answer = parse_answer(&answer);
    let admission = answer.ok_or_else(|| {
        JoinError::Untrusted("its answer is not understood: it has another version".to_owned())
    })??;
    verified_keys(token, joiner, &key, admission)
}

/// Fetches the text of the issuer's `twinblk.toml`, for `node`. The token stays valid.
///
/// # Errors
/// If the issuer cannot be reached or trusted, or refuses the token.
pub fn fetch_configuration(token: &Token, node: &str) -> Result<String, JoinError> {
    if node.len() > NAME_LEN_MAX {
        return Err(JoinRefusal::Node.into());
    }
    // Without a configuration, neither the cluster nor the node ids are known, so these are placeholders.
    let mut stream = call_issuer(token, ANY_CLUSTER, [NodeId::B, NodeId::A])?;
    let request = JoinRequest {
        token: token.id,
        secret: token.secret,
        node: node.to_owned(),
        // Unused, since no certificate is requested.
        public_key: [0; PUBLIC_KEY_LEN],
    };
    let connection_lost = |error: io::Error| JoinError::Unreachable(error.to_string());
    let invalid_answer = || JoinError::Untrusted("its answer is not understood".to_owned());
    let request = [ASKS_CONFIGURATION, &request.encode()].concat();
    stream.write_message(&request).map_err(connection_lost)?;
    let refusal = stream.read_message(time_left()).map_err(connection_lost)?;
    // An empty first message means success. The text follows in parts, up to another empty message.
    if !refusal.is_empty() {
        let refusal = parse_answer(&refusal).and_then(Result::err);
        return Err(refusal.map_or_else(invalid_answer, JoinError::from));
    }
    let mut text = Vec::new();
    while text.len() <= CONFIGURATION_LEN_MAX {
        let part = stream.read_message(time_left()).map_err(connection_lost)?;
        if part.is_empty() {
            return String::from_utf8(text).map_err(|_| invalid_answer());
        }
        text.extend(part);
    }
    Err(invalid_answer())
}

/// Checks that the issuer's answer is signed by the pinned authority and is for this node and cluster, and assembles
/// the node's keys from it.
fn verified_keys(
    token: &Token,
    joiner: Joiner<'_>,
    key: &NodeKey,
    admission: Admission,
) -> Result<NodeKeys, JoinError> {
    let certificate = CertificateDer::from(admission.certificate);
    let authority = CertificateDer::from(admission.authority);
    check_admission(token, joiner.node, &certificate, &authority)?;
    if admission.cluster != joiner.cluster {
        let why = format!(
            "it belongs to cluster {}, not {}",
            admission.cluster, joiner.cluster
        );
        return Err(JoinError::Untrusted(why));
    }
    Ok(NodeKeys {
        cluster: admission.cluster,
        cluster_id: token.cluster,
        node: joiner.node.to_owned(),
        secret: admission.secret,
        authority,
        certificate,
        key: key.private().to_vec(),
    })
}

/// Connects to the issuer, and makes the TLS handshake. `nodes`: the ids of this node and of the issuer.
fn call_issuer(token: &Token, cluster: u64, nodes: [NodeId; 2]) -> Result<SecureStream, JoinError> {
    let socket = connect(&token.addresses)?;
    send_preamble(&socket, cluster, nodes)?;
    let connection = Connection::Client(join_client(token)?);
    SecureStream::new(connection, socket, time_left())
        .map_err(|error| JoinError::Untrusted(error.to_string()))
}

/// Connects to the first of `addresses` that answers.
fn connect(addresses: &[SocketAddr]) -> Result<TcpStream, JoinError> {
    let mut reasons = Vec::new();
    for address in addresses {
        let connected =
            TcpStream::connect_timeout(address, Timeout::Thread.get()).and_then(|socket| {
                socket.set_nodelay(true)?;
                socket.set_read_timeout(Some(Timeout::Thread.get()))?;
                socket.set_write_timeout(Some(Timeout::Thread.get()))?;
                Ok(socket)
            });
        match connected {
            Ok(socket) => return Ok(socket),
            Err(error) => reasons.push(format!("{address}: {error}")),
        }
    }
    Err(JoinError::Unreachable(reasons.join("; ")))
}

/// Sends the first bytes of the connection, which name both nodes, and reads whether the call is accepted.
fn send_preamble(
    mut socket: &TcpStream,
    cluster: u64,
    [from, to]: [NodeId; 2],
) -> Result<(), JoinError> {
    let preamble = SecurePreamble {
        versions: VersionRange::SECURE,
        cluster,
        from,
        to,
        purpose: Purpose::Join,
    };
    let mut reply = [0; PREAMBLE_REPLY_LEN];
    socket
        .write_all(&preamble.encode())
        .and_then(|()| socket.read_exact(&mut reply))
        .map_err(|error| JoinError::Unreachable(error.to_string()))?;
    let reply = PreambleReply::parse(&reply)
        .map_err(|_| JoinError::TurnedAway("the program that listens there is not twinblk"))?;
    Err(JoinError::TurnedAway(match reply.status {
        PreambleStatus::Accepted => return Ok(()),
        PreambleStatus::Version => "the daemon there has another version",
        PreambleStatus::Cluster if cluster == ANY_CLUSTER => {
            "its version cannot send twinblk.toml: copy that file by hand, then try again"
        }
        PreambleStatus::Cluster => "the daemon there belongs to another cluster",
        PreambleStatus::Node => "the configurations of the two nodes differ: [node.*]",
        PreambleStatus::Resource | PreambleStatus::Tls => {
            "the cluster's authority is not there: does the daemon use the state directory that `init` wrote to?"
        }
        PreambleStatus::Busy => "the daemon there is already answering too many other requests",
    }))
}
