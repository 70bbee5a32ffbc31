//! The cluster's certificate authority: creates it, creates the nodes' key pairs, and issues the certificates that bind
//! a key to a node.
//!
//! Certificates are valid from 1970 on and never expire. A cluster must fail over even if a machine has lost its clock,
//! and its redundancy must not end one night because somebody forgot to renew them. A key is revoked by replacing the
//! authority instead (docs/security.md).

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
    date_time_ymd,
};
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;

use super::message::PUBLIC_KEY_LEN;

/// The key that signs, and the certificate that all nodes trust.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    cluster_id: u128,
    cluster: String,
    /// The authority's private key, PKCS #8.
    key: Vec<u8>,
}

/// A key pair of a node.
pub struct NodeKey(KeyPair);

/// A key or certificate could not be created.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct IssueError(#[from] rcgen::Error);

impl Authority {
    /// Creates the authority of a new cluster.
    ///
    /// # Errors
    /// If the system has no randomness.
    pub fn new(cluster: &str, cluster_id: u128) -> Result<Self, IssueError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params(cluster, cluster_id).self_signed(&key)?;
        let der = key.serialize_der();
        Ok(Self {
            issuer: Issuer::new(params(cluster, cluster_id), key),
            certificate: certificate.der().clone(),
            cluster_id,
            cluster: cluster.to_owned(),
            key: der,
        })
    }

    /// Loads an authority that was created earlier.
    ///
    /// # Errors
    /// If `key` is no private key.
    pub fn from_parts(
        cluster: &str,
        cluster_id: u128,
        key: &[u8],
        certificate: CertificateDer<'static>,
    ) -> Result<Self, IssueError> {
        let pair = KeyPair::try_from(key)?;
        Ok(Self {
            issuer: Issuer::new(params(cluster, cluster_id), pair),
            certificate,
            cluster_id,
            cluster: cluster.to_owned(),
            key: key.to_vec(),
        })
    }

    /// The certificate that all nodes trust.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Its private key, PKCS #8.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Issues a certificate that says that `public_key` belongs to `node`.
    ///
    /// # Errors
    /// If signing fails.
    pub fn issue(
        &self,
        node: &str,
        public_key: &[u8; PUBLIC_KEY_LEN],
    ) -> Result<CertificateDer<'static>, IssueError> {
        let mut params = CertificateParams::new(vec![name_of(self.cluster_id, node)])?;
        params.distinguished_name = distinguished_name_of(node, &self.cluster);
        params.not_before = date_time_ymd(1970, 1, 1);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let signed = params.signed_by(&TheirKey(public_key), &self.issuer)?;
        Ok(signed.der().clone())
    }
}

impl NodeKey {
    /// Creates a key pair.
    ///
    /// # Errors
    /// If the system has no randomness.
    pub fn new() -> Result<Self, IssueError> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// The public key.
    ///
    /// # Panics
    /// Never: all keys made here are of P-256.
    pub fn public(&self) -> [u8; PUBLIC_KEY_LEN] {
        let bytes = self.0.public_key_raw().try_into();
        bytes.expect("a public key of P-256 has 65 bytes")
    }

    /// The private key, PKCS #8.
    pub fn private(&self) -> &[u8] {
        self.0.serialized_der()
    }
}

/// The DNS name in a node's certificate, which TLS checks. It is a hash, since a node's name need not be a valid DNS
/// name; the certificate's subject has the name for people.
pub fn name_of(cluster_id: u128, node: &str) -> String {
    let mut text = b"twinblk node\0".to_vec();
    text.extend_from_slice(&cluster_id.to_le_bytes());
    text.extend_from_slice(node.as_bytes());
    format!("{}.node.twinblk", hex::encode(&sha256(&text)[..16]))
}

/// SHA-256 of a certificate.
pub fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    sha256(certificate)
}

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

/// Whether `key`, in PKCS #8, is the private key for an authority's `certificate`. The certificate is not parsed, but
/// searched for the bytes of the public key.
pub(super) fn is_key_of(key: &[u8], certificate: &CertificateDer<'_>) -> bool {
    KeyPair::try_from(key).is_ok_and(|pair| {
        let public = pair.public_key_raw();
        certificate.windows(public.len()).any(|key| key == public)
    })
}

/// The parameters of the authority's own certificate: a CA that may sign only node certificates.
fn params(cluster: &str, cluster_id: u128) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.not_before = date_time_ymd(1970, 1, 1);
    params.distinguished_name =
        distinguished_name_of(&format!("authority {cluster_id:032x}"), cluster);
    params
}

fn distinguished_name_of(name: &str, cluster: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::OrganizationName, cluster);
    distinguished.push(DnType::CommonName, name);
    distinguished
}

/// A key of another node: only the public half is known here.
struct TheirKey<'a>(&'a [u8; PUBLIC_KEY_LEN]);

impl PublicKeyData for TheirKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}
