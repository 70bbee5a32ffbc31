//! Issues join tokens, and checks them when they are presented. The unused ones are stored in the file `tokens` beside
//! the issuer's keys, one on each line.
//!
//! `ID HASH EXPIRES FAILED NODE`: the id and the SHA-256 of the secret in hexadecimal, seconds since 1970, how often
//! it was tried with a wrong secret, and which node may use it. The secret itself is only in the token.
//!
//! Invariant: a token is removed from the disk, durably, before a certificate is issued for it.
//!
//! A *token* is the one-time credential with which a new node joins the cluster. The *issuer* is the node that holds
//! the cluster's certificate authority.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use ring::rand::{SecureRandom, SystemRandom};

use super::authority::{fingerprint, sha256};
use super::files::{KeysError, NodeKeys, exists, lock, newest_dir, read, replace_file};
use super::token::{ADDRESSES_MAX, TOKEN_SECRET_LEN, Token};

/// How long a token may be used.
pub const TOKEN_LIFE: Duration = Duration::from_secs(15 * 60);
/// Most tokens at the same time; a further one replaces the oldest.
pub(crate) const TOKENS_MAX: usize = 16;
/// A token is void after this many attempts with a wrong secret.
const FAILED_ATTEMPTS_MAX: u32 = 3;

const TOKENS: &str = "tokens";

/// One line of the file.
struct Entry {
    id: u64,
    hash: [u8; 32],
    expires: u64,
    failed_attempts: u32,
    node: String,
}

/// What came of an attempt to use a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redeemed {
    /// The token is valid. It is used up now if the caller asked for that.
    Yes,
    /// The token does not exist, was used or has expired, or the secret is wrong.
    No,
    /// The token is for another node, and stays valid.
    ForAnother,
}

/// Makes a token with which `node` can join, and records it in this state directory. During a key rotation, `keys` must
/// be the new keys, since the token is stored beside them.
///
/// # Errors
/// If it cannot be recorded.
pub fn add(
    state_dir: &Path,
    keys: &NodeKeys,
    node: &str,
    addresses: &[SocketAddr],
    now_unix: u64,
) -> Result<Token, KeysError> {
    let mut id = [0; 8];
    let mut secret = [0; TOKEN_SECRET_LEN];
    let random = SystemRandom::new();
    if random.fill(&mut id).is_err() || random.fill(&mut secret).is_err() {
        let error = std::io::Error::other("the system cannot provide random numbers");
        let path = state_dir.to_owned();
        return Err(KeysError::System { path, error });
    }
    let token = Token {
        cluster: keys.cluster_id,
        id: u64::from_le_bytes(id),
        secret,
        authority: fingerprint(&keys.authority),
        issuer: keys.node.clone(),
        addresses: addresses.iter().take(ADDRESSES_MAX).copied().collect(),
    };
    let dir = newest_dir(state_dir);
    let _lock = lock(&dir)?;
    let mut entries = load(&dir, now_unix)?;
    if entries.len() >= TOKENS_MAX {
        entries.remove(0);
    }
    entries.push(Entry {
        id: token.id,
        hash: sha256(&secret),
        expires: now_unix.saturating_add(TOKEN_LIFE.as_secs()),
        failed_attempts: 0,
        node: node.to_owned(),
    });
    save(&dir, &entries)?;
    Ok(token)
}

/// Checks a token that `node` presents, and with `uses_up` durably invalidates it. A wrong secret always counts as a
/// failed attempt.
///
/// # Errors
/// If that cannot be recorded: then no certificate may be issued for it.
pub fn present(
    state_dir: &Path,
    id: u64,
    secret: &[u8; TOKEN_SECRET_LEN],
    node: &str,
    now_unix: u64,
    uses_up: bool,
) -> Result<Redeemed, KeysError> {
    let dir = newest_dir(state_dir);
    let _lock = lock(&dir)?;
    let mut entries = load(&dir, now_unix)?;
    let Some(at) = entries.iter().position(|entry| entry.id == id) else {
        return Ok(Redeemed::No);
    };
    // Hashes are compared, so the time that this takes says nothing about the secret.
    let is_secret_right = entries[at].hash == sha256(secret);
    if is_secret_right && entries[at].node != node {
        return Ok(Redeemed::ForAnother);
    }
    entries[at].failed_attempts += u32::from(!is_secret_right);
    if is_secret_right && uses_up || entries[at].failed_attempts >= FAILED_ATTEMPTS_MAX {
        entries.remove(at);
    }
    save(&dir, &entries)?;
    Ok(if is_secret_right {
        Redeemed::Yes
    } else {
        Redeemed::No
    })
}

/// Reads the tokens that have not expired. A token that would be valid for longer than [`TOKEN_LIFE`] is dropped,
/// too: the clock was set back.
fn load(dir: &Path, now_unix: u64) -> Result<Vec<Entry>, KeysError> {
    let path = dir.join(TOKENS);
    if !exists(&path)? {
        return Ok(Vec::new());
    }
    let bytes = read(&path)?;
    let entries: Option<Vec<_>> = core::str::from_utf8(&bytes)
        .ok()
        .and_then(|text| text.lines().map(parse).collect());
    let Some(mut entries) = entries else {
        let why = "it is not a list of tokens".to_owned();
        return Err(KeysError::Damaged { path, why });
    };
    let latest = now_unix.saturating_add(TOKEN_LIFE.as_secs());
    entries.retain(|entry| now_unix < entry.expires && entry.expires <= latest);
    Ok(entries)
}

fn save(dir: &Path, entries: &[Entry]) -> Result<(), KeysError> {
    let text: String = entries
        .iter()
        .map(|entry| {
            format!(
                "{:016x} {} {} {} {}\n",
                entry.id,
                hex::encode(entry.hash),
                entry.expires,
                entry.failed_attempts,
                entry.node
            )
        })
        .collect();
    replace_file(dir, TOKENS, text.as_bytes())
}

fn parse(line: &str) -> Option<Entry> {
    let words: Vec<_> = line.split(' ').collect();
    let [id, hash, expires, failed_attempts, node] = words[..] else {
        return None;
    };
    Some(Entry {
        id: u64::from_str_radix(id, 16).ok()?,
        hash: hex::FromHex::from_hex(hash).ok()?,
        expires: expires.parse().ok()?,
        failed_attempts: failed_attempts.parse().ok()?,
        node: node.to_owned(),
    })
}
