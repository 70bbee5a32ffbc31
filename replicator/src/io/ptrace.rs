//! Halts a thread of another process with `ptrace(2)`, such as a vCPU thread of QEMU.
//!
//! This freezes a guest that must not run because another host may take it over. Unlike SIGSTOP, it cannot be undone by
//! a stray SIGCONT, and the kernel kills the guest if the tracer dies.

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::Signal;

use super::sys::{Trace, ptrace};

/// Traces `thread`, which runs none of its own code from now on. If the calling thread ends before [`release`], the
/// kernel kills the whole process. This blocks until a thread that SIGSTOP has stopped is scheduled.
///
/// # Errors
/// `EPERM` if it has a tracer, is exiting, or may not be traced; `ESRCH` if it is gone.
pub fn halt(thread: i32) -> Result<(), Errno> {
    ptrace(Trace::Seize, thread, libc::PTRACE_O_EXITKILL)?;
    ptrace(Trace::Interrupt, thread, 0)
}

/// Undoes [`halt`], on the same calling thread. `signal` is one that the tracer has intercepted.
///
/// # Errors
/// `ESRCH` if the thread still waits in the kernel, or was killed.
pub fn release(thread: i32, signal: Option<Signal>) -> Result<(), Errno> {
    let number = signal.map_or(0, |signal| signal as libc::c_int);
    ptrace(Trace::Detach, thread, number)
}
