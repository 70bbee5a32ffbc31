//! Coverage marks: named rare branches, so that a campaign of the simulator can list those that it never took
//! (docs/dev/design.md#test-design).
//!
//! Only the simulator and `cargo xtask chaos` enable the feature `marks`. Without it, a mark compiles to nothing.

#[cfg(feature = "marks")]
mod seen {
    use std::collections::BTreeSet;
    use std::sync::{Mutex, PoisonError};

    static SEEN: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());

    /// Records that the branch `name` was taken. Each `rare!` calls this once in a process.
    pub fn note(name: &'static str) {
        let mut seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
        seen.insert(name);
        #[cfg(all(feature = "io", debug_assertions))]
        signal_at(name, seen.len());
    }

    /// Kills this process if `TWINBLK_TEST_KILL_AT` is the name of this mark, or the number of different marks taken so
    /// far. With `TWINBLK_TEST_STOP_AT` it stops there until it gets SIGCONT. Release builds cannot do this.
    #[cfg(all(feature = "io", debug_assertions))]
    fn signal_at(name: &str, taken: usize) {
        use nix::sys::signal::{Signal, raise};

        for (variable, signal) in [
            ("TWINBLK_TEST_KILL_AT", Signal::SIGKILL),
            ("TWINBLK_TEST_STOP_AT", Signal::SIGSTOP),
        ] {
            let at = std::env::var(variable).unwrap_or_default();
            if at == name || at == taken.to_string() {
                eprintln!("{variable}={at}: {signal} where {name}");
                // Only an invalid signal fails.
                raise(signal).ok();
            }
        }
    }

    /// Names of the marks that this process has taken.
    pub fn seen() -> BTreeSet<&'static str> {
        SEEN.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[cfg(feature = "marks")]
pub use seen::{note, seen};

/// Marks a rare branch that some run of the simulator must take. With a condition, only runs in which it holds count.
#[cfg(feature = "marks")]
#[macro_export]
macro_rules! rare {
    ($name:literal) => {{
        static TAKEN: ::core::sync::atomic::AtomicBool =
            ::core::sync::atomic::AtomicBool::new(false);
        if !TAKEN.load(::core::sync::atomic::Ordering::Relaxed) {
            TAKEN.store(true, ::core::sync::atomic::Ordering::Relaxed);
            $crate::marks::note($name);
        }
    }};
    ($name:literal, if $when:expr) => {
        if $when {
            $crate::rare!($name);
        }
    };
}

/// Marks a rare branch for the simulator; without the feature `marks` it expands to nothing.
#[cfg(not(feature = "marks"))]
#[macro_export]
macro_rules! rare {
    ($name:literal $(, if $when:expr)?) => {};
}

#[cfg(all(test, feature = "marks", feature = "io", debug_assertions))]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use nix::sys::signal::{Signal, kill};
    use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
    use nix::unistd::Pid;

    /// Runs itself again in processes that have a mark to die at.
    #[test]
    fn a_process_dies_at_the_mark_that_its_environment_says() {
        const VARIABLE: &str = "TWINBLK_TEST_KILL_AT";
        if std::env::var_os(VARIABLE).is_some() {
            super::note("one");
            super::note("another");
            return;
        }
        for (at, signal) in [("another", Some(9)), ("2", Some(9)), ("3", None)] {
            let name = "marks::tests::a_process_dies_at_the_mark_that_its_environment_says";
            let mut again = Command::new(std::env::current_exe().unwrap());
            let ended = again.args(["--exact", name]).env(VARIABLE, at).output();
            assert_eq!(ended.unwrap().status.signal(), signal, "{at}");
        }
    }

    #[test]
    fn a_process_stops_at_the_mark_and_goes_on_when_it_is_told_to() {
        const VARIABLE: &str = "TWINBLK_TEST_STOP_AT";
        if std::env::var_os(VARIABLE).is_some() {
            super::note("one");
            return;
        }
        let name = "marks::tests::a_process_stops_at_the_mark_and_goes_on_when_it_is_told_to";
        let mut again = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", name])
            .env(VARIABLE, "one")
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let pid = Pid::from_raw(again.id().cast_signed());
        let changes = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        let stopped = waitid(Id::Pid(pid), changes).unwrap();
        assert_eq!(stopped, WaitStatus::Stopped(pid, Signal::SIGSTOP));
        kill(pid, Signal::SIGCONT).unwrap();
        assert!(again.wait().unwrap().success());
    }
}
