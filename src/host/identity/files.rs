//! Reads, writes, rotates and removes a node's keys. They are the files of `keys/` in its state directory, mode 0700,
//! each file 0600.
//!
//! | file | what |
//! |---|---|
//! | `cluster` | version, cluster id, this node's name, the cluster's secret and name, a line each |
//! | `ca-cert.der` | the authority's certificate |
//! | `node-cert.der`, `node-key.der` | this node's |
//! | `ca-key.der`, `tokens` | only where `init` was run |
//! | `replaced` | fingerprints of earlier authorities, a line each; only after a replacement of all keys |
//!
//! A *replacement* rotates all keys of the cluster to a new certificate authority. Each node first stores its new keys,
//! the *next* keys, in `keys.next/` with the same file names. [`replace`] later renames `keys/` to `keys.left/` and
//! `keys.next/` to `keys/`, and deletes the old keys. If that is interrupted, the next reader completes it.
//!
//! Invariant: a directory of keys appears whole and durable or not at all, and no file of `keys/` is written over.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg, OFlag, openat, renameat};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, unlinkat};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use thiserror::Error;

use super::SECRET_LEN;
use super::authority::{Authority, fingerprint, is_key_of};
use crate::files::{create_dirs, open_with};
use crate::lock::{LockError, PrivilegedLock};

/// Name of the directory of keys in a state directory.
pub const KEYS_DIR: &str = "keys";

const CLUSTER: &str = "cluster";
const AUTHORITY: &str = "ca-cert.der";
const AUTHORITY_KEY: &str = "ca-key.der";
const CERTIFICATE: &str = "node-cert.der";
const KEY: &str = "node-key.der";
const REPLACED: &str = "replaced";
/// Name of the directory of the keys that will replace those in use.
const KEYS_NEXT: &str = "keys.next";
/// Name of a directory of keys while it is being removed.
const KEYS_DISCARDED: &str = "keys.left";
/// File in the state directory that a daemon keeps locked while it runs.
pub(crate) const DAEMONS_LOCK: &str = "lock";
const FORMAT: &str = "twinblk keys 1";

/// Longest file in the directory of keys, in bytes.
const FILE_LEN_MAX: u64 = 64 << 10;

/// All that a node needs to belong to the cluster.
pub struct NodeKeys {
    /// The cluster's name.
    pub cluster: String,
    /// Random id of the cluster's keys.
    pub cluster_id: u128,
    /// This node's name.
    pub node: String,
    /// The secret that all nodes of the cluster share.
    pub secret: [u8; SECRET_LEN],
    /// The authority's certificate.
    pub authority: CertificateDer<'static>,
    /// This node's certificate.
    pub certificate: CertificateDer<'static>,
    /// This node's private key, PKCS #8.
    pub key: Vec<u8>,
}

impl core::fmt::Debug for NodeKeys {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("NodeKeys")
            .field("cluster", &self.cluster)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

/// Why keys cannot be read or written.
#[derive(Debug, Error)]
pub enum KeysError {
    /// There are no keys.
    #[error("there are no keys in {}", .0.display())]
    Missing(PathBuf),
    /// There are keys already.
    #[error("{} already exists", .0.display())]
    Exist(PathBuf),
    /// A file cannot be read or written.
    #[error("{}: {error}", path.display())]
    System { path: PathBuf, error: io::Error },
    /// A file is not what it should be.
    #[error("{}: {why}", path.display())]
    Damaged { path: PathBuf, why: String },
}

fn io_error_at(path: &Path) -> impl FnOnce(io::Error) -> KeysError {
    let path = path.to_owned();
    move |error| KeysError::System { path, error }
}

fn damaged(path: &Path, why: impl Into<String>) -> KeysError {
    KeysError::Damaged {
        path: path.to_owned(),
        why: why.into(),
    }
}

impl NodeKeys {
    /// Reads the keys of a state directory.
    ///
    /// # Errors
    /// If there are no keys that can be used.
    pub fn open(state_dir: &Path) -> Result<Self, KeysError> {
        complete_replacement(state_dir)?;
        let dir = state_dir.join(KEYS_DIR);
        match exists(&dir)? {
            true => Self::open_in(&dir),
            false => Err(KeysError::Missing(dir)),
        }
    }

    /// Reads the keys that will replace those in use. `None` if no replacement is under way.
    ///
    /// # Errors
    /// If they cannot be used.
    pub fn open_next(state_dir: &Path) -> Result<Option<Self>, KeysError> {
        let dir = state_dir.join(KEYS_NEXT);
        match exists(&dir)? {
            true => Self::open_in(&dir).map(Some),
            false => Ok(None),
        }
    }

    /// Reads the keys that a joining node gets: the next ones, if there are any.
    ///
    /// # Errors
    /// If there are no keys that can be used.
    pub fn open_newest(state_dir: &Path) -> Result<Self, KeysError> {
        match Self::open_next(state_dir)? {
            Some(next) => Ok(next),
            None => Self::open(state_dir),
        }
    }

    fn open_in(dir: &Path) -> Result<Self, KeysError> {
        let path = dir.join(CLUSTER);
        let text = read_text(&path)?;
        let malformed = || damaged(&path, "it does not hold keys of a cluster");
        let [FORMAT, id, secret, node, cluster] = Vec::from_iter(text.lines())[..] else {
            return Err(malformed());
        };
        Ok(Self {
            cluster: cluster.to_owned(),
            cluster_id: u128::from_str_radix(id, 16).map_err(|_| malformed())?,
            node: node.to_owned(),
            secret: hex::FromHex::from_hex(secret).map_err(|_| malformed())?,
            authority: CertificateDer::from(read(&dir.join(AUTHORITY))?),
            certificate: CertificateDer::from(read(&dir.join(CERTIFICATE))?),
            key: read(&dir.join(KEY))?,
        })
    }

    /// Writes the keys, with the authority's if it is given, to a state directory. Creates the directories.
    ///
    /// # Errors
    /// If there are keys already, or they cannot be written.
    pub fn write(&self, state_dir: &Path, authority: Option<&Authority>) -> Result<(), KeysError> {
        let made = create_dirs(state_dir, 0o700);
        made.map_err(io_error_at(state_dir))?;
        let _lock = lock(state_dir)?;
        put_next_in_place(state_dir)?;
        let dir = state_dir.join(KEYS_DIR);
        match exists(&dir)? {
            true => Err(KeysError::Exist(dir)),
            false => self.create(state_dir, KEYS_DIR, authority),
        }
    }

    /// Writes these keys to `keys.next`. The present keys stay in use until [`replace`]. Earlier next keys are
    /// overwritten, unless they include the new authority's private key, which exists nowhere else.
    ///
    /// # Errors
    /// If there are no keys in use, if `keys.next` holds an authority's private key, or if writing fails.
    pub fn write_next(
        &self,
        state_dir: &Path,
        authority: Option<&Authority>,
    ) -> Result<(), KeysError> {
        let _lock = lock(state_dir)?;
        put_next_in_place(state_dir)?;
        let (dir, next) = (state_dir.join(KEYS_DIR), state_dir.join(KEYS_NEXT));
        if !exists(&dir)? {
            return Err(KeysError::Missing(dir));
        }
        if exists(&next.join(AUTHORITY_KEY))? {
            return Err(KeysError::Exist(next));
        }
        self.create(state_dir, KEYS_NEXT, authority)
    }

    /// Writes the keys to `keys.new`, syncs them, and renames that directory to `name`. The caller has locked the state
    /// directory.
    fn create(
        &self,
        state_dir: &Path,
        name: &str,
        authority: Option<&Authority>,
    ) -> Result<(), KeysError> {
        let dir = state_dir.join(name);
        remove_discarded(state_dir)?;
        // Left behind by an attempt that was killed.
        let new = state_dir.join("keys.new");
        if exists(&new)? {
            fs::remove_dir_all(&new).map_err(io_error_at(&new))?;
        }
        let made = DirBuilder::new().mode(0o700).create(&new);
        made.map_err(io_error_at(&new))?;
        let made = open_dir(&new)?;
        let owner = fs::metadata(state_dir).map_err(io_error_at(state_dir))?;
        let cluster = format!(
            "{FORMAT}\n{:032x}\n{}\n{}\n{}\n",
            self.cluster_id,
            hex::encode(self.secret),
            self.node,
            self.cluster
        );
        let mut files: Vec<(&str, &[u8])> = vec![
            (CLUSTER, cluster.as_bytes()),
            (AUTHORITY, &self.authority),
            (CERTIFICATE, &self.certificate),
            (KEY, &self.key),
        ];
        if let Some(authority) = authority {
            files.push((AUTHORITY_KEY, authority.key()));
        }
        let replaced = match name == KEYS_NEXT {
            true => replaced_list_for_next(state_dir)?,
            false => String::new(),
        };
        if !replaced.is_empty() {
            files.push((REPLACED, replaced.as_bytes()));
        }
        for (name, bytes) in files {
            write_file(&made, &new, name, bytes, &owner)?;
        }
        give_to_owner(&made, &owner).map_err(io_error_at(&new))?;
        made.sync_all().map_err(io_error_at(&new))?;
        if name == KEYS_NEXT && exists(&dir)? {
            fs::rename(&dir, state_dir.join(KEYS_DISCARDED)).map_err(io_error_at(&dir))?;
        }
        // Fails if another process has made it meanwhile: a directory that is not empty is not replaced.
        fs::rename(&new, &dir).map_err(io_error_at(&dir))?;
        sync_dir(state_dir)?;
        remove_discarded(state_dir)
    }

    /// The private key as TLS needs it.
    pub(crate) fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.key.clone()))
    }

    /// Loads the certificate authority if its private key is on this node; `None` otherwise. `self` must be the newest
    /// keys ([`Self::open_newest`]).
    ///
    /// # Errors
    /// If its key cannot be read.
    pub fn authority(&self, state_dir: &Path) -> Result<Option<Authority>, KeysError> {
        let path = newest_dir(state_dir).join(AUTHORITY_KEY);
        if !exists(&path)? {
            return Ok(None);
        }
        let key = read(&path)?;
        // The key file may have been restored from a backup of an earlier authority.
        if !is_key_of(&key, &self.authority) {
            return Err(damaged(&path, "it is not the key of ca-cert.der"));
        }
        let certificate = self.authority.clone();
        Authority::from_parts(&self.cluster, self.cluster_id, &key, certificate)
            .map(Some)
            .map_err(|error| damaged(&path, error.to_string()))
    }
}

/// Whether the key of an authority is in a state directory.
pub fn has_authority(state_dir: &Path) -> bool {
    let mut dirs = [KEYS_DIR, KEYS_NEXT].into_iter();
    dirs.any(|name| state_dir.join(name).join(AUTHORITY_KEY).exists())
}

/// Whether this node has begun to replace all keys of the cluster, so that the next authority is here.
pub fn has_next_authority(state_dir: &Path) -> bool {
    state_dir.join(KEYS_NEXT).join(AUTHORITY_KEY).exists()
}

/// Whether the keys in use have replaced those of the authority with this fingerprint. Replaced keys must never be
/// accepted again, since they may have been stolen.
///
/// # Errors
/// If that cannot be read.
pub fn was_replaced(state_dir: &Path, authority: &[u8; 32]) -> Result<bool, KeysError> {
    let replaced = read_replaced(state_dir)?;
    Ok(replaced.lines().any(|line| line == hex::encode(authority)))
}

/// The content of `replaced`: the fingerprints of the authorities before the one in use.
fn read_replaced(state_dir: &Path) -> Result<String, KeysError> {
    let path = state_dir.join(KEYS_DIR).join(REPLACED);
    match exists(&path)? {
        true => read_text(&path),
        false => Ok(String::new()),
    }
}

/// The content of `replaced` for the next keys: the present list, and the authority that is in use now.
fn replaced_list_for_next(state_dir: &Path) -> Result<String, KeysError> {
    let present = read(&state_dir.join(KEYS_DIR).join(AUTHORITY))?;
    let present = hex::encode(fingerprint(&CertificateDer::from(present)));
    Ok(format!("{}{present}\n", read_replaced(state_dir)?))
}

/// The directory of the keys that a joining node gets, and of their tokens.
pub(super) fn newest_dir(state_dir: &Path) -> PathBuf {
    let next = state_dir.join(KEYS_NEXT);
    match next.exists() {
        true => next,
        false => state_dir.join(KEYS_DIR),
    }
}

/// Identifies the keys in a state directory without reading them, so that a rotation is noticed.
///
/// Each tuple is the inode of the private key and its modification time (seconds, nanoseconds), which stay the same
/// when the directory is renamed. The inode alone would not do: a new file often gets the number of a deleted one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeysStamp {
    /// The keys in use.
    pub present: Option<(u64, i64, i64)>,
    /// The keys that will replace them.
    pub next: Option<(u64, i64, i64)>,
}

impl KeysStamp {
    /// What is in a state directory now.
    pub fn of(state_dir: &Path) -> Self {
        let stamp = |name| {
            let key = fs::metadata(state_dir.join(name).join(KEY)).ok()?;
            Some((key.ino(), key.mtime(), key.mtime_nsec()))
        };
        Self {
            present: stamp(KEYS_DIR),
            next: stamp(KEYS_NEXT),
        }
    }
}

/// Puts the next keys in place of those in use, which are deleted.
///
/// # Errors
/// If there are no next keys, or the change cannot be made durable.
pub fn replace(state_dir: &Path) -> Result<(), KeysError> {
    let _lock = lock(state_dir)?;
    put_next_in_place(state_dir)?;
    let (dir, next) = (state_dir.join(KEYS_DIR), state_dir.join(KEYS_NEXT));
    if !exists(&next)? {
        return Err(KeysError::Missing(next));
    }
    remove_discarded(state_dir)?;
    // This rename commits the replacement. If the process is killed after it, `complete_replacement` does the rest when
    // the keys are next opened.
    fs::rename(&dir, state_dir.join(KEYS_DISCARDED)).map_err(io_error_at(&dir))?;
    sync_dir(state_dir)?;
    put_next_in_place(state_dir)?;
    remove_discarded(state_dir)?;
    sync_dir(state_dir)
}

/// Completes a replacement that was killed after it had taken the old keys away.
///
/// # Errors
/// If the next keys cannot be put in place.
pub fn complete_replacement(state_dir: &Path) -> Result<(), KeysError> {
    let is_there = |name| exists(&state_dir.join(name));
    let is_half_done = !is_there(KEYS_DIR)? && is_there(KEYS_NEXT)?;
    if !is_half_done && !is_there(KEYS_DISCARDED)? {
        return Ok(());
    }
    let _lock = lock(state_dir)?;
    put_next_in_place(state_dir)?;
    // A failed clean-up must not block the keys in use. The next change of keys tries again, and reports the error.
    remove_discarded(state_dir).ok();
    Ok(())
}

/// Renames `keys.next` to `keys` if `keys` is missing, as in the middle of a replacement. The caller has locked the
/// state directory.
fn put_next_in_place(state_dir: &Path) -> Result<(), KeysError> {
    let (dir, next) = (state_dir.join(KEYS_DIR), state_dir.join(KEYS_NEXT));
    if exists(&dir)? || !exists(&next)? {
        return Ok(());
    }
    fs::rename(&next, &dir).map_err(io_error_at(&dir))?;
    sync_dir(state_dir)
}

/// Removes all keys from a state directory.
///
/// # Errors
/// If there are none, or they cannot be removed.
pub fn remove(state_dir: &Path) -> Result<(), KeysError> {
    let dir = state_dir.join(KEYS_DIR);
    if !exists(&dir)? {
        // A removal that was killed may have left some behind.
        if exists(state_dir)? {
            remove_discarded(state_dir)?;
        }
        return Err(KeysError::Missing(dir));
    }
    let _lock = lock(state_dir)?;
    // `keys.next` goes first: if a crash left only that, it would be put in place as the current keys.
    for name in [KEYS_NEXT, KEYS_DIR] {
        remove_discarded(state_dir)?;
        let dir = state_dir.join(name);
        if exists(&dir)? {
            // Renamed first, so that a part of the files is never taken for all keys.
            fs::rename(&dir, state_dir.join(KEYS_DISCARDED)).map_err(io_error_at(&dir))?;
            sync_dir(state_dir)?;
        }
    }
    remove_discarded(state_dir)?;
    sync_dir(state_dir)
}

/// Whether a daemon runs on this state directory.
///
/// # Errors
/// If that cannot be found out.
pub fn is_in_use(state_dir: &Path) -> Result<bool, KeysError> {
    let path = state_dir.join(DAEMONS_LOCK);
    if !exists(&path)? {
        return Ok(false);
    }
    let file = crate::input_file::open(&path).map_err(|error| io_error_at(&path)(error.into()))?;
    match Flock::lock(file, FlockArg::LockSharedNonblock) {
        Ok(_) => Ok(false),
        Err((_, nix::errno::Errno::EWOULDBLOCK)) => Ok(true),
        Err((_, errno)) => Err(io_error_at(&path)(errno.into())),
    }
}

/// Deletes `keys.left`, to which a directory of keys is renamed before its deletion.
fn remove_discarded(state_dir: &Path) -> Result<(), KeysError> {
    let old = state_dir.join(KEYS_DISCARDED);
    match exists(&old)? {
        true => fs::remove_dir_all(&old).map_err(io_error_at(&old)),
        false => Ok(()),
    }
}

/// Locks a directory for changes, until the result is dropped.
pub(super) fn lock(dir: &Path) -> Result<PrivilegedLock, KeysError> {
    PrivilegedLock::on_directory(dir, Duration::MAX).map_err(|error| match error {
        LockError::Io(error) => io_error_at(dir)(error),
        LockError::Held { .. } => io_error_at(dir)(io::ErrorKind::WouldBlock.into()),
    })
}

/// Replaces the file `name` in the directory `path`. The change is durable when this returns.
pub(super) fn replace_file(path: &Path, name: &str, bytes: &[u8]) -> Result<(), KeysError> {
    let dir = open_dir(path)?;
    let new = format!("{name}.new");
    match unlinkat(&dir, new.as_str(), UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(nix::errno::Errno::ENOENT) => {}
        Err(errno) => return Err(io_error_at(&path.join(&new))(errno.into())),
    }
    let owner = dir.metadata().map_err(io_error_at(path))?;
    write_file(&dir, path, &new, bytes, &owner)?;
    let renamed = renameat(&dir, new.as_str(), &dir, name);
    renamed.map_err(|errno| io_error_at(&path.join(name))(errno.into()))?;
    dir.sync_all().map_err(io_error_at(path))
}

/// Reads a whole file of keys. One that other users can read is refused: it is no secret any more.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, KeysError> {
    let mut file =
        crate::input_file::open(path).map_err(|error| io_error_at(path)(error.into()))?;
    let metadata = file.metadata().map_err(io_error_at(path))?;
    let mode = metadata.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        let why = format!("other users may read it (mode {mode:o}); its mode must be 600");
        return Err(damaged(path, why));
    }
    if metadata.len() > FILE_LEN_MAX {
        return Err(damaged(path, "it is longer than any file of keys"));
    }
    let mut bytes = Vec::new();
    let read = Read::take(&mut file, FILE_LEN_MAX).read_to_end(&mut bytes);
    read.map_err(io_error_at(path))?;
    Ok(bytes)
}

fn read_text(path: &Path) -> Result<String, KeysError> {
    String::from_utf8(read(path)?).map_err(|_| damaged(path, "it is not text"))
}

/// Whether `path` exists; an error if that cannot be found out.
pub fn exists(path: &Path) -> Result<bool, KeysError> {
    path.try_exists().map_err(io_error_at(path))
}

/// Opens a directory, but no link to one: root may work here in a directory of a user with fewer rights, who could
/// have put a link there.
fn open_dir(path: &Path) -> Result<File, KeysError> {
    open_with(path, OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW).map_err(io_error_at(path))
}

/// Creates the file `name` in `dir`, whose path is `path`, with the user and group of `owner`. The owner is set through
/// the descriptor, so that no other file is affected if the name has been replaced by a link meanwhile.
fn write_file(
    dir: &File,
    path: &Path,
    name: &str,
    bytes: &[u8],
    owner: &fs::Metadata,
) -> Result<(), KeysError> {
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
    let made = openat(dir, name, flags, Mode::from_bits_truncate(0o600));
    let written = made.map_err(io::Error::from).and_then(|made| {
        let mut file = File::from(made);
        file.write_all(bytes)?;
        give_to_owner(&file, owner)?;
        file.sync_all()
    });
    written.map_err(io_error_at(&path.join(name)))
}

/// Gives a file that root has created to the owner of the state directory, so that the daemon can read it.
fn give_to_owner(made: &File, owner: &fs::Metadata) -> io::Result<()> {
    match nix::unistd::Uid::effective().is_root() {
        true => fchown(made, Some(owner.uid()), Some(owner.gid())),
        false => Ok(()),
    }
}

/// Syncs a state directory, so that the renames of its key directories are durable.
///
/// # Errors
/// If the disk fails.
pub fn sync_dir(dir: &Path) -> Result<(), KeysError> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(io_error_at(dir))
}
