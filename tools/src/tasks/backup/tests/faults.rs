//! Crashes, I/O errors and a full target, for the changes that this thread makes to the files of backups.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use nix::errno::Errno;

use super::super::files::Change;
use super::super::qcow2::index;

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Fault {
    #[default]
    None,
    /// Only this many changes are made, as if the process died then.
    Crash(u64),
    /// The change after this many fails.
    Error(u64),
    /// So many bytes are free.
    Full { room: u64, has_holes: bool },
}

#[derive(Default)]
struct State {
    fault: Fault,
    has_struck: bool,
    written: u64,
    /// The writes that are not synced, with what they have overwritten.
    volatile: Vec<(File, u64, Vec<u8>)>,
}

thread_local! {
    static STATE: RefCell<State> = RefCell::default();
}

/// Also returns whether the fault has struck.
pub(super) fn with<T>(fault: Fault, work: impl FnOnce() -> T) -> (T, bool) {
    STATE.with_borrow_mut(|it| (it.fault, it.has_struck) = (fault, false));
    let result = work();
    STATE.with_borrow_mut(|it| it.fault = Fault::None);
    (result, STATE.with_borrow(|it| it.has_struck))
}

pub(super) fn bytes_written() -> u64 {
    STATE.with_borrow(|it| it.written)
}

/// Undoes some of the writes that are not synced.
pub(super) fn cut_power(mut is_lost: impl FnMut() -> bool) {
    while let Some((file, offset, old)) = STATE.with_borrow_mut(|it| it.volatile.pop()) {
        if is_lost() {
            file.write_all_at(&old, offset).unwrap();
        }
    }
}

pub(crate) fn before(path: &Path, change: Change<'_>) -> io::Result<()> {
    STATE.with_borrow_mut(|state| {
        state
            .fault
            .admit(path, &change)
            .inspect_err(|_| state.has_struck = true)?;
        match change {
            Change::Write(file, range) => {
                let mut old = vec![0; index(range.end - range.start)];
                // Behind the end of the file it stays zero.
                file.read_exact_at(&mut old, range.start).ok();
                state.written += range.end - range.start;
                state.volatile.push((file.try_clone()?, range.start, old));
            }
            Change::Sync(file) => {
                let synced = file.metadata()?.ino();
                state.volatile.retain(|it| {
                    it.0.metadata()
                        .is_ok_and(|it| it.ino() != synced && it.nlink() > 0)
                });
            }
            _ => {}
        }
        Ok(())
    })
}

impl Fault {
    fn admit(&mut self, path: &Path, change: &Change<'_>) -> Result<(), Errno> {
        match self {
            Self::None => {}
            Self::Crash(0) => return Err(Errno::EIO),
            Self::Error(0) => {
                *self = Self::None;
                return Err(Errno::EIO);
            }
            Self::Crash(left) | Self::Error(left) => *left -= 1,
            Self::Full { room, has_holes } => match change {
                Change::Write(_, range) => {
                    *room = room
                        .checked_sub(range.end - range.start)
                        .ok_or(Errno::ENOSPC)?
                }
                Change::Hole(len) if *has_holes => *room += len,
                Change::Hole(_) => return Err(Errno::EOPNOTSUPP),
                Change::Removal => *room += path.metadata().map_or(0, |it| it.blocks() * 512),
                _ => {}
            },
        }
        Ok(())
    }
}
