//! Talks to libvirt and QEMU.
//!
//! Libvirt is asked about all guests at once while nothing changes (`overview.rs`). A guest without libvirt is driven
//! through QEMU's monitor (`qemu.rs`, `qmp.rs`). A live migration may take an hour, so the command that moves the
//! resource waits for it, and not the guest's driver (`migration.rs`).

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
