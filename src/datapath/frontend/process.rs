//! Recognises the local client processes that cache data of their volume and reconnect by themselves: QEMU with a
//! guest, `qemu-storage-daemon` and `qemu-nbd`. The daemon remembers such a process across disconnects, so that no
//! second guest gets its volume, and so that it is refused if its cached data have become stale.
//!
//! Invariant: nothing here blocks the caller. Reading `/proc/PID/cmdline` can, so that is done on another thread.

use std::sync::{Arc, OnceLock};

use core::fmt;

use twinblk_host::procfs;
use twinblk_net::forward::ClientKind;
use twinblk_os::process_stat::ProcessStat;
use twinblk_os::threads::{WAITER_STACK_LEN, spawn_named};
use twinblk_policy::ownership::{Process, Program};

/// A process that connects again by itself, and then relies on what it has in memory: usually a guest.
#[derive(Clone, Debug)]
pub(crate) struct ClientProcess {
    id: Process,
    /// The guest's name, once it is known.
    name: Arc<OnceLock<String>>,
}

/// Recognises programs that connect again by themselves, by their names in the kernel. `nbd-client -persist` is none
/// of them: it ends as soon as it is refused, and it is refused while this node does not serve.
fn program_of(process: &ProcessStat) -> Option<Program> {
    let name = process.name.as_str();
    // libvirt's `set_process_name` makes the name `qemu:web`.
    let guests = ["qemu-system-", ".qemu-system-", "qemu-kvm", "qemu:"];
    if name == "kvm" || guests.iter().any(|it| name.starts_with(it)) {
        Some(Program::Guest)
    } else {
        // The kernel keeps 15 bytes of `qemu-storage-daemon`.
        let is_storage = ["qemu-storage-da", "qemu-nbd"].contains(&name);
        is_storage.then_some(Program::Storage)
    }
}

/// Whether the process with this id is QEMU with a guest, and is not ending.
pub fn is_guest(pid: i32) -> bool {
    ProcessStat::of(pid)
        .is_ok_and(|stat| !stat.is_ending && program_of(&stat) == Some(Program::Guest))
}

/// Classifies a client that this Secondary forwards to the Primary, which cannot see the process. One that cannot be
/// examined is `Unknown`, since it may be a guest.
pub(crate) fn kind_of(pid: i32) -> ClientKind {
    match ProcessStat::of(pid).map(|stat| program_of(&stat)) {
        Ok(Some(Program::Guest)) => ClientKind::Guest,
        Ok(_) => ClientKind::Tool,
        Err(_) => ClientKind::Unknown,
    }
}

impl ClientProcess {
    /// `None` if the program is not known to connect again by itself, or the process is ending or cannot be seen.
    pub(crate) fn of(pid: i32) -> Option<Self> {
        let stat = ProcessStat::of(pid).ok().filter(|it| !it.is_ending)?;
        let program = program_of(&stat)?;
        let name: Arc<OnceLock<String>> = Arc::default();
        let slot = Arc::clone(&name);
        // On a thread: the kernel reads a command line from the process's memory, and waits while that is being
        // changed.
        let read = move || {
            let line = procfs::read(pid, "cmdline").unwrap_or_default();
            name_in(&line).map(|name| slot.set(name))
        };
        if program == Program::Guest {
            // Without this thread, messages name only the process id.
            spawn_named("guest-name", WAITER_STACK_LEN, read).ok();
        }
        let began = stat.start;
        let id = Process {
            pid,
            began,
            program,
        };
        Some(Self { id, name })
    }

    /// Whether the process with this id is QEMU with a guest.
    pub(crate) fn is_guest(pid: i32) -> bool {
        ProcessStat::of(pid).is_ok_and(|it| program_of(&it) == Some(Program::Guest))
    }

    #[cfg(test)]
    pub(super) fn named(id: Process, name: &str) -> Self {
        let name = Arc::new(OnceLock::from(name.to_owned()));
        Self { id, name }
    }

    pub(super) fn id(&self) -> Process {
        self.id
    }

    /// Whether the process still runs. A killed QEMU counts as gone even while the kernel still frees its memory
    /// and its socket is open.
    pub(super) fn is_running(&self) -> bool {
        is_running(self.id.pid, self.id.began)
    }
}

/// Process id and guest's name, for messages.
impl fmt::Display for ClientProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.get() {
            Some(name) => write!(f, "process {} (guest {name})", self.id.pid),
            None => write!(f, "process {}", self.id.pid),
        }
    }
}

/// Whether the process that began at that time, in clock ticks since boot, still runs.
pub(super) fn is_running(pid: i32, began: u64) -> bool {
    ProcessStat::of(pid).is_ok_and(|it| it.start == began && !it.is_ending)
}

/// The guest's name on a command line of QEMU: `-name guest=web,debug-threads=on`, or `-name web`.
fn name_in(command_line: &str) -> Option<String> {
    let mut arguments = command_line.split('\0').skip_while(|it| *it != "-name");
    let name = arguments.nth(1)?.split(',').next()?;
    Some(name.strip_prefix("guest=").unwrap_or(name).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_says_which_programs_connect_again_and_which_are_ending() {
        let said = |name: &str, state: &str, flags: u64| {
            let rest = " 0".repeat(12);
            let stat = format!("7 ({name}) {state} 1 7 7 0 -1 {flags}{rest} 99 0");
            ProcessStat::parse(&stat).map(|it| (program_of(&it), it.is_ending))
        };
        let guest = |is_ending| Some((Some(Program::Guest), is_ending));
        assert_eq!(said("qemu-system-x86", "S", 0x40_0100), guest(false));
        assert_eq!(said("qemu-kvm", "T", 0), guest(false), "frozen");
        assert_eq!(said("qemu:web", "S", 0), guest(false));
        assert_eq!(said(".qemu-system-x8", "S", 0), guest(false));
        assert_eq!(said("qemu-system-x86", "R", 0x4), guest(true));
        assert_eq!(said("qemu-system-x86", "Z", 0), guest(true));
        for name in ["qemu-storage-da", "qemu-nbd"] {
            let storage = Some((Some(Program::Storage), false));
            assert_eq!(said(name, "S", 0), storage, "{name}");
        }
        for tool in ["qemu-img", "nbd-client", "nbdcopy", "a) R (kvm", ""] {
            assert_eq!(said(tool, "S", 0), Some((None, false)), "{tool}");
        }
        assert_eq!(ProcessStat::parse("7 (qemu-system-x86"), None);
        let own = i32::try_from(std::process::id()).unwrap();
        let own = ProcessStat::of(own).unwrap();
        assert!(own.start > 0 && program_of(&own).is_none() && !own.is_ending);
    }

    #[test]
    fn a_guest_is_called_as_its_command_line_has_it() {
        let name = |words: &str| name_in(&words.replace(' ', "\0"));
        let libvirt = "qemu-system-x86_64 -name guest=web,debug-threads=on -S";
        assert_eq!(name(libvirt).as_deref(), Some("web"));
        assert_eq!(name("qemu -name web").as_deref(), Some("web"));
        assert_eq!(name("qemu -S"), None);
    }

    #[test]
    fn a_process_that_cannot_be_examined_is_not_forwarded_as_a_tool() {
        assert_eq!(kind_of(std::process::id().cast_signed()), ClientKind::Tool);
        assert_eq!(kind_of(i32::MAX), ClientKind::Unknown);
    }
}
