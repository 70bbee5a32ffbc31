//! Keeps encrypted data from being copied to a place where they would be in clear text.
//!
//! Suppose that a guest's image is on LUKS, and the peer has an ordinary directory at the same path. The copy would
//! succeed and silently store the data unencrypted. So each command that copies a disk calls [`check_stays_encrypted`]
//! first, unless `--yes-decrypt` is given.

use std::fmt;
use std::path::PathBuf;

use twinblk_api::{Code, ErrorReport};
use twinblk_host::{disk_encryption, rpc};

use crate::client;
use crate::context::Context;

/// What encrypts the source of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cipher {
    /// QEMU encrypts the image, with a key from the guest's definition. A copy gets the decrypted data that the guest
    /// sees, so it loses this encryption wherever it is stored.
    Qemu,
    DmCrypt,
}

impl Cipher {
    /// `DmCrypt` if the source is known to be on dm-crypt. An unknown source (`None`) counts as unencrypted: that is
    /// typically a filesystem without a block device, which has no dm-crypt below it.
    pub(crate) fn if_on_dm_crypt(is_encrypted: Option<bool>) -> Option<Self> {
        (is_encrypted == Some(true)).then_some(Self::DmCrypt)
    }
}

/// A disk of one host, or the path of a future one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// `None`: the host of this process.
    pub(crate) node: Option<String>,
    pub(crate) path: PathBuf,
}

impl Location {
    pub(crate) fn here(path: impl Into<PathBuf>) -> Self {
        let (node, path) = (None, path.into());
        Self { node, path }
    }

    pub(crate) fn on(node: &str, path: impl Into<PathBuf>) -> Self {
        let (node, path) = (Some(node.to_owned()), path.into());
        Self { node, path }
    }

    /// Whether this location is on dm-crypt. `None` if the kernel does not show that. Fails if the host does not answer.
    pub(crate) fn is_encrypted(&self, context: &Context) -> Result<Option<bool>, ErrorReport> {
        let Some(node) = &self.node else {
            return Ok(disk_encryption::of_place(&self.path));
        };
        let request = rpc::place_encryption(&self.path.to_string_lossy());
        Ok(client::send(context, Some(node), request)?)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node.as_deref().unwrap_or("this host");
        write!(f, "{} on {node}", self.path.display())
    }
}

/// The refusal to copy `subject`, whose host has failed with `report` when asked whether it is encrypted.
pub(crate) fn cipher_unknown(mut report: ErrorReport, subject: &str) -> ErrorReport {
    report.what = format!(
        "it is not known whether {subject} is encrypted: {}",
        report.what
    );
    let step = "or, if its copy may be in clear text: add --yes-decrypt";
    report.next.push(step.to_owned());
    report
}

/// Why a copy would not be encrypted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Exposure {
    #[error("QEMU encrypts it, and the copy would not be encrypted with that key")]
    KeyIsLost,
    #[error("it is encrypted by dm-crypt, and {0} would have it in clear text")]
    ClearTarget(Location),
    #[error("it is encrypted by dm-crypt, and it is not known whether {0} is")]
    UnknownTarget(Location),
}

/// The first reason why a copy would lose its encryption. Each target comes with whether it is on dm-crypt, if that is
/// known.
fn exposure(
    cipher: Cipher,
    targets: impl IntoIterator<Item = (Option<bool>, Location)>,
) -> Option<Exposure> {
    if cipher == Cipher::Qemu {
        return Some(Exposure::KeyIsLost);
    }
    (targets.into_iter()).find_map(|(is_encrypted, target)| match is_encrypted {
        Some(true) => None,
        Some(false) => Some(Exposure::ClearTarget(target)),
        None => Some(Exposure::UnknownTarget(target)),
    })
}

/// Refuses to copy `subject`, which `cipher` encrypts, unless it stays encrypted in all `targets`.
pub(crate) fn check_stays_encrypted(
    context: &Context,
    subject: &str,
    cipher: Option<Cipher>,
    targets: impl IntoIterator<Item = Location>,
) -> Result<(), ErrorReport> {
    let probed =
        (targets.into_iter()).map(|target| (target.is_encrypted(context).ok().flatten(), target));
    let Some(exposure) = cipher.and_then(|cipher| exposure(cipher, probed)) else {
        return Ok(());
    };
    let step = match exposure {
        Exposure::KeyIsLost => {
            "to keep it encrypted, encrypt it inside the guest; or put the copy on dm-crypt, and add --yes-decrypt"
        }
        Exposure::ClearTarget(_) => "choose a place on dm-crypt: /usr/share/doc/twinblk/storage.md",
        Exposure::UnknownTarget(_) => {
            "choose a place on dm-crypt, on a host that answers and runs this version of twinblk"
        }
    };
    let what = format!("{subject} is not copied");
    Err(Code::WouldDecrypt
        .error(what, exposure.to_string())
        .next(step)
        .next("or, to store it in clear text: run the same command with --yes-decrypt"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(cipher: Cipher, targets: [Option<bool>; 2]) -> Option<Exposure> {
        let places = [Location::here("/pool/a"), Location::on("kvm-b", "/pool/b")];
        exposure(cipher, targets.into_iter().zip(places))
    }

    #[test]
    fn unknown_never_permits_a_copy_of_encrypted_data() {
        test_common::assert_unknown_never_permits(|targets| {
            judge(Cipher::DmCrypt, targets).is_none()
        });
    }

    #[test]
    fn the_refusal_names_the_host_that_would_have_clear_text() {
        let found = judge(Cipher::DmCrypt, [Some(true), Some(false)]).unwrap();
        assert!(found.to_string().contains("/pool/b on kvm-b"), "{found}");
    }

    #[test]
    fn dm_crypt_is_no_substitute_for_the_key_of_a_guest() {
        assert_eq!(
            judge(Cipher::Qemu, [Some(true); 2]),
            Some(Exposure::KeyIsLost)
        );
    }
}
