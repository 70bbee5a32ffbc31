//! Whether a durable write may rely on FUA (`RWF_DSYNC`), or needs a flush behind it.
//!
//! Every filesystem depends on flushes, so a layer that drops them is soon noticed. One that drops FUA is not: LVM's
//! writecache did so for years. So FUA is used only through the layers that `layers.rs` lists.
//!
//! `lvconvert` and `pvmove` exchange layers beneath an open volume, and each exchange raises a uevent. So on
//! device-mapper or md, a write with FUA counts only if the kernel's count of uevents is still that of the last
//! inspection when the write completes. Otherwise it is repeated with a flush.

mod layers;

use std::fs::File;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use layers::Stack;
use thiserror::Error;

/// Why a disk gets a write and a flush instead of a write with FUA.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FlushReason {
    /// The configuration says so.
    #[error("disk.fua is false")]
    Disabled,
    /// Threads make its writes, and they always flush.
    #[error("it is written without io_uring")]
    NoRing,
    /// It is a file on a filesystem that is not listed.
    #[error("its filesystem is neither ext4 nor XFS")]
    Filesystem,
    /// It is a file, and the kernel with this release is not listed.
    #[error("Linux {0} is not known to honour FUA in preallocated files")]
    Kernel(String),
    /// This device is not listed.
    #[error("{0} is not known to honour FUA")]
    Layer(String),
    /// The kernel does not describe this device, or is changing it.
    #[error("{0} cannot be inspected")]
    Unknown(String),
}

/// What is known about FUA on one open file or device.
#[derive(Debug)]
pub struct FuaSupport {
    /// The topmost block device. An error does not change while the file is open.
    device: Result<u64, FlushReason>,
    /// Never held during a system call, since the event loop takes it.
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    is_enabled: bool,
    trust: Trust,
}

/// For how long the result of the last inspection permits FUA.
#[derive(Debug, PartialEq, Eq)]
enum Trust {
    Never(FlushReason),
    /// A disk without layers that could be exchanged.
    Always,
    /// As long as the count of uevents has this value.
    Until(u64),
    /// A uevent has followed the last inspection.
    Stale,
}

impl FuaSupport {
    /// Inspects the layers beneath `file`. May block.
    pub(super) fn of(file: BorrowedFd<'_>) -> Self {
        let support = Self {
            device: layers::top_device(file),
            state: Mutex::new(State {
                is_enabled: true,
                trust: Trust::Stale,
            }),
        };
        support.inspect();
        support
    }

    /// Inspects the layers again. May block.
    pub fn inspect(&self) {
        // Read first, so that a change during the inspection makes its result stale.
        let uevents = uevent_count();
        let trust = match (self.device.clone().and_then(layers::inspect), uevents) {
            (Err(reason), _) => Trust::Never(reason),
            (Ok(Stack::Fixed), _) => Trust::Always,
            (Ok(Stack::Exchangeable), Some(count)) => Trust::Until(count),
            (Ok(Stack::Exchangeable), None) => {
                Trust::Never(FlushReason::Unknown(UEVENT_COUNT.to_owned()))
            }
        };
        self.state().trust = trust;
    }

    /// Whether another inspection may have another result.
    pub fn may_change(&self) -> bool {
        self.device.is_ok() && self.state().trust != Trust::Always
    }

    /// Whether writes get flushes only because an inspection is due.
    pub fn is_stale(&self) -> bool {
        self.state().trust == Trust::Stale
    }

    /// With `false`, FUA is not used whatever the layers are.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.state().is_enabled = is_enabled;
    }

    /// What the last inspection has found against FUA.
    pub fn flush_reason(&self) -> Option<FlushReason> {
        match &self.state().trust {
            Trust::Never(reason) => Some(reason.clone()),
            Trust::Always | Trust::Until(_) | Trust::Stale => None,
        }
    }

    /// Whether a durable write may begin as a write with FUA.
    pub(super) fn is_trusted(&self) -> bool {
        let state = self.state();
        state.is_enabled && matches!(state.trust, Trust::Always | Trust::Until(_))
    }

    /// Whether a write with FUA that has just completed is durable. Does not wait for any device.
    pub(super) fn confirm(&self) -> bool {
        let inspected_at = match self.state().trust {
            Trust::Always => return true,
            Trust::Never(_) | Trust::Stale => return false,
            Trust::Until(count) => count,
        };
        if uevent_count() == Some(inspected_at) {
            return true;
        }
        let mut state = self.state();
        if state.trust == Trust::Until(inspected_at) {
            state.trust = Trust::Stale;
        }
        false
    }

    /// Simulates a change of the stack since its inspection, by storing a uevent count that the kernel never reaches.
    #[cfg(test)]
    pub(super) fn pretend_change(&self) {
        self.state().trust = Trust::Until(u64::MAX);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

const UEVENT_COUNT: &str = "/sys/kernel/uevent_seqnum";

fn uevent_count() -> Option<u64> {
    thread_local! {
        // Readers of one descriptor would wait for each other.
        static FILE: Option<File> = File::open(UEVENT_COUNT).ok();
    }
    let mut text = [0; 24];
    let len = FILE.with(|file| file.as_ref()?.read_at(&mut text, 0).ok())?;
    str::from_utf8(&text[..len]).ok()?.trim_end().parse().ok()
}
