//! Reloads the TLS certificates of NBD over TCP: at SIGHUP, and once an hour after that has failed.
//!
//! The files may have been refused only because this host's clock was wrong, or because the key was written later than
//! the certificate. Without the retry, nobody would send SIGHUP again until the old certificate has expired.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::state::process_status::ProcessStatus;
use twinblk_net::certificates::Certificates;

/// How long after a failed attempt the files are read again.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(3600);

/// Reads the files at SIGHUP, and logs the result.
pub(crate) fn read_again(process: &ProcessStatus, certificates: &Certificates) {
    match certificates.reload() {
        Ok(None) => tracing::info!("SIGHUP: new NBD clients get the new certificates"),
        // The server's certificate is unchanged, but clients may refuse it (`doubt`). The files were loaded anyway, so
        // that new revocations apply.
        Ok(Some(doubt)) => {
            tracing::error!(
                "SIGHUP: {doubt}; the new files still decide which clients are accepted"
            );
        }
        Err(error) => {
            tracing::error!(
                "SIGHUP: {error}; the previous certificates stay in use, and the files are read again every hour"
            );
        }
    }
    process.note_certificate(certificates.valid());
}

/// Reads the files again if the last attempt has failed. This takes a thread of its own, since they may be on a disk
/// that hangs.
pub(crate) fn begin_retry(process: &Arc<ProcessStatus>, certificates: &Arc<Certificates>) {
    if !certificates.must_retry() {
        return;
    }
    let (process, certificates) = (Arc::clone(process), Arc::clone(certificates));
    let retry = move || {
        if certificates.retry() {
            tracing::info!("new NBD clients get the new certificates, which were refused before");
            process.note_certificate(certificates.valid());
        }
    };
    let thread = thread::Builder::new().name("adjust".to_owned());
    if let Err(error) = thread.spawn(retry) {
        tracing::error!(%error, "cannot start a thread that reads the certificates");
    }
}
