//! Talks to libvirt and QEMU.
//!
//! Each guest has a *driver*, a thread that starts, probes and stops it through `virsh.rs`, or through QEMU's monitor
//! if it runs without libvirt (`qemu.rs`, `qmp.rs`). While nothing changes, libvirt is asked about all guests at once
//! (`overview.rs`). A live migration may take an hour, so the command that moves the resource waits for it, and not the
//! driver (`migration.rs`).
//!
//! The other modules replicate a guest's definition, UEFI variables and TPM state (`guest_state/`), check whether this
//! host could start a guest (`host_check/`), keep a guest from resuming from stale saved memory, and inspect or adjust
//! a running QEMU.

pub(crate) mod block_resize;
pub(crate) mod command_line;
pub(crate) mod domain_files;
pub(crate) mod guest_clock;
pub(crate) mod guest_state;
pub(crate) mod host_check;
pub(crate) mod late_reply;
pub(crate) mod machine_settings;
mod migration;
pub(super) mod overview;
pub(super) mod qemu;
pub(super) mod qmp;
pub(crate) mod running_guest;
pub(crate) mod saved_memory;
pub(super) mod virsh;

pub(crate) use migration::{
    Confirmed, JobRecord, LiveMigration, SourceGuest, Stuck, memory_timeout, sockets,
};

pub(crate) use self::qemu::SYSTEMD;
