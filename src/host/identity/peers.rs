//! Sets up TLS between the nodes: version 1.3, both sides with a certificate of the cluster's authority, and each
//! certificate for exactly the node that the other side expects.
//!
//! A node's *index* is 0 or 1 for the data nodes, and 2 for the arbitrator. A node that joins has no certificate yet.
//! It connects to the *issuer*, the node that holds the certificate authority, and trusts it by the fingerprint in its
//! one-time *token*.

use core::fmt;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    ServerConfig, ServerConnection, SignatureScheme, version,
};
use thiserror::Error;
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use super::authority::{fingerprint, name_of};
use super::files::NodeKeys;
use super::token::Token;

/// Why keys cannot be used for TLS.
#[derive(Debug, Error)]
pub enum PeerTlsError {
    /// A certificate or key is not valid, or they do not belong together.
    #[error("{0}")]
    Tls(#[from] Error),
    /// A node's name in certificates is not valid.
    #[error("{0}")]
    Name(#[from] InvalidDnsNameError),
    /// This node's certificate is another node's, or of another authority.
    #[error("node-cert.der is not a certificate of this authority for {0}")]
    Foreign(String),
}

/// The algorithms of ring, on which all of twinblk's TLS is based.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the alternative adds a minute to each first build"
)]
pub fn ring_provider() -> CryptoProvider {
    use ring::kx_group::{SECP256R1, X25519};
    CryptoProvider {
        // rustls chooses P-384 whenever both sides have it. That takes ring milliseconds, also on a shard's event loop.
        kx_groups: vec![X25519, SECP256R1],
        ..ring::default_provider()
    }
}

/// The algorithms, which are the same for all clusters.
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let provider = ring_provider();
    // AWS-LC's cipher suites are used where they are faster. Both libraries offer the same suites, so the nodes
    // need not choose alike.
    #[cfg(feature = "aws-lc")]
    if is_aws_lc_faster() {
        return Arc::new(CryptoProvider {
            cipher_suites: rustls::crypto::aws_lc_rs::DEFAULT_CIPHER_SUITES.to_vec(),
            ..provider
        });
    }
    provider.into()
});

/// AWS-LC uses vector AES only together with AVX-512. ring uses it with AVX2, which is all that AMD's Zen 3 and Intel's
/// recent desktop processors have.
#[cfg(feature = "aws-lc")]
fn is_aws_lc_faster() -> bool {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("vaes") {
        return is_x86_feature_detected!("avx512f");
    }
    true
}

/// The keys of a node for connections with the other nodes. The settings of rustls are made for each connection:
/// those are rare, and an arbitrator would keep the settings of hundreds of clusters.
pub struct PeerTls {
    /// The authorities that are trusted: at least one.
    roots: Arc<RootCertStore>,
    /// This node's certificate and private key.
    own: Arc<SingleCertAndKey>,
    /// The DNS name that each node's certificate must have, by index.
    names: [ServerName<'static>; 3],
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls").finish_non_exhaustive()
    }
}

impl PeerTls {
    /// Makes the settings from this node's keys. `nodes` has the names of all nodes by their index.
    ///
    /// # Errors
    /// If the keys are not valid, or not those of this node.
    pub fn new(keys: &NodeKeys, nodes: [&str; 3]) -> Result<Self, PeerTlsError> {
        Self::trusting(keys, nodes, None)
    }

    /// Like [`Self::new`], but also trusts another authority. While the keys of a cluster are replaced, some nodes show
    /// a certificate of the old one, and some of the new one.
    ///
    /// # Errors
    /// If the keys are not valid, or not those of this node.
    pub fn trusting(
        keys: &NodeKeys,
        nodes: [&str; 3],
        other: Option<&CertificateDer<'static>>,
    ) -> Result<Self, PeerTlsError> {
        let mut roots = RootCertStore::empty();
        for authority in core::iter::once(&keys.authority).chain(other) {
            roots.add(authority.clone())?;
        }
        roots.roots.shrink_to_fit();
        let chain = vec![keys.certificate.clone()];
        let own = CertifiedKey::from_der(chain, keys.private_key(), &PROVIDER)?;
        let [a, b, arbitrator] = nodes.map(|node| server_name(keys.cluster_id, node));
        // If this node's own certificate is not valid, all other nodes would refuse it.
        let pinned = Pinned::to(fingerprint(&keys.authority));
        pinned.check(
            keys.cluster_id,
            &keys.node,
            &keys.certificate,
            &keys.authority,
        )?;
        Ok(Self {
            roots: Arc::new(roots),
            own: Arc::new(own.into()),
            names: [a?, b?, arbitrator?],
        })
    }

    /// Begins TLS on a connection that another node made.
    ///
    /// # Errors
    /// If rustls cannot begin a session.
    pub fn accept(&self) -> Result<ServerConnection, Error> {
        ServerConnection::new(Arc::new(server_config(self)?))
    }

    /// Begins TLS on a connection to the node with this index.
    ///
    /// # Errors
    /// If rustls cannot begin a session.
    pub fn call(&self, node: usize) -> Result<ClientConnection, Error> {
        let (client, name) = client_config(self, node)?;
        ClientConnection::new(Arc::new(client), name)
    }

    /// Whether `certificate` is that of the node with this index. Only its name is checked here; TLS has verified its
    /// signature already.
    pub fn is_of(&self, certificate: Option<&CertificateDer<'_>>, node: usize) -> bool {
        certificate.is_some_and(|der| is_valid_for_name(der, &self.names[node]))
    }
}

/// The settings for a connection that another node made.
///
/// # Errors
/// If rustls refuses them.
pub fn server_config(keys: &PeerTls) -> Result<ServerConfig, Error> {
    let (roots, provider) = (Arc::clone(&keys.roots), Arc::clone(&PROVIDER));
    let clients = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider));
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&version::TLS13])?
        .with_client_cert_verifier(clients.build().map_err(general)?)
        .with_cert_resolver(Arc::clone(&keys.own) as _);
    // Without session resumption each connection has to show its certificate.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(server)
}

/// The settings for a connection to the node with this index, and the name that its certificate must have.
///
/// # Errors
/// If rustls refuses them.
pub fn client_config(
    keys: &PeerTls,
    node: usize,
) -> Result<(ClientConfig, ServerName<'static>), Error> {
    let (roots, provider) = (Arc::clone(&keys.roots), Arc::clone(&PROVIDER));
    let servers = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&version::TLS13])?
        .with_webpki_verifier(servers.build().map_err(general)?)
        .with_client_cert_resolver(Arc::clone(&keys.own) as _);
    client.resumption = Resumption::disabled();
    // The name is not sent: it is a hash that means nothing to anybody between the nodes.
    client.enable_sni = false;
    Ok((client, keys.names[node].clone()))
}

fn general(error: VerifierBuilderError) -> Error {
    Error::General(error.to_string())
}

fn server_name(cluster_id: u128, node: &str) -> Result<ServerName<'static>, InvalidDnsNameError> {
    ServerName::try_from(name_of(cluster_id, node))
}

fn is_valid_for_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    let certificate = EndEntityCert::try_from(certificate);
    certificate.is_ok_and(|parsed| parsed.verify_is_valid_for_subject_name(name).is_ok())
}

/// Begins TLS with a joining node, on the issuer. The joining node has no certificate yet. The issuer shows its own
/// and the authority's, whose fingerprint is in the token.
///
/// # Errors
/// If the keys are not valid.
pub fn join_server(keys: &NodeKeys) -> Result<ServerConnection, PeerTlsError> {
    let chain = vec![keys.certificate.clone(), keys.authority.clone()];
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring_provider()))
        .with_protocol_versions(&[&version::TLS13])?
        .with_no_client_auth()
        .with_single_cert(chain, keys.private_key())?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(ServerConnection::new(Arc::new(config))?)
}

/// Begins TLS with the issuer, on the joining node.
///
/// # Errors
/// If the token does not name a valid issuer.
pub(crate) fn join_client(token: &Token) -> Result<ClientConnection, PeerTlsError> {
    let pinned = Pinned::to(token.authority);
    let mut config = ClientConfig::builder_with_provider(Arc::new(ring_provider()))
        .with_protocol_versions(&[&version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(pinned))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    let name = server_name(token.cluster, &token.issuer)?;
    Ok(ClientConnection::new(Arc::new(config), name)?)
}

/// Checks that `certificate` is for `node` and from the authority that the token names.
///
/// # Errors
/// If it is not.
pub(crate) fn check_admission(
    token: &Token,
    node: &str,
    certificate: &CertificateDer<'static>,
    authority: &CertificateDer<'static>,
) -> Result<(), PeerTlsError> {
    Pinned::to(token.authority).check(token.cluster, node, certificate, authority)
}

/// Trusts exactly one authority, of which nothing but the fingerprint is known.
#[derive(Debug)]
struct Pinned {
    authority: [u8; 32],
    algorithms: WebPkiSupportedAlgorithms,
}

impl Pinned {
    fn to(authority: [u8; 32]) -> Self {
        Self {
            authority,
            algorithms: ring_provider().signature_verification_algorithms,
        }
    }

    /// Checks that `authority` is the pinned one, and has issued `certificate` for `node`.
    fn check(
        &self,
        cluster_id: u128,
        node: &str,
        certificate: &CertificateDer<'_>,
        authority: &CertificateDer<'_>,
    ) -> Result<(), PeerTlsError> {
        let name = server_name(cluster_id, node)?;
        // Certificates never expire, so no clock is needed.
        let now = UnixTime::since_unix_epoch(core::time::Duration::ZERO);
        let chain = core::slice::from_ref(authority);
        match self.verify_server_cert(certificate, chain, &name, &[], now) {
            Ok(_) => Ok(()),
            Err(_) => Err(PeerTlsError::Foreign(node.to_owned())),
        }
    }
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authority = chain.iter().find(|der| fingerprint(der) == self.authority);
        let refused = |why| Error::InvalidCertificate(why);
        let authority = authority.ok_or(refused(CertificateError::UnknownIssuer))?;
        let anchor = anchor_from_trusted_cert(authority)
            .map_err(|_| refused(CertificateError::BadEncoding))?;
        let certificate = EndEntityCert::try_from(end_entity)
            .map_err(|_| refused(CertificateError::BadEncoding))?;
        let usage = KeyUsage::server_auth();
        certificate
            .verify_for_usage(self.algorithms.all, &[anchor], &[], now, usage, None, None)
            .map_err(|_| refused(CertificateError::BadSignature))?;
        certificate
            .verify_is_valid_for_subject_name(server_name)
            .map_err(|_| refused(CertificateError::NotValidForName))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not spoken here".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
