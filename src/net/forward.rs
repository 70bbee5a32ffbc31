//! Opens the connection over which a Secondary forwards a local NBD client to the Primary (the setting `forward`).
//!
//! For example, during a live migration the guest's QEMU opens its disk on the Secondary, which cannot serve it. The
//! Secondary then calls the Primary with a [`Caller`], and passes the client's bytes on. The call begins with a
//! *preamble*, a short fixed header that names cluster, nodes and protocol versions. A *form* is one version of this
//! exchange. The *data link* is the separate connection that replicates the resource.
//!
//! The Primary must know that the caller is its peer's daemon. So the call is made within TLS or, with `tls = "off"`,
//! from a configured address and from a privileged port if possible, since the Primary accepts no others
//! ([`super::origin`]).

use core::time::Duration;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::Arc;

use nix::sys::socket::{setsockopt, sockopt};
use replicator::io::clock;
use replicator::protocol::{ForwardPreamble, PreambleReply, PreambleStatus, VersionRange};

use super::dial::{OTHER_TLS, OutgoingCall, introduce, negotiate_call, words};
use super::prober::PathGrades;
use super::route::source_for;
use super::security::Security;
use super::wire::Wire;

/// Time for a call: a client that cannot be forwarded is refused within a second.
const CALL_TIMEOUT: Duration = Duration::from_millis(900);

/// The form of a forward in which the Secondary names the [`ClientKind`].
const FORM_WITH_KIND: u16 = 2;

/// The forms of a forward that this daemon speaks.
pub const FORMS: VersionRange = VersionRange {
    min: VersionRange::FORWARD.min,
    max: FORM_WITH_KIND,
};

/// The kind of program behind a forwarded client: a guest's QEMU, or any other tool. Only the Secondary can inspect
/// that process, so it tells the Primary, which admits guests and tools by different rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    Unknown = 0,
    Guest = 1,
    Tool = 2,
}

impl ClientKind {
    /// Runs on the Primary. Accepts `preamble`, and reads the one byte in which the Secondary then names the kind.
    /// Returns `Unknown` without any exchange if the Secondary is too old to send it. Waits up to [`CALL_TIMEOUT`].
    pub fn ask(wire: &mut Wire, preamble: &ForwardPreamble) -> io::Result<Self> {
        let Some(version @ FORM_WITH_KIND) = preamble.versions.newest_common(FORMS) else {
            return Ok(Self::Unknown);
        };
        let (status, mut byte) = (PreambleStatus::Accepted, [0]);
        wire.write_all(&PreambleReply { status, version }.encode())?;
        wire.read_until(&mut byte, clock::now().plus(CALL_TIMEOUT))?;
        let mut kinds = [Self::Guest, Self::Tool].into_iter();
        Ok(kinds
            .find(|kind| byte == [*kind as u8])
            .unwrap_or(Self::Unknown))
    }
}

/// Connects to the peer for NBD clients.
#[derive(Debug, Default)]
pub struct Caller {
    /// This node's addresses.
    pub own: Vec<SocketAddr>,
    /// The peer's addresses, in order of preference.
    pub peer: Vec<SocketAddr>,
    /// The measured quality of the path to each of the peer's addresses.
    pub grades: Arc<PathGrades>,
    /// Keys by which the peer is known; `None`: it is known by its address.
    pub security: Option<Arc<Security>>,
}

impl Caller {
    /// Opens a connection that the peer has accepted for an NBD client. Waits up to [`CALL_TIMEOUT`]. It uses the
    /// peer's address number `path`, like the data link: if that path fails, the data link ends, and forwarded
    /// clients with it.
    ///
    /// # Errors
    /// A message that says why there is no connection.
    pub fn call(
        &self,
        preamble: &ForwardPreamble,
        kind: ClientKind,
        path: usize,
    ) -> Result<Wire, String> {
        let Some(&to) = self.peer.get(path) else {
            return Err("the other node has no such address".to_owned());
        };
        let call = OutgoingCall {
            // Without TLS the source address identifies this node, so it must be a configured one.
            from: source_for(&self.own, path, to, self.security.is_none()),
            to,
            privileged: true,
            deadline: clock::now().plus(CALL_TIMEOUT),
            refusal,
            security: self.security.as_deref(),
            cluster: preamble.cluster,
            nodes: [preamble.from, preamble.to],
        };
        let opened = negotiate_call(&call, &preamble.encode()).and_then(|(mut wire, form)| {
            // The Primary has accepted the preamble only to ask for the kind. Its reply to that byte is the real
            // answer.
            if form == FORM_WITH_KIND {
                introduce(&mut wire, &[kind as u8], &call)?;
            }
            disable_user_timeout(wire.socket())?;
            discard_unsent_on_close(wire.socket())?;
            Ok(wire)
        });
        opened.map_err(|error| format!("{to}: {}", words(&error)))
    }
}

/// Lets data wait without a limit on a connection that carries an NBD client. Both nodes do this.
///
/// A client that does not read for a long time may be a stopped guest and not a dead host. A dead host is noticed by
/// the data link, and these connections end with it.
pub fn disable_user_timeout(stream: &TcpStream) -> io::Result<()> {
    // Zero turns the user timeout off.
    Ok(setsockopt(stream, sockopt::TcpUserTimeout, &0)?)
}

/// Discards what was not sent yet when this end is closed or its process dies. The client will send it again on
/// another connection, and the old data could arrive after newer writes.
pub fn discard_unsent_on_close(stream: &impl AsFd) -> io::Result<()> {
    let linger = nix::libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    Ok(setsockopt(stream, sockopt::Linger, &linger)?)
}

/// Explains, for an error message, why the peer has refused a call with `status`.
fn refusal(status: PreambleStatus) -> &'static str {
    match status {
        PreambleStatus::Version => "the daemon there has another version",
        PreambleStatus::Cluster => "the daemon there belongs to another cluster",
        PreambleStatus::Node => {
            "it does not accept this node as its peer: the address differs, or this daemon may not use ports below \
             1024 (CAP_NET_BIND_SERVICE)"
        }
        PreambleStatus::Tls => OTHER_TLS,
        PreambleStatus::Busy => "it is not Primary",
        PreambleStatus::Resource => "the resource is not up there, or `forward` is not set there",
        PreambleStatus::Accepted => "accepted",
    }
}
