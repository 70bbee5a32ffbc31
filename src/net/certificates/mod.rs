//! Certificates of the NBD listener: turns the files of a directory into a TLS configuration.
//!
//! Defines the names of the files, which are those of QEMU's `tls-creds-x509`, the protocol versions and the checks.
//! A *set* is the content of these files at one time. The NBD server asks for the current set when it begins TLS, and
//! each connection keeps its set across reloads. A *doubt* is a reason why clients will refuse the server's
//! certificate, such as its expiry.

mod subject;

use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use replicator::io::clock;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::server::{
    NoServerSessionStorage, ResolvesServerCertUsingSni, ServerConfig, WebPkiClientVerifier,
};
use rustls::{RootCertStore, crypto, version};
use twinblk_host::identity::peers::ring_provider;
use twinblk_host::input_file::{self, Cause};

use twinblk_os::guarded::Guarded;

pub use subject::subject_of;

/// Certificates of the authorities that may sign clients' certificates.
const CA_CERTIFICATE: &str = "ca-cert.pem";
/// Revocation list of the authority; optional.
const CA_REVOCATIONS: &str = "ca-crl.pem";
/// This node's certificate, followed by its intermediate certificates if there are any.
const SERVER_CERTIFICATE: &str = "server-cert.pem";
/// Private key of the server's certificate.
const SERVER_KEY: &str = "server-key.pem";

/// Longest file that is read; a bundle of many authorities has some 200 KiB.
const FILE_LEN_MAX: u64 = 4 << 20;

/// Why a directory has no set of certificates that can be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// A file cannot be read.
    #[error("{}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    /// A file is not what its name says.
    #[error("{}: {why}", path.display())]
    Malformed { path: PathBuf, why: String },
    /// Each file can be read, but together they cannot be used: the key belongs to another certificate, an algorithm is
    /// not supported, or the server's certificate is from another authority or has expired.
    #[error("{}: {why}", dir.display())]
    Unusable { dir: PathBuf, why: String },
}

/// The set in force, and the directory that it is reloaded from.
pub struct Certificates {
    dir: PathBuf,
    current: Guarded<InForce>,
    /// The last attempt to read the directory again has failed.
    must_retry: AtomicBool,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The private key must not be printed.
        f.debug_struct("Certificates")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

impl Certificates {
    /// Has no set until [`Self::reload`] finds one in `dir`. Until then every handshake fails, since the server has no
    /// certificate to show.
    pub fn unread(dir: &Path) -> Self {
        let config = ServerConfig::builder_with_provider(Arc::new(long_lived_ciphers()))
            .with_protocol_versions(&[&version::TLS13])
            .expect("the provider has ciphers for TLS 1.3")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        Self {
            dir: dir.to_owned(),
            current: Guarded::new(InForce {
                config: Arc::new(config),
                chain: Vec::new(),
                valid: None,
                doubt: None,
            }),
            must_retry: AtomicBool::new(false),
        }
    }

    /// Reads the set in `dir`. Also returns why clients will refuse it, if they will.
    #[cfg(any(test, feature = "testing"))]
    pub fn open(dir: &Path) -> Result<(Self, Option<CertificateError>), CertificateError> {
        let certificates = Self::unread(dir);
        certificates.reload().map(|doubt| (certificates, doubt))
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether no set has been loaded yet.
    pub fn has_no_certificates(&self) -> bool {
        self.current.lock().chain.is_empty()
    }

    /// Why clients refuse the set in force, if they do.
    pub fn doubt(&self) -> Option<String> {
        self.current.lock().doubt.clone()
    }

    /// Reads the directory again. Connections that exist keep the set that they have.
    ///
    /// # Errors
    /// If the new set cannot be used, or clients would refuse its new server certificate: the old set stays. If the
    /// server certificate is unchanged, a doubt about it is only returned, so that new revocations are applied.
    pub fn reload(&self) -> Result<Option<CertificateError>, CertificateError> {
        let result = self.replace();
        self.must_retry.store(result.is_err(), Ordering::Release);
        result
    }

    /// Whether the last [`Self::reload`] has failed, and [`Self::retry`] may help.
    pub fn must_retry(&self) -> bool {
        self.must_retry.load(Ordering::Acquire)
    }

    /// Reads the directory again if the last attempt has failed. Returns whether the new set is now in force. While an
    /// attempt hangs, there is no other one.
    pub fn retry(&self) -> bool {
        self.must_retry.swap(false, Ordering::AcqRel) && self.reload().is_ok()
    }

    fn replace(&self) -> Result<Option<CertificateError>, CertificateError> {
        let set = read(&self.dir)?;
        let mut current = self.current.lock();
        match set.doubt {
            // The first set is taken in any case: the clock may be wrong, and there is no better one to keep.
            Some(doubt) if set.chain != current.chain && !current.chain.is_empty() => Err(doubt),
            doubt => {
                *current = InForce {
                    config: Arc::new(set.config),
                    chain: set.chain,
                    valid: set.valid,
                    doubt: doubt.as_ref().map(ToString::to_string),
                };
                Ok(doubt)
            }
        }
    }

    /// The TLS configuration in force.
    pub fn current(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.lock().config)
    }

    /// When the server's certificate is valid, and those between it and its authority, in seconds since 1970-01-01
    /// UTC. `None` if clients refuse it at any time.
    pub fn valid(&self) -> Option<Range<u64>> {
        self.current.lock().valid.clone()
    }
}

/// The set that new connections get.
struct InForce {
    config: Arc<ServerConfig>,
    /// The server's certificate, and those between it and the authority.
    chain: Vec<CertificateDer<'static>>,
    /// When the chain is valid, in seconds since 1970; `None`: never.
    valid: Option<Range<u64>>,
    /// Why clients refuse the server's certificate, if they do.
    doubt: Option<String>,
}

/// A set as read from the directory, before it is accepted.
struct Set {
    config: ServerConfig,
    chain: Vec<CertificateDer<'static>>,
    /// Why clients will not take the server's certificate, if they will not.
    doubt: Option<CertificateError>,
    valid: Option<Range<u64>>,
}

/// Reads the files in `dir`, and builds a server configuration that requires client certificates.
fn read(dir: &Path) -> Result<Set, CertificateError> {
    let unusable = |why: String| CertificateError::Unusable {
        dir: dir.to_owned(),
        why,
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&dir.join(CA_CERTIFICATE))? {
        roots
            .add(certificate)
            .map_err(|error| unusable(format!("{CA_CERTIFICATE}: {error}")))?;
    }
    let chain = certificates(&dir.join(SERVER_CERTIFICATE))?;
    let key = server_key(&dir.join(SERVER_KEY))?;
    warn_if_world_readable(&dir.join(SERVER_KEY));
    let revoked = revocations(&dir.join(CA_REVOCATIONS))?;
    let doubt = rejection_reason(&chain, &roots).map(unusable);
    let valid = validity_of(&chain, &roots);

    let provider = Arc::new(long_lived_ciphers());
    let mut clients =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
    if !revoked.is_empty() {
        // The revocation list is that of the configured authority, not of intermediate ones.
        clients = clients
            .with_crls(revoked)
            .only_check_end_entity_revocation();
    }
    let clients = clients
        .build()
        .map_err(|error| unusable(error.to_string()))?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&version::TLS13, &version::TLS12])
        .map_err(|error| unusable(error.to_string()))?
        .with_client_cert_verifier(clients)
        .with_single_cert(chain.clone(), key)
        .map_err(|error| unusable(format!("{SERVER_CERTIFICATE}, {SERVER_KEY}: {error}")))?;
    // Without session resumption each connection must show its certificate, so that a client whose certificate was
    // revoked or has expired cannot come back on the strength of an earlier connection.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Set {
        config,
        chain,
        doubt,
        valid,
    })
}

/// Ciphers that a connection may use for months. In TLS 1.2 AES-GCM must end after 2^24 records, a few hours of a
/// busy disk, because its key cannot be changed; in TLS 1.3 it can.
fn long_lived_ciphers() -> crypto::CryptoProvider {
    let mut provider = ring_provider();
    // The policy of a client may allow no other curve.
    provider.kx_groups.push(crypto::ring::kx_group::SECP384R1);
    provider.cipher_suites.retain(|cipher| {
        let name = cipher.suite().as_str().unwrap_or_default();
        cipher.tls13().is_some() || name.contains("CHACHA20")
    });
    provider
}

/// Why a client that trusts the same authority would not take the server's certificate.
fn rejection_reason(chain: &[CertificateDer<'_>], roots: &RootCertStore) -> Option<String> {
    let now = Duration::from_millis(clock::unix_millis());
    let error = check(chain, roots, now).err()?;
    Some(format!(
        "{SERVER_CERTIFICATE}: clients will refuse it: {error}"
    ))
}

/// When all certificates of the chain are valid, in seconds since 1970-01-01 UTC; `None` if the chain never is.
fn validity_of(chain: &[CertificateDer<'_>], roots: &RootCertStore) -> Option<Range<u64>> {
    // webpki reveals a validity limit only in an error. So verify at a time far in the past (0) or the future
    // (`u64::MAX`), and move to the limit that each error names, until the whole chain is valid.
    let limit_from = |mut time: u64| {
        for _ in 0..=chain.len() {
            time = match check(chain, roots, Duration::from_secs(time)) {
                Ok(()) => return Some(time),
                Err(webpki::Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
                Err(webpki::Error::CertExpired { not_after, .. }) => not_after.as_secs(),
                Err(_) => return None,
            };
        }
        None
    };
    Some(limit_from(0)?..limit_from(u64::MAX)?)
}

/// Checks the server's certificate at `time` since 1970-01-01 UTC, as a client does that trusts the same authority.
fn check(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    time: Duration,
) -> Result<(), webpki::Error> {
    let (first, between) = chain.split_first().ok_or(webpki::Error::BadDer)?;
    let algorithms = ring_provider().signature_verification_algorithms;
    let certificate = webpki::EndEntityCert::try_from(first)?;
    certificate
        .verify_for_usage(
            algorithms.all,
            &roots.roots,
            between,
            UnixTime::since_unix_epoch(time),
            webpki::KeyUsage::server_auth(),
            None,
            None,
        )
        .map(drop)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let found = items(path)?;
    if found.is_empty() {
        return Err(malformed(path, "there is no certificate in it"));
    }
    Ok(found)
}

fn revocations(
    path: &Path,
) -> Result<Vec<CertificateRevocationListDer<'static>>, CertificateError> {
    match items(path) {
        Err(CertificateError::Unreadable { error, .. })
            if error.kind() == io::ErrorKind::NotFound =>
        {
            Ok(Vec::new())
        }
        Ok(found) if found.is_empty() => {
            // An empty list would revoke nothing, which is surely not what was meant.
            Err(malformed(path, "there is no revocation list in it"))
        }
        result => result,
    }
}

fn server_key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    match PrivateKeyDer::from_pem_slice(&contents(path)?) {
        Ok(key) => Ok(key),
        Err(pem::Error::NoItemsFound) => {
            let why = "there is no private key in it (one without a password is needed)";
            Err(malformed(path, why))
        }
        Err(error) => Err(malformed(path, error.to_string())),
    }
}

/// Warns if every user of this machine can read the key: each could pretend to be this node.
fn warn_if_world_readable(key: &Path) {
    let mode = std::fs::metadata(key).map_or(0, |file| file.permissions().mode());
    if mode & 0o007 != 0 {
        let mode = mode & 0o777;
        tracing::warn!("{} can be read by everybody (mode {mode:o})", key.display());
    }
}

fn items<T: PemObject>(path: &Path) -> Result<Vec<T>, CertificateError> {
    T::pem_slice_iter(&contents(path)?)
        .collect::<Result<_, _>>()
        .map_err(|error| malformed(path, error.to_string()))
}

fn contents(path: &Path) -> Result<Vec<u8>, CertificateError> {
    match input_file::read_text(path, FILE_LEN_MAX).map_err(|error| error.cause) {
        Ok(read) => Ok(read.text.into_bytes()),
        Err(Cause::Io(error)) => Err(CertificateError::Unreadable {
            path: path.to_owned(),
            error,
        }),
        Err(Cause::TooLarge { limit }) => {
            Err(malformed(path, format!("longer than {limit} bytes")))
        }
        Err(Cause::NotText) => {
            let why = "it is not PEM text; a DER file is converted by openssl with -inform DER";
            Err(malformed(path, why))
        }
        Err(cause) => Err(malformed(path, cause.to_string())),
    }
}

fn malformed(path: &Path, why: impl Into<String>) -> CertificateError {
    let (path, why) = (path.to_owned(), why.into());
    CertificateError::Malformed { path, why }
}

#[cfg(test)]
mod tests;
