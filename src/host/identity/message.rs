//! Encodes and parses the messages that a joining node and the issuer exchange within TLS.
//!
//! The joining node sends a [`JoinRequest`], and the issuer replies with a [`JoinAnswer`]. On the wire, each message is
//! preceded by its length (2 bytes, little-endian).
//!
//! A node without a configuration first asks for that on a separate connection, by a request with the prefix
//! [`ASKS_CONFIGURATION`]. The issuer replies with a refusal, or else with an empty message, the text in parts, and
//! another empty message.
//!
//! The *issuer* is the node that holds the cluster's certificate authority, and a *token* the one-time credential with
//! which a new node asks it for a certificate.

use core::fmt;

use thiserror::Error;

use super::SECRET_LEN;
use super::token::{NAME_LEN_MAX, TOKEN_SECRET_LEN};

/// Longest message: two certificates of below 1 KiB each.
pub const MESSAGE_LEN_MAX: usize = 8 << 10;
/// Bytes of a P-256 public key, uncompressed.
pub(crate) const PUBLIC_KEY_LEN: usize = 65;

const REQUEST_VERSION: u8 = 1;

/// Prefix of a [`JoinRequest`] that asks for the configuration instead of a certificate. It takes the position of the
/// version byte, and differs from it.
pub const ASKS_CONFIGURATION: &[u8] = &[2];

/// The cluster hash that a node without a configuration puts into its *preamble*, the clear-text bytes before TLS. Such
/// a node knows neither the cluster's name nor any node's id.
pub const ANY_CLUSTER: u64 = 0;

/// The request of a joining node.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// Id of the token.
    pub token: u64,
    /// Secret of the token.
    pub secret: [u8; TOKEN_SECRET_LEN],
    /// Name of the joining node.
    pub node: String,
    /// Public key of the joining node.
    pub public_key: [u8; PUBLIC_KEY_LEN],
}

/// What a node gets when it has joined.
#[derive(Clone, PartialEq, Eq)]
pub struct Admission {
    /// The cluster's name.
    pub cluster: String,
    /// The secret that all its nodes have.
    pub secret: [u8; SECRET_LEN],
    /// The node's certificate, DER.
    pub certificate: Vec<u8>,
    /// The authority's certificate, DER.
    pub authority: Vec<u8>,
}

/// Why a node may not join. The number is the byte on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum JoinRefusal {
    /// The token is unknown, used or expired, or the secret is wrong. The answer must not say which.
    #[error("the token is unknown, was already used, or has expired")]
    Token = 2,
    /// The token is for another node, or no node of that name can join.
    #[error(
        "the token is for another node, or the issuer's configuration has no node of that name"
    )]
    Node = 3,
    /// The issuer could not record that the token is used, or could not issue the certificate.
    #[error("the issuer cannot write to its state directory")]
    Failed = 4,
}

/// The issuer's answer.
pub type JoinAnswer = Result<Admission, JoinRefusal>;

impl fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admission")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl JoinRequest {
    /// Its bytes, without the length.
    ///
    /// # Panics
    /// If the name is longer than [`NAME_LEN_MAX`].
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![REQUEST_VERSION];
        bytes.extend_from_slice(&self.token.to_le_bytes());
        bytes.extend_from_slice(&self.secret);
        bytes.extend_from_slice(&self.public_key);
        put_name(&mut bytes, &self.node);
        bytes
    }

    /// Parses a request; `None` if it is not valid.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields::new(bytes);
        if fields.array()? != [REQUEST_VERSION] {
            return None;
        }
        let token = u64::from_le_bytes(fields.array()?);
        let secret = fields.array()?;
        let public_key = fields.array()?;
        let node = fields.name()?;
        fields.end()?;
        Some(Self {
            token,
            secret,
            node,
            public_key,
        })
    }
}

/// The bytes of an answer, without the length.
///
/// # Panics
/// If the name is longer than [`NAME_LEN_MAX`] or a certificate longer than a message.
pub fn encode_answer(answer: &JoinAnswer) -> Vec<u8> {
    let admission = match answer {
        Ok(admission) => admission,
        Err(refusal) => return vec![*refusal as u8],
    };
    let mut bytes = vec![ADMITTED];
    bytes.extend_from_slice(&admission.secret);
    put_name(&mut bytes, &admission.cluster);
    for certificate in [&admission.certificate, &admission.authority] {
        let len = u16::try_from(certificate.len()).expect("a certificate of ours fits a message");
        bytes.extend_from_slice(&len.to_le_bytes());
        bytes.extend_from_slice(certificate);
    }
    assert!(bytes.len() <= MESSAGE_LEN_MAX, "two certificates of ours");
    bytes
}

/// Parses an answer; `None` if it is not valid.
pub fn parse_answer(bytes: &[u8]) -> Option<JoinAnswer> {
    let mut fields = Fields::new(bytes);
    let [kind] = fields.array()?;
    if kind != ADMITTED {
        fields.end()?;
        let mut known = [JoinRefusal::Token, JoinRefusal::Node, JoinRefusal::Failed].into_iter();
        return known.find(|refusal| *refusal as u8 == kind).map(Err);
    }
    let secret = fields.array()?;
    let cluster = fields.name()?;
    let mut certificate = || {
        let len = u16::from_le_bytes(fields.array()?);
        fields.take(usize::from(len)).map(<[u8]>::to_vec)
    };
    let (certificate, authority) = (certificate()?, certificate()?);
    fields.end()?;
    Some(Ok(Admission {
        cluster,
        secret,
        certificate,
        authority,
    }))
}

/// First byte of a successful answer. A refusal is a single byte with another value.
const ADMITTED: u8 = 1;

/// Appends a name, preceded by its length in one byte.
pub(super) fn put_name(bytes: &mut Vec<u8>, name: &str) {
    assert!(name.len() <= NAME_LEN_MAX, "callers check the length");
    bytes.push(u8::try_from(name.len()).expect("the bound fits a byte"));
    bytes.extend_from_slice(name.as_bytes());
}

/// Takes fields off the front; everything is `None` once they run out.
pub(super) struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.first_chunk().copied()
    }

    /// A name as [`put_name`] writes it, which must not be empty.
    pub(super) fn name(&mut self) -> Option<String> {
        let [len] = self.array()?.map(usize::from);
        if len == 0 || len > NAME_LEN_MAX {
            return None;
        }
        let name = core::str::from_utf8(self.take(len)?).ok()?;
        Some(name.to_owned())
    }

    /// `None` if anything is left.
    pub(super) fn end(self) -> Option<()> {
        self.0.is_empty().then_some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request() -> JoinRequest {
        JoinRequest {
            token: 3,
            secret: [1; TOKEN_SECRET_LEN],
            node: "kvm-b".to_owned(),
            public_key: [4; PUBLIC_KEY_LEN],
        }
    }

    fn answers() -> Vec<JoinAnswer> {
        let admission = Admission {
            cluster: "lab".to_owned(),
            secret: [7; SECRET_LEN],
            certificate: vec![1, 2, 3],
            authority: vec![4; 900],
        };
        vec![
            Ok(admission),
            Err(JoinRefusal::Token),
            Err(JoinRefusal::Node),
            Err(JoinRefusal::Failed),
        ]
    }

    #[test]
    fn messages_survive_the_way_and_no_part_of_one_is_one() {
        let bytes = request().encode();
        assert_eq!(JoinRequest::parse(&bytes), Some(request()));
        for end in 0..bytes.len() {
            assert_eq!(JoinRequest::parse(&bytes[..end]), None, "{end}");
        }
        for answer in answers() {
            let mut bytes = encode_answer(&answer);
            assert_eq!(parse_answer(&bytes), Some(answer.clone()));
            for end in 0..bytes.len() {
                assert_eq!(parse_answer(&bytes[..end]), None, "{answer:?} {end}");
            }
            bytes.push(0);
            assert_eq!(parse_answer(&bytes), None, "{answer:?} and more");
        }
    }

    #[test]
    fn nothing_secret_is_printed() {
        let text = format!("{:?} {:?}", request(), answers());
        assert!(!text.contains("[7"), "{text}");
        assert!(!text.contains("[1, 1"), "{text}");
    }
}
