//! Real-time scheduling and memory locking, for the threads and processes on whose timing failover depends. They must
//! meet their deadlines even if the host is overloaded or swapping.
//!
//! These are the *beacon* thread, which sends the cluster's heartbeats; the *guardians*, which stop guests when this
//! host loses its right to run them; and the *warden*, which feeds the watchdog.

use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::mman::{MlockAllFlags, mlockall};

use super::sys;

/// Priority of the beacon thread, the guardians and the warden among real-time threads: above the lowest, below
/// what audio or the kernel's own interrupt threads (50) use.
const FIFO_PRIORITY: i32 = 20;

/// Puts the calling thread before every thread of the usual scheduling class, for work that is
/// short and rare.
///
/// # Errors
/// `EPERM` without `CAP_SYS_NICE` or a limit (`RLIMIT_RTPRIO`) that allows it.
pub fn schedule_current_thread() -> Result<(), Errno> {
    sys::schedule_fifo(FIFO_PRIORITY)
}

/// Asks for this time slice for the calling thread. Linux before 6.12 ignores it. The thread keeps its policy and its nice
/// value, which an administrator may have chosen.
///
/// # Errors
/// If a filter of system calls forbids it.
pub fn set_time_slice(slice: Duration) -> Result<(), Errno> {
    let mut attributes = sys::sched_getattr()?;
    let has_slices =
        [libc::SCHED_OTHER, libc::SCHED_BATCH].contains(&attributes.sched_policy.cast_signed());
    if !has_slices {
        return Ok(());
    }
    // Threads that this one starts get the default slice. The flag would also take a negative nice value from them.
    if attributes.sched_nice >= 0 {
        attributes.sched_flags |= u64::from(libc::SCHED_FLAG_RESET_ON_FORK.cast_unsigned());
    }
    attributes.sched_runtime = u64::try_from(slice.as_nanos()).unwrap_or(u64::MAX);
    sys::sched_setattr(attributes)
}

/// Keeps the memory of this process from being paged out, from the first touch on: pages never
/// touched (most of each thread's stack) stay unused.
///
/// # Errors
/// `EPERM` or `ENOMEM` when `RLIMIT_MEMLOCK` does not allow it.
pub fn lock_memory() -> Result<(), Errno> {
    let on_fault = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault)
}

/// Like [`lock_memory`], but loads the whole program at once, so that code which first runs in an emergency
/// does not have to wait for a disk. For small processes without threads.
///
/// # Errors
/// As [`lock_memory`].
pub fn lock_all_memory() -> Result<(), Errno> {
    mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_time_slice_keeps_the_policy_and_the_nice_value() {
        let mut chosen = sys::sched_getattr().unwrap();
        (chosen.sched_policy, chosen.sched_nice) = (libc::SCHED_BATCH.cast_unsigned(), 19);
        let in_own_thread = std::thread::spawn(move || {
            sys::sched_setattr(chosen).unwrap();
            set_time_slice(Duration::from_millis(5)).unwrap();
            let of_child = std::thread::spawn(sys::sched_getattr).join().unwrap();
            assert_eq!(of_child.unwrap().sched_runtime, chosen.sched_runtime);
            sys::sched_getattr().unwrap()
        });
        let found = in_own_thread.join().unwrap();
        assert_eq!(
            (found.sched_policy, found.sched_nice),
            (chosen.sched_policy, 19)
        );
        // Kernels that ignore it report none.
        let expected = if chosen.sched_runtime == 0 {
            0
        } else {
            5_000_000
        };
        assert_eq!(found.sched_runtime, expected);
    }
}
