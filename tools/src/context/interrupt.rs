//! Signal handling for `twinadm`. The signals are blocked, and one thread waits for them.
//!
//! Ctrl-C normally ends the program at once, with exit code 130. Within [`left_to_child`], the first one only sets a
//! flag and is passed on to the child process, so that the work there can clean up; the second one ends the program.
//!
//! Some commands treat SIGTERM and SIGHUP like Ctrl-C. A long command can also block SIGHUP, to survive the loss of its
//! terminal, and postpone Ctrl-Z. Work without a child process uses [`left_to_child`], too, and polls [`is_pressed`].

use std::io;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill};
use nix::unistd::Pid;
use twinblk_api::exit;

/// Whether a child process is running that reacts to Ctrl-C itself.
static IS_LEFT_TO_CHILD: AtomicBool = AtomicBool::new(false);

/// Process id of that child; 0 before it is started.
static CHILD: AtomicI32 = AtomicI32::new(0);

/// Whether Ctrl-C was pressed while it was left to a child process.
static IS_PRESSED: AtomicBool = AtomicBool::new(false);

/// Makes Ctrl-C end the program with the documented exit code. Nothing needs cleaning up: the daemon notices that its
/// client is gone, and an interrupted `create-md` never leaves metadata that look complete.
pub(crate) fn exit_on_interrupt() {
    exit_on(ctrl_c());
}

/// Also treats SIGTERM and the end of the terminal like Ctrl-C, except under `nohup`.
pub(crate) fn exit_on_termination() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = twinblk_host::procfs::signal_mask(&status, "SigIgn");
    let mut signals = ctrl_c();
    for signal in [Signal::SIGHUP, Signal::SIGTERM] {
        // Linux queues a blocked signal even if it is set to be ignored, as `nohup` does. So an ignored one is not
        // blocked.
        if ignored.is_some_and(|mask| mask & (1 << (signal as u32 - 1)) == 0) {
            signals.add(signal);
        }
    }
    exit_on(signals);
}

/// Blocks SIGHUP, so that the program goes on when its terminal is lost. Threads and children inherit the mask. After
/// [`exit_on_termination`], the signal thread still receives SIGHUP.
pub(crate) fn survive_hangup() {
    SigSet::from(Signal::SIGHUP).thread_block().unwrap_or(());
}

/// Blocks or unblocks the signals that suspend the process: Ctrl-Z, and terminal output from the background. A task
/// defers them while it has something to undo, such as a frozen guest.
pub(crate) fn defer_stop(is_deferred: bool) {
    let how = match is_deferred {
        true => SigmaskHow::SIG_BLOCK,
        false => SigmaskHow::SIG_UNBLOCK,
    };
    (Signal::SIGTSTP | Signal::SIGTTOU)
        .thread_swap_mask(how)
        .ok();
}

fn exit_on(signals: SigSet) {
    if signals.thread_block().is_err() {
        return;
    }
    let wait = move || {
        // This thread blocks the hangup and stop signals for good, so that only the main thread's mask decides whether
        // they take effect.
        survive_hangup();
        defer_stop(true);
        let mut received = SigSet::empty();
        while let Ok(signal) = signals.wait() {
            // The second Ctrl-C ends the program even if the child does not react to the first. Another signal is no
            // repetition: at a shutdown, systemd sends SIGTERM while the daemon sends SIGINT.
            let cleans_up = IS_LEFT_TO_CHILD.load(Ordering::SeqCst) || is_pressed();
            if cleans_up && !received.contains(signal) {
                received.add(signal);
                if !IS_PRESSED.swap(true, Ordering::SeqCst) {
                    interrupt_child();
                }
                continue;
            }
            #[allow(
                clippy::disallowed_methods,
                reason = "the main thread may be waiting in a read"
            )]
            std::process::exit(i32::from(exit::INTERRUPTED));
        }
    };
    // Without the thread Ctrl-C would do nothing at all.
    if std::thread::Builder::new()
        .name("interrupt".to_owned())
        .spawn(wait)
        .is_err()
    {
        signals.thread_unblock().unwrap_or(());
    }
}

/// Calls `run_child`, which waits for a child process that stops and cleans up at Ctrl-C. Meanwhile this program
/// survives the first Ctrl-C, so that it can report how the child ended. Also returns whether Ctrl-C was pressed.
pub(crate) fn left_to_child<T>(run_child: impl FnOnce() -> T) -> (T, bool) {
    IS_LEFT_TO_CHILD.store(true, Ordering::SeqCst);
    let result = run_child();
    CHILD.store(0, Ordering::SeqCst);
    IS_LEFT_TO_CHILD.store(false, Ordering::SeqCst);
    (result, IS_PRESSED.load(Ordering::SeqCst))
}

/// Whether Ctrl-C was pressed within [`left_to_child`].
pub(crate) fn is_pressed() -> bool {
    IS_PRESSED.load(Ordering::SeqCst)
}

/// Passes the signal on to the child. A terminal sends it to both, but a script may send it only to this process.
fn interrupt_child() {
    let child = CHILD.load(Ordering::SeqCst);
    if child > 0 {
        kill(Pid::from_raw(child), Signal::SIGINT).ok();
    }
}

/// Starts a child process that gets Ctrl-C. A child inherits the blocked signals of the thread that starts it, so this
/// thread does not block Ctrl-C for that moment.
pub(crate) fn spawn_interruptible(command: &mut Command) -> io::Result<Child> {
    let blocked = ctrl_c().thread_swap_mask(SigmaskHow::SIG_UNBLOCK)?;
    let child = command.spawn();
    // Fails only for an invalid set, which this is not.
    blocked.thread_set_mask().unwrap_or(());
    let id = child.as_ref().map_or(0, Child::id);
    CHILD.store(i32::try_from(id).unwrap_or(0), Ordering::SeqCst);
    if IS_PRESSED.load(Ordering::SeqCst) {
        interrupt_child();
    }
    child
}

fn ctrl_c() -> SigSet {
    SigSet::from(Signal::SIGINT)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Stdio;

    use super::*;

    #[test]
    fn a_child_gets_ctrl_c_although_this_thread_blocks_it() {
        ctrl_c().thread_block().unwrap();
        // Whether the mask with that name in `/proc` contains Ctrl-C, in a child that `spawn` starts.
        let has = |mask: &str, spawn: fn(&mut Command) -> io::Result<Child>| {
            let mut command = Command::new("grep");
            command.args([mask, "/proc/self/status"]);
            let child = spawn(command.stdout(Stdio::piped())).unwrap();
            let said = child.wait_with_output().unwrap().stdout;
            let said = String::from_utf8(said).unwrap();
            let bits = said.trim_start_matches(mask).trim();
            let bits = u64::from_str_radix(bits, 16).unwrap();
            bits & (1 << (Signal::SIGINT as u32 - 1)) != 0
        };
        assert!(has("SigBlk:", Command::spawn));
        assert!(!has("SigBlk:", spawn_interruptible));
        let here = SigSet::thread_get_mask().unwrap();
        assert!(here.contains(Signal::SIGINT), "it is blocked here again");
        // A shell that runs the tests in the background makes all its children ignore the signal.
        if !has("SigIgn:", Command::spawn) {
            let mut child = spawn_interruptible(Command::new("sleep").arg("60")).unwrap();
            interrupt_child();
            let ended = child.wait().unwrap();
            assert_eq!(ended.signal(), Some(Signal::SIGINT as i32));
        }
    }
}
