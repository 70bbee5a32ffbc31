//! Creates, replaces and removes configuration files under a lock. The daemon and `twinadm` change them only through
//! this module.
//!
//! A caller locks the directory, reads what it wants to change, and writes. A script of root can take the same lock
//! with `flock`. Readers need none: each file is replaced atomically.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use twinblk_api::{Code, ErrorReport};

use crate::lock::{LockError, PrivilegedLock};
use crate::output_file::replace_text;
use crate::wait::Timeout;
use crate::{files, system_error};

/// Why a file was not changed.
#[derive(Debug, thiserror::Error)]
pub enum EditError {
    /// Another process does not release the lock.
    #[error("the files in {} cannot be edited", .directory.display())]
    Locked {
        directory: PathBuf,
        /// Its process id, if the kernel shows it.
        holder: Option<u32>,
    },
    /// The system refused.
    #[error("{} cannot be written", .path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl From<EditError> for ErrorReport {
    fn from(error: EditError) -> Self {
        let what = error.to_string();
        match error {
            EditError::Locked {
                holder: Some(pid), ..
            } => Code::Busy
                .error(
                    what,
                    format!("process {pid} is editing them, and does not finish"),
                )
                .next(format!("if it is stopped: kill -CONT {pid}"))
                .next("then run the command again"),
            EditError::Locked { .. } => Code::Busy.error(what, "another process is editing them"),
            EditError::Io { source, .. } => system_error::unwritable(what, &source),
        }
    }
}

fn at(path: &Path) -> impl Fn(io::Error) -> EditError {
    move |source| EditError::Io {
        path: path.to_owned(),
        source,
    }
}

/// The right to change the files of one configuration directory. Do not wait for another process while holding it.
#[derive(Debug)]
pub struct ConfigEditor {
    _lock: PrivilegedLock,
}

impl ConfigEditor {
    /// Locks `directory`, and creates it if it is missing.
    ///
    /// # Errors
    /// If it cannot be opened, or stays locked.
    pub fn lock(directory: &Path) -> Result<Self, EditError> {
        Self::lock_within(directory, Timeout::Commit.get())
    }

    fn lock_within(directory: &Path, timeout: Duration) -> Result<Self, EditError> {
        ensure_directory(directory)?;
        match PrivilegedLock::on_directory(directory, timeout) {
            Ok(lock) => Ok(Self { _lock: lock }),
            Err(LockError::Held { holder }) => Err(EditError::Locked {
                directory: directory.to_owned(),
                holder,
            }),
            Err(LockError::Io(error)) => Err(at(directory)(error)),
        }
    }

    /// Durably replaces or creates a file. Its owner, mode, encoding and line endings are preserved. If `path` is a
    /// symbolic link, its target is replaced.
    ///
    /// # Errors
    /// If the new text may not be durable.
    pub fn write(&self, path: &Path, text: &str) -> Result<(), EditError> {
        path.parent().map_or(Ok(()), ensure_directory)?;
        replace_text(path, &text.replace("\r\n", "\n")).map_err(at(path))
    }

    /// Like [`Self::write`], but returns `false` and changes nothing if something has this name.
    ///
    /// # Errors
    /// If the file may not be durable.
    pub fn create(&self, path: &Path, text: &str) -> Result<bool, EditError> {
        match fs::symlink_metadata(path) {
            Ok(_) => Ok(false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.write(path, text).map(|()| true)
            }
            Err(error) => Err(at(path)(error)),
        }
    }

    /// Durably deletes a file, if it exists. If it is a symbolic link, only the link is deleted.
    ///
    /// # Errors
    /// If it may still be there.
    pub fn remove(&self, path: &Path) -> Result<(), EditError> {
        files::remove(path).map_err(at(path))
    }
}

/// Keeps the present text of a file as `NAME.toml.replaced~`.
pub fn keep_copy(editor: &ConfigEditor, path: &Path) -> Result<(), EditError> {
    let copy = path.with_extension("toml.replaced~");
    editor.remove(&copy)?;
    fs::copy(path, &copy)
        .and_then(|_| File::open(&copy)?.sync_all())
        .map_err(at(&copy))
}

fn ensure_directory(directory: &Path) -> Result<(), EditError> {
    files::create_dir_all(directory, 0o755).map_err(at(directory))
}

#[cfg(test)]
mod tests {
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_holder_that_does_not_finish_is_named() {
        let dir = TestDir::new("editor");
        let held = ConfigEditor::lock(&dir).unwrap();
        let advice = format!("if it is stopped: kill -CONT {}", std::process::id());
        // A child that another test has just forked shares the lock for a moment.
        assert!((0..20).any(|_| {
            let refused = ConfigEditor::lock_within(&dir, Duration::ZERO).unwrap_err();
            ErrorReport::from(refused).next.contains(&advice)
        }));
        drop(held);
        let (editor, path) = (
            ConfigEditor::lock(&dir).unwrap(),
            dir.join("resources.d/a.toml"),
        );
        assert!(editor.create(&path, "first\n").unwrap());
        assert!(!editor.create(&path, "second\n").unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "first\n");
    }
}
